//! Creates, renames and merges the tables of idempotency keys.
//!
//! The table has one of three names (see `engine::keys`), and loading an SQL dump can add a second
//! table. `gather` restores the normal state of one table with the wanted name. It renames by
//! editing `sqlite_schema`, because SQLite reserves the hidden name and refuses it in ALTER TABLE.

use rusqlite::{Connection, Result};

use super::{NAMES, PLAIN, definition, names_sql, tables};
use crate::engine::run::authorizer::Authorizer;
use crate::engine::run::schema;
use crate::engine::sql::schema_sql::with_writable_schema;

/// Whether `wanted` exists and no other table has one of the three names. This reads no page.
fn is_only(connection: &Connection, wanted: &str) -> Result<bool> {
    NAMES.into_iter().try_fold(true, |is_only, name| {
        Ok(is_only && connection.table_exists(Some("main"), name)? == (name == wanted))
    })
}

/// Deletes all keys. Called when the user's tables are gone, because the writes that the keys
/// protected are gone too and must be able to run again.
pub(in crate::engine) fn forget_all(connection: &Connection) -> Result<()> {
    let empty = |name| connection.execute_batch(&format!("DELETE FROM main.{name}"));
    tables(connection)?.into_iter().try_for_each(empty)
}

/// Whether any schema object has this name.
pub(super) fn is_taken(connection: &Connection, name: &str) -> Result<bool> {
    let sql = "SELECT 1 FROM main.sqlite_schema WHERE name = ?1 COLLATE NOCASE";
    connection.prepare(sql)?.exists([name])
}

/// Moves all keys into one table, which is created if necessary, and returns the table's name. That
/// is `wanted`, unless a user's schema object depends on the plain name.
pub(in crate::engine) fn gather(
    connection: &Connection,
    authorizer: &Authorizer,
    wanted: &'static str,
) -> Result<&'static str> {
    if is_only(connection, wanted)? {
        return Ok(wanted);
    }
    authorizer.as_trusted(|| {
        let before = schema::version(connection)?;
        let gathered = merge_and_rename(connection, wanted);
        if gathered.is_err() || schema::version(connection) != Ok(before) {
            // A rollback would not undo the change in this connection's cached schema.
            authorizer.session_state.set(true);
        }
        gathered
    })
}

fn merge_and_rename(connection: &Connection, wanted: &'static str) -> Result<&'static str> {
    let tables = tables(connection)?;
    if tables.contains(&PLAIN) && has_dependents(connection)? {
        return Ok(PLAIN);
    }
    for other in tables.iter().skip(1) {
        merge(connection, other, tables[0])?;
    }
    if connection.table_exists(Some("main"), wanted)? {
        return Ok(wanted);
    }
    // A view or an index may have the name, and a second row with it would corrupt the schema.
    let sql = match tables.first() {
        Some(name) if !is_taken(connection, wanted)? => {
            rename_sql(name, wanted, schema::next_version(connection)?)
        }
        _ => definition(wanted) + ";",
    };
    let changed = connection.execute_batch(&with_writable_schema(&sql));
    connection.execute_batch("PRAGMA writable_schema=OFF").and(changed).map(|()| wanted)
}

/// Whether a user's index, trigger, view or foreign key may need the plain name.
fn has_dependents(connection: &Connection) -> Result<bool> {
    let sql = "SELECT 1 FROM main.sqlite_schema WHERE instr(lower(sql), ?1) AND name NOT IN";
    connection.prepare(&format!("{sql} ({})", names_sql()))?.exists([PLAIN])
}

/// Moves the keys of `from` into `to`, and drops `from`. Only a dump creates a second table, so
/// this costs no more than running that dump.
fn merge(connection: &Connection, from: &str, to: &str) -> Result<()> {
    let sql = format!(
        "SELECT (SELECT ifnull(max(place), 0) FROM main.{to}) - ifnull(min(place), 0) + 1 \
         FROM main.{from}"
    );
    let shift: i64 = connection.query_row(&sql, [], |row| row.get(0))?;
    connection.execute_batch(&format!(
        "INSERT OR IGNORE INTO main.{to} \
         SELECT place + {shift}, user, key, at, request, answer FROM main.{from}; \
         DROP TABLE main.{from}"
    ))
}

/// Returns SQL that renames a table by editing the schema. ALTER TABLE is not used, because it
/// refuses the hidden name and fails if any of the user's views is broken.
fn rename_sql(from: &str, to: &str, version: i32) -> String {
    format!(
        "UPDATE main.sqlite_schema SET name = replace(name, '{from}', '{to}'), tbl_name = '{to}', \
         sql = replace(sql, '{from}', '{to}') WHERE tbl_name = '{from}'; \
         PRAGMA main.schema_version = {version};"
    )
}
