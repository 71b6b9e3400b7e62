//! The temporary *staging tables* in which a script carries its rows.
//!
//! The script must be self-contained, because it runs on the cluster, where the compared states do
//! not exist. A staging table has the number of each slot, and the values in `c0`, `c1` and so on,
//! named after their position in a row. Its columns have no type, so no value is converted. In the
//! SQL, `s` is a staged row and `l` is a live row.

use std::io::{self, Write};

use rusqlite::types::ValueRef;

use super::table::{ChangedTable, Values};
use crate::engine::compare::DiffError;
use crate::engine::compare::exact_text::push_exact;
use crate::engine::compare::schema::TableInfo;

/// An INSERT ends after this many bytes. Longer statements run faster, and shorter ones need less
/// memory.
const STATEMENT_BYTES: usize = 64 << 10;

/// The number of columns in one comparison of row values, which SQLite limits.
const COMPARED_MAX: usize = 400;

/// Writes multi-row INSERT statements for a table.
pub(super) struct InsertBatch {
    /// The statement up to VALUES.
    head: String,
    /// The rows that have not been written yet, each preceded by a comma.
    text: Vec<u8>,
}

pub(super) struct Stage {
    pub(super) name: String,
    /// The positions of the staged values, each with the name of its column in the live table.
    pub(super) columns: Vec<(usize, String)>,
    /// The SQL condition that `l` has the key of `s`.
    pub(super) has_key: String,
    /// The FROM clause that joins each staged row with its live row.
    pub(super) joined: String,
    pub(super) rows: u64,
    batch: InsertBatch,
}

impl Stage {
    /// Creates a staging table for the key and the values at `positions`.
    pub(super) fn new(
        name: String,
        table: &ChangedTable<'_>,
        positions: impl Iterator<Item = usize>,
        out: &mut dyn Write,
    ) -> io::Result<Self> {
        let mut columns: Vec<_> =
            table.key.iter().map(|(at, part)| (*at, part.column.clone())).collect();
        for at in positions.filter(|at| table.key.iter().all(|(key, _)| key != at)) {
            let column = table.columns.get(at).map(|column| &*column.name).or(table.rowid);
            columns.extend(column.map(|column| (at, column.to_owned())));
        }
        let list: String = columns.iter().map(|(at, _)| format!(",c{at}")).collect();
        writeln!(out, "CREATE TEMP TABLE {name}(slot INTEGER PRIMARY KEY{list});")?;
        // The unary plus keeps SQLite from scanning the live table.
        let tests = table
            .key
            .iter()
            .map(|(at, part)| format!("l.{}=+s.c{at}{}", part.column, part.collate));
        let has_key = tests.chain(["1".to_owned()]).collect::<Vec<_>>().join(" AND ");
        let joined = format!("{name} s CROSS JOIN main.{} l ON {has_key}", table.quoted());
        Ok(Self { batch: InsertBatch::new(&name), name, columns, has_key, joined, rows: 0 })
    }

    pub(super) fn push(
        &mut self,
        slot: i64,
        row: Values<'_>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        self.rows += 1;
        let values = self.columns.iter().map(|(at, _)| row[*at]);
        self.batch.push([ValueRef::Integer(slot)].into_iter().chain(values), out)
    }

    pub(super) fn flush(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.batch.flush(out)
    }

    /// Returns the SQL condition that `l` has the values of `s`. Unless `is_exact`, the affinity of
    /// a column may have converted them: REAL stores 5 as 5.0.
    pub(super) fn has_values(&self, is_exact: bool) -> String {
        self.has_values_before(usize::MAX, is_exact)
    }

    /// Like [`Self::has_values`], for the positions below `end`.
    pub(super) fn has_values_before(&self, end: usize, is_exact: bool) -> String {
        let columns = Vec::from_iter(self.columns.iter().filter(|(at, _)| *at < end).cloned());
        let term = |value: String, sign: &str| {
            // `atan2` distinguishes 0.0 from -0.0.
            let kind = format!(",iif(typeof({value})='real',atan2({value},-1)>0,typeof({value}))");
            format!("{sign}{value} COLLATE BINARY{}", if is_exact { &kind } else { "" })
        };
        let test = |columns: &[(usize, String)]| {
            let live: Vec<_> =
                columns.iter().map(|(_, name)| term(format!("l.{name}"), "")).collect();
            let staged: Vec<_> =
                columns.iter().map(|(at, _)| term(format!("s.c{at}"), "+")).collect();
            format!("({}) IS ({})", live.join(","), staged.join(","))
        };
        columns.chunks(COMPARED_MAX).map(test).collect::<Vec<_>>().join(" AND ")
    }
}

/// Writes the statements that copy all rows of a table into an empty table with the same
/// definition.
pub(super) fn copy_table(table: &TableInfo<'_>, out: &mut dyn Write) -> Result<(), DiffError> {
    let (name, columns) = (&table.name, table.columns.iter().map(String::as_str));
    let columns = Vec::from_iter(columns.chain(table.rowid));
    let mut batch = InsertBatch::new(&format!("main.{name}({})", columns.join(",")));
    let list = table.text.select(columns);
    let mut statement =
        table.connection.prepare(&format!("SELECT {list} FROM main.{name} NOT INDEXED"))?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        batch.push(table.text.values(row).into_iter(), out)?;
    }
    Ok(batch.flush(out)?)
}

impl InsertBatch {
    pub(super) fn new(table: &str) -> Self {
        Self { head: format!("INSERT INTO {table} VALUES"), text: Vec::new() }
    }

    pub(super) fn push<'v>(
        &mut self,
        values: impl Iterator<Item = ValueRef<'v>>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        for (at, value) in values.enumerate() {
            self.text.extend_from_slice(if at == 0 { b",(" } else { b"," });
            push_exact(&mut self.text, value);
        }
        self.text.push(b')');
        if self.text.len() < STATEMENT_BYTES { Ok(()) } else { self.flush(out) }
    }

    pub(super) fn flush(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if let Some(rows) = self.text.get(1..) {
            out.write_all(self.head.as_bytes())?;
            out.write_all(rows)?;
            writeln!(out, ";")?;
        }
        self.text.clear();
        Ok(())
    }
}
