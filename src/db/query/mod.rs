//! The read path: a pool of read-only connections, and the limits on a running query.

mod cancellation;
pub(super) mod clock;
pub mod readers;
mod reading;
pub(crate) mod session_reader;
