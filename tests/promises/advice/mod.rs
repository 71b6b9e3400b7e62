//! Promise 7: each printed command works as printed, and ends the problem that it was printed for.

mod data_directory;
pub(super) mod message;
mod targets;
