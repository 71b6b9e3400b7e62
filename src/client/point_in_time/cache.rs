//! Caches databases that were rebuilt from an archive (a backup plus the later log) in the user's
//! cache directory, so that a second query of the same historical state is fast.
//!
//! Several commands may use the cache concurrently, and SQLite opens a database by its name,
//! possibly more than once. A command therefore uses a hard link in its own temporary directory, so
//! that other commands may evict the file at any time. This needs no locks. On a file system
//! without hard links, nothing is cached.

use std::path::{Path, PathBuf};

use super::files::temp_dir_in;
use super::state::{BuiltFile, StateInArchive};
use crate::client::failure::Failure;
use crate::client::input::inspect;
use crate::client::input::local::OnBrokenIndex;
use crate::client::signals::interrupt::TempPath;
use crate::client::temporary::private_dir;
use crate::client::temporary::temp_files::cache_dir;
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::engine::check::load::{self, LoadError};
use crate::recovery::restore::RestorePurpose;

/// The number of states that stay in the cache. A diff needs two.
const CACHED_MAX: usize = 2;

/// Keeps the file of a rebuilt state in place until it is dropped.
pub(in crate::client) struct StateGuard {
    _directory: TempPath,
}

impl StateInArchive {
    /// Returns the path of this state in the cache, and builds it there first if needed. A state
    /// from an encrypted archive is not cached, because it would stay on disk unencrypted.
    pub(in crate::client) fn cached(&self) -> Result<(PathBuf, StateGuard), Failure> {
        let Some(dir) = cache_dir("states").filter(|_| private_dir::entered().is_none()) else {
            let (file, temp_dir) = self.build_for_queries(&inspect::temp_file_dir())?;
            return Ok((file, StateGuard { _directory: temp_dir }));
        };
        let file = dir.join(format!("{}-{}.db", self.archive.timeline(), self.point.entry));
        let (path, temp_dir) = temp_dir_in(&dir)?;
        let link = path.join("state.db");
        if fs::hard_link(&file, &link).is_ok() {
            // The modification time records the last use. A failure only evicts the file sooner.
            let now = std::time::UNIX_EPOCH + os::wall_clock();
            File::open(&link).and_then(|file| file.set_modified(now)).ok();
            return Ok((link, StateGuard { _directory: temp_dir }));
        }
        evict(&dir, CACHED_MAX - 1);
        let (built, temp_dir) = self.build_for_queries(&dir)?;
        // This fails if another command has cached the same state first.
        fs::hard_link(&built, &file).ok();
        evict(&dir, CACHED_MAX);
        Ok((built, StateGuard { _directory: temp_dir }))
    }

    /// Builds the state in a temporary directory inside `dir`, with indexes that our SQLite can use.
    fn build_for_queries(&self, dir: &Path) -> Result<(PathBuf, TempPath), Failure> {
        let BuiltFile { path: file, temp_dir, protected, .. } =
            self.build(dir, RestorePurpose::File, OnBrokenIndex::Refuse)?;
        if protected.is_some() {
            let _waiting = self.terminal.spinner("building the indexes");
            load::adapt_indexes(&file, || true).map_err(|error| match error {
                LoadError::Damaged(reason) => Failure::usage(format!(
                    "this state is intact, but cannot be queried without its application's \
                     collations, functions or version of SQLite ({reason}). Write it to a file \
                     with restore and -o, and query that with the application"
                )),
                error => inspect::load_failure(&self.point.to_string(), error),
            })?;
        }
        Ok((file, temp_dir))
    }
}

/// Removes all but the `kept` most recently used states. A failure only leaves a file for the next
/// command to remove.
fn evict(dir: &Path, kept: usize) {
    let mut files = Vec::new();
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.path().extension().is_some_and(|end| end == "db")) {
        let metadata = fs::metadata(entry.path()).ok().filter(fs::Metadata::is_file);
        files.extend(metadata.map(|metadata| (metadata.modified().ok(), entry.path())));
    }
    files.sort_by_cached_key(|(last_use, _)| *last_use);
    for (_, path) in files.iter().rev().skip(kept) {
        fs::remove_file(path).ok();
    }
}
