//! A leader that goes on purpose fails no request at another node, and none is applied twice.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::json;

use super::harness::{Cluster, NetworkKind, Plan};
use crate::support::client::Client;
use crate::support::eventually;
use crate::support::hrana::Stream;

const WAIT_MAX: Duration = Duration::from_secs(120);
const INSERT: &str = "INSERT INTO t VALUES(1)";

/// Sends one request of a kind. Returns the rows that it has added.
fn send(address: SocketAddr, kind: &str) -> u64 {
    let (body, rows) = match kind {
        "transaction" => {
            Stream::to(address).all(&["BEGIN IMMEDIATE", INSERT, "COMMIT"]);
            return 1;
        }
        "/db/load" => (format!("{INSERT};"), 1),
        "/db/execute?queue" => (json!(["DELETE FROM t WHERE 0"]).to_string(), 0),
        _ if kind.starts_with("/db/query") => (json!(["SELECT count(*) FROM t"]).to_string(), 0),
        _ => (json!([INSERT]).to_string(), 1),
    };
    let reply = Client::connect(address).unwrap().request("POST", kind, &[], body.as_bytes());
    let reply = reply.unwrap();
    assert!(reply.is_success(), "{kind}: {} {}", reply.status(), reply.text());
    rows
}

/// Runs `change` while node 1 gets requests of all kinds. Returns the rows that they have added.
fn under_load(cluster: &mut Cluster, change: fn(&mut Cluster)) -> u64 {
    let (address, rows) = (cluster.node(1).http, &AtomicU64::new(0));
    let kinds = [
        "/db/execute",
        "/db/execute?queue",
        "/db/request?level=none",
        "/db/load",
        "/db/query",
        "/db/query?level=linearizable",
        "/db/query?level=strong",
        "/db/query?watch=1s",
        "transaction",
    ];
    thread::scope(|scope| {
        let running = std::sync::Arc::new(());
        for kind in kinds {
            let running = std::sync::Arc::downgrade(&running);
            scope.spawn(move || {
                while running.strong_count() > 0 {
                    rows.fetch_add(send(address, kind), Ordering::Relaxed);
                    thread::sleep(Duration::from_millis(2));
                }
            });
        }
        eventually("writes", WAIT_MAX, || (rows.load(Ordering::Relaxed) > 8).then_some(()));
        change(cluster);
    });
    rows.load(Ordering::Relaxed)
}

#[test]
fn a_step_down_a_stop_and_a_removal_fail_no_request() {
    let mut plan = Plan { network: NetworkKind::Nothing, ..Plan::steady() };
    // Only a queue that has not written lately looks for a leader.
    plan.flags.extend(["-write-queue-timeout=5s", "-write-queue-batch-size=1000"]);
    let Some(mut cluster) = Cluster::start(plan) else { return };
    cluster.node(1).execute(&["CREATE TABLE t(a)"]);
    let rows = under_load(&mut cluster, |cluster| {
        [2, 1, 3, 2].into_iter().for_each(|next| cluster.transfer(1, next));
        assert!(cluster.node_mut(2).terminate().success());
        cluster.spawn(2);
        cluster.await_all_ready(WAIT_MAX);
        if cluster.leader() != 3 {
            cluster.transfer(1, 3);
        }
        let reply = cluster.node(1).request("DELETE", "/remove", br#"{"id":"n3"}"#);
        assert_eq!(reply.status(), 200, "{}", reply.text());
        cluster.other_leader(3);
    });
    assert_eq!(Stream::to(cluster.node(1).http).all(&["SELECT count(*) FROM t"]), json!([[rows]]));
}
