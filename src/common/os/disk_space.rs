//! Lets any code request free disk space from the node that manages the space on that disk.
//!
//! A node can free space by shrinking its WAL and its Raft log and, for some kinds of work, by
//! trimming its undo log (the old pages kept for time travel). Lower layers cannot call the node
//! directly, so it registers a `SpaceManager` for the device of its data directory, and the
//! functions here look that up by path. On other disks, and in the client, no manager exists and
//! these functions only measure the free space.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::{fs, io};

use super::files::free_bytes;
use super::threads::lock;

/// Whether work that needs disk space may trim the undo log to get it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UndoTrimming {
    /// The undo log is kept, and the work fails instead.
    Keep,
    /// The undo log may be trimmed, because the work is a client's write or writes depend on it.
    MayShorten,
    /// The work is a scheduled backup, which may also trim the undo log but must not abort other
    /// work.
    ForBackup,
}

/// Manages the free space on one disk. The node implements this for its data directory.
pub(crate) trait SpaceManager: Send + Sync {
    /// Tries to make `needed` bytes free, and waits until that attempt has finished.
    fn reclaim_space(&self, needed: u64, trimming: UndoTrimming);

    /// The disk space that the undo log uses.
    fn undo_log_bytes(&self) -> u64;

    /// Advice on freeing space by shrinking the undo log, or `None` if that is not worthwhile.
    fn undo_log_advice(&self) -> Option<String>;

    /// The free bytes that the calling thread must leave for writes.
    fn claimed_bytes(&self) -> u64;
}

/// The registered managers, each with the number of its device.
static MANAGERS: Mutex<Vec<(u64, Weak<dyn SpaceManager>)>> = Mutex::new(Vec::new());

/// Registers `manager` for the disk that holds `dir`.
pub(crate) fn register_space_manager(dir: &Path, manager: Weak<dyn SpaceManager>) {
    let mut managers = lock(&MANAGERS);
    managers.retain(|(_, manager)| manager.strong_count() > 0);
    managers.extend(device_of(dir).map(|device| (device, manager)));
}

fn device_of(path: &Path) -> Option<u64> {
    super::fs::metadata(path).ok().map(|metadata| metadata.dev())
}

fn manager_for(path: &Path) -> Option<Arc<dyn SpaceManager>> {
    let device = device_of(path)?;
    lock(&MANAGERS).iter().rfind(|(other, _)| *other == device)?.1.upgrade()
}

/// Like [`free_bytes`], but if fewer than `needed` bytes are free, first shrinks the WAL and the
/// Raft log. The result can still be less than `needed`.
pub(crate) fn reclaim_space(path: &Path, needed: u64) -> io::Result<u64> {
    reclaim_space_with(path, needed, UndoTrimming::Keep)
}

/// Like `reclaim_space`, but `trimming` specifies whether the undo log may be trimmed too.
pub(crate) fn reclaim_space_with(
    path: &Path,
    needed: u64,
    trimming: UndoTrimming,
) -> io::Result<u64> {
    let free = free_bytes(path)?;
    if free < needed
        && let Some(manager) = manager_for(path)
    {
        manager.reclaim_space(needed, trimming);
        return free_bytes(path);
    }
    Ok(free)
}

/// The size of the undo log on the disk of `path`. This space counts as available for the data that
/// writes store permanently.
pub(crate) fn undo_log_bytes(path: &Path) -> u64 {
    manager_for(path).map_or(0, |manager| manager.undo_log_bytes())
}

/// Returns the advice for an error about too little space in `dir`. `alternative` explains how to
/// choose another directory.
pub(crate) fn space_advice(dir: &Path, alternative: &str) -> String {
    // Skip temporary directories, because they no longer exist when the user reads the message.
    let is_temporary = |path: &Path| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".quorlite-"))
    };
    let dir = dir.ancestors().find(|path| !is_temporary(path)).unwrap_or(dir);
    format!("Free some space in {}, or {alternative}{}", dir.display(), undo_log_advice(dir))
}

/// Returns a sentence to append to an error if the undo log uses space on the disk of `path`, and
/// otherwise an empty string.
pub(crate) fn undo_log_advice(path: &Path) -> String {
    let advice = manager_for(path).and_then(|manager| manager.undo_log_advice());
    advice.map_or_else(String::new, |advice| format!(". {advice}"))
}

/// Fails with `ENOSPC` if temporary files in `dir` are using space that writes need now.
pub(crate) fn check_unclaimed(dir: &Path) -> io::Result<()> {
    let is_claimed = |manager: Arc<dyn SpaceManager>| {
        free_bytes(dir).is_ok_and(|free| free < manager.claimed_bytes())
    };
    if manager_for(dir).is_some_and(is_claimed) {
        return Err(rustix::io::Errno::NOSPC.into());
    }
    Ok(())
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
