//! Tests what a cluster does with the releases before 0.7.0: it ignores their nodes, and continues
//! from their logs once all nodes are upgraded.

use std::time::Duration;

use quorlite::replication::command::{Batch, Command, Stamp, Statement, Work};
use quorlite::replication::raft::{EntryId, EntryKind};
use quorlite::replication::storage::{Entry, Log, Options};
use serde_json::json;

use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::node::Node;
use crate::cluster::scenario::seed;
use crate::support::client::Client;
use crate::support::eventually;

/// The kind of frame that holds a heartbeat.
const HEARTBEAT: u8 = 5;

fn start(nodes: usize) -> Cluster {
    Cluster::start(Plan { nodes, seed: seed(), ..Plan::steady() }).expect("links need nothing")
}

/// Sends `node` the heartbeat of a leader of `term`, with these HTTP headers.
fn send_heartbeat(node: &Node, term: u64, headers: &[(&str, &str)]) {
    let post = |path, headers, body: &[u8]| {
        Client::connect(node.raft).unwrap().request("POST", path, headers, body).unwrap()
    };
    let info = post("/node/info", &[], b"null").json();
    let to = format!("{}/{}", node.id(), info["member"]["incarnation"].as_str().unwrap());
    let mut frame = [&b"QLT"[..], &[1, HEARTBEAT], &term.to_le_bytes(), &[0; 8]].concat();
    for name in [info["cluster"].as_str().unwrap(), "old/i", &to] {
        frame.push(name.len().try_into().unwrap());
        frame.extend(name.as_bytes());
    }
    // The commit index and the round.
    frame.extend([0; 16]);
    frame.extend(crc32c::crc32c(&frame).to_le_bytes());
    let reply = post("/raft/message", headers, &frame);
    assert!(matches!(reply.status(), 200 | 204), "{}", reply.text());
}

/// This is a quick test.
#[test]
fn a_peer_before_0_7_0_is_ignored_with_the_upgrade_step() {
    let cluster = start(1);
    let (node, term) = (cluster.node(1), cluster.term());
    send_heartbeat(node, term + 100, &[]);
    node.await_line("node old runs a release before 0.7.0 and is ignored. Stop all nodes");
    node.execute(&["CREATE TABLE t(a)"]);
    assert_eq!(cluster.term(), term);

    // Release 0.7.0 sends the same frame with a header.
    send_heartbeat(node, term + 100, &[("x-quorlite-history", "c=0::0 l=aa")]);
    eventually("the heartbeat takes effect", CONVERGE_MAX, || {
        (cluster.role(1)?.1 >= term + 100).then_some(())
    });
}

/// Appends to the log of a stopped node an entry that holds SQL, as release 0.1.0 wrote it.
fn append_sql(node: &Node, sql: &str) {
    let (mut log, _) = Log::open(&node.directory().join("raft"), Options::default()).unwrap();
    let work = Work::Batch(Batch { statements: vec![Statement::plain(sql)], ..Batch::default() });
    let stamp = Stamp { unix_milliseconds: 1, ..Stamp::default() };
    let body = Command { stamp, work }.encode(json!([sql]).to_string().as_bytes());
    let id = EntryId { index: log.last().index + 1, ..log.last() };
    log.append(&Entry { id, kind: EntryKind::Command, body: body.into() });
    log.sync().unwrap();
}

/// A node of release 0.1.0 could miss rows without detecting it. Here the same entry has other SQL
/// on node 1, and that node wins the first election because its log is the longest.
#[test]
fn a_killed_cluster_of_0_1_0_keeps_the_rows_of_its_majority() {
    let mut cluster = start(3);
    eventually("the logs are equal", CONVERGE_MAX, || {
        let last = |number| {
            cluster.node(number).get_json("/status")["store"]["raft"]["last_log_index"].clone()
        };
        (!last(1).is_null() && last(1) == last(2) && last(2) == last(3)).then_some(())
    });
    let leader = cluster.leader();
    for number in cluster.others(leader).into_iter().chain([leader]) {
        cluster.node_mut(number).kill9();
    }
    append_sql(cluster.node(1), "CREATE TABLE t AS SELECT 1 AS a");
    append_sql(cluster.node(1), "SELECT 1");
    for number in [2, 3] {
        append_sql(cluster.node(number), "CREATE TABLE t AS SELECT 1 AS a UNION SELECT 2");
    }
    [1, 2].into_iter().for_each(|number| cluster.spawn(number));
    assert_eq!(cluster.leader(), 1);
    // On a busy machine, the two nodes may be in another election.
    let refused = eventually("a leader answers", CONVERGE_MAX, || {
        let reply = cluster.node(1).request("POST", "/db/execute", br#"["DELETE FROM t"]"#);
        Some(reply.text()).filter(|text| !text.contains("leader not found"))
    });
    assert!(refused.contains("nothing was written: after an upgrade"), "{refused}");

    cluster.spawn(3);
    eventually("a write succeeds", Duration::from_mins(3), || {
        cluster.try_write(2, "CREATE TABLE IF NOT EXISTS later(a)").then_some(())
    });
    cluster.converge(CONVERGE_MAX);
    for number in 1..=3 {
        assert_eq!(cluster.node(number).rows("SELECT a FROM t"), json!([[1], [2]]));
    }
}
