//! The committed database. Pages from the log are written here, and no user SQL runs.
//!
//! Pages are accessed through `sqlite_dbpage`, so SQLite handles locks, the WAL and readers. Any
//! b-tree pages that SQLite has parsed must be dropped from its cache before a write. Otherwise it
//! would use a stale cell list for the new page.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::ops::Range;
use std::path::Path;

use rusqlite::types::Null;
use rusqlite::{CachedStatement, Connection, OptionalExtension as _};

use super::changes::{Chain, Decoder, PAGE_COUNT, without_counters};
use super::draft::Step;
use crate::db::files::page_sums::{self, Sums};
use crate::db::run::fault::{Fault, FaultKind};
use crate::db::run::vfs::Clock;
use crate::db::run::{connection, meanwhile, raw};

/// The page with this byte holds SQLite's locks and nothing else (SQLite: fileformat2.html, section 1.4).
const PENDING_BYTE: usize = 1 << 30;

/// The schema's version in page 1 (SQLite: fileformat2.html, section 1.3.9).
const SCHEMA_COOKIE: Range<usize> = 40..44;

/// The connection that writes pages. Field order matters: it must drop before its VFS.
pub(in crate::db) struct Base {
    connection: Connection,
    _files: Clock,
    page_bytes: usize,
    /// Cached page count. No other connection changes the database.
    pages: Cell<Option<u32>>,
    /// Whether SQLite's cache may hold parsed b-tree pages.
    has_read_tables: bool,
    /// Page counts that the header may have had before SQLite corrected it.
    stale_counts: Vec<[u8; 4]>,
    /// Bytes of pages written since the disk last had room for a checkpoint.
    unchecked_bytes: Cell<usize>,
}

/// Bytes of pages between two checks of the disk, so that small transactions rarely pay for one.
const UNCHECKED_BYTES_MAX: usize = 1 << 20;

/// Maximum pages buffered in memory. Few steps change more. Buffering writes a page once even if
/// many steps change it.
const HELD_MAX: usize = 1024;

/// A step and its encoded page changes.
pub(in crate::db) struct Changed<'a> {
    pub(in crate::db) changes: &'a mut dyn BufRead,
    pub(in crate::db) step: Step,
}

/// Why changes were not written. The database is unchanged.
#[derive(Debug)]
pub(in crate::db) enum Unwritten {
    /// The local pages differ from the ones that the changes were computed from.
    Differs,
    /// A failure local to this node.
    Fault(Fault),
}

impl From<rusqlite::Error> for Unwritten {
    fn from(error: rusqlite::Error) -> Self {
        Self::Fault(Fault::of(&error))
    }
}

impl From<io::Error> for Unwritten {
    fn from(error: io::Error) -> Self {
        Self::Fault(Fault::new(FaultKind::Damaged, format!("changes cannot be read: {error}")))
    }
}

impl Base {
    /// Opens the database for writing, creating it if needed.
    pub(in crate::db) fn open(path: &Path) -> Result<Self, Fault> {
        let files = Clock::register();
        let connection = connection::open_base(path, &files)?;
        let page_bytes = connection.pragma_query_value(None, "page_size", |row| row.get(0));
        let page_bytes: u32 = page_bytes.map_err(|error| Fault::of(&error))?;
        let page_bytes = page_bytes as usize;
        let mut base = Self {
            connection,
            _files: files,
            page_bytes,
            pages: Cell::new(None),
            has_read_tables: true,
            stale_counts: vec![[0; 4]],
            unchecked_bytes: Cell::new(0),
        };
        let stale = base.stale_count().map_err(|error| Fault::of(&error))?;
        base.stale_counts.extend(stale);
        Ok(base)
    }

    fn stale_count(&self) -> rusqlite::Result<Option<[u8; 4]>> {
        let mut start = [0; PAGE_COUNT.end];
        self.read(1, &mut start)?;
        let [.., a, b, c, d] = start;
        Ok(([a, b, c, d] != self.pages()?.to_be_bytes()).then_some([a, b, c, d]))
    }

    /// Returns the connection for internal use between transactions.
    pub(in crate::db) fn connection(&mut self) -> &mut Connection {
        self.has_read_tables = true;
        self.pages.set(None);
        &mut self.connection
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    /// Pages in the database.
    pub(super) fn pages(&self) -> rusqlite::Result<u32> {
        if let Some(pages) = self.pages.get() {
            return Ok(pages);
        }
        let pages = self.count_pages()?;
        self.pages.set(Some(pages));
        Ok(pages)
    }

    fn count_pages(&self) -> rusqlite::Result<u32> {
        self.connection.prepare_cached("PRAGMA page_count")?.query_row([], |row| row.get(0))
    }

    /// Reads a page. A missing page reads as zeros.
    pub(super) fn read(&self, number: u32, into: &mut [u8]) -> rusqlite::Result<()> {
        let sql = "SELECT data FROM sqlite_dbpage('main') WHERE pgno=?1";
        let mut select = self.connection.prepare_cached(sql)?;
        let found = select.query_row([number], |row| {
            let data = row.get_ref(0)?.as_blob()?;
            into.copy_from_slice(&data[..into.len().min(data.len())]);
            Ok(())
        });
        if found.optional()?.is_none() {
            into.fill(0);
        }
        Ok(())
    }

    /// Like `read`, but returns the page as a write transaction finds it.
    pub(super) fn read_to_write(&self, number: u32, into: &mut [u8]) -> rusqlite::Result<()> {
        self.read(number, into)?;
        if number == 1 {
            into[PAGE_COUNT].copy_from_slice(&self.pages()?.to_be_bytes());
        }
        Ok(())
    }

    /// Computes the missing page checksums. The main file must hold the whole database.
    pub(in crate::db) fn learn_sums(&self, known: &Sums, database: &str) {
        let mut page = vec![0; self.page_bytes];
        for number in known.missing(self.pages().unwrap_or(0)) {
            if self.read(number, &mut page).is_err() {
                return;
            }
            known.compare(database, number, page_sums::sum(&page));
        }
    }

    /// The checksum of all pages.
    pub(in crate::db) fn sum(&self) -> rusqlite::Result<Chain> {
        let mut chain = Chain::default();
        let mut page = vec![0; self.page_bytes];
        self.run("BEGIN")?;
        let summed = self.pages().and_then(|pages| {
            (1..=pages).try_for_each(|number| {
                self.read(number, &mut page)?;
                without_counters(number, &mut page);
                chain.add(number, &[], &page);
                meanwhile::run();
                Ok(())
            })
        });
        self.run("COMMIT")?;
        summed.map(|()| chain)
    }

    /// Writes steps in order in one transaction. Stops early when the page buffer fills or the
    /// database shrinks. `check_size` may refuse the database's new size in bytes.
    pub(super) fn write(
        &mut self,
        steps: &mut [Changed<'_>],
        check_size: &dyn Fn(u64) -> Result<(), Fault>,
    ) -> Result<Written, Unwritten> {
        if self.has_read_tables {
            raw::forget_pages(&self.connection);
            self.has_read_tables = false;
        }
        self.run("BEGIN IMMEDIATE")?;
        let written = self.write_steps(steps).and_then(|written| {
            if self.unchecked_bytes.get() > UNCHECKED_BYTES_MAX {
                // The WAL must have its full size before the free space is measured.
                self.connection.cache_flush()?;
                let bytes = u64::from(written.pages) * self.page_bytes as u64;
                check_size(bytes).map_err(Unwritten::Fault)?;
                self.unchecked_bytes.set(0);
            }
            self.run("COMMIT")?;
            Ok(written)
        });
        self.pages.set(written.as_ref().ok().map(|written| written.pages));
        if written.is_err() {
            self.has_read_tables = true;
            if !self.connection.is_autocommit() {
                self.run("ROLLBACK")?;
            }
        }
        let written = written?;
        if written.has_first {
            // The schema may have changed. Load it now, then drop the pages parsed for it.
            self.count_pages()?;
            raw::forget_pages(&self.connection);
        }
        Ok(written)
    }

    fn write_steps(&self, steps: &mut [Changed<'_>]) -> Result<Written, Unwritten> {
        let mut writing = Writing::new(self)?;
        let mut count = 0;
        for Changed { changes, step } in steps {
            writing.take(*changes, *step)?;
            count += 1;
            if writing.is_over {
                break;
            }
        }
        let (pages, has_new_schema) = (writing.pages, writing.has_new_schema);
        Ok(Written { count, pages, has_new_schema, has_first: writing.finish()? })
    }

    fn run(&self, sql: &str) -> rusqlite::Result<()> {
        self.connection.prepare_cached(sql)?.execute([]).map(drop)
    }
}

/// The result of a write transaction.
pub(super) struct Written {
    /// Number of steps written.
    pub(super) count: usize,
    pub(super) has_new_schema: bool,
    /// Pages in the database.
    pages: u32,
    /// Whether page 1 has changed.
    has_first: bool,
}

/// An open write transaction.
struct Writing<'b> {
    base: &'b Base,
    insert: CachedStatement<'b>,
    /// Page count before the transaction. `pages` is the count after the steps so far.
    before: u32,
    pages: u32,
    /// Pages that are yet to be written.
    held: BTreeMap<u32, Vec<u8>>,
    /// Set when no further step may be applied, because `page` could return stale content.
    is_over: bool,
    has_new_schema: bool,
}

impl<'b> Writing<'b> {
    fn new(base: &'b Base) -> Result<Self, Unwritten> {
        let sql = "INSERT INTO sqlite_dbpage(pgno, data) VALUES(?1, ?2)";
        let insert = base.connection.prepare_cached(sql)?;
        let before = base.pages()?;
        Ok(Self {
            base,
            insert,
            before,
            pages: before,
            held: BTreeMap::new(),
            is_over: false,
            has_new_schema: false,
        })
    }

    /// Applies one step, which must end with the leader's checksum.
    fn take(&mut self, changes: &mut dyn BufRead, step: Step) -> Result<(), Unwritten> {
        let mut changes = Decoder::new(changes, step.from)?;
        if changes.page_bytes != self.base.page_bytes {
            return Err(Unwritten::Differs);
        }
        let mut last = self.pages;
        while let Some(number) = changes.next_page()? {
            if number > last {
                self.add_empty(last + 1..number)?;
                last = number;
            }
            let mut page = self.page(number)?;
            if number == 1 {
                let cookie = page[SCHEMA_COOKIE].to_vec();
                changes.patch_first(&mut page, &self.base.stale_counts)?;
                self.has_new_schema |= page[SCHEMA_COOKIE] != cookie;
            } else {
                changes.patch(&mut page)?;
            }
            self.hold(number, page)?;
        }
        self.add_empty(last + 1..changes.pages.saturating_add(1))?;
        if changes.pages < self.pages {
            self.held.split_off(&(changes.pages + 1));
            self.is_over = true;
        }
        self.is_over |= self.held.len() > HELD_MAX / 2;
        self.pages = changes.pages;
        if changes.chain() != step.to {
            self.held.insert(1, changes.other_first(step.to).ok_or(Unwritten::Differs)?);
        }
        Ok(())
    }

    /// Returns a page with the steps so far applied.
    fn page(&self, number: u32) -> rusqlite::Result<Vec<u8>> {
        if let Some(page) = self.held.get(&number) {
            return Ok(page.clone());
        }
        let mut page = vec![0; self.base.page_bytes];
        if number <= self.before {
            self.base.read(number, &mut page)?;
            without_counters(number, &mut page);
        }
        Ok(page)
    }

    /// Adds zeroed pages, because the file may hold stale data past the end of the database.
    fn add_empty(&mut self, pages: Range<u32>) -> rusqlite::Result<()> {
        let unused = PENDING_BYTE / self.base.page_bytes + 1;
        for number in pages.filter(|number| *number as usize != unused) {
            self.hold(number, vec![0; self.base.page_bytes])?;
        }
        Ok(())
    }

    fn hold(&mut self, number: u32, page: Vec<u8>) -> rusqlite::Result<()> {
        self.held.insert(number, page);
        if self.held.len() > HELD_MAX {
            self.is_over = true;
            self.write_held()?;
        }
        Ok(())
    }

    /// Writes all buffered pages except page 1, which must come last. A schema change in page 1
    /// makes SQLite reload the schema at once, so the other pages must already be there.
    fn write_held(&mut self) -> rusqlite::Result<()> {
        let first = self.held.remove(&1);
        while let Some((number, page)) = self.held.pop_first() {
            self.insert.execute((number, &page))?;
            self.base.unchecked_bytes.update(|bytes| bytes.saturating_add(page.len()));
        }
        self.held.extend(first.map(|first| (1, first)));
        Ok(())
    }

    /// Writes the remaining pages and returns whether page 1 changed.
    fn finish(mut self) -> rusqlite::Result<bool> {
        self.write_held()?;
        let first = self.held.remove(&1);
        if let Some(first) = &first {
            self.insert.execute((1, first))?;
        }
        if self.pages < self.before {
            self.insert.execute((self.pages + 1, Null))?;
        }
        Ok(first.is_some())
    }
}
