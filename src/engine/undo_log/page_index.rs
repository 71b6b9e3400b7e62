//! An index from a page number to that page's records in the undo log. A time travel reader builds
//! the index, and uses it to roll back single pages.
//!
//! Records are added from the newest entry backwards. Memory is bounded: whenever the buffer is
//! full, its items are sorted by page and written as a run to a temporary file. Later runs
//! therefore hold older records, and a lookup visits the runs in order.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use super::format::LENGTH_BITS;
use crate::common::stats::{self, Stat};
use crate::replication::storage::checked_file::CheckedFile;

/// A run is read in chunks of this many items, which fill one block of the file. The last item of
/// each chunk stays in memory.
const CHUNK_ITEMS: usize = 256;
const ITEM_BYTES: usize = size_of::<u128>();
const CHUNK_BYTES: usize = CHUNK_ITEMS * ITEM_BYTES;

/// The location of one page record.
#[derive(Clone, Copy)]
pub(super) struct PageRef {
    /// The number of entries that are newer than the record's entry.
    pub(super) age: u32,
    /// The record's byte offset in the concatenation of all segments.
    pub(super) address: u64,
    /// The length of the record without its header.
    pub(super) length: u64,
}

/// The smallest item for this page and age. Items sort by page, and then by age.
fn least_item(page: u32, age: u32) -> u128 {
    u128::from(page) << 96 | u128::from(age) << 64
}

#[expect(clippy::cast_possible_truncation, reason = "each cast takes one field")]
const fn page_ref(item: u128) -> PageRef {
    let (age, location) = ((item >> 64) as u32, item as u64);
    PageRef { age, address: location >> LENGTH_BITS, length: location % (1 << LENGTH_BITS) }
}

pub(super) struct PageIndex {
    /// The items that are not in a run yet. Each packs a page number and a `PageRef`.
    items: Vec<u128>,
    items_max: usize,
    is_sorted: bool,
    /// The runs in the file, newest entries first.
    runs: Vec<IndexRun>,
    dir: PathBuf,
    file: Option<CheckedFile>,
}

struct IndexRun {
    /// No item in this run is older, and no item in a later run is younger.
    age_max: u32,
    /// The last item of each chunk.
    lasts: Vec<u128>,
    /// The most recently read chunk. Caching it helps a backup, which reads the pages in order.
    chunk: Vec<u128>,
}

impl PageIndex {
    pub(super) fn new(dir: PathBuf, bytes_max: usize) -> Self {
        // Round down to a power of two, because a `Vec` doubles as it grows.
        let items_max = 1 << (bytes_max / ITEM_BYTES).max(CHUNK_ITEMS).ilog2();
        Self { items: Vec::new(), items_max, is_sorted: true, runs: Vec::new(), dir, file: None }
    }

    /// Adds a record. Ages must not decrease from one call to the next.
    pub(super) fn add(&mut self, page: u32, at: PageRef) -> io::Result<()> {
        if self.items.len() == self.items_max {
            self.write_run(at.age)?;
        }
        let location = at.address << LENGTH_BITS | at.length;
        self.items.push(least_item(page, at.age) | u128::from(location));
        self.is_sorted = false;
        Ok(())
    }

    fn sort(&mut self) {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.items.sort_unstable();
        }
    }

    fn write_run(&mut self, age_max: u32) -> io::Result<()> {
        self.sort();
        let file = self.file.take().map_or_else(|| CheckedFile::unnamed(&self.dir), Ok)?;
        let (file, mut lasts) = (self.file.insert(file), Vec::new());
        for chunk in self.items.as_chunks::<CHUNK_ITEMS>().0 {
            let offset = offset_of(self.runs.len(), self.items_max, lasts.len());
            file.write_at(chunk.map(u128::to_le_bytes).as_flattened(), offset)?;
            stats::add(Stat::WrittenTemporary, CHUNK_BYTES as u64);
            lasts.push(chunk[CHUNK_ITEMS - 1]);
        }
        self.runs.push(IndexRun { age_max, lasts, chunk: Vec::new() });
        self.items.clear();
        Ok(())
    }

    /// Calls `visit` for each record of `page` whose age is in `ages`, newest first.
    pub(super) fn visit(
        &mut self,
        page: u32,
        ages: Range<u32>,
        visit: &mut dyn FnMut(PageRef) -> io::Result<()>,
    ) -> io::Result<()> {
        self.sort();
        let (from, to) = (least_item(page, ages.start), least_item(page, ages.end));
        let mut visit_items = |items: &[u128]| {
            let candidates = items[items.partition_point(|item| *item < from)..].iter();
            candidates.take_while(|item| **item < to).try_for_each(|item| visit(page_ref(*item)))
        };
        let Some(file) = &self.file else { return visit_items(&self.items) };
        let runs = self.runs.iter_mut().enumerate();
        for (number, run) in runs.skip_while(|(_, run)| run.age_max < ages.start) {
            for at in run.lasts.partition_point(|last| *last < from)..run.lasts.len() {
                if run.chunk.last() != Some(&run.lasts[at]) {
                    let mut bytes = [[0; ITEM_BYTES]; CHUNK_ITEMS];
                    let offset = offset_of(number, self.items_max, at);
                    file.read_at(bytes.as_flattened_mut(), offset)?;
                    run.chunk = bytes.map(u128::from_le_bytes).to_vec();
                }
                visit_items(&run.chunk)?;
                if run.lasts[at] >= to {
                    break;
                }
            }
            if run.age_max >= ages.end {
                return Ok(());
            }
        }
        visit_items(&self.items)
    }
}

const fn offset_of(run: usize, run_items: usize, chunk: usize) -> u64 {
    (run as u64 * run_items as u64 + (chunk * CHUNK_ITEMS) as u64) * ITEM_BYTES as u64
}
