//! The queries with which the client compares a file with the live database, for example after a
//! restore. The server recognises these queries by their text, so a change would break the client
//! of the last release.

use super::schema_sql::quote_name;

/// Selects the schema, without SQLite's internal tables. Shadow tables are included.
pub const SCHEMA_SQL: &str = "SELECT type, name, tbl_name, sql FROM sqlite_schema \
     WHERE sql IS NOT NULL AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY name, type";

/// The SQL that counts the rows of a table.
pub fn count_sql(table: &str) -> String {
    format!("SELECT count(*) FROM main.{}", quote_name(table))
}
