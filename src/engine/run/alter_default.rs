//! The fast path of `alter_column`: changes a column's default by editing the schema, without
//! rebuilding the table (see section 7 of SQLite's `lang_altertable.html`).
//!
//! A row that was written before `ADD COLUMN` does not store the column, and reads as the column's
//! default. A new default would change such a row, so a table that has one must be rebuilt. To find
//! these rows, the default is temporarily set to an unlikely value, the probe, and the table is
//! searched for that value.

use rusqlite::config::DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA;
use rusqlite::{Connection, OptionalExtension as _, Result};

use super::authorizer::Authorizer;
use super::compile;
use crate::engine::sql::redefinition::Redefinition;
use crate::engine::sql::schema_sql::quote_name;

/// The temporary default that reveals rows that do not store the column. A row that really holds
/// this value only causes a rebuild.
const PROBE: &str = "x'9c1f6b0e47d2a8539e7b04c6d15f3a82'";

/// Finds the primary key index of a WITHOUT ROWID table, on which `NOT INDEXED` has no effect.
const PRIMARY_KEY_INDEX: &str =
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
    /// Changes the default in place, or returns false if the table must be rebuilt. After an error,
    /// the caller rolls back.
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

    /// Whether SQLite accepts the table definition. It is compiled as a CREATE, because loading the
    /// schema checks less than creating a table does.
    fn is_valid(&self, sql: &str) -> bool {
        let temporary = sql.strip_prefix("CREATE ").map(|rest| format!("CREATE TEMP {rest}"));
        temporary.is_some_and(|sql| compile::one(self.connection, &sql).is_ok())
    }

    /// Whether any row reads as `PROBE` in this column.
    fn shows_probe(&self, column: &str) -> Result<bool> {
        let index: Option<String> = self
            .connection
            .query_row(PRIMARY_KEY_INDEX, [self.name], |row| row.get(0))
            .optional()?;
        let hint =
            index.map_or("NOT INDEXED".into(), |name| format!("INDEXED BY {}", quote_name(&name)));
        let (table, column) = (quote_name(self.name), quote_name(column));
        let sql = format!("SELECT 1 FROM main.{table} t {hint} WHERE +t.{column} = {PROBE}");
        self.connection.prepare(&sql)?.exists([])
    }

    /// Stores the table's SQL and increments the schema version, which makes every connection,
    /// including this one, reload the schema.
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
