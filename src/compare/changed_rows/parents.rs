//! Hints at the b-tree page that leads to each page. They may be missing or outdated.

use std::collections::BTreeSet;

use super::btree::{BtreeError, BtreePage, BtreeReader};
use crate::memory;

/// Memory for the hints. It is enough for 64 GiB in pages of the usual size.
const HINTS_BYTES_MAX: usize = 64 << 20;

/// SQLite puts the overflow pages of a new row close to its leaf. So many pages on each side cover
/// a leaf with rows of about 100 kB.
const NEARBY_PAGES: u32 = 256;

/// Which pages are read for hints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ParentSearch {
    None,
    /// The b-tree pages around those that were not met. An UPDATE that keeps the size of a row may
    /// change an overflow page alone.
    Nearby,
    Interior,
    /// All pages, so the hints are exact.
    Whole,
}

/// By page number; 0 if unknown.
#[derive(Default)]
pub(super) struct PageParents(Vec<u32>);

impl PageParents {
    /// Makes room for so many pages. Returns the searches to try, of which the last is whole.
    pub(super) fn prepare(&mut self, pages: u32) -> Result<&'static [ParentSearch], BtreeError> {
        use ParentSearch::{Interior, Nearby, None, Whole};
        let (pages, is_new) = (pages as usize, self.0.is_empty());
        if pages >= memory::scaled(HINTS_BYTES_MAX) / size_of::<u32>() {
            return Err(BtreeError::Unusual);
        }
        self.0.resize(self.0.len().max(pages + 1), 0);
        Ok(if is_new { &[Interior, Nearby, Whole] } else { &[None, Nearby, Interior, Whole] })
    }

    pub(super) fn set(&mut self, children: &[u32], parent: u32) {
        for child in children {
            if let Some(hint) = self.0.get_mut(*child as usize) {
                *hint = parent;
            }
        }
    }

    fn of(&self, page: u32) -> u32 {
        self.0.get(page as usize).copied().unwrap_or(0)
    }

    pub(super) fn with_ancestors(&self, pages: &BTreeSet<u32>) -> BTreeSet<u32> {
        let mut all = BTreeSet::new();
        for mut page in pages.iter().copied() {
            while page != 0 && all.insert(page) {
                page = self.of(page);
            }
        }
        all
    }

    pub(super) fn search(
        &mut self,
        search: ParentSearch,
        reader: &BtreeReader<'_>,
        roots: &[u32],
        unmet: &BTreeSet<u32>,
    ) -> Result<(), BtreeError> {
        match search {
            ParentSearch::None => Ok(()),
            ParentSearch::Nearby => self.search_nearby(reader, unmet),
            ParentSearch::Interior => roots.iter().try_for_each(|root| {
                reader.descend(*root, reader.height(*root)?, &mut |page| {
                    page.children().map(|children| self.set(&children, page.number))
                })
            }),
            ParentSearch::Whole => roots.iter().try_for_each(|root| {
                reader.descend(*root, reader.height(*root)? + 1, &mut |page| {
                    self.set(&page.children()?, page.number);
                    self.note_overflow(reader, page)
                })
            }),
        }
    }

    fn search_nearby(
        &mut self,
        reader: &BtreeReader<'_>,
        unmet: &BTreeSet<u32>,
    ) -> Result<(), BtreeError> {
        let mut next = 0;
        for page in unmet {
            let first = page.saturating_sub(NEARBY_PAGES).max(next);
            next = page.saturating_add(NEARBY_PAGES);
            for number in first..next {
                if self.of(number) == 0 {
                    continue;
                }
                match reader.page(number).and_then(|page| self.note_overflow(reader, &page)) {
                    // It may be no page of a b-tree.
                    Ok(()) | Err(BtreeError::Unusual) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    fn note_overflow(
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
