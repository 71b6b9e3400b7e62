//! Promise 6: a command changes only what it was aimed at, and has no side effect on other rows,
//! users, settings or files.

pub(super) mod calls;
mod data_directory;
mod last_write;
mod recovery;
mod sql;
