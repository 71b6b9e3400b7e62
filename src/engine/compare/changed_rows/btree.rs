//! Reads b-tree pages, overflow pages and the free list directly from the pages of a database
//! state, without SQLite. The format is described in SQLite's `fileformat2.html`.
//!
//! `compare::changed_rows` uses this reader to find the rows on changed pages, and `salvage` uses
//! it to read damaged databases. The input may therefore be malformed: a bad offset or a cycle of
//! pages results in an error, not in a panic or an endless loop.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use crate::engine::db::header::{DatabaseHeader, HEADER_BYTES, TextEncoding};
use crate::engine::db::index_scan::{DEPTH_MAX, RESERVED_AT, index_local_max, local_bytes};
use crate::engine::db::snapshot::LOCK_BYTE;
use crate::engine::db::state_pages::StatePages;

/// Header offset of the first trunk page of the free list.
const FREE_LIST_AT: usize = 32;

/// Header offset of the number of the largest root page, which is 0 without `auto_vacuum`.
const LARGEST_ROOT_AT: usize = 52;

/// The page types, as stored in the first byte of a b-tree page's header.
const INDEX_INTERIOR: u8 = 2;
const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;
const TABLE_LEAF: u8 = 13;

pub(crate) enum BtreeError {
    Read(io::Error),
    /// The pages are malformed, or there are too many of them. The caller must fall back to
    /// comparing the states with SQL.
    Unusual,
}

use BtreeError::Unusual;

pub(crate) struct BtreeReader<'s> {
    pub(crate) state: &'s Arc<dyn StatePages>,
    pub(crate) encoding: TextEncoding,
    pages: u32,
    page_bytes: u32,
    /// The page size minus the reserved bytes at the end of each page.
    usable: u32,
    first_trunk: u32,
    has_pointer_maps: bool,
}

pub(crate) struct BtreePage {
    pub(super) number: u32,
    bytes: Vec<u8>,
    /// The offset of the b-tree header, which follows the database header on page 1.
    start: usize,
}

/// A table row or an index entry.
pub(crate) struct BtreeCell<'p> {
    pub(crate) rowid: Option<i64>,
    /// The first part of the record, which is stored on the b-tree page itself.
    pub(crate) local: &'p [u8],
    overflow_bytes: usize,
    first_overflow: u32,
}

pub(super) type PageVisitor<'v> = &'v mut dyn FnMut(&BtreePage) -> Result<(), BtreeError>;

impl<'s> BtreeReader<'s> {
    pub(crate) fn open(state: &'s Arc<dyn StatePages>) -> Result<Self, BtreeError> {
        let page_bytes = state.page_bytes();
        let mut first = vec![0; page_bytes as usize];
        state.read(1, &mut first).map_err(BtreeError::Read)?;
        let header = first.first_chunk().and_then(|head| DatabaseHeader::parse(head).ok());
        Ok(Self {
            state,
            encoding: header
                .filter(|header| header.page_bytes == page_bytes)
                .ok_or(Unusual)?
                .encoding,
            pages: state.pages(),
            page_bytes,
            usable: page_bytes - u32::from(first[RESERVED_AT]),
            first_trunk: number_at(&first, FREE_LIST_AT)?,
            has_pointer_maps: number_at(&first, LARGEST_ROOT_AT)? != 0,
        })
    }

    /// Creates a reader for a state whose page 1 is lost. The reader assumes SQLite's default
    /// settings, and fails if it is asked to read the free list.
    pub(crate) fn without_header(state: &'s Arc<dyn StatePages>) -> Self {
        Self {
            state,
            encoding: TextEncoding::Utf8,
            pages: state.pages(),
            page_bytes: state.page_bytes(),
            usable: state.page_bytes(),
            first_trunk: u32::MAX,
            has_pointer_maps: false,
        }
    }

    /// Whether both states have the same page size, usable size and text encoding, so that equal
    /// bytes mean the same in both.
    pub(super) fn has_layout_of(&self, other: &Self) -> bool {
        let layout = |reader: &Self| (reader.page_bytes, reader.usable, reader.encoding);
        layout(self) == layout(other)
    }

    /// Whether the page exists and is neither the lock-byte page nor a pointer map page.
    pub(super) fn may_hold_rows(&self, page: u32) -> bool {
        let lock_page = LOCK_BYTE / self.page_bytes + 1;
        let is_map = |page: u32| self.has_pointer_maps && page % (self.usable / 5 + 1) == 2;
        let is_moved_map = page == lock_page + 1 && is_map(lock_page);
        (1..=self.pages).contains(&page) && page != lock_page && !is_map(page) && !is_moved_map
    }

    /// Removes the pages of the free list from `pages`.
    pub(super) fn remove_free(&self, pages: &mut BTreeSet<u32>) -> Result<(), BtreeError> {
        self.visit_free(&mut |page| {
            pages.remove(&page);
            !pages.is_empty()
        })
    }

    /// Visits the trunk and leaf pages of the free list. The traversal stops when `visit` returns
    /// false for a trunk page; the result for a leaf page is ignored.
    pub(crate) fn visit_free(&self, visit: &mut dyn FnMut(u32) -> bool) -> Result<(), BtreeError> {
        let mut trunk = self.first_trunk;
        for _ in 0..self.pages {
            if trunk == 0 || !visit(trunk) {
                return Ok(());
            }
            let bytes = self.read(trunk)?;
            for leaf in bytes[8..].as_chunks().0.iter().take(number_at(&bytes, 4)? as usize) {
                visit(u32::from_be_bytes(*leaf));
            }
            trunk = number_at(&bytes, 0)?;
        }
        Err(Unusual)
    }

    pub(crate) fn page(&self, number: u32) -> Result<BtreePage, BtreeError> {
        let start = if number == 1 { HEADER_BYTES } else { 0 };
        let page = BtreePage { number, bytes: self.read(number)?, start };
        let is_known = page.is_leaf() || matches!(page.kind(), INDEX_INTERIOR | TABLE_INTERIOR);
        if is_known { Ok(page) } else { Err(Unusual) }
    }

    /// Returns the number of interior levels in the tree rooted at page `number`. Following one
    /// path is enough, because all leaves have the same depth.
    pub(super) fn height(&self, mut number: u32) -> Result<usize, BtreeError> {
        for height in 0..DEPTH_MAX {
            let page = self.page(number)?;
            if page.is_leaf() {
                return Ok(height);
            }
            number = page.last_child()?;
        }
        Err(Unusual)
    }

    /// Visits the pages in the upper `levels` of a tree.
    pub(super) fn descend(
        &self,
        root: u32,
        levels: usize,
        visit: PageVisitor<'_>,
    ) -> Result<(), BtreeError> {
        let mut stack = Vec::from_iter((levels > 0).then_some((root, 1)));
        for _ in 0..=self.pages {
            let Some((number, level)) = stack.pop() else { return Ok(()) };
            let page = self.page(number)?;
            visit(&page)?;
            if level < levels {
                stack.extend(page.children()?.iter().rev().map(|child| (*child, level + 1)));
            }
        }
        Err(Unusual)
    }

    /// Visits the overflow pages of a cell, each with its part of the record.
    pub(crate) fn overflow(
        &self,
        cell: &BtreeCell<'_>,
        visit: &mut dyn FnMut(u32, &[u8]),
    ) -> Result<(), BtreeError> {
        let (mut number, mut left) = (cell.first_overflow, cell.overflow_bytes);
        if left / self.usable as usize > self.pages as usize {
            return Err(Unusual);
        }
        while left > 0 {
            let bytes = self.read(number)?;
            let count = left.min(bytes.len() - 4);
            visit(number, &bytes[4..4 + count]);
            (number, left) = (number_at(&bytes, 0)?, left - count);
        }
        Ok(())
    }

    /// Returns the usable bytes of a page, which are at least 480.
    fn read(&self, number: u32) -> Result<Vec<u8>, BtreeError> {
        if !self.may_hold_rows(number) {
            return Err(Unusual);
        }
        let mut bytes = vec![0; self.page_bytes as usize];
        self.state.read(number, &mut bytes).map_err(BtreeError::Read)?;
        bytes.truncate(self.usable as usize);
        Ok(bytes)
    }
}

impl BtreePage {
    fn kind(&self) -> u8 {
        self.bytes[self.start]
    }

    fn is_leaf(&self) -> bool {
        matches!(self.kind(), INDEX_LEAF | TABLE_LEAF)
    }

    fn last_child(&self) -> Result<u32, BtreeError> {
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
        let pointers = if self.kind() == TABLE_INTERIOR { &[] } else { self.pointers()? };
        let mut cells = Vec::with_capacity(pointers.len());
        for pointer in pointers {
            cells.push(self.cell(u16::from_be_bytes(*pointer).into()).ok_or(Unusual)?);
        }
        Ok(cells)
    }

    fn cell(&self, at: usize) -> Option<BtreeCell<'_>> {
        let mut rest = self.bytes.get(if self.is_leaf() { at } else { at + 4 }..)?;
        let bytes = u32::try_from(take_varint(&mut rest)?).ok()? as usize;
        let usable = self.bytes.len();
        let (rowid, local_max) = match self.kind() {
            TABLE_LEAF => (Some(take_varint(&mut rest)?), usable - 35),
            _ => (None, index_local_max(usable)),
        };
        let (local, rest) = rest.split_at_checked(local_bytes(bytes, local_max, usable))?;
        let overflow_bytes = bytes - local.len();
        let first_overflow = if overflow_bytes == 0 { 0 } else { number_at(rest, 0).ok()? };
        Some(BtreeCell { rowid, local, overflow_bytes, first_overflow })
    }
}

fn number_at(bytes: &[u8], at: usize) -> Result<u32, BtreeError> {
    match bytes.get(at..) {
        Some(&[a, b, c, d, ..]) => Ok(u32::from_be_bytes([a, b, c, d])),
        _ => Err(Unusual),
    }
}

/// Consumes an SQLite varint from the front of `bytes`. Returns `None` if it is truncated.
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
