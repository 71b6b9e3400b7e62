//! The tests of the node simulation, each of which runs several seeds. The range in which a seed
//! lies selects the kind of run, so that the seed alone reproduces a failure of `run`. Other tests
//! inject known bugs and require the simulation to find them.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use super::cluster_state::StateClients;
use super::images::ImageRun;
use super::world::World;
use crate::chance::env_number;
use crate::common::os::lock;
use crate::common::util::injected_bug::{InjectedBug, plant, planted};

/// Number of seeds that the tests run.
const SEEDS: u64 = 6;

/// Simulated milliseconds with faults for each seed in `cargo test`.
const SHORT_LENGTH: u64 = 4_000;

/// From this seed on, runs with an even seed have disk corruption.
const CORRUPTION_FROM: u64 = 1_000;

/// Disk corruptions per million steps.
const CORRUPTION_RATE: u64 = 8_000;

/// Seeds from this value up to twice this value run `incidents`, and so does every fourth seed
/// after that.
const INCIDENTS_FROM: u64 = 100_000;

/// Seeds form blocks of this size, and the runs of every second block change the cluster state.
const STATE_FROM: u64 = 50_000;

/// Runs with this seed or a higher one restore disk images.
const IMAGES_FROM: u64 = 1_000_000_000_000_000;

/// The number of incidents in a run of `incidents`.
const INCIDENTS_PER_RUN: usize = 5;

/// Runs a seed. Returns the simulated milliseconds and event counts, or the failure.
fn run(seed: u64) -> Result<(u64, BTreeMap<&'static str, u64>), String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut world = World::new(seed);
        // A run of `scripts/testing/simulate` stays within one block, so high seeds also mix in changes of
        // the cluster state.
        let is_mixed_in = seed >= 2 * INCIDENTS_FROM && seed.is_multiple_of(3);
        if (seed / STATE_FROM) % 2 == 1 || is_mixed_in {
            world.state_clients = Some(StateClients::default());
        }
        if seed >= CORRUPTION_FROM && seed.is_multiple_of(2) {
            (world.plan.corruption, world.plan.removals) = (CORRUPTION_RATE, 0);
        }
        if seed >= IMAGES_FROM {
            let bug = InjectedBug::CallerStaysUnknown;
            *lock(&world.call_network.bug) = planted(bug).then_some(bug);
            world.state_clients = None;
            ImageRun::new(&mut world).run();
        } else if (INCIDENTS_FROM..2 * INCIDENTS_FROM).contains(&seed)
            || seed % 4 == 3 && seed >= INCIDENTS_FROM
        {
            world.run_incidents(INCIDENTS_PER_RUN);
        } else {
            world.run();
        }
        (world.now, std::mem::take(&mut world.counts))
    }));
    outcome.map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        text.unwrap_or_else(|| "a panic without words".to_owned())
    })
}

fn run_many(first: u64, count: u64, time: Duration) {
    let begin = Instant::now();
    let (mut total, mut hours, mut seed) = (BTreeMap::<&str, u64>::new(), 0.0, first);
    while seed < first + count || begin.elapsed() < time {
        match run(seed) {
            Ok((milliseconds, counts)) => {
                hours += Duration::from_millis(milliseconds).as_secs_f64() / 3_600.0;
                for (event, number) in counts {
                    *total.entry(event).or_default() += number;
                }
            }
            Err(text) => {
                panic!("seed {seed}: {text}\nagain: scripts/testing/simulate --nodes {seed}")
            }
        }
        seed += 1;
    }
    println!("{} seeds, {hours:.2} simulated hours in {:?}", seed - first, begin.elapsed());
    println!("{total:#?}");
}

/// Seeds tried per injected bug, starting at one that is known to find it.
const SEEDS_MAX: u64 = 20;

/// Shows that the simulation can detect bugs at all.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn every_injected_bug_is_found() {
    // The expected message identifies the check, so that a failure with another cause does not
    // count.
    for (bug, first, message) in [
        (InjectedBug::AcknowledgesVoidEntry, 1, "was acknowledged"),
        (InjectedBug::UsedFileStaysBody, 1, "would change a loaded file"),
        (InjectedBug::WritesOnStaleRead, 3, "and wrote after"),
        (InjectedBug::ShowsUncommitted, 1, "has read what is not committed"),
        (InjectedBug::CommitAnsweredEarly, 1, "was acknowledged, and no node has it"),
        (InjectedBug::LostSlipsIntoAutocommit, 1, "half a transfer"),
        (InjectedBug::UnknownCountsAsLost, 1, "was rolled back, and it is there"),
        (InjectedBug::ReadsUnchecked, CORRUPTION_FROM, "rotten page"),
        (InjectedBug::SumsFromDisk, CORRUPTION_FROM, "rotten page"),
        (InjectedBug::SumsLostInCrash, CORRUPTION_FROM + 8, "does not tell"),
        (InjectedBug::RepairsUnchecked, CORRUPTION_FROM + 4, "rotten page"),
    ] {
        assert_bug_is_found(bug, first, message);
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn every_injected_membership_bug_is_found() {
    for (bug, first, message) in [
        (InjectedBug::IgnoresReplicas, 0, "serves without its data"),
        (InjectedBug::CloneStarts, 0, "a copy of a running member starts"),
        (InjectedBug::IgnoresTakeover, 0, "two clusters serve"),
        (InjectedBug::DiscardsDataToJoin, 0, "has given up what a client has written"),
        (InjectedBug::BackupStays, 0, "not one cluster"),
        (InjectedBug::ReadsWithoutData, 0, "answers reads without its data"),
    ] {
        assert_bug_is_found(bug, INCIDENTS_FROM + first, message);
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn every_injected_settings_bug_is_found() {
    for (bug, first, message) in [
        (InjectedBug::OverwritesSettings, 0, "a change has missed another"),
        (InjectedBug::SettingsOnlyInLog, 2, "has set its settings back"),
        (InjectedBug::MembersDropState, INCIDENTS_FROM, "has set its settings back"),
    ] {
        assert_bug_is_found(bug, STATE_FROM + first, message);
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn every_injected_image_bug_is_found() {
    for (bug, first, message) in [
        (InjectedBug::ServesDespiteFork, 2, "serves old data"),
        (InjectedBug::CallerStaysUnknown, 17, "serves old data"),
        (InjectedBug::ForgetsDispute, 2, "a restart ends a stop"),
        (InjectedBug::YieldsToOlderMembership, 2, "a minority wins"),
    ] {
        assert_bug_is_found(bug, IMAGES_FROM + first, message);
    }
}

/// `SIMULATE_OLD_IMAGES` sets the number of seeds.
#[test]
fn whole_nodes_never_yield_to_an_image_of_an_older_membership() {
    run_many(IMAGES_FROM, env_number("SIMULATE_OLD_IMAGES").unwrap_or(SEEDS), Duration::ZERO);
}

/// `SIMULATE_SETTINGS` sets the number of seeds.
#[test]
fn whole_nodes_keep_their_settings() {
    let seeds = env_number("SIMULATE_SETTINGS").unwrap_or(SEEDS / 2);
    let mut counts = BTreeMap::<&str, u64>::new();
    for seed in 1..=seeds {
        println!("seed {seed}");
        let mut world = World::new(seed);
        world.state_clients = Some(StateClients::default());
        (world.plan.length, world.plan.large) = (3 * SHORT_LENGTH, 0);
        (world.plan.kills, world.plan.loads, world.clients.large) = (1_000, 50, 0);
        world.run();
        world.counts.iter().for_each(|(event, count)| *counts.entry(event).or_default() += count);
    }
    println!("{counts:#?}");
    assert!(counts["settings acknowledged"] > 0 && counts["restores"] > 0 && counts["kills"] > 0);
    run_many(INCIDENTS_FROM + STATE_FROM, seeds / 3, Duration::ZERO);
}

/// `SIMULATE_MISHAPS` sets the number of seeds.
#[test]
fn whole_nodes_end_up_in_one_cluster() {
    run_many(INCIDENTS_FROM, env_number("SIMULATE_MISHAPS").unwrap_or(SEEDS / 2), Duration::ZERO);
}

fn assert_bug_is_found(bug: InjectedBug, first: u64, message: &str) {
    plant(Some(bug));
    let finds = |seed| Some((seed, run(seed).err().filter(|text| text.contains(message))?));
    let failure = (first..first + SEEDS_MAX).find_map(finds);
    plant(None);
    let (seed, text) = failure.unwrap_or_else(|| panic!("{bug:?} is not found"));
    println!("{bug:?}: by seed {seed}: {}", text.lines().next().unwrap_or_default());
}

#[test]
fn whole_nodes_lose_nothing_and_converge() {
    for seed in 1..=SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        world.plan.length = SHORT_LENGTH;
        world.run();
    }
}

/// `SIMULATE_JOINING` sets the number of seeds.
#[test]
fn whole_nodes_lose_nothing_when_a_disk_is_lost() {
    let mut lost = 0;
    for seed in 1..=env_number("SIMULATE_JOINING").unwrap_or(SEEDS / 2) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        if world.nodes.len() < 3 {
            continue;
        }
        (world.plan.length, world.plan.removals) = (2 * SHORT_LENGTH, 0);
        world.plan.lost_disks = 10_000;
        world.run();
        lost += world.counts.get("lost disks").copied().unwrap_or(0);
    }
    println!("{lost} disks were lost");
    assert!(lost > 0, "no disk was lost");
}

/// `SIMULATE_ROT` sets the number of seeds.
#[test]
fn whole_nodes_lose_nothing_to_disk_corruption() {
    let mut counts = BTreeMap::<&str, u64>::new();
    for seed in 1..=env_number("SIMULATE_ROT").unwrap_or(SEEDS) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (world.plan.length, world.plan.removals, world.plan.corruption) =
            (2 * SHORT_LENGTH, 0, 2 * CORRUPTION_RATE);
        world.run();
        world.counts.iter().for_each(|(event, count)| *counts.entry(event).or_default() += count);
    }
    println!("{counts:#?}");
    assert!(counts["pages healed"] > 0 && counts["damaged logs"] > 0);
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn whole_nodes_lose_nothing_in_long_runs() {
    run_many(1, SEEDS, Duration::ZERO);
}

#[test]
#[ignore = "for scripts/testing/simulate, which says for how long"]
fn whole_nodes_for_as_long_as_told() {
    let first = env_number("SIMULATE_NODES").unwrap_or(1_000_000);
    run_many(first, 1, Duration::from_secs(60 * env_number("SIMULATE_MINUTES").unwrap_or(0)));
}
