//! The checksum of each page in the main file and in the WAL. SQLite checks neither when it reads.
//!
//! A checksum is taken from the bytes that SQLite writes, and never again from the disk. Every read
//! of either file is compared with it. A page that fails goes to `healing`.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::healing::{Healer, Wounds};
use super::resident::Resident;
use super::seal::{self, PageId};
use super::sums_table::{self, Table};
use super::wal::{self, Frames};
use crate::flaw::{Flaw, planted};
use crate::memory;
use crate::storage::durable;

/// Where a page is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::db) enum Place {
    /// This page of the main file.
    Main(u32),
    /// This frame of the WAL, counted from zero.
    Frame(u32),
}

/// The checksums of one database. Clones share them.
#[derive(Clone, Debug)]
pub(in crate::db) struct Sums(pub(super) Arc<Shared>);

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) database: PathBuf,
    page_bytes: u32,
    /// Whether they contradict the mark. The file then has damage in an unknown page.
    is_unproven: bool,
    known: RwLock<Known>,
    resident: Resident,
    pub(super) wounds: Mutex<Wounds>,
    pub(super) healer: Healer,
}

#[derive(Debug)]
pub(super) struct Known {
    pub(super) main: Table,
    pub(super) wal: Written,
}

/// The frames that were written since the WAL started over.
#[derive(Debug, Default)]
pub(super) struct Written {
    pub(super) salts: [u8; 8],
    pub(super) frames: Vec<PageId>,
    /// The last version of page 1 among them.
    pub(super) first: Vec<u8>,
}

impl Sums {
    pub(super) fn new(database: &Path, known: Known, is_unproven: bool, healer: Healer) -> Self {
        let page_bytes = known.main.page_bytes();
        Self(Arc::new(Shared {
            database: database.to_owned(),
            page_bytes,
            resident: Resident::new(memory::shares().resident_bytes(), page_bytes as usize),
            is_unproven,
            known: RwLock::new(known),
            wounds: Mutex::default(),
            healer,
        }))
    }

    pub(in crate::db) fn database(&self) -> &Path {
        &self.0.database
    }

    pub(in crate::db) fn page_bytes(&self) -> u32 {
        self.0.page_bytes
    }

    pub(in crate::db) fn is_unproven(&self) -> bool {
        self.0.is_unproven
    }

    pub(in crate::db) fn healer(&self) -> &Healer {
        &self.0.healer
    }

    pub(in crate::db) fn resident(&self) -> &Resident {
        &self.0.resident
    }

    /// The page that belongs at a location. A frame that this node has not written has none.
    pub(in crate::db) fn at(&self, place: Place) -> io::Result<Option<PageId>> {
        self.known().at(place)
    }

    /// Like `at`, for a frame of the WAL with these salts. That has none once it has started over.
    pub(in crate::db) fn in_wal(&self, salts: [u8; 8], frame: u32) -> Option<PageId> {
        let wal = &self.known().wal;
        if wal.salts == salts { wal.frames.get(frame as usize).copied() } else { None }
    }

    /// The sorted numbers of the pages in the first frames of the WAL.
    pub(in crate::db) fn pages_in_wal(&self, frames: u32) -> Vec<u32> {
        let mut pages: Vec<u32> =
            self.known().wal.frames.iter().take(frames as usize).map(|id| id.page).collect();
        pages.sort_unstable();
        pages.dedup();
        pages
    }

    /// The locations that hold this version of a page, or should.
    pub(in crate::db) fn places_of(&self, id: PageId) -> Vec<Place> {
        let known = self.known();
        let frames = (0..).zip(&known.wal.frames).filter(|(_, other)| **other == id);
        let main = (id.page > 0).then_some(Place::Main(id.page));
        let main = main.filter(|place| known.at(*place).is_ok_and(|found| found == Some(id)));
        main.into_iter().chain(frames.map(|(frame, _)| Place::Frame(frame))).collect()
    }

    /// The offset of a page in its file.
    pub(in crate::db) fn offset(&self, place: Place) -> u64 {
        match place {
            Place::Main(page) => u64::from(page - 1) * u64::from(self.page_bytes()),
            Place::Frame(frame) => {
                wal::frame_offset(self.page_bytes(), frame) + wal::FRAME_HEADER_BYTES as u64
            }
        }
    }

    /// Reads a page without a check. A bad sector reads as zeros, so that the page is healed.
    pub(in crate::db) fn read(&self, file: &File, place: Place, into: &mut [u8]) -> io::Result<()> {
        match seal::read_or_zero(file, self.offset(place), into) {
            Err(error) if error.raw_os_error() == Some(libc::EIO) => into.fill(0),
            read => read?,
        }
        Ok(())
    }

    /// Makes sure that `bytes`, which were read at `location`, are the page that belongs there.
    pub(in crate::db) fn check(&self, place: Place, bytes: &mut [u8]) -> io::Result<()> {
        let unknown = || io::Error::other("another program has written to the WAL");
        self.check_as(place, self.at(place)?.ok_or_else(unknown)?, bytes)
    }

    /// Like `check`, for a caller that has asked what belongs there.
    pub(in crate::db) fn check_as(
        &self,
        place: Place,
        id: PageId,
        bytes: &mut [u8],
    ) -> io::Result<()> {
        let is_good = seal::sum(bytes) == id.sum || planted(Flaw::ReadsUnchecked);
        if is_good { Ok(()) } else { self.heal(place, id, bytes) }
    }

    /// Records that SQLite is about to write a page of the main file.
    pub(in crate::db) fn note_page(&self, page: u32, bytes: &[u8]) -> io::Result<()> {
        debug_assert_eq!(bytes.len(), self.page_bytes() as usize, "a checksum covers a whole page");
        let sum = seal::sum(bytes);
        self.resident().note_written(PageId { page, sum }, Some(bytes));
        let main = &mut self.change().main;
        if page == 1 {
            main.set_first(bytes);
        }
        main.set(page, sum)
    }

    /// Records that SQLite is about to write the header of a frame.
    pub(in crate::db) fn note_frame(&self, frame: u32, page: u32) {
        let frames = &mut self.change().wal.frames;
        if frames.len() <= frame as usize {
            frames.resize(frame as usize + 1, PageId::default());
        }
        frames[frame as usize].page = page;
    }

    /// Records that SQLite is about to write the page of a frame.
    pub(in crate::db) fn note_frame_page(&self, frame: u32, bytes: &[u8]) {
        debug_assert_eq!(bytes.len(), self.page_bytes() as usize, "a frame holds a whole page");
        let sum = seal::sum(bytes);
        let wal = &mut self.change().wal;
        if let Some(id) = wal.frames.get_mut(frame as usize) {
            id.sum = sum;
            if id.page == 1 {
                bytes.clone_into(&mut wal.first);
            }
        }
    }

    /// Records that the WAL is about to start over.
    pub(in crate::db) fn note_new_wal(&self, salts: [u8; 8]) {
        self.change().wal = Written { salts, ..Written::default() };
    }

    /// Records that the main file holds all of `copied`, whoever has written them.
    pub(super) fn learn(&self, copied: &Frames) -> io::Result<()> {
        for &(page, sum) in &copied.pages {
            self.resident().note_written(PageId { page, sum }, None);
        }
        self.resident().cut(copied.database_pages);
        let main = &mut self.change().main;
        copied.pages.iter().try_for_each(|(page, sum)| main.set(*page, *sum))?;
        main.cut(copied.database_pages)
    }

    /// Syncs the checksums of the main file. If that fails, the next start reads the database.
    pub(super) fn save(&self) -> io::Result<()> {
        if planted(Flaw::SumsLostInCrash) {
            return Ok(());
        }
        let file = self.change().main.save()?;
        file.map_or(Ok(()), |file| durable::sync_open(&file, Path::new(sums_table::NAME)))
    }

    pub(super) fn known(&self) -> RwLockReadGuard<'_, Known> {
        self.0.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self) -> RwLockWriteGuard<'_, Known> {
        self.0.known.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    pub(super) fn at(&self, place: Place) -> io::Result<Option<PageId>> {
        Ok(match place {
            Place::Main(page) => Some(PageId { page, sum: self.main.get(page)? }),
            Place::Frame(frame) => self.wal.frames.get(frame as usize).copied(),
        })
    }
}

/// Tells a snapshot which pages it may read straight from the main file, without SQLite. It is
/// valid for one read transaction.
///
/// Pages with a version in the WAL are left out. No checkpoint can write the other pages during the
/// transaction.
#[derive(Debug)]
pub(in crate::db) struct Witness {
    name: String,
    /// Frames of the WAL that the main file may lack.
    frames: u32,
    /// The sorted page numbers in those frames.
    in_wal: OnceLock<Vec<u32>>,
    pub(in crate::db) sums: Sums,
}

impl Witness {
    pub(in crate::db) fn new(frames: u32, sums: Sums) -> Self {
        let name = sums.database().file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { name, frames, in_wal: OnceLock::new(), sums }
    }

    pub(in crate::db) fn name(&self) -> &str {
        &self.name
    }

    /// Whether the WAL has a version of the page. If not, the main file has the current one.
    pub(in crate::db) fn is_in_wal(&self, page: u32) -> bool {
        let in_wal = self.in_wal.get_or_init(|| self.sums.pages_in_wal(self.frames));
        in_wal.binary_search(&page).is_ok()
    }
}
