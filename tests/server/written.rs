//! Tests that an idle node writes nothing to disk, and that `/status` accounts for the writes of a
//! busy node.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::eventually;
use crate::support::golden::print_stderr;
use crate::support::server::{Options, Server};
use crate::support::writes::{Writes, bytes_written};

/// How long an idle node is watched.
const IDLE: Duration = Duration::from_secs(12);

/// Starts a node on a real disk, because the kernel does not count writes to tmpfs.
fn start(dir: &tempfile::TempDir, flags: &[&str]) -> Server {
    Options::default().directory(&dir.path().join("node")).flags(flags).start()
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory can be made")
}

fn measure(server: &Server) -> Writes {
    Writes::capture(server.pid(), server.directory())
}

#[test]
fn an_idle_node_writes_nothing() {
    assert_idle(&temp_dir(), &[]);
}

#[test]
fn an_idle_node_with_scheduled_backups_writes_nothing() {
    let dir = temp_dir();
    let backups = dir.path().join("copies");
    let sub = json!({ "dir": backups, "name": "b.gz" });
    let config = json!({ "type": "file", "interval": "300ms", "min_free": 0, "sub": sub });
    let path = dir.path().join("backup.json");
    std::fs::write(&path, config.to_string()).unwrap();
    assert_idle(&dir, &["-auto-backup", path.to_str().unwrap()]);
    assert!(backups.join("b.gz").exists(), "one was taken before");
}

fn assert_idle(dir: &tempfile::TempDir, flags: &[&str]) {
    let server = start(dir, flags);
    server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES(1)"]);
    server.query("SELECT * FROM t");
    if flags.contains(&"-auto-backup") {
        let skipped =
            || server.get("/debug/vars").json()["uploader"]["num_uploads_skipped"].as_u64();
        let goal = skipped().expect("it is counted") + 2;
        eventually("the backup is complete", Duration::from_secs(60), || {
            (skipped()? >= goal).then_some(())
        });
    }
    let mut before = measure(&server);
    // Wait for the background work after the last write (freeing memory, preallocating the log).
    eventually("it comes to rest", Duration::from_secs(30), || {
        std::thread::sleep(Duration::from_secs(1));
        let now = measure(&server);
        (std::mem::replace(&mut before, now.clone()) == now).then_some(())
    });
    std::thread::sleep(IDLE);
    let idle = measure(&server);
    assert!(!idle.has_grown_since(&before), "an idle node has written: {before:?}, {idle:?}");
    // Reads and probes do not write either.
    for target in ["/readyz", "/status", "/metrics", "/db/query?level=none&q=SELECT%20a%20FROM%20t"]
    {
        server.get(target);
    }
    let after = measure(&server);
    assert!(!after.has_grown_since(&idle), "a read or a probe has written: {idle:?}, {after:?}");
    server.execute(&["INSERT INTO t VALUES(2)"]);
    assert!(measure(&server).dirtied > after.dirtied, "writes are seen at all");
}

fn written(server: &Server) -> Value {
    server.get("/status?key=store.quorlite.written").json()
}

fn sum(written: &Value) -> u64 {
    written.as_object().expect("causes").values().filter_map(Value::as_u64).sum()
}

/// The reported total must lie between the bytes written to files and the bytes dirtied.
#[test]
fn written_bytes_are_reported_by_cause() {
    let dir = temp_dir();
    let server = start(&dir, &["-raft-snap", "400", "-raft-snap-int", "100ms"]);
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, b)", "CREATE INDEX i ON t(b)"]);
    let now = || (sum(&written(&server)), bytes_written(server.pid()), measure(&server).dirtied);
    let before = now();
    for id in 0..1500 {
        let blob = format!("{}{}", id * 7919 % 1009, "x".repeat(id * 37 % 9000));
        server.post("/db/execute", &json!([["INSERT INTO t VALUES(?, ?)", id, blob]]));
    }
    let plain = server.get("/db/backup").body;
    let loaded = server.request("POST", "/db/load", &[], &plain);
    assert_eq!(loaded.status(), 200, "{}", loaded.text());
    let vacuumed = server.get("/db/backup?vacuum").body;
    server.post_bytes("/snapshot", b"");
    let (reported, given, dirtied) = now();
    let (reported, dirtied) = (reported - before.0, dirtied - before.2);
    // Count SQLite's writes for the vacuumed backup, but not the bytes sent to the socket.
    let sent = u64::try_from(plain.len() + vacuumed.len()).expect("small");
    let given = given - before.1 - sent;
    let causes = written(&server);
    print_stderr(&format!(
        "told {reported}, given to files {given}, made dirty {dirtied}: {causes}"
    ));
    for cause in ["log", "wal", "checkpoint", "bodies", "backups", "other"] {
        assert!(causes[cause].as_u64() > Some(0), "{cause}: {causes}");
    }
    assert!(reported > given - given / 50, "told {reported}, given {given}: {causes}");
    assert!(reported < given + given / 10, "told {reported}, given {given}: {causes}");
    assert!(reported < dirtied + dirtied / 50, "told {reported}, made dirty {dirtied}: {causes}");
    let metrics = server.get("/metrics").text();
    assert!(metrics.contains("quorlite_written_checkpoint_total"), "/metrics");
}
