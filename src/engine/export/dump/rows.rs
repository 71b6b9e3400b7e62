//! Writes a table's rows to a SQL dump as INSERTs, in row id order.
//!
//! A row id is omitted if a load would assign it anyway (the previous id plus one). All other ids
//! are written, so that the loaded table keeps them. A row of plain UTF-8 needs no allocation.

use std::io;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::literal::{is_plain, lost_in_utf16, push_doubled, push_encoded, push_value};
use super::plan::DumpObject;
use super::{DumpWriter, table_error};
use crate::common::util::hex;
use crate::engine::run::raw;
use crate::engine::sql::column::{DumpColumn, StorageRule, has_option};
use crate::engine::sql::loose;
use crate::engine::sql::schema_sql::quote_name;

/// Aliases for the row id. A column with the same name hides an alias.
const ROWID_NAMES: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// SQLite's limit on result columns. If a table has this many, its row ids cannot be selected too.
const COLUMNS_MAX: usize = 2_000;

/// Larger values are written in chunks of this many bytes.
const VALUE_CHUNK_BYTES: usize = 64 << 10;

/// How a table is read and its rows are written.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InsertFormat {
    /// Columns that are written.
    columns: Vec<String>,
    /// How each of these columns converts or rejects values.
    rules: Vec<StorageRule>,
    /// The column name under which row ids are written: always for a virtual table, and otherwise
    /// only where a load would assign a different id. `None` if the table has no row ids, a column
    /// holds them, or columns shadow all their aliases.
    id: Option<&'static str>,
    /// A virtual table may have hidden columns, so its INSERTs name the columns. Other tables are
    /// scanned with NOT INDEXED, because an index would change the row order.
    is_virtual: bool,
}

impl InsertFormat {
    pub(super) fn for_table(connection: &Connection, table: &DumpObject) -> rusqlite::Result<Self> {
        let mut columns = DumpColumn::all(connection, &table.source)?;
        // A key without an index is the row id. `INTEGER PRIMARY KEY DESC` has an index.
        let sql = "SELECT EXISTS(SELECT 1 FROM pragma_index_list(?1, 'main') WHERE origin = 'pk')";
        let has_index: bool = connection.query_row(sql, [&table.source], |row| row.get(0))?;
        let has_alias = !has_index && columns.iter().any(|column| column.key > 0);
        let has_hidden_id = !has_alias && !has_option(&table.sql, "WITHOUT");
        let free_name = rowid_name(&columns);
        // Generated columns cannot be inserted.
        columns.retain(|column| column.hidden == 0);
        let id = if has_hidden_id && columns.len() < COLUMNS_MAX { free_name } else { None };
        let is_strict = has_option(&table.sql, "STRICT");
        let rules = columns.iter().map(|column| column.rule(is_strict)).collect();
        let columns = columns.into_iter().map(|column| column.name).collect();
        Ok(Self { columns, rules, id, is_virtual: false })
    }

    pub(super) fn for_virtual_table(
        connection: &Connection,
        name: &str,
        module: &str,
    ) -> rusqlite::Result<Self> {
        let columns = DumpColumn::all(connection, name)?;
        let (id, hidden): (_, &[&str]) = match module {
            "fts5" => (Some("rowid"), &[name, "rank"]),
            "fts3" | "fts4" => (Some("docid"), &[name, "docid"]),
            _ => (None, &[]),
        };
        // Other hidden columns hold data, such as the language id of an FTS4 row.
        let columns = columns.into_iter().filter(|column| {
            column.hidden == 0 || !hidden.iter().any(|name| name.eq_ignore_ascii_case(&column.name))
        });
        let columns: Vec<_> = columns.map(|column| column.name).collect();
        Ok(Self { rules: vec![StorageRule::ANY; columns.len()], columns, id, is_virtual: true })
    }

    /// For a plain copy of a table, whose columns are known to store all values unchanged.
    pub(super) fn for_copy(columns: Vec<DumpColumn>, has_rowid: bool, is_virtual: bool) -> Self {
        let id = rowid_name(&columns).filter(|_| has_rowid && columns.len() < COLUMNS_MAX);
        let columns: Vec<_> = columns.into_iter().map(|column| column.name).collect();
        Self { rules: vec![StorageRule::ANY; columns.len()], columns, id, is_virtual }
    }

    /// The comma-separated column names, preceded by `id` if there is one.
    fn column_list(&self, id: Option<&str>) -> String {
        let columns = self.columns.iter().map(|column| quote_name(column));
        id.map(str::to_owned).into_iter().chain(columns).collect::<Vec<_>>().join(",")
    }

    fn select(&self, name: &str) -> String {
        let list = self.column_list(self.id);
        let not_indexed = if self.is_virtual { "" } else { " NOT INDEXED" };
        format!("SELECT {list} FROM main.{}{not_indexed}", quote_name(name))
    }

    /// Builds the INSERT prefix up to `VALUES(`, with or without the row id.
    fn insert_prefix(&self, name: &str, id: Option<&str>) -> Vec<u8> {
        let list = (self.is_virtual || id.is_some()).then(|| format!("({})", self.column_list(id)));
        format!("INSERT INTO {}{} VALUES(", quote_name(name), list.unwrap_or_default()).into_bytes()
    }
}

impl DumpWriter<'_> {
    /// Writes all rows of a table. From the first value that an INSERT would reject or convert, the
    /// rows are written under a loose definition, which has no types or NOT NULL (see
    /// `engine::sql::loose`).
    pub(super) fn rows(&mut self, table: &DumpObject, format: &InsertFormat) -> io::Result<()> {
        let (connection, name) = (self.connection, &table.name);
        let failed = |error| table_error(name, &error);
        let select = format.select(&table.source);
        let mut statement = connection.prepare(&select).map_err(failed)?;
        let plain = format.insert_prefix(name, None);
        let (with_id, first) =
            (format.insert_prefix(name, format.id), usize::from(format.id.is_some()));
        let (mut last_id, mut is_loose) = (0_i64, false);
        let mut rows = statement.query([]).map_err(failed)?;
        while let Some(row) = rows.next().map_err(failed)? {
            // When converting to UTF-8, SQLite merges a lone surrogate with the next code unit, so
            // inspect the stored UTF-16.
            let lost = self.is_utf16.then(|| raw::utf16_texts(connection, &select, lost_in_utf16));
            let id: Option<i64> = (first > 0).then(|| row.get(0)).transpose().map_err(failed)?;
            let is_next = |id: i64| last_id >= 0 && last_id.checked_add(1) == Some(id);
            let written = id.filter(|id| format.is_virtual || !is_next(*id));
            last_id = id.unwrap_or_default();
            let start = self.sink.chunk().len();
            self.sink.chunk().extend_from_slice(if written.is_some() { &with_id } else { &plain });
            if let Some(id) = written {
                push_value(self.sink.chunk(), ValueRef::Integer(id));
                self.sink.chunk().push(b',');
            }
            let keeps = |(column, rule): (usize, &StorageRule)| {
                row.get_ref(column).is_ok_and(|value| rule.keeps(value))
            };
            for (column, rule) in (first..).zip(&format.rules) {
                if column > first {
                    self.sink.chunk().push(b',');
                }
                let value = row.get_ref(column).map_err(failed)?;
                // Writing a large value flushes the start of the row, after which the loose
                // definition could not be put before it. Check the whole row first.
                let is_kept = rule.keeps(value)
                    && (!is_large(value) || (first..).zip(&format.rules).all(keeps));
                if !is_kept && !is_loose {
                    let sql = loose::loose_definition(connection, &table.source, &table.sql)
                        .map_err(failed)?;
                    self.sink
                        .chunk()
                        .splice(start..start, loose::redefine_sql(name, &sql).into_bytes());
                    is_loose = true;
                }
                match (value, lost.as_ref().and_then(|lost| lost[column].as_ref())) {
                    (ValueRef::Text(text), Some(units)) => {
                        push_encoded(self.sink.chunk(), units, text);
                    }
                    _ => self.value(value)?,
                }
            }
            self.sink.chunk().extend_from_slice(b");\n");
            self.sink.send_if_full(self.check_aborted)?;
        }
        if is_loose {
            self.sink.chunk().extend_from_slice(loose::redefine_sql(name, &table.sql).as_bytes());
        }
        Ok(())
    }

    /// Writes a value. A large value is written in chunks to avoid buffering the whole literal.
    fn value(&mut self, value: ValueRef<'_>) -> io::Result<()> {
        type Push = fn(&mut Vec<u8>, &[u8]);
        let (begin, content, push_chunk, end): (_, _, Push, _) = match value {
            ValueRef::Blob(bytes) if is_large(value) => ("X'", bytes, hex::push_upper, "'"),
            ValueRef::Text(text) if is_large(value) && is_plain(text) => {
                ("'", text, push_doubled, "'")
            }
            ValueRef::Text(text) if is_large(value) && std::str::from_utf8(text).is_err() => {
                ("CAST(X'", text, hex::push_upper, "' AS TEXT)")
            }
            other => {
                push_value(self.sink.chunk(), other);
                return Ok(());
            }
        };
        self.sink.chunk().extend_from_slice(begin.as_bytes());
        for chunk in content.chunks(VALUE_CHUNK_BYTES) {
            push_chunk(self.sink.chunk(), chunk);
            self.sink.send_if_full(self.check_aborted)?;
        }
        self.sink.chunk().extend_from_slice(end.as_bytes());
        Ok(())
    }
}

fn is_large(value: ValueRef<'_>) -> bool {
    matches!(value, ValueRef::Text(bytes) | ValueRef::Blob(bytes) if bytes.len() > VALUE_CHUNK_BYTES)
}

/// Returns the first alias of the row id that no column name shadows.
fn rowid_name(columns: &[DumpColumn]) -> Option<&'static str> {
    ROWID_NAMES
        .into_iter()
        .find(|name| !columns.iter().any(|column| column.name.eq_ignore_ascii_case(name)))
}
