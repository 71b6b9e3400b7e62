//! Requests to a target's backup thread: to take a backup, or to look up the newest one.
//!
//! The lookup is for `/readyz`. The backup thread does it, so a target that hangs cannot hold a
//! probe. Nothing is asked of a target unless somebody probes.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::on_demand::OnDemandResult;
use super::run::BackupRunner;
use crate::os::{self, lock};

/// Shortest pause between two lookups. Each is a request or a command.
const POLL_EVERY: Duration = Duration::from_secs(2);

/// How long a probe waits for the lookup. Probes often time out after a second. A later result is
/// there for the next probe.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Why the newest backup does not count.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum LookupFailure {
    /// The target answers, and has no such backup or another file of this name.
    #[error("the newest copy, {0}, was removed or changed")]
    Lost(String),
    /// The target fails with this message.
    #[error("the newest copy cannot be seen: {0}")]
    Unreachable(String),
}

#[derive(Debug)]
pub(super) struct BackupRequests {
    request_lookup: Sender<Sender<()>>,
    /// The backup thread drops each message when the lookup is done.
    pub(super) lookup_requests: Receiver<Sender<()>>,
    last_lookup_at: Mutex<Option<Instant>>,
    /// Requests for a backup, each with the channel for its report.
    pub(super) request_backup: Sender<Sender<OnDemandResult>>,
    pub(super) backup_requests: Receiver<Sender<OnDemandResult>>,
}

impl Default for BackupRequests {
    fn default() -> Self {
        let (request_lookup, lookup_requests) = bounded(1);
        let (request_backup, backup_requests) = unbounded();
        Self {
            request_lookup,
            lookup_requests,
            last_lookup_at: Mutex::default(),
            request_backup,
            backup_requests,
        }
    }
}

impl BackupRequests {
    /// Asks for a lookup, unless one was asked for just now.
    pub(super) fn request_lookup(&self) -> Option<PendingLookup> {
        let mut last_lookup_at = lock(&self.last_lookup_at);
        if last_lookup_at.is_some_and(|at| os::since(at) < POLL_EVERY) {
            return None;
        }
        *last_lookup_at = Some(os::now());
        let (running, done) = bounded(0);
        self.request_lookup.try_send(running).ok().map(|()| done)
    }
}

/// A lookup that was asked for. The channel closes when it is done.
pub(super) type PendingLookup = Receiver<()>;

/// Waits briefly for these lookups.
pub(super) fn wait(lookups: Vec<PendingLookup>) {
    let deadline = Instant::now() + WAIT_MAX;
    for done in lookups {
        done.recv_deadline(deadline).ok();
    }
}

impl BackupRunner {
    /// Looks for the newest backup at the target, and records the result in the status.
    pub(super) fn check_newest(&mut self) {
        let Some(newest) = self.status.newest() else { return };
        let checked = self.target.backend.check().map_err(Into::into);
        let failure = match checked.and_then(|()| self.is_stored(&newest)) {
            Ok(true) => None,
            Ok(false) => Some(LookupFailure::Lost(newest.name)),
            Err(why) => Some(LookupFailure::Unreachable(why.to_string())),
        };
        if let Some(failure @ LookupFailure::Lost(_)) = &failure {
            if self.status.lost().is_none() {
                log::warn!("{failure}");
            }
            // All files may be gone, or the target may only look empty.
            self.status.archive(|log| log.needs_index_check = true);
        }
        self.status.with(|it| it.lookup_failure = failure);
    }
}
