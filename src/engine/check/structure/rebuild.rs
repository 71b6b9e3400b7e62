//! Rebuilds indexes in a temporary copy of a file that another program writes.
//!
//! An index is *portable* if it has all rows, only stored values, and only the collation `BINARY`.
//! Each build of SQLite then creates the same entries. Any other index is right either for the
//! application or for our SQLite, but not necessarily for both. A repair for the application
//! therefore rebuilds only portable indexes, and a copy for our own queries gets all others anew.

use std::path::Path;

use rusqlite::Connection;

use super::StructureReport;
use super::layout::RowFields;
use crate::engine::check::definitions::TableDefinition;
use crate::engine::check::error::LoadError;
use crate::engine::check::integrity;
use crate::engine::check::untrusted::CheckCancellation;
use crate::engine::sql::schema_sql::quote_name;

/// Rebuilds the broken indexes of `report`, and checks the file again. Returns whether there were
/// any. Changes nothing unless all of them are portable.
pub(in crate::engine::check) fn repair(
    path: &Path,
    report: &StructureReport,
    cancel: &CheckCancellation,
) -> Result<bool, LoadError> {
    let broken = &report.broken_indexes;
    if let Some(index) = broken.iter().find(|index| !index.is_portable) {
        return Err(LoadError::Damaged(format!(
            "an index is broken ({} {}), and only its application can rebuild it, with the \
             statement REINDEX, because it may use that program's collations or functions",
            index.name, index.problem
        )));
    }
    if broken.is_empty() {
        return Ok(false);
    }
    let connection = cancel.open_to_write(path)?;
    for index in broken {
        connection.execute_batch(&reindex_sql(&index.name))?;
    }
    drop(connection);
    super::examine(path, cancel)?.intact().map(|_| true)
}

/// Rebuilds the indexes that are not portable, so that our SQLite finds the same rows through them
/// as in their tables. It cannot use an index that needs an unknown collation or function.
pub(in crate::engine::check) fn adapt(connection: &Connection) -> rusqlite::Result<()> {
    for (table, _) in integrity::tables(connection)?.iter().filter(|(_, has_pages)| *has_pages) {
        let definition = match str::from_utf8(table) {
            Ok(table) => TableDefinition::read(connection, table),
            Err(_) => continue,
        };
        let definition = match definition {
            Ok(Some(definition)) => definition,
            Err(error) if error.sqlite_error_code().is_some() => return Err(error),
            Ok(None) | Err(_) => continue,
        };
        let rows = RowFields::new(&definition);
        for index in definition.indexes.iter().filter(|index| !rows.is_portable(index)) {
            match connection.prepare(&reindex_sql(&index.name)) {
                Ok(mut statement) => drop(statement.execute([])?),
                Err(error) if integrity::needs_extension(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn reindex_sql(index: &str) -> String {
    format!("REINDEX main.{}", quote_name(index))
}
