//! Stores the sidecar of a backup in an extended attribute of the backup itself.
//!
//! A script for `sqlite3` expects `.backup` to leave exactly one file. The next backup still needs
//! the sidecar, to prove that it may overwrite that file. An attribute is invisible, and follows
//! the file through a rename. On a file system without attributes, the client writes a hidden file
//! instead (see `hidden_sidecar`).
//!
//! The value is the backup's modification time in nanoseconds, a space, and the sidecar's JSON.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::os::fs;

const NAME: &str = "user.quorlite.sidecar";

/// Linux allows no larger value.
const VALUE_BYTES_MAX: usize = 64 << 10;

pub(crate) struct SidecarAttribute {
    pub(crate) json: String,
    /// Whether a program has written to the backup since the attribute was set.
    pub(crate) is_outdated: bool,
}

impl SidecarAttribute {
    pub(crate) fn read(backup: &Path) -> Option<Self> {
        let mut value = vec![0; VALUE_BYTES_MAX];
        let length = fs::on_path(backup, || getxattr(backup, NAME, &mut value[..])).ok()?;
        let (time, json) = str::from_utf8(&value[..length]).ok()?.split_once(' ')?;
        let is_outdated = modification_time(backup)? > time.parse().ok()?;
        Some(Self { json: json.to_owned(), is_outdated })
    }

    /// Returns false if the file system cannot store the attribute.
    pub(crate) fn write(backup: &Path, json: &str) -> bool {
        let Some(time) = modification_time(backup) else { return false };
        let value = format!("{time} {json}");
        fs::on_path(backup, || setxattr(backup, NAME, value.as_bytes(), XattrFlags::empty()))
            .is_ok()
    }
}

/// Whether a program has written to a backup since its sidecar file was written. A failing disk
/// changes bytes but not the modification time, so this tells an edit from damage.
pub(crate) fn is_newer_than_sidecar(backup: &Path, sidecar: &Path) -> bool {
    modification_time(backup)
        .zip(modification_time(sidecar))
        .is_some_and(|(own, other)| own > other)
}

fn modification_time(path: &Path) -> Option<i128> {
    let metadata = fs::metadata(path).ok()?;
    Some(i128::from(metadata.mtime()) * 1_000_000_000 + i128::from(metadata.mtime_nsec()))
}
