//! The read path: a pool of read-only connections, and the limits on a running query. Queries run
//! on the thread of their request, and never wait for the writer thread.
//!
//! | file | purpose |
//! |---|---|
//! | `readers` | the connection pool |
//! | `reading` | runs queries on a borrowed connection and streams their rows |
//! | `session_reader` | runs a session's steps, and keeps its snapshot between requests |
//! | `cancellation` | timeouts and other reasons to interrupt a query |
//! | `clock` | the time that queries see |

mod cancellation;
pub(super) mod clock;
pub mod readers;
mod reading;
pub(crate) mod session_reader;
