//! The difference between a captured state and the previous one, in the encoding of a log entry.
//!
//! Only the checksums of the previous pages are known. A page that differs is stored whole, unless a
//! hint tells which of its lines have changed. Each such page also gets a quick test of its
//! structure, so that damage is noticed without checking the whole database after each write.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::capture::{CHUNK_BYTES, PageSink};
use super::error::FollowError;
use super::hints::{ALL_LINES, ChangeHints, LINES};
use super::sums::{PageSum, PageSums};
use super::view::FileView;
use crate::common::os;
use crate::engine::btree_page::{BtreePage, RESERVED_AT};
use crate::engine::files::header::word;
use crate::engine::write::changes::{ChainChecksum, ChangeEncoder};
use crate::engine::write::draft::SpooledFile;

/// Keeping track of this many pages needs about 6 MB. They are 400 MB of the default size.
const CHANGED_PAGES_MAX: usize = 100_000;

/// The changed lines go to a temporary file when they exceed this size.
const MEMORY_BYTES_MAX: usize = 2 << 20;

/// That file checksums a whole block for each write, so the short runs of lines are collected first.
const SPOOL_BUFFER_BYTES: usize = 64 << 10;

/// A difference of up to this size is recorded even if it is most of the database.
const LARGE_BYTES: u64 = 8 << 20;

/// The first byte of a pointer map is at most this (SQLite: fileformat2.html, section 1.8).
const POINTER_KIND_MAX: u8 = 5;

/// What a changed page looks like.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PageShape {
    /// A page of a table with row ids.
    Table,
    /// A page of an index, or of a table without row ids.
    Index,
    /// An overflow page, a page of the free list or a pointer map.
    Other,
    /// A page whose content was replaced with zeros, as SQLite may do when it frees a page.
    Zeroed,
    Malformed,
}

struct ChangedPage {
    sum: PageSum,
    lines: u64,
    /// The position of those lines in the spool.
    at: u64,
    shape: PageShape,
}

pub(crate) struct Delta<'s> {
    before: &'s mut PageSums,
    pages: u32,
    /// The bytes of a page without those that are reserved for extensions.
    usable_bytes: usize,
    has_pointer_maps: bool,
    changed: BTreeMap<u32, ChangedPage>,
    spool: BufWriter<SpooledFile>,
    spool_bytes: u64,
    dir: PathBuf,
    min_free: u64,
    share: u64,
    /// One row id from each changed page of a table.
    pub(super) row_ids: Vec<i64>,
}

impl<'s> Delta<'s> {
    /// Temporary files go to `dir`, where they must leave `min_free` bytes. A large difference may
    /// be at most one part in `share` of the database.
    pub(crate) fn new(before: &'s mut PageSums, dir: &Path, min_free: u64, share: u64) -> Self {
        let spool = SpooledFile::with_memory(dir, MEMORY_BYTES_MAX);
        Self {
            pages: before.pages,
            usable_bytes: before.page_bytes as usize,
            before,
            has_pointer_maps: false,
            changed: BTreeMap::new(),
            spool: BufWriter::with_capacity(SPOOL_BUFFER_BYTES, spool),
            spool_bytes: 0,
            dir: dir.to_owned(),
            min_free,
            share,
            row_ids: Vec::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.pages == self.before.pages
    }

    /// An upper bound of the size of the encoded changes.
    pub(crate) fn bytes_max(&self) -> u64 {
        let runs = self.changed.values().map(|page| 2 + runs(page.lines, 1).count() as u64);
        self.spool_bytes + 32 + 6 * runs.sum::<u64>()
    }

    pub(crate) fn changed_pages(&self) -> impl Iterator<Item = u32> {
        self.changed.keys().copied()
    }

    /// Returns what [`PageSums::content_sum`] will be after this change.
    pub(crate) fn content_sum(&mut self) -> io::Result<u64> {
        let resized = self.pages.min(self.before.pages)..self.pages.max(self.before.pages);
        let old = resized.map(|page| page + 1).chain(self.changed.keys().copied());
        let rest = self.before.content_sum()? ^ self.before.shares(old)?;
        Ok(self.changed.iter().fold(rest, |sum, (number, page)| sum ^ page.sum.share(*number)))
    }

    pub(crate) fn contains(&self, page: u32) -> bool {
        self.changed.contains_key(&page)
    }

    pub(super) fn has_index_pages(&self) -> bool {
        self.changed.values().any(|page| page.shape == PageShape::Index)
    }

    /// Whether a changed page does not look like one that SQLite has written. Only an integrity
    /// check can decide, because a free page may hold anything.
    pub(crate) fn is_suspicious(&self, view: &FileView) -> io::Result<bool> {
        let count = |shape| self.changed.values().filter(|page| page.shape == shape).count();
        Ok(count(PageShape::Malformed) > 0
            || count(PageShape::Zeroed) > view.free_pages()? as usize)
    }

    /// Writes the changes of the entry that follows the chain checksum `chain`. Returns the next
    /// chain checksum.
    pub(crate) fn encode(&mut self, into: impl Write, chain: u64, nonce: u64) -> io::Result<u64> {
        let page_bytes = self.before.page_bytes as usize;
        let size = (page_bytes, self.pages);
        let mut encoder = ChangeEncoder::new(into, ChainChecksum(chain), size, nonce)?;
        let mut bytes = vec![0; page_bytes];
        self.spool.flush()?;
        for (number, page) in &self.changed {
            let mut at = page.at;
            for run in runs(page.lines, page_bytes / LINES) {
                at += self.spool.get_ref().read_at(&mut bytes[run], at)? as u64;
            }
            let sums = self.before.get(*number)?.crc32c() << 32 | page.sum.crc32c();
            encoder.page_runs(*number, sums, runs(page.lines, page_bytes / LINES), &bytes)?;
        }
        encoder.finish().map(|(_, chain, _)| chain.0)
    }

    /// Returns the new checksums of the changed pages.
    pub(crate) fn into_sums(self) -> Vec<(u32, PageSum)> {
        self.changed.into_iter().map(|(number, page)| (number, page.sum)).collect()
    }

    fn add(&mut self, number: u32, page: &[u8], hints: &ChangeHints) -> Result<(), FollowError> {
        let (before, sum) = (self.before.get(number)?, PageSum::from_page(page));
        if sum == before {
            self.changed.remove(&number);
            return Ok(());
        }
        if self.changed.get(&number).is_some_and(|known| known.sum == sum) {
            return Ok(());
        }
        if self.changed.len() >= CHANGED_PAGES_MAX {
            return Err(FollowError::TooManyChanges);
        }
        let (lines, at) = (hints.lines(number, before, sum), self.spool_bytes);
        for run in runs(lines, page.len() / LINES) {
            self.spool_bytes += run.len() as u64;
            self.spool.write_all(&page[run])?;
        }
        let shape = if sum == self.before.zeros {
            PageShape::Zeroed
        } else {
            self.examine(number, page, lines == ALL_LINES)
        };
        self.changed.insert(number, ChangedPage { sum, lines, at, shape });
        Ok(())
    }

    /// Classifies a page, and notes a row id of a table's page. The cells of an index are tested
    /// only if `is_thorough`, because a page that was seen in the WAL was written by SQLite.
    fn examine(&mut self, number: u32, bytes: &[u8], is_thorough: bool) -> PageShape {
        let shape = match BtreePage::new(number, bytes[..self.usable_bytes].to_vec()) {
            Ok(page) if page.is_index() && !is_thorough => Some(PageShape::Index),
            Ok(page) if page.is_index() => check_cells(&page).map(|_| PageShape::Index),
            Ok(page) => check_cells(&page).zip(page.dividers().ok()).map(|(first, dividers)| {
                self.row_ids.extend(first.or(dividers.first().copied()));
                PageShape::Table
            }),
            // Overflow pages and the trunks of the free list begin with the number of the next one.
            Err(_) => (word(bytes, 0) <= self.pages).then_some(PageShape::Other),
        };
        let may_be_map = self.has_pointer_maps && bytes[0] <= POINTER_KIND_MAX;
        shape.unwrap_or(if may_be_map { PageShape::Other } else { PageShape::Malformed })
    }
}

impl PageSink for Delta<'_> {
    fn begin(&mut self, view: &FileView) -> Result<(), FollowError> {
        if view.page_bytes != self.before.page_bytes {
            return Err(FollowError::TooManyChanges);
        }
        self.changed.split_off(&view.pages.saturating_add(1));
        let reserved = view.header_word(RESERVED_AT)?.to_be_bytes()[0];
        // SQLite needs 480 usable bytes, so only a damaged header reserves more.
        self.usable_bytes = (view.page_bytes as usize - usize::from(reserved)).max(480);
        (self.pages, self.has_pointer_maps) = (view.pages, view.has_pointer_maps());
        Ok(())
    }

    fn put(&mut self, first: u32, pages: &[u8], hints: &ChangeHints) -> Result<(), FollowError> {
        let pages = pages.chunks(self.before.page_bytes as usize);
        let spooled = self.spool_bytes;
        (first..).zip(pages).try_for_each(|(number, page)| self.add(number, page, hints))?;
        // The entry's body will need as much space again as the spool.
        let needed = self.min_free + self.spool_bytes + 2 * u64::from(CHUNK_BYTES);
        let has_grown = self.spool_bytes > spooled.max(MEMORY_BYTES_MAX as u64);
        let bytes = u64::from(self.pages) * u64::from(self.before.page_bytes);
        let is_large = self.spool_bytes > LARGE_BYTES.max(bytes / self.share);
        if is_large || has_grown && os::free_bytes(&self.dir)? < needed {
            return Err(FollowError::TooManyChanges);
        }
        Ok(())
    }
}

/// Returns `None` if a cell is malformed, and otherwise the first row id that the cells have.
fn check_cells(page: &BtreePage) -> Option<Option<i64>> {
    page.cell_offsets().ok()?.try_fold(None, |first, at| Some(first.or(page.cell(at)?.rowid)))
}

/// Returns the byte ranges of the consecutive lines in a set.
fn runs(mut lines: u64, line_bytes: usize) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let first = lines.trailing_zeros();
        let end = first + lines.checked_shr(first)?.trailing_ones();
        lines &= u64::MAX.checked_shl(end).unwrap_or(0);
        Some(first as usize * line_bytes..end as usize * line_bytes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_lines_form_one_run() {
        let all = |lines| runs(lines, 8).map(|run| (run.start, run.end)).collect::<Vec<_>>();
        assert_eq!(all(0), []);
        assert_eq!(all(ALL_LINES), [(0, 512)]);
        assert_eq!(all(0b1101 | 1 << 63), [(0, 8), (16, 32), (504, 512)]);
    }
}
