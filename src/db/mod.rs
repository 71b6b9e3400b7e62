//! SQLite: the state machine, and the only folder that names `rusqlite`.
//!
//! One connection writes the pages that entries of the log hold, in the writer thread, where another runs
//! the SQL of a leader's clients in a draft; many read, each on the thread of whoever asks; copies are
//! made from read transactions pinned to one entry.
//! Nothing here knows how an entry came to be committed or how its outcome reaches a client.
//!
//! ```text
//! data directory
//!   db/
//!     mark                     which file is the database, and what it stands for   mark
//!     database-1.sqlite        the database: the snapshot that the log goes on from
//!     database-1.sqlite-wal    what was applied since the last checkpoint; never synced alone
//! ```
//!
//! # Files
//!
//! | file | is for |
//! |---|---|
//! | `state_machine` | one database, moved from entry to entry: joins what follows |
//! | `drafting`, `draft/`, `base`, `changes` | transactions as pages: run by a leader, written by every node; what a leader has in mind; the database itself; what has changed, as bytes |
//! | `apply`, `execute`, `script` | requests; one text of SQL; texts of any size |
//! | `outcome`, `fault` | what came of a statement; which errors are outcomes and which are not |
//! | `rows` | where the rows of a running statement go |
//! | `readers`, `reading`, `watch` | the pool of read-only connections; one at work; what ends it early |
//! | `connection`, `raw` | how connections are opened; calls that `rusqlite` does not wrap |
//! | `clock`, `random`, `work` | what comes with a request: time, chance, limits |
//! | `meanwhile` | what the writer's thread does amid a statement |
//! | `guard` | what SQL of users may do |
//! | `lexer`, `scan`, `splitter` | SQL as tokens, what kind of statements they are, and where they end |
//! | `incomplete` | whether SQL lacks its end, by SQLite's own parser |
//! | `mark`, `checkpoint`, `recovery`, `replace` | what the files stand for, moved on, recovered, replaced |
//! | `header`, `wal` | the two file formats, as bytes |
//! | `snapshot`, `copy`, `pages`, `vacuum`, `dump` | a pinned read transaction, and the copies made from it |
//! | `sums`, `scrub` | a checksum of every page; reading all of them to find those that nobody wrote |
//! | `compress`, `pipe` | copies on their way out |
//! | `upload`, `load`, `ownership` | databases on their way in, and what is checked of them |
//! | `rehearse`, `inventory` | a text run where it can harm nothing; what a file holds |
//!
//! # Invariants
//!
//! * **All nodes have the same pages.** Each entry carries a checksum of what it changes, before and
//!   after, and a node with another one writes nothing.
//! * **An error of this node's own is never an outcome**: `fault` decides, and nobody else.
//! * **The mark on the disk is true at every moment**: whatever it names as applied is in the files
//!   that it names, synced, and a crash between any two steps leaves one of the two states.
//! * **Reads never wait for the writer, and the writer waits for no read** but when the WAL has
//!   grown past a limit; then reads end, and writes go on.
//! * **No SQL of a user touches a file**, another database or a setting that others rely on.

mod check;
mod copies;
mod files;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod query;
mod run;
mod sizes;
mod sql;
pub mod state_machine;
mod write;

pub use check::{archive, inventory, load, rehearse, scrub, upload};
pub use copies::{compress, copy, dump, pages, snapshot, vacuum};
pub use files::{checkpoint, mark, recovery, replace, wal};
pub use query::readers;
pub use run::{connection, fault, instruction_limit as work, meanwhile, outcome};
pub use sql::{incomplete, lexer, part, scan, splitter};
pub use write::{apply, drafting};
