//! Compares a local backup with its sidecar (the metadata file `FILE.json`).

use std::io;
use std::path::Path;

use jiff::Timestamp;

use crate::client::failure::Failure;
use crate::client::terminal::Terminal;
use crate::common::os::fs::{self, File};
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::recovery::backends::hashing::digest;
use crate::recovery::restore::format::sidecar::check_readable;
pub(crate) use crate::recovery::restore::format::sidecar::{
    BackupFacts, BackupForm, Sidecar, is_replaceable, path_for, path_of,
};

/// Formats a time as RFC 3339, in whole seconds.
pub(crate) fn format_time(at: Timestamp) -> String {
    format!("{at:.0}")
}

/// Returns the sidecar, if any, after checking the backup's size and hash against it. Once an
/// application has written to a file that was restored in place, the result has no checksum.
///
/// # Errors
/// `Status::BadFile` if the backup has changed, which a structural check might miss.
/// `Status::LocalFile` if it or its sidecar is unreadable.
pub(crate) fn read_verified(backup: &Path, terminal: Terminal) -> Result<Option<Sidecar>, Failure> {
    let shown = backup.display();
    let unreadable = |error| Failure::unreadable(&shown, &error);
    check_readable(backup).map_err(unreadable)?;
    let Some((sidecar, location)) = Sidecar::find(backup) else { return Ok(None) };
    if matches(&sidecar, backup, terminal).map_err(unreadable)? {
        return Ok(Some(sidecar));
    }
    if fs::metadata(backup).is_ok_and(|file| sidecar.is_written(&file) == Some(true)) {
        return Ok(Some(sidecar.after_writes()));
    }
    Err(Failure::bad_file(format!(
        "{shown} is not the file that {} describes: it has changed since it was taken ({})",
        location.name(),
        location.remedy()
    )))
}

/// Whether the backup is readable, and has the recorded size and hash. Reads the whole file.
pub(crate) fn is_intact(sidecar: &Sidecar, backup: &Path, terminal: Terminal) -> bool {
    matches(sidecar, backup, terminal).unwrap_or(false)
}

fn matches(sidecar: &Sidecar, backup: &Path, terminal: Terminal) -> io::Result<bool> {
    let mut file = File::open(backup)?;
    if !sidecar.has_size(file.metadata()?.len()) {
        return Ok(false);
    }
    let progress = terminal.progress("reading", sidecar.facts.bytes);
    let mut counted = streams::from_fn(|buffer| {
        streams::read(&mut file, buffer).inspect(|count| progress.add(*count as u64))
    });
    Ok(sidecar.facts.sha256 == Some(digest(&mut counted, &Stop::default())?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::failure::Status;

    const QUIET: Terminal = Terminal { is_quiet: true };

    #[test]
    fn an_unreadable_backup_is_not_reported_as_changed() {
        let dir = tempfile::tempdir().unwrap();
        // Opening a directory succeeds, but reading it fails.
        let path = dir.path().join("a.db");
        std::fs::create_dir(&path).unwrap();
        let bytes = path.metadata().unwrap().len();
        let sidecar = json!({"bytes": bytes, "sha256": "00", "sequence": 1});
        std::fs::write(path_of(&path), sidecar.to_string()).unwrap();
        assert_eq!(read_verified(&path, QUIET).unwrap_err().status, Status::LocalFile);
    }

    #[test]
    fn times_are_formatted_in_whole_seconds() {
        let at = Timestamp::from_nanosecond(1_700_000_005_923_456_789).unwrap();
        assert_eq!(format_time(at), "2023-11-14T22:13:25Z");
    }
}
