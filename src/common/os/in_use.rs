//! Tells the temporary file of a running process from one that a killed process has left behind, on
//! local and network file systems.
//!
//! The owner locks one byte far beyond the end of the file, and the kernel or the file server
//! releases that lock when the owner ends. An `flock` would not work: on SMB it is a mandatory lock
//! on all bytes, so that reading the file through a second descriptor fails.
//!
//! Invariant: a file counts as abandoned only after its lock has been acquired. An error proves
//! nothing, so on a file system without locks every file is kept.

use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use super::files::lock_range;
use super::fs::File;

/// The locked byte. No file grows this large, so a mandatory lock blocks no read or write.
const LOCKED_BYTE: libc::off_t = libc::off_t::MAX / 2;

/// What [`claim`] has found at a path.
#[derive(Debug)]
pub(crate) enum Claim {
    /// The file's owner has ended. Remove the file before dropping this lock, which keeps other
    /// processes from claiming it too.
    Abandoned(File),
    /// A running process owns the file.
    InUse,
    /// No file exists at the path.
    Gone,
    /// The file cannot be opened or locked, so it may be in use.
    Unknown(io::Error),
}

/// Marks a file that was just created at `path` as in use, until `file` and its clones are closed.
/// `file` must be open for writing.
///
/// Returns false if another process has claimed the file between its creation and this call. That
/// process removes it, and the caller must create another one. A file system without locks is no
/// obstacle, because [`claim`] cannot succeed there either.
#[must_use]
pub(crate) fn mark(file: &File, path: &Path) -> bool {
    try_lock(file).unwrap_or(true) && !file.is_gone_from(path)
}

/// Finds out whether the file at `path` is in use. Never waits, and follows no symlink.
pub(crate) fn claim(path: &Path) -> Claim {
    // An exclusive lock needs a descriptor that is open for writing.
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    let file = match options.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Claim::Gone,
        Err(error) => return Claim::Unknown(error),
    };
    match try_lock(&file) {
        // The owner has renamed or removed the file, and the name may have a new owner by now.
        Ok(true) if file.is_gone_from(path) => Claim::Gone,
        Ok(true) => Claim::Abandoned(file),
        Ok(false) => Claim::InUse,
        Err(error) => Claim::Unknown(error),
    }
}

/// Returns false if another descriptor holds the lock.
fn try_lock(file: &File) -> io::Result<bool> {
    match lock_range(file, libc::F_OFD_SETLK, libc::F_WRLCK, LOCKED_BYTE..LOCKED_BYTE + 1) {
        Ok(_) => Ok(true),
        // POSIX allows both codes, and SMB uses the second.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EACCES)) => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_abandoned_only_after_its_owner_has_closed_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("part");
        assert!(matches!(claim(&path), Claim::Gone));
        let file = File::create_new(&path).unwrap();
        assert!(mark(&file, &path));
        drop(File::open(&path).unwrap());
        assert!(matches!(claim(&path), Claim::InUse));
        // Closing would not do here, because a child of another test may share the descriptor.
        lock_range(&file, libc::F_OFD_SETLK, libc::F_UNLCK, LOCKED_BYTE..LOCKED_BYTE + 1).unwrap();
        let claimed = claim(&path);
        assert!(matches!(claimed, Claim::Abandoned(_)));
        assert!(matches!(claim(&path), Claim::InUse));
        assert!(!mark(&file, &path));
    }

    #[test]
    fn a_file_that_cannot_be_locked_is_not_abandoned() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        File::create_new(dir.path().join("file")).unwrap();
        std::os::unix::fs::symlink("file", &link).unwrap();
        assert!(matches!(claim(&link), Claim::Unknown(_)));
        assert!(matches!(claim(dir.path()), Claim::Unknown(_)));
    }
}
