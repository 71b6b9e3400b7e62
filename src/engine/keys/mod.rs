//! The table of idempotency keys, which lets a client retry a write without running it twice.
//!
//! The table is stored in the database file, but does not belong to the user. This module manages
//! its name and hides it from user SQL; `write::idempotency` reads and writes the rows. The table
//! can have three names:
//!
//! | name | when it is used |
//! |---|---|
//! | [`HIDDEN`] | from the first write with a key |
//! | [`PLAIN`] | in dumps and in databases of release 0.4.0, and while a schema object needs it |
//! | [`SPARE`] | in a dump that has a user's own table with the plain name |
//!
//! SQLite refuses to drop or alter the table under its hidden name. A table is recognised as a
//! table of keys by both its name and its definition. A key is looked up under all names, so it
//! does not matter when the table is renamed.

pub(super) mod gathering;
pub(super) mod hiding;
pub(super) mod statements;

use rusqlite::{Connection, Result};

pub(crate) const HIDDEN: &str = "sqlite_quorlite_keys";
pub(crate) const PLAIN: &str = "quorlite_keys";
pub(super) const SPARE: &str = "quorlite_keys_of_dump";
pub(super) const NAMES: [&str; 3] = [HIDDEN, PLAIN, SPARE];

/// The columns of the table. Each row advances `place` by its size in slots (fixed-size units of
/// the stored response), so the first and the last row yield the table's size. Stored tables are
/// recognised by this text, so it must never change.
const COLUMNS: &str = "(place INTEGER PRIMARY KEY, user TEXT NOT NULL, key TEXT NOT NULL, \
    at INTEGER NOT NULL, request BLOB NOT NULL, answer TEXT NOT NULL, UNIQUE(user, key))";

/// A query for whether the database is empty. It ignores only the hidden name, because all nodes
/// must agree and the loads in existing logs must keep their outcome.
pub(crate) const IS_EMPTY: &str = "SELECT NOT EXISTS(SELECT 1 FROM main.sqlite_schema \
    WHERE tbl_name IS NOT 'sqlite_quorlite_keys')";

/// State that the running request or transaction needs in case it is loading an SQL dump.
#[derive(Clone, Copy, Default)]
pub(super) struct DumpProgress {
    /// Whether the dump's keys must still replace the existing keys. `None` before the first
    /// CREATE.
    replaces_keys: Option<bool>,
    /// Whether the existing table gave up the plain name to the dump, and must get it back at the
    /// end of the request or transaction.
    has_taken_plain_name: bool,
}

pub(super) fn definition(name: &str) -> String {
    format!("CREATE TABLE {name}{COLUMNS}")
}

/// Whether this statement, without its semicolon, creates a table of keys.
pub(super) fn is_definition(sql: &str) -> bool {
    let name = sql.strip_circumfix("CREATE TABLE ", COLUMNS);
    name.is_some_and(|name| NAMES.contains(&name))
}

/// A query for the names of the tables of keys.
pub(super) fn names_sql() -> String {
    format!(
        "SELECT name FROM main.sqlite_schema WHERE name IN ('{HIDDEN}', '{PLAIN}', '{SPARE}') \
         AND sql = 'CREATE TABLE ' || name || '{COLUMNS}'"
    )
}

/// The tables of keys that a database has, in the order of [`NAMES`].
pub(crate) fn tables(connection: &Connection) -> Result<Vec<&'static str>> {
    let mut names = Vec::new();
    for name in NAMES {
        let is_ours = || connection.prepare(&(names_sql() + " AND name = ?1"))?.exists([name]);
        if connection.table_exists(Some("main"), name)? && is_ours()? {
            names.push(name);
        }
    }
    Ok(names)
}
