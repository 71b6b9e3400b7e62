//! Tells the user's schema objects from the tables that Quorlite keeps in the database for itself:
//! those of the idempotency keys, and the table of locks of release 0.4.0.

use rusqlite::{Connection, Result};

use super::{keys, locks};

/// An SQL condition that selects the user's rows of `sqlite_schema`.
pub(crate) fn condition_sql() -> String {
    format!("tbl_name NOT IN ({} UNION ALL {})", keys::names_sql(), locks::stored_sql())
}

pub(super) fn has_user_tables(connection: &Connection) -> Result<bool> {
    let sql = "SELECT 1 FROM main.sqlite_schema \
               WHERE type = 'table' AND name NOT GLOB 'sqlite_*' AND sql NOT IN (?1, ?2, ?3)";
    let own = [keys::definition(keys::PLAIN), keys::definition(keys::SPARE), locks::definition()];
    connection.prepare(sql)?.exists(own)
}
