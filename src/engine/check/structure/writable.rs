//! Decides whether our SQLite may write to a table of another program's file.
//!
//! A write computes index entries and tests constraints. If that needs a collation or a function
//! that we lack, the write fails. If the application has replaced a built-in one, such as `NOCASE`
//! or `lower()`, the write succeeds and corrupts the index. The file does not record such a
//! replacement, so an index that is not portable (see `rebuild`) is trusted only if our SQLite
//! computes the entries that it has.

use rusqlite::Connection;

use super::layout::RowFields;
use crate::engine::check::definitions::TableDefinition;
use crate::engine::check::integrity;
use crate::engine::export::dump::literal::{literal_of, quote_name};
use crate::engine::run::{extensions, fault};

/// Returns why an ordinary table must not be written. This reads the whole table if it has an index
/// that is not portable. The triggers of `connection` must be off.
pub(crate) fn obstacle_to_writing(
    connection: &Connection,
    (table, definition): (&str, &str),
) -> rusqlite::Result<Option<String>> {
    // A read-only connection does not parse CHECK constraints.
    let scratch = Connection::open_in_memory()?;
    extensions::add_to(&scratch)?;
    let insert = format!("INSERT INTO main.{} DEFAULT VALUES", quote_name(table));
    let compiled =
        scratch.execute_batch(definition).and_then(|()| connection.prepare(&insert).map(drop));
    match compiled.and_then(|()| first_mismatch(connection, table)) {
        Err(error) if integrity::needs_extension(&error) => {
            Ok(Some(format!("only its application can write to it ({})", fault::message(&error))))
        }
        mismatch => Ok(mismatch?.map(|mismatch| {
            format!(
                "its application computes an index with another collation or function than ours \
                 ({mismatch})"
            )
        })),
    }
}

fn first_mismatch(connection: &Connection, table: &str) -> rusqlite::Result<Option<String>> {
    let Some(definition) = TableDefinition::read(connection, table)? else { return Ok(None) };
    let rows = RowFields::new(&definition);
    if definition.indexes.iter().all(|index| rows.is_portable(index)) {
        return Ok(None);
    }
    let check = format!("PRAGMA main.integrity_check({})", literal_of(table));
    let first: String = connection.query_row(&check, [], |row| row.get(0))?;
    Ok((first != "ok").then_some(first))
}
