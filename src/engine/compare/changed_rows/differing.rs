//! Finds the pages of one b-tree that differ between two states, if nothing has recorded them.
//!
//! A backup and the later database usually share most pages, and comparing the bytes of a page is
//! far cheaper than looking up each of its rows. The search reads the whole tree of the first state,
//! so its result is exact: below any other page of that tree, both states have the same bytes.

use std::collections::BTreeSet;

use super::btree::BtreeReader;
use crate::common::memory;
use crate::engine::btree_page::{BtreeError, DEPTH_MAX};

/// The limit on the differing pages of a tree. They would have more rows than a filter can hold.
const PAGES_MAX: usize = 64 << 10;

struct PageSearch<'s> {
    readers: [&'s BtreeReader<'s>; 2],
    differing: BTreeSet<u32>,
    differing_max: usize,
    /// The number of b-tree pages that have been read.
    visited: usize,
}

/// Returns the pages of the tree at `root` that differ or lead to a difference. Fails with
/// `Unusual` if most pages differ, as after a `VACUUM`, because a table scan is then faster.
pub(super) fn differing_pages(
    readers: [&BtreeReader<'_>; 2],
    root: u32,
) -> Result<BTreeSet<u32>, BtreeError> {
    let differing_max = memory::scaled(PAGES_MAX);
    let mut search = PageSearch { readers, differing: BTreeSet::new(), differing_max, visited: 0 };
    search.differs(root, DEPTH_MAX)?;
    let is_mostly_equal = search.differing.len() <= search.visited / 2;
    if is_mostly_equal { Ok(search.differing) } else { Err(BtreeError::Unusual) }
}

impl PageSearch<'_> {
    fn differs(&mut self, number: u32, levels_left: usize) -> Result<bool, BtreeError> {
        let [first, second] = self.readers;
        self.visited += 1;
        let has_cycle = levels_left == 0 || self.visited > first.state.pages() as usize;
        if has_cycle || self.differing.len() > self.differing_max {
            return Err(BtreeError::Unusual);
        }
        let page = first.page(number)?;
        let mut differs = !second.has_page(&page);
        for child in page.children()? {
            differs |= self.differs(child, levels_left - 1)?;
        }
        for cell in page.cells()? {
            differs = differs || !first.shares_overflow(second, &cell)?;
        }
        self.differing.extend(differs.then_some(number));
        Ok(differs)
    }
}
