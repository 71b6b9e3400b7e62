//! Detects incomplete SQL with SQLite's parser, for multi-line interactive input.
//!
//! The text is only prepared, on an empty in-memory database. SQLite parses before it resolves
//! names, so an unknown table does not mask incomplete input.

use rusqlite::Connection;

use super::splitter::{self, Splitter};
use crate::common::util::sql_cause::SqlCause;

/// Whether the last statement needs more input: a quote, comment, parenthesis or trigger body is
/// open, or the grammar expects more. A terminating semicolon always completes it.
pub fn is_incomplete(sql: &str) -> bool {
    if splitter::is_open(sql) {
        return true;
    }
    let Some(last) = Splitter::pieces(sql).pop() else { return false };
    if last.trim_end().ends_with(';') {
        return false;
    }
    // If this fails, let the server report any syntax error.
    let Ok(connection) = Connection::open_in_memory() else { return false };
    let prepared = connection.prepare(last);
    prepared.is_err_and(|error| {
        SqlCause::classify(None, &error.to_string()) == Some(SqlCause::Incomplete)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_statements_are_incomplete() {
        let trigger = "CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT 1;";
        let open = [
            "SELECT",
            "SELECT 1 +",
            "SELECT (1",
            "SELECT a FROM nosuch WHERE",
            "INSERT INTO nosuch(a,",
            "INSERT INTO nosuch VALUES(1),",
            "CREATE TABLE t(\n a INTEGER,",
            "CREATE TABLE t(a) -- and\n; CREATE",
            "WITH x AS (SELECT 1)",
            "SELECT 1; SELECT",
            "SELECT 'a",
            "/* a",
            trigger,
        ];
        for sql in open {
            assert!(is_incomplete(sql), "{sql}");
        }
        let whole = [
            "",
            "SELECT 1",
            "SELECT (1;",
            "SELECT a FROM nosuch",
            "INSERT INTO nosuch VALUES(1)",
            "SELECT 1 -- a",
            "-- a",
            "nonsense",
            "SELECT)",
            ".tables",
            &format!("{trigger} END"),
            "BEGIN",
        ];
        for sql in whole {
            assert!(!is_incomplete(sql), "{sql}");
        }
    }
}
