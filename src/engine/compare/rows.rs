//! Pairs the rows of a table in two files, and counts their differences or writes them as SQL.
//!
//! The table is scanned once in each file, and each row is looked up by key in the other file. Two
//! rows form a *pair* if their keys have the same types and bytes. The scan of the first file finds
//! the removed and changed rows, and the scan of the second finds the added rows. A row belongs to
//! at most one pair, so the second scan is skipped if that file has no more rows than there are
//! pairs.
//!
//! In the SQL, all deletions precede all insertions. A row whose value in a unique column changes
//! is deleted and inserted again instead of being updated, so that two rows can swap values without
//! violating the constraint.

use std::collections::BTreeSet;
use std::io::Write;

use rusqlite::types::ValueRef;
use rusqlite::{Row, Statement};

use super::DiffError;
use crate::engine::compare::changed_rows::RowFilter;
use crate::engine::compare::exact_text::{ExactText, exact_literal};
use crate::engine::compare::schema::{KeyPart, TableInfo};
use crate::engine::export::dump::literal::literal_of;

/// How many keys are kept as examples of each kind of difference. They fit on a line or two.
const KEYS_MAX: usize = 5;

/// How many characters of an example key are kept, enough for a UUID or an email address.
const KEY_CHARACTERS_MAX: usize = 60;

/// How the rows of a table differ.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Rows that only the second file has.
    pub(crate) added: Tally,
    /// Rows that only the first file has.
    pub(crate) removed: Tally,
    /// Rows that differ in a column that both files have.
    pub(crate) changed: Tally,
    /// The quoted columns in which those rows differ.
    pub(crate) columns: BTreeSet<String>,
}

/// A number of rows, with examples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// How many rows there are.
    pub(crate) rows: u64,
    /// The keys of the first few rows, as SQL literals. A long key is truncated and ends in a
    /// checksum.
    pub(crate) keys: Vec<String>,
}

impl Counts {
    pub(crate) fn total(&self) -> u64 {
        self.added.rows + self.removed.rows + self.changed.rows
    }
}

/// A scan of `table` that looks up each row in `other`. Each result row contains the key, then
/// `columns`, then the row id (or NULL).
struct DiffScan<'t> {
    table: &'t TableInfo<'t>,
    other: Option<&'t TableInfo<'t>>,
    key: Vec<KeyPart>,
    columns: Vec<&'t String>,
    /// The positions of the unique columns in a result row. The scans of the two files must agree
    /// on which rows can be updated, so the unique indexes of both files count.
    unique_positions: Vec<usize>,
    /// Restricts the scan to the rows that may differ from the other table.
    only: Option<&'t RowFilter>,
}

/// A result row of a [`DiffScan`].
#[derive(Clone, Copy)]
struct TableRow<'r>(&'r Row<'r>, ExactText);

impl<'r> TableRow<'r> {
    fn get(self, at: usize) -> ValueRef<'r> {
        self.1.get(self.0, at)
    }
}

/// Counts the differences. A missing table is treated as empty.
pub(crate) fn count(
    old: Option<&TableInfo<'_>>,
    new: Option<&TableInfo<'_>>,
) -> Result<Counts, DiffError> {
    let (mut counts, mut pairs) = (Counts::default(), 0);
    if let Some(scan) = old.map(|old| DiffScan::new(old, new)) {
        scan.run(|row, pair| {
            pairs += i64::from(pair.is_some());
            match pair {
                None => scan.count_row(row, &mut counts.removed),
                Some(pair) if scan.changes(row, pair).next().is_some() => {
                    scan.count_row(row, &mut counts.changed);
                    for (_, column) in scan.changes(row, pair) {
                        if !counts.columns.contains(column) {
                            counts.columns.insert(column.clone());
                        }
                    }
                }
                Some(_) => {}
            }
            Ok(())
        })?;
    }
    // The keys suffice to find the added rows.
    if let Some(scan) = new.map(|new| DiffScan::new(new, old).without_columns())
        && scan.has_more_rows_than(pairs)?
    {
        scan.run(|row, pair| {
            if pair.is_none() {
                scan.count_row(row, &mut counts.added);
            }
            Ok(())
        })?;
    }
    Ok(counts)
}

/// Writes the statements that turn `old` into `new`.
pub(crate) fn write(
    old: Option<&TableInfo<'_>>,
    new: &TableInfo<'_>,
    out: &mut dyn Write,
) -> Result<(), DiffError> {
    let mut kept = 0;
    if let Some(scan) = old.map(|old| DiffScan::new(old, Some(new))) {
        scan.run(|row, pair| {
            let pair = pair.filter(|pair| scan.can_update(row, *pair));
            kept += i64::from(pair.is_some());
            let statement = match pair {
                None => format!("DELETE FROM {}", new.name),
                Some(pair) if scan.changes(row, pair).next().is_none() => return Ok(()),
                Some(pair) => {
                    let set = |(at, column)| format!("{column}={}", literal(pair, at));
                    let sets: Vec<String> = scan.changes(row, pair).map(set).collect();
                    format!("UPDATE {} SET {}", new.name, sets.join(","))
                }
            };
            let filter = filter(&scan.key, |at| literal(row, at));
            Ok(writeln!(out, "{statement}{filter};")?)
        })?;
    }
    let scan = DiffScan::new(new, old);
    if !scan.has_more_rows_than(kept)? {
        return Ok(());
    }
    scan.run(|row, pair| match pair {
        Some(pair) if scan.can_update(row, pair) => Ok(()),
        Some(_) | None => Ok(writeln!(out, "{};", scan.insert(row))?),
    })
}

/// Returns the ids of the changed rows after the last unchanged row of `new`, highest first. Added
/// rows are ignored. SQLite reuses an id only after all higher ones are gone, so only these ids may
/// belong to other rows in `old`.
pub(crate) fn trailing_changes(
    old: &TableInfo<'_>,
    new: &TableInfo<'_>,
) -> Result<Vec<i64>, DiffError> {
    let (scan, mut ids) = (DiffScan::new(new, Some(old)), Vec::new());
    if scan.other.is_none() {
        return Ok(ids);
    }
    let mut lookup = scan.lookup(old)?;
    let sql = format!("{} ORDER BY {} DESC", scan.select(new, &scan.key), scan.key[0].column);
    let mut select = new.connection.prepare(&sql)?;
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        let Ok(id) = row.get(0) else { continue };
        match lookup.query([id])?.next()?.map(|pair| TableRow(pair, old.text)) {
            Some(pair) if scan.changes(TableRow(row, new.text), pair).next().is_none() => break,
            Some(_) => ids.push(id),
            None => {}
        }
    }
    Ok(ids)
}

impl<'t> DiffScan<'t> {
    fn new(table: &'t TableInfo<'t>, other: Option<&'t TableInfo<'t>>) -> Self {
        let other = other.filter(|other| !table.key_towards(other).is_empty());
        let towards = other.unwrap_or(table);
        let key = table.key_towards(towards);
        let shared: BTreeSet<_> =
            towards.columns.iter().map(|name| name.to_ascii_lowercase()).collect();
        let is_shared = |name: &&String| shared.contains(&name.to_ascii_lowercase());
        let columns: Vec<_> = table.columns.iter().filter(is_shared).collect();
        let unique: BTreeSet<_> = table.unique.iter().chain(&towards.unique).collect();
        let positions = (key.len()..).zip(&columns);
        let unique_positions =
            positions.filter(|(_, column)| unique.contains(**column)).map(|(at, _)| at).collect();
        // A filter is valid only between the two tables for which it was computed.
        let other_filter = other.and_then(|other| other.changed);
        let only = table.changed.filter(|filter| {
            table.row_pairs.is_none()
                && other_filter.is_some_and(|other| std::ptr::eq(*filter, other))
        });
        Self { table, other, key, columns, unique_positions, only }
    }

    fn without_columns(self) -> Self {
        Self { columns: Vec::new(), unique_positions: Vec::new(), ..self }
    }

    /// Visits each row, together with its pair in the other table if it has one.
    fn run(
        &self,
        mut visit: impl FnMut(TableRow<'_>, Option<TableRow<'_>>) -> Result<(), DiffError>,
    ) -> Result<(), DiffError> {
        let mut lookup = self.other.map(|other| self.lookup(other)).transpose()?;
        let text = self.other.unwrap_or(self.table).text;
        let sql = self.restricted(self.select(self.table, &self.key));
        let mut statement = self.table.connection.prepare(&sql)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let row = TableRow(row, self.table.text);
            let Some(lookup) = &mut lookup else {
                visit(row, None)?;
                continue;
            };
            if let Some((row_pairs, is_second)) = self.table.row_pairs {
                let id = row_pairs.find(is_second, row.0.get(0)?)?;
                visit(row, lookup.query([id])?.next()?.map(|pair| TableRow(pair, text)))?;
                continue;
            }
            for at in 0..self.key.len() {
                text.bind(lookup, at + 1, row.get(at))?;
            }
            let is_pair =
                |pair: &TableRow<'_>| (0..self.key.len()).all(|at| is_same(row, *pair, at));
            visit(
                row,
                lookup.raw_query().next()?.map(|pair| TableRow(pair, text)).filter(is_pair),
            )?;
        }
        Ok(())
    }

    /// Prepares the query for the row of `other` that has a key.
    fn lookup<'o>(&self, other: &TableInfo<'o>) -> rusqlite::Result<Statement<'o>> {
        let key = other.key_towards(self.table);
        let filter = filter(&key, |at| other.text.parameter(at + 1));
        other.connection.prepare(&(self.select(other, &key) + &filter))
    }

    fn has_more_rows_than(&self, rows: i64) -> Result<bool, DiffError> {
        let sql = self.restricted(format!("SELECT count(*) FROM {}", self.table.name));
        Ok(self.table.connection.query_row(&sql, [], |row| row.get::<_, i64>(0))? > rows)
    }

    /// Restricts a query of the scanned table to the rows of the scan.
    fn restricted(&self, select: String) -> String {
        let condition = self.only.map(|only| format!(" WHERE {}", only.condition("")));
        select + " NOT INDEXED" + &condition.unwrap_or_default()
    }

    fn select(&self, table: &TableInfo<'_>, key: &[KeyPart]) -> String {
        let columns = key.iter().map(|part| &part.column).chain(self.columns.iter().copied());
        let list = columns.map(String::as_str).chain([table.rowid.unwrap_or("NULL")]);
        format!("SELECT {} FROM {}", table.text.select(list), table.name)
    }

    /// Returns the positions and names of the columns in which two paired rows differ.
    fn changes(
        &self,
        row: TableRow<'_>,
        pair: TableRow<'_>,
    ) -> impl Iterator<Item = (usize, &'t String)> {
        let columns = (self.key.len()..).zip(self.columns.iter().copied());
        columns.filter(move |(at, _)| !is_same(row, pair, *at))
    }

    /// Whether an UPDATE can apply the change, because no unique column differs.
    fn can_update(&self, row: TableRow<'_>, pair: TableRow<'_>) -> bool {
        self.unique_positions.iter().all(|at| is_same(row, pair, *at))
    }

    fn insert(&self, row: TableRow<'_>) -> String {
        let TableInfo { name, rowid, resolves_conflicts, .. } = self.table;
        let end = self.key.len() + self.columns.len();
        let mut columns: Vec<&str> = self.columns.iter().map(|column| column.as_str()).collect();
        let mut values: Vec<String> = (self.key.len()..end).map(|at| literal(row, at)).collect();
        // In the other file, the table may have no row id, or may use it as its primary key.
        if let Some(rowid) = *rowid
            && self.other.is_none_or(|other| other.rowid == Some(rowid))
        {
            let id = literal(row, end);
            let is_free = self.other.is_none() || self.key[0].column == rowid;
            columns.push(rowid);
            // Other tables may refer to the row id, so the row keeps it unless it is taken.
            values.push(if is_free {
                id
            } else {
                format!("nullif({id},(SELECT {rowid} FROM {name} WHERE {rowid}={id}))")
            });
        }
        let verb = if *resolves_conflicts { "INSERT OR ABORT" } else { "INSERT" };
        format!("{verb} INTO {name}({}) VALUES({})", columns.join(","), values.join(","))
    }

    fn count_row(&self, row: TableRow<'_>, tally: &mut Tally) {
        tally.add((0..self.key.len()).map(|at| row.get(at)));
    }
}

impl Tally {
    /// Counts a row, and keeps its key as an example if there are not yet enough.
    pub(crate) fn add<'v>(&mut self, key: impl ExactSizeIterator<Item = ValueRef<'v>>) {
        self.rows += 1;
        if self.keys.len() < KEYS_MAX && key.len() > 0 {
            self.keys.push(label(key));
        }
    }
}

/// Formats the key of a row for a message.
pub(crate) fn label<'v>(key: impl ExactSizeIterator<Item = ValueRef<'v>>) -> String {
    let is_list = key.len() > 1;
    let mut key = key.map(literal_of).collect::<Vec<_>>().join(",");
    if let Some((end, _)) = key.char_indices().nth(KEY_CHARACTERS_MAX) {
        // The checksum distinguishes keys that have the same prefix.
        key = format!("{}...#{:08x}", &key[..end], crc32c::crc32c(key.as_bytes()));
    }
    if is_list { format!("({key})") } else { key }
}

/// Builds the WHERE clause for one key. An empty key yields no clause, so the statement matches all
/// rows. That is correct because without a key no row has a pair.
fn filter(key: &[KeyPart], value: impl Fn(usize) -> String) -> String {
    let test = |(at, part): (usize, &KeyPart)| {
        let word = if at == 0 { "WHERE" } else { "AND" };
        format!(" {word} {}={}{}", part.column, value(at), part.collate)
    };
    key.iter().enumerate().map(test).collect()
}

fn is_same(row: TableRow<'_>, pair: TableRow<'_>, at: usize) -> bool {
    is_identical(row.get(at), pair.get(at))
}

/// Whether two values have the same type and the same bytes.
pub(crate) fn is_identical(first: ValueRef<'_>, second: ValueRef<'_>) -> bool {
    match (first, second) {
        (ValueRef::Real(a), ValueRef::Real(b)) => a.to_bits() == b.to_bits(),
        (a, b) => a == b,
    }
}

fn literal(row: TableRow<'_>, at: usize) -> String {
    exact_literal(row.get(at))
}
