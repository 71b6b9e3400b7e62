//! Starts the tasks of a target, and stops them in the right order.
//!
//! One task runs `core::backups`. If the target has an archive, another one runs `core::uploads`.
//! They run on every node, but only the leader writes to the target.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::checks::local_checks::probe_target;
use super::jobs::job::TargetLink;
use super::jobs::performer::BackupPerformer;
use crate::common::os::Gate;
use crate::common::util::stop::Stop;
use crate::recovery::archive::{self, ArchiveProgress, ArchiverHandle, Peers};
use crate::recovery::core::state::TargetEvent;
use crate::recovery::driver::TaskHandle;

/// The tasks of all targets; dropping this ends them.
pub(crate) struct RunningTargets(pub(in crate::recovery) Vec<TargetTasks>);

/// The tasks of one target.
pub(in crate::recovery) struct TargetTasks {
    stop: Stop,
    backups: TaskHandle,
    /// Stops after `backups`, so that the archive sees the last backup.
    archiving: Option<ArchiverHandle>,
}

impl RunningTargets {
    /// Cancels the running backups without waiting for them.
    fn begin_stop(&mut self) {
        self.0.iter_mut().for_each(TargetTasks::begin_stop);
    }

    /// Ends the tasks without archiving the pending log entries.
    pub(in crate::recovery) fn cancel(self) {
        self.0.iter().filter_map(|tasks| tasks.archiving.as_ref()).for_each(ArchiverHandle::cancel);
    }

    /// Prepares for shutdown. Waits until each archive can restore all writes so far, or until
    /// `is_cancelled` returns true. Running backups to targets without an archive are cancelled.
    /// Returns false if the wait was cancelled.
    pub(crate) fn drain(&mut self, is_cancelled: &mut dyn FnMut() -> bool) -> bool {
        self.0
            .iter_mut()
            .filter(|tasks| tasks.archiving.is_none())
            .for_each(TargetTasks::begin_stop);
        let mut archives: Vec<_> =
            self.0.iter_mut().filter_map(|tasks| tasks.archiving.as_mut()).collect();
        archives.iter().for_each(|archive| archive.send_now());
        // Drain healthy archives first, because a supervisor may kill the node while it waits for
        // an unavailable target.
        archives.sort_by_cached_key(|archive| archive.has_alarm());
        let mut was_cancelled = false;
        for archive in archives {
            archive.drain(&mut || {
                was_cancelled |= is_cancelled();
                was_cancelled
            });
        }
        !was_cancelled
    }
}

impl Drop for RunningTargets {
    fn drop(&mut self) {
        self.begin_stop();
    }
}

impl TargetTasks {
    /// Any call to a target may hang, so only these tasks access it. The first one probes the target,
    /// which creates a missing directory. The returned gate opens after that.
    pub(in crate::recovery) fn start(
        link: TargetLink,
        peers: Arc<dyn Peers>,
        progress: &ArchiveProgress,
    ) -> io::Result<(Self, Gate)> {
        let (status, host, context) =
            (link.status.clone(), Arc::clone(&link.host), link.target.context.clone());
        let heartbeat = status.plan.heartbeat.clone().map(|heartbeat| {
            let reporter = status.clone();
            let report = move |error| reporter.report(TargetEvent::HeartbeatCalled(error));
            heartbeat.start(status.state.driver(), || true, report)
        });
        let (probing, probed) = Gate::closed();
        // `protect` has probed its target, and its archives must not wait for the other driver.
        let probing = host.member().is_some().then_some(probing);
        let backups = status.requests.start_task(Duration::MAX, move || {
            probe_target(link.job());
            drop(probing);
            BackupPerformer::runner(link, heartbeat)
        });
        let mut tasks = Self { stop: context.stop, backups, archiving: None };
        let (dir, gate) = (&context.folder, probed.clone());
        let started = archive::start(&status.archive, dir, &host, peers, progress, gate);
        tasks.archiving = started.inspect_err(|_| tasks.begin_stop())?;
        Ok((tasks, probed))
    }

    fn begin_stop(&mut self) {
        self.stop.set();
        self.backups.begin_stop();
    }
}
