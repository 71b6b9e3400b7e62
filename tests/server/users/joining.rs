//! Tests joining and leaving a cluster whose nodes have users.

use rustix::process::Signal;
use serde_json::json;

use super::{SOON, prepared, root, user};
use crate::support::client::Client;
use crate::support::eventually;
use crate::support::server::Server;

fn users() -> Vec<serde_json::Value> {
    vec![
        root(),
        user("voter", "v", &["join"]),
        user("replica", "p", &["join-read-only"]),
        user("newer", "n", &["join-read-replica"]),
        user("feed", "f", &["cdc-hwm-update"]),
        user("remover", "r", &["remove"]),
        user("reader", "q", &["query", "execute", "status"]),
    ]
}

fn leader() -> Server {
    let (mut leader, _) = prepared(&users(), &["-node-id", "1"]);
    leader.start();
    leader
}

/// Starts a node that joins `leader`.
fn joiner(leader: &Server, id: &str, users: &[serde_json::Value], flags: &[&str]) -> Server {
    let join = leader.raft().to_string();
    let all = ["-node-id", id, "-join", &join, "-join-attempts", "2", "-join-interval", "10ms"];
    let (mut server, _) = prepared(users, &[&all, flags].concat());
    server.spawn();
    server
}

fn members(server: &Server) -> Vec<(String, String)> {
    let nodes = server.get("/status?key=store.nodes").json();
    let nodes = nodes.as_array().cloned().unwrap_or_default();
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    nodes.iter().map(|node| (text(&node["id"]), text(&node["suffrage"]))).collect()
}

#[test]
fn the_cdc_high_watermark_needs_the_permission_of_the_cdc_as_user() {
    let flags = |name| ["-cdc-config", "stdout", "-join-as", "voter", "-cdc-as", name];
    let (mut leader, _) = prepared(&users(), &flags("feed"));
    leader.start();
    let [allowed, refused] = ["feed", "reader"].map(|name| {
        let mut server = joiner(&leader, name, &users(), &flags(name));
        server.await_ready();
        server
    });
    leader.execute(&["CREATE TABLE t (a)"]);
    let written = leader.post("/db/execute?raft_index", &json!(["INSERT INTO t VALUES (1)"]));
    let index = written.json()["raft_index"].as_u64().unwrap();
    let knows =
        |node: &Server| node.get("/status").json()["cdc"]["high_watermark"].as_u64() >= Some(index);
    eventually("the mark arrives", SOON, || knows(&allowed).then_some(()));
    refused.await_line("give -cdc-as a user who has the permission cdc-hwm-update");
    assert!(!knows(&refused));
}

#[test]
fn joining_needs_the_permission_for_the_requested_role() {
    let leader = leader();
    let refused = "failed to join via node at";
    for (number, (flags, is_let_in)) in [
        (&[][..], false),
        (&["-join-as", "reader"], false),
        (&["-join-as", "remover"], false),
        (&["-join-as", "replica"], false),
        (&["-join-as", "newer"], false),
        (&["-raft-non-voter"], false),
        (&["-raft-non-voter", "-join-as", "reader"], false),
        (&["-raft-non-voter", "-join-as", "replica"], true),
        (&["-raft-non-voter", "-join-as", "newer"], true),
        (&["-raft-non-voter", "-join-as", "voter"], true),
        (&["-join-as", "voter"], true),
    ]
    .into_iter()
    .enumerate()
    {
        let id = format!("node{number}");
        let mut server = joiner(&leader, &id, &users(), flags);
        if is_let_in {
            server.await_ready();
            let suffrage = if flags.len() == 3 { "nonvoter" } else { "voter" };
            eventually("it is a member", SOON, || {
                members(&leader).contains(&(id.clone(), suffrage.to_owned())).then_some(())
            });
        } else {
            assert!(!server.wait(SOON).success(), "{flags:?}");
            let output = server.log();
            assert!(
                output.contains(refused) && output.contains("not authorized: this requires"),
                "{output}"
            );
            assert!(!members(&leader).iter().any(|(other, _)| *other == id), "{flags:?}");
        }
    }
}

#[test]
fn a_wrong_password_joins_nothing_and_is_never_shown() {
    let leader = leader();
    let wrong = [root(), user("voter", "not the password", &["join"])];
    let mut server = joiner(&leader, "2", &wrong, &["-join-as", "voter"]);
    assert!(!server.wait(SOON).success());
    for output in [server.log(), leader.log()] {
        assert!(!output.contains("not the password"), "{output}");
    }
    // If `*` has the join permission, joining needs no credentials.
    let mut all = users();
    all.push(user("*", "", &["join"]));
    let (mut open, _) = prepared(&all, &["-node-id", "1"]);
    open.start();
    let mut server = joiner(&open, "2", &users(), &[]);
    server.await_ready();
}

#[test]
fn an_unusable_join_as_user_fails_the_start() {
    let hashed = "$2b$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
    let mut all = users();
    all.push(user("hashed", hashed, &["join"]));
    all.push(user("*", "", &["join"]));
    for (name, error) in [
        ("nobody", "has no user \"nobody\""),
        ("hashed", "has only a hash of the password of \"hashed\""),
        ("*", "user * is everybody, and has no password"),
    ] {
        let (mut server, _) = prepared(&all, &["-join-as", name]);
        assert!(!server.start_or_exit(), "{name}");
        let output = server.log();
        assert!(output.contains(&format!("cannot join as \"{name}\"")), "{output}");
        assert!(output.contains(error) && !output.contains("CCCC"), "{output}");
    }
}

/// Sends a hand-made node-to-node request, and returns its status.
fn node_request(
    server: &Server,
    name: &str,
    member: &serde_json::Value,
    login: Option<(&str, &str)>,
) -> u16 {
    let login = login.map(|(name, password)| crate::support::server::basic(name, password));
    let headers: Vec<(&str, &str)> =
        login.iter().map(|login| ("Authorization", login.as_str())).collect();
    let body = json!({ "member": member, "cluster": "x", "to": "y" }).to_string();
    let mut client = Client::connect(server.raft()).expect("it listens");
    let reply = client.request("POST", &format!("/node/{name}"), &headers, body.as_bytes());
    reply.expect("answered").status()
}

#[test]
fn an_unauthorized_caller_cannot_replace_or_remove_a_member() {
    let leader = leader();
    let mut voter = joiner(&leader, "2", &users(), &["-join-as", "voter"]);
    voter.await_ready();
    let mut replica = joiner(&leader, "3", &users(), &["-raft-non-voter", "-join-as", "replica"]);
    replica.await_ready();
    let known = |server: &Server, id: &str, claims_to_vote: bool| {
        json!({
            "id": id, "incarnation": "another", "raft": server.raft().to_string(),
            "http": server.http().to_string(), "voter": claims_to_vote,
        })
    };
    // The replica permission does not allow becoming or displacing a voter.
    let replicas = Some(("replica", "p"));
    for (name, member) in [
        ("join", known(&voter, "2", false)),
        ("join", known(&voter, "new name", false)),
        ("join", known(&replica, "3", true)),
        ("leave", known(&voter, "2", false)),
        ("notify", known(&voter, "2", false)),
        ("claim", known(&replica, "3", false)),
        ("join", json!({})),
        ("leave", json!(null)),
    ] {
        assert_eq!(node_request(&leader, name, &member, replicas), 401, "{name} {member}");
    }
    for name in ["join", "leave", "notify", "claim"] {
        assert_eq!(node_request(&leader, name, &known(&replica, "3", false), None), 401, "{name}");
    }
    assert_eq!(
        node_request(&leader, "leave", &known(&replica, "3", false), Some(("remover", "r"))),
        200
    );
    assert_eq!(
        node_request(&leader, "leave", &known(&replica, "3", false), Some(("reader", "q"))),
        401
    );
    assert_eq!(node_request(&leader, "notify", &known(&replica, "3", false), replicas), 200);
    assert_eq!(node_request(&leader, "info", &json!(null), None), 200, "which changes nothing");
    assert_eq!(members(&leader).len(), 3);
}

#[test]
fn nodes_with_users_found_a_cluster_and_leave_it() {
    let flags = ["-bootstrap-expect", "2", "-join-as", "voter", "-raft-cluster-remove-shutdown"];
    let (mut first, _) = prepared(&users(), &[]);
    let (mut second, _) = prepared(&users(), &[]);
    let join = format!("{},{}", first.raft(), second.raft());
    for (server, id) in [(&mut first, "1"), (&mut second, "2")] {
        let auth = server.temp_dir().join("users.json");
        let auth = auth.to_str().expect("it is text").to_owned();
        let node_flags = ["-auth", &auth, "-node-id", id, "-join", &join];
        server.change_flags(&[&node_flags, &flags[..]].concat());
        server.spawn();
    }
    first.await_ready();
    second.await_ready();
    assert_eq!(members(&first).len(), 2);
    let leads = |server: &Server| {
        let status = server.get("/status?key=store").json();
        status["leader"]["node_id"] == status["node_id"]
    };
    let (mut follower, leader) = if leads(&first) { (second, first) } else { (first, second) };
    assert!(follower.terminate(Signal::TERM).success());
    follower.await_line("this node has left its cluster");
    eventually("it is no member", SOON, || (members(&leader).len() == 1).then_some(()));
}
