//! Pins: the versions of the write-back cache that snapshots hold, for example during a backup.
//!
//! A snapshot may last for hours, and must not hold the cache's memory for that long. The next
//! flush to the WAL therefore commits one transaction at each pinned version. After that commit,
//! the pinned version reads all its pages from the files and releases its cached pages.

use std::io;
use std::sync::{Arc, Weak};

use super::{CacheVersion, ReadPurpose, StoredPages, WriteBackCache};
use crate::common::disk::pacing;
use crate::engine::files::header;
use crate::engine::files::page_sums::PageLocation;

/// The database after one entry. Its pages may move from the cache to the files, but their contents
/// stay the same.
pub(in crate::engine) struct PinnedVersion {
    /// A cache of its own that holds only this version, so that a flush can update where its pages
    /// are.
    pub(super) cache: WriteBackCache,
    /// Whether the version had cached pages when it was pinned. A flush may then change the
    /// counters in page 1, so reads reset them to fixed values.
    resets_counters: bool,
}

/// The pinned versions that still have cached pages, oldest first.
#[derive(Default)]
pub(in crate::engine) struct UnflushedPins(Vec<Weak<PinnedVersion>>);

impl UnflushedPins {
    /// Pins the latest version.
    pub(in crate::engine) fn pin(&mut self, version: CacheVersion) -> Arc<PinnedVersion> {
        let is_unflushed = version.cached() > 0;
        let pinned = Arc::new(PinnedVersion {
            cache: WriteBackCache::from_version(version),
            resets_counters: is_unflushed,
        });
        self.0.retain(|pinned| pinned.strong_count() > 0);
        self.0.extend(is_unflushed.then(|| Arc::downgrade(&pinned)));
        pinned
    }

    pub(in crate::engine) fn versions(&self) -> Vec<CacheVersion> {
        self.0.iter().filter_map(Weak::upgrade).map(|pinned| pinned.cache.version()).collect()
    }

    /// Calls [`CacheVersion::note_commit`] on each pinned version, and forgets the versions that
    /// have no cached pages left.
    pub(in crate::engine) fn note_commit(&mut self, steps: u64, stored: &Arc<StoredPages>) {
        self.0.retain(|pinned| {
            pinned.upgrade().is_some_and(|pinned| {
                pinned.cache.publish(|version| {
                    version.note_commit(steps, stored);
                    version.cached() > 0
                })
            })
        });
    }
}

impl PinnedVersion {
    /// Returns the current location of the pages. Do not hold the result for long, because it keeps
    /// cached pages alive.
    pub(in crate::engine) fn version(&self) -> CacheVersion {
        self.cache.version()
    }

    /// Reads a whole page and verifies its checksum.
    pub(super) fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        pacing::scan(|| self.version().read_for(ReadPurpose::Copy, number, into))?;
        if number == 1 && self.resets_counters {
            header::reset_counters(into);
        }
        Ok(())
    }

    /// Fills `into` with consecutive pages starting at `first`, and verifies their checksums. The
    /// page numbered `unused` is filled with zeros.
    pub(in crate::engine) fn read_pages(
        &self,
        first: u32,
        into: &mut [u8],
        unused: u32,
    ) -> io::Result<()> {
        let version = self.version();
        let sums = version.stored.sums();
        // One bad sector fails the whole read. The checks below then read each page separately.
        pacing::scan(|| sums.read(version.stored.main(), PageLocation::Main(first), into))?;
        for (bytes, number) in into.chunks_mut(version.page_bytes()).zip(first..) {
            if number == unused {
                bytes.fill(0);
            } else if number > 1 && version.is_in_main(number) {
                sums.check(PageLocation::Main(number), bytes)?;
            } else {
                self.read(number, bytes)?;
            }
        }
        Ok(())
    }
}
