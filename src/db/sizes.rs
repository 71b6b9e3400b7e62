//! Disk usage of the database and its WAL, and how far the database may grow.

use super::files::{checkpoint, mark, wal};
use super::run::fault::Fault;
use super::state_machine::{StateMachine, Wal};
use crate::os;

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

    /// Returns the size that the database may grow to on this disk, or `None` if unknown.
    ///
    /// After pending growth, it may use half of the free space above `free_bytes_min`, because new
    /// data goes to the WAL first. It also gets some of that reserve, as deletes can add pages.
    pub fn bytes_max(&mut self, free_bytes_min: u64) -> Option<u64> {
        let free = os::free_bytes(self.marked.folder()).ok()?;
        let (bytes, main) = self.sizes()?;
        let free = free.saturating_sub(bytes.saturating_sub(main));
        let half = free.saturating_sub(free_bytes_min) / 2 + free_bytes_min / 4;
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
