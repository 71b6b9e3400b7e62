//! Tests membership changes: joins, removals, address changes, lost disks, long absences and
//! leadership transfers.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::harness::{Cluster, NetworkKind, Plan};
use crate::cluster::scenario::Scenario;
use crate::support::eventually;

/// Timeout for a membership change to reach all nodes.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The members as node `contacted` lists them, sorted: id, address and whether the member votes.
fn members(cluster: &Cluster, contacted: usize) -> Vec<(String, String, bool)> {
    let nodes =
        cluster.node(contacted).get_json("/nodes?nonvoters&ver=2&timeout=2s")["nodes"].clone();
    let text = |node: &Value, key: &str| node[key].as_str().unwrap_or("").to_owned();
    let nodes = nodes.as_array().cloned().unwrap_or_default();
    let mut listed: Vec<_> = nodes
        .iter()
        .map(|node| (text(node, "id"), text(node, "addr"), node["voter"] == json!(true)))
        .collect();
    listed.sort();
    listed
}

fn ids(cluster: &Cluster, contacted: usize) -> Vec<String> {
    members(cluster, contacted).into_iter().map(|(id, _, _)| id).collect()
}

fn remove(cluster: &Cluster, contacted: usize, id: &str) {
    let body = json!({ "id": id }).to_string();
    let reply = cluster.node(contacted).request("DELETE", "/remove", body.as_bytes());
    assert_eq!(reply.status(), 200, "removing {id}: {}", reply.text());
}

#[test]
fn members_come_and_go_under_load() {
    let Some(mut scenario) = Scenario::begin("members", Plan::steady()) else { return };
    let leader = scenario.cluster.leader();
    let followers = scenario.cluster.others(leader);
    // One node joins through a follower, and one through the leader.
    let fourth = scenario.add(followers[0], &[]);
    let fifth = scenario.add(leader, &[]);
    eventually("all five vote", TIMEOUT, || {
        let known = members(&scenario.cluster, followers[1]);
        (known.len() == 5 && known.iter().all(|(_, _, votes)| *votes)).then_some(())
    });
    assert_eq!(ids(&scenario.cluster, fourth), ["n1", "n2", "n3", "n4", "n5"], "to the newest");
    scenario.await_writes(50);
    // Remove a follower through another follower, and then remove the leader.
    remove(&scenario.cluster, followers[1], &scenario.cluster.node(followers[0]).id());
    scenario.cluster.node_mut(followers[0]).retire();
    scenario.await_writes(50);
    let leader = scenario.cluster.leader();
    remove(&scenario.cluster, leader, &scenario.cluster.node(leader).id());
    let next = scenario.cluster.other_leader(leader);
    scenario.cluster.node_mut(leader).retire();
    scenario.await_writes(50);
    assert_eq!(ids(&scenario.cluster, next).len(), 3, "{:?}", ids(&scenario.cluster, next));
    // After this kill the quorum depends on the new members.
    let remaining = [followers[1], fourth, fifth];
    let victim = remaining.into_iter().find(|number| ![leader, next].contains(number));
    let victim = victim.expect("two follow");
    scenario.kill9(victim);
    scenario.await_writes(50);
    scenario.end();
}

/// A removal must leave a live quorum, even if another node has only just died.
#[test]
fn a_node_that_the_others_need_is_not_removed() {
    let Some(mut scenario) = Scenario::begin("needed", Plan::default()) else { return };
    let leader = scenario.cluster.leader();
    let others = scenario.cluster.others(leader);
    scenario.kill9(others[0]);
    let body = json!({ "id": scenario.cluster.node(others[1]).id() }).to_string();
    let reply = scenario.cluster.node(leader).request("DELETE", "/remove", body.as_bytes());
    assert_eq!(reply.status(), 500, "{}", reply.text());
    assert!(reply.text().contains("the cluster would stop"), "{}", reply.text());
    scenario.await_writes(20);
    remove(&scenario.cluster, leader, &scenario.cluster.node(others[0]).id());
    remove(&scenario.cluster, leader, &scenario.cluster.node(others[1]).id());
    scenario.await_writes(20);
    assert_eq!(ids(&scenario.cluster, leader).len(), 1, "the last of them goes on alone");
    for number in others {
        scenario.cluster.node_mut(number).retire();
    }
    scenario.end();
}

/// In the first pass nodes send the secret without requiring it. In the second they require it.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_cluster_secret_is_rolled_out_node_by_node() {
    let Some(mut scenario) = Scenario::begin("secret", Plan::default()) else { return };
    let file = scenario.cluster.temp_dir().join("secret");
    fs::write(&file, "what all nodes know").expect("the folder is there");
    let file = file.display().to_string();
    for flags in [
        ["-cluster-secret", &file, "-cluster-secret-also", "none"].as_slice(),
        &["-cluster-secret", &file],
    ] {
        for number in 1..=3 {
            let status = scenario.cluster.node_mut(number).terminate();
            assert!(status.success(), "n{number} ended with {status}");
            scenario.cluster.node_mut(number).launch_options.flags =
                flags.iter().map(|&flag| flag.to_owned()).collect();
            scenario.spawn(number);
            scenario.cluster.await_all_ready(TIMEOUT);
            scenario.await_writes(20);
        }
    }
    // A node with the wrong secret is cut off and reports why.
    let away = scenario.cluster.others(scenario.cluster.leader())[0];
    scenario.kill9(away);
    let other = format!("{file}-old");
    fs::write(&other, "what nobody knows any more").expect("the folder is there");
    scenario.cluster.node_mut(away).launch_options.flags =
        vec!["-cluster-secret".to_owned(), other];
    scenario.spawn(away);
    eventually("it says so", TIMEOUT, || {
        scenario
            .cluster
            .node(away)
            .log_text()
            .contains("because it sends another secret")
            .then_some(())
    });
    scenario.kill9(away);
    scenario.cluster.node_mut(away).launch_options.flags = vec!["-cluster-secret".to_owned(), file];
    scenario.spawn(away);
    scenario.end();
}

/// The node does not know that it was removed, so it campaigns.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_removed_node_causes_no_election() {
    let Some(mut scenario) = Scenario::begin("removed", Plan::default()) else { return };
    let leader = scenario.cluster.leader();
    let others = scenario.cluster.others(leader);
    let gone = others[0];
    scenario.kill9(gone);
    remove(&scenario.cluster, others[1], &scenario.cluster.node(gone).id());
    let term = scenario.cluster.term();
    scenario.cluster.node_mut(gone).join = Vec::new();
    scenario.spawn(gone);
    // Wait until the removed node has had time to search for its former peers.
    scenario.run_for(7_000);
    scenario.await_writes(50);
    assert_eq!(ids(&scenario.cluster, leader).len(), 2, "it has come back by itself");
    let now = [leader, others[1]].map(|number| scenario.cluster.role(number));
    let terms: Vec<u64> = now.into_iter().flatten().map(|(_, term)| term).collect();
    assert_eq!(terms, [term, term], "a removed node has caused an election");
    scenario.cluster.node_mut(gone).retire();
    scenario.end();
}

#[test]
fn a_read_replica_follows_and_never_leads() {
    let Some(mut scenario) = Scenario::begin("replica", Plan::default()) else { return };
    let leader = scenario.cluster.leader();
    let replica = scenario.add(scenario.cluster.others(leader)[0], &["-raft-non-voter"]);
    let listed = members(&scenario.cluster, leader);
    let votes: Vec<bool> = listed.iter().map(|(_, _, votes)| *votes).collect();
    assert_eq!(votes, [true, true, true, false], "{listed:?}");
    let body = json!({ "id": scenario.cluster.node(replica).id() }).to_string();
    let reply = scenario.cluster.node(leader).request("POST", "/leader?wait", body.as_bytes());
    assert_eq!(reply.status(), 500, "leadership for a replica: {}", reply.text());
    // The replica is not part of the quorum, so it cannot help one of three voters commit.
    let others = scenario.cluster.others(leader);
    let voters: Vec<usize> = others.into_iter().filter(|number| *number != replica).collect();
    for &number in &voters {
        scenario.kill9(number);
    }
    scenario.run_for(2_500);
    let write = "UPDATE counter SET n = n + 1";
    assert!(!scenario.cluster.try_write(leader, write), "written without a majority of voters");
    assert!(scenario.cluster.node(replica).get("/db/query?level=none&q=SELECT%201").is_success());
    for &number in &voters {
        scenario.spawn(number);
    }
    scenario.cluster.await_all_ready(TIMEOUT);
    scenario.kill9(replica);
    scenario.await_writes(20);
    scenario.end();
}

#[test]
fn leadership_is_transferred_under_load() {
    let Some(scenario) = Scenario::begin("transfers", Plan::steady()) else { return };
    for turn in 0..6 {
        let leader = scenario.cluster.leader();
        let others = scenario.cluster.others(leader);
        // Send the request to each of the three nodes in turn.
        let contacted = [leader, others[0], others[1]][turn % 3];
        scenario.cluster.transfer(contacted, others[turn % 2]);
        scenario.await_writes(20);
    }
    scenario.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn nodes_change_their_addresses_one_by_one() {
    let Some(mut scenario) = Scenario::begin("moves", Plan::default()) else { return };
    for number in 1..=3 {
        let contacted = scenario.cluster.others(number)[0];
        let address = scenario.cluster.node(contacted).advertised;
        let status = scenario.cluster.node_mut(number).terminate();
        assert!(status.success(), "n{number} ended with {status}");
        scenario.await_writes(20);
        scenario.cluster.move_node(number);
        scenario.cluster.node_mut(number).join = vec![address];
        scenario.spawn(number);
        scenario.cluster.await_all_ready(TIMEOUT);
        let moved = scenario.cluster.node(number).advertised.to_string();
        eventually("the new address is known", TIMEOUT, || {
            let known = members(&scenario.cluster, contacted);
            known.iter().any(|(_, address, _)| *address == moved).then_some(())
        });
    }
    assert_eq!(ids(&scenario.cluster, 1), ["n1", "n2", "n3"], "nobody twice");
    scenario.end();
}

/// Every node always starts with the same join list, which includes its own address.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn members_restart_with_the_same_join_list_and_never_give_up() {
    let Some(mut scenario) = Scenario::begin("restarts", Plan::default()) else { return };
    let list: Vec<_> = scenario.cluster.nodes.iter().map(|node| node.advertised).collect();
    for node in &mut scenario.cluster.nodes {
        (node.join, node.join_attempts) = (list.clone(), 1);
    }
    for away in [None, Some(3)] {
        for number in 1..=3 {
            scenario.kill9(number);
        }
        let back: Vec<usize> = (1..=3).filter(|number| Some(*number) != away).collect();
        back.iter().for_each(|number| scenario.spawn(*number));
        scenario.cluster.await_all_ready(TIMEOUT);
        scenario.await_writes(20);
    }
    // A member that reaches no peer keeps waiting after its join attempt fails.
    for number in 1..=2 {
        scenario.kill9(number);
    }
    scenario.spawn(3);
    scenario.run_for(2_000);
    assert_eq!(scenario.cluster.node_mut(3).exit_status(), None, "a member has given up");
    scenario.end();
}

/// Two nodes change address. Only the third can be elected, so it must learn their new addresses.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_majority_that_has_moved_is_found_again() {
    let Some(mut scenario) = Scenario::begin("two moved", Plan::default()) else { return };
    let leader = scenario.cluster.leader();
    let moved = scenario.cluster.others(leader);
    for &number in &moved {
        scenario.kill9(number);
    }
    // This entry reaches only the leader's log.
    scenario.cluster.try_write(leader, "UPDATE counter SET n = n + 1");
    scenario.kill9(leader);
    for number in moved {
        scenario.cluster.move_node(number);
        scenario.cluster.node_mut(number).join = Vec::new();
        scenario.spawn(number);
    }
    scenario.spawn(leader);
    scenario.cluster.await_all_ready(TIMEOUT);
    let expected: Vec<String> =
        scenario.cluster.nodes.iter().map(|node| node.advertised.to_string()).collect();
    eventually("everybody is listed where it is", TIMEOUT, || {
        let known = members(&scenario.cluster, leader);
        let known: Vec<String> = known.into_iter().map(|(_, address, _)| address).collect();
        (known == expected).then_some(())
    });
    scenario.end();
}

#[test]
fn all_nodes_change_their_addresses_with_peers_json() {
    let Some(mut scenario) = Scenario::begin("all moved", Plan::default()) else { return };
    for number in 1..=3 {
        scenario.kill9(number);
        scenario.cluster.move_node(number);
        scenario.cluster.node_mut(number).join = Vec::new();
    }
    let peers: Vec<Value> = scenario
        .cluster
        .nodes
        .iter()
        .map(|node| json!({ "id": node.id(), "address": node.advertised.to_string(), "non_voter": false }))
        .collect();
    for number in 1..=3 {
        let path = scenario.cluster.node(number).directory().join("raft/peers.json");
        fs::write(path, Value::from(peers.clone()).to_string()).expect("the folder is there");
        scenario.spawn(number);
    }
    scenario.cluster.await_all_ready(TIMEOUT);
    let listed = members(&scenario.cluster, 1);
    for node in &scenario.cluster.nodes {
        let expected = (node.id(), node.advertised.to_string(), true);
        assert!(listed.contains(&expected), "{expected:?} is not in {listed:?}");
        let left = node.directory().join("raft/peers.json");
        assert!(!left.exists(), "it would be carried out again: {}", left.display());
    }
    scenario.end();
}

/// One node finds a `peers.json` that makes it the only member, while the other two are alive. The
/// log must not fork.
#[test]
fn members_set_by_hand_on_some_nodes_make_no_second_majority() {
    let plan = Plan { network: NetworkKind::Loopback, ..Plan::default() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    let recovered = cluster.leader();
    eventually("all three vote", TIMEOUT, || {
        let known = members(&cluster, recovered);
        (known.iter().filter(|(_, _, votes)| *votes).count() == 3).then_some(())
    });
    let others = cluster.others(recovered);
    cluster.kill9(recovered);
    cluster.other_leader(recovered);
    let node = cluster.node_mut(recovered);
    node.join = Vec::new();
    let peers = json!([{ "id": node.id(), "address": node.advertised.to_string() }]);
    let path = node.directory().join("raft/peers.json");
    fs::write(&path, peers.to_string()).expect("the folder is there");
    cluster.spawn(recovered);
    let status = cluster.node_mut(recovered).await_exit(TIMEOUT);
    let log = cluster.node(recovered).log_text();
    assert!(!status.success() && log.contains("follows a leader, at"), "{log}");
    assert!(path.exists(), "nothing was changed");
    // Repeat while the other nodes are down, and restart them later.
    for &number in &others {
        cluster.kill9(number);
    }
    cluster.spawn(recovered);
    cluster.await_all_ready(TIMEOUT);
    for &number in &others {
        cluster.spawn(number);
    }
    eventually("the others hear of it", TIMEOUT, || {
        let knows = |number: &usize| cluster.node(*number).log_text().contains("has been removed");
        others.iter().any(knows).then_some(())
    });
    eventually("nobody else leads", TIMEOUT, || {
        let roles = others.iter().filter_map(|number| cluster.role(*number));
        let roles: Vec<String> = roles.map(|(role, _)| role).collect();
        (roles == ["Follower", "Follower"]).then_some(())
    });
    assert!(!cluster.try_write(others[0], "CREATE TABLE beside (a)"), "a second history");
    assert!(cluster.try_write(recovered, "CREATE TABLE t (a)"), "the recovered one goes on");
}

/// Two of three nodes are lost permanently. The third continues alone with all its data.
#[test]
fn the_last_of_three_continues_alone_with_peers_json() {
    let Some(mut scenario) = Scenario::begin("alone", Plan::default()) else { return };
    let leader = scenario.cluster.leader();
    for number in scenario.cluster.others(leader) {
        scenario.cluster.node_mut(number).retire();
    }
    scenario.kill9(leader);
    let node = scenario.cluster.node(leader);
    let peers = json!([{ "id": node.id(), "address": node.advertised.to_string() }]);
    let path = node.directory().join("raft/peers.json");
    fs::write(path, peers.to_string()).expect("the folder is there");
    scenario.cluster.node_mut(leader).join = Vec::new();
    scenario.spawn(leader);
    scenario.cluster.await_all_ready(TIMEOUT);
    assert_eq!(ids(&scenario.cluster, leader), [scenario.cluster.node(leader).id()]);
    scenario.end();
}

#[test]
fn a_wiped_node_rejoins_under_its_old_id() {
    let Some(mut scenario) = Scenario::begin("wiped", Plan::default()) else { return };
    for _ in 0..2 {
        let leader = scenario.cluster.leader();
        let contacted = scenario.cluster.others(leader)[0];
        let address = scenario.cluster.node(contacted).advertised;
        scenario.kill9(leader);
        scenario.cluster.node_mut(leader).wipe();
        scenario.await_writes(20);
        scenario.cluster.node_mut(leader).join = vec![address];
        scenario.spawn(leader);
        scenario.cluster.await_all_ready(TIMEOUT);
        eventually("it is a voter again, once", TIMEOUT, || {
            let known = members(&scenario.cluster, contacted);
            let votes = known.iter().filter(|(_, _, votes)| *votes).count();
            (known.len() == 3 && votes == 3).then_some(())
        });
    }
    scenario.end();
}

/// The log is compacted while the follower is down.
#[test]
fn a_follower_that_stayed_away_too_long_gets_a_snapshot() {
    let flags =
        vec!["-raft-snap", "100", "-raft-snap-int", "100ms", "-raft-snap-wal-size", "100000"];
    let Some(mut scenario) = Scenario::begin("snapshot", Plan { flags, ..Plan::steady() }) else {
        return;
    };
    let leader = scenario.cluster.leader();
    scenario.cluster.node(leader).execute(&["CREATE TABLE bulk (b BLOB)"]);
    for _ in 0..2 {
        let leader = scenario.cluster.leader();
        let away = scenario.cluster.others(leader)[0];
        scenario.kill9(away);
        for _ in 0..10 {
            let insert = "INSERT INTO bulk VALUES(randomblob(1000000))";
            scenario.cluster.node(leader).execute(&[insert]);
        }
        scenario.await_writes(300);
        for number in scenario.cluster.others(away) {
            scenario.cluster.node(number).request("POST", "/snapshot?trailing_logs=1", b"");
        }
        scenario.spawn(away);
        // Kill the follower again during the snapshot transfer.
        let milliseconds = scenario.random.below(400);
        scenario.run_for(milliseconds);
        scenario.kill9(away);
        scenario.spawn(away);
        scenario.cluster.await_all_ready(TIMEOUT);
    }
    scenario.end();
}
