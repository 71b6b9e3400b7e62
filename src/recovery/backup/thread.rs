//! Starts the threads of a target, and stops them in the right order.
//!
//! The `backup` thread drives `core::backups`. If the target has an archive, the `archive` thread
//! drives `core::uploads`. They run on every node, but only the leader writes to the target.

use std::io;
use std::time::Duration;

use super::jobs::BackupPerformer;
use super::run::BackupRunner;
use crate::common::os::{GateKey, Sleeper, Worker};
use crate::common::util::stop::Stop;
use crate::recovery::archive::ArchiverHandle;

/// The running threads; dropping this ends them.
pub(crate) struct Thread(pub(in crate::recovery) Vec<TargetThreads>);

/// The threads of one target.
pub(in crate::recovery) struct TargetThreads {
    stop: Stop,
    worker: Worker,
    /// Stops after the `backup` thread, so that the archive sees the last backup.
    archiving: Option<ArchiverHandle>,
}

impl Thread {
    /// Cancels the running backups without waiting for them.
    fn begin_stop(&mut self) {
        self.0.iter_mut().for_each(TargetThreads::begin_stop);
    }

    /// Ends the threads without archiving the pending log entries.
    pub(in crate::recovery) fn cancel(self) {
        self.0
            .iter()
            .filter_map(|threads| threads.archiving.as_ref())
            .for_each(ArchiverHandle::cancel);
    }

    /// Prepares for shutdown. Waits until each archive can restore all writes so far, or until
    /// `is_cancelled` returns true. Running backups to targets without an archive are cancelled.
    /// Returns false if the wait was cancelled.
    pub(crate) fn drain(&mut self, is_cancelled: &mut dyn FnMut() -> bool) -> bool {
        self.0
            .iter_mut()
            .filter(|threads| threads.archiving.is_none())
            .for_each(TargetThreads::begin_stop);
        let mut archives: Vec<_> =
            self.0.iter_mut().filter_map(|threads| threads.archiving.as_mut()).collect();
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

impl Drop for Thread {
    fn drop(&mut self) {
        self.begin_stop();
    }
}

impl TargetThreads {
    pub(in crate::recovery) fn start(
        runner: BackupRunner,
        archiving: Option<ArchiverHandle>,
        probing: GateKey,
    ) -> io::Result<Self> {
        let stop = runner.stop.clone();
        let status = runner.status.clone();
        let report = move |failure| status.with(|state| state.heartbeat_error = failure);
        let heartbeat =
            runner.plan.heartbeat.clone().map(|heartbeat| heartbeat.start(report)).transpose()?;
        let work = move |sleeper: &Sleeper| {
            runner.probe_target();
            drop(probing);
            BackupPerformer::driver(runner, heartbeat).run(sleeper);
        };
        Ok(Self { stop, worker: Worker::spawn("backup", Duration::MAX, work)?, archiving })
    }

    fn begin_stop(&mut self) {
        self.stop.set();
        self.worker.begin_stop();
    }
}
