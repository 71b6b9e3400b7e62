//! Implements SQLite's view of the draft (the leader's copy-on-write overlay) as a database file.
//! Writes go to the overlay, which also remembers each page's previous version. Reads fall through
//! to the committed database.

use std::io;

use super::overlay_store::PageContent;
use super::paged_file::{JOURNAL_BYTES, PagedFile};
use super::{Draft, OverlayPage, VERSION_BYTES};
use crate::common::memory;
use crate::engine::cache::ReadPurpose::Lookup;
use crate::engine::files::header::WAL_BYTES;
use crate::engine::write::prepared::ENTRY_BYTES_MAX;

impl PagedFile for Draft {
    fn page_length(&self) -> usize {
        self.page_bytes
    }

    fn length(&self) -> u64 {
        self.length
    }

    fn grow(&mut self, length: u64) {
        self.length = self.length.max(length);
    }

    fn read_page(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        self.read_version(Lookup, number, self.versions.get(&number), self.shared(), into)
    }

    fn write_page(&mut self, number: u32, bytes: &[u8]) -> io::Result<()> {
        let mut first;
        let mut bytes = bytes;
        if number == 1 {
            first = bytes.to_vec();
            first[JOURNAL_BYTES].copy_from_slice(&WAL_BYTES);
            bytes = &first;
        }
        let is_rewritten = self.written.contains_key(&number);
        match self.versions.get_mut(&number) {
            // Overwrite in place, because a second copy in the temporary buffer could take disk
            // space.
            Some(OverlayPage { content: PageContent::Spooled(slot), batch }) if is_rewritten => {
                *batch = self.batch;
                self.store.overwrite(*slot, bytes)?;
            }
            existing => {
                if existing.is_none() {
                    memory::charge(VERSION_BYTES).map_err(io::Error::other)?;
                }
                // The cache makes its own copy of page 1, without the counters.
                let may_share = number > 1 && self.written_bytes() < ENTRY_BYTES_MAX as u64;
                let content = self.store.store(bytes, may_share)?;
                let old = self.versions.insert(number, OverlayPage { content, batch: self.batch });
                if is_rewritten {
                    self.release(old);
                } else {
                    self.written.insert(number, old);
                }
            }
        }
        self.pages = self.pages.max(number);
        self.page_writes += 1;
        Ok(())
    }

    fn truncate(&mut self, length: u64) {
        self.length = self.length.min(length);
        let pages = u32::try_from(length.div_ceil(self.page_bytes as u64)).unwrap_or(u32::MAX);
        for (number, version) in self.versions.split_off(&pages.saturating_add(1)) {
            match self.written.get(&number) {
                // The page was written since the last `keep`, so its previous version is recorded.
                Some(_) => self.release(Some(version)),
                None => drop(self.written.insert(number, Some(version))),
            }
        }
        self.pages = self.pages.min(pages);
        self.pages_min = self.pages_min.min(pages);
    }
}
