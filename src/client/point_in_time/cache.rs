//! Caches databases that were rebuilt from an archive (a backup plus the later log) in the user's
//! cache directory, so that a second query of the same historical state is fast.
//!
//! Several commands may use the cache concurrently, and SQLite opens a database by its name,
//! possibly more than once. A command therefore holds a shared `flock` on each file that it uses,
//! and eviction removes a file only while it holds the exclusive lock. A file is locked before it
//! gets its name in the cache, and is never replaced there. The kernel releases the locks of a
//! command that is killed.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation::{self, NonBlockingLockExclusive, NonBlockingLockShared};
use rustix::fs::flock;

use super::files::DIR_MODE;
use super::state::StateInArchive;
use crate::client::failure::Failure;
use crate::client::interrupt::TempPath;
use crate::client::{inspect, private_dir};
use crate::common::os;
use crate::common::os::fs::{self, DirBuilder, File};
use crate::replication::storage::copies;

/// The number of states that stay in the cache when no command uses them. A diff needs two.
const CACHED_MAX: usize = 2;

/// Keeps the file of a rebuilt state in place until it is dropped.
pub(in crate::client) enum StateGuard {
    Cached {
        lock: File,
        dir: PathBuf,
    },
    /// The file is not in the cache, but in this temporary directory.
    Temporary {
        _directory: TempPath,
    },
}

impl Drop for StateGuard {
    fn drop(&mut self) {
        if let Self::Cached { lock, dir } = self {
            flock(&*lock, FlockOperation::Unlock).ok();
            // The cache may have grown while its files were in use.
            evict(dir, CACHED_MAX);
        }
    }
}

impl StateInArchive {
    /// Returns the path of this state in the cache, and builds it there first if needed. A state
    /// from an encrypted archive is not cached, because it would stay on disk unencrypted.
    pub(in crate::client) fn cached(&self) -> Result<(PathBuf, StateGuard), Failure> {
        let Some(dir) = cache_dir().filter(|_| private_dir::entered().is_none()) else {
            let (file, temp_dir) = self.build(&inspect::temp_file_dir())?;
            return Ok((file, StateGuard::Temporary { _directory: temp_dir }));
        };
        let file = dir.join(format!("{}-{}.db", self.archive.timeline(), self.point.entry));
        if let Some(lock) = lock_for_use(&file) {
            return Ok((file, StateGuard::Cached { lock, dir }));
        }
        evict(&dir, CACHED_MAX - 1);
        let (built, temp_dir) = self.build(&dir)?;
        Ok(match lock_for_use(&built) {
            Some(lock) if copies::rename_new(&built, &file).is_ok() => {
                (file, StateGuard::Cached { lock, dir })
            }
            // Another command has cached the same state first, or the file system has no locks.
            Some(_) | None => (built, StateGuard::Temporary { _directory: temp_dir }),
        })
    }
}

/// Creates and returns the cache directory, if the user has a home or a cache directory.
fn cache_dir() -> Option<PathBuf> {
    let path = |name| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let cache_home = path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")))?;
    let dir = cache_home.join("quorlite/states");
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(&dir).ok().map(|()| dir)
}

/// Returns `None` if the file is missing, cannot be locked, or was evicted before it was locked.
fn try_lock(path: &Path, operation: FlockOperation) -> Option<File> {
    // On NFS, an exclusive lock needs a file that is open for writing.
    let is_exclusive = operation == NonBlockingLockExclusive;
    let file = File::options().read(true).write(is_exclusive).open(path).ok()?;
    (flock(&file, operation).is_ok() && !file.is_gone_from(path)).then_some(file)
}

/// Protects a file from eviction, and marks it as the most recently used one.
fn lock_for_use(path: &Path) -> Option<File> {
    let file = try_lock(path, NonBlockingLockShared)?;
    file.set_modified(std::time::UNIX_EPOCH + os::wall_clock()).ok();
    Some(file)
}

/// Removes all but the `kept` most recently used states, except those that are in use. A failure
/// only leaves a file for the next command to remove.
fn evict(dir: &Path, kept: usize) {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let metadata = fs::metadata(entry.path()).ok().filter(fs::Metadata::is_file);
        files.extend(metadata.map(|metadata| (metadata.modified().ok(), entry.path())));
    }
    files.sort_by_cached_key(|(last_use, _)| *last_use);
    for (_, path) in files.iter().rev().skip(kept) {
        if let Some(_lock) = try_lock(path, NonBlockingLockExclusive) {
            fs::remove_file(path).ok();
        }
    }
}
