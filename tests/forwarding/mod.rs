//! Tests how a follower forwards requests to a leader that responds, disconnects, stalls or sends
//! invalid responses.
//!
//! The real forwarder talks to a scripted leader on a raw socket. The forwarder must never retry a
//! request that may have been executed, and never treat a truncated message as complete.

mod failures;
mod gate;
mod passing;
mod streams;
mod support;
