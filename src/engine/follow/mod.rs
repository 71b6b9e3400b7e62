//! Follows a SQLite file that another program writes, for `quorlite protect`.
//!
//! The other program must not notice. A SQLite connection would block commits in rollback-journal
//! mode, delay checkpoints, and create files that the program's user may be unable to write. This
//! module therefore opens the database, its journals and its WAL index read-only, as plain files, and
//! by default takes no lock. It reads optimistically, and checks afterwards that no write has
//! disturbed the read.
//!
//! 1. A *view* describes the committed state at one instant: the file's timestamps, and the frames
//!    of the WAL up to the last commit.
//! 2. The *watcher* takes views while the file changes, and collects the pages that may differ
//!    between consecutive views, from the WAL or from the rollback journals. If it cannot prove that
//!    its list is complete, it has *lost track*, and all pages count as changed.
//! 3. A *capture* reads those pages as of one view. It repeats that for the pages that were written
//!    meanwhile, until it has a state that the program has committed.
//!
//! All pages are returned in the form that log entries use: page 1 has the right page count, the
//! journal bytes of a WAL database, and zeros in place of the change counters.
//!
//! | file | purpose |
//! |---|---|
//! | `view`, `wal_view` | the committed state at one instant |
//! | `watcher`, `written`, `page_set` | which pages have changed between views |
//! | `journal_watch` | opens each journal before the program can delete it |
//! | `journal_log`, `journal_file` | whether those journals explain all writes; their pages |
//! | `rest` | waits for a change of an idle file, without polling it |
//! | `freelist` | the free pages, which SQLite changes without a journal |
//! | `hints` | which parts of those pages have changed |
//! | `capture` | reads a consistent state; the lock that `--allow-lock` permits |
//! | `sums` | the checksums of the pages that were captured before |
//! | `delta` | the difference to those pages, encoded for a log entry |
//! | `copy` | a whole copy, for a full backup or an integrity check |
//! | `record` | the exact header, the owner and the mode of the file |
//! | `tables` | the tables that a difference touches |
//! | `error` | why the file cannot be read |

pub(crate) mod capture;
pub(crate) mod copy;
pub(crate) mod delta;
pub(crate) mod error;
pub(crate) mod freelist;
mod hints;
mod journal_file;
mod journal_log;
mod journal_watch;
pub(crate) mod page_set;
pub(crate) mod record;
pub(crate) mod rest;
pub(crate) mod sums;
pub(crate) mod tables;
#[cfg(test)]
mod tests;
pub(crate) mod view;
mod wal_view;
pub(crate) mod watcher;
mod written;
