//! Tests a cluster under load while one node, a minority or all nodes are killed at random times,
//! or paused.
//!
//! These are quick tests.

use std::time::{Duration, Instant};

use crate::cluster::harness::{CONVERGE_MAX, Cluster, NetworkKind, Plan};
use crate::cluster::scenario::{Scenario, seed};
use crate::cluster::workload::Workload;
use crate::support::golden::print_stderr;
use crate::support::{Random, environment_number};

/// Number of leader kills used to measure failover time.
const FAILOVERS: u64 = 5;

/// Upper bound for the fastest failover. A node that did not notice that its leader's process died
/// would wait for the election timeout of 5 s. Only the fastest is checked, because some are slow
/// on a busy machine.
const FAILOVER_MAX: Duration = Duration::from_millis(3_500);

#[test]
fn one_node_under_load_agrees_with_its_clients() {
    let Some(mut scenario) = Scenario::begin("one node", Plan { nodes: 1, ..Plan::default() })
    else {
        return;
    };
    for _ in 0..5 {
        let milliseconds = scenario.random.below(400);
        scenario.run_for(milliseconds);
        scenario.kill9(1);
        scenario.spawn(1);
    }
    scenario.end();
}

#[test]
fn leaders_and_followers_are_killed() {
    let Some(mut scenario) = Scenario::begin("kills", Plan::default()) else { return };
    for turn in 0..6 {
        let leader = scenario.cluster.leader();
        let others = scenario.cluster.others(leader);
        let victim = if turn % 2 == 0 { leader } else { others[turn / 2 % others.len()] };
        scenario.kill9(victim);
        if turn % 3 != 2 {
            scenario.await_writes(20);
        }
        let milliseconds = scenario.random.below(600);
        scenario.run_for(milliseconds);
        scenario.spawn(victim);
    }
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn writes_continue_after_two_of_five_nodes_are_killed() {
    let Some(mut scenario) = Scenario::begin("kills of five", Plan { nodes: 5, ..Plan::default() })
    else {
        return;
    };
    for _ in 0..3 {
        let leader = scenario.cluster.leader();
        let other = scenario.cluster.others(leader)[0];
        scenario.kill9(leader);
        scenario.kill9(other);
        scenario.await_writes(50);
        scenario.spawn(leader);
        scenario.spawn(other);
    }
    scenario.end();
}

#[test]
fn all_nodes_are_repeatedly_killed_together() {
    let Some(mut scenario) = Scenario::begin("all killed", Plan::default()) else { return };
    for _ in 0..4 {
        let milliseconds = 300 + scenario.random.below(1_500);
        scenario.run_for(milliseconds);
        for number in 1..=3 {
            scenario.kill9(number);
        }
        for number in 1..=3 {
            scenario.spawn(number);
        }
    }
    scenario.end();
}

/// Cuts the power of single nodes and of all at once. Unsynced data may be lost.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn power_cuts_lose_no_acknowledged_write() {
    let flags =
        vec!["-raft-snap", "200", "-raft-snap-int", "50ms", "-raft-snap-wal-size", "100000"];
    let plan = Plan { has_power_cuts: true, flags, ..Plan::default() };
    let Some(mut scenario) = Scenario::begin("power cuts", plan) else { return };
    let mut sectors = 0;
    for turn in 0..6 {
        let milliseconds = 200 + scenario.random.below(800);
        scenario.run_for(milliseconds);
        let leader = scenario.cluster.leader();
        let victims = match turn % 3 {
            0 => vec![leader],
            1 => vec![scenario.cluster.others(leader)[0], leader],
            _ => vec![1, 2, 3],
        };
        for &victim in &victims {
            sectors += scenario.kill9(victim);
        }
        for &victim in &victims {
            scenario.spawn(victim);
        }
        scenario.await_writes(20);
    }
    print_stderr(&format!("power cuts damaged {sectors} sectors"));
    assert!(sectors > 0, "nothing was damaged: does the library see the writes?");
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn nodes_are_paused_for_longer_than_an_election() {
    let Some(mut scenario) = Scenario::begin("pauses", Plan::default()) else { return };
    for turn in 0..5 {
        let leader = scenario.cluster.leader();
        let victim = if turn < 4 { leader } else { scenario.cluster.others(leader)[0] };
        scenario.cluster.node_mut(victim).pause();
        scenario.await_writes(20);
        // Pause until clients have returned to this node. On resume it then sees their requests
        // before it notices how much time has passed.
        let milliseconds = 2_500 + scenario.random.below(1_000);
        scenario.run_for(milliseconds);
        scenario.cluster.node_mut(victim).resume();
        scenario.run_for(300);
    }
    scenario.end();
}

#[test]
fn writes_continue_during_a_rolling_restart() {
    let Some(mut scenario) = Scenario::begin("rolling restart", Plan::default()) else { return };
    for number in 1..=3 {
        let status = scenario.cluster.node_mut(number).terminate();
        assert!(status.success(), "n{number} ended with {status}");
        scenario.await_writes(20);
        scenario.spawn(number);
        scenario.cluster.await_all_ready(CONVERGE_MAX);
    }
    scenario.end();
}

/// Measures the time from killing the leader until another node acknowledges a write.
#[test]
fn failover_is_faster_than_the_election_timeout() {
    let plan = Plan { network: NetworkKind::Loopback, seed: seed(), ..Plan::steady() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    cluster.node(cluster.leader()).execute(&["CREATE TABLE t (n)"]);
    let mut random = Random(seed());
    let mut times = Vec::new();
    for _ in 0..environment_number("CLUSTER_FAILOVERS", FAILOVERS) {
        let leader = cluster.leader();
        assert!(cluster.try_write(leader, "INSERT INTO t VALUES(1)"), "a healthy leader writes");
        std::thread::sleep(Duration::from_millis(300 + random.below(300)));
        let mut survivors = cluster.others(leader).into_iter().cycle();
        cluster.node_mut(leader).kill9();
        let killed = Instant::now();
        while !cluster.try_write(survivors.next().expect("two"), "INSERT INTO t VALUES(2)") {
            assert!(killed.elapsed() < Duration::from_secs(90), "nobody leads");
            std::thread::sleep(Duration::from_millis(2));
        }
        times.push(killed.elapsed());
        cluster.spawn(leader);
        cluster.await_all_ready(CONVERGE_MAX);
    }
    times.sort_unstable();
    let median = times[times.len() / 2];
    print_stderr(&format!(
        "kill -9 of the leader to the next acknowledged write: median {median:.2?} of {times:.2?}"
    ));
    assert!(times[0] < FAILOVER_MAX, "{times:?}");
    cluster.converge(CONVERGE_MAX);
}

/// Runs the workload without faults, as a baseline for the other tests.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn without_faults_requests_succeed_and_no_election_occurs() {
    let Some(mut cluster) = Cluster::start(Plan { seed: seed(), ..Plan::default() }) else {
        return;
    };
    let term = cluster.term();
    let workload = Workload::start(&cluster, seed());
    std::thread::sleep(Duration::from_secs(5));
    workload.await_writes(501_u64.saturating_sub(workload.written()), CONVERGE_MAX);
    let record = workload.stop();
    cluster.converge(CONVERGE_MAX);
    crate::cluster::workload::verify(&cluster, &record, "no faults");
    // A few requests may time out on a busy machine.
    let late: u64 = record.reasons.values().sum();
    assert!(late * 200 <= record.done, "{late} of {}: {:?}", record.done, record.reasons);
    assert!(record.done > 500, "only {} operations", record.done);
    assert_eq!(cluster.term(), term, "an election without a reason");
}
