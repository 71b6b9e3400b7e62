//! The files of the database: mark, WAL, page checksums, checkpoints and recovery.

pub mod checkpoint;
pub(super) mod header;
pub mod mark;
pub(super) mod page_check;
pub(super) mod page_sums;
pub mod recovery;
pub mod replace;
mod seal;
pub mod wal;
pub(super) mod wal_index;
