//! A connection that caches the compiled statements of user SQL, evicting the least recently used.
//!
//! The cache of `rusqlite` clears a statement's parameters after each use. SQLite then recompiles
//! the statement if its plan may depend on a value, as the plan of `WHERE customer = ?` does. Here
//! small values stay bound until the next use replaces them, and SQLite recompiles only if they
//! matter.

#![allow(unsafe_code, reason = "a statement borrows the connection that owns it")]

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use rusqlite::{Connection, PrepFlags, Result, Statement};

use super::data_version::DataVersion;
use crate::engine::keys::{DumpProgress, hiding};

/// Field order matters: the statements must drop before the connection.
#[derive(derive_more::Deref)]
pub(in crate::engine) struct CachingConnection {
    /// The cached statements with their SQL. The most recently used is last.
    statements: RefCell<Vec<(Box<str>, Statement<'static>)>>,
    statements_max: usize,
    /// The `Rc` is never cloned. It only gives the connection a stable address.
    #[deref(forward)]
    connection: Rc<Connection>,
    /// Tracks the table of idempotency keys while an SQL dump is loaded.
    pub(in crate::engine) dump: Cell<DumpProgress>,
    /// The replacement for `PRAGMA data_version`. `None` for a standalone file, which has no log,
    /// and when replaying SQL from the log.
    pub(in crate::engine) data_version: Option<Arc<DataVersion>>,
}

// SAFETY: a connection may move between threads, and everything that refers to it moves with this
// struct.
unsafe impl Send for CachingConnection {}

impl CachingConnection {
    pub(in crate::engine) fn new(connection: Connection, statements_max: usize) -> Self {
        Self {
            statements: RefCell::default(),
            statements_max,
            connection: Rc::new(connection),
            dump: Cell::default(),
            data_version: None,
        }
    }

    /// Makes user SQL see this value instead of SQLite's `data_version`.
    pub(in crate::engine) fn show_data_version(&mut self, version: Arc<DataVersion>) -> Result<()> {
        self.data_version.insert(version).install(&self.connection)
    }

    /// Passes the compiled form of `sql` to `work`, which returns its result and whether to cache
    /// the statement. The parameters may still have their last values, so `work` must bind each one
    /// before it runs the statement.
    pub(in crate::engine) fn with_compiled<T>(
        &self,
        sql: &str,
        work: impl for<'c> FnOnce(&mut Statement<'c>) -> (T, bool),
    ) -> Result<T> {
        let sql = sql.trim();
        let position = self.statements.borrow().iter().rposition(|(text, _)| **text == *sql);
        let (text, mut compiled) = match position {
            Some(position) => self.statements.borrow_mut().remove(position),
            None => (sql.into(), self.compile(sql)?),
        };
        let (result, keeps) = work(&mut compiled);
        // Only short texts get here, but `SELECT ?250000` still needs memory for every parameter.
        let is_small = compiled.parameter_count() <= sql.len();
        if keeps && is_small && (position.is_some() || !hiding::may_have_plain_name(sql)) {
            let mut statements = self.statements.borrow_mut();
            if statements.len() >= self.statements_max {
                statements.remove(0);
            }
            statements.push((text, compiled));
        }
        Ok(result)
    }

    fn compile(&self, sql: &str) -> Result<Statement<'static>> {
        // SAFETY: the statement never leaves `self`, and is dropped before the connection is freed
        // or changed.
        let connection: &'static Connection = unsafe { &*Rc::as_ptr(&self.connection) };
        hiding::compile(connection, sql, |sql| {
            connection.prepare_with_flags(sql, PrepFlags::SQLITE_PREPARE_PERSISTENT)
        })
    }

    /// Forgets all compiled statements, also those of `prepare_cached`.
    pub(in crate::engine) fn forget_compiled(&self) {
        self.statements.borrow_mut().clear();
        self.connection.flush_prepared_statement_cache();
    }

    /// Clears the cache and returns the connection mutably, for a call such as setting a hook.
    pub(in crate::engine) fn exclusively(&mut self) -> &mut Connection {
        self.statements.get_mut().clear();
        Rc::get_mut(&mut self.connection).expect("it is never cloned")
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::StatementStatus;

    use super::*;

    #[test]
    fn a_statement_is_not_compiled_again_for_each_value() {
        let connection = CachingConnection::new(Connection::open_in_memory().unwrap(), 2);
        connection.execute_batch("CREATE TABLE t(a); INSERT INTO t VALUES(5), (6), (6)").unwrap();
        let count = |value: i64| {
            let run = |compiled: &mut Statement<'_>| {
                let rows: i64 = compiled.query_row([value], |row| row.get(0)).unwrap();
                let counts = [StatementStatus::Run, StatementStatus::RePrepare];
                ((rows, counts.map(|what| compiled.get_status(what))), true)
            };
            connection.with_compiled("SELECT count(*) FROM t WHERE a = ?", run).unwrap()
        };
        assert_eq!([count(5), count(6), count(7)], [(1, [1, 0]), (2, [2, 0]), (0, [3, 0])]);
        for other in ["SELECT 1", "SELECT 2"] {
            connection.with_compiled(other, |_| ((), true)).unwrap();
        }
        assert_eq!(count(5), (1, [1, 0]), "it has made room for the others");
    }

    #[test]
    fn a_short_statement_with_many_parameters_is_not_cached() {
        let connection = CachingConnection::new(Connection::open_in_memory().unwrap(), 2);
        connection.with_compiled("SELECT ?250000", |_| ((), true)).unwrap();
        assert!(connection.statements.borrow().is_empty());
    }
}
