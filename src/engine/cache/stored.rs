//! Reads the database as it was in the main file and the WAL at one commit, without a SQLite
//! connection. This is the layer below the write-back cache: it serves every page that is not
//! cached. It also copies WAL frames to the main file for a background checkpoint.
//!
//! These reads take none of SQLite's read locks, so no checkpoint may copy later frames while a
//! [`StoredPages`] is in use (`OldReads` tracks that). The WAL may restart at any time, because the
//! main file then holds all of its frames.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Weak};

use super::ReadPurpose;
use super::write_costs::WriteCosts;
use crate::common::disk::{durable, pacing};
use crate::common::os;
use crate::common::os::fs::{File, OpenOptions};
use crate::common::stats::{self, Stat};
use crate::engine::files::checksum::PageId;
use crate::engine::files::page_sums::{PageLocation, PageSums};
use crate::engine::files::resident::{PageArena, PageOrigin};
use crate::engine::files::wal_index::{self, WalPosition};
use crate::engine::files::{checksum, wal};
use crate::engine::run::fault::PageCorruption;
use crate::engine::run::sliced_checkpoint::SlicedCheckpoint;

/// The byte range of the main file that a connection locks (SQLite: os.h, `SHARED_FIRST`). A
/// closing connection that can lock the range exclusively checkpoints the WAL and deletes it.
const SHARED_LOCK: Range<i32> = (1 << 30) + 2..(1 << 30) + 512;

/// Closing any descriptor of the main file or the WAL index drops SQLite's POSIX locks on that
/// file. These files therefore stay open as long as the writer's connection does.
struct DatabaseFiles {
    main: File,
    wal: File,
    /// SQLite's WAL index (the `-shm` file).
    index: File,
    /// The expected checksums of the pages in `main` and `wal`.
    sums: PageSums,
}

impl Drop for DatabaseFiles {
    fn drop(&mut self) {
        os::unlock(&self.main, SHARED_LOCK).ok();
    }
}

/// The pages in the main file and the WAL, as of one commit.
pub(in crate::engine) struct StoredPages {
    files: Arc<DatabaseFiles>,
    /// The size of the database in pages.
    pages: u32,
    /// The position of the WAL when this state was created.
    at: WalPosition,
    /// The page number and last frame of each page in the WAL, sorted by page number.
    frames: Vec<(u32, u32)>,
    /// Whether the main file is known to hold all of `frames`.
    is_copied: AtomicBool,
}

/// The reads that began before the last commit. No checkpoint may copy while one exists.
#[derive(Clone, Default)]
pub(in crate::engine) struct OldReads(Vec<Weak<StoredPages>>);

impl OldReads {
    /// Tracks the reads of `stored`, the state that a commit has just replaced.
    pub(in crate::engine) fn add(&mut self, stored: &Arc<StoredPages>) {
        self.0.retain(|stored| stored.strong_count() > 0);
        self.0.push(Arc::downgrade(stored));
    }

    pub(in crate::engine) fn exist(&self) -> bool {
        let exist = self.0.iter().any(|stored| stored.strong_count() > 0);
        // `strong_count` is a relaxed load. The fence orders a checkpoint's writes after the end of
        // the last read.
        fence(Ordering::Acquire);
        exist
    }
}

impl StoredPages {
    /// Opens the files of a database. The writer's connection must have read the database before.
    pub(in crate::engine) fn open(sums: PageSums, pages: u32) -> io::Result<Self> {
        let path = sums.database();
        let open = |path: &Path, writes| {
            let file = OpenOptions::new().read(true).write(writes).open(path);
            file.map_err(|error| durable::at(path, &error))
        };
        let files = DatabaseFiles {
            main: open(path, true)?,
            wal: open(&wal::path_of(path), true)?,
            index: open(&wal::shared_memory_of(path), false)?,
            sums,
        };
        // A loaded database file is also open as the detached body of its log entry, and closing
        // that descriptor drops SQLite's own lock. Before Linux 3.15 this call fails, and SQLite's
        // lock is the only protection.
        os::lock_shared(&files.main, SHARED_LOCK).ok();
        Self::new(Arc::new(files), pages, WalPosition::default(), Vec::new()).after(pages)
    }

    fn new(
        files: Arc<DatabaseFiles>,
        pages: u32,
        at: WalPosition,
        frames: Vec<(u32, u32)>,
    ) -> Self {
        Self { files, pages, at, frames, is_copied: AtomicBool::new(false) }
    }

    /// Returns the state after the latest commit, which left the database with `pages` pages.
    pub(in crate::engine) fn after(&self, pages: u32) -> io::Result<Self> {
        let at = self.position()?;
        let continues = at.salts == self.at.salts && at.copied < self.at.frames;
        let (from, known) =
            if continues { (self.at.frames, &self.frames[..]) } else { (at.copied, &[][..]) };
        let added = wal_index::pages(&self.files.index, from..at.frames)?;
        let mut frames = Vec::with_capacity(known.len() + added.len());
        frames.extend(added.into_iter().zip(from..at.frames).rev());
        frames.extend(known);
        // The sort is stable, so the last frame of each page comes first and survives the dedup.
        frames.sort_by_key(|(page, _)| *page);
        frames.dedup_by_key(|(page, _)| *page);
        frames.shrink_to_fit();
        Ok(Self::new(Arc::clone(&self.files), pages, at, frames))
    }

    /// Reads the current position of the WAL from the WAL index.
    pub(in crate::engine) fn position(&self) -> io::Result<WalPosition> {
        WalPosition::read(&self.files.index)
    }

    /// Checks whether a checkpoint has copied all frames, so that reads can skip the WAL. Call this
    /// only on the state after the latest commit.
    pub(in crate::engine) fn note_copied(&self) {
        if self.position().is_ok_and(|at| at.copied == at.frames) {
            self.is_copied.store(true, Ordering::Release);
        }
    }

    /// Whether the checkpoint that SQLite has just begun was allowed to copy all frames. If so,
    /// every later read takes those pages from the WAL until a checkpoint ends or a transaction
    /// commits.
    pub(in crate::engine) fn may_copy_all(&self) -> bool {
        wal_index::attempted(&self.files.index).is_ok_and(|frames| frames == self.at.frames)
    }

    /// The sorted numbers of the pages that may not have been copied to the main file yet.
    pub(in crate::engine) fn uncopied(&self) -> Vec<u32> {
        let frames = if self.frames_in_use() == 0 { &[][..] } else { &self.frames };
        frames.iter().map(|(page, _)| *page).filter(|page| *page <= self.pages).collect()
    }

    /// Continues the checkpoint that SQLite has begun (see `may_copy_all`), on any thread. At the
    /// first problem it leaves the rest to SQLite, so that a bad frame is repaired and a full disk
    /// is reported as usual.
    ///
    /// Each burst of pages reaches the device before the next is written, because the kernel could
    /// otherwise send thousands of pages at once. `on_burst` receives the remaining pages and
    /// returns whether to continue. An error means that a sync failed.
    pub(in crate::engine) fn copy_rest(
        &self,
        slices: &mut SlicedCheckpoint,
        costs: &mut WriteCosts,
        on_burst: &mut dyn FnMut(&WriteCosts, &[u32]) -> bool,
    ) -> io::Result<()> {
        let Ok(WalPosition { copied, .. }) = self.position() else { return Ok(()) };
        let (pages, mut bytes) = (self.uncopied(), vec![0; self.page_bytes()]);
        let end_of = |page| u64::from(page) * self.page_bytes() as u64;
        let (mut left, mut last) = (&pages[..], 0);
        while !left.is_empty() {
            let (burst, start) = (costs.burst(last, left), last);
            let batch;
            (batch, left) = left.split_at(burst.changed as usize);
            for &page in batch {
                let is_left = |frame: &u32| *frame >= copied && !slices.is_done(*frame);
                if let Some(frame) = self.frame_of(page).filter(is_left) {
                    let Some(()) = self.copy_frame(page, frame, &mut bytes) else { return Ok(()) };
                    slices.note_done(frame);
                }
                last = page;
            }
            let writing = pacing::write_out(self.main(), end_of(start)..end_of(last))?;
            costs.note(burst, writing);
            if !on_burst(costs, left) {
                break;
            }
        }
        Ok(())
    }

    /// Copies one frame to the main file. Returns `None` if the frame fails its checksum or an I/O
    /// call fails.
    fn copy_frame(&self, page: u32, frame: u32, bytes: &mut [u8]) -> Option<()> {
        let sums = self.sums();
        sums.read(self.wal(), PageLocation::Frame(frame), bytes).ok()?;
        if sums.in_wal(self.at.salts, frame)? != (PageId { page, sum: checksum::sum(bytes) }) {
            return None;
        }
        sums.record_page(page, bytes).ok()?;
        stats::add(Stat::WrittenCheckpoint, bytes.len() as u64);
        self.main().write_all_at(bytes, self.sums().offset(PageLocation::Main(page))).ok()
    }

    /// Reads the WAL regions where the next transaction will write its `frames` into the kernel's
    /// page cache. Errors are left to the write that needs the bytes.
    pub(in crate::engine) fn prefetch(&self, frames: Range<usize>) {
        let mut bytes = vec![0; self.page_bytes()];
        for frame in frames.filter_map(|frame| u32::try_from(self.frames_in_use() + frame).ok()) {
            let offset = self.sums().offset(PageLocation::Frame(frame));
            if pacing::scan(|| self.wal().read_at(&mut bytes, offset)).is_err() {
                return;
            }
        }
    }

    /// The number of frames that will probably precede those of the next transaction in the WAL.
    pub(in crate::engine) fn frames_in_use(&self) -> usize {
        if self.is_copied.load(Ordering::Relaxed) { 0 } else { self.at.frames as usize }
    }

    pub(in crate::engine) fn pages(&self) -> u32 {
        self.pages
    }

    pub(in crate::engine) fn page_bytes(&self) -> usize {
        self.sums().page_bytes() as usize
    }

    pub(in crate::engine) fn sums(&self) -> &PageSums {
        &self.files.sums
    }

    pub(in crate::engine) fn main(&self) -> &File {
        &self.files.main
    }

    pub(in crate::engine) fn wal(&self) -> &File {
        &self.files.wal
    }

    /// Returns the number and checksum of each page in the WAL, and the database's page count.
    pub(in crate::engine) fn in_wal(&self) -> (Vec<(u32, u32)>, u32) {
        let ids =
            self.frames.iter().filter_map(|(_, frame)| self.sums().in_wal(self.at.salts, *frame));
        (ids.map(|id| (id.page, id.sum)).collect(), self.pages)
    }

    /// Reads a whole page and verifies its checksum.
    pub(super) fn read(
        &self,
        purpose: ReadPurpose,
        number: u32,
        into: &mut [u8],
    ) -> io::Result<()> {
        let DatabaseFiles { main, wal, sums, .. } = &*self.files;
        let is_copy = matches!(purpose, ReadPurpose::Copy);
        if sums.is_unverified() && !is_copy {
            return Err(PageCorruption::Unknown(sums.database().to_owned()).into());
        }
        if number > self.pages {
            into.fill(0);
            return Ok(());
        }
        let read_cached = |origin: PageOrigin, into: &mut [u8]| {
            !is_copy && sums.resident().read(number, into) == Some(origin)
        };
        let read_file = |file: &File, location, origin, id, into: &mut [u8]| -> io::Result<()> {
            sums.read(file, location, into)?;
            sums.check_as(location, id, into)?;
            if matches!(purpose, ReadPurpose::Lookup) {
                sums.resident().record_read(id, origin, into);
            }
            Ok(())
        };
        if let Some(frame) = self.frame_of(number)
            && let Some(id) = sums.in_wal(self.at.salts, frame)
        {
            let origin = PageOrigin::Frame(self.at.salts, frame);
            if read_cached(origin, into) {
                return Ok(());
            }
            match read_file(wal, PageLocation::Frame(frame), origin, id, into) {
                // The WAL has restarted meanwhile, so the page is now in the main file.
                Err(_) if sums.in_wal(self.at.salts, frame).is_none() => {}
                checked => return checked,
            }
        }
        if read_cached(PageOrigin::Main, into) {
            return Ok(());
        }
        let location = PageLocation::Main(number);
        let id = sums.at(location)?.expect("each page of the main file has a checksum");
        read_file(main, location, PageOrigin::Main, id, into)
    }

    /// Pins a page in `arena` (the shared read cache) and returns its address, if it is there.
    pub(super) fn fetch(&self, number: u32, arena: &PageArena) -> Option<*const u8> {
        if self.is_in_main(number) { arena.pin(number) } else { None }
    }

    pub(super) fn is_in_main(&self, number: u32) -> bool {
        number <= self.pages && self.frame_of(number).is_none()
    }

    /// Returns the last WAL frame of a page, or `None` if the main file has the page.
    fn frame_of(&self, number: u32) -> Option<u32> {
        if self.is_copied.load(Ordering::Acquire) {
            return None;
        }
        let at = self.frames.binary_search_by_key(&number, |(page, _)| *page).ok()?;
        Some(self.frames[at].1)
    }

    /// Reads the page with the number and checksum in `id` from any location that holds it intact,
    /// and returns whether there was one. Nothing is repaired.
    pub(super) fn find(&self, id: PageId, into: &mut [u8]) -> bool {
        let DatabaseFiles { main, wal, sums, .. } = &*self.files;
        sums.locations_of(id).into_iter().any(|location| {
            let file = if let PageLocation::Main(_) = location { main } else { wal };
            sums.read(file, location, into).is_ok() && checksum::sum(into) == id.sum
        })
    }
}
