//! Gives a column a new default by editing the schema (SQLite: lang_altertable.html, section 7).
//!
//! A row from before `ADD COLUMN` lacks the column, and reads as its default. A new default would
//! change such a row, so a table that has one must be built anew.

use rusqlite::config::DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA;
use rusqlite::{Connection, OptionalExtension as _, Result};

use super::authorizer::Authorizer;
use super::compile;
use crate::db::export::dump::literal::quote_name;
use crate::db::sql::redefinition::Redefinition;

/// The default that shows which rows lack the column. A row that really holds it causes a rebuild.
const PROBE: &str = "x'9c1f6b0e47d2a8539e7b04c6d15f3a82'";

/// `NOT INDEXED` has no effect on a table without row ids.
const OWN_INDEX: &str =
    "SELECT i.name FROM pragma_index_list(?1, 'main') i, pragma_table_list(?1) t
    WHERE i.origin = 'pk' AND t.schema = 'main' AND t.wr";

/// A table's row in the schema.
pub(super) struct TableRow<'a> {
    pub(super) connection: &'a Connection,
    pub(super) authorizer: &'a Authorizer,
    pub(super) name: &'a str,
    pub(super) sql: &'a str,
}

impl TableRow<'_> {
    /// Returns false if the table must be built anew. After an error, the caller rolls back.
    pub(super) fn change_default(&self, change: &Redefinition, position: usize) -> Result<bool> {
        let Some(probing) = change.with_only_default(self.sql, position, PROBE) else {
            return Ok(false);
        };
        let new = change.put_into(self.sql, position);
        if !self.is_valid(&new) || !self.is_valid(&probing) {
            return Ok(false);
        }
        self.store(&probing)?;
        let is_complete = !self.shows_probe(&change.column)?;
        self.store(if is_complete { &new } else { self.sql }).map(|()| is_complete)
    }

    /// Loading the schema checks less than creating a table does.
    fn is_valid(&self, sql: &str) -> bool {
        let temporary = sql.strip_prefix("CREATE ").map(|rest| format!("CREATE TEMP {rest}"));
        temporary.is_some_and(|sql| compile::one(self.connection, &sql).is_ok())
    }

    fn shows_probe(&self, column: &str) -> Result<bool> {
        let own: Option<String> =
            self.connection.query_row(OWN_INDEX, [self.name], |row| row.get(0)).optional()?;
        let way = own.map_or("NOT INDEXED".into(), |it| format!("INDEXED BY {}", quote_name(&it)));
        let (table, column) = (quote_name(self.name), quote_name(column));
        let sql = format!("SELECT 1 FROM main.{table} t {way} WHERE +t.{column} = {PROBE}");
        self.connection.prepare(&sql)?.exists([])
    }

    /// A new version makes every connection load the schema again, this one too.
    fn store(&self, sql: &str) -> Result<()> {
        const UPDATE: &str =
            "UPDATE main.sqlite_schema SET sql = ?2 WHERE type = 'table' AND name = ?1";
        let Self { connection, authorizer, name, .. } = self;
        authorizer.schema_changed.set(true);
        authorizer.as_trusted(|| {
            connection.set_db_config(SQLITE_DBCONFIG_WRITABLE_SCHEMA, true)?;
            let stored = connection.execute(UPDATE, [*name, sql]);
            connection.set_db_config(SQLITE_DBCONFIG_WRITABLE_SCHEMA, false).and(stored)?;
            let version: i32 =
                connection.query_row("PRAGMA main.schema_version", [], |row| row.get(0))?;
            let next = version.wrapping_add(1);
            connection.execute_batch(&format!(
                "PRAGMA main.schema_version={next}; SELECT 1 FROM main.sqlite_schema LIMIT 0"
            ))
        })
    }
}
