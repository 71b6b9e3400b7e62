//! The draft: a copy-on-write overlay of the database, in which the leader runs SQL.
//!
//! The leader must learn which pages a request changes before Raft has committed anything. Its
//! write connection therefore sees an ordinary file, but the writes go to the overlay. The changes
//! of each *batch* of requests are encoded as a *step*, which becomes a log entry. Once the entry
//! commits, every node, including the leader, writes the pages into its database.
//!
//! The draft can thus be several entries ahead of the database, while readers see only committed
//! data. If an entry is lost, the draft is dropped and a new one starts from the database.
//!
//! Within a batch, `keep` sets a boundary between requests. The writes after the boundary can be
//! discarded (`forget_written`) or left for the next batch (`take_kept`).

mod checked_reads;
mod encoding;
mod file;
mod overlay_store;
mod paged_file;
mod spooled_file;
mod virtual_file;

use std::cell::RefCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Weak;

use self::checked_reads::CheckedReads;
use self::overlay_store::{OverlayStore, PageContent};
use self::paged_file::JOURNAL_BYTES;
use super::changes::{ChainChecksum, ChangeEncoder, PAGE_BYTES_MAX, PAGE_COUNT, without_counters};
use super::prepared::PreparedPages;
use crate::common::{memory, os};
use crate::engine::cache::ReadPurpose::{self, Lookup};
use crate::engine::cache::{PageSlots, WriteBackCache};
use crate::engine::files::header::WAL_BYTES;

pub(crate) use file::unless_files_fail;
pub(in crate::engine) use file::{DraftFiles, PagedFiles, open, open_temporary};
pub(in crate::engine) use paged_file::PagedFile;
pub(crate) use spooled_file::{SpillCounter, SpooledFile};

/// The number of already applied pages that stay in the overlay, because later requests often
/// change them again. They must fit into the overlay's memory together with a batch, so a small
/// memory budget keeps fewer.
const APPLIED_VERSIONS_MAX: usize = 256;

/// Encoded changes are written in chunks of up to this size. Each chunk may cost two system calls.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// The memory that a changed page takes in the overlay's maps.
const VERSION_BYTES: usize = 104;

/// Disk space that a WAL frame takes beyond its page: a header of 24 bytes, and 8 in the WAL index.
pub(in crate::engine) const FRAME_EXTRA_BYTES: u64 = 32;

/// The offset of the page size in page 1. The value 1 means 65536.
const PAGE_SIZE_AT: u64 = 16;

/// Keeps a provisional `data_version` within the integers that JavaScript holds exactly.
const PROVISIONAL_VERSIONS: u64 = 1 << 52;

/// A page stored in the overlay.
struct OverlayPage {
    content: PageContent,
    /// The number of the batch that wrote the page.
    batch: u64,
}

/// A finished batch that is not yet applied to the database.
struct PendingBatch {
    step: ChainStep,
    /// Page count after the batch. `pages_min` is the lowest count during the batch.
    pages: u32,
    pages_min: u32,
    /// The number of frames that applying the batch writes to the WAL.
    frames: u64,
    /// The batch's pages, ready to be put into the write-back cache when its entry commits.
    prepared: PreparedPages,
}

/// The part of the current batch up to the last `keep`. It can still become a separate batch.
struct BatchPrefix {
    /// The pages written, each with its previous version.
    written: BTreeMap<u32, Option<OverlayPage>>,
    /// As in `PendingBatch`.
    pages: u32,
    pages_min: u32,
}

impl BatchPrefix {
    fn empty(pages: u32) -> Self {
        Self { written: BTreeMap::new(), pages, pages_min: pages }
    }
}

/// The overlay of changed pages on top of the database.
pub(in crate::engine) struct Draft {
    /// The committed database, below the overlay.
    base: WriteBackCache,
    /// The database's page size. The overlay keeps using it even if a VACUUM changes the draft's
    /// page size.
    page_bytes: usize,
    /// Whether a batch has changed the page size. No other batch may follow.
    is_resized: bool,
    /// Whether pages of unapplied batches were evicted from the overlay. No SQL may run until those
    /// batches are applied.
    is_evicted: bool,
    /// The length of the file that SQLite sees. After a change to smaller pages, the file can end
    /// inside an overlay page.
    length: u64,
    /// The page count of the underlying database.
    base_pages: u32,
    /// Finished batches that are not yet applied, oldest first.
    ahead: VecDeque<PendingBatch>,
    /// The draft's page count. `pages_min` is the lowest count since the last `keep`.
    pages: u32,
    pages_min: u32,
    /// The latest version of each page in the overlay.
    versions: BTreeMap<u32, OverlayPage>,
    kept: BatchPrefix,
    /// Pages written since the last `keep`, each with its previous version.
    written: BTreeMap<u32, Option<OverlayPage>>,
    store: OverlayStore,
    /// Copies of the pages that the current batch has read from a file and verified.
    checked_reads: RefCell<CheckedReads>,
    /// Applied pages are evicted when `versions` grows beyond this.
    versions_max: usize,
    /// Number of the current batch. `first_unapplied` is the number of the first unapplied batch.
    batch: u64,
    first_unapplied: u64,
    /// The chain checksum after the last finished batch.
    chain: ChainChecksum,
    /// A random value that distinguishes this draft's steps from those of other drafts.
    nonce: u64,
    /// The number of page writes that SQLite has made.
    page_writes: u64,
}

/// The chain checksum (the running checksum over all page changes) before and after one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) struct ChainStep {
    pub(in crate::engine) from: ChainChecksum,
    pub(in crate::engine) to: ChainChecksum,
}

impl Draft {
    /// Creates an empty overlay on the current database.
    pub(super) fn new(base: WriteBackCache, dir: &Path, chain: ChainChecksum) -> Self {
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
            kept: BatchPrefix::empty(pages),
            written: BTreeMap::new(),
            store: OverlayStore::new(dir, page_bytes),
            checked_reads: RefCell::default(),
            versions_max: memory::scaled(APPLIED_VERSIONS_MAX),
            batch: 0,
            first_unapplied: 0,
            chain,
            nonce: os::random_u64(),
            page_writes: 0,
        }
    }

    /// Call this before running requests. Their pages may be stored directly in `cache_slots`, the
    /// memory of the write-back cache.
    pub(super) fn begin_requests(&mut self, cache_slots: Weak<PageSlots>) {
        self.store.cache_slots = cache_slots;
        self.checked_reads.get_mut().clear();
    }

    /// Frees the storage of a version that nothing refers to any more.
    fn release(&mut self, version: Option<OverlayPage>) {
        if let Some(OverlayPage { content, .. }) = version {
            self.store.release(&content);
        }
    }

    /// Adds the latest writes to the kept part of the batch.
    pub(super) fn keep(&mut self) {
        for (number, old) in std::mem::take(&mut self.written) {
            match self.kept.written.entry(number) {
                Entry::Occupied(_) => self.release(old),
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
            self.release(new);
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
            std::mem::replace(&mut self.kept, BatchPrefix::empty(pages));
        let nonce = self.nonce.wrapping_add(self.batch);
        let bytes = written.len().saturating_mul(self.page_bytes).min(BUFFER_BYTES_MAX);
        let into = BufWriter::with_capacity(bytes, into);
        let mut encoder = ChangeEncoder::new(into, from, (self.page_bytes, pages), nonce)?;
        // Pages that were truncated and then regrown are zero unless they were written.
        for number in pages_min + 1..=pages {
            written.entry(number).or_insert(None);
        }
        let waiting = self.ahead.iter().map(|pending| pending.prepared.count()).sum();
        prepared.expect(written.len(), self.page_bytes, waiting);
        let prefix = BatchPrefix { written, pages, pages_min };
        let frames = self.encode(&prefix, &mut encoder, &mut prepared)?;
        self.checked_reads.get_mut().clear();
        let (mut into, to, has_changes) = encoder.finish()?;
        into.flush()?;
        prefix.written.into_values().for_each(|old| self.release(old));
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

    /// Removes and returns the prepared pages of `step`, if this draft produced that step.
    pub(super) fn take_prepared(&mut self, step: ChainStep) -> Option<PreparedPages> {
        let pending = self.ahead.iter_mut().find(|pending| pending.step == step)?;
        Some(std::mem::take(&mut pending.prepared))
    }

    /// Records that the database has applied `step`. Returns false if that is not the oldest
    /// pending step, in which case the draft must be dropped.
    pub(in crate::engine) fn note_applied(&mut self, step: ChainStep) -> bool {
        let Some(pending) = self.ahead.pop_front_if(|pending| pending.step == step) else {
            return false;
        };
        self.base_pages = pending.pages;
        self.first_unapplied += 1;
        // A rollback can leave few versions in a large temporary file, so a spill also triggers
        // eviction.
        let is_spilled = self.store.spool.is_spilled();
        let has_surplus = self.is_evicted || self.versions.len() > self.versions_max || is_spilled;
        let (first_unapplied, store) = (self.first_unapplied, &mut self.store);
        self.versions.retain(|_, version| {
            // A page that is shared with the cache must not keep the cache from freeing its memory.
            let is_shared = matches!(version.content, PageContent::Shared(_));
            let is_kept = version.batch >= first_unapplied || !(has_surplus || is_shared);
            if !is_kept {
                store.release(&version.content);
            }
            is_kept
        });
        if has_surplus {
            // Slack makes evictions rarer, but under a small memory budget it would spill the
            // overlay.
            let slack = if memory::shares().is_small() { 0 } else { 2 * self.versions.len() };
            self.versions_max = memory::scaled(APPLIED_VERSIONS_MAX) + slack;
            if self.versions.is_empty() && self.written_bytes() == 0 {
                self.evict();
            }
        }
        true
    }

    /// Frees the overlay between two batches. The database has the pages again once all pending
    /// batches are applied.
    pub(super) fn evict(&mut self) {
        self.is_evicted = !self.is_caught_up() && (self.is_evicted || !self.versions.is_empty());
        self.versions = BTreeMap::new();
        self.store.clear();
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.is_evicted
    }

    /// Bytes of pages that were written since the last batch.
    pub(super) fn written_bytes(&self) -> u64 {
        (self.kept.written.len() + self.written.len()) as u64 * self.page_bytes as u64
    }

    /// The memory that the overlay needs to track the pages written since the last `keep`.
    pub(super) fn written_memory(&self) -> usize {
        self.written.len() * VERSION_BYTES
    }

    /// The disk space that the pending batches need: the bytes added when they are applied, and the
    /// bytes added by the next checkpoint.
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
        self.store.spool.disk_bytes()
    }

    /// Whether all finished batches have been applied to the database.
    pub(in crate::engine) fn is_caught_up(&self) -> bool {
        self.ahead.is_empty()
    }

    /// The `data_version` for a request that begins now, which is normally the index of the last
    /// entry that changed data. Unapplied changes have no index and may never get one, so such a
    /// state gets a unique negative number.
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

    /// The highest page number that is read from the database if the overlay has no version of it.
    /// Higher pages without a version read as zeros.
    fn shared(&self) -> u32 {
        self.shared_before().min(self.kept.pages_min).min(self.pages_min)
    }

    /// Reads `version` of a page. Without a version, the page comes from the database, or is zeros
    /// if `number` exceeds `shared`.
    fn read_version(
        &self,
        purpose: ReadPurpose,
        number: u32,
        version: Option<&OverlayPage>,
        shared: u32,
        into: &mut [u8],
    ) -> io::Result<()> {
        if let Some(version) = version {
            self.store.read(&version.content, into)?;
        } else if number <= shared {
            let base = self.base.version();
            let cached = if number <= base.pages { base.changed(number) } else { None };
            match cached {
                Some(page) => page.read(into)?,
                None => base.read_for(purpose, number, into)?,
            }
            if matches!(purpose, Lookup)
                && number > 1
                && !cached.is_some_and(|page| page.is_in_memory())
            {
                self.checked_reads.borrow_mut().add(number, into);
            }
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
