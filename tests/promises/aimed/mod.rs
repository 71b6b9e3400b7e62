//! Promise 6: a command changes only what it was aimed at.

mod data_directory;
mod sql;
