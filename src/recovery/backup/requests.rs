//! Requests from other threads to a target's `backup` thread: to take a backup, or to check that
//! the newest one is still at the target (a *lookup*).
//!
//! Lookups serve health probes such as `/readyz`. The `backup` thread performs them, so that a
//! hanging target cannot block a probe. Without probes, no lookups are made.

use std::io::Read;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::on_demand::OnDemandResult;
use super::run::BackupRunner;
use crate::common::os::{self, lock};
use crate::common::util::streams;
use crate::recovery::backends::{BackendError, BackendKind};
use crate::recovery::restore::PinName;

/// The shortest pause between two lookups, each of which costs a request or runs a command.
const POLL_EVERY: Duration = Duration::from_secs(2);

/// While lookups succeed, the pause grows to this limit, which is 1,440 requests a day. It does not
/// grow for a directory target.
const POLL_EVERY_MAX: Duration = Duration::from_mins(1);

/// A bucket may return metadata but refuse downloads, for example when its KMS key is disabled. A
/// lookup therefore also downloads the catalogue (the list of backups) this often.
const READ_EVERY: Duration = Duration::from_mins(30);

/// How long a probe waits for the lookup, given that probes often time out after a second. A result
/// that arrives later serves the next probe.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The reason why the newest backup cannot be relied on.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum LookupFailure {
    /// The target responds, but the backup is missing or a different file has its name.
    #[error("the newest backup, {0}, was removed or changed")]
    Lost(String),
    /// The target fails with this message.
    #[error("the newest backup cannot be seen: {0}")]
    Unreachable(String),
}

/// The state that limits the rate of lookups. A failure resets all fields but `last`.
#[derive(Debug, Default)]
struct LookupTimes {
    last: Option<Instant>,
    /// The number of consecutive successful lookups. Each adds a quarter of a second to the pause.
    good: u32,
    /// When a lookup last downloaded the catalogue.
    read: Option<Instant>,
}

impl LookupTimes {
    fn pause(&self) -> Duration {
        (Duration::from_millis(250) * self.good).clamp(POLL_EVERY, POLL_EVERY_MAX)
    }
}

/// A request for a pinned backup (a named backup that retention never removes).
#[derive(Debug)]
pub(super) struct PinRequest {
    pub(super) name: PinName,
    /// Identifies the command that creates the pin. It is the same at all targets.
    pub(super) id: String,
    pub(super) reply: Sender<OnDemandResult>,
}

/// Both ends of the channels to one target's `backup` thread.
#[derive(Debug)]
pub(super) struct BackupRequests {
    request_lookup: Sender<Sender<()>>,
    /// The backup thread drops each message when the lookup is done.
    pub(super) lookup_requests: Receiver<Sender<()>>,
    times: Mutex<LookupTimes>,
    /// Requests for a backup, each with the channel for its report.
    pub(super) request_backup: Sender<Sender<OnDemandResult>>,
    pub(super) backup_requests: Receiver<Sender<OnDemandResult>>,
    pub(super) request_pin: Sender<PinRequest>,
    pub(super) pin_requests: Receiver<PinRequest>,
    /// The step name and byte count of the latest transfer. The count exists only while the
    /// transfer runs.
    transfer: Mutex<(&'static str, Weak<AtomicU64>)>,
}

impl Default for BackupRequests {
    fn default() -> Self {
        let (request_lookup, lookup_requests) = bounded(1);
        let (request_backup, backup_requests) = unbounded();
        let (request_pin, pin_requests) = unbounded();
        Self {
            request_pin,
            pin_requests,
            request_lookup,
            lookup_requests,
            times: Mutex::default(),
            request_backup,
            backup_requests,
            transfer: Mutex::default(),
        }
    }
}

impl BackupRequests {
    /// Wraps `source` so that clients who wait for a backup can see how many bytes have been read.
    pub(super) fn counting<'r, R: Read + 'r>(
        &self,
        step: &'static str,
        mut source: R,
    ) -> impl Read + use<'r, R> {
        let bytes = Arc::new(AtomicU64::new(0));
        *lock(&self.transfer) = (step, Arc::downgrade(&bytes));
        streams::from_fn(move |buffer| {
            let count = source.read(buffer)?;
            bytes.fetch_add(count as u64, Ordering::Relaxed);
            Ok(count)
        })
    }

    pub(super) fn transfer(&self) -> Option<(&'static str, u64)> {
        let (step, bytes) = &*lock(&self.transfer);
        Some((*step, bytes.upgrade()?.load(Ordering::Relaxed)))
    }

    /// Requests a lookup. Returns `None` if one was requested too recently.
    pub(super) fn request_lookup(&self) -> Option<PendingLookup> {
        let mut times = lock(&self.times);
        if times.last.is_some_and(|at| os::since(at) < times.pause()) {
            return None;
        }
        times.last = Some(os::now());
        self.request_lookup_now()
    }

    /// Requests a lookup regardless of the rate limit. Returns `None` if another request is queued.
    pub(super) fn request_lookup_now(&self) -> Option<PendingLookup> {
        let (running, done) = bounded(0);
        self.request_lookup.try_send(running).ok().map(|()| done)
    }
}

/// A requested lookup. The channel closes when the lookup is done.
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
        let checked =
            self.target.backend.check().and_then(|()| self.try_download()).map_err(Into::into);
        let failure = match checked.and_then(|()| self.is_stored(&newest)) {
            Ok(true) => None,
            Ok(false) => Some(LookupFailure::Lost(newest.name)),
            Err(error) => Some(LookupFailure::Unreachable(error.to_string())),
        };
        if let Some(failure @ LookupFailure::Lost(_)) = &failure {
            if self.status.lost().is_none() {
                log::warn!("{failure}");
            }
            // All files may be gone, or the target may only appear empty, so have the archive check
            // its index.
            self.status.archive(|log| log.needs_index_check = true);
        }
        let mut times = lock(&self.status.requests.times);
        if failure.is_some() {
            (times.good, times.read) = (0, None);
        } else if self.target.backend.kind() != BackendKind::Folder {
            times.good = times.good.saturating_add(1);
        }
        drop(times);
        self.status.with(|state| state.lookup_failure = failure);
    }

    /// Downloads a bucket's catalogue as a test, unless that has succeeded within `READ_EVERY`.
    fn try_download(&mut self) -> Result<(), BackendError> {
        let read = lock(&self.status.requests.times).read;
        if self.target.backend.kind() == BackendKind::Bucket
            && read.is_none_or(|at| os::since(at) >= READ_EVERY)
        {
            self.target.catalogue()?;
            lock(&self.status.requests.times).read = Some(os::now());
        }
        Ok(())
    }
}
