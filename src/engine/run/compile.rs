//! Compiles user SQL without unbounded recursion, and decides which statements may be cached.
//!
//! `rusqlite`'s `prepare` detects extra statements recursively, with one stack frame for each.
//! About ten thousand statements would overflow the stack, and would do so again on every replay of
//! a log entry that holds them. Never pass `prepare` a text that can hold more than two statements;
//! use `one` instead.

use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::{Batch, Connection, Error, Result, Statement};

use crate::common::memory;
use crate::engine::keys::hiding;
use crate::engine::sql::class::StatementClass;

/// Maximum SQL length for the statement cache, which holds dozens of entries per connection. Long
/// statements usually have inline values and do not repeat.
const CACHED_BYTES_MAX: usize = 16 * 1024;

/// Whether `sql` may be cached: it is short and has semicolons only at its end.
///
/// Three kinds of statement are never cached:
///
/// * EXPLAIN never runs the instruction that detects a new schema, so it would print tables of the
///   old schema, which SQLite has freed.
/// * A PRAGMA takes effect while it is compiled.
/// * An ALTER may use libSQL's syntax, which SQLite cannot compile.
pub(in crate::engine) fn is_cacheable(sql: &str) -> bool {
    let ends = |character: char| character == ';' || character.is_whitespace();
    is_short(sql)
        && memchr::memchr(b';', sql.trim_end_matches(ends).as_bytes()).is_none()
        && !matches!(
            StatementClass::from_sql(sql),
            StatementClass::Explain
                | StatementClass::Pragma
                | StatementClass::ForeignKeys(_)
                | StatementClass::Alter
        )
}

pub(super) fn is_short(sql: &str) -> bool {
    sql.len() <= memory::scaled(CACHED_BYTES_MAX)
}

/// Compiles one statement. Returns `None` for blank SQL, and an error for a second statement.
pub(in crate::engine) fn one<'c>(
    connection: &'c Connection,
    sql: &str,
) -> Result<Option<Statement<'c>>> {
    hiding::compile(connection, sql, |sql| {
        let mut batch = Batch::new(connection, sql);
        let first = batch.next()?;
        if first.is_some() && batch.next()?.is_some() {
            return Err(Error::MultipleStatement);
        }
        Ok(first)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_single_statements_are_cacheable() {
        assert!(is_cacheable("SELECT 1 ; ;\n"));
        assert!(!is_cacheable("SELECT 1; SELECT 2"));
        assert!(!is_cacheable("SELECT ';'"));
        assert!(!is_cacheable("/* plan */ explain SELECT 1"));
        assert!(!is_cacheable(&format!("SELECT '{}'", "x".repeat(CACHED_BYTES_MAX))));
    }

    #[test]
    fn extra_statements_are_rejected_without_recursion() {
        let connection = Connection::open_in_memory().unwrap();
        assert!(one(&connection, " -- nothing\n;").unwrap().is_none());
        assert!(one(&connection, "SELECT 1; -- more").unwrap().is_some());
        let many = "SELECT 1;".repeat(100_000);
        assert!(matches!(one(&connection, &many), Err(Error::MultipleStatement)));
    }
}
