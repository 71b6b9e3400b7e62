//! Verifies with sequential scans that indexes agree with their tables. `engine::check::integrity`
//! uses this as a fast path when it checks a file.
//!
//! `PRAGMA integrity_check` looks up each row in each index, which is slow once an index outgrows
//! the cache. Here, SQLite computes the entries that an index should have, in table order, and the
//! entries that it actually has are read directly from its pages. Each side adds up keyed hashes of
//! its entries, so that the order does not matter. Because the key is random, a wrong index has the
//! right sum with a probability of one in 2^64. The index walk also checks order and uniqueness.
//!
//! A scan never rejects a file. Anything unusual leaves the table unverified, and `integrity_check`
//! then decides. A successful scan is only meaningful if the pages also pass `quick_check`.
//!
//! | file | purpose |
//! |---|---|
//! | `plan` | reads the definition of each index from the schema |
//! | `btree` | reads the entries of an index from its pages |
//! | `record` | decodes, compares and hashes those entries |

mod btree;
mod plan;
mod record;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use self::btree::BtreeFile;
use self::plan::{IndexTree, TreeContent};
use super::error::LoadError;
use super::untrusted::CheckCancellation;
use crate::engine::files::header::TextEncoding;

pub(super) use self::plan::partial_index_filter;
pub(crate) use self::record::{IndexRecord, record_values, utf8};

/// A scan reads each page once, so a larger cache would only waste memory.
const SMALL_CACHE: &str = "PRAGMA cache_size=-128";

/// The scans could not verify an index or the schema. This does not imply corruption.
#[derive(Debug)]
struct Unverified;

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
    let mut tables = plan.unverified;
    if plan.indexes.is_empty() {
        return Ok((check_pages(&connection)?, UnverifiedTables::Tables(tables)));
    }
    let (indexes, next, key) = (&plan.indexes, AtomicUsize::new(0), RandomState::new());
    let scans = IndexScans { path, cancel, trees, indexes, next, key };
    thread::scope(|scope| {
        // If the helper thread cannot be started, this thread does all the work. Fuzzing builds
        // have no helper, because the code that an input reaches must not depend on a race.
        let helper = (!cfg!(fuzzing)).then(|| thread::Builder::new().name("check".to_owned()));
        let helper = helper.and_then(|helper| helper.spawn_scoped(scope, || scans.work()).ok());
        let page_result = check_pages(&connection).inspect_err(|_| cancel.stop())?;
        drop(connection);
        tables.extend(scans.work().inspect_err(|_| cancel.stop())?);
        if let Some(helper) = helper {
            tables.extend(helper.join().expect("a scan returns its errors")?);
        }
        Ok((page_result, UnverifiedTables::Tables(tables)))
    })
}

/// The state shared by the scanning threads.
struct IndexScans<'a> {
    path: &'a Path,
    cancel: &'a CheckCancellation,
    trees: BtreeFile,
    indexes: &'a [IndexTree],
    /// Position in `indexes` of the first index that no thread has claimed.
    next: AtomicUsize,
    /// The random key of the hash function, which is the same for stored and expected entries.
    key: RandomState,
}

/// A digest of a set of index entries that does not depend on their order.
#[derive(Default, PartialEq, Eq)]
struct EntrySetHash {
    entries: u64,
    /// The wrapping sum of the entries' hashes.
    hashes: u64,
}

impl EntrySetHash {
    fn add(&mut self, hash: u64) {
        self.entries += 1;
        self.hashes = self.hashes.wrapping_add(hash);
    }
}

impl IndexScans<'_> {
    /// Scans indexes until none is left. Returns the tables of the indexes that remain unverified.
    fn work(&self) -> Result<Vec<String>, LoadError> {
        let connection = self.cancel.open(self.path)?;
        connection.execute_batch(SMALL_CACHE)?;
        let mut unverified = Vec::new();
        while let Some(index) = self.indexes.get(self.next.fetch_add(1, Ordering::Relaxed)) {
            if self.verify(&connection, index).is_err() {
                unverified.push(index.table.clone());
            }
            if !self.cancel.should_continue() {
                return Err(LoadError::Stopped);
            }
        }
        Ok(unverified)
    }

    fn verify(&self, connection: &Connection, index: &IndexTree) -> Result<(), Unverified> {
        let stored = self.hash_stored(index)?;
        match &index.content {
            TreeContent::TableRows => Ok(()),
            TreeContent::IndexEntries { select, .. }
                if self.hash_expected(connection, select)? == stored =>
            {
                Ok(())
            }
            TreeContent::IndexEntries { .. } => Err(Unverified),
        }
    }

    /// Hashes the entries stored in an index, and checks that they are in order.
    fn hash_stored(&self, index: &IndexTree) -> Result<EntrySetHash, Unverified> {
        let (mut sum, mut record, mut last) =
            (EntrySetHash::default(), IndexRecord::default(), IndexRecord::default());
        self.trees.walk(index.root, self.cancel, &mut |bytes, is_whole| {
            record.read(bytes, is_whole, index)?;
            if sum.entries > 0 {
                record.follows(&last, index, self.trees.encoding)?;
            }
            let mut hasher = self.key.build_hasher();
            record.values().for_each(|value| record::hash(value, &mut hasher));
            sum.add(hasher.finish());
            std::mem::swap(&mut record, &mut last);
            Ok(())
        })?;
        Ok(sum)
    }

    /// Hashes the entries that the index should have, which `select` computes from the table.
    fn hash_expected(
        &self,
        connection: &Connection,
        select: &str,
    ) -> Result<EntrySetHash, Unverified> {
        let mut statement = connection.prepare(select)?;
        let columns = statement.column_count();
        let is_utf16 = self.trees.encoding != TextEncoding::Utf8;
        let (mut sum, mut rows) = (EntrySetHash::default(), statement.query([])?);
        while let Some(row) = rows.next()? {
            let mut hasher = self.key.build_hasher();
            for at in (0..columns).step_by(1 + usize::from(is_utf16)) {
                let value = match row.get_ref(at)? {
                    ValueRef::Text(_) if is_utf16 => {
                        ValueRef::Text(row.get_ref(at + 1)?.as_blob().or(Err(Unverified))?)
                    }
                    value => value,
                };
                record::hash(value, &mut hasher);
            }
            sum.add(hasher.finish());
        }
        Ok(sum)
    }
}
