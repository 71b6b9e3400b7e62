//! Tests what happens to the requests of a node that loses the leadership.

use serde_json::{Value, json};

use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::links::Rule;
use crate::cluster::node::{ANSWER_MAX, Node};
use crate::support::client::Client;
use crate::support::eventually;

/// Runs forever if the table `t` is empty, and otherwise inserts one row immediately.
const ENDLESS_WHILE_EMPTY: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
    WHERE NOT EXISTS (SELECT 1 FROM t)) INSERT INTO t SELECT max(i) FROM n";

/// Sends a statement that blocks the leader's writer thread. Returns the client that awaits its
/// response.
fn block_writer(leader: &Node, target: &str) -> Client {
    leader.execute(&["CREATE TABLE t(v)"]);
    let mut client = Client::connect(leader.http).unwrap();
    let body = json!([ENDLESS_WHILE_EMPTY]).to_string();
    client.send("POST", target, &[], Some(body.as_bytes())).unwrap();
    await_blocker(leader);
    client
}

fn await_blocker(node: &Node) {
    eventually("the statement runs", CONVERGE_MAX, || {
        let blocks = |work: &Value| work["blocks_writes"] == true && work["node"] == node.id();
        node.get_json("/ps")["work"].as_array()?.iter().any(blocks).then_some(())
    });
}

#[test]
fn a_stepdown_passes_an_acknowledged_queued_write_to_the_next_leader() {
    let Some(cluster) = Cluster::start(Plan::steady()) else { return };
    let old = cluster.leader();
    let new = cluster.others(old)[0];
    let mut client = block_writer(cluster.node(old), "/db/execute?queue");
    assert_eq!(client.reply("POST").unwrap().status(), 200);
    cluster.transfer(old, new);
    await_blocker(cluster.node(new));
}

#[test]
fn a_stepdown_kills_the_statement_that_outlasts_it() {
    let Some(mut cluster) = Cluster::start(Plan::steady()) else { return };
    let old = cluster.leader();
    let new = cluster.others(old)[0];
    let mut client = block_writer(cluster.node(old), "/db/execute?timeout=5m");
    cluster.transfer(old, new);
    let reply = client.reply("POST").unwrap();
    assert!(reply.status() == 409 && reply.text().contains("nothing was written"), "{reply:?}");
    assert!(reply.text().contains("for outlasting a leadership transfer"), "{reply:?}");
    assert_eq!(reply.header("X-QUORLITE-ERROR"), "killed");
    cluster.node(new).execute(&["INSERT INTO t VALUES(7)"]);
    cluster.converge(CONVERGE_MAX);
    assert_eq!(cluster.node(old).rows("SELECT v FROM t"), json!([[7]]));
}

#[test]
fn after_an_election_the_statement_runs_once_on_the_next_leader() {
    let Some(mut cluster) = Cluster::start(Plan::steady()) else { return };
    let old = cluster.leader();
    let mut client = block_writer(cluster.node(old), "/db/execute?timeout=5m");
    cluster.node_mut(old).pause();
    cluster.node(cluster.other_leader(old)).execute(&["INSERT INTO t VALUES(7)"]);
    cluster.node_mut(old).resume();
    let reply = client.reply("POST").unwrap();
    if !reply.is_success() {
        // A slow node may not have heard from its successor yet. The client then repeats the write.
        assert_eq!((reply.status(), reply.text().trim()), (503, "leader not found"));
        cluster.node(cluster.other_leader(old)).execute(&[ENDLESS_WHILE_EMPTY]);
    }
    cluster.converge(CONVERGE_MAX);
    assert_eq!(cluster.node(old).rows("SELECT v FROM t"), json!([[7], [1]]));
}

#[test]
fn a_paused_former_leader_returns_no_old_rows_without_a_level() {
    const READS: [(&str, &str, &str); 5] = [
        ("GET", "/db/query?q=SELECT+v+FROM+t", ""),
        ("GET", "/db/query?q=SELECT+v+FROM+t&level=unknown", ""),
        ("GET", "/db/query?q=SELECT+v+FROM+t&watch", ""),
        ("POST", "/db/request?pretty", r#"["SELECT v FROM t"]"#),
        ("GET", "/db/backup?fmt=sql", ""),
    ];
    let Some(mut cluster) = Cluster::start(Plan::steady()) else { return };
    let old = cluster.leader();
    cluster.node(old).execute(&["CREATE TABLE t AS SELECT 'granted' AS v"]);
    cluster.node_mut(old).pause();
    // The partition keeps the node from hearing of its successor, however slowly it answers.
    let cut = Rule { is_cut: true, ..Rule::default() };
    for other in cluster.others(old) {
        cluster.links().set(old, other, cut);
        cluster.links().set(other, old, cut);
    }
    cluster.node(cluster.other_leader(old)).execute(&["UPDATE t SET v = 'revoked'"]);
    let waiting = READS.map(|(method, target, body)| {
        let mut client = Client::connect_within(cluster.node(old).http, ANSWER_MAX).unwrap();
        let target = format!("{target}&timeout=1s&linearizable_timeout=1s");
        client.send(method, &target, &[], Some(body.as_bytes())).unwrap();
        client
    });
    cluster.node_mut(old).resume();
    for (mut client, (method, target, _)) in waiting.into_iter().zip(READS) {
        let text = client.reply(method).unwrap().text();
        assert!(text.contains("leader") && !text.contains("granted"), "{target}: {text}");
    }
    cluster.heal();
    cluster.converge(CONVERGE_MAX);
    for (method, target, body) in READS {
        let text = cluster.node(old).request(method, target, body.as_bytes()).text();
        assert!(text.contains("revoked"), "{target}: {text}");
    }
}
