//! Whether each page of a database belongs to exactly one thing.
//!
//! SQLite's integrity check asks this too, but where it comes upon a view or a virtual table
//! before any other, it takes itself for the check of a single table and leaves it out (seen in
//! 3.51.3). A file can then be called sound whose list of free pages has one that a table uses: the
//! next row that is inserted destroys the table.
//!
//! The trees must have been found sound before: they are not judged here.

use rusqlite::{Connection, OptionalExtension as _};

use super::load::LoadError;

/// Where the header has the number of bytes at the end of each page that SQLite leaves alone,
const RESERVED_AT: usize = 20;

/// the first page of the list of free ones,
const FREE_AT: usize = 32;

/// and with `auto_vacuum`, else 0, the last page that is a root (fileformat2.html, section 1.3).
const LAST_ROOT_AT: usize = 52;

/// SQLite locks at this byte.
const LOCK_BYTE: u32 = 1 << 30;

/// Bytes that the map has for a page (fileformat2.html, section 1.8).
const MAP_ENTRY_BYTES: u32 = 5;

/// Those of the root of a tree, which has no parent.
const MAP_ROOT: [u8; MAP_ENTRY_BYTES as usize] = [1, 0, 0, 0, 0];

/// Looks at what SQLite may have left out of its check, and at everything where that was not of the
/// whole database. Reads every page once more.
///
/// # Errors
/// [`LoadError::Damaged`], or [`LoadError::Stopped`] when the connection's progress handler says
/// so.
pub(super) fn check(connection: &Connection, was_whole: bool) -> Result<(), LoadError> {
    let sql = "SELECT 1 FROM sqlite_schema WHERE rootpage = 0 AND type IN ('table', 'view')";
    if was_whole && connection.query_row(sql, [], |_| Ok(())).optional()?.is_none() {
        return Ok(());
    }
    let head = Page::read(connection, 1)?;
    let layout = Layout::of(&head);
    let mut pages = Pages::new(connection)?;
    let mut statement = connection.prepare("SELECT pageno FROM dbstat('main')")?;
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

/// Goes through the list of free pages: each of its trunks has the number of the next, a count,
/// and as many numbers of pages (fileformat2.html, section 1.5).
fn claim_free(connection: &Connection, head: &Page, pages: &mut Pages) -> Result<(), LoadError> {
    let mut trunk = head.word(FREE_AT);
    while trunk != 0 {
        // One that comes again ends this, however the list goes.
        pages.claim(trunk)?;
        let page = Page::read(connection, trunk)?;
        for leaf in 0..page.word(4) as usize {
            pages.claim(page.word(8 + 4 * leaf))?;
        }
        trunk = page.word(0);
    }
    Ok(())
}

struct Page(Vec<u8>);

impl Page {
    fn read(connection: &Connection, number: u32) -> rusqlite::Result<Self> {
        let sql = "SELECT data FROM sqlite_dbpage('main') WHERE pgno = ?1";
        connection.prepare_cached(sql)?.query_row([number], |row| row.get(0).map(Self))
    }

    /// The number at a byte; 0 behind the end, where no page begins.
    fn word(&self, at: usize) -> u32 {
        let bytes = self.0.get(at..at + 4).and_then(|bytes| bytes.try_into().ok());
        bytes.map_or(0, u32::from_be_bytes)
    }
}

/// With `auto_vacuum` the header names the last root, and the map every root but the schema's.
fn check_roots(connection: &Connection, head: &Page, layout: &Layout) -> Result<(), LoadError> {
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
        if Page::read(connection, map)?.0.get(at..at + MAP_ROOT.len()) != Some(&MAP_ROOT) {
            return damaged(format!("its map has page {root} for something else than a root"));
        }
    }
    Ok(())
}

/// Which pages may belong to nothing.
struct Layout {
    /// The one that holds the byte at which SQLite locks (fileformat2.html, section 1.2).
    lock_page: u32,
    /// With `auto_vacuum`: how many pages one page of the map is about, and itself.
    map_stride: Option<u32>,
}

impl Layout {
    fn of(head: &Page) -> Self {
        let page_bytes = u32::try_from(head.0.len()).unwrap_or(u32::MAX);
        let usable = page_bytes - u32::from(head.0[RESERVED_AT]);
        Self {
            lock_page: LOCK_BYTE / page_bytes + 1,
            map_stride: (head.word(LAST_ROOT_AT) != 0).then_some(usable / MAP_ENTRY_BYTES + 1),
        }
    }

    /// The page of the map that is about this one, or is this one.
    fn map_of(&self, page: u32) -> Option<u32> {
        let stride = self.map_stride?;
        let map = page.checked_sub(2)? / stride * stride + 2;
        Some(if map == self.lock_page { map + 1 } else { map })
    }

    fn is_kept(&self, page: u32) -> bool {
        page == self.lock_page || self.map_of(page) == Some(page)
    }
}

/// Which pages belong to something, a bit for each.
struct Pages {
    count: u32,
    claimed: Vec<u64>,
}

impl Pages {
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

    fn check_all(&self, layout: &Layout) -> Result<(), LoadError> {
        for page in 1..=self.count {
            match (layout.is_kept(page), self.is_claimed(page)) {
                (true, true) => {
                    return damaged(format!("page {page} is used, which it may not be"));
                }
                (false, false) => return damaged(format!("page {page} is never used")),
                _ => {}
            }
        }
        Ok(())
    }
}

fn damaged(how: String) -> Result<(), LoadError> {
    Err(LoadError::Damaged(how))
}
