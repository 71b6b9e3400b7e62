//! Parses one page of a SQLite b-tree (SQLite: fileformat2.html, section 1.6).
//!
//! Four features read b-trees without SQLite: the checks of a file in `check`, the
//! search for changed rows in `compare`, `salvage`, and `write::wiping`. Each walks the trees in a
//! different way, and all use this parser. The page may be damaged, so a bad offset results in an
//! error, and never in a panic.

use std::io;
use std::ops::Range;

use self::BtreeError::Unusual;
use super::files::header::HEADER_BYTES;

/// Header offset of the number of reserved bytes per page.
pub(crate) const RESERVED_AT: usize = 20;

/// Maximum b-tree depth. SQLite's cursors fail at 20 levels, and real trees have far fewer.
pub(crate) const DEPTH_MAX: usize = 18;

/// The page types, as stored in the first byte of a b-tree page's header.
const INDEX_INTERIOR: u8 = 2;
const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;
const TABLE_LEAF: u8 = 13;

pub(crate) enum BtreeError {
    Read(io::Error),
    /// The pages are malformed, or there are too many of them. The caller must leave the work
    /// to SQLite.
    Unusual,
}

pub(crate) struct BtreePage {
    pub(crate) number: u32,
    bytes: Vec<u8>,
    /// The offset of the b-tree header, which follows the database header on page 1.
    start: usize,
}

/// A table row or an index entry.
pub(crate) struct BtreeCell<'p> {
    pub(crate) rowid: Option<i64>,
    /// The first part of the record, which is stored on the b-tree page itself.
    pub(crate) local: &'p [u8],
    /// The varint that holds the size of the record.
    pub(crate) size_field: &'p [u8],
    /// The size of the rest of the record, and the page on which that rest begins.
    pub(crate) overflow_bytes: usize,
    pub(crate) first_overflow: u32,
}

impl BtreePage {
    /// `bytes` is the usable part of the page, without the reserved bytes. It has at least 480 bytes.
    pub(crate) fn new(number: u32, bytes: Vec<u8>) -> Result<Self, BtreeError> {
        let page = Self { number, bytes, start: if number == 1 { HEADER_BYTES } else { 0 } };
        let is_known = page.is_leaf() || matches!(page.kind(), INDEX_INTERIOR | TABLE_INTERIOR);
        if is_known { Ok(page) } else { Err(Unusual) }
    }

    /// The usable bytes of the page.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn is_index(&self) -> bool {
        matches!(self.kind(), INDEX_INTERIOR | INDEX_LEAF)
    }

    fn kind(&self) -> u8 {
        self.bytes[self.start]
    }

    pub(crate) fn is_leaf(&self) -> bool {
        matches!(self.kind(), INDEX_LEAF | TABLE_LEAF)
    }

    pub(crate) fn last_child(&self) -> Result<u32, BtreeError> {
        number_at(&self.bytes, self.start + 8)
    }

    /// Returns the cell pointer array: the big-endian offset of each cell.
    fn pointers(&self) -> Result<&[[u8; 2]], BtreeError> {
        let head = &self.bytes[self.start..];
        let count = usize::from(u16::from_be_bytes([head[3], head[4]]));
        head[if self.is_leaf() { 8 } else { 12 }..].as_chunks().0.get(..count).ok_or(Unusual)
    }

    pub(crate) fn children(&self) -> Result<Vec<u32>, BtreeError> {
        if self.is_leaf() {
            return Ok(Vec::new());
        }
        let pointers = self.pointers()?;
        let mut children = Vec::with_capacity(pointers.len() + 1);
        for pointer in pointers {
            children.push(number_at(&self.bytes, u16::from_be_bytes(*pointer).into())?);
        }
        children.push(self.last_child()?);
        Ok(children)
    }

    /// For an interior page of a table, returns the highest row id that each child except the last
    /// can hold. For other pages the result is empty.
    pub(crate) fn dividers(&self) -> Result<Vec<i64>, BtreeError> {
        let pointers = if self.kind() == TABLE_INTERIOR { self.pointers()? } else { &[] };
        let key = |at: usize| take_varint(&mut self.bytes.get(at + 4..)?);
        pointers.iter().map(|at| key(u16::from_be_bytes(*at).into()).ok_or(Unusual)).collect()
    }

    /// Returns the cells that contain a record: those of leaf pages and of interior index pages.
    pub(crate) fn cells(&self) -> Result<Vec<BtreeCell<'_>>, BtreeError> {
        self.cell_offsets()?.map(|at| self.cell(at).ok_or(Unusual)).collect()
    }

    /// Returns the offsets of the cells that contain a record.
    pub(crate) fn cell_offsets(&self) -> Result<impl Iterator<Item = usize>, BtreeError> {
        let pointers = if self.kind() == TABLE_INTERIOR { &[] } else { self.pointers()? };
        Ok(pointers.iter().map(|at| u16::from_be_bytes(*at).into()))
    }

    /// Whether the page has no cells of any kind.
    pub(crate) fn is_empty(&self) -> Result<bool, BtreeError> {
        Ok(self.pointers()?.is_empty())
    }

    /// Returns the page with zeros in place of all bytes that SQLite does not use.
    pub(crate) fn wiped(&self) -> Result<Vec<u8>, BtreeError> {
        let mut wiped = vec![0; self.bytes.len()];
        let mut keep = |start: usize, end: usize| {
            let used = self.bytes.get(start..end).ok_or(Unusual)?;
            wiped[start..end].copy_from_slice(used);
            Ok(used)
        };
        let pointers = self.pointers()?;
        keep(0, self.start + if self.is_leaf() { 8 } else { 12 } + 2 * pointers.len())?;
        for pointer in pointers {
            let at = u16::from_be_bytes(*pointer).into();
            keep(at, self.cell_end(at).ok_or(Unusual)?)?;
        }
        // Each free block begins with the offset of the next one and its own size.
        let offset = |bytes: &[u8]| usize::from(u16::from_be_bytes([bytes[0], bytes[1]]));
        let mut block = offset(&self.bytes[self.start + 1..]);
        while block != 0 {
            let next = offset(keep(block, block + 4)?);
            if next != 0 && next <= block {
                return Err(Unusual);
            }
            block = next;
        }
        Ok(wiped)
    }

    /// Checks that the cells and free blocks do not overlap, and that they fill the content area
    /// apart from the fragments that the header counts.
    pub(crate) fn check_space(&self) -> Result<(), BtreeError> {
        let short = |at: usize| match self.bytes.get(at..) {
            Some(&[high, low, ..]) => Ok(usize::from(u16::from_be_bytes([high, low]))),
            _ => Err(Unusual),
        };
        let pointers = self.pointers()?;
        // The offset 0 stands for 65,536.
        let content = (short(self.start + 5)? + 0xffff) % 0x1_0000 + 1;
        let mut area = ContentArea::new(content..self.bytes.len());
        for pointer in pointers {
            let at = u16::from_be_bytes(*pointer).into();
            // A cell is at least as large as the header of a free block.
            area.claim(at..self.cell_end(at).ok_or(Unusual)?.max(at + 4))?;
        }
        let mut block = short(self.start + 1)?;
        while block != 0 {
            let (next, end) = (short(block)?, block + short(block + 2)?);
            // SQLite merges blocks that have only a fragment between them.
            if end < block + 4 || next != 0 && next < end + 4 {
                return Err(Unusual);
            }
            area.claim(block..end)?;
            block = next;
        }
        let pointers_end = self.start + if self.is_leaf() { 8 } else { 12 } + 2 * pointers.len();
        let fragments = usize::from(self.bytes[self.start + 7]);
        let is_filled = content + area.claimed_bytes + fragments == self.bytes.len();
        if pointers_end <= content && is_filled { Ok(()) } else { Err(Unusual) }
    }

    #[inline(always)]
    fn cell_end(&self, at: usize) -> Option<usize> {
        if self.kind() == TABLE_INTERIOR {
            let mut rest = self.bytes.get(at + 4..)?;
            return take_varint(&mut rest).map(|_| self.bytes.len() - rest.len());
        }
        let cell = self.cell(at)?;
        let local_end = cell.local.as_ptr_range().end.addr() - self.bytes.as_ptr().addr();
        Some(local_end + if cell.overflow_bytes > 0 { 4 } else { 0 })
    }

    /// Parses the cell at an offset. The scans of indexes take twice as long unless this is inlined.
    #[inline(always)]
    pub(crate) fn cell(&self, at: usize) -> Option<BtreeCell<'_>> {
        let cell = self.bytes.get(if self.is_leaf() { at } else { at + 4 }..)?;
        let mut rest = cell;
        let bytes = u32::try_from(take_varint(&mut rest)?).ok()? as usize;
        let size_field = &cell[..cell.len() - rest.len()];
        let usable = self.bytes.len();
        let (rowid, local_max) = match self.kind() {
            // The limit for a table leaf, like the formulas below, is fixed by SQLite's file
            // format.
            TABLE_LEAF => (Some(take_varint(&mut rest)?), usable - 35),
            _ => (None, index_local_max(usable)),
        };
        let (local, rest) = rest.split_at_checked(local_bytes(bytes, local_max, usable))?;
        let overflow_bytes = bytes - local.len();
        let first_overflow = if overflow_bytes == 0 { 0 } else { number_at(rest, 0).ok()? };
        Some(BtreeCell { rowid, local, size_field, overflow_bytes, first_overflow })
    }
}

/// The part of a page that holds its cells and free blocks.
struct ContentArea {
    bounds: Range<usize>,
    /// A bit for each byte of the page. That is much faster than sorting the cells of an index.
    claimed: Vec<u64>,
    claimed_bytes: usize,
}

impl ContentArea {
    fn new(bounds: Range<usize>) -> Self {
        Self { claimed: vec![0; bounds.end.div_ceil(64)], bounds, claimed_bytes: 0 }
    }

    /// Fails if one of these bytes is outside the area, or has been claimed before.
    #[inline(always)]
    fn claim(&mut self, Range { mut start, end }: Range<usize>) -> Result<(), BtreeError> {
        if start < self.bounds.start || end > self.bounds.end {
            return Err(Unusual);
        }
        while start < end {
            let count = (end - start).min(64 - start % 64);
            let (word, bits) = (&mut self.claimed[start / 64], u64::MAX >> (64 - count));
            if *word & (bits << (start % 64)) != 0 {
                return Err(Unusual);
            }
            *word |= bits << (start % 64);
            self.claimed_bytes += count;
            start += count;
        }
        Ok(())
    }
}

/// Reads a big-endian 32-bit number, such as a page number.
pub(crate) fn number_at(bytes: &[u8], at: usize) -> Result<u32, BtreeError> {
    match bytes.get(at..) {
        Some(&[a, b, c, d, ..]) => Ok(u32::from_be_bytes([a, b, c, d])),
        _ => Err(Unusual),
    }
}

/// Consumes an SQLite varint from the front of `bytes`. Returns `None` if it is truncated.
#[inline(always)]
pub(crate) fn take_varint(bytes: &mut &[u8]) -> Option<i64> {
    let mut number = 0;
    for _ in 0..8 {
        let byte = *bytes.split_off_first()?;
        number = (number << 7) | i64::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    Some((number << 8) | i64::from(*bytes.split_off_first()?))
}

/// The size of the longest record that fits on an index page without overflow pages.
fn index_local_max(usable: usize) -> usize {
    (usable - 12) * 64 / 255 - 23
}

/// Returns how many of a record's `bytes` are stored in its cell. The rest is in overflow pages.
#[inline(always)]
fn local_bytes(bytes: usize, local_max: usize, usable: usize) -> usize {
    if bytes <= local_max {
        return bytes;
    }
    let local_min = (usable - 12) * 32 / 255 - 23;
    let local = local_min + (bytes - local_min) % (usable - 4);
    if local <= local_max { local } else { local_min }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_fails_exactly_if_it_overlaps_another_or_leaves_the_area() {
        let edges = [0, 9, 10, 11, 63, 64, 65, 127, 128, 129, 199, 200, 201];
        let ranges = edges.iter().flat_map(|start| edges.map(|end| *start..end));
        let ranges = Vec::from_iter(ranges.filter(|range| !range.is_empty()));
        let is_inside = |range: &&Range<usize>| range.start >= 10 && range.end <= 200;
        for first in ranges.iter().filter(is_inside) {
            for second in &ranges {
                let mut area = ContentArea::new(10..200);
                assert!(area.claim(first.clone()).is_ok(), "{first:?}");
                assert_eq!(area.claimed_bytes, first.len());
                let is_free = second.end <= first.start || second.start >= first.end;
                let is_claimed = area.claim(second.clone()).is_ok();
                assert_eq!(is_claimed, is_free && is_inside(&second), "{first:?} {second:?}");
            }
        }
    }
}
