//! Everything that runs SQLite or reads its file format.
//!
//! The leader runs each write once, in a private copy-on-write view of the database. The changed
//! pages become a log entry, and every node writes those pages. This component provides both
//! steps, as well as reads, checkpoints, snapshots and the undo log. It takes no part in
//! consensus: `node` tells it which entries are committed.
//!
//! The node's writer thread has two connections. The first applies the changed pages in log
//! entries. On the leader, the second runs client SQL in the draft, a copy-on-write overlay of the
//! database that readers cannot see. Reads run on the caller's thread. Backups use read
//! transactions that are pinned to one log entry.
//!
//! ```text
//! data directory
//!   db/
//!     mark                     the checkpoint record: the database file and its last durable entry
//!     database-1.sqlite        the database, which is also the Raft snapshot
//!     database-1.sqlite-wal    changes that have left the cache; synced only by checkpoints
//! ```
//!
//! # Files
//!
//! | file | purpose |
//! |---|---|
//! | `state_machine/` | applies committed log entries in order, using the modules below |
//! | `stored/` | the cache and the files; flushes and checkpoints, in slices between entries |
//! | `replay` | applies log entries outside a running node |
//! | `entries` | whether an entry may write, and which detached body it needs |
//! | `sizes` | the disk space that the database uses |
//! | `btree_page` | parses a b-tree page without SQLite |
//! | `state_pages` | access to the pages of one database state |
//! | `virtual_file/` | presents such a state to SQLite as a file with a path |
//! | `vfs_adapter` | the safe interface that all our VFSes implement |
//! | `temporary_vfs` | adds checksums to SQLite's temporary files |
//! | `sql/` | analysis of SQL text: tokens, statement classes, pragmas |
//! | `run/` | running SQL on a connection: authorizer, VFS, limits, results, faults |
//! | `running/` | the list of running work, and how to kill it |
//! | `write/` | runs writes in the draft; applies changed pages to the cache and the WAL |
//! | `cache/` | committed pages that are not yet in the files; the view that reads get |
//! | `session` | the steps of a session, their results, and its state between requests |
//! | `history/` | decodes the statements of log entries, and their outcomes |
//! | `generated_scripts` | the comments that mark the scripts of reverts and table restores |
//! | `keys/` | the table of idempotency keys: its names, and how it is hidden |
//! | `user_objects` | tells the user's tables from Quorlite's own |
//! | `locks/` | presents the cluster's locks as a table |
//! | `capture/` | records changed rows as events, for change data capture |
//! | `query/` | the pool of read connections |
//! | `files/` | checkpoint record, WAL, page checksums, page repair, checkpoints, recovery |
//! | `export/` | snapshots and backup formats |
//! | `undo_log/` | the undo log, and the historical states that it can reconstruct |
//! | `check/` | checks of uploads and backups; the scrub (a scan for corruption) |
//! | `compare/` | the differences between two SQLite databases |
//! | `follow/` | reads a file that another program writes, for `quorlite protect` |
//! | `salvage/` | extracts the rows that a damaged database still has |
//! | `legacy/` | log entries that hold SQL, as release 0.1.0 wrote them |
//!
//! # Invariants
//!
//! * **All nodes have the same pages.** Each entry carries a checksum of the pages it changes,
//!   before and after. A node that computes a different checksum writes nothing.
//! * **No page is used unchecked.** Each read of the main file or the WAL is compared with the
//!   checksum of what was written there.
//! * **A local failure, such as a disk error, is never a statement's outcome.** Only the module
//!   `fault` makes this distinction.
//! * **The checkpoint record on disk is always accurate.** Every entry that it reports as applied
//!   is synced in the files that it refers to. A crash at any point leaves either the old or the
//!   new state.
//! * **A checkpoint never overwrites pages that an older read still needs.** Reads take no SQLite
//!   locks, so `cache` tracks them.
//! * **Reads never wait for the writer.** The writer waits for reads only when the WAL exceeds a
//!   limit. Those reads are then aborted.
//! * **User SQL cannot touch a file**, another database or a setting that others rely on.

pub(crate) mod btree_page;
mod cache;
pub mod capture;
pub mod check;
pub(crate) mod compare;
pub(crate) mod entries;
pub mod export;
pub mod files;
pub(crate) mod follow;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
pub(crate) mod generated_scripts;
pub(crate) mod history;
pub(crate) mod keys;
mod legacy;
pub(crate) mod locks;
pub mod query;
pub(crate) mod replay;
pub mod run;
pub(crate) mod running;
pub(crate) mod salvage;
pub(crate) mod session;
pub(crate) mod sizes;
pub mod sql;
pub mod state_machine;
pub(crate) mod state_pages;
pub(crate) mod stored;
pub(crate) mod temporary_vfs;
pub(crate) mod undo_log;
pub(crate) mod user_objects;
mod vfs_adapter;
pub(crate) mod virtual_file;
pub mod write;
