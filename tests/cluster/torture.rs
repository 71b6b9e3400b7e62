//! Injects random faults of all kinds.
//!
//! `CLUSTER_TORTURE_MINUTES` sets the duration (`scripts/testing/torture MINUTES`) and `CLUSTER_SEED` the
//! seed. Each round injects faults that may overlap, heals the cluster, and compares the nodes and
//! the clients' records.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::cluster::harness::{Cluster, Plan};
use crate::cluster::links::Rule;
use crate::cluster::scenario::{Scenario, seed};
use crate::support::disk::Disk;
use crate::support::environment_number;
use crate::support::faults::Fault;
use crate::support::golden::print_stderr;

/// Default duration.
const SECONDS: u64 = 40;

/// Faults in one round.
const FAULTS: u64 = 8;

/// Size of each node's dedicated disk, if mounting is permitted.
const MEGABYTES: u32 = 192;

/// Timeout for the cluster to become ready again.
const READY_MAX: Duration = Duration::from_secs(90);

#[derive(Default)]
struct Tally {
    rounds: u64,
    kills: u64,
    pauses: u64,
    cuts: u64,
    disks: u64,
    clocks: u64,
    transfers: u64,
    wipes: u64,
    written: u64,
}

impl Tally {
    fn report(&self, begin: Instant) {
        print_stderr(&format!(
            "seed {}: {} rounds in {:.0?}: {} kills, {} pauses, {} disturbed links, {} faults of \
             disks, {} clocks set, {} transfers, {} disks lost; {} acknowledged writes, 0 lost",
            seed(),
            self.rounds,
            begin.elapsed(),
            self.kills,
            self.pauses,
            self.cuts,
            self.disks,
            self.clocks,
            self.transfers,
            self.wipes,
            self.written
        ));
    }
}

/// Picks a random node.
fn random_node(scenario: &mut Scenario) -> usize {
    let nodes = scenario.cluster.nodes.len() as u64;
    1 + usize::try_from(scenario.random.below(nodes)).expect("small")
}

fn disturb_a_link(scenario: &mut Scenario) {
    let (from, to) = (random_node(scenario), random_node(scenario));
    if from == to {
        return;
    }
    let milliseconds = scenario.random.below(300);
    let rule = match scenario.random.below(5) {
        0 | 1 => Rule { is_cut: true, ..Rule::default() },
        2 => Rule { is_refused: true, ..Rule::default() },
        3 => Rule {
            delay_max: Duration::from_millis(milliseconds),
            replay_one_in: 2,
            ..Rule::default()
        },
        _ => Rule { bytes_per_second: 20_000 + 1_000 * milliseconds, ..Rule::default() },
    };
    scenario.cluster.links().set(from, to, rule);
    if scenario.random.below(2) == 0 {
        scenario.cluster.links().set(to, from, rule);
    }
}

/// Kills one, two or all nodes and restarts them later.
fn kill_some(scenario: &mut Scenario, tally: &mut Tally) {
    let nodes = scenario.cluster.nodes.len();
    let count = [1, 1, 1, 2, nodes][usize::try_from(scenario.random.below(5)).expect("small")];
    let first = random_node(scenario);
    let victims: Vec<usize> = (0..count).map(|step| 1 + (first - 1 + step) % nodes).collect();
    for &victim in &victims {
        scenario.kill9(victim);
        tally.kills += 1;
    }
    let milliseconds = scenario.random.below(1_500);
    scenario.run_for(milliseconds);
    for &victim in &victims {
        scenario.spawn(victim);
    }
}

fn disk_fault(scenario: &mut Scenario) {
    let number = random_node(scenario);
    match scenario.random.below(4) {
        0 => scenario.cluster.begin_fault(number, Fault::Stall),
        1 => scenario.cluster.begin_fault(number, Fault::Fail),
        2 => scenario.cluster.begin_fault(number, Fault::Slow(100)),
        _ => scenario.cluster.fill_disk(number),
    }
}

/// Wipes a node and rejoins it. The cluster must be healthy, or a majority could lose data.
fn lose_a_disk(scenario: &mut Scenario) {
    scenario.cluster.heal_network();
    let number = random_node(scenario);
    let contacted = scenario.cluster.others(number)[0];
    let address = scenario.cluster.node(contacted).advertised;
    scenario.kill9(number);
    scenario.cluster.node_mut(number).wipe();
    scenario.cluster.node_mut(number).join = vec![address];
    scenario.spawn(number);
}

fn one_fault(scenario: &mut Scenario, tally: &mut Tally) {
    match scenario.random.below(16) {
        0..=4 => kill_some(scenario, tally),
        5..=6 => {
            let number = random_node(scenario);
            if scenario.cluster.node(number).is_running() {
                scenario.cluster.node_mut(number).pause();
                tally.pauses += 1;
            }
        }
        7..=10 => {
            disturb_a_link(scenario);
            tally.cuts += 1;
        }
        11..=12 => {
            disk_fault(scenario);
            tally.disks += 1;
        }
        13 => {
            let number = random_node(scenario);
            let hours = i32::try_from(scenario.random.below(5)).expect("small") - 2;
            scenario.cluster.begin_fault(number, Fault::Clock(hours * 3600));
            tally.clocks += 1;
        }
        14 => {
            let (contacted, target) = (random_node(scenario), random_node(scenario));
            if scenario.cluster.node(contacted).is_running() {
                let body = json!({ "id": scenario.cluster.node(target).id() }).to_string();
                // The transfer is allowed to fail.
                let _reply = scenario.cluster.node(contacted).try_request(
                    "POST",
                    "/leader",
                    body.as_bytes(),
                );
                tally.transfers += 1;
            }
        }
        _ => {
            let number = random_node(scenario);
            if scenario.cluster.node(number).is_running() {
                let target = "/snapshot?trailing_logs=5";
                let _reply = scenario.cluster.node(number).try_request("POST", target, b"");
            }
        }
    }
}

fn round(cluster: Cluster, number: u64, tally: &mut Tally) -> Cluster {
    let mut scenario =
        Scenario::from_cluster("torture", cluster, seed().wrapping_mul(7_919) + number);
    for _ in 0..FAULTS {
        one_fault(&mut scenario, tally);
        let milliseconds = scenario.random.below(1_500);
        scenario.run_for(milliseconds);
        // Most faults end before the round does.
        if scenario.random.below(2) == 0 {
            scenario.heal();
        }
    }
    scenario.heal();
    scenario.cluster.await_all_ready(READY_MAX);
    if number % 3 == 2 {
        lose_a_disk(&mut scenario);
        tally.wipes += 1;
        scenario.cluster.await_all_ready(READY_MAX);
    }
    let (cluster, written) = scenario.end();
    tally.rounds += 1;
    tally.written += written;
    cluster
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn random_faults_lose_no_acknowledged_write() {
    let seconds = environment_number("CLUSTER_TORTURE_MINUTES", 0) * 60;
    let seconds = if seconds == 0 { SECONDS } else { seconds };
    let megabytes = if Disk::mount(1).is_some() { MEGABYTES } else { 0 };
    let nodes = if seed().is_multiple_of(3) { 5 } else { 3 };
    let plan = Plan { nodes, has_faults: true, megabytes, seed: seed(), ..Plan::default() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    let begin = Instant::now();
    let mut tally = Tally::default();
    for number in 0.. {
        cluster = round(cluster, number, &mut tally);
        tally.report(begin);
        // The third round is the first that loses a disk, and a slow machine must reach it too.
        if tally.rounds >= 3 && begin.elapsed() > Duration::from_secs(seconds) {
            break;
        }
    }
    assert!(tally.kills > 0 && tally.written > 200, "too little was done to show anything");
}
