//! Holds a stopping node back until the archive can restore its writes.
//!
//! The data directory may not outlive the process, as in a container without a volume. The log
//! alone is not enough then: a new timeline or a load also needs its backup.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use serde_json::json;

use super::cluster::Peers;
use super::report::ArchiveReport;
use super::status::SharedArchiveStatus;
use crate::node::Handle;
use crate::os::{self, Worker};
use crate::util::stop::Stop;

/// Interval between checks of the progress, and between questions to the leader.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(50);

/// The longest wait. It is enough to copy some gigabytes.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// The longest wait while no log file arrives and no needed backup is running.
const STALL_MAX: Duration = Duration::from_secs(20);

/// A second attempt gets over a replaced index. More would only delay the stop.
const ATTEMPTS: u32 = 2;

/// How much later the leader may get the signal when a whole cluster is stopped.
const SIGNAL_SPREAD: Duration = Duration::from_secs(1);

/// The running thread. Dropping this sends the last entries and ends it.
pub(crate) struct ArchiverHandle {
    pub(super) stop: Stop,
    pub(super) worker: Worker,
    pub(super) node: Handle,
    pub(super) peers: Arc<dyn Peers>,
    pub(super) status: SharedArchiveStatus,
    pub(super) has_given_up: bool,
}

impl Drop for ArchiverHandle {
    fn drop(&mut self) {
        self.worker.stop();
        // A target that hangs must not keep the node from stopping. The worker then waits again.
        self.stop.set();
    }
}

impl ArchiverHandle {
    /// Sends the newest entries without waiting for the interval.
    pub(crate) fn send_now(&self) {
        self.worker.wake();
    }

    /// Leaves the last entries to the thread that takes this one's place.
    pub(crate) fn cancel(&self) {
        self.stop.set();
    }

    /// Whether a wait for this archive is likely to be in vain.
    pub(crate) fn has_alarm(&self) -> bool {
        self.status.with(|status| status.write_alarm().is_some())
    }

    /// Waits until the entries applied so far can be restored, or `is_hurried` says yes.
    pub(crate) fn drain(&mut self, is_hurried: &mut dyn FnMut() -> bool) {
        self.status.with(|status| status.is_stopping = true);
        if self.has_given_up {
            return;
        }
        if !self.node.is_leader() {
            return self.drain_as_follower(is_hurried);
        }
        self.status.with(|status| status.is_draining = true);
        if let Err(why) = self.drain_as_leader(is_hurried) {
            self.has_given_up = true;
            if self.node.is_empty() != Ok(true) {
                log::error!(
                    "the archive cannot restore the newest writes: {why}. Keep the data directory \
                     until a leader has archived them"
                );
            }
        }
        self.status.with(|status| status.is_draining = false);
    }

    fn drain_as_leader(&self, is_hurried: &mut dyn FnMut() -> bool) -> Result<(), DrainError> {
        let (goal, began) = (self.node.progress().1, os::now());
        let (mut moved, mut reached, mut attempts, mut has_logged) = (began, 0, 0, false);
        while !self.status.with(|status| status.can_restore(goal)) {
            let (archived, needs_backup, error) = self.status.with(|status| {
                let needs_backup = status.needs_backup();
                let no_backup =
                    (needs_backup && status.has_backup_failed).then(|| NO_BACKUP.to_owned());
                (status.archived, needs_backup, status.error.clone().or(no_backup))
            });
            match error {
                Some(why) if attempts == ATTEMPTS => return Err(DrainError::Failed(why)),
                None if attempts > 0 => {}
                Some(_) | None => {
                    attempts += 1;
                    // Both threads now try again without their pauses.
                    self.status.with(|it| (it.error, it.has_backup_failed) = (None, false));
                    self.send_now();
                }
            }
            let is_backing_up = needs_backup && self.status.with(|status| status.is_backing_up);
            if is_backing_up && !std::mem::replace(&mut has_logged, true) {
                log::info!(
                    "waiting for a backup that the archive needs; a second signal ends this"
                );
            }
            if is_backing_up || archived != reached {
                (moved, reached) = (os::now(), archived);
            }
            if !self.node.is_leader() {
                return Err(DrainError::Deposed);
            }
            if is_hurried() || os::since(moved) > STALL_MAX || os::since(began) > WAIT_MAX {
                return Err(DrainError::Late);
            }
            sleep(POLL_EVERY);
        }
        Ok(())
    }

    /// Stays while a leader that stops too needs a majority to store its backup.
    fn drain_as_follower(&self, is_hurried: &mut dyn FnMut() -> bool) {
        let began = os::now();
        while os::since(began) < WAIT_MAX && !is_hurried() {
            let cluster = self.node.cluster();
            let answer = cluster.leader().map(|it| self.peers.ask(&it.raft_address, &json!({})));
            let Some(Ok(answer)) = answer else {
                let applied = self.node.progress().1;
                if answer.is_none() && self.status.with(|status| status.archived) < applied {
                    log::warn!(
                        "there is no leader, so the archive may lack the newest writes. Keep the \
                         data directory until a leader has archived them"
                    );
                }
                return;
            };
            let drain = serde_json::from_value(answer).ok().and_then(|it: ArchiveReport| it.drain);
            let drain = drain.unwrap_or_default();
            let may_follow = drain.needs_backup && os::since(began) < SIGNAL_SPREAD;
            if !drain.is_draining && !may_follow {
                return;
            }
            sleep(POLL_EVERY);
        }
    }
}

const NO_BACKUP: &str = "the backup that it needs has failed";

/// Why the node stops although the archive is behind.
#[derive(Debug, thiserror::Error)]
enum DrainError {
    /// The last error of the archive or of the backup.
    #[error("{0}")]
    Failed(String),
    #[error("this node leads no longer")]
    Deposed,
    #[error("the node could not wait any longer for the target")]
    Late,
}
