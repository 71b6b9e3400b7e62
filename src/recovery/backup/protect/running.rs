//! Runs the protection of a file: the tasks of its target, and the loop that records the file's
//! changes.
//!
//! A *round* records the changes as one log entry. The next round begins only once the target has
//! that entry, so an outage needs no disk space, and ends with one entry for all its changes.

use std::sync::Arc;
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use super::confirmation::Confirmation;
use super::error::ProtectError;
use super::source::ProtectedFile;
use super::{Protection, Reporter};
use crate::common::duration;
use crate::common::findings::Probe;
use crate::common::os::{self};
use crate::common::util::stop::Stop;
use crate::recovery::archive::{ArchiveProgress, NoPeers};
use crate::recovery::backup::heartbeat::{HeartbeatHandle, MonitorHeartbeat};
use crate::recovery::backup::jobs::job::TargetLink;
use crate::recovery::backup::requests::on_demand::{OnDemandError, send_log};
use crate::recovery::backup::requests::sync::sync_and_check;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::backup::tasks::{RunningTargets, TargetTasks};
use crate::recovery::core::backup_jobs::BackupRequest;
use crate::recovery::core::state::archive::{Acceptance, ArchiveEvent, ArchiveState};
use crate::recovery::core::uploads::UploadRequest;
use crate::recovery::driver::Driver;
use crate::recovery::source::Source;

/// The pause between two polls of the WAL. By default, SQLite overwrites it after 1,000 frames, so
/// the pause is shorter after a poll that has found `BUSY_PAGES`.
const POLL_EVERY: Duration = Duration::from_millis(100);
const BUSY_POLL_EVERY: Duration = Duration::from_millis(10);
const BUSY_PAGES: usize = 100;

/// Reading pages may take at most one part in this many of the time.
const SCAN_SHARE: u32 = 10;

/// All pages are compared this often, which finds changes that SQLite has not made.
const RESCAN_EVERY: Duration = Duration::from_hours(1);

/// The longest pause before a rejected file is copied and checked again.
const RECHECK_MAX: Duration = Duration::from_mins(10);

/// The pause after a daily check that could not run.
const CHECK_RETRY: Duration = Duration::from_hours(1);

/// The heartbeat URL is called after this many intervals: each minute by default.
const HEARTBEAT_INTERVALS: u32 = 6;

/// A round that is later than this and than the interval has missed its turn.
const LATE_MIN: Duration = Duration::from_secs(10);

/// How long a stopping process waits for the last check of its files, unless a backup is running.
const LAST_CHECK_MAX: Duration = Duration::from_mins(1);

/// A protection whose tasks are running.
pub(super) struct RunningProtection {
    source: Arc<ProtectedFile>,
    status: TargetStatus,
    confirmation: Confirmation,
    tasks: RunningTargets,
    every: Duration,
    heartbeat: Option<MonitorHeartbeat>,
}

/// The times at which the loop does its work.
struct RoundSchedule {
    round: Instant,
    rescan: Instant,
    check: Instant,
    heartbeat: Instant,
    /// The number of consecutive rounds that have rejected the file.
    rejections: u32,
    has_reported_delay: bool,
}

impl Drop for RunningProtection {
    fn drop(&mut self) {
        self.source.stop.set();
    }
}

impl RunningProtection {
    pub(super) fn start(protection: Protection) -> Result<Self, ProtectError> {
        let store = protection.store()?;
        let Protection { mut plan, target, source, every, .. } = protection;
        let heartbeat = plan.heartbeat.take();
        let status = TargetStatus::new(target.describe(), &plan, &Driver::start()?);
        // Nobody could accept an emptied target by hand, and the start has checked its disk. Only a
        // command may look empty while it is unavailable.
        let acceptance = (plan.address.kind != "exec").then_some(Acceptance::Stated);
        status.archive.report(ArchiveEvent::Accepted(acceptance));
        let link = TargetLink { target, host: source.clone(), status: status.clone() };
        let (tasks, _) = TargetTasks::start(link, Arc::new(NoPeers), &ArchiveProgress::new(1))?;
        let tasks = RunningTargets(vec![tasks]);
        let confirmation = Confirmation::new(Arc::clone(&source), status.clone(), store);
        Ok(Self { source, status, confirmation, tasks, every, heartbeat })
    }

    /// Waits until the target can restore the recorded state, and has any full backup that is due.
    pub(super) fn finish_once(&mut self) -> Result<(), ProtectError> {
        let status = &self.status;
        let keep_waiting = &|| status.long_outage().is_none();
        let sync = || {
            send_log(status, keep_waiting)?;
            status.requests.send(BackupRequest::Settle).wait(keep_waiting);
            sync_and_check(status, self.source.applied(), false, keep_waiting)
        };
        sync().map_err(|error| {
            ProtectError::target(status.long_outage().unwrap_or(error.to_string()))
        })?;
        if self.source.is_check_due() {
            self.source.checked_copy()?;
            send_log(status, keep_waiting).map_err(ProtectError::target)?;
        }
        // The next run would only begin this verification of a new backup again.
        while status.archive(ArchiveState::awaits_verification) {
            sleep(POLL_EVERY);
        }
        os::lock(&self.source.recorder).judge.check_accepted()?;
        self.source.compact()?;
        self.confirmation.confirm(Probe::Sync)?;
        self.send_sign_of_life()?;
        if self.confirmation.known_problem(Probe::Heartbeat).is_none() {
            self.heartbeat.iter().for_each(MonitorHeartbeat::call_now);
        }
        Ok(())
    }

    /// Records the file's changes until `finish` is set, and then uploads the last ones.
    pub(super) fn run(&mut self, finish: &Stop) -> Result<(), ProtectError> {
        let heartbeat = self.start_heartbeat();
        let now = os::now();
        let mut schedule = RoundSchedule {
            round: now + self.round_period(),
            rescan: now + RESCAN_EVERY,
            check: now,
            heartbeat: now,
            rejections: 0,
            has_reported_delay: false,
        };
        let (mut reporter, mut check) = (Reporter::default(), None::<JoinHandle<()>>);
        self.announce_round(&schedule);
        // The archiver sends its first sign only after a period, which a process may not outlive.
        drop(self.status.archive.request(UploadRequest::HurrySignOfLife));
        while !finish.is_set() {
            let pause = self.poll();
            if os::now() >= schedule.round && self.source.is_archived() {
                self.round(&mut schedule);
                if check.as_ref().is_none_or(JoinHandle::is_finished) {
                    check = self.start_check(&mut schedule)?;
                }
            }
            if self.report(&mut reporter) && os::now() >= schedule.heartbeat {
                heartbeat.iter().for_each(HeartbeatHandle::call_soon);
                schedule.heartbeat = os::now() + self.every * HEARTBEAT_INTERVALS;
            }
            sleep(pause.min(self.round_period()));
        }
        drop(heartbeat);
        self.finish_running()
    }

    /// Uploads the last changes. Succeeds only if a restore then gives the file.
    fn finish_running(&mut self) -> Result<(), ProtectError> {
        let recorded = self.source.record();
        self.tasks.drain(&mut || false);
        recorded?;
        let (status, began) = (&self.status, os::now());
        if !status.archive(|log| log.can_restore(self.source.applied())) {
            return Err(ProtectError::target(
                "the newest changes are not at the target: start again to upload them",
            ));
        }
        let keep_waiting = &|| {
            status.long_outage().is_none()
                && (status.is_running() || os::since(began) < LAST_CHECK_MAX)
        };
        sync_and_check(status, self.source.applied(), false, keep_waiting).map_err(|error| {
            let reason = match error {
                OnDemandError::Ended => "it does not respond".to_owned(),
                error => error.to_string(),
            };
            ProtectError::target(format!("cannot confirm that the target has the file: {reason}"))
        })?;
        os::lock(&self.source.recorder).judge.check_accepted()?;
        self.confirmation.confirm(Probe::Sync)?;
        self.send_sign_of_life()
    }

    /// Starts the task that calls the heartbeat URL, each time after it has asked the target.
    fn start_heartbeat(&mut self) -> Option<HeartbeatHandle> {
        let (mut confirmation, mut had_failed) = (self.confirmation.clone(), false);
        let is_good = move || {
            let failure = confirmation.confirm(Probe::Heartbeat).err();
            if let Some(error) = failure.as_ref().filter(|_| !had_failed) {
                log::warn!("the heartbeat is left out: {error}");
            }
            had_failed = failure.is_some();
            !had_failed
        };
        Some(self.heartbeat.take()?.start(self.status.state.driver(), is_good, drop))
    }

    /// Sets the time after which the next round counts as missed, for example because the target
    /// hangs or the process is frozen.
    fn announce_round(&self, schedule: &RoundSchedule) {
        let deadline = schedule.round.max(os::now()) + self.every.max(LATE_MIN);
        os::lock(&self.source.vigil).deadline = Some(deadline);
    }

    /// Waits until the archiver has stored the last sighting and a sign of life.
    fn send_sign_of_life(&self) -> Result<(), ProtectError> {
        let (reply, began) = (self.status.archive.request(UploadRequest::FlushAndSign), os::now());
        let answer = reply.and_then(|reply| reply.wait(&|| os::since(began) <= LAST_CHECK_MAX));
        let answer = answer.unwrap_or_else(|| Err("the target does not respond".to_owned()));
        answer.map_err(ProtectError::target)
    }

    /// Polls the file, and returns the pause before the next poll.
    fn poll(&self) -> Duration {
        let mut recorder = os::lock(&self.source.recorder);
        let began = os::now();
        // A round reports any error, and the next poll continues where this one began.
        match recorder.watcher.poll().unwrap_or(0) {
            BUSY_PAGES.. => BUSY_POLL_EVERY,
            // Each poll reads the uncommitted frames again that a crashed application has left.
            0 => POLL_EVERY.max(os::since(began) * SCAN_SHARE),
            _ => POLL_EVERY,
        }
    }

    /// A tenth of the interval is left for the upload.
    fn round_period(&self) -> Duration {
        self.every - self.every / 10
    }

    fn round(&self, schedule: &mut RoundSchedule) {
        let began = os::now();
        if began >= schedule.rescan {
            os::lock(&self.source.recorder).watcher.rescan();
            schedule.rescan = began + RESCAN_EVERY;
        }
        let result = self.source.record();
        let is_rejected = os::lock(&self.source.recorder).judge.rejection.is_some();
        schedule.rejections = if is_rejected { schedule.rejections + 1 } else { 0 };
        let pause = match result {
            Ok(busy) => busy * SCAN_SHARE,
            Err(_) if is_rejected => os::backoff(self.every, RECHECK_MAX, schedule.rejections / 4),
            // A failure that has taken long may have read the file again and again.
            Err(_) => os::since(began) * 2,
        };
        if result.is_ok()
            && pause > self.every.max(Duration::from_secs(1))
            && !schedule.has_reported_delay
        {
            schedule.has_reported_delay = true;
            log::warn!(
                "reading the file took {}, so the next changes wait for up to {}. Such scans are \
                 rare if the application uses PRAGMA journal_mode=WAL and keeps a connection open",
                duration::print(pause / SCAN_SHARE),
                duration::print(pause)
            );
        }
        schedule.round = began + pause.max(self.round_period());
        self.announce_round(schedule);
        os::return_memory();
    }

    /// Starts the daily integrity check on another thread, if it is due.
    fn start_check(&self, schedule: &mut RoundSchedule) -> std::io::Result<Option<JoinHandle<()>>> {
        let is_idle = !self.status.is_running() && !self.status.archive(ArchiveState::needs_backup);
        if os::now() < schedule.check || !is_idle || !self.source.is_check_due() {
            return Ok(None);
        }
        schedule.check = os::now() + CHECK_RETRY;
        let source = Arc::clone(&self.source);
        let check = move || {
            if let Err(error) = source.checked_copy() {
                log::warn!("the daily integrity check has failed: {error}");
            }
        };
        os::spawn("check", check).map(Some)
    }

    /// Logs a new problem or the end of one. Returns whether the target can restore the file.
    fn report(&self, reporter: &mut Reporter) -> bool {
        let failure = os::lock(&self.source.failure).clone();
        let problem = failure.or_else(|| self.confirmation.known_problem(Probe::Heartbeat));
        // No round begins until the target has taken the last entry.
        if !self.source.is_archived() && self.status.archive(|log| log.error.is_some()) {
            os::lock(&self.source.vigil).is_interrupted = true;
        }
        let is_protected = problem.is_none() && self.status.archive(|log| log.can_restore(0));
        if problem.is_some() || is_protected {
            reporter.report(problem);
        }
        is_protected
    }
}
