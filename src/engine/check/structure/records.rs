//! Checks the records of one b-tree, and reduces them to sums by which an index can be compared
//! with its table.
//!
//! For each field, a tree adds up the hash of the value times the hash of the row's key. The order
//! of the rows therefore does not matter, and an index has the same sum as its table for each
//! column that both store. Columns that cannot be compared are simply left out. The hash has a
//! random key, so damage that leaves the sums equal is a matter of chance and vanishingly rare.

use std::cmp::Ordering;
use std::hash::{BuildHasher as _, Hasher as _};

use foldhash::quality::RandomState;
use rusqlite::types::ValueRef;

use super::layout::{Field, IndexLayout, SharedField, TreeLayout};
use super::overflow::VALUE_BYTES_MAX;
use crate::engine::check::index_scan::Unverified;
use crate::engine::check::index_scan::record::{self, RecordReader};

/// What is known about all records of a tree.
pub(super) struct TreeDigest {
    pub(super) records: u64,
    /// The first thing that is wrong with a record, as the end of a sentence about the tree.
    pub(super) problem: Option<&'static str>,
    /// The sum of the hashes of the rows' keys.
    keys: u64,
    /// The sum for each of [`TreeLayout::fields`].
    sums: Vec<u64>,
    /// How many of those fields each record has. A row lacks the columns that were added later.
    common_fields: usize,
}

/// Computes a [`TreeDigest`].
pub(super) struct RecordDigest<'a> {
    tree: &'a TreeLayout,
    key: &'a RandomState,
    digest: TreeDigest,
    /// The hashes of the fields of the current record.
    hashes: Vec<u64>,
    /// The previous record, if the tree is sorted by its records.
    last: Vec<u8>,
}

impl TreeDigest {
    /// Says how this index differs from its table, if it does.
    pub(super) fn mismatch(&self, index: &IndexLayout, table: &Self) -> Option<&'static str> {
        let differs = |&SharedField { in_index, in_table, has_default }: &SharedField| {
            let is_known = in_table < table.common_fields || !has_default;
            is_known && self.sums[in_index] != table.sums[in_table]
        };
        if index.is_partial {
            None
        } else if (self.records, self.keys) != (table.records, table.keys) {
            Some("does not have one entry for each row")
        } else {
            index.shared.iter().any(differs).then_some("has other values than its table")
        }
    }
}

impl<'a> RecordDigest<'a> {
    pub(super) fn new(tree: &'a TreeLayout, key: &'a RandomState) -> Self {
        let (hashes, common_fields) = (vec![0; tree.fields.len()], tree.fields.len());
        let sums = hashes.clone();
        let digest = TreeDigest { records: 0, problem: None, keys: 0, sums, common_fields };
        Self { tree, key, digest, hashes, last: Vec::new() }
    }

    pub(super) fn finish(self) -> TreeDigest {
        self.digest
    }

    /// Adds the next record, which is `None` if it is known to be malformed.
    #[inline(always)]
    pub(super) fn add(&mut self, row_id: Option<i64>, record: Option<&[u8]>) {
        self.digest.records += 1;
        let problem = match record.ok_or(Unverified).and_then(|bytes| self.read(row_id, bytes)) {
            Ok(true) => return,
            Ok(false) => "has keys that repeat or are out of order",
            Err(Unverified) => "has a malformed record",
        };
        self.digest.problem.get_or_insert(problem);
    }

    /// Adds a record to the sums, and returns whether it may follow the previous one.
    #[inline(always)]
    fn read(&mut self, row_id: Option<i64>, bytes: &[u8]) -> Result<bool, Unverified> {
        let Self { tree, key, digest, hashes, last } = self;
        let row_id = ValueRef::Integer(row_id.unwrap_or(0));
        let (mut reader, mut count) = (RecordReader::new(bytes)?, 0);
        for (field, hash) in tree.fields.iter().zip(hashes.iter_mut()) {
            let mut value = ValueRef::Null;
            if reader.has_value() {
                count += 1;
                if *field == Field::Ignored {
                    reader.skip()?;
                    continue;
                }
                value = reader.value()?;
            }
            let value = match (field, value) {
                (Field::RowId, _) => row_id,
                (Field::Real, ValueRef::Integer(integer)) => ValueRef::Real(integer as f64),
                _ => value,
            };
            *hash = record::hash(value, *key);
        }
        if tree.index.is_some() && (reader.has_value() || count < hashes.len()) {
            return Err(Unverified);
        }
        while reader.has_value() {
            reader.skip()?;
        }
        if !reader.is_at_end() {
            return Err(Unverified);
        }
        let mut hasher = key.build_hasher();
        if tree.row_key.is_empty() {
            hasher.write_u64(record::hash(row_id, *key));
        }
        tree.row_key.iter().for_each(|at| hasher.write_u64(hashes[*at]));
        // An odd factor loses no bit of the value's hash.
        let row = hasher.finish() | 1;
        digest.keys = digest.keys.wrapping_add(row);
        digest.common_fields = digest.common_fields.min(count);
        for (sum, hash) in digest.sums.iter_mut().zip(hashes.iter()) {
            *sum = sum.wrapping_add(row.wrapping_mul(*hash));
        }
        if tree.order.is_empty() {
            return Ok(true);
        }
        let is_in_order = last.is_empty() || may_follow([last, bytes], tree)?;
        bytes.clone_into(last);
        Ok(is_in_order)
    }
}

/// Whether the record `next` may directly follow `last`, under any collations of the application.
#[inline(always)]
fn may_follow([last, next]: [&[u8]; 2], tree: &TreeLayout) -> Result<bool, Unverified> {
    let (mut last, mut next) = (RecordReader::new(last)?, RecordReader::new(next)?);
    let mut has_null = false;
    for (at, field) in tree.order.iter().enumerate() {
        // A unique key may repeat only if it has a NULL.
        if tree.unique == Some(at) && !has_null {
            break;
        }
        let order = match (last.value()?, next.value()?) {
            (ValueRef::Integer(before), ValueRef::Integer(value)) => before.cmp(&value),
            (ValueRef::Text(before), ValueRef::Text(value)) if !field.is_binary => {
                if before != value {
                    return Ok(true);
                }
                Ordering::Equal
            }
            (ValueRef::Text(before), ValueRef::Text(value))
            | (ValueRef::Blob(before), ValueRef::Blob(value))
                if before.len().min(value.len()) > VALUE_BYTES_MAX
                    && before[..VALUE_BYTES_MAX] == value[..VALUE_BYTES_MAX] =>
            {
                // The bytes that decide have been replaced by checksums.
                return Ok(true);
            }
            (before, value) => {
                has_null |= matches!(value, ValueRef::Null);
                record::compare_binary(before, value)
            }
        };
        if order != Ordering::Equal {
            return Ok((order == Ordering::Less) != field.is_descending);
        }
    }
    Ok(false)
}
