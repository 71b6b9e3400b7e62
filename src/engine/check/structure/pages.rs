//! Walks and checks the pages of a database without SQLite (SQLite: fileformat2.html, section 1).
//!
//! Each page is claimed for its owner before it is read, so a cycle ends the walk with an error.
//! Several threads may walk different trees of one file.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::layout::TreeLayout;
use super::overflow;
use super::records::RecordDigest;
use crate::common::os::fs::File;
use crate::engine::btree_page::{BtreeCell, BtreeError, BtreePage, DEPTH_MAX, RESERVED_AT};
use crate::engine::check::error::LoadError;
use crate::engine::check::ownership::{PageOwners, PageRole};
use crate::engine::check::untrusted::CheckCancellation;
use crate::engine::files::header::{DatabaseHeader, HEADER_BYTES, word};
use crate::replication::storage::checked_file::CheckedFile;

/// Pages between cancellation checks: a few milliseconds of work.
const CANCEL_CHECK_PAGES: u32 = 128;

pub(super) struct PageFile<'a> {
    file: File,
    /// The same file, if it is a temporary one with checksums. A failure of its disk must not look
    /// like damage of the database.
    checked: Option<CheckedFile>,
    pub(super) header: DatabaseHeader,
    /// Page size minus the reserved bytes.
    usable: usize,
    owners: PageOwners,
    cancel: &'a CheckCancellation,
}

/// Reads pages for one thread.
pub(super) struct PageReader<'a> {
    file: &'a PageFile<'a>,
    pages_read: u32,
    /// The number and content of the pointer map page that was read last.
    map: (u32, Vec<u8>),
}

struct TreeWalk<'a, 'r> {
    reader: PageReader<'a>,
    tree: &'a TreeLayout,
    records: &'a mut RecordDigest<'r>,
    has_index_pages: Option<bool>,
    leaf_depth: Option<usize>,
    /// The largest row id or divider so far.
    last_row_id: Option<i64>,
}

impl<'a> PageFile<'a> {
    pub(super) fn open(path: &Path, cancel: &'a CheckCancellation) -> Result<Self, LoadError> {
        let (file, mut head) = (File::open(path)?, [0; HEADER_BYTES]);
        let found = file.metadata()?.len();
        if found < HEADER_BYTES as u64 {
            return Err(LoadError::HeaderShort { found });
        }
        file.read_exact_at(&mut head, 0)?;
        let header = DatabaseHeader::parse(&head)?;
        header.check_length(found)?;
        let whole = u32::try_from(found / u64::from(header.page_bytes)).unwrap_or(u32::MAX);
        let owners = PageOwners::new(&head, header.page_bytes, header.pages.unwrap_or(whole));
        let usable = header.page_bytes as usize - usize::from(head[RESERVED_AT]);
        Ok(Self { file, checked: CheckedFile::find(path), header, usable, owners, cancel })
    }

    /// Checks the pages of a tree, and passes its records to `records` in order.
    pub(super) fn walk(
        &self,
        tree: &TreeLayout,
        records: &mut RecordDigest<'_>,
    ) -> Result<(), LoadError> {
        let (reader, has_index_pages) = (self.reader(), tree.has_index_pages);
        TreeWalk { reader, tree, records, has_index_pages, leaf_depth: None, last_row_id: None }
            .descend(tree.root, PageRole::Root, 0)
    }

    /// After the walks of all trees, checks the free list and that no page is left without an owner.
    pub(super) fn check_remaining_pages(&self, last_root: Option<u32>) -> Result<(), LoadError> {
        let (mut trunks, mut maps) = (self.reader(), self.reader());
        let claim = |page| maps.claim(page, PageRole::Free);
        self.owners.visit_free(claim, |trunk| trunks.read(trunk))?;
        self.owners.check_last_root(last_root)?;
        self.owners.check_all()
    }

    fn reader(&self) -> PageReader<'_> {
        PageReader { file: self, pages_read: 0, map: (0, Vec::new()) }
    }
}

impl PageReader<'_> {
    /// Records the owner of a page, and compares its role with the pointer map, if there is one.
    fn claim(&mut self, page: u32, role: PageRole) -> Result<(), LoadError> {
        let owners = &self.file.owners;
        owners.claim(page)?;
        let Some(map) = owners.map_of(page) else { return Ok(()) };
        if self.map.0 != map {
            self.map = (map, self.read(map)?);
        }
        role.check_mapped(page, map, &self.map.1)
    }

    /// Returns the usable bytes of a page that exists.
    fn read(&mut self, page: u32) -> Result<Vec<u8>, LoadError> {
        let PageFile { file, checked, header, usable, cancel, .. } = self.file;
        if self.pages_read.is_multiple_of(CANCEL_CHECK_PAGES) && !cancel.should_continue() {
            return Err(LoadError::Stopped);
        }
        self.pages_read = self.pages_read.wrapping_add(1);
        let mut bytes = vec![0; header.page_bytes as usize];
        let at = u64::from(page - 1) * u64::from(header.page_bytes);
        match checked {
            Some(checked) => drop(checked.read_at(&mut bytes, at)?),
            None => file.read_exact_at(&mut bytes, at)?,
        }
        bytes.truncate(*usable);
        Ok(bytes)
    }

    /// Checks the overflow chain of a cell on the page `parent`, and passes its content to `visit`.
    fn follow_overflow(
        &mut self,
        cell: &BtreeCell<'_>,
        parent: u32,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), LoadError> {
        let (mut next, mut left) = (cell.first_overflow, cell.overflow_bytes);
        let mut role = PageRole::FirstOverflow(parent);
        while left > 0 && next != 0 {
            self.claim(next, role)?;
            let page = self.read(next)?;
            let content = &page[size_of::<u32>()..];
            visit(&content[..content.len().min(left)]);
            left = left.saturating_sub(content.len());
            (role, next) = (PageRole::LaterOverflow(next), word(&page, 0));
        }
        if left > 0 || next != 0 {
            let text = format!("an overflow chain of page {parent} has the wrong length");
            return Err(LoadError::Damaged(text));
        }
        Ok(())
    }
}

impl TreeWalk<'_, '_> {
    fn descend(&mut self, number: u32, role: PageRole, depth: usize) -> Result<(), LoadError> {
        let name = &self.tree.name;
        let damaged = |problem| LoadError::Damaged(format!("page {number} of {name} {problem}"));
        let malformed = |_: BtreeError| damaged("has a malformed header or cell");
        self.reader.claim(number, role)?;
        let page = BtreePage::new(number, self.reader.read(number)?).map_err(malformed)?;
        page.check_space().map_err(malformed)?;
        if *self.has_index_pages.get_or_insert(page.is_index()) != page.is_index() {
            return Err(damaged("has the wrong type"));
        }
        if depth > DEPTH_MAX || page.is_leaf() && *self.leaf_depth.get_or_insert(depth) != depth {
            return Err(damaged("is at the wrong depth"));
        }
        // Page 1 has less space than its only child, so it cannot always absorb that child.
        if page.is_empty().map_err(malformed)? && number != 1 && !(page.is_leaf() && depth == 0) {
            return Err(damaged("has no cells"));
        }
        // An interior page has one child before each cell, and one after the last cell.
        let mut children = page.children().map_err(malformed)?.into_iter();
        let role = PageRole::Child(number);
        for (divider, child) in page.dividers().map_err(malformed)?.into_iter().zip(&mut children) {
            self.descend(child, role, depth + 1)?;
            if self.last_row_id.replace(divider) > Some(divider) {
                return Err(damaged("has row ids that are out of order"));
            }
        }
        for at in page.cell_offsets().map_err(malformed)? {
            if let Some(child) = children.next() {
                self.descend(child, role, depth + 1)?;
            }
            let cell = page.cell(at).ok_or(BtreeError::Unusual).map_err(malformed)?;
            if cell.rowid.is_some()
                && std::mem::replace(&mut self.last_row_id, cell.rowid) >= cell.rowid
            {
                return Err(damaged("has row ids that are out of order"));
            }
            if cell.overflow_bytes == 0 {
                self.records.add(cell.rowid, Some(cell.local));
            } else {
                let mut record = overflow::ShortRecord::new(self.tree);
                record.push(cell.local);
                self.reader.follow_overflow(&cell, number, |bytes| record.push(bytes))?;
                self.records.add(cell.rowid, record.finish().as_deref());
            }
        }
        children.try_for_each(|child| self.descend(child, role, depth + 1))
    }
}
