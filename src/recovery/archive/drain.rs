//! Delays a node's shutdown until its writes can be restored from the archive (the Raft log at a
//! backup target).
//!
//! The data directory may not outlive the process, for example in a container without a volume.
//! Uploading the log is not always enough then, because a new timeline or a load (an upload that
//! replaces the database) can only be restored from a backup taken after it.
//!
//! A stopping leader therefore waits for both the log and that backup. A stopping follower waits
//! for a leader that is also stopping, because the leader needs a majority to store the backup. All
//! waits are bounded.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use serde_json::json;

use super::cluster::Peers;
use super::report::ArchiveReport;
use super::status::TargetArchive;
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::recovery::core::state::archive::{ArchiveEvent, SourcePhase};
use crate::recovery::core::state::archive_alarms::write_alarm;
use crate::recovery::core::uploads::UploadRequest;
use crate::recovery::driver::TaskHandle;
use crate::recovery::source::{Source, SourceKind};

/// Interval between progress checks, and between a follower's requests to the leader.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Limit on the whole wait. It is long enough to upload a few gigabytes.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// Limit on the wait while no log file is stored and no required backup is running.
const STALL_MAX: Duration = Duration::from_secs(20);

/// How often a stopping leader tries to complete the archive. A second attempt recovers from an
/// index that was replaced at the target. More attempts would only delay the shutdown.
const ATTEMPTS: u32 = 2;

/// How much later the leader may get the signal when a whole cluster is stopped.
const SIGNAL_SPREAD: Duration = Duration::from_secs(1);

/// A handle to the task that uploads the log. Dropping it uploads the last entries and ends the task.
pub(crate) struct ArchiverHandle {
    pub(super) stop: Stop,
    pub(super) task: TaskHandle,
    pub(super) node: Arc<dyn Source>,
    pub(super) peers: Arc<dyn Peers>,
    pub(super) status: TargetArchive,
    /// An earlier `drain` has failed, so later calls do not wait again.
    pub(super) has_given_up: bool,
}

impl Drop for ArchiverHandle {
    fn drop(&mut self) {
        self.task.stop();
        // Cancel pending I/O, because a target that hangs must not block the shutdown. Dropping the
        // handle then waits for the task once more.
        self.stop.set();
    }
}

impl ArchiverHandle {
    /// Uploads the newest entries without waiting for the interval.
    pub(crate) fn send_now(&self) {
        drop(self.status.request(UploadRequest::Hurry));
    }

    /// Skips the final upload, leaving the last entries to the task that replaces this one.
    pub(crate) fn cancel(&self) {
        self.stop.set();
    }

    /// Whether archiving is failing, so that waiting for it is probably futile.
    pub(crate) fn has_alarm(&self) -> bool {
        self.status.read(|log| write_alarm(log, self.status.now()).is_some())
    }

    /// Waits until the entries applied so far can be restored, or until `is_cancelled` returns
    /// true.
    pub(crate) fn drain(&mut self, is_cancelled: &mut dyn FnMut() -> bool) {
        self.status.report(ArchiveEvent::Entered(SourcePhase::Stopping));
        if self.has_given_up {
            return;
        }
        if !self.node.is_leader() {
            return self.drain_as_follower(is_cancelled);
        }
        self.status.report(ArchiveEvent::Entered(SourcePhase::Draining));
        if let Err(error) = self.drain_as_leader(is_cancelled) {
            self.has_given_up = true;
            if self.node.is_empty() != Ok(true) {
                log::error!(
                    "the archive cannot restore the newest writes: {error}. Keep the data directory \
                     until they have been archived"
                );
            }
        }
        self.status.report(ArchiveEvent::Entered(SourcePhase::Stopping));
    }

    fn drain_as_leader(&self, is_cancelled: &mut dyn FnMut() -> bool) -> Result<(), DrainError> {
        // The goal is the applied index.
        let (goal, began) = (self.node.applied(), os::now());
        let (mut progressed_at, mut reached, mut attempts, mut has_logged) = (began, 0, 0, false);
        while !self.status.read(|status| status.can_restore(goal)) {
            let (archived, needs_backup, error) = self.status.read(|status| {
                let needs_backup = status.needs_backup();
                let no_backup =
                    (needs_backup && status.backups.has_failed).then(|| NO_BACKUP.to_owned());
                (status.progress.archived, needs_backup, status.error.clone().or(no_backup))
            });
            match error {
                Some(error) if attempts == ATTEMPTS => return Err(DrainError::Failed(error)),
                None if attempts > 0 => {}
                Some(_) | None => {
                    attempts += 1;
                    self.status.report(ArchiveEvent::RetryRequested);
                    self.send_now();
                }
            }
            let is_backing_up =
                needs_backup && self.status.read(|status| status.backups.is_running);
            if is_backing_up && !std::mem::replace(&mut has_logged, true) {
                // `protect` also stops without a signal, when its command has ended.
                let is_file = matches!(self.node.kind(), SourceKind::File(_));
                let hint = if is_file { "" } else { "; send a second signal to stop waiting" };
                log::info!("waiting for a backup that the archive needs{hint}");
            }
            if is_backing_up || archived != reached {
                (progressed_at, reached) = (os::now(), archived);
            }
            if !self.node.is_leader() {
                return Err(DrainError::Deposed);
            }
            if is_cancelled() || os::since(progressed_at) > STALL_MAX || os::since(began) > WAIT_MAX
            {
                return Err(DrainError::TimedOut);
            }
            sleep(POLL_EVERY);
        }
        Ok(())
    }

    /// Keeps this follower running while a leader that is also stopping needs a majority to store
    /// its backup.
    fn drain_as_follower(&self, is_cancelled: &mut dyn FnMut() -> bool) {
        let began = os::now();
        while os::since(began) < WAIT_MAX && !is_cancelled() {
            let answer =
                self.node.leader_address().map(|leader| self.peers.ask(&leader, &json!({})));
            let Some(Ok(answer)) = answer else {
                // The first entry of a successor that has stopped too is not a write.
                let changed = self.node.position().changed.index;
                if answer.is_none() && self.status.read(|status| status.progress.archived) < changed
                {
                    log::warn!(
                        "there is no leader, so the archive may lack the newest writes. Keep the \
                         data directory until a leader has archived them"
                    );
                }
                return;
            };
            let drain =
                serde_json::from_value(answer).ok().and_then(|report: ArchiveReport| report.drain);
            let drain = drain.unwrap_or_default();
            let may_drain_soon = drain.needs_backup && os::since(began) < SIGNAL_SPREAD;
            if !drain.is_draining && !may_drain_soon {
                return;
            }
            sleep(POLL_EVERY);
        }
    }
}

const NO_BACKUP: &str = "the backup that it needs has failed";

/// The reason why the node stops although the archive is behind.
#[derive(Debug, thiserror::Error)]
enum DrainError {
    /// The last error of the archive or of the backup.
    #[error("{0}")]
    Failed(String),
    #[error("this node is no longer the leader")]
    Deposed,
    #[error("the target has taken too long")]
    TimedOut,
}
