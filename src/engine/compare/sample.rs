//! Estimates how many rows of an earlier state a database still has, from a sample of them.
//!
//! A SQLite file has no identity of its own, so only its rows tell the database of an application
//! from another one that was copied over it. A sample has a few rows of each table, spread over its
//! row ids, each with short hashes of its values. A value *identifies* its row if it is unlikely to
//! be equal by chance, like a name or a timestamp, and unlike a flag or a small number.
//!
//! The rows are looked up by row id. A table is scanned only if it has no row ids, or if they may
//! have been renumbered. Values are compared regardless of their columns, and a table whose name is
//! gone is sought among the other tables, so that a migration loses no rows.

use std::collections::BTreeSet;
use std::ops::Add;

use rusqlite::types::ValueRef;
use rusqlite::{OptionalExtension as _, Result, Row};
use serde::{Deserialize, Serialize};

use super::schema::{FileSchema, SchemaObject, TableInfo};

/// A table's rows are counted up to this number, which bounds both the work and the table's weight.
const COUNT_MAX: u32 = 10_000;

/// One in this many rows of a sample is taken from the very end of its table.
const TAIL_SHARE: usize = 6;

/// Fewer lost rows than this are always taken for ordinary writes.
const LOST_MIN: u32 = 3;

/// A table that keeps one in this many rows is the same table, so its missing rows were deleted.
const REMNANT_SHARE: usize = 10;

/// Smaller integers are often counters, or the ids of other rows.
const IDENTIFYING_MIN: u64 = 1 << 16;

/// The order and the limit of each scan. A table without row ids is sampled at both ends.
const SCANS: [(&str, i64); 3] = [("ASC", 1000), ("DESC", 1000), ("ASC", -1)];

/// The limits of a sample.
#[derive(Clone, Copy)]
pub(crate) struct SampleSize {
    pub(crate) tables: usize,
    /// For each table.
    pub(crate) rows: usize,
    /// For each row.
    pub(crate) values: usize,
}

/// Has the largest tables, and no empty ones.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct RowSample(Vec<TableSample>);

#[derive(Serialize, Deserialize)]
struct TableSample {
    /// In lower case.
    name: String,
    count: u32,
    highest: Option<i64>,
    /// In the order of the table.
    rows: Vec<SampledRow>,
}

/// The row id, the hash of the key, and those of the identifying and of the other values. This is a
/// tuple so that its JSON is short.
#[derive(Serialize, Deserialize)]
struct SampledRow(Option<i64>, u32, Vec<u16>, Vec<u16>);

/// What has become of a sampled row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RowFate {
    Gone,
    /// The row with its id has none of its identifying values.
    Replaced,
    Updated,
    Same,
}

/// What has become of the rows of some tables, as estimated numbers of rows. Rows that were deleted
/// from a table that keeps others are not counted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Survival {
    pub(crate) same: u32,
    pub(crate) updated: u32,
    /// Replaced by other rows, or gone with nearly all rows of their table.
    pub(crate) lost: u32,
    /// The lost rows in whose stead the table has other rows.
    displaced: u32,
    /// Gone from a table that has moved on to higher ids, as a log does.
    pub(crate) rolled_over: u32,
    /// The number of tables that have lost their newest rows, and that have added rows after them.
    went_back: u32,
    advanced: u32,
}

/// A table that is sampled or searched.
struct SampledTable<'s> {
    info: TableInfo<'s>,
    /// The row id, or else the first column of the key.
    order: String,
    has_ids: bool,
    /// The query for `order` and all values.
    select: String,
    /// The positions of the values by which a scan finds a row.
    key: Vec<usize>,
    count: u32,
    highest: Option<i64>,
}

/// The hashes of a row's values, each with whether its type and size may identify the row.
struct HashedRow {
    id: Option<i64>,
    key: u32,
    values: Vec<(u16, bool)>,
}

impl RowSample {
    /// Leaves out the tables that cannot be read, such as those that need their application.
    pub(crate) fn take(schema: &FileSchema, size: SampleSize) -> Self {
        let open = |object: &SchemaObject| {
            Some((object.owner.clone(), SampledTable::open(schema, object)?))
        };
        let mut tables = Vec::from_iter(schema.objects.iter().filter_map(open));
        tables.retain(|(_, table)| table.count > 0);
        tables.sort_by_key(|(_, table)| std::cmp::Reverse(table.count));
        let samples = tables.into_iter().filter_map(|(name, table)| {
            let rows = table.pick(size.rows).ok()?;
            let rows = rows.iter().map(|row| row.to_sampled(&rows, size.values)).collect();
            Some(TableSample { name, count: table.count, highest: table.highest, rows })
        });
        Self(samples.take(size.tables).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the lower-case name of each sampled table, and what `schema` has left of it.
    pub(crate) fn find_in(&self, schema: &FileSchema) -> Vec<(String, Survival)> {
        let sampled = BTreeSet::from_iter(self.0.iter().map(|table| table.name.as_str()));
        let search = |sample: &TableSample, object: &SchemaObject| {
            let table = SampledTable::open(schema, object)?;
            let (fates, is_by_id) = table.find(&sample.rows).ok()?;
            let mut rows = sample.rows.iter().zip(&fates);
            let is_related = object.owner == sample.name
                || rows.any(|(row, fate)| {
                    *fate == RowFate::Same || *fate == RowFate::Updated && !row.2.is_empty()
                });
            is_related.then(|| sample.survival(&table, &fates, is_by_id).ok())?
        };
        let find = |sample: &TableSample| {
            let found = if let Some(object) = schema.find("table", &sample.name) {
                search(sample, object)
            } else {
                let others = schema.objects.iter().filter(|own| !sampled.contains(&*own.owner));
                others.filter_map(|object| search(sample, object)).max_by_key(|own| own.kept())
            };
            let dropped = Survival { lost: sample.count, ..Survival::default() };
            (sample.name.clone(), found.unwrap_or(dropped))
        };
        self.0.iter().map(find).collect()
    }
}

impl TableSample {
    fn survival(
        &self,
        now: &SampledTable<'_>,
        fates: &[RowFate],
        is_by_id: bool,
    ) -> Result<Survival> {
        let count = |fate| fates.iter().filter(|own| **own == fate).count();
        let estimate = |fate| {
            let rows = count(fate) * self.count as usize / fates.len().max(1);
            u32::try_from(rows).unwrap_or(self.count)
        };
        let (same, updated) = (estimate(RowFate::Same), estimate(RowFate::Updated));
        let mut survival =
            Survival { same, updated, lost: estimate(RowFate::Replaced), ..Survival::default() };
        let outgrown = self.highest.filter(|highest| now.highest > Some(*highest));
        if (count(RowFate::Same) + count(RowFate::Updated)) * REMNANT_SHARE < fates.len() {
            let older = outgrown.map(|id| now.count_where(&format!("{}<={id}", now.order)));
            if older.transpose()?.is_some_and(|older| older * 2 < now.count) {
                survival.rolled_over = estimate(RowFate::Gone);
            } else {
                survival.lost += estimate(RowFate::Gone);
            }
        } else if is_by_id {
            let is_lost = |(row, fate): &(&SampledRow, &RowFate)| {
                **fate == RowFate::Replaced || **fate == RowFate::Gone && row.0 > now.highest
            };
            let lost_tail = self.rows.iter().zip(fates).rev().take_while(is_lost).count();
            survival.went_back = u32::from(lost_tail >= LOST_MIN as usize);
            survival.advanced = u32::from(lost_tail == 0 && outgrown.is_some());
        }
        survival.displaced = survival.lost.min(now.count.saturating_sub(survival.kept()));
        Ok(survival)
    }
}

impl Survival {
    pub(crate) fn kept(self) -> u32 {
        self.same + self.updated
    }

    /// Ignores the lost rows that a mass deletion explains.
    pub(crate) fn without_deletions(self) -> Self {
        Self { lost: self.displaced, ..self }
    }

    /// Whether more rows were lost than kept, and not just a few.
    pub(crate) fn is_lost(self) -> bool {
        self.lost >= LOST_MIN && self.lost > self.kept()
    }

    /// Whether the rows are lost, and at least half as many others have taken their place.
    pub(crate) fn is_refilled(self) -> bool {
        self.is_lost() && self.displaced * 2 >= self.lost
    }

    /// Whether the tables look like an old copy, which may have been written to since.
    pub(crate) fn has_gone_back(self) -> bool {
        self.went_back > self.advanced
    }
}

impl Add for Survival {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            same: self.same + other.same,
            updated: self.updated + other.updated,
            lost: self.lost + other.lost,
            displaced: self.displaced + other.displaced,
            rolled_over: self.rolled_over + other.rolled_over,
            went_back: self.went_back + other.went_back,
            advanced: self.advanced + other.advanced,
        }
    }
}

impl std::iter::Sum for Survival {
    fn sum<I: Iterator<Item = Self>>(tables: I) -> Self {
        tables.fold(Self::default(), Add::add)
    }
}

impl<'s> SampledTable<'s> {
    fn open(schema: &'s FileSchema, object: &SchemaObject) -> Option<Self> {
        // Other virtual tables cannot be read in the order of their ids without sorting them.
        if object.kind != "table" || object.module.is_some() && !object.uses_module("fts") {
            return None;
        }
        let info = schema.table(&object.name).ok()??;
        let order = info.rowid.or_else(|| Some(info.key.first()?.column.as_str()))?.to_owned();
        let is_id = |column: &&String| info.is_numbered && **column == order;
        let columns = Vec::from_iter(info.columns.iter().filter(|column| !is_id(column)));
        let is_key = |at: &usize| {
            info.is_numbered
                || info.key.is_empty()
                || info.key.iter().any(|part| part.column == *columns[*at])
        };
        let key = (0..columns.len()).filter(is_key).collect();
        let list: String = columns.iter().map(|column| format!(",{column}")).collect();
        let select = format!("SELECT {order}{list} FROM {} NOT INDEXED", info.name);
        let has_ids = info.rowid.is_some() || info.is_numbered;
        let mut table = Self { info, order, has_ids, select, key, count: 0, highest: None };
        table.count = table.count_where("1").ok()?;
        table.highest = table.end("DESC", 1).ok()?.pop().and_then(|row| row.id);
        Some(table)
    }

    fn count_where(&self, filter: &str) -> Result<u32> {
        let rows = format!("SELECT 1 FROM {} NOT INDEXED WHERE {filter}", self.info.name);
        let sql = format!("SELECT count(*) FROM ({rows} LIMIT {COUNT_MAX})");
        self.info.connection.query_row(&sql, [], |row| row.get(0))
    }

    /// Returns the first or the last rows.
    fn end(&self, direction: &str, count: usize) -> Result<Vec<HashedRow>> {
        let sql = format!("{} ORDER BY 1 {direction} LIMIT {count}", self.select);
        self.info.connection.prepare(&sql)?.query_map([], |row| Ok(self.hash(row)))?.collect()
    }

    fn pick(&self, wanted: usize) -> Result<Vec<HashedRow>> {
        if self.count as usize <= wanted {
            return self.end("ASC", wanted);
        }
        let tail = self.end("DESC", wanted / TAIL_SHARE)?;
        let steps = wanted - tail.len();
        let mut rows = self.end("ASC", if self.has_ids { 1 } else { steps })?;
        let range = rows.first().and_then(|row| row.id).zip(tail.last().and_then(|row| row.id));
        if let Some((low, high)) = range.filter(|_| self.has_ids) {
            let (select, id) = (&self.select, &self.order);
            let sql = format!("{select} WHERE {id}>max(?,?) AND {id}<{high} ORDER BY 1 LIMIT 1");
            let mut next = self.info.connection.prepare(&sql)?;
            let stride = high.abs_diff(low) / steps as u64;
            for step in 1..steps as u64 {
                let after =
                    (low.saturating_add_unsigned(stride * step) - 1, rows[rows.len() - 1].id);
                rows.extend(next.query_row(after, |row| Ok(self.hash(row))).optional()?);
            }
        }
        rows.extend(tail.into_iter().rev());
        Ok(rows)
    }

    /// Also returns whether the rows were found by their ids.
    fn find(&self, rows: &[SampledRow]) -> Result<(Vec<RowFate>, bool)> {
        let mut fates = vec![RowFate::Gone; rows.len()];
        if self.has_ids {
            let sql = format!("{} WHERE {}=?", self.select, self.order);
            let mut lookup = self.info.connection.prepare(&sql)?;
            for (row, fate) in rows.iter().zip(&mut fates) {
                let found = lookup.query_row([row.0], |found| Ok(self.hash(found))).optional()?;
                *fate = found.map_or(RowFate::Gone, |found| row.fate(&found));
            }
        }
        let count = |fates: &[RowFate], least| fates.iter().filter(|own| **own >= least).count();
        if self.info.is_numbered || count(&fates, RowFate::Same) * 2 > rows.len() {
            return Ok((fates, true));
        }
        let mut scanned = vec![RowFate::Gone; rows.len()];
        for (direction, limit) in SCANS {
            if limit < 0 && count(&scanned, RowFate::Updated) * 2 > rows.len() {
                break;
            }
            let sql = format!("{} ORDER BY 1 {direction} LIMIT {limit}", self.select);
            let mut scan = self.info.connection.prepare(&sql)?;
            for found in scan.query_map([], |found| Ok(self.hash(found)))? {
                let found = found?;
                let pairs = rows.iter().zip(&mut scanned).filter(|(row, _)| row.1 == found.key);
                pairs.for_each(|(row, fate)| *fate = row.fate(&found).max(*fate));
            }
        }
        let rank =
            |fates: &[RowFate]| [RowFate::Same, RowFate::Updated].map(|own| count(fates, own));
        let is_by_id = self.has_ids && rank(&fates) >= rank(&scanned);
        Ok((if is_by_id { fates } else { scanned }, is_by_id))
    }

    fn hash(&self, row: &Row<'_>) -> HashedRow {
        let (mut key, mut values) = (0, Vec::new());
        for at in 1..row.as_ref().column_count() {
            let (hash, may_identify) = hash_value(row.get_ref_unwrap(at));
            let [a, b, c, d] = hash.to_le_bytes();
            if self.key.contains(&(at - 1)) {
                key = crc32c::crc32c_append(key, &[a, b, c, d]);
            }
            values.push((u16::from_le_bytes([a ^ c, b ^ d]), may_identify));
        }
        HashedRow { id: row.get_ref_unwrap(0).as_i64().ok(), key, values }
    }
}

impl HashedRow {
    /// A value that another row of the sample has too does not identify this one.
    fn to_sampled(&self, sample: &[Self], values_max: usize) -> SampledRow {
        let (mut identifying, mut others) = (Vec::new(), Vec::new());
        for (at, &(hash, may_identify)) in self.values.iter().enumerate() {
            let is_unique = || sample.iter().filter(|row| row.values[at].0 == hash).count() == 1;
            if may_identify && is_unique() {
                identifying.push(hash);
            } else {
                others.push(hash);
            }
        }
        identifying.truncate(values_max);
        others.truncate(values_max - identifying.len());
        SampledRow(self.id, self.key, identifying, others)
    }
}

impl SampledRow {
    /// `now` has the id or the key of this row.
    fn fate(&self, now: &HashedRow) -> RowFate {
        let Self(_, _, identifying, others) = self;
        let is_kept = |hash: &u16| now.values.iter().any(|(own, _)| own == hash);
        if identifying.iter().chain(others).all(is_kept) {
            RowFate::Same
        } else if identifying.is_empty() || identifying.iter().any(is_kept) {
            RowFate::Updated
        } else {
            RowFate::Replaced
        }
    }
}

/// Also returns whether the value may identify a row. A sidecar stores these hashes, so they must
/// stay the same in later releases.
fn hash_value(value: ValueRef<'_>) -> (u32, bool) {
    let hash = crc32c::crc32c_append;
    match value {
        ValueRef::Null => (0, false),
        ValueRef::Integer(number) => {
            (hash(1, &number.to_le_bytes()), number.unsigned_abs() >= IDENTIFYING_MIN)
        }
        ValueRef::Real(number) => (hash(2, &number.to_le_bytes()), true),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => (hash(3, bytes), !bytes.is_empty()),
    }
}
