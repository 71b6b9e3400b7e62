//! Promise 8: whatever blocks writes can be listed with `ps` and ended with `kill`.

mod commands;
mod random;
mod requests;
mod uploads;

use serde_json::{Value, json};

use super::site::WAIT_MAX;
use crate::support::client::Client;
use crate::support::eventually;
use crate::support::server::{Options, Server};

const ENDLESS: &str = "SELECT max(i) FROM endless WHERE i <> 'secret'";
const RUNAWAY: &str = "INSERT INTO t SELECT max(i) FROM endless WHERE i <> 'secret'";
const KILLED: &str = "was killed on request";
const SCHEMA: [&str; 2] = [
    "CREATE TABLE t(v)",
    "CREATE VIEW endless AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n",
];

/// Server options with timeouts so long that no transaction ends by itself during a test.
fn options() -> Options {
    Options::default().flags(&["-tx-blocking-idle-timeout=1h", "-tx-blocking-timeout=1h"])
}

fn node() -> Server {
    let server = options().flags(&["-node-id=1"]).start();
    server.execute(&SCHEMA);
    server
}

/// Options for a read replica, which never becomes the leader, however slow the machine is.
fn replica(leader: &Server, id: &str) -> Options {
    options().flags(&["-node-id", id, "-raft-non-voter", "-join", &leader.raft().to_string()])
}

fn list(server: &Server) -> Vec<Value> {
    serde_json::from_value(server.get("/ps").json()["work"].take()).unwrap()
}

/// Waits until `/ps` lists work in `state` whose kind is `words` or whose SQL contains `words`.
fn find(server: &Server, state: &str, words: &str) -> Value {
    let fits = |work: &Value| {
        work["state"] == state
            && (work["kind"] == words || work["sql"].as_str().unwrap().contains(words))
    };
    eventually(&format!("{words} is {state}"), WAIT_MAX, || list(server).into_iter().find(fits))
}

/// Waits until the writer thread runs a statement that reads the view `endless`, and returns that
/// work.
fn runaway(server: &Server) -> Value {
    eventually("the writer is busy", WAIT_MAX, || {
        Some(find(server, "running", "endless")).filter(|work| work["blocks_writes"] == true)
    })
}

fn id(work: &Value) -> &str {
    work["id"].as_str().unwrap()
}

fn kill(server: &Server, work: &Value) -> u16 {
    server.post_bytes(&format!("/kill?id={}", id(work)), b"").status()
}

/// Sends a request, and leaves its response unread.
fn send(server: &Server, target: &str, body: &Value) -> Client {
    let (mut client, body) =
        (server.client(), body.as_str().map_or_else(|| body.to_string(), str::to_owned));
    client.send("POST", target, &[], Some(body.as_bytes())).unwrap();
    client
}

#[track_caller]
fn assert_killed(mut client: Client) {
    let reply = client.reply("POST").unwrap();
    assert!(reply.status() == 409 && reply.text().contains(KILLED), "{}", reply.text());
}

/// Asserts that `t` has these rows, and that the node accepts writes again.
#[track_caller]
fn assert_rows(server: &Server, rows: &str) {
    server.execute(&["DELETE FROM t WHERE 0"]);
    assert_eq!(server.value(super::site::ROWS), json!(rows), "the rows of t");
}
