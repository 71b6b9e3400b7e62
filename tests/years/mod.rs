//! Simulates years of backups with power cuts, clock jumps, swapped, full or missing disks, leader
//! changes during uploads, lost and recreated clusters, images that are put back, takeovers, stale
//! mirrors, refused reads and manually altered files.
//!
//! The real backup and restore code runs on real files. Time, nodes and application writes are
//! simulated in one thread. After each day:
//!
//! * the newest valid backup of every cluster is still on each disk that had it,
//! * no backup is reported as newer than it is,
//! * a target without a fault is never late, even while the other one is gone for a week,
//! * a backup goes only when `keep` of its descendants are there,
//! * an empty machine restores the state that descends from all others at a target, and at two,
//! * it refuses only if there is none, and each name in its question then gives that timeline,
//! * with encryption, nothing new is stored in clear, and a wrong key gives no older backup,
//! * a node that starts without `encrypt` stores nothing,
//! * the node changes and removes no file of an append-only target, and forgets removed backups.
//!
//! The seed decides on encryption, a second target, and who removes old files. `SIMULATE_TELL=1`
//! prints each event. `archive` plays years with a log, and knows what `keep` has promised.

mod archive;
mod checks;
mod cluster;
mod disks;
mod keys;
mod model;
mod power_cut;
mod shared_target;
mod target;
mod world;

use world::World;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Enough for the idle time under a lifecycle rule.
const TEST_DAYS: u32 = 60;

/// Every event that a seed allows happens long before this many days.
const DAYS_MAX: u32 = 1000;

/// Runs at least `days`, and until all `events` have happened. The header of an encrypted file has
/// a random length, so a disk may fill at another point when a seed is run again.
fn run(seed: u64, days: u32, events: &[&str]) {
    play(World::new(seed), seed, days, events);
}

fn play(mut world: World, seed: u64, days: u32, events: &[&str]) {
    (0..days).for_each(|_| world.day());
    let mut more = 0..DAYS_MAX;
    while let Some(event) = events.iter().find(|event| !world.counts.contains_key(**event)) {
        assert!(more.next().is_some(), "seed {seed} lacks \"{event}\": choose another");
        world.day();
    }
    println!("year {seed}: {:?}", world.counts);
}

/// Like [`run`], with real nodes and their log.
fn run_with_log(seed: u64, days: u32, events: &[&str]) {
    let mut year = archive::Year::new(seed);
    let mut played = 0;
    while played < days || events.iter().any(|event| !year.counts.contains_key(*event)) {
        assert!(played < DAYS_MAX, "seed {seed} lacks one of {events:?}: choose another");
        year.day();
        played += 1;
    }
    println!("year {seed} on real nodes: {:?}", year.counts);
}

/// Like [`run_with_log`], with a span in `keep` and with damaged files.
fn run_with_span(seed: u64, days: u32, events: &[&str]) {
    let mut span = archive::span::SpanYear::new(seed);
    let mut played = 0;
    while played < days || events.iter().any(|event| !span.year.counts.contains_key(*event)) {
        assert!(played < DAYS_MAX, "seed {seed} lacks one of {events:?}: choose another");
        span.day();
        played += 1;
    }
    println!("year {seed} with a span: {:?}", span.year.counts);
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("it is a number"))
}

#[test]
fn no_copy_is_lost_in_some_months() {
    run(12, TEST_DAYS, &["disk swapped", "power cut", "leadership moves", "restores exact"]);
}

#[test]
fn no_copy_is_lost_at_two_encrypted_targets_of_which_one_is_pruned() {
    let keys = ["keys changed", "started without encrypt", "wrong key refused"];
    let targets = ["target gone for a week", "restores from both", "pruned", "prune interrupted"];
    run(31, TEST_DAYS, &[&keys[..], &targets].concat());
}

/// What makes timelines diverge, what hides it, and how a restore then ends.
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

#[test]
fn a_restore_is_exact_or_asks() {
    let mut world = World::new(2);
    world.rare_factor = 8;
    play(world, 2, 15, &RESTORE_EVENTS);
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn a_restore_is_exact_or_asks_after_months() {
    run(2, TEST_DAYS, &RESTORE_EVENTS);
}

#[test]
fn an_idle_database_keeps_a_copy_under_a_lifecycle_rule() {
    run(8, TEST_DAYS, &["files expired while idle"]);
}

#[test]
fn every_promised_moment_stays() {
    for seed in [0, 1, 5, 8, 10] {
        run_with_log(seed, 15, &["backups now"]);
    }
}

#[test]
fn each_moment_of_a_span_is_exact_or_the_alarm_is_raised() {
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
#[ignore = "for scripts/simulate, which says how many"]
fn no_copy_is_lost_in_years() {
    let first = setting("SIMULATE_YEARS_FROM").unwrap_or(1);
    let count = setting("SIMULATE_YEARS").unwrap_or(1);
    for seed in first..first + count {
        run(seed, 365, &[]);
        run_with_log(seed, 365, &[]);
    }
}

#[test]
#[ignore = "for scripts/simulate, which says how many"]
fn no_copy_is_lost_in_years_with_a_span() {
    let first = setting("SIMULATE_YEARS_FROM").unwrap_or(1);
    for seed in first..first + setting("SIMULATE_YEARS").unwrap_or(1) {
        run_with_span(seed, 365, &[]);
    }
}
