//! Drives the cores without a target: stories with exact results, and seeded days of chaos.

use std::collections::BTreeSet;
use std::time::Duration;

use super::backup_jobs::{
    BackupJobEnd, BackupOutcome, BackupRequest, BackupRules, BackupWork, LoadedCatalogue,
    ScheduleFacts,
};
use super::backups::BackupCore;
use super::timetable::{BackupFrequency, ClockTimes};
use super::uploads::{UploadCore, UploadFacts, UploadJob, UploadJobEnd, UploadRequest};
use super::{Action, Core, Event, RequestId};
use crate::chance::Random;
use crate::common::os::milliseconds;
use crate::recovery::backends::BackendKind;

const HOUR: Duration = Duration::from_hours(1);

/// A core with its surroundings. Jobs take no time.
struct Bench<C: Core> {
    core: C,
    facts: C::Facts,
    now: ClockTimes,
    /// Whether jobs that write to the target fail.
    is_down: bool,
    /// Each finished job with its monotonic time.
    jobs: Vec<(Duration, C::Job)>,
    replies: Vec<(RequestId, C::Answer)>,
    perform: fn(&C::Job, &mut C::Facts, bool) -> C::Outcome,
}

fn start() -> ClockTimes {
    ClockTimes { monotonic: Duration::ZERO, wall: 1_800_000_000_000 }
}

impl<C: Core> Bench<C> {
    /// Handles an event and its jobs, and returns the pause that follows.
    fn send(&mut self, mut event: Event<C>) -> Duration {
        for _ in 0..100 {
            let mut actions = self.core.step(event, &self.facts, self.now);
            let last = actions.pop().expect("a step ends with a job or a pause");
            for action in actions {
                let Action::Reply(id, answer) = action else { panic!("only replies come first") };
                self.replies.push((id, answer));
            }
            let job = match last {
                Action::Sleep(pause) => return pause,
                Action::Run(job) => job,
                Action::Reply(..) => panic!("the core has stopped"),
            };
            event = Event::Finished((self.perform)(&job, &mut self.facts, self.is_down));
            self.jobs.push((self.now.monotonic, job));
        }
        panic!("the core never rests");
    }

    fn pass(&mut self, time: Duration) {
        self.now.monotonic += time;
        self.now.wall += milliseconds(time);
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now.monotonic + time;
        while self.now.monotonic < end {
            let pause = self.send(Event::Timer);
            self.pass(pause);
        }
    }

    fn seconds_of(&self, is_wanted: impl Fn(&C::Job) -> bool) -> Vec<u64> {
        self.jobs.iter().filter(|(_, job)| is_wanted(job)).map(|(at, _)| at.as_secs()).collect()
    }
}

fn hourly_backups() -> Bench<BackupCore> {
    let rules = BackupRules {
        frequency: BackupFrequency::Every(HOUR),
        kind: BackendKind::Bucket,
        alive_every: None,
        first_scheduled: None,
        is_writable: true,
    };
    Bench {
        core: BackupCore::new(rules, start()),
        facts: ScheduleFacts { is_leading: true, ..ScheduleFacts::default() },
        now: start(),
        is_down: false,
        jobs: Vec::new(),
        replies: Vec::new(),
        perform: |job, facts, is_down| match job.work {
            BackupWork::BeginLeading => {
                BackupJobEnd::Loaded((!is_down).then_some(LoadedCatalogue {
                    newest_scheduled: None,
                    has_broken_backup: false,
                }))
            }
            BackupWork::BackUp { .. } => {
                facts.is_failing = is_down;
                if is_down {
                    return BackupJobEnd::BackedUp(Err("down".to_owned()));
                }
                facts.stored.newest = Some(facts.changed);
                BackupJobEnd::BackedUp(Ok(BackupOutcome::Taken))
            }
            BackupWork::ReadNewest => BackupJobEnd::NewestRead { is_damaged: false },
            BackupWork::CheckFiles => BackupJobEnd::FilesChecked { has_failed: is_down },
            BackupWork::FindNewest { .. } => BackupJobEnd::Succeeded(!is_down),
            _ => BackupJobEnd::Done,
        },
    }
}

impl Bench<BackupCore> {
    fn backups(&self) -> Vec<u64> {
        self.seconds_of(|job| matches!(job.work, BackupWork::BackUp { .. }))
    }
}

fn uploads_each_minute() -> Bench<UploadCore> {
    Bench {
        core: UploadCore::new(Duration::from_mins(1), Some(HOUR), start()),
        facts: UploadFacts { is_leading: true, has_catalogue: true, ..UploadFacts::default() },
        now: start(),
        is_down: false,
        jobs: Vec::new(),
        replies: Vec::new(),
        perform: |job, facts, is_down| match job {
            UploadJob::Open | UploadJob::Send { .. } if is_down => {
                UploadJobEnd::Failed("down".to_owned())
            }
            UploadJob::UpdateIndex if facts.expires => UploadJobEnd::Failed("full".to_owned()),
            UploadJob::Open => {
                facts.is_open = true;
                UploadJobEnd::Done
            }
            UploadJob::SignOfLife { .. } => UploadJobEnd::Signed { is_stored: true },
            _ => UploadJobEnd::Done,
        },
    }
}

impl Bench<UploadCore> {
    fn uploads(&self) -> Vec<u64> {
        self.seconds_of(|job| matches!(job, UploadJob::Send { .. }))
    }
}

#[test]
fn a_failed_backup_is_retried_with_a_growing_pause_and_keeps_the_timetable() {
    let mut bench = hourly_backups();
    bench.send(Event::Timer);
    bench.is_down = true;
    bench.run_for(Duration::from_secs(70));
    bench.is_down = false;
    bench.run_for(HOUR);
    assert_eq!(bench.backups(), [60, 61, 63, 67, 75, 3660]);
}

#[test]
fn a_restore_starts_a_backup_that_has_failed_or_is_the_first() {
    for (is_down, seconds, backups) in [(false, 10, &[10][..]), (true, 70, &[60, 61, 63, 67, 70])] {
        let mut bench = hourly_backups();
        bench.send(Event::Timer);
        bench.is_down = is_down;
        bench.run_for(Duration::from_secs(seconds));
        (bench.is_down, bench.facts.last_restore) = (false, 7);
        bench.run_for(Duration::from_secs(20));
        assert_eq!(bench.backups(), backups);
    }
}

#[test]
fn requests_wait_for_the_archive_and_then_share_one_backup() {
    let mut bench = hourly_backups();
    bench.facts.is_archive_opening = true;
    bench.send(Event::Timer);
    for (id, request) in
        [(1, BackupRequest::BackUp), (2, BackupRequest::LookUp), (3, BackupRequest::BackUp)]
    {
        bench.send(Event::Request(id, request));
    }
    assert_eq!(bench.replies, [(2, Ok(BackupOutcome::Unchanged))]);
    bench.facts.is_archive_opening = false;
    bench.send(Event::Timer);
    assert_eq!(bench.replies[1..], [1, 3].map(|id| (id, Ok(BackupOutcome::Taken))));
    assert_eq!(bench.backups(), [0]);
}

#[test]
fn a_claim_is_made_only_while_its_command_waits() {
    for is_withdrawn in [false, true] {
        let mut bench = hourly_backups();
        bench.facts.is_leading = false;
        bench.send(Event::Request(1, BackupRequest::Claim));
        if is_withdrawn {
            bench.send(Event::Withdrawn(1));
        }
        bench.facts.is_leading = true;
        bench.send(Event::Timer);
        let claims = bench.seconds_of(|job| job.work == BackupWork::PrepareClaim);
        assert_eq!(claims.is_empty(), is_withdrawn);
    }
}

#[test]
fn a_claim_that_is_withdrawn_during_the_check_before_it_is_not_made() {
    let mut bench = hourly_backups();
    bench.send(Event::Timer);
    let Bench { core, facts, now, .. } = &mut bench;
    let started = core.step(Event::Request(1, BackupRequest::Claim), facts, *now);
    assert!(matches!(&started[..], [Action::Run(job)] if job.work == BackupWork::ReadNewest));
    assert!(core.step(Event::Withdrawn(1), facts, *now).is_empty());
    bench.send(Event::Finished(BackupJobEnd::NewestRead { is_damaged: false }));
    assert_eq!(bench.seconds_of(|job| job.work == BackupWork::PrepareClaim), [0; 0]);
}

#[test]
fn only_a_request_or_time_ends_the_deference_to_a_takeover() {
    let defers = |bench: &Bench<BackupCore>| bench.jobs.last().unwrap().1.defers_to_takeover;
    let (mut asked, mut left_alone) = (hourly_backups(), hourly_backups());
    asked.run_for(Duration::from_mins(2));
    assert!(defers(&asked));
    asked.send(Event::Request(1, BackupRequest::BackUp));
    left_alone.run_for(2 * HOUR);
    assert!(!defers(&asked) && !defers(&left_alone));
}

#[test]
fn constant_probes_of_a_healthy_bucket_cost_one_request_a_minute() {
    let mut bench = hourly_backups();
    for id in 0..4 * 3600 {
        bench.send(Event::Timer);
        bench.send(Event::Request(id, BackupRequest::Probe));
        bench.pass(Duration::from_secs(1));
    }
    let lookups = bench.seconds_of(|job| matches!(job.work, BackupWork::FindNewest { .. }));
    assert_eq!(lookups.iter().filter(|at| **at >= 3 * 3600).count(), 60);
    assert_eq!(bench.replies.len(), 4 * 3600);
}

#[test]
fn a_jump_of_the_clock_corrects_the_time_of_the_last_backup() {
    let mut bench = hourly_backups();
    bench.run_for(Duration::from_mins(2));
    bench.now.wall += 86_400_000;
    bench.send(Event::Timer);
    let corrected = BackupWork::CorrectTime(start().wall + 86_400_000 + 60_000);
    assert_eq!(bench.seconds_of(|job| job.work == corrected), [120]);
    assert_eq!(bench.backups(), [60]);
}

#[test]
fn a_failed_upload_is_retried_after_ten_seconds_or_on_request() {
    let mut bench = uploads_each_minute();
    bench.run_for(Duration::from_secs(1));
    bench.is_down = true;
    bench.run_for(Duration::from_secs(74));
    bench.send(Event::Request(1, UploadRequest::Flush));
    bench.is_down = false;
    bench.run_for(Duration::from_secs(75));
    assert_eq!(bench.uploads(), [0, 60, 70, 75, 85, 145]);
    assert_eq!(bench.replies, [(1, Err("down".to_owned()))]);
}

#[test]
fn the_log_is_uploaded_although_the_index_cannot_be_updated() {
    let mut bench = uploads_each_minute();
    bench.facts.expires = true;
    bench.send(Event::Request(1, UploadRequest::FlushAndSign));
    assert_eq!(
        (bench.uploads(), &bench.replies[..]),
        (vec![0], &[(1, Err("full".to_owned()))][..])
    );
    assert_eq!(bench.seconds_of(|job| *job == UploadJob::RemoveExpired), [0; 0]);
}

/// Whatever has happened before, a healthy leader answers each request once and keeps its timetable.
#[test]
fn outages_changes_of_leader_and_clock_jumps_lose_no_request_and_no_backup() {
    for seed in 0..20 {
        let (mut bench, mut random) = (hourly_backups(), Random::new(seed));
        let (mut asked, mut is_leading) = (BTreeSet::new(), false);
        for id in 0..2000 {
            match random.below(12) {
                0 => bench.is_down ^= true,
                1 => bench.facts.is_leading ^= true,
                2 => bench.facts.is_archive_opening = random.chance(300),
                3 => bench.now.wall += random.below(1 << 32).cast_signed() - (1 << 31),
                4 => bench.facts.changed.index += 1,
                5..8 => {
                    use BackupRequest::{BackUp, Check, Claim, LookUp, Probe, Settle};
                    let kinds = [BackUp, Check, Claim, LookUp, Probe, Settle];
                    let request = kinds[usize::try_from(random.below(6)).unwrap()].clone();
                    asked.insert(id);
                    bench.send(Event::Request(id, request));
                }
                _ => bench.pass(Duration::from_secs(random.below(900))),
            }
            bench.send(Event::Timer);
            for (_, job) in bench.jobs.drain(..) {
                match job.work {
                    BackupWork::BeginLeading => is_leading = true,
                    BackupWork::EndLeading => is_leading = false,
                    BackupWork::CheckLocally | BackupWork::TestBucket => {}
                    work => assert!(is_leading, "seed {seed}: a follower runs {work:?}"),
                }
            }
        }
        (bench.is_down, bench.facts.is_leading, bench.facts.is_archive_opening) =
            (false, true, false);
        bench.facts.changed.index += 1;
        bench.run_for(HOUR + Duration::from_secs(1));
        assert_eq!(bench.facts.stored.newest, Some(bench.facts.changed), "seed {seed}");
        let mut answered = Vec::from_iter(bench.replies.iter().map(|(id, _)| *id));
        answered.sort_unstable();
        assert_eq!(answered, Vec::from_iter(asked), "seed {seed}");
    }
}
