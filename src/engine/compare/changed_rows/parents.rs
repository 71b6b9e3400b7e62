//! Remembers the parent of each page, as a hint for finding the path to a changed page.
//!
//! SQLite pages do not point to their parents, but the b-tree walk in `changed_rows` must know
//! which subtrees contain a changed page. Hints are collected from the pages that are read, and are
//! reused for later states, so they may be missing or outdated. When a walk misses a changed page,
//! the caller runs a more expensive `ParentSearch` and walks again. The parent of an overflow page
//! is the b-tree page that holds its cell.

use std::collections::BTreeSet;

use super::btree::BtreeReader;
use crate::common::memory;
use crate::engine::btree_page::{BtreeError, BtreePage};

/// The memory limit for the hints, enough for a 64 GiB database with the default page size.
const HINTS_BYTES_MAX: usize = 64 << 20;

/// How far a nearby search looks in each direction. SQLite allocates the overflow pages of a new
/// row close to its leaf, and this distance covers a leaf with rows of about 100 kB.
const NEARBY_PAGES: u32 = 256;

/// Which pages to read in order to improve the hints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ParentSearch {
    None,
    /// The b-tree pages near the changed pages that the walk missed. This finds the leaf after an
    /// UPDATE that kept the size of a row and changed only an overflow page.
    Nearby,
    /// The interior pages of all b-trees.
    Interior,
    /// All b-tree and overflow pages, which makes the hints exact.
    Full,
}

/// The parent of each page, indexed by page number; 0 if unknown.
#[derive(Default)]
pub(super) struct PageParents(Vec<u32>);

impl PageParents {
    /// Grows the hints to cover `pages` pages, or fails if they would exceed the memory limit.
    /// Returns the searches to try in order, the last of which is always the full search.
    pub(super) fn prepare(&mut self, pages: u32) -> Result<&'static [ParentSearch], BtreeError> {
        use ParentSearch::{Full, Interior, Nearby, None};
        let (pages, is_new) = (pages as usize, self.0.is_empty());
        if pages >= memory::scaled(HINTS_BYTES_MAX) / size_of::<u32>() {
            return Err(BtreeError::Unusual);
        }
        self.0.resize(self.0.len().max(pages + 1), 0);
        Ok(if is_new { &[Interior, Nearby, Full] } else { &[None, Nearby, Interior, Full] })
    }

    /// Records `parent` as the parent of each page in `children`.
    pub(super) fn set(&mut self, children: &[u32], parent: u32) {
        for child in children {
            if let Some(hint) = self.0.get_mut(*child as usize) {
                *hint = parent;
            }
        }
    }

    fn parent_of(&self, page: u32) -> u32 {
        self.0.get(page as usize).copied().unwrap_or(0)
    }

    pub(super) fn with_ancestors(&self, pages: &BTreeSet<u32>) -> BTreeSet<u32> {
        let mut all = BTreeSet::new();
        for mut page in pages.iter().copied() {
            while page != 0 && all.insert(page) {
                page = self.parent_of(page);
            }
        }
        all
    }

    /// Improves the hints by reading the pages that `search` specifies. `unvisited` holds the
    /// changed pages that the last walk missed.
    pub(super) fn search(
        &mut self,
        search: ParentSearch,
        reader: &BtreeReader<'_>,
        roots: &[u32],
        unvisited: &BTreeSet<u32>,
    ) -> Result<(), BtreeError> {
        match search {
            ParentSearch::None => Ok(()),
            ParentSearch::Nearby => self.search_nearby(reader, unvisited),
            ParentSearch::Interior => roots.iter().try_for_each(|root| {
                reader.descend(*root, reader.height(*root)?, &mut |page| {
                    page.children().map(|children| self.set(&children, page.number))
                })
            }),
            ParentSearch::Full => roots.iter().try_for_each(|root| {
                reader.descend(*root, reader.height(*root)? + 1, &mut |page| {
                    self.set(&page.children()?, page.number);
                    self.record_overflow(reader, page)
                })
            }),
        }
    }

    fn search_nearby(
        &mut self,
        reader: &BtreeReader<'_>,
        unvisited: &BTreeSet<u32>,
    ) -> Result<(), BtreeError> {
        let mut next = 0;
        for page in unvisited {
            let first = page.saturating_sub(NEARBY_PAGES).max(next);
            next = page.saturating_add(NEARBY_PAGES);
            for number in first..next {
                if self.parent_of(number) == 0 {
                    continue;
                }
                match reader.page(number).and_then(|page| self.record_overflow(reader, &page)) {
                    // The page may not be a b-tree page at all, so a parse error is ignored.
                    Ok(()) | Err(BtreeError::Unusual) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    fn record_overflow(
        &mut self,
        reader: &BtreeReader<'_>,
        page: &BtreePage,
    ) -> Result<(), BtreeError> {
        for cell in page.cells()? {
            reader.overflow(&cell, &mut |number, _| self.set(&[number], page.number))?;
        }
        Ok(())
    }
}
