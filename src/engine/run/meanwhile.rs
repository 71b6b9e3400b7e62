//! Per-thread callbacks that let the writer thread do other work during a long statement.
//!
//! The writer thread both runs SQL and maintains the Raft log, so a long statement must not block
//! it completely. There are two hooks:
//!
//! * The callback of `do_meanwhile` is called by the progress handler. Each VFS write calls it too,
//!   because a single SQLite instruction, such as merging a sort, can take long.
//! * The callback of `with_pauses` is called only between statements and instructions, so it may
//!   use other connections.

use std::cell::RefCell;

thread_local! {
    static CALLBACK: RefCell<Option<Box<dyn FnMut()>>> = const { RefCell::new(None) };
}

scoped_tls_hkt::scoped_thread_local!(static mut PAUSE: for<'p> &'p mut (dyn FnMut() + 'p));

/// Runs `work`, and calls `pause` between its statements and their instructions. Unlike the
/// thread's callback, `pause` is never called from a VFS, so it may use other connections.
pub(in crate::engine) fn with_pauses<T>(pause: &mut dyn FnMut(), work: impl FnOnce() -> T) -> T {
    PAUSE.set(pause, work)
}

/// Calls the callback of the enclosing `with_pauses`, if any.
pub(super) fn pause() {
    if PAUSE.is_set() {
        PAUSE.with(|pause| pause());
    }
}

/// Sets this thread's callback. It runs thousands of times a second and must not use the
/// connection.
pub fn do_meanwhile(callback: impl FnMut() + 'static) {
    CALLBACK.set(Some(Box::new(callback)));
}

/// Runs this thread's callback, if any.
pub(crate) fn run() {
    CALLBACK.with(|callback| {
        // The callback may re-enter this function.
        if let Ok(mut callback) = callback.try_borrow_mut()
            && let Some(callback) = &mut *callback
        {
            callback();
        }
    });
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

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
        let calls = Rc::new(Cell::new(0));
        let counted = Rc::clone(&calls);
        do_meanwhile(move || counted.set(counted.get() + 1));
        let count = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 9999)
            SELECT count(*) FROM n";
        writer.connection.query_row(count, [], |_| Ok(())).unwrap();
        let counted = calls.get();
        assert!(counted > 10, "{counted} calls amid many instructions");
        writer.connection.execute_batch("CREATE TABLE t(a)").unwrap();
        assert!(calls.get() > counted, "a call for each write");
    }
}
