//! Exports a snapshot of the database, for a backup or for another node.
//!
//! The formats are pages, files, deltas and SQL dumps, with or without gzip.

pub mod compress;
pub mod copy;
pub mod delta;
pub mod dump;
pub mod pages;
pub(crate) mod pipe;
pub mod previous;
pub mod snapshot;
pub mod start;
pub mod vacuum;
