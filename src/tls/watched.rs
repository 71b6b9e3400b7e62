//! A value built from files and rebuilt when they change.
//!
//! The files are checked on access, at most once a second, so no thread is needed. If rebuilding
//! fails, the error is logged and the previous value stays in use.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::files::{self, Stamp, Unusable};

/// Minimum time between checks. Each check costs one system call per file.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// A value built from the files in `paths`.
pub(super) struct Watched<T> {
    paths: Vec<PathBuf>,
    state: Mutex<State<T>>,
}

struct State<T> {
    looked: Instant,
    stamps: Vec<Option<Stamp>>,
    value: Arc<T>,
}

impl<T> Watched<T> {
    pub(super) fn new(
        paths: Vec<PathBuf>,
        make: impl FnOnce() -> Result<T, Unusable>,
    ) -> Result<Self, Unusable> {
        // Take the stamps first, so that a change during the read triggers a reload.
        let stamps = stamps(&paths);
        let value = Arc::new(make()?);
        Ok(Self { paths, state: Mutex::new(State { looked: Instant::now(), stamps, value }) })
    }

    /// Returns the value, rebuilding it first if the files have changed.
    pub(super) fn get(&self, make: impl FnOnce() -> Result<T, Unusable>) -> Arc<T> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.looked.elapsed() >= POLL_EVERY {
            state.looked = Instant::now();
            let stamps = stamps(&self.paths);
            if stamps != state.stamps {
                state.stamps = stamps;
                self.remake(&mut state, make);
            }
        }
        Arc::clone(&state.value)
    }

    /// Rebuilds the value even if the files appear unchanged.
    pub(super) fn renew(&self, make: impl FnOnce() -> Result<T, Unusable>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.looked = Instant::now();
        state.stamps = stamps(&self.paths);
        self.remake(&mut state, make);
    }

    fn remake(&self, state: &mut State<T>, make: impl FnOnce() -> Result<T, Unusable>) {
        match make() {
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

fn stamps(paths: &[PathBuf]) -> Vec<Option<Stamp>> {
    paths.iter().map(|path| files::stamp(path)).collect()
}
