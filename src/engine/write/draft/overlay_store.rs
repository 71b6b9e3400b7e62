//! Stores the contents of the pages that SQLite has written to the draft (the leader's
//! copy-on-write overlay of the database).
//!
//! The pages of an ordinary request go straight into the memory of the write-back cache, so that
//! the cache can take them over without a copy once their entry is committed. The pages of a bulk
//! change, and any that do not fit, go to a temporary buffer that spills to disk.

use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};

use super::SpooledFile;
use crate::engine::cache::{CachedPage, PageSlots};

/// The location of one version of a page. Pass it to [`OverlayStore::release`] when the version is
/// replaced. The type is kept small because a bulk change holds one per page, and that memory
/// counts against its budget.
pub(super) enum PageContent {
    /// The offset in the temporary buffer, in pages.
    Spooled(u32),
    /// The index in the store's list of pages in the cache's memory.
    Shared(u32),
}

pub(super) struct OverlayStore {
    page_bytes: usize,
    /// The cache's memory, if the draft may use it.
    pub(super) cache_slots: Weak<PageSlots>,
    /// The temporary buffer.
    pub(super) spool: SpooledFile,
    /// The unused slots of `spool`. `slots` is its total number of slots.
    free: Vec<u32>,
    slots: u32,
    /// The pages in the cache's memory. `free_shared` lists the vacant indexes.
    shared: Vec<Option<Arc<CachedPage>>>,
    free_shared: Vec<u32>,
}

impl OverlayStore {
    pub(super) fn new(dir: &Path, page_bytes: usize) -> Self {
        let spool = SpooledFile::for_draft(dir);
        let (cache_slots, free, shared, free_shared) = Default::default();
        Self { page_bytes, cache_slots, spool, free, slots: 0, shared, free_shared }
    }

    /// Stores a page, in the cache's memory if `may_share` is set and the cache has space.
    pub(super) fn store(&mut self, bytes: &[u8], may_share: bool) -> io::Result<PageContent> {
        if may_share
            && let Some(slots) = self.cache_slots.upgrade()
            && let Some(page) = slots.store_in_memory(bytes)
        {
            let index = self.free_shared.pop().unwrap_or_else(|| {
                self.shared.push(None);
                u32::try_from(self.shared.len() - 1).expect("the cache holds fewer pages")
            });
            self.shared[index as usize] = Some(Arc::new(page));
            return Ok(PageContent::Shared(index));
        }
        if self.free.is_empty() {
            let slots = self.slots.checked_add(1).ok_or(io::ErrorKind::FileTooLarge)?;
            self.free.push(std::mem::replace(&mut self.slots, slots));
        }
        let slot = self.free.pop().expect("a slot is free");
        self.overwrite(slot, bytes).map(|()| PageContent::Spooled(slot))
    }

    pub(super) fn overwrite(&mut self, slot: u32, bytes: &[u8]) -> io::Result<()> {
        self.spool.write_at(bytes, self.offset(slot))
    }

    pub(super) fn read(&self, content: &PageContent, into: &mut [u8]) -> io::Result<()> {
        match content {
            PageContent::Spooled(slot) => self.spool.read_at(into, self.offset(*slot)).map(drop),
            PageContent::Shared(index) => self.shared_at(*index).read(into),
        }
    }

    /// Returns the page's bytes if they can be read without a copy.
    pub(super) fn bytes<'p>(&'p self, content: &'p PageContent) -> Option<&'p [u8]> {
        match content {
            PageContent::Spooled(slot) => self.spool.borrow_at(self.page_bytes, self.offset(*slot)),
            PageContent::Shared(index) => self.shared_at(*index).bytes(),
        }
    }

    /// The page, if it is in the cache's memory.
    pub(super) fn shared(&self, content: &PageContent) -> Option<&Arc<CachedPage>> {
        if let PageContent::Shared(index) = content { Some(self.shared_at(*index)) } else { None }
    }

    fn shared_at(&self, index: u32) -> &Arc<CachedPage> {
        self.shared[index as usize].as_ref().expect("a released page is not read")
    }

    pub(super) fn release(&mut self, content: &PageContent) {
        match *content {
            PageContent::Spooled(slot) => self.free.push(slot),
            PageContent::Shared(index) => {
                self.shared[index as usize] = None;
                self.free_shared.push(index);
            }
        }
    }

    /// Releases all pages.
    pub(super) fn clear(&mut self) {
        (self.slots, self.free, self.shared, self.free_shared) = Default::default();
        // Truncating to zero only closes the file, so it cannot fail.
        drop(self.spool.truncate(0));
    }

    fn offset(&self, slot: u32) -> u64 {
        u64::from(slot) * self.page_bytes as u64
    }
}
