//! The files of the database: mark, WAL, page checksums, healing, checkpoints and recovery.

pub(crate) mod alone;
pub mod checkpoint;
pub(super) mod checksum;
pub(crate) mod cluster_state;
pub(crate) mod header;
pub(super) mod healing;
mod leaderships;
pub(crate) mod lineage;
pub(super) mod mapping;
pub mod mark;
pub(crate) mod owner;
pub(super) mod page_sums;
pub(crate) mod partial;
pub mod recovery;
pub(crate) mod remains;
pub mod replace;
pub(super) mod resident;
mod spare_mark;
pub(crate) mod stopped;
mod sums_table;
pub(super) mod undo_checksum;
pub(crate) mod verdict;
mod verify;
pub mod wal;
pub(super) mod wal_index;
pub(crate) mod wal_state;
