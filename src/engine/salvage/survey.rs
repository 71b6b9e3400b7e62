//! Surveys the pages of a damaged database: which pages each b-tree still has, and what is missing.
//!
//! A walk from a root *claims* each valid page that it reaches, so that no page is used twice.
//! Where a page is lost or malformed, the walk records a *gap* with the range of row ids that
//! belongs there. The b-tree pages that no walk has claimed are *orphans*; they include the
//! descendants of lost interior pages.
//!
//! SQLite frees a page without writing it, so a free page can look like an orphan and contain
//! deleted rows. An orphan's rows therefore count as live only if the whole free list can be read
//! and does not contain the page.

use std::io;
use std::sync::Arc;

use rusqlite::types::ValueRef;

use crate::engine::btree_page::{BtreeError, BtreePage, DEPTH_MAX};
use crate::engine::check::index_scan::{record_values, utf8};
use crate::engine::compare::changed_rows::btree::BtreeReader;
use crate::engine::files::header::TextEncoding;
use crate::engine::sql::virtual_module::{RowStorage, VirtualModule};
use crate::engine::state_pages::StatePages;

/// The first and the last row id that a page can hold.
pub(super) type RowidRange = (i64, i64);

pub(super) const ALL_ROWIDS: RowidRange = (i64::MIN, i64::MAX);

/// The tables that `ANALYZE` fills.
pub(super) const STATISTICS: [&str; 2] = ["sqlite_stat1", "sqlite_stat4"];

/// The shadow tables that hold a full-text index, and neither its text nor its settings.
const FULL_TEXT_INDEX: [&str; 5] = ["data", "idx", "docsize", "segments", "segdir"];

/// An error that aborts a salvage. Damage to the database is never such an error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SalvageError {
    #[error(transparent)]
    Files(#[from] io::Error),
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
}

pub(super) struct PageSurvey<'s> {
    reader: BtreeReader<'s>,
    /// For each page number, whether a walk or the free list has claimed the page.
    claimed: Vec<bool>,
}

/// What is left of a b-tree or of a subtree.
#[derive(Default)]
pub(super) struct TreeRemains {
    pub(super) root: u32,
    pub(super) pages: Vec<u32>,
    pub(super) gaps: Vec<TreeGap>,
    /// The depth of the leaves, if one was found. All leaves of a b-tree have the same depth.
    leaf_depth: Option<usize>,
}

/// A position in a b-tree: the expected page, its range of row ids and its depth. It is recorded as
/// a gap if that page is lost.
pub(super) struct TreeGap {
    pub(super) page: u32,
    pub(super) rowids: RowidRange,
    depth: usize,
}

/// A row of `sqlite_schema`.
pub(super) struct SchemaRecord {
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) root: u32,
    pub(super) sql: String,
}

pub(super) struct FoundRecord<'r> {
    pub(super) page: u32,
    pub(super) rowid: Option<i64>,
    /// The values, with text converted to UTF-8. `None` if part of the record is lost.
    pub(super) values: Option<&'r [ValueRef<'r>]>,
}

type RecordVisitor<'v> = &'v mut dyn FnMut(&FoundRecord<'_>) -> Result<(), SalvageError>;

/// Whether a salvage would recover every row: no lost page belongs to the schema or to a table that
/// cannot be recomputed.
pub(crate) fn has_all_rows(state: &Arc<dyn StatePages>) -> Result<bool, SalvageError> {
    let mut survey = PageSurvey::open(state)?;
    let (schema, mut has_all) = survey.schema()?;
    for table in schema.iter().filter(|entry| entry.is_stored_table() && !entry.is_derived(&schema))
    {
        let tree = survey.walk(table.root)?;
        if !has_all || !tree.gaps.is_empty() {
            return Ok(false);
        }
        survey.records(&tree, &mut |record| {
            has_all &= record.values.is_some();
            Ok(())
        })?;
    }
    Ok(has_all)
}

impl<'s> PageSurvey<'s> {
    pub(super) fn open(state: &'s Arc<dyn StatePages>) -> io::Result<Self> {
        let reader = unless_lost(BtreeReader::open(state))?;
        let reader = reader.unwrap_or_else(|| BtreeReader::without_header(state));
        Ok(Self { reader, claimed: vec![false; state.pages() as usize + 1] })
    }

    /// Returns the readable rows of the schema table, and whether the schema is complete.
    pub(super) fn schema(&mut self) -> Result<(Vec<SchemaRecord>, bool), SalvageError> {
        let tree = self.walk(1)?;
        let (mut schema, mut is_complete) = (Vec::new(), tree.gaps.is_empty());
        self.records(&tree, &mut |record| {
            let parsed = record.values.and_then(SchemaRecord::from_values);
            is_complete &= parsed.is_some();
            schema.extend(parsed);
            Ok(())
        })?;
        Ok((schema, is_complete))
    }

    /// Walks the tree at `root`, and claims its pages in key order.
    pub(super) fn walk(&mut self, root: u32) -> io::Result<TreeRemains> {
        let mut tree = TreeRemains { root, ..TreeRemains::default() };
        let mut stack = vec![TreeGap { page: root, rowids: ALL_ROWIDS, depth: 0 }];
        while let Some(slot) = stack.pop() {
            let page = self.unclaimed_page(slot.page)?;
            let Some(children) = page.and_then(|page| slot.children_in(&page)) else {
                tree.gaps.push(slot);
                continue;
            };
            self.claimed[slot.page as usize] = true;
            tree.pages.push(slot.page);
            if children.is_empty() {
                tree.leaf_depth = Some(slot.depth);
            }
            stack.extend(children.into_iter().rev());
        }
        Ok(tree)
    }

    /// Claims the pages of the free list. Returns whether the list is valid and could be read to
    /// its end.
    pub(super) fn claim_free_list(&mut self) -> io::Result<bool> {
        let mut is_valid = true;
        let read = self.reader.visit_free(&mut |page| {
            let taken = self.claimed.get_mut(page as usize);
            is_valid &= taken.is_some_and(|taken| !std::mem::replace(taken, true));
            is_valid
        });
        Ok(unless_lost(read)?.is_some() && is_valid)
    }

    /// Returns the b-tree pages that no walk has claimed. Pages without a parent among them come
    /// first, so that walks start at the top of each subtree.
    pub(super) fn orphans(&self) -> io::Result<Vec<u32>> {
        let (mut orphans, mut has_parent) = (Vec::new(), vec![false; self.claimed.len()]);
        for number in 2..=self.reader.state.pages() {
            let Some(page) = self.unclaimed_page(number)? else { continue };
            orphans.push(number);
            for child in page.children().unwrap_or_default() {
                if let Some(has_parent) = has_parent.get_mut(child as usize) {
                    *has_parent = true;
                }
            }
        }
        let (children, tops): (Vec<_>, _) =
            orphans.iter().partition(|page| has_parent[**page as usize]);
        Ok([tops, children].concat())
    }

    fn unclaimed_page(&self, number: u32) -> io::Result<Option<BtreePage>> {
        if self.claimed.get(number as usize) != Some(&false) {
            return Ok(None);
        }
        unless_lost(self.reader.page(number))
    }

    /// Visits the records of a tree. Only one record is in memory at a time.
    pub(super) fn records(
        &self,
        tree: &TreeRemains,
        visit: RecordVisitor<'_>,
    ) -> Result<(), SalvageError> {
        let mut bytes = Vec::new();
        for &number in &tree.pages {
            let changed = || io::Error::other(format!("page {number} can no longer be read"));
            let page = unless_lost(self.reader.page(number))?.ok_or_else(changed)?;
            for cell in unless_lost(page.cells())?.ok_or_else(changed)? {
                cell.local.clone_into(&mut bytes);
                let read = self.reader.overflow(&cell, &mut |_, part| bytes.extend(part));
                let mut texts = Vec::new();
                let values = unless_lost(read)?.and_then(|()| self.decode(&bytes, &mut texts));
                visit(&FoundRecord { page: number, rowid: cell.rowid, values: values.as_deref() })?;
            }
        }
        Ok(())
    }

    /// Decodes a record. `texts` owns the strings that had to be converted to UTF-8.
    fn decode<'b>(
        &self,
        bytes: &'b [u8],
        texts: &'b mut Vec<Vec<u8>>,
    ) -> Option<Vec<ValueRef<'b>>> {
        let mut values = record_values(bytes)?;
        if self.reader.encoding != TextEncoding::Utf8 {
            texts.resize(values.len(), Vec::new());
            for (value, converted) in values.iter_mut().zip(texts) {
                if let ValueRef::Text(text) = value {
                    *converted = utf8(text, self.reader.encoding)?;
                    *text = converted;
                }
            }
        }
        Some(values)
    }
}

impl TreeRemains {
    /// The gaps whose lost page may have been an interior page, and so may have left orphans.
    pub(super) fn inner_gaps(&self) -> impl Iterator<Item = &TreeGap> {
        self.gaps.iter().filter(|gap| self.leaf_depth != Some(gap.depth))
    }
}

impl TreeGap {
    pub(super) fn has(&self, rowid: i64) -> bool {
        (self.rowids.0..=self.rowids.1).contains(&rowid)
    }

    /// Returns the positions of the children of `page`, or `None` if the page is malformed or does
    /// not belong at this position.
    fn children_in(&self, page: &BtreePage) -> Option<Vec<Self>> {
        let (keys, cells) = (page.dividers().ok()?, page.cells().ok()?);
        let mut rowids = cells.iter().filter_map(|cell| cell.rowid);
        if self.depth > DEPTH_MAX || !rowids.all(|rowid| self.has(rowid)) {
            return None;
        }
        let child = |(at, page): (usize, u32)| {
            let before = at.checked_sub(1).and_then(|at| keys.get(at));
            let first = before.map_or(self.rowids.0, |key| key.saturating_add(1));
            let last = keys.get(at).copied().unwrap_or(self.rowids.1);
            Self { page, rowids: (first, last), depth: self.depth + 1 }
        };
        Some(page.children().ok()?.into_iter().enumerate().map(child).collect())
    }
}

impl SchemaRecord {
    fn from_values(values: &[ValueRef<'_>]) -> Option<Self> {
        let [kind, name, _, root, sql] = values else { return None };
        let text = |value: &ValueRef<'_>| {
            String::from_utf8_lossy(value.as_bytes().unwrap_or_default()).into_owned()
        };
        let root = root.as_i64().unwrap_or(0).try_into().ok()?;
        Some(Self { kind: text(kind).to_ascii_lowercase(), name: text(name), root, sql: text(sql) })
    }

    pub(super) fn is_stored_table(&self) -> bool {
        self.kind == "table" && self.root > 0
    }

    /// Whether the rows of this table can be recomputed from other tables, as for statistics and
    /// full-text indexes. A full-text index with external content cannot, because it may cover only
    /// part of that content.
    pub(super) fn is_derived(&self, schema: &[Self]) -> bool {
        let Some((owner, suffix)) = self.name.rsplit_once('_') else { return false };
        if !FULL_TEXT_INDEX.contains(&suffix) {
            return STATISTICS.contains(&self.name.as_str());
        }
        let owner =
            schema.iter().find(|row| row.kind == "table" && row.root == 0 && row.name == owner);
        let module = owner.and_then(|owner| VirtualModule::parse(&owner.sql));
        module.is_some_and(|module| {
            module.storage() == RowStorage::Internal && module.shadow_suffixes().contains(&suffix)
        })
    }
}

/// Converts the error for a lost or malformed page into `None`. Other I/O errors remain errors.
fn unless_lost<T>(read: Result<T, BtreeError>) -> io::Result<Option<T>> {
    match read {
        Err(BtreeError::Read(error)) if error.kind() != io::ErrorKind::InvalidData => Err(error),
        read => Ok(read.ok()),
    }
}

/// Returns SQLite's error message if it rejected a statement, and `None` if the statement
/// succeeded. Cancellation and failures of the host, such as a full disk, remain errors.
pub(super) fn rejection<T>(ran: rusqlite::Result<T>) -> rusqlite::Result<Option<String>> {
    use rusqlite::ErrorCode::{
        CannotOpen, DiskFull, OperationInterrupted, OutOfMemory, SystemIoFailure,
    };
    let Err(error) = ran else { return Ok(None) };
    match error.sqlite_error_code() {
        Some(CannotOpen | DiskFull | OperationInterrupted | OutOfMemory | SystemIoFailure) => {
            Err(error)
        }
        _ => Ok(Some(crate::engine::run::fault::message(&error))),
    }
}
