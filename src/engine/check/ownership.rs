//! Checks that each page of a database belongs to exactly one b-tree or to the free list.
//! `engine::check::integrity` calls [`check`] after the b-trees have passed SQLite's own check, and
//! `engine::check::structure` fills a [`PageOwners`] while it walks them.
//!
//! SQLite's integrity check skips this step if the first table that it visits is a view or a
//! virtual table, because it then behaves like a single-table check (seen in 3.51.3). It can
//! therefore accept a free list that contains a page in use, and the next insert would destroy that
//! page's table.

use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::{Connection, OptionalExtension as _};

use super::error::LoadError;
use crate::engine::btree_page::RESERVED_AT;
use crate::engine::files::header::word;

/// Header offset of the first free-list trunk page.
const FREE_AT: usize = 32;

/// Header offset of the number of free pages.
const FREE_COUNT_AT: usize = 36;

/// Header offset of the largest root page, which is 0 without `auto_vacuum`.
const LAST_ROOT_AT: usize = 52;

/// File offset of SQLite's lock bytes. The page that contains it is never used.
const LOCK_BYTE: u32 = 1 << 30;

/// Size of a pointer map entry (fileformat2.html, section 1.8).
const MAP_ENTRY_BYTES: u32 = 5;

/// Checks page ownership if SQLite may have skipped it. This reads every page again. `was_whole` is
/// true if the integrity check covered the whole database in one run.
pub(super) fn check(connection: &Connection, was_whole: bool) -> Result<(), LoadError> {
    let sql = "SELECT 1 FROM sqlite_schema WHERE rootpage = 0 AND type IN ('table', 'view')";
    if was_whole && connection.query_row(sql, [], |_| Ok(())).optional()?.is_none() {
        return Ok(());
    }
    let read = |page: u32| -> Result<Vec<u8>, LoadError> {
        let sql = "SELECT data FROM sqlite_dbpage('main') WHERE pgno = ?1";
        Ok(connection.prepare_cached(sql)?.query_row([page], |row| row.get(0))?)
    };
    let count = connection.query_row("PRAGMA main.page_count", [], |row| row.get(0))?;
    let head = read(1)?;
    let owners = PageOwners::new(&head, u32::try_from(head.len()).unwrap_or(u32::MAX), count);
    // Without `temp`, a user's table named `dbstat` would shadow SQLite's.
    let mut statement = connection.prepare("SELECT pageno FROM temp.dbstat('main')")?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        owners.claim(row.get(0)?)?;
    }
    owners.visit_free(|page| owners.claim(page), read)?;
    if owners.last_root != 0 {
        let sql = "SELECT rootpage FROM sqlite_schema WHERE rootpage > 1";
        let mut statement = connection.prepare(sql)?;
        let roots = statement.query_map([], |row| row.get(0))?;
        let roots: Vec<u32> = roots.collect::<rusqlite::Result<_>>()?;
        owners.check_last_root(roots.iter().max().copied())?;
        for root in roots {
            let map = owners.map_of(root).unwrap_or(1);
            PageRole::Root.check_mapped(root, map, &read(map)?)?;
        }
    }
    owners.check_all()
}

/// What a page is used for, with the page that points to it.
#[derive(Clone, Copy)]
pub(super) enum PageRole {
    Root,
    Free,
    FirstOverflow(u32),
    LaterOverflow(u32),
    Child(u32),
}

impl PageRole {
    /// Checks that the pointer map page `map`, with the content `bytes`, gives `page` this role.
    pub(super) fn check_mapped(self, page: u32, map: u32, bytes: &[u8]) -> Result<(), LoadError> {
        let (kind, parent) = match self {
            Self::Root => (1, 0),
            Self::Free => (2, 0),
            Self::FirstOverflow(parent) => (3, parent),
            Self::LaterOverflow(parent) => (4, parent),
            Self::Child(parent) => (5, parent),
        };
        let at = (MAP_ENTRY_BYTES * page.saturating_sub(map + 1)) as usize;
        match bytes.get(at..at + MAP_ENTRY_BYTES as usize) {
            Some(entry) if (entry[0], word(entry, 1)) == (kind, parent) => Ok(()),
            _ => damaged(format!("its pointer map has a wrong entry for page {page}")),
        }
    }
}

/// Records which pages have an owner. Several threads may claim pages.
pub(super) struct PageOwners {
    count: u32,
    claimed: Vec<AtomicU64>,
    /// Page size minus the reserved bytes.
    usable: u32,
    /// The lock-byte page (fileformat2.html, section 1.2).
    lock_page: u32,
    first_trunk: u32,
    free_count: u32,
    last_root: u32,
}

impl PageOwners {
    /// `head` is the header of a database with `count` pages.
    pub(super) fn new(head: &[u8], page_bytes: u32, count: u32) -> Self {
        Self {
            count,
            claimed: (0..=count / 64).map(|_| AtomicU64::new(0)).collect(),
            usable: page_bytes - u32::from(head[RESERVED_AT]),
            lock_page: LOCK_BYTE / page_bytes + 1,
            first_trunk: word(head, FREE_AT),
            free_count: word(head, FREE_COUNT_AT),
            last_root: word(head, LAST_ROOT_AT),
        }
    }

    pub(super) fn claim(&self, page: u32) -> Result<(), LoadError> {
        if page == 0 || page > self.count {
            return damaged(format!("it uses page {page} of {}", self.count));
        }
        if self.is_reserved(page) {
            return damaged(format!("page {page} is reserved but in use"));
        }
        let bit = 1 << (page % 64);
        if self.claimed[page as usize / 64].fetch_or(bit, Ordering::Relaxed) & bit != 0 {
            return damaged(format!("page {page} is used twice"));
        }
        Ok(())
    }

    /// Passes all pages of the free list to `claim`. Each trunk page holds the next trunk's number,
    /// a count, and that many leaf page numbers (fileformat2.html, section 1.5).
    pub(super) fn visit_free(
        &self,
        mut claim: impl FnMut(u32) -> Result<(), LoadError>,
        mut read: impl FnMut(u32) -> Result<Vec<u8>, LoadError>,
    ) -> Result<(), LoadError> {
        let (mut trunk, mut count) = (self.first_trunk, 0);
        while trunk != 0 {
            // Claiming a page twice fails, so a cycle ends the loop.
            claim(trunk)?;
            let page = read(trunk)?;
            let leaves = word(&page, 4);
            if leaves > self.usable / 4 - 2 {
                return damaged(format!("page {trunk} of the free list has too many leaves"));
            }
            (0..leaves as usize).try_for_each(|leaf| claim(word(&page, 8 + 4 * leaf)))?;
            (trunk, count) = (word(&page, 0), count + 1 + leaves);
        }
        if count != self.free_count {
            return damaged(format!("its free list has {count} pages, not {}", self.free_count));
        }
        Ok(())
    }

    /// Compares the largest root page of the schema with the header of an `auto_vacuum` database.
    pub(super) fn check_last_root(&self, last_root: Option<u32>) -> Result<(), LoadError> {
        if self.last_root != 0 && self.last_root != last_root.unwrap_or(1) {
            return damaged("its header names a wrong root page".to_owned());
        }
        Ok(())
    }

    /// Returns the pointer map page that covers `page`, if any. A map page maps to itself.
    pub(super) fn map_of(&self, page: u32) -> Option<u32> {
        let stride = (self.last_root != 0).then_some(self.usable / MAP_ENTRY_BYTES + 1)?;
        let map = page.checked_sub(2)? / stride * stride + 2;
        Some(if map == self.lock_page { map + 1 } else { map })
    }

    /// Reserved pages have no owner.
    fn is_reserved(&self, page: u32) -> bool {
        page == self.lock_page || self.map_of(page) == Some(page)
    }

    pub(super) fn check_all(&self) -> Result<(), LoadError> {
        let is_claimed = |page: u32| {
            self.claimed[page as usize / 64].load(Ordering::Relaxed) & (1 << (page % 64)) != 0
        };
        let unused = (1..=self.count).find(|page| !is_claimed(*page) && !self.is_reserved(*page));
        unused.map_or(Ok(()), |page| damaged(format!("page {page} is never used")))
    }
}

fn damaged(damage: String) -> Result<(), LoadError> {
    Err(LoadError::Damaged(damage))
}
