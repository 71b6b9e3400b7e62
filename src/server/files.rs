//! Reloads files while the server runs: when they change, and on SIGHUP.
//!
//! One thread polls them with `stat` only, so an idle server writes nothing. The callbacks handle
//! invalid files themselves.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::os::Worker;

/// The polling interval.
const LOOK_EVERY: Duration = Duration::from_secs(1);

type Act = Box<dyn Fn() + Send + Sync>;

/// The reload callbacks of one file.
pub(super) struct Watched {
    /// Reloads the file if it has changed.
    pub(super) look: Act,
    /// Reloads the file unconditionally.
    pub(super) read_again: Act,
}

/// The watched files and the polling thread.
pub(super) struct Files {
    all: Arc<Vec<Watched>>,
    running: Option<Worker>,
}

impl Files {
    /// Starts the polling thread, unless `all` is empty.
    pub(super) fn watch(all: Vec<Watched>) -> io::Result<Self> {
        let all = Arc::new(all);
        let running = if all.is_empty() { None } else { Some(start(Arc::clone(&all))?) };
        Ok(Self { all, running })
    }

    pub(super) fn read_again(&self) {
        for one in self.all.iter() {
            (one.read_again)();
        }
    }

    /// Ends the thread.
    pub(super) fn stop(self) {
        if let Some(Err(_)) = self.running.and_then(|mut worker| worker.stop()) {
            log::error!("the file watcher thread has panicked");
        }
    }
}

fn start(all: Arc<Vec<Watched>>) -> io::Result<Worker> {
    Worker::spawn("files", Duration::MAX, move |sleeper| {
        while sleeper.sleep(LOOK_EVERY) {
            for one in all.iter() {
                (one.look)();
            }
        }
    })
}
