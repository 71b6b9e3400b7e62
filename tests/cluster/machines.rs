//! Tests machine faults other than crashes: full, stalled and failing disks, and clock changes.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::cluster::harness::{Cluster, NetworkKind, Plan};
use crate::cluster::scenario::Scenario;
use crate::support::disk::Disk;
use crate::support::faults::Fault;
use crate::support::{Random, eventually};

/// Size of each node's disk in the full-disk tests.
const MEGABYTES: u32 = 96;

fn may_mount() -> bool {
    Disk::mount(1).is_some()
}

/// Fills a node's disk under load, then frees the space.
fn full_disk(name: &'static str, is_leader: bool) {
    if !may_mount() {
        return;
    }
    let Some(mut scenario) =
        Scenario::begin(name, Plan { megabytes: MEGABYTES, ..Plan::default() })
    else {
        return;
    };
    let leader = scenario.cluster.leader();
    let victim = if is_leader { leader } else { scenario.cluster.others(leader)[0] };
    scenario.cluster.fill_disk(victim);
    // The cluster continues under a leader that has disk space.
    scenario.await_writes(200);
    let reply =
        scenario.cluster.node(victim).get("/db/query?level=none&q=SELECT%20n%20FROM%20counter");
    assert!(reply.is_success(), "a full node reads: {}", reply.text());
    if is_leader {
        let now = scenario.cluster.other_leader(victim);
        assert_ne!(now, victim, "a leader that cannot write leads on");
    }
    scenario.run_for(2_000);
    scenario.await_writes(50);
    scenario.cluster.release_disk(victim);
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_followers_disk_is_full() {
    full_disk("full disk of a follower", false);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_leaders_disk_is_full() {
    full_disk("full disk of the leader", true);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn the_cluster_recovers_after_all_disks_were_full() {
    if !may_mount() {
        return;
    }
    let plan = Plan { megabytes: MEGABYTES, ..Plan::default() };
    let Some(mut scenario) = Scenario::begin("all disks full", plan) else { return };
    for number in 1..=3 {
        scenario.cluster.fill_disk(number);
    }
    // Writes succeed until the space already allocated to files is used up.
    let is_refused = || !scenario.cluster.try_write(1, "INSERT INTO log(id) SELECT 0 WHERE 0");
    let body =
        json!([format!("INSERT INTO counter SELECT 0 WHERE '{}' = ''", "x".repeat(200_000))]);
    eventually("writes are refused", Duration::from_secs(90), || {
        let reply = scenario.cluster.node(1).try_request(
            "POST",
            "/db/execute",
            body.to_string().as_bytes(),
        );
        (!reply.is_ok_and(|reply| reply.is_success()) && is_refused()).then_some(())
    });
    for number in 1..=3 {
        let reply =
            scenario.cluster.node(number).get("/db/query?level=none&q=SELECT%20n%20FROM%20counter");
        assert!(reply.is_success(), "a full node reads: {}", reply.text());
    }
    for number in 1..=3 {
        scenario.cluster.release_disk(number);
    }
    scenario.end();
}

fn with_faults() -> Plan {
    Plan { has_faults: true, ..Plan::default() }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn writes_continue_while_the_leaders_disk_stalls() {
    let Some(scenario) = Scenario::begin("stalled disk", with_faults()) else { return };
    for _ in 0..2 {
        let leader = scenario.cluster.leader();
        scenario.cluster.begin_fault(leader, Fault::Stall);
        // Either another node takes over, or the followers commit without the leader's disk.
        scenario.await_writes(30);
        scenario.run_for(3_000);
        scenario.await_writes(30);
        scenario.cluster.end_fault(leader);
        scenario.run_for(500);
    }
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_stalled_follower_disk_causes_no_election() {
    let Some(scenario) = Scenario::begin("stalled follower", with_faults()) else { return };
    let leader = scenario.cluster.leader();
    let follower = scenario.cluster.others(leader)[0];
    let term = scenario.cluster.term();
    scenario.cluster.begin_fault(follower, Fault::Stall);
    scenario.await_writes(100);
    scenario.run_for(3_000);
    scenario.await_writes(50);
    scenario.cluster.end_fault(follower);
    assert_eq!(scenario.cluster.term(), term, "an election because of a follower's disk");
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn slow_disks_cause_no_election() {
    let Some(scenario) = Scenario::begin("slow disks", with_faults()) else { return };
    let term = scenario.cluster.term();
    for number in 1..=3 {
        scenario.cluster.begin_fault(number, Fault::Slow(150));
    }
    scenario.await_writes(30);
    scenario.run_for(3_000);
    assert_eq!(scenario.cluster.term(), term, "an election because of slow disks");
    scenario.end();
}

/// A sync on an SD card can take seconds, while the election timeout is one second.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn writes_succeed_on_disks_slower_than_the_election_timeout() {
    let Some(cluster) = Cluster::start(with_faults()) else { return };
    cluster.node(cluster.leader()).execute(&["CREATE TABLE t (n)"]);
    for number in 1..=3 {
        cluster.begin_fault(number, Fault::Slow(1_500));
    }
    let mut terms = Vec::new();
    eventually("there are writes", Duration::from_secs(180), || {
        let reply = cluster.current_leader().map(|leader| {
            cluster.node(leader).try_request(
                "POST",
                "/db/execute",
                b"[\"INSERT INTO t VALUES(1)\"]",
            )
        });
        if reply.is_some_and(|reply| reply.is_ok_and(|reply| reply.is_success())) {
            terms.push(cluster.term());
        }
        (terms.len() == 4).then_some(())
    });
    // The first slow sync may cause an election, but later ones must not.
    assert_eq!(terms[1], terms[3], "an election because of slow disks: {terms:?}");
}

/// A failed sync cannot be retried safely, so the process exits and the other nodes continue.
#[test]
fn a_leader_exits_when_a_sync_fails() {
    let Some(mut scenario) = Scenario::begin("broken disk", with_faults()) else { return };
    let leader = scenario.cluster.leader();
    scenario.cluster.begin_fault(leader, Fault::Fail);
    let status = scenario.cluster.node_mut(leader).await_exit(Duration::from_secs(90));
    assert!(!status.success(), "a node whose disk is broken ended with {status}");
    scenario.workload.record_restart(&scenario.cluster, leader);
    scenario.await_writes(50);
    let log = scenario.cluster.node(leader).log_text();
    assert!(log.contains("sync"), "it does not say what was wrong");
    scenario.end();
}

/// One wrong clock must not make the time in SQL go backwards, even when the leader changes.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn clock_steps_never_move_sql_time_backwards() {
    let Some(scenario) = Scenario::begin("clocks", with_faults()) else { return };
    let mut random = Random(scenario.cluster.term());
    let leader = scenario.cluster.leader();
    scenario
        .cluster
        .node(leader)
        .execute(&["CREATE TABLE moment (id INTEGER PRIMARY KEY, at TEXT)"]);
    let insert = "INSERT INTO moment(at) VALUES(strftime('%Y-%m-%d %H:%M:%f', 'now'))";
    // Retry, because a leader that notices its wrong clock transfers the leadership, and refuses
    // writes meanwhile.
    let write = |number, what| {
        eventually(what, Duration::from_secs(90), || {
            scenario.cluster.try_write(number, insert).then_some(())
        });
    };
    for seconds in [-3600, 3600, -86_400, 0] {
        write(leader, "a write before the clock is set");
        scenario.cluster.begin_fault(leader, Fault::Clock(seconds));
        write(leader, "a write after the clock was set");
        scenario.run_for(500 + random.below(1_000));
        scenario.await_writes(20);
    }
    // Transfer the leadership to a node whose clock was never changed.
    let leader = scenario.cluster.leader_instead_of(leader);
    write(leader, "a write after all");
    let sql = "SELECT count(*) FROM moment a JOIN moment b ON a.id < b.id AND a.at > b.at";
    assert_eq!(scenario.cluster.node(leader).rows(sql), json!([[0]]), "time went back");
    scenario.end();
}

/// Returns the current year as seen by a write.
fn year(cluster: &Cluster, number: usize) -> i64 {
    let insert = "INSERT INTO time VALUES(strftime('%Y', 'now'))";
    eventually("a leader is there", Duration::from_secs(60), || {
        cluster.try_write(number, insert).then_some(())
    });
    let last = "SELECT CAST(year AS INTEGER) FROM time ORDER BY rowid DESC LIMIT 1";
    let reply =
        cluster.node(number).request("POST", "/db/query", json!([last]).to_string().as_bytes());
    reply.json()["results"][0]["values"][0][0].as_i64().expect("a year")
}

/// The first node last checked its clock while it was still the only member.
#[test]
fn a_clock_jump_just_after_others_joined_is_ignored() {
    let Some(cluster) = Cluster::start(with_faults()) else { return };
    let wrong = cluster.leader();
    cluster.node(wrong).execute(&["CREATE TABLE time (year TEXT)"]);
    let before = year(&cluster, wrong);
    cluster.begin_fault(wrong, Fault::Clock(10 * 365 * 86_400));
    let after = year(&cluster, wrong);
    assert!(after <= before + 1, "{before} became {after}");
}

/// A host without a clock battery learns the correct time only after it has started.
#[test]
fn the_only_voter_accepts_its_new_time_while_its_replica_is_down() {
    let Some(mut cluster) = Cluster::start(Plan { nodes: 1, ..with_faults() }) else { return };
    let replica = cluster.add_node();
    cluster.node_mut(replica).join = vec![cluster.node(1).advertised];
    cluster.node_mut(replica).launch_options.flags.push("-raft-non-voter".to_owned());
    cluster.spawn(replica);
    cluster.await_all_ready(Duration::from_secs(90));
    cluster.node(1).execute(&["CREATE TABLE time (year TEXT)"]);
    let before = year(&cluster, 1);
    cluster.kill9(replica);
    cluster.begin_fault(1, Fault::Clock(10 * 365 * 86_400));
    eventually("SQL has the new time", Duration::from_secs(90), || {
        (year(&cluster, 1) > before + 8).then_some(())
    });
}

/// If the node with the wrong clock were the leader, its rows would be dated ten years ahead.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_clock_that_is_years_ahead_does_not_lead_and_can_be_undone() {
    let Some(mut scenario) = Scenario::begin("years ahead", with_faults()) else { return };
    let wrong = scenario.cluster.leader();
    scenario.cluster.node(wrong).execute(&["CREATE TABLE time (year TEXT)"]);
    let before = year(&scenario.cluster, wrong);
    scenario.cluster.begin_fault(wrong, Fault::Clock(10 * 365 * 86_400));
    assert!(year(&scenario.cluster, wrong) <= before + 1, "it was believed at once");
    let leader = scenario.cluster.other_leader(wrong);
    assert!(year(&scenario.cluster, leader) <= before + 1, "the next one has its time");
    // Make all clocks equally wrong, which no node can detect. Then correct them.
    for number in 1..=3 {
        scenario.kill9(number);
        scenario.cluster.begin_fault(number, Fault::Clock(10 * 365 * 86_400));
        scenario.spawn(number);
    }
    scenario.cluster.await_all_ready(Duration::from_secs(60));
    assert!(year(&scenario.cluster, 1) > before + 8, "nothing else was to be believed");
    for number in 1..=3 {
        scenario.cluster.end_fault(number);
    }
    eventually("an operator sets the time back", Duration::from_secs(60), || {
        let reply = scenario.cluster.node(1).request("POST", "/clock", b"");
        (reply.status() == 200 && year(&scenario.cluster, 2) <= before + 1).then_some(())
    });
    let leader = scenario.cluster.leader();
    scenario.cluster.leader_instead_of(leader);
    assert!(year(&scenario.cluster, leader) <= before + 1, "also for the next leader");
    scenario.end();
}

#[test]
fn faults_reach_the_process() {
    let plan = Plan { nodes: 1, ..with_faults() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    cluster.node(1).execute(&["CREATE TABLE t (n)"]);
    let hour = |cluster: &Cluster| {
        let sql = "INSERT INTO t VALUES(strftime('%s', 'now')) RETURNING n";
        let reply =
            cluster.node(1).request("POST", "/db/execute", json!([sql]).to_string().as_bytes());
        let text = reply.json()["results"][0]["values"][0][0].as_str().unwrap_or("").to_owned();
        text.parse::<u64>().unwrap_or_else(|_| panic!("no time: {}", reply.text())) / 3600
    };
    let before = hour(&cluster);
    cluster.begin_fault(1, Fault::Clock(5 * 3600));
    let after = hour(&cluster);
    assert!(after - before == 5 || after - before == 6, "{before} and {after}");
    cluster.begin_fault(1, Fault::Slow(300));
    let begin = Instant::now();
    assert!(cluster.try_write(1, "INSERT INTO t VALUES(1)"), "a slow write");
    assert!(begin.elapsed() >= Duration::from_millis(300), "{:?}", begin.elapsed());
    cluster.begin_fault(1, Fault::Stall);
    std::thread::scope(|scope| {
        let write = scope.spawn(|| cluster.try_write(1, "INSERT INTO t VALUES(2)"));
        std::thread::sleep(Duration::from_millis(700));
        assert!(!write.is_finished(), "acknowledged while the disk stands still");
        cluster.end_fault(1);
        assert!(write.join().expect("no panic"), "acknowledged afterwards");
    });
    cluster.begin_fault(1, Fault::Fail);
    assert!(!cluster.try_write(1, "INSERT INTO t VALUES(3)"), "acknowledged by a broken disk");
    assert!(!cluster.node_mut(1).await_exit(Duration::from_secs(90)).success(), "it ends");
}

/// Checks only that a cluster works on addresses other than loopback.
#[test]
fn a_cluster_works_across_network_namespaces() {
    let plan = Plan { network: NetworkKind::Namespaces, ..Plan::default() };
    let Some(scenario) = Scenario::begin("bridge of namespaces", plan) else { return };
    scenario.run_for(1_000);
    scenario.end();
}
