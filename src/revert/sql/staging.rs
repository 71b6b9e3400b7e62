//! Copies rows of a state into a temporary table of the script, a staging table.
//!
//! A staging table has the row id in `id` and the values in `c0`, `c1` and so on. Its columns have
//! no type, so no value is converted.
//!
//! Row ids are reused, and VACUUM moves them. A row without a key is therefore known only by its
//! values, and equal rows are counted: `own` in this state, `other` in the other state. The staging
//! table holds the surplus, numbered from 1 in `n`.

use std::io::{self, Write};

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row};

use crate::compare::DiffError;
use crate::compare::changed_rows::RowFilter;
use crate::compare::schema::{FileSchema, KeyPart, SchemaObject, TableInfo};
use crate::db::dump::literal::push_value;

/// An INSERT ends after this many bytes. Long ones run faster, and short ones need less memory.
const STATEMENT_BYTES: usize = 64 << 10;

/// Rows that one DELETE removes. SQLite keeps 24 bytes for each of them in memory.
const DELETED_ROWS_MAX: u64 = 20_000;

/// Values that name a row without a key. More would not fit on a line.
const LABEL_VALUES_MAX: usize = 8;

/// How the rows of a table are read and found. All names are quoted for SQL.
#[derive(Clone)]
pub(super) struct TableShape {
    pub(super) name: String,
    pub(super) columns: Vec<String>,
    /// Empty if rows are known by their values.
    pub(super) key: Vec<KeyPart>,
    /// The name of the row id, if there is one and no column holds it.
    pub(super) rowid: Option<&'static str>,
    /// The rows that may differ between the wanted and the seen state. `None` if any may.
    pub(super) changed: Option<RowFilter>,
}

/// Which rows of a state are staged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StagedRows {
    All,
    /// Those that the other state lacks.
    Own,
}

/// A temporary table with rows of a shape.
pub(super) struct StagingTable {
    pub(super) name: String,
    pub(super) shape: TableShape,
}

/// Writes rows into a table, many in one statement.
pub(super) struct InsertBatch {
    /// The statement up to VALUES.
    head: String,
    text: Vec<u8>,
}

impl TableShape {
    pub(super) fn read(schema: &FileSchema, object: &SchemaObject) -> rusqlite::Result<Self> {
        let TableInfo { name, mut columns, mut key, mut rowid, changed, .. } =
            TableInfo::read(schema, object)?;
        // The row ids of a virtual table never move, so they are its key.
        if object.module.is_some()
            && let Some(id) = rowid.take()
        {
            columns.insert(0, id.to_owned());
            key = vec![KeyPart::plain(id)];
        }
        Ok(Self { name, columns, key, rowid, changed: changed.cloned() })
    }

    pub(super) fn position(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|own| own.eq_ignore_ascii_case(column))
    }

    pub(super) fn values(&self, alias: &str) -> Vec<String> {
        self.columns.iter().map(|column| format!("{alias}.{column}")).collect()
    }

    pub(super) fn id(&self, alias: &str) -> String {
        self.rowid.map_or("NULL".to_owned(), |id| format!("{alias}.{id}"))
    }

    /// An SQL condition that holds if the row `l` has the key of the row with these values.
    pub(super) fn has_key(&self, values: &[String]) -> String {
        let test = |(part, value): (&KeyPart, String)| {
            format!("l.{}={value}{}", part.column, part.collate)
        };
        let tests: Vec<String> = self.key.iter().zip(self.key_of(values)).map(test).collect();
        tests.join(" AND ")
    }

    pub(super) fn key_of(&self, values: &[String]) -> Vec<String> {
        let places = self.key.iter().filter_map(|part| self.position(&part.column));
        places.map(|at| values[at].clone()).collect()
    }

    /// An expression that names the row with these values for a reader.
    pub(super) fn label(&self, values: &[String]) -> String {
        if self.key.is_empty() {
            listed(&values[..values.len().min(LABEL_VALUES_MAX)])
        } else {
            listed(&self.key_of(values))
        }
    }

    /// An SQL condition that holds at least for the rows `s` that differ between the two states.
    pub(super) fn may_differ(&self) -> String {
        self.changed.as_ref().map_or_else(|| "1".to_owned(), |filter| filter.on("s."))
    }

    /// Follows the table in a query for those rows. In the order of a covering index, a scan would
    /// look for each row at a random place of the other state.
    pub(super) fn in_order(&self) -> &'static str {
        if self.changed.is_none() { "NOT INDEXED" } else { "" }
    }

    /// Like [`Self::may_differ`], but also for all rows with the values of such a row of `main`.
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

    pub(super) fn has_own_rows(&self, schema: &FileSchema) -> rusqlite::Result<bool> {
        let sql = self.select_among(StagedRows::Own, &self.may_differ(), ["main", "other"]);
        schema.connection.prepare(&sql)?.exists([])
    }

    /// The query whose rows fill a staging table.
    pub(super) fn select(&self, taken: StagedRows) -> String {
        match taken {
            StagedRows::All => self.select_among(taken, "1", ["main", "other"]),
            StagedRows::Own => self.select_own(["main", "other"]),
        }
    }

    /// That query for the rows which only the first of two schemas has.
    pub(super) fn select_own(&self, schemas: [&str; 2]) -> String {
        let among = if self.key.is_empty() {
            self.may_equal_changed(schemas[0])
        } else {
            self.may_differ()
        };
        self.select_among(StagedRows::Own, &among, schemas)
    }

    fn select_among(&self, taken: StagedRows, among: &str, [main, other]: [&str; 2]) -> String {
        let (name, id, values) = (&self.name, self.id("s"), self.values("s"));
        let is_same = same(&values, &self.values("l"));
        let in_other = |found: String| match taken {
            StagedRows::All => "0".to_owned(),
            StagedRows::Own => {
                format!("EXISTS(SELECT 1 FROM {other}.{name} l WHERE {found} AND {is_same})")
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
        let named = values.iter().zip(&staged).map(|(value, name)| format!("+{value} {name}"));
        let list = named.collect::<Vec<_>>().join(",");
        let stays = self.rowid.map_or("0".to_owned(), |rowid| in_other(format!("l.{rowid}={id}")));
        let mut both = format!(
            "SELECT 0 side,{stays} stays,{id} id,{list} FROM {main}.{name} s WHERE {among}"
        );
        if taken == StagedRows::Own {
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
    /// Writes the creation of an empty staging table.
    pub(super) fn new(name: String, shape: TableShape, out: &mut dyn Write) -> io::Result<Self> {
        let columns = staged("", shape.columns.len()).join(",");
        writeln!(out, "CREATE TEMP TABLE {name}(id,n,own,other,{columns});")?;
        Ok(Self { name, shape })
    }

    pub(super) fn batch(&self) -> InsertBatch {
        InsertBatch::new(&self.name)
    }

    /// Writes the rows of a state into it. Returns whether there were any.
    pub(super) fn fill(
        &self,
        schema: &FileSchema,
        taken: StagedRows,
        out: &mut dyn Write,
    ) -> Result<bool, DiffError> {
        let Self { name, shape } = self;
        let columns = staged("", shape.columns.len()).join(",");
        let used = match (&shape.key[..], shape.rowid) {
            ([], _) => format!("id,n,own,other,{columns}"),
            (_, Some(_)) => format!("id,{columns}"),
            (_, None) => columns.clone(),
        };
        let all = format!("WITH {name}(id,n,own,other,{columns}) AS ({})", shape.select(taken));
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

    /// An SQL condition that holds if the last statement has written fewer rows than it has.
    pub(super) fn has_skipped(&self) -> String {
        format!("(SELECT changes()<>count(*) FROM {})", self.name)
    }

    /// The values of its row `s`.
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

/// Writes the statements that put all rows of a table into the empty one of the same definition.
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
        self.push(&[&[id], &[1, 1, 0].map(ValueRef::Integer)[..], values].concat(), out)
    }

    pub(super) fn finish(self, out: &mut dyn Write) -> io::Result<()> {
        let Some(rows) = self.text.get(1..) else { return Ok(()) };
        write!(out, "{} VALUES", self.head)?;
        out.write_all(rows)?;
        writeln!(out, ";")
    }
}

/// An SQL condition that holds if values have the same types and bytes. Only an index on the left
/// ones can serve it.
pub(super) fn same(left: &[String], right: &[String]) -> String {
    format!("({}) IS ({})", exact(left, ""), exact(right, "+"))
}

/// SQL conditions that divide the rows `s` of a table of about `rows` rows, one for each DELETE.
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

/// An SQL condition that holds if one of two queries has a row that the other lacks.
pub(super) fn differ(now: &str, then: &str) -> String {
    format!("EXISTS({now} EXCEPT {then}) OR EXISTS({then} EXCEPT {now})")
}

/// An expression that writes values as SQL.
pub(super) fn listed(values: &[String]) -> String {
    let quoted: Vec<String> = values.iter().map(|value| format!("quote({value})")).collect();
    let list = quoted.join("||','||");
    if values.len() > 1 { format!("'('||{list}||')'") } else { list }
}

/// Lists each value with its type, because 1 equals 1.0. `atan2` tells 0.0 from -0.0.
fn exact(values: &[String], sign: &str) -> String {
    let pair = |it: &String| {
        format!("{sign}{it} COLLATE BINARY,iif(typeof({it})='real',atan2({it},-1)>0,typeof({it}))")
    };
    values.iter().map(pair).collect::<Vec<_>>().join(",")
}

pub(super) fn staged(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|at| format!("{prefix}c{at}")).collect()
}

pub(super) fn values<'r>(row: &'r Row<'_>) -> Vec<ValueRef<'r>> {
    (0..row.as_ref().column_count()).map(|at| row.get_ref_unwrap(at)).collect()
}
