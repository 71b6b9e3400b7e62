//! Forwards requests to a leader that responds, disconnects, stalls or sends invalid responses.
//!
//! The real forwarder talks to a scripted leader on a raw socket. It must never retry a request
//! that may have been executed, and never treat a truncated message as complete.

#[path = "../support/mod.rs"]
#[expect(dead_code, reason = "each test program uses its own part")]
mod common;
mod failures;
mod gate;
mod passing;
mod support;
