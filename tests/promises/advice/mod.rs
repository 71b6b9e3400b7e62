//! Promise 7: each printed command works as printed, and ends the problem that it was printed for.

mod data_directory;
mod foreign_keys;
pub(super) mod message;
mod targets;
