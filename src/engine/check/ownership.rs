//! Checks that each page of a database belongs to exactly one b-tree or to the free list.
//! `engine::check::integrity` calls this after the b-trees have passed SQLite's own check.
//!
//! SQLite's integrity check skips this step if the first table that it visits is a view or a
//! virtual table, because it then behaves like a single-table check (seen in 3.51.3). It can
//! therefore accept a free list that contains a page in use, and the next insert would destroy that
//! page's table.

use rusqlite::{Connection, OptionalExtension as _};

use super::error::LoadError;

/// Header offset of the number of reserved bytes per page (fileformat2.html, section 1.3).
const RESERVED_AT: usize = 20;

/// Header offset of the first free-list trunk page.
const FREE_AT: usize = 32;

/// Header offset of the largest root page, which is 0 without `auto_vacuum`.
const LAST_ROOT_AT: usize = 52;

/// File offset of SQLite's lock bytes. The page that contains it is never used.
const LOCK_BYTE: u32 = 1 << 30;

/// Size of a pointer map entry (fileformat2.html, section 1.8).
const MAP_ENTRY_BYTES: u32 = 5;

/// The pointer map entry of a root page, which has no parent.
const MAP_ROOT: [u8; MAP_ENTRY_BYTES as usize] = [1, 0, 0, 0, 0];

/// Checks page ownership if SQLite may have skipped it. This reads every page again. `was_whole` is
/// true if the integrity check covered the whole database in one run.
pub(super) fn check(connection: &Connection, was_whole: bool) -> Result<(), LoadError> {
    let sql = "SELECT 1 FROM sqlite_schema WHERE rootpage = 0 AND type IN ('table', 'view')";
    if was_whole && connection.query_row(sql, [], |_| Ok(())).optional()?.is_none() {
        return Ok(());
    }
    let head = RawPage::read(connection, 1)?;
    let layout = ReservedPages::from_header(&head);
    let mut pages = PageBitmap::new(connection)?;
    // Without `temp`, a user's table named `dbstat` would shadow SQLite's.
    let mut statement = connection.prepare("SELECT pageno FROM temp.dbstat('main')")?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        pages.claim(row.get(0)?)?;
    }
    claim_free(connection, &head, &mut pages)?;
    if layout.map_stride.is_some() {
        check_roots(connection, &head, &layout)?;
    }
    pages.check_all(&layout)
}

/// Claims all pages on the free list. Each trunk page holds the next trunk's number, a count, and
/// that many leaf page numbers (fileformat2.html, section 1.5).
fn claim_free(
    connection: &Connection,
    head: &RawPage,
    pages: &mut PageBitmap,
) -> Result<(), LoadError> {
    let mut trunk = head.word(FREE_AT);
    while trunk != 0 {
        // Claiming a page twice fails, so a cycle ends the loop.
        pages.claim(trunk)?;
        let page = RawPage::read(connection, trunk)?;
        for leaf in 0..page.word(4) as usize {
            pages.claim(page.word(8 + 4 * leaf))?;
        }
        trunk = page.word(0);
    }
    Ok(())
}

struct RawPage(Vec<u8>);

impl RawPage {
    fn read(connection: &Connection, number: u32) -> rusqlite::Result<Self> {
        let sql = "SELECT data FROM sqlite_dbpage('main') WHERE pgno = ?1";
        connection.prepare_cached(sql)?.query_row([number], |row| row.get(0).map(Self))
    }

    /// Reads a big-endian word. Out of range it returns 0, which is not a valid page number.
    fn word(&self, at: usize) -> u32 {
        let bytes = self.0.get(at..at + 4).and_then(|bytes| bytes.try_into().ok());
        bytes.map_or(0, u32::from_be_bytes)
    }
}

/// Checks the root pages of an `auto_vacuum` database against its header and pointer map.
fn check_roots(
    connection: &Connection,
    head: &RawPage,
    layout: &ReservedPages,
) -> Result<(), LoadError> {
    let sql = "SELECT rootpage FROM sqlite_schema WHERE rootpage > 1 ORDER BY rootpage";
    let mut statement = connection.prepare(sql)?;
    let roots = statement.query_map([], |row| row.get(0))?;
    let roots: Vec<u32> = roots.collect::<rusqlite::Result<_>>()?;
    if roots.last().copied().unwrap_or(1) != head.word(LAST_ROOT_AT) {
        return damaged("its header names a wrong root page".to_owned());
    }
    for root in roots {
        let map = layout.map_of(root).unwrap_or(1);
        let at = (MAP_ENTRY_BYTES * root.saturating_sub(map + 1)) as usize;
        if RawPage::read(connection, map)?.0.get(at..at + MAP_ROOT.len()) != Some(&MAP_ROOT) {
            return damaged(format!("its map has page {root} for something else than a root"));
        }
    }
    Ok(())
}

/// Locates the reserved pages, which have no owner.
struct ReservedPages {
    /// The lock-byte page (fileformat2.html, section 1.2).
    lock_page: u32,
    /// With `auto_vacuum`, the distance between pointer map pages.
    map_stride: Option<u32>,
}

impl ReservedPages {
    fn from_header(head: &RawPage) -> Self {
        let page_bytes = u32::try_from(head.0.len()).unwrap_or(u32::MAX);
        let usable = page_bytes - u32::from(head.0[RESERVED_AT]);
        Self {
            lock_page: LOCK_BYTE / page_bytes + 1,
            map_stride: (head.word(LAST_ROOT_AT) != 0).then_some(usable / MAP_ENTRY_BYTES + 1),
        }
    }

    /// Returns the pointer map page that covers `page`. A map page maps to itself.
    fn map_of(&self, page: u32) -> Option<u32> {
        let stride = self.map_stride?;
        let map = page.checked_sub(2)? / stride * stride + 2;
        Some(if map == self.lock_page { map + 1 } else { map })
    }

    fn is_reserved(&self, page: u32) -> bool {
        page == self.lock_page || self.map_of(page) == Some(page)
    }
}

/// A bitmap of the pages that have an owner.
struct PageBitmap {
    count: u32,
    claimed: Vec<u64>,
}

impl PageBitmap {
    fn new(connection: &Connection) -> rusqlite::Result<Self> {
        let count = connection.query_row("PRAGMA main.page_count", [], |row| row.get(0))?;
        Ok(Self { count, claimed: vec![0; count as usize / 64 + 1] })
    }

    fn claim(&mut self, page: u32) -> Result<(), LoadError> {
        if page == 0 || page > self.count {
            return damaged(format!("it uses page {page} of {}", self.count));
        }
        if self.is_claimed(page) {
            return damaged(format!("page {page} is used twice"));
        }
        self.claimed[page as usize / 64] |= 1 << (page % 64);
        Ok(())
    }

    fn is_claimed(&self, page: u32) -> bool {
        self.claimed[page as usize / 64] & (1 << (page % 64)) != 0
    }

    fn check_all(&self, layout: &ReservedPages) -> Result<(), LoadError> {
        for page in 1..=self.count {
            let is_reserved = layout.is_reserved(page);
            let is_claimed = self.is_claimed(page);
            if is_reserved && is_claimed {
                return damaged(format!("page {page} is reserved but in use"));
            }
            if !is_reserved && !is_claimed {
                return damaged(format!("page {page} is never used"));
            }
        }
        Ok(())
    }
}

fn damaged(damage: String) -> Result<(), LoadError> {
    Err(LoadError::Damaged(damage))
}
