//! Loads the page checksums before SQLite opens the database, and verifies them against the
//! checkpoint record (`Mark`).
//!
//! The checksums saved in the file `sums` are used if they add up to the database checksum in the
//! record. Otherwise they are recomputed from the main file and verified in the same way. Damage to
//! one of the two files therefore never hides or causes damage in the other.

use std::io;
use std::path::Path;

use super::checksum::{self, DatabaseChecksum, PageId};
use super::healing::Healer;
use super::mark::{Mark, State};
use super::page_sums::{ExpectedSums, PageSums, WalSums};
use super::sums_table::{NAME, SumsTable};
use super::wal::{self, FrameSummary};
use crate::common::disk::durable;
use crate::common::os::fs::File;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::engine::run::connection::PAGE_BYTES;
use crate::migrate;

/// The checksums of the database state that the checkpoint record describes.
#[derive(Clone, Debug)]
pub(super) struct VerifiedSums {
    pub(super) sums: PageSums,
    pub(super) checksum: DatabaseChecksum,
    /// The pages in the WAL frames that the record covers, which may not be in the main file yet,
    /// and the database's page count.
    pub(super) marked: FrameSummary,
}

/// Returns the checksums for `mark`. Without a database checksum, as for a new file or a record
/// from an older release, the data on disk has to be trusted.
pub(super) fn load_sums(
    dir: &Path,
    mark: &Mark,
    expected_checksum: Option<DatabaseChecksum>,
    healer: Healer,
) -> VerifiedSums {
    let database = mark.path(dir);
    let expected_checksum =
        if planted(InjectedBug::SumsFromDisk) { None } else { expected_checksum };
    let is_older = migrate::page_sums::is_old_directory(dir);
    let (wal, frames) = match mark.state {
        // Recovery has read these frames. If that fails now, the database checksum will not match.
        State::Draining { frames, .. } => read_wal(&database, frames).unwrap_or_default(),
        State::Whole(_) => Default::default(),
    };
    let verifier = SumsVerifier { dir, mark, frames, expected: expected_checksum, is_older };
    let loaded = verifier.load();
    let is_unreadable = loaded.is_err();
    let mut main = loaded.unwrap_or_else(|error| {
        log::error!("{}", durable::at(&database, &error));
        SumsTable::new(None, PAGE_BYTES)
    });
    let (marked, actual) = (verifier.marked_frames(&main), verifier.checksum_of(&main));
    let differs = expected_checksum.is_some() && actual != expected_checksum;
    if differs && is_older {
        log::warn!(
            "{} lacks the checksum that an older release has left for it, and is taken as it is: \
             run quorlite scrub",
            database.display()
        );
    }
    let is_corrupt = differs && !is_older;
    let is_unverified =
        is_unreadable || is_corrupt || main.truncate(marked.database_pages).is_err();
    let sums = PageSums::new(&database, ExpectedSums { main, wal }, is_unverified, healer);
    // Keep the expected checksum after a mismatch, so that every later start detects the damage
    // too.
    let checksum = if is_corrupt { expected_checksum } else { actual };
    VerifiedSums { sums, checksum: checksum.unwrap_or(DatabaseChecksum(0)), marked }
}

/// Compares page checksums with the database checksum in a checkpoint record.
struct SumsVerifier<'a> {
    dir: &'a Path,
    mark: &'a Mark,
    /// The WAL frames that the record covers.
    frames: FrameSummary,
    expected: Option<DatabaseChecksum>,
    /// Whether an older release wrote the record, in which case `expected` may be wrong.
    is_older: bool,
}

impl SumsVerifier<'_> {
    /// Returns the saved checksums if they match the record, and otherwise computes them from the
    /// main file.
    fn load(&self) -> io::Result<SumsTable> {
        let path = self.dir.join(NAME);
        if self.expected.is_some()
            && let Some(saved) = SumsTable::open(&path)
            && self.matches(&saved)
        {
            return Ok(saved);
        }
        let temporary = durable::TemporaryPath::new(durable::temporary_path(&path));
        // Fall back to memory, because a node must start on a full disk.
        self.compute_and_save(&temporary).or_else(|_| self.compute(None))
    }

    fn compute_and_save(&self, temporary: &Path) -> io::Result<SumsTable> {
        let file =
            File::options().read(true).write(true).create(true).truncate(true).open(temporary)?;
        let mut table = self.compute(Some(file))?;
        // Checksums that contradict the record must not replace the saved ones.
        if self.expected.is_none() || self.is_older || self.matches(&table) {
            table.save()?;
            durable::sync_file(temporary)?;
            durable::rename(temporary, &self.dir.join(NAME))?;
        }
        Ok(table)
    }

    fn compute(&self, file: Option<File>) -> io::Result<SumsTable> {
        let mut table = read_main(&self.mark.path(self.dir), file)?;
        if !self.matches(&table) && Mark::read(self.dir).is_ok_and(|stored| stored == *self.mark) {
            migrate::page_sums::copy_into(&mut table, self.dir)?;
        }
        Ok(table)
    }

    fn matches(&self, table: &SumsTable) -> bool {
        self.expected.is_some() && self.checksum_of(table) == self.expected
    }

    fn checksum_of(&self, table: &SumsTable) -> Option<DatabaseChecksum> {
        table.checksum(&self.marked_frames(table)).ok()
    }

    /// The WAL frames that the record covers, with the database's page count. `table` supplies only
    /// the page size.
    fn marked_frames(&self, table: &SumsTable) -> FrameSummary {
        match self.mark.state {
            State::Draining { .. } => self.frames.clone(),
            State::Whole(stamp) => {
                let pages = stamp.bytes.div_ceil(table.page_bytes().into());
                FrameSummary {
                    pages: Vec::new(),
                    database_pages: pages.try_into().unwrap_or(u32::MAX),
                }
            }
        }
    }
}

fn read_main(database: &Path, mut file: Option<File>) -> io::Result<SumsTable> {
    let mut table = None;
    checksum::read_pages(database, |number, page| {
        let page_bytes = u32::try_from(page.len()).expect("a page has 65,536 bytes at most");
        let table = table.get_or_insert_with(|| SumsTable::new(file.take(), page_bytes));
        if number == 1 {
            table.set_page_one(page);
        }
        table.set(number, checksum::sum(page))
    })?;
    Ok(table.unwrap_or_else(|| SumsTable::new(file, PAGE_BYTES)))
}

fn read_wal(database: &Path, frames: u32) -> io::Result<(WalSums, FrameSummary)> {
    let path = wal::path_of(database);
    let header = wal::header(&path)?.ok_or(io::ErrorKind::InvalidData)?;
    let mut written = WalSums { salts: header.salt_bytes(), ..WalSums::default() };
    let frames = wal::read_frames(&path, &header, 0..frames, |_, id: PageId, bytes| {
        written.frames.push(id);
        if id.page == 1 {
            bytes.clone_into(&mut written.page_one);
        }
        true
    })?;
    Ok((written, frames))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl PageSums {
        /// The checksums of a file without a WAL, which need not exist.
        pub(in crate::engine) fn from_file(database: &Path) -> Self {
            let main =
                read_main(database, None).unwrap_or_else(|_| SumsTable::new(None, PAGE_BYTES));
            Self::new(
                database,
                ExpectedSums { main, wal: WalSums::default() },
                false,
                Healer::default(),
            )
        }
    }
}
