//! A value that is built from files and rebuilt when they change, so that certificates can be
//! renewed without a restart.
//!
//! The files are checked on access, at most once a second, so no thread is needed. If rebuilding
//! fails, the error is logged and the previous value stays in use.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::files::Unusable;

/// Minimum time between checks. Each check costs one system call per file.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Detects file changes by mtime, ctime, size, inode and device.
type PemFileStamp = ([i64; 4], [u64; 3]);

type Loader<T> = Box<dyn Fn() -> Result<T, Unusable> + Send + Sync>;

/// A value built from the files in `paths`.
pub(super) struct Watched<T> {
    paths: Vec<PathBuf>,
    make: Loader<T>,
    state: Mutex<WatchedState<T>>,
}

struct WatchedState<T> {
    checked_at: Instant,
    stamps: Vec<Option<PemFileStamp>>,
    value: Arc<T>,
    reload_error: Option<String>,
}

impl<T> Watched<T> {
    pub(super) fn new(paths: Vec<PathBuf>, make: Loader<T>) -> Result<Self, Unusable> {
        // Take the stamps first, so that a change during the read triggers a reload.
        let stamps = stamps(&paths);
        let value = Arc::new(make()?);
        let state = Mutex::new(WatchedState {
            checked_at: Instant::now(),
            stamps,
            value,
            reload_error: None,
        });
        Ok(Self { paths, make, state })
    }

    /// Returns the value, rebuilding it first if the files have changed.
    pub(super) fn get(&self) -> Arc<T> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.checked_at.elapsed() >= POLL_EVERY {
            state.checked_at = Instant::now();
            if stamps(&self.paths) != state.stamps {
                self.rebuild(&mut state);
            }
        }
        Arc::clone(&state.value)
    }

    /// Returns the error of the last reload if it failed, in which case the value does not reflect
    /// the current files.
    pub(super) fn reload_error(&self) -> Option<String> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).reload_error.clone()
    }

    /// Rebuilds the value even if the files appear unchanged.
    pub(super) fn reload(&self) {
        self.rebuild(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn rebuild(&self, state: &mut WatchedState<T>) {
        (state.checked_at, state.stamps) = (Instant::now(), stamps(&self.paths));
        let result = (self.make)();
        state.reload_error = result.as_ref().err().map(Unusable::to_string);
        match result {
            Ok(value) => {
                state.value = Arc::new(value);
                if let Some(first) = self.paths.first() {
                    log::info!("{} and its related files were read again", first.display());
                }
            }
            Err(error) => log::warn!("{error}: the previous version stays in force"),
        }
    }
}

fn stamps(paths: &[PathBuf]) -> Vec<Option<PemFileStamp>> {
    paths.iter().map(|path| stamp(path)).collect()
}

fn stamp(path: &Path) -> Option<PemFileStamp> {
    let metadata = path.metadata().ok()?;
    let times = [metadata.mtime(), metadata.mtime_nsec(), metadata.ctime(), metadata.ctime_nsec()];
    Some((times, [metadata.len(), metadata.ino(), metadata.dev()]))
}
