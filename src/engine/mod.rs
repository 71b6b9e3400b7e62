//! Everything that runs SQLite or reads its file format.
//!
//! The leader runs each write once, in a private copy-on-write view of the database. The changed
//! pages become a log entry, and every node writes those pages. This component provides both
//! steps, as well as reads, checkpoints, snapshots and the undo log. It takes no part in
//! consensus: `node` tells it which entries are committed.
//!
//! | module | purpose |
//! |---|---|
//! | `db` | the live database as a replicated state machine |
//! | `compare` | the differences between two SQLite databases |
//! | `salvage` | extracts the rows that a damaged database still has |
//!
//! All nodes that have applied the same entry have the same pages. A local error, such as a full
//! disk, never becomes the result of an entry.

pub(crate) mod compare;
pub mod db;
pub(crate) mod salvage;
