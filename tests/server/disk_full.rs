//! Fills the disk during each kind of write, with the free space guards disabled. Writes must fail
//! clearly and resume once there is space, reads must continue, and no acknowledged data may be
//! lost. The tests need root to mount a tmpfs.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::support::disk::Disk;
use crate::support::server::{Options, Server};
use crate::support::{database, eventually};

/// Flags that disable the disk space guards, so that the disk can fill up.
const UNGUARDED: [&str; 4] = ["-disk-free-min", "0", "-disk-reserve", "0"];

fn start(disk: &Disk, flags: &[&str]) -> Server {
    let options = Options::default().directory(&disk.path().join("node")).flags(&UNGUARDED);
    let server = options.flags(flags).start();
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, b BLOB)"]);
    server
}

/// Writes until one write fails. Returns the acknowledged ids and the error.
fn write_until_refused(server: &Server, bytes: u32) -> (Vec<i64>, String) {
    let mut done = Vec::new();
    let mut client = server.client();
    for turn in 0..20_000 {
        let sql = format!("INSERT INTO t(b) VALUES(randomblob({bytes})) RETURNING id");
        let body = json!([sql]).to_string();
        let reply = client.request("POST", "/db/execute", &[], body.as_bytes());
        let reply = reply.unwrap_or_else(|error| panic!("write {turn}: {error}"));
        if !reply.is_success() {
            assert!(reply.is_refusal(), "{}: {}", reply.status(), reply.text());
            return (done, reply.text());
        }
        done.push(reply.json()["results"][0]["values"][0][0].as_i64().expect("an id"));
    }
    panic!("20,000 writes of {bytes} bytes fit on a small disk");
}

fn assert_all_there(server: &Server, done: &[i64]) {
    let rows = server.query("SELECT id FROM t");
    let ids: std::collections::BTreeSet<i64> =
        rows.as_array().expect("rows").iter().filter_map(|row| row[0].as_i64()).collect();
    for id in done {
        assert!(ids.contains(id), "{id} was acknowledged and is gone");
    }
    assert_eq!(server.query("PRAGMA integrity_check"), json!([["ok"]]), "integrity");
}

/// Asserts that the process stays up and serves correct reads while the disk is full.
fn assert_reads_continue(server: &mut Server, done: &[i64]) {
    assert_all_there(server, done);
    for level in ["none", "weak", "linearizable"] {
        let reply = server.get(&format!("/db/query?level={level}&q=SELECT%20count(*)%20FROM%20t"));
        assert!(reply.is_success(), "{level}: {}", reply.text());
    }
    assert_eq!(server.get("/status").status(), 200, "/status");
}

fn assert_writes_resume(server: &Server) -> i64 {
    eventually("writing resumes", Duration::from_secs(30), || {
        let reply = server.post("/db/execute", &json!(["INSERT INTO t(b) VALUES(1) RETURNING id"]));
        let json = reply.json();
        if reply.is_success() { json["results"][0]["values"][0][0].as_i64() } else { None }
    })
}

fn fill_release_restart(server: &mut Server, disk: &Disk, bytes: u32, leave: u64) {
    disk.fill(leave);
    let (mut done, refusal) = write_until_refused(server, bytes);
    let text = refusal.to_lowercase();
    let is_clear = ["space", "full", "disk"].iter().any(|word| text.contains(word));
    assert!(is_clear, "the refusal does not say why: {refusal}");
    assert_reads_continue(server, &done);
    disk.release();
    done.push(assert_writes_resume(server));
    assert_all_there(server, &done);
    // Repeat, and kill the server while the disk is full.
    disk.fill(leave);
    let (more, _) = write_until_refused(server, bytes);
    done.extend(more);
    server.kill9();
    disk.release();
    server.start();
    done.push(assert_writes_resume(server));
    assert_all_there(server, &done);
    assert_eq!(server.terminate(Signal::TERM).code(), Some(0), "the exit code");
    server.start();
    assert_all_there(server, &done);
}

#[test]
fn a_full_disk_is_survived_while_small_writes_go_to_the_log() {
    let Some(disk) = Disk::mount(64) else { return };
    let mut server = start(&disk, &[]);
    fill_release_restart(&mut server, &disk, 1_000, 1 << 20);
}

#[test]
fn a_full_disk_is_survived_while_large_rows_are_applied() {
    // A few bytes of SQL write a megabyte to SQLite's WAL, so applying is the step that fails.
    let Some(disk) = Disk::mount(64) else { return };
    let mut server = start(&disk, &[]);
    fill_release_restart(&mut server, &disk, 1_000_000, 5 << 20);
}

#[test]
fn a_full_disk_is_survived_during_checkpoints() {
    let Some(disk) = Disk::mount(64) else { return };
    let flags = ["-raft-snap", "20", "-raft-snap-int", "50ms", "-raft-snap-wal-size", "100000"];
    let mut server = start(&disk, &flags);
    fill_release_restart(&mut server, &disk, 20_000, 2 << 20);
    let (_, _) = (server.post_bytes("/snapshot", b""), server.post_bytes("/snapshot", b""));
    server.assert_responsive("a checkpoint after a full disk");
}

/// An endless insert gets a statement error before the disk is full. The node therefore neither
/// waits for space nor reruns the insert after a restart.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_statement_that_would_fill_any_disk_only_fails() {
    let Some(disk) = Disk::mount(160) else { return };
    let mut server = start(&disk, &[]);
    server.execute(&["INSERT INTO t(b) VALUES('kept')"]);
    let endless = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) \
        INSERT INTO t(b) SELECT randomblob(5000) FROM c";
    let requests = [
        json!([endless]),
        json!(["PRAGMA user_version=1", endless, "INSERT INTO t(b) VALUES('kept')"]),
    ];
    for (number, request) in requests.iter().enumerate() {
        let reply = server.post("/db/execute", request);
        assert!(reply.text().contains("database or disk is full"), "{}", reply.text());
        assert_eq!(server.value("SELECT count(*) FROM t"), json!(1 + number), "rolled back");
        let script = server.post_bytes("/db/load", format!("{endless};").as_bytes());
        assert!(!script.is_success() && script.text().contains("full"), "{}", script.text());
        assert!(disk.free() > 4 << 20, "{} bytes are free", disk.free());
    }
    let queued = server.post("/db/execute?queue&wait", &json!([endless])).json();
    assert_eq!(queued["error"], json!("database or disk is full"), "{queued}");
    assert_writes_resume(&server);
    server.kill9();
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(3), "after a restart");
    assert_writes_resume(&server);
}

#[test]
fn a_node_killed_with_no_free_byte_restarts_once_there_is_space() {
    let Some(disk) = Disk::mount(64) else { return };
    let mut server = start(&disk, &[]);
    server.execute(&["INSERT INTO t(b) VALUES(1)"]);
    disk.fill(0);
    // The checkpoint may fail, but the node must start once there is space again.
    server.post_bytes("/snapshot", b"");
    server.kill9();
    disk.release();
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(1));
    assert_writes_resume(&server);
}

#[test]
fn a_load_that_fills_the_disk_is_refused_and_cleaned_up() {
    let Some(disk) = Disk::mount(64) else { return };
    let mut server = start(&disk, &[]);
    server.execute(&["INSERT INTO t(b) VALUES('kept')"]);
    let file = database::create(
        &server.temp_dir().join("new.db"),
        "CREATE TABLE new (b); WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20)
            INSERT INTO new SELECT randomblob(1000000) FROM n",
    );
    disk.fill(5 << 20);
    for target in ["/db/load", "/boot"] {
        let mut client = server.client();
        client.send("POST", target, &[("Content-Length", &file.len().to_string())], None).unwrap();
        // The server may reject the upload and close the connection early.
        std::io::Write::write_all(client.raw(), &file).ok();
        if let Ok(reply) = client.reply("POST") {
            assert!(reply.status() >= 400, "{target}: {} {}", reply.status(), reply.text());
        }
        assert_eq!(server.query("SELECT b FROM t"), json!([["kept"]]), "{target}");
        server.assert_responsive(target);
    }
    assert!(disk.free() > 3 << 20, "a refused load left its upload: {} free", disk.free());
    disk.release();
    let reply = server.request("POST", "/db/load", &[], &file);
    assert_eq!(reply.status(), 200, "{}", reply.text());
    assert_eq!(server.value("SELECT count(*) FROM new"), json!(20));
    server.restart();
    assert_eq!(server.value("SELECT count(*) FROM new"), json!(20));
}

#[test]
fn a_vacuumed_backup_that_fills_the_disk_fails_and_is_cleaned_up() {
    let Some(disk) = Disk::mount(64) else { return };
    let server = start(&disk, &[]);
    for _ in 0..10 {
        server.execute(&["INSERT INTO t(b) VALUES(randomblob(1000000))"]);
    }
    server.post_bytes("/snapshot", b"");
    disk.fill(3 << 20);
    let mut client = server.client();
    let reply = client.request("GET", "/db/backup?vacuum", &[], b"");
    // A failed backup must return an error status or be visibly truncated.
    if let Ok(reply) = reply {
        let is_whole = reply.status() == 200 && reply.body.len() > 10_000_000;
        assert!(
            reply.status() >= 500 || is_whole,
            "{}: {} bytes",
            reply.status(),
            reply.body.len()
        );
    }
    // A plain backup needs no disk space.
    let plain = server.get("/db/backup");
    assert!(plain.status() == 200 && plain.body.len() > 10_000_000, "{}", plain.status());
    server.assert_responsive("a backup on a full disk");
    assert!(disk.free() > 2 << 20, "the failed backup left a file: {} free", disk.free());
}

#[test]
fn an_update_too_large_for_the_disk_is_refused_and_changes_nothing() {
    let Some(disk) = Disk::mount(96) else { return };
    let mut server = start(&disk, &[]);
    let rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20)
        INSERT INTO t(b) SELECT zeroblob(1000000) FROM n";
    server.execute(&[rows, "INSERT INTO t(b) VALUES('before')"]);
    disk.fill(8 << 20);
    // The update passes the growth limit because it adds no pages, but its changes do not fit.
    let change = "UPDATE t SET b = randomblob(1000000) WHERE id <= 20";
    let reply = server.post("/db/execute", &json!([change]));
    assert!(reply.is_refusal() && reply.text().contains("full"), "{}", reply.text());
    let unchanged = "SELECT count(*) FROM t WHERE b = zeroblob(1000000) OR b = 'before'";
    assert_eq!(server.value(unchanged), json!(21));
    server.kill9();
    server.spawn();
    server.await_ready();
    assert_eq!(server.value(unchanged), json!(21), "after a restart");
    disk.release();
    assert_writes_resume(&server);
}
