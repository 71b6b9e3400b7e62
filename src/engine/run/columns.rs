//! Reads the names and declared types of a statement's result columns, for the response.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::outcome::Columns;

/// Returns column names and types. Call after the first step, which detects schema changes.
/// `keeps_case` applies to the types, and `is_qualified` names columns `table.column`.
pub(super) fn read(
    compiled: &rusqlite::Statement<'_>,
    keeps_case: bool,
    is_qualified: bool,
) -> Columns {
    let list = || Vec::with_capacity(compiled.column_count());
    let mut columns = Columns { names: list(), declared: list(), untyped: Vec::new() };
    each_column(compiled, |name, declared| {
        let at = columns.names.len();
        if declared.is_empty() && matches!(compiled.column_metadata(at), Ok(Some(_))) {
            columns.untyped.push(at);
        }
        columns.names.push(name.to_owned());
        let declared = if keeps_case { declared.to_owned() } else { declared.to_lowercase() };
        columns.declared.push(declared);
    });
    if is_qualified {
        for (name, column) in columns.names.iter_mut().zip(compiled.columns_with_metadata()) {
            if let Some(table) = column.table_name() {
                *name = format!("{table}.{name}");
            }
        }
    }
    columns
}

/// Calls `visit` with the name and the declared type of each column. An uploaded database may
/// declare a type that is not UTF-8, on which `rusqlite` panics, so the remaining columns are then
/// read lossily.
fn each_column(compiled: &rusqlite::Statement<'_>, mut visit: impl FnMut(&str, &str)) {
    let mut visited = 0;
    let read = catch_unwind(AssertUnwindSafe(|| {
        for column in compiled.columns() {
            visit(column.name(), column.decl_type().unwrap_or_default());
            visited += 1;
        }
    }));
    if read.is_err() {
        for (at, name) in compiled.column_names().enumerate().skip(visited) {
            let declared = compiled.column_metadata(at).ok().flatten().and_then(|origin| origin.3);
            visit(name, &declared.unwrap_or_default().to_string_lossy());
        }
    }
}
