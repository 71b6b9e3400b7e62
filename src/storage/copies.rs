//! Renames and removes backup files on any file system.
//!
//! VirtualBox shared folders and some network file systems fail a directory sync with `EINVAL`. A
//! backup there is better than none, so this module ignores that error, unlike [`super::durable`].
//! The caller warns the user.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::durable::{self, at};

/// The warning for a backup directory that cannot be synced.
pub const NOT_SYNCED: &str = "its file system cannot sync folders: after a power cut the newest \
     copy may be missing there, and a deleted one may reappear";

/// Like [`durable::rename`], but tolerates a directory that cannot be synced.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).map_err(|error| at(to, &error))?;
    sync_folder_of(to)
}

/// Like [`rename`], but fails with `AlreadyExists` if `to` exists.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    let renamed = renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE);
    let renamed = match renamed {
        // Fall back to a hard link on file systems without `RENAME_NOREPLACE`.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
            fs::hard_link(from, to).and_then(|()| fs::remove_file(from))
        }
        renamed => renamed.map_err(io::Error::from),
    };
    renamed.map_err(|error| at(to, &error))?;
    sync_folder_of(to)
}

/// Like [`durable::remove`], but tolerates a directory that cannot be synced.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => sync_folder_of(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(at(path, &error)),
    }
}

/// Like [`durable::sync_folder_of`], but tolerates a directory that cannot be synced.
pub fn sync_folder_of(path: &Path) -> io::Result<()> {
    match durable::sync_folder_of(path) {
        Err(error) if is_unable(&error) => Ok(()),
        synced => synced,
    }
}

/// Whether the file system supports syncing this directory. True if that is unknown.
pub fn can_sync(folder: &Path) -> bool {
    let synced = File::open(folder).and_then(|file| file.sync_all());
    !synced.is_err_and(|error| is_unable(&error))
}

fn is_unable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported)
}
