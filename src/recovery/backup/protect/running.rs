//! Polls a file whose targets have accepted it, records its changes, and uploads the last ones.
//!
//! A *round* records the changes as one log entry. The next round begins only once a target has that
//! entry, so an outage of all targets needs no disk space, and ends with one entry for all its changes.
//! After a round without changes, the file *rests* until the kernel reports the next one.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use super::confirmation::{Confirmation, LAST_CHECK_MAX};
use super::error::ProtectError;
use super::schedule::{RoundEnd, RoundSchedule, SCAN_SHARE};
use super::source::ProtectedFile;
use super::uploads::Uploads;
use crate::common::duration;
use crate::common::findings::Probe;
use crate::common::os;
use crate::recovery::backup::requests::on_demand::send_log;
use crate::recovery::core::backup_jobs::BackupRequest;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::driver::{Driver, Mailbox, POLL_EVERY, Task, TaskHandle};
use crate::recovery::source::Source as _;

/// The pause after a daily check that could not run.
const CHECK_RETRY: Duration = Duration::from_hours(1);

/// The pause while a full backup copies the file, and so polls it too.
const COPYING_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct RunningFile {
    pub(super) source: Arc<ProtectedFile>,
    pub(super) uploads: Uploads,
    schedule: RoundSchedule,
    every: Duration,
    is_resting: bool,
    /// The last entry and the health of the source, as the targets' tasks were last told.
    announced: (u64, bool),
    check: Option<TaskHandle>,
    has_reported_delay: bool,
}

/// Checks the integrity of a changed file once a day, unless a full backup has done so.
struct DailyCheck(Arc<ProtectedFile>, Box<dyn Fn() + Send>);

impl Task for DailyCheck {
    fn turn(&mut self, _: &dyn Fn() -> bool) -> Duration {
        if self.0.is_check_due() {
            if let Err(error) = self.0.check() {
                log::warn!(
                    "the daily integrity check of {} has failed: {error}",
                    self.0.options.name()
                );
            }
            (self.1)();
        }
        CHECK_RETRY
    }
}

impl RunningFile {
    pub(super) fn new(source: Arc<ProtectedFile>, uploads: Uploads, every: Duration) -> Self {
        let (schedule, announced) =
            (RoundSchedule::new(every, os::now()), (source.applied(), true));
        os::lock(&source.vigil).deadline = Some(schedule.deadline(os::now()));
        Self {
            source,
            uploads,
            schedule,
            every,
            is_resting: false,
            announced,
            check: None,
            has_reported_delay: false,
        }
    }

    /// Does what is due, and returns the pause until the next turn. Returns `None` instead of beginning
    /// a round if the file `is_gone`. The daily check runs on `checks`.
    pub(super) fn turn(&mut self, is_gone: &dyn Fn() -> bool, checks: &Driver) -> Option<Duration> {
        self.uploads.collect_attempts();
        self.drop_shared_copy();
        if self.source.recorder.try_lock().is_err() {
            return Some(COPYING_PAUSE);
        }
        // A mount can hide the file without an event.
        let is_undisturbed = || os::lock(&self.source.vigil).is_resting() && !is_gone();
        if self.is_resting && (!is_undisturbed() || self.schedule.is_rescan_due(os::now())) {
            self.end_rest();
        }
        if !self.is_resting && os::now() >= self.schedule.round {
            if is_gone() {
                os::lock(&self.source.vigil).is_interrupted = true;
                return None;
            }
            self.round_if_archived(checks);
        }
        if !self.is_resting {
            self.poll_if_due();
        }
        self.announce();
        Some(self.schedule.pause(os::now(), self.is_resting))
    }

    fn end_rest(&mut self) {
        self.is_resting = false;
        self.schedule.end_rest(os::now());
        let mut vigil = os::lock(&self.source.vigil);
        vigil.end_rest();
        vigil.deadline = Some(self.schedule.deadline(os::now()));
    }

    fn drop_shared_copy(&self) {
        if let Ok(mut copy) = self.source.shared_copy.try_lock() {
            copy.take_if(|_| !self.uploads.is_backing_up());
        }
    }

    fn announce(&mut self) {
        let now = (self.source.applied(), self.source.is_current());
        if std::mem::replace(&mut self.announced, now) != now {
            self.uploads.nudge_tasks();
        }
    }

    fn poll_if_due(&mut self) {
        let mut recorder = os::lock(&self.source.recorder);
        if recorder.watcher.has_new_write() {
            self.schedule.hurry_poll();
        }
        let began = os::now();
        if self.schedule.is_poll_due(began) {
            // A round reports any error, and the next poll continues where this one began.
            let pages = recorder.watcher.poll().unwrap_or(0);
            self.schedule.end_poll(began, os::now(), pages, recorder.watcher.is_watched());
            recorder.release();
        }
    }

    fn round_if_archived(&mut self, checks: &Driver) {
        if !self.uploads.is_archived() {
            let has_failed =
                |target: &Arc<Confirmation>| target.status.archive(|log| log.error.is_some());
            os::lock(&self.source.vigil).is_interrupted |=
                self.uploads.joined.values().all(has_failed);
            return;
        }
        let before = self.source.applied();
        let is_idle = self.round().is_ok() && self.source.applied() == before;
        self.check.take_if(|_| !self.source.is_check_due());
        if self.check.is_none() && self.source.is_check_due() && !self.uploads.is_backing_up() {
            let check = DailyCheck(Arc::clone(&self.source), Box::new(self.source.waker()));
            self.check = Some(Mailbox::<(), ()>::new(checks).start_task(Duration::ZERO, || check));
        }
        if is_idle {
            let mut recorder = os::lock(&self.source.recorder);
            if let Some(rest) = recorder.watcher.rest() {
                os::lock(&self.source.vigil).begin_rest(rest);
                self.is_resting = true;
            }
            recorder.release();
        }
    }

    fn round(&mut self) -> Result<(), ProtectError> {
        let began = os::now();
        if self.schedule.begin_round(began) {
            os::lock(&self.source.recorder).watcher.rescan();
        }
        // A state directory that cannot be written makes the next step fail too.
        if let Err(error) = self.uploads.compact() {
            log::warn!("cannot free space in the state directory: {error}");
        }
        let result = self.source.record();
        let end = match result {
            Ok(busy) => RoundEnd::Recorded(busy),
            Err(_) if os::lock(&self.source.recorder).judge.rejection.is_some() => {
                RoundEnd::Rejected
            }
            Err(_) => RoundEnd::Failed,
        };
        let pause = self.schedule.end_round(began, os::now(), end);
        let is_slow = result.is_ok() && pause > self.every.max(Duration::from_secs(1));
        if is_slow && !std::mem::replace(&mut self.has_reported_delay, true) {
            log::warn!(
                "reading {} took {}, so its next changes wait for up to {}. Such scans are rare if \
                 the application uses PRAGMA journal_mode=WAL and keeps a connection open",
                self.source.options.name(),
                duration::print(pause / SCAN_SHARE),
                duration::print(pause)
            );
        }
        os::lock(&self.source.vigil).deadline = Some(self.schedule.deadline(os::now()));
        result.map(drop)
    }

    /// Records the present state at once, and has the targets begin its upload.
    pub(super) fn record_now(&mut self) -> Result<(), ProtectError> {
        if self.is_resting {
            self.end_rest();
        }
        let recorded = self.round();
        self.announce();
        recorded
    }

    /// For `--once`: waits until each target can restore the recorded state, and has any full backup
    /// that is due.
    pub(super) fn finish_once(&mut self) -> Result<(), ProtectError> {
        let source = Arc::clone(&self.source);
        self.finish_each(|target| {
            let (status, keep_waiting) =
                (&target.status, &|| target.status.long_outage().is_none());
            // The sync reports a failure.
            if send_log(status, keep_waiting).is_ok() {
                status.requests.send(BackupRequest::Settle).wait(keep_waiting);
            }
            target.sync(&|| true)?;
            if source.is_check_due() {
                source.check()?;
                send_log(status, keep_waiting).map_err(ProtectError::target)?;
            }
            // The next run would only begin this verification of a new backup again.
            while status.archive(ArchiveState::awaits_verification) {
                sleep(POLL_EVERY);
            }
            Ok(())
        })
    }

    /// Waits for the upload of the last changes. Succeeds only if a restore then gives the file.
    pub(super) fn finish(&mut self) -> Result<(), ProtectError> {
        self.uploads.drain();
        let applied = self.source.applied();
        self.finish_each(|target| {
            let (status, began) = (&target.status, os::now());
            if !status.archive(|log| log.can_restore(applied)) {
                return Err(ProtectError::target(format!(
                    "the newest changes are not at {}: start again to upload them",
                    status.destination
                )));
            }
            target.sync(&|| status.is_running() || os::since(began) < LAST_CHECK_MAX)
        })
    }

    /// Confirms each target after its `sync`, also if another one has failed. Returns the first error.
    fn finish_each(
        &mut self,
        sync: impl Fn(&Confirmation) -> Result<(), ProtectError>,
    ) -> Result<(), ProtectError> {
        let finish = |target: &Arc<Confirmation>| {
            sync(target)?;
            os::lock(&self.source.recorder).judge.check_accepted()?;
            target.confirm(Probe::Sync)?;
            target.send_sign_of_life()
        };
        let results = Vec::from_iter(self.uploads.joined.values().map(finish));
        let absent =
            std::mem::take(&mut self.uploads.absent).into_values().map(|target| Err(target.error));
        let compacted = self.uploads.compact().map_err(Into::into);
        results.into_iter().chain(absent).chain([compacted]).collect()
    }
}
