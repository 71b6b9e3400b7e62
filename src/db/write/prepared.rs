//! The pages of a leader's own entry, made ready for the cache while the draft encodes them.
//!
//! The draft has both forms of each page at that moment. Applying the entry then need not read the
//! old form again, patch it and checksum both. A page that is not here is decoded from the entry,
//! as on a follower.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::db::cache::{CachedPage, PageSlots};
use crate::db::past::packing;
use crate::memory;

/// A larger entry is a bulk change, which usually goes straight to the WAL.
pub(super) const ENTRY_BYTES_MAX: usize = 2 << 20;

/// The memory for an entry's old forms. Ordinary writes need a tenth of it.
const PACKED_BYTES_MAX: usize = 512 << 10;

/// The default takes no page.
#[derive(Default)]
pub(in crate::db) struct PreparedPages {
    slots: Option<Arc<PageSlots>>,
    /// How many more pages the cache may hold.
    room: usize,
    /// By rising number.
    pages: VecDeque<PreparedPage>,
    packed: Vec<u8>,
}

pub(super) struct PreparedPage {
    number: u32,
    pub(super) page: Arc<CachedPage>,
    /// What it adds to the chain.
    pub(super) sums: u64,
    packed: Range<usize>,
}

impl PreparedPages {
    pub(in crate::db) fn new(slots: &Arc<PageSlots>, room: usize) -> Self {
        Self { slots: Some(Arc::clone(slots)), room, ..Self::default() }
    }

    /// Takes none of an entry's `pages` unless all fit, behind those that are `waiting`.
    pub(super) fn expect(&mut self, pages: usize, page_bytes: usize, waiting: usize) {
        if pages > self.room.saturating_sub(waiting).min(ENTRY_BYTES_MAX / page_bytes) {
            self.slots = None;
        }
    }

    pub(super) fn count(&self) -> usize {
        self.pages.len()
    }

    /// Adds a changed page. `shared` is its new form, if the cache's memory has that already. Page 1
    /// is left out, because applying looks at both of its forms.
    pub(super) fn add(
        &mut self,
        number: u32,
        (before, after): (&[u8], &[u8]),
        shared: Option<&Arc<CachedPage>>,
        sums: u64,
    ) {
        let start = self.packed.len();
        if number == 1 || start > memory::scaled(PACKED_BYTES_MAX) {
            return;
        }
        let Some(slots) = &self.slots else { return };
        let Some(page) = shared.cloned().or_else(|| slots.store(after).map(Arc::new)) else {
            return;
        };
        packing::pack(before, after, &mut self.packed);
        self.pages.push_back(PreparedPage { number, page, sums, packed: start..self.packed.len() });
    }

    /// Returns the page, and its old form as the local past packs it. Numbers must ascend.
    pub(super) fn take(&mut self, number: u32) -> Option<(PreparedPage, &[u8])> {
        let page = self.pages.pop_front_if(|page| page.number == number)?;
        let packed = &self.packed[page.packed.clone()];
        Some((page, packed))
    }
}
