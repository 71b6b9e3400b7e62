//! The `backup` thread of a target, which takes a backup whenever one is due.
//!
//! Every node runs one such thread per target. On the leader, it follows the `Timetable`, serves
//! on-demand requests, runs the daily check, applies retention, and corrects for jumps of the wall
//! clock. On a follower, it only tests whether the node could back up if it became the leader.
//!
//! This module also owns the target's other threads, such as the one for the *archive* (the Raft
//! log stored between backups), and stops them in the right order. The *catalogue* is the target's
//! list of backups.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{never, select};

use super::carry::writer::SettingsThread;
use super::config::BackupFrequency;
use super::on_demand::{OnDemandError, OnDemandResult};
use super::policy::count_period;
use super::requests::PinRequest;
use super::restorable::RestoreWatch;
use super::run::{BackupOutcome, BackupRunner};
use super::target_status::TargetStatus;
use super::timetable::{ClockTimes, Timetable};
use crate::common::findings::{FindingKind, Probe};
use crate::common::os::{self, GateKey, Sleeper, Worker};
use crate::common::stats::{self, Stat};
use crate::common::util::stop::Stop;
use crate::recovery::archive::{ArchiverHandle, SignOfLife};
use crate::recovery::backends::BackendKind;
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::recovery::restore::ArchiveStore;
use crate::recovery::restore::catalogue::Catalogue;

/// The maximum drift in milliseconds between the wall clock and the monotonic clock per check. More
/// than that counts as a jump.
const DRIFT_MAX: u64 = 10_000;

/// Maximum interval between checks of leadership and the wall clock.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// The same interval while the archive is being opened. It is short, because no write can be
/// restored until the first backup exists.
const OPENING_POLL_EVERY: Duration = Duration::from_millis(50);

/// The longest pause between a follower's attempts to read the catalogue. Each is one request.
const TRY_EVERY_MAX: Duration = Duration::from_hours(1);

/// How often a follower retests a directory that has failed, so that the alarm clears by itself.
const DIR_TEST_EVERY: Duration = Duration::from_mins(1);

/// The running threads; dropping this ends them.
pub struct Thread(pub(super) Vec<TargetThreads>);

/// The threads of one target.
pub(super) struct TargetThreads {
    stop: Stop,
    worker: Worker,
    settings: Option<SettingsThread>,
    /// Stops after the `backup` thread, so that the archive sees the last backup.
    archiving: Option<ArchiverHandle>,
}

impl Thread {
    /// Cancels the running backups without waiting for them.
    pub fn begin_stop(&mut self) {
        self.0.iter_mut().for_each(TargetThreads::begin_stop);
    }

    /// Ends the threads without archiving the pending log entries.
    pub(super) fn cancel(self) {
        self.0
            .iter()
            .filter_map(|threads| threads.archiving.as_ref())
            .for_each(ArchiverHandle::cancel);
    }

    /// Prepares for shutdown. Waits until each archive can restore all writes so far, or until
    /// `is_cancelled` returns true. Running backups to targets without an archive are cancelled.
    pub(crate) fn drain(&mut self, is_cancelled: &mut dyn FnMut() -> bool) {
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
        if !was_cancelled {
            self.0
                .iter()
                .filter_map(|threads| threads.settings.as_ref())
                .for_each(SettingsThread::drain);
        }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.begin_stop();
    }
}

impl TargetThreads {
    pub(super) fn start(
        runner: BackupRunner,
        archiving: Option<ArchiverHandle>,
        settings: Option<SettingsThread>,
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
            BackupScheduler { heartbeat, ..BackupScheduler::new(runner) }.run(sleeper);
        };
        Ok(Self {
            stop,
            worker: Worker::spawn("backup", Duration::MAX, work)?,
            settings,
            archiving,
        })
    }

    fn begin_stop(&mut self) {
        self.stop.set();
        self.worker.begin_stop();
    }
}

/// A runner with its timetable.
pub(super) struct BackupScheduler {
    pub(super) runner: BackupRunner,
    status: TargetStatus,
    heartbeat: Option<Worker>,
    /// Used only without an archive, whose thread sends the signs otherwise.
    sign_of_life: SignOfLife,
    timetable: Timetable,
    began: Instant,
    is_leading: bool,
    /// The wall-clock time of `began`, as computed at the last check.
    zero: i64,
    /// Monotonic time of the newest backup that this process took.
    taken: Option<Duration>,
    /// When this node first ran a cron schedule for the target. It shows whether the first backup
    /// was missed.
    since: Option<i64>,
    /// Monotonic time at which a follower next tries to read the catalogue.
    next_catalogue_read: Duration,
    restore_watch: RestoreWatch,
    /// Monotonic time at which the leader next applies retention by time.
    next_expiry: Duration,
    /// Whether a directory target has passed a write test.
    has_passed_probe: bool,
    /// Monotonic time at which a follower next tests a directory that has failed.
    next_dir_test: Duration,
}

impl BackupScheduler {
    pub(super) fn new(runner: BackupRunner) -> Self {
        let (status, began) = (runner.status.clone(), os::now());
        let now = now(began);
        let timetable = Timetable::new(runner.plan.frequency.clone(), now);
        Self {
            has_passed_probe: status.with(|state| state.dir_error.is_none()),
            next_dir_test: DIR_TEST_EVERY,
            status,
            since: matches!(runner.plan.frequency, BackupFrequency::At(_))
                .then(|| since(&runner, now.wall)),
            next_catalogue_read: Duration::ZERO,
            restore_watch: RestoreWatch::default(),
            next_expiry: Duration::ZERO,
            heartbeat: None,
            sign_of_life: SignOfLife::new(runner.plan.alive_every),
            runner,
            timetable,
            began,
            is_leading: false,
            zero: zero(now),
            taken: None,
        }
    }

    fn run(&mut self, sleeper: &Sleeper) {
        let requests = Arc::clone(&self.status.requests);
        loop {
            let pause = self.tick();
            // An on-demand backup waits like a scheduled one, until the leader is ready.
            let is_ready = self.is_leading && !self.status.archive(|log| log.is_opening());
            let on_demand = if is_ready { requests.backup_requests.clone() } else { never() };
            let pins = if is_ready { requests.pin_requests.clone() } else { never() };
            select! {
                recv(pins) -> request => request.into_iter().for_each(|request| self.pin(request)),
                recv(on_demand) -> first => {
                    let waiting: Vec<_> = first.into_iter().chain(on_demand.try_iter()).collect();
                    let report = self.take_on_demand();
                    waiting.iter().for_each(|reply| drop(reply.send(report.clone())));
                }
                recv(sleeper.0) -> _ => return,
                recv(requests.lookup_requests) -> probe => {
                    if self.is_leading {
                        self.runner.forget_unpinned();
                        self.runner.check_newest();
                        self.restore_watch.check_for_probe(&mut self.runner);
                    } else {
                        self.test_directory();
                    }
                    self.runner.repeat_local_checks();
                    drop(probe);
                }
                default(pause) => {}
            }
        }
    }

    /// Takes a backup if this node leads and one is due. Returns the time until the next check.
    pub(super) fn tick(&mut self) -> Duration {
        let is_due = self.runner.host.is_due();
        if is_due != self.is_leading {
            self.is_leading = is_due;
            self.on_leadership_change();
        }
        self.watch_clock();
        if !is_due {
            self.try_catalogue();
            let has_failed = self.status.with(|state| state.dir_error.is_some());
            if (has_failed || !self.has_passed_probe) && self.now().monotonic >= self.next_dir_test
            {
                self.test_directory();
            }
            return POLL_EVERY;
        }
        if self.status.archive(|log| log.is_opening()) {
            return OPENING_POLL_EVERY;
        }
        if self.runner.is_check_due() {
            self.runner.check_target();
            self.check_restore();
            if self.runner.plan.follows_log() && self.status.gauges().failures == 0 {
                self.send_heartbeat();
            }
        }
        // After a failure, the timetable decides when to try again.
        let is_needed = self.status.archive(|log| !log.has_backup_failed && log.needs_backup());
        let is_unusable = self.status.lost().is_some() || self.status.must_replace_cold();
        let is_lost = (is_unusable || self.runner.has_new_keys())
            && self.status.gauges().failures == 0
            && !self.status.archive(|log| log.is_closed());
        let has_turn = self.timetable.is_due(self.now());
        let is_scheduled = has_turn && !self.timetable.retries_only_extra(self.now());
        let is_long = self.runner.is_chain_due(self.now().wall) && !self.timetable.is_retrying();
        if has_turn || is_needed || is_lost || is_long {
            let is_first = is_needed && self.status.gauges().kept == 0;
            if is_first {
                // The archive's first backup takes the place of the first scheduled one.
                self.timetable.resume(Some(self.now().wall), self.now());
            }
            self.take_one(is_scheduled || is_first || self.runner.plan.follows_log()).ok();
        }
        if self.runner.are_rules_due() {
            self.runner.check_rules();
        }
        self.runner.forget_unpinned();
        self.expire_by_time();
        self.restore_watch.check_if_due(&mut self.runner);
        let now = self.now();
        let wait = self.timetable.wait(now);
        let next = self.runner.daily_wait(now.wall).map_or(wait, |daily| daily.min(wait));
        self.status
            .with(|state| state.next_due = Some(now.wall.saturating_add(os::milliseconds(next))));
        wait.min(POLL_EVERY)
    }

    fn now(&self) -> ClockTimes {
        now(self.began)
    }

    /// Tests whether this follower could back up to a directory target. It writes a file only until
    /// that has succeeded once.
    fn test_directory(&mut self) {
        self.next_dir_test = self.now().monotonic + DIR_TEST_EVERY;
        let backend = &self.runner.target.backend;
        if backend.kind() != BackendKind::Folder {
            return;
        }
        let tested = if self.has_passed_probe { backend.check() } else { backend.probe() };
        if tested.is_ok() && !std::mem::replace(&mut self.has_passed_probe, true) {
            self.status.record_success();
        }
        self.status.with(|state| state.dir_error = tested.err().map(|error| error.to_string()));
    }

    /// Reads a bucket's catalogue on a follower, until that has succeeded once. If the node later
    /// leads, it then knows that a denied read is temporary, and does not overwrite the catalogue.
    fn try_catalogue(&mut self) {
        let now = self.now().monotonic;
        if now < self.next_catalogue_read || !self.runner.target.has_never_read() {
            return;
        }
        self.next_catalogue_read = now + self.timetable.interval().min(TRY_EVERY_MAX);
        self.runner.check_reach();
    }

    /// Applies retention periodically, because backups leave the time span of `keep` even while no
    /// new one is taken.
    fn expire_by_time(&mut self) {
        let now = self.now().monotonic;
        if let Some(span) = self.runner.plan.span()
            && now >= self.next_expiry
        {
            self.next_expiry = now + count_period(span);
            if let Err(error) = self.runner.expire_by_time() {
                log::warn!("cannot remove old backups yet: {error}");
            }
        }
    }

    /// Handles gaining or losing leadership, which makes the cached state of the target stale.
    fn on_leadership_change(&mut self) {
        self.runner.cached_catalogue = None;
        self.runner.sent_tag = None;
        self.runner.staged = None;
        self.runner.forget_rules();
        self.status.with(|state| state.retention = None);
        self.status.set_finding(FindingKind::TargetWarning, None);
        self.taken = None;
        self.status.with(|state| (state.lookup_failure, state.check_failure) = (None, None));
        if !self.is_leading {
            self.status.with(|state| state.next_due = None);
            // No other leader can resolve the finding of a sole voter.
            if !self.runner.host.is_sole_voter() {
                self.status.record_diverged(&*self.runner.host, None);
            }
            self.status.set_finding(FindingKind::DamagedBackup, None);
            self.status.set_finding(FindingKind::LostPin, None);
            return;
        }
        // A leader's own backups show whether the directory works.
        self.status.with(|state| state.dir_error = None);
        self.status.set_finding(FindingKind::OutOfReach, None);
        match self.runner.load() {
            Ok(catalogue) => {
                if let Err(error) = self.runner.target.backend.discard_abandoned() {
                    log::warn!("cannot remove the leftovers of earlier uploads: {error}");
                }
                self.resume(&catalogue);
                self.restore_watch.renew();
                if self.runner.has_broken_backup(&catalogue) {
                    self.runner.check_target();
                } else if self.runner.has_pins() {
                    self.runner.check_pins(None);
                }
            }
            Err(error) => {
                let destination = self.runner.target.describe();
                log::warn!("cannot list the backups at {destination}: {error}");
                self.status.record_failure(&error);
                self.timetable.failed(self.now());
            }
        }
    }

    /// Reschedules from the newest scheduled backup in the catalogue.
    fn resume(&mut self, catalogue: &Catalogue) {
        let newest =
            catalogue.taken().rfind(|backup| !backup.is_extra).map(|newest| newest.taken_at);
        let now = self.now();
        self.timetable.resume(newest.or(self.since.filter(|since| *since <= now.wall)), now);
    }

    /// Handles a wall-clock jump: corrects the time of this process's last backup, or else
    /// reschedules.
    fn watch_clock(&mut self) {
        let now = self.now();
        let before = std::mem::replace(&mut self.zero, zero(now));
        if before.abs_diff(self.zero) <= DRIFT_MAX || !self.is_leading {
            return;
        }
        // Update the backups' ages now, because a host without a hardware clock may be switched off
        // again before the next update.
        self.next_expiry = Duration::ZERO;
        if let Some(taken) = self.taken {
            let age = os::milliseconds(now.monotonic.saturating_sub(taken));
            self.runner.correct_newest_time(now.wall.saturating_sub(age));
        } else if let Some(catalogue) = self.runner.cached_catalogue.clone() {
            self.resume(&catalogue);
        }
    }

    fn check_restore(&mut self) {
        self.restore_watch.renew();
        self.restore_watch.check_if_due(&mut self.runner);
    }

    /// Calls the heartbeat URL, unless the backup has a broken index or the archive has a problem.
    fn send_heartbeat(&self) {
        if self.status.newest().is_some() && self.status.failure(Probe::Heartbeat).is_none() {
            self.heartbeat.iter().for_each(Worker::wake);
        }
    }

    /// Shows the target that its newest backup is still current, if the target has that backup.
    fn send_sign_of_life(&mut self) {
        let BackupRunner { plan, target, stop, .. } = &self.runner;
        let is_stored = self.status.newest().is_some() && self.status.lost().is_none();
        if is_stored
            && target.backend.check().is_ok()
            && let Ok(store) = ArchiveStore::new(&plan.writing_address(), plan.keys.clone(), stop)
        {
            self.sign_of_life.send_if_due(&store);
        }
    }

    fn pin(&mut self, PinRequest { name, id, reply }: PinRequest) {
        let before = self.status.with(|state| (state.failures, state.last_error.clone()));
        let outcome = self.runner.as_listed_work(|runner| runner.pin(&name, id));
        // An outage during this upload must not count as a failure of the scheduled backups.
        self.status
            .with(|state| ((state.failures, state.last_error), state.outage) = (before, None));
        reply.send(outcome.map_err(|error| OnDemandError::Failed(error.to_string()))).ok();
    }

    /// Takes a backup that contains all writes so far.
    pub(super) fn take_on_demand(&mut self) -> OnDemandResult {
        self.runner.unattended_since = None;
        // Repeating the check clears the alarm of the previous one, and finds files that have
        // reappeared.
        if self.runner.plan.span().is_some() && self.runner.plan.log.is_some()
            || !self.runner.damaged.is_empty()
            || self.status.with(|state| state.check_failure.is_some())
            || self.status.archive(|log| log.has_missed_file || !log.losses().is_empty())
            || self.runner.is_current_backup_damaged()
        {
            self.runner.check_target();
        } else if self.runner.has_pins() {
            self.runner.check_pins(None);
        }
        if self.status.with(|state| std::mem::take(&mut state.wants_claim)) {
            let diverged = self.status.find_diverged(&*self.runner.host, &self.runner.stop);
            self.runner.claimed =
                diverged.map_err(|error| OnDemandError::Failed(error.to_string()))?;
        }
        let goal = self.runner.host.position().changed;
        // Take an unscheduled backup. After a load (a replacement of the database), the archive
        // first gets the state right after it, so a second backup may be needed.
        let first = self.take_one(false)?;
        self.runner.check_rules();
        let is_old =
            self.status.newest().is_some_and(|backup| backup.data_version().changed < goal);
        if is_old { self.take_one(false) } else { Ok(first) }
    }

    /// Takes one backup. An unscheduled one does not affect the timetable, because frequent loads
    /// would otherwise keep postponing the scheduled backup.
    fn take_one(&mut self, is_scheduled: bool) -> OnDemandResult {
        let now = self.now();
        self.runner.is_scheduled = is_scheduled;
        if is_scheduled {
            self.timetable.start(now);
        }
        self.status.set_running(Some(now.wall));
        let outcome = self.runner.run();
        // An empty database has no backup to hold a claim, and no check follows.
        if self.runner.claimed.take().is_some() && matches!(outcome, Ok(BackupOutcome::Empty)) {
            self.status.record_diverged(&*self.runner.host, None);
        }
        self.status.set_running(None);
        match &outcome {
            Ok(outcome @ (BackupOutcome::Taken | BackupOutcome::Unchanged)) => {
                if *outcome == BackupOutcome::Taken {
                    self.taken = Some(now.monotonic);
                } else if self.runner.plan.log.is_none() && self.sign_of_life.is_due() {
                    self.send_sign_of_life();
                }
                if is_scheduled {
                    self.timetable.succeeded(self.now());
                } else {
                    self.timetable.extra_succeeded();
                }
                self.status.record_success();
                self.check_restore();
                self.send_heartbeat();
            }
            // Retry soon, because the first tables may be created at any time.
            Ok(BackupOutcome::Empty) => {
                self.status.with(|state| state.lookup_failure = None);
                self.timetable.failed(self.now());
            }
            Err(_) if self.runner.stop.is_set() => {}
            Err(error) => {
                stats::add(Stat::UploadsFailed, 1);
                let destination = self.runner.target.describe();
                log::warn!("failed to upload to {destination}: {error}");
                if is_scheduled {
                    self.timetable.failed(self.now());
                } else {
                    self.timetable.extra_failed(self.now());
                }
                self.status.record_failure(error);
            }
        }
        outcome.map_err(|error| OnDemandError::Failed(error.to_string()))
    }
}

/// The time at which this node first started with the runner's target, which may be `now`.
fn since(runner: &BackupRunner, now: i64) -> i64 {
    let target = &runner.target;
    let mut facts =
        TargetFacts::for_backend(&target.context.folder, "schedule of ", &*target.backend);
    let known = facts.get(TargetFact::Since).and_then(|since| since.parse().ok());
    // A time in the future is from a wrong clock.
    let since = known.unwrap_or(now).min(now);
    facts.record(TargetFact::Since, &since.to_string());
    since
}

fn now(began: Instant) -> ClockTimes {
    ClockTimes { monotonic: os::since(began), wall: os::unix_milliseconds() }
}

/// The wall-clock time at which the monotonic time was zero.
fn zero(now: ClockTimes) -> i64 {
    now.wall.saturating_sub(os::milliseconds(now.monotonic))
}
