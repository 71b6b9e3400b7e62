//! Tests the cluster state (the replicated users, backup targets and settings): it survives
//! snapshots and crashes, and its secrets never leak.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::support::client::{Client, Reply};
use crate::support::eventually;
use crate::support::server::{Options, START_MAX, Server, run};

const SECRET: &str = "k7-never-shown-q2";

/// Adds a backup target whose heartbeat URL contains the secret.
fn add_target(node: &Server) -> Reply {
    let dir = node.temp_dir().join("copies");
    fs::create_dir_all(&dir).unwrap();
    let target = json!({
        "min_free": 0, "type": "file", "interval": "1h", "timestamp": true, "log": "100ms",
        "no_compress": true, "heartbeat": format!("http://{}/{SECRET}", node.http()),
        "same_disk": true, "sub": { "dir": dir, "name": "b.db" },
    });
    node.post("/backups/targets", &json!({ "targets": [target], "force": true }))
}

/// Starts a read replica, so that `leader` remains the sole voter and keeps the leadership.
fn replica_of(leader: &Server) -> Server {
    Options::default().flags(&["-raft-non-voter", "-join", &leader.raft().to_string()]).start()
}

fn call(node: &Server, name: &str, question: &Value) -> Reply {
    let (path, body) = (format!("/node/{name}"), question.to_string());
    let headers = [("Content-Type", "application/json")];
    Client::connect(node.raft()).unwrap().request("POST", &path, &headers, body.as_bytes()).unwrap()
}

/// Starts a mirror and returns its position, which is the three numbers that begin the response.
fn mirror_position(node: &Server) -> String {
    let body = node.request("POST", "/db/mirror", &[], &node.get("/db/checksums").body).body;
    let number = |at: usize| u64::from_le_bytes(*body[at..].first_chunk().unwrap()).to_string();
    [0, 8, 16].map(number).join("-")
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// Whether `bytes` contain `text`, either directly or inside a zstd frame.
fn contains_text(bytes: &[u8], text: &str) -> bool {
    let is_frame = |at: &usize| bytes[*at..].starts_with(b"\x28\xb5\x2f\xfd");
    String::from_utf8_lossy(bytes).contains(text)
        || (0..bytes.len()).filter(is_frame).any(|at| {
            let mut unpacked = Vec::new();
            zstd::stream::copy_decode(&bytes[at..], &mut unpacked).ok();
            contains_text(&unpacked, text)
        })
}

#[test]
fn a_snapshot_brings_the_settings_and_a_member_keeps_them_without_a_leader() {
    let mut leader = Server::fresh();
    let early = replica_of(&leader);
    assert_eq!(add_target(&leader).status(), 200);
    let has_target = |node: &Server| Some(node.try_get("/backups/targets")?.contains("copies"));
    let await_target = |node: &Server| {
        eventually("it has the target", START_MAX, || has_target(node)?.then_some(()));
    };
    let crash = |mut node: Server| {
        await_target(&node);
        node.kill9();
        node
    };
    let early = crash(early);
    leader.execute(&["CREATE TABLE t (v)"]);
    // A load compacts the log, so the next replica needs a snapshot.
    let backup = leader.get("/db/backup").body;
    assert_eq!(leader.request("POST", "/db/load", &[], &backup).status(), 200);
    let mut nodes = [early, crash(replica_of(&leader))];
    leader.kill9();
    for node in &mut nodes {
        node.spawn();
        await_target(node);
    }
    // Simulate a node whose leader died right after admitting it.
    let late = &mut nodes[1];
    late.kill9();
    for name in ["db", "raft"] {
        fs::remove_dir_all(late.directory().join(name)).unwrap();
    }
    late.spawn();
    eventually("it refuses", START_MAX, || {
        late.try_get("/db/history")?.contains("not received the cluster's users").then_some(())
    });
}

#[test]
fn a_secret_is_only_in_private_files_of_the_data_directory() {
    let mut node = Options::default().build();
    // This endpoint rejects the CDC events, so they stay in the outbox (the queue of undelivered
    // events).
    let endpoint = format!("http://{}/nowhere", node.http());
    node.change_flags(&["-cdc-config", &endpoint, "-raft-snap-int", "1h"]);
    node.start();
    node.execute(&["CREATE TABLE t (v)"]);
    let mirror = mirror_position(&node);
    let read = |path: &Path| fs::read(path).unwrap_or_default();
    let archive = node.temp_dir().join("first");
    fs::create_dir(&archive).unwrap();
    let first = json!({
        "min_free": 0, "type": "file", "interval": "1h", "timestamp": true, "log": "100ms",
        "no_compress": true, "same_disk": true, "sub": { "dir": archive, "name": "b.db" },
    });
    assert_eq!(node.post("/backups/targets", &json!({ "targets": [first] })).status(), 200);
    let await_archive = |sql: &str| {
        eventually("the archive has a write", START_MAX, || {
            node.execute(&[sql]);
            files_in(&archive).iter().any(|path| contains_text(&read(path), sql)).then_some(())
        });
    };
    await_archive("INSERT INTO t VALUES (1)");
    assert_eq!(add_target(&node).status(), 200);
    await_archive("INSERT INTO t VALUES (2)");
    eventually("a backup", START_MAX, || {
        (node.post_bytes("/backups", b"").status() == 200).then_some(())
    });
    let is_clean = |bytes: &[u8]| {
        !contains_text(bytes, SECRET) && !contains_text(bytes, "settings_version\\\"")
    };
    let routes = "/status /nodes /overview /metrics /debug/vars /backups /backups/targets \
        /db/backup /db/backup?fmt=sql /db/history /db/archive /db/digest";
    for route in routes.split(' ') {
        let request =
            format!("GET {route} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        let response = crate::support::client::exchange(node.http(), request.as_bytes()).unwrap();
        assert!(response.starts_with(b"HTTP/1.1 200") && is_clean(&response), "{route}");
    }
    let steps = node.request("GET", "/db/mirror", &[("If-Match", &mirror)], b"");
    assert!(steps.status() == 200 && is_clean(&steps.body), "{}", steps.text());
    assert!(is_clean(&call(&node, "info", &json!({})).body));
    node.kill9();
    let (data, rescued) = (node.directory().to_str().unwrap(), node.temp_dir().join("rescued.db"));
    let (_, log, _) = run(&["log", data]);
    assert!(log.contains(" state ") && is_clean(log.as_bytes()), "{log}");
    let (_, report, stderr) = run(&["rescue", data, rescued.to_str().unwrap()]);
    assert!((report + &stderr).contains("none of this one's users"));
    let mut holders = files_in(node.temp_dir());
    holders.retain(|path| !is_clean(&read(path)));
    assert!(holders.contains(&node.directory().join("db/mark")));
    for path in holders {
        let name = path.strip_prefix(data).unwrap_or(&path).to_str().unwrap();
        assert!(name.starts_with("raft/") || name.starts_with("db/mark"), "{name}");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600, "{name}");
    }
}
