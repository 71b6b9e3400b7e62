//! Tests planned leader changes: a stepdown, a clean stop or a removal. No request sent to another
//! node may fail, and none may be applied twice.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use quorlite::engine::export::delta;
use serde_json::json;

use super::harness::{Cluster, NetworkKind, Plan};
use crate::support::client::Client;
use crate::support::eventually;
use crate::support::hrana::Stream;

const WAIT_MAX: Duration = Duration::from_secs(120);
const INSERT: &str = "INSERT INTO t VALUES(1)";

/// Sends one request of this kind (a route, or `transaction`). Returns the number of rows added.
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

/// Runs `change` while node 1 receives requests of all kinds. Returns the number of rows they
/// added.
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
    let mut plan = Plan { network: NetworkKind::Loopback, ..Plan::steady() };
    // The write queue looks for a leader only if it has not written recently, so flush it rarely.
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

/// Returns a cluster whose transaction timeouts are too long for a test to reach, and its leader.
fn cluster_with_long_timeouts() -> Option<(Cluster, usize)> {
    let mut plan = Plan { network: NetworkKind::Loopback, ..Plan::steady() };
    plan.flags.extend(["-tx-blocking-idle-timeout=1h", "-tx-blocking-timeout=1h"]);
    let cluster = Cluster::start(plan)?;
    let leader = cluster.leader();
    cluster.node(leader).execute(&["CREATE TABLE t(a)"]);
    Some((cluster, leader))
}

#[test]
fn a_follower_that_stops_ends_its_transactions_and_no_others() {
    let Some((mut cluster, leader)) = cluster_with_long_timeouts() else { return };
    let [stopping, staying] = cluster.others(leader)[..] else { panic!("there are three nodes") };
    let [mut writing, mut moved] = [(); 2].map(|()| Stream::to(cluster.node(stopping).http));
    moved.all(&["BEGIN", "SELECT * FROM t"]);
    moved.address = cluster.node(staying).http;
    moved.all(&["SELECT * FROM t"]);
    writing.all(&["BEGIN IMMEDIATE", INSERT]);
    assert!(cluster.node_mut(stopping).terminate().success());
    cluster.node(leader).execute(&["INSERT INTO t VALUES(2)"]);
    assert_eq!(moved.all(&["SELECT count(*) FROM t"]), json!([[0]]));
    writing.address = moved.address;
    assert_eq!(writing.fail("COMMIT"), "TRANSACTION_LOST");
    assert_eq!(Stream::to(moved.address).all(&["SELECT * FROM t"]), json!([[2]]));
}

/// Begins a load, and waits until the leader requests its body. The returned closure completes the
/// load.
fn begin_load(address: SocketAddr) -> impl FnOnce() {
    let (mut client, body) = (Client::connect(address).unwrap(), format!("{INSERT};"));
    let headers = [("Expect", "100-continue"), ("Content-Length", &body.len().to_string())];
    client.send("POST", "/db/load", &headers, None).unwrap();
    let mut head = [0; 25];
    client.raw().read_exact(&mut head).unwrap();
    assert_eq!(&head, b"HTTP/1.1 100 Continue\r\n\r\n");
    move || {
        client.raw().write_all(body.as_bytes()).unwrap();
        let reply = client.reply("POST").unwrap();
        assert!(reply.is_success(), "{}", reply.text());
    }
}

#[test]
fn writes_continue_while_a_leadership_transfer_waits_for_an_upload() {
    let Some((cluster, leader)) = cluster_with_long_timeouts() else { return };
    let (node, next) = (cluster.node(leader), cluster.others(leader)[0]);
    let end_early_load = begin_load(node.http);
    thread::scope(|scope| {
        scope.spawn(|| cluster.transfer(leader, next));
        // The test must pass in any order. The sleeps make it likely that the write arrives while
        // the transfer is holding back new requests.
        thread::sleep(Duration::from_millis(300));
        let end_late_load = begin_load(node.http);
        end_early_load();
        thread::sleep(Duration::from_millis(300));
        node.execute(&[INSERT]);
        end_late_load();
    });
    assert_eq!(Stream::to(node.http).all(&["SELECT count(*) FROM t"]), json!([[3]]));
}

#[test]
fn a_leadership_transfer_does_not_wait_for_an_idle_mirror() {
    let Some((cluster, leader)) = cluster_with_long_timeouts() else { return };
    let (node, mut checksums) = (cluster.node(leader), Vec::new());
    delta::checksums(std::io::empty(), 0).read_to_end(&mut checksums).unwrap();
    let first = node.request("POST", "/db/mirror", &checksums).body;
    let numbers =
        first[..24].as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes).to_string());
    let position = numbers.collect::<Vec<_>>().join("-");
    let mut mirror = Client::connect(node.http).unwrap();
    // The watch times out just before a leader would stop waiting for the request.
    mirror.send("GET", "/db/mirror?watch=19s", &[("If-Match", &position)], None).unwrap();
    eventually("the mirror waits", WAIT_MAX, || {
        (node.get_json("/status")["http"]["watch"]["waiting"] == 1).then_some(())
    });
    cluster.transfer(leader, cluster.others(leader)[0]);
    node.execute(&[INSERT]);
    assert_eq!(mirror.reply("GET").unwrap().status(), 503, "it has outlasted the leadership");
}
