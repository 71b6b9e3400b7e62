//! A conditional rename for the directory backend. It keeps clusters that share a backup directory
//! from overwriting each other's files.
//!
//! The rename happens only if the destination is still as the caller last saw it: absent, or with
//! the same modification time. A lock on the directory makes the comparison and the rename atomic.
//! On a network disk, the lock may affect only this host, so a destination that should be absent is
//! also protected by a rename that refuses to replace a file.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::recovery::backends::{BackendError, FileVersion};
use crate::replication::storage::copies;

/// Bounds the wait for the lock. Otherwise anyone who may read the directory could stop all
/// backups.
const LOCK_ATTEMPTS: u32 = 500;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The file's modification time; `None` if it does not exist.
pub(super) fn version(path: &Path) -> io::Result<Option<String>> {
    Ok(durable::optional(path, fs::symlink_metadata(path))?.as_ref().map(version_of))
}

pub(super) fn version_of(file: &fs::Metadata) -> String {
    format!("{}.{:09}", file.mtime(), file.mtime_nsec())
}

/// Renames `from` to `to`. Fails with `BackendError::Changed` if `to` is no longer in the state
/// `seen`.
pub(super) fn rename_over(seen: &FileVersion, from: &Path, to: &Path) -> Result<(), BackendError> {
    if *seen == FileVersion::Unknown {
        return Ok(copies::rename(from, to)?);
    }
    let _lock = to.parent().and_then(lock);
    let taken = || {
        let name = to.file_name().unwrap_or_default().to_string_lossy();
        BackendError::Changed(format!("another backup has taken the name {name} meanwhile"))
    };
    if version(to)?.map_or(FileVersion::Absent, FileVersion::Marked) != *seen {
        return Err(taken());
    }
    let rename = if *seen == FileVersion::Absent { copies::rename_new } else { copies::rename };
    match rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(taken()),
        renamed => Ok(renamed?),
    }
}

/// Locks a directory until the result is dropped; `None` if that is not possible.
fn lock(dir: &Path) -> Option<File> {
    let file = File::open(dir).ok()?;
    for _ in 0..LOCK_ATTEMPTS {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => std::thread::sleep(LOCK_PAUSE),
            locked => return locked.ok().map(|()| file),
        }
    }
    log::warn!("another program keeps {} locked: going on without the lock", dir.display());
    None
}
