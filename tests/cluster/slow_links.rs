//! Tests that large transfers over a slow link with a long queue (bufferbloat) cause no election.

use serde_json::json;

use super::harness::{CONVERGE_MAX, Cluster, NetworkKind, Plan};

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_large_request_and_its_entry_cause_no_election() {
    let plan = Plan { nodes: 2, network: NetworkKind::Namespaces, ..Plan::default() };
    let Some(mut cluster) = Cluster::prepare(Plan { election_timeout: "2s", ..plan }) else {
        return;
    };
    cluster.namespaces().limit_rate("512kbit");
    cluster.add_node();
    cluster.add_node();
    cluster.node_mut(2).join = vec![cluster.node(1).advertised];
    (1..=2).for_each(|number| cluster.spawn(number));
    cluster.await_all_ready(CONVERGE_MAX);
    cluster.node(1).await_line("is now a voter");
    let follower = cluster.node(cluster.others(cluster.leader())[0]);
    follower.execute(&["CREATE TABLE t(a)"]);
    let (term, text) = (cluster.term(), "x".repeat(400_000));
    follower.execute(&[&format!("INSERT INTO t VALUES('{text}'), (randomblob(200000))")]);
    assert_eq!(cluster.node(1).rows("SELECT count(*) FROM t"), json!([[2]]));
    assert_eq!(cluster.term(), term);
}
