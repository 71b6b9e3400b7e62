//! Renames a file in a shared folder, unless another cluster has taken the name meanwhile.
//!
//! A lock on the folder makes the comparison and the rename one step. On a network disk that lock
//! may bind only this machine, so a free name is also taken by a rename that cannot replace.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::backends::{BackendError, Seen};
use crate::os::fs::{self, File};
use crate::storage::{copies, durable};

/// The wait for the lock is bounded, or anyone who may read the folder could stop all backups.
const LOCK_ATTEMPTS: u32 = 500;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The file's modification time; `None` if it does not exist.
pub(super) fn version(path: &Path) -> io::Result<Option<String>> {
    Ok(durable::optional(path, fs::symlink_metadata(path))?.as_ref().map(version_of))
}

pub(super) fn version_of(file: &fs::Metadata) -> String {
    format!("{}.{:09}", file.mtime(), file.mtime_nsec())
}

/// Renames `from` to `to` if that still holds what was `seen`.
pub(super) fn rename_over(seen: &Seen, from: &Path, to: &Path) -> Result<(), BackendError> {
    if *seen == Seen::Unknown {
        return Ok(copies::rename(from, to)?);
    }
    let _lock = to.parent().and_then(lock);
    let taken = || {
        let name = to.file_name().unwrap_or_default().to_string_lossy();
        BackendError::Changed(format!("another backup has taken the name {name} meanwhile"))
    };
    if version(to)?.map_or(Seen::Absent, Seen::Marked) != *seen {
        return Err(taken());
    }
    let rename = if *seen == Seen::Absent { copies::rename_new } else { copies::rename };
    match rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(taken()),
        renamed => Ok(renamed?),
    }
}

/// Locks a folder; `None` if that is not possible.
fn lock(folder: &Path) -> Option<File> {
    let file = File::open(folder).ok()?;
    for _ in 0..LOCK_ATTEMPTS {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => std::thread::sleep(LOCK_PAUSE),
            locked => return locked.ok().map(|()| file),
        }
    }
    log::warn!("another program keeps {} locked: going on without the lock", folder.display());
    None
}
