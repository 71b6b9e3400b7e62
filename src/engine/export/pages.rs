//! Streams a snapshot as a database file, without a temporary file or an extra thread.
//!
//! The stream must yield exactly its announced length or fail. A silently truncated stream could
//! be mistaken for a valid backup.

use std::io::{self, BufRead as _, Cursor, Read};

use super::snapshot::Snapshot;
use crate::engine::files::header::reset_counters;
use crate::engine::files::replace::{JOURNAL_BYTES_AT, ROLLBACK_BYTES, WAL_BYTES};
use crate::engine::write::changes::PAGE_COUNT;

/// Bytes read at a time while the snapshot is locked: some tens of microseconds of work.
const CHUNK_BYTES: usize = 256 << 10;

/// A caller's buffer of this size can hold any page, so it is filled directly, bypassing `chunk`.
const PAGE_BYTES_MAX: usize = 64 << 10;

/// The journal mode written to the header of the exported file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Journal {
    /// A WAL database, like the node's own file.
    Wal,
    /// A rollback-journal database, for programs that want a single file.
    Delete,
}

/// A reader that yields the pages of a snapshot in order.
#[derive(Debug)]
pub struct Pages {
    snapshot: Snapshot,
    journal: Journal,
    /// Whether to normalise the header fields that differ between nodes.
    is_uniform: bool,
    next_page: u32,
    chunk: Cursor<Vec<u8>>,
}

impl Pages {
    /// Creates the stream and reads the first chunk, so that errors show early.
    pub fn new(snapshot: Snapshot, journal: Journal) -> io::Result<Self> {
        Self::starting_at(snapshot, journal, 0)
    }

    /// Like `new`, but skips the first `offset` bytes.
    pub fn starting_at(snapshot: Snapshot, journal: Journal, offset: u64) -> io::Result<Self> {
        Self::open(snapshot, journal, offset, false)
    }

    /// Like `starting_at`, but all nodes with the same pages and SQLite version produce identical
    /// bytes. Log entries are never applied to such a backup, because entries from old releases
    /// need the original header.
    pub(crate) fn uniform(snapshot: Snapshot, journal: Journal, offset: u64) -> io::Result<Self> {
        Self::open(snapshot, journal, offset, true)
    }

    fn open(
        snapshot: Snapshot,
        journal: Journal,
        offset: u64,
        is_uniform: bool,
    ) -> io::Result<Self> {
        let (offset, page_bytes) = (offset.min(snapshot.bytes()), u64::from(snapshot.page_bytes()));
        let next_page = u32::try_from(offset / page_bytes).expect("it lies in the snapshot") + 1;
        let mut pages = Self { snapshot, journal, is_uniform, next_page, chunk: Cursor::default() };
        if next_page <= pages.snapshot.pages() {
            pages.fill()?;
            pages.chunk.set_position(offset % page_bytes);
        }
        Ok(pages)
    }

    /// Reads the next chunk. The chunk is empty at the end of the database.
    fn fill(&mut self) -> io::Result<()> {
        let mut chunk = std::mem::take(&mut self.chunk).into_inner();
        chunk.resize(CHUNK_BYTES, 0);
        let count = self.read_whole_pages(&mut chunk)?;
        chunk.truncate(count);
        self.chunk = Cursor::new(chunk);
        Ok(())
    }

    /// Reads as many pages as fit into `buffer`, and returns the number of bytes.
    fn read_whole_pages(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let page_bytes = self.snapshot.page_bytes() as usize;
        let fitting = u32::try_from(buffer.len() / page_bytes).unwrap_or(u32::MAX);
        let pages = fitting.min(self.snapshot.pages() + 1 - self.next_page);
        let buffer = &mut buffer[..pages as usize * page_bytes];
        self.snapshot.read_pages(self.next_page, buffer)?;
        if self.next_page == 1 {
            self.adjust_header(buffer);
        }
        self.next_page += pages;
        Ok(buffer.len())
    }

    fn adjust_header(&self, header: &mut [u8]) {
        let mut put = |at: usize, bytes: &[u8]| header[at..at + bytes.len()].copy_from_slice(bytes);
        match self.journal {
            Journal::Wal => put(JOURNAL_BYTES_AT, &WAL_BYTES),
            Journal::Delete => put(JOURNAL_BYTES_AT, &ROLLBACK_BYTES),
        }
        if self.is_uniform {
            make_uniform(header, self.snapshot.pages());
        }
    }
}

/// Sets the header fields that differ between nodes to valid values that are the same everywhere.
pub(in crate::engine) fn make_uniform(header: &mut [u8], pages: u32) {
    // The counters count transactions, and each node batches its entries differently.
    reset_counters(header);
    header[PAGE_COUNT].copy_from_slice(&pages.to_be_bytes());
}

impl Read for Pages {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.fill_buf()?.is_empty() && self.next_page <= self.snapshot.pages() {
            if buffer.len() >= PAGE_BYTES_MAX {
                return self.read_whole_pages(buffer);
            }
            self.fill()?;
        }
        self.chunk.read(buffer)
    }
}
