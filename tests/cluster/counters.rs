//! Tests the counters of `/debug/vars` that change only in a cluster.

use std::time::Duration;

use crate::cluster::harness::{Cluster, Plan};
use crate::support::eventually;

/// Timeout for an event to be counted on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Starts a sole voter, which cannot lose its leadership, and a read replica that joins by
/// snapshot.
fn leader_and_replica() -> Cluster {
    let plan = Plan { nodes: 1, ..Plan::steady() };
    let mut cluster = Cluster::start(plan).expect("loopback needs no permission");
    cluster.node(1).execute(&["CREATE TABLE t (a)"]);
    assert_eq!(cluster.node(1).request("POST", "/snapshot", b"").status(), 200, "a checkpoint");
    cluster.add_node();
    cluster.node_mut(2).join = vec![cluster.node(1).advertised];
    cluster.node_mut(2).launch_options.flags.push("-raft-non-voter".to_owned());
    cluster.spawn(2);
    cluster.await_all_ready(TIMEOUT);
    cluster
}

fn count(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let (map, key) = name.split_once('.').expect("a name is map.key");
    eventually(name, TIMEOUT, || cluster.node(node).get_json("/debug/vars")[map][key].as_u64())
}

fn await_more(cluster: &Cluster, node: usize, name: &str, than: u64) {
    eventually(name, TIMEOUT, || (count(cluster, node, name) > than).then_some(()));
}

#[test]
fn a_member_joins_restarts_moves_and_is_reaped() {
    let mut cluster = leader_and_replica();
    let joins = |cluster: &Cluster| {
        ["store.num_joins", "store.num_removed_before_joins"].map(|name| count(cluster, 1, name))
    };
    await_more(&cluster, 2, "store.num_restores", 0);
    await_more(&cluster, 1, "store.num_joins", 0);
    assert_eq!(joins(&cluster), [1, 0]);

    cluster.node_mut(2).terminate();
    await_more(&cluster, 1, "store.failed_heartbeat_observed", 0);
    let before = ["cluster.num_join_req", "store.num_ignored_joins"]
        .map(|name| (name, count(&cluster, 1, name)));
    cluster.spawn(2);
    for (name, before) in before {
        await_more(&cluster, 1, name, before);
    }
    assert_eq!(joins(&cluster), [1, 0], "a restart changes nothing");
    assert_eq!(count(&cluster, 2, "store.num_restores_start_skipped"), 1);

    cluster.kill9(2);
    cluster.move_node(2);
    cluster.spawn(2);
    await_more(&cluster, 1, "store.num_joins", 1);
    assert_eq!(joins(&cluster), [2, 1], "the old address gives way");

    cluster.kill9(2);
    cluster.kill9(1);
    cluster.node_mut(1).launch_options.flags =
        vec!["-raft-reap-read-only-node-timeout=1ms".to_owned()];
    cluster.spawn(1);
    await_more(&cluster, 1, "store.nodes_reaped_ok", 0);
}

#[test]
fn a_forwarded_request_counts_once_on_each_side() {
    let cluster = leader_and_replica();
    let (write, read) = (r#"["INSERT INTO t VALUES(1)"]"#, r#"["SELECT 1"]"#);
    for (method, target, body, kind, plural) in [
        ("POST", "/db/execute", write, "execute", "executions"),
        ("POST", "/db/query?level=linearizable", read, "query", "queries"),
        ("POST", "/db/request", write, "request", "requests"),
        ("GET", "/db/backup", "", "backup", "backups"),
        ("POST", "/db/load", "CREATE TABLE u (a);", "load", "loads"),
    ] {
        let client_counter = format!("http.{plural}");
        let before = count(&cluster, 1, &client_counter);
        let reply = cluster.node(2).request(method, target, body.as_bytes());
        assert_eq!(reply.status(), 200, "{target}");
        assert_eq!(count(&cluster, 2, &client_counter), 1, "{target}");
        assert_eq!(count(&cluster, 2, &format!("proxy.remote_{plural}")), 1, "{target}");
        assert_eq!(count(&cluster, 1, &format!("cluster.num_{kind}_req")), 1, "{target}");
        assert_eq!(count(&cluster, 1, &client_counter), before, "{target}");
    }
    assert_eq!(count(&cluster, 1, "http.request_stmts_rx"), 1);
    for name in ["store.num_verify_leader", "mux.num_connections_handled", "db.checkpoint_total"] {
        assert!(count(&cluster, 1, name) > 0, "{name}");
    }
}
