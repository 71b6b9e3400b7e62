//! Keeps the running backups in step with the file of `-auto-backup`.
//!
//! New settings replace the threads of all targets, as a restart would, while the node goes on. The
//! new threads continue from what the targets hold. A file with an error changes nothing.

use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde_json::json;

use super::fingerprint::ConfigFingerprint;
use super::status::{Board, Reload, ReloadError};
use super::{Configured, Peers, Thread};
use crate::memory;
use crate::node::Handle;
use crate::os::{self, Sleeper, Worker};

/// How often the file is read. A change counts at the second read, when its editor has finished.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// How long a stop waits for a read. The file may lie on a share that hangs.
const STOP_WAIT_MAX: Duration = Duration::from_secs(1);

/// Running backups that follow their file.
pub(crate) struct ReloadingBackups {
    worker: Worker,
    reloader: Arc<Reloader>,
}

struct Reloader {
    node: Handle,
    peers: Arc<dyn Peers>,
    board: Board,
    /// The files at the start.
    first: ConfigFingerprint,
    /// What the memory budget has set aside at the start.
    budgeted_archives: usize,
    budgeted_part_bytes: u64,
    state: Mutex<ReloaderState>,
}

enum ReloaderState {
    Running(ConfigFingerprint, Thread),
    /// The new threads could not start.
    Broken,
    Stopping,
}

impl ReloadingBackups {
    pub(crate) fn start(
        configured: Configured,
        node: Handle,
        peers: Arc<dyn Peers>,
    ) -> io::Result<Self> {
        let first = configured.fingerprint.clone();
        let reloader = Arc::new(Reloader {
            node: node.clone(),
            peers: Arc::clone(&peers),
            board: configured.board(),
            first: first.clone(),
            budgeted_archives: configured.archives(),
            budgeted_part_bytes: configured.part_bytes(),
            state: Mutex::new(ReloaderState::Running(first, configured.start(node, peers)?)),
        });
        let (weak, own): (Weak<Reloader>, _) = (Arc::downgrade(&reloader), Arc::clone(&reloader));
        reloader.board.reload_with(weak);
        let worker = Worker::spawn("backup-file", STOP_WAIT_MAX, move |it| own.watch(it))?;
        Ok(Self { worker, reloader })
    }

    /// Reads the file at once, without waiting for that.
    pub(crate) fn read_again(&self) {
        self.worker.wake();
    }

    /// Stops following the file, and returns the threads.
    pub(crate) fn end(self) -> Option<Thread> {
        match std::mem::replace(&mut *os::lock(&self.reloader.state), ReloaderState::Stopping) {
            ReloaderState::Running(_, threads) => Some(threads),
            ReloaderState::Broken | ReloaderState::Stopping => None,
        }
    }
}

impl Reloader {
    fn watch(&self, sleeper: &Sleeper) {
        let mut seen = self.first.clone();
        loop {
            let is_asked = match sleeper.0.recv_timeout(POLL_EVERY) {
                Ok(()) => true,
                Err(error) if error.is_timeout() => false,
                Err(_) => return,
            };
            let before = std::mem::replace(&mut seen, self.first.now());
            if is_asked || before == seen {
                // `/status` shows the error.
                self.follow(&seen).ok();
            }
        }
    }

    fn follow(&self, now: &ConfigFingerprint) -> Result<(), ReloadError> {
        let mut state = os::lock(&self.state);
        let done = match &*state {
            ReloaderState::Running(source, _) if source == now => Ok(()),
            ReloaderState::Running(..) | ReloaderState::Broken => self.replace(&mut state),
            ReloaderState::Stopping => return Err(ReloadError::Stopping),
        };
        self.board.note_reload(&done);
        done
    }

    fn replace(&self, state: &mut ReloaderState) -> Result<(), ReloadError> {
        let ConfigFingerprint { path, folder, .. } = &self.first;
        let new = Configured::read(path, folder).map_err(ReloadError::Invalid)?;
        let needs_more =
            new.archives() > self.budgeted_archives || new.part_bytes() > self.budgeted_part_bytes;
        if needs_more && memory::shares().is_small() {
            return Err(ReloadError::NeedsMemory);
        }
        if let ReloaderState::Running(_, threads) = std::mem::replace(state, ReloaderState::Broken)
            && new.board.recipients() != self.board.recipients()
        {
            // The log that waits must not go out in clear, or to a key that was taken away.
            threads.cancel();
        }
        self.node.change_archives(new.archives());
        self.board.replace(&new.board);
        let source = new.fingerprint.clone();
        let threads = new.start(self.node.clone(), Arc::clone(&self.peers));
        *state = ReloaderState::Running(source, threads.map_err(ReloadError::NoThread)?);
        log::info!("the backups now follow the changed {}", path.display());
        Ok(())
    }
}

impl Reload for Reloader {
    fn reload(&self) -> Result<(), ReloadError> {
        self.follow(&self.first.now())
    }

    fn compare_with_leader(&self) -> Result<(), ReloadError> {
        let (cluster, own) = (self.node.cluster(), self.board.recipients());
        let Some(leader) = cluster.leader().filter(|leader| leader.id != cluster.id) else {
            return Ok(());
        };
        if own.iter().all(Vec::is_empty) {
            return Ok(());
        }
        let answer = self.peers.ask(&leader.raft_address, &json!({ "reload": true }));
        // An older release does not name its keys.
        match answer.map_err(ReloadError::NoAnswer)?.get("recipients") {
            Some(its) if *its != json!(own) => Err(ReloadError::OtherKeys(leader.id.clone())),
            Some(_) | None => Ok(()),
        }
    }
}
