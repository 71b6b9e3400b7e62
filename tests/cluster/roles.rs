//! Tests which nodes vote and which one leads: `promote`, `demote` and `-raft-priority`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use super::harness::{Cluster, NetworkKind, Plan};
use super::links::Rule;
use crate::client::program::{RunOutput, quorlite_alone};
use crate::support::eventually;
use crate::support::hrana::Stream;

const WAIT_MAX: Duration = Duration::from_secs(180);

fn quorlite(cluster: &Cluster, contacted: usize, arguments: &[&str]) -> RunOutput {
    let (home, port) = (
        tempfile::tempdir().expect("a folder can be made"),
        cluster.node(contacted).http.port().to_string(),
    );
    quorlite_alone(home.path(), &[&["-H", "127.0.0.1", "-p", &port], arguments].concat()).run()
}

/// Starts a node that joins the first one.
fn add(cluster: &mut Cluster, flags: &[&str]) {
    let (number, first) = (cluster.add_node(), cluster.node(1).advertised);
    let node = cluster.node_mut(number);
    node.join = vec![first];
    node.launch_options.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
    cluster.spawn(number);
    cluster.await_all_ready(WAIT_MAX);
}

fn restart(cluster: &mut Cluster, number: usize, flags: &[&str]) {
    assert!(cluster.node_mut(number).terminate().success(), "it stops cleanly");
    cluster.node_mut(number).launch_options.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
    cluster.spawn(number);
    cluster.await_all_ready(WAIT_MAX);
}

fn await_roles(cluster: &Cluster, votes: &[bool]) {
    for node in &cluster.nodes {
        eventually(&format!("{} knows the roles {votes:?}", node.id()), WAIT_MAX, || {
            let nodes = node.get_json("/nodes?nonvoters&ver=2");
            let known = nodes["nodes"].as_array()?.iter().map(|node| node["voter"] == true);
            known.eq(votes.iter().copied()).then_some(())
        });
    }
}

fn await_leader(cluster: &Cluster, number: usize) {
    let leads = || (cluster.current_leader() == Some(number)).then_some(());
    eventually(&format!("n{number} leads"), WAIT_MAX, leads);
}

/// Promotes a replica as soon as it has caught up.
fn promote(cluster: &Cluster, contacted: usize, id: &str) {
    let is_done = || quorlite(cluster, contacted, &["promote", id]).status == Some(0);
    eventually("the promotion", WAIT_MAX, || is_done().then_some(()));
}

#[test]
fn two_nodes_swap_their_roles_and_keep_them_across_restarts() {
    let plan = Plan { nodes: 1, network: NetworkKind::Loopback, ..Plan::steady() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    add(&mut cluster, &["-raft-non-voter"]);
    quorlite(&cluster, 2, &["demote", "n1"]).fails(1, "n1 is the only voter");
    quorlite(&cluster, 2, &["promote", "n9"]).fails(1, "the cluster has no node n9");
    cluster.kill9(2);
    quorlite(&cluster, 1, &["promote", "n2"]).fails(1, "n2 does not answer");
    cluster.spawn(2);
    promote(&cluster, 2, "n2");
    for (contacted, command) in [(1, ["promote", "n2"]), (2, ["demote", "n1"])] {
        assert_eq!(quorlite(&cluster, contacted, &command).expect(), "");
    }
    await_leader(&cluster, 2);
    for number in [1, 2] {
        cluster.node(number).await_line("is now a voter: its promotion was requested");
        cluster.node(number).await_line("is now a read replica: its demotion was requested");
        restart(&mut cluster, number, &[]);
    }
    assert_eq!(quorlite(&cluster, 1, &["demote", "n1"]).expect(), "");
    await_roles(&cluster, &[false, true]);
    cluster.node(2).await_line("this node stays a voter");
    cluster.kill9(1);
    cluster.node(2).execute(&["CREATE TABLE t(a)"]);
}

#[test]
fn a_node_that_leaves_at_each_stop_returns_in_its_role() {
    let plan = Plan { nodes: 1, network: NetworkKind::Loopback, ..Plan::steady() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    add(&mut cluster, &["-raft-cluster-remove-shutdown", "-raft-non-voter"]);
    add(&mut cluster, &["-raft-cluster-remove-shutdown"]);
    promote(&cluster, 1, "n2");
    quorlite(&cluster, 1, &["demote", "n3"]).expect();
    await_roles(&cluster, &[true, true, false]);
    for number in [2, 3] {
        restart(&mut cluster, number, &[]);
        cluster.node(number).await_line("this node is back in the cluster");
        await_roles(&cluster, &[true, true, false]);
    }
}

#[test]
fn a_priority_transfer_waits_for_a_transaction_and_fails_no_write() {
    let flags = vec!["-raft-priority", "0"];
    let plan = Plan { nodes: 1, network: NetworkKind::Loopback, flags, ..Plan::steady() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    cluster.node(1).execute(&["CREATE TABLE t(a)"]);
    let mut stream = Stream::to(cluster.node(1).http);
    stream.all(&["BEGIN", "SELECT * FROM t"]);
    add(&mut cluster, &["-raft-priority", "7"]);
    add(&mut cluster, &["-raft-priority", "1"]);
    assert_eq!(cluster.node(3).get_json("/status?key=store.quorlite.priority"), 1);
    let table = quorlite(&cluster, 3, &["nodes"]).expect();
    assert!(table.lines().any(|line| line.starts_with("n2") && line.ends_with(" 7")), "{table}");
    // The leadership transfer is due after two election timeouts.
    thread::sleep(Duration::from_secs(12));
    assert_eq!(stream.all(&["SELECT count(*) FROM t"]), json!([[0]]));
    let (is_over, began) = (AtomicBool::new(false), Instant::now());
    let write = |number: usize| {
        let mut count = 0;
        while !is_over.load(Ordering::Relaxed) && began.elapsed() < WAIT_MAX {
            cluster.node(number).execute(&["INSERT INTO t VALUES(1)"]);
            count += 1;
        }
        count
    };
    let written: u64 = thread::scope(|scope| {
        let writers = [1, 1, 2, 2, 3, 3].map(|number| scope.spawn(move || write(number)));
        stream.all(&["COMMIT"]);
        cluster.node(2).await_line("is now Leader");
        is_over.store(true, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    });
    assert_eq!(cluster.node(2).rows("SELECT count(*) FROM t"), json!([[written]]));

    quorlite(&cluster, 2, &["stepdown", "n1", "--wait"]).expect();
    thread::sleep(Duration::from_secs(12));
    assert_eq!(cluster.current_leader(), Some(1), "the operator's choice stands");
    restart(&mut cluster, 2, &[]);
    await_leader(&cluster, 2);
}

#[test]
fn a_preferred_voter_leads_only_once_it_reaches_all() {
    let Some(mut cluster) = Cluster::start(Plan::default()) else { return };
    let [leader, preferred, third] = {
        let leader = cluster.leader();
        [leader, cluster.others(leader)[0], cluster.others(leader)[1]]
    };
    cluster.links().set(preferred, third, Rule { is_refused: true, ..Rule::default() });
    restart(&mut cluster, preferred, &["-raft-priority", "2"]);
    let term = cluster.term();
    // The leadership transfer would be due after ten election timeouts.
    thread::sleep(Duration::from_secs(13));
    let log = cluster.node(leader).log_text();
    assert!(!log.contains("is asked to lead") || cluster.term() > term + 1, "{log}");
    cluster.heal_network();
    await_leader(&cluster, preferred);
}

#[test]
fn priority_zero_leads_only_until_another_node_has_its_entries() {
    let plan = Plan { nodes: 2, network: NetworkKind::Loopback, ..Plan::default() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    add(&mut cluster, &["-raft-priority", "0"]);
    await_roles(&cluster, &[true; 3]);
    cluster.kill9(2);
    await_leader(&cluster, 1);
    eventually("a write", WAIT_MAX, || {
        let sql = "CREATE TABLE IF NOT EXISTS t AS SELECT 7";
        (quorlite(&cluster, 1, &["execute", sql]).status == Some(0)).then_some(())
    });
    cluster.kill9(1);
    cluster.spawn(2);
    await_leader(&cluster, 2);
    cluster.node(3).await_line("node n2 has a higher -raft-priority and is asked to lead");
    assert_eq!(cluster.node(2).rows("SELECT * FROM t"), json!([[7]]));
}
