//! The files of the database: mark, WAL, page checksums, healing, checkpoints and recovery.

pub mod checkpoint;
pub(super) mod checksum;
pub(crate) mod cluster_state;
pub(super) mod header;
pub(super) mod healing;
pub(crate) mod lineage;
pub(super) mod mapping;
pub mod mark;
pub(super) mod page_sums;
pub mod recovery;
pub mod replace;
pub(super) mod resident;
mod spare_mark;
mod sums_table;
pub(super) mod undo_checksum;
mod verify;
pub mod wal;
pub(super) mod wal_index;
