//! The draft: a copy-on-write overlay of the database, in which the leader runs SQL.
//!
//! The connection sees an ordinary file, but its writes go to the overlay. The changes of each
//! batch of requests become a log entry. Once that commits, every node, including the leader,
//! writes the pages into its database.
//!
//! SQL thus runs some entries ahead of the log, while readers see only committed data. If an entry
//! is lost, the draft is dropped and a new one starts from the database.

mod file;
mod paged_file;
mod scratch;
mod virtual_file;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufWriter, Write};
use std::path::Path;

use self::paged_file::JOURNAL_BYTES;
use super::changes::{ChainChecksum, ChangeEncoder, PAGE_BYTES_MAX, PAGE_COUNT, without_counters};
use super::prepared::PreparedPages;
use crate::db::cache::ReadPurpose::{self, Change};
use crate::db::cache::{CacheVersion, WriteBackCache};
use crate::db::files::header::WAL_BYTES;
use crate::{memory, os};

pub(crate) use file::unless_files_fail;
pub(in crate::db) use file::{DraftFiles, FILE_BYTES, PagedFiles, open, open_temporary};
pub(in crate::db) use paged_file::PagedFile;
pub(crate) use scratch::SpooledFile;
pub(crate) use scratch::counting_spills;

/// Already applied pages kept in the overlay, because later requests often change them again.
/// They must fit into its memory with a batch, so a small budget keeps fewer.
const APPLIED_VERSIONS_MAX: usize = 256;

/// Encoded changes are written in pieces of up to this size. Each may cost two system calls.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// The memory that a changed page takes in the overlay's maps.
const VERSION_BYTES: usize = 104;

/// Disk space that a WAL frame takes beyond its page: a header of 24 bytes, and 8 in the WAL index.
pub(in crate::db) const FRAME_EXTRA_BYTES: u64 = 32;

/// The page size in page 1. 1 stands for the largest.
const PAGE_SIZE_AT: u64 = 16;

/// Keeps a provisional `data_version` within the integers that JavaScript holds exactly.
const PROVISIONAL_VERSIONS: u64 = 1 << 52;

/// A page stored in the overlay.
#[derive(Clone, Copy)]
struct OverlayPage {
    /// Offset in the scratch file, in pages.
    slot: u64,
    /// The batch that wrote it.
    batch: u64,
}

/// A finished batch that is not yet applied to the database.
struct PendingBatch {
    step: ChainStep,
    /// Page count after the batch. `pages_min` is the lowest count during the batch.
    pages: u32,
    pages_min: u32,
    /// Pages that applying the batch writes to the WAL.
    frames: u64,
    prepared: PreparedPages,
}

/// The part of the current batch that is kept so far. It can still become a batch of its own.
struct BatchPrefix {
    /// The pages written, each with its previous version.
    written: BTreeMap<u32, Option<OverlayPage>>,
    /// As in `PendingBatch`.
    pages: u32,
    pages_min: u32,
}

impl BatchPrefix {
    fn nothing(pages: u32) -> Self {
        Self { written: BTreeMap::new(), pages, pages_min: pages }
    }
}

/// The overlay of changed pages on top of the database.
pub(in crate::db) struct Draft {
    base: WriteBackCache,
    /// The database's page size. The overlay keeps it even if a VACUUM gives the draft another.
    page_bytes: usize,
    /// Whether a batch has changed the page size. No other batch may follow.
    is_resized: bool,
    /// Whether the overlay lacks pages of unapplied batches. Nothing may run until they are
    /// applied.
    is_evicted: bool,
    /// Bytes of the file that SQLite sees. With smaller pages, it can end inside one of ours.
    length: u64,
    /// Pages in the database.
    base_pages: u32,
    /// Finished batches that are not yet applied, oldest first.
    ahead: VecDeque<PendingBatch>,
    /// The draft's page count. `pages_min` is the lowest count since the last `keep`.
    pages: u32,
    pages_min: u32,
    versions: BTreeMap<u32, OverlayPage>,
    kept: BatchPrefix,
    /// Pages written since the last `keep`, each with its previous version.
    written: BTreeMap<u32, Option<OverlayPage>>,
    bytes: SpooledFile,
    /// Unused slots in `bytes`. `slots` is the total number of slots.
    free: Vec<u64>,
    slots: u64,
    /// Applied pages are evicted when `versions` grows beyond this.
    versions_max: usize,
    /// Number of the current batch. `first_unapplied` is the number of the first unapplied batch.
    batch: u64,
    first_unapplied: u64,
    chain: ChainChecksum,
    /// A random value that distinguishes this draft's steps from those of other drafts.
    nonce: u64,
    /// How often SQLite has written a page.
    page_writes: u64,
}

/// The chain checksums before and after one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::db) struct ChainStep {
    pub(super) from: ChainChecksum,
    pub(super) to: ChainChecksum,
}

impl Draft {
    /// Creates an empty overlay on the current database.
    pub(super) fn new(base: WriteBackCache, folder: &Path, chain: ChainChecksum) -> Self {
        let (page_bytes, pages) = (base.version().page_bytes(), base.version().pages);
        Self {
            base,
            page_bytes,
            is_resized: false,
            is_evicted: false,
            length: u64::from(pages) * page_bytes as u64,
            base_pages: pages,
            ahead: VecDeque::new(),
            pages,
            pages_min: pages,
            versions: BTreeMap::new(),
            kept: BatchPrefix::nothing(pages),
            written: BTreeMap::new(),
            bytes: SpooledFile::for_draft(folder),
            free: Vec::new(),
            slots: 0,
            versions_max: memory::scaled(APPLIED_VERSIONS_MAX),
            batch: 0,
            first_unapplied: 0,
            chain,
            nonce: os::random_u64(),
            page_writes: 0,
        }
    }

    /// Adds the latest writes to the kept part of the batch.
    pub(super) fn keep(&mut self) {
        for (number, old) in std::mem::take(&mut self.written) {
            match self.kept.written.entry(number) {
                Entry::Occupied(_) => self.free.extend(old.map(|version| version.slot)),
                Entry::Vacant(first) => drop(first.insert(old)),
            }
        }
        self.kept.pages_min = self.kept.pages_min.min(self.pages_min);
        (self.kept.pages, self.pages_min) = (self.pages, self.pages);
    }

    /// Forgets the writes since the last `keep`. SQLite must have rolled all of them back.
    pub(super) fn forget_written(&mut self) {
        for (number, old) in std::mem::take(&mut self.written) {
            let new = self.versions.remove(&number);
            self.free.extend(new.map(|version| version.slot));
            self.versions.extend(old.map(|version| (number, version)));
        }
    }

    /// Ends the batch and encodes its changes. Returns its step and whether any page changed.
    pub(super) fn take(
        &mut self,
        into: &mut dyn Write,
        prepared: PreparedPages,
    ) -> io::Result<(ChainStep, bool)> {
        self.keep();
        if let Some(page_bytes) = self.new_page_bytes()? {
            self.is_resized = true;
            return Ok((self.take_whole(into, page_bytes)?, true));
        }
        self.take_kept(into, prepared)
    }

    /// Like `take`, but the writes since the last `keep` begin the next batch. The kept part must
    /// not have changed the page size.
    pub(super) fn take_kept(
        &mut self,
        into: &mut dyn Write,
        mut prepared: PreparedPages,
    ) -> io::Result<(ChainStep, bool)> {
        let (from, pages) = (self.chain, self.kept.pages);
        let BatchPrefix { mut written, pages_min, .. } =
            std::mem::replace(&mut self.kept, BatchPrefix::nothing(pages));
        let nonce = self.nonce.wrapping_add(self.batch);
        let bytes = written.len().saturating_mul(self.page_bytes).min(BUFFER_BYTES_MAX);
        let into = BufWriter::with_capacity(bytes, into);
        let mut encoder = ChangeEncoder::new(into, from, (self.page_bytes, pages), nonce)?;
        let (mut before, mut after) = (vec![0; self.page_bytes], vec![0; self.page_bytes]);
        // Pages that were truncated and then regrown are zero unless they were written.
        for number in pages_min + 1..=pages {
            written.entry(number).or_insert(None);
        }
        let (shared_before, base) = (self.shared_before(), self.base.version());
        let mut frames = 0;
        let waiting = self.ahead.iter().map(|pending| pending.prepared.count()).sum();
        prepared.expect(written.len(), self.page_bytes, waiting);
        for (number, old) in written.range(..=pages) {
            // The entry will patch the database's page, so damage there must fail it before the
            // log.
            let old = old.filter(|version| version.batch >= self.first_unapplied);
            let before = self.to_encode(&base, *number, old, shared_before, &mut before)?;
            let overwritten = self.written.get(number).copied();
            let new = overwritten.unwrap_or_else(|| self.versions.get(number).copied());
            let after =
                self.to_encode(&base, *number, new, shared_before.min(pages_min), &mut after)?;
            let is_changed = encoder.page(*number, before, after)?;
            if is_changed {
                prepared.add(*number, before, after, encoder.sums);
            }
            frames += u64::from(is_changed || *number > pages_min);
        }
        let (mut into, to, has_changes) = encoder.finish()?;
        into.flush()?;
        self.free.extend(written.into_values().flatten().map(|version| version.slot));
        let step = ChainStep { from, to };
        self.ahead.push_back(PendingBatch { step, pages, pages_min, frames, prepared });
        self.batch += 1;
        self.chain = to;
        for number in self.written.keys() {
            self.versions.entry(*number).and_modify(|version| version.batch = self.batch);
        }
        Ok((step, has_changes))
    }

    /// The page size, if this batch has changed it.
    fn new_page_bytes(&self) -> io::Result<Option<usize>> {
        if !self.kept.written.contains_key(&1) {
            return Ok(None);
        }
        let mut field = [0; 2];
        self.read_at(&mut field, PAGE_SIZE_AT)?;
        let bytes = if field == [0, 1] { PAGE_BYTES_MAX } else { u16::from_be_bytes(field).into() };
        Ok((bytes != self.page_bytes).then_some(bytes))
    }

    /// Encodes all pages in their new size, compared with zeros.
    fn take_whole(&self, into: &mut dyn Write, page_bytes: usize) -> io::Result<ChainStep> {
        let pages = u32::try_from(self.length / page_bytes as u64).map_err(io::Error::other)?;
        let (size, nonce) = ((page_bytes, pages), self.nonce.wrapping_add(self.batch));
        let mut encoder = ChangeEncoder::new(BufWriter::new(into), self.chain, size, nonce)?;
        let (zeros, mut page) = (vec![0; page_bytes], vec![0; page_bytes]);
        for number in 1..=pages {
            self.read_at(&mut page, u64::from(number - 1) * page_bytes as u64)?;
            if number == 1 {
                page[JOURNAL_BYTES].copy_from_slice(&WAL_BYTES);
            }
            without_counters(number, &mut page);
            encoder.page(number, &zeros, &page)?;
        }
        let (mut into, to, _) = encoder.finish()?;
        into.flush()?;
        Ok(ChainStep { from: self.chain, to })
    }

    pub(super) fn is_resized(&self) -> bool {
        self.is_resized
    }

    /// Hands out the prepared pages of a step, if it is one of this draft's.
    pub(in crate::db) fn take_prepared(&mut self, step: ChainStep) -> Option<PreparedPages> {
        let pending = self.ahead.iter_mut().find(|pending| pending.step == step)?;
        Some(std::mem::take(&mut pending.prepared))
    }

    /// Records that the database has applied `step`. Returns false if that is not the oldest
    /// pending step, in which case the draft must be dropped.
    pub(in crate::db) fn note_applied(&mut self, step: ChainStep) -> bool {
        let Some(pending) = self.ahead.pop_front_if(|pending| pending.step == step) else {
            return false;
        };
        self.base_pages = pending.pages;
        self.first_unapplied += 1;
        // A rollback leaves few versions in a large file, so the file's size counts too.
        if self.is_evicted || self.versions.len() > self.versions_max || self.bytes.is_spilled() {
            let first_unapplied = self.first_unapplied;
            let free = &mut self.free;
            self.versions.retain(|_, version| {
                let is_needed = version.batch >= first_unapplied;
                if !is_needed {
                    free.push(version.slot);
                }
                is_needed
            });
            // Slack makes evictions rarer, but the overlay of a small budget would spill.
            let slack = if memory::shares().is_small() { 0 } else { 2 * self.versions.len() };
            self.versions_max = memory::scaled(APPLIED_VERSIONS_MAX) + slack;
            if self.versions.is_empty() && self.written_bytes() == 0 {
                self.evict();
            }
        }
        true
    }

    /// Frees the overlay between two batches. The database has the pages once it has caught up.
    pub(super) fn evict(&mut self) {
        self.is_evicted = !self.is_caught_up() && (self.is_evicted || !self.versions.is_empty());
        (self.versions, self.slots, self.free) = (BTreeMap::new(), 0, Vec::new());
        // Truncating to zero only closes the file, so it cannot fail.
        drop(self.bytes.truncate(0));
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.is_evicted
    }

    /// Bytes of pages that were written since the last batch.
    pub(super) fn written_bytes(&self) -> u64 {
        (self.kept.written.len() + self.written.len()) as u64 * self.page_bytes as u64
    }

    /// The memory that the overlay needs to remember those pages.
    pub(super) fn written_memory(&self) -> usize {
        self.written.len() * VERSION_BYTES
    }

    /// Bytes that the finished batches add to the disk: when applied, and in the next checkpoint.
    pub(super) fn space_needed(&self) -> (u64, u64) {
        if self.is_resized {
            return (self.length, 0);
        }
        let frames: u64 = self.ahead.iter().map(|pending| pending.frames).sum();
        let pages = self.ahead.iter().map(|pending| pending.pages).max().unwrap_or(0);
        let (grown, size) = (pages.saturating_sub(self.base_pages), self.page_bytes as u64);
        (frames * (size + FRAME_EXTRA_BYTES), u64::from(grown) * size)
    }

    /// Disk space in bytes that dropping the draft would free.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.bytes.disk_bytes()
    }

    /// Whether all finished batches have been applied to the database.
    pub(in crate::db) fn is_caught_up(&self) -> bool {
        self.ahead.is_empty()
    }

    /// The `data_version` for a request that begins now. Changes that are not applied yet have no
    /// index, and may never get one. Such a state gets a negative number that no other state has.
    pub(super) fn data_version(&self) -> i64 {
        if self.written_bytes() == 0 && self.ahead.iter().all(|pending| pending.frames == 0) {
            return self.base.last_change().cast_signed();
        }
        -1 - (self.nonce.wrapping_add(self.page_writes) % PROVISIONAL_VERSIONS).cast_signed()
    }

    /// The value of `shared` at the end of the previous batch.
    fn shared_before(&self) -> u32 {
        let cut = self.ahead.iter().map(|pending| pending.pages_min).min();
        self.base_pages.min(cut.unwrap_or(u32::MAX))
    }

    /// The last page that falls through to the database. Later pages without a version are zero.
    fn shared(&self) -> u32 {
        self.shared_before().min(self.kept.pages_min).min(self.pages_min)
    }

    /// Returns a page as entries see it. Only one that is not in memory like that goes to `buffer`.
    fn to_encode<'p>(
        &'p self,
        base: &'p CacheVersion,
        number: u32,
        version: Option<OverlayPage>,
        shared: u32,
        buffer: &'p mut [u8],
    ) -> io::Result<&'p [u8]> {
        let in_place = match version {
            _ if number == 1 => None,
            Some(it) => self.bytes.borrow_at(self.page_bytes, it.slot * self.page_bytes as u64),
            None if number <= shared.min(base.pages) => {
                base.changed(number).and_then(|it| it.bytes())
            }
            None => None,
        };
        if let Some(page) = in_place {
            return Ok(page);
        }
        self.read_version(Change, number, version, shared, buffer)?;
        without_counters(number, buffer);
        Ok(buffer)
    }

    fn read_version(
        &self,
        purpose: ReadPurpose,
        number: u32,
        version: Option<OverlayPage>,
        shared: u32,
        into: &mut [u8],
    ) -> io::Result<()> {
        if let Some(version) = version {
            self.bytes.read_at(into, version.slot * self.page_bytes as u64)?;
        } else if number <= shared {
            let base = self.base.version();
            base.read_for(purpose, number, into)?;
            if number == 1 {
                // SQLite corrects a stale count when a write transaction begins.
                into[PAGE_COUNT].copy_from_slice(&base.pages.to_be_bytes());
            }
        } else {
            into.fill(0);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
