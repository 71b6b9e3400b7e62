//! The database as the log has made it: pages are written here, and no SQL of a user runs.
//!
//! Pages are read and written through SQLite's own table of them, so that locks, WAL and readers are
//! SQLite's to look after. What SQLite remembers of pages that change under it must go with each
//! transaction: it would take an old list of cells for the new one.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::ops::Range;
use std::path::Path;

use rusqlite::types::Null;
use rusqlite::{CachedStatement, Connection, OptionalExtension as _};

use super::changes::{Chain, Decoder, without_counters};
use super::draft::Step;
use crate::db::files::page_sums::{self, Sums};
use crate::db::run::fault::{Fault, FaultKind};
use crate::db::run::vfs::Clock;
use crate::db::run::{connection, meanwhile, raw};

/// The page with this byte holds SQLite's locks and nothing else (SQLite: fileformat2.html, section 1.4).
const PENDING_BYTE: usize = 1 << 30;

/// The connection that writes. It closes before the file system that it was opened with goes away:
/// fields drop in this order.
pub(in crate::db) struct Base {
    connection: Connection,
    _files: Clock,
    page_bytes: usize,
    /// Pages in the database, once they were counted. Nobody else changes it.
    pages: Cell<Option<u32>>,
    /// SQLite may remember what it has made of some pages.
    has_read_tables: bool,
}

/// Pages held in memory until they are written: few steps change more, and each page is then written
/// once for many of them.
const HELD_MAX: usize = 1024;

/// What a step has changed.
pub(super) struct Changed<'a> {
    pub(super) changes: &'a mut dyn BufRead,
    pub(super) step: Step,
}

/// Why changes were not written. Nothing of them is there.
#[derive(Debug)]
pub(super) enum Unwritten {
    /// The database is not what they were made from, though the log says so.
    Differs,
    /// This node's own trouble.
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
    /// Opens the database for writing, making it if there is none.
    ///
    /// # Errors
    /// What keeps the file from being opened.
    pub(in crate::db) fn open(path: &Path) -> Result<Self, Fault> {
        let files = Clock::register();
        let connection = connection::open_base(path, &files)?;
        let page_bytes = connection.pragma_query_value(None, "page_size", |row| row.get(0));
        let page_bytes: u32 = page_bytes.map_err(|error| Fault::of(&error))?;
        let page_bytes = page_bytes as usize;
        Ok(Self {
            connection,
            _files: files,
            page_bytes,
            pages: Cell::new(None),
            has_read_tables: true,
        })
    }

    /// The connection, for what the server itself does between transactions.
    pub(in crate::db) fn connection(&mut self) -> &mut Connection {
        self.has_read_tables = true;
        self.pages.set(None);
        &mut self.connection
    }

    /// Bytes in a page.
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

    /// Reads a page; zeros if there is none.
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

    /// Has those checksums learned that are not known of the main file, which is the whole database.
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
    pub(super) fn sum(&self) -> rusqlite::Result<Chain> {
        let mut chain = Chain::default();
        let mut page = vec![0; self.page_bytes];
        self.run("BEGIN")?;
        let summed = self.pages().and_then(|pages| {
            (1..=pages).try_for_each(|number| {
                self.read(number, &mut page)?;
                without_counters(number, &mut page);
                chain.add(number, &[], &page);
                meanwhile::look();
                Ok(())
            })
        });
        self.run("COMMIT")?;
        summed.map(|()| chain)
    }

    /// Writes the changes of one step after the other, in one transaction: all, or as many as may be
    /// held in memory at a time; how many.
    pub(super) fn write(&mut self, steps: &mut [Changed<'_>]) -> Result<usize, Unwritten> {
        if self.has_read_tables {
            raw::forget_pages(&self.connection);
            self.has_read_tables = false;
        }
        self.run("BEGIN IMMEDIATE")?;
        let written = self.write_steps(steps).and_then(|written| {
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
        let Written { count, has_first, .. } = written?;
        if has_first {
            // There may be a new schema. It is read now, for what was read of it must be forgotten.
            self.count_pages()?;
            raw::forget_pages(&self.connection);
        }
        Ok(count)
    }

    fn write_steps(&self, steps: &mut [Changed<'_>]) -> Result<Written, Unwritten> {
        let mut writing = Writing::new(self)?;
        let mut count = 0;
        for Changed { changes, step } in steps {
            if writing.take(*changes, step.from)? != step.to {
                return Err(Unwritten::Differs);
            }
            count += 1;
            if writing.is_over {
                break;
            }
        }
        let pages = writing.pages;
        Ok(Written { count, pages, has_first: writing.finish()? })
    }

    fn run(&self, sql: &str) -> rusqlite::Result<()> {
        self.connection.prepare_cached(sql)?.execute([]).map(drop)
    }
}

/// What a transaction has come to.
struct Written {
    /// Steps that were taken.
    count: usize,
    /// Pages in the database.
    pages: u32,
    /// Whether page 1 has changed.
    has_first: bool,
}

/// A transaction under way.
struct Writing<'b> {
    base: &'b Base,
    insert: CachedStatement<'b>,
    /// Pages in the database before it, and after the steps so far.
    before: u32,
    pages: u32,
    /// Pages that are yet to be written.
    held: BTreeMap<u32, Vec<u8>>,
    /// No further step may be taken: not all pages could be read as they are by now.
    is_over: bool,
}

impl<'b> Writing<'b> {
    fn new(base: &'b Base) -> Result<Self, Unwritten> {
        let sql = "INSERT INTO sqlite_dbpage(pgno, data) VALUES(?1, ?2)";
        let insert = base.connection.prepare_cached(sql)?;
        let before = base.pages()?;
        Ok(Self { base, insert, before, pages: before, held: BTreeMap::new(), is_over: false })
    }

    /// Takes a step; where on the chain it has led.
    fn take(&mut self, changes: &mut dyn BufRead, from: Chain) -> Result<Chain, Unwritten> {
        let mut changes = Decoder::new(changes, from)?;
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
            changes.patch(&mut page)?;
            self.hold(number, page)?;
        }
        self.add_empty(last + 1..changes.pages.saturating_add(1))?;
        if changes.pages < self.pages {
            self.held.split_off(&(changes.pages + 1));
            self.is_over = true;
        }
        self.is_over |= self.held.len() > HELD_MAX / 2;
        self.pages = changes.pages;
        Ok(changes.chain())
    }

    /// A page as the steps so far have left it.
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

    /// Adds pages that hold nothing: what the file has behind its end is not known to be empty.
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

    /// Writes what is held but for page 1, which comes last: with a new schema in it, SQLite reads that
    /// before it goes on, and all of it must be there by then.
    fn write_held(&mut self) -> rusqlite::Result<()> {
        let first = self.held.remove(&1);
        while let Some((number, page)) = self.held.pop_first() {
            self.insert.execute((number, &page))?;
        }
        self.held.extend(first.map(|first| (1, first)));
        Ok(())
    }

    /// Whether page 1 has changed.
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
