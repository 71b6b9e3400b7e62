//! Verifies the archive by checking that one backup plus the archived log reproduces the next
//! backup.
//!
//! The leader runs this on a low-priority thread after each new backup. This file manages the
//! temporary directory and the disk space; `Archive::verify_replay` does the comparison.

use std::io;
use std::path::Path;

use crate::common::os;
use crate::common::os::fs;
use crate::recovery::restore::index::BaseBackup;
use crate::recovery::restore::{Archive, ArchiveError};

/// Replays the log between the two backups of `pair` in `temp_dir`, which is created and removed
/// here. Fails unless `needed` bytes are free.
pub(super) fn verify_archive(
    archive: &Archive,
    pair: &[BaseBackup; 2],
    temp_dir: &Path,
    needed: u64,
) -> Result<(), ArchiveError> {
    os::yield_priority();
    let data_dir = temp_dir.parent().unwrap_or(temp_dir);
    let local = |error: io::Error| ArchiveError::Local(format!("{}: {error}", data_dir.display()));
    let free = os::reclaim_space(data_dir, needed).map_err(local)?;
    if free < needed {
        return Err(local(io::Error::other(format!("{needed} bytes must be free, {free} are"))));
    }
    fs::create_dir(temp_dir).map_err(local)?;
    let result = archive.verify_replay(pair, temp_dir);
    fs::remove_dir_all(temp_dir).map_err(local)?;
    result
}
