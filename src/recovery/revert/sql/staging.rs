//! Copies rows of a database state into *staging tables*, the temporary tables of a revert or
//! restore script.
//!
//! The script must be self-contained, because it runs on the cluster, where the compared states are
//! not attached. It therefore carries the rows that it needs as INSERT statements. A staging table
//! has the row id in `id` and the values in `c0`, `c1` and so on. Its columns have no type, so no
//! value is converted. In the SQL, `s` is a staged or source row, and `l` is the row that it is
//! compared with.
//!
//! Row ids are reused, and VACUUM renumbers them. A row without a key is therefore identified only
//! by its values, and equal rows are counted: `own` in this state, and `other` in the other state.
//! The staging table holds the surplus rows, numbered from 1 in `n`.

use std::io::{self, Write};

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row};

use crate::engine::compare::DiffError;
use crate::engine::compare::changed_rows::RowFilter;
use crate::engine::compare::schema::{FileSchema, KeyPart, SchemaObject, TableInfo};
use crate::engine::db::dump::literal::push_value;

/// An INSERT ends after this many bytes. Longer statements run faster, and shorter ones need less
/// memory.
const STATEMENT_BYTES: usize = 64 << 10;

/// The number of rows that one DELETE removes. SQLite keeps 24 bytes in memory for each of them.
const DELETED_ROWS_MAX: u64 = 20_000;

/// The maximum number of values in the label of a row without a key. More would not fit on a line.
const LABEL_VALUES_MAX: usize = 8;

/// The columns and the key with which the rows of a table are read and looked up. All names are
/// quoted for SQL.
#[derive(Clone)]
pub(super) struct TableShape {
    pub(super) name: String,
    pub(super) columns: Vec<String>,
    /// Empty if rows are identified by their values.
    pub(super) key: Vec<KeyPart>,
    /// The name of the row id, if there is one and no column holds it.
    pub(super) rowid: Option<&'static str>,
    /// The rows that may differ between the two compared states. `None` if any row may.
    pub(super) changed: Option<RowFilter>,
}

/// Which rows of a state are staged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StagedRows {
    All,
    /// The rows that the other state does not have.
    Differing,
}

/// A temporary table of the script that holds rows of `shape`.
pub(super) struct StagingTable {
    pub(super) name: String,
    pub(super) shape: TableShape,
}

/// Writes multi-row INSERT statements for a table.
pub(super) struct InsertBatch {
    /// The statement up to VALUES.
    head: String,
    /// The rows that have not been written yet, each preceded by a comma.
    text: Vec<u8>,
}

impl TableShape {
    pub(super) fn read(schema: &FileSchema, object: &SchemaObject) -> rusqlite::Result<Self> {
        let TableInfo { name, mut columns, mut key, mut rowid, changed, .. } =
            TableInfo::read(schema, object)?;
        // The row ids of a virtual table never change, so they are its key.
        if object.module.is_some()
            && let Some(id) = rowid.take()
        {
            columns.insert(0, id.to_owned());
            key = vec![KeyPart::plain(id)];
        }
        Ok(Self { name, columns, key, rowid, changed: changed.cloned() })
    }

    pub(super) fn position(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|name| name.eq_ignore_ascii_case(column))
    }

    pub(super) fn values(&self, alias: &str) -> Vec<String> {
        self.columns.iter().map(|column| format!("{alias}.{column}")).collect()
    }

    pub(super) fn id(&self, alias: &str) -> String {
        self.rowid.map_or("NULL".to_owned(), |id| format!("{alias}.{id}"))
    }

    /// Returns an SQL condition that holds if the row `l` has the same key as the row with
    /// `values`.
    pub(super) fn has_key(&self, values: &[String]) -> String {
        let test = |(part, value): (&KeyPart, String)| {
            format!("l.{}={value}{}", part.column, part.collate)
        };
        let tests: Vec<String> = self.key.iter().zip(self.key_of(values)).map(test).collect();
        tests.join(" AND ")
    }

    pub(super) fn key_of(&self, values: &[String]) -> Vec<String> {
        let positions = self.key.iter().filter_map(|part| self.position(&part.column));
        positions.map(|at| values[at].clone()).collect()
    }

    /// Returns an SQL expression that identifies the row with `values` in messages.
    pub(super) fn label(&self, values: &[String]) -> String {
        if self.key.is_empty() {
            listed(&values[..values.len().min(LABEL_VALUES_MAX)])
        } else {
            listed(&self.key_of(values))
        }
    }

    /// Returns an SQL condition that holds at least for the rows `s` that differ between the two
    /// states.
    pub(super) fn may_differ(&self) -> String {
        self.changed.as_ref().map_or_else(|| "1".to_owned(), |filter| filter.condition("s."))
    }

    /// Returns the clause to put after the table name in a query for the differing rows. A scan in
    /// the order of a covering index would look up each row at a random position in the other
    /// state.
    pub(super) fn in_order(&self) -> &'static str {
        if self.changed.is_none() { "NOT INDEXED" } else { "" }
    }

    /// Like [`Self::may_differ`], but also holds for all rows with the same values as a differing
    /// row of `main`.
    fn may_equal_changed(&self, main: &str) -> String {
        if self.changed.is_none() {
            return "1".to_owned();
        }
        let list = format!("ifnull({},0)", self.values("s").join(",0),ifnull("));
        format!(
            "({list}) IN (SELECT {list} FROM {main}.{} s WHERE {})",
            self.name,
            self.may_differ()
        )
    }

    pub(super) fn has_differing_rows(&self, schema: &FileSchema) -> rusqlite::Result<bool> {
        let sql = self.select_among(StagedRows::Differing, &self.may_differ(), ["main", "other"]);
        schema.connection.prepare(&sql)?.exists([])
    }

    /// Returns the query whose rows fill a staging table.
    pub(super) fn select(&self, selection: StagedRows) -> String {
        match selection {
            StagedRows::All => self.select_among(selection, "1", ["main", "other"]),
            StagedRows::Differing => self.select_differing(["main", "other"]),
        }
    }

    /// Returns the staging query for the rows that only the first of two schemas has.
    pub(super) fn select_differing(&self, schemas: [&str; 2]) -> String {
        let among = if self.key.is_empty() {
            self.may_equal_changed(schemas[0])
        } else {
            self.may_differ()
        };
        self.select_among(StagedRows::Differing, &among, schemas)
    }

    fn select_among(&self, selection: StagedRows, among: &str, [main, other]: [&str; 2]) -> String {
        let (name, id, values) = (&self.name, self.id("s"), self.values("s"));
        let is_same = same(&values, &self.values("l"));
        let in_other = |row_match: String| match selection {
            StagedRows::All => "0".to_owned(),
            StagedRows::Differing => {
                format!("EXISTS(SELECT 1 FROM {other}.{name} l WHERE {row_match} AND {is_same})")
            }
        };
        if !self.key.is_empty() {
            let (list, stays) = (values.join(","), in_other(self.has_key(&values)));
            return format!(
                "SELECT {id},1,1,0,{list} FROM {main}.{name} s {} WHERE {among} AND NOT {stays}",
                self.in_order()
            );
        }
        let staged = staged("", values.len());
        let aliased = values.iter().zip(&staged).map(|(value, name)| format!("+{value} {name}"));
        let list = aliased.collect::<Vec<_>>().join(",");
        let stays = self.rowid.map_or("0".to_owned(), |rowid| in_other(format!("l.{rowid}={id}")));
        let mut both = format!(
            "SELECT 0 side,{stays} stays,{id} id,{list} FROM {main}.{name} s WHERE {among}"
        );
        if selection == StagedRows::Differing {
            both +=
                &format!(" UNION ALL SELECT 1,0,NULL,{list} FROM {other}.{name} s WHERE {among}");
        }
        let (list, exact) = (staged.join(","), exact(&staged, ""));
        format!(
            "SELECT id,n,own,other,{list} FROM (
               SELECT *, row_number() OVER w n, sum(1-side) OVER w own, sum(side) OVER w other
               FROM ({both}) WINDOW w AS (PARTITION BY {exact} ORDER BY side,stays,id
                 ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING))
             WHERE n<=own-other ORDER BY id"
        )
    }
}

impl StagingTable {
    /// Writes the statement that creates an empty staging table.
    pub(super) fn new(name: String, shape: TableShape, out: &mut dyn Write) -> io::Result<Self> {
        let columns = staged("", shape.columns.len()).join(",");
        writeln!(out, "CREATE TEMP TABLE {name}(id,n,own,other,{columns});")?;
        Ok(Self { name, shape })
    }

    pub(super) fn batch(&self) -> InsertBatch {
        InsertBatch::new(&self.name)
    }

    /// Writes the statements that fill the staging table from a state. Returns whether there were
    /// any rows.
    pub(super) fn fill(
        &self,
        schema: &FileSchema,
        selection: StagedRows,
        out: &mut dyn Write,
    ) -> Result<bool, DiffError> {
        let Self { name, shape } = self;
        let columns = staged("", shape.columns.len()).join(",");
        let used = match (&shape.key[..], shape.rowid) {
            ([], _) => format!("id,n,own,other,{columns}"),
            (_, Some(_)) => format!("id,{columns}"),
            (_, None) => columns.clone(),
        };
        let all = format!("WITH {name}(id,n,own,other,{columns}) AS ({})", shape.select(selection));
        let mut statement =
            schema.connection.prepare(&format!("{all} SELECT {used} FROM {name}"))?;
        let (mut rows, mut has_rows) = (statement.query([])?, false);
        let mut batch = InsertBatch::new(&format!("{name}({used})"));
        while let Some(row) = rows.next()? {
            batch.push(&values(row), out)?;
            has_rows = true;
        }
        batch.finish(out)?;
        Ok(has_rows)
    }

    /// Returns an SQL condition that holds if the last statement wrote fewer rows than the staging
    /// table has.
    pub(super) fn has_skipped(&self) -> String {
        format!("(SELECT changes()<>count(*) FROM {})", self.name)
    }

    /// Returns the value columns of the staged row `s`.
    pub(super) fn values(&self) -> Vec<String> {
        staged("s.", self.shape.columns.len())
    }
}

/// Writes the statements that put the result of a query into a table.
pub(super) fn copy_rows(
    schema: &FileSchema,
    query: &str,
    table: &str,
    out: &mut dyn Write,
) -> Result<(), DiffError> {
    InsertBatch::new(table).copy(&schema.connection, query, out)
}

/// Writes the statements that copy all rows of a table into an empty table with the same
/// definition.
pub(super) fn copy_table(
    schema: &FileSchema,
    table: &TableInfo<'_>,
    out: &mut dyn Write,
) -> Result<(), DiffError> {
    let (name, columns) = (&table.name, table.columns.iter().map(String::as_str));
    let list = columns.chain(table.rowid).collect::<Vec<_>>().join(",");
    let batch =
        InsertBatch { head: format!("INSERT OR ABORT INTO main.{name}({list})"), text: Vec::new() };
    batch.copy(&schema.connection, &format!("SELECT {list} FROM main.{name} NOT INDEXED"), out)
}

impl InsertBatch {
    pub(super) fn new(table: &str) -> Self {
        Self { head: format!("INSERT OR IGNORE INTO {table}"), text: Vec::new() }
    }

    /// Writes the whole result of a query.
    pub(super) fn copy(
        mut self,
        from: &Connection,
        query: &str,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        let mut statement = from.prepare(query)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            self.push(&values(row), out)?;
        }
        Ok(self.finish(out)?)
    }

    pub(super) fn push(&mut self, values: &[ValueRef<'_>], out: &mut dyn Write) -> io::Result<()> {
        for (at, value) in values.iter().enumerate() {
            self.text.extend_from_slice(if at == 0 { b",(" } else { b"," });
            push_value(&mut self.text, *value);
        }
        self.text.push(b')');
        if self.text.len() < STATEMENT_BYTES {
            return Ok(());
        }
        Self { head: self.head.clone(), text: std::mem::take(&mut self.text) }.finish(out)
    }

    /// Adds a staged row that has a key.
    pub(super) fn push_row(
        &mut self,
        id: ValueRef<'_>,
        values: &[ValueRef<'_>],
        out: &mut dyn Write,
    ) -> io::Result<()> {
        // A key is unique, so `n`, `own` and `other` are always 1, 1 and 0.
        self.push(&[&[id], &[1, 1, 0].map(ValueRef::Integer)[..], values].concat(), out)
    }

    pub(super) fn finish(self, out: &mut dyn Write) -> io::Result<()> {
        let Some(rows) = self.text.get(1..) else { return Ok(()) };
        write!(out, "{} VALUES", self.head)?;
        out.write_all(rows)?;
        writeln!(out, ";")
    }
}

/// Returns an SQL condition that holds if the values have the same types and bytes. Only an index
/// on `left` can be used for it.
pub(super) fn same(left: &[String], right: &[String]) -> String {
    format!("({}) IS ({})", exact(left, ""), exact(right, "+"))
}

/// Returns SQL conditions that partition the rows `s` of a table of about `rows` rows, one for each
/// DELETE.
pub(super) fn portions(rows: u64) -> impl Iterator<Item = String> {
    let last = rows / DELETED_ROWS_MAX;
    (0..=last).map(move |number| {
        let start = number * DELETED_ROWS_MAX;
        if number == last {
            return format!("s.rowid>{start}");
        }
        format!("s.rowid>{start} AND s.rowid<={}", start + DELETED_ROWS_MAX)
    })
}

/// The opposite of [`same`], for one value on each side.
pub(super) fn differs(left: &str, right: &str) -> String {
    format!("NOT {}", same(&[left.to_owned()], &[right.to_owned()]))
}

/// Returns an SQL condition that holds if either query has a row that the other does not.
pub(super) fn differ(now: &str, then: &str) -> String {
    format!("EXISTS({now} EXCEPT {then}) OR EXISTS({then} EXCEPT {now})")
}

/// Returns an SQL expression that formats values as SQL literals.
pub(super) fn listed(values: &[String]) -> String {
    let quoted: Vec<String> = values.iter().map(|value| format!("quote({value})")).collect();
    let list = quoted.join("||','||");
    if values.len() > 1 { format!("'('||{list}||')'") } else { list }
}

/// Lists each value with its type, because 1 equals 1.0. `atan2` distinguishes 0.0 from -0.0.
fn exact(values: &[String], sign: &str) -> String {
    let pair = |value: &String| {
        format!(
            "{sign}{value} COLLATE BINARY,iif(typeof({value})='real',atan2({value},-1)>0,typeof({value}))"
        )
    };
    values.iter().map(pair).collect::<Vec<_>>().join(",")
}

/// Returns the staging column names `c0`, `c1` and so on, each with `prefix`.
pub(super) fn staged(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|at| format!("{prefix}c{at}")).collect()
}

pub(super) fn values<'r>(row: &'r Row<'_>) -> Vec<ValueRef<'r>> {
    (0..row.as_ref().column_count()).map(|at| row.get_ref_unwrap(at)).collect()
}
