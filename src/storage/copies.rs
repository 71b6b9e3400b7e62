//! Renames, removes and shares backup files on any file system.
//!
//! VirtualBox shared folders and some network file systems fail a directory sync with `EINVAL`. A
//! backup there is better than none, so this module ignores that error, unlike [`super::durable`].
//! The caller warns the user.

use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::durable::{self, at};
use crate::os::fs::{self, File};

/// The warning for a backup directory that cannot be synced.
pub const NOT_SYNCED: &str = "its file system cannot sync folders: after a power cut the newest \
     copy may be missing there, and a deleted one may reappear";

/// Follows the name of a directory for which [`is_in_memory`] holds.
pub(crate) const IN_MEMORY: &str = "in memory (tmpfs), so a reboot destroys the backups";

/// The types that `statfs` gives for tmpfs and ramfs. Its field is signed on some platforms.
const MEMORY_TYPES: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// The type that `statfs` gives for a file system in user space.
const FUSE: rustix::fs::FsWord = 0x6573_5546;

/// Lets the group read a new, private file or folder, if `folder` is set up for that.
///
/// Such a folder has the set-group-ID bit and is open to its group only, as with mode 2750. It
/// belongs to us or to root, so that no other user chooses who reads a backup. The umask has no
/// say, because the server always runs with 077. If anything fails, `made` stays private.
pub(crate) fn share(made: &File, folder: &Path) {
    let (Ok(own), Ok(folder)) = (made.metadata(), fs::metadata(folder)) else { return };
    let for_group = Mode::SGID | Mode::RGRP | Mode::XGRP;
    let is_shared = Mode::from_raw_mode(folder.mode()) & (for_group | Mode::RWXO) == for_group
        && [0, own.uid()].contains(&folder.uid())
        && folder.gid() == own.gid();
    if is_shared {
        let more = if own.is_dir() { Mode::RGRP | Mode::XGRP } else { Mode::RGRP };
        set_mode(made, own.mode() | more.bits()).ok();
    }
}

/// Like [`share`], for a new folder. It follows no link that has taken the folder's place.
pub(crate) fn share_folder(made: &Path, folder: &Path) {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    if let Ok(made) = rustix::fs::open(made, flags, Mode::empty()) {
        share(&made.into(), folder);
    }
}

/// Sets the mode of our own file. A file system with fixed modes may refuse, which is no error.
pub(crate) fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    match rustix::fs::fchmod(file, Mode::from_raw_mode(mode)) {
        Ok(()) | Err(Errno::PERM | Errno::ACCESS | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Lets only its owner read a file, as far as the file system has modes.
pub(crate) fn make_private(path: &Path) -> io::Result<()> {
    File::open(path).and_then(|file| set_mode(&file, 0o600)).map_err(|error| at(path, &error))
}

/// Like [`durable::rename`], but tolerates a directory that cannot be synced.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).map_err(|error| at(to, &error))?;
    sync_folder_of(to)
}

/// Like [`rename`], but fails with `AlreadyExists` if `to` exists.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    let renamed = renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE);
    let renamed = match renamed {
        // The file system lacks `RENAME_NOREPLACE`.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => match fs::hard_link(from, to) {
            Ok(()) => fs::remove_file(from),
            Err(_) if fs::symlink_metadata(to).is_ok() => Err(Errno::EXIST.into()),
            // It has no hard links either, as exFAT through FUSE.
            Err(_) => fs::rename(from, to),
        },
        renamed => renamed.map_err(io::Error::from),
    };
    renamed.map_err(|error| at(to, &error))?;
    sync_folder_of(to)
}

/// Whether files in the folder can be written only from start to end, and read only afterwards. A
/// mounted bucket without a cache is like that. A database must be built elsewhere then.
pub(crate) fn only_streams(folder: &Path) -> bool {
    if !rustix::fs::statfs(folder).is_ok_and(|found| found.f_type == FUSE) {
        return false;
    }
    let path = folder.join(format!(".quorlite-{}", crate::os::random_name()));
    let Ok(file) = File::create_new(&path) else { return false };
    let written = file.write_all_at(b" ", 0).and_then(|()| file.write_all_at(b" ", 0));
    drop(file);
    fs::remove_file(path).ok();
    written.is_err_and(|error| error.kind() != io::ErrorKind::StorageFull)
}

/// Whether the directory is on a file system that has no disk.
pub(crate) fn is_in_memory(folder: &Path) -> bool {
    rustix::fs::statfs(folder).is_ok_and(|found| {
        let kind = i128::from(found.f_type) & i128::from(u32::MAX);
        MEMORY_TYPES.map(i128::from).contains(&kind)
    })
}

/// Like [`durable::remove`], but tolerates a directory that cannot be synced.
pub fn remove(path: &Path) -> io::Result<()> {
    if durable::unlink(path)? { sync_folder_of(path) } else { Ok(()) }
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
