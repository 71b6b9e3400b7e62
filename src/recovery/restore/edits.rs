//! Distinguishes a backup that was edited on purpose from one that a disk has damaged.
//!
//! Both differ from the checksum in their sidecar (the metadata that the client stores with a
//! backup), but only an edit changes the file's modification time. The sidecar therefore records
//! that time.
//!
//! A plain `cp` changes the time too. To detect that, a sidecar file is given the same modification
//! time as its backup. If the sidecar no longer has that time, the times are meaningless, and a
//! checksum mismatch counts as damage.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::common::os::fs;

/// A modification time in seconds and nanoseconds. A sidecar stores it under the key `modified`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ModificationTime(i64, i64);

impl ModificationTime {
    /// Moves the time of a new backup back by the smallest step, and returns it. File times advance
    /// in ticks of up to two seconds, so an immediate edit could otherwise leave it unchanged.
    pub(crate) fn record(backup: &Path) -> Option<Self> {
        set_time(backup, fs::metadata(backup).ok()?.modified().ok()? - Duration::from_nanos(1));
        Self::read(backup)
    }

    /// Gives the sidecar file the modification time of its backup.
    pub(crate) fn copy_to_sidecar(backup: &Path, sidecar: &Path) {
        if let Ok(time) = fs::metadata(backup).and_then(|metadata| metadata.modified()) {
            set_time(sidecar, time);
        }
    }

    /// Whether a program has written to the backup since this time was recorded. `sidecar` is
    /// `None` for a sidecar in an attribute, which a plain `cp` does not copy.
    pub(crate) fn shows_edit(self, backup: &Path, sidecar: Option<&Path>) -> bool {
        sidecar.is_none_or(|sidecar| Self::read(sidecar) == Some(self))
            && Self::read(backup).is_some_and(|time| time != self)
    }

    fn read(path: &Path) -> Option<Self> {
        fs::metadata(path).ok().map(|metadata| Self(metadata.mtime(), metadata.mtime_nsec()))
    }
}

/// Sets the modification time. A failure is ignored, because its only effect is that an edit counts
/// as damage.
fn set_time(path: &Path, time: SystemTime) {
    fs::on_path(path, || fs::UnwatchedFile::open(path)?.set_modified(time)).ok();
}
