//! Shortens a record that continues on overflow pages, and may have gigabytes, while it is read.
//!
//! The result is a valid record with the same number of fields. A field that the check does not
//! need becomes NULL. A very long text or blob becomes its first [`VALUE_BYTES_MAX`] bytes and a
//! checksum of the rest, so that equal values stay equal, and most values keep their order.

use super::layout::{Field, TreeLayout};
use crate::engine::btree_page::take_varint;

/// No value on a b-tree page itself is longer, so a value is shortened in all trees or in none.
pub(super) const VALUE_BYTES_MAX: usize = 64 << 10;

/// The longest header: 32,767 columns and a row id, each with a serial type of five bytes.
const HEADER_BYTES_MAX: usize = 3 + 5 * 32_768;

/// The sizes of the values of the serial types 0 to 9 (SQLite: fileformat2.html, section 2.1).
const FIXED_BYTES: [usize; 10] = [0, 1, 2, 3, 4, 6, 8, 8, 0, 0];

/// The serial type of an empty blob. From here on, each second type is one byte longer.
const FIRST_BLOB: usize = 12;

pub(super) struct ShortRecord<'a> {
    tree: &'a TreeLayout,
    /// The start of the original record, until it has the whole header.
    start: Vec<u8>,
    /// The values that are still to come, last first. `None` before the header is complete.
    pending: Option<Vec<PendingValue>>,
    is_malformed: bool,
    types: Vec<u8>,
    body: Vec<u8>,
}

struct PendingValue {
    to_copy: usize,
    /// The bytes that follow those.
    to_skip: usize,
    /// The checksum of the skipped bytes, if the value is needed.
    checksum: Option<u32>,
}

impl<'a> ShortRecord<'a> {
    pub(super) fn new(tree: &'a TreeLayout) -> Self {
        let (start, types, body) = Default::default();
        Self { tree, start, pending: None, is_malformed: false, types, body }
    }

    /// Consumes the next bytes of the original record.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        if !self.is_malformed {
            let pushed = if self.pending.is_some() { self.take(bytes) } else { self.begin(bytes) };
            self.is_malformed = pushed.is_none();
        }
    }

    /// Returns `None` if the original record is malformed.
    pub(super) fn finish(self) -> Option<Vec<u8>> {
        if self.is_malformed || !self.pending?.is_empty() {
            return None;
        }
        // The size of the header includes its own varint.
        let size = |digits| varint(self.types.len() + digits);
        let size = (1..).zip((1..).map(size)).find(|(digits, size)| size.len() == *digits)?.1;
        Some([size, self.types, self.body].concat())
    }

    fn begin(&mut self, bytes: &[u8]) -> Option<()> {
        self.start.extend_from_slice(bytes);
        let mut rest = &self.start[..];
        let size = usize::try_from(take_varint(&mut rest)?).ok()?;
        let first_type = self.start.len() - rest.len();
        if size > self.start.len() {
            return (size <= HEADER_BYTES_MAX).then_some(());
        }
        let start = std::mem::take(&mut self.start);
        let (mut types, mut pending) = (start.get(first_type..size)?, Vec::new());
        while !types.is_empty() {
            let at = pending.len();
            let is_needed = at < self.tree.order.len()
                || self.tree.fields.get(at).is_some_and(|field| *field != Field::Ignored);
            pending
                .push(self.add_type(usize::try_from(take_varint(&mut types)?).ok()?, is_needed)?);
        }
        pending.reverse();
        self.pending = Some(pending);
        self.take(&start[size..])
    }

    fn add_type(&mut self, serial_type: usize, is_needed: bool) -> Option<PendingValue> {
        let fixed = FIXED_BYTES.get(serial_type).copied();
        let bytes = fixed.or_else(|| Some(serial_type.checked_sub(FIRST_BLOB)? / 2))?;
        let (new_type, to_copy, checksum) = match bytes {
            _ if !is_needed => (0, 0, None),
            ..=VALUE_BYTES_MAX => (serial_type, bytes, None),
            _ => {
                let blob = FIRST_BLOB + 2 * (VALUE_BYTES_MAX + size_of::<u32>());
                (blob + serial_type % 2, VALUE_BYTES_MAX, Some(0))
            }
        };
        self.types.extend(varint(new_type));
        Some(PendingValue { to_copy, to_skip: bytes - to_copy, checksum })
    }

    fn take(&mut self, mut bytes: &[u8]) -> Option<()> {
        let pending = self.pending.as_mut()?;
        while let Some(PendingValue { to_copy, to_skip, checksum }) = pending.last_mut() {
            let copied = bytes.split_off(..bytes.len().min(*to_copy))?;
            let skipped = bytes.split_off(..bytes.len().min(*to_skip))?;
            self.body.extend_from_slice(copied);
            *checksum = checksum.map(|sum| crc32c::crc32c_append(sum, skipped));
            (*to_copy, *to_skip) = (*to_copy - copied.len(), *to_skip - skipped.len());
            if *to_copy + *to_skip > 0 {
                break;
            }
            self.body.extend(checksum.iter().flat_map(|sum| sum.to_be_bytes()));
            pending.pop();
        }
        bytes.is_empty().then_some(())
    }
}

/// Encodes a number below 2^56 as a varint.
fn varint(number: usize) -> Vec<u8> {
    let digit = |at: u32| (number >> (7 * at)).to_le_bytes()[0] & 0x7f | u8::from(at > 0) << 7;
    (0..=number.checked_ilog2().unwrap_or(0) / 7).rev().map(digit).collect()
}
