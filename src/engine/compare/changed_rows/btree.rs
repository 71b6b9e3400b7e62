//! Reads b-tree pages, overflow pages and the free list directly from the pages of a database
//! state, without SQLite. `engine::btree_page` parses each b-tree page.
//!
//! `compare::changed_rows` uses this reader to find the rows on changed pages, and `salvage` uses
//! it to read damaged databases. The input may therefore be malformed: a bad offset or a cycle of
//! pages results in an error, not in a panic or an endless loop.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::engine::btree_page::BtreeError::{self, Unusual};
use crate::engine::btree_page::{BtreeCell, BtreePage, DEPTH_MAX, RESERVED_AT, number_at};
use crate::engine::export::snapshot::LOCK_BYTE;
use crate::engine::files::header::{DatabaseHeader, TextEncoding};
use crate::engine::state_pages::StatePages;

/// Header offset of the first trunk page of the free list.
const FREE_LIST_AT: usize = 32;

/// Header offset of the number of the largest root page, which is 0 without `auto_vacuum`.
const LARGEST_ROOT_AT: usize = 52;

pub(crate) struct BtreeReader<'s> {
    pub(crate) state: &'s Arc<dyn StatePages>,
    pub(crate) encoding: TextEncoding,
    pages: u32,
    page_bytes: u32,
    /// The page size minus the reserved bytes at the end of each page.
    usable: u32,
    /// The first trunk page of the free list, or 0 if the list is empty.
    first_trunk: u32,
    has_pointer_maps: bool,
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
        // A pointer map page has a 5-byte entry for each page that follows it. The first one is
        // page 2.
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
        BtreePage::new(number, self.read(number)?)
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

    /// Whether this state has the same bytes under the number of `page`. Here and in
    /// [`Self::shares_overflow`], a page that cannot be read counts as different.
    pub(super) fn has_page(&self, page: &BtreePage) -> bool {
        self.read(page.number).is_ok_and(|bytes| bytes == page.bytes())
    }

    /// Whether `other` continues the record of a cell on the same pages, with the same bytes.
    pub(super) fn shares_overflow(
        &self,
        other: &BtreeReader<'_>,
        cell: &BtreeCell<'_>,
    ) -> Result<bool, BtreeError> {
        // The next page of the chain in `other`, as long as the chains are equal.
        let mut next = Some(cell.first_overflow);
        self.overflow(cell, &mut |number, part| {
            let page = next.filter(|next| *next == number).and_then(|_| other.read(number).ok());
            let equal = page.filter(|page| page[4..].starts_with(part));
            next = equal.and_then(|page| number_at(&page, 0).ok());
        })?;
        Ok(next.is_some())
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
