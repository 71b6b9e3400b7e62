//! The tests of the Raft simulation. Each runs many seeds, and also checks that every kind of fault
//! has occurred. `scripts/testing/simulate` repeats one seed or runs for a given time.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::plan::IMAGES_FROM;
use super::world::{EventLog, World};
use crate::chance::env_number;

/// The numbers of seeds for `cargo test` and for `scripts/check --release`. Each is enough for
/// every fault to occur.
const SHORT_SEEDS: u64 = 40;
const LONG_SEEDS: u64 = 300;

/// The number of seeds with disk images. It is higher because few runs use a term twice.
const IMAGE_SEEDS: u64 = 120;

/// Worker threads, few enough for small machines.
const THREADS: u64 = 2;

/// One in this many seeds is run twice, to check that the simulation is deterministic.
const RERUN_EVERY: u64 = 50;

/// Events that must each occur at least once across the seeds.
const FAULTS: [&str; 32] = [
    "bodies missing",
    "bodies sent",
    "changes of members",
    "changes refused",
    "checkpoints",
    "clock jump",
    "crash",
    "cut off",
    "deaf",
    "delayed",
    "doubled",
    "dropped",
    "dumb",
    "full disk",
    "halves",
    "isolated",
    "leaders said to be gone",
    "lost entries",
    "old images",
    "one sees all",
    "partition",
    "pause",
    "resignations",
    "slow disks",
    "stall",
    "states sent",
    "swizzled",
    "torn writes",
    "transfers",
    "uneven clocks",
    "wipe",
    "writes refused",
];

/// Events that must each occur at least once across the seeds with disk images.
const IMAGE_EVENTS: [&str; 7] = [
    "changes of members",
    "forks",
    "images restored",
    "partition",
    "rejoins",
    "stalemates",
    "states sent",
];

/// Runs a seed. Returns its trace hash and event counts, or the failure.
pub(super) fn run(
    seed: u64,
    event_log: Option<EventLog>,
) -> Result<(u64, BTreeMap<&'static str, u64>), String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut world = World::new(seed, event_log);
        world.run();
        (world.trace, world.counts)
    }));
    outcome.map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        text.unwrap_or_else(|| "a panic without words".to_owned())
    })
}

/// Reruns a failed seed to report its last events.
fn report(seed: u64, text: &str) -> String {
    let event_log: EventLog = Rc::new(RefCell::new(VecDeque::new()));
    drop(run(seed, Some(Rc::clone(&event_log))));
    let events: Vec<String> = event_log.borrow().iter().cloned().collect();
    format!(
        "{}\nseed {seed}: {text}\nagain: scripts/testing/simulate --seed {seed}",
        events.join("\n")
    )
}

/// Runs seeds from `first` until `time` has passed and `count` have run. Returns how many ran.
fn run_many(first: u64, count: u64, time: Duration) -> u64 {
    let begin = Instant::now();
    let next = AtomicU64::new(first);
    let total: Mutex<BTreeMap<&str, u64>> = Mutex::new(BTreeMap::new());
    let failed: Mutex<Vec<(u64, String)>> = Mutex::new(Vec::new());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            let is_late = begin.elapsed() >= time && seed >= first + count;
            if is_late || failed.lock().expect("no panic in here").len() >= 3 {
                next.fetch_sub(1, Ordering::Relaxed);
                return;
            }
            let outcome = run(seed, None);
            if seed.is_multiple_of(RERUN_EVERY) && outcome != run(seed, None) {
                let text = "the second run differs from the first".to_owned();
                failed.lock().expect("no panic in here").push((seed, text));
            }
            match outcome {
                Ok((_, counts)) => {
                    let mut total = total.lock().expect("no panic in here");
                    for (event, number) in counts {
                        *total.entry(event).or_default() += number;
                    }
                }
                Err(text) => failed.lock().expect("no panic in here").push((seed, text)),
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..THREADS {
            scope.spawn(work);
        }
        work();
    });
    let total = total.into_inner().expect("no panic in there");
    let seeds = next.into_inner() - first;
    println!("{seeds} seeds in {:?}", begin.elapsed());
    println!("{total:#?}");
    let failed = failed.into_inner().expect("no panic in there");
    let failures: Vec<String> = failed.iter().map(|(seed, text)| report(*seed, text)).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    let expected = if first >= IMAGES_FROM { &IMAGE_EVENTS[..] } else { &FAULTS[..] };
    let missing: Vec<_> = expected.iter().filter(|fault| !total.contains_key(**fault)).collect();
    assert!(seeds < SHORT_SEEDS || missing.is_empty(), "never tried: {missing:?}");
    seeds
}

/// Always starts at seed 1, so that failures are reproducible.
#[test]
fn clusters_keep_the_invariants_and_converge() {
    run_many(1, SHORT_SEEDS, Duration::ZERO);
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn clusters_keep_the_invariants_with_more_seeds() {
    run_many(1 + SHORT_SEEDS, LONG_SEEDS, Duration::ZERO);
}

#[test]
fn disk_images_cause_no_silent_fork() {
    run_many(IMAGES_FROM, IMAGE_SEEDS, Duration::ZERO);
}

#[test]
#[ignore = "for scripts/testing/simulate, which says for how long"]
fn for_as_long_as_told() {
    if let Some(seed) = env_number("SIMULATE_SEED") {
        let outcome = run(seed, None);
        let text = outcome.as_ref().err().cloned();
        assert!(text.is_none(), "{}", report(seed, &text.unwrap_or_default()));
        println!("seed {seed}: {outcome:?}");
        return;
    }
    let minutes = env_number("SIMULATE_MINUTES").unwrap_or(0);
    let seeds = env_number("SIMULATE_SEEDS").unwrap_or(0);
    let first = env_number("SIMULATE_FIRST").unwrap_or(1_000_000);
    let first = first + if env_number("SIMULATE_IMAGES").is_some() { IMAGES_FROM } else { 0 };
    run_many(first, seeds, Duration::from_secs(60 * minutes));
}
