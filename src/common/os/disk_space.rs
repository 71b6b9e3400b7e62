//! Measures free disk space, and requests more from whoever manages that disk.
//!
//! The owner of a disk may hold data that it can give up for more important work. It hands a
//! [`SpaceSource`] to all code that writes large files on its behalf. A source only measures until
//! a [`SpaceManager`] is attached to it, and always for paths on other disks.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::{fs, io};

use super::files::free_bytes;

/// The kind of work that needs disk space, from which the manager decides what to give up for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpaceNeed {
    /// Work that should rather fail than cost any data.
    Optional,
    /// A write, or work that writes depend on.
    Write,
    /// A scheduled backup.
    Backup,
}

/// Manages the free space on one disk.
pub(crate) trait SpaceManager: Send + Sync {
    /// Tries to make `needed` bytes free, and waits until that attempt has finished.
    fn reclaim(&self, needed: u64, need: SpaceNeed);

    /// The size of the data that is given up when writes need its space.
    fn expendable_bytes(&self) -> u64;

    /// Advice on freeing space by keeping less of that data, or `None` if that is not worthwhile.
    fn advice(&self) -> Option<String>;
}

/// A handle for requesting free disk space. By default it only measures. Clones share the manager.
#[derive(Clone, Debug, Default)]
pub struct SpaceSource(Arc<OnceLock<ManagedDisk>>);

#[derive(Debug)]
struct ManagedDisk {
    device: u64,
    /// Weak, because the manager's own parts hold clones of the source.
    manager: Weak<dyn SpaceManager>,
}

impl SpaceSource {
    /// Makes `manager` responsible for the disk that holds `dir`. Later calls are ignored.
    pub(crate) fn attach(&self, dir: &Path, manager: Weak<dyn SpaceManager>) {
        if let Some(device) = device_of(dir) {
            self.0.get_or_init(|| ManagedDisk { device, manager });
        }
    }

    fn manager_for(&self, path: &Path) -> Option<Arc<dyn SpaceManager>> {
        self.0.get().filter(|disk| device_of(path) == Some(disk.device))?.manager.upgrade()
    }

    /// Like [`free_bytes`], but if fewer than `needed` bytes are free, first asks the manager for
    /// more. The result can still be less than `needed`.
    pub(crate) fn reclaim(&self, path: &Path, needed: u64, need: SpaceNeed) -> io::Result<u64> {
        let free = free_bytes(path)?;
        if free < needed
            && let Some(manager) = self.manager_for(path)
        {
            manager.reclaim(needed, need);
            return free_bytes(path);
        }
        Ok(free)
    }

    /// The bytes on the disk of `path` that are in use, but count as available for the data that
    /// writes store permanently.
    pub(crate) fn expendable_bytes(&self, path: &Path) -> u64 {
        self.manager_for(path).map_or(0, |manager| manager.expendable_bytes())
    }

    /// Returns the advice for an error about too little space in `dir`. `alternative` explains how
    /// to choose another directory.
    pub(crate) fn advice(&self, dir: &Path, alternative: &str) -> String {
        // Skip temporary directories, because they no longer exist when the user reads the message.
        let is_temporary = |path: &Path| {
            path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".quorlite-"))
        };
        let dir = dir.ancestors().find(|path| !is_temporary(path)).unwrap_or(dir);
        let more = self.manager_advice(dir);
        format!("Free some space in {}, or {alternative}{more}", dir.display())
    }

    /// Returns a sentence to append to an error if the manager for `path` has advice, and
    /// otherwise an empty string.
    pub(crate) fn manager_advice(&self, path: &Path) -> String {
        let advice = self.manager_for(path).and_then(|manager| manager.advice());
        advice.map_or_else(String::new, |advice| format!(". {advice}"))
    }
}

/// The number of the device that holds `path`.
pub(crate) fn device_of(path: &Path) -> Option<u64> {
    super::fs::metadata(path).ok().map(|metadata| metadata.dev())
}

/// The disk space used by files that this process has open on the file system of `dir`, but that
/// have been unlinked.
pub(crate) fn unnamed_bytes(dir: &Path) -> u64 {
    /// The unit of `st_blocks` (stat(2)).
    const SECTOR_BYTES: u64 = 512;
    #[cfg(test)]
    if super::simulated::is_set() {
        return 0;
    }
    let (device, mut seen) = (device_of(dir), Vec::new());
    let open =
        fs::read_dir("/proc/self/fd").into_iter().flatten().flatten().map(|entry| entry.path());
    // Check the link's text first, which accesses no file system, because that of a backup target
    // may hang.
    let is_unnamed = |link: &Path| link.as_os_str().as_encoded_bytes().ends_with(b" (deleted)");
    for path in open.filter(|path| fs::read_link(path).is_ok_and(|link| is_unnamed(&link))) {
        let metadata = fs::metadata(path).ok().filter(|metadata| Some(metadata.dev()) == device);
        let usage = metadata.map(|metadata| (metadata.ino(), metadata.blocks() * SECTOR_BYTES));
        seen.extend(usage.filter(|usage| !seen.contains(usage)));
    }
    seen.iter().map(|(_, bytes)| bytes).sum()
}
