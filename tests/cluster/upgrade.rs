//! Tests the rolling upgrade from the last release. `scripts/testing/check-upgrade` builds that
//! release, and passes the path of its server in `UPGRADE_FROM`.

use serde_json::{Value, json};

use crate::client::program::quorlite_alone;
use crate::cluster::closed::{await_closed, await_working, require_login};
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::node::Node;
use crate::cluster::scenario::{Scenario, seed};
use crate::support::eventually;

/// The path of the last release's server, if it is specified.
pub(super) fn old_server() -> Option<String> {
    std::env::var("UPGRADE_FROM").ok()
}

/// Restarts a node under load with the server under test.
pub(super) fn upgrade_node(scenario: &mut Scenario, number: usize) {
    let node = scenario.cluster.node_mut(number);
    assert!(node.terminate().success(), "node {number} stops cleanly");
    node.launch_options.program = None;
    scenario.spawn(number);
    scenario.cluster.await_all_ready(CONVERGE_MAX);
    scenario.await_writes(20);
}

fn start_old_cluster() -> Cluster {
    let program = Some(old_server().expect("run this test with scripts/testing/check-upgrade"));
    let plan = Plan { program, seed: seed(), ..Plan::steady() };
    let cluster = Cluster::start(plan).expect("the plan needs no privileges");
    cluster.node(1).execute(&[
        "CREATE TABLE parent(id INTEGER PRIMARY KEY)",
        "CREATE TABLE child(parent REFERENCES parent)",
    ]);
    cluster
}

fn execute(node: &Node, sql: &str) -> Value {
    let reply = node.request("POST", "/db/execute", json!([sql]).to_string().as_bytes());
    assert_eq!(reply.status(), 200, "{sql}: {}", reply.text());
    reply.json()["results"][0].clone()
}

fn make_leader(cluster: &Cluster, number: usize) {
    // A node that has just started may not be able to take over yet.
    let body = json!({ "id": cluster.node(number).id() }).to_string();
    eventually("the leadership is transferred", CONVERGE_MAX, || {
        let leader = cluster.current_leader()?;
        if leader != number {
            cluster.node(leader).request("POST", "/leader?wait", body.as_bytes());
        }
        (leader == number).then_some(())
    });
}

/// Checks through every node whether an orphan is refused.
fn assert_enforcement(cluster: &Cluster, is_on: bool, stage: &str) {
    for node in &cluster.nodes {
        let result = execute(node, "INSERT INTO child VALUES(7)");
        let expected = is_on.then_some("FOREIGN KEY constraint failed");
        assert_eq!(result["error"].as_str(), expected, "{stage}, through {}", node.id());
    }
}

/// Checks that every node shows the value as the setting `fk`.
fn assert_setting(cluster: &Cluster, is_on: bool) {
    let source = if is_on { "cluster" } else { "default" };
    for node in &cluster.nodes {
        let host = node.http.to_string();
        eventually(&format!("{} shows fk = {is_on}", node.id()), CONVERGE_MAX, || {
            let call = quorlite_alone(cluster.temp_dir(), &["-H", &host, "settings", "--json"]);
            let listed: Value = serde_json::from_str(&call.run().expect()).expect("it is JSON");
            let setting = listed["settings"].as_array()?.iter().find(|row| row["name"] == "fk")?;
            (setting["value"] == is_on && setting["source"] == source).then_some(())
        });
    }
}

/// Checks that the leader confirms its leadership for each read that a follower forwards without a
/// level, as a linearizable read requires. No other client may be reading.
fn assert_reads_are_linearizable(cluster: &Cluster, follower: usize) {
    const READS: u64 = 20;
    let leader = cluster.node(cluster.leader());
    let checks = || leader.get_json("/debug/vars")["store"]["num_verify_leader"].as_u64();
    let before = checks().expect("it is a counter");
    for _ in 0..READS {
        assert!(
            cluster.node(follower).get("/db/query?q=SELECT+1").is_success(),
            "a forwarded read has failed"
        );
    }
    assert!(checks() >= Some(before + READS), "{} has served weak reads", leader.id());
}

/// Upgrades a cluster whose foreign keys were set to `is_on` by a pragma.
fn upgrade_under_load(is_on: bool) {
    let cluster = start_old_cluster();
    for value in [!is_on, is_on] {
        execute(cluster.node(1), &format!("PRAGMA foreign_keys={}", u8::from(value)));
    }
    let mut scenario = Scenario::from_cluster("rolling upgrade", cluster, seed());
    assert_enforcement(&scenario.cluster, is_on, "before the upgrade");
    // Each release leads, first with a minority and then with a majority of new nodes. Node 3 is
    // upgraded last, while it leads.
    for upgraded in [1, 2] {
        upgrade_node(&mut scenario, upgraded);
        for leader in [upgraded, 3] {
            make_leader(&scenario.cluster, leader);
            scenario.await_writes(50);
            let stage = format!("{upgraded} upgraded, node {leader} leads");
            assert_enforcement(&scenario.cluster, is_on, &stage);
        }
    }
    upgrade_node(&mut scenario, 3);
    let (mut cluster, _) = scenario.end();
    assert_enforcement(&cluster, is_on, "after the upgrade");
    assert_setting(&cluster, is_on);

    for node in &mut cluster.nodes {
        node.terminate();
    }
    cluster.heal();
    cluster.converge(CONVERGE_MAX);
    assert_enforcement(&cluster, is_on, "after a restart");
    assert_setting(&cluster, is_on);
}

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn writes_and_foreign_keys_that_a_pragma_turned_on_survive() {
    upgrade_under_load(true);
}

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn writes_survive_and_foreign_keys_that_a_pragma_turned_off_stay_off() {
    upgrade_under_load(false);
}

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn a_read_between_the_two_releases_is_linearizable() {
    let mut cluster = start_old_cluster();
    cluster.node_mut(1).terminate();
    cluster.node_mut(1).launch_options.program = None;
    cluster.heal();
    cluster.converge(CONVERGE_MAX);
    for (leader, follower) in [(1, 2), (2, 1)] {
        make_leader(&cluster, leader);
        assert_reads_are_linearizable(&cluster, follower);
    }
}

/// Upgrades a cluster that requires a login. Every node forwards writes at every stage, and all
/// refuse strangers once the last one is upgraded.
fn upgrade_closed(mut cluster: Cluster) {
    let image = cluster.temp_dir().join("image");
    for upgraded in 1..=3 {
        cluster.node_mut(upgraded).terminate();
        if upgraded == 3 {
            let mut copy = std::process::Command::new("cp");
            assert!(
                copy.arg("-a")
                    .args([cluster.node(3).directory(), &image])
                    .status()
                    .unwrap()
                    .success()
            );
        }
        cluster.node_mut(upgraded).launch_options.program = None;
        cluster.spawn(upgraded);
        cluster.await_all_ready(CONVERGE_MAX);
        (1..=3).for_each(|number| await_working(&cluster, number));
        let leader = cluster.leader();
        cluster.node_mut(leader).terminate();
        cluster.spawn(leader);
        (1..=3).for_each(|number| await_working(&cluster, number));
    }
    cluster.nodes.iter().for_each(await_closed);

    // A member can return to the last release.
    cluster.node_mut(2).terminate();
    cluster.node_mut(2).launch_options.program = old_server();
    cluster.spawn(2);
    await_working(&cluster, 2);
    cluster.node_mut(2).terminate();
    cluster.node_mut(2).launch_options.program = None;
    cluster.spawn(2);
    cluster.nodes.iter().for_each(await_closed);

    // An image from before the upgrade has no cluster key.
    cluster.node_mut(3).terminate();
    cluster.node_mut(3).wipe();
    std::fs::rename(image, cluster.node(3).directory()).unwrap();
    cluster.spawn(3);
    await_working(&cluster, 3);
    await_closed(cluster.node(3));
}

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn a_cluster_with_replicated_users_closes_its_raft_port_after_the_upgrade() {
    let cluster = start_old_cluster();
    require_login(&cluster);
    upgrade_closed(cluster);
}

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn a_cluster_with_users_files_closes_its_raft_port_after_the_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    let users = json!([
        { "username": "admin", "password": "a long password", "perms": ["all"] },
        { "username": "node", "password": "another one", "perms": ["join"] },
        { "username": "*", "perms": ["ready", "status"] },
    ]);
    let file = dir.path().join("users.json");
    std::fs::write(&file, users.to_string()).unwrap();
    let flags = vec!["-auth", file.to_str().unwrap().to_owned().leak(), "-join-as", "node"];
    let plan = Plan { program: old_server(), flags, ..Plan::steady() };
    upgrade_closed(Cluster::start(plan).expect("the plan needs no privileges"));
}
