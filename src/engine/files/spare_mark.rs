//! The file `mark.spare`: a second copy of the checkpoint record (`Mark`), followed by one record
//! for each later commit to the WAL.
//!
//! The copy is used if the file `mark` is damaged or missing. The later records are appended
//! without a sync, and serve to identify a state by its database checksum. If another program opens
//! the database after a crash, it copies the WAL into the main file and removes it, and the
//! matching record then shows which log entry the file has reached. The records also verify the
//! state of a WAL that still exists (see `engine::files::wal_state`).

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;

use super::checksum::DatabaseChecksum;
use super::mark::Mark;
use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::common::stats::{self, Stat};

pub(crate) const NAME: &str = "mark.spare";

/// Replaces the file's content with the record `mark`. If that fails, the file is removed, because
/// an outdated copy must not remain.
pub(super) fn reset(dir: &Path, mark: &str) -> io::Result<()> {
    let path = dir.join(NAME);
    let is_new = !fs::is_present(&path);
    stats::add_blocks(Stat::WrittenOther, 0, mark.len() as u64);
    let written = fs::write(&path, mark).and_then(|()| durable::sync_file(&path));
    let written = written.and_then(|()| if is_new { durable::sync_folder(dir) } else { Ok(()) });
    written.or_else(|_| durable::remove(&path))
}

/// Appends the record for the WAL's last commit. Errors are ignored, because the record is needed
/// only if a crash is followed by damage or by another program opening the database.
pub(super) fn append(dir: &Path, mark: &str) {
    let file = File::options().append(true).open(dir.join(NAME));
    file.and_then(|mut file| file.write_all(mark.as_bytes())).ok();
}

/// Returns the newest record after `mark` whose database checksum satisfies `is_match`.
pub(super) fn last_after(
    dir: &Path,
    mark: &Mark,
    is_match: impl Fn(DatabaseChecksum) -> bool,
) -> Option<(Mark, DatabaseChecksum)> {
    let matching = texts(dir).filter_map(|text| {
        let (other, checksum) = Mark::from_text(&text).ok()?;
        let is_later = other.applied_state.applied.index > mark.applied_state.applied.index;
        let fits = is_later && other.database == mark.database && is_match(checksum?);
        fits.then_some((other, checksum?))
    });
    let (mut latest, checksum) = matching.last()?;
    latest.applied_state.complete_cluster_state(&mark.applied_state);
    latest.applied_state.complete_history(&mark.applied_state);
    Some((latest, checksum))
}

/// The text of each record in the file, starting with the spare copy.
pub(super) fn texts(dir: &Path) -> impl Iterator<Item = Vec<u8>> {
    let mut file = File::open(dir.join(NAME)).ok().map(BufReader::new);
    std::iter::from_fn(move || {
        let (file, mut text) = (file.as_mut()?, Vec::new());
        let mut line = || file.read_until(b'\n', &mut text).ok().filter(|count| *count > 0);
        // A record has a line of JSON and a line with its checksum.
        line()?;
        line()?;
        Some(text)
    })
}
