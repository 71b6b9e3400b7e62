//! Membership: joins, removals, address changes, lost disks, long absences, leadership transfers.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::harness::{Between, Cluster, Plan};
use crate::cluster::story::Story;
use crate::support::eventually;

/// Timeout for a membership change to reach all nodes.
const KNOWN_MAX: Duration = Duration::from_secs(90);

/// Members as a node lists them: id, address, whether it votes.
fn members(cluster: &Cluster, asked: usize) -> Vec<(String, String, bool)> {
    let nodes = cluster.node(asked).ask("/nodes?nonvoters&ver=2&timeout=2s")["nodes"].clone();
    let text = |node: &Value, key: &str| node[key].as_str().unwrap_or("").to_owned();
    let nodes = nodes.as_array().cloned().unwrap_or_default();
    let mut found: Vec<_> = nodes
        .iter()
        .map(|node| (text(node, "id"), text(node, "addr"), node["voter"] == json!(true)))
        .collect();
    found.sort();
    found
}

fn ids(cluster: &Cluster, asked: usize) -> Vec<String> {
    members(cluster, asked).into_iter().map(|(id, _, _)| id).collect()
}

fn remove(cluster: &Cluster, asked: usize, id: &str) {
    let body = json!({ "id": id }).to_string();
    let reply = cluster.node(asked).request("DELETE", "/remove", body.as_bytes());
    assert_eq!(reply.status(), 200, "removing {id}: {}", reply.text());
}

#[test]
fn members_come_and_go_under_load() {
    let Some(mut story) = Story::begin("members", Plan::steady()) else { return };
    let leader = story.cluster.leader();
    let followers = story.cluster.others(leader);
    // One joins through a follower, one through the leader.
    let fourth = story.add(followers[0], &[]);
    let fifth = story.add(leader, &[]);
    eventually("all five vote", KNOWN_MAX, || {
        let known = members(&story.cluster, followers[1]);
        (known.len() == 5 && known.iter().all(|(_, _, votes)| *votes)).then_some(())
    });
    assert_eq!(ids(&story.cluster, fourth), ["n1", "n2", "n3", "n4", "n5"], "to the newest");
    story.await_writes(50);
    // A follower is removed through a follower, then the leader.
    remove(&story.cluster, followers[1], &story.cluster.node(followers[0]).id());
    story.cluster.node_mut(followers[0]).retire();
    story.await_writes(50);
    let leader = story.cluster.leader();
    remove(&story.cluster, leader, &story.cluster.node(leader).id());
    let next = story.cluster.other_leader(leader);
    story.cluster.node_mut(leader).retire();
    story.await_writes(50);
    assert_eq!(ids(&story.cluster, next).len(), 3, "{:?}", ids(&story.cluster, next));
    // After this kill the quorum depends on the new members.
    let still = [followers[1], fourth, fifth];
    let victim = still.into_iter().find(|number| ![leader, next].contains(number));
    let victim = victim.expect("two follow");
    story.kill9(victim);
    story.await_writes(50);
    story.end();
}

/// A removal must leave a live quorum, even if another node has only just died.
#[test]
fn a_node_that_the_others_need_is_not_removed() {
    let Some(mut story) = Story::begin("needed", Plan::default()) else { return };
    let leader = story.cluster.leader();
    let others = story.cluster.others(leader);
    story.kill9(others[0]);
    let body = json!({ "id": story.cluster.node(others[1]).id() }).to_string();
    let reply = story.cluster.node(leader).request("DELETE", "/remove", body.as_bytes());
    assert_eq!(reply.status(), 500, "{}", reply.text());
    assert!(reply.text().contains("the cluster would stop"), "{}", reply.text());
    story.await_writes(20);
    remove(&story.cluster, leader, &story.cluster.node(others[0]).id());
    remove(&story.cluster, leader, &story.cluster.node(others[1]).id());
    story.await_writes(20);
    assert_eq!(ids(&story.cluster, leader).len(), 1, "the last of them goes on alone");
    for number in others {
        story.cluster.node_mut(number).retire();
    }
    story.end();
}

/// In the first pass nodes send the secret without requiring it. In the second they require it.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_secret_is_given_to_a_running_cluster_node_by_node() {
    let Some(mut story) = Story::begin("secret", Plan::default()) else { return };
    let file = story.cluster.scratch().join("secret");
    fs::write(&file, "what all nodes know").expect("the folder is there");
    let file = file.display().to_string();
    for flags in [
        ["-cluster-secret", &file, "-cluster-secret-also", "none"].as_slice(),
        &["-cluster-secret", &file],
    ] {
        for number in 1..=3 {
            let status = story.cluster.node_mut(number).terminate();
            assert!(status.success(), "n{number} ended with {status}");
            story.cluster.node_mut(number).recipe.flags =
                flags.iter().map(|&flag| flag.to_owned()).collect();
            story.spawn(number);
            story.cluster.await_all_ready(KNOWN_MAX);
            story.await_writes(20);
        }
    }
    // A node with the wrong secret is cut off and reports why.
    let away = story.cluster.others(story.cluster.leader())[0];
    story.kill9(away);
    let other = format!("{file}-old");
    fs::write(&other, "what nobody knows any more").expect("the folder is there");
    story.cluster.node_mut(away).recipe.flags = vec!["-cluster-secret".to_owned(), other];
    story.spawn(away);
    eventually("it says so", KNOWN_MAX, || {
        story.cluster.node(away).said().contains("because it sends another secret").then_some(())
    });
    story.kill9(away);
    story.cluster.node_mut(away).recipe.flags = vec!["-cluster-secret".to_owned(), file];
    story.spawn(away);
    story.end();
}

/// The node does not know that it was removed, so it campaigns.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_removed_node_disturbs_nobody() {
    let Some(mut story) = Story::begin("removed", Plan::default()) else { return };
    let leader = story.cluster.leader();
    let others = story.cluster.others(leader);
    let gone = others[0];
    story.kill9(gone);
    remove(&story.cluster, others[1], &story.cluster.node(gone).id());
    let term = story.cluster.term();
    story.cluster.node_mut(gone).join = Vec::new();
    story.spawn(gone);
    // Wait until the removed node has had time to search for its former peers.
    story.pass(7_000);
    story.await_writes(50);
    assert_eq!(ids(&story.cluster, leader).len(), 2, "it has come back by itself");
    let now = [leader, others[1]].map(|number| story.cluster.role(number));
    let terms: Vec<u64> = now.into_iter().flatten().map(|(_, term)| term).collect();
    assert_eq!(terms, [term, term], "a removed node has caused an election");
    story.cluster.node_mut(gone).retire();
    story.end();
}

#[test]
fn a_read_replica_follows_and_never_leads() {
    let Some(mut story) = Story::begin("replica", Plan::default()) else { return };
    let leader = story.cluster.leader();
    let replica = story.add(story.cluster.others(leader)[0], &["-raft-non-voter"]);
    let listed = members(&story.cluster, leader);
    let votes: Vec<bool> = listed.iter().map(|(_, _, votes)| *votes).collect();
    assert_eq!(votes, [true, true, true, false], "{listed:?}");
    let body = json!({ "id": story.cluster.node(replica).id() }).to_string();
    let reply = story.cluster.node(leader).request("POST", "/leader?wait", body.as_bytes());
    assert_eq!(reply.status(), 500, "leadership for a replica: {}", reply.text());
    // The replica is not part of the quorum, so it cannot help one of three voters commit.
    let others = story.cluster.others(leader);
    let voters: Vec<usize> = others.into_iter().filter(|number| *number != replica).collect();
    for &number in &voters {
        story.kill9(number);
    }
    story.pass(2_500);
    let write = "UPDATE counter SET n = n + 1";
    assert!(!story.cluster.try_write(leader, write), "written without a majority of voters");
    assert!(story.cluster.node(replica).get("/db/query?level=none&q=SELECT%201").is_success());
    for &number in &voters {
        story.spawn(number);
    }
    story.cluster.await_all_ready(KNOWN_MAX);
    story.kill9(replica);
    story.await_writes(20);
    story.end();
}

#[test]
fn leadership_is_handed_on_under_load() {
    let Some(story) = Story::begin("transfers", Plan::steady()) else { return };
    for turn in 0..6 {
        let leader = story.cluster.leader();
        let others = story.cluster.others(leader);
        // Send the request to each of the three nodes in turn.
        let asked = [leader, others[0], others[1]][turn % 3];
        story.cluster.transfer(asked, others[turn % 2]);
        story.await_writes(20);
    }
    story.end();
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn nodes_move_one_by_one() {
    let Some(mut story) = Story::begin("moves", Plan::default()) else { return };
    for number in 1..=3 {
        let asked = story.cluster.others(number)[0];
        let address = story.cluster.node(asked).advertised;
        let status = story.cluster.node_mut(number).terminate();
        assert!(status.success(), "n{number} ended with {status}");
        story.await_writes(20);
        story.cluster.move_node(number);
        story.cluster.node_mut(number).join = vec![address];
        story.spawn(number);
        story.cluster.await_all_ready(KNOWN_MAX);
        let moved = story.cluster.node(number).advertised.to_string();
        eventually("the new address is known", KNOWN_MAX, || {
            let known = members(&story.cluster, asked);
            known.iter().any(|(_, address, _)| *address == moved).then_some(())
        });
    }
    assert_eq!(ids(&story.cluster, 1), ["n1", "n2", "n3"], "nobody twice");
    story.end();
}

/// Every node always starts with the same join list, which includes its own address.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn members_are_started_as_ever_and_never_give_up() {
    let Some(mut story) = Story::begin("restarts", Plan::default()) else { return };
    let list: Vec<_> = story.cluster.nodes.iter().map(|node| node.advertised).collect();
    for node in &mut story.cluster.nodes {
        (node.join, node.join_attempts) = (list.clone(), 1);
    }
    for away in [None, Some(3)] {
        for number in 1..=3 {
            story.kill9(number);
        }
        let back: Vec<usize> = (1..=3).filter(|number| Some(*number) != away).collect();
        back.iter().for_each(|number| story.spawn(*number));
        story.cluster.await_all_ready(KNOWN_MAX);
        story.await_writes(20);
    }
    // A member that reaches no peer keeps waiting after its join attempt fails.
    for number in 1..=2 {
        story.kill9(number);
    }
    story.spawn(3);
    story.pass(2_000);
    assert_eq!(story.cluster.node_mut(3).ended(), None, "a member has given up");
    story.end();
}

/// Two nodes change address. Only the third can be elected, so it must learn their new addresses.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_majority_that_has_moved_is_found_again() {
    let Some(mut story) = Story::begin("two moved", Plan::default()) else { return };
    let leader = story.cluster.leader();
    let moved = story.cluster.others(leader);
    for &number in &moved {
        story.kill9(number);
    }
    // This entry reaches only the leader's log.
    story.cluster.try_write(leader, "UPDATE counter SET n = n + 1");
    story.kill9(leader);
    for number in moved {
        story.cluster.move_node(number);
        story.cluster.node_mut(number).join = Vec::new();
        story.spawn(number);
    }
    story.spawn(leader);
    story.cluster.await_all_ready(KNOWN_MAX);
    let expected: Vec<String> =
        story.cluster.nodes.iter().map(|node| node.advertised.to_string()).collect();
    eventually("everybody is listed where it is", KNOWN_MAX, || {
        let known = members(&story.cluster, leader);
        let known: Vec<String> = known.into_iter().map(|(_, address, _)| address).collect();
        (known == expected).then_some(())
    });
    story.end();
}

#[test]
fn all_nodes_move_at_once() {
    let Some(mut story) = Story::begin("all moved", Plan::default()) else { return };
    for number in 1..=3 {
        story.kill9(number);
        story.cluster.move_node(number);
        story.cluster.node_mut(number).join = Vec::new();
    }
    let peers: Vec<Value> = story
        .cluster
        .nodes
        .iter()
        .map(|node| json!({ "id": node.id(), "address": node.advertised.to_string(), "non_voter": false }))
        .collect();
    for number in 1..=3 {
        let path = story.cluster.node(number).directory().join("raft/peers.json");
        fs::write(path, Value::from(peers.clone()).to_string()).expect("the folder is there");
        story.spawn(number);
    }
    story.cluster.await_all_ready(KNOWN_MAX);
    let listed = members(&story.cluster, 1);
    for node in &story.cluster.nodes {
        let expected = (node.id(), node.advertised.to_string(), true);
        assert!(listed.contains(&expected), "{expected:?} is not in {listed:?}");
        let left = node.directory().join("raft/peers.json");
        assert!(!left.exists(), "it would be carried out again: {}", left.display());
    }
    story.end();
}

/// One node finds a recovery file while the other two are alive. The history must not fork.
#[test]
fn members_set_by_hand_on_some_nodes_make_no_second_majority() {
    let plan = Plan { between: Between::Nothing, ..Plan::default() };
    let Some(mut cluster) = Cluster::start(plan) else { return };
    let recovered = cluster.leader();
    eventually("all three vote", KNOWN_MAX, || {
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
    let status = cluster.node_mut(recovered).await_end(KNOWN_MAX);
    let said = cluster.node(recovered).said();
    assert!(!status.success() && said.contains("follows a leader, at"), "{said}");
    assert!(path.exists(), "nothing was changed");
    // Repeat while the other nodes are down, and restart them later.
    for &number in &others {
        cluster.kill9(number);
    }
    cluster.spawn(recovered);
    cluster.await_all_ready(KNOWN_MAX);
    for &number in &others {
        cluster.spawn(number);
    }
    eventually("the others hear of it", KNOWN_MAX, || {
        let is_told = |number: &usize| cluster.node(*number).said().contains("has been removed");
        others.iter().any(is_told).then_some(())
    });
    eventually("nobody else leads", KNOWN_MAX, || {
        let roles = others.iter().filter_map(|number| cluster.role(*number));
        let roles: Vec<String> = roles.map(|(role, _)| role).collect();
        (roles == ["Follower", "Follower"]).then_some(())
    });
    assert!(!cluster.try_write(others[0], "CREATE TABLE beside (a)"), "a second history");
    assert!(cluster.try_write(recovered, "CREATE TABLE t (a)"), "the recovered one goes on");
}

/// Two of three nodes are lost permanently. The third continues alone with all its data.
#[test]
fn the_last_of_three_goes_on_alone() {
    let Some(mut story) = Story::begin("alone", Plan::default()) else { return };
    let leader = story.cluster.leader();
    for number in story.cluster.others(leader) {
        story.cluster.node_mut(number).retire();
    }
    story.kill9(leader);
    let node = story.cluster.node(leader);
    let peers = json!([{ "id": node.id(), "address": node.advertised.to_string() }]);
    let path = node.directory().join("raft/peers.json");
    fs::write(path, peers.to_string()).expect("the folder is there");
    story.cluster.node_mut(leader).join = Vec::new();
    story.spawn(leader);
    story.cluster.await_all_ready(KNOWN_MAX);
    assert_eq!(ids(&story.cluster, leader), [story.cluster.node(leader).id()]);
    story.end();
}

#[test]
fn a_node_without_its_disk_comes_back_under_its_name() {
    let Some(mut story) = Story::begin("wiped", Plan::default()) else { return };
    for _ in 0..2 {
        let leader = story.cluster.leader();
        let asked = story.cluster.others(leader)[0];
        let address = story.cluster.node(asked).advertised;
        story.kill9(leader);
        story.cluster.node_mut(leader).wipe();
        story.await_writes(20);
        story.cluster.node_mut(leader).join = vec![address];
        story.spawn(leader);
        story.cluster.await_all_ready(KNOWN_MAX);
        eventually("it is a voter again, once", KNOWN_MAX, || {
            let known = members(&story.cluster, asked);
            let votes = known.iter().filter(|(_, _, votes)| *votes).count();
            (known.len() == 3 && votes == 3).then_some(())
        });
    }
    story.end();
}

/// The log is compacted while the follower is down.
#[test]
fn a_follower_that_stayed_away_too_long_gets_a_snapshot() {
    let flags =
        vec!["-raft-snap", "100", "-raft-snap-int", "100ms", "-raft-snap-wal-size", "100000"];
    let Some(mut story) = Story::begin("snapshot", Plan { flags, ..Plan::steady() }) else {
        return;
    };
    let leader = story.cluster.leader();
    story.cluster.node(leader).execute(&["CREATE TABLE bulk (b BLOB)"]);
    for _ in 0..2 {
        let leader = story.cluster.leader();
        let away = story.cluster.others(leader)[0];
        story.kill9(away);
        for _ in 0..10 {
            let insert = "INSERT INTO bulk VALUES(randomblob(1000000))";
            story.cluster.node(leader).execute(&[insert]);
        }
        story.await_writes(300);
        for number in story.cluster.others(away) {
            story.cluster.node(number).request("POST", "/snapshot?trailing_logs=1", b"");
        }
        story.spawn(away);
        // Kill the follower again during the snapshot transfer.
        let milliseconds = story.random.below(400);
        story.pass(milliseconds);
        story.kill9(away);
        story.spawn(away);
        story.cluster.await_all_ready(KNOWN_MAX);
    }
    story.end();
}
