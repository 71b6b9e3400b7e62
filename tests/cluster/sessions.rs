//! Tests sessions (a client's connection state and open transaction) across leader changes.
//!
//! These are quick tests.

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::support::client::Client;
use crate::support::eventually;
use crate::support::hrana::{Stream, execute};

const WAIT_MAX: Duration = Duration::from_secs(120);

/// Starts three nodes with a table. Returns the leader, and a session on a follower.
fn start() -> Option<(Cluster, usize, Stream)> {
    let cluster = Cluster::start(Plan::steady())?;
    let leader = cluster.leader();
    cluster.node(leader).execute(&["CREATE TABLE t(id INTEGER PRIMARY KEY)"]);
    let stream = Stream::to(cluster.node(cluster.others(leader)[0]).http);
    Some((cluster, leader, stream))
}

/// Retries a statement while it fails because there is no leader.
fn run_retrying(stream: &mut Stream, sql: &str) -> Result<Value, String> {
    eventually(sql, WAIT_MAX, || {
        Some(stream.run(sql)).filter(|result| *result != Err("503 UNAVAILABLE".into()))
    })
}

#[test]
fn a_leader_change_loses_transactions_but_keeps_plain_sessions() {
    let Some((mut cluster, mut leader, mut stream)) = start() else { return };
    let mut plain = stream.copy();
    plain.all(&["INSERT INTO t VALUES(7)", "PRAGMA foreign_keys=OFF"]);
    for is_killed in [false, true] {
        stream.all(&["BEGIN", "DELETE FROM t"]);
        let next = cluster
            .others(leader)
            .into_iter()
            .find(|number| cluster.node(*number).http != stream.address);
        if is_killed {
            cluster.kill9(leader);
        } else {
            cluster.transfer(leader, next.unwrap());
        }
        leader = cluster.other_leader(leader);
        // A request may find the dead leader's connection still open.
        let state = "SELECT last_insert_rowid(), * FROM t, pragma_foreign_keys";
        let rows = eventually("the follower knows it", WAIT_MAX, || plain.run(state).ok());
        assert_eq!(rows, json!([[7, 7, 0]]));
        for sql in ["INSERT INTO t VALUES(8)", "COMMIT"] {
            assert_eq!(run_retrying(&mut stream, sql).unwrap_err(), "TRANSACTION_LOST");
        }
        run_retrying(&mut stream, "ROLLBACK").unwrap();
    }
    assert_eq!(run_retrying(&mut stream, "SELECT * FROM t"), Ok(json!([[7]])));
}

#[test]
fn a_row_id_never_reaches_the_next_request_through_a_follower() {
    let Some((cluster, leader, _)) = start() else { return };
    let follower = cluster.node(cluster.others(leader)[0]);
    let next = "INSERT INTO t VALUES(last_insert_rowid() + 1)";
    follower.execute(&["INSERT INTO t VALUES(10)", next]);
    let reply = follower.request("POST", "/db/execute", json!([next]).to_string().as_bytes());
    assert!(reply.text().contains("is unknown"), "{}", reply.text());
    assert_eq!(cluster.node(leader).rows("SELECT group_concat(id) FROM t")[0][0], "10,11");
}

#[test]
fn a_commit_without_a_majority_is_neither_confirmed_nor_denied() {
    let Some((mut cluster, leader, _)) = start() else { return };
    let mut stream = Stream::to(cluster.node(leader).http);
    stream.all(&["BEGIN", "INSERT INTO t VALUES(1)", "INSERT INTO t VALUES(2)"]);
    cluster.others(leader).into_iter().for_each(|number| cluster.node_mut(number).pause());
    let reply = stream
        .post("/v2/pipeline", &json!({"baton": stream.baton, "requests": [execute("COMMIT")]}));
    // On a slow machine, the leader may step down before the COMMIT arrives.
    let is_unknown = reply.status() == 500;
    assert!(is_unknown || reply.text().contains("TRANSACTION_LOST"), "{}", reply.text());
    assert_eq!(is_unknown, reply.json()["code"] == "OUTCOME_UNKNOWN");
    cluster.others(leader).into_iter().for_each(|number| cluster.node_mut(number).resume());
    cluster.converge(CONVERGE_MAX);
    let rows = cluster.node(leader).rows("SELECT * FROM t");
    assert!(rows == json!([]) || (is_unknown && rows == json!([[1], [2]])), "{rows}");
}

#[test]
fn a_node_without_a_leader_keeps_the_transaction_lost() {
    let Some((mut cluster, leader, mut stream)) = start() else { return };
    stream.all(&["BEGIN", "INSERT INTO t VALUES(1)"]);
    for number in [leader, cluster.others(leader)[1]] {
        cluster.kill9(number);
    }
    assert_eq!(stream.fail("INSERT INTO t VALUES(2)"), "TRANSACTION_LOST");
    // Until the node has given up on its leader, it cannot tell whether a COMMIT reached it.
    let is_lost = |code: &String| code != "500 OUTCOME_UNKNOWN";
    let code = eventually("it knows", WAIT_MAX, || Some(stream.fail("COMMIT")).filter(is_lost));
    assert_eq!(code, "TRANSACTION_LOST");
    stream.all(&["ROLLBACK"]);
    assert!(stream.fail("INSERT INTO t VALUES(3)").starts_with('5'));
}

#[test]
fn the_driver_of_knex_keeps_its_stream_without_a_leader() {
    let Some((mut cluster, leader, mut stream)) = start() else { return };
    stream.all(&["SELECT 1"]);
    for number in [leader, cluster.others(leader)[1]] {
        cluster.kill9(number);
    }
    let body = json!({"baton": stream.baton, "requests": [execute("INSERT INTO t VALUES(1)")]});
    let (mut client, agent) = (Client::connect(stream.address).unwrap(), "node-fetch/1.0");
    let reply = client.request(
        "POST",
        "/v2/pipeline",
        &[("User-Agent", agent)],
        body.to_string().as_bytes(),
    );
    let answer = reply.unwrap().json();
    let code = answer["results"][0]["error"]["code"].as_str();
    assert!(matches!(code, Some("UNAVAILABLE" | "OUTCOME_UNKNOWN")), "{answer}");
    assert!(answer["baton"].is_string(), "{answer}");
}

#[test]
fn a_repeated_commit_is_not_denied_by_the_next_leader_or_without_one() {
    let Some((mut cluster, leader, mut stream)) = start() else { return };
    stream.all(&["BEGIN", "INSERT INTO t VALUES(1)"]);
    let mut repeating = stream.copy();
    stream.all(&["COMMIT"]);
    cluster.kill9(leader);
    let next = cluster.other_leader(leader);
    repeating.address = cluster.node(next).http;
    assert_eq!(repeating.fail("COMMIT"), "500 OUTCOME_UNKNOWN");
    cluster.kill9(next);
    let last = cluster.others(leader).into_iter().find(|number| *number != next).unwrap();
    repeating.address = cluster.node(last).http;
    assert_eq!(repeating.fail("COMMIT"), "500 OUTCOME_UNKNOWN");
}
