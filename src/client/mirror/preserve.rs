//! Saves the content of a mirror under another name before `quorlite mirror` overwrites it, in case
//! it has writes that the cluster lacks. The name and the warning are those that `backup` uses.
//!
//! The mirror is copied instead of renamed, because readers have it open and part of its content is
//! in its WAL.

use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use crate::client::backup::{PreserveReason, PreservedFile};
use crate::client::connection::ConnectionSettings;
use crate::client::interrupt::TempPath;
use crate::client::terminal;
use crate::common::os::fs::File;
use crate::engine::db::mirror::{Mirror, MirrorError, with_suffix};
use crate::replication::storage::durable;

const ADVICE: &str = "it stays as it is until that works; or give mirror another file";

/// Copies the mirror, unless it is missing or empty, and warns the user. This process must not have
/// the mirror open, because closing a file drops SQLite's locks on it.
pub(super) fn keep(
    mirror: &Path,
    reason: PreserveReason,
    settings: &ConnectionSettings,
) -> io::Result<()> {
    let Some(metadata) = durable::optional(mirror, mirror.metadata())? else { return Ok(()) };
    let preserved = PreservedFile::plan(mirror, reason, &metadata);
    // Computing the checksums shows whether SQLite can read all pages.
    let copied = match Mirror::open(mirror).and_then(|file| file.checksums().map(|_| file)) {
        Ok(file) if file.is_empty() => return Ok(()),
        Ok(file) => write(mirror, &preserved.path, |copy| file.copy_to(copy)),
        Err(MirrorError::Unusable) => copy_damaged(mirror, &preserved.path),
        Err(error) => Err(io::Error::other(error)),
    };
    copied.map_err(|error| preserved.failure(&error, ADVICE))?;
    terminal::warn(preserved.warning(settings));
    Ok(())
}

/// Copies the raw files of a mirror that SQLite cannot read. The WAL is copied first, so that the
/// name `to` appears only when the copy is complete.
fn copy_damaged(mirror: &Path, to: &Path) -> io::Result<()> {
    for ending in ["-wal", ""] {
        let path = with_suffix(mirror, ending);
        if let Some(mut part) = durable::optional(&path, File::open(&path))? {
            write(mirror, &with_suffix(to, ending), |copy| io::copy(&mut part, copy).map(drop))?;
        }
    }
    Ok(())
}

/// Writes a temporary file with `fill`, syncs it and renames it to `to`.
fn write(
    mirror: &Path,
    to: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let path = with_suffix(mirror, "-mirror-old");
    let (temp_path, mut copy) = TempPath::create(&path, || File::create(&path))?;
    copy_access(mirror, &copy)?;
    fill(&mut copy)?;
    durable::sync(&copy, &path)?;
    durable::rename(&path, to)?;
    temp_path.forget();
    Ok(())
}

/// Gives `new` the owner and the permissions of the mirror, if that exists.
pub(super) fn copy_access(mirror: &Path, new: &File) -> io::Result<()> {
    if let Ok(old) = mirror.metadata() {
        // Only root can change the owner, and other users may not be in the group.
        fchown(new, Some(old.uid()), Some(old.gid()))
            .or_else(|_| fchown(new, None, Some(old.gid())))
            .ok();
        new.set_permissions(old.permissions())?;
    }
    Ok(())
}
