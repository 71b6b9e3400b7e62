//! Saves the content of a mirror under another name before `quorlite mirror` overwrites it, in case
//! it has writes that the cluster lacks. The name and the warning are those that `backup` uses.
//!
//! The mirror is copied instead of renamed, because readers have it open and part of its content is
//! in its WAL.

use std::io;
use std::path::Path;

use crate::client::backup::aside::{copy_with_journals, write_like};
use crate::client::backup::{PreserveReason, PreservedFile, UNKNOWN_WAL_ENDING};
use crate::client::connection::ConnectionSettings;
use crate::client::terminal;
use crate::common::disk::durable;
use crate::common::util::advice::{absolute, advice};
use crate::engine::write::mirror::{Mirror, MirrorError, with_suffix};

const ADVICE: &str = "it stays as it is until that works; or give mirror another file";

/// Copies the mirror, unless it is missing or empty, and warns the user. This process must not have
/// the mirror open, because closing a file drops SQLite's locks on it.
pub(super) fn keep(
    mirror: &Path,
    reason: PreserveReason,
    cluster: Option<&ConnectionSettings>,
) -> io::Result<()> {
    let Some(metadata) = durable::optional(mirror, mirror.metadata())? else { return Ok(()) };
    let preserved = PreservedFile::plan(mirror, reason, &metadata);
    // Computing the checksums shows whether SQLite can read all pages.
    let copied = match Mirror::open(mirror).and_then(|file| file.checksums().map(|_| file)) {
        Ok(file) if file.is_empty() => return Ok(()),
        Ok(file) => write_like(mirror, &preserved.path, |copy| file.copy_to(copy)),
        Err(MirrorError::Unusable) => copy_with_journals(mirror, &preserved.path, "-wal"),
        Err(error) => Err(io::Error::other(error)),
    };
    copied.map_err(|error| preserved.failure(&error, ADVICE))?;
    warn_of(&preserved, mirror, cluster);
    Ok(())
}

/// Copies a file that has replaced or overwritten the mirror, and warns the user. The WAL may
/// belong to either file, so its copy gets a name that SQLite ignores.
pub(super) fn keep_unopened(
    mirror: &Path,
    reason: PreserveReason,
    cluster: Option<&ConnectionSettings>,
) -> io::Result<()> {
    let Some(metadata) = durable::optional(mirror, mirror.metadata())? else { return Ok(()) };
    let preserved = PreservedFile::plan(mirror, reason, &metadata);
    // A rollback journal cannot be the former mirror's, because a mirror always uses a WAL.
    copy_with_journals(mirror, &preserved.path, UNKNOWN_WAL_ENDING)
        .map_err(|error| preserved.failure(&error, ADVICE))?;
    warn_of(&preserved, mirror, cluster);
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

/// Without a `cluster`, the copy can be compared only with the mirror, once that is up to date.
fn warn_of(copy: &PreservedFile, mirror: &Path, cluster: Option<&ConnectionSettings>) {
    terminal::warn(cluster.map_or_else(
        || {
            let diff = advice!("quorlite diff {} {}", absolute(mirror), absolute(&copy.path));
            copy.warning_with(&format!("`{diff}` shows how it differs from the new mirror"))
        },
        |settings| copy.warning(settings),
    ));
}
