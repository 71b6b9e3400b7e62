//! Compares a local backup with its companion files before the backup is loaded or queried.
//!
//! The sidecar (the metadata file that the client writes with a backup) and the catalogue (the list
//! of scheduled backups in a directory) hold checksums. A leftover WAL or journal shows that the
//! database file is incomplete. A server never sees these files, so only the client can detect a
//! changed value or a missing transaction.

use std::path::{Path, PathBuf};

use super::CompanionCheck;
use crate::client::failure::{Failure, Status};
use crate::client::inspect;
use crate::client::sidecar::{self, Sidecar, SidecarLocation};
use crate::client::terminal::{Terminal, warn};
use crate::engine::db::inventory;
use crate::recovery::restore::RecordedChecksum;

/// Returns the file that a symbolic link points to, or else `path` as the user wrote it.
fn resolve_link(path: &Path) -> PathBuf {
    let real = if path.is_symlink() { path.canonicalize().ok() } else { None };
    real.unwrap_or_else(|| path.to_owned())
}

/// Returns the path under which to look for the sidecar: `path` if it has one, and otherwise the
/// file that it links to. A link such as `latest.db` seldom has its own sidecar.
pub(in crate::client) fn described_path(path: &Path) -> PathBuf {
    if Sidecar::read(path).is_some() { path.to_owned() } else { resolve_link(path) }
}

/// Returns the sidecar if the backup matches it. `rule` decides whether a difference is a failure.
pub(super) fn check_sidecar(
    path: &Path,
    rule: CompanionCheck,
    terminal: Terminal,
) -> Result<Option<Sidecar>, Failure> {
    let backup = described_path(path);
    let matching = match Sidecar::read_verified(&backup, terminal) {
        Err(failure) if failure.status == Status::BadFile => {
            return accept_change(&backup, rule, failure).map(|()| None);
        }
        result => result?,
    };
    let sidecar_path = sidecar::path_of(&backup);
    let hidden = SidecarLocation::Hidden.path_for(&backup);
    if matching.is_none() && sidecar_path.exists() && sidecar::is_replaceable(&sidecar_path) {
        let (sidecar_path, backup) = (sidecar_path.display(), backup.display());
        warn(format_args!(
            "{sidecar_path} is damaged, so a changed value in {backup} would not be noticed"
        ));
    } else if matching.is_none() && Sidecar::read_at(&hidden).is_some() {
        let (hidden, backup) = (hidden.display(), backup.display());
        warn(format_args!(
            "{backup} has replaced the file that {hidden} describes, so a changed value would not \
             be noticed"
        ));
    }
    Ok(matching)
}

/// Warns of a backup that differs from its sidecar if `rule` allows that, and fails otherwise.
fn accept_change(backup: &Path, rule: CompanionCheck, failure: Failure) -> Result<(), Failure> {
    // Always allow edits if the sidecar is hidden, because the user cannot be expected to remove
    // it.
    let allows_edits = rule != CompanionCheck::Compare || !sidecar::is_visible(backup);
    if allows_edits && sidecar::was_edited(backup) {
        let (name, sidecar_name) = (backup.display(), sidecar::name_in_messages(backup));
        warn(format_args!(
            "{name} was edited after it was taken, so it differs from {sidecar_name}. It is used as it is \
             now"
        ));
        return Ok(());
    }
    warn_or_fail(rule, failure)
}

fn warn_or_fail(rule: CompanionCheck, failure: Failure) -> Result<(), Failure> {
    if rule != CompanionCheck::Warn {
        return Err(failure);
    }
    warn(format_args!("{failure}. It is used as it is now"));
    Ok(())
}

/// Warns if a dump that runs as a script differs from its sidecar. Users often edit dumps for that
/// purpose, so a change is not a failure.
pub(in crate::client) fn warn_of_changed_dump(path: &Path, terminal: Terminal) {
    if path != Path::new("-") && path.is_file() {
        // The script itself reports a file that cannot be read.
        check_sidecar(path, CompanionCheck::Warn, terminal).ok();
    }
}

/// Fails if a scheduled backup does not match the catalogue in its directory.
pub(super) fn check_catalogue(
    path: &Path,
    rule: CompanionCheck,
    terminal: Terminal,
) -> Result<(), Failure> {
    let Some(recorded) = RecordedChecksum::in_sibling_catalogue(&resolve_link(path)) else {
        return Ok(());
    };
    let (name, _waiting) = (path.display(), terminal.spinner("reading"));
    if recorded.matches(path).map_err(|error| Failure::unreadable(&name, &error))? {
        return Ok(());
    }
    let text = format!(
        "{name} is not the file that {} describes: it has changed since it was taken (use a copy \
         of it in another directory if that was on purpose)",
        recorded.origin
    );
    warn_or_fail(rule, Failure::bad_file(text))
}

/// Fails if the WAL or the journal of a database still holds pages.
pub(super) fn check_closed(path: &Path) -> Result<(), Failure> {
    let name = path.display().to_string();
    let form = || inventory::form(path).map_err(|error| inspect::load_failure(&name, error));
    let other = match inspect::unmerged_journals(&resolve_link(path)) {
        [Some(wal), _] if form()?.is_wal => wal,
        [_, Some(journal)] => journal,
        [_, None] => return Ok(()),
    };
    Err(Failure::bad_file(format!(
        "{name}: the database was not closed, a part of it is in {}: make a copy that is whole \
         with the real sqlite3 FILE \"VACUUM INTO 'COPY'\"",
        other.display()
    )))
}
