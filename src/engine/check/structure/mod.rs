//! Checks a database that another program writes, by its structure alone.
//!
//! We do not have that program's collations, functions, modules or version of SQLite. Even
//! `NOCASE`, `lower()` and `round()` can differ, so SQLite's own checks may call a healthy file
//! corrupt. This check evaluates nothing. It reads each page once, and verifies:
//!
//! * the pages and cells of each b-tree, the overflow chains, the free list and the pointer maps;
//! * that each page has exactly one owner;
//! * the order of row ids, and of keys as far as it does not depend on a collation other than
//!   `BINARY`;
//! * that a full index has one entry for each row, with the values that the row stores.
//!
//! It does not check constraints, computed values, which rows a partial index has, or what a module
//! keeps in its tables. A file that passes is therefore intact for its application, but our SQLite
//! must not write to it before it has also passed `load::check`.
//!
//! | file | purpose |
//! |---|---|
//! | `layout` | lists the b-trees, and which of their fields can be compared |
//! | `pages` | walks and checks the pages |
//! | `overflow` | shortens a long record, so that memory use is bounded |
//! | `records` | checks the order of records, and adds up their hashes |
//! | `writable` | whether our SQLite would write a table as its application does |
//! | `rebuild` | rebuilds indexes with our SQLite, where that is safe or needed |

mod layout;
mod overflow;
mod pages;
pub(super) mod rebuild;
mod records;
#[cfg(test)]
mod tests;
pub(super) mod writable;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use foldhash::quality::RandomState;

use self::layout::{FileLayout, TreeLayout};
use self::pages::PageFile;
use self::records::{RecordDigest, TreeDigest};
use super::error::LoadError;
use super::inventory;
use super::untrusted::CheckCancellation;
use crate::common::os;

/// The result of the check for a file whose pages and tables are intact.
#[derive(Debug)]
pub(crate) struct StructureReport {
    /// The number of rows in each table that [`inventory::elements`] would list.
    rows: BTreeMap<String, u64>,
    broken_indexes: Vec<BrokenIndex>,
}

#[derive(Debug)]
struct BrokenIndex {
    name: String,
    problem: &'static str,
    /// See [`layout::IndexLayout::is_portable`].
    is_portable: bool,
}

impl StructureReport {
    /// Returns the number of rows in each table, unless an index is broken.
    pub(crate) fn intact(self) -> Result<BTreeMap<String, u64>, LoadError> {
        self.broken_indexes.first().map_or(Ok(self.rows), |index| Err(index.error()))
    }

    pub(super) fn index_damage(&self) -> Option<String> {
        self.broken_indexes.first().map(|index| format!("{} {}", index.name, index.problem))
    }
}

impl BrokenIndex {
    fn error(&self) -> LoadError {
        let Self { name, problem, .. } = self;
        LoadError::Damaged(format!(
            "an index is broken ({name} {problem}), which the statement REINDEX repairs"
        ))
    }
}

/// Checks the whole database on two threads. Damage that rebuilding the indexes would not repair
/// yields [`LoadError::Damaged`].
pub(super) fn examine(
    path: &Path,
    cancel: &CheckCancellation,
) -> Result<StructureReport, LoadError> {
    let (file, key) = (PageFile::open(path, cancel)?, RandomState::default());
    let digest = |tree: &TreeLayout| {
        let mut records = RecordDigest::new(tree, &key);
        file.walk(tree, &mut records).map(|()| records.finish())
    };
    // SQLite reads the schema only after its pages have passed.
    digest(&TreeLayout::schema_table())?;
    let FileLayout { trees, mut elements } = FileLayout::read(path, &file.header, cancel)?;
    let digests = digest_all(&trees, cancel, &digest)?;
    file.check_remaining_pages(trees.iter().map(|tree| tree.root).max())?;
    let (mut counts, mut broken_indexes) = (BTreeMap::new(), Vec::new());
    for (tree, digest) in trees.iter().zip(&digests) {
        if let Some(index) = &tree.index {
            let problem = digest.problem.or_else(|| digest.mismatch(index, &digests[index.table]));
            broken_indexes.extend(problem.map(|problem| BrokenIndex {
                name: tree.name.clone(),
                problem,
                is_portable: index.is_portable,
            }));
        } else if let Some(problem) = digest.problem {
            return Err(LoadError::Damaged(format!("{} {problem}", tree.name)));
        } else {
            counts.insert(&tree.name, digest.records);
        }
    }
    inventory::remove_shadows(&mut elements);
    let (mut rows, mut connection) = (BTreeMap::new(), None);
    for table in elements.into_iter().filter(|element| element.kind == "table") {
        // Only its module can count a virtual table, and we may not have that.
        let count = counts.get(&table.name).copied().or_else(|| {
            let connection = connection.get_or_insert_with(|| cancel.open(path)).as_ref().ok()?;
            let sql = inventory::count_sql(&table.name);
            connection.query_row(&sql, [], |row| row.get(0)).ok().map(i64::unsigned_abs)
        });
        rows.extend(count.map(|count| (table.name, count)));
    }
    if !cancel.should_continue() {
        return Err(LoadError::Stopped);
    }
    Ok(StructureReport { rows, broken_indexes })
}

/// Calls `digest` for all trees on two threads, until one call fails.
fn digest_all(
    trees: &[TreeLayout],
    cancel: &CheckCancellation,
    digest: &(dyn Fn(&TreeLayout) -> Result<TreeDigest, LoadError> + Sync),
) -> Result<Vec<TreeDigest>, LoadError> {
    let next = AtomicUsize::new(0);
    let work = || {
        let claims = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let claimed = claims.map_while(|at| Some((at, trees.get(at)?)));
        let digests = claimed.map(|(at, tree)| Ok((at, digest(tree)?)));
        digests.collect::<Result<BTreeMap<_, _>, LoadError>>().inspect_err(|_| cancel.stop())
    };
    match os::join("check", work, work) {
        (Ok(mut own), Ok(mut other)) => {
            own.append(&mut other);
            Ok(own.into_values().collect())
        }
        // A thread that fails stops the other one.
        (Ok(_) | Err(LoadError::Stopped), Err(error)) | (Err(error), _) => Err(error),
    }
}
