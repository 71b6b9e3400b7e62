//! Writes copies of a local database next to it, with its owner and its readers. `mirror` and
//! `restore --replace` use this to keep a file that they are about to overwrite.

use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use crate::client::signals::interrupt::TempPath;
use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::engine::files::own_names;
use crate::engine::files::wal::with_suffix;
use crate::replication::storage::copies;

/// Copies a database and its journals without SQLite. The database is copied last, so that the name
/// `to` appears only when the copy is complete. The WAL's copy gets the suffix `wal_ending`.
pub(in crate::client) fn copy_with_journals(
    original: &Path,
    to: &Path,
    wal_ending: &str,
) -> io::Result<()> {
    // SQLite keeps its side files next to the target of a symbolic link.
    let database = fs::canonicalize(original)?;
    let mut copies = Vec::new();
    // Without its rollback journal, the copy would show half of an interrupted transaction.
    let endings = [("-journal", "-journal"), ("-wal", wal_ending), ("", "")];
    let copied = endings.into_iter().try_for_each(|(ending, copy_ending)| {
        let (from, to) = (with_suffix(&database, ending), with_suffix(to, copy_ending));
        let Some(mut part) = durable::optional(&from, File::open(&from))? else { return Ok(()) };
        if ending.is_empty() || part.metadata()?.len() > 0 {
            // A write can fail after its rename, so record the name first.
            copies.push(to.clone());
            write_like(original, &to, |copy| io::copy(&mut part, copy).map(drop))?;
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
pub(in crate::client) fn write_like(
    original: &Path,
    to: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let path = with_suffix(original, own_names::COPYING);
    let (temp_path, mut copy) = create_like(original, &path)?;
    fill(&mut copy)?;
    durable::sync(&copy, &path)?;
    durable::rename(&path, to)?;
    temp_path.forget();
    Ok(())
}

/// Creates a temporary file with the owner and the readers of `original`. If that is missing, the
/// file gets the permissions of a new backup.
pub(in crate::client) fn create_like(original: &Path, path: &Path) -> io::Result<(TempPath, File)> {
    // A file that a crash has left may be readable by others.
    durable::unlink(path)?;
    let create = || File::options().write(true).create_new(true).mode(0o600).open(path);
    let (temp_path, new) = TempPath::create(path, create)?;
    if let Ok(old) = original.metadata() {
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
