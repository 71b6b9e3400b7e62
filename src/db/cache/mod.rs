//! The write-back cache: committed pages that the database files do not have yet.
//!
//! The log already holds each change durably. So an entry is applied to this cache, and a page that
//! many entries change goes to the WAL once. After a crash, the log restores what the cache held.
//!
//! The writer publishes a [`CacheVersion`] after each entry. A read keeps the one that it began
//! with.
//!
//! | file | purpose |
//! |---|---|
//! | `page_map` | finds a cached page by its number |
//! | `slots` | where cached pages are kept: in memory, or beyond the budget in a temporary file |
//! | `borrowed` | more memory for them, while clients do not need it |
//! | `stored` | the pages in the main file and the WAL, as of one commit |
//! | `pinned` | the versions that snapshots hold |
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
use crate::os;

pub(in crate::db) use file::{open_connection, open_pinned, open_with_data_version};
pub(in crate::db) use pinned::{PinnedVersion, UnflushedPins};
pub(in crate::db) use slots::{CachedPage, PageSlots};
pub(in crate::db) use stored::{OldReads, StoredPages};
pub(in crate::db) use write_costs::WriteCosts;

/// Cached pages by number. A clone shares them and costs nothing.
pub(in crate::db) type CachedPages = page_map::PageMap<Arc<CachedPage>>;

/// Why a page is read.
#[derive(Clone, Copy)]
pub(in crate::db) enum ReadPurpose {
    /// SQL reads the page. After two such reads it is kept in memory for all readers.
    Lookup,
    /// The writer is about to replace the page, so the old version is not worth keeping.
    Change,
    /// A snapshot reads the page. It must come from the file, or no scrub would find damage.
    Copy,
}

/// The database after one entry.
#[derive(Clone)]
pub(in crate::db) struct CacheVersion {
    /// It rises with every change.
    number: u64,
    /// The index of the last entry that changed data. It is published together with the pages.
    pub(in crate::db) last_change: u64,
    /// How many steps the cache has taken, and how many of them before the last flush began.
    pub(in crate::db) steps: u64,
    pub(in crate::db) older_steps: u64,
    /// Pages in the database.
    pub(in crate::db) pages: u32,
    /// The pages that have changed since the last flush began.
    pub(in crate::db) newer: CachedPages,
    /// The pages that a flush is writing, or has failed to write.
    pub(in crate::db) older: CachedPages,
    pub(in crate::db) stored: Arc<StoredPages>,
}

impl CacheVersion {
    pub(in crate::db) fn page_bytes(&self) -> usize {
        self.stored.page_bytes()
    }

    /// Pages that the files lack. One that is both newer and older counts twice.
    pub(in crate::db) fn cached(&self) -> usize {
        self.newer.size() + self.older.size()
    }

    /// Reads a page from its byte `from` on. A page behind the end reads as zeros.
    pub(in crate::db) fn read(&self, number: u32, from: usize, into: &mut [u8]) -> io::Result<()> {
        if into.len() < self.page_bytes() {
            // Only a whole page can be checked.
            let mut page = vec![0; self.page_bytes()];
            self.read(number, 0, &mut page)?;
            into.copy_from_slice(&page[from..from + into.len()]);
            return Ok(());
        }
        self.read_for(ReadPurpose::Lookup, number, into)
    }

    /// Reads a whole page.
    pub(in crate::db) fn read_for(
        &self,
        purpose: ReadPurpose,
        number: u32,
        into: &mut [u8],
    ) -> io::Result<()> {
        if number > self.pages {
            // The maps and the files may still have it from before the database shrank.
            into.fill(0);
            return Ok(());
        }
        match self.changed(number) {
            Some(page) => page.read(into),
            None => self.stored.read(purpose, number, into),
        }
    }

    /// Returns the address of a page in memory. It is valid as long as this version and the arena.
    fn fetch(&self, number: u32, arena: Option<&PageArena>) -> Option<*const u8> {
        self.changed(number).map_or_else(|| self.stored.fetch(number, arena?), |it| it.address())
    }

    /// Whether the page is read from the main file. No checkpoint writes it while this is held.
    pub(in crate::db) fn is_in_main(&self, number: u32) -> bool {
        self.changed(number).is_none() && self.stored.is_in_main(number)
    }

    /// Goes on with files that hold the first `steps`, and drops the pages that are in them now.
    pub(in crate::db) fn note_commit(&mut self, steps: u64, stored: &Arc<StoredPages>) {
        assert!(steps <= self.steps, "a flush commits at each version that has cached pages");
        self.stored = Arc::clone(stored);
        if steps >= self.older_steps {
            self.older = CachedPages::default();
        }
        if steps == self.steps {
            (self.newer, self.pages) = (CachedPages::default(), stored.pages());
        }
    }

    pub(in crate::db) fn changed(&self, number: u32) -> Option<&Arc<CachedPage>> {
        self.newer.get(number).or_else(|| self.older.get(number))
    }

    /// Returns a version of a page, if the cache or the files have it intact.
    pub(in crate::db) fn find(&self, id: PageId) -> Option<Vec<u8>> {
        let mut bytes = vec![0; self.page_bytes()];
        let mut cached = [&self.newer, &self.older].into_iter().filter_map(|it| it.get(id.page));
        let is_found = cached
            .any(|page| page.read(&mut bytes).is_ok() && checksum::sum(&bytes) == id.sum)
            || self.stored.find(id, &mut bytes);
        is_found.then_some(bytes)
    }
}

/// The latest version of one database file. Clones share it, and only the writer changes it.
#[derive(Clone)]
pub(in crate::db) struct WriteBackCache(Arc<Mutex<CacheVersion>>);

impl WriteBackCache {
    pub(in crate::db) fn new(stored: StoredPages) -> Self {
        let (pages, newer, older) =
            (stored.pages(), CachedPages::default(), CachedPages::default());
        let stored = Arc::new(stored);
        Self::of(CacheVersion {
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

    fn of(version: CacheVersion) -> Self {
        Self(Arc::new(Mutex::new(version)))
    }

    pub(in crate::db) fn version(&self) -> CacheVersion {
        os::lock(&self.0).clone()
    }

    pub(in crate::db) fn last_change(&self) -> u64 {
        os::lock(&self.0).last_change
    }

    /// Publishes the next version. `change` runs under the lock that every read begins with.
    pub(in crate::db) fn publish<T>(&self, change: impl FnOnce(&mut CacheVersion) -> T) -> T {
        let mut version = os::lock(&self.0);
        version.number += 1;
        change(&mut version)
    }
}
