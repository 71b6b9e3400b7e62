//! Simulates years of backups with power cuts, clock jumps, swapped, full or missing disks, leader
//! changes during uploads, lost and recreated clusters, and manually altered files.
//!
//! The real backup and restore code runs on real files. Time, nodes and application writes are
//! simulated in one thread. After each day:
//!
//! * the newest valid backup of every cluster is still on each disk that had it,
//! * no backup is reported as newer than it is,
//! * a target without a fault is never late, even while the other one is gone for a week,
//! * an empty machine restores the newest valid backup of a target, and of two,
//! * with encryption, nothing new is stored in clear, and a wrong key gives no older backup,
//! * a node that starts without `encrypt` stores nothing,
//! * the node changes and removes no file of an append-only target, and forgets removed copies.
//!
//! The seed decides on encryption, a second target, and who removes old files.

mod checks;
mod disks;
mod keys;
mod rivals;
mod site;
mod target;
mod world;

use world::{Counts, World};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

fn run(seed: u64, days: u32) -> Counts {
    let mut world = World::new(seed);
    (0..days).for_each(|_| world.day());
    println!("year {seed}: {:?}", world.counts);
    world.counts
}

/// Runs two months, and asserts that the seed brings these events.
fn meet(seed: u64, events: &[&str]) {
    let counts = run(seed, 60);
    for event in events {
        assert!(counts.contains_key(event), "seed {seed} lacks \"{event}\": choose another");
    }
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("it is a number"))
}

#[test]
fn no_copy_is_lost_in_some_months() {
    meet(12, &["disk swapped", "power cut", "leadership moves", "restores"]);
}

#[test]
fn no_copy_is_lost_at_two_encrypted_targets_of_which_one_is_pruned() {
    let keys = ["keys changed", "started without encrypt", "wrong key refused"];
    let targets = ["target gone for a week", "restores from both", "pruned", "prune interrupted"];
    meet(7, &[&keys[..], &targets].concat());
}

#[test]
fn an_idle_database_keeps_a_copy_under_a_lifecycle_rule() {
    meet(8, &["files expired while idle"]);
}

#[test]
#[ignore = "for scripts/simulate, which says how many"]
fn no_copy_is_lost_in_years() {
    let first = setting("SIMULATE_YEARS_FROM").unwrap_or(1);
    let count = setting("SIMULATE_YEARS").unwrap_or(1);
    (first..first + count).for_each(|seed| drop(run(seed, 365)));
}
