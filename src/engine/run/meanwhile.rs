//! Lets the writer thread do other work during long work on the database.
//!
//! The writer thread both runs SQL and maintains the Raft log, so a long statement must not block
//! it completely. It lends a closure for the duration of the work, and SQLite's callbacks find that
//! closure in a scoped thread-local, because they get no argument from the caller:
//!
//! * The closure of `during` is called by the progress handler. Each VFS write calls it too,
//!   because a single SQLite instruction, such as merging a sort, can take long.
//! * The closure of `with_pauses` is called only between statements and instructions, so it may use
//!   other connections.

use scoped_tls_hkt::scoped_thread_local;

scoped_thread_local!(static mut CALLBACK: for<'c> &'c mut (dyn FnMut() + 'c));

scoped_thread_local!(static mut PAUSE: for<'p> &'p mut (dyn FnMut() + 'p));

/// Runs `work`, and calls `callback` thousands of times a second meanwhile. `callback` must not use
/// SQLite.
pub(crate) fn during<T>(callback: &mut dyn FnMut(), work: impl FnOnce() -> T) -> T {
    CALLBACK.set(callback, work)
}

/// Calls the callback of the enclosing `during`, if any.
pub(crate) fn run() {
    #[cfg(test)]
    observer::notify();
    if CALLBACK.is_set() {
        CALLBACK.with(|callback| callback());
    }
}

/// Runs `work`, and calls `pause` between its statements and their instructions. `pause` is never
/// called from a VFS, so it may use other connections.
pub(in crate::engine) fn with_pauses<T>(pause: &mut dyn FnMut(), work: impl FnOnce() -> T) -> T {
    PAUSE.set(pause, work)
}

/// Calls the callback of the enclosing `with_pauses`, if any.
pub(crate) fn pause() {
    if PAUSE.is_set() {
        PAUSE.with(|pause| pause());
    }
}

/// Lets the node simulation kill a node at any point at which the callback could run.
#[cfg(test)]
pub(crate) mod observer {
    scoped_tls_hkt::scoped_thread_local!(static mut OBSERVER: for<'o> &'o mut (dyn FnMut() + 'o));

    pub(crate) fn during<T>(observer: &mut dyn FnMut(), work: impl FnOnce() -> T) -> T {
        OBSERVER.set(observer, work)
    }

    pub(super) fn notify() {
        if OBSERVER.is_set() {
            OBSERVER.with(|observer| observer());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::run::connection::WriterSettings;
    use crate::engine::run::{connection, instruction_limit};

    #[test]
    fn the_callback_runs_during_a_statement() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let interrupter = instruction_limit::Interrupter::default();
        let writer =
            connection::open_writer(&path, WriterSettings::default(), interrupter).unwrap();
        let (mut reading, mut writing) = (0, 0);
        let count = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 9999)
            SELECT count(*) FROM n";
        during(&mut || reading += 1, || writer.connection.query_row(count, [], |_| Ok(())))
            .unwrap();
        assert!(reading > 10, "{reading} calls amid many instructions");
        let create = || writer.connection.execute_batch("CREATE TABLE t(a)");
        during(&mut || writing += 1, create).unwrap();
        assert!(writing > 0, "a call for each write");
    }
}
