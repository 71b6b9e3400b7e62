//! Keeps the cache's pages in memory, and those beyond its share of the budget in a temporary file.
//!
//! The file's slots are reused, so they mostly stay in the kernel's cache and spare the device.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crate::db::files::resident::{EXTRA_BYTES, Padded};
use crate::db::files::seal;
use crate::os;
use crate::stats::{self, Stat};
use crate::storage::durable;

/// The memory that a page takes in a map, wherever its content is.
const ENTRY_BYTES: usize = 192;

/// The most memory that is set aside for the entries of pages in the file. It is enough for a full
/// cache of pages of the usual size.
const ENTRIES_BYTES_MAX: usize = 8 << 20;

/// The file is cut once this much at its end is free. Steady writes soon reuse a smaller part.
const UNUSED_BYTES_MAX: u64 = 64 << 20;

/// The memory of all pages. Old reads keep theirs after a database is replaced, so it is one count.
static USED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The storage for the pages of one database.
pub(in crate::db) struct Slots {
    folder: PathBuf,
    page_bytes: usize,
    memory_bytes_max: usize,
    spill: Mutex<Spill>,
}

#[derive(Default)]
struct Spill {
    /// It exists while a slot is in use.
    file: Option<Arc<File>>,
    /// The slots up to the last one in use.
    count: u32,
    /// The lowest is used first, so that the end of the file becomes free.
    free: BTreeSet<u32>,
    /// The slots that the file has.
    length: u32,
}

/// One version of a page. Dropping it frees its place.
pub(in crate::db) struct Page {
    content: Content,
    slots: Arc<Slots>,
}

enum Content {
    Memory(Padded),
    /// The slot, and the page's checksum.
    File(Arc<File>, u32, u32),
}

impl Slots {
    pub(in crate::db) fn new(folder: &Path, page_bytes: usize, memory_bytes_max: usize) -> Self {
        Self { folder: folder.to_owned(), page_bytes, memory_bytes_max, spill: Mutex::default() }
    }

    /// How many pages fit for certain, if no old read holds any.
    pub(in crate::db) fn pages_max(&self) -> usize {
        let in_memory = self.memory_bytes_max / (self.page_bytes + EXTRA_BYTES + ENTRY_BYTES);
        in_memory.max(self.entries_bytes() / ENTRY_BYTES)
    }

    fn entries_bytes(&self) -> usize {
        (self.memory_bytes_max / 8 * 7).min(ENTRIES_BYTES_MAX)
    }

    /// Bytes of the pages in the temporary file.
    pub(in crate::db) fn disk_bytes(&self) -> u64 {
        let spill = os::lock(&self.spill);
        self.offset(spill.count) - (spill.free.len() * self.page_bytes) as u64
    }

    /// Stores a page. Returns `None` if there is no room for it.
    pub(in crate::db) fn keep(self: &Arc<Self>, bytes: &[u8]) -> Option<Page> {
        let left = self.memory_bytes_max.saturating_sub(USED_BYTES.load(Ordering::Relaxed));
        if left >= self.entries_bytes() + bytes.len() + EXTRA_BYTES + ENTRY_BYTES {
            return Some(self.page(Content::Memory(Padded::of(bytes))));
        }
        if left < ENTRY_BYTES {
            return None;
        }
        let (file, slot) = self.take_slot().ok()?;
        let page = self.page(Content::File(Arc::clone(&file), slot, seal::sum(bytes)));
        file.write_all_at(bytes, self.offset(slot)).ok().map(|()| page)
    }

    fn page(self: &Arc<Self>, content: Content) -> Page {
        USED_BYTES.fetch_add(content.memory_bytes(), Ordering::Relaxed);
        Page { content, slots: Arc::clone(self) }
    }

    fn take_slot(&self) -> io::Result<(Arc<File>, u32)> {
        let mut spill = os::lock(&self.spill);
        let file = match &spill.file {
            Some(file) => Arc::clone(file),
            None => Arc::new(durable::unnamed(&self.folder.join("cache"))?),
        };
        spill.file.get_or_insert_with(|| Arc::clone(&file));
        let slot = spill.free.pop_first().unwrap_or(spill.count);
        spill.count = spill.count.max(slot + 1);
        if spill.count > spill.length {
            spill.length = spill.count;
            stats::add(Stat::WrittenTemporary, self.page_bytes as u64);
        }
        Ok((file, slot))
    }

    fn free_slot(&self, slot: u32) {
        let spill = &mut *os::lock(&self.spill);
        spill.free.insert(slot);
        while spill.count > 0 && spill.free.remove(&(spill.count - 1)) {
            spill.count -= 1;
        }
        if spill.count == 0 {
            *spill = Spill::default();
        } else if self.offset(spill.length - spill.count) > UNUSED_BYTES_MAX {
            spill.length = spill.count;
            // If this fails, the file only stays larger.
            spill.file.iter().for_each(|file| drop(file.set_len(self.offset(spill.count))));
        }
    }

    fn offset(&self, slot: u32) -> u64 {
        u64::from(slot) * self.page_bytes as u64
    }
}

impl Content {
    fn memory_bytes(&self) -> usize {
        match self {
            Self::Memory(bytes) => ENTRY_BYTES + EXTRA_BYTES + bytes.page().len(),
            Self::File(..) => ENTRY_BYTES,
        }
    }
}

impl Page {
    pub(super) fn in_memory(&self) -> Option<Padded> {
        if let Content::Memory(bytes) = &self.content { Some(bytes.clone()) } else { None }
    }

    pub(in crate::db) fn read(&self, into: &mut [u8]) -> io::Result<()> {
        match &self.content {
            Content::Memory(bytes) => {
                into.copy_from_slice(bytes.page());
                Ok(())
            }
            Content::File(file, slot, sum) => {
                file.read_exact_at(into, self.slots.offset(*slot))?;
                // The writer exits if this lasts, and the next start takes the page from the log.
                let changed =
                    || io::Error::other("a page in the cache's temporary file has changed");
                (seal::sum(into) == *sum).then_some(()).ok_or_else(changed)
            }
        }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        USED_BYTES.fetch_sub(self.content.memory_bytes(), Ordering::Relaxed);
        if let Content::File(_, slot, _) = self.content {
            self.slots.free_slot(slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_shrinks_while_a_page_is_still_in_it() {
        let (folder, page_bytes) = (tempfile::tempdir().unwrap(), 1 << 16);
        let slots = Arc::new(Slots::new(folder.path(), page_bytes, 0));
        let spill = |_| {
            let (file, slot) = slots.take_slot().unwrap();
            file.set_len(slots.offset(os::lock(&slots.spill).length)).unwrap();
            slots.page(Content::File(file, slot, 0))
        };
        let mut pages: Vec<Page> = (0..2000).map(spill).collect();
        let last = pages.pop();
        pages.clear();
        assert_eq!(slots.disk_bytes(), page_bytes as u64);
        let next = spill(0);
        drop(last);
        let Content::File(file, 0, _) = &next.content else { panic!("the first slot is free") };
        assert_eq!(file.metadata().unwrap().len(), page_bytes as u64);
    }
}
