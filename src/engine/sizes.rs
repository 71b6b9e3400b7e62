//! Measures the disk usage of the database and its WAL, and decides how far the database may grow.
//!
//! The writer thread uses these figures to keep the disk from filling up. A changed page passes
//! through the cache and the WAL before a checkpoint copies it into the main file, and only a
//! checkpoint frees the WAL. There must therefore always be enough free space for the next
//! checkpoint.

use std::io::BufRead;
use std::path::PathBuf;

use super::cache::{CacheVersion, WriteBackCache};
use super::files::wal_index::WalPosition;
use super::files::{mark, wal};
use super::run::fault::Fault;
use super::write::changes::{ChainChecksum, ChangeDecoder, peek_page_bytes};
use crate::common::os;
use crate::common::os::fs;

/// Offset of the number of free pages in page 1 (SQLite: fileformat2.html, section 1.3).
const FREE_PAGES_AT: usize = 36;

/// The size of the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wal {
    /// Bytes in use. This grows until the WAL restarts.
    pub(crate) bytes: u64,
    /// Bytes not yet copied into the main file.
    pub(crate) to_copy: u64,
}

/// Measures the committed database, its cache and its WAL.
pub(crate) struct DatabaseSizes {
    cache: WriteBackCache,
    /// The main file.
    database: PathBuf,
    page_bytes: usize,
    /// Disk space that the node can free for a checkpoint.
    freeable_bytes: u64,
}

impl DatabaseSizes {
    pub(super) fn new(cache: WriteBackCache, database: PathBuf) -> Self {
        let page_bytes = cache.version().page_bytes();
        Self { cache, database, page_bytes, freeable_bytes: 0 }
    }

    /// Switches to the file that has replaced the database.
    pub(super) fn switch_to(&mut self, cache: WriteBackCache, database: PathBuf) {
        *self = Self { freeable_bytes: self.freeable_bytes, ..Self::new(cache, database) };
    }

    /// The pages that are measured.
    pub(super) fn version(&self) -> CacheVersion {
        self.cache.version()
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    /// Whether these changes have a different page size. Applying them also advances the checkpoint
    /// record (`Mark`).
    pub(crate) fn is_resized_by(&self, changes: &mut dyn BufRead) -> bool {
        peek_page_bytes(changes).is_some_and(|bytes| bytes != self.page_bytes)
    }

    /// Returns the WAL's size. The pages in the cache count as frames that are still to be copied.
    pub(crate) fn wal(&self) -> Result<Wal, Fault> {
        let position = self.cache.version().stored.position();
        let WalPosition { frames, copied, .. } =
            position.map_err(|error| Fault::unreadable(&error))?;
        let bytes = |frames: u32| u64::from(frames) * self.frame_bytes();
        let cached = self.cached_bytes();
        Ok(Wal { bytes: bytes(frames) + cached, to_copy: bytes(frames - copied) + cached })
    }

    fn frame_bytes(&self) -> u64 {
        (self.page_bytes + wal::FRAME_HEADER_BYTES) as u64
    }

    /// Bytes that flushing the cache adds to the WAL.
    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cache.version().cached() as u64 * self.frame_bytes()
    }

    /// Returns the total size of free pages, which SQLite reuses before growing the file.
    pub(crate) fn spare_bytes(&self) -> Result<u64, Fault> {
        let mut pages = [0; 4];
        let read = self.cache.version().read(1, FREE_PAGES_AT, &mut pages);
        read.map_err(|error| Fault::unreadable(&error))?;
        Ok(u64::from(u32::from_be_bytes(pages)) * self.page_bytes as u64)
    }

    /// Bytes that the WAL file occupies on the disk, used or not.
    pub(crate) fn wal_file_bytes(&self) -> u64 {
        fs::metadata(wal::path_of(&self.database)).map_or(0, |meta| meta.len())
    }

    /// Bytes of the database.
    pub(crate) fn database_bytes(&self) -> u64 {
        u64::from(self.cache.version().pages) * self.page_bytes as u64
    }

    /// Bytes of the database after an entry with these changes.
    pub(crate) fn bytes_after(changes: impl BufRead) -> Option<u64> {
        let changes = ChangeDecoder::new(changes, ChainChecksum::default()).ok()?;
        Some(u64::from(changes.pages) * changes.page_bytes as u64)
    }

    /// Sets how much disk space the node can free for a checkpoint.
    pub(crate) fn set_freeable_bytes(&mut self, freeable_bytes: u64) {
        self.freeable_bytes = freeable_bytes;
    }

    /// Returns a check that refuses a commit if the next checkpoint would then not fit on the disk.
    /// Only a checkpoint frees the WAL, so the node could never write again.
    pub(super) fn growth_check(&self) -> impl Fn(u64) -> Result<(), Fault> + use<> {
        let (database, freeable_bytes) = (self.database.clone(), self.freeable_bytes);
        move |database_bytes| {
            let main = mark::Stamp::of(&database).map_or(u64::MAX, |main| main.bytes);
            let needed = database_bytes.saturating_sub(main).saturating_sub(freeable_bytes);
            match os::free_bytes(&database) {
                Ok(free) if free < needed => Err(Fault::disk_full(&format!(
                    "the next checkpoint would need {needed} bytes, and {free} would be free"
                ))),
                Ok(_) | Err(_) => Ok(()),
            }
        }
    }

    /// Returns the size that the database may grow to on this disk, or `None` if unknown.
    ///
    /// After pending growth, it may use half of the free space above `free_bytes_min`, because new
    /// data goes to the WAL first. It also gets some of that reserve, as deletes can add pages.
    /// The `undo_bytes` of the undo log count as free.
    pub(crate) fn bytes_max(&self, free_bytes_min: u64, undo_bytes: u64) -> Option<u64> {
        let free = os::free_bytes(self.database.parent()?).ok()?.saturating_add(undo_bytes);
        let (bytes, main) = self.sizes()?;
        let free = free.saturating_sub(bytes.saturating_sub(main));
        // Below `free_bytes_min`, allow little growth, because writes that only reuse free pages
        // need the remaining space.
        let extra = free_bytes_min / if free < free_bytes_min { 64 } else { 4 };
        let half = free.saturating_sub(free_bytes_min) / 2 + extra;
        Some(bytes + half.min(free / 2))
    }

    /// Bytes by which the next checkpoint makes the main file longer.
    pub(crate) fn pending_bytes(&self) -> Option<u64> {
        self.sizes().map(|(bytes, main)| bytes.saturating_sub(main))
    }

    /// Bytes of the database, and of its main file; `None` if unknown.
    fn sizes(&self) -> Option<(u64, u64)> {
        let main = mark::Stamp::of(&self.database).ok()?.bytes;
        Some((self.database_bytes(), main))
    }
}
