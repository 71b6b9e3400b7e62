//! Reloads files while the server runs: when they change, and on SIGHUP.
//!
//! One thread polls them with `stat` only, so an idle server writes nothing. The callbacks handle
//! invalid files themselves.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use crate::os;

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
    /// Dropping the sender ends the thread.
    running: Option<(Sender<()>, JoinHandle<()>)>,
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
        let Some((running, thread)) = self.running else { return };
        drop(running);
        if thread.join().is_err() {
            log::error!("the file watcher thread has panicked");
        }
    }
}

fn start(all: Arc<Vec<Watched>>) -> io::Result<(Sender<()>, JoinHandle<()>)> {
    let (running, stop) = bounded::<()>(0);
    let thread = os::spawn("files", move || {
        while stop.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
            for one in all.iter() {
                (one.look)();
            }
        }
    })?;
    Ok((running, thread))
}
