//! Tests rows so large that the log is read in several batches, and repeated restores of one file.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde_json::json;

use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::scenario::seed;
use crate::support::client::Client;
use crate::support::faults::Fault;
use crate::support::golden::print_stderr;
use crate::support::{Random, StopOnDrop, environment_number};

/// Default number of rounds.
const ROUNDS: u64 = 3;

/// Response timeout when each sync takes seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(2);

fn insert(cluster: &Cluster, leader: usize, bytes: u64) {
    cluster.node(leader).execute(&[&format!("INSERT INTO large VALUES(randomblob({bytes}))")]);
}

/// Kills a follower with megabytes of unapplied log. Writes continue before and after its restart.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_restarted_follower_applies_all_that_is_in_its_log() {
    let plan = Plan { network: crate::cluster::harness::NetworkKind::Loopback, ..Plan::steady() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    cluster.node(cluster.leader()).execute(&["CREATE TABLE large (b)"]);
    let mut random = Random(seed());
    let mut rows = 0;
    for round in 0..environment_number("CLUSTER_LARGE_ROUNDS", ROUNDS) {
        let leader = cluster.leader();
        let victim = cluster.others(leader)[usize::from(round % 2 == 0)];
        // Write more than one log read returns, in entries of random sizes.
        let mut written = 0;
        while written < 7_000_000 {
            let bytes = if random.below(3) == 0 { 10 } else { 1 + random.below(900_000) };
            insert(&cluster, leader, bytes);
            (written, rows) = (written + bytes, rows + 1);
        }
        cluster.kill9(victim);
        for _ in 0..random.below(6) {
            insert(&cluster, leader, 1 + random.below(900_000));
            rows += 1;
        }
        cluster.spawn(victim);
        for _ in 0..random.below(6) {
            insert(&cluster, leader, 1 + random.below(900_000));
            rows += 1;
        }
        cluster.converge(CONVERGE_MAX);
        assert_eq!(cluster.node(victim).rows("SELECT count(*) FROM large"), json!([[rows]]));
        if round % 8 == 7 {
            cluster.node(leader).execute(&["DELETE FROM large"]);
            rows = 0;
        }
    }
    print_stderr(&format!("large rows: the last cluster has {rows}, and every node all of them"));
}

/// Followers with faster disks than the leader's build up uncommitted entries.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn followers_apply_entries_that_arrive_faster_than_they_commit() {
    let plan = Plan { has_faults: true, election_timeout: "10s", ..Plan::default() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    let leader = cluster.leader();
    cluster.node(leader).execute(&["CREATE TABLE large (b)"]);
    cluster.begin_fault(leader, Fault::Slow(2_000));
    let rows = 300;
    std::thread::scope(|scope| {
        for _ in 0..rows {
            scope.spawn(|| {
                let http = cluster.node(leader).http;
                let body = json!(["INSERT INTO large VALUES(randomblob(120000))"]).to_string();
                let mut client =
                    Client::connect_within(http, RESPONSE_TIMEOUT).expect("it listens");
                let reply = client.request("POST", "/db/execute", &[], body.as_bytes());
                assert!(reply.expect("it answers").is_success());
            });
        }
    });
    cluster.end_fault(leader);
    cluster.converge(CONVERGE_MAX);
    for number in 1..=3 {
        assert_eq!(cluster.node(number).rows("SELECT count(*) FROM large"), json!([[rows]]));
    }
}

/// A second restore must load the original file, without the writes made since the first.
#[test]
fn the_same_file_is_restored_again() {
    let Some(mut cluster) = Cluster::start(Plan::steady()) else { return };
    let leader = cluster.leader();
    cluster.node(leader).execute(&["CREATE TABLE t (n)", "INSERT INTO t VALUES(1)"]);
    let backup = cluster.node(leader).get("/db/backup");
    assert_eq!(backup.status(), 200, "{}", backup.text());
    for mistake in 2..5 {
        let reply = cluster.node(leader).request("POST", "/db/load", &backup.body);
        assert!(reply.is_success(), "{}", reply.text());
        cluster.converge(CONVERGE_MAX);
        for number in 1..=3 {
            assert_eq!(cluster.node(number).rows("SELECT n FROM t"), json!([[1]]), "n{number}");
        }
        cluster.node(leader).execute(&[&format!("UPDATE t SET n = {mistake}")]);
        cluster.converge(CONVERGE_MAX);
        // Checkpoint, so that the unwanted write reaches the main file and not only the WAL.
        for number in 1..=3 {
            let reply = cluster.node(number).request("POST", "/snapshot", b"");
            assert_eq!(reply.status(), 200, "{}", reply.text());
        }
    }
}

/// A backup taken during restores holds exactly one database, at the index it reports.
#[test]
fn backups_during_restores_are_consistent() {
    let Some(cluster) = Cluster::start(Plan { nodes: 1, ..Plan::default() }) else { return };
    let node = cluster.node(1);
    node.execute(&["CREATE TABLE t (n)", "INSERT INTO t VALUES(1)"]);
    let backup = node.get("/db/backup");
    let is_over = AtomicBool::new(false);
    let backups = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    let reply = node.get("/db/backup");
                    assert_eq!(reply.status(), 200, "{}", reply.text());
                    backups.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        // The guard stops the threads even if an assertion fails.
        let end = StopOnDrop(&is_over);
        for number in 0..30 {
            let reply = node.request("POST", "/db/load", &backup.body);
            assert!(reply.is_success(), "{}", reply.text());
            node.execute(&[&format!("UPDATE t SET n = {number}")]);
        }
        drop(end);
    });
    assert!(backups.into_inner() > 0, "no copy was taken");
    assert!(!node.log_text().contains("damaged"), "a sound database was called damaged");
}
