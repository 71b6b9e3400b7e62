//! Tests scheduled backups to the directory backend: their contents, file names, retention and
//! monitoring.
//!
//! These are quick tests.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FlockOperation, flock};
use serde_json::{Value, json};

use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, counter, server, status};
use crate::support::programs::client_program;
use crate::support::server::Server;
use crate::support::{StopOnDrop, database, eventually};

#[test]
fn a_backup_is_taken_verified_described_and_restored() {
    let target = TestTarget::new();
    let server = server(&target.config(&json!({})));
    server.execute(&["INSERT INTO t(v) VALUES('one'), ('two')"]);
    let report = await_backup(&server);
    let names = ["METADATA.json", "b.gz", "b.gz.catalogue.json", "b.gz.log"];
    eventually("the backup and the settings", WAIT_MAX, || (target.names() == names).then_some(()));
    let dir = target.dir().display().to_string();
    assert_eq!(report["upload_destination"], format!("dir:{dir}, file:b.gz"));
    assert_eq!(report["upload_interval"], "100ms");
    assert_eq!(report["last_verified"], true, "{report}");
    let file = fs::metadata(target.dir().join("b.gz")).expect("it is there");
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    assert_eq!(counter(&server, "last_upload_bytes"), file.len());
    assert!(counter(&server, "num_uploads_ok") >= 1 && counter(&server, "num_uploads_fail") == 0);

    let metadata = fs::read(target.dir().join("METADATA.json")).expect("it is there");
    let metadata: Value = serde_json::from_slice(&metadata).expect("it is JSON");
    assert_eq!(metadata["id"], report["last_index"]);
    assert_eq!(metadata["name"], format!("{dir}/b.gz"));
    let entry = &target.catalogue()["copies"][0];
    assert_eq!((&entry["verified"], &entry["tables"]), (&json!(true), &json!({ "t": 2 })));
    let unpacked = target.unpack("b.gz");
    assert_eq!(database::rows(&database::open(&unpacked), "SELECT v FROM t").len(), 2);
    let sum = Command::new("sha256sum").arg(target.dir().join("b.gz")).output();
    let sum = String::from_utf8(sum.expect("sha256sum runs").stdout).expect("text");
    assert!(sum.starts_with(entry["stored_sha256"].as_str().expect("a digest")), "{sum}");

    let metrics = server.get("/metrics").text();
    for name in ["uploader_verified_age_seconds", "uploader_num_uploads_ok_total"] {
        assert!(metrics.contains(&format!("quorlite_{name} ")), "{name}");
    }
    restore(&target.dir().join("b.gz"), &[("one", 1), ("two", 1)]);
}

/// Restores a backup into a fresh server with `quorlite restore`.
fn restore(copy: &std::path::Path, expected: &[(&str, i64)]) {
    let fresh = Server::fresh();
    let (host, port) = (fresh.http().ip().to_string(), fresh.http().port().to_string());
    let restored = Command::new(client_program())
        .args(["restore", "--yes", "-H", &host, "-p", &port])
        .arg(copy)
        .output()
        .expect("the client runs");
    assert!(restored.status.success(), "{restored:?}");
    let rows: Vec<Value> = expected.iter().map(|(v, n)| json!([v, n])).collect();
    assert_eq!(
        fresh.query("SELECT v, count(*) FROM t GROUP BY v ORDER BY min(id)"),
        json!(rows),
        "all rows are back"
    );
}

#[test]
fn without_a_change_nothing_is_taken_even_after_a_restart() {
    let target = TestTarget::new();
    let mut server = server(&target.config(&json!({ "timestamp": true })));
    await_backup(&server);
    // A write that changes nothing does not trigger a backup either.
    let reply = server.post("/db/execute", &json!(["INSERT INTO nowhere VALUES(1)"]));
    assert!(reply.text().contains("no such table"), "{}", reply.text());
    let before = target.backups();
    for sql in [
        "UPDATE t SET v = 1 WHERE id < 0",
        "CREATE TABLE IF NOT EXISTS t (n)",
        "INSERT INTO t(nothing) VALUES(1)",
    ] {
        server.post("/db/execute", &json!([sql]));
        await_backup(&server);
    }
    let skipped = counter(&server, "num_uploads_skipped");
    eventually("five more looks", WAIT_MAX, || {
        (counter(&server, "num_uploads_skipped") >= skipped + 5).then_some(())
    });
    assert_eq!(target.backups(), before);
    server.restart();
    eventually("five looks after the restart", WAIT_MAX, || {
        (counter(&server, "num_uploads_skipped_id") >= 5).then_some(())
    });
    assert_eq!((target.backups(), counter(&server, "num_uploads_ok")), (before.clone(), 0));

    // A deleted backup is replaced even if the database has not changed.
    fs::remove_file(target.dir().join(&before[0])).expect("it is there");
    eventually("another copy", WAIT_MAX, || (!target.backups().is_empty()).then_some(()));
}

#[test]
fn old_backups_are_removed_unless_they_are_being_read() {
    let target = TestTarget::new();
    let server = server(&target.config(&json!({ "timestamp": true, "keep": 2 })));
    await_backup(&server);
    let first = target.backups().remove(0);
    let digits = first.strip_suffix("_b.gz").expect("a time before the name");
    assert!(digits.len() >= 14 && digits.starts_with("20"), "{first}");
    let reader = fs::File::open(target.dir().join(&first)).expect("it is there");
    flock(&reader, FlockOperation::LockShared).expect("it can be locked");
    for turn in 0..4 {
        server.execute(&[&format!("INSERT INTO t(v) VALUES({turn})")]);
        await_backup(&server);
    }
    eventually("the copies between are removed", WAIT_MAX, || {
        (target.backups().len() == 3 && status(&server)["kept"] == 3).then_some(())
    });
    assert!(target.backups().contains(&first), "it is being read");
    drop(reader);
    eventually("it goes without another write", WAIT_MAX, || {
        (target.backups().len() == 2 && status(&server)["kept"] == 2).then_some(())
    });
    assert!(!target.backups().contains(&first));
    let listed = target.catalogue();
    let listed: Vec<&str> = listed["copies"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|backup| backup["name"].as_str())
        .collect();
    let mut sorted = listed.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, target.backups());
}

#[test]
fn backups_are_consistent_during_concurrent_writes() {
    let target = TestTarget::new();
    let more = json!({ "timestamp": true, "vacuum": true, "no_compress": true });
    let server = server(&target.config(&more));
    server.execute(&["CREATE TABLE a (n)", "CREATE TABLE z (n)"]);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let pair =
                    json!(["INSERT INTO a VALUES(randomblob(900))", "INSERT INTO z VALUES(1)"]);
                assert!(server.post("/db/execute?transaction", &pair).is_success());
            }
        });
        eventually("copies while writes go on", WAIT_MAX, || {
            (target.backups().len() >= 8).then_some(())
        });
    });
    await_backup(&server);
    let mut compared = 0;
    for name in target.backups() {
        let path = target.dir().join(&name);
        database::assert_intact(&path);
        let sql = "SELECT (SELECT count(*) FROM a) - (SELECT count(*) FROM z)";
        let copy = database::open(&path);
        // The first backups may be older than the tables.
        if !database::rows(&copy, "SELECT 1 FROM sqlite_schema WHERE name = 'z'").is_empty() {
            assert_eq!(database::rows(&copy, sql), ["Integer(0)"], "{name}");
            compared += 1;
        }
    }
    assert!(compared > 0);
}

#[test]
fn backups_are_compressed_and_verified_as_configured() {
    for (more, magic) in [
        (json!({ "compress": "zstd" }), &[0x28, 0xb5, 0x2f, 0xfd][..]),
        (json!({ "compress": "none", "verify": false }), b"SQLite format 3"),
        (json!({ "verify": false }), &[0x1f, 0x8b]),
    ] {
        let target = TestTarget::new();
        let server = server(&target.config(&more));
        server.execute(&["INSERT INTO t(v) VALUES('one')"]);
        let report = await_backup(&server);
        assert_eq!(report["last_verified"], more["verify"] != false, "{more}");
        let bytes = fs::read(target.dir().join("b.gz")).expect("it is there");
        assert!(bytes.starts_with(magic), "{more}: {:?}", &bytes[..16]);
        if more["verify"] == false {
            restore(&target.dir().join("b.gz"), &[("one", 1)]);
        }
    }
}

#[test]
fn a_database_that_shrinks_by_half_causes_a_warning() {
    let target = TestTarget::new();
    let server = server(&target.config(&json!({ "vacuum": true })));
    server.execute(&["INSERT INTO t(v) VALUES(zeroblob(1000000))"]);
    await_backup(&server);
    server.execute(&["DELETE FROM t"]);
    let report = await_backup(&server);
    assert!(report["warning"].as_str().is_some_and(|text| text.contains("shrunk")), "{report}");
    server.await_line("shrunk by more than half");
}

#[test]
fn an_upload_respects_max_rate() {
    let target = TestTarget::new();
    let more = json!({ "interval": "1s", "max_rate": "100K", "compress": "none" });
    let server = server(&target.config(&more));
    server.execute(&["INSERT INTO t(v) VALUES(randomblob(150000))"]);
    let report = await_backup(&server);
    let spent = report["last_upload_duration"].as_str().expect("a duration");
    let seconds: f64 = spent.strip_suffix('s').and_then(|n| n.parse().ok()).expect("some seconds");
    assert!(seconds > 1.3, "{spent}");
}

#[test]
fn probes_see_how_old_the_last_backup_is() {
    let target = TestTarget::new();
    let with = server(&target.config(&json!({ "verify": false })));
    await_backup(&with);
    let reply = with.get("/readyz?backup_max_age=26h");
    assert_eq!(reply.status(), 503, "none is verified");
    assert!(reply.text().ends_with("\n[+]backup not ok: there is no verified backup of known age"));
    drop(with);

    let with = server(&target.config(&json!({})));
    await_backup(&with);
    assert!(with.get("/readyz?backup_max_age=26h").text().contains("a restore would ask"));
    assert_eq!(with.post_bytes("/backups/claim", b"").status(), 200);
    let reply = with.get("/readyz?backup_max_age=26h");
    assert_eq!((reply.status(), reply.text().ends_with("\n[+]backup ok")), (200, true));
    let reply = eventually("it is too old", WAIT_MAX, || {
        let reply = with.get("/readyz?backup_max_age=1ms");
        (reply.status() == 503).then_some(reply)
    });
    assert!(reply.text().contains("[+]backup not ok: the last verified backup is "));
    assert_eq!(with.get("/readyz?backup_max_age=soon").status(), 400);

    let without = Server::fresh();
    let reply = without.get("/readyz?backup_max_age=26h");
    assert_eq!(reply.status(), 503);
    assert!(reply.text().contains("takes no automatic backups"), "{}", reply.text());
    assert!(without.get("/status").json().get("auto_backups").is_none());
}
