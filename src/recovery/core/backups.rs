//! Decides when a target's full backups are taken, checked and expired.
//!
//! A leader goes through [`LEADER_ROUND`] twice a second, and a protected file after each change. A
//! follower only tests whether it could back up as the leader.
//! After each round, the core serves its oldest request, together with all requests of the same
//! kind. Another round always follows, so that neither can starve the other.
//!
//! A failed backup is retried when the timetable says so, with a growing pause. A user's request does
//! not wait for that pause, and neither does a stopping node whose archive needs the backup. A
//! restore ends the pause too, and makes the cluster's first backup due: a new node stores nothing
//! at the target of a lost cluster until it has been restored.

use std::collections::VecDeque;
use std::time::Duration;

use super::backup_jobs::{
    BackupAnswer, BackupJob, BackupJobEnd, BackupOutcome, BackupRequest, BackupRules, BackupWork,
    LoadedCatalogue, PinOrder, RestoreCheck, ScheduleFacts,
};
use super::probes::ProbeLimiter;
use super::sign_of_life::SignOfLife;
use super::timetable::{BackupFrequency, ClockTimes, Timetable};
use super::{Action, Core, Event, IDLE_PAUSE_MAX, RequestId};
use crate::common::os::milliseconds;
use crate::recovery::backends::BackendKind;
use crate::replication::raft::EntryId;

/// The longest pause between two rounds, which notice changes of leadership and of the wall clock.
const ROUND_EVERY: Duration = Duration::from_millis(500);

/// The same while the archive is being opened. It is short, because no write can be restored until
/// the first backup exists.
const OPENING_ROUND_EVERY: Duration = Duration::from_millis(50);

/// A larger drift in milliseconds between the two clocks in one round counts as a jump.
const DRIFT_MAX: u64 = 10_000;

/// The time of the next backup is announced again once it has moved by this many milliseconds.
const ANNOUNCED_DRIFT_MAX: u64 = 10;

/// The longest pause between a follower's attempts to read a bucket. Each is one request.
const BUCKET_TEST_EVERY_MAX: Duration = Duration::from_hours(1);

/// How often a follower retests a directory that has failed, so that the alarm clears by itself.
const DIRECTORY_TEST_EVERY: Duration = Duration::from_mins(1);

/// The pause after a failed daily check, since each attempt may list the target.
const CHECK_RETRY: Duration = Duration::from_mins(10);

/// How often a bucket's lifecycle rules are read. A rule needs at least a day to remove a file, and
/// each read costs at most three requests.
const RULES_EVERY: Duration = Duration::from_hours(12);

/// How often a leader checks what a restore would give, which costs at least one request.
const RESTORE_CHECK_EVERY: Duration = Duration::from_hours(1);

/// Such checks for health probes may use at most one part in this many of the time.
const PROBE_SHARE: u32 = 10;

/// How long a newly started node defers to a takeover (a manual failover to another node) that it
/// finds at the target. This node may be on the replaced side, and may not have reached the
/// surviving node yet.
const REJOIN_WAIT: Duration = Duration::from_mins(10);

/// Something that may need a job. That is decided only when its turn has come.
#[derive(Clone, Debug, PartialEq)]
enum Duty {
    NoticeLeadership,
    NoticeClockJump,
    ChooseRound,
    TestBucket,
    RetestDirectory,
    TestDirectory,
    DailyCheck,
    /// Repeats the daily check before an on-demand backup, if that can clear an alarm.
    Recheck,
    CheckFiles,
    CheckPins,
    ForgetPins,
    FindNewest,
    CheckRestore,
    CheckRestoreForProbe,
    ContestClaims,
    CheckLocally,
    ReadRulesIfDue,
    ReadRules,
    DueBackup,
    PrepareClaim,
    RequestedBackup,
    /// After a load (a replacement of the database), the archive first gets the state right after
    /// it. A second backup is then needed to reach this change.
    BackUpUntil(EntryId),
    Pin(PinOrder),
    SendSignOfLife,
    CallHeartbeat,
    Expire,
    Announce,
    Reply,
}

const LEADER_ROUND: &[Duty] = &[
    Duty::DailyCheck,
    Duty::DueBackup,
    Duty::ReadRulesIfDue,
    Duty::ForgetPins,
    Duty::Expire,
    Duty::CheckRestore,
    Duty::Announce,
];

const FOLLOWER_ROUND: &[Duty] = &[Duty::TestBucket, Duty::RetestDirectory];

const ROUND_START: &[Duty] = &[Duty::NoticeLeadership, Duty::NoticeClockJump, Duty::ChooseRound];

/// All times are monotonic, unless they are in milliseconds since 1970.
pub(crate) struct BackupCore {
    rules: BackupRules,
    timetable: Timetable,
    role: Role,
    duties: VecDeque<Duty>,
    running: Option<RunningJob>,
    waiting: VecDeque<(RequestId, BackupRequest)>,
    /// The requests that the present duties serve, and their answer so far.
    serving: (Vec<RequestId>, BackupAnswer),
    /// Those of them that are claims. A claim gives up another timeline's writes, so it must not
    /// outlive its command.
    claimants: Vec<RequestId>,
    /// The wall-clock time at which the monotonic time was zero, as of the last round.
    zero: i64,
    /// Until when jobs defer to a takeover. A user's request ends that.
    defers_until: Duration,
    is_check_requested: bool,
    has_deleted_pins: bool,
    directory: DirectoryTest,
    next_bucket_test: Duration,
    next_expiry: Duration,
    probes: ProbeLimiter,
    sign_of_life: SignOfLife,
}

enum Role {
    Follower,
    Leader(Leadership),
}

/// What a leader knows only for as long as it leads.
#[derive(Default)]
struct Leadership {
    /// When it began its newest backup.
    taken_at: Option<Duration>,
    check_paused_until: Duration,
    next_rules_read: Duration,
    /// The end of the last check of a restore, and how long it took. `None` makes a full one due.
    restore_check: Option<(Duration, Duration)>,
    /// Whether a job has read the catalogue for that next check.
    has_fresh_catalogue: bool,
    announced: Option<i64>,
    /// The entry of the last restore that it has noticed.
    last_restore: u64,
}

struct DirectoryTest {
    has_written: bool,
    has_failed: bool,
    next: Duration,
}

struct RunningJob {
    duty: Duty,
    began: Duration,
    is_scheduled: bool,
}

impl Leadership {
    /// Makes a full check of a restore due, because a job has read the catalogue.
    fn renew_restore_check(&mut self) {
        (self.restore_check, self.has_fresh_catalogue) = (None, true);
    }
}

impl Core for BackupCore {
    type Facts = ScheduleFacts;
    type Request = BackupRequest;
    type Answer = BackupAnswer;
    type Job = BackupJob;
    type Outcome = BackupJobEnd;

    fn step(
        &mut self,
        event: Event<Self>,
        facts: &ScheduleFacts,
        now: ClockTimes,
    ) -> Vec<Action<Self>> {
        let mut actions = Vec::new();
        match event {
            Event::Timer if self.running.is_none() => {
                self.duties.extend(ROUND_START.iter().cloned());
            }
            Event::Timer => {}
            Event::Request(id, request) => actions.extend(self.accept(id, request, now.monotonic)),
            Event::Withdrawn(id) => {
                self.waiting.retain(|waiting| *waiting != (id, BackupRequest::Claim));
                self.claimants.retain(|claimant| *claimant != id);
            }
            Event::Finished(end) => self.finish(end, now),
        }
        while self.running.is_none() {
            let Some(duty) = self.duties.pop_front() else {
                if self.serve_next(facts) {
                    continue;
                }
                actions.push(Action::Sleep(self.pause(facts, now)));
                break;
            };
            if duty == Duty::Reply {
                let (ids, answer) = &mut self.serving;
                actions.extend(ids.drain(..).map(|id| Action::Reply(id, answer.clone())));
            } else if let Some(work) = self.decide(&duty, facts, now) {
                self.is_check_requested &= work != BackupWork::CheckFiles;
                let is_scheduled = work == BackupWork::BackUp { is_scheduled: true };
                self.running = Some(RunningJob { duty, began: now.monotonic, is_scheduled });
                let defers_to_takeover = now.monotonic < self.defers_until;
                actions.push(Action::Run(BackupJob { work, defers_to_takeover }));
            }
        }
        actions
    }
}

impl BackupCore {
    pub(crate) fn new(rules: BackupRules, now: ClockTimes) -> Self {
        let (has_written, next) = (rules.is_writable, now.monotonic + DIRECTORY_TEST_EVERY);
        Self {
            timetable: Timetable::new(rules.frequency.clone(), now),
            sign_of_life: SignOfLife::new(rules.alive_every, now.monotonic),
            rules,
            role: Role::Follower,
            duties: VecDeque::new(),
            running: None,
            waiting: VecDeque::new(),
            serving: (Vec::new(), Ok(BackupOutcome::Unchanged)),
            claimants: Vec::new(),
            zero: zero(now),
            defers_until: now.monotonic + REJOIN_WAIT,
            is_check_requested: false,
            has_deleted_pins: false,
            directory: DirectoryTest { has_written, has_failed: !has_written, next },
            next_bucket_test: Duration::ZERO,
            next_expiry: Duration::ZERO,
            probes: ProbeLimiter::default(),
        }
    }

    /// Queues a request, or returns its reply if it needs no job.
    fn accept(
        &mut self,
        id: RequestId,
        request: BackupRequest,
        now: Duration,
    ) -> Option<Action<Self>> {
        let is_answered = match &request {
            BackupRequest::Check => {
                self.is_check_requested = true;
                true
            }
            BackupRequest::Probe => !self.probes.admit(now),
            BackupRequest::ForgetPins => {
                self.has_deleted_pins = true;
                false
            }
            _ => false,
        };
        if !is_answered {
            self.waiting.push_back((id, request));
        }
        is_answered.then_some(Action::Reply(id, Ok(BackupOutcome::Unchanged)))
    }

    /// Adds the duties for the oldest request that can be served. Returns false if there is none.
    fn serve_next(&mut self, facts: &ScheduleFacts) -> bool {
        use BackupRequest::{BackUp, Claim, ContestClaims, Pin, Settle};
        let is_leading = matches!(self.role, Role::Leader(_));
        let is_ready = is_leading && !facts.is_archive_opening;
        let mut requests = self.waiting.iter().map(|(_, request)| request);
        let can_serve =
            |request: &&_| is_ready || !matches!(request, BackUp | Claim | Pin(_) | Settle);
        let Some(first) = requests.find(can_serve).cloned() else { return false };
        let is_backup = |request: &_| matches!(request, BackUp | Claim);
        let is_alike = |request: &_| *request == first || is_backup(request) && is_backup(&first);
        let (served, waiting): (VecDeque<_>, _) =
            self.waiting.drain(..).partition(|(_, request)| is_alike(request));
        let claims = served.iter().filter(|(_, request)| *request == Claim);
        self.claimants = claims.map(|(id, _)| *id).collect();
        (self.waiting, self.serving.0) = (waiting, served.into_iter().map(|(id, _)| id).collect());
        self.serving.1 = Ok(BackupOutcome::Unchanged);
        if is_backup(&first) || is_leading && first == ContestClaims {
            self.defers_until = Duration::ZERO;
        }
        let look_up = |last| vec![Duty::ForgetPins, Duty::FindNewest, last, Duty::CheckLocally];
        self.duties.extend(match first {
            BackUp | Claim => {
                vec![
                    Duty::Recheck,
                    Duty::PrepareClaim,
                    Duty::RequestedBackup,
                    Duty::ReadRules,
                    Duty::BackUpUntil(facts.changed),
                ]
            }
            Pin(order) => vec![Duty::Pin(order)],
            _ if !is_leading => vec![Duty::TestDirectory, Duty::CheckLocally],
            ContestClaims => look_up(Duty::ContestClaims),
            Settle => [LEADER_ROUND.to_vec(), look_up(Duty::CheckRestoreForProbe)].concat(),
            _ => look_up(Duty::CheckRestoreForProbe),
        });
        self.duties.push_back(Duty::Reply);
        self.duties.extend(ROUND_START.iter().cloned());
        true
    }

    fn pause(&self, facts: &ScheduleFacts, now: ClockTimes) -> Duration {
        match &self.role {
            Role::Follower => ROUND_EVERY,
            Role::Leader(_) if facts.is_notified && facts.is_archive_opening => IDLE_PAUSE_MAX,
            Role::Leader(leader) if facts.is_notified => {
                let times = [self.next_expiry, leader.check_paused_until];
                let waits = times.into_iter().filter_map(|time| time.checked_sub(now.monotonic));
                waits.chain([self.timetable.wait(now)]).fold(IDLE_PAUSE_MAX, Duration::min)
            }
            Role::Leader(_) if facts.is_archive_opening => OPENING_ROUND_EVERY,
            Role::Leader(_) => self.timetable.wait(now).min(ROUND_EVERY),
        }
    }

    /// Returns the job for a duty, if it needs one now.
    fn decide(
        &mut self,
        duty: &Duty,
        facts: &ScheduleFacts,
        now: ClockTimes,
    ) -> Option<BackupWork> {
        let is_directory = self.rules.kind == BackendKind::Folder;
        match duty {
            Duty::NoticeLeadership => self.notice_leadership(facts),
            Duty::NoticeClockJump => self.notice_clock_jump(facts, now),
            Duty::ChooseRound => {
                self.insert(match self.role {
                    Role::Follower => FOLLOWER_ROUND,
                    Role::Leader(_) if facts.is_archive_opening => &[],
                    Role::Leader(_) => LEADER_ROUND,
                });
                None
            }
            // If the node later leads, it then knows that a denied read is temporary, and does not
            // overwrite the catalogue.
            Duty::TestBucket => {
                (facts.is_unread && now.monotonic >= self.next_bucket_test).then(|| {
                    self.next_bucket_test =
                        now.monotonic + self.timetable.interval().min(BUCKET_TEST_EVERY_MAX);
                    BackupWork::TestBucket
                })
            }
            Duty::RetestDirectory => {
                let DirectoryTest { has_written, has_failed, next } = self.directory;
                if (has_failed || !has_written) && now.monotonic >= next {
                    self.insert(&[Duty::TestDirectory]);
                }
                None
            }
            Duty::TestDirectory => {
                self.directory.next = now.monotonic + DIRECTORY_TEST_EVERY;
                is_directory
                    .then_some(BackupWork::TestDirectory { writes: !self.directory.has_written })
            }
            Duty::CheckLocally => Some(BackupWork::CheckLocally),
            _ => self.decide_as_leader(duty, facts, now),
        }
    }

    fn decide_as_leader(
        &mut self,
        duty: &Duty,
        facts: &ScheduleFacts,
        now: ClockTimes,
    ) -> Option<BackupWork> {
        let (Role::Leader(leader), stored) = (&mut self.role, &facts.stored) else { return None };
        let (time, has_backup) = (now.monotonic, stored.newest.is_some());
        match duty {
            Duty::DailyCheck => {
                let is_due = facts.check.is_due || self.is_check_requested;
                (is_due && facts.check.is_possible && time >= leader.check_paused_until)
                    .then_some(BackupWork::CheckFiles)
            }
            Duty::Recheck if !facts.check.is_worth_repeating => Some(BackupWork::ReadNewest),
            Duty::Recheck | Duty::CheckFiles => Some(BackupWork::CheckFiles),
            Duty::CheckPins => stored.has_pins.then_some(BackupWork::CheckPins),
            Duty::ForgetPins => {
                std::mem::take(&mut self.has_deleted_pins).then_some(BackupWork::CheckPins)
            }
            Duty::FindNewest => has_backup.then(|| BackupWork::FindNewest {
                downloads_catalogue: self.rules.kind == BackendKind::Bucket
                    && self.probes.begin_download(time),
            }),
            Duty::CheckRestore | Duty::CheckRestoreForProbe => {
                self.check_restore(duty, facts, time)
            }
            Duty::ContestClaims => Some(BackupWork::ContestClaims),
            Duty::ReadRulesIfDue if facts.is_failing || time < leader.next_rules_read => None,
            Duty::ReadRulesIfDue if self.rules.kind != BackendKind::Bucket => None,
            Duty::ReadRulesIfDue | Duty::ReadRules => has_backup.then(|| {
                leader.next_rules_read = time + RULES_EVERY;
                BackupWork::ReadLifecycleRules
            }),
            Duty::DueBackup => {
                let noticed = std::mem::replace(&mut leader.last_restore, facts.last_restore);
                if noticed != facts.last_restore && (self.timetable.is_retrying() || !has_backup) {
                    self.timetable.try_now(now);
                }
                self.due_backup(facts, now)
            }
            Duty::PrepareClaim => (!self.claimants.is_empty()).then_some(BackupWork::PrepareClaim),
            Duty::BackUpUntil(goal) if stored.newest.is_none_or(|newest| newest >= *goal) => None,
            Duty::RequestedBackup | Duty::BackUpUntil(_) => {
                Some(BackupWork::BackUp { is_scheduled: false })
            }
            Duty::Pin(order) => Some(BackupWork::Pin(order.clone())),
            Duty::SendSignOfLife => {
                self.sign_of_life.is_due(time).then_some(BackupWork::SendSignOfLife)
            }
            Duty::CallHeartbeat => {
                (has_backup && !facts.is_failing).then_some(BackupWork::CallHeartbeat)
            }
            // Backups leave the time span of `keep` even while no new one is taken.
            Duty::Expire => {
                facts.expiry_period.filter(|_| time >= self.next_expiry).map(|period| {
                    self.next_expiry = time + period;
                    BackupWork::Expire
                })
            }
            Duty::Announce => {
                let wait =
                    self.timetable.wait(now).min(facts.needs.chain_wait.unwrap_or(Duration::MAX));
                let next = now.wall.saturating_add(milliseconds(wait));
                let has_moved =
                    leader.announced.is_none_or(|old| old.abs_diff(next) > ANNOUNCED_DRIFT_MAX);
                has_moved.then(|| BackupWork::Announce(*leader.announced.insert(next)))
            }
            _ => None,
        }
    }

    fn notice_leadership(&mut self, facts: &ScheduleFacts) -> Option<BackupWork> {
        match (&self.role, facts.is_leading) {
            (Role::Follower, true) => {
                // A leader's own backups show whether the directory works.
                self.directory.has_failed = false;
                let last_restore = facts.last_restore;
                self.role = Role::Leader(Leadership { last_restore, ..Leadership::default() });
                Some(BackupWork::BeginLeading)
            }
            (Role::Leader(_), false) => {
                self.role = Role::Follower;
                Some(BackupWork::EndLeading)
            }
            (Role::Follower, false) | (Role::Leader(_), true) => None,
        }
    }

    /// After a jump of the wall clock, corrects the time of this leader's last backup, or else
    /// reschedules.
    fn notice_clock_jump(&mut self, facts: &ScheduleFacts, now: ClockTimes) -> Option<BackupWork> {
        let has_jumped =
            std::mem::replace(&mut self.zero, zero(now)).abs_diff(self.zero) > DRIFT_MAX;
        let (Role::Leader(leader), true) = (&self.role, has_jumped) else { return None };
        // Update the backups' ages now, because a host without a hardware clock may be switched off
        // again before the next update.
        self.next_expiry = Duration::ZERO;
        if let Some(taken_at) = leader.taken_at {
            return Some(BackupWork::CorrectTime(self.zero.saturating_add(milliseconds(taken_at))));
        }
        if facts.stored.has_catalogue {
            self.resume(facts.stored.newest_scheduled, now);
        }
        None
    }

    fn resume(&mut self, newest_scheduled: Option<i64>, now: ClockTimes) {
        let first = self.rules.first_scheduled.filter(|first| *first <= now.wall);
        self.timetable.resume(newest_scheduled.or(first), now);
    }

    fn follows_log(&self) -> bool {
        matches!(self.rules.frequency, BackupFrequency::ByLog)
    }

    /// An unscheduled backup does not affect the timetable, because frequent loads would otherwise
    /// keep postponing the scheduled one.
    fn due_backup(&mut self, facts: &ScheduleFacts, now: ClockTimes) -> Option<BackupWork> {
        let (needs, has_turn) = (&facts.needs, self.timetable.is_due(now));
        let is_needed = needs.for_archive
            || needs.as_replacement && !facts.is_failing
            || needs.for_chain && !self.timetable.is_retrying();
        if !has_turn && !is_needed {
            return None;
        }
        let is_first = needs.for_archive && facts.stored.newest.is_none();
        let is_scheduled =
            has_turn && !self.timetable.retries_only_extra(now) || is_first || self.follows_log();
        if is_first {
            // The archive's first backup takes the place of the first scheduled one.
            self.timetable.resume(Some(now.wall), now);
        }
        if is_scheduled {
            self.timetable.start(now);
        }
        Some(BackupWork::BackUp { is_scheduled })
    }

    fn check_restore(
        &mut self,
        duty: &Duty,
        facts: &ScheduleFacts,
        now: Duration,
    ) -> Option<BackupWork> {
        let Role::Leader(leader) = &mut self.role else { return None };
        let has_waited = |pause: &dyn Fn(Duration) -> Duration| {
            leader.restore_check.is_none_or(|(at, took)| now >= at + pause(took))
        };
        // Except in a directory, where reads are free, a probe only notices that a problem has ended.
        let is_for_probe = *duty == Duty::CheckRestoreForProbe;
        let is_due = if is_for_probe {
            (self.rules.kind == BackendKind::Folder || facts.stored.has_diverged)
                && has_waited(&|took| took * PROBE_SHARE)
        } else {
            has_waited(&|_| RESTORE_CHECK_EVERY)
        };
        // Other findings already report that there is no backup yet.
        (is_due && facts.stored.is_restorable).then(|| {
            BackupWork::CheckRestore(match std::mem::take(&mut leader.has_fresh_catalogue) {
                true => RestoreCheck::AfterRead,
                false if is_for_probe => RestoreCheck::ForProbe,
                false => RestoreCheck::Periodic,
            })
        })
    }

    /// Records the end of the running job, and adds the duties that follow from it.
    fn finish(&mut self, end: BackupJobEnd, now: ClockTimes) {
        let Some(job) = self.running.take() else { return };
        match (&job.duty, end) {
            (_, BackupJobEnd::Loaded(loaded)) => self.finish_load(loaded, now),
            (_, BackupJobEnd::Cancelled(message))
            | (Duty::PrepareClaim, BackupJobEnd::BackedUp(Err(message))) => {
                self.answer(Err(message));
            }
            (Duty::Pin(_), BackupJobEnd::BackedUp(answer)) => self.answer(answer),
            (_, BackupJobEnd::BackedUp(answer)) => self.finish_backup(&job, answer, now),
            (Duty::TestDirectory, BackupJobEnd::Succeeded(has_passed)) => {
                self.directory.has_failed = !has_passed;
                self.directory.has_written |= has_passed;
            }
            (Duty::FindNewest, BackupJobEnd::Succeeded(false)) => self.probes.record_failure(),
            (Duty::FindNewest, _) if self.rules.kind != BackendKind::Folder => {
                self.probes.record_paid_success();
            }
            (Duty::SendSignOfLife, BackupJobEnd::Succeeded(is_stored)) => {
                self.sign_of_life.record_attempt(is_stored, now.monotonic);
            }
            (_, BackupJobEnd::NewestRead { is_damaged }) => {
                self.insert(&[if is_damaged { Duty::CheckFiles } else { Duty::CheckPins }]);
            }
            (_, BackupJobEnd::FilesChecked { has_failed }) => {
                self.finish_check(&job, has_failed, now.monotonic);
            }
            (Duty::CheckRestore | Duty::CheckRestoreForProbe, _) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.restore_check =
                        Some((now.monotonic, now.monotonic.saturating_sub(job.began)));
                }
            }
            (_, BackupJobEnd::Done | BackupJobEnd::Succeeded(_)) => {}
        }
    }

    fn finish_load(&mut self, loaded: Option<LoadedCatalogue>, now: ClockTimes) {
        let (Some(loaded), Role::Leader(leader)) = (loaded, &mut self.role) else {
            return self.timetable.failed(now);
        };
        leader.renew_restore_check();
        self.resume(loaded.newest_scheduled, now);
        self.insert(&[if loaded.has_broken_backup { Duty::CheckFiles } else { Duty::CheckPins }]);
    }

    fn finish_check(&mut self, job: &RunningJob, has_failed: bool, now: Duration) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.check_paused_until = if has_failed { now + CHECK_RETRY } else { Duration::ZERO };
        if job.duty == Duty::DailyCheck {
            leader.renew_restore_check();
            // Without a timetable, the check is all that shows each day that the backups work.
            let heartbeat = self.follows_log().then_some(Duty::CallHeartbeat);
            self.insert(&Vec::from_iter([Duty::CheckRestore].into_iter().chain(heartbeat)));
        }
    }

    fn finish_backup(&mut self, job: &RunningJob, answer: BackupAnswer, now: ClockTimes) {
        match (&answer, &mut self.role) {
            // Retry soon, because the first tables may be created at any time.
            (Ok(BackupOutcome::Empty), _) => self.timetable.failed(now),
            (Err(_), _) if job.is_scheduled => self.timetable.failed(now),
            (Err(_), _) => self.timetable.extra_failed(now),
            (Ok(_), Role::Follower) => {}
            (Ok(outcome), Role::Leader(leader)) => {
                leader.renew_restore_check();
                if *outcome == BackupOutcome::Taken {
                    leader.taken_at = Some(job.began);
                }
                if job.is_scheduled {
                    self.timetable.succeeded(now);
                } else {
                    self.timetable.extra_succeeded();
                }
                self.insert(&[Duty::CheckRestore, Duty::CallHeartbeat]);
                if *outcome == BackupOutcome::Unchanged {
                    self.insert(&[Duty::SendSignOfLife]);
                }
            }
        }
        if job.duty != Duty::DueBackup {
            self.answer(answer);
        }
    }

    /// Sets the answer to the requests that are being served. A failure skips their other duties.
    fn answer(&mut self, answer: BackupAnswer) {
        if answer.is_err() {
            let reply = self.duties.iter().position(|duty| *duty == Duty::Reply);
            self.duties.drain(..reply.unwrap_or(self.duties.len()));
        }
        self.serving.1 = answer;
    }

    /// Makes these duties the next ones.
    fn insert(&mut self, duties: &[Duty]) {
        duties.iter().rev().for_each(|duty| self.duties.push_front(duty.clone()));
    }
}

/// The wall-clock time at which the monotonic time was zero.
fn zero(now: ClockTimes) -> i64 {
    now.wall.saturating_sub(milliseconds(now.monotonic))
}
