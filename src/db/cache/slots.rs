//! Keeps the cache's pages in memory, and those beyond its share of the budget in a temporary file.
//!
//! The file's slots are reused, so they mostly stay in the kernel's cache and spare the device.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crate::os;
use crate::stats::{self, Stat};
use crate::storage::durable;

/// The memory that a page takes in a map, wherever its content is.
const ENTRY_BYTES: usize = 192;

/// The most memory that is set aside for the entries of pages in the file. It is enough for a full
/// cache of pages of the usual size.
const ENTRIES_BYTES_MAX: usize = 8 << 20;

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
    count: u32,
    free: Vec<u32>,
}

/// One version of a page. Dropping it frees its place.
pub(in crate::db) struct Page {
    content: Content,
    slots: Arc<Slots>,
}

enum Content {
    Memory(Box<[u8]>),
    File(Arc<File>, u32),
}

impl Slots {
    pub(in crate::db) fn new(folder: &Path, page_bytes: usize, memory_bytes_max: usize) -> Self {
        Self { folder: folder.to_owned(), page_bytes, memory_bytes_max, spill: Mutex::default() }
    }

    /// How many pages fit for certain, if no old read holds any.
    pub(in crate::db) fn pages_max(&self) -> usize {
        let in_memory = self.memory_bytes_max / (self.page_bytes + ENTRY_BYTES);
        in_memory.max(self.entries_bytes() / ENTRY_BYTES)
    }

    fn entries_bytes(&self) -> usize {
        (self.memory_bytes_max / 8 * 7).min(ENTRIES_BYTES_MAX)
    }

    /// Bytes of the temporary file.
    pub(in crate::db) fn disk_bytes(&self) -> u64 {
        self.offset(os::lock(&self.spill).count)
    }

    /// Stores a page. Returns `None` if there is no room for it.
    pub(in crate::db) fn keep(self: &Arc<Self>, bytes: Box<[u8]>) -> Option<Page> {
        let left = self.memory_bytes_max.saturating_sub(USED_BYTES.load(Ordering::Relaxed));
        if left >= self.entries_bytes() + bytes.len() + ENTRY_BYTES {
            return Some(self.page(Content::Memory(bytes)));
        }
        if left < ENTRY_BYTES {
            return None;
        }
        let (file, slot) = self.take_slot().ok()?;
        let page = self.page(Content::File(Arc::clone(&file), slot));
        file.write_all_at(&bytes, self.offset(slot)).ok().map(|()| page)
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
        let slot = spill.free.pop().unwrap_or_else(|| {
            stats::add(Stat::WrittenTemporary, self.page_bytes as u64);
            spill.count += 1;
            spill.count - 1
        });
        Ok((file, slot))
    }

    fn offset(&self, slot: u32) -> u64 {
        u64::from(slot) * self.page_bytes as u64
    }
}

impl Content {
    fn memory_bytes(&self) -> usize {
        match self {
            Self::Memory(bytes) => ENTRY_BYTES + bytes.len(),
            Self::File(..) => ENTRY_BYTES,
        }
    }
}

impl Page {
    /// Reads from byte `from` on.
    pub(in crate::db) fn read(&self, from: usize, into: &mut [u8]) -> io::Result<()> {
        match &self.content {
            Content::Memory(bytes) => {
                into.copy_from_slice(&bytes[from..from + into.len()]);
                Ok(())
            }
            Content::File(file, slot) => {
                file.read_exact_at(into, self.slots.offset(*slot) + from as u64)
            }
        }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        USED_BYTES.fetch_sub(self.content.memory_bytes(), Ordering::Relaxed);
        if let Content::File(_, slot) = self.content {
            let mut spill = os::lock(&self.slots.spill);
            spill.free.push(slot);
            if spill.free.len() == spill.count as usize {
                *spill = Spill::default();
            }
        }
    }
}
