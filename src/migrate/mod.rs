//! Reads the formats that only earlier releases wrote.
//!
//! Everything that any release has stored must open whole. A file's own module knows only its
//! current format, and turns to this module when it finds something else. That happens only at
//! startup and while a backup or a target is read. `tests/tidy` lists the files that may do so.
//!
//! Nothing here writes. A data directory is converted by the code that writes its current files,
//! and a target is never converted, because it may be append-only.
//!
//! | file | reads |
//! |---|---|
//! | `page_sums` | the page checksums in a data directory of 0.3.0 or earlier |
//! | `restores` | the descent of timelines at a target of 0.3.0 or earlier |
//! | `settings` | the users at a target of 0.7.0 or earlier |
//! | `sidecars` | the hidden records of backup files of 0.6.0 and 0.7.0 |
//!
//! # Old data that is handled elsewhere
//!
//! The following can reach a running node at any time, through the log or a restored backup, so it
//! cannot be converted once at startup.
//!
//! | old data | module |
//! |---|---|
//! | log entries of 0.1.0, which hold SQL | `engine::legacy`, `node::writer::leader::first_pages` |
//! | log entries up to 0.6.0, which have no record of outcomes | `engine::history::inference` |
//! | page entries up to 0.6.0 that every node skips | `node::writer::applying::differences` |
//! | the tables of locks and keys of 0.4.0 | `engine::locks`, `engine::keys` |
//! | accepted findings, whose ids hash the wording of 0.6.0 | `Finding::identified_by` |
//!
//! A field that an earlier release did not write gets a default where its format is parsed.

pub(crate) mod page_sums;
pub(crate) mod restores;
pub(crate) mod settings;
pub(crate) mod sidecars;
