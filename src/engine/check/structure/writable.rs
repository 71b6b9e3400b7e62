//! Decides whether our SQLite may write to a table of another program's file.
//!
//! A write computes index entries and tests constraints. If that needs a collation or a function
//! that we lack, the write fails. If the application has replaced a built-in one, such as `NOCASE`
//! or `lower()`, the write succeeds and corrupts the index. The file does not record such a
//! replacement, so an index that is not portable (see `rebuild`) is trusted only if our SQLite
//! computes the entries that it has. The same holds for a stored generated column.

use rusqlite::{Connection, params_from_iter};

use super::layout::RowFields;
use crate::engine::check::definitions::TableDefinition;
use crate::engine::check::integrity;
use crate::engine::export::dump::literal::literal_of;
use crate::engine::run::{extensions, fault};
use crate::engine::sql::schema_sql::quote_name;

/// The value of `hidden` in `PRAGMA table_xinfo` for a stored generated column.
const STORED_COLUMN: u8 = 3;

/// Returns why an ordinary table must not be written. This reads the whole table if it has such an
/// index or column. The triggers of `connection` must be off.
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
    let mismatch = compiled.and_then(|()| match mismatch_in_index(connection, table)? {
        None => mismatch_in_column(connection, &scratch, table),
        found => Ok(found),
    });
    match mismatch {
        Err(error) if integrity::needs_extension(&error) => {
            Ok(Some(format!("only its application can write to it ({})", fault::message(&error))))
        }
        mismatch => Ok(mismatch?.map(|mismatch| {
            format!(
                "its application computes it with another collation or function than ours \
                 ({mismatch})"
            )
        })),
    }
}

fn mismatch_in_index(connection: &Connection, table: &str) -> rusqlite::Result<Option<String>> {
    let Some(definition) = TableDefinition::read(connection, table)? else { return Ok(None) };
    let rows = RowFields::new(&definition);
    if definition.indexes.iter().all(|index| rows.is_portable(index)) {
        return Ok(None);
    }
    let check = format!("PRAGMA main.integrity_check({})", literal_of(table));
    let first: String = connection.query_row(&check, [], |row| row.get(0))?;
    Ok((first != "ok").then_some(first))
}

/// Computes the stored generated columns again, in the empty table of `scratch`.
fn mismatch_in_column(
    connection: &Connection,
    scratch: &Connection,
    table: &str,
) -> rusqlite::Result<Option<String>> {
    let names = |hidden: u8| -> rusqlite::Result<Vec<String>> {
        let sql = "SELECT name FROM pragma_table_xinfo(?1) WHERE hidden = ?2";
        let quoted = |row: &rusqlite::Row<'_>| Ok(quote_name(&row.get::<_, String>(0)?));
        scratch.prepare(sql)?.query_map((table, hidden), quoted)?.collect()
    };
    let (stored, inputs, table) = (names(STORED_COLUMN)?, names(0)?, quote_name(table));
    if stored.is_empty() {
        return Ok(None);
    }
    let (list, marks) = (inputs.join(","), vec!["?"; inputs.len()].join(","));
    scratch.execute_batch("PRAGMA ignore_check_constraints=ON; PRAGMA foreign_keys=OFF; BEGIN")?;
    let mut insert = scratch.prepare(&format!("INSERT INTO {table}({list}) VALUES({marks})"))?;
    let mut computed = scratch.prepare(&format!("SELECT {} FROM {table}", stored.join(",")))?;
    let mut clear = scratch.prepare(&format!("DELETE FROM {table}"))?;
    let mut select = connection
        .prepare(&format!("SELECT {},{list} FROM main.{table} NOT INDEXED", stored.join(",")))?;
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        insert.execute(params_from_iter(
            (0..inputs.len()).map(|at| row.get_ref_unwrap(stored.len() + at)),
        ))?;
        let differing = computed.query_row([], |ours| {
            Ok((0..stored.len()).find(|at| ours.get_ref_unwrap(*at) != row.get_ref_unwrap(*at)))
        })?;
        if let Some(at) = differing {
            return Ok(Some(format!("column {}", stored[at])));
        }
        clear.execute([])?;
    }
    Ok(None)
}
