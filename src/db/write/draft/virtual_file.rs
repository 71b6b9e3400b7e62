//! Keeps the pages that SQLite writes to the draft's file in the overlay.

use std::io;

use super::paged_file::{JOURNAL_BYTES, PagedFile};
use super::{Draft, OverlayPage, VERSION_BYTES};
use crate::db::cache::ReadPurpose::Lookup;
use crate::db::files::header::WAL_BYTES;
use crate::memory;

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
        self.read_version(Lookup, number, self.versions.get(&number).copied(), self.shared(), into)
    }

    fn write_page(&mut self, number: u32, bytes: &[u8]) -> io::Result<()> {
        let size = self.page_bytes as u64;
        let known = self.versions.get(&number).copied();
        if known.is_none() {
            memory::charge(VERSION_BYTES).map_err(io::Error::other)?;
        }
        let slot = match known {
            Some(version) if self.written.contains_key(&number) => version.slot,
            _ => self.free.pop().unwrap_or_else(|| {
                self.slots += 1;
                self.slots - 1
            }),
        };
        if number == 1 {
            let mut first = bytes.to_vec();
            first[JOURNAL_BYTES].copy_from_slice(&WAL_BYTES);
            self.bytes.write_at(&first, slot * size)?;
        } else {
            self.bytes.write_at(bytes, slot * size)?;
        }
        self.written.entry(number).or_insert(known);
        self.versions.insert(number, OverlayPage { slot, batch: self.batch });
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
                Some(_) => self.free.push(version.slot),
                None => drop(self.written.insert(number, Some(version))),
            }
        }
        self.pages = self.pages.min(pages);
        self.pages_min = self.pages_min.min(pages);
    }
}
