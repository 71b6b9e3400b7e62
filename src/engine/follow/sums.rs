//! The checksum of each page as it was last captured, which is all that is kept of the old data.
//!
//! The checksums need 9 MB for a database of 4.5 GB, so they stay in a file. That file is rewritten
//! only occasionally, and the changes since then are held in memory.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use crate::common::disk::durable;
use crate::common::os::fs::File;
use crate::engine::files::checksum::read_up_to;
use crate::engine::run::random::mix;

/// The size of a checksum in the file, where page 1 comes first.
pub(crate) const SUM_BYTES: usize = size_of::<u64>();

/// The checksums are read in blocks of this many.
const BLOCK_SUMS: usize = 512;

/// Two different CRCs. The CRC-32C in the lower half is what the chain checksum of a log entry
/// needs. Alone, it would miss one change in four billion, and a busy database has that many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageSum(pub(crate) u64);

impl PageSum {
    pub(crate) fn from_page(page: &[u8]) -> Self {
        let mut second = flate2::Crc::new();
        second.update(page);
        Self(u64::from(second.sum()) << 32 | u64::from(crc32c::crc32c(page)))
    }

    /// What this page adds to the checksum of a whole database, which a change can thus update.
    pub(super) fn share(self, page: u32) -> u64 {
        mix(self.0 ^ mix(page.into()))
    }

    pub(super) fn crc32c(self) -> u64 {
        self.0 & u64::from(u32::MAX)
    }
}

pub(crate) struct PageSums {
    pub(crate) page_bytes: u32,
    pub(crate) pages: u32,
    /// It is opened for each block, because a process may follow thousands of files.
    path: PathBuf,
    /// The file is valid for the pages up to this one. The database was truncated there.
    stored: u32,
    recent: BTreeMap<u32, PageSum>,
    /// The number and the content of the block that was read last.
    block: Option<(usize, Vec<u8>)>,
    /// The checksum of a page of zeros, which a new page is compared with.
    pub(super) zeros: PageSum,
    /// The result of [`Self::content_sum`], if it is known.
    content: Option<u64>,
}

impl PageSums {
    pub(crate) fn new(path: PathBuf, page_bytes: u32, pages: u32) -> Self {
        let zeros = PageSum::from_page(&vec![0; page_bytes as usize]);
        Self {
            page_bytes,
            pages,
            path,
            stored: pages,
            recent: BTreeMap::new(),
            block: None,
            zeros,
            content: None,
        }
    }

    pub(crate) fn get(&mut self, page: u32) -> io::Result<PageSum> {
        if let Some(sum) = self.recent.get(&page) {
            return Ok(*sum);
        }
        if page > self.stored {
            return Ok(self.zeros);
        }
        let (number, position) =
            ((page as usize - 1) / BLOCK_SUMS, (page as usize - 1) % BLOCK_SUMS);
        let bytes = if let Some((_, bytes)) = self.block.take_if(|block| block.0 == number) {
            bytes
        } else {
            let mut bytes = vec![0; BLOCK_SUMS * SUM_BYTES];
            let file = File::open(&self.path).map_err(|error| durable::at(&self.path, &error))?;
            read_up_to(&file, (number * bytes.len()) as u64, &mut bytes)?;
            bytes
        };
        let sum = u64::from_le_bytes(bytes.as_chunks().0[position]);
        self.block = Some((number, bytes));
        Ok(PageSum(sum))
    }

    /// Records a change after which the database has `pages` pages.
    pub(crate) fn apply(&mut self, pages: u32, changed: impl Iterator<Item = (u32, PageSum)>) {
        self.recent.split_off(&pages.saturating_add(1));
        self.recent.extend(changed);
        (self.pages, self.stored, self.content) = (pages, self.stored.min(pages), None);
    }

    /// Like [`Self::apply`], for a caller that knows the next [`Self::content_sum`].
    pub(crate) fn advance(&mut self, pages: u32, changed: Vec<(u32, PageSum)>, content: u64) {
        self.apply(pages, changed.into_iter());
        self.content = Some(content);
    }

    /// Returns the checksum of all pages together.
    pub(crate) fn content_sum(&mut self) -> io::Result<u64> {
        let content = self.content.map_or_else(|| self.shares(1..=self.pages), Ok)?;
        Ok(*self.content.insert(content))
    }

    /// Combines the [`PageSum::share`] of these pages.
    pub(super) fn shares(&mut self, mut pages: impl Iterator<Item = u32>) -> io::Result<u64> {
        pages.try_fold(0, |sum, page| Ok(sum ^ self.get(page)?.share(page)))
    }

    /// Frees the memory that only speeds up a round.
    pub(crate) fn shrink(&mut self) {
        self.block = None;
    }

    /// The number of checksums that are only in memory.
    pub(crate) fn recent_count(&self) -> usize {
        self.recent.len()
    }
}
