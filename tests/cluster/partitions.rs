//! Tests a cluster under network partitions, packet loss, delays and reordering.
//!
//! Some tests run on two kinds of network: proxies (`links`) hold bytes back and deliver them
//! later, as TCP does, while `namespaces` really drop packets.

use std::time::Duration;

use crate::cluster::harness::{Cluster, NetworkKind, Plan};
use crate::cluster::links::Rule;
use crate::cluster::scenario::Scenario;
use crate::support::eventually;
use crate::support::golden::print_stderr;

/// Timeout for the majority to elect a leader and accept writes.
const RECOVERS_MAX: Duration = Duration::from_secs(60);

const CUT: Rule = Rule {
    is_cut: true,
    is_refused: false,
    delay_max: Duration::ZERO,
    bytes_per_second: 0,
    replay_one_in: 0,
};

/// Cuts the link between two nodes in both directions.
fn cut_pair(cluster: &Cluster, node: usize, other: usize) {
    cut(cluster, node, other);
    cut(cluster, other, node);
}

/// Cuts one direction on either kind of network.
fn cut(cluster: &Cluster, from: usize, to: usize) {
    if cluster.has_links() {
        cluster.links().set(from, to, CUT);
    } else {
        cluster.namespaces().cut(from, to);
    }
}

/// Whether this node acknowledges writes.
fn accepts_writes(scenario: &Scenario, number: usize) -> bool {
    scenario.cluster.try_write(number, "UPDATE counter SET n = n + 1")
}

fn await_writes_at(scenario: &Scenario, numbers: &[usize]) {
    eventually("the larger part writes", RECOVERS_MAX, || {
        numbers.iter().any(|&number| accepts_writes(scenario, number)).then_some(())
    });
}

/// A new leader may be elected just before the old one steps down. The old one must not serve stale
/// reads in between.
#[test]
fn an_isolated_leader_serves_no_stale_reads() {
    let Some(mut scenario) = Scenario::begin("cut off", Plan::default()) else { return };
    for _ in 0..4 {
        let leader = scenario.cluster.leader();
        let others = scenario.cluster.others(leader);
        for &other in &others {
            cut_pair(&scenario.cluster, leader, other);
        }
        await_writes_at(&scenario, &others);
        let milliseconds = 500 + scenario.random.below(500);
        scenario.run_for(milliseconds);
        scenario.cluster.heal_network();
        let milliseconds = 200 + scenario.random.below(500);
        scenario.run_for(milliseconds);
    }
    scenario.end();
}

/// Isolates in turn the leader, the leader with one follower, and two followers, out of five nodes.
fn split_five_nodes(name: &'static str, network: NetworkKind) {
    let Some(mut scenario) = Scenario::begin(name, Plan { nodes: 5, network, ..Plan::default() })
    else {
        return;
    };
    for turn in 0..3 {
        let leader = scenario.cluster.leader();
        let others = scenario.cluster.others(leader);
        let (small, large) = match turn {
            0 => (vec![leader], others),
            1 => (vec![leader, others[0]], others[1..].to_vec()),
            _ => (others[..2].to_vec(), [&[leader], &others[2..]].concat()),
        };
        for node in &small {
            for other in &large {
                cut_pair(&scenario.cluster, *node, *other);
            }
        }
        await_writes_at(&scenario, &large);
        scenario.await_writes(20);
        let milliseconds = scenario.random.below(2_000);
        scenario.run_for(milliseconds);
        scenario.cluster.heal_network();
        scenario.run_for(500);
    }
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn five_nodes_survive_partitions_with_held_bytes() {
    split_five_nodes("halves, links", NetworkKind::Links);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn five_nodes_survive_partitions_with_dropped_packets() {
    split_five_nodes("halves, packets", NetworkKind::Namespaces);
}

/// Tests a leader that can only send, then one that can only receive.
fn one_way(name: &'static str, network: NetworkKind) {
    let Some(scenario) = Scenario::begin(name, Plan { network, ..Plan::default() }) else { return };
    for cannot_receive in [true, false] {
        let leader = scenario.cluster.leader();
        let others = scenario.cluster.others(leader);
        for &other in &others {
            let (from, to) = if cannot_receive { (other, leader) } else { (leader, other) };
            cut(&scenario.cluster, from, to);
        }
        await_writes_at(&scenario, &others);
        scenario.await_writes(20);
        scenario.run_for(1_000);
        scenario.cluster.heal_network();
        scenario.run_for(500);
    }
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn one_way_partitions_of_the_leader_with_held_bytes() {
    one_way("one way, links", NetworkKind::Links);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn one_way_partitions_of_the_leader_with_dropped_packets() {
    one_way("one way, packets", NetworkKind::Namespaces);
}

/// Two nodes cannot reach each other, but both reach a third. The leader is first one of the two,
/// then the third.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_partial_partition_causes_no_repeated_elections() {
    let Some(scenario) = Scenario::begin("bridge", Plan::default()) else { return };
    for turn in 0..2 {
        let leader = scenario.cluster.leader();
        let others = scenario.cluster.others(leader);
        let pair = if turn == 0 { (leader, others[0]) } else { (others[0], others[1]) };
        cut_pair(&scenario.cluster, pair.0, pair.1);
        await_writes_at(&scenario, &[1, 2, 3]);
        let before = scenario.cluster.term();
        scenario.run_for(4_000);
        scenario.await_writes(20);
        let elections = scenario.cluster.term() - before;
        assert!(elections <= 2, "{elections} more terms while nothing changed");
        scenario.cluster.heal_network();
        scenario.run_for(500);
    }
    scenario.end();
}

/// Each node reaches only its two neighbours, so each sees a majority and none sees all nodes.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_ring_of_five_nodes_accepts_writes() {
    let Some(scenario) = Scenario::begin("ring", Plan { nodes: 5, ..Plan::default() }) else {
        return;
    };
    for node in 1..=5 {
        for other in node + 1..=5 {
            let distance = other - node;
            if distance != 1 && distance != 4 {
                cut_pair(&scenario.cluster, node, other);
            }
        }
    }
    let leader = eventually("somebody writes", RECOVERS_MAX, || {
        (1..=5).find(|&number| accepts_writes(&scenario, number))
    });
    print_stderr(&format!("n{leader} answers in a ring"));
    scenario.run_for(2_000);
    scenario.await_writes(10);
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn every_fifth_packet_is_lost() {
    let plan = Plan { network: NetworkKind::Namespaces, ..Plan::default() };
    let Some(scenario) = Scenario::begin("20 % loss", plan) else { return };
    scenario.cluster.namespaces().drop_percent(20);
    scenario.await_writes(100);
    scenario.run_for(8_000);
    scenario.await_writes(20);
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn messages_are_delayed_reordered_and_duplicated() {
    let Some(scenario) = Scenario::begin("delays", Plan::default()) else { return };
    let delay_max = Duration::from_millis(150);
    scenario.cluster.links().set_all(3, Rule { delay_max, replay_one_in: 2, ..Rule::default() });
    // Force reconnects, because connections are long-lived and only new ones are replayed.
    for _ in 0..4 {
        scenario.cluster.links().set_all(3, Rule { is_refused: true, ..Rule::default() });
        scenario.run_for(150);
        scenario
            .cluster
            .links()
            .set_all(3, Rule { delay_max, replay_one_in: 2, ..Rule::default() });
        scenario.run_for(2_000);
    }
    scenario.await_writes(20);
    let replays = scenario.cluster.links().replays();
    assert!(replays > 0, "nothing was said twice");
    print_stderr(&format!("{replays} connections were said again"));
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn low_bandwidth_causes_no_election() {
    let Some(scenario) = Scenario::begin("200 kbit", Plan::default()) else { return };
    let term = scenario.cluster.term();
    scenario.cluster.links().set_all(3, Rule { bytes_per_second: 25_000, ..Rule::default() });
    // This row takes seconds to send. Heartbeats must not queue behind it.
    let leader = scenario.cluster.leader();
    scenario.cluster.node(leader).execute(&["CREATE TABLE wide (b)"]);
    let text = "x".repeat(150_000);
    let insert = format!("INSERT INTO wide VALUES('{text}')");
    scenario.cluster.node(leader).execute(&[&insert]);
    scenario.run_for(2_000);
    assert_eq!(scenario.cluster.term(), term, "an election because of a wide row");
    scenario.end();
}

/// Connections stay open but silent, as when a machine loses power.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_machine_that_vanishes_with_its_connections_open() {
    let Some(mut scenario) = Scenario::begin("half open", Plan::default()) else { return };
    for _ in 0..2 {
        let leader = scenario.cluster.leader();
        for other in scenario.cluster.others(leader) {
            cut_pair(&scenario.cluster, leader, other);
        }
        scenario.kill9(leader);
        scenario.await_writes(20);
        scenario.spawn(leader);
        scenario.cluster.heal_network();
        scenario.cluster.await_all_ready(RECOVERS_MAX);
    }
    scenario.end();
}

/// Cuts and heals links often enough to disturb every election.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn the_cluster_survives_flapping_links() {
    let Some(mut scenario) = Scenario::begin("flapping", Plan::default()) else { return };
    for _ in 0..12 {
        let (from, to) = (1 + scenario.random.below(3), 1 + scenario.random.below(3));
        let number = |n: u64| usize::try_from(n).expect("small");
        if from != to {
            cut(&scenario.cluster, number(from), number(to));
        }
        let milliseconds = 200 + scenario.random.below(700);
        scenario.run_for(milliseconds);
        if scenario.random.below(2) == 0 {
            scenario.cluster.heal_network();
        }
    }
    scenario.end();
}
