//! Reads the pages that the main file and the WAL held at one commit, without a connection.
//!
//! It takes none of SQLite's locks. So no checkpoint may copy later frames while a [`StoredPages`]
//! is in use. The WAL may start over at any time, because the main file then holds all of its
//! frames.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Weak};

use super::ReadPurpose;
use super::write_costs::WriteCosts;
use crate::db::files::checksum::PageId;
use crate::db::files::page_sums::{PageLocation, PageSums};
use crate::db::files::resident::PageArena;
use crate::db::files::wal_index::{self, WalPosition};
use crate::db::files::{checksum, wal};
use crate::db::run::fault::PageCorruption;
use crate::db::run::sliced_checkpoint::SlicedCheckpoint;
use crate::os;
use crate::os::fs::{File, OpenOptions};
use crate::stats::{self, Stat};
use crate::storage::{durable, pacing};

/// The bytes of the main file that a connection locks (SQLite: os.h, `SHARED_FIRST`). One that gets
/// them exclusively copies the WAL at its close, and deletes it.
const SHARED_LOCK: Range<i32> = (1 << 30) + 2..(1 << 30) + 512;

/// Closing the main file or the WAL index drops SQLite's POSIX locks on it. So these stay open for
/// as long as the writer's connection.
struct DatabaseFiles {
    main: File,
    wal: File,
    index: File,
    sums: PageSums,
}

impl Drop for DatabaseFiles {
    fn drop(&mut self) {
        os::unlock(&self.main, SHARED_LOCK).ok();
    }
}

/// The database in its files.
pub(in crate::db) struct StoredPages {
    files: Arc<DatabaseFiles>,
    pages: u32,
    at: WalPosition,
    /// Each page that is in the WAL, with its last frame. Sorted.
    frames: Vec<(u32, u32)>,
    /// Whether the main file is known to hold all of `frames`.
    is_copied: AtomicBool,
}

/// The reads that began before the last commit. No checkpoint may copy while one exists.
#[derive(Clone, Default)]
pub(in crate::db) struct OldReads(Vec<Weak<StoredPages>>);

impl OldReads {
    /// Adds the reads of a state that a commit has just replaced.
    pub(in crate::db) fn add(&mut self, stored: &Arc<StoredPages>) {
        self.0.retain(|stored| stored.strong_count() > 0);
        self.0.push(Arc::downgrade(stored));
    }

    pub(in crate::db) fn exist(&self) -> bool {
        let exist = self.0.iter().any(|stored| stored.strong_count() > 0);
        // The count is a relaxed load, and a checkpoint must write after the last read has ended.
        fence(Ordering::Acquire);
        exist
    }
}

impl StoredPages {
    /// Opens the files of a database that the writer's connection has read.
    pub(in crate::db) fn open(sums: PageSums, pages: u32) -> io::Result<Self> {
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
        // A loaded file is also a body, so whoever closes that drops SQLite's own lock. That lock
        // is all there is before Linux 3.15, where this call fails.
        os::lock_shared(&files.main, SHARED_LOCK).ok();
        Self::of(Arc::new(files), pages, WalPosition::default(), Vec::new()).after(pages)
    }

    fn of(files: Arc<DatabaseFiles>, pages: u32, at: WalPosition, frames: Vec<(u32, u32)>) -> Self {
        Self { files, pages, at, frames, is_copied: AtomicBool::new(false) }
    }

    /// Returns the state after the last commit, which has left this many pages.
    pub(in crate::db) fn after(&self, pages: u32) -> io::Result<Self> {
        let at = self.position()?;
        let continues = at.salts == self.at.salts && at.copied < self.at.frames;
        let (from, known) =
            if continues { (self.at.frames, &self.frames[..]) } else { (at.copied, &[][..]) };
        let added = wal_index::pages(&self.files.index, from..at.frames)?;
        let mut frames = Vec::with_capacity(known.len() + added.len());
        frames.extend(added.into_iter().zip(from..at.frames).rev());
        frames.extend(known);
        // The sort is stable, so the last frame of a page comes first and stays.
        frames.sort_by_key(|(page, _)| *page);
        frames.dedup_by_key(|(page, _)| *page);
        frames.shrink_to_fit();
        Ok(Self::of(Arc::clone(&self.files), pages, at, frames))
    }

    /// Where the WAL stands now.
    pub(in crate::db) fn position(&self) -> io::Result<WalPosition> {
        WalPosition::read(&self.files.index)
    }

    /// Notices that a checkpoint has copied everything, which makes reads faster. It must be the
    /// state after the last commit.
    pub(in crate::db) fn note_copied(&self) {
        if self.position().is_ok_and(|at| at.copied == at.frames) {
            self.is_copied.store(true, Ordering::Release);
        }
    }

    /// Whether the checkpoint that SQLite has just begun was free to copy all frames. Each later
    /// read then takes their pages from the WAL, until a checkpoint ends or a transaction commits.
    pub(in crate::db) fn may_copy_all(&self) -> bool {
        wal_index::attempted(&self.files.index).is_ok_and(|frames| frames == self.at.frames)
    }

    /// The sorted pages that the main file may lack.
    pub(in crate::db) fn uncopied(&self) -> Vec<u32> {
        let frames = if self.frames_in_use() == 0 { &[][..] } else { &self.frames };
        frames.iter().map(|(page, _)| *page).filter(|page| *page <= self.pages).collect()
    }

    /// Goes on with that checkpoint, on any thread. It leaves the rest to SQLite at the first
    /// trouble, so that a bad frame is healed and a full disk is reported as usual.
    ///
    /// Each burst reaches the device before the next is written. Otherwise the kernel could send
    /// thousands of pages at once. `on_burst` sees the pages that are left, and says whether to go
    /// on. An error is that of a failed sync.
    pub(in crate::db) fn copy_rest(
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
            let now;
            (now, left) = left.split_at(burst.changed as usize);
            for &page in now {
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

    fn copy_frame(&self, page: u32, frame: u32, bytes: &mut [u8]) -> Option<()> {
        let sums = self.sums();
        sums.read(self.wal(), PageLocation::Frame(frame), bytes).ok()?;
        if sums.in_wal(self.at.salts, frame)? != (PageId { page, sum: checksum::sum(bytes) }) {
            return None;
        }
        sums.note_page(page, bytes).ok()?;
        stats::add(Stat::WrittenCheckpoint, bytes.len() as u64);
        self.main().write_all_at(bytes, self.sums().offset(PageLocation::Main(page))).ok()
    }

    /// Brings these pages into the kernel's cache, and the place of these frames of the next
    /// transaction. It checks nothing, and leaves errors to whoever needs the bytes.
    pub(in crate::db) fn prefetch(&self, pages: impl Iterator<Item = u32>, frames: Range<usize>) {
        let location =
            |page| self.frame_of(page).map_or(PageLocation::Main(page), PageLocation::Frame);
        let frames = frames.filter_map(|frame| u32::try_from(self.frames_in_use() + frame).ok());
        let mut bytes = vec![0; self.page_bytes()];
        for location in pages.map(location).chain(frames.map(PageLocation::Frame)) {
            let file = if let PageLocation::Main(_) = location { self.main() } else { self.wal() };
            if pacing::scan(|| file.read_at(&mut bytes, self.sums().offset(location))).is_err() {
                return;
            }
        }
    }

    /// The frames that the next transaction is likely to leave in the WAL before its own.
    pub(in crate::db) fn frames_in_use(&self) -> usize {
        if self.is_copied.load(Ordering::Relaxed) { 0 } else { self.at.frames as usize }
    }

    pub(in crate::db) fn pages(&self) -> u32 {
        self.pages
    }

    pub(in crate::db) fn page_bytes(&self) -> usize {
        self.sums().page_bytes() as usize
    }

    pub(in crate::db) fn sums(&self) -> &PageSums {
        &self.files.sums
    }

    pub(in crate::db) fn main(&self) -> &File {
        &self.files.main
    }

    pub(in crate::db) fn wal(&self) -> &File {
        &self.files.wal
    }

    /// Each page that is in the WAL with its checksum, and the database's number of pages.
    pub(in crate::db) fn in_wal(&self) -> (Vec<(u32, u32)>, u32) {
        let ids =
            self.frames.iter().filter_map(|(_, frame)| self.sums().in_wal(self.at.salts, *frame));
        (ids.map(|id| (id.page, id.sum)).collect(), self.pages)
    }

    /// Reads a whole page, and checks it.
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
        if let Some(frame) = self.frame_of(number)
            && let Some(id) = sums.in_wal(self.at.salts, frame)
        {
            sums.read(wal, PageLocation::Frame(frame), into)?;
            match sums.check_as(PageLocation::Frame(frame), id, into) {
                // The WAL has started over meanwhile.
                Err(_) if sums.in_wal(self.at.salts, frame).is_none() => {}
                checked => return checked,
            }
        }
        if !is_copy && sums.resident().read(number, into) {
            return Ok(());
        }
        let location = PageLocation::Main(number);
        let id = sums.at(location)?.expect("each page of the main file has a checksum");
        sums.read(main, location, into)?;
        sums.check_as(location, id, into)?;
        if matches!(purpose, ReadPurpose::Lookup) {
            sums.resident().note_read(id, into);
        }
        Ok(())
    }

    /// Pins a page that is in the arena, and returns its address.
    pub(super) fn fetch(&self, number: u32, arena: &PageArena) -> Option<*const u8> {
        if self.is_in_main(number) { arena.pin(number) } else { None }
    }

    pub(super) fn is_in_main(&self, number: u32) -> bool {
        number <= self.pages && self.frame_of(number).is_none()
    }

    /// The last frame of a page that the main file may lack.
    fn frame_of(&self, number: u32) -> Option<u32> {
        if self.is_copied.load(Ordering::Acquire) {
            return None;
        }
        let at = self.frames.binary_search_by_key(&number, |(page, _)| *page).ok()?;
        Some(self.frames[at].1)
    }

    /// Reads a version of a page from wherever the files have it intact. It heals nothing.
    pub(super) fn find(&self, id: PageId, into: &mut [u8]) -> bool {
        let DatabaseFiles { main, wal, sums, .. } = &*self.files;
        sums.locations_of(id).into_iter().any(|location| {
            let file = if let PageLocation::Main(_) = location { main } else { wal };
            sums.read(file, location, into).is_ok() && checksum::sum(into) == id.sum
        })
    }
}
