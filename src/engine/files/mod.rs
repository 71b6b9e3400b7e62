//! The files in a node's `db` directory, and the code that keeps them consistent across crashes and
//! disk faults.
//!
//! The database file is the Raft snapshot. The checkpoint record (`Mark`, in the file `mark`)
//! states which log entry the database file and its WAL correspond to. After a crash, recovery
//! returns the files to exactly that entry, and the later entries are applied again. Every page has
//! a checksum, and the record has one checksum over all of those.
//!
//! | module | purpose |
//! |---|---|
//! | `mark`, `spare_mark` | the checkpoint record, and its second copy |
//! | `cluster_state`, `leaderships`, `lineage`, `restores` | metadata that is stored in the record |
//! | `fork` | where a takeover has left the previous timeline |
//! | `checkpoint` | copies the WAL into the main file and advances the record |
//! | `recovery`, `wal_state` | restore a known state at startup |
//! | `replace`, `undo_checksum` | switch to another database file, and protect the old one |
//! | `checksum`, `page_sums`, `sums_table`, `verify` | page and database checksums |
//! | `healing` | repairs a page that fails its checksum |
//! | `partial` | overwrites a damaged database in place with a peer's database |
//! | `remains` | a copy of a damaged database for rescue and rebuild |
//! | `resident`, `mapping` | keep verified pages in memory |
//! | `header`, `wal`, `wal_index` | SQLite's file formats |
//! | `alone`, `owner`, `stopped` | empty marker files that store a fact in their name |
//! | `settle` | merges the journals of an application's file, before a restore replaces it |
//! | `verdict` | decides whether a backup or other copy may be overwritten |

pub(crate) mod alone;
pub mod checkpoint;
pub(crate) mod checksum;
pub(crate) mod cluster_state;
pub(crate) mod fork;
pub(crate) mod header;
pub(crate) mod healing;
mod leaderships;
pub(crate) mod lineage;
pub(super) mod mapping;
pub mod mark;
pub(crate) mod own_names;
pub(crate) mod owner;
pub(super) mod page_sums;
pub(crate) mod partial;
pub mod recovery;
pub(crate) mod remains;
pub mod replace;
pub(super) mod resident;
mod restores;
pub(crate) mod settle;
pub(crate) mod spare_mark;
pub(crate) mod stopped;
pub(crate) mod sums_table;
pub(super) mod undo_checksum;
pub(crate) mod verdict;
mod verify;
pub mod wal;
pub(super) mod wal_index;
pub(crate) mod wal_state;
