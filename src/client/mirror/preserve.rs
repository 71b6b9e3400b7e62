//! Saves the content of a mirror under another name before `quorlite mirror` overwrites it, in case
//! it has writes that the cluster lacks. The name and the warning are those that `backup` uses.
//!
//! The mirror is copied instead of renamed, because readers have it open and part of its content is
//! in its WAL.

use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use crate::client::backup::{PreserveReason, PreservedFile, UNKNOWN_WAL_ENDING};
use crate::client::connection::ConnectionSettings;
use crate::client::signals::interrupt::TempPath;
use crate::client::terminal;
use crate::common::os::fs::{self, File};
use crate::engine::write::mirror::{Mirror, MirrorError, with_suffix};
use crate::replication::storage::{copies, durable};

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
        Err(MirrorError::Unusable) => copy_raw(mirror, &preserved.path, "-wal"),
        Err(error) => Err(io::Error::other(error)),
    };
    copied.map_err(|error| preserved.failure(&error, ADVICE))?;
    terminal::warn(preserved.warning(settings));
    Ok(())
}

/// Copies a file that has replaced or overwritten the mirror, and warns the user. The WAL may
/// belong to either file, so its copy gets a name that SQLite ignores.
pub(super) fn keep_unopened(
    mirror: &Path,
    reason: PreserveReason,
    settings: &ConnectionSettings,
) -> io::Result<()> {
    let Some(metadata) = durable::optional(mirror, mirror.metadata())? else { return Ok(()) };
    let preserved = PreservedFile::plan(mirror, reason, &metadata);
    copy_raw(mirror, &preserved.path, UNKNOWN_WAL_ENDING)
        .map_err(|error| preserved.failure(&error, ADVICE))?;
    terminal::warn(preserved.warning(settings));
    let copy = preserved.path.display();
    if with_suffix(&preserved.path, "-journal").exists() {
        terminal::warn(format_args!(
            "{copy}-journal belongs to that copy. First open the copy with the real sqlite3 and run \
             a query, which rolls back any interrupted transaction"
        ));
    }
    if with_suffix(&preserved.path, UNKNOWN_WAL_ENDING).exists() {
        terminal::warn(format_args!(
            "the WAL is kept as {copy}{UNKNOWN_WAL_ENDING}. If it belongs to that database and not \
             to the former mirror, rename it to {copy}-wal before you open the database"
        ));
    }
    Ok(())
}

/// Copies the files without SQLite. The database is copied last, so that the name `to` appears only
/// when the copy is complete.
fn copy_raw(mirror: &Path, to: &Path, wal_ending: &str) -> io::Result<()> {
    // SQLite keeps its side files next to the target of a symbolic link.
    let database = fs::canonicalize(mirror)?;
    let mut copies = Vec::new();
    // Without its rollback journal, the copy would show half of an interrupted transaction. The
    // journal cannot be the former mirror's, because a mirror always uses a WAL.
    let endings = [("-journal", "-journal"), ("-wal", wal_ending), ("", "")];
    let copied = endings.into_iter().try_for_each(|(ending, copy_ending)| {
        let (from, to) = (with_suffix(&database, ending), with_suffix(to, copy_ending));
        let Some(mut part) = durable::optional(&from, File::open(&from))? else { return Ok(()) };
        if ending.is_empty() || part.metadata()?.len() > 0 {
            // A write can fail after its rename, so record the name first.
            copies.push(to.clone());
            write(mirror, &to, |copy| io::copy(&mut part, copy).map(drop))?;
        }
        Ok(())
    });
    if copied.is_err() {
        // Otherwise each retry on a full disk would leave more files. The originals are intact.
        // Remove the database first, so that it never remains without its journal.
        copies.iter().rev().try_for_each(|copy| durable::unlink(copy).map(drop)).ok();
    }
    copied
}

/// Writes a temporary file with `fill`, syncs it and renames it to `to`.
fn write(
    mirror: &Path,
    to: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let path = with_suffix(mirror, "-mirror-old");
    let (temp_path, mut copy) = create_like(mirror, &path)?;
    fill(&mut copy)?;
    durable::sync(&copy, &path)?;
    durable::rename(&path, to)?;
    temp_path.forget();
    Ok(())
}

/// Creates a temporary file with the owner and the readers of the mirror. Without a mirror, the
/// file gets the permissions of a new backup.
pub(super) fn create_like(mirror: &Path, path: &Path) -> io::Result<(TempPath, File)> {
    // A file that a crash has left may be readable by others.
    durable::unlink(path)?;
    let create = || File::options().write(true).create_new(true).mode(0o600).open(path);
    let (temp_path, new) = TempPath::create(path, create)?;
    if let Ok(old) = mirror.metadata() {
        // Only root can change the owner, and other users may not be in the group.
        fchown(&new, Some(old.uid()), Some(old.gid()))
            .or_else(|_| fchown(&new, None, Some(old.gid())))
            .ok();
        copies::set_mode(&new, old.mode() & 0o444 | 0o200)?;
    } else {
        copies::share(&new, &Path::new(".").join(path).with_file_name(""));
    }
    Ok((temp_path, new))
}
