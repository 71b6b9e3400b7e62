//! Finds the rows that differ between two states of a database, given the pages that differ.
//!
//! This lets `diff` and `revert` query a few rows by key instead of scanning whole tables. Each
//! b-tree is walked in both states in parallel, and a subtree that both states reference is skipped
//! unless it is believed to contain a changed page. SQLite pages do not point to their parents, so
//! that belief rests on *hints*: a remembered parent for each page, which may be missing or
//! outdated.
//!
//! Wrong hints cannot produce a wrong result. If a skipped subtree does contain changed pages, the
//! topmost of them belongs to that subtree in both states, so no walk visits it and neither free
//! list contains it. As long as a changed page is unaccounted for in this way, more pages are read
//! to improve the hints and the walks are repeated.
//!
//! If the changed pages are unknown, as for a backup file and the live database, each wanted table
//! is first compared page by page, which needs no hints.
//!
//! | file | purpose |
//! |---|---|
//! | `btree` | reads the cells, the overflow pages and the free list of a state |
//! | `differing` | compares the pages of one b-tree |
//! | `parents` | stores and improves the hints |
//! | `trees` | lists the b-trees in a schema |
//! | `walk` | walks one b-tree in both states |
//! | `rows` | collects the keys that differ, and builds the SQL that selects them |

pub(crate) mod btree;
mod differing;
mod parents;
mod rows;
#[cfg(test)]
mod tests;
mod trees;
mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::RandomState;
use std::io;
use std::sync::Arc;

use self::btree::BtreeReader;
use self::differing::differing_pages;
use self::parents::{PageParents, ParentSearch};
use self::rows::RowCollector;
use self::trees::{SchemaTrees, TableTree};
use self::walk::PairWalk;
use crate::common::memory;
use crate::engine::btree_page::BtreeError;
use crate::engine::state_pages::StatePages;

pub(crate) use self::rows::{ChangedRow, Presence, RowFilter, RowKey, TableRows};

/// The memory limit for the keys of one comparison, enough for about 50,000 row ids. If more rows
/// have changed, a table scan costs little compared with processing those rows.
const KEYS_BYTES_MAX: usize = 4 << 20;

/// The lower bound of that limit under a small memory budget, because a small machine also scans
/// tables slowly.
const KEYS_BYTES_MIN: usize = 1 << 20;

/// Finds the changed rows between pairs of states. It keeps its hints and the parsed schema between
/// calls, so it is fastest if each call's first state is the previous call's second state.
#[derive(Default)]
pub(crate) struct RowFinder {
    parents: PageParents,
    /// The b-trees of the second state in the previous call.
    trees: Arc<SchemaTrees>,
    /// Hashes records with a random key, so two different records collide with a probability of one
    /// in 2^64.
    hashes: RandomState,
}

/// How the tables of two states differ.
pub(crate) struct ChangedRows {
    /// Keyed by the table name in lower case.
    tables: BTreeMap<String, TableRows>,
    trees: Arc<SchemaTrees>,
}

impl RowFinder {
    /// Compares two states. `changed` must include every page that exists in both states and
    /// differs between them. `wants` selects tables by their lower-case names.
    ///
    /// If the b-trees cannot be compared directly, the result reports `TableRows::Any` for every
    /// table.
    pub(crate) fn compare(
        &mut self,
        states: [&Arc<dyn StatePages>; 2],
        changed: &BTreeSet<u32>,
        wants: &dyn Fn(&str) -> bool,
    ) -> io::Result<ChangedRows> {
        ChangedRows::or_any(self.find(states, changed, wants))
    }

    /// Like `compare`, for states whose changed pages are unknown. It reads all pages of the wanted
    /// tables.
    pub(crate) fn compare_pages(
        &mut self,
        states: [&Arc<dyn StatePages>; 2],
        wants: &dyn Fn(&str) -> bool,
    ) -> io::Result<ChangedRows> {
        ChangedRows::or_any(self.find_by_pages(states, wants))
    }

    fn find_by_pages(
        &mut self,
        states: [&Arc<dyn StatePages>; 2],
        wants: &dyn Fn(&str) -> bool,
    ) -> Result<ChangedRows, BtreeError> {
        let readers = [&BtreeReader::open(states[0])?, &BtreeReader::open(states[1])?];
        let [first, second] = self.read_trees(readers)?;
        let mut found = TableCollector::new();
        for root in first.roots() {
            let Some(table) = first.shared_table(&second, root).filter(|tree| wants(&tree.name))
            else {
                continue;
            };
            let suspects = match differing_pages(readers, root) {
                Err(BtreeError::Unusual) => continue,
                suspects => suspects?,
            };
            let mut walk = PairWalk {
                readers,
                suspects,
                unvisited: &mut BTreeSet::new(),
                parents: &mut self.parents,
                hashes: &self.hashes,
                is_exact: true,
            };
            found.add(&mut walk, root, table)?;
        }
        Ok(ChangedRows { tables: found.tables, trees: second })
    }

    /// Lists the b-trees of both states, if their pages can be compared.
    fn read_trees(
        &mut self,
        readers: [&BtreeReader<'_>; 2],
    ) -> Result<[Arc<SchemaTrees>; 2], BtreeError> {
        if !readers[0].has_layout_of(readers[1]) {
            return Err(BtreeError::Unusual);
        }
        let first = SchemaTrees::read(readers[0], &self.hashes, &self.trees)?;
        self.trees = SchemaTrees::read(readers[1], &self.hashes, &first)?;
        Ok([first, Arc::clone(&self.trees)])
    }

    /// Like `compare`, but fails if the b-trees cannot be compared directly.
    fn find(
        &mut self,
        states: [&Arc<dyn StatePages>; 2],
        changed: &BTreeSet<u32>,
        wants: &dyn Fn(&str) -> bool,
    ) -> Result<ChangedRows, BtreeError> {
        let readers = [&BtreeReader::open(states[0])?, &BtreeReader::open(states[1])?];
        let [first, second] = self.read_trees(readers)?;
        let searches = self.parents.prepare(states[0].pages().max(states[1].pages()))?;
        let (mut tables, mut unvisited) = (BTreeMap::new(), BTreeSet::new());
        for search in searches {
            self.parents.search(*search, readers[0], &first.roots(), &unvisited)?;
            unvisited.clone_from(changed);
            unvisited.retain(|page| readers.iter().all(|reader| reader.may_hold_rows(*page)));
            let mut walk = PairWalk {
                readers,
                suspects: self.parents.with_ancestors(changed),
                unvisited: &mut unvisited,
                parents: &mut self.parents,
                hashes: &self.hashes,
                is_exact: false,
            };
            tables = walk_all(&mut walk, [&first, &second], wants)?;
            readers.iter().try_for_each(|reader| reader.remove_free(&mut unvisited))?;
            // After a full search the hints are exact, so any remaining pages belong to no b-tree.
            if unvisited.is_empty() || *search == ParentSearch::Full {
                break;
            }
        }
        Ok(ChangedRows { tables, trees: second })
    }
}

/// Walks every b-tree, and returns the changed rows of the wanted tables. Indexes and unwanted
/// tables are walked too, because every changed page must be accounted for.
fn walk_all(
    walk: &mut PairWalk<'_>,
    [first, second]: [&SchemaTrees; 2],
    wants: &dyn Fn(&str) -> bool,
) -> Result<BTreeMap<String, TableRows>, BtreeError> {
    let mut found = TableCollector::new();
    for root in first.roots() {
        match first.shared_table(second, root).filter(|tree| wants(&tree.name)) {
            Some(table) => found.add(walk, root, table)?,
            None if second.by_root.contains_key(&root) => {
                walk.run(root, Presence::Both, &mut None)?;
            }
            None => walk.run(root, Presence::First, &mut None)?,
        }
    }
    for root in second.by_root.keys().filter(|root| !first.by_root.contains_key(root)) {
        walk.run(*root, Presence::Second, &mut None)?;
    }
    Ok(found.tables)
}

/// The changed rows of the tables that have been walked. Their keys share one memory limit.
struct TableCollector {
    tables: BTreeMap<String, TableRows>,
    bytes_left: usize,
}

impl TableCollector {
    fn new() -> Self {
        let bytes_left = memory::scaled(KEYS_BYTES_MAX).max(KEYS_BYTES_MIN);
        Self { tables: BTreeMap::new(), bytes_left }
    }

    /// Walks a table that both states have at `root`.
    fn add(
        &mut self,
        walk: &mut PairWalk<'_>,
        root: u32,
        table: &TableTree,
    ) -> Result<(), BtreeError> {
        let mut rows = Some(RowCollector::new(table.key.len(), self.bytes_left));
        walk.run(root, Presence::Both, &mut rows)?;
        if let Some(rows) = rows {
            self.bytes_left = rows.bytes_left;
            self.tables.insert(table.name.clone(), rows.finish());
        }
        Ok(())
    }
}

impl ChangedRows {
    /// If the b-trees could not be compared directly, any row may have changed.
    fn or_any(found: Result<Self, BtreeError>) -> io::Result<Self> {
        match found {
            Ok(rows) => Ok(rows),
            Err(BtreeError::Read(error)) => Err(error),
            Err(BtreeError::Unusual) => Ok(Self { tables: BTreeMap::new(), trees: Arc::default() }),
        }
    }

    pub(crate) fn for_table(&self, table: &str) -> &TableRows {
        self.tables.get(&table.to_ascii_lowercase()).unwrap_or(&TableRows::Any)
    }

    /// Returns the lower-case name and a row filter for each table whose changed rows are known.
    pub(crate) fn filters(&self) -> impl Iterator<Item = (&str, RowFilter)> {
        self.trees.by_root.values().flatten().filter_map(|table| {
            match self.for_table(&table.name) {
                TableRows::Only(rows) => {
                    Some((&*table.name, RowFilter::from_rows(&table.key, rows)))
                }
                TableRows::Any => None,
            }
        })
    }
}
