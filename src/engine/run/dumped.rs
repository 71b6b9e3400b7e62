//! Accepts the statements that `sqlite3` writes in a schema or a dump, but that SQLite refuses when
//! they are run again.
//!
//! `.schema` lists SQLite's internal tables, and the shadow tables that a virtual table creates for
//! itself. After a VACUUM, those even come before their virtual table. `.dump` empties
//! `sqlite_sequence`, which is missing in the new database if the last AUTOINCREMENT table had been
//! dropped. Each rule only applies to a statement that would otherwise fail, and loses no rows.

use rusqlite::{Connection, Result};

use super::authorizer::Authorizer;
use super::schema::SchemaSummary;
use crate::engine::keys;
use crate::engine::sql::lexer::non_blank;
use crate::engine::sql::scan;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::virtual_module::VirtualModule;

/// The tables that SQLite creates when it needs them.
const INTERNAL_TABLES: [&str; 4] = [
    "CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq)",
    "CREATE TABLE sqlite_sequence(name,seq)",
    "CREATE TABLE sqlite_stat1(tbl,idx,stat)",
    "CREATE TABLE sqlite_stat4(tbl,idx,neq,nlt,ndlt,sample)",
];

/// Prepares the database for a statement of a write. Returns false if the statement must be
/// skipped, because there is nothing for it to do.
pub(super) fn accept(connection: &Connection, authorizer: &Authorizer, sql: &str) -> Result<bool> {
    let Some(sql) = sql[scan::first_word(sql).unwrap_or(0)..].strip_suffix(';') else {
        return Ok(true);
    };
    if sql == "DELETE FROM sqlite_sequence" {
        connection.table_exists(None, "sqlite_sequence")
    } else if sql.starts_with("CREATE VIRTUAL TABLE ") {
        if let Some(drops) = early_shadow_drops(connection, sql)? {
            authorizer.as_trusted(|| connection.execute_batch(&drops))?;
        }
        Ok(true)
    } else if INTERNAL_TABLES.contains(&sql) {
        Ok(false)
    } else if sql.starts_with("CREATE TABLE sqlite_") {
        Ok(sql != keys::definition(keys::HIDDEN))
    } else if let Some((name, columns)) = name_and_rest(sql)
        && connection.table_exists(Some("main"), &name)?
    {
        Ok(!authorizer.as_trusted(|| is_shadow(connection, &name, columns))?)
    } else {
        Ok(true)
    }
}

/// Splits `CREATE TABLE name(...)` into the name and the text after it.
fn name_and_rest(sql: &str) -> Option<(String, &str)> {
    let rest = sql.strip_prefix("CREATE TABLE ")?;
    let name = non_blank(rest).next()?;
    Some((name.unquoted()?, rest.strip_prefix(name.text)?))
}

/// Whether the table is a shadow table whose definition ends with `columns`.
fn is_shadow(connection: &Connection, name: &str, columns: &str) -> Result<bool> {
    let find = "SELECT 1 FROM main.sqlite_schema WHERE name = ?1 AND substr(sql, -length(?2)) = ?2";
    Ok(connection.prepare(find)?.exists([name, columns])?
        && SchemaSummary::read(connection)?.has_shadow(name))
}

/// Returns SQL that drops the shadow tables of the virtual table that `sql` creates, if all of them
/// exist already without that table, and are empty.
fn early_shadow_drops(connection: &Connection, sql: &str) -> Result<Option<String>> {
    let name = non_blank(sql).nth(3).and_then(|token| token.unquoted());
    let (Some(name), Some(module)) = (name, VirtualModule::parse(sql)) else { return Ok(None) };
    let mut drops = String::new();
    for suffix in module.shadow_suffixes() {
        let shadow = format!("{name}_{suffix}");
        if !connection.table_exists(Some("main"), &shadow)? {
            // FTS3 creates this table on demand.
            if suffix == "stat" {
                continue;
            }
            return Ok(None);
        }
        let table = format!("main.{}", quote_name(&shadow));
        if connection.prepare(&format!("SELECT 1 FROM {table}"))?.exists([])? {
            return Ok(None);
        }
        drops += &format!("DROP TABLE {table};");
    }
    let find = "SELECT 1 FROM main.sqlite_schema WHERE name = ?1 COLLATE NOCASE";
    Ok((!drops.is_empty() && !connection.prepare(find)?.exists([name])?).then_some(drops))
}
