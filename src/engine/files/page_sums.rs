//! Tracks the expected checksum of each page in the main file and in the WAL, because SQLite
//! verifies neither when it reads.
//!
//! A checksum is computed from the bytes that SQLite writes, and is never recomputed from the disk.
//! Every read of either file is verified against it. A page that fails is passed to
//! `engine::files::healing` for repair.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::checksum::{self, PageId};
use super::header;
use super::healing::{CorruptPages, Healer};
use super::resident::ResidentPages;
use super::sums_table::{self, SumsTable};
use super::wal::{self, FrameSummary};
use crate::common::disk::durable;
use crate::common::os::fs::File;
use crate::common::util::injected_bug::{InjectedBug, planted};

/// Where a page is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::engine) enum PageLocation {
    /// This page of the main file.
    Main(u32),
    /// This frame of the WAL, counted from zero.
    Frame(u32),
}

/// The checksums of one database. Clones share them.
#[derive(Clone, Debug)]
pub(in crate::engine) struct PageSums(pub(super) Arc<SharedSums>);

#[derive(Debug)]
pub(super) struct SharedSums {
    pub(super) database: PathBuf,
    page_bytes: u32,
    /// Whether the checksums contradict the database checksum in the checkpoint record (`Mark`). If
    /// so, the file is damaged in an unknown page.
    is_unverified: bool,
    known: RwLock<ExpectedSums>,
    /// The in-memory cache of verified pages.
    resident: ResidentPages,
    pub(super) corrupt_pages: Mutex<CorruptPages>,
    pub(super) healer: Healer,
}

#[derive(Debug)]
pub(super) struct ExpectedSums {
    pub(super) main: SumsTable,
    pub(super) wal: WalSums,
}

/// The frames written since the WAL was last restarted.
#[derive(Debug, Default)]
pub(super) struct WalSums {
    pub(super) salts: [u8; 8],
    /// The number and checksum of the page in each frame, indexed by frame.
    pub(super) frames: Vec<PageId>,
    /// The content of the newest version of page 1 in these frames.
    pub(super) page_one: Vec<u8>,
}

impl PageSums {
    pub(super) fn new(
        database: &Path,
        known: ExpectedSums,
        is_unverified: bool,
        healer: Healer,
    ) -> Self {
        let page_bytes = known.main.page_bytes();
        Self(Arc::new(SharedSums {
            database: database.to_owned(),
            page_bytes,
            resident: ResidentPages::within_budget(page_bytes as usize),
            is_unverified,
            known: RwLock::new(known),
            corrupt_pages: Mutex::default(),
            healer,
        }))
    }

    pub(in crate::engine) fn database(&self) -> &Path {
        &self.0.database
    }

    pub(in crate::engine) fn page_bytes(&self) -> u32 {
        self.0.page_bytes
    }

    pub(in crate::engine) fn is_unverified(&self) -> bool {
        self.0.is_unverified
    }

    pub(in crate::engine) fn healer(&self) -> &Healer {
        &self.0.healer
    }

    pub(in crate::engine) fn resident(&self) -> &ResidentPages {
        &self.0.resident
    }

    /// The page that is expected at `location`. `None` for a frame that this node has not written.
    pub(in crate::engine) fn at(&self, location: PageLocation) -> io::Result<Option<PageId>> {
        self.known().at(location)
    }

    /// Like `at`, for a frame of the WAL with these salts. `None` once that WAL has been restarted.
    pub(in crate::engine) fn in_wal(&self, salts: [u8; 8], frame: u32) -> Option<PageId> {
        let wal = &self.known().wal;
        if wal.salts == salts { wal.frames.get(frame as usize).copied() } else { None }
    }

    /// The length in bytes of the part of the WAL whose frames have checksums.
    pub(in crate::engine) fn wal_bytes(&self) -> u64 {
        let frames = u32::try_from(self.known().wal.frames.len()).unwrap_or(u32::MAX);
        wal::frame_offset(self.page_bytes(), frames)
    }

    /// The locations at which this version of a page is expected.
    pub(in crate::engine) fn locations_of(&self, id: PageId) -> Vec<PageLocation> {
        let known = self.known();
        let frames = (0..).zip(&known.wal.frames).filter(|(_, other)| **other == id);
        let main = (id.page > 0).then_some(PageLocation::Main(id.page));
        let main =
            main.filter(|location| known.at(*location).is_ok_and(|expected| expected == Some(id)));
        main.into_iter().chain(frames.map(|(frame, _)| PageLocation::Frame(frame))).collect()
    }

    /// The offset of a page in its file.
    pub(in crate::engine) fn offset(&self, location: PageLocation) -> u64 {
        match location {
            PageLocation::Main(page) => u64::from(page - 1) * u64::from(self.page_bytes()),
            PageLocation::Frame(frame) => {
                wal::frame_offset(self.page_bytes(), frame) + wal::FRAME_HEADER_BYTES as u64
            }
        }
    }

    /// Reads a page without verifying it. A bad sector reads as zeros, so that the page fails its
    /// checksum and is repaired.
    pub(in crate::engine) fn read(
        &self,
        file: &File,
        location: PageLocation,
        into: &mut [u8],
    ) -> io::Result<()> {
        checksum::read_or_zero(file, self.offset(location), into)
    }

    /// Verifies `bytes`, which were read at `location`, and repairs them if they are not the
    /// expected page.
    pub(in crate::engine) fn check(
        &self,
        location: PageLocation,
        bytes: &mut [u8],
    ) -> io::Result<()> {
        let unknown = || io::Error::other("another program has written to the WAL");
        self.check_as(location, self.at(location)?.ok_or_else(unknown)?, bytes)
    }

    /// Like `check`, for a caller that has already looked up the expected page `id`.
    pub(in crate::engine) fn check_as(
        &self,
        location: PageLocation,
        id: PageId,
        bytes: &mut [u8],
    ) -> io::Result<()> {
        let is_good = checksum::sum(bytes) == id.sum || planted(InjectedBug::ReadsUnchecked);
        if is_good { Ok(()) } else { self.heal(location, id, bytes) }
    }

    /// Records that SQLite is about to write a page of the main file.
    pub(in crate::engine) fn record_page(&self, page: u32, bytes: &[u8]) -> io::Result<()> {
        debug_assert_eq!(bytes.len(), self.page_bytes() as usize, "a checksum covers a whole page");
        let sum = checksum::sum(bytes);
        self.resident().record_write(PageId { page, sum }, Some(bytes));
        let main = &mut self.known_mut().main;
        if page == 1 {
            main.set_page_one(bytes);
        }
        main.set(page, sum)
    }

    /// Records that SQLite is about to write the header of a frame.
    pub(in crate::engine) fn record_frame(&self, frame: u32, page: u32) {
        self.known_mut().wal.frame_mut(frame).page = page;
    }

    /// Records that SQLite is about to write the page of a frame. It may write the frame's header
    /// before or after the page.
    pub(in crate::engine) fn record_frame_page(&self, frame: u32, bytes: &[u8]) {
        debug_assert_eq!(bytes.len(), self.page_bytes() as usize, "a frame holds a whole page");
        let sum = checksum::sum(bytes);
        let wal = &mut self.known_mut().wal;
        wal.frame_mut(frame).sum = sum;
        // The page's number may be unknown yet. A repair verifies this copy before it uses it.
        if bytes.starts_with(header::MAGIC) {
            bytes.clone_into(&mut wal.page_one);
        }
    }

    /// Records that the WAL is about to be restarted.
    pub(in crate::engine) fn record_wal_restart(&self, salts: [u8; 8]) {
        self.known_mut().wal = WalSums { salts, ..WalSums::default() };
    }

    /// Records that the main file now holds all pages in `copied`, regardless of who wrote them.
    pub(super) fn record_checkpointed(&self, copied: &FrameSummary) -> io::Result<()> {
        for &(page, sum) in &copied.pages {
            self.resident().record_write(PageId { page, sum }, None);
        }
        self.resident().truncate(copied.database_pages);
        let main = &mut self.known_mut().main;
        copied.pages.iter().try_for_each(|(page, sum)| main.set(*page, *sum))?;
        main.truncate(copied.database_pages)
    }

    /// Syncs the checksums of the main file. If that fails, the next start reads the database.
    pub(super) fn save(&self) -> io::Result<()> {
        if planted(InjectedBug::SumsLostInCrash) {
            return Ok(());
        }
        let file = self.known_mut().main.save()?;
        let synced = file.map_or(Ok(()), |file| durable::sync_in_chunks(&file));
        synced.map_err(|error| durable::at(Path::new(sums_table::NAME), &error))
    }

    pub(super) fn known(&self) -> RwLockReadGuard<'_, ExpectedSums> {
        self.0.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn known_mut(&self) -> RwLockWriteGuard<'_, ExpectedSums> {
        self.0.known.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WalSums {
    /// Returns the record of a frame, and adds it if the frame is new.
    fn frame_mut(&mut self, frame: u32) -> &mut PageId {
        self.frames.resize(self.frames.len().max(frame as usize + 1), PageId::default());
        &mut self.frames[frame as usize]
    }
}

impl ExpectedSums {
    pub(super) fn at(&self, location: PageLocation) -> io::Result<Option<PageId>> {
        Ok(match location {
            PageLocation::Main(page) => Some(PageId { page, sum: self.main.get(page)? }),
            PageLocation::Frame(frame) => self.wal.frames.get(frame as usize).copied(),
        })
    }
}
