//! A shortcut for the leader: prepares the pages of its own entry for the write-back cache while
//! the draft (its copy-on-write overlay) encodes them.
//!
//! At that point the draft has the old and the new form of each page. Applying the committed entry
//! then does not have to read the old form again, patch it and checksum both. A page that was not
//! prepared is decoded from the entry, as on a follower.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::common::memory;
use crate::engine::cache::{CachedPage, PageSlots};
use crate::engine::undo_log::packing;

/// A larger entry is a bulk change, which usually goes straight to the WAL.
pub(super) const ENTRY_BYTES_MAX: usize = 2 << 20;

/// The memory limit for an entry's packed old forms. Ordinary writes need a tenth of it.
const PACKED_BYTES_MAX: usize = 512 << 10;

/// The prepared pages of one entry. The default value accepts no pages.
#[derive(Default)]
pub(in crate::engine) struct PreparedPages {
    /// The cache's storage. `None` if preparation is disabled.
    slots: Option<Arc<PageSlots>>,
    /// How many more pages the cache may hold.
    capacity: usize,
    /// In ascending order of page number.
    pages: VecDeque<PreparedPage>,
    /// The old forms of all pages, packed for the undo log.
    packed: Vec<u8>,
}

pub(super) struct PreparedPage {
    number: u32,
    pub(super) page: Arc<CachedPage>,
    /// The page's checksums before and after the change, for the entry's chain checksum.
    pub(super) sums: u64,
    /// The range of this page's old form in `PreparedPages::packed`.
    packed: Range<usize>,
}

impl PreparedPages {
    pub(in crate::engine) fn new(slots: &Arc<PageSlots>, capacity: usize) -> Self {
        Self { slots: Some(Arc::clone(slots)), capacity, ..Self::default() }
    }

    /// Disables preparation unless all of the entry's `pages` fit into the cache, in addition to
    /// the `waiting` pages of earlier entries.
    pub(super) fn expect(&mut self, pages: usize, page_bytes: usize, waiting: usize) {
        if pages > self.capacity.saturating_sub(waiting).min(ENTRY_BYTES_MAX / page_bytes) {
            self.slots = None;
        }
    }

    pub(super) fn count(&self) -> usize {
        self.pages.len()
    }

    /// Adds a changed page. `shared` is its new form, if that is already in the cache's memory.
    /// Page 1 is omitted, because applying an entry inspects both of its forms.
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

    /// Removes and returns the page, with its old form packed for the undo log. Page numbers must
    /// ascend from call to call.
    pub(super) fn take(&mut self, number: u32) -> Option<(PreparedPage, &[u8])> {
        let page = self.pages.pop_front_if(|page| page.number == number)?;
        let packed = &self.packed[page.packed.clone()];
        Some((page, packed))
    }
}
