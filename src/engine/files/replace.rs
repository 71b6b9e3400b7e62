//! Atomically replaces the database with another file, for example for a load or a snapshot from
//! the leader.
//!
//! The new file gets a new name, and becomes the database when the checkpoint record (`Mark`) that
//! names it is written. After a crash before that point, recovery removes the new file. The old
//! file is kept as the single undo point, unless the load merely repeats the last one. Files in use
//! must not be modified, because running reads finish on the old database.

use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::checkpoint::{Checkpoint, Marked};
use super::mark::{AppliedState, Mark, Stamp, State};
use super::{recovery, wal, wal_index};
use crate::common::disk::durable;
use crate::common::os::fs::{self, File, OpenOptions};
use crate::common::stats::{self, Stat};
use crate::engine::check::load::{self, LoadError};
use crate::engine::run::fault::{Fault, FaultKind};

pub use super::header::{JOURNAL_BYTES_AT, ROLLBACK_BYTES, WAL_BYTES};

/// Why a database was not replaced.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    /// The new file cannot be linked, copied or synced on this node, for example because the disk
    /// is full. The old database is still in use. Retry later.
    #[error("cannot install the new database: {0}")]
    Files(io::Error),
    /// SQLite cannot open the new file, on any node. The old database is still in use.
    #[error("cannot use the new database: {0}")]
    Unusable(LoadError),
    /// The checkpoint record could not be written, so the next start decides which of the two files
    /// is the database. The process must exit.
    #[error("cannot write the new mark file: {0}")]
    Mark(io::Error),
}

/// Makes `file` the database, with the applied state `applied_state`. Returns the new path, on
/// which the caller must reopen the writer and readers.
///
/// `old` is a fresh checkpoint of the old database, which becomes the undo point. Without it, the
/// old database is deleted. `file` must be closed and on the same file system. It stays intact
/// until the checkpoint record is written, so that the entry can be replayed. The caller then
/// removes it.
///
/// # Errors
/// Every variant except `Mark` leaves the old database in use.
pub fn replace(
    marked: &mut Marked,
    old: Option<&Checkpoint>,
    file: &Path,
    applied_state: AppliedState,
) -> Result<PathBuf, ReplaceError> {
    let before = marked.mark().clone();
    let has_data = before.applied_state.changed.index > 0;
    let checkpoint = match old {
        Some(checkpoint) if has_data => checkpoint,
        _ => return switch(marked, file, applied_state, None),
    };
    // A user who has lost the response loads the file again. That changes nothing, and must not
    // cost them the state before the first load.
    if before.applied_state.is_freshly_loaded() && marked.has_same_pages_as(file) {
        return rewrite(marked, file, applied_state);
    }
    let previous = marked.duplicate();
    let path = switch(marked, file, applied_state, Some(before.database.clone()))?;
    if let Err(error) = previous.save_undo_checksum() {
        log::warn!("an undo cannot check the previous database: {error}");
    }
    if checkpoint.complete {
        discard(&wal::path_of(&before.path(marked.folder())));
    }
    Ok(path)
}

/// Like [`replace`], for a file with the same data. The undo point stays as it is.
pub(in crate::engine) fn rewrite(
    marked: &mut Marked,
    file: &Path,
    applied_state: AppliedState,
) -> Result<PathBuf, ReplaceError> {
    switch(marked, file, applied_state, marked.mark().undo.clone())
}

/// Makes `file` the database, and removes the databases that the new checkpoint record does not
/// name.
fn switch(
    marked: &mut Marked,
    file: &Path,
    applied_state: AppliedState,
    undo: Option<String>,
) -> Result<PathBuf, ReplaceError> {
    let before = marked.mark().clone();
    let database = recovery::next_name(&before.database);
    let path = marked.folder().join(&database);
    link_or_copy(file, &path).map_err(ReplaceError::Files)?;
    load::check_opens(&path).map_err(|error| match error {
        LoadError::Read(error) => ReplaceError::Files(error),
        error => ReplaceError::Unusable(error),
    })?;
    // Once the record names the new file, a full disk must not keep it from being opened.
    wal_index::create(&path).map_err(ReplaceError::Files)?;
    let state = State::Whole(Stamp::of(&path).map_err(ReplaceError::Files)?);
    marked.replace(Mark { database, undo, applied_state, state }).map_err(ReplaceError::Mark)?;
    let names = before.undo.into_iter().chain([before.database]);
    for name in names.filter(|name| marked.mark().undo.as_ref() != Some(name)) {
        discard_database(marked.folder().join(name));
    }
    Ok(path)
}

/// Deletes the new file of a replacement that has failed, so that the old database can be changed
/// again. Returns false if the stored checkpoint record may already name the new file.
pub(in crate::engine) fn abandon(marked: &Marked) -> bool {
    let current = &marked.mark().database;
    let is_unchanged = Mark::read(marked.folder()).is_ok_and(|stored| stored.database == *current);
    if is_unchanged {
        discard_database(marked.folder().join(recovery::next_name(current)));
    }
    is_unchanged
}

fn discard_database(path: PathBuf) {
    for leftover in [wal::path_of(&path), wal::shared_memory_of(&path), path] {
        discard(&leftover);
    }
}

fn discard(leftover: &Path) {
    if let Err(error) = durable::remove(leftover) {
        log::warn!("a replaced file stays until the next start: {error}");
    }
}

/// Hard-links or copies `file` to `path`, and puts the result in WAL mode.
fn link_or_copy(file: &Path, path: &Path) -> io::Result<()> {
    durable::remove(path)?;
    let is_wal = journal_bytes(file)? == WAL_BYTES;
    // Changing the header needs a copy, because writing through a link would modify `file`.
    if !is_wal || fs::hard_link(file, path).is_err() {
        // `fs::copy` would write through a link that is already there.
        let copy = || {
            let from = File::open(file)?;
            let mode = from.metadata()?.mode();
            let to = File::options().write(true).create_new(true).mode(mode).open(path)?;
            from.copy_to(&to)
        };
        let copied = copy().map_err(|error| durable::at(path, &error))?;
        stats::add(Stat::WrittenBodies, copied);
    }
    if !is_wal {
        write_journal_bytes(path, WAL_BYTES)?;
    }
    durable::sync_file(path)?;
    durable::sync_folder_of(path)
}

/// Switches a closed database that has no WAL file to rollback-journal mode.
pub fn end_wal_mode(path: &Path) -> io::Result<()> {
    write_journal_bytes(path, ROLLBACK_BYTES)
}

pub(crate) fn write_journal_bytes(path: &Path, bytes: [u8; 2]) -> io::Result<()> {
    OpenOptions::new()
        .write(true)
        .open(path)
        .and_then(|file| file.write_all_at(&bytes, JOURNAL_BYTES_AT as u64))
        .map_err(|error| durable::at(path, &error))
}

fn journal_bytes(path: &Path) -> io::Result<[u8; 2]> {
    let mut bytes = [0; 2];
    File::open(path)
        .and_then(|file| file.read_exact_at(&mut bytes, JOURNAL_BYTES_AT as u64))
        .map_err(|error| durable::at(path, &error))?;
    Ok(bytes)
}

impl ReplaceError {
    /// Converts the error into a fault for the writer.
    pub(in crate::engine) fn fault(&self) -> Fault {
        let file_fault = |cause| Fault { message: self.to_string(), ..Fault::unwritable(cause) };
        match self {
            // The old and the new record are both valid until another entry is applied, so a retry
            // is safe.
            Self::Mark(cause) if file_fault(cause).kind == FaultKind::DiskFull => file_fault(cause),
            Self::Mark(_) => Fault::fatal(self.to_string()),
            Self::Files(cause) => file_fault(cause),
            Self::Unusable(cause) => Fault::new(FaultKind::Damaged, cause.to_string()),
        }
    }
}
