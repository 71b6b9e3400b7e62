//! The checksums of the main file's pages, and the file `sums` that persists them so that a start
//! need not read the whole database.
//!
//! The checksums of the first pages are also kept in memory, as many as the memory budget allows.
//! The file is updated in place and has no checksum of its own. Instead, the database checksum in
//! the checkpoint record (`Mark`) verifies it at each start.
//!
//! | offset | content |
//! |---|---|
//! | 0 | the line `{"page_bytes":4096,"version":2}` |
//! | 4096 | a copy of page 1, which differs from node to node |
//! | after page 1 | for each page its CRC32C, XOR that of a page of zeros; little-endian |

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::checksum::{self, DatabaseChecksum, read_or_zero};
use super::wal::FrameSummary;
use crate::common::memory;
use crate::common::os::fs::File;
use crate::common::stats::{self, Stat};

/// The file's name.
pub(crate) const NAME: &str = "sums";

/// Version of the format.
const VERSION: u64 = 2;

/// The file is written in blocks of this size, which is the block size of most file systems.
const BLOCK_BYTES: usize = 4096;

const BLOCK_SUMS: usize = BLOCK_BYTES / size_of::<u32>();

/// Up to this many unchanged blocks between two changed ones are rewritten too, because skipping
/// them is slower on an SD card.
const GAP_BLOCKS_MAX: usize = 4;

/// Maximum memory for checksums: enough for an 8 GiB database with the default page size.
const CACHED_BYTES_MAX: usize = 8 << 20;

/// The first line of the file.
#[derive(Serialize, Deserialize)]
struct SumsHeader {
    version: u64,
    page_bytes: Option<u32>,
}

#[derive(Debug)]
pub(crate) struct SumsTable {
    /// `None` if the disk has no space for the file. All checksums are then kept in memory.
    file: Option<Arc<File>>,
    page_bytes: u32,
    /// The checksum of a page of zeros, which is assumed for a page until it is written.
    empty: u32,
    /// The first entries, encoded as in the file.
    cached: Vec<u32>,
    /// The most entries that `cached` may hold. Later entries are only in the file.
    cached_max: usize,
    /// The blocks of `cached` that have not been written to the file yet.
    unsaved: BTreeSet<usize>,
    /// A spare copy of page 1, which no other node could supply for a repair.
    page_one: Vec<u8>,
    is_page_one_saved: bool,
}

impl SumsTable {
    /// A table for a database without pages. `file` must be empty.
    pub(super) fn new(file: Option<File>, page_bytes: u32) -> Self {
        let cached_bytes = memory::scaled(CACHED_BYTES_MAX).next_multiple_of(BLOCK_BYTES);
        let page_one = vec![0; page_bytes as usize];
        Self {
            cached_max: if file.is_some() { cached_bytes / size_of::<u32>() } else { usize::MAX },
            file: file.map(Arc::new),
            page_bytes,
            empty: checksum::sum(&page_one),
            cached: Vec::new(),
            unsaved: BTreeSet::new(),
            page_one,
            is_page_one_saved: false,
        }
    }

    /// Opens a saved table, which the caller must still verify.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        let mut head = [0; BLOCK_BYTES];
        File::open(path).ok()?.read_exact_at(&mut head, 0).ok()?;
        let line = first_line(&head).filter(|line| line.version == VERSION)?;
        let is_valid = |bytes: &u32| bytes.is_power_of_two() && (512..=65_536).contains(bytes);
        Self::open_as(path, line.page_bytes.filter(is_valid)?)
    }

    /// Like `open`, for a file whose first line may be lost.
    pub(super) fn open_as(path: &Path, page_bytes: u32) -> Option<Self> {
        let file = File::options().read(true).write(true).open(path).ok()?;
        let mut head = [0; BLOCK_BYTES];
        file.read_exact_at(&mut head, 0).ok()?;
        if first_line(&head).is_some_and(|line| line.version == 1) {
            return None;
        }
        let length = file.metadata().ok()?.len();
        let mut table = Self::new(Some(file), page_bytes);
        let count = usize::try_from(length.checked_sub(table.offset(0))? / 4).ok()?;
        table.file.as_ref()?.read_exact_at(&mut table.page_one, BLOCK_BYTES as u64).ok()?;
        table.cached = table.entries(0, count.min(table.cached_max)).ok()?;
        table.is_page_one_saved = true;
        Some(table)
    }

    pub(super) fn page_bytes(&self) -> u32 {
        self.page_bytes
    }

    /// Page 1 as it was last written.
    pub(super) fn page_one(&self) -> &[u8] {
        &self.page_one
    }

    pub(super) fn set_page_one(&mut self, page: &[u8]) {
        self.is_page_one_saved &= self.page_one == page;
        self.page_one.copy_from_slice(page);
    }

    pub(super) fn get(&self, page: u32) -> io::Result<u32> {
        let index = page as usize - 1;
        let entry = if index < self.cached_max {
            self.cached.get(index).copied().unwrap_or(0)
        } else {
            self.entries(index, 1)?[0]
        };
        Ok(entry ^ self.empty)
    }

    pub(crate) fn set(&mut self, page: u32, sum: u32) -> io::Result<()> {
        let (index, entry) = (page as usize - 1, sum ^ self.empty);
        if index >= self.cached_max {
            return self.write(&entry.to_le_bytes(), self.offset(index));
        }
        if self.cached.len() <= index {
            // Doubling the capacity could take twice the memory that the budget allows.
            self.cached.reserve_exact((index + 1).next_multiple_of(BLOCK_SUMS) - self.cached.len());
            self.cached.resize(index + 1, 0);
        }
        if std::mem::replace(&mut self.cached[index], entry) != entry {
            self.unsaved.insert(index / BLOCK_SUMS);
        }
        Ok(())
    }

    /// Discards the checksums of pages with numbers above `pages`.
    pub(super) fn truncate(&mut self, pages: u32) -> io::Result<()> {
        debug_assert!(
            self.cached.len() <= self.cached_max,
            "the checksums stay within their budget"
        );
        self.cached.truncate(pages as usize);
        let length = self.offset(pages as usize);
        match &self.file {
            Some(file) if file.metadata()?.len() > length => file.set_len(length),
            _ => Ok(()),
        }
    }

    /// The checksum of the database that consists of the main file plus the WAL frames in `marked`.
    pub(super) fn checksum(&self, marked: &FrameSummary) -> io::Result<DatabaseChecksum> {
        debug_assert!(
            self.file.is_none() || self.cached_max.is_multiple_of(BLOCK_SUMS),
            "a block is either in memory or only in the file"
        );
        let mut checksum = DatabaseChecksum(0);
        for start in (0..marked.database_pages).step_by(BLOCK_SUMS) {
            let index = start as usize;
            let mut entries = if index < self.cached_max {
                self.cached.iter().skip(index).take(BLOCK_SUMS).copied().collect()
            } else {
                self.entries(index, BLOCK_SUMS)?
            };
            entries.resize(BLOCK_SUMS, 0);
            for (page, entry) in (start + 1..=marked.database_pages).zip(entries) {
                checksum.change(
                    page,
                    self.empty,
                    marked.sum_of(page).unwrap_or(entry ^ self.empty),
                );
            }
        }
        Ok(checksum)
    }

    /// Writes all unsaved changes, and returns the file for the caller to sync.
    pub(super) fn save(&mut self) -> io::Result<Option<Arc<File>>> {
        if self.file.is_none() {
            return Ok(None);
        }
        if !self.is_page_one_saved {
            let page_bytes = Some(self.page_bytes);
            let line = json!(SumsHeader { version: VERSION, page_bytes });
            let mut head = format!("{line}\n").into_bytes();
            head.resize(BLOCK_BYTES, 0);
            head.extend(&self.page_one);
            self.write(&head, 0)?;
            stats::add_blocks(Stat::WrittenOther, 0, head.len() as u64);
            self.is_page_one_saved = true;
        }
        while let Some(&block) = self.unsaved.first() {
            let entries = self.cached.iter().skip(block * BLOCK_SUMS).take(BLOCK_SUMS);
            let bytes: Vec<u8> = entries.flat_map(|entry| entry.to_le_bytes()).collect();
            self.write(&bytes, self.offset(block * BLOCK_SUMS))?;
            stats::add_blocks(Stat::WrittenOther, 0, bytes.len() as u64);
            self.unsaved.remove(&block);
            if self.unsaved.first().is_some_and(|next| next - block <= GAP_BLOCKS_MAX + 1) {
                self.unsaved.insert(block + 1);
            }
        }
        Ok(self.file.clone())
    }

    /// Reads entries from the file. Entries past its end are 0.
    fn entries(&self, index: usize, count: usize) -> io::Result<Vec<u32>> {
        let mut entries = Vec::with_capacity(count);
        let mut bytes = [0; BLOCK_BYTES];
        while entries.len() < count {
            let bytes = &mut bytes[..4 * (count - entries.len()).min(BLOCK_SUMS)];
            if let Some(file) = &self.file {
                read_or_zero(file, self.offset(index + entries.len()), bytes)?;
            }
            entries.extend(bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes));
        }
        Ok(entries)
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| file.write_all_at(bytes, offset))
    }

    fn offset(&self, index: usize) -> u64 {
        BLOCK_BYTES as u64 + u64::from(self.page_bytes) + 4 * index as u64
    }
}

fn first_line(head: &[u8]) -> Option<SumsHeader> {
    let end = head.iter().position(|byte| *byte == b'\n')?;
    serde_json::from_slice(&head[..end]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_beyond_the_memory_limit_are_kept_in_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(NAME);
        let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
        let (mut small, mut large) = (SumsTable::new(Some(file), 512), SumsTable::new(None, 512));
        small.cached_max = BLOCK_SUMS;
        for table in [&mut small, &mut large] {
            (1..5000).for_each(|page| table.set(page, page * 7).unwrap());
            table.truncate(3000).unwrap();
            table.set(3002, 5).unwrap();
            table.set_page_one(&[9; 512]);
            table.save().unwrap();
        }
        assert_eq!(small.cached.len(), BLOCK_SUMS);
        let marked = FrameSummary { pages: vec![(2, 1), (2900, 1)], database_pages: 3002 };
        let checksum = large.checksum(&marked).unwrap();
        for table in [small, large, SumsTable::open(&path).unwrap()] {
            let sums = [1, 3000, 3001, 3002, 4000].map(|page| table.get(page).unwrap());
            assert_eq!(sums, [7, 21_000, table.empty, 5, table.empty]);
            assert_eq!(
                (table.page_one(), table.checksum(&marked).unwrap()),
                (&[9; 512][..], checksum)
            );
        }
    }
}
