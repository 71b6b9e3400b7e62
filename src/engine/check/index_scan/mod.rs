//! Verifies with sequential scans that indexes agree with their tables. `engine::check::integrity`
//! uses this as a fast path when it checks a file.
//!
//! `PRAGMA integrity_check` looks up each row in each index, which is slow once an index outgrows
//! the cache. Here, the entries that an index should have are computed in table order, and the
//! entries that it actually has are read directly from its pages. Each side adds up 64-bit hashes
//! of the entries of a table's indexes, so that the order does not matter. The hash has a random
//! key, so damage that leaves the sums equal is a matter of chance and vanishingly rare. The index
//! walk also checks order and uniqueness.
//!
//! Plain columns are read from the table's pages too, which is several times faster than a query.
//! Expressions, partial indexes and rows that the walk cannot decode are left to SQLite.
//!
//! A scan never rejects a file. Anything unusual leaves the table unverified, and `integrity_check`
//! then decides. A successful scan is only meaningful if the pages also pass `quick_check`.
//!
//! | file | purpose |
//! |---|---|
//! | `plan` | reads the definition of each index from the schema |
//! | `btree` | reads the entries of an index or a table from its pages |
//! | `record` | decodes, compares and hashes those entries |

mod btree;
mod plan;
pub(super) mod record;
#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, Hasher};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use foldhash::quality::RandomState;
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use self::btree::{BtreeFile, TreeKind};
use self::plan::{EntryQuery, IndexScanPlan, IndexTree, StoredValues, TreeContent};
use self::record::RecordReader;
use super::error::LoadError;
use super::untrusted::CheckCancellation;
use crate::engine::files::header::TextEncoding;

pub(super) use self::plan::partial_index_filter;
pub(crate) use self::record::{first_values, record_values, utf8};

/// A scan reads each page once, so a larger cache would only waste memory.
const SMALL_CACHE: &str = "PRAGMA cache_size=-128";

/// A REAL column may round an integer that is larger than this.
const EXACT_INTEGER_MAX: u64 = 1 << f64::MANTISSA_DIGITS;

/// The scans could not verify an index or the schema. This does not imply corruption.
#[derive(Debug)]
pub(super) struct Unverified;

impl From<rusqlite::Error> for Unverified {
    fn from(_: rusqlite::Error) -> Self {
        Self
    }
}

/// The tables that `integrity_check` must still check.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UnverifiedTables {
    /// Only these tables. The indexes of all other tables are intact.
    Tables(BTreeSet<String>),
    /// All tables, because the schema is not in the form that SQLite writes.
    Everything,
}

/// Scans all indexes on two threads. The calling thread first runs `check_pages`, and cancels the
/// scans if that fails. Returns the result of `check_pages` and the tables that remain unverified.
pub(super) fn scan_during<T>(
    path: &Path,
    cancel: &CheckCancellation,
    check_pages: impl FnOnce(&Connection) -> Result<T, LoadError>,
) -> Result<(T, UnverifiedTables), LoadError> {
    let connection = cancel.open(path)?;
    let planned = BtreeFile::open(path)
        .and_then(|trees| Ok((plan::read(&connection, trees.encoding)?, trees)));
    let Ok((plan, trees)) = planned else {
        return Ok((check_pages(&connection)?, UnverifiedTables::Everything));
    };
    if plan.indexes.is_empty() {
        return Ok((check_pages(&connection)?, UnverifiedTables::Tables(plan.unverified)));
    }
    let (next, key) = (AtomicUsize::new(0), RandomState::default());
    let scans = IndexScans { path, cancel, trees, plan: &plan, next, key };
    thread::scope(|scope| {
        // If the helper thread cannot be started, this thread does all the work. Fuzzing builds
        // have no helper, because the code that an input reaches must not depend on a race.
        let helper = (!cfg!(fuzzing)).then(|| thread::Builder::new().name("check".to_owned()));
        let helper = helper.and_then(|helper| helper.spawn_scoped(scope, || scans.work()).ok());
        let page_result = check_pages(&connection).inspect_err(|_| cancel.stop())?;
        drop(connection);
        let mut results = scans.work().inspect_err(|_| cancel.stop())?;
        if let Some(helper) = helper {
            results.extend(helper.join().expect("a scan returns its errors")?);
        }
        let tables = plan.unverified.iter().cloned().chain(unverified_tables(results));
        Ok((page_result, UnverifiedTables::Tables(tables.collect())))
    })
}

/// The table of a scan, and the balance of the entries that the scan has seen.
type ScanResult<'a> = (&'a str, Result<EntryBalance, Unverified>);

/// Returns the tables with a failed scan, and those whose stored and expected entries differ.
fn unverified_tables(results: Vec<ScanResult<'_>>) -> impl Iterator<Item = String> {
    let mut balances = BTreeMap::new();
    for (table, result) in results {
        let sum = balances.entry(table).or_insert(Some(EntryBalance::default()));
        *sum = sum.zip(result.ok()).map(|(sum, balance)| sum.plus(balance));
    }
    balances.retain(|_, sum| *sum != Some(EntryBalance::default()));
    balances.into_keys().map(str::to_owned)
}

/// The state shared by the scanning threads.
struct IndexScans<'a> {
    path: &'a Path,
    cancel: &'a CheckCancellation,
    trees: BtreeFile,
    plan: &'a IndexScanPlan,
    /// The number of scans that threads have claimed. The queries come before the indexes, because
    /// they take longer.
    next: AtomicUsize,
    /// The random key of the hash function, which is the same for stored and expected entries.
    key: RandomState,
}

/// A digest of the stored index entries minus the expected ones. It is zero if they are the same.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct EntryBalance {
    entries: i64,
    /// The wrapping sum of the entries' hashes.
    hashes: u64,
}

impl EntryBalance {
    #[inline(always)]
    fn add(&mut self, hash: u64) {
        *self = self.plus(Self { entries: 1, hashes: hash });
    }

    fn plus(self, other: Self) -> Self {
        let hashes = self.hashes.wrapping_add(other.hashes);
        Self { entries: self.entries + other.entries, hashes }
    }

    fn negated(self) -> Self {
        Self { entries: -self.entries, hashes: self.hashes.wrapping_neg() }
    }
}

impl<'a> IndexScans<'a> {
    /// Runs scans until none is left.
    fn work(&self) -> Result<Vec<ScanResult<'a>>, LoadError> {
        let connection = self.cancel.open(self.path)?;
        connection.execute_batch(SMALL_CACHE)?;
        let IndexScanPlan { queries, indexes, .. } = self.plan;
        let mut results = Vec::new();
        loop {
            let at = self.next.fetch_add(1, Ordering::Relaxed);
            if let Some(query) = queries.get(at) {
                let stored = query.stored.as_ref().ok_or(Unverified);
                let walked = stored.and_then(|stored| self.hash_rows(query, stored));
                let expected = walked.or_else(|Unverified| self.hash_selected(&connection, query));
                results.push((&*query.table, expected.map(EntryBalance::negated)));
            } else if let Some(index) = indexes.get(at - queries.len()) {
                results.push((&*index.table, self.hash_stored(index)));
            } else {
                return Ok(results);
            }
            if !self.cancel.should_continue() {
                return Err(LoadError::Stopped);
            }
        }
    }

    /// Starts the hash of an entry of the index at `root`. The hashes of its values follow.
    #[inline(always)]
    fn entry_hasher(&self, root: u32) -> impl Hasher {
        let mut hasher = self.key.build_hasher();
        hasher.write_u32(root);
        hasher
    }

    /// Hashes the entries stored in an index, and checks that they are in order.
    fn hash_stored(&self, index: &IndexTree) -> Result<EntryBalance, Unverified> {
        let (mut sum, mut last) = (EntryBalance::default(), Vec::new());
        self.trees.walk(index.root, TreeKind::Index, self.cancel, |entry| {
            let mut hasher = self.entry_hasher(index.root);
            let hash = |value: ValueRef<'_>| hasher.write_u64(record::hash(value, &self.key));
            record::read_entry(entry, index, hash)?;
            sum.add(hasher.finish());
            if !last.is_empty() {
                record::check_order([&last, entry.bytes], index, self.trees.encoding)?;
            }
            entry.bytes.clone_into(&mut last);
            Ok(())
        })?;
        let is_table = matches!(index.content, TreeContent::TableRows);
        Ok(if is_table { EntryBalance::default() } else { sum })
    }

    /// Adds the entries of one row to `sum`, given the hashes of the values of `query`.
    #[inline(always)]
    fn add_entries(&self, query: &EntryQuery, values: &[u64], sum: &mut EntryBalance) {
        for (root, positions) in &query.entries {
            let mut hasher = self.entry_hasher(*root);
            positions.iter().for_each(|at| hasher.write_u64(values[*at]));
            sum.add(hasher.finish());
        }
    }

    /// Hashes the entries that indexes should have, from the pages of their table. Fails for a row
    /// that predates a column, or that has a needed value on an overflow page.
    fn hash_rows(
        &self,
        query: &EntryQuery,
        StoredValues { root, fields, row_ids }: &StoredValues,
    ) -> Result<EntryBalance, Unverified> {
        let mut values = vec![0; fields.iter().flatten().count() + row_ids.len()];
        let mut sum = EntryBalance::default();
        self.trees.walk(*root, TreeKind::Table, self.cancel, |row| {
            let mut reader = RecordReader::new(row.bytes)?;
            for position in fields {
                match (reader.value()?, position) {
                    (_, None) => {}
                    (ValueRef::Integer(large), _) if large.unsigned_abs() > EXACT_INTEGER_MAX => {
                        return Err(Unverified);
                    }
                    (value, Some(at)) => values[*at] = record::hash(value, &self.key),
                }
            }
            let row_id = record::hash(ValueRef::Integer(row.row_id.ok_or(Unverified)?), &self.key);
            row_ids.iter().for_each(|at| values[*at] = row_id);
            self.add_entries(query, &values, &mut sum);
            Ok(())
        })?;
        Ok(sum)
    }

    /// Hashes the entries that indexes should have, which `query` computes from their table.
    fn hash_selected(
        &self,
        connection: &Connection,
        query: &EntryQuery,
    ) -> Result<EntryBalance, Unverified> {
        let mut statement = connection.prepare(&query.select)?;
        let is_utf16 = self.trees.encoding != TextEncoding::Utf8;
        let stride = 1 + usize::from(is_utf16);
        let mut values = vec![0; statement.column_count() / stride];
        let (mut sum, mut rows) = (EntryBalance::default(), statement.query([])?);
        while let Some(row) = rows.next()? {
            for (at, hash) in (0..).step_by(stride).zip(&mut values) {
                let value = match row.get_ref(at)? {
                    ValueRef::Text(_) if is_utf16 => {
                        ValueRef::Text(row.get_ref(at + 1)?.as_blob().or(Err(Unverified))?)
                    }
                    value => value,
                };
                *hash = record::hash(value, &self.key);
            }
            self.add_entries(query, &values, &mut sum);
        }
        Ok(sum)
    }
}
