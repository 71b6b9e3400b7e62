//! Stores the pages of the write-back cache in fixed-size slots. There are three tiers, tried in
//! order: the cache's own memory, memory borrowed from the clients' budget, and a temporary file.
//!
//! Slots in the file are reused, so they mostly stay in the kernel's page cache and cause few
//! device writes. On a slow device they are allocated in consecutive runs, because scattered writes
//! would delay the syncs of the Raft log.

#![allow(unsafe_code, reason = "pages in memory are slots of one mapping")]

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use super::borrowed::{BorrowedPages, CHUNK_BYTES};
use crate::common::disk::{durable, pacing};
use crate::common::memory::{self, SpareMemory};
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::stats::{self, Stat};
use crate::engine::files::checksum;
use crate::engine::files::mapping::{Mapping, PADDING_BYTES};

/// An attempt to borrow memory creates a file and trims the heap. After a failure, for example on a
/// file system without `fallocate`, the next attempt is delayed by this many pages.
const PAGES_AFTER_FAILED_LOAN: usize = 16_384;

/// The memory overhead of one page in a page map, wherever its content is stored.
const ENTRY_BYTES: usize = 192;

/// The most memory that is reserved for the map entries of pages in the file. This is enough for a
/// full cache at the usual page size.
const ENTRIES_BYTES_MAX: usize = 8 << 20;

/// A pool shrinks once this many bytes at its end are free. Steady writes would soon reuse a
/// smaller amount.
const UNUSED_BYTES_MAX: u64 = 64 << 20;

/// The minimum number of consecutive slots that is worth a seek on a slow device.
const RUN_SLOTS: u32 = 256;

/// If no such run is free, the file grows until it has this many free slots per used slot.
const FREE_PER_USED_MAX: usize = 3;

/// The memory used by all cached pages. The count is global because running reads keep their pages
/// after the database is replaced.
static USED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The storage for the pages of one database.
pub(in crate::engine) struct PageSlots {
    /// The directory for temporary files.
    dir: PathBuf,
    page_bytes: usize,
    memory_bytes_max: usize,
    memory: Mutex<SlotPool<Mapping>>,
    /// The unused part of the clients' memory budget, from which memory is borrowed.
    spare: Arc<SpareMemory>,
    /// The current loan, which lives as long as any of its pages.
    borrowed: Mutex<Weak<BorrowedPages>>,
    /// The number of pages to store before trying to borrow again, after a failed attempt.
    pages_until_loan: AtomicUsize,
    /// The slots of the temporary file.
    spill: Mutex<SlotPool<File>>,
}

/// Allocates the slots of a memory mapping or of a file.
struct SlotPool<T> {
    /// The mapping or file. It exists only while a slot is in use.
    store: Option<Arc<T>>,
    /// The number of slots up to and including the last one in use.
    count: u32,
    /// The lowest free slot is used first, so that the end of the pool becomes free.
    free: BTreeSet<u32>,
    /// The number of slots that occupy memory or disk space.
    length: u32,
    /// The slots that `next_in_run` tries next.
    run: Range<u32>,
}

impl<T> SlotPool<T> {
    const EMPTY: Self = Self { store: None, count: 0, free: BTreeSet::new(), length: 0, run: 0..0 };

    /// Returns a free slot, if possible the one after the previous result. `None` means that the
    /// caller should use the lowest free slot.
    fn next_in_run(&mut self) -> Option<u32> {
        if self.run.is_empty() || self.run.start > self.count {
            let ends = self.free.iter().skip(RUN_SLOTS as usize - 1);
            let free_run =
                self.free.iter().zip(ends).find(|(first, last)| *last - *first < RUN_SLOTS);
            let used = self.count as usize - self.free.len();
            let may_grow = self.free.len() < FREE_PER_USED_MAX * used;
            let start = free_run.map_or(if may_grow { self.count } else { 0 }, |(first, _)| *first);
            self.run = start..start + RUN_SLOTS;
        }
        self.run.next().filter(|slot| *slot == self.count || self.free.contains(slot))
    }

    /// Allocates the free slot `wanted`, or the lowest free slot for `None`. Calls `open` to create
    /// the store if necessary, and returns `None` if that fails.
    fn take(
        &mut self,
        wanted: Option<u32>,
        open: impl FnOnce() -> Option<T>,
    ) -> Option<(Arc<T>, u32)> {
        if self.store.is_none() {
            self.store = Some(Arc::new(open()?));
        }
        let slot = match wanted {
            Some(slot) => self.free.take(&slot),
            None => self.free.pop_first(),
        };
        let slot = slot.unwrap_or(self.count);
        self.count = self.count.max(slot + 1);
        self.length = self.length.max(self.count);
        Some((self.store.clone()?, slot))
    }

    /// Frees a slot. If much of the pool's end is then free, calls `cut` with the number of slots
    /// to keep.
    fn release(&mut self, slot: u32, page_bytes: usize, cut: impl FnOnce(u32)) {
        let was_in_use = self.free.insert(slot);
        debug_assert!(was_in_use && slot < self.count, "a slot is freed once");
        while self.free.last().is_some_and(|last| last + 1 == self.count) {
            self.free.pop_last();
            self.count -= 1;
        }
        if self.count == 0 {
            *self = Self::EMPTY;
        } else if u64::from(self.length - self.count) * page_bytes as u64 > UNUSED_BYTES_MAX {
            self.length = self.count;
            cut(self.count);
        }
    }
}

/// One version of a page. Dropping it frees its slot.
pub(in crate::engine) struct CachedPage {
    content: PageStorage,
    slots: Arc<PageSlots>,
}

enum PageStorage {
    /// The mapping and the slot number.
    Memory(Arc<Mapping>, u32),
    /// The loan and the slot number.
    Borrowed(Arc<BorrowedPages>, u32),
    /// The file, the slot number and the page's checksum.
    File(Arc<File>, u32, u32),
}

impl PageSlots {
    pub(in crate::engine) fn new(dir: &Path, page_bytes: usize, memory_bytes_max: usize) -> Self {
        let (memory, spill) = (Mutex::new(SlotPool::EMPTY), Mutex::new(SlotPool::EMPTY));
        let (spare, borrowed) = (Arc::clone(memory::spare()), Mutex::default());
        Self {
            dir: dir.to_owned(),
            page_bytes,
            memory_bytes_max,
            memory,
            spare,
            borrowed,
            pages_until_loan: AtomicUsize::new(0),
            spill,
        }
    }

    #[cfg(test)]
    pub(in crate::engine) fn borrowing_from(self, spare: &Arc<SpareMemory>) -> Self {
        Self { spare: Arc::clone(spare), ..self }
    }

    /// The number of pages that are guaranteed to fit, provided that no old read still holds pages.
    pub(in crate::engine) fn pages_max(&self) -> usize {
        let in_memory = self.memory_bytes_max / (self.slot_bytes() + ENTRY_BYTES);
        in_memory.max(self.entries_bytes() / ENTRY_BYTES)
    }

    /// The part of `memory_bytes_max` that is reserved for map entries, so that pages can still be
    /// stored in the other tiers when the cache's own memory is full.
    fn entries_bytes(&self) -> usize {
        (self.memory_bytes_max / 8 * 7).min(ENTRIES_BYTES_MAX)
    }

    /// Bytes of the pages in the temporary file, and of the space reserved for borrowed memory.
    pub(in crate::engine) fn disk_bytes(&self) -> u64 {
        let reserved = self.borrowed().map_or(0, |borrowed| borrowed.disk_bytes());
        let spill = os::lock(&self.spill);
        reserved + self.offset(spill.count) - (spill.free.len() * self.page_bytes) as u64
    }

    /// Writes the temporary files back to the device. Errors are ignored, because the checksums
    /// detect any lost data on the next read.
    pub(in crate::engine) fn write_out(&self) {
        let file = os::lock(&self.spill).store.clone();
        drop(file.map(|file| pacing::write_in_chunks(&file)));
        self.borrowed().inspect(|borrowed| borrowed.write_out());
    }

    /// Stores a page. Returns `None` if there is no space for it.
    pub(in crate::engine) fn store(self: &Arc<Self>, bytes: &[u8]) -> Option<CachedPage> {
        self.store_in_memory(bytes).or_else(|| self.store_in_file(bytes))
    }

    /// Like `store`, but returns `None` instead of writing to the disk.
    pub(in crate::engine) fn store_in_memory(self: &Arc<Self>, bytes: &[u8]) -> Option<CachedPage> {
        let left = self.bytes_left();
        if left >= self.entries_bytes() + self.slot_bytes() + ENTRY_BYTES
            && let Some((mapping, slot)) = self.take_in_memory()
        {
            // SAFETY: this thread has just taken the slot.
            let into = unsafe {
                std::slice::from_raw_parts_mut(self.address(&mapping, slot), self.page_bytes)
            };
            into.copy_from_slice(bytes);
            return Some(self.page(PageStorage::Memory(mapping, slot)));
        }
        if left < ENTRY_BYTES {
            return None;
        }
        let (borrowed, slot) = match self.borrowed() {
            Some(borrowed) => borrowed.store(bytes).map(|slot| (borrowed, slot)),
            None => self.borrow_for(bytes),
        }?;
        Some(self.page(PageStorage::Borrowed(borrowed, slot)))
    }

    fn store_in_file(self: &Arc<Self>, bytes: &[u8]) -> Option<CachedPage> {
        if self.bytes_left() < ENTRY_BYTES {
            return None;
        }
        let (file, slot) = self.take_in_file()?;
        let page = self.page(PageStorage::File(Arc::clone(&file), slot, checksum::sum(bytes)));
        file.write_all_at(bytes, self.offset(slot)).ok().map(|()| page)
    }

    fn bytes_left(&self) -> usize {
        self.memory_bytes_max.saturating_sub(USED_BYTES.load(Ordering::Acquire))
    }

    fn borrowed(&self) -> Option<Arc<BorrowedPages>> {
        os::lock(&self.borrowed).upgrade()
    }

    /// Borrows memory and stores `bytes` as its first page. Returns the loan and the slot.
    fn borrow_for(&self, bytes: &[u8]) -> Option<(Arc<BorrowedPages>, u32)> {
        let count_down = |pages: usize| pages.checked_sub(1);
        if self
            .pages_until_loan
            .try_update(Ordering::Relaxed, Ordering::Relaxed, count_down)
            .is_ok()
        {
            return None;
        }
        let create = |loan| {
            self.pages_until_loan.store(PAGES_AFTER_FAILED_LOAN, Ordering::Relaxed);
            Some(BorrowedPages::new(self.create_file()?, self.page_bytes, loan))
        };
        let borrowed = self.spare.lend(CHUNK_BYTES as u64, create)?;
        let slot = borrowed.store(bytes)?;
        self.pages_until_loan.store(0, Ordering::Relaxed);
        *os::lock(&self.borrowed) = Arc::downgrade(&borrowed);
        Some((borrowed, slot))
    }

    fn create_file(&self) -> Option<File> {
        durable::unnamed(&self.dir.join("cache")).ok()
    }

    /// Wraps an allocated slot as a page, and adds its memory to `USED_BYTES`.
    fn page(self: &Arc<Self>, content: PageStorage) -> CachedPage {
        USED_BYTES.fetch_add(self.memory_bytes(&content), Ordering::Relaxed);
        CachedPage { content, slots: Arc::clone(self) }
    }

    fn take_in_memory(&self) -> Option<(Arc<Mapping>, u32)> {
        let mut memory = os::lock(&self.memory);
        let (length, bytes) = (memory.length, self.memory_bytes_max - self.entries_bytes());
        let (mapping, slot) = memory.take(None, || Mapping::new(bytes, 0))?;
        if slot == length {
            mapping.on_grown(slot as usize * self.slot_bytes(), self.slot_bytes());
        }
        Some((mapping, slot))
    }

    fn take_in_file(&self) -> Option<(Arc<File>, u32)> {
        let mut spill = os::lock(&self.spill);
        let length = spill.length;
        let wanted = if pacing::is_slow() { spill.next_in_run() } else { None };
        let taken = spill.take(wanted, || self.create_file());
        let written = if pacing::is_slow() { 1 } else { spill.length - length };
        stats::add(Stat::WrittenTemporary, self.offset(written));
        taken
    }

    fn slot_bytes(&self) -> usize {
        self.page_bytes + PADDING_BYTES
    }

    fn memory_bytes(&self, content: &PageStorage) -> usize {
        ENTRY_BYTES + if let PageStorage::Memory(..) = content { self.slot_bytes() } else { 0 }
    }

    fn address(&self, mapping: &Mapping, slot: u32) -> *mut u8 {
        mapping.at(slot as usize * self.slot_bytes(), self.slot_bytes())
    }

    fn offset(&self, slot: u32) -> u64 {
        u64::from(slot) * self.page_bytes as u64
    }
}

impl CachedPage {
    pub(super) fn address(&self) -> Option<*const u8> {
        let PageStorage::Memory(mapping, slot) = &self.content else { return None };
        Some(self.slots.address(mapping, *slot))
    }

    /// Returns the page's bytes if they are in the cache's own memory.
    pub(in crate::engine) fn bytes(&self) -> Option<&[u8]> {
        let address = self.address()?;
        // SAFETY: the slot is not written again until this page is dropped.
        Some(unsafe { std::slice::from_raw_parts(address, self.slots.page_bytes) })
    }

    pub(in crate::engine) fn read(&self, into: &mut [u8]) -> io::Result<()> {
        match &self.content {
            PageStorage::Memory(..) => {
                into.copy_from_slice(self.bytes().expect("it is in memory"));
                Ok(())
            }
            PageStorage::Borrowed(borrowed, slot) => borrowed.read(*slot, into),
            PageStorage::File(file, slot, sum) => {
                read_checked(file, self.slots.offset(*slot), *sum, into)
            }
        }
    }

    /// Whether the page can be read without a system call.
    pub(in crate::engine) fn is_in_memory(&self) -> bool {
        match &self.content {
            PageStorage::Memory(..) => true,
            PageStorage::Borrowed(borrowed, _) => borrowed.is_in_memory(),
            PageStorage::File(..) => false,
        }
    }
}

/// Reads a page of a temporary file, and fails unless it has the checksum `sum`.
pub(super) fn read_checked(file: &File, offset: u64, sum: u32, into: &mut [u8]) -> io::Result<()> {
    file.read_exact_at(into, offset)?;
    // If this error persists, the writer exits, and the next start replays the page from the log.
    if checksum::sum(into) != sum {
        return Err(io::Error::other("a page in the cache's temporary file has changed"));
    }
    Ok(())
}

impl Drop for CachedPage {
    fn drop(&mut self) {
        let slots = &self.slots;
        match &self.content {
            PageStorage::Memory(mapping, slot) => {
                // SAFETY: the slots from `count` on are free, and the lock keeps them free.
                let cut =
                    |count| unsafe { mapping.release_from(count as usize * slots.slot_bytes()) };
                os::lock(&slots.memory).release(*slot, slots.page_bytes, cut);
            }
            PageStorage::Borrowed(borrowed, slot) => borrowed.free(*slot),
            PageStorage::File(file, slot, _) => {
                // A failure is harmless: the file just stays larger.
                let cut = |count| drop(file.set_len(slots.offset(count)));
                os::lock(&slots.spill).release(*slot, slots.page_bytes, cut);
            }
        }
        // Decrement only after freeing the slot, so that the mapping has a slot for each page that
        // `USED_BYTES` admits.
        USED_BYTES.fetch_sub(slots.memory_bytes(&self.content), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_stay_intact_while_slots_are_reused_and_memory_is_released() {
        let (dir, page_bytes) = (tempfile::tempdir().unwrap(), 1 << 16);
        let slots = Arc::new(PageSlots::new(dir.path(), page_bytes, 100 << 20));
        let content = |number: u32| number.to_le_bytes().repeat(page_bytes / 4);
        let keep = |number| (number, slots.store(&content(number)).unwrap());
        let mut pages: Vec<_> = (1..1600).map(keep).collect();
        assert!(pages[0].1.address().is_some() && pages[1598].1.address().is_none());
        pages.retain(|(number, _)| number % 3 == 0 && *number < 100);
        assert_eq!(os::lock(&slots.memory).length, 99);
        pages.extend((2000..2200).map(keep));
        let mut bytes = vec![0; page_bytes];
        for (number, page) in pages {
            page.read(&mut bytes).unwrap();
            assert!(bytes == content(number), "page {number}");
        }
        assert!(os::lock(&slots.memory).store.is_none());
    }

    #[test]
    fn slots_in_runs_need_few_seeks_and_bounded_space() {
        let (mut pool, mut random) = (SlotPool::EMPTY, crate::chance::Random::new(1));
        let (mut pages, mut last, mut seeks) = (std::collections::BTreeMap::new(), 0, 0);
        for step in 0..40_000 {
            let wanted = pool.next_in_run();
            let (_, slot) = pool.take(wanted, || Some(())).unwrap();
            seeks += u32::from(step < 6000 && slot != std::mem::replace(&mut last, slot) + 1);
            if let Some(old) = pages.insert(random.below(2000), slot) {
                pool.release(old, 1, drop);
            }
        }
        assert_eq!(pages.values().collect::<BTreeSet<_>>().len(), 2000);
        assert!(seeks < 30 && pool.length <= 8000 + RUN_SLOTS, "{seeks} {}", pool.length);
    }

    #[test]
    fn the_file_shrinks_while_a_page_is_still_in_it() {
        let (dir, page_bytes) = (tempfile::tempdir().unwrap(), 1 << 16);
        let slots = Arc::new(PageSlots::new(dir.path(), page_bytes, 0));
        let spill = |_| {
            let (file, slot) = slots.take_in_file().unwrap();
            file.set_len(slots.offset(os::lock(&slots.spill).length)).unwrap();
            slots.page(PageStorage::File(file, slot, 0))
        };
        let mut pages: Vec<CachedPage> = (0..2000).map(spill).collect();
        let last = pages.pop();
        pages.clear();
        assert_eq!(slots.disk_bytes(), page_bytes as u64);
        let next = spill(0);
        drop(last);
        let PageStorage::File(file, 0, _) = &next.content else { panic!("the first slot is free") };
        assert_eq!(file.metadata().unwrap().len(), page_bytes as u64);
    }
}
