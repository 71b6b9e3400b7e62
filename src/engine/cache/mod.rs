//! The write-back cache: committed pages that have not been written to the database files yet.
//!
//! The Raft log already holds each change durably, so the writer thread applies an entry to this
//! cache instead of the files. A later flush (`engine::stored`) writes the cached pages to
//! SQLite's WAL, so a page that many entries change is written only once. After a crash, replaying
//! the log restores what the cache held.
//!
//! The writer publishes a new [`CacheVersion`] after each entry. A read keeps the version that it
//! began with, so it sees the database as of one entry and never waits for the writer.
//!
//! | file | purpose |
//! |---|---|
//! | `page_map` | finds a cached page by its number |
//! | `slots` | stores cached pages in memory or, beyond the budget, in a temporary file |
//! | `borrowed` | stores more pages in memory that clients are not using |
//! | `stored` | reads the pages in the main file and the WAL, as of one commit |
//! | `pinned` | the versions that long-lived snapshots hold |
//! | `write_costs` | measures the device, and groups a checkpoint's pages into bursts |
//! | `file` | the VFS through which a read connection sees a version |

mod borrowed;
mod file;
mod page_map;
mod pinned;
mod slots;
mod stored;
mod write_costs;

use std::io;
use std::sync::{Arc, Mutex};

use super::files::checksum;
use super::files::checksum::PageId;
use super::files::resident::PageArena;
use crate::common::os;

pub(in crate::engine) use file::{open_connection, open_pinned, open_with_data_version};
pub(in crate::engine) use pinned::{PinnedVersion, UnflushedPins};
pub(in crate::engine) use slots::{CachedPage, PageSlots};
pub(in crate::engine) use stored::{OldReads, StoredPages};
pub(in crate::engine) use write_costs::WriteCosts;

/// Cached pages by page number. Cloning is cheap, because clones share the pages.
pub(in crate::engine) type CachedPages = page_map::PageMap<Arc<CachedPage>>;

/// The reason for reading a page, which decides how the in-memory read cache is used.
#[derive(Clone, Copy)]
pub(in crate::engine) enum ReadPurpose {
    /// SQL reads the page. After two such reads, the page is kept in memory for all readers.
    Lookup,
    /// The writer is about to replace the page, so the old version is not worth keeping.
    Change,
    /// A snapshot reads the page. The read cache is bypassed, because a scrub (the periodic check
    /// for corruption) must see damage in the file.
    Copy,
}

/// The database after one entry: the cached pages, layered over the pages in the files.
#[derive(Clone)]
pub(in crate::engine) struct CacheVersion {
    /// Increases with every published change.
    number: u64,
    /// The index of the last entry that changed data. It is published together with the pages.
    pub(in crate::engine) last_change: u64,
    /// The number of steps applied to the cache so far. A step is the page changes of one entry.
    pub(in crate::engine) steps: u64,
    /// The value of `steps` when the last flush began.
    pub(in crate::engine) older_steps: u64,
    /// The size of the database in pages.
    pub(in crate::engine) pages: u32,
    /// The pages that have changed since the last flush began.
    pub(in crate::engine) newer: CachedPages,
    /// The pages that a flush is writing, or has failed to write.
    pub(in crate::engine) older: CachedPages,
    /// The database files, which supply every page that is in neither `newer` nor `older`.
    pub(in crate::engine) stored: Arc<StoredPages>,
}

impl CacheVersion {
    pub(in crate::engine) fn page_bytes(&self) -> usize {
        self.stored.page_bytes()
    }

    /// The number of pages that are not in the files yet. A page that is in both `newer` and
    /// `older` counts twice.
    pub(in crate::engine) fn cached(&self) -> usize {
        self.newer.size() + self.older.size()
    }

    /// Reads part of a page, starting at byte `from`. A page past the end reads as zeros.
    pub(in crate::engine) fn read(
        &self,
        number: u32,
        from: usize,
        into: &mut [u8],
    ) -> io::Result<()> {
        if into.len() < self.page_bytes() {
            // Checksums cover whole pages, so the whole page must be read.
            let mut page = vec![0; self.page_bytes()];
            self.read(number, 0, &mut page)?;
            into.copy_from_slice(&page[from..from + into.len()]);
            return Ok(());
        }
        self.read_for(ReadPurpose::Lookup, number, into)
    }

    /// Reads a whole page.
    pub(in crate::engine) fn read_for(
        &self,
        purpose: ReadPurpose,
        number: u32,
        into: &mut [u8],
    ) -> io::Result<()> {
        if number > self.pages {
            // The maps and the files may still hold the page from before the database shrank.
            into.fill(0);
            return Ok(());
        }
        match self.changed(number) {
            Some(page) => page.read(into),
            None => self.stored.read(purpose, number, into),
        }
    }

    /// Returns the address of a page if it is in memory. The address is valid as long as this
    /// version and `arena` (the shared read cache) are alive.
    fn fetch(&self, number: u32, arena: Option<&PageArena>) -> Option<*const u8> {
        self.changed(number)
            .map_or_else(|| self.stored.fetch(number, arena?), |page| page.address())
    }

    /// Whether the page is read from the main file. If so, no checkpoint overwrites the page while
    /// this version is held.
    pub(in crate::engine) fn is_in_main(&self, number: u32) -> bool {
        self.changed(number).is_none() && self.stored.is_in_main(number)
    }

    /// Switches to `stored`, the files after a flush has committed the first `steps` steps, and
    /// drops the cached pages that the files now contain.
    pub(in crate::engine) fn note_commit(&mut self, steps: u64, stored: &Arc<StoredPages>) {
        assert!(steps <= self.steps, "a flush commits at each version that has cached pages");
        self.stored = Arc::clone(stored);
        if steps >= self.older_steps {
            self.older = CachedPages::default();
        }
        if steps == self.steps {
            (self.newer, self.pages) = (CachedPages::default(), stored.pages());
        }
    }

    /// Returns the cached form of a page, or `None` if the page must be read from the files.
    pub(in crate::engine) fn changed(&self, number: u32) -> Option<&Arc<CachedPage>> {
        self.newer.get(number).or_else(|| self.older.get(number))
    }

    /// Returns the page with the number and checksum in `id`, if the cache or the files hold an
    /// intact copy of it.
    pub(in crate::engine) fn find(&self, id: PageId) -> Option<Vec<u8>> {
        let mut bytes = vec![0; self.page_bytes()];
        let mut cached = [&self.newer, &self.older].into_iter().filter_map(|map| map.get(id.page));
        let is_found = cached
            .any(|page| page.read(&mut bytes).is_ok() && checksum::sum(&bytes) == id.sum)
            || self.stored.find(id, &mut bytes);
        is_found.then_some(bytes)
    }
}

/// The latest version of one database file. Clones share the version, and only the writer thread
/// changes it.
#[derive(Clone)]
pub(in crate::engine) struct WriteBackCache(Arc<Mutex<CacheVersion>>);

impl WriteBackCache {
    pub(in crate::engine) fn new(stored: StoredPages) -> Self {
        let (pages, newer, older) =
            (stored.pages(), CachedPages::default(), CachedPages::default());
        let stored = Arc::new(stored);
        Self::from_version(CacheVersion {
            number: 1,
            last_change: 0,
            steps: 0,
            older_steps: 0,
            pages,
            newer,
            older,
            stored,
        })
    }

    fn from_version(version: CacheVersion) -> Self {
        Self(Arc::new(Mutex::new(version)))
    }

    pub(in crate::engine) fn version(&self) -> CacheVersion {
        os::lock(&self.0).clone()
    }

    pub(in crate::engine) fn last_change(&self) -> u64 {
        os::lock(&self.0).last_change
    }

    /// Publishes the next version. `change` runs under the lock that every read needs to begin.
    pub(in crate::engine) fn publish<T>(&self, change: impl FnOnce(&mut CacheVersion) -> T) -> T {
        let mut version = os::lock(&self.0);
        version.number += 1;
        change(&mut version)
    }
}
