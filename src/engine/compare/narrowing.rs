//! Narrows a comparison to the rows on changed pages, so that it need not scan whole tables.
//!
//! The changed pages are known if both files are virtual databases (database states shown to SQLite
//! through a VFS), and `engine::virtual_file` has a record of the pages in which the two may differ.
//! Otherwise the pages of the selected tables are compared. `changed_rows` finds the keys of the
//! changed rows, and this module turns them into one filter for each table. A table that gets no
//! filter is compared in full.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::DiffError;
use crate::engine::compare::changed_rows::{
    ChangedRow, ChangedRows, Presence, RowFilter, RowFinder, RowKey, TableRows,
};
use crate::engine::compare::schema::{FileSchema, SchemaObject, TableFilters};
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::virtual_module::RowStorage;
use crate::engine::state_pages::{FileState, StatePages};
use crate::engine::virtual_file::{self, RelatedStates};

/// Smaller databases are scanned within milliseconds, so their pages are not compared first.
const COMPARED_BYTES_MIN: u64 = 4 << 20;

/// Returns a filter for each table whose changed rows are known. Rows outside a table's filter are
/// equal in both databases. If tables are `selected`, the others may get no filter.
pub(super) fn find_filters(
    files: [&Path; 2],
    schemas: [&FileSchema; 2],
    selected: &[String],
) -> Result<TableFilters, DiffError> {
    let mut filters = TableFilters::default();
    let diff = find_rows(files, selected);
    let Some(diff) = diff.map_err(|error| DiffError::Unreadable(error.to_string()))? else {
        return Ok(filters);
    };
    for (table, filter) in diff.filters() {
        if let TableRows::Only(rows) = diff.for_table(table)
            && finds_all(schemas, table, &filter, rows)
        {
            filters.insert(table, filter);
        }
    }
    for table in schemas[0].objects.iter().filter(|object| object.module.is_some()) {
        // Only a virtual table that stores its own rows has rows to compare.
        if table.storage() == RowStorage::Internal
            && schemas[1].find("table", &table.name).is_some_and(|object| object.sql == table.sql)
            && let Some(filter) = virtual_table_filter(schemas[0], table, &filters)
        {
            filters.insert(&table.name, filter);
        }
    }
    Ok(filters)
}

/// Returns `None` if all tables are to be scanned.
fn find_rows(files: [&Path; 2], selected: &[String]) -> io::Result<Option<ChangedRows>> {
    let mut finder = RowFinder::default();
    if let Some(RelatedStates { states, changed }) = virtual_file::related(files) {
        return finder.compare(states.each_ref(), &changed, &|_| true).map(Some);
    }
    let [Some(first), Some(second)] = files.map(large_state) else { return Ok(None) };
    let wants = |table: &str| {
        selected.is_empty() || selected.iter().any(|name| name.eq_ignore_ascii_case(table))
    };
    finder.compare_pages([&first, &second], &wants).map(Some)
}

/// Returns the pages of a database, unless it is small. If they cannot be read, SQLite reports why.
fn large_state(path: &Path) -> Option<Arc<dyn StatePages>> {
    let state: Arc<dyn StatePages> = match virtual_file::pages_at(path) {
        Some(state) => state,
        None => Arc::new(FileState::open(path).ok()?),
    };
    let bytes = u64::from(state.pages()) * u64::from(state.page_bytes());
    (bytes >= COMPARED_BYTES_MIN).then_some(state)
}

/// Whether `filter` selects all the changed `rows` in both databases. SQL does not find a key whose
/// stored type disagrees with the type of its column.
fn finds_all(
    schemas: [&FileSchema; 2],
    table: &str,
    filter: &RowFilter,
    rows: &[ChangedRow],
) -> bool {
    let Some(ChangedRow { key: RowKey::Primary(_), .. }) = rows.first() else { return true };
    let sql =
        format!("SELECT count(*) FROM main.{} WHERE {}", quote_name(table), filter.condition(""));
    schemas.iter().zip([Presence::First, Presence::Second]).all(|(schema, side)| {
        let expected = rows.iter().filter(|row| row.presence.includes(side)).count();
        schema.number(&sql).is_ok_and(|count| usize::try_from(count) == Ok(expected))
    })
}

/// Derives the filter of a virtual table from the filters of its shadow tables.
///
/// A full-text table stores its rows in one shadow table under the same row ids, so that table's
/// filter applies. For other virtual tables, the shadow tables show only whether nothing has
/// changed. Returns `None` if the table must be compared in full.
fn virtual_table_filter(
    schema: &FileSchema,
    table: &SchemaObject,
    filters: &TableFilters,
) -> Option<RowFilter> {
    if table.uses_module("fts") {
        let hides_rowid = !schema.columns(&table.name, "lower(name) = 'rowid'").ok()?.is_empty();
        let content = filters.get(&format!("{}_content", table.name))?;
        return (!hides_rowid).then(|| content.clone());
    }
    let is_same = |shadow: SchemaObject| filters.get(&shadow.name).is_some_and(RowFilter::is_empty);
    // The default filter selects no rows.
    (table.shadows().next().is_some() && table.shadows().all(is_same)).then(RowFilter::default)
}
