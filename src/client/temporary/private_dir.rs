//! Manages the private temporary directory for decrypted copies of encrypted backups.
//!
//! Decrypted data must not be left behind, but SQLite opens only files that have a name, and a
//! killed client cannot remove those. The client therefore starts a second process, the
//! *sweeper*, which removes the directory as soon as the client's end of a pipe is closed. A
//! directory that survives a power cut is removed like any other leftover (see `temp_files`).

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use indicatif::DecimalBytes;

use super::temp_files;
use crate::client::failure::Failure;
use crate::client::input::inspect;
use crate::client::signals::interrupt::TempPath;
use crate::common::os;
use crate::common::os::fs::File;

/// The first argument of the sweeper process. The second is the directory.
pub(crate) const SWEEP: &str = "--sweep-private-folder";

/// The directory, and the sweeper with the pipe to it.
static DIRECTORY: Mutex<Option<(TempPath, Option<Child>)>> = Mutex::new(None);

/// Returns the directory, and creates it if needed. From then on [`inspect::temp_file_dir`] returns
/// it, so it also receives all files that are derived from a decrypted copy.
pub(crate) fn enter() -> Result<PathBuf, Failure> {
    if let Some(dir) = entered() {
        return Ok(dir);
    }
    let parent = inspect::temp_file_dir();
    let made = temp_files::private_dir_in(&parent).map_err(|error| {
        Failure::local_file(format!(
            "cannot create a private directory in {}: {error}; set TMPDIR to another directory",
            parent.display()
        ))
    })?;
    let path = made.path().to_owned();
    let sweeper = std::env::current_exe().and_then(|program| {
        let mut command = Command::new(program);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // The same executable may serve as the server too, in which case its name selects the
        // program.
        command.arg0("quorlite");
        // In its own process group, the sweeper survives a signal to the client's group.
        command.arg(SWEEP).arg(&path).process_group(0).spawn()
    });
    if let Err(error) = &sweeper {
        crate::client::terminal::warn(format_args!(
            "cannot start a process ({error}): if this one is killed, remove {}",
            path.display()
        ));
    }
    *os::lock(&DIRECTORY) = Some((made, sweeper.ok()));
    Ok(path)
}

/// Returns the directory if `enter` has created it.
pub(crate) fn entered() -> Option<PathBuf> {
    os::lock(&DIRECTORY).as_ref().map(|(dir, _)| dir.path().to_owned())
}

/// Removes the directory.
pub(crate) fn leave() {
    drop(os::lock(&DIRECTORY).take());
}

/// Creates a file in the directory. Fails unless the disk has free space for `bytes`.
pub(crate) fn make_file(bytes: u64) -> Result<(File, TempPath), Failure> {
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

/// Runs the sweeper: waits until the client has ended, and removes its directory.
pub(crate) fn sweep(path: &Path) {
    // The client writes nothing, so this ends only when the pipe is closed.
    if io::copy(&mut io::stdin(), &mut io::sink()).is_ok() {
        temp_files::remove_abandoned(path);
    }
}
