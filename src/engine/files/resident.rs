//! A shared in-memory cache of verified pages of the main file and the WAL. All readers use it, as
//! does the draft (the leader's copy-on-write overlay in which it runs SQL), to avoid reading and
//! verifying a page again. It holds one version of a page, with the [`PageOrigin`] of that version.
//!
//! The pages are in a [`PageArena`], where they are never moved. A read therefore acquires the
//! arena once, and then accesses the pages of the main file without a lock. A page is cached only
//! on its second read, so that a single scan does not fill the arena. In a full arena, a page that
//! keeps being read takes the slot of one that has not been used for a while.
//!
//! A small memory budget has no share for this cache, so the arena borrows memory that clients are
//! not using. A client that needs the memory must not wait for a read. The addresses of such an
//! arena are therefore never handed out, and any thread can close it.
//!
//! A checkpoint overwrites pages in the arena as it does in the main file. A read pins each page
//! that it uses without copying, and a pinned page is evicted instead of being overwritten. Two
//! rules elsewhere should prevent that case, and debug builds check them:
//!
//! * A read of the last commit gets the pages that a checkpoint may overwrite from the WAL
//!   (`engine::cache::stored`).
//! * No checkpoint copies pages while a read of an earlier commit exists (`engine::stored`).

#![allow(unsafe_code, reason = "readers share one mapping, as they would share a mapped file")]

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};

use super::checksum::PageId;
use super::mapping::{Mapping, PADDING_BYTES};
use crate::common::memory::{self, Borrower, Loan, SpareMemory};
use crate::common::os;

/// Index entries per slot, so that few pages collide on an entry.
const ENTRIES_PER_SLOT: usize = 4;

/// Only one in this many refused pages tries to take another page's slot. That needs the write lock
/// and a copy, and a page that is read often soon gets its turn.
const REFUSALS_PER_ATTEMPT: usize = 8;

/// A loan grows by this much at a time, because the write-back cache borrows the same memory.
const LOAN_STEP_BYTES: usize = 256 << 10;

/// The place from which a cached version of a page was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum PageOrigin {
    Main,
    /// A committed frame of the WAL with these salts. Such a frame never changes.
    Frame([u8; 8], u32),
}

/// Describes the page in a slot, and is stored in the slot's padding.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SlotLabel {
    id: PageId,
    origin: PageOrigin,
}

const _: () = assert!(size_of::<SlotLabel>() <= PADDING_BYTES, "a label fits into the padding");

#[derive(Debug, Default)]
struct SlotUse {
    /// The number of reads that hold the slot's address.
    pins: AtomicU32,
    /// Whether the page was read since another page last tried to take the slot.
    is_recent: AtomicBool,
}

#[derive(derive_more::Debug)]
pub(in crate::engine) struct ResidentPages {
    arenas: Arc<RwLock<Arenas>>,
    page_bytes: usize,
    /// The number of slots in an arena. 0 disables the cache.
    slots: usize,
    /// Set if the arena must borrow its memory.
    #[debug(skip)]
    spare: Option<Arc<SpareMemory>>,
    /// Whether a page was requested since the last call of `release_if_unused`.
    is_used: AtomicBool,
}

/// The loan that covers the memory of an arena.
#[derive(derive_more::Debug)]
#[debug("ArenaLoan")]
struct ArenaLoan {
    arenas: Weak<RwLock<Arenas>>,
    loan: Mutex<Loan>,
}

#[derive(Debug, Default)]
struct Arenas {
    open: Option<Arc<PageArena>>,
    /// The previous arena. The memory budget allows only one, so the next is not opened until all
    /// reads have released this one.
    closed: Weak<PageArena>,
}

/// One memory mapping that contains the index, followed by the slots. A slot holds a page, and its
/// `SlotLabel`.
///
/// Index entries are atomic. A slot changes only while no entry refers to it and it is not pinned.
#[derive(Debug)]
pub(in crate::engine) struct PageArena {
    mapping: Mapping,
    page_bytes: usize,
    slots: usize,
    /// The number of slots that may be filled. It is below `slots` only while the loan is smaller.
    usable: AtomicUsize,
    /// The number of slots that have been handed out.
    taken: AtomicUsize,
    /// The number of reads that could not cache their page, because the arena was full or the index
    /// entry was in use.
    refused: AtomicUsize,
    /// Selects the slot that the next refused page tries to take, so that all slots get a turn.
    hand: AtomicUsize,
    /// No cached page has a higher number.
    highest: AtomicU32,
    /// A closed arena no longer receives writes, so lookups in it must find nothing.
    is_closed: AtomicBool,
    uses: Box<[SlotUse]>,
    /// It is the last field, so that the memory is freed before the loan ends.
    loan: Option<Arc<ArenaLoan>>,
}

/// Packs a page number and a 1-based slot into an index entry. Slot 0 means that the page has been
/// read once and is not cached yet.
const fn entry(page: u32, slot: usize) -> u64 {
    (page as u64) << 32 | slot as u64
}

const fn slot_in(entry: u64) -> usize {
    (entry & 0xffff_ffff) as usize
}

fn write_lock(arenas: &RwLock<Arenas>) -> RwLockWriteGuard<'_, Arenas> {
    arenas.write().unwrap_or_else(PoisonError::into_inner)
}

fn close(arenas: &RwLock<Arenas>) {
    let mut arenas = write_lock(arenas);
    let Some(arena) = arenas.open.take() else { return };
    arena.is_closed.store(true, Ordering::Release);
    debug_assert_eq!(arenas.closed.strong_count(), 0, "only one arena takes memory");
    arenas.closed = Arc::downgrade(&arena);
    // Release the lock before the arena is dropped, because unmapping is slow.
    drop(arenas);
}

impl ArenaLoan {
    fn grow(&self, bytes: usize) -> bool {
        os::lock(&self.loan).grow(bytes as u64)
    }
}

impl Borrower for ArenaLoan {
    fn give_back(&self) -> io::Result<()> {
        if let Some(arenas) = self.arenas.upgrade() {
            close(&arenas);
        }
        Ok(())
    }
}

impl PageArena {
    /// The memory that a slot needs even while it is empty.
    const OVERHEAD_BYTES: usize = ENTRIES_PER_SLOT * size_of::<u64>() + size_of::<SlotUse>();

    const fn bytes_per_slot(page_bytes: usize) -> usize {
        page_bytes + PADDING_BYTES + Self::OVERHEAD_BYTES
    }

    fn new(page_bytes: usize, slots: usize, loan: Option<Arc<ArenaLoan>>) -> Option<Self> {
        let bytes = slots * Self::bytes_per_slot(page_bytes);
        let index_bytes = slots * ENTRIES_PER_SLOT * size_of::<u64>();
        // A huge page would take more memory than has been borrowed so far.
        let (sparse, usable) = if loan.is_some() { (bytes, 0) } else { (index_bytes, slots) };
        Some(Self {
            mapping: Mapping::new(bytes, sparse)?,
            page_bytes,
            slots,
            usable: AtomicUsize::new(usable),
            taken: AtomicUsize::new(0),
            refused: AtomicUsize::new(0),
            hand: AtomicUsize::new(0),
            highest: AtomicU32::new(0),
            is_closed: AtomicBool::new(false),
            uses: std::iter::repeat_with(SlotUse::default).take(slots).collect(),
            loan,
        })
    }

    /// Borrows memory for more slots if all are taken. The caller must hold the write lock.
    fn grow_if_full(&self) {
        let (usable, slot_bytes) =
            (self.usable.load(Ordering::Relaxed), self.page_bytes + PADDING_BYTES);
        let more = (LOAN_STEP_BYTES / slot_bytes).min(self.slots - usable);
        if self.taken.load(Ordering::Relaxed) == usable
            && self.loan.as_ref().is_some_and(|loan| loan.grow(more * slot_bytes))
        {
            self.usable.store(usable + more, Ordering::Relaxed);
        }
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

    /// # Safety
    /// The slot must be filled, and must not change during the call.
    unsafe fn label(&self, slot: usize) -> SlotLabel {
        // SAFETY: `fill` has written a label there.
        unsafe { self.address(slot).add(self.page_bytes).cast::<SlotLabel>().read_unaligned() }
    }

    fn note_use(&self, slot: usize) {
        let is_recent = &self.uses[slot - 1].is_recent;
        // A store would take the cache line away from the other processors.
        if !is_recent.load(Ordering::Relaxed) {
            is_recent.store(true, Ordering::Relaxed);
        }
    }

    /// Pins a cached page of the main file, and returns the address of the page and its padding.
    /// The address is valid for the lifetime of the arena, and the bytes do not change until
    /// [`Self::unpin`].
    pub(in crate::engine) fn pin(&self, page: u32) -> Option<*const u8> {
        let slot = self.find(page)?;
        let pins = &self.uses[slot - 1].pins;
        // This pins and then looks again, while `refill` evicts and then checks for pins, so at
        // least one of the two sees the other.
        pins.fetch_add(1, Ordering::SeqCst);
        // SAFETY: the label is read only if an entry refers to the pinned slot.
        if self.find(page) == Some(slot) && unsafe { self.label(slot) }.origin == PageOrigin::Main {
            self.note_use(slot);
            return Some(self.address(slot));
        }
        pins.fetch_sub(1, Ordering::Release);
        None
    }

    /// Undoes [`Self::pin`]. An address outside the arena is ignored.
    ///
    /// # Safety
    /// The caller must hold that pin, and must not use the address afterwards.
    pub(in crate::engine) unsafe fn unpin(&self, address: *const u8) {
        let offset = address.addr().checked_sub(self.address(1).addr());
        let slot = offset.map(|offset| offset / (self.page_bytes + PADDING_BYTES));
        if let Some(SlotUse { pins, .. }) = slot.and_then(|slot| self.uses.get(slot)) {
            let before = pins.fetch_sub(1, Ordering::Release);
            debug_assert!(before > 0, "only a pinned page is unpinned");
        }
    }

    fn evict(&self, page: u32) {
        self.entry_of(page).store(0, Ordering::SeqCst);
    }

    /// Replaces a page by the main file's version if it is cached. If the page is pinned, evicts it
    /// instead and returns `false`.
    ///
    /// # Safety
    /// The caller must hold the write lock of the arenas, which excludes copies and other writes.
    unsafe fn overwrite(&self, id: PageId, bytes: &[u8]) -> bool {
        let label = SlotLabel { id, origin: PageOrigin::Main };
        // SAFETY: a slot that is found is filled, and the caller holds the lock.
        self.find(id.page).is_none_or(|slot| unsafe { self.refill(slot, label, bytes) })
    }

    /// Evicts the page in `slot`, and caches another there unless the slot is pinned.
    ///
    /// # Safety
    /// As for `overwrite`, and the slot must be filled.
    unsafe fn refill(&self, slot: usize, label: SlotLabel, bytes: &[u8]) -> bool {
        // SAFETY: the caller guarantees it.
        let old = unsafe { self.label(slot) }.id.page;
        if self.find(old) == Some(slot) {
            self.evict(old);
        }
        if self.uses[slot - 1].pins.load(Ordering::SeqCst) > 0 {
            return false;
        }
        // SAFETY: the slot is not pinned, and cannot be pinned while no index entry refers to it.
        unsafe { self.fill(slot, label, bytes) };
        self.entry_of(label.id.page).store(entry(label.id.page, slot), Ordering::SeqCst);
        true
    }

    /// # Safety
    /// No other thread may use the slot during the call.
    unsafe fn fill(&self, slot: usize, label: SlotLabel, bytes: &[u8]) {
        let address = self.address(slot);
        // SAFETY: the slot has space for a page and its padding.
        unsafe {
            std::slice::from_raw_parts_mut(address, self.page_bytes).copy_from_slice(bytes);
            address.add(self.page_bytes).cast::<SlotLabel>().write_unaligned(label);
        }
        self.highest.fetch_max(label.id.page, Ordering::Relaxed);
    }

    /// Records a read, and caches the page on its second read. Returns false if the page is
    /// refused, because it would have to take a slot that is in use.
    fn admit(&self, label: SlotLabel, bytes: &[u8]) -> bool {
        let page = label.id.page;
        let (cell, seen) = (self.entry_of(page), entry(page, 0));
        let current = cell.load(Ordering::Relaxed);
        let replace =
            |new| cell.compare_exchange(current, new, Ordering::Release, Ordering::Relaxed);
        let next = |taken| (taken < self.usable.load(Ordering::Relaxed)).then_some(taken + 1);
        if slot_in(current) == 0 && current != seen {
            replace(seen).ok();
        } else if current == seen
            && let Ok(taken) = self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, next)
        {
            // SAFETY: this thread has just claimed the slot, and no index entry refers to it yet.
            unsafe { self.fill(taken + 1, label, bytes) };
            replace(entry(page, taken + 1)).ok();
        } else {
            return false;
        }
        true
    }

    /// Whether a page that was just refused may try `displace`. Another version of the same page
    /// always may.
    fn may_displace(&self, page: u32) -> bool {
        self.find(page).is_some()
            || self.refused.fetch_add(1, Ordering::Relaxed).is_multiple_of(REFUSALS_PER_ATTEMPT)
    }

    /// Caches a refused page in place of the one that has its index entry, or else of the one at
    /// the hand. A different page that was used recently stays until the next attempt.
    ///
    /// # Safety
    /// As for `overwrite`.
    unsafe fn displace(&self, label: SlotLabel, bytes: &[u8]) {
        let at_hand = || {
            let hand = self.hand.fetch_add(1, Ordering::Relaxed);
            Some(hand.checked_rem(self.taken.load(Ordering::Relaxed))? + 1)
        };
        let occupied = slot_in(self.entry_of(label.id.page).load(Ordering::Relaxed));
        let Some(slot) = (occupied > 0).then_some(occupied).or_else(at_hand) else { return };
        let was_recent = self.uses[slot - 1].is_recent.swap(false, Ordering::Relaxed);
        // SAFETY: slots are filled under the lock that the caller holds, as soon as they are taken.
        unsafe {
            let old = self.label(slot);
            if old != label && (old.id.page == label.id.page || !was_recent) {
                self.refill(slot, label, bytes);
            }
        }
    }
}

impl ResidentPages {
    /// Uses the cache's share of the memory budget, or borrows if that yields more.
    pub(super) fn within_budget(page_bytes: usize) -> Self {
        let shares = memory::shares();
        let (own, lent) = (shares.resident_bytes(), shares.lendable_to_reads());
        Self::new(own.max(lent), page_bytes, (lent > own).then(memory::spare))
    }

    fn new(bytes_max: usize, page_bytes: usize, spare: Option<&Arc<SpareMemory>>) -> Self {
        let (slots, spare) = (bytes_max / PageArena::bytes_per_slot(page_bytes), spare.cloned());
        Self { arenas: Arc::default(), page_bytes, slots, spare, is_used: AtomicBool::new(false) }
    }

    /// Takes the read lock, and marks the cache as used for `release_if_unused`.
    fn arenas(&self) -> RwLockReadGuard<'_, Arenas> {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        self.arenas.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn arenas_mut(&self) -> RwLockWriteGuard<'_, Arenas> {
        write_lock(&self.arenas)
    }

    /// The current arena, for a read that uses pages without copying them. `None` if its memory is
    /// borrowed.
    pub(in crate::engine) fn arena(&self) -> Option<Arc<PageArena>> {
        if self.spare.is_some() { None } else { self.arenas().open.clone() }
    }

    /// Copies the cached version of a page into `into`, and returns where it was read.
    pub(in crate::engine) fn read(&self, page: u32, into: &mut [u8]) -> Option<PageOrigin> {
        let arenas = self.arenas();
        let arena = arenas.open.as_ref()?;
        let slot = arena.find(page)?;
        arena.note_use(slot);
        // SAFETY: the slot is filled, and the lock excludes writes.
        unsafe {
            into.copy_from_slice(std::slice::from_raw_parts(arena.address(slot), self.page_bytes));
            Some(arena.label(slot).origin)
        }
    }

    /// Records a read of a file that has passed its checksum.
    pub(in crate::engine) fn record_read(&self, id: PageId, origin: PageOrigin, bytes: &[u8]) {
        let (arenas, label) = (self.arenas(), SlotLabel { id, origin });
        let needs_write_lock = match &arenas.open {
            Some(arena) => !arena.admit(label, bytes) && arena.may_displace(id.page),
            None => self.may_open(&arenas),
        };
        drop(arenas);
        if !needs_write_lock {
            return;
        }
        let mut arenas = self.arenas_mut();
        if self.may_open(&arenas) {
            arenas.open = self.new_arena().map(Arc::new);
        }
        let Some(arena) = &arenas.open else { return };
        arena.grow_if_full();
        if !arena.admit(label, bytes) {
            // SAFETY: this holds the write lock.
            unsafe { arena.displace(label, bytes) };
        }
    }

    fn may_open(&self, arenas: &Arenas) -> bool {
        self.slots > 0
            && arenas.open.is_none()
            && arenas.closed.strong_count() == 0
            && self.spare.as_ref().is_none_or(|spare| spare.can_lend(self.loan_bytes_min()))
    }

    fn loan_bytes_min(&self) -> u64 {
        (self.slots * PageArena::OVERHEAD_BYTES + LOAN_STEP_BYTES) as u64
    }

    /// The caller must hold the write lock until the arena is open, so that a client that reclaims
    /// the loan finds it.
    fn new_arena(&self) -> Option<PageArena> {
        let Some(spare) = &self.spare else {
            return PageArena::new(self.page_bytes, self.slots, None);
        };
        let arenas = Arc::downgrade(&self.arenas);
        let create = |loan| Some(ArenaLoan { arenas, loan: Mutex::new(loan) });
        let loan = spare.lend(self.loan_bytes_min(), create);
        let loan = loan.filter(|loan| loan.grow(self.slots * PageArena::OVERHEAD_BYTES))?;
        PageArena::new(self.page_bytes, self.slots, Some(loan))
    }

    /// Records that the main file now has this version of a page. Without `bytes`, a cached version that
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
            if unsafe { arena.label(slot) }.id != id {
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

    /// Frees all pages, unless a page was requested since the last call.
    pub(in crate::engine) fn release_if_unused(&self) {
        if !self.is_used.swap(false, Ordering::Relaxed) {
            close(&self.arenas);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PageOrigin::{Frame, Main};
    use super::*;

    /// Returns a cache with one slot, in which page 1 has been read twice.
    fn with_first_page() -> ResidentPages {
        let resident = ResidentPages::new(1000, 512, None);
        for _ in 0..2 {
            assert_eq!(first_byte(&resident, 1), None);
            resident.record_read(PageId { page: 1, sum: 7 }, Main, &[7; 512]);
        }
        assert_eq!(first_byte(&resident, 1), Some(7));
        resident
    }

    fn first_byte(resident: &ResidentPages, page: u32) -> Option<u8> {
        let mut bytes = [0; 512];
        resident.read(page, &mut bytes).map(|_| bytes[0])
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
    fn a_page_keeps_its_slot_only_while_it_is_used() {
        // Page 5 collides with the index entry of page 1, and page 2 finds no free slot.
        for page in [5, 2] {
            let (resident, other) = (with_first_page(), PageId { page, sum: 1 });
            for _ in 0..4 * REFUSALS_PER_ATTEMPT {
                resident.record_read(other, Main, &[1; 512]);
                resident.release_if_unused();
                assert_eq!([1, page].map(|page| first_byte(&resident, page)), [Some(7), None]);
            }
            (0..2 * REFUSALS_PER_ATTEMPT)
                .for_each(|_| resident.record_read(other, Main, &[1; 512]));
            assert_eq!([1, page].map(|page| first_byte(&resident, page)), [None, Some(1)]);
            (0..2).for_each(|_| resident.release_if_unused());
            assert_eq!(first_byte(&resident, page), None);
        }
    }

    #[test]
    fn a_pinned_page_loses_its_slot_only_after_the_read() {
        let (resident, other) = (with_first_page(), PageId { page: 2, sum: 1 });
        let read_often = || {
            (0..4 * REFUSALS_PER_ATTEMPT)
                .for_each(|_| resident.record_read(other, Main, &[1; 512]));
            first_byte(&resident, 2)
        };
        let arena = resident.arena().unwrap();
        let pinned = arena.pin(1).unwrap();
        assert_eq!(read_often(), None);
        // SAFETY: the address is used only while it is pinned.
        unsafe {
            assert_eq!(*pinned, 7);
            arena.unpin(pinned);
        }
        assert_eq!(read_often(), Some(1));
    }

    #[test]
    fn a_frame_is_never_taken_for_the_page_of_the_main_file() {
        let (resident, id, mut bytes) = (with_first_page(), PageId { page: 1, sum: 7 }, [0; 512]);
        let arena = resident.arena().unwrap();
        for origin in [Frame([1; 8], 0), Frame([1; 8], 3), Frame([2; 8], 3)] {
            resident.record_read(id, origin, &[8; 512]);
            assert_eq!((resident.read(1, &mut bytes), arena.pin(1)), (Some(origin), None));
        }
        resident.record_write(id, Some(&[9; 512]));
        assert_eq!((resident.read(1, &mut bytes), bytes[0]), (Some(Main), 9));
    }

    #[test]
    fn a_borrowed_arena_stays_within_its_loan_and_gives_it_back() {
        let spare = SpareMemory::new(1 << 20);
        let resident = ResidentPages::new(4 << 20, 512, Some(&spare));
        let cached_after_reads = || {
            for page in (1..=4000).chain(1..=4000) {
                resident.record_read(PageId { page, sum: 1 }, Main, &[1; 512]);
            }
            (1..=4000).filter_map(|page| first_byte(&resident, page)).count() as u64
        };
        let cached = cached_after_reads();
        assert!(cached > 500 && resident.arena().is_none(), "{cached}");
        assert!((cached * 576..1 << 20).contains(&spare.lent_bytes()), "{cached}");
        spare.claim(1 << 20).unwrap();
        assert_eq!((spare.lent_bytes(), cached_after_reads()), (0, 0));
        spare.release(1 << 20);
        assert_eq!(cached_after_reads(), cached);
    }

    #[test]
    fn a_closed_arena_shows_no_page_and_has_no_successor_while_it_is_held() {
        let (resident, id) = (with_first_page(), PageId { page: 1, sum: 8 });
        let held = resident.arena().unwrap();
        assert!(held.find(1).is_some());
        close(&resident.arenas);
        (0..2).for_each(|_| resident.record_read(id, Main, &[8; 512]));
        assert_eq!((held.find(1), first_byte(&resident, 1)), (None, None));
        drop(held);
        (0..2).for_each(|_| resident.record_read(id, Main, &[8; 512]));
        assert_eq!(first_byte(&resident, 1), Some(8));
    }
}
