//! The empty marker file `stopped-TERM-INDEX` records the last entry of the Raft log when the node
//! shut down.
//!
//! A database that has applied that entry contains every write, so the node can tolerate the loss
//! of its log. The entry is stored in the file name, because file content would share a flash erase
//! block with the end of the log.

use std::io;
use std::path::{Path, PathBuf};

use crate::os::fs::{self, File};
use crate::raft::EntryId;
use crate::storage::durable;

const PREFIX: &str = "stopped-";

/// Creates the marker. Nothing may be appended to the log afterwards.
pub(crate) fn write(folder: &Path, last: EntryId) -> io::Result<()> {
    File::create(path(folder, last))?;
    durable::sync_folder(folder)
}

pub(crate) fn is_at(folder: &Path, last: EntryId) -> bool {
    fs::is_present(&path(folder, last))
}

/// Removes the marker. This must succeed before anything is appended to the log.
pub(crate) fn clear(folder: &Path) -> io::Result<()> {
    for file in fs::read_dir(folder)? {
        let file = file?;
        if file.file_name().to_string_lossy().starts_with(PREFIX) {
            durable::remove(&file.path())?;
        }
    }
    Ok(())
}

fn path(folder: &Path, last: EntryId) -> PathBuf {
    folder.join(format!("{PREFIX}{}-{}", last.term, last.index))
}
