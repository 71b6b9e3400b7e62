//! Decodes, compares and hashes the entries of an index (SQLite: fileformat2.html, section 2).
//!
//! Only what SQLite itself writes is accepted. Its readers differ in what they make of the rest.
//!
//! Reads the entries of an index b-tree in their order (SQLite: fileformat2.html, section 1.6).
//!
//! The pages may be damaged, because their own check runs at the same time. So a walk has limits
//! for its depth, for the pages that it reads and for the size of an entry.

use std::cmp::Ordering;
use std::fs::File;
use std::hash::Hasher;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rusqlite::types::ValueRef;

use super::Unproven;
use super::plan::{Collation, Index, Role};
use crate::db::check::untrusted::Watch;
use crate::db::files::header::{Encoding, HEADER_BYTES, Header};

/// Four bytes of a varint count up to 256 MiB, and fit the `usize` of every machine.
const VARINT_BYTES_MAX: usize = 4;

/// Header offset of the number of reserved bytes per page.
const RESERVED_AT: usize = 20;

/// The first byte of an interior page of an index.
const INTERIOR: u8 = 2;

/// The first byte of a leaf of an index.
const LEAF: u8 = 10;

/// SQLite's cursors give up at 20 levels. A real tree has far fewer.
const DEPTH_MAX: usize = 18;

/// Only this much of an entry is read, which bounds the memory. Few keys are longer.
const ENTRY_BYTES_MAX: usize = 256 << 10;

/// Pages between cancellation checks: a few milliseconds of work.
const WATCH_PAGES: u64 = 128;

/// A value. Text and blobs are ranges of the record's bytes.
#[derive(Clone, Copy)]
enum Field {
    Null,
    Integer(i64),
    Real(f64),
    Text(usize, usize),
    Blob(usize, usize),
}

/// The columns that order an entry. It is reused, so that a scan does not allocate for each entry.
#[derive(Default)]
pub(super) struct Record {
    bytes: Vec<u8>,
    fields: Vec<Field>,
}

impl Record {
    /// Decodes an entry of `index`. Unless `is_whole`, `bytes` are only its beginning.
    pub(super) fn read(
        &mut self,
        bytes: &[u8],
        is_whole: bool,
        index: &Index,
    ) -> Result<(), Unproven> {
        let mut rest = bytes;
        let mut at = varint(&mut rest)?;
        let mut types = bytes.get(bytes.len() - rest.len()..at).ok_or(Unproven)?;
        self.fields.clear();
        for _ in &index.columns {
            self.fields.push(field(varint(&mut types)?, bytes, &mut at)?);
        }
        self.bytes.clear();
        self.bytes.extend_from_slice(&bytes[..at]);
        let is_usual = match index.role {
            Role::Table => !self.fields.iter().any(|field| matches!(field, Field::Null)),
            Role::Index { ends_with_row_id, .. } => {
                let ends_well =
                    !ends_with_row_id || matches!(self.fields.last(), Some(Field::Integer(_)));
                ends_well && is_whole && types.is_empty() && at == bytes.len()
            }
        };
        if is_usual { Ok(()) } else { Err(Unproven) }
    }

    pub(super) fn values(&self) -> impl Iterator<Item = ValueRef<'_>> {
        self.fields.iter().map(|field| match *field {
            Field::Null => ValueRef::Null,
            Field::Integer(integer) => ValueRef::Integer(integer),
            Field::Real(real) => ValueRef::Real(real),
            Field::Text(start, end) => ValueRef::Text(&self.bytes[start..end]),
            Field::Blob(start, end) => ValueRef::Blob(&self.bytes[start..end]),
        })
    }

    /// Checks that this entry may come directly after `last`.
    pub(super) fn follows(
        &self,
        last: &Self,
        index: &Index,
        encoding: Encoding,
    ) -> Result<(), Unproven> {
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
        Err(Unproven)
    }
}

/// Takes a varint in its shortest form from the front of `bytes`.
pub(super) fn varint(bytes: &mut &[u8]) -> Result<usize, Unproven> {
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
    Err(Unproven)
}

/// Decodes the value of a serial type at `at`, and moves `at` past it.
fn field(serial_type: usize, bytes: &[u8], at: &mut usize) -> Result<Field, Unproven> {
    let length = match serial_type {
        0 | 8 | 9 => 0,
        1..=4 => serial_type,
        5 => 6,
        6 | 7 => 8,
        10 | 11 => return Err(Unproven),
        _ => (serial_type - 12) / 2,
    };
    let (start, end) = (*at, *at + length);
    let body = bytes.get(start..end).ok_or(Unproven)?;
    *at = end;
    let integer = || {
        let first = i64::from(body[0].cast_signed());
        body[1..].iter().fold(first, |number, byte| (number << 8) | i64::from(*byte))
    };
    Ok(match serial_type {
        0 => Field::Null,
        1..=6 => Field::Integer(integer()),
        7 => match f64::from_bits(integer().cast_unsigned()) {
            real if real.is_nan() => return Err(Unproven),
            real => Field::Real(real),
        },
        8 => Field::Integer(0),
        9 => Field::Integer(1),
        _ if serial_type.is_multiple_of(2) => Field::Blob(start, end),
        _ => Field::Text(start, end),
    })
}

/// Feeds a value to a hasher. A whole real counts as an integer, because SQLite stores either for
/// the other.
pub(super) fn hash(value: ValueRef<'_>, hasher: &mut impl Hasher) {
    let (kind, number, bytes): (u8, u64, &[u8]) = match value {
        ValueRef::Null => (0, 0, &[]),
        ValueRef::Integer(integer) => (1, integer.cast_unsigned(), &[]),
        ValueRef::Real(real) => match i64::try_from(whole_part(real)) {
            Ok(integer) if real.fract() == 0.0 => (1, integer.cast_unsigned(), &[]),
            Ok(_) | Err(_) => (2, real.to_bits(), &[]),
        },
        ValueRef::Text(text) => (3, text.len() as u64, text),
        ValueRef::Blob(blob) => (4, blob.len() as u64, blob),
    };
    let mut head = [kind; 9];
    head[1..].copy_from_slice(&number.to_le_bytes());
    hasher.write(&head);
    if !bytes.is_empty() {
        hasher.write(bytes);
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
    encoding: Encoding,
) -> Result<Ordering, Unproven> {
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
            if collation == Collation::Binary || encoding == Encoding::Utf8 {
                collate(left, right, collation)
            } else {
                collate(&utf8(left, encoding)?, &utf8(right, encoding)?, collation)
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

/// Converts valid UTF-16.
fn utf8(text: &[u8], encoding: Encoding) -> Result<Vec<u8>, Unproven> {
    let (units, []) = text.as_chunks() else { return Err(Unproven) };
    let unit = if encoding == Encoding::Utf16Big { u16::from_be_bytes } else { u16::from_le_bytes };
    let text: Result<String, _> = char::decode_utf16(units.iter().copied().map(unit)).collect();
    text.map(String::into_bytes).or(Err(Unproven))
}

/// Takes the beginning of an entry, and whether that is all of it.
type Visit<'a> = &'a mut dyn FnMut(&[u8], bool) -> Result<(), Unproven>;

/// A database file.
pub(super) struct Trees {
    file: File,
    pages: u64,
    page_bytes: usize,
    /// Bytes of a page without the reserved ones.
    usable: usize,
    pub(super) encoding: Encoding,
}

impl Trees {
    pub(super) fn open(path: &Path) -> Result<Self, Unproven> {
        let file = File::open(path).or(Err(Unproven))?;
        let mut head = [0; HEADER_BYTES];
        file.read_exact_at(&mut head, 0).or(Err(Unproven))?;
        let header = Header::parse(&head).or(Err(Unproven))?;
        let pages = file.metadata().or(Err(Unproven))?.len() / u64::from(header.page_bytes);
        let page_bytes = header.page_bytes as usize;
        let usable = page_bytes - usize::from(head[RESERVED_AT]);
        Ok(Self { file, pages, page_bytes, usable, encoding: header.encoding })
    }

    pub(super) fn walk(&self, root: u32, watch: &Watch, visit: Visit<'_>) -> Result<(), Unproven> {
        Walk { trees: self, watch, visit, pages_read: 0 }.descend(root, 0)
    }
}

struct Walk<'a, 'v> {
    trees: &'a Trees,
    watch: &'a Watch,
    visit: Visit<'v>,
    pages_read: u64,
}

impl Walk<'_, '_> {
    fn descend(&mut self, number: u32, depth: usize) -> Result<(), Unproven> {
        let page = self.read(number)?;
        let (is_leaf, pointers_at) = match page[0] {
            LEAF => (true, 8),
            INTERIOR if depth < DEPTH_MAX => (false, 12),
            _ => return Err(Unproven),
        };
        let cells = usize::from(u16::from_be_bytes([page[3], page[4]]));
        // SQLite fails at any other page without cells, but `quick_check` lets it pass.
        if cells == 0 && !(is_leaf && depth == 0) {
            return Err(Unproven);
        }
        let pointers = page.get(pointers_at..pointers_at + 2 * cells).ok_or(Unproven)?;
        for pointer in pointers.as_chunks().0 {
            let mut cell = page.get(usize::from(u16::from_be_bytes(*pointer))..).ok_or(Unproven)?;
            if !is_leaf {
                self.descend(take_number(&mut cell)?, depth + 1)?;
            }
            self.entry(cell)?;
        }
        if is_leaf { Ok(()) } else { self.descend(take_number(&mut &page[8..])?, depth + 1) }
    }

    fn entry(&mut self, mut cell: &[u8]) -> Result<(), Unproven> {
        let (bytes, usable) = (varint(&mut cell)?, self.trees.usable);
        let local_max = (usable - 12) * 64 / 255 - 23;
        if bytes <= local_max {
            return (self.visit)(cell.get(..bytes).ok_or(Unproven)?, true);
        }
        let local_min = (usable - 12) * 32 / 255 - 23;
        let local = local_min + (bytes - local_min) % (usable - 4);
        let local = if local <= local_max { local } else { local_min };
        let (start, mut rest) = cell.split_at_checked(local).ok_or(Unproven)?;
        let (mut entry, mut next) = (start.to_vec(), take_number(&mut rest)?);
        let wanted = bytes.min(ENTRY_BYTES_MAX);
        while entry.len() < wanted {
            let page = self.read(next)?;
            let mut rest = &page[..];
            next = take_number(&mut rest)?;
            entry.extend_from_slice(&rest[..rest.len().min(wanted - entry.len())]);
        }
        (self.visit)(&entry, wanted == bytes)
    }

    /// Returns the usable bytes of a page, which are at least 480.
    fn read(&mut self, number: u32) -> Result<Vec<u8>, Unproven> {
        self.pages_read += 1;
        let is_stopped = self.pages_read.is_multiple_of(WATCH_PAGES) && !self.watch.goes_on();
        // Page 1 belongs to the schema.
        if number < 2 || self.pages_read > self.trees.pages || is_stopped {
            return Err(Unproven);
        }
        let mut page = vec![0; self.trees.usable];
        let at = u64::from(number - 1) * self.trees.page_bytes as u64;
        self.trees.file.read_exact_at(&mut page, at).or(Err(Unproven))?;
        Ok(page)
    }
}

/// Takes a page number from the front of `bytes`.
fn take_number(bytes: &mut &[u8]) -> Result<u32, Unproven> {
    let (number, rest) = bytes.split_first_chunk().ok_or(Unproven)?;
    *bytes = rest;
    Ok(u32::from_be_bytes(*number))
}
