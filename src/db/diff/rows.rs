//! Pairs the rows of a table in two files, and counts or writes their differences.
//!
//! Two rows are a pair if their keys have the same types and bytes. All deletions come before all
//! insertions. A row whose unique value changes is deleted and inserted, so rows can swap values.

use std::io::Write;
use std::ops::Range;

use rusqlite::Row;
use rusqlite::types::{ToSqlOutput, ValueRef};

use super::error::DiffError;
use super::table::{KeyPart, Table};
use crate::db::copies::dump::literal::push_value;

/// Keys kept as examples of each kind of difference. They fit on a line or two.
const KEYS_MAX: usize = 5;

/// Characters kept of such a key. It is enough for a UUID or an email address.
const KEY_CHARACTERS_MAX: usize = 60;

/// How the rows of a table differ.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Rows that only the second file has.
    pub added: Tally,
    /// Rows that only the first file has.
    pub removed: Tally,
    /// Rows that differ in a column that both files have.
    pub changed: Tally,
}

/// A number of rows, with examples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// How many rows there are.
    pub rows: u64,
    /// The keys of the first few, as SQL. Long keys are cut, and end in a checksum.
    pub keys: Vec<String>,
}

/// A pass over one table. Its rows hold the key, then `columns`, then the row id or NULL, then
/// `extra`. A pair holds `theirs` in place of `extra`.
struct Scan<'t> {
    table: &'t Table<'t>,
    other: Option<&'t Table<'t>>,
    key: Vec<KeyPart>,
    columns: Vec<&'t String>,
    extra: &'t [String],
    /// The columns that only the other table has.
    theirs: Vec<String>,
}

/// Counts the differences. A missing table has no rows.
pub(super) fn count(old: Option<&Table<'_>>, new: Option<&Table<'_>>) -> Result<Counts, DiffError> {
    let mut counts = Counts::default();
    if let Some(scan) = old.map(|old| Scan::new(old, new)) {
        scan.run(|row, pair| {
            match pair {
                None => scan.note(row, &mut counts.removed),
                Some(pair) if scan.changes(row, pair).next().is_some() => {
                    scan.note(row, &mut counts.changed);
                }
                Some(_) => {}
            }
            Ok(())
        })?;
    }
    if let Some(scan) = new.map(|new| Scan::new(new, old)) {
        scan.run(|row, pair| {
            if pair.is_none() {
                scan.note(row, &mut counts.added);
            }
            Ok(())
        })?;
    }
    Ok(counts)
}

/// Writes the statements that turn `old` into `new`. Columns that only `old` has keep their values.
pub(super) fn write(
    old: Option<&Table<'_>>,
    new: &Table<'_>,
    out: &mut dyn Write,
) -> Result<(), DiffError> {
    write_changes(old, new, false, out)
}

/// Like [`write()`], but the script fails if a row that it overwrites is no longer as in `old`.
pub(super) fn write_guarded(
    old: Option<&Table<'_>>,
    new: &Table<'_>,
    out: &mut dyn Write,
) -> Result<(), DiffError> {
    write_changes(old, new, true, out)
}

fn write_changes(
    old: Option<&Table<'_>>,
    new: &Table<'_>,
    is_guarded: bool,
    out: &mut dyn Write,
) -> Result<(), DiffError> {
    let gained = old.map(|old| Scan::new(new, Some(old)).theirs).unwrap_or_default();
    if let Some(scan) = old.map(|old| Scan { extra: &gained, ..Scan::new(old, Some(new)) }) {
        scan.run(|row, pair| {
            let statement = match pair.filter(|pair| scan.can_update(row, pair)) {
                None => format!("DELETE FROM {}", new.name),
                Some(pair) if scan.changes(row, pair).next().is_none() => return Ok(()),
                Some(pair) => {
                    let set = |(at, column)| format!("{column}={}", literal(pair, at));
                    let sets: Vec<String> = scan.changes(row, pair).map(set).collect();
                    format!("UPDATE {} SET {}", new.name, sets.join(","))
                }
            };
            let filter = filter(&scan.key, |at| literal(row, at));
            if is_guarded && !filter.is_empty() {
                let columns: Vec<_> =
                    scan.columns.iter().copied().chain(&gained).cloned().collect();
                let mut values = literals(row, scan.key.len()..scan.rest() - 1);
                values.extend(literals(row, scan.rest()..scan.rest() + gained.len()));
                let same = has_values(&columns, &values);
                let is_gone = format!("NOT EXISTS(SELECT 1 FROM {}{filter} AND {same})", new.name);
                write_outdated(&format!("a row of {}", new.name), &is_gone, out)?;
            }
            Ok(writeln!(out, "{statement}{filter};")?)
        })?;
    }
    let scan = Scan::new(new, old);
    scan.run(|row, pair| match pair {
        Some(pair) if scan.can_update(row, pair) => Ok(()),
        Some(_) | None => Ok(writeln!(out, "{};", scan.insert(row, pair))?),
    })
}

/// Writes the statements that add the rows of `new` whose keys `old` lacks.
pub(super) fn write_missing(
    old: Option<&Table<'_>>,
    new: &Table<'_>,
    out: &mut dyn Write,
) -> Result<(), DiffError> {
    let scan = Scan::new(new, old);
    scan.run(|row, pair| match pair {
        Some(_) => Ok(()),
        None => Ok(writeln!(out, "{};", scan.insert(row, None))?),
    })
}

/// Visits the rows that only `new` has, and those that differ if `with_changed`. The visitor gets
/// the place in the row at which the values of `columns` begin.
pub(super) fn visit_returning(
    old: Option<&Table<'_>>,
    new: &Table<'_>,
    columns: &[String],
    with_changed: bool,
    mut visit: impl FnMut(&Row<'_>, usize) -> Result<(), DiffError>,
) -> Result<(), DiffError> {
    let scan = Scan { extra: columns, ..Scan::new(new, old) };
    scan.run(|row, pair| match pair {
        Some(pair) if !with_changed || scan.changes(row, pair).next().is_none() => Ok(()),
        Some(_) | None => visit(row, scan.rest()),
    })
}

/// The key of the first changed row that no unchanged row follows.
pub(super) fn first_of_last_changes(
    old: &Table<'_>,
    new: &Table<'_>,
) -> Result<Option<String>, DiffError> {
    let (scan, mut first) = (Scan::new(new, Some(old)), None);
    scan.run(|row, pair| {
        match pair {
            Some(pair) if scan.changes(row, pair).next().is_none() => first = None,
            Some(_) if first.is_none() => first = Some(literal(row, 0)),
            Some(_) | None => {}
        }
        Ok(())
    })?;
    Ok(first)
}

impl<'t> Scan<'t> {
    fn new(table: &'t Table<'t>, other: Option<&'t Table<'t>>) -> Self {
        let other = other.filter(|other| !table.key_towards(other).is_empty());
        let towards = other.unwrap_or(table);
        let columns = table.columns.iter().filter(|column| towards.has(column)).collect();
        let theirs = towards.columns.iter().filter(|column| !table.has(column)).cloned().collect();
        Self { table, other, key: table.key_towards(towards), columns, extra: &[], theirs }
    }

    /// The place in a row after the row id.
    fn rest(&self) -> usize {
        self.key.len() + self.columns.len() + 1
    }

    /// Visits each row, with its pair in the other table.
    fn run(
        &self,
        mut visit: impl FnMut(&Row<'_>, Option<&Row<'_>>) -> Result<(), DiffError>,
    ) -> Result<(), DiffError> {
        let lookup = self.other.map(|other| {
            let key = other.key_towards(self.table);
            let select = self.select(other, &key, &self.theirs);
            other.connection.prepare(&(select + &filter(&key, |_| "?".into())))
        });
        let mut lookup = lookup.transpose()?;
        let sql = self.select(self.table, &self.key, self.extra) + " NOT INDEXED";
        let mut all = self.table.connection.prepare(&sql)?;
        let mut rows = all.query([])?;
        while let Some(row) = rows.next()? {
            let Some(lookup) = &mut lookup else {
                visit(row, None)?;
                continue;
            };
            if let Some((partners, is_second)) = self.table.partners {
                let id = partners.find(is_second, row.get(0)?)?;
                visit(row, lookup.query([id])?.next()?)?;
                continue;
            }
            for at in 0..self.key.len() {
                lookup.raw_bind_parameter(at + 1, ToSqlOutput::Borrowed(row.get_ref(at)?))?;
            }
            let is_pair = |pair: &&Row<'_>| (0..self.key.len()).all(|at| is_same(row, pair, at));
            visit(row, lookup.raw_query().next()?.filter(is_pair))?;
        }
        Ok(())
    }

    fn select(&self, table: &Table<'_>, key: &[KeyPart], rest: &[String]) -> String {
        let columns = key.iter().map(|part| &part.column).chain(self.columns.iter().copied());
        let list = columns.map(String::as_str).chain([table.rowid.unwrap_or("NULL")]);
        let list = list.chain(rest.iter().map(String::as_str));
        format!("SELECT {} FROM {}", list.collect::<Vec<_>>().join(","), table.name)
    }

    /// The places and names of the columns in which a pair differs.
    fn changes(&self, row: &Row<'_>, pair: &Row<'_>) -> impl Iterator<Item = (usize, &'t String)> {
        let columns = (self.key.len()..).zip(self.columns.iter().copied());
        columns.filter(|(at, _)| !is_same(row, pair, *at))
    }

    /// Both passes must agree, so the indexes of both files count.
    fn can_update(&self, row: &Row<'_>, pair: &Row<'_>) -> bool {
        let tables = || self.other.into_iter().chain([self.table]);
        self.changes(row, pair).all(|(_, column)| !tables().any(|one| one.unique.contains(column)))
    }

    fn insert(&self, row: &Row<'_>, pair: Option<&Row<'_>>) -> String {
        let Table { name, rowid, resolves_conflicts, .. } = self.table;
        let end = self.key.len() + self.columns.len();
        let mut columns: Vec<&str> = self.columns.iter().map(|column| column.as_str()).collect();
        let mut values: Vec<String> = (self.key.len()..end).map(|at| literal(row, at)).collect();
        if let Some(pair) = pair {
            columns.extend(self.theirs.iter().map(String::as_str));
            values.extend(literals(pair, self.rest()..self.rest() + self.theirs.len()));
        }
        // The other definition may have no row id, or hold its key in it.
        if let Some(rowid) = rowid.filter(|_| self.other.is_none_or(|other| other.rowid == *rowid))
        {
            let id = literal(row, end);
            let is_free = self.other.is_none()
                || (self.key[0].column == rowid && self.table.partners.is_none());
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

    fn note(&self, row: &Row<'_>, tally: &mut Tally) {
        tally.rows += 1;
        if tally.keys.len() == KEYS_MAX || self.key.is_empty() {
            return;
        }
        let mut key = (0..self.key.len()).map(|at| literal(row, at)).collect::<Vec<_>>().join(",");
        if let Some((end, _)) = key.char_indices().nth(KEY_CHARACTERS_MAX) {
            // Keys that begin alike must not look the same.
            key = format!("{}...#{:08x}", &key[..end], crc32c::crc32c(key.as_bytes()));
        }
        tally.keys.push(if self.key.len() > 1 { format!("({key})") } else { key });
    }
}

/// The WHERE clause for one key. Without a key, no row has a pair, so it may match all.
fn filter(key: &[KeyPart], value: impl Fn(usize) -> String) -> String {
    let test = |(at, part): (usize, &KeyPart)| {
        let word = if at == 0 { "WHERE" } else { "AND" };
        format!(" {word} {}={}{}", part.column, value(at), part.collate)
    };
    key.iter().enumerate().map(test).collect()
}

fn is_same(row: &Row<'_>, pair: &Row<'_>, at: usize) -> bool {
    match (row.get_ref_unwrap(at), pair.get_ref_unwrap(at)) {
        (ValueRef::Real(one), ValueRef::Real(other)) => one.to_bits() == other.to_bits(),
        (one, other) => one == other,
    }
}

/// The condition that columns hold these values, whatever their collations are.
pub(super) fn has_values(columns: &[String], values: &[String]) -> String {
    format!("({} COLLATE BINARY) IS ({})", columns.join(" COLLATE BINARY,"), values.join(","))
}

pub(super) fn literals(row: &Row<'_>, places: Range<usize>) -> Vec<String> {
    places.map(|at| literal(row, at)).collect()
}

pub(super) fn literal(row: &Row<'_>, at: usize) -> String {
    literal_of(row.get_ref_unwrap(at))
}

pub(in crate::db) fn literal_of<'v>(value: impl Into<ValueRef<'v>>) -> String {
    let mut text = Vec::new();
    push_value(&mut text, value.into());
    String::from_utf8(text).expect("other bytes are written in hexadecimal")
}

/// Writes a statement that fails if `condition` shows that `what` is not as in the preview.
pub(super) fn write_outdated(
    what: &str,
    condition: &str,
    out: &mut dyn Write,
) -> Result<(), DiffError> {
    let why = literal_of(format!("{what} has changed since the preview; try again").as_str());
    Ok(writeln!(out, "INSERT INTO quorlite_refusals SELECT {why} WHERE {condition};")?)
}
