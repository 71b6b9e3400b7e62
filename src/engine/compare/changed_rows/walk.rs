//! Walks one b-tree in two database states, and skips the subtrees that the states share.
//!
//! The walk proceeds level by level from the root, so that it knows whether both states reference a
//! page before it reads that page. A page that both reference is skipped with its subtree, unless
//! it has changed or is believed to lead to a changed page. The rows on all other pages go to a
//! `RowCollector`, which keeps those that differ.
//!
//! A subtree that only one state references is always read completely, because SQLite frees pages
//! without writing them, so they need not be among the changed pages.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, Hasher as _, RandomState};

use super::btree::BtreeReader;
use super::parents::PageParents;
use super::rows::{Presence, RowCollector};
use crate::engine::btree_page::{BtreeError, BtreePage};

/// How much of a record is searched for its key. Few keys are longer.
const KEY_BYTES_MAX: usize = 16 << 10;

const SIDES: [Presence; 2] = [Presence::First, Presence::Second];

/// The pages at one height above the leaves, each with the states that reference it.
type TreeLevel = BTreeMap<u32, Presence>;

pub(super) struct PairWalk<'w> {
    pub(super) readers: [&'w BtreeReader<'w>; 2],
    /// The changed pages and their presumed ancestors. These pages are never skipped.
    pub(super) suspects: BTreeSet<u32>,
    /// The changed pages that no walk has read yet.
    pub(super) unvisited: &'w mut BTreeSet<u32>,
    pub(super) parents: &'w mut PageParents,
    pub(super) hashes: &'w RandomState,
    /// Whether the suspects are exact. The walk then need not account for the changed pages, and
    /// ends when it stops collecting rows.
    pub(super) is_exact: bool,
}

impl PairWalk<'_> {
    /// Walks the tree at `root`, which exists in the states given by `presence`, and passes each
    /// cell that it reads to `rows`. Sets `rows` to `None` if a key cannot be read or stored.
    pub(super) fn run(
        &mut self,
        root: u32,
        presence: Presence,
        rows: &mut Option<RowCollector>,
    ) -> Result<(), BtreeError> {
        if self.skips(root, presence) {
            return Ok(());
        }
        let mut levels = Vec::new();
        for (reader, side) in self.readers.into_iter().zip(SIDES) {
            if presence.includes(side) {
                let height = reader.height(root)?;
                levels.resize(levels.len().max(height + 1), TreeLevel::new());
                add(&mut levels[height], &[root], side);
            }
        }
        while let Some(level) = levels.pop() {
            for (number, presence) in level {
                if self.is_exact && rows.is_none() {
                    return Ok(());
                }
                if self.skips(number, presence) {
                    continue;
                }
                let children = self.visit(number, presence, rows)?;
                if children.iter().any(|pages| !pages.is_empty()) {
                    self.add_children(levels.last_mut().ok_or(BtreeError::Unusual)?, &children);
                }
            }
        }
        Ok(())
    }

    fn skips(&self, page: u32, presence: Presence) -> bool {
        presence == Presence::Both && !self.suspects.contains(&page)
    }

    /// Adds a page's children in both states to `level`. Of the leading children that the states
    /// share, only the suspects are added.
    fn add_children(&self, level: &mut TreeLevel, [first, second]: &[Vec<u32>; 2]) {
        let shared = first.iter().zip(second).take_while(|(a, b)| a == b).count();
        for page in first[..shared].iter().filter(|page| self.suspects.contains(page)) {
            level.insert(*page, Presence::Both);
        }
        add(level, &first[shared..], Presence::First);
        add(level, &second[shared..], Presence::Second);
    }

    /// Reads a page in each state that references it, and returns its children in each state.
    fn visit(
        &mut self,
        number: u32,
        presence: Presence,
        rows: &mut Option<RowCollector>,
    ) -> Result<[Vec<u32>; 2], BtreeError> {
        self.unvisited.remove(&number);
        let mut children = [Vec::new(), Vec::new()];
        for (at, side) in SIDES.into_iter().enumerate() {
            if presence.includes(side) {
                let page = self.readers[at].page(number)?;
                children[at] = page.children()?;
                self.parents.set(&children[at], number);
                self.read_cells(self.readers[at], &page, side, rows)?;
            }
        }
        Ok(children)
    }

    /// Passes the key and hash of each record on `page` to `rows`, and marks the overflow pages as
    /// visited.
    fn read_cells(
        &mut self,
        reader: &BtreeReader<'_>,
        page: &BtreePage,
        side: Presence,
        rows: &mut Option<RowCollector>,
    ) -> Result<(), BtreeError> {
        let mut record = Vec::new();
        for cell in page.cells()? {
            let mut hasher = rows.is_some().then(|| self.hashes.build_hasher());
            record.clear();
            let mut take = |part: &[u8]| {
                let Some(hasher) = &mut hasher else { return };
                hasher.write(part);
                if cell.rowid.is_none() && record.len() < KEY_BYTES_MAX {
                    record.extend_from_slice(part);
                }
            };
            take(cell.local);
            reader.overflow(&cell, &mut |number, part| {
                self.unvisited.remove(&number);
                self.parents.set(&[number], page.number);
                take(part);
            })?;
            if let (Some(collector), Some(hasher)) = (rows.as_mut(), hasher) {
                let key = collector.key_of(cell.rowid, &record, reader.encoding);
                if !key.is_some_and(|key| collector.record(key, hasher.finish(), side)) {
                    *rows = None;
                }
            }
        }
        Ok(())
    }
}

fn add(level: &mut TreeLevel, pages: &[u32], side: Presence) {
    for page in pages {
        let known = level.entry(*page).or_insert(side);
        if *known != side {
            *known = Presence::Both;
        }
    }
}
