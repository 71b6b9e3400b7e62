//! File operations for backup ("copy") directories, which may be on any kind of file system.
//!
//! VirtualBox shared folders and some network file systems fail a directory sync with `EINVAL`. A
//! backup there is better than none, so the renames and removals in this module ignore that error,
//! unlike those in [`crate::common::disk::durable`]. The caller warns the user.
//!
//! The module also sets the permissions of backup files, and detects directories that are in memory
//! or that support only sequential writes.

use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::common::disk::durable::{self, at};
use crate::common::os::fs::{self, File};

/// The warning for a backup directory that cannot be synced.
pub const NOT_SYNCED: &str = "its file system cannot sync directories: after a power failure the \
     newest backup may be missing, and a deleted one may reappear";

/// The warning for a directory for which [`is_in_memory`] is true. It follows the directory's name.
pub(crate) const IN_MEMORY: &str = "in memory (tmpfs), so a reboot destroys the backups";

/// The file system types that `statfs` reports for tmpfs and ramfs. The field is signed on some
/// platforms.
const MEMORY_TYPES: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// The file system type that `statfs` reports for FUSE.
const FUSE: rustix::fs::FsWord = 0x6573_5546;

/// Lets the group read a newly created, private file or directory, if the enclosing directory `dir`
/// is set up for sharing.
///
/// Such a directory has the set-group-ID bit and is open to its group but not to others, as with
/// mode 2750. It must belong to this user or to root, so that no other user can choose who reads a
/// backup. The umask cannot express this choice, because the server always runs with 077. If
/// anything fails, `created` stays private.
pub(crate) fn share(created: &File, dir: &Path) {
    let (Ok(meta), Ok(parent)) = (created.metadata(), fs::metadata(dir)) else { return };
    let for_group = Mode::SGID | Mode::RGRP | Mode::XGRP;
    let is_shared = Mode::from_raw_mode(parent.mode()) & (for_group | Mode::RWXO) == for_group
        && [0, meta.uid()].contains(&parent.uid())
        && parent.gid() == meta.gid();
    if is_shared {
        let more = if meta.is_dir() { Mode::RGRP | Mode::XGRP } else { Mode::RGRP };
        set_mode(created, meta.mode() | more.bits()).ok();
    }
}

/// Like [`share`], for a new directory. A symbolic link that has replaced the directory is not
/// followed.
pub(crate) fn share_dir(created: &Path, dir: &Path) {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    if let Ok(created) = rustix::fs::open(created, flags, Mode::empty()) {
        share(&created.into(), dir);
    }
}

/// Sets the mode of a file that this user owns. A file system with fixed modes may refuse, which is
/// not treated as an error.
pub(crate) fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    match rustix::fs::fchmod(file, Mode::from_raw_mode(mode)) {
        Ok(()) | Err(Errno::PERM | Errno::ACCESS | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Makes a file accessible only to its owner, if the file system supports modes.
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
        // The file system does not support `RENAME_NOREPLACE`.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => match fs::hard_link(from, to) {
            Ok(()) => fs::remove_file(from),
            Err(_) if fs::symlink_metadata(to).is_ok() => Err(Errno::EXIST.into()),
            // Hard links are not supported either, as on exFAT through FUSE.
            Err(_) => fs::rename(from, to),
        },
        renamed => renamed.map_err(io::Error::from),
    };
    renamed.map_err(|error| at(to, &error))?;
    sync_folder_of(to)
}

/// Whether files in the directory can only be written sequentially, and read only afterwards. This
/// is the case for a bucket that is mounted without a cache. A database must then be built
/// elsewhere.
pub(crate) fn only_streams(dir: &Path) -> bool {
    if !rustix::fs::statfs(dir).is_ok_and(|stat| stat.f_type == FUSE) {
        return false;
    }
    let path = dir.join(format!(".quorlite-{}", crate::common::os::random_name()));
    let Ok(file) = File::create_new(&path) else { return false };
    // The second write goes back to offset 0, and so is not sequential.
    let written = file.write_all_at(b" ", 0).and_then(|()| file.write_all_at(b" ", 0));
    drop(file);
    fs::remove_file(path).ok();
    written.is_err_and(|error| error.kind() != io::ErrorKind::StorageFull)
}

/// Whether the directory is on tmpfs or ramfs.
pub(crate) fn is_in_memory(dir: &Path) -> bool {
    rustix::fs::statfs(dir).is_ok_and(|stat| {
        let kind = i128::from(stat.f_type) & i128::from(u32::MAX);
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
        Err(error) if is_unsupported(&error) => Ok(()),
        synced => synced,
    }
}

/// Whether the file system supports syncing this directory. True if that is unknown.
pub fn can_sync(dir: &Path) -> bool {
    let synced = File::open(dir).and_then(|file| file.sync_all());
    !synced.is_err_and(|error| is_unsupported(&error))
}

fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported)
}
