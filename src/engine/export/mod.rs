//! Exports a snapshot of the database, for a backup or for another node.
//!
//! | module | purpose |
//! |---|---|
//! | `snapshot` | a read-only state of the database as of one log entry |
//! | `pages` | streams a snapshot as a database file, without a copy on disk |
//! | `copy` | copies a snapshot to a file |
//! | `vacuum` | produces a compacted copy |
//! | `dump` | streams a snapshot as SQL text |
//! | `delta` | the blocks in which two files differ |
//! | `previous` | reads the database that the last load replaced |
//! | `compress`, `decompress` | parallel gzip |
//! | `pipe` | connects a producer thread to the reader of an export |
//! | `start` | the metadata that point-in-time recovery needs about a base backup |
//! | `stored_record` | the header, owner and mode of a protected file, as a target stores them |

pub mod compress;
pub mod copy;
pub(crate) mod decompress;
pub mod delta;
pub mod dump;
pub mod pages;
pub(crate) mod pipe;
pub mod previous;
pub mod snapshot;
pub mod start;
pub(crate) mod stored_record;
pub mod vacuum;
