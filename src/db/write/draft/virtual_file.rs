//! Maps SQLite's reads, writes and truncations of the draft's file to pages of the overlay.

use std::io;
use std::ops::Range;

use super::{Draft, JOURNAL_BYTES, OverlayPage, VERSION_BYTES, WITH_WAL, WITHOUT_WAL};
use crate::db::cache::ReadPurpose::Lookup;
use crate::memory;

impl Draft {
    /// Returns the page that holds byte `at`, and that page's part of `length` bytes from there.
    fn locate(&self, at: u64, length: usize) -> io::Result<(u32, Range<usize>)> {
        let size = self.page_bytes as u64;
        let number = u32::try_from(at / size + 1).map_err(io::Error::other)?;
        let within = usize::try_from(at % size).map_err(io::Error::other)?;
        Ok((number, within..self.page_bytes.min(within + length)))
    }

    fn read_page(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        self.read_version(Lookup, number, self.versions.get(&number).copied(), self.shared(), into)
    }

    /// Reads from the virtual file. Returns the number of bytes read.
    pub(super) fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize> {
        let left = usize::try_from(self.length.saturating_sub(at)).unwrap_or(usize::MAX);
        let (count, mut done) = (into.len().min(left), 0);
        while done < count {
            let (number, part) = self.locate(at + done as u64, count - done)?;
            let into = &mut into[done..done + part.len()];
            done += part.len();
            if part.len() == self.page_bytes {
                self.read_page(number, into)?;
            } else {
                let mut page = vec![0; self.page_bytes];
                self.read_page(number, &mut page)?;
                into.copy_from_slice(&page[part]);
            }
        }
        if at == 0 && count >= JOURNAL_BYTES.end {
            into[JOURNAL_BYTES].copy_from_slice(&WITHOUT_WAL);
        }
        Ok(count)
    }

    /// Writes to the virtual file. That is one whole page, unless the page size changes.
    pub(super) fn write_at(&mut self, mut bytes: &[u8], mut at: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            let (number, part) = self.locate(at, bytes.len())?;
            let (now, rest) = bytes.split_at(part.len());
            if now.len() == self.page_bytes {
                self.write_page(number, now)?;
            } else {
                let mut page = vec![0; self.page_bytes];
                self.read_page(number, &mut page)?;
                page[part].copy_from_slice(now);
                self.write_page(number, &page)?;
            }
            (bytes, at) = (rest, at + now.len() as u64);
            self.length = self.length.max(at);
        }
        Ok(())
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
            first[JOURNAL_BYTES].copy_from_slice(&WITH_WAL);
            self.bytes.write_at(&first, slot * size)?;
        } else {
            self.bytes.write_at(bytes, slot * size)?;
        }
        self.written.entry(number).or_insert(known);
        self.versions.insert(number, OverlayPage { slot, batch: self.batch });
        self.pages = self.pages.max(number);
        Ok(())
    }

    pub(super) fn truncate(&mut self, length: u64) {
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
