//! Locks a data directory, because two processes appending to one log would corrupt it.
//!
//! The lock is an `flock` on the file `lock`, so the kernel releases it when the process ends. The
//! file remains, and holds the process ID of the last holder. The lock does not guard against
//! another host on a network file system.

use std::io::{self, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::durable;
use crate::common::os;
use crate::common::os::fs::{File, HeldDirectory, OpenOptions};

/// Name of the file that is locked.
const FILE_NAME: &str = "lock";

/// A lock on a data directory, released on drop.
#[derive(Debug)]
pub struct DirectoryLock {
    file: File,
    /// Keeps the directory under watch, because a writer must not follow the path into a different
    /// directory that it has not locked. `None` for a shared lock.
    _held: Option<HeldDirectory>,
}

/// Why the directory could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error("{folder} is in use by {}", describe_holder(*.process))]
    Held {
        /// The directory.
        folder: PathBuf,
        /// The holder's process ID, if it has been written yet.
        process: Option<u32>,
    },
    /// The lock file could not be created or locked. The error includes its path.
    #[error("cannot lock the data directory: {0}")]
    Io(io::Error),
}

fn describe_holder(process: Option<u32>) -> String {
    process.map_or("another process".to_owned(), |id| format!("process {id}"))
}

impl DirectoryLock {
    /// Locks `dir` exclusively, creating it if needed, and records this process's ID. Fails
    /// immediately with `Held` if another process has the lock.
    pub fn take(dir: &Path) -> Result<Self, LockError> {
        durable::create_folder(dir).map_err(LockError::Io)?;
        let held =
            HeldDirectory::new(dir).map_err(|error| LockError::Io(durable::at(dir, &error)))?;
        Self::take_unwatched(dir).map(|lock| Self { _held: Some(held), ..lock })
    }

    /// Like [`Self::take`], for an existing directory whose loss must not end the process.
    pub(crate) fn take_unwatched(dir: &Path) -> Result<Self, LockError> {
        let path = dir.join(FILE_NAME);
        let at = |error: io::Error| LockError::Io(durable::at(&path, &error));
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(at)?;
        lock(&mut file, FlockOperation::NonBlockingLockExclusive, dir)?;
        match write_holder(&mut file) {
            // The process ID is only for error messages, and a node must start on a full disk.
            Err(error) if os::is_no_room(&error) => {}
            written => written.map_err(at)?,
        }
        Ok(Self { file, _held: None })
    }

    /// Whether `dir` is no longer the directory that was locked.
    pub(crate) fn is_gone_from(&self, dir: &Path) -> bool {
        self.file.is_gone_from(&dir.join(FILE_NAME))
    }

    /// Takes a shared lock without changing any file. Fails immediately with `Held` if a writer has
    /// the lock.
    pub fn take_to_read(dir: &Path) -> Result<Self, LockError> {
        let path = dir.join(FILE_NAME);
        let at = |error: io::Error| LockError::Io(durable::at(&path, &error));
        let mut file = match File::open(&path) {
            // An unused or copied directory may have no lock file. Lock the directory itself.
            Err(error) if error.kind() == io::ErrorKind::NotFound => File::open(dir).map_err(at)?,
            opened => opened.map_err(at)?,
        };
        lock(&mut file, FlockOperation::NonBlockingLockShared, dir)?;
        Ok(Self { file, _held: None })
    }
}

fn lock(file: &mut File, how: FlockOperation, dir: &Path) -> Result<(), LockError> {
    flock(&*file, how).map_err(|error| match error {
        Errno::WOULDBLOCK => LockError::Held { folder: dir.to_owned(), process: holder(file) },
        error => LockError::Io(durable::at(&dir.join(FILE_NAME), &error.into())),
    })
}

fn holder(file: &mut File) -> Option<u32> {
    io::read_to_string(file).ok()?.trim().parse().ok()
}

fn write_holder(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_is_exclusive_and_reports_its_holder() {
        let dir = tempfile::tempdir().unwrap();
        let lock = DirectoryLock::take(dir.path()).unwrap();
        let error = DirectoryLock::take(dir.path()).unwrap_err();
        let text = format!("is in use by process {}", std::process::id());
        assert!(error.to_string().ends_with(&text), "{error}");
        let error = DirectoryLock::take_to_read(dir.path()).unwrap_err();
        assert!(error.to_string().ends_with(&text), "{error}");
        drop(lock);
        let readers = [(); 2].map(|()| DirectoryLock::take_to_read(dir.path()).unwrap());
        assert!(DirectoryLock::take(dir.path()).is_err());
        drop(readers);
        DirectoryLock::take(dir.path()).unwrap();
    }
}
