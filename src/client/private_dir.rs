//! Manages the private temporary directory for decrypted copies of encrypted backups.
//!
//! Decrypted data must not be left behind, but SQLite opens only files that have a name, and a
//! killed client cannot remove those. The client therefore holds a lock on the directory, and
//! starts a second process, the *sweeper*, which removes the directory as soon as that lock is
//! released. A directory that survives a power cut is removed by the next run that needs such a
//! directory.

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
use crate::common::os;
use crate::common::os::fs::{self, File};

/// The first argument of the sweeper process. The second is the directory.
pub(super) const SWEEP: &str = "--sweep-private-folder";

const PREFIX: &str = ".quorlite-clear-";

/// Attempts to create and lock the directory. Between the two steps, another run may remove it as a
/// leftover.
const TRIES_MAX: usize = 10;

/// The directory and its lock.
static DIRECTORY: Mutex<Option<(TempPath, File)>> = Mutex::new(None);

/// Returns the directory, and creates it if needed. From then on [`inspect::temp_file_dir`] returns
/// it, so it also receives all files that are derived from a decrypted copy.
pub(super) fn enter() -> Result<PathBuf, Failure> {
    if let Some(dir) = entered() {
        return Ok(dir);
    }
    let parent = inspect::temp_file_dir();
    for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
        sweep(&entry.path(), FlockOperation::NonBlockingLockExclusive);
    }
    let made = make(&parent).map_err(|error| {
        Failure::local_file(format!(
            "cannot create a private directory in {}: {error}; set TMPDIR to another directory",
            parent.display()
        ))
    })?;
    let path = made.0.path().to_owned();
    let sweeper = std::env::current_exe().and_then(|program| {
        let mut command = Command::new(program);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // The same executable may serve as the server too, in which case its name selects the
        // program.
        command.arg0("quorlite");
        // In its own process group, the sweeper survives a signal to the client's group.
        command.arg(SWEEP).arg(&path).process_group(0).spawn()
    });
    if let Err(error) = sweeper {
        super::terminal::warn(format_args!(
            "cannot start a process ({error}): if this one is killed, remove {}",
            path.display()
        ));
    }
    *os::lock(&DIRECTORY) = Some(made);
    Ok(path)
}

/// Returns the directory if `enter` has created it.
pub(super) fn entered() -> Option<PathBuf> {
    os::lock(&DIRECTORY).as_ref().map(|(dir, _)| dir.path().to_owned())
}

/// Removes the directory.
pub(super) fn leave() {
    drop(os::lock(&DIRECTORY).take());
}

/// Creates a file in the directory. Fails unless the disk has free space for `bytes`.
pub(super) fn make_file(bytes: u64) -> Result<(File, TempPath), Failure> {
    let dir = enter()?;
    let shown = dir.parent().unwrap_or(&dir).display();
    let free = os::free_bytes(&dir).map_err(|error| Failure::local(&shown, &error))?;
    if free < bytes {
        let (free, bytes) = (DecimalBytes(free), DecimalBytes(bytes));
        return Err(Failure::local_file(format!(
            "{shown} has too little free space for a temporary unencrypted copy: {free} free, \
             {bytes} needed; set TMPDIR to a directory with more free space"
        )));
    }
    inspect::make_temp_file(&dir)
}

/// Removes `path` once `lock` succeeds, if it is a private directory of this user.
pub(super) fn sweep(path: &Path, lock: FlockOperation) {
    let has_prefix =
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
    let is_own = |metadata: fs::Metadata| metadata.is_dir() && metadata.uid() == geteuid().as_raw();
    if has_prefix
        && fs::symlink_metadata(path).is_ok_and(is_own)
        && let Ok(dir) = File::open(path)
        && flock(&dir, lock).is_ok()
    {
        // Ignore errors, because the client has usually removed the directory already.
        fs::remove_dir_all(path).ok();
    }
}

fn make(parent: &Path) -> io::Result<(TempPath, File)> {
    for _ in 0..TRIES_MAX {
        let path = parent.join(format!("{PREFIX}{}", os::random_name()));
        let (dir, ()) =
            TempPath::create(&path, || fs::DirBuilder::new().mode(0o700).create(&path))?;
        let Ok(lock) = File::open(&path) else { continue };
        flock(&lock, FlockOperation::LockExclusive)?;
        if path.exists() {
            return Ok((dir, lock));
        }
    }
    Err(io::Error::other("it vanishes each time it is made"))
}
