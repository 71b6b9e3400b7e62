//! Tests that garbage on the Raft port, nodes of other clusters, invalid `peers.json` files and
//! duplicate node ids are rejected with a reason and do not disturb the cluster.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::json;

use crate::cluster::harness::{Cluster, Plan};
use crate::cluster::scenario::{Scenario, seed};
use crate::support::{Random, eventually};

/// Timeout for a node to exit after a failed start, and for the other waits in this file.
const TIMEOUT: Duration = Duration::from_secs(90);

fn start(nodes: usize) -> Cluster {
    Cluster::start(Plan { nodes, seed: seed(), ..Plan::steady() }).expect("links need nothing")
}

/// Starts a node whose join must fail. Waits for it to exit and returns its log.
fn join_must_fail(cluster: &mut Cluster, number: usize, join: &str) -> String {
    let flags = ["-join-attempts", "2", "-join-interval", "100ms", "-join", join];
    let node = cluster.node_mut(number);
    node.join = Vec::new();
    node.launch_options.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    cluster.spawn(number);
    let status = cluster.node_mut(number).await_exit(TIMEOUT);
    assert!(!status.success(), "joining {join:?} ended with {status}");
    cluster.node(number).log_text()
}

#[test]
fn joining_an_invalid_address_fails_with_a_reason() {
    let mut cluster = start(1);
    let http = cluster.node(1).http.to_string();
    let unused_port = crate::support::server::free_port();
    for (join, expected) in [
        ("nonsense", "nonsense"),
        ("127.0.0.1:notaport", "notaport"),
        (&format!("127.0.0.1:{unused_port}") as &str, &unused_port.to_string() as &str),
        (&http, &http),
    ] {
        let number = cluster.add_node();
        let log = join_must_fail(&mut cluster, number, join);
        assert!(log.contains(expected), "joining {join}: {log}");
        cluster.node_mut(number).retire();
    }
    let number = cluster.add_node();
    let own_address = cluster.node(number).advertised.to_string();
    let log = join_must_fail(&mut cluster, number, &own_address);
    assert!(log.contains("itself"), "joining itself: {log}");
    cluster.node_mut(number).retire();
    assert_eq!(cluster.node(1).get_json("/nodes").as_object().map(serde_json::Map::len), Some(1));
    assert!(cluster.try_write(1, "CREATE TABLE t (n)"), "the node it was tried with");
}

/// A second node with an id that is in use must not split the cluster.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_duplicate_node_id_does_not_add_a_member() {
    let Some(mut scenario) = Scenario::begin("name taken", Plan::steady()) else { return };
    let leader = scenario.cluster.leader();
    let followers = scenario.cluster.others(leader);
    let copied = scenario.cluster.node(followers[0]).id();
    let address = scenario.cluster.node(followers[1]).advertised;
    let number = scenario.cluster.add_node();
    let node = scenario.cluster.node_mut(number);
    node.join = vec![address];
    node.launch_options.flags = ["-node-id", &copied].map(str::to_owned).to_vec();
    scenario.spawn(number);
    // The new node may be rejected or replace the old one. Either way there are three members.
    scenario.run_for(4_000);
    scenario.await_writes(50);
    let listed = scenario.cluster.node(leader).get_json("/nodes?ver=2")["nodes"].clone();
    assert_eq!(listed.as_array().map(Vec::len), Some(3), "{listed}");
    scenario.cluster.node_mut(number).retire();
    // The original owner of the id rejoins.
    scenario.kill9(followers[0]);
    scenario.cluster.node_mut(followers[0]).join = vec![address];
    scenario.end();
}

#[test]
fn a_node_with_data_does_not_join_another_cluster() {
    let (mut cluster, other) = (start(1), start(1));
    cluster.node(1).execute(&["CREATE TABLE t (n)", "INSERT INTO t VALUES(1)"]);
    // On the first pass the write is only in the Raft log. After the clean stop it is in the
    // database file.
    cluster.node_mut(1).kill9();
    for _ in 0..2 {
        let log = join_must_fail(&mut cluster, 1, &other.node(1).advertised.to_string());
        assert!(log.contains("has data, but -join names another cluster"), "{log}");
        let unused_address = format!("127.0.0.1:{}", crate::support::server::free_port());
        cluster.node_mut(1).launch_options.flags = vec!["-join".to_owned(), unused_address];
        cluster.spawn(1);
        cluster.await_all_ready(TIMEOUT);
        assert_eq!(cluster.node(1).rows("SELECT n FROM t"), json!([[1]]), "its own data");
        cluster.node_mut(1).terminate();
    }
    assert_eq!(other.node(1).get_json("/nodes").as_object().map(serde_json::Map::len), Some(1));
}

/// Misroutes a leader's messages for a follower to a node of another cluster.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn messages_of_another_cluster_change_nothing() {
    let Some(scenario) = Scenario::begin("two clusters", Plan::default()) else { return };
    let mut other = start(3);
    other.node(other.leader()).execute(&["CREATE TABLE t (n)"]);
    let (term, before) = (other.term(), other.converge(TIMEOUT));
    let leader = scenario.cluster.leader();
    let misrouted = scenario.cluster.others(leader)[0];
    let all = [1, 2, 3];
    for number in all {
        scenario.cluster.links().set(
            number,
            misrouted,
            crate::cluster::links::Rule {
                is_refused: true,
                ..crate::cluster::links::Rule::default()
            },
        );
    }
    scenario.run_for(100);
    scenario.cluster.links().retarget(misrouted, other.node(misrouted).raft);
    scenario.cluster.links().heal();
    scenario.run_for(3_000);
    scenario.await_writes(50);
    assert_eq!(other.converge(TIMEOUT)["digest"], before["digest"], "the other cluster's data");
    assert_eq!(other.term(), term, "the other cluster's term");
    scenario.cluster.links().retarget(misrouted, scenario.cluster.node(misrouted).raft);
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn garbage_on_the_raft_port_does_not_disturb_the_cluster() {
    let Some(scenario) = Scenario::begin("strange bytes", Plan::steady()) else { return };
    let mut random = Random(seed());
    let term = scenario.cluster.term();
    for turn in 0..300 {
        let number = 1 + usize::try_from(random.below(3)).expect("small");
        let address = scenario.cluster.node(number).raft;
        let Ok(mut stream) = TcpStream::connect(address) else { panic!("n{number} is gone") };
        let length = random.below(3_000);
        let noise: Vec<u8> =
            (0..length).map(|_| u8::try_from(random.below(256)).expect("below 256")).collect();
        let path = ["/raft", "/raft/now", "/forward/db/execute", "/node/join", "/"][turn % 5];
        let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n");
        let bytes = match turn % 3 {
            0 => noise,
            _ => [head.as_bytes(), &noise].concat(),
        };
        stream.write_all(&bytes).ok();
        stream.set_read_timeout(Some(Duration::from_millis(50))).ok();
        let mut answer = [0; 200];
        let count = stream.read(&mut answer).unwrap_or(0);
        let text = String::from_utf8_lossy(&answer[..count]).into_owned();
        assert!(!text.starts_with("HTTP/1.1 2") || path == "/", "{path} took it: {text}");
    }
    scenario.await_writes(50);
    assert_eq!(scenario.cluster.term(), term, "an election because of noise");
    scenario.end();
}

#[test]
fn a_bad_peers_file_stops_the_start_and_changes_nothing() {
    let mut cluster = start(3);
    cluster.node(cluster.leader()).execute(&["CREATE TABLE t (n)", "INSERT INTO t VALUES(1)"]);
    cluster.converge(TIMEOUT);
    let victim = 3;
    cluster.node_mut(victim).kill9();
    let path = cluster.node(victim).directory().join("raft/peers.json");
    let address = cluster.node(victim).advertised.to_string();
    for bad in [
        "",
        "not JSON",
        "{}",
        "[]",
        "[{\"id\":\"n3\"}]",
        &json!([{ "id": "stranger", "address": "127.0.0.1:1" }]).to_string(),
        &json!([{ "id": "n3", "address": address }, { "id": "n3", "address": "127.0.0.1:1" }])
            .to_string(),
        &json!([{ "id": "n3", "address": address, "non_voter": true }]).to_string(),
        &json!([{ "id": "n3", "address": "nonsense" }]).to_string(),
    ] {
        std::fs::write(&path, bad).expect("the folder is there");
        cluster.spawn(victim);
        let status = cluster.node_mut(victim).await_exit(TIMEOUT);
        assert!(!status.success(), "{bad:?} ended with {status}");
        let log = cluster.node(victim).log_text();
        let last = log.lines().last().unwrap_or_default();
        assert!(last.contains("peers.json"), "{bad:?}: {last}");
    }
    std::fs::remove_file(&path).expect("it is left for the operator");
    cluster.spawn(victim);
    cluster.converge(TIMEOUT);
    assert_eq!(cluster.node(victim).rows("SELECT n FROM t"), json!([[1]]));
    // The membership is unchanged.
    eventually("three voters", TIMEOUT, || {
        let nodes = cluster.node(1).get_json("/nodes");
        (nodes.as_object().map(serde_json::Map::len) == Some(3)).then_some(())
    });
}
