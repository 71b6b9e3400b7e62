//! Ends the process when a locked data directory is no longer at its path.
//!
//! A mount, a move or a changed symbolic link can put another directory at that path, and a call by
//! path would then damage that directory's data. The data directory is therefore *held* open, and
//! each call in `os::fs` that opens or changes a file first checks here that the path still leads
//! to it. Calls on open files need no check. A directory that was deleted but not replaced does not
//! end the process; `quorlite doctor` reports that case.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use super::progress::{Watch, is_inside};
use crate::common::os::lock;
use crate::common::os::process::die_of_directory;

static HELD: Mutex<Vec<Arc<Directory>>> = Mutex::new(Vec::new());

/// A guard that keeps a directory under these checks until it is dropped.
#[derive(Debug)]
pub(crate) struct HeldDirectory(Arc<Directory>);

#[derive(Debug)]
struct Directory {
    /// The path as it was given and, if it differs, the canonical path, which SQLite uses.
    paths: Vec<PathBuf>,
    /// The open directory. While it is open, no other directory can get its inode number.
    handle: RwLock<File>,
}

impl HeldDirectory {
    pub(crate) fn new(path: &Path) -> io::Result<Self> {
        let mut paths = vec![path.to_owned()];
        paths.extend(path.canonicalize().ok().filter(|real| real != path));
        let directory = Arc::new(Directory { paths, handle: RwLock::new(open(path)?) });
        lock(&HELD).push(Arc::clone(&directory));
        Ok(Self(directory))
    }
}

impl Drop for HeldDirectory {
    fn drop(&mut self) {
        lock(&HELD).retain(|other| !Arc::ptr_eq(other, &self.0));
    }
}

impl Directory {
    /// Ends the process if the directory was moved or replaced. Returns true if it was deleted and
    /// nothing has replaced it, and false if it is still at its path.
    fn confirm(&self) -> bool {
        let handle = self.handle.read().unwrap_or_else(PoisonError::into_inner);
        let mut is_deleted = false;
        for dir_path in &self.paths {
            // Other errors are ignored, because the caller's own call will fail with them too.
            match Watch::for_path(dir_path).call(|| (fs::metadata(dir_path), handle.metadata())) {
                (Ok(current), Ok(held)) if !is_same(&current, &held) => {
                    stop(
                        &format!("another directory is at {} now", dir_path.display()),
                        &handle,
                        &held,
                    );
                }
                (Err(error), Ok(held)) if error.kind() == io::ErrorKind::NotFound => {
                    if held.nlink() > 0 {
                        stop(
                            &format!("no directory is at {} now", dir_path.display()),
                            &handle,
                            &held,
                        );
                    }
                    is_deleted = true;
                }
                _ => {}
            }
        }
        is_deleted
    }
}

/// Ends the process if `path` is inside a held directory that is no longer at its path.
pub(crate) fn confirm_directory(path: &Path) {
    if let Some(directory) = enclosing_directory(path) {
        directory.confirm();
    }
}

/// Like [`confirm_directory`] for all held directories, for a caller that does not know the path.
pub(crate) fn confirm_all_directories() {
    let directories = lock(&HELD).clone();
    for directory in directories {
        directory.confirm();
    }
}

/// Runs a call that creates the directory `path`. If the call recreates a deleted data directory,
/// the new directory is held from then on.
pub(super) fn create(path: &Path, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let Some(deleted) = enclosing_directory(path).filter(|directory| directory.confirm()) else {
        return super::on_path(path, call);
    };
    let mut handle = deleted.handle.write().unwrap_or_else(PoisonError::into_inner);
    super::on_path(path, call)?;
    if let Some(dir_path) = deleted.paths.first() {
        *handle = open(dir_path)?;
    }
    Ok(())
}

fn enclosing_directory(path: &Path) -> Option<Arc<Directory>> {
    let encloses =
        |held: &&Arc<Directory>| held.paths.iter().any(|dir_path| is_inside(path, dir_path));
    lock(&HELD).iter().rfind(encloses).cloned()
}

fn open(directory: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_PATH).open(directory)
}

fn is_same(first: &Metadata, second: &Metadata) -> bool {
    (first.dev(), first.ino()) == (second.dev(), second.ino())
}

/// Ends the process, with a message that says where the held directory is now.
fn stop(problem: &str, handle: &File, held: &Metadata) -> ! {
    let moved = fs::read_link(format!("/proc/self/fd/{}", handle.as_raw_fd())).ok();
    let moved =
        moved.filter(|path| fs::metadata(path).is_ok_and(|current| is_same(&current, held)));
    let location = match moved {
        Some(path) => format!("is at {}. To keep them, move it back", path.display()),
        None if held.nlink() == 0 => "is deleted. Only other members and backups have them".into(),
        None => "is hidden under a new mount, or is on a disk that was unmounted. To reach them, \
                 undo that"
            .into(),
    };
    die_of_directory(&format!(
        "{problem}: stopping, so that nothing is written there. The writes that this node has \
         acknowledged went to its own directory, which {location}. To use what is now at the path \
         instead, start this node again"
    ))
}
