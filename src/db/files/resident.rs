//! Keeps checked pages of the main file in memory, for all readers and the draft.
//!
//! Each page has one slot, which it shares with others if the database outgrows the budget. A page
//! is kept from its second read on, so a single scan fills nothing.
//!
//! No read meets a page of the main file while a checkpoint writes it, because reads take such a
//! page from the WAL. So it is enough that each write comes here too.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::seal::PageId;
use crate::os;

/// Locks, so that readers rarely wait for each other.
const SHARDS: usize = 64;

/// SQLite may read a few bytes beyond a page that is malformed (os_unix.c, `unixFetch`).
const PADDING_BYTES: usize = 64;

/// The memory that a page takes beside its content: its padding, its counts and malloc's header.
pub(in crate::db) const EXTRA_BYTES: usize = PADDING_BYTES + 32;

/// A page that SQLite may read in place.
#[derive(Clone, Debug)]
pub(in crate::db) struct Padded(Arc<[u8]>);

#[derive(Debug)]
pub(in crate::db) struct Resident {
    shards: [Mutex<Vec<Slot>>; SHARDS],
    /// Slots in each shard. 0 turns it off.
    slots_max: usize,
    /// Whether a page was asked for since `release_if_unused`.
    is_used: AtomicBool,
}

#[derive(Debug, Default)]
struct Slot {
    id: PageId,
    /// `None` after the first read.
    bytes: Option<Padded>,
    /// Whether it was found since another page has wanted the slot.
    is_wanted: bool,
}

impl Padded {
    pub(in crate::db) fn of(page: &[u8]) -> Self {
        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, page.len() + PADDING_BYTES).collect();
        Arc::make_mut(&mut bytes)[..page.len()].copy_from_slice(page);
        Self(bytes)
    }

    pub(in crate::db) fn page(&self) -> &[u8] {
        &self.0[..self.0.len() - PADDING_BYTES]
    }

    /// The address of the page and its padding.
    pub(in crate::db) fn as_ptr(&self) -> *const u8 {
        self.0.as_ptr()
    }
}

impl Resident {
    pub(super) fn new(bytes_max: usize, page_bytes: usize) -> Self {
        // A vector may have twice the slots that it uses.
        let each = page_bytes + EXTRA_BYTES + 2 * size_of::<Slot>();
        let (shards, slots_max) = ([const { Mutex::new(Vec::new()) }; SHARDS], bytes_max / each);
        Self { shards, slots_max: slots_max / SHARDS, is_used: AtomicBool::new(false) }
    }

    fn locate(&self, page: u32) -> Option<(MutexGuard<'_, Vec<Slot>>, usize)> {
        let place = (page as usize / SHARDS).checked_rem(self.slots_max)?;
        Some((os::lock(&self.shards[page as usize % SHARDS]), place))
    }

    pub(in crate::db) fn get(&self, page: u32) -> Option<Padded> {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        let (mut slots, place) = self.locate(page)?;
        let slot = slots.get_mut(place).filter(|slot| slot.id.page == page)?;
        slot.is_wanted = slot.bytes.is_some();
        slot.bytes.clone()
    }

    /// Notes a read of the file that has passed its check.
    pub(in crate::db) fn note_read(&self, id: PageId, bytes: &[u8]) {
        let Some((mut slots, place)) = self.locate(id.page) else { return };
        if slots.len() <= place {
            slots.resize_with(place + 1, Slot::default);
        }
        let slot = &mut slots[place];
        if slot.id.page == id.page {
            (slot.id, slot.bytes) = (id, Some(Padded::of(bytes)));
        } else if !std::mem::take(&mut slot.is_wanted) {
            (slot.id, slot.bytes) = (id, None);
        }
    }

    /// Notes that the file now has this version of a page. Without its bytes, another is forgotten.
    pub(super) fn note_written(&self, id: PageId, bytes: Option<&[u8]>) {
        if let Some((mut slots, place)) = self.locate(id.page)
            && let Some(slot) = slots.get_mut(place).filter(|slot| slot.id.page == id.page)
            && slot.bytes.is_some()
            && (bytes.is_some() || slot.id != id)
        {
            (slot.id, slot.bytes) = (id, bytes.map(Padded::of));
        }
    }

    /// Forgets the pages behind the first `pages`.
    pub(super) fn cut(&self, pages: u32) {
        for shard in &self.shards {
            let mut slots = os::lock(shard);
            slots.iter_mut().filter(|it| it.id.page > pages).for_each(|it| *it = Slot::default());
        }
    }

    /// Frees all pages, unless one was asked for since the last call.
    pub(in crate::db) fn release_if_unused(&self) {
        if !self.is_used.swap(false, Ordering::Relaxed) {
            self.shards.iter().for_each(|shard| drop(std::mem::take(&mut *os::lock(shard))));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It has one slot in each shard, and has read page 1 twice.
    fn with_first_page() -> Resident {
        let resident = Resident::new(SHARDS * 1000, 512);
        for _ in 0..2 {
            assert_eq!(first_byte(&resident, 1), None);
            resident.note_read(PageId { page: 1, sum: 7 }, &[7; 512]);
        }
        assert_eq!(first_byte(&resident, 1), Some(7));
        resident
    }

    fn first_byte(resident: &Resident, page: u32) -> Option<u8> {
        resident.get(page).map(|it| it.page()[0])
    }

    #[test]
    fn a_page_follows_the_file_even_if_its_checksum_stays() {
        let resident = with_first_page();
        resident.note_written(PageId { page: 1, sum: 7 }, Some(&[8; 512]));
        resident.note_written(PageId { page: 1, sum: 7 }, None);
        assert_eq!(first_byte(&resident, 1), Some(8));
        resident.note_written(PageId { page: 1, sum: 9 }, None);
        assert_eq!(first_byte(&resident, 1), None);
        let resident = with_first_page();
        resident.cut(0);
        assert_eq!(first_byte(&resident, 1), None);
    }

    #[test]
    fn a_page_stays_while_it_is_used() {
        let (resident, rival) = (with_first_page(), PageId { page: 65, sum: 1 });
        for _ in 0..3 {
            resident.note_read(rival, &[1; 512]);
            resident.release_if_unused();
            assert_eq!([1, 65].map(|page| first_byte(&resident, page)), [Some(7), None]);
        }
        (0..3).for_each(|_| resident.note_read(rival, &[1; 512]));
        assert_eq!([1, 65].map(|page| first_byte(&resident, page)), [None, Some(1)]);
        (0..2).for_each(|_| resident.release_if_unused());
        assert_eq!(first_byte(&resident, 65), None);
    }
}
