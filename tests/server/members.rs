//! Tests the startup checks of a data directory's node and cluster identity, and manual membership
//! changes.

use rustix::process::Signal;
use serde_json::json;

use crate::support::client::Client;
use crate::support::server::{Options, Server};

/// Asserts that the server fails to start and returns its new log output.
fn refusal(server: &mut Server) -> String {
    let before = server.log().len();
    assert!(!server.start_or_exit(), "it started");
    server.log()[before..].to_owned()
}

#[test]
fn a_node_keeps_its_identity_and_cannot_found_a_cluster_as_a_non_voter() {
    let mut server = Options::default().flags(&["-node-id", "1"]).start();
    server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES(7)"]);
    server.terminate(Signal::TERM);
    server.change_flags(&["-join", "127.0.0.1:1"]);
    server.start();
    assert_eq!(server.value("SELECT a FROM t"), json!(7), "its start script is that of a cluster");
    server.await_line("-join is for nodes without data");
    server.terminate(Signal::TERM);
    server.change_flags(&["-node-id", "2"]);
    let output = refusal(&mut server);
    assert!(output.contains("this data directory belongs to node 1, not to 2"), "{output}");
    std::fs::remove_dir_all(server.directory()).expect("it is there");
    server.change_flags(&["-node-id", &"x".repeat(240)]);
    let output = refusal(&mut server);
    assert!(output.contains("has 240 bytes, and may have 222"), "{output}");
    server.change_flags(&["-raft-non-voter"]);
    let output = refusal(&mut server);
    let text = "clustering failure: cannot create a new non-voting node without joining it";
    assert!(output.contains(text) && !output.contains("fatal: "), "{output}");
}

#[test]
fn a_node_that_waits_for_a_cluster_answers_with_503() {
    let mut server = Server::fresh();
    server.terminate(Signal::TERM);
    std::fs::remove_dir_all(server.directory()).expect("it is there");
    server.change_flags(&["-join", "127.0.0.1:1", "-join-interval", "1h"]);
    server.spawn();
    crate::support::eventually("it answers", std::time::Duration::from_secs(60), || {
        let mut client = Client::connect(server.http()).ok()?;
        let reply = client.request("GET", "/readyz", &[], b"").ok()?;
        assert_eq!(reply.status(), 503, "{}", reply.text());
        assert!(reply.text().contains("leader does not exist"), "{}", reply.text());
        Some(())
    });
    let reply = server.request("POST", "/db/execute", &[], b"[\"CREATE TABLE t (a)\"]");
    assert_eq!(reply.status(), 503, "{}", reply.text());
    // A node that is killed while waiting keeps its identity.
    let identity = std::fs::read(server.directory().join("identity")).expect("it is written");
    server.kill9();
    server.spawn();
    crate::support::eventually("it answers", std::time::Duration::from_secs(60), || {
        Client::connect(server.http()).ok()
    });
    assert_eq!(std::fs::read(server.directory().join("identity")).expect("kept"), identity);
}

#[test]
fn a_peers_file_is_validated_and_then_applied() {
    let mut server = Options::default().flags(&["-node-id", "1"]).start();
    server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES(7)"]);
    server.kill9();
    let file = server.directory().join("raft/peers.json");
    for (text, error) in [
        ("", "it is not JSON"),
        ("[]", "it names no node"),
        (r#"[{"id":"1","address":"a:2","suffrage":"voter"}]"#, "there is no field \"suffrage\""),
        (r#"[{"id":"2","address":"a:2"}]"#, "node 2 is none of the members"),
        (r#"[{"id":"1","address":"a:2","non_voter":true}]"#, "it names no voter"),
    ] {
        std::fs::write(&file, text).expect("it can be written");
        let output = refusal(&mut server);
        assert!(output.contains(error) && output.contains("nothing was changed"), "{output}");
    }
    std::fs::write(&file, json!([{"id": "1", "address": "a:2"}]).to_string()).expect("written");
    server.start();
    assert_eq!(server.value("SELECT a FROM t"), json!(7));
    assert!(!file.exists() && file.with_extension("info").exists(), "set aside");
    server.await_line("the members were set by hand, by peers.json: 1");
    server.execute(&["INSERT INTO t VALUES(8)"]);
    server.restart();
    assert_eq!(server.value("SELECT sum(a) FROM t"), json!(15));
    let term = server.get("/status?key=store.raft.term").text();
    assert!(term.parse::<u64>().is_ok_and(|term| term > 1 << 20), "terms leap: {term}");
}

#[test]
fn the_next_leader_may_be_named_in_a_body_of_any_type() {
    let server = Server::fresh();
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let ask = |body: &[u8]| server.client().request("POST", "/leader", &form, body).unwrap().text();
    let as_json = server.post("/leader", &json!({"id": "nobody"})).text();
    assert!(as_json.contains("node not found"), "{as_json}");
    assert_eq!(ask(br#"{"id": "nobody"}"#), as_json);
    assert_eq!(ask(b"a=b"), ask(b""));
}
