//! Finds the rows in which two states differ, from the pages in which they do.
//!
//! Each b-tree is walked in both states at once. A subtree that both have is skipped, unless a
//! changed page is thought to lie in it. No page names its parent, so that comes from hints.
//!
//! Wrong hints cannot give a wrong result. The highest changed page of a skipped subtree lies there
//! in both states, so no walk meets it and no free list has it. While such a page is left, better
//! hints are read and the walks begin again.
//!
//! | file | purpose |
//! |---|---|
//! | `btree` | reads the cells, the overflow pages and the free list of a state |
//! | `parents` | the hints |
//! | `trees` | the b-trees that a schema names |
//! | `walk` | walks one b-tree in both states |
//! | `rows` | the keys that differ, and the SQL that selects them |

pub(crate) mod btree;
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

use self::btree::{BtreeError, BtreeReader};
use self::parents::{PageParents, ParentSearch};
use self::rows::RowCollector;
use self::trees::SchemaTrees;
use self::walk::PairWalk;
use crate::db::state_pages::StatePages;
use crate::memory;

pub(crate) use self::btree::take_varint;
pub(crate) use self::rows::{ChangedRow, Presence, RowFilter, RowKey, TableRows};

/// Memory for the keys of one comparison: about 50,000 row ids. With more, a scan costs little
/// beside the work on the rows themselves.
const KEYS_BYTES_MAX: usize = 4 << 20;

/// What the smallest memory budget gives them, because a small machine also scans slowly.
const KEYS_BYTES_MIN: usize = 1 << 20;

/// Compares states. It is fastest if each call begins with the second state of the last.
#[derive(Default)]
pub(crate) struct RowFinder {
    parents: PageParents,
    trees: Arc<SchemaTrees>,
    /// Its key is random, so two records have one hash with a chance of one in 2^64.
    hashes: RandomState,
}

/// How the tables of two states differ.
pub(crate) struct ChangedRows {
    pub(crate) is_schema_changed: bool,
    /// By name in lower case.
    tables: BTreeMap<String, TableRows>,
    trees: Arc<SchemaTrees>,
}

impl RowFinder {
    /// The pages that both states have must be equal unless they are in `changed`. `wants` picks
    /// tables by their names in lower case.
    pub(crate) fn compare(
        &mut self,
        states: [&Arc<dyn StatePages>; 2],
        changed: &BTreeSet<u32>,
        wants: &dyn Fn(&str) -> bool,
    ) -> io::Result<ChangedRows> {
        match self.find(states, changed, wants) {
            Ok(found) => Ok(found),
            Err(BtreeError::Read(error)) => Err(error),
            Err(BtreeError::Unusual) => {
                let (tables, trees) = (BTreeMap::new(), Arc::default());
                Ok(ChangedRows { is_schema_changed: true, tables, trees })
            }
        }
    }

    fn find(
        &mut self,
        states: [&Arc<dyn StatePages>; 2],
        changed: &BTreeSet<u32>,
        wants: &dyn Fn(&str) -> bool,
    ) -> Result<ChangedRows, BtreeError> {
        let readers = [&BtreeReader::open(states[0])?, &BtreeReader::open(states[1])?];
        if !readers[0].has_layout_of(readers[1]) {
            return Err(BtreeError::Unusual);
        }
        let first = SchemaTrees::read(readers[0], &self.hashes, &self.trees)?;
        let second = SchemaTrees::read(readers[1], &self.hashes, &first)?;
        self.trees = Arc::clone(&second);
        let searches = self.parents.prepare(states[0].pages().max(states[1].pages()))?;
        let (mut tables, mut unmet) = (BTreeMap::new(), BTreeSet::new());
        for search in searches {
            self.parents.search(*search, readers[0], &first.roots(), &unmet)?;
            unmet.clone_from(changed);
            unmet.retain(|page| readers.iter().all(|reader| reader.may_hold_rows(*page)));
            let mut walk = PairWalk {
                readers,
                suspects: self.parents.with_ancestors(changed),
                unmet: &mut unmet,
                parents: &mut self.parents,
                hashes: &self.hashes,
            };
            tables = walk_all(&mut walk, [&first, &second], wants)?;
            readers.iter().try_for_each(|reader| reader.remove_free(&mut unmet))?;
            // After a whole search, the rest belongs to no b-tree.
            if unmet.is_empty() || *search == ParentSearch::Whole {
                break;
            }
        }
        Ok(ChangedRows { is_schema_changed: !Arc::ptr_eq(&first, &second), tables, trees: second })
    }
}

/// Walks the indexes and the other tables too, because their changed pages must be met.
fn walk_all(
    walk: &mut PairWalk<'_>,
    [first, second]: [&SchemaTrees; 2],
    wants: &dyn Fn(&str) -> bool,
) -> Result<BTreeMap<String, TableRows>, BtreeError> {
    let mut tables = BTreeMap::new();
    let mut room = memory::scaled(KEYS_BYTES_MAX).max(KEYS_BYTES_MIN);
    for (root, table) in &first.by_root {
        let other = second.by_root.get(root);
        let table = table.as_ref().filter(|it| other == Some(table) && wants(&it.name));
        let mut rows = table.map(|table| RowCollector::new(table.key.len(), room));
        walk.run(*root, if other.is_some() { Presence::Both } else { Presence::First }, &mut rows)?;
        if let (Some(table), Some(rows)) = (table, rows) {
            room = rows.room;
            tables.insert(table.name.clone(), rows.finish());
        }
    }
    for root in second.by_root.keys().filter(|root| !first.by_root.contains_key(root)) {
        walk.run(*root, Presence::Second, &mut None)?;
    }
    Ok(tables)
}

impl ChangedRows {
    pub(crate) fn of(&self, table: &str) -> &TableRows {
        self.tables.get(&table.to_ascii_lowercase()).unwrap_or(&TableRows::Any)
    }

    /// The tables of which only known rows differ, by name in lower case.
    pub(crate) fn filters(&self) -> impl Iterator<Item = (&str, RowFilter)> {
        self.trees.by_root.values().flatten().filter_map(|table| match self.of(&table.name) {
            TableRows::Only(rows) => Some((&*table.name, RowFilter::of_rows(&table.key, rows))),
            TableRows::Any => None,
        })
    }
}
