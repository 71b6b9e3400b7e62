//! Tests of the database file: crashes at every step, snapshots under load, and invalid files.
//!
//! A crash is simulated by copying the directory between two steps and corrupting unsynced data.
//! The tests then check what SQLite reads.

mod copied;
mod crash;
mod dump;
mod dump_exact;
mod integrity;
mod load;
mod replace;
mod rescue;
mod snapshot;
mod support;
