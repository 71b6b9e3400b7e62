//! Measures the disk usage of the database and its WAL, and decides how far the database may grow.
//!
//! The writer thread uses these methods of `StateMachine` to keep the disk from filling up. A
//! changed page passes through the cache and the WAL before a checkpoint copies it into the main
//! file, and only a checkpoint frees the WAL. There must therefore always be enough free space for
//! the next checkpoint.

use std::io::BufRead;

use super::files::wal_index::WalPosition;
use super::files::{checkpoint, mark, wal};
use super::run::fault::Fault;
use super::state_machine::{StateMachine, Wal};
use super::write::changes::{ChainChecksum, ChangeDecoder};
use crate::common::os;
use crate::common::os::fs;
use crate::replication::raft::EntryId;

/// Offset of the number of free pages in page 1 (SQLite: fileformat2.html, section 1.3).
const FREE_PAGES_AT: usize = 36;

impl StateMachine {
    /// Returns the WAL's size. The pages in the cache count as frames that are still to be copied.
    pub fn wal(&mut self) -> Result<Wal, Fault> {
        let WalPosition { frames, copied, .. } = self.position()?;
        let bytes = |frames: u32| u64::from(frames) * self.frame_bytes();
        let cached = self.cached_bytes();
        Ok(Wal { bytes: bytes(frames) + cached, to_copy: bytes(frames - copied) + cached })
    }

    pub(super) fn position(&self) -> Result<WalPosition, Fault> {
        self.base.cache.version().stored.position().map_err(|error| Fault::unreadable(&error))
    }

    pub(super) fn frame_bytes(&self) -> u64 {
        (self.base.page_bytes() + wal::FRAME_HEADER_BYTES) as u64
    }

    /// Bytes that flushing the cache adds to the WAL.
    pub(crate) fn cached_bytes(&self) -> u64 {
        self.base.cache.version().cached() as u64 * self.frame_bytes()
    }

    /// Bytes of the pages in the cache's temporary file. Long-running reads can keep many pages
    /// there.
    pub(crate) fn spilled_bytes(&self) -> u64 {
        self.base.slots.disk_bytes()
    }

    /// Frees the verified pages that are kept in memory, unless a read has used them since the last
    /// call.
    pub(crate) fn release_unused_pages(&self) {
        self.marked.sums().resident().release_if_unused();
    }

    /// Returns the total size of free pages, which SQLite reuses before growing the file.
    pub fn spare_bytes(&mut self) -> Result<u64, Fault> {
        let mut pages = [0; 4];
        let read = self.base.cache.version().read(1, FREE_PAGES_AT, &mut pages);
        read.map_err(|error| Fault::unreadable(&error))?;
        Ok(u64::from(u32::from_be_bytes(pages)) * self.base.page_bytes() as u64)
    }

    /// Truncates a fully checkpointed WAL to free disk space.
    pub fn shrink_wal(&mut self) -> Result<(), Fault> {
        self.finish_write_back()?;
        self.base.reserved_bytes = 0;
        self.base.with_connection(checkpoint::shrink).map_err(|error| Fault::from_sqlite(&error))
    }

    /// Durably truncates the WAL. Returns false if it is not fully copied, or a read still uses it.
    pub(crate) fn erase_wal(&mut self) -> Result<bool, Fault> {
        self.shrink_wal()?;
        let path = wal::path_of(&self.marked.database());
        if fs::is_present(&path) {
            let synced = crate::common::disk::durable::sync_file(&path);
            synced.map_err(|error| Fault::unwritable(&error))?;
        }
        Ok(self.wal_file_bytes() == 0)
    }

    /// Frees the part of the WAL file after its last commit. A failed transaction can leave so much
    /// there that no disk space remains for the checkpoint. The cache is flushed first, so that it
    /// can use the space reserved for it.
    pub(crate) fn trim_wal(&mut self) -> Result<(), Fault> {
        self.on_base(|_| Ok(()))?;
        self.base.reserved_bytes = 0;
        let used = u64::from(self.position()?.frames) * self.frame_bytes();
        let trimmed = wal::trim(&wal::path_of(&self.marked.database()), used);
        trimmed.map_err(|error| Fault::unwritable(&error))
    }

    /// Bytes that the WAL file occupies on the disk, used or not.
    pub(crate) fn wal_file_bytes(&self) -> u64 {
        fs::metadata(wal::path_of(&self.marked.database())).map_or(0, |meta| meta.len())
    }

    /// Bytes of the database.
    pub(crate) fn database_bytes(&self) -> u64 {
        u64::from(self.base.cache.version().pages) * self.base.page_bytes() as u64
    }

    /// Bytes of the database after an entry with these changes.
    pub(crate) fn bytes_after(changes: impl BufRead) -> Option<u64> {
        let changes = ChangeDecoder::new(changes, ChainChecksum::default()).ok()?;
        Some(u64::from(changes.pages) * changes.page_bytes as u64)
    }

    /// The last entry that is durable in the database files.
    pub(crate) fn checkpointed(&self) -> EntryId {
        self.marked.mark().applied_state.applied
    }

    /// Whether the last checkpoint has copied the whole WAL.
    pub(crate) fn is_whole(&self) -> bool {
        matches!(self.marked.mark().state, mark::State::Whole(_))
    }

    /// Sets how much disk space the node can free for a checkpoint.
    pub(crate) fn set_freeable_bytes(&mut self, freeable_bytes: u64) {
        self.freeable_bytes = freeable_bytes;
    }

    /// Returns a check that refuses a commit if the next checkpoint would then not fit on the disk.
    /// Only a checkpoint frees the WAL, so the node could never write again.
    pub(super) fn growth_check(&self) -> impl Fn(u64) -> Result<(), Fault> + use<> {
        let (database, freeable_bytes) = (self.marked.database(), self.freeable_bytes);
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
    pub fn bytes_max(&mut self, free_bytes_min: u64) -> Option<u64> {
        let free = os::free_bytes(self.marked.folder()).ok()?.saturating_add(self.undo.log.bytes());
        let (bytes, main) = self.sizes()?;
        let free = free.saturating_sub(bytes.saturating_sub(main));
        // Below `free_bytes_min`, allow little growth, because writes that only reuse free pages
        // need the remaining space.
        let extra = free_bytes_min / if free < free_bytes_min { 64 } else { 4 };
        let half = free.saturating_sub(free_bytes_min) / 2 + extra;
        Some(bytes + half.min(free / 2))
    }

    /// Bytes by which the next checkpoint makes the main file longer.
    pub fn pending_bytes(&mut self) -> Option<u64> {
        self.sizes().map(|(bytes, main)| bytes.saturating_sub(main))
    }

    /// Bytes of the database, and of its main file; `None` if unknown.
    fn sizes(&mut self) -> Option<(u64, u64)> {
        let main = mark::Stamp::of(&self.marked.database()).ok()?.bytes;
        Some((self.database_bytes(), main))
    }
}
