//! Keeps copies of the pages that the running batch of requests has read from a file into the draft
//! (the leader's copy-on-write overlay).
//!
//! A log entry encodes the difference from the database's page, so each changed page is needed
//! twice: by SQLite, and for encoding when the batch ends. The first read has verified the
//! checksum, so a copy saves a second system call and a second verification. The copies are dropped
//! after each batch, because damage that appears later must still fail a write before it reaches
//! the log.

use crate::common::memory;

/// Enough for the pages of a typical batch.
const BYTES_MAX: usize = 1 << 20;

/// The lower bound under a small memory budget, where batches are shorter.
const BYTES_MIN: usize = 384 << 10;

#[derive(Default)]
pub(super) struct CheckedReads {
    numbers: Vec<u32>,
    /// The contents of the pages, concatenated in the order of `numbers`.
    pages: Vec<u8>,
}

impl CheckedReads {
    /// Ignores the page once the limit is reached, so that a scan of a table is not slowed down.
    pub(super) fn add(&mut self, number: u32, page: &[u8]) {
        let bytes_max = memory::scaled(BYTES_MAX).max(BYTES_MIN);
        if self.pages.len() + page.len() <= bytes_max {
            self.pages.reserve_exact(bytes_max - self.pages.len());
            self.numbers.push(number);
            self.pages.extend_from_slice(page);
        }
    }

    pub(super) fn get(&self, number: u32) -> Option<&[u8]> {
        let position = self.numbers.iter().position(|stored| *stored == number)?;
        self.pages.chunks(self.pages.len() / self.numbers.len()).nth(position)
    }

    pub(super) fn clear(&mut self) {
        self.numbers.clear();
        self.pages.clear();
    }
}
