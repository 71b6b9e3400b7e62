//! The table of the idempotency keys, which is in the database file but is not the user's.
//!
//! | name | where |
//! |---|---|
//! | [`HIDDEN`] | once the cluster state has begun; SQLite refuses to drop or alter it |
//! | [`PLAIN`] | before that, because a node of 0.4.0 may lead; and in dumps |
//! | [`SPARE`] | in a dump that has a user's own table with the plain name |
//!
//! A table counts as ours by its name and its definition. A key is looked for under all names, so
//! it does not matter when the table is renamed. `write::idempotency` reads and writes the rows.

pub(super) mod gathering;
pub(super) mod hiding;
mod statements;

use rusqlite::{Connection, Result};

pub(crate) const HIDDEN: &str = "sqlite_quorlite_keys";
pub(crate) const PLAIN: &str = "quorlite_keys";
pub(super) const SPARE: &str = "quorlite_keys_of_dump";
pub(super) const NAMES: [&str; 3] = [HIDDEN, PLAIN, SPARE];

/// `place` rises by the slots of each row, so the first and the last row give the table's size.
/// Stored tables are recognised by this text, so it never changes.
const COLUMNS: &str = "(place INTEGER PRIMARY KEY, user TEXT NOT NULL, key TEXT NOT NULL, \
    at INTEGER NOT NULL, request BLOB NOT NULL, answer TEXT NOT NULL, UNIQUE(user, key))";

/// Every node must give the same answer, and one of 0.4.0 counts the table with the plain name.
pub(crate) const IS_EMPTY: &str = "SELECT NOT EXISTS(SELECT 1 FROM main.sqlite_schema \
    WHERE tbl_name IS NOT 'sqlite_quorlite_keys')";

/// What the running request or transaction has to know if it turns out to be a dump.
#[derive(Clone, Copy, Default)]
pub(super) struct DumpProgress {
    /// Whether its keys are yet to replace ours. `None` before its first CREATE.
    replaces_keys: Option<bool>,
    /// Whether our keys must get the plain name back at its end.
    pub(super) has_taken_plain_name: bool,
}

pub(super) fn definition(name: &str) -> String {
    format!("CREATE TABLE {name}{COLUMNS}")
}

/// Whether this statement, without its semicolon, creates a table of keys.
pub(super) fn is_definition(sql: &str) -> bool {
    let name = sql.strip_prefix("CREATE TABLE ").and_then(|rest| rest.strip_suffix(COLUMNS));
    name.is_some_and(|name| NAMES.contains(&name))
}

/// A query for the names of the tables of keys.
fn names_sql() -> String {
    format!(
        "SELECT name FROM main.sqlite_schema WHERE name IN ('{HIDDEN}', '{PLAIN}', '{SPARE}') \
         AND sql = 'CREATE TABLE ' || name || '{COLUMNS}'"
    )
}

/// The condition that a row of `sqlite_schema` belongs to no table of keys or locks.
pub(crate) fn is_of_user_sql() -> String {
    format!("tbl_name NOT IN ({} UNION ALL {})", names_sql(), super::locks::stored_sql())
}

/// The tables of keys that a database has, in the order of [`NAMES`].
pub(crate) fn tables(connection: &Connection) -> Result<Vec<&'static str>> {
    let mut found = Vec::new();
    for name in NAMES {
        let is_ours = || connection.prepare(&(names_sql() + " AND name = ?1"))?.exists([name]);
        if connection.table_exists(Some("main"), name)? && is_ours()? {
            found.push(name);
        }
    }
    Ok(found)
}
