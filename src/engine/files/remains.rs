//! A temporary copy of a damaged database that tracks, for each page, whether it can be trusted.
//! `quorlited rescue` and the scrub's rebuild use it to recover as much data as possible.
//!
//! The copy is built without SQLite, from whatever is left of the checkpoint record (`Mark`), the
//! page checksums, the main file and the WAL. Log entries can then be applied to it even though
//! some pages are lost.
//!
//! The *seal* is the checksum of the whole database in the checkpoint record. The page checksums
//! are *sealed* if they add up to it, and only then does a mismatch show that the page is wrong and
//! not its checksum.

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use super::checksum::{self, DatabaseChecksum};
use super::header::{DatabaseHeader, HEADER_BYTES, word};
use super::mark::{self, AppliedState, BadMark, Mark, State};
use super::sums_table::{self, SumsTable};
use super::wal::{self, FrameSummary};
use crate::common::os::fs::{self, File};
use crate::engine::run::connection::PAGE_BYTES;
use crate::engine::state_pages::StatePages;
use crate::engine::write::changes::{ChainChecksum, ChangeDecoder, without_counters};
use crate::replication::command::Pages;
use crate::replication::raft::EntryId;
use crate::replication::storage::checked_file::CheckedFile;

/// How far a page can be trusted, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PageStatus {
    /// The page matches its checksum.
    Verified,
    /// The page's checksum is lost or unreliable.
    Unverified,
    Lost,
}

impl PageStatus {
    fn classify(page: &[u8], expected: u32, is_sealed: bool) -> Self {
        // An erased checksum matches an erased page, so that match means nothing unless the
        // checksums are sealed.
        let is_erased = !is_sealed && page.iter().all(|byte| *byte == page[0]);
        if !is_erased && checksum::sum(page) == expected {
            Self::Verified
        } else if is_erased || is_sealed {
            Self::Lost
        } else {
            Self::Unverified
        }
    }
}

/// Whether the changes of a log entry were computed from the pages in this copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryFit {
    Fits,
    /// The entry's checksum does not match, but it touches a page that is not verified.
    Unknown,
    Differs,
}

pub(crate) struct DatabaseRemains {
    file: CheckedFile,
    page_bytes: u32,
    /// The status of each page.
    statuses: Vec<PageStatus>,
    /// The applied state. `None` if the checkpoint record is lost.
    pub(crate) applied_state: Option<AppliedState>,
    /// Whether all pages are known to belong to that single state.
    pub(crate) is_consistent: bool,
}

impl DatabaseRemains {
    /// Reads a temporary copy of a database directory.
    pub(crate) fn from_dir(dir: &Path) -> io::Result<Self> {
        if let Ok(Err(newer @ BadMark::Newer(_))) =
            Mark::read_text(dir).map(|text| Mark::from_text(&text))
        {
            return Err(io::Error::other(newer));
        }
        let (mark, seal) = Mark::read_with_checksum(dir).ok().unzip();
        let path = mark.as_ref().map_or_else(|| newest_in(dir), |mark| Ok(mark.path(dir)))?;
        let mut file = CheckedFile::unnamed(dir)?;
        if fs::is_present(&path) {
            io::copy(&mut File::open(&path)?, &mut file)?;
        }
        let (sums_path, wal_path) = (dir.join(sums_table::NAME), wal::path_of(&path));
        let size_in_sums = SumsTable::open(&sums_path).map(|sums| sums.page_bytes());
        let size_in_wal = wal::header(&wal_path)?.map(|header| header.page_bytes);
        let page_bytes =
            size_in_sums.or(size_in_wal).or(page_bytes_of(&file)?).unwrap_or(PAGE_BYTES);
        let sums = SumsTable::open_as(&sums_path, page_bytes);
        let sums = sums.unwrap_or_else(|| SumsTable::new(None, page_bytes));
        let (applied_state, state) = mark.map(|mark| (mark.applied_state, mark.state)).unzip();
        let mut remains = Self::new(file, page_bytes, applied_state);
        let (mut frames, bytes) = match state {
            Some(State::Whole(stamp)) => (FrameSummary::default(), stamp.bytes),
            _ => (remains.copy_frames(&wal_path, state)?, remains.file.length()),
        };
        if frames.database_pages == 0 || !remains.is_consistent {
            frames.database_pages = remains.pages_in(bytes)?;
        }
        let is_sealed = seal.flatten() == Some(sums.checksum(&frames)?);
        let actual = remains.check_pages(&sums, &frames, is_sealed)?;
        if let Ok(wal) = File::open(&wal_path) {
            remains.heal_from(&wal, &sums)?;
        }
        if let Some(seal) = seal.flatten() {
            remains.apply_seal(seal == actual);
        }
        Ok(remains)
    }

    /// Copies the pages of `state` into a file in `dir`. A page whose read fails with `InvalidData`
    /// counts as lost.
    pub(crate) fn from_state(
        state: &dyn StatePages,
        applied_state: AppliedState,
        dir: &Path,
    ) -> io::Result<Self> {
        let file = CheckedFile::unnamed(dir)?;
        let page_bytes = state.page_bytes();
        let mut remains = Self::new(file, page_bytes, Some(applied_state));
        remains.resize(state.pages())?;
        let mut page = vec![0; page_bytes as usize];
        for number in 1..=state.pages() {
            match state.read(number, &mut page) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    remains.statuses[number as usize - 1] = PageStatus::Lost;
                }
                read => read.and_then(|()| remains.write(number, &page))?,
            }
        }
        Ok(remains)
    }

    fn new(file: CheckedFile, page_bytes: u32, applied_state: Option<AppliedState>) -> Self {
        Self {
            file,
            page_bytes,
            statuses: Vec::new(),
            is_consistent: applied_state.is_some(),
            applied_state,
        }
    }

    /// Copies the intact WAL frames that the checkpoint record covers, or the committed frames if
    /// there is no record.
    fn copy_frames(&mut self, path: &Path, state: Option<State>) -> io::Result<FrameSummary> {
        let mut copied = FrameSummary::default();
        let header = wal::header(path)?.filter(|header| header.page_bytes == self.page_bytes);
        let (header, count) = match (header, state) {
            (Some(header), Some(State::Draining { frames, salts })) if header.salts == salts => {
                (header, frames)
            }
            (Some(header), None) => (header, wal::count_good_frames(path, &header, u32::MAX)?),
            _ => {
                self.is_consistent = false;
                return Ok(copied);
            }
        };
        let mut sums = BTreeMap::new();
        let mut next = 0;
        while next < count {
            let mut written = Ok(());
            let read = wal::read_frames(path, &header, next..count, |frame, id, page| {
                (next, written) = (frame + 1, self.write(id.page, page));
                sums.insert(id.page, id.sum);
                written.is_ok()
            });
            written?;
            if let Ok(read) = read {
                copied.database_pages = read.database_pages;
            } else {
                (next, self.is_consistent) = (next + 1, false);
            }
        }
        copied.pages.extend(sums);
        Ok(copied)
    }

    /// Sets the status of each page from its checksum. Returns the database checksum of the pages
    /// that are kept, using the stored checksums for the lost pages.
    fn check_pages(
        &mut self,
        sums: &SumsTable,
        frames: &FrameSummary,
        is_sealed: bool,
    ) -> io::Result<DatabaseChecksum> {
        self.resize(frames.database_pages)?;
        let mut page = vec![0; self.page_bytes as usize];
        let (empty, mut actual) = (checksum::sum(&page), DatabaseChecksum(0));
        for number in 1..=frames.database_pages {
            let expected = frames.sum_of(number).map_or_else(|| sums.get(number), Ok)?;
            self.read_back(number, &mut page)?;
            let mut status = PageStatus::classify(&page, expected, is_sealed);
            if number == 1 && PageStatus::classify(sums.page_one(), expected, is_sealed) < status {
                page.copy_from_slice(sums.page_one());
                status = PageStatus::classify(&page, expected, is_sealed);
                self.write(1, &page)?;
            }
            self.statuses[number as usize - 1] = status;
            let sum =
                if status == PageStatus::Unverified { checksum::sum(&page) } else { expected };
            actual.change(number, empty, sum);
        }
        Ok(actual)
    }

    /// Updates the statuses after comparing the database checksum with the seal. A match verifies
    /// all remaining pages together. If nothing else explains a mismatch, any page may be outdated
    /// together with its checksum.
    fn apply_seal(&mut self, is_match: bool) {
        self.is_consistent |= is_match;
        let status = if is_match {
            PageStatus::Verified
        } else if self.is_consistent && !self.statuses.contains(&PageStatus::Unverified) {
            PageStatus::Unverified
        } else {
            return;
        };
        self.statuses
            .iter_mut()
            .filter(|page| **page != PageStatus::Lost)
            .for_each(|page| *page = status);
    }

    /// Recovers lost pages from old frames, which the WAL keeps until it overwrites them. The
    /// page's checksum identifies the right frame.
    fn heal_from(&mut self, wal: &File, sums: &SumsTable) -> io::Result<()> {
        let mut frame = vec![0; wal::FRAME_HEADER_BYTES + self.page_bytes as usize];
        let mut at = wal::frame_offset(self.page_bytes, 0);
        while checksum::read_up_to(wal, at, &mut frame)? == frame.len() {
            let (number, page) = (word(&frame, 0), &frame[wal::FRAME_HEADER_BYTES..]);
            let index = (number as usize).wrapping_sub(1);
            // An erased checksum would match an erased page.
            if self.statuses.get(index) == Some(&PageStatus::Lost)
                && page.iter().any(|byte| *byte != 0)
                && checksum::sum(page) == sums.get(number)?
            {
                self.write(number, page)?;
                self.statuses[index] = PageStatus::Verified;
            }
            at += frame.len() as u64;
        }
        Ok(())
    }

    /// Replaces all pages with those of a verified file that entry `id` loaded. Returns the new
    /// running checksum of page changes.
    pub(crate) fn load(&mut self, id: EntryId, path: &Path) -> io::Result<u64> {
        self.resize(0)?;
        let bytes = io::copy(&mut File::open(path)?, &mut self.file)?;
        self.page_bytes = page_bytes_of(&self.file)?.ok_or(io::ErrorKind::InvalidData)?;
        self.resize(self.pages_in(bytes)?)?;
        self.is_consistent = true;
        Ok(ChainChecksum::begun_by(id).0)
    }

    /// Tests whether the changes of an entry match the pages, without applying them.
    pub(crate) fn fit(&self, entry: &Pages, changes: &mut dyn BufRead) -> io::Result<EntryFit> {
        let mut changes = ChangeDecoder::new(changes, ChainChecksum(entry.from))?;
        // `otherwise` is the result if the checksum turns out not to match.
        let (mut page, mut otherwise) = (vec![0; changes.page_bytes], EntryFit::Differs);
        while let Some(number) = changes.next_page()? {
            self.read_patched(number, &mut changes, &mut page)?;
            if self
                .statuses
                .get(number as usize - 1)
                .is_some_and(|page_status| *page_status != PageStatus::Verified)
            {
                otherwise = EntryFit::Unknown;
            }
        }
        Ok(if changes.chain().0 == entry.to { EntryFit::Fits } else { otherwise })
    }

    /// Applies the changes of an entry. An entry that fits verifies each page that it touches.
    pub(crate) fn patch(&mut self, changes: &mut dyn BufRead, fit: EntryFit) -> io::Result<()> {
        let mut changes = ChangeDecoder::new(changes, ChainChecksum::default())?;
        let mut page = vec![0; changes.page_bytes];
        if changes.page_bytes != self.page_bytes as usize {
            self.page_bytes = u32::try_from(changes.page_bytes).map_err(io::Error::other)?;
            self.resize(0)?;
        }
        if changes.pages != self.pages() {
            self.resize(changes.pages)?;
        }
        while let Some(number) = changes.next_page()? {
            self.read_patched(number, &mut changes, &mut page)?;
            self.write(number, &page)?;
            if fit == EntryFit::Fits {
                self.statuses[number as usize - 1] = PageStatus::Verified;
            }
        }
        Ok(())
    }

    fn read_patched(
        &self,
        number: u32,
        changes: &mut ChangeDecoder<&mut dyn BufRead>,
        page: &mut [u8],
    ) -> io::Result<()> {
        if page.len() == self.page_bytes as usize {
            self.read_back(number, page)?;
        } else {
            page.fill(0);
        }
        without_counters(number, page);
        changes.patch(page)
    }

    /// The numbers of the pages with this status.
    pub(crate) fn pages_with(&self, status: PageStatus) -> impl Iterator<Item = u32> {
        (1..)
            .zip(&self.statuses)
            .filter(move |(_, page_status)| **page_status == status)
            .map(|(number, _)| number)
    }

    /// Changes the page count. New pages are zeros, as log entries expect.
    fn resize(&mut self, pages: u32) -> io::Result<()> {
        self.statuses.resize(pages as usize, PageStatus::Verified);
        self.file.set_length(u64::from(pages) * u64::from(self.page_bytes))
    }

    fn pages_in(&self, bytes: u64) -> io::Result<u32> {
        u32::try_from(bytes.div_ceil(self.page_bytes.into()).max(1)).map_err(io::Error::other)
    }

    /// Reads a page of the copy. Damage to the copy itself is an error, and does not count as a
    /// lost page.
    fn read_back(&self, number: u32, page: &mut [u8]) -> io::Result<()> {
        let count = self.file.read_at(page, self.offset(number)).map_err(io::Error::other)?;
        page[count..].fill(0);
        Ok(())
    }

    fn write(&self, number: u32, page: &[u8]) -> io::Result<()> {
        self.file.write_at(page, self.offset(number))
    }

    fn offset(&self, number: u32) -> u64 {
        u64::from(number - 1) * u64::from(self.page_bytes)
    }
}

impl StatePages for DatabaseRemains {
    fn page_bytes(&self) -> u32 {
        self.page_bytes
    }

    fn pages(&self) -> u32 {
        u32::try_from(self.statuses.len()).unwrap_or(u32::MAX)
    }

    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        if self
            .statuses
            .get(number as usize - 1)
            .is_none_or(|page_status| *page_status == PageStatus::Lost)
        {
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.read_back(number, into)
    }
}

fn page_bytes_of(file: &CheckedFile) -> io::Result<Option<u32>> {
    let mut head = [0; HEADER_BYTES];
    file.read_at(&mut head, 0)?;
    Ok(DatabaseHeader::parse(&head).ok().map(|header| header.page_bytes))
}

fn newest_in(dir: &Path) -> io::Result<PathBuf> {
    let numbered = fs::read_dir(dir)?
        .flatten()
        .filter_map(|entry| Some((mark::number_in(entry.file_name().to_str()?)?, entry.path())));
    let missing = || io::Error::other(format!("{} holds no database", dir.display()));
    numbered.max().map(|(_, path)| path).ok_or_else(missing)
}
