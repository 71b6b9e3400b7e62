//! Disk usage of the database and its WAL, and how far the database may grow.

use super::files::{checkpoint, mark, wal};
use super::run::fault::Fault;
use super::state_machine::{StateMachine, Wal};
use crate::os;
use crate::raft::EntryId;

impl StateMachine {
    /// Returns the WAL's size.
    pub fn wal(&mut self) -> Result<Wal, Fault> {
        let counted = self.on_base(|writer| -> rusqlite::Result<Wal> {
            let (frames, copied) = checkpoint::count(writer)?;
            let page: u32 = writer.pragma_query_value(None, "page_size", |row| row.get(0))?;
            let frame = u64::from(page) + wal::FRAME_HEADER_BYTES as u64;
            let bytes = |frames: u32| u64::from(frames) * frame;
            Ok(Wal { bytes: bytes(frames), to_copy: bytes(frames - copied.min(frames)) })
        });
        counted.map_err(|error| Fault::of(&error))
    }

    /// Returns the total size of free pages, which SQLite reuses before growing the file.
    pub fn spare_bytes(&mut self) -> Result<u64, Fault> {
        let pages = self.number("freelist_count").map_err(|error| Fault::of(&error))?;
        let page = self.number("page_size").map_err(|error| Fault::of(&error))?;
        Ok(pages * page)
    }

    fn number(&mut self, name: &str) -> rusqlite::Result<u64> {
        let asked = |writer: &mut rusqlite::Connection| {
            writer.pragma_query_value(None, name, |row| row.get::<_, u32>(0))
        };
        self.on_base(asked).map(u64::from)
    }

    /// Truncates a fully checkpointed WAL to free disk space.
    pub fn shrink_wal(&mut self) -> Result<(), Fault> {
        let shrunk = self.on_base(checkpoint::shrink);
        shrunk.map_err(|error| Fault::of(&error))
    }

    /// Frees the part of the WAL file behind its last commit. A failed transaction can leave so
    /// much there that the checkpoint has no room.
    pub(crate) fn trim_wal(&mut self) -> Result<(), Fault> {
        let used = self.wal()?.bytes;
        let trimmed = wal::trim(&wal::path_of(&self.marked.database()), used);
        trimmed.map_err(|error| Fault::unwritable(&error))
    }

    /// Bytes that the WAL file takes on the disk, used or not.
    pub(crate) fn wal_file_bytes(&self) -> u64 {
        std::fs::metadata(wal::path_of(&self.marked.database())).map_or(0, |found| found.len())
    }

    /// Bytes of the database, or 0 if unknown.
    pub(crate) fn database_bytes(&mut self) -> u64 {
        self.sizes().map_or(0, |(bytes, _)| bytes)
    }

    /// The last entry that is durable in the database files.
    pub(crate) fn marked(&self) -> EntryId {
        self.marked.mark().standing.applied
    }

    /// Whether the last checkpoint has copied the whole WAL.
    pub(crate) fn is_whole(&self) -> bool {
        matches!(self.marked.mark().state, mark::State::Whole(_))
    }

    /// Sets how much disk space the node can free for a checkpoint.
    pub(crate) fn count_on(&mut self, freeable_bytes: u64) {
        self.freeable_bytes = freeable_bytes;
    }

    /// Refuses a commit after which no checkpoint would fit. Only a checkpoint frees the WAL, so
    /// the node could never write again.
    pub(super) fn check_growth(&self, database_bytes: u64) -> Result<(), Fault> {
        let main = mark::Stamp::of(&self.marked.database()).map_or(u64::MAX, |main| main.bytes);
        let needed = database_bytes.saturating_sub(main).saturating_sub(self.freeable_bytes);
        match os::free_bytes(self.marked.folder()) {
            Ok(free) if free < needed => Err(Fault::disk_full(&format!(
                "the next checkpoint would need {needed} bytes, and {free} would be free"
            ))),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the size that the database may grow to on this disk, or `None` if unknown.
    ///
    /// After pending growth, it may use half of the free space above `free_bytes_min`, because new
    /// data goes to the WAL first. It also gets some of that reserve, as deletes can add pages.
    pub fn bytes_max(&mut self, free_bytes_min: u64) -> Option<u64> {
        let free = os::free_bytes(self.marked.folder()).ok()?;
        let (bytes, main) = self.sizes()?;
        let free = free.saturating_sub(bytes.saturating_sub(main));
        // Below the limit, more growth would take the room that writes to freed pages need.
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
        Some((self.number("page_count").ok()? * self.number("page_size").ok()?, main))
    }
}
