//! Tests the HTTP listener in-process with hostile raw bytes over loopback.
//!
//! After each test, `support::with_listener` checks that a new request gets a timely response and
//! that the process has grown by at most 64 MB.

mod bodies;
mod descriptors;
mod framing;
mod many_clients;
mod replies;
mod shutdown;
mod support;
