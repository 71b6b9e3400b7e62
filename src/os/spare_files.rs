//! Files that the process gives up when other work needs their disk space.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Mutex, Weak};
use std::{fs, io};

use super::files::free_bytes;
use super::threads::lock;

pub(crate) trait SpareFiles: Send + Sync {
    /// Frees `bytes` of the disk if it has that many, and otherwise nothing.
    fn give_up(&self, bytes: u64);
}

/// Each with the number of its device.
static OFFERED: Mutex<Vec<(u64, Weak<dyn SpareFiles>)>> = Mutex::new(Vec::new());

/// Lets [`make_room`] remove files that are on the disk of `folder`.
pub(crate) fn offer_room(folder: &Path, files: Weak<dyn SpareFiles>) {
    let mut offered = lock(&OFFERED);
    offered.retain(|(_, files)| files.strong_count() > 0);
    offered.extend(fs::metadata(folder).map(|found| (found.dev(), files)));
}

/// Like [`free_bytes`], after removing spare files if only that makes `needed` bytes free.
pub(crate) fn make_room(path: &Path, needed: u64) -> io::Result<u64> {
    let mut free = free_bytes(path)?;
    for (device, files) in lock(&OFFERED).iter() {
        if free < needed
            && fs::metadata(path)?.dev() == *device
            && let Some(files) = files.upgrade()
        {
            files.give_up(needed - free);
            free = free_bytes(path)?;
        }
    }
    Ok(free)
}
