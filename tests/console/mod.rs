//! Tests of the web console: its routes over HTTP, and its page in Chromium and Firefox.

mod accounts;
mod browser;
mod firefox;
mod health;
mod page;
mod queries;
mod recovery;
mod restores;
mod routes;
mod rows;
mod safety;
mod timeline;

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::eventually;
use crate::support::server::{Options, Server};

/// Timeout for all waits. Only a failing test waits this long.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Starts a server with `flag` set to a file that contains the JSON that `make` returns.
fn configured(options: Options, flag: &str, make: impl Fn(&Server) -> Value) -> Server {
    let mut server = options.build();
    let file = server.temp_dir().join("config.json");
    std::fs::write(&file, make(&server).to_string()).expect("it can be written");
    server.change_flags(&[flag, &file.to_string_lossy()]);
    server.start();
    server
}

/// Starts a server with the users `root` and `reader`, whose passwords are their names. Anonymous
/// callers get the permissions `everybody`.
fn with_users(everybody: &[&str]) -> Server {
    configured(Options::default().login("root", "root"), "-auth", |_| {
        json!([
            {"username": "root", "password": "root", "perms": ["all"]},
            {"username": "reader", "password": "reader", "perms": ["ui", "query"]},
            {"username": "*", "perms": everybody},
        ])
    })
}

/// Starts a server that has an archive but no undo log, and deletes its two customers. Also returns
/// the Raft index of the deletion.
fn after_an_accident(options: Options) -> (Server, u64) {
    let server = configured(options, "-auto-backup", |server| {
        let dir = server.temp_dir().join("archive");
        std::fs::create_dir(&dir).expect("it can be made");
        let sub = json!({"dir": dir, "name": "app.db.gz"});
        json!({"type": "file", "same_disk": true, "sub": sub, "interval": "24h", "timestamp": true, "log": "100ms"})
    });
    disable_undo_log(&server);
    await_archive(&server, 0);
    server.execute(&["CREATE TABLE customers (name)"]);
    server.execute(&["INSERT INTO customers VALUES ('fiona'), ('declan')"]);
    let entry = write_archived(&server, &json!(["DELETE FROM customers"]));
    (server, entry)
}

fn disable_undo_log(server: &Server) {
    let reply = server.post("/settings", &json!({"name": "past-keep", "value": "0"}));
    assert_eq!(reply.status(), 200, "{}", reply.text());
}

/// Runs a write, waits until it is in the archive, and returns its Raft index.
fn write_archived(server: &Server, statements: &Value) -> u64 {
    let written = server.post("/db/execute?raft_index", statements).json();
    let entry = written["raft_index"].as_u64().expect("a write has an entry");
    await_archive(server, entry);
    entry
}

fn await_archive(server: &Server, entry: u64) {
    eventually("the archive has a copy and the entry", WAIT_MAX, || {
        let log = server.get("/status?key=auto_backups.log").json();
        (log["last_entry"].as_u64()? >= entry && server.get("/db/archive").status() == 200)
            .then_some(())
    });
}

/// Starts a non-voting follower, so that the leader cannot change however slow the host is.
fn replica_of(leader: &Server) -> Server {
    let (join, file) = (leader.raft().to_string(), leader.temp_dir().join("config.json"));
    let flags = ["-join", &join, "-raft-non-voter", "-auto-backup", &file.to_string_lossy()];
    Options::default().flags(&[&flags[..], &["-node-id", "replica"]].concat()).start()
}
