//! Gathers the facts for the core of a target's full backups, and performs its jobs.
//!
//! `core::backups` decides when each job runs. The steps of the jobs are in the other files of this
//! directory, and `run` has those of a backup.

use super::policy::count_period;
use super::restorable::RestoreWatch;
use super::run::BackupRunner;
use super::target_status::TargetStatus;
use crate::common::findings::{FindingKind, Probe};
use crate::common::os::{self, Worker};
use crate::common::stats::{self, Stat};
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::recovery::core::backup_jobs::{
    BackupFacts, BackupJob, BackupJobEnd, BackupOutcome, BackupReasons, BackupRules, BackupWork,
    LoadedCatalogue, PinOrder, StoredFacts,
};
use crate::recovery::core::backups::BackupCore;
use crate::recovery::core::timetable::{BackupFrequency, ClockTimes};
use crate::recovery::driver::{Driver, Performer};
use crate::recovery::restore::ArchiveStore;
use crate::recovery::restore::catalogue::Catalogue;
use crate::recovery::source::ClusterMember;

pub(super) struct BackupPerformer {
    runner: BackupRunner,
    status: TargetStatus,
    heartbeat: Option<Worker>,
    restore_watch: RestoreWatch,
}

impl BackupPerformer {
    /// Returns the driver of the runner's target, which must have been probed.
    pub(super) fn driver(runner: BackupRunner, heartbeat: Option<Worker>) -> Driver<Self> {
        let (status, restore_watch) = (runner.status.clone(), RestoreWatch::default());
        let mailbox = status.requests.clone();
        let performer = Self { runner, status, heartbeat, restore_watch };
        Driver::new(performer, &mailbox, |performer, now| {
            BackupCore::new(performer.rules(now), now)
        })
    }

    fn rules(&self, now: ClockTimes) -> BackupRules {
        let plan = &self.runner.plan;
        BackupRules {
            frequency: plan.frequency.clone(),
            kind: self.runner.target.backend.kind(),
            alive_every: if plan.log.is_some() { None } else { plan.alive_every },
            first_scheduled: matches!(plan.frequency, BackupFrequency::At(_))
                .then(|| self.first_scheduled(now.wall)),
            is_writable: self.status.with(|state| state.dir_error.is_none()),
        }
    }

    /// The time at which this node first started with the target, which may be `now`.
    fn first_scheduled(&self, now: i64) -> i64 {
        let target = &self.runner.target;
        let mut facts =
            TargetFacts::for_backend(&target.context.folder, "schedule of ", &*target.backend);
        let known = facts.get(TargetFact::Since).and_then(|since| since.parse().ok());
        // A time in the future is from a wrong clock.
        let since = known.unwrap_or(now).min(now);
        facts.record(TargetFact::Since, &since.to_string());
        since
    }

    fn stored_facts(&self) -> StoredFacts {
        let (catalogue, status) = (self.runner.cached_catalogue.as_ref(), &self.status);
        let newest = status.with(|state| Some(state.newest.as_ref()?.data_version().changed));
        StoredFacts {
            has_catalogue: catalogue.is_some(),
            newest,
            newest_scheduled: catalogue.and_then(newest_scheduled),
            has_pins: catalogue.is_some_and(|catalogue| !catalogue.pins.is_empty()),
            is_restorable: newest.is_some()
                && !status.archive(|log| log.timeline().is_none() || log.needs_backup()),
            has_diverged: status.finding(FindingKind::NotRestorable).is_some(),
        }
    }

    fn reasons(&self, now: ClockTimes) -> BackupReasons {
        let (runner, status) = (&self.runner, &self.status);
        let is_unusable =
            status.lost().is_some() || status.must_replace_cold() || runner.has_new_keys();
        BackupReasons {
            for_archive: status.archive(|log| !log.has_backup_failed && log.needs_backup()),
            as_replacement: is_unusable && !status.archive(|log| log.is_closed()),
            for_chain: runner.is_chain_due(now.wall),
            chain_wait: runner.daily_wait(now.wall),
        }
    }

    /// Drops what is known of the target, because another leader may change it.
    fn forget_target(&mut self) {
        let runner = &mut self.runner;
        (runner.cached_catalogue, runner.sent_tag, runner.staged) = (None, None, None);
        runner.forget_rules();
        self.status.set_finding(FindingKind::TargetWarning, None);
        self.status.with(|state| {
            (state.retention, state.lookup_failure, state.check_failure) = (None, None, None);
        });
    }

    fn begin_leading(&mut self) -> Option<LoadedCatalogue> {
        self.forget_target();
        self.status.with(|state| state.dir_error = None);
        self.status.set_finding(FindingKind::OutOfReach, None);
        let loaded = self.runner.load().inspect_err(|error| {
            log::warn!("cannot list the backups at {}: {error}", self.status.destination);
            self.status.record_failure(error);
        });
        let catalogue = loaded.ok()?;
        if let Err(error) = self.runner.target.backend.discard_abandoned() {
            log::warn!("cannot remove the leftovers of earlier uploads: {error}");
        }
        let has_broken_backup = self.runner.has_broken_backup(&catalogue);
        Some(LoadedCatalogue { newest_scheduled: newest_scheduled(&catalogue), has_broken_backup })
    }

    fn end_leading(&mut self) {
        self.forget_target();
        self.status.with(|state| state.next_due = None);
        // No other leader can resolve the finding of a sole voter.
        if !self.runner.host.member().is_some_and(ClusterMember::is_sole_voter) {
            self.status.record_diverged(&*self.runner.host, None);
        }
        self.status.set_finding(FindingKind::DamagedBackup, None);
        self.status.set_finding(FindingKind::LostPin, None);
    }

    fn test_directory(&self, writes: bool) -> bool {
        let backend = &self.runner.target.backend;
        let error = if writes { backend.probe() } else { backend.check() }.err();
        if writes && error.is_none() {
            self.status.record_success();
        }
        self.status.with(|state| state.dir_error = error.as_ref().map(ToString::to_string));
        error.is_none()
    }

    fn prepare_claim(&mut self) -> BackupJobEnd {
        match self.status.find_diverged(&*self.runner.host, &self.runner.stop) {
            Ok(diverged) => {
                self.runner.claimed = diverged;
                BackupJobEnd::Done
            }
            Err(error) => BackupJobEnd::BackedUp(Err(error.to_string())),
        }
    }

    fn back_up(&mut self, is_scheduled: bool) -> BackupJobEnd {
        self.runner.is_scheduled = is_scheduled;
        self.status.set_running(Some(os::unix_milliseconds()));
        let outcome = self.runner.run();
        // An empty database has no backup to hold a claim, and no check follows.
        if self.runner.claimed.take().is_some() && matches!(outcome, Ok(BackupOutcome::Empty)) {
            self.status.record_diverged(&*self.runner.host, None);
        }
        self.status.set_running(None);
        match &outcome {
            Ok(BackupOutcome::Taken | BackupOutcome::Unchanged) => self.status.record_success(),
            Ok(BackupOutcome::Empty) => self.status.with(|state| state.lookup_failure = None),
            Err(error) if self.runner.stop.is_set() => {
                return BackupJobEnd::Cancelled(error.to_string());
            }
            Err(error) => {
                stats::add(Stat::UploadsFailed, 1);
                log::warn!("failed to upload to {}: {error}", self.status.destination);
                self.status.record_failure(error);
                if planted(InjectedBug::FailedBackupIsGreen) {
                    self.runner
                        .cached_catalogue
                        .iter()
                        .for_each(|known| self.status.record_unchanged(known));
                }
            }
        }
        BackupJobEnd::BackedUp(outcome.map_err(|error| error.to_string()))
    }

    fn pin(&mut self, PinOrder { name, id }: PinOrder) -> BackupJobEnd {
        let before = self.status.with(|state| (state.failures, state.last_error.clone()));
        let outcome = self.runner.as_listed_work(|runner| runner.pin(&name, id));
        // An outage during this upload must not count as a failure of the scheduled backups.
        self.status
            .with(|state| ((state.failures, state.last_error), state.outage) = (before, None));
        BackupJobEnd::BackedUp(outcome.map_err(|error| error.to_string()))
    }

    /// Shows the target that its newest backup is still current, if the target has that backup.
    fn send_sign_of_life(&self) -> BackupJobEnd {
        let BackupRunner { plan, target, stop, .. } = &self.runner;
        let is_stored = self.status.newest().is_some() && self.status.lost().is_none();
        if is_stored
            && target.backend.check().is_ok()
            && let Ok(store) = ArchiveStore::new(&plan.writing_address(), plan.keys.clone(), stop)
        {
            return BackupJobEnd::Succeeded(store.offer_sign_of_life());
        }
        BackupJobEnd::Done
    }
}

impl Performer for BackupPerformer {
    type Core = BackupCore;

    fn facts(&self, now: ClockTimes) -> BackupFacts {
        let runner = &self.runner;
        let is_leading = runner.host.may_write();
        BackupFacts {
            is_leading,
            is_archive_opening: self.status.archive(|log| log.is_opening()),
            is_failing: self.status.is_failing(),
            is_unread: !is_leading && runner.target.has_never_read(),
            stored: self.stored_facts(),
            needs: self.reasons(now),
            check: runner.check_facts(),
            changed: runner.host.position().changed,
            expiry_period: runner.plan.span().map(count_period),
        }
    }

    fn perform(&mut self, BackupJob { work, defers_to_takeover }: BackupJob) -> BackupJobEnd {
        self.runner.defers_to_takeover = defers_to_takeover;
        let runner = &mut self.runner;
        match work {
            BackupWork::BeginLeading => return BackupJobEnd::Loaded(self.begin_leading()),
            BackupWork::TestDirectory { writes } => {
                return BackupJobEnd::Succeeded(self.test_directory(writes));
            }
            BackupWork::CheckFiles => {
                return BackupJobEnd::FilesChecked { has_failed: !runner.check_target() };
            }
            BackupWork::ReadNewest => {
                return BackupJobEnd::NewestRead { is_damaged: runner.is_current_backup_damaged() };
            }
            BackupWork::FindNewest { downloads_catalogue } => {
                return BackupJobEnd::Succeeded(runner.find_newest(downloads_catalogue));
            }
            BackupWork::PrepareClaim => return self.prepare_claim(),
            BackupWork::BackUp { is_scheduled } => return self.back_up(is_scheduled),
            BackupWork::Pin(order) => return self.pin(order),
            BackupWork::SendSignOfLife => return self.send_sign_of_life(),
            BackupWork::EndLeading => self.end_leading(),
            BackupWork::TestBucket => runner.check_reach(),
            BackupWork::CheckLocally => runner.repeat_local_checks(),
            BackupWork::CheckPins => runner.check_pins(None),
            BackupWork::CheckRestore(check) => self.restore_watch.check(runner, check),
            BackupWork::ContestClaims => drop(runner.look_for_claims()),
            BackupWork::ReadLifecycleRules => runner.check_rules(),
            BackupWork::Expire => {
                if let Err(error) = runner.expire_by_time() {
                    log::warn!("cannot remove old backups yet: {error}");
                }
            }
            BackupWork::CorrectTime(time) => runner.correct_newest_time(time),
            BackupWork::CallHeartbeat => {
                if self.status.failure(Probe::Heartbeat).is_none() {
                    self.heartbeat.iter().for_each(Worker::wake);
                }
            }
            BackupWork::Announce(time) => self.status.with(|state| state.next_due = Some(time)),
        }
        BackupJobEnd::Done
    }
}

fn newest_scheduled(catalogue: &Catalogue) -> Option<i64> {
    catalogue.taken().rfind(|backup| !backup.is_extra).map(|newest| newest.taken_at)
}
