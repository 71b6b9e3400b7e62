//! A shared in-memory cache of verified pages of the main file. All readers use it, as does the
//! draft (the leader's copy-on-write overlay in which it runs SQL), to avoid reading and verifying
//! a page again.
//!
//! The pages are in a [`PageArena`], where they are never moved or freed. A read therefore acquires
//! the arena once, and then accesses its pages without a lock. A page is cached only on its second
//! read, so that a single scan does not fill the arena. A full arena that keeps refusing pages is
//! replaced by an empty one.
//!
//! A checkpoint overwrites pages in the arena as it does in the main file. A read pins each page
//! that it uses without copying, and a pinned page is evicted instead of being overwritten. Two
//! rules elsewhere should prevent that case, and debug builds check them:
//!
//! * A read of the last commit gets the pages that a checkpoint may overwrite from the WAL
//!   (`engine::cache::stored`).
//! * No checkpoint copies pages while a read of an earlier commit exists (`engine::stored`).

#![allow(unsafe_code, reason = "readers share one mapping, as they would share a mapped file")]

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};

use super::checksum::PageId;
use super::mapping::{Mapping, PADDING_BYTES};

/// Index entries per slot, so that few pages collide on an entry.
const ENTRIES_PER_SLOT: usize = 4;

/// An arena is replaced after this many refused pages per slot, at which point filling a new one is
/// cheaper.
const REFUSALS_PER_SLOT: usize = 4;

#[derive(Debug)]
pub(in crate::engine) struct ResidentPages {
    arenas: RwLock<Arenas>,
    page_bytes: usize,
    /// The number of slots in an arena. 0 disables the cache.
    slots: usize,
    /// Whether a page was requested since the last call of `release_if_unused`.
    is_used: AtomicBool,
}

#[derive(Debug, Default)]
struct Arenas {
    open: Option<Arc<PageArena>>,
    /// The previous arena. The memory budget allows only one, so the next is not opened until all
    /// reads have released this one.
    closed: Weak<PageArena>,
}

/// One memory mapping that contains the index, followed by the slots. A slot holds a page, and the
/// page's checksum in its padding.
///
/// Index entries are atomic. A slot changes only while no entry refers to it and it is not pinned.
#[derive(Debug)]
pub(in crate::engine) struct PageArena {
    mapping: Mapping,
    page_bytes: usize,
    slots: usize,
    /// The number of slots that have been handed out. Slots are never reused for another page.
    taken: AtomicUsize,
    /// The number of reads that could not cache their page, because the arena was full or the index
    /// entry was in use.
    refused: AtomicUsize,
    /// No cached page has a higher number.
    highest: AtomicU32,
    /// A closed arena no longer receives writes, so lookups in it must find nothing.
    is_closed: AtomicBool,
    /// For each slot, the number of reads that hold its address.
    pins: Box<[AtomicU32]>,
}

/// Packs a page number and a 1-based slot into an index entry. Slot 0 means that the page has been
/// read once and is not cached yet.
const fn entry(page: u32, slot: usize) -> u64 {
    (page as u64) << 32 | slot as u64
}

const fn slot_in(entry: u64) -> usize {
    (entry & 0xffff_ffff) as usize
}

impl PageArena {
    const fn bytes_per_slot(page_bytes: usize) -> usize {
        page_bytes + PADDING_BYTES + ENTRIES_PER_SLOT * size_of::<u64>()
    }

    fn new(page_bytes: usize, slots: usize) -> Option<Self> {
        let index_bytes = slots * ENTRIES_PER_SLOT * size_of::<u64>();
        let mapping = Mapping::new(slots * Self::bytes_per_slot(page_bytes), index_bytes)?;
        let (taken, refused, highest, is_closed) = Default::default();
        let pins = std::iter::repeat_with(AtomicU32::default).take(slots).collect();
        Some(Self { mapping, page_bytes, slots, taken, refused, highest, is_closed, pins })
    }

    fn index(&self) -> &[AtomicU64] {
        let entries = self.slots * ENTRIES_PER_SLOT;
        // SAFETY: the mapping is aligned and zeroed, and begins with this many entries.
        unsafe { std::slice::from_raw_parts(self.mapping.at(0, 0).cast(), entries) }
    }

    fn entry_of(&self, page: u32) -> &AtomicU64 {
        let (index, position) = (self.index(), page as usize);
        index.get(position).unwrap_or_else(|| &index[position % index.len()])
    }

    fn address(&self, slot: usize) -> *mut u8 {
        debug_assert!((1..=self.slots).contains(&slot), "slot {slot} is in the arena");
        let at = size_of_val(self.index()) + (slot - 1) * (self.page_bytes + PADDING_BYTES);
        self.mapping.at(at, self.page_bytes + PADDING_BYTES)
    }

    /// The slot of a page, if it is cached.
    fn find(&self, page: u32) -> Option<usize> {
        let current = self.entry_of(page).load(Ordering::SeqCst);
        let is_kept = current >> 32 == u64::from(page) && slot_in(current) > 0;
        (is_kept && !self.is_closed.load(Ordering::Acquire)).then(|| slot_in(current))
    }

    /// Pins a cached page and returns the address of the page and its padding. The address is valid
    /// for the lifetime of the arena, and the bytes do not change until [`Self::unpin`].
    pub(in crate::engine) fn pin(&self, page: u32) -> Option<*const u8> {
        let slot = self.find(page)?;
        // This pins and then looks again, while `overwrite` evicts and then checks for pins, so at
        // least one of the two sees the other.
        self.pins[slot - 1].fetch_add(1, Ordering::SeqCst);
        if self.find(page) == Some(slot) {
            return Some(self.address(slot));
        }
        self.pins[slot - 1].fetch_sub(1, Ordering::Release);
        None
    }

    /// Undoes [`Self::pin`]. An address outside the arena is ignored.
    ///
    /// # Safety
    /// The caller must hold that pin, and must not use the address afterwards.
    pub(in crate::engine) unsafe fn unpin(&self, address: *const u8) {
        let offset = address.addr().checked_sub(self.address(1).addr());
        let slot = offset.map(|offset| offset / (self.page_bytes + PADDING_BYTES));
        if let Some(pins) = slot.and_then(|slot| self.pins.get(slot)) {
            let before = pins.fetch_sub(1, Ordering::Release);
            debug_assert!(before > 0, "only a pinned page is unpinned");
        }
    }

    fn evict(&self, page: u32) {
        self.entry_of(page).store(0, Ordering::SeqCst);
    }

    /// Replaces the bytes of a page if it is cached. If the page is pinned, evicts it instead and
    /// returns `false`.
    ///
    /// # Safety
    /// The caller must hold the write lock of the arenas, which excludes copies and other writes.
    unsafe fn overwrite(&self, id: PageId, bytes: &[u8]) -> bool {
        let Some(slot) = self.find(id.page) else { return true };
        self.evict(id.page);
        if self.pins[slot - 1].load(Ordering::SeqCst) > 0 {
            return false;
        }
        // SAFETY: the slot is not pinned, and cannot be pinned while no index entry refers to it.
        unsafe { self.fill(self.address(slot), id.sum, bytes) };
        self.entry_of(id.page).store(entry(id.page, slot), Ordering::SeqCst);
        true
    }

    /// # Safety
    /// `address` must point to a slot that no other thread uses during the call.
    unsafe fn fill(&self, address: *mut u8, sum: u32, bytes: &[u8]) {
        // SAFETY: the slot has space for a page and its padding.
        unsafe {
            std::slice::from_raw_parts_mut(address, self.page_bytes).copy_from_slice(bytes);
            address.add(self.page_bytes).cast::<u32>().write_unaligned(sum);
        }
    }

    /// Records a read, and caches the page on its second read. Returns true if the arena should be
    /// replaced.
    fn record_read(&self, id: PageId, bytes: &[u8]) -> bool {
        let (cell, seen) = (self.entry_of(id.page), entry(id.page, 0));
        let current = cell.load(Ordering::Relaxed);
        let replace =
            |new| cell.compare_exchange(current, new, Ordering::Release, Ordering::Relaxed);
        let next = |taken| (taken < self.slots).then_some(taken + 1);
        if slot_in(current) == 0 && current != seen {
            replace(seen).ok();
        } else if current == seen
            && let Ok(taken) = self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, next)
        {
            // SAFETY: this thread has just claimed the slot, and no index entry refers to it yet.
            unsafe { self.fill(self.address(taken + 1), id.sum, bytes) };
            self.highest.fetch_max(id.page, Ordering::Relaxed);
            replace(entry(id.page, taken + 1)).ok();
        } else {
            return self.refused.fetch_add(1, Ordering::Relaxed) == REFUSALS_PER_SLOT * self.slots;
        }
        false
    }
}

impl ResidentPages {
    pub(super) fn new(bytes_max: usize, page_bytes: usize) -> Self {
        let slots = bytes_max / PageArena::bytes_per_slot(page_bytes);
        Self { arenas: RwLock::default(), page_bytes, slots, is_used: AtomicBool::new(false) }
    }

    /// Takes the read lock, and marks the cache as used for `release_if_unused`.
    fn arenas(&self) -> RwLockReadGuard<'_, Arenas> {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        self.arenas.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn arenas_mut(&self) -> RwLockWriteGuard<'_, Arenas> {
        self.arenas.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current arena, for a read that uses pages without copying them.
    pub(in crate::engine) fn arena(&self) -> Option<Arc<PageArena>> {
        self.arenas().open.clone()
    }

    /// Copies a cached page into `into`. Returns false if the page is not cached.
    pub(in crate::engine) fn read(&self, page: u32, into: &mut [u8]) -> bool {
        let arenas = self.arenas();
        let Some(arena) = &arenas.open else { return false };
        let Some(address) = arena.find(page).map(|slot| arena.address(slot)) else { return false };
        // SAFETY: the slot is filled, and the lock excludes writes.
        into.copy_from_slice(unsafe { std::slice::from_raw_parts(address, self.page_bytes) });
        true
    }

    /// Records a read of the file that has passed its checksum.
    pub(in crate::engine) fn record_read(&self, id: PageId, bytes: &[u8]) {
        let arenas = self.arenas();
        if let Some(arena) = &arenas.open {
            let should_close = arena.record_read(id, bytes);
            drop(arenas);
            if should_close {
                self.close();
            }
        } else if self.slots > 0 && arenas.closed.strong_count() == 0 {
            drop(arenas);
            self.open_with(id, bytes);
        }
    }

    /// Opens an arena and records its first read, unless another thread has already opened one.
    fn open_with(&self, id: PageId, bytes: &[u8]) {
        let mut arenas = self.arenas_mut();
        if arenas.open.is_none()
            && arenas.closed.strong_count() == 0
            && let Some(arena) = PageArena::new(self.page_bytes, self.slots)
        {
            arena.record_read(id, bytes);
            arenas.open = Some(Arc::new(arena));
        }
    }

    /// Records that the file now has this version of a page. Without `bytes`, a cached version that
    /// differs is evicted.
    pub(super) fn record_write(&self, id: PageId, bytes: Option<&[u8]>) {
        let arenas = self.arenas_mut();
        let Some(arena) = &arenas.open else { return };
        debug_assert!(!arena.is_closed.load(Ordering::Relaxed), "writes reach the open arena");
        if let Some(bytes) = bytes {
            // SAFETY: this holds the write lock.
            let was_unpinned = unsafe { arena.overwrite(id, bytes) };
            debug_assert!(was_unpinned, "no read holds a page while a checkpoint overwrites it");
        } else if let Some(slot) = arena.find(id.page) {
            // SAFETY: the slot is filled, and the lock excludes writes.
            let sum =
                unsafe { arena.address(slot).add(self.page_bytes).cast::<u32>().read_unaligned() };
            if sum != id.sum {
                arena.evict(id.page);
            }
        }
    }

    /// Evicts the pages with numbers above `pages`.
    pub(super) fn truncate(&self, pages: u32) {
        let Some(arena) = self.arenas_mut().open.clone() else { return };
        for page in pages + 1..=arena.highest.swap(pages, Ordering::Relaxed) {
            if arena.find(page).is_some() {
                arena.evict(page);
            }
        }
    }

    fn close(&self) {
        let mut arenas = self.arenas_mut();
        let Some(arena) = arenas.open.take() else { return };
        arena.is_closed.store(true, Ordering::Release);
        debug_assert_eq!(arenas.closed.strong_count(), 0, "only one arena takes memory");
        arenas.closed = Arc::downgrade(&arena);
        // Release the lock before the arena is dropped, because unmapping is slow.
        drop(arenas);
    }

    /// Frees all pages, unless a page was requested since the last call.
    pub(in crate::engine) fn release_if_unused(&self) {
        if !self.is_used.swap(false, Ordering::Relaxed) {
            self.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a cache with one slot, in which page 1 has been read twice.
    fn with_first_page() -> ResidentPages {
        let resident = ResidentPages::new(1000, 512);
        for _ in 0..2 {
            assert_eq!(first_byte(&resident, 1), None);
            resident.record_read(PageId { page: 1, sum: 7 }, &[7; 512]);
        }
        assert_eq!(first_byte(&resident, 1), Some(7));
        resident
    }

    fn first_byte(resident: &ResidentPages, page: u32) -> Option<u8> {
        let mut bytes = [0; 512];
        resident.read(page, &mut bytes).then_some(bytes[0])
    }

    #[test]
    fn a_page_follows_the_file_even_if_its_checksum_stays() {
        let resident = with_first_page();
        resident.record_write(PageId { page: 1, sum: 7 }, Some(&[8; 512]));
        resident.record_write(PageId { page: 1, sum: 7 }, None);
        assert_eq!(first_byte(&resident, 1), Some(8));
        resident.record_write(PageId { page: 1, sum: 9 }, None);
        assert_eq!(first_byte(&resident, 1), None);
        let resident = with_first_page();
        resident.truncate(0);
        assert_eq!(first_byte(&resident, 1), None);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "no read holds a page")]
    fn overwriting_a_page_under_a_read_is_noticed() {
        let resident = with_first_page();
        let arena = resident.arena().unwrap();
        arena.pin(1).unwrap();
        resident.record_write(PageId { page: 1, sum: 8 }, Some(&[8; 512]));
    }

    #[test]
    fn a_pinned_page_keeps_its_bytes_and_is_evicted() {
        let (resident, id) = (with_first_page(), PageId { page: 1, sum: 8 });
        let arena = resident.arena().unwrap();
        // SAFETY: no other thread has the arena, and each address is used only while it is pinned.
        unsafe {
            arena.unpin(arena.pin(1).unwrap());
            assert!(arena.overwrite(id, &[8; 512]));
            let pinned = arena.pin(1).unwrap();
            assert!(!arena.overwrite(id, &[9; 512]));
            assert_eq!((*pinned, arena.pin(1), first_byte(&resident, 1)), (8, None, None));
        }
    }

    #[test]
    fn pages_stay_until_others_are_refused_often_or_none_is_used() {
        // Page 5 collides with the index entry of page 1, and page 2 finds no free slot.
        for page in [5, 2] {
            let (resident, other) = (with_first_page(), PageId { page, sum: 1 });
            for _ in 0..REFUSALS_PER_SLOT {
                resident.record_read(other, &[1; 512]);
                resident.release_if_unused();
                assert_eq!([1, page].map(|page| first_byte(&resident, page)), [Some(7), None]);
            }
            (0..4).for_each(|_| resident.record_read(other, &[1; 512]));
            assert_eq!([1, page].map(|page| first_byte(&resident, page)), [None, Some(1)]);
            (0..2).for_each(|_| resident.release_if_unused());
            assert_eq!(first_byte(&resident, page), None);
        }
    }

    #[test]
    fn a_closed_arena_shows_no_page_and_has_no_successor_while_it_is_held() {
        let (resident, id) = (with_first_page(), PageId { page: 1, sum: 8 });
        let held = resident.arena().unwrap();
        assert!(held.find(1).is_some());
        resident.close();
        (0..2).for_each(|_| resident.record_read(id, &[8; 512]));
        assert_eq!((held.find(1), first_byte(&resident, 1)), (None, None));
        drop(held);
        (0..2).for_each(|_| resident.record_read(id, &[8; 512]));
        assert_eq!(first_byte(&resident, 1), Some(8));
    }
}
