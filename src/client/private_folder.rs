//! The private folder for clear copies of encrypted backups.
//!
//! SQLite opens only files that have a name, and a killed program cannot remove those. So the
//! client locks the folder, and a second process removes it as soon as that lock is free. What a
//! power cut leaves is removed by the next run that needs such a folder.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use indicatif::DecimalBytes;
use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;

use super::failure::Failure;
use super::inspect;
use super::interrupt::TempPath;
use crate::os;
use crate::os::fs::{self, File};

/// The first argument of the second process. The folder follows.
pub(super) const SWEEP: &str = "--sweep-private-folder";

const PREFIX: &str = ".quorlite-clear-";

/// Attempts to make and lock the folder, which another run may take for a leftover in between.
const TRIES_MAX: usize = 10;

/// The folder and its lock.
static FOLDER: Mutex<Option<(TempPath, File)>> = Mutex::new(None);

/// Returns the folder, and makes it if needed. From now on it is [`inspect::scratch_folder`], so
/// it also gets all files that are derived from a clear copy.
pub(super) fn enter() -> Result<PathBuf, Failure> {
    if let Some(folder) = entered() {
        return Ok(folder);
    }
    let parent = inspect::scratch_folder();
    for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
        sweep(&entry.path(), FlockOperation::NonBlockingLockExclusive);
    }
    let made = make(&parent).map_err(|error| {
        Failure::local_file(format!(
            "cannot make a private folder in {}: {error}; set TMPDIR to another folder",
            parent.display()
        ))
    })?;
    let path = made.0.path().to_owned();
    let sweeper = std::env::current_exe().and_then(|program| {
        let mut command = Command::new(program);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // The file may be the server's too, and then the name chooses.
        command.arg0("quorlite");
        // In a group of its own, it outlives a signal to the client's group.
        command.arg(SWEEP).arg(&path).process_group(0).spawn()
    });
    if let Err(error) = sweeper {
        super::terminal::warn(format_args!(
            "cannot start a process ({error}): if this one is killed, remove {}",
            path.display()
        ));
    }
    *os::lock(&FOLDER) = Some(made);
    Ok(path)
}

pub(super) fn entered() -> Option<PathBuf> {
    os::lock(&FOLDER).as_ref().map(|(folder, _)| folder.path().to_owned())
}

/// Removes the folder.
pub(super) fn leave() {
    drop(os::lock(&FOLDER).take());
}

/// Creates a file in the folder. Fails unless `bytes` fit there.
pub(super) fn make_file(bytes: u64) -> Result<(File, TempPath), Failure> {
    let folder = enter()?;
    let shown = folder.parent().unwrap_or(&folder).display();
    let free = os::free_bytes(&folder).map_err(|error| Failure::local(&shown, &error))?;
    if free < bytes {
        let (free, bytes) = (DecimalBytes(free), DecimalBytes(bytes));
        return Err(Failure::local_file(format!(
            "{shown} has no room for a temporary clear copy: {free} free, {bytes} needed; set \
             TMPDIR to a folder with room"
        )));
    }
    inspect::make_scratch(&folder)
}

/// Removes `path` once `lock` succeeds, if it is a private folder of this user.
pub(super) fn sweep(path: &Path, lock: FlockOperation) {
    let is_named = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
    let is_own = |found: fs::Metadata| found.is_dir() && found.uid() == geteuid().as_raw();
    if is_named
        && fs::symlink_metadata(path).is_ok_and(is_own)
        && let Ok(folder) = File::open(path)
        && flock(&folder, lock).is_ok()
    {
        // Usually its owner has removed it.
        fs::remove_dir_all(path).ok();
    }
}

fn make(parent: &Path) -> io::Result<(TempPath, File)> {
    for _ in 0..TRIES_MAX {
        let path = parent.join(format!("{PREFIX}{}", os::random_name()));
        let (folder, ()) =
            TempPath::create(&path, || fs::DirBuilder::new().mode(0o700).create(&path))?;
        let Ok(lock) = File::open(&path) else { continue };
        flock(&lock, FlockOperation::LockExclusive)?;
        if path.exists() {
            return Ok((folder, lock));
        }
    }
    Err(io::Error::other("it vanishes each time it is made"))
}
