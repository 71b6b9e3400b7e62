//! Tests the rolling upgrade from the last release. `scripts/testing/check-upgrade` builds that
//! release, and passes the path of its server in `UPGRADE_FROM`.

use serde_json::{Value, json};

use crate::client::program::quorlite_alone;
use crate::cluster::closed::{await_closed, await_working, require_login};
use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::node::Node;
use crate::cluster::scenario::{Scenario, seed};
use crate::support::client::Client;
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

fn upgrade_idle_node(cluster: &mut Cluster, number: usize) {
    cluster.node_mut(number).terminate();
    cluster.node_mut(number).launch_options.program = None;
    cluster.heal();
    cluster.converge(CONVERGE_MAX);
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

/// Runs the client of the new release against a node, and returns its output.
fn client(cluster: &Cluster, number: usize, words: &[&str]) -> String {
    let host = cluster.node(number).http.to_string();
    quorlite_alone(cluster.temp_dir(), &[&["-H", &host], words].concat()).run().expect()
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

/// Checks through every node that an orphan is refused.
fn assert_enforcement(cluster: &Cluster, stage: &str) {
    for node in &cluster.nodes {
        let result = execute(node, "INSERT INTO child VALUES(7)");
        assert_eq!(result["error"], "FOREIGN KEY constraint failed", "{stage}, at {}", node.id());
    }
}

/// Checks that every node shows `fk` as a setting of the cluster.
fn assert_setting(cluster: &Cluster) {
    for node in &cluster.nodes {
        eventually(&format!("{} shows fk", node.id()), CONVERGE_MAX, || {
            let listed: Value =
                client(cluster, node.number, &["settings", "--json"]).parse().ok()?;
            let setting = listed["settings"].as_array()?.iter().find(|row| row["name"] == "fk")?;
            (setting["value"] == true && setting["source"] == "cluster").then_some(())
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

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn writes_and_settings_survive_an_upgrade_under_load() {
    let cluster = start_old_cluster();
    client(&cluster, 1, &["settings", "set", "fk", "true"]);
    let mut scenario = Scenario::from_cluster("rolling upgrade", cluster, seed());
    assert_enforcement(&scenario.cluster, "before the upgrade");
    // Each release leads, first with a minority and then with a majority of new nodes. Node 3 is
    // upgraded last, while it leads.
    for upgraded in [1, 2] {
        upgrade_node(&mut scenario, upgraded);
        for leader in [upgraded, 3] {
            make_leader(&scenario.cluster, leader);
            scenario.await_writes(50);
            let stage = format!("{upgraded} upgraded, node {leader} leads");
            assert_enforcement(&scenario.cluster, &stage);
        }
    }
    upgrade_node(&mut scenario, 3);
    let (mut cluster, _) = scenario.end();
    assert_enforcement(&cluster, "after the upgrade");
    assert_setting(&cluster);

    for node in &mut cluster.nodes {
        node.terminate();
    }
    cluster.heal();
    cluster.converge(CONVERGE_MAX);
    assert_enforcement(&cluster, "after a restart");
    assert_setting(&cluster);
}

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn the_retention_of_a_target_survives_a_leader_of_each_release() {
    let mut cluster = start_old_cluster();
    let url = format!("file://{}/target?same_disk=true", cluster.temp_dir().display());
    client(&cluster, 1, &["backups", "add", &format!("{url}&keep=365d&monthly=12")]);
    client(&cluster, 1, &["backups", "sync"]);
    upgrade_idle_node(&mut cluster, 1);
    make_leader(&cluster, 1);
    client(&cluster, 1, &["backups", "remove", "1"]);
    client(&cluster, 1, &["backups", "add", &url]);
    // The old leader drops the record whenever it saves the catalogue.
    for leader in [1, 2, 1] {
        make_leader(&cluster, leader);
        execute(cluster.node(leader), "INSERT INTO parent DEFAULT VALUES");
        client(&cluster, leader, &["backups", "now"]);
        let keep = cluster.node(leader).get_json("/backups/targets")["targets"][0]["keep"].take();
        assert_eq!((&keep["within"], &keep["monthly"]), (&json!("365d"), &json!(12)), "{leader}");
    }
    assert!(client(&cluster, 1, &["backups"]).contains("retention: keep=365d&monthly=12"));
}

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn a_read_between_the_two_releases_is_linearizable() {
    let mut cluster = start_old_cluster();
    upgrade_idle_node(&mut cluster, 1);
    for (leader, follower) in [(1, 2), (2, 1)] {
        make_leader(&cluster, leader);
        assert_reads_are_linearizable(&cluster, follower);
    }
}

/// Upgrades a cluster that requires a login. At every stage, each node forwards writes and refuses
/// strangers. In the end, the shared key of the last release, which a removed node keeps, is void.
fn upgrade_closed(mut cluster: Cluster) {
    let image = cluster.temp_dir().join("image");
    let shared_key =
        std::fs::read_to_string(cluster.node(1).directory().join("cluster.key")).unwrap();
    let shared_key = shared_key.lines().next().unwrap();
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
        cluster.nodes.iter().for_each(await_closed);
    }

    for node in &cluster.nodes {
        eventually("the shared key is retired", CONVERGE_MAX, || {
            (!node.directory().join("cluster.key").exists()).then_some(())
        });
        let mut client = Client::connect(node.raft).unwrap();
        let reply =
            client.request("POST", "/node/offer", &[("x-quorlite-key", shared_key)], b"null");
        assert_eq!(reply.unwrap().status(), 403);
    }

    // A member can start from an image of before the upgrade.
    cluster.node_mut(3).terminate();
    cluster.node_mut(3).wipe();
    std::fs::rename(image, cluster.node(3).directory()).unwrap();
    cluster.spawn(3);
    await_working(&cluster, 3);
    await_closed(cluster.node(3));
}

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn a_cluster_with_replicated_users_keeps_its_raft_port_closed() {
    let cluster = start_old_cluster();
    require_login(&cluster);
    upgrade_closed(cluster);
}

#[test]
#[ignore = "needs the last release: scripts/testing/check-upgrade runs it"]
fn a_cluster_with_users_files_keeps_its_raft_port_closed() {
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
