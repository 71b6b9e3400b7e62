//! Checksums of the main file's pages, used to detect silent corruption. SQLite keeps none.
//!
//! Only checkpoints change the main file. They report pages before and after writing them. Scans
//! fill in the other checksums and verify known ones. This module never reads the main file.
//!
//! Checksums take four bytes of memory per page. They are saved to the file `sums` at shutdown, and
//! after each checkpoint for a small database. That file is valid for one mark only. A checkpoint
//! changes the mark before the main file, so a crash cannot leave wrong checksums.
//!
//! ```text
//! {"version":1,"mark":123,"pages":2}      "mark" is the CRC32C of the mark file
//! 8 bytes                                 one CRC32C per page, little-endian; 0 means unknown
//! 4 bytes                                 the CRC32C of all of the above
//! ```

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fs, io};

use serde_json::{Value, json};

use super::mark;
use super::wal::Frames;
use crate::os;
use crate::storage::durable;

/// The file's name.
const NAME: &str = "sums";

/// Version of the format.
const VERSION: u64 = 1;

/// Longest first line.
const LINE_BYTES_MAX: usize = 256;

/// Maximum checksums to save after every checkpoint: 1 MiB, for a 1 GiB database.
const FEW: usize = 1 << 18;

/// Maximum pages to read at shutdown: 256 MiB, under a second on most disks.
const READ_MAX: u32 = 1 << 16;

/// The sum of a page that was not seen yet.
const UNKNOWN: u32 = 0;

/// The page checksums of one database. Clones share their state.
#[derive(Clone, Debug)]
pub(in crate::db) struct Sums {
    shared: Arc<Mutex<Known>>,
    /// Set when a copy finds a checksum mismatch.
    alarm: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Known {
    /// The name of the database file that the checksums belong to.
    database: String,
    /// Indexed by page number minus one.
    sums: Vec<u32>,
    /// Checksum of the mark that these were saved for. `None` if there are unsaved changes.
    saved_for: Option<u32>,
}

/// The result of comparing a page with its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::db) enum Verdict {
    /// The page matches.
    Same,
    /// The checksum was unknown and is now recorded.
    New,
    /// The page does not match.
    Changed,
}

/// The checksum of a page's bytes.
pub(in crate::db) fn sum(page: &[u8]) -> u32 {
    crc32c::crc32c(page).max(UNKNOWN + 1)
}

impl Sums {
    /// Loads the checksums saved for the current mark, or starts with none.
    pub(super) fn open(folder: &Path, database: &str) -> Self {
        let found = read(folder);
        let saved_for = found.as_ref().and_then(|_| sum_of_mark(folder));
        let known =
            Known { database: database.to_owned(), sums: found.unwrap_or_default(), saved_for };
        Self { shared: Arc::new(Mutex::new(known)), alarm: Arc::default() }
    }

    /// Reports a checksum mismatch.
    pub(super) fn raise_alarm(&self) {
        self.alarm.store(true, Ordering::Relaxed);
    }

    /// Whether a mismatch was reported since the last call.
    pub(in crate::db) fn take_alarm(&self) -> bool {
        self.alarm.load(Ordering::Relaxed) && self.alarm.swap(false, Ordering::Relaxed)
    }

    /// Clears all checksums for a new database file.
    pub(super) fn begin(&self, database: &str) {
        let mut known = self.lock();
        database.clone_into(&mut known.database);
        known.sums.clear();
        known.saved_for = None;
    }

    /// Invalidates the checksums of pages that a checkpoint is about to write.
    pub(super) fn forget(&self, frames: &Frames) {
        let mut known = self.lock();
        for (page, _) in &frames.pages {
            if let Some(known) = known.at(*page) {
                *known = UNKNOWN;
            }
        }
        known.saved_for = None;
    }

    /// Records the checksums and page count after a complete checkpoint.
    pub(super) fn learn(&self, frames: &Frames) {
        let mut known = self.lock();
        let length = usize::try_from(frames.database_pages).unwrap_or(usize::MAX);
        known.sums.resize(length, UNKNOWN);
        for (page, sum) in &frames.pages {
            if let Some(known) = known.at(*page) {
                *known = *sum;
            }
        }
    }

    /// Compares a page's checksum with the known one, or records it if unknown. The caller must
    /// hold a read transaction that keeps checkpoints from writing this page.
    pub(in crate::db) fn compare(&self, database: &str, page: u32, sum: u32) -> Verdict {
        let mut known = self.lock();
        if known.database != database {
            return Verdict::Same;
        }
        let place = usize::try_from(page).unwrap_or(usize::MAX);
        if known.sums.len() < place {
            known.sums.resize(place, UNKNOWN);
        }
        match known.at(page) {
            Some(known) if *known == sum => Verdict::Same,
            Some(slot) if *slot == UNKNOWN => {
                *slot = sum;
                known.saved_for = None;
                Verdict::New
            }
            Some(_) => Verdict::Changed,
            None => Verdict::Same,
        }
    }

    /// The known checksum of a page.
    pub(super) fn of(&self, page: u32) -> Option<u32> {
        self.lock().at(page).copied().filter(|sum| *sum != UNKNOWN)
    }

    /// Saves the checksums for the current mark, which must be `Whole`. If this fails, they are
    /// recomputed later.
    pub(super) fn save(&self, folder: &Path) -> io::Result<()> {
        let mut known = self.lock();
        let mark = sum_of_mark(folder);
        let Some(mark) = mark.filter(|mark| known.saved_for != Some(*mark)) else { return Ok(()) };
        let line = json!({"version": VERSION, "mark": mark, "pages": known.sums.len()});
        let mut bytes = format!("{line}\n").into_bytes();
        bytes.extend(known.sums.iter().flat_map(|sum| sum.to_le_bytes()));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        durable::replace(&folder.join(NAME), &bytes)?;
        known.saved_for = Some(mark);
        Ok(())
    }

    /// Lists pages up to `pages` that lack a checksum. Empty if the database is too large to read.
    pub(in crate::db) fn missing(&self, pages: u32) -> Vec<u32> {
        let known = self.lock();
        let is_missing = |page: &u32| {
            let place = usize::try_from(*page).unwrap_or(usize::MAX);
            known.sums.get(place - 1).is_none_or(|sum| *sum == UNKNOWN)
        };
        if pages > READ_MAX { Vec::new() } else { (1..=pages).filter(is_missing).collect() }
    }

    /// Calls `save` if there are few enough checksums not to delay writes.
    pub(super) fn save_if_few(&self, folder: &Path) -> io::Result<()> {
        let is_few = self.lock().sums.len() <= FEW;
        if is_few { self.save(folder) } else { Ok(()) }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        os::lock(&self.shared)
    }
}

impl Known {
    fn at(&mut self, page: u32) -> Option<&mut u32> {
        let place = usize::try_from(page).ok()?.checked_sub(1)?;
        self.sums.get_mut(place)
    }
}

fn sum_of_mark(folder: &Path) -> Option<u32> {
    fs::read(folder.join(mark::NAME)).ok().map(|bytes| crc32c::crc32c(&bytes))
}

/// Reads the saved checksums if they are intact and match the mark. They can be recomputed, so a
/// bad file is not an error.
fn read(folder: &Path) -> Option<Vec<u32>> {
    let bytes = fs::read(folder.join(NAME)).ok()?;
    let (content, check) = bytes.split_last_chunk::<4>()?;
    if crc32c::crc32c(content) != u32::from_le_bytes(*check) {
        log::warn!("the checksums of pages in {} are damaged: not used", folder.display());
        return None;
    }
    let end = content.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n')?;
    let line: Value = serde_json::from_slice(&content[..end]).ok()?;
    let (sums, rest) = content[end + 1..].as_chunks::<4>();
    let is_of_mark = line["version"] == VERSION
        && line["pages"].as_u64() == u64::try_from(sums.len()).ok()
        && rest.is_empty()
        && line["mark"].as_u64() == sum_of_mark(folder).map(u64::from);
    is_of_mark.then(|| sums.iter().map(|sum| u32::from_le_bytes(*sum)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(pages: &[(u32, u32)], database_pages: u32) -> Frames {
        Frames { pages: pages.to_vec(), database_pages }
    }

    #[test]
    fn what_a_checkpoint_writes_is_known_and_what_it_may_have_written_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let sums = Sums::open(folder.path(), "a");
        assert_eq!(sums.compare("a", 3, 30), Verdict::New);
        assert_eq!(sums.compare("a", 3, 30), Verdict::Same);
        assert_eq!(sums.compare("a", 3, 31), Verdict::Changed);
        assert_eq!(sums.compare("b", 3, 31), Verdict::Same, "of another file nothing is known");
        sums.forget(&frames(&[(3, 32)], 4));
        assert_eq!(sums.compare("a", 3, 33), Verdict::New, "it may be either");
        sums.learn(&frames(&[(3, 32), (1, 10)], 4));
        assert_eq!(sums.compare("a", 3, 33), Verdict::Changed);
        assert_eq!(sums.compare("a", 1, 10), Verdict::Same);
        sums.learn(&frames(&[(1, 10)], 2));
        assert_eq!(sums.compare("a", 3, 99), Verdict::New, "the file was cut and has grown");
        sums.begin("b");
        assert_eq!(sums.compare("b", 1, 11), Verdict::New);
    }

    #[test]
    fn saved_sums_count_only_beside_their_mark() {
        let folder = tempfile::tempdir().unwrap();
        let mark = folder.path().join(mark::NAME);
        fs::write(&mark, "one").unwrap();
        let sums = Sums::open(folder.path(), "a");
        sums.learn(&frames(&[(1, 10), (2, 20)], 2));
        sums.begin("a");
        sums.learn(&frames(&[(1, 10), (2, 20)], 2));
        sums.save(folder.path()).unwrap();
        assert_eq!(Sums::open(folder.path(), "a").compare("a", 2, 21), Verdict::Changed);
        let path = folder.path().join(NAME);
        let bytes = fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            fs::write(&path, flipped).unwrap();
            assert_eq!(read(folder.path()), None, "byte {at}");
        }
        fs::write(&path, &bytes).unwrap();
        fs::write(&mark, "two").unwrap();
        assert_eq!(Sums::open(folder.path(), "a").compare("a", 2, 21), Verdict::New);
    }
}
