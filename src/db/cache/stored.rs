//! Reads the pages that the main file and the WAL held at one commit, without a connection.
//!
//! It takes none of SQLite's locks. So no checkpoint may copy later frames while a [`Stored`] is in
//! use. The WAL may start over at any time, because the main file then holds all of its frames.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use crate::db::files::wal;
use crate::db::files::wal_index::{self, Position};
use crate::storage::durable;

/// Closing the main file or the WAL index drops SQLite's POSIX locks on it. So these stay open for
/// as long as the writer's connection.
struct Files {
    main: File,
    wal: File,
    index: File,
    page_bytes: u32,
}

/// The database in its files.
pub(in crate::db) struct Stored {
    files: Arc<Files>,
    pages: u32,
    at: Position,
    /// Each page that is in the WAL, with its last frame. Sorted.
    frames: Vec<(u32, u32)>,
    /// Whether the main file is known to hold all of `frames`.
    is_copied: AtomicBool,
}

/// The reads that began before the last commit. No checkpoint may copy while one exists.
#[derive(Clone, Default)]
pub(in crate::db) struct OldReads(Vec<Weak<Stored>>);

impl OldReads {
    /// Adds the reads of a state that a commit has just replaced.
    pub(in crate::db) fn add(&mut self, stored: &Arc<Stored>) {
        self.0.retain(|stored| stored.strong_count() > 0);
        self.0.push(Arc::downgrade(stored));
    }

    pub(in crate::db) fn exist(&self) -> bool {
        self.0.iter().any(|stored| stored.strong_count() > 0)
    }
}

impl Stored {
    /// Opens the files of a database that the writer's connection has read.
    pub(in crate::db) fn open(path: &Path, page_bytes: u32, pages: u32) -> io::Result<Self> {
        let open = |path: &Path, writes| {
            let file = OpenOptions::new().read(true).write(writes).open(path);
            file.map_err(|error| durable::at(path, &error))
        };
        let files = Files {
            main: open(path, false)?,
            wal: open(&wal::path_of(path), true)?,
            index: open(&wal::shared_memory_of(path), false)?,
            page_bytes,
        };
        Self::of(Arc::new(files), pages, Position::default(), Vec::new()).after(pages)
    }

    fn of(files: Arc<Files>, pages: u32, at: Position, frames: Vec<(u32, u32)>) -> Self {
        Self { files, pages, at, frames, is_copied: AtomicBool::new(false) }
    }

    /// Returns the state after the last commit, which has left this many pages.
    pub(in crate::db) fn after(&self, pages: u32) -> io::Result<Self> {
        let at = self.position()?;
        let continues = at.salts == self.at.salts && at.copied < self.at.frames;
        let (from, known) =
            if continues { (self.at.frames, &self.frames[..]) } else { (at.copied, &[][..]) };
        let added = wal_index::pages(&self.files.index, from..at.frames)?;
        let mut frames = Vec::with_capacity(known.len() + added.len());
        frames.extend(added.into_iter().zip(from..at.frames).rev());
        frames.extend(known);
        // The sort is stable, so the last frame of a page comes first and stays.
        frames.sort_by_key(|(page, _)| *page);
        frames.dedup_by_key(|(page, _)| *page);
        frames.shrink_to_fit();
        Ok(Self::of(Arc::clone(&self.files), pages, at, frames))
    }

    /// Where the WAL stands now.
    pub(in crate::db) fn position(&self) -> io::Result<Position> {
        Position::read(&self.files.index)
    }

    /// Notices that a checkpoint has copied everything, which makes reads faster. It must be the
    /// state after the last commit.
    pub(in crate::db) fn note_copied(&self) {
        if self.position().is_ok_and(|at| at.copied == at.frames) {
            self.is_copied.store(true, Ordering::Relaxed);
        }
    }

    /// The frames that the next transaction is likely to leave in the WAL before its own.
    pub(in crate::db) fn frames_in_use(&self) -> usize {
        if self.is_copied.load(Ordering::Relaxed) { 0 } else { self.at.frames as usize }
    }

    pub(in crate::db) fn pages(&self) -> u32 {
        self.pages
    }

    pub(in crate::db) fn page_bytes(&self) -> usize {
        self.files.page_bytes as usize
    }

    pub(in crate::db) fn main(&self) -> &File {
        &self.files.main
    }

    pub(in crate::db) fn wal(&self) -> &File {
        &self.files.wal
    }

    /// Reads a page from its byte `from` on.
    pub(super) fn read(&self, number: u32, from: usize, into: &mut [u8]) -> io::Result<()> {
        if number > self.pages {
            into.fill(0);
            return Ok(());
        }
        if !self.is_copied.load(Ordering::Relaxed)
            && let Ok(place) = self.frames.binary_search_by_key(&number, |(page, _)| *page)
            && self.read_frame(self.frames[place].1, from, into)?
        {
            return Ok(());
        }
        let offset = u64::from(number - 1) * u64::from(self.files.page_bytes) + from as u64;
        read_or_zero(&self.files.main, offset, into).map(drop)
    }

    /// Returns false if the WAL has started over. SQLite writes a frame's salts before its page,
    /// and those of the WAL before both. So they are read in the opposite order.
    fn read_frame(&self, frame: u32, from: usize, into: &mut [u8]) -> io::Result<bool> {
        let file = &self.files.wal;
        let offset = wal::frame_offset(self.files.page_bytes, frame);
        let is_whole = read_or_zero(file, offset + (wal::FRAME_HEADER_BYTES + from) as u64, into)?;
        let has_salts = |offset| -> io::Result<bool> {
            let mut salts = [0; 8];
            Ok(read_or_zero(file, offset, &mut salts)? && salts == self.at.salts)
        };
        if is_whole && has_salts(offset + wal::FRAME_SALTS_AT)? {
            return Ok(true);
        }
        match has_salts(wal::SALTS_AT)? {
            true if !is_whole => Err(io::Error::other("the WAL was cut short")),
            is_same_wal => Ok(is_same_wal),
        }
    }
}

/// Fills what lies behind the end of the file with zeros, as SQLite does. Returns false if it did.
fn read_or_zero(file: &File, mut offset: u64, mut into: &mut [u8]) -> io::Result<bool> {
    while !into.is_empty() {
        match file.read_at(into, offset) {
            Ok(0) => {
                into.fill(0);
                return Ok(false);
            }
            Ok(count) => (into, offset) = (&mut into[count..], offset + count as u64),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}
