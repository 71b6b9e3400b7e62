//! Tests queued writes (`?queue`), including ones that together exceed the request size limit,
//! never end, fail, or could affect other writes in their batch.
//!
//! These are quick tests.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::eventually;
use crate::support::server::{Options, Server};

const SOON: Duration = Duration::from_secs(30);

/// Number of requests that would share a batch if only time limited it.
const REQUESTS: usize = 12;

const LIMITS: [&str; 8] = [
    "-http-max-body",
    "64K",
    "-http-max-statements",
    "5",
    "-write-queue-timeout",
    "500ms",
    "-write-queue-batch-size",
    "1000",
];

fn queue(server: &Server, statements: &serde_json::Value) {
    let reply = server.post("/db/execute?queue", statements);
    assert!(reply.status() == 200 && reply.json().get("error").is_none(), "{}", reply.text());
}

#[test]
fn a_batch_is_dropped_with_an_error_when_its_retries_are_used_up() {
    let mut leader = Server::fresh();
    let join = leader.raft().to_string();
    let flags = ["-node-id", "2", "-join", &join, "-write-queue-retry", "1"];
    let follower = Options::default().flags(&flags).start();
    leader.kill9();
    let reply = follower.post("/db/execute?queue&wait&noleader", &json!(["CREATE TABLE t (a)"]));
    assert!(reply.text().contains("lost, because -write-queue-retry is 1"), "{}", reply.text());
    follower.await_line("1 queued statements: lost");
}

#[test]
fn accepted_writes_are_applied_even_if_together_they_exceed_the_limits() {
    let leader = Options::default().flags(&[&LIMITS[..], &["-node-id", "1"]].concat()).start();
    let join = leader.raft().to_string();
    let flags = [&LIMITS[..], &["-node-id", "2", "-join", &join]].concat();
    let follower = Options::default().flags(&flags).start();
    leader.execute(&["CREATE TABLE t (a)"]);
    let large = json!([["INSERT INTO t VALUES(?)", "x".repeat(30_000)]]);
    let many = json!(["INSERT INTO t VALUES(1)", "INSERT INTO t VALUES(1)"]);
    for statements in [&large, &many] {
        for _ in 0..REQUESTS {
            queue(&follower, statements);
        }
    }
    eventually("all is written", SOON, || {
        (leader.value("SELECT count(*) FROM t") == json!(3 * REQUESTS)).then_some(())
    });
}

#[test]
fn an_endless_queued_statement_ends_at_the_write_timeout() {
    let server = Options::default().flags(&["-db-write-timeout", "50ms"]).start();
    server.execute(&["CREATE TABLE t (a)"]);
    let endless = "INSERT INTO t WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM c) \
                   SELECT max(i) FROM c";
    let begin = Instant::now();
    let reply = server.post("/db/execute?queue&wait&timeout=30s", &json!([endless]));
    assert_eq!(reply.status(), 200, "{} after {:?}", reply.text(), begin.elapsed());
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(0));
}

/// Flags that make a batch exactly two statements, however slow the machine is.
const TWO_PER_BATCH: [&str; 4] = ["-write-queue-batch-size", "2", "-write-queue-timeout", "1m"];

/// Queues statements and waits. Returns the response without its sequence number.
fn queue_and_wait(server: &Server, statements: &serde_json::Value) -> serde_json::Value {
    let reply = server.post("/db/execute?queue&wait&timeout=30s", statements);
    assert_eq!(reply.status(), 200, "{}", reply.text());
    let mut answer = reply.json();
    let number = answer.as_object_mut().and_then(|answer| answer.remove("sequence_number"));
    assert!(number.is_some_and(|number| number.is_u64()), "{}", reply.text());
    answer
}

#[test]
fn a_queued_pragma_affects_no_other_request() {
    let flags = [&TWO_PER_BATCH[..], &["-write-queue-tx"]].concat();
    let server = Options::default().flags(&flags).start();
    server.execute(&[
        "CREATE TABLE p (id INTEGER PRIMARY KEY)",
        "CREATE TABLE c (p REFERENCES p ON DELETE CASCADE)",
        "INSERT INTO p VALUES(1),(2)",
        "INSERT INTO c VALUES(1),(2)",
    ]);
    queue(&server, &json!(["PRAGMA foreign_keys=ON", "DELETE FROM p WHERE id=3"]));
    queue_and_wait(&server, &json!(["DELETE FROM p WHERE id=2", "DELETE FROM p WHERE id=3"]));
    assert_eq!(server.query("SELECT id FROM p"), json!([[1]]));
    assert_eq!(server.query("SELECT p FROM c"), json!([[1], [2]]), "keys are off");
}

#[test]
fn a_queued_request_never_reads_the_row_id_of_another() {
    let server = Options::default().flags(&TWO_PER_BATCH).start();
    server.execute(&["CREATE TABLE t(a)"]);
    queue(&server, &json!(["INSERT INTO t VALUES('other')"]));
    let child = json!(["INSERT INTO t VALUES(last_insert_rowid())"]);
    let reply = server.post("/db/execute?queue&wait", &child).text();
    assert!(reply.contains("is unknown"), "{reply}");
    assert_eq!(server.query("SELECT a FROM t"), json!([["other"]]));
}

#[test]
fn a_queued_begin_undoes_no_other_writes() {
    let server = Options::default().flags(&TWO_PER_BATCH).start();
    server.execute(&["CREATE TABLE t (a)"]);
    let insert = "INSERT INTO t VALUES(1)";
    for (number, sql) in ["BEGIN", "SAVEPOINT a", "COMMIT", "ROLLBACK"].iter().enumerate() {
        queue(&server, &json!([sql]));
        queue_and_wait(&server, &json!([insert, insert]));
        assert_eq!(server.value("SELECT count(*) FROM t"), json!(2 * (number + 1)), "{sql}");
    }
}

#[test]
fn a_client_that_waits_for_a_queued_write_gets_its_error() {
    let follower_of = |leader: &Server, flags: &[&str]| {
        let join = leader.raft().to_string();
        Options::default().flags(&[flags, &["-node-id", "2", "-join", &join]].concat()).start()
    };
    let (good, bad) = ("INSERT INTO t VALUES(1)", "INSERT INTO t VALUES(NULL)");
    let failed = "NOT NULL constraint failed: t.a";
    let undone = format!("the transaction shared with other queued writes was undone: {failed}");
    for is_transaction in [false, true] {
        let tx: &[&str] = if is_transaction { &["-write-queue-tx"] } else { &[] };
        let flags = [&["-write-queue-batch-size", "3", "-write-queue-timeout", "1m"], tx].concat();
        let leader = Options::default().flags(&[&flags[..], &["-node-id", "1"]].concat()).start();
        let follower = follower_of(&leader, &flags);
        leader.execute(&["CREATE TABLE t (a NOT NULL)"]);
        for server in [&leader, &follower] {
            let response = queue_and_wait(server, &json!([good, bad, good]));
            assert_eq!(response, json!({"results": [], "error": failed}));
            queue(server, &json!([bad]));
            let other = queue_and_wait(server, &json!([good, good]));
            let wanted = json!({"results": [], "error": undone});
            assert_eq!(other, if is_transaction { wanted } else { json!({"results": []}) });
        }
        let rows = if is_transaction { 0 } else { 8 };
        assert_eq!(leader.value("SELECT count(*) FROM t"), json!(rows));
    }
}

#[test]
fn a_failure_that_no_client_waits_for_is_logged() {
    let server = Options::default().start();
    queue(&server, &json!(["INSERT INTO gone VALUES(1)", "INSERT INTO gone VALUES(2)"]));
    let warning = "a queued statement failed (2 so far): no such table: gone";
    eventually("the warning", SOON, || server.log().contains(warning).then_some(()));
}
