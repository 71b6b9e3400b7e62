//! Simulates years of backups with power cuts, clock jumps, swapped, full or missing disks, leader
//! changes during uploads, lost and recreated clusters, and manually altered files.
//!
//! The real backup and restore code runs on real files. Time, nodes and application writes are
//! simulated in one thread. After each day:
//!
//! * the newest valid backup of every cluster is still on each disk that had it,
//! * no backup is reported as newer than it is,
//! * an empty machine restores the newest valid backup on the disk.

mod disks;
mod rivals;
mod site;
mod world;

use world::World;

/// The seed for `cargo test`. It selects a fixed backup name and two disks.
const TEST_SEED: u64 = 6;
const TEST_DAYS: u32 = 240;

fn run(seed: u64, days: u32) {
    let mut world = World::new(seed);
    (0..days).for_each(|_| world.day());
    println!("year {seed}: {:?}", world.counts);
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("it is a number"))
}

#[test]
fn no_copy_is_lost_in_some_months() {
    run(TEST_SEED, TEST_DAYS);
}

#[test]
#[ignore = "for scripts/simulate, which says how many"]
fn no_copy_is_lost_in_years() {
    let first = setting("SIMULATE_YEARS_FROM").unwrap_or(1);
    let count = setting("SIMULATE_YEARS").unwrap_or(1);
    (first..first + count).for_each(|seed| run(seed, 365));
}
