//! The committed database: its files, and the write-back cache in front of them. The writer thread
//! writes the pages of committed entries here, and no user SQL runs on this connection.
//!
//! Pages are written through the `sqlite_dbpage` virtual table, so that SQLite handles locks, the
//! WAL and readers. Any b-tree pages that SQLite has parsed must be dropped from its page cache
//! before a write, because it would otherwise use a stale cell list for the new page.
//!
//! A *step* is the page changes of one entry. This file writes steps directly to the WAL, and
//! `caching` applies them to the cache.

use std::cell::Cell;
use std::io::{self, BufRead};
use std::ops::Range;
use std::sync::Arc;

use rusqlite::types::Null;
use rusqlite::{Connection, OptionalExtension as _};

use super::changes::{ChainChecksum, PAGE_COUNT, without_counters};
use super::draft::ChainStep;
use super::page_writer::PageWriter;
use crate::common::memory;
use crate::engine::cache::{OldReads, PageSlots, StoredPages, UnflushedPins, WriteBackCache};
use crate::engine::files::page_sums::PageSums;
use crate::engine::run::checksum_vfs::{self, ChecksumRegistration};
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::vfs::WriterVfs;
use crate::engine::run::{connection, meanwhile, raw};
use crate::engine::undo_log::recorder::UndoRecorder;

/// The page that contains this offset is reserved for SQLite's locks (SQLite: fileformat2.html,
/// section 1.4).
pub(in crate::engine) const PENDING_BYTE: usize = 1 << 30;

/// The schema's version in page 1 (SQLite: fileformat2.html, section 1.3.9).
pub(super) const SCHEMA_COOKIE: Range<usize> = 40..44;

/// Checks the database's new size in bytes, and may refuse it.
type CheckSize<'c> = &'c dyn Fn(u64) -> Result<(), Fault>;

/// The committed database, with the connection that writes its pages. The connection must be
/// dropped before the cache's files.
pub(in crate::engine) struct BaseDatabase {
    connection: Connection,
    _files: WriterVfs,
    _registration: ChecksumRegistration,
    pub(in crate::engine) cache: WriteBackCache,
    /// The storage for the cache's pages.
    pub(in crate::engine) slots: Arc<PageSlots>,
    pub(in crate::engine) old_reads: OldReads,
    /// The cache versions that snapshots hold, and whose pages are not all in the files yet.
    pub(in crate::engine) unflushed_pins: UnflushedPins,
    /// The disk space that is known to be allocated to the WAL file.
    pub(in crate::engine) reserved_bytes: u64,
    page_bytes: usize,
    /// The page count of the files. No other connection changes it.
    pages: u32,
    /// Whether the header's page count is still wrong. SQLite corrects it in the first transaction.
    pub(super) has_stale_count: bool,
    /// Whether SQLite's cache may hold parsed b-tree pages.
    has_read_tables: bool,
    /// Page counts that the header may have had before SQLite corrected it.
    stale_counts: Vec<[u8; 4]>,
    /// Bytes of pages written since the last check that the disk has space for a checkpoint.
    unchecked_bytes: Cell<usize>,
}

/// The free space is checked after this many bytes of pages, so that small transactions rarely pay
/// for a check.
const UNCHECKED_BYTES_MAX: usize = 1 << 20;

pub(super) const INSERT: &str = "INSERT INTO sqlite_dbpage(pgno, data) VALUES(?1, ?2)";

/// A step and its encoded page changes.
pub(in crate::engine) struct StepChanges<'a> {
    pub(in crate::engine) changes: &'a mut dyn BufRead,
    /// The chain checksum (the running checksum over all page changes) before and after the step.
    pub(in crate::engine) step: ChainStep,
    /// The index of the step's entry, if that entry changes data.
    pub(in crate::engine) change: Option<u64>,
}

/// Why changes were not written. The database is unchanged.
#[derive(Debug)]
pub(in crate::engine) enum PageWriteError {
    /// The local pages differ from the ones that the changes were computed from.
    Differs,
    /// A failure local to this node.
    Fault(Fault),
}

impl From<rusqlite::Error> for PageWriteError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Fault(Fault::from_sqlite(&error))
    }
}

impl From<io::Error> for PageWriteError {
    fn from(error: io::Error) -> Self {
        Self::Fault(Fault::new(FaultKind::Damaged, format!("changes cannot be read: {error}")))
    }
}

impl BaseDatabase {
    /// Opens the database for writing, creating it if needed.
    pub(in crate::engine) fn open(sums: &PageSums) -> Result<Self, Fault> {
        let (path, registration, files) =
            (sums.database(), ChecksumRegistration::new(sums), WriterVfs::new());
        let connection = connection::open_base(path, &files)?;
        let number = |name| connection.pragma_query_value(None, name, |row| row.get(0));
        let sizes = number("page_count").and_then(|pages| Ok((pages, number("page_size")?)));
        let (pages, page_bytes): (u32, u32) = sizes.map_err(|error| Fault::from_sqlite(&error))?;
        if page_bytes != sums.page_bytes() {
            return Err(Fault::damaged("its header is not that of a database"));
        }
        let stored =
            StoredPages::open(sums.clone(), pages).map_err(|error| Fault::unreadable(&error))?;
        let cache = WriteBackCache::new(stored);
        let (page_bytes, dir) = (page_bytes as usize, path.parent().unwrap_or(path));
        let mut base = Self {
            connection,
            _files: files,
            _registration: registration,
            cache,
            slots: Arc::new(PageSlots::new(dir, page_bytes, memory::shares().cache_bytes())),
            old_reads: OldReads::default(),
            unflushed_pins: UnflushedPins::default(),
            reserved_bytes: 0,
            page_bytes,
            pages,
            has_stale_count: false,
            has_read_tables: true,
            stale_counts: vec![[0; 4]],
            unchecked_bytes: Cell::new(0),
        };
        let stale = base.stale_count().map_err(|error| Fault::from_sqlite(&error))?;
        base.stale_counts.extend(stale);
        base.has_stale_count = stale.is_some();
        Ok(base)
    }

    /// Returns the page count in the header if it differs from the real page count.
    fn stale_count(&self) -> rusqlite::Result<Option<[u8; 4]>> {
        let mut start = [0; PAGE_COUNT.end];
        self.read(1, &mut start)?;
        let [.., a, b, c, d] = start;
        Ok(([a, b, c, d] != self.pages.to_be_bytes()).then_some([a, b, c, d]))
    }

    /// Gives access to the connection between transactions. It sees the files, and not the cache.
    pub(in crate::engine) fn with_connection<T>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> T,
    ) -> T {
        self.has_read_tables = true;
        let result = work(&mut self.connection);
        // After a checkpoint, this sends reads straight to the main file.
        self.cache.version().stored.note_copied();
        result
    }

    pub(in crate::engine) fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    fn count_pages(&self) -> rusqlite::Result<u32> {
        self.connection.prepare_cached("PRAGMA page_count")?.query_row([], |row| row.get(0))
    }

    /// The checksum of all pages in the files.
    pub(in crate::engine) fn sum(&self) -> rusqlite::Result<ChainChecksum> {
        let mut chain = ChainChecksum::default();
        let mut page = vec![0; self.page_bytes];
        self.run("BEGIN")?;
        let summed = (1..=self.pages).try_for_each(|number| {
            self.read(number, &mut page)?;
            without_counters(number, &mut page);
            chain.add(number, &[], &page);
            meanwhile::run();
            Ok(())
        });
        self.run("COMMIT")?;
        summed.map(|()| chain)
    }

    /// Writes steps in order in one transaction. Stops early when the page buffer fills or the
    /// database shrinks. The cache must be empty.
    pub(in crate::engine) fn write(
        &mut self,
        steps: &mut [StepChanges<'_>],
        check_size: CheckSize<'_>,
        undo: &mut UndoRecorder,
    ) -> Result<WrittenSteps, PageWriteError> {
        self.begin()?;
        let written = self.write_steps(steps, undo);
        match &written {
            Ok(written) => {
                self.end(Ok(written.commit), check_size).map_err(PageWriteError::Fault)?;
            }
            Err(_) => self.rollback()?,
        }
        written
    }

    fn write_steps(
        &self,
        steps: &mut [StepChanges<'_>],
        undo: &mut UndoRecorder,
    ) -> Result<WrittenSteps, PageWriteError> {
        let mut writing = PageWriter::new(self, self.page_bytes, self.pages, &self.stale_counts);
        let (mut count, mut last_change) = (0, None);
        for StepChanges { changes, step, change } in steps {
            writing.apply(*changes, *step, undo)?;
            count += 1;
            last_change = change.or(last_change);
            if writing.must_commit {
                break;
            }
        }
        let (pages, has_new_schema) = (writing.pages, writing.has_new_schema);
        let steps = self.cache.version().steps;
        let commit = CommitInfo { pages, steps, last_change, has_page_one: writing.finish()? };
        Ok(WrittenSteps { count, has_new_schema, commit })
    }

    pub(super) fn begin(&mut self) -> rusqlite::Result<()> {
        if std::mem::take(&mut self.has_read_tables) {
            raw::forget_pages(&self.connection);
        }
        self.run("BEGIN IMMEDIATE")
    }

    /// Commits the transaction and makes it visible to reads, or rolls it back after a fault.
    pub(super) fn end(
        &mut self,
        commit: Result<CommitInfo, Fault>,
        check_size: CheckSize<'_>,
    ) -> Result<(), Fault> {
        let to_fault = |error| Fault::from_sqlite(&error);
        let committed = commit.and_then(|commit| {
            if self.unchecked_bytes.get() > UNCHECKED_BYTES_MAX {
                // The WAL must have its full size before the free space is measured.
                self.connection.cache_flush().map_err(to_fault)?;
                check_size(u64::from(commit.pages) * self.page_bytes as u64)?;
                self.unchecked_bytes.set(0);
            }
            self.run("COMMIT").map(|()| commit).map_err(to_fault)
        });
        if committed.is_err() {
            self.rollback().map_err(to_fault)?;
        }
        let CommitInfo { pages, steps, last_change, has_page_one: has_first } = committed?;
        self.publish_commit(pages, steps, last_change)?;
        if has_first {
            // The schema may have changed. Load it now, then drop the pages parsed for it.
            self.has_read_tables = true;
            self.count_pages().map_err(to_fault)?;
        }
        Ok(())
    }

    /// Switches reads to the files as of the last commit, which contains the cache's first `steps`
    /// steps.
    pub(in crate::engine) fn publish_commit(
        &mut self,
        pages: u32,
        steps: u64,
        last_change: Option<u64>,
    ) -> Result<(), Fault> {
        // Holding the old version keeps the flushed pages from being freed under the cache's lock.
        let old = self.cache.version();
        let stored = old.stored.after(pages).map(Arc::new).map_err(|error| {
            Fault::fatal(format!("the WAL index cannot be read after a commit: {error}"))
        })?;
        (self.pages, self.has_stale_count) = (pages, false);
        self.cache.publish(|version| {
            version.note_commit(steps, &stored);
            version.last_change = last_change.unwrap_or(version.last_change);
        });
        self.unflushed_pins.note_commit(steps, &stored);
        self.old_reads.add(&old.stored);
        Ok(())
    }

    fn rollback(&mut self) -> rusqlite::Result<()> {
        self.has_read_tables = true;
        if self.connection.is_autocommit() { Ok(()) } else { self.run("ROLLBACK") }
    }

    fn run(&self, sql: &str) -> rusqlite::Result<()> {
        self.connection.prepare_cached(sql)?.execute([]).map(drop)
    }
}

/// Reads a page of the files. A missing page reads as zeros.
pub(super) fn read_page(
    connection: &Connection,
    number: u32,
    into: &mut [u8],
) -> rusqlite::Result<()> {
    let sql = "SELECT data FROM sqlite_dbpage('main') WHERE pgno=?1";
    let result = connection.prepare_cached(sql)?.query_row([number], |row| {
        let data = row.get_ref(0)?.as_blob()?;
        into.copy_from_slice(&data[..into.len().min(data.len())]);
        Ok(())
    });
    if result.optional()?.is_none() {
        into.fill(0);
    }
    Ok(())
}

/// A database whose pages a transaction writes.
pub(super) trait PageFile {
    fn connection(&self) -> &Connection;

    fn read(&self, number: u32, into: &mut [u8]) -> rusqlite::Result<()> {
        read_page(self.connection(), number, into)
    }

    fn insert(&self, number: u32, page: &[u8]) -> rusqlite::Result<()>;

    /// Drops all but the first `pages` pages. This must be the last operation of a transaction.
    fn truncate(&self, pages: u32) -> rusqlite::Result<()> {
        self.connection().prepare_cached(INSERT)?.execute((pages + 1, Null)).map(drop)
    }
}

impl PageFile for BaseDatabase {
    fn connection(&self) -> &Connection {
        &self.connection
    }

    fn insert(&self, number: u32, page: &[u8]) -> rusqlite::Result<()> {
        self.unchecked_bytes.update(|bytes| bytes.saturating_add(page.len()));
        let mut insert = self.connection.prepare_cached(INSERT)?;
        let inserted = checksum_vfs::overwriting(number, || insert.execute((number, page)));
        inserted.map(drop).inspect_err(|_| raw::forget_pages(&self.connection))
    }
}

/// The result of a write transaction.
pub(in crate::engine) struct WrittenSteps {
    /// Number of steps written.
    pub(in crate::engine) count: usize,
    pub(in crate::engine) has_new_schema: bool,
    commit: CommitInfo,
}

/// The state of the files after a transaction.
#[derive(Clone, Copy)]
pub(super) struct CommitInfo {
    /// The size of the database in pages.
    pub(super) pages: u32,
    /// The number of the cache's steps that the files contain.
    pub(super) steps: u64,
    /// The last entry that changed data, or `None` if the commit changes none or only flushes the
    /// cache.
    pub(super) last_change: Option<u64>,
    /// Whether page 1 has changed.
    pub(super) has_page_one: bool,
}
