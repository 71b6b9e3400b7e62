//! Compares a local backup with its companion files before the backup is loaded or queried.
//!
//! The sidecar (the metadata file that the client writes with a backup) and the catalogue (the list
//! of scheduled backups in a directory) hold checksums. A leftover WAL or journal shows that the
//! database file is incomplete. A server never sees these files, so only the client can detect a
//! changed value or a missing transaction.

use std::path::{Path, PathBuf};

use crate::client::failure::Failure;
use crate::client::input::inspect;
use crate::client::input::sidecar::{self, Sidecar};
use crate::client::terminal::{Terminal, warn};
use crate::common::os::fs::File;
use crate::engine::check::inventory;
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

/// Returns the backup's sidecar, if it has one. Fails if the backup does not match it.
pub(super) fn check_sidecar(path: &Path, terminal: Terminal) -> Result<Option<Sidecar>, Failure> {
    let backup = described_path(path);
    let matching = sidecar::read_verified(&backup, terminal)?;
    let sidecar_path = sidecar::path_for(&backup);
    if matching.is_none() && sidecar_path.exists() && sidecar::is_replaceable(&sidecar_path) {
        let (sidecar_path, backup) = (sidecar_path.display(), backup.display());
        warn(format_args!(
            "{sidecar_path} is damaged, so a changed value in {backup} would not be noticed"
        ));
    }
    Ok(matching)
}

/// Opens a file whose text is run or imported. It may be a dump, so it must match its sidecar.
pub(in crate::client) fn open_text(path: &Path, terminal: Terminal) -> Result<File, Failure> {
    let file = File::open(path)
        .map_err(|error| Failure::local(format!("cannot open {}", path.display()), &error))?;
    if path.is_file() {
        check_sidecar(path, terminal)?;
    }
    Ok(file)
}

/// Fails if standard input is redirected from a backup that does not match its sidecar, as in
/// `quorlite sqlite3 app.db < dump.sql`.
pub(in crate::client) fn check_stdin(terminal: Terminal) -> Result<(), Failure> {
    let file = Path::new("/dev/stdin").canonicalize().ok().filter(|path| path.is_file());
    file.map_or(Ok(()), |path| check_sidecar(&path, terminal).map(drop))
}

/// Fails if a scheduled backup does not match the catalogue in its directory.
pub(super) fn check_catalogue(path: &Path, terminal: Terminal) -> Result<(), Failure> {
    let Some(recorded) = RecordedChecksum::in_sibling_catalogue(&resolve_link(path)) else {
        return Ok(());
    };
    let (name, _waiting) = (path.display(), terminal.spinner("reading"));
    if recorded.matches(path).map_err(|error| Failure::unreadable(&name, &error))? {
        return Ok(());
    }
    let text = format!(
        "{name} is not the file that {} describes: it has changed since it was taken (use a copy \
         of it in another directory if it was edited on purpose)",
        recorded.origin
    );
    Err(Failure::bad_file(text))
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
