//! Tests what happens to other requests during a long write.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::eventually;
use crate::support::server::Server;

const PATIENCE: Duration = Duration::from_mins(1);

fn server() -> Server {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)", "CREATE TABLE long(a)"]);
    server
}

fn count_to(end: u64) -> String {
    format!(
        "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {end})
         INSERT INTO long SELECT count(*) FROM c"
    )
}

/// Sends a write with a short timeout. Returns whether it was dropped without being applied.
fn is_dropped(server: &Server) -> bool {
    let reply = server.post("/db/execute?timeout=20ms", &json!(["INSERT INTO t VALUES(1)"]));
    let is_dropped = reply.status() == 503 && reply.text().contains("nothing was written");
    assert!(is_dropped || reply.is_success(), "{}", reply.text());
    is_dropped
}

#[test]
fn a_write_that_cannot_begin_within_its_timeout_is_never_applied() {
    let server = server();
    let (mut done, mut dropped) = (0, 0);
    eventually("a write is dropped", PATIENCE, || {
        std::thread::scope(|scope| {
            let long = scope.spawn(|| server.execute(&[&count_to(1_000_000)]));
            while !long.is_finished() {
                *(if is_dropped(&server) { &mut dropped } else { &mut done }) += 1;
            }
        });
        (dropped > 0).then_some(())
    });
    server.execute(&["INSERT INTO t VALUES(1)"]);
    assert_eq!(server.value("SELECT count(*) FROM t"), done + 1);
}

#[test]
fn a_linearizable_read_does_not_wait_behind_a_strong_read() {
    let server = server();
    let (mut long, mut readers) = (server.client(), Vec::new());
    // Run the long write inside an open transaction. Behind a write that may commit, a strong read
    // would wait before it even gets a log entry.
    let step = |baton: &Value, sql: &str| json!({"baton": baton, "requests": [{"type": "execute", "stmt": {"sql": sql}}]});
    let open = server.post("/v2/pipeline", &step(&Value::Null, "BEGIN IMMEDIATE")).json();
    let endless = step(&open["baton"], &count_to(1 << 60)).to_string();
    long.send("POST", "/v2/pipeline", &[], Some(endless.as_bytes())).expect("it is sent");
    eventually("strong reads are committed, and wait for the write", PATIENCE, || {
        let mut strong = server.client();
        strong.send("GET", "/db/query?level=strong&q=SELECT+1", &[], None).expect("it is sent");
        readers.push(strong);
        let pending = server.get("/status?key=store.raft.fsm_pending").json();
        (pending.as_u64() >= Some(3)).then_some(())
    });
    let reply = server.get("/db/query?level=linearizable&q=SELECT+count(*)+FROM+long");
    assert_eq!(reply.json()["results"][0]["values"], json!([[0]]), "{}", reply.text());
}

#[test]
fn a_backup_does_not_wait_for_a_long_write_and_holds_nothing_of_it() {
    let mut server = server();
    // These rows are only in the cache.
    server.execute(&["INSERT INTO t SELECT value FROM generate_series(1, 999)"]);
    let endless = format!("DELETE FROM t; {}", count_to(1 << 60));
    for (target, body) in [("/db/execute", json!([endless]).to_string()), ("/db/load", endless)] {
        let mut long = server.client();
        long.send("POST", target, &[], Some(body.as_bytes())).expect("it is sent");
        await_busy(&server);
        let path = server.temp_dir().join("backup.db");
        std::fs::write(&path, server.get("/db/backup?fmt=delete").body).expect("it is saved");
        let backup = rusqlite::Connection::open(&path).expect("it opens");
        let sql = "SELECT count(*), (SELECT * FROM pragma_integrity_check) FROM t";
        let result = backup.query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?)));
        assert_eq!(result, Ok((999, "ok".to_owned())), "{target}");
        server.kill9();
        server.start();
    }
}

fn await_busy(server: &Server) {
    eventually("a write is dropped", PATIENCE, || {
        // A write that begins just before the endless one gets no response.
        let mut client = Client::connect_within(server.http(), Duration::from_secs(5)).ok()?;
        let reply = client.request("POST", "/db/execute?timeout=1s", &[], br#"["SELECT 1"]"#);
        (reply.ok()?.status() == 503).then_some(())
    });
}
