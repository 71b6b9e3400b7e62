//! Decodes, compares and hashes index entries, which are in SQLite's record format (SQLite:
//! fileformat2.html, section 2). The index scans use this to check an index without SQLite.
//!
//! Only encodings that SQLite itself writes are accepted, because SQLite's own decoders disagree
//! about the meaning of other encodings.

use std::cmp::Ordering;
use std::hash::BuildHasher;

use rusqlite::types::ValueRef;

use super::Unverified;
use super::plan::{Collation, IndexTree, TreeContent};
use crate::engine::files::header::TextEncoding;

/// A varint of four bytes covers lengths up to 256 MiB, and fits in `usize` on every platform.
const VARINT_BYTES_MAX: usize = 4;

/// A value. Text and blobs are ranges of the record's bytes.
#[derive(Clone, Copy)]
enum RecordField {
    Null,
    Integer(i64),
    Real(f64),
    Text(usize, usize),
    Blob(usize, usize),
}

/// The decoded sort columns of an index entry. A scan reuses this value to avoid an allocation for
/// each entry.
#[derive(Default)]
pub(crate) struct IndexRecord {
    bytes: Vec<u8>,
    fields: Vec<RecordField>,
}

impl IndexRecord {
    /// Decodes an entry of `index`. If `is_whole` is false, `bytes` is only a prefix of the entry.
    pub(super) fn read(
        &mut self,
        bytes: &[u8],
        is_whole: bool,
        index: &IndexTree,
    ) -> Result<(), Unverified> {
        let is_all = self.decode(bytes, index.columns.len())?;
        let is_usual = match index.content {
            TreeContent::TableRows => {
                !self.fields.iter().any(|field| matches!(field, RecordField::Null))
            }
            TreeContent::IndexEntries { ends_with_row_id } => {
                let has_valid_end = !ends_with_row_id
                    || matches!(self.fields.last(), Some(RecordField::Integer(_)));
                has_valid_end && is_whole && is_all
            }
        };
        if is_usual { Ok(()) } else { Err(Unverified) }
    }

    /// Decodes the first `columns` columns of a record. `None` if `bytes` does not contain them.
    pub(crate) fn from_prefix(bytes: &[u8], columns: usize) -> Option<Self> {
        let mut record = Self::default();
        record.decode(bytes, columns).ok().and(Some(record))
    }

    /// Decodes the first `columns` columns. Returns true if `bytes` contains nothing else.
    fn decode(&mut self, bytes: &[u8], columns: usize) -> Result<bool, Unverified> {
        let mut rest = bytes;
        let mut at = varint(&mut rest)?;
        let mut types = bytes.get(bytes.len() - rest.len()..at).ok_or(Unverified)?;
        self.fields.clear();
        for _ in 0..columns {
            self.fields.push(field(varint(&mut types)?, bytes, &mut at)?);
        }
        self.bytes.clear();
        self.bytes.extend_from_slice(&bytes[..at]);
        Ok(types.is_empty() && at == bytes.len())
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = ValueRef<'_>> {
        self.fields.iter().map(|field| field.value(&self.bytes))
    }

    /// Checks that this entry may directly follow `last`, by the index's order and uniqueness.
    pub(super) fn follows(
        &self,
        last: &Self,
        index: &IndexTree,
        encoding: TextEncoding,
    ) -> Result<(), Unverified> {
        let mut has_null = false;
        let pairs = last.values().zip(self.values()).zip(&index.columns);
        for (at, ((before, value), column)) in pairs.enumerate() {
            // A unique key may repeat only if it has a NULL.
            if index.unique == Some(at) && !has_null {
                break;
            }
            let order = compare(before, value, column.collation, encoding)?;
            match if column.is_descending { order.reverse() } else { order } {
                Ordering::Less => return Ok(()),
                Ordering::Greater => break,
                Ordering::Equal => has_null |= column.may_be_null && value == ValueRef::Null,
            }
        }
        Err(Unverified)
    }
}

impl RecordField {
    fn value(self, bytes: &[u8]) -> ValueRef<'_> {
        match self {
            Self::Null => ValueRef::Null,
            Self::Integer(integer) => ValueRef::Integer(integer),
            Self::Real(real) => ValueRef::Real(real),
            Self::Text(start, end) => ValueRef::Text(&bytes[start..end]),
            Self::Blob(start, end) => ValueRef::Blob(&bytes[start..end]),
        }
    }
}

/// Decodes all values of a complete record of any size. `None` if the record is malformed.
pub(crate) fn record_values(bytes: &[u8]) -> Option<Vec<ValueRef<'_>>> {
    let (mut rest, mut values) = (bytes, Vec::new());
    let mut at = varint(&mut rest).ok()?;
    let types = bytes.get(bytes.len() - rest.len()..at)?;
    for digits in types.split_inclusive(|byte| byte & 0x80 == 0) {
        let add = |sum: u32, byte: &u8| Some(sum.checked_mul(128)? | u32::from(byte & 0x7f));
        let serial_type = digits.iter().try_fold(0, add)? as usize;
        values.push(field(serial_type, bytes, &mut at).ok()?.value(bytes));
    }
    (at == bytes.len()).then_some(values)
}

/// Consumes a varint from the front of `bytes`. Fails unless it is in its shortest form.
pub(super) fn varint(bytes: &mut &[u8]) -> Result<usize, Unverified> {
    let mut number = 0;
    for (at, byte) in bytes.iter().take(VARINT_BYTES_MAX).enumerate() {
        number = (number << 7) | usize::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            *bytes = &bytes[at + 1..];
            return Ok(number);
        }
        if number == 0 {
            break;
        }
    }
    Err(Unverified)
}

/// Decodes the value of a serial type at `at`, and moves `at` past it.
fn field(serial_type: usize, bytes: &[u8], at: &mut usize) -> Result<RecordField, Unverified> {
    let length = match serial_type {
        0 | 8 | 9 => 0,
        1..=4 => serial_type,
        5 => 6,
        6 | 7 => 8,
        10 | 11 => return Err(Unverified),
        _ => (serial_type - 12) / 2,
    };
    let (start, end) = (*at, *at + length);
    let body = bytes.get(start..end).ok_or(Unverified)?;
    *at = end;
    let integer = || {
        let first = i64::from(body[0].cast_signed());
        body[1..].iter().fold(first, |number, byte| (number << 8) | i64::from(*byte))
    };
    Ok(match serial_type {
        0 => RecordField::Null,
        1..=6 => RecordField::Integer(integer()),
        7 => match f64::from_bits(integer().cast_unsigned()) {
            real if real.is_nan() => return Err(Unverified),
            real => RecordField::Real(real),
        },
        8 => RecordField::Integer(0),
        9 => RecordField::Integer(1),
        _ if serial_type.is_multiple_of(2) => RecordField::Blob(start, end),
        _ => RecordField::Text(start, end),
    })
}

/// Hashes a value. A real without a fractional part is hashed as an integer, because SQLite may
/// store either form in place of the other.
pub(super) fn hash(value: ValueRef<'_>, key: &impl BuildHasher) -> u64 {
    match value {
        ValueRef::Null => key.hash_one(0_u8),
        ValueRef::Integer(integer) => key.hash_one((1_u8, integer)),
        ValueRef::Real(real) => match i64::try_from(whole_part(real)) {
            Ok(integer) if real.fract() == 0.0 => hash(ValueRef::Integer(integer), key),
            Ok(_) | Err(_) => key.hash_one((2_u8, real.to_bits())),
        },
        ValueRef::Text(text) => key.hash_one((3_u8, text)),
        ValueRef::Blob(blob) => key.hash_one((4_u8, blob)),
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "it saturates far beyond any integer of SQLite"
)]
fn whole_part(real: f64) -> i128 {
    real as i128
}

/// Orders two values as SQLite does (SQLite: datatype3.html, section 4.1).
fn compare(
    left: ValueRef<'_>,
    right: ValueRef<'_>,
    collation: Collation,
    encoding: TextEncoding,
) -> Result<Ordering, Unverified> {
    let reals = |left: f64, right: f64| left.partial_cmp(&right).unwrap_or(Ordering::Equal);
    let mixed = |integer: i64, real: f64| {
        i128::from(integer).cmp(&whole_part(real)).then(reals(0.0, real.fract()))
    };
    let rank = |value| match value {
        ValueRef::Null => 0,
        ValueRef::Integer(_) | ValueRef::Real(_) => 1,
        ValueRef::Text(_) => 2,
        ValueRef::Blob(_) => 3,
    };
    Ok(match (left, right) {
        (ValueRef::Integer(left), ValueRef::Integer(right)) => left.cmp(&right),
        (ValueRef::Real(left), ValueRef::Real(right)) => reals(left, right),
        (ValueRef::Integer(left), ValueRef::Real(right)) => mixed(left, right),
        (ValueRef::Real(left), ValueRef::Integer(right)) => mixed(right, left).reverse(),
        (ValueRef::Blob(left), ValueRef::Blob(right)) => left.cmp(right),
        (ValueRef::Text(left), ValueRef::Text(right)) => {
            // BINARY compares the stored bytes. The other collations exist for UTF-8 only.
            if collation == Collation::Binary || encoding == TextEncoding::Utf8 {
                collate(left, right, collation)
            } else {
                let converted = |text| utf8(text, encoding).ok_or(Unverified);
                collate(&converted(left)?, &converted(right)?, collation)
            }
        }
        _ => rank(left).cmp(&rank(right)),
    })
}

fn collate(left: &[u8], right: &[u8], collation: Collation) -> Ordering {
    match collation {
        Collation::Binary => left.cmp(right),
        Collation::RightTrim => trimmed(left).cmp(trimmed(right)),
        Collation::NoCase => {
            let lower = |(a, b): (&u8, &u8)| (a.to_ascii_lowercase(), b.to_ascii_lowercase());
            // After a NUL in both texts, SQLite compares only their lengths.
            let end = left.iter().zip(right).map(lower).find(|(a, b)| a != b || *a == 0);
            end.map_or(Ordering::Equal, |(a, b)| a.cmp(&b)).then(left.len().cmp(&right.len()))
        }
    }
}

fn trimmed(text: &[u8]) -> &[u8] {
    &text[..text.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)]
}

/// Converts UTF-16 text to UTF-8. `None` if the text is invalid.
pub(crate) fn utf8(text: &[u8], encoding: TextEncoding) -> Option<Vec<u8>> {
    let (units, []) = text.as_chunks() else { return None };
    let unit =
        if encoding == TextEncoding::Utf16Big { u16::from_be_bytes } else { u16::from_le_bytes };
    let text: Result<String, _> = char::decode_utf16(units.iter().copied().map(unit)).collect();
    text.map(String::into_bytes).ok()
}
