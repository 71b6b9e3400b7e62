//! Verifies the archive by checking that one backup plus the archived log reproduces the next
//! backup.
//!
//! The leader runs this on a low-priority thread after each new backup. This file manages the
//! temporary directory and the disk space; `Archive::verify_replay` does the comparison.

use std::io;
use std::path::Path;

use crate::os;
use crate::os::fs;
use crate::restore::index::BaseBackup;
use crate::restore::{Archive, ArchiveError};

/// Replays the log between the two backups of `pair` in `temp_dir`, which is created and removed
/// here. Fails unless `needed` bytes are free.
pub(super) fn prove(
    archive: &Archive,
    pair: &[BaseBackup; 2],
    scratch: &Path,
    needed: u64,
) -> Result<(), ArchiveError> {
    os::yield_priority();
    let data = scratch.parent().unwrap_or(scratch);
    let local = |error: io::Error| ArchiveError::Local(format!("{}: {error}", data.display()));
    let free = os::make_room(data, needed).map_err(local)?;
    if free < needed {
        return Err(local(io::Error::other(format!("{needed} bytes must be free, {free} are"))));
    }
    fs::create_dir(scratch).map_err(local)?;
    let proof = archive.prove(pair, scratch);
    fs::remove_dir_all(scratch).map_err(local)?;
    proof
}
