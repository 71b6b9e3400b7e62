//! Reconstructs single pages of a historical state from a snapshot and the undo log.
//!
//! `reach` first verifies and indexes the records of all entries after the wanted one. A read then
//! takes the page from the snapshot, and applies that page's undo records from newest to oldest.
//! The *depth* of a state is the number of entries between it and the snapshot. Reconstructed pages
//! are cached, so a walk backwards through the entries applies each record only once.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::error::UndoError;
use super::format::{self, PAGE_HEAD_BYTES, PageHead, PageRole, UndoPosition};
use super::packing;
use super::page_index::{PageIndex, PageRef};
use super::records::UndoView;
use crate::common::{memory, os};
use crate::engine::export::pages;
use crate::engine::export::snapshot::Snapshot;
use crate::engine::state_pages::StatePages;
use crate::engine::write::changes::sums;
use crate::replication::raft::Index;

/// The memory for the page index, and the same amount again for cached pages. Each additional
/// reader gets less instead of waiting for the memory pool, because its own query would then wait
/// for memory that the reader holds.
const MEMORY_BYTES: usize = 8 << 20;

/// With less memory, the index of a long undo log has so many runs that they use even more.
const MEMORY_BYTES_MIN: usize = 256 << 10;

/// The number of `UndoLogSnapshot` values that exist, by which `MEMORY_BYTES` is divided.
static READERS: AtomicUsize = AtomicUsize::new(0);

/// A snapshot, and the undo records that lead up to it.
pub(super) struct UndoLogSnapshot {
    pub(super) snapshot: Snapshot,
    /// The position of the snapshot.
    pub(super) newest: UndoPosition,
    pub(super) view: Arc<UndoView>,
    known: Mutex<KnownPages>,
}

/// What a reader has indexed and reconstructed so far.
struct KnownPages {
    index: PageIndex,
    /// The oldest state that the index covers.
    reached: UndoPosition,
    /// The error that prevents indexing older entries. The index may hold part of the failed entry.
    failure: Option<UndoError>,
    kept: KeptPages,
}

/// Reconstructed pages by page number and depth. Reads of older states continue from them.
#[derive(Default)]
struct KeptPages {
    /// The old and the young generation. The young one replaces the old one when it is full.
    generations: [BTreeMap<(u32, u32), Vec<u8>>; 2],
    bytes_max: usize,
}

impl KeptPages {
    /// Removes and returns the cached form of `page` with the greatest depth up to `depth`,
    /// together with that depth.
    fn take(&mut self, page: u32, depth: u32) -> Option<(u32, Vec<u8>)> {
        let nearest =
            self.generations.iter().map(|generation| generation.range((page, 0)..=(page, depth)));
        let key = nearest.filter_map(|mut forms| Some(*forms.next_back()?.0)).max()?;
        Some((key.1, self.generations.iter_mut().find_map(|generation| generation.remove(&key))?))
    }

    fn put(&mut self, page: u32, depth: u32, bytes: Vec<u8>) {
        let [old, young] = &mut self.generations;
        if 2 * young.len() * bytes.len() >= self.bytes_max {
            *old = std::mem::take(young);
        }
        young.insert((page, depth), bytes);
    }
}

impl UndoLogSnapshot {
    pub(super) fn new(snapshot: Snapshot, newest: UndoPosition, view: Arc<UndoView>) -> Self {
        let readers = READERS.fetch_add(1, Ordering::Relaxed) + 1;
        let bytes_max = (memory::scaled(MEMORY_BYTES) / readers).max(MEMORY_BYTES_MIN);
        let dir = view.log.dir.with_file_name("");
        let (index, kept) =
            (PageIndex::new(dir, bytes_max), KeptPages { bytes_max, ..KeptPages::default() });
        let known = Mutex::new(KnownPages { index, reached: newest, failure: None, kept });
        Self { snapshot, newest, view, known }
    }

    fn depth(&self, entry: Index) -> Result<u32, UndoError> {
        u32::try_from(self.newest.id.index - entry).map_err(UndoError::unavailable)
    }

    /// Verifies and indexes the records of all entries after `entry`.
    pub(super) fn reach(&self, entry: Index) -> Result<(), UndoError> {
        let known = &mut *os::lock(&self.known);
        if known.failure.is_none() {
            known.failure = self.extend(known, entry).err();
        }
        match &known.failure {
            Some(error) if entry < known.reached.id.index => Err(error.clone()),
            _ => Ok(()),
        }
    }

    fn extend(&self, known: &mut KnownPages, entry: Index) -> Result<(), UndoError> {
        for record in self.view.records(entry, known.reached.id.index) {
            let record = record?;
            if record.after != known.reached {
                return Err(UndoError::unavailable("the database has just been replaced"));
            }
            let (age, mut added) = (self.depth(record.after.id.index)?, Ok(()));
            self.view.visit_pages(&record, &mut |head, address| {
                if head.role != PageRole::ChainOnly && added.is_ok() {
                    let length = head.length as u64;
                    added = known.index.add(head.number, PageRef { age, address, length });
                }
            })?;
            added.map_err(UndoError::unavailable)?;
            known.reached = record.before;
        }
        Ok(())
    }

    /// Reads a page of the snapshot. The result is empty if the snapshot has no such page.
    fn newest_page(&self, number: u32) -> io::Result<Vec<u8>> {
        if number > self.newest.pages {
            return Ok(Vec::new());
        }
        let mut page = vec![0; self.newest.page_bytes as usize];
        self.snapshot.read_pages(number, &mut page)?;
        if number == 1 {
            format::normalize_header(&mut page);
        }
        Ok(page)
    }

    /// Reads a page as it was after `entry`. `reach` must have succeeded for that entry.
    fn read(&self, number: u32, entry: Index, into: &mut [u8]) -> io::Result<()> {
        let wanted = self.depth(entry).map_err(io::Error::other)?;
        let KnownPages { index, kept, .. } = &mut *os::lock(&self.known);
        let (mut depth, mut page) = match kept.take(number, wanted) {
            Some(cached) => cached,
            None => (0, self.newest_page(number)?),
        };
        let bad = || {
            let message = format!("page {number} cannot be rolled back to entry {entry}");
            io::Error::other(UndoError::Damaged(message))
        };
        let (mut newer_depth, mut newer) = (0, Vec::new());
        index.visit(number, depth..wanted, &mut |PageRef { age, address, length }| {
            let record = self.view.read(address, PAGE_HEAD_BYTES as u64 + length);
            std::mem::swap(&mut page, &mut newer);
            (newer_depth, depth) = (depth, age + 1);
            undo_page(&record.map_err(io::Error::other)?, &newer, &mut page).ok_or_else(bad)
        })?;
        if page.len() != into.len() {
            return Err(bad());
        }
        into.copy_from_slice(&page);
        // Cache both forms, because a walk reads the states before and after an entry in either
        // order.
        for (depth, page) in [(newer_depth, newer), (depth, page)] {
            if depth > 0 {
                kept.put(number, depth, page);
            }
        }
        Ok(())
    }
}

impl Drop for UndoLogSnapshot {
    fn drop(&mut self) {
        READERS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Applies a page record to `new` to rebuild `old`. Returns `None` unless both forms match the
/// record's checksums.
pub(super) fn undo_page(record: &[u8], new: &[u8], old: &mut Vec<u8>) -> Option<()> {
    let (head, packed) = record.split_first_chunk()?;
    let head = PageHead::decode(head)?;
    let new = if let PageRole::Lost(bytes) = head.role { &vec![0; bytes as usize] } else { new };
    packing::unpack(packed, new, old)?;
    (sums(crc32c::crc32c(old), new) == head.sums).then_some(())
}

/// The pages of the database at a position for which `reach` has succeeded.
pub(super) struct HistoricalPages(pub(super) Arc<UndoLogSnapshot>, pub(super) UndoPosition);

impl StatePages for HistoricalPages {
    fn page_bytes(&self) -> u32 {
        self.1.page_bytes
    }

    fn pages(&self) -> u32 {
        self.1.pages
    }

    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        if !(1..=self.pages()).contains(&number) {
            return Err(io::Error::other(format!("the database had no page {number}")));
        }
        self.0.read(number, self.1.id.index, into)?;
        if number == 1 {
            pages::make_uniform(into, self.pages());
        }
        Ok(())
    }
}
