//! Determines which database state the WAL holds beyond the frames that the checkpoint record
//! (`Mark`) covers. Startup and `quorlited rescue` use this to recover writes that were applied
//! after the last checkpoint.
//!
//! Those frames were never synced, so a power cut may leave any mix of old and new ones. A commit
//! therefore counts as verified only if the resulting database checksum matches one of the records
//! that were appended to `mark.spare` at commit time.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::checkpoint::Marked;
use super::checksum::{self, DatabaseChecksum, PageId};
use super::mark::{AppliedState, Mark, State};
use super::page_sums::PageLocation;
use super::verify::VerifiedSums;
use super::{spare_mark, wal};
use crate::common::os::fs::File;
use crate::migrate;

/// What the WAL frames after the checkpoint record contain.
#[derive(Default)]
pub(crate) struct UnmarkedFrames {
    /// The newest state that could be verified.
    pub(crate) verified: Option<WalState>,
    /// Whether the last commit matches no known entry. It may be older or newer than the record.
    pub(crate) has_unverified: bool,
}

/// A state that is newer than the checkpoint record. Its entries were applied, so they are
/// committed.
pub(crate) struct WalState {
    mark: Mark,
    checksum: DatabaseChecksum,
    /// Whether the frames replace a page that is damaged in the main file. Replaying the log could
    /// not do that, because no entry can be applied to a damaged page.
    pub(crate) covers_damage: bool,
}

impl WalState {
    pub(crate) const fn applied_state(&self) -> &AppliedState {
        &self.mark.applied_state
    }

    /// Returns the database in this state. `recovery::finish` writes its checkpoint record.
    pub(crate) fn into_marked(self, dir: &Path) -> Marked {
        Marked::with_checksum(dir.to_owned(), self.mark, Some(self.checksum))
    }
}

impl UnmarkedFrames {
    /// SQLite must not have the database open.
    pub(crate) fn read(marked: &Marked) -> io::Result<Self> {
        let (mark, path) = (marked.mark(), wal::path_of(&marked.database()));
        let header = wal::ignore_unreadable(wal::header(&path))?;
        let Some(header) = header.filter(|header| header.page_bytes == marked.sums().page_bytes())
        else {
            return Ok(Self::default());
        };
        let first = match mark.state {
            State::Whole(_) => 0,
            State::Draining { frames, salts } if salts == header.salts => frames,
            State::Draining { .. } => return Ok(Self::default()),
        };
        let mut running = RunningChecksum::new(marked.verified());
        let (mut commits, mut last) = (BTreeMap::new(), running.checksum);
        wal::each_good_frame(&path, &header, first, &mut |frames, id, database_pages| {
            running.write(id)?;
            if database_pages != 0 {
                running.resize(database_pages)?;
                last = running.checksum;
                commits.insert(last.0, frames);
            }
            Ok(())
        })?;
        let matched =
            spare_mark::last_after(marked.folder(), mark, |sum| commits.contains_key(&sum.0));
        let Some((later, checksum)) = matched else {
            return Ok(Self { verified: None, has_unverified: last != marked.verified().checksum });
        };
        let state = State::Draining { frames: commits[&checksum.0], salts: header.salts };
        let (mark, covers_damage) = (Mark { state, ..later }, running.covers_damage());
        let verified = Some(WalState { mark, checksum, covers_damage });
        Ok(Self { verified, has_unverified: last != checksum })
    }

    /// Advances the checkpoint record in a temporary copy of a database directory to the newest
    /// verified state.
    pub(crate) fn mark_in_copy(dir: &Path) -> io::Result<Self> {
        let Ok((mark, checksum @ Some(_))) = Mark::read_with_checksum(dir) else {
            return Ok(Self::default());
        };
        if migrate::page_sums::is_old_directory(dir) {
            return Ok(Self::default());
        }
        let frames = Self::read(&Marked::with_checksum(dir.to_owned(), mark, checksum))?;
        if let Some(WalState { mark, checksum, .. }) = &frames.verified {
            mark.write_with_checksum(dir, Some(*checksum))?;
        }
        Ok(frames)
    }
}

/// Tracks the database checksum from frame to frame. It starts from the checksum in the checkpoint
/// record, so damage to a page that no frame contains does not affect it.
struct RunningChecksum<'a> {
    base: &'a VerifiedSums,
    /// The latest checksum of each page in the frames so far, by page number.
    written: BTreeMap<u32, u32>,
    pages: u32,
    /// The checksum of a page of zeros, which represents a missing page.
    empty: u32,
    checksum: DatabaseChecksum,
}

impl<'a> RunningChecksum<'a> {
    fn new(base: &'a VerifiedSums) -> Self {
        let empty = checksum::sum(&vec![0; base.sums.page_bytes() as usize]);
        let (pages, checksum) = (base.marked.database_pages, base.checksum);
        Self { base, written: BTreeMap::new(), pages, empty, checksum }
    }

    fn sum_of(&self, page: u32) -> io::Result<u32> {
        let in_wal = self.written.get(&page).copied().or_else(|| self.base.marked.sum_of(page));
        in_wal.map_or_else(|| self.base.sums.known().main.get(page), Ok)
    }

    fn write(&mut self, PageId { page, sum }: PageId) -> io::Result<()> {
        if page <= self.pages {
            self.checksum.change(page, self.sum_of(page)?, sum);
        }
        self.written.insert(page, sum);
        Ok(())
    }

    fn resize(&mut self, pages: u32) -> io::Result<()> {
        for added in self.pages + 1..=pages {
            self.checksum.change(added, self.empty, self.sum_of(added)?);
        }
        for dropped in pages + 1..=self.pages {
            self.checksum.change(dropped, self.sum_of(dropped)?, self.empty);
        }
        self.pages = pages;
        Ok(())
    }

    fn covers_damage(&self) -> bool {
        let VerifiedSums { sums, marked, .. } = self.base;
        let Ok(main) = File::open(sums.database()) else { return true };
        let mut bytes = vec![0; sums.page_bytes() as usize];
        let replaced = self.written.range(..=marked.database_pages).map(|(page, _)| *page);
        replaced.filter(|page| marked.sum_of(*page).is_none()).any(|page| {
            sums.read(&main, PageLocation::Main(page), &mut bytes).is_err()
                || sums.known().main.get(page).ok() != Some(checksum::sum(&bytes))
        })
    }
}
