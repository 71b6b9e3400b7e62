//! The empty file `stopped-TERM-INDEX` says that the log ended at this entry when the node stopped.
//!
//! A database that stands at that entry holds every write, so the log may be lost. The name holds
//! the fact, because content would share an erase block with the end of the log.

use std::io;
use std::path::{Path, PathBuf};

use crate::os::fs::{self, File};
use crate::raft::EntryId;
use crate::storage::durable;

const PREFIX: &str = "stopped-";

/// Nothing may be added to the log afterwards.
pub(crate) fn write(folder: &Path, last: EntryId) -> io::Result<()> {
    File::create(path(folder, last))?;
    durable::sync_folder(folder)
}

pub(crate) fn is_at(folder: &Path, last: EntryId) -> bool {
    fs::is_present(&path(folder, last))
}

/// Must succeed before the log takes a write.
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
