//! Writes the SQL that creates a plain copy of one table under a new name, for `restore --as`.
//!
//! The copy must load into any database, so it has no constraints, indexes or triggers, and a
//! generated column becomes an ordinary one. It keeps the column names, the row ids and the exact
//! values. A column also keeps its declared type, unless that type would convert one of its values,
//! as `ANY` does to the text `'007'` outside a STRICT table.

use std::io;

use rusqlite::{Connection, OptionalExtension as _};

use super::plan::DumpObject;
use super::rows::InsertFormat;
use super::{DumpWriter, table_error};
use crate::engine::export::pipe::Pipe;
use crate::engine::export::snapshot::Snapshot;
use crate::engine::sql::column::{DumpColumn, StorageRule, has_option, lossy};
use crate::engine::sql::scan;
use crate::engine::sql::schema_sql::quote_name;

/// A table that is ready to be copied.
pub(crate) struct TableCopy {
    snapshot: Snapshot,
    copy: DumpObject,
    format: InsertFormat,
    pub(crate) rows: u64,
}

impl TableCopy {
    /// Reads `table` to define its copy `name`. Returns `None` if there is no such table.
    pub(crate) fn plan(snapshot: Snapshot, table: &str, name: &str) -> io::Result<Option<Self>> {
        let planned = snapshot.read(|connection| {
            define(connection, table, name).map_err(|error| table_error(table, &error))
        })?;
        Ok(planned.map(|(copy, format, rows)| Self { snapshot, copy, format, rows }))
    }

    /// The `CREATE TABLE` statement of the copy.
    pub(crate) fn definition(&self) -> &str {
        &self.copy.sql
    }

    /// Streams the definition and the rows.
    pub(crate) fn into_script(self) -> io::Result<Pipe> {
        let Self { snapshot, copy, format, .. } = self;
        Pipe::start("dump", move |sink| {
            snapshot.read(|connection| {
                let encoding = connection.query_row("PRAGMA encoding", [], |row| lossy(row, 0));
                let is_utf16 = encoding.map_err(io::Error::other)? != "UTF-8";
                let mut writer =
                    DumpWriter { connection, sink, is_utf16, check_aborted: &|| Ok(()) };
                writer.create(&copy)?;
                writer.rows(&copy, &format)
            })
        })
    }
}

/// Returns the copy, the format of its rows, and their number.
fn define(
    connection: &Connection,
    table: &str,
    name: &str,
) -> rusqlite::Result<Option<(DumpObject, InsertFormat, u64)>> {
    let find = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ?1 COLLATE NOCASE";
    let Some(sql) = connection.query_row(find, [table], |row| lossy(row, 0)).optional()? else {
        return Ok(None);
    };
    let mut columns = DumpColumn::all(connection, table)?;
    // The hidden columns of a virtual table are its interface, like the `rank` of FTS5.
    columns.retain(|column| column.hidden != 1);
    let (keeps_type, rows) = check_types(connection, table, &columns)?;
    let scratch = Connection::open_in_memory()?;
    let mut definitions = Vec::new();
    for (column, keeps_type) in columns.iter().zip(keeps_type) {
        let declared =
            if keeps_type { type_sql(&scratch, &column.declared) } else { String::new() };
        definitions.push(format!("{} {declared}", quote_name(&column.name)).trim_end().to_owned());
    }
    let definition = format!("CREATE TABLE {}({})", quote_name(name), definitions.join(", "));
    let is_virtual = scan::is_virtual_table(&sql);
    let format = InsertFormat::for_copy(columns, !has_option(&sql, "WITHOUT"), is_virtual);
    Ok(Some((DumpObject::copy_of(table, name, definition), format, rows)))
}

/// Returns for each column whether its type stores all its values unchanged in a plain table, and
/// the number of rows.
fn check_types(
    connection: &Connection,
    table: &str,
    columns: &[DumpColumn],
) -> rusqlite::Result<(Vec<bool>, u64)> {
    let names: Vec<_> = columns.iter().map(|column| quote_name(&column.name)).collect();
    let rules: Vec<StorageRule> = columns.iter().map(|column| column.rule(false)).collect();
    let mut statement =
        connection.prepare(&format!("SELECT {} FROM {}", names.join(","), quote_name(table)))?;
    let (mut rows, mut keeps_type, mut count) = (statement.query([])?, vec![true; names.len()], 0);
    while let Some(row) = rows.next()? {
        for (position, rule) in rules.iter().enumerate() {
            let value = row.get_ref(position)?;
            keeps_type[position] &= value == rusqlite::types::ValueRef::Null || rule.keeps(value);
        }
        count += 1;
    }
    Ok((keeps_type, count))
}

/// Spells a declared type. It needs quotes if SQLite would otherwise read something else, as it
/// would for a type named `unique`.
fn type_sql(scratch: &Connection, declared: &str) -> String {
    let read_back = || {
        scratch.execute("DROP TABLE IF EXISTS t", [])?;
        scratch.execute(&format!("CREATE TABLE t(c {declared})"), [])?;
        scratch.query_row("SELECT type FROM pragma_table_xinfo('t')", [], |row| lossy(row, 0))
    };
    if read_back().is_ok_and(|read| read == declared) {
        declared.into()
    } else {
        quote_name(declared)
    }
}
