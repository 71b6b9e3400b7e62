//! Decodes, compares and hashes index entries and rows, which are in SQLite's record format (SQLite:
//! fileformat2.html, section 2). The index scans and `structure` use this in place of SQLite.
//!
//! Only encodings that SQLite itself writes are accepted, because SQLite's own decoders disagree
//! about the meaning of other encodings.
//!
//! The functions that run for each entry are always inlined. Otherwise their results pass through
//! memory, which takes longer than the decoding.

use std::cmp::Ordering;
use std::hash::BuildHasher;

use rusqlite::types::ValueRef;

use super::Unverified;
use super::btree::TreeEntry;
use super::plan::{Collation, IndexTree, TreeContent};
use crate::engine::files::header::TextEncoding;

/// A varint of four bytes covers lengths up to 256 MiB, and fits in `usize` on every platform.
const VARINT_BYTES_MAX: usize = 4;

/// Reads the values of a record in order.
pub(in crate::engine::check) struct RecordReader<'a> {
    /// The serial types that have not been read yet, and the bytes of their values.
    types: &'a [u8],
    body: &'a [u8],
}

impl<'a> RecordReader<'a> {
    /// `bytes` may be only the start of the record.
    #[inline(always)]
    pub(in crate::engine::check) fn new(bytes: &'a [u8]) -> Result<Self, Unverified> {
        let mut rest = bytes;
        let (header, body) = bytes.split_at_checked(varint(&mut rest)?).ok_or(Unverified)?;
        Ok(Self { types: header.get(bytes.len() - rest.len()..).ok_or(Unverified)?, body })
    }

    #[inline(always)]
    pub(in crate::engine::check) fn value(&mut self) -> Result<ValueRef<'a>, Unverified> {
        take_value(varint(&mut self.types)?, &mut self.body)
    }

    /// Passes over a value without decoding it.
    #[inline(always)]
    pub(in crate::engine::check) fn skip(&mut self) -> Result<(), Unverified> {
        // An integer of the same size stands in for a float, which may then be any 8 bytes.
        let serial_type = varint(&mut self.types)?;
        take_value(if serial_type == 7 { 6 } else { serial_type }, &mut self.body).map(drop)
    }

    #[inline(always)]
    pub(in crate::engine::check) fn has_value(&self) -> bool {
        !self.types.is_empty()
    }

    pub(in crate::engine::check) fn is_at_end(&self) -> bool {
        self.types.is_empty() && self.body.is_empty()
    }
}

/// Checks that `entry` is a usual entry of `index`, and passes its sort columns to `visit`.
#[inline(always)]
pub(super) fn read_entry(
    entry: TreeEntry<'_>,
    index: &IndexTree,
    mut visit: impl FnMut(ValueRef<'_>),
) -> Result<(), Unverified> {
    let mut reader = RecordReader::new(entry.bytes)?;
    let (mut has_null, mut ends_with_integer) = (false, false);
    for _ in &index.columns {
        let value = reader.value()?;
        has_null |= matches!(value, ValueRef::Null);
        ends_with_integer = matches!(value, ValueRef::Integer(_));
        visit(value);
    }
    let is_usual = match index.content {
        TreeContent::TableRows => !has_null,
        TreeContent::IndexEntries { ends_with_row_id } => {
            (ends_with_integer || !ends_with_row_id) && entry.is_whole && reader.is_at_end()
        }
    };
    if is_usual { Ok(()) } else { Err(Unverified) }
}

/// Checks that the entry `next` may directly follow `last`, by the index's order and uniqueness.
#[inline(always)]
pub(super) fn check_order(
    [last, next]: [&[u8]; 2],
    index: &IndexTree,
    encoding: TextEncoding,
) -> Result<(), Unverified> {
    let (mut last, mut next) = (RecordReader::new(last)?, RecordReader::new(next)?);
    let mut has_null = false;
    for (at, column) in index.columns.iter().enumerate() {
        // A unique key may repeat only if it has a NULL.
        if index.unique == Some(at) && !has_null {
            break;
        }
        let (before, value) = (last.value()?, next.value()?);
        let order = match (before, value) {
            (ValueRef::Integer(before), ValueRef::Integer(value)) => before.cmp(&value),
            _ => compare(before, value, column.collation, encoding)?,
        };
        match if column.is_descending { order.reverse() } else { order } {
            Ordering::Less => return Ok(()),
            Ordering::Greater => break,
            Ordering::Equal => has_null |= column.may_be_null && matches!(value, ValueRef::Null),
        }
    }
    Err(Unverified)
}

/// Decodes the first `columns` values of a record. `None` if `bytes` does not contain them.
pub(crate) fn first_values(bytes: &[u8], columns: usize) -> Option<Vec<ValueRef<'_>>> {
    let mut reader = RecordReader::new(bytes).ok()?;
    (0..columns).map(|_| reader.value().ok()).collect()
}

/// Decodes all values of a complete record of any size. `None` if the record is malformed.
pub(crate) fn record_values(bytes: &[u8]) -> Option<Vec<ValueRef<'_>>> {
    let RecordReader { types, mut body } = RecordReader::new(bytes).ok()?;
    let mut values = Vec::new();
    for digits in types.split_inclusive(|byte| byte & 0x80 == 0) {
        let add = |sum: u32, byte: &u8| Some(sum.checked_mul(128)? | u32::from(byte & 0x7f));
        let serial_type = digits.iter().try_fold(0, add)? as usize;
        values.push(take_value(serial_type, &mut body).ok()?);
    }
    body.is_empty().then_some(values)
}

/// Consumes a varint from the front of `bytes`. Fails unless it is in its shortest form.
#[inline(always)]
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

/// Consumes the value of a serial type from the front of `body`.
#[inline(always)]
fn take_value<'a>(serial_type: usize, body: &mut &'a [u8]) -> Result<ValueRef<'a>, Unverified> {
    Ok(match serial_type {
        0 => ValueRef::Null,
        1 => ValueRef::Integer(take_integer::<1>(body)?),
        2 => ValueRef::Integer(take_integer::<2>(body)?),
        3 => ValueRef::Integer(take_integer::<3>(body)?),
        4 => ValueRef::Integer(take_integer::<4>(body)?),
        5 => ValueRef::Integer(take_integer::<6>(body)?),
        6 => ValueRef::Integer(take_integer::<8>(body)?),
        7 => match f64::from_bits(take_integer::<8>(body)?.cast_unsigned()) {
            real if real.is_nan() => return Err(Unverified),
            real => ValueRef::Real(real),
        },
        8 => ValueRef::Integer(0),
        9 => ValueRef::Integer(1),
        10 | 11 => return Err(Unverified),
        _ => {
            let bytes = body.split_off(..(serial_type - 12) / 2).ok_or(Unverified)?;
            if serial_type.is_multiple_of(2) {
                ValueRef::Blob(bytes)
            } else {
                ValueRef::Text(bytes)
            }
        }
    })
}

/// Consumes a signed big-endian integer of `N` bytes.
#[inline(always)]
fn take_integer<const N: usize>(body: &mut &[u8]) -> Result<i64, Unverified> {
    let (digits, rest) = body.split_first_chunk::<N>().ok_or(Unverified)?;
    *body = rest;
    let first = i64::from(digits[0].cast_signed());
    Ok(digits[1..].iter().fold(first, |number, byte| (number << 8) | i64::from(*byte)))
}

/// Hashes a value. A real without a fractional part is hashed as an integer, because SQLite may
/// store either form in place of the other.
#[inline(always)]
pub(in crate::engine::check) fn hash(value: ValueRef<'_>, key: &impl BuildHasher) -> u64 {
    match value {
        ValueRef::Null => key.hash_one(0_u8),
        ValueRef::Integer(integer) => key.hash_one((1_u8, integer)),
        ValueRef::Real(real) => hash_real(real, key),
        ValueRef::Text(text) => key.hash_one((3_u8, text)),
        ValueRef::Blob(blob) => key.hash_one((4_u8, blob)),
    }
}

#[inline(never)]
fn hash_real(real: f64, key: &impl BuildHasher) -> u64 {
    match i64::try_from(whole_part(real)) {
        Ok(integer) if real.fract() == 0.0 => hash(ValueRef::Integer(integer), key),
        Ok(_) | Err(_) => key.hash_one((2_u8, real.to_bits())),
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
#[inline(never)]
fn compare(
    left: ValueRef<'_>,
    right: ValueRef<'_>,
    collation: Collation,
    encoding: TextEncoding,
) -> Result<Ordering, Unverified> {
    let (ValueRef::Text(left), ValueRef::Text(right)) = (left, right) else {
        return Ok(compare_binary(left, right));
    };
    // BINARY compares the stored bytes. The other collations exist for UTF-8 only.
    if collation == Collation::Binary || encoding == TextEncoding::Utf8 {
        return Ok(collate(left, right, collation));
    }
    let converted = |text| utf8(text, encoding).ok_or(Unverified);
    Ok(collate(&converted(left)?, &converted(right)?, collation))
}

/// Orders two values under the collation BINARY.
pub(in crate::engine::check) fn compare_binary(
    left: ValueRef<'_>,
    right: ValueRef<'_>,
) -> Ordering {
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
    match (left, right) {
        (ValueRef::Integer(left), ValueRef::Integer(right)) => left.cmp(&right),
        (ValueRef::Real(left), ValueRef::Real(right)) => reals(left, right),
        (ValueRef::Integer(left), ValueRef::Real(right)) => mixed(left, right),
        (ValueRef::Real(left), ValueRef::Integer(right)) => mixed(right, left).reverse(),
        (ValueRef::Blob(left), ValueRef::Blob(right))
        | (ValueRef::Text(left), ValueRef::Text(right)) => left.cmp(right),
        _ => rank(left).cmp(&rank(right)),
    }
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
