//! Gathers the facts for the core of a target's full backups, and performs its jobs.
//!
//! `core::backups` decides when each job runs. The steps of the jobs are in this directory, `checks`,
//! `removal` and `requests::pinning`. `run` has those of a backup.

use super::chain;
use super::job::{Job, TargetLink};
use super::reconcile::CatalogueKeeper;
use super::run::BackupTaker;
use crate::common::findings::Probe;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::recovery::backup::checks::backup_check::{self, BackupCheck};
use crate::recovery::backup::checks::restorable::RestoreWatch;
use crate::recovery::backup::checks::{daily_check, lifecycle, local_checks, lookup, pin_check};
use crate::recovery::backup::heartbeat::HeartbeatHandle;
use crate::recovery::backup::requests::pinning;
use crate::recovery::core::backup_jobs::{
    BackupJob, BackupJobEnd, BackupOutcome, BackupReasons, BackupRules, BackupWork,
    LoadedCatalogue, PinOrder, ScheduleFacts, StoredFacts,
};
use crate::recovery::core::backups::BackupCore;
use crate::recovery::core::policy::count_period;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::core::state::{AttemptEvent, TargetEvent, TargetState};
use crate::recovery::core::timetable::{BackupFrequency, ClockTimes};
use crate::recovery::driver::{CoreRunner, Performer};
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::{ArchiveStore, TimelineDivergence};
use crate::recovery::source::ClusterMember;

pub(in crate::recovery::backup) struct BackupPerformer {
    link: TargetLink,
    parts: JobParts,
    heartbeat: Option<HeartbeatHandle>,
}

/// What the jobs remember from one run to the next.
struct JobParts {
    keeper: CatalogueKeeper,
    taker: BackupTaker,
    backup_check: BackupCheck,
    restore_watch: RestoreWatch,
    /// The diverged timelines that the next backup supersedes, after `quorlite backups claim`.
    claimed: Option<TimelineDivergence>,
}

impl BackupPerformer {
    /// Returns the task for a target that has been probed.
    pub(in crate::recovery::backup) fn runner(
        link: TargetLink,
        heartbeat: Option<HeartbeatHandle>,
    ) -> CoreRunner<Self> {
        let parts = JobParts {
            keeper: CatalogueKeeper::new(link.status.plan.remembered),
            taker: BackupTaker::default(),
            backup_check: BackupCheck::new(&link.target),
            restore_watch: RestoreWatch::default(),
            claimed: None,
        };
        let requests = link.status.requests.clone();
        CoreRunner::new(Self { link, parts, heartbeat }, requests, |performer, now| {
            BackupCore::new(rules(performer.link.job(), now), now)
        })
    }
}

fn rules(job: Job<'_>, now: ClockTimes) -> BackupRules {
    let plan = job.plan;
    BackupRules {
        frequency: plan.frequency.clone(),
        kind: job.target.backend.kind(),
        alive_every: if plan.log.is_some() { None } else { plan.alive_every },
        first_scheduled: matches!(plan.frequency, BackupFrequency::At(_))
            .then(|| first_scheduled(job, now.wall)),
        is_writable: job.status.read(|state| state.access.dir_error.is_none()),
    }
}

/// The time at which this node first started with the target, which may be `now`.
fn first_scheduled(Job { target, .. }: Job<'_>, now: i64) -> i64 {
    let mut facts =
        TargetFacts::for_backend(&target.context.folder, "schedule of ", &*target.backend);
    let known = facts.get(TargetFact::Since).and_then(|since| since.parse().ok());
    // A time in the future is from a wrong clock.
    let since = known.unwrap_or(now).min(now);
    facts.record(TargetFact::Since, &since.to_string());
    since
}

fn test_directory(job: Job<'_>, writes: bool) -> bool {
    let backend = &job.target.backend;
    let error = if writes { backend.probe() } else { backend.check() }.err();
    if writes && error.is_none() {
        job.status.report(AttemptEvent::Succeeded);
    }
    job.status.report(TargetEvent::DirectoryTested(error.as_ref().map(ToString::to_string)));
    error.is_none()
}

/// Shows the target that its newest backup is still current, if the target has that backup.
fn send_sign_of_life(Job { plan, target, stop, status, .. }: Job<'_>) -> BackupJobEnd {
    if status.read(|state| state.stored.newest.is_some() && state.lost().is_none())
        && target.backend.check().is_ok()
        && let Ok(store) = ArchiveStore::new(&plan.writing_address(), plan.keys.clone(), stop)
    {
        return BackupJobEnd::Succeeded(store.edit().offer_sign_of_life());
    }
    BackupJobEnd::Done
}

impl JobParts {
    fn stored_facts(&self, state: &TargetState) -> StoredFacts {
        let catalogue = self.keeper.cached();
        let newest = state.stored.newest.as_ref().map(|newest| newest.data_version().changed);
        let mut archive = state.archive.iter();
        StoredFacts {
            has_catalogue: catalogue.is_some(),
            newest,
            newest_scheduled: catalogue.and_then(newest_scheduled),
            has_pins: catalogue.is_some_and(|catalogue| !catalogue.pins.is_empty()),
            is_restorable: newest.is_some()
                && archive.all(|log| log.index.is_some() && !log.needs_backup()),
            has_diverged: state.divergence.is_some(),
        }
    }

    fn reasons(&self, job: Job<'_>, now: ClockTimes) -> BackupReasons {
        let is_unusable = job.status.read(|state| {
            let mut newest = state.stored.newest.iter();
            let has_new_keys =
                newest.any(|backup| backup.encrypted_to != job.plan.keys.short_names());
            state.lost().is_some() || state.stored.must_replace_cold() || has_new_keys
        });
        BackupReasons {
            for_archive: job.status.archive(|log| !log.backups.has_failed && log.needs_backup()),
            as_replacement: is_unusable && !job.status.archive(ArchiveState::is_closed),
            for_chain: self.taker.chain.is_chain_due(job, &self.keeper, now.wall),
            chain_wait: chain::daily_wait(job, &self.keeper, now.wall),
        }
    }

    /// Drops what is known of the target, because another leader may change it.
    fn change_leadership(&mut self, job: Job<'_>, event: TargetEvent) {
        self.keeper.forget();
        self.taker.forget();
        job.status.report(event);
    }

    fn begin_leading(&mut self, job: Job<'_>) -> Option<LoadedCatalogue> {
        self.change_leadership(job, TargetEvent::LeadershipBegan);
        let loaded = self.keeper.load(job).inspect_err(|error| {
            log::warn!("cannot list the backups at {}: {error}", job.status.destination);
            job.status.report(AttemptEvent::Failed(error.to_string()));
        });
        let catalogue = loaded.ok()?;
        if let Err(error) = job.target.backend.discard_abandoned() {
            log::warn!("cannot remove the leftovers of earlier uploads: {error}");
        }
        let has_broken_backup = backup_check::has_broken_backup(job, &catalogue);
        Some(LoadedCatalogue { newest_scheduled: newest_scheduled(&catalogue), has_broken_backup })
    }

    fn end_leading(&mut self, job: Job<'_>) {
        self.change_leadership(job, TargetEvent::LeadershipEnded);
        // No other leader can resolve the divergence of a sole voter.
        if !job.host.member().is_some_and(ClusterMember::is_sole_voter) {
            job.status.report_diverged(&**job.host, None);
        }
    }

    fn prepare_claim(&mut self, job: Job<'_>) -> BackupJobEnd {
        match job.status.find_diverged(&**job.host, job.stop) {
            Ok(diverged) => {
                self.claimed = diverged;
                BackupJobEnd::Done
            }
            Err(error) => BackupJobEnd::BackedUp(Err(error.to_string())),
        }
    }

    fn back_up(&mut self, job: Job<'_>, is_scheduled: bool) -> BackupJobEnd {
        let (status, has_claim) = (job.status, self.claimed.is_some());
        status.report(AttemptEvent::Began(os::unix_milliseconds()));
        let outcome = self.taker.run(job, &mut self.keeper, is_scheduled, self.claimed.take());
        // An empty database has no backup to hold a claim, and no check follows.
        if has_claim && matches!(outcome, Ok(BackupOutcome::Empty)) {
            status.report_diverged(&**job.host, None);
        }
        status.report(AttemptEvent::Ended);
        match &outcome {
            Ok(BackupOutcome::Taken | BackupOutcome::Unchanged) => {
                status.report(AttemptEvent::Succeeded);
            }
            Ok(BackupOutcome::Empty) => status.report(TargetEvent::NewestLookedUp(None)),
            Err(error) if job.stop.is_set() => return BackupJobEnd::Cancelled(error.to_string()),
            Err(error) => {
                stats::add(Stat::UploadsFailed, 1);
                log::warn!("failed to upload to {}: {error}", status.destination);
                status.report(AttemptEvent::Failed(error.to_string()));
                if planted(InjectedBug::FailedBackupIsGreen) {
                    self.keeper.cached().inspect(|known| status.report_unchanged(known));
                }
            }
        }
        BackupJobEnd::BackedUp(outcome.map_err(|error| error.to_string()))
    }

    fn pin(&mut self, job: Job<'_>, PinOrder { name, id }: PinOrder) -> BackupJobEnd {
        let outcome = job.as_listed_work(|job| pinning::pin(job, &mut self.keeper, &name, id));
        BackupJobEnd::BackedUp(outcome.map_err(|error| error.to_string()))
    }
}

impl Performer for BackupPerformer {
    type Core = BackupCore;

    fn facts(&self, now: ClockTimes) -> ScheduleFacts {
        let (job, parts) = (self.link.job(), &self.parts);
        let is_leading = job.host.may_write();
        ScheduleFacts {
            is_notified: job.host.file().is_some(),
            is_leading,
            is_archive_opening: job.status.archive(ArchiveState::is_opening),
            is_failing: job.status.is_failing(),
            is_unread: !is_leading && job.target.has_never_read(),
            stored: job.status.read(|state| parts.stored_facts(state)),
            needs: parts.reasons(job, now),
            check: daily_check::check_facts(job, &parts.keeper, &parts.backup_check),
            changed: job.host.position().changed,
            last_restore: job.host.member().map_or(0, ClusterMember::last_restore),
            expiry_period: job.span().map(count_period),
        }
    }

    fn perform(&mut self, BackupJob { work, defers_to_takeover }: BackupJob) -> BackupJobEnd {
        let (job, parts) = (Job { defers_to_takeover, ..self.link.job() }, &mut self.parts);
        let keeper = &mut parts.keeper;
        match work {
            BackupWork::BeginLeading => return BackupJobEnd::Loaded(parts.begin_leading(job)),
            BackupWork::TestDirectory { writes } => {
                return BackupJobEnd::Succeeded(test_directory(job, writes));
            }
            BackupWork::CheckFiles => {
                let has_run = daily_check::check_target(job, keeper, &mut parts.backup_check);
                return BackupJobEnd::FilesChecked { has_failed: !has_run };
            }
            BackupWork::ReadNewest => {
                let is_damaged = backup_check::is_current_backup_damaged(job);
                return BackupJobEnd::NewestRead { is_damaged };
            }
            BackupWork::FindNewest { downloads_catalogue } => {
                let is_found = lookup::find_newest(job, &mut keeper.files, downloads_catalogue);
                return BackupJobEnd::Succeeded(is_found);
            }
            BackupWork::PrepareClaim => return parts.prepare_claim(job),
            BackupWork::BackUp { is_scheduled } => return parts.back_up(job, is_scheduled),
            BackupWork::Pin(order) => return parts.pin(job, order),
            BackupWork::SendSignOfLife => return send_sign_of_life(job),
            BackupWork::EndLeading => parts.end_leading(job),
            BackupWork::TestBucket => local_checks::check_reach(job),
            BackupWork::CheckLocally => local_checks::repeat_local_checks(job),
            BackupWork::CheckPins => pin_check::check_pins(job, keeper, None),
            BackupWork::CheckRestore(check) => parts.restore_watch.check(job, keeper, check),
            BackupWork::ContestClaims => drop(keeper.look_for_claims(job)),
            BackupWork::ReadLifecycleRules => lifecycle::check_rules(job),
            BackupWork::Expire => {
                if let Err(error) = parts.taker.remover.expire_by_time(job, keeper) {
                    log::warn!("cannot remove old backups yet: {error}");
                }
            }
            BackupWork::CorrectTime(time) => keeper.correct_newest_time(job, time),
            BackupWork::CallHeartbeat => {
                if job.status.failure(Probe::Heartbeat).is_none() {
                    self.heartbeat.iter().for_each(HeartbeatHandle::call_soon);
                }
            }
            BackupWork::Announce(time) => job.status.report(AttemptEvent::Announced(time)),
        }
        BackupJobEnd::Done
    }
}

fn newest_scheduled(catalogue: &Catalogue) -> Option<i64> {
    catalogue.taken().rfind(|backup| !backup.turn.is_extra).map(|newest| newest.taken_at)
}
