//! The file `mark.spare`: a second copy of the mark, and the states that the WAL has had since.
//!
//! The copy stands in for a mark that is damaged or missing. Each later commit to the WAL appends a
//! mark of its own, without a sync. A program that opens the database after a crash copies the WAL
//! into the main file and removes it. The database checksum then tells at which entry that file
//! stands.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;

use crate::os::fs::{self, File};
use crate::stats::{self, Stat};
use crate::storage::durable;

pub(super) const NAME: &str = "mark.spare";

/// Begins the file anew with the text of the mark. A copy that is outdated must not stay.
pub(super) fn renew(folder: &Path, mark: &str) -> io::Result<()> {
    let path = folder.join(NAME);
    let is_new = !fs::is_present(&path);
    stats::add_blocks(Stat::WrittenOther, 0, mark.len() as u64);
    let written = fs::write(&path, mark).and_then(|()| durable::sync_file(&path));
    let written = written.and_then(|()| if is_new { durable::sync_folder(folder) } else { Ok(()) });
    written.or_else(|_| durable::remove(&path))
}

/// Appends the text of a mark for the WAL's last commit. An error is ignored, because the text is
/// needed only if another program opens the database after a crash.
pub(super) fn append(folder: &Path, mark: &str) {
    let file = File::options().append(true).open(folder.join(NAME));
    file.and_then(|mut file| file.write_all(mark.as_bytes())).ok();
}

/// The texts of the marks in the file, the copy first.
pub(super) fn texts(folder: &Path) -> impl Iterator<Item = Vec<u8>> {
    let mut file = File::open(folder.join(NAME)).ok().map(BufReader::new);
    std::iter::from_fn(move || {
        let (file, mut text) = (file.as_mut()?, Vec::new());
        let mut line = || file.read_until(b'\n', &mut text).ok().filter(|count| *count > 0);
        // A mark has a line of JSON and a line with its checksum.
        line()?;
        line()?;
        Some(text)
    })
}
