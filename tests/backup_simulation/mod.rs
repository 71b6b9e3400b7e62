//! Simulates years of scheduled backups, to check that no sequence of faults loses a backup or
//! makes a restore pick the wrong one. The faults are power cuts, clock jumps, swapped, full or
//! missing disks, leader changes during uploads, lost and recreated clusters, disk images that are
//! restored, takeovers (manual failovers), stale mirrors of a target, refused reads and manually
//! altered files.
//!
//! The real backup and restore code runs on real files. Time, nodes and application writes are
//! simulated in one thread. The directory is compiled as a test module of `backup`. A target is a
//! destination of backups, and a timeline is a series of states of one cluster, each made from the
//! one before. The first two of these invariants, and the restore from one target, are checked after
//! each step. The others are checked at least once in each simulated day:
//!
//! * The newest valid backup of every cluster is still on each disk that had it.
//! * No backup is reported as newer than it is.
//! * A target without a fault is never late, even while the other target is unavailable for a week.
//! * A backup is removed only when `keep` of its descendants exist.
//! * An empty machine restores the state that descends from all others, from one target or from
//!   two.
//! * The restore refuses only if there is no such state. Each timeline name that it offers then
//!   restores that timeline.
//! * With encryption, nothing new is stored unencrypted, and a wrong key does not restore an older
//!   backup.
//! * A node that starts without `encrypt` by mistake stores nothing.
//! * The node neither changes nor removes files of an append-only target, and forgets backups that
//!   others have removed.
//!
//! The seed determines whether there is encryption or a second target, and what removes old files.
//! `SIMULATE_TELL=1` prints each event. `world` has the main loop. `archive` is a second
//! simulation, with real nodes and an archived log, which checks the retention that `keep`
//! promises.

mod archive;
mod checks;
mod cluster;
mod disks;
mod keys;
mod model;
mod power_cut;
mod shared_target;
mod single_runs;
mod source;
mod target;
mod world;

use world::World;

use crate::chance::env_number;
use crate::common::os::simulated;
use crate::common::util::injected_bug::{InjectedBug, plant};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// The length of a short run. It is long enough to include the idle period of a run with a
/// lifecycle rule.
const TEST_DAYS: u32 = 60;

/// One of this many seeds must reveal each planted bug.
const SEEDS_MAX: u64 = 20;

/// Every event that a seed allows happens long before this many days.
const DAYS_MAX: u32 = 1000;

/// Simulates at least `days` days, and continues until all `events` have happened. A rerun of a
/// seed may differ, because the header of an encrypted file has a random length, so that a disk may
/// fill up at another point.
fn run(seed: u64, days: u32, events: &[&str]) {
    run_world(World::new(seed), seed, days, events);
}

fn run_world(mut world: World, seed: u64, days: u32, events: &[&str]) {
    (0..days).for_each(|_| world.day());
    let mut more = 0..DAYS_MAX;
    while let Some(event) = events.iter().find(|event| !world.counts.contains_key(**event)) {
        assert!(more.next().is_some(), "seed {seed} lacks \"{event}\": choose another");
        world.day();
    }
    println!("year {seed}: {:?}", world.counts);
}

/// Like [`run`], but with real nodes that archive their log.
fn run_with_log(seed: u64, days: u32, events: &[&str]) {
    let mut year = archive::Year::new(seed);
    let mut days_run = 0;
    while days_run < days || events.iter().any(|event| !year.counts.contains_key(*event)) {
        assert!(days_run < DAYS_MAX, "seed {seed} lacks one of {events:?}: choose another");
        year.day();
        days_run += 1;
    }
    println!("year {seed} on real nodes: {:?}", year.counts);
}

/// Like [`run_with_log`], but with a time span as `keep`, and with damaged files.
fn run_with_span(seed: u64, days: u32, events: &[&str]) {
    let mut span = archive::span::SpanYear::new(seed);
    let mut days_run = 0;
    while days_run < days || events.iter().any(|event| !span.year.counts.contains_key(*event)) {
        assert!(days_run < DAYS_MAX, "seed {seed} lacks one of {events:?}: choose another");
        span.day();
        days_run += 1;
    }
    println!("year {seed} with a span: {:?}", span.year.counts);
}

#[test]
fn no_backup_is_lost_in_some_months() {
    run(12, TEST_DAYS, &["disk swapped", "power cut", "leadership moves", "restores exact"]);
}

#[test]
fn no_backup_is_lost_at_two_encrypted_targets_of_which_one_is_pruned() {
    let keys = ["keys changed", "started without encrypt", "wrong key refused"];
    let targets = ["target gone for a week", "restores from both", "pruned", "prune interrupted"];
    run(31, TEST_DAYS, &[&keys[..], &targets].concat());
}

/// The events that make timelines diverge or hide a divergence, and the resulting outcomes of a
/// restore.
const RESTORE_EVENTS: [&str; 9] = [
    "data put back from a copy",
    "founded anew",
    "restored and founded anew",
    "takeover",
    "stale mirror",
    "reads refused",
    "late upload of the old side",
    "restores refused",
    "restores by name",
];

/// A restore either returns the right state or asks which timeline to use.
#[test]
fn a_restore_is_exact_or_asks() {
    let mut world = World::new(2);
    world.rare_factor = 8;
    run_world(world, 2, 15, &RESTORE_EVENTS);
}

/// The first, third and fourth guarantee of the manual's `architecture`, each with a bug against it.
#[test]
fn a_lost_copy_a_false_green_and_a_silent_choice_are_found() {
    for (bug, message) in [
        (InjectedBug::KeepsTooFewBackups, "has gone for"),
        (InjectedBug::FailedBackupIsGreen, "said to be"),
        (InjectedBug::RestoreDoesNotAsk, "the sound heads are"),
    ] {
        plant(Some(bug));
        let finds = |seed| {
            let outcome = std::panic::catch_unwind(|| {
                let mut world = World::new(seed);
                world.rare_factor = 4;
                run_world(world, seed, TEST_DAYS, &[]);
            });
            simulated::set(None);
            let text = outcome.err().and_then(|failure| failure.downcast::<String>().ok());
            text.is_some_and(|text| text.contains(message))
        };
        let seed = (0..SEEDS_MAX).find(|seed| finds(*seed));
        plant(None);
        println!("{bug:?}: by seed {}", seed.unwrap_or_else(|| panic!("{bug:?} is not found")));
    }
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn a_restore_is_exact_or_asks_for_a_timeline_after_months() {
    run(2, TEST_DAYS, &RESTORE_EVENTS);
}

#[test]
fn an_idle_database_keeps_a_backup_under_a_lifecycle_rule() {
    run(8, TEST_DAYS, &["files expired while idle"]);
}

#[test]
fn every_point_in_time_that_keep_promises_can_be_restored() {
    for seed in [0, 1, 5, 8, 10] {
        run_with_log(seed, 15, &["backups now"]);
    }
}

#[test]
fn each_point_in_a_retention_span_is_exact_or_the_alarm_is_raised() {
    for seed in [0, 1] {
        run_with_span(seed, 35, &["replaced boxes removed", "alarms within a day"]);
    }
}

#[test]
fn drills_and_restores_of_a_copy_hide_no_write() {
    let drills = ["drills that wrote", "drills that wrote nothing"];
    run_with_log(2, 15, &[&drills[..], &["the log was restored afterwards"]].concat());
}

#[test]
#[ignore = "for scripts/testing/simulate, which says how many"]
fn no_copy_is_lost_in_years() {
    let first = env_number("SIMULATE_YEARS_FROM").unwrap_or(1);
    let count = env_number("SIMULATE_YEARS").unwrap_or(1);
    for seed in first..first + count {
        run(seed, 365, &[]);
        run_with_log(seed, 365, &[]);
    }
}

#[test]
#[ignore = "for scripts/testing/simulate, which says how many"]
fn no_copy_is_lost_in_years_with_a_span() {
    let first = env_number("SIMULATE_YEARS_FROM").unwrap_or(1);
    for seed in first..first + env_number("SIMULATE_YEARS").unwrap_or(1) {
        run_with_span(seed, 365, &[]);
    }
}
