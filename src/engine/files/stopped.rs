//! The empty marker file `stopped-TERM-INDEX` records the last entry of the Raft log when the node
//! shut down.
//!
//! A database that has applied that entry contains every write, so the node can tolerate the loss
//! of its log. The entry is stored in the file name, because file content would share a flash erase
//! block with the end of the log.

use std::io;
use std::path::{Path, PathBuf};

use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::replication::raft::EntryId;

const PREFIX: &str = "stopped-";

/// Creates the marker. Nothing may be appended to the log afterwards.
pub(crate) fn write(dir: &Path, last: EntryId) -> io::Result<()> {
    File::create(path(dir, last))?;
    durable::sync_folder(dir)
}

pub(crate) fn is_at(dir: &Path, last: EntryId) -> bool {
    fs::is_present(&path(dir, last))
}

/// Removes the marker. This must succeed before anything is appended to the log.
pub(crate) fn clear(dir: &Path) -> io::Result<()> {
    for file in fs::read_dir(dir)? {
        let file = file?;
        if file.file_name().to_string_lossy().starts_with(PREFIX) {
            durable::remove(&file.path())?;
        }
    }
    Ok(())
}

fn path(dir: &Path, last: EntryId) -> PathBuf {
    dir.join(format!("{PREFIX}{}-{}", last.term, last.index))
}
