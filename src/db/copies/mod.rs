//! Snapshots, and the copies made from them: pages, files, deltas, SQL dumps and gzip.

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
