//! End-to-end tests: one server backs up to S3, and a new server restores from it.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::backups::bucket::{Bucket, Fault, ID, SECRET, error};
use crate::backups::restore::{self, digest};
use crate::backups::s3;
use crate::backups::test_target::{await_backup, counter, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

/// Timeout for a large backup on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(900);

/// Extra memory allowed for an S3 backup or restore: one upload part plus overhead.
const MEMORY_MAX: u64 = 32 << 20;

/// A server whose backups go to the bucket.
pub(super) fn server(sub: &Value, more: &Value) -> Server {
    let mut config = json!({"type": "s3", "interval": "200ms", "min_free": 0, "sub": sub});
    for (name, value) in more.as_object().expect("fields") {
        config[name] = value.clone();
    }
    let mut server = Options::default().build();
    let path = server.temp_dir().join("backup.json");
    fs::write(&path, config.to_string()).expect("a file can be written");
    server.change_flags(&["-auto-backup", path.to_str().expect("a path is text")]);
    server.start();
    server
}

/// Starts an empty server that restores from the bucket.
pub(super) fn restored(sub: &Value) -> Server {
    let mut server = Options::default().build();
    let config = json!({"type": "s3", "sub": sub});
    let [flag, path] = restore::flags(server.temp_dir(), &config);
    server.change_flags(&[&flag, &path]);
    server.start();
    server
}

/// Inserts incompressible rows.
pub(super) fn fill(server: &Server, megabytes: u32) {
    server.execute(&[
        "CREATE TABLE t(a INTEGER PRIMARY KEY, b BLOB)",
        &format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {megabytes}) \
             INSERT INTO t SELECT i, randomblob(1000000) FROM n"
        ),
    ]);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn forty_megabytes_go_up_in_parts_and_come_back_as_they_were() {
    let bucket = Bucket::start();
    let sub = bucket.sub("nightly/db.gz");
    let source = server(&sub, &json!({}));
    fill(&source, 40);
    let report = await_backup(&source);
    assert_eq!(report["upload_destination"], "s3://copies/nightly/db.gz");
    assert_eq!(report["last_verified"], true, "{report}");
    assert!(bucket.proxy.count(&["PUT", "partNumber=5"]) >= 1, "it went in parts");
    let mut names = bucket.names();
    names.retain(|name| !name.ends_with(".settings"));
    assert_eq!(names, ["nightly/db.gz", "nightly/db.gz.catalogue.json"]);
    let copy = restored(&sub);
    assert_eq!(digest(&copy), digest(&source));
    assert_eq!(restore::counter(&copy, "store", "num_auto_restores"), 1);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_catalogue_that_is_briefly_unreadable_is_not_overwritten() {
    let bucket = Bucket::start();
    let mut source = server(&bucket.sub("db.gz"), &json!({"timestamp": true}));
    source.execute(&["CREATE TABLE t(a)"]);
    for value in 0..2 {
        source.execute(&[&format!("INSERT INTO t VALUES({value})")]);
        await_backup(&source);
    }
    let listed = || {
        let text = fs::read(bucket.file("db.gz.catalogue.json")).expect("it is there");
        let catalogue: Value = serde_json::from_slice(&text).expect("it is JSON");
        catalogue["copies"].as_array().expect("a list").len()
    };
    let before = listed();
    let denied = Fault::Answer(403, error("AccessDenied", "x"));
    bucket.proxy.inject(&["GET", "catalogue.json"], u32::MAX, denied);
    source.restart();
    source.execute(&["INSERT INTO t VALUES(2)"]);
    eventually("the denial shows", WAIT_MAX, || {
        status(&source)["last_error"].as_str()?.contains("AccessDenied").then_some(())
    });
    bucket.proxy.clear_faults();
    await_backup(&source);
    assert_eq!(listed(), before + 1, "older copies are still known");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_leader_that_begins_while_reads_are_refused_keeps_the_catalogue() {
    let bucket = Bucket::start();
    let first = server(&bucket.sub("db.gz"), &json!({ "timestamp": true, "keep": 9 }));
    first.execute(&["CREATE TABLE t(a)"]);
    await_backup(&first);
    let (config, join) = (first.temp_dir().join("backup.json"), first.raft().to_string());
    let flags =
        ["-node-id", "2", "-join", &join, "-auto-backup", config.to_str().expect("it is text")];
    let second = Options::default().flags(&flags).start();
    let has_read = || fs::read_to_string(second.directory().join("backup-places.json")).ok();
    eventually("the follower reads", WAIT_MAX, || has_read()?.contains("readable").then_some(()));
    let before = fs::read(bucket.file("db.gz.catalogue.json")).expect("it is there");
    bucket.proxy.inject(
        &["GET", "catalogue.json"],
        u32::MAX,
        Fault::Answer(403, error("AccessDenied", "x")),
    );
    eventually("the new leader is refused", WAIT_MAX, || {
        if first.get("/status").json()["store"]["raft"]["state"] == "Leader" {
            first.post("/leader", &json!({ "id": "2" }));
        }
        status(&second)["last_error"].as_str()?.contains("AccessDenied").then_some(())
    });
    second.execute(&["INSERT INTO t VALUES(1)"]);
    assert!(second.post_bytes("/backups", b"").text().contains("AccessDenied"));
    assert_eq!(fs::read(bucket.file("db.gz.catalogue.json")).expect("it is there"), before);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_new_cluster_keeps_the_object_of_the_previous_cluster() {
    let bucket = Bucket::start();
    let sub = bucket.sub("a b/db.gz");
    let first = server(&sub, &json!({}));
    first.execute(&["CREATE TABLE t(a)", "INSERT INTO t VALUES('precious')"]);
    await_backup(&first);
    drop(first);
    let precious = fs::read(bucket.file("a b/db.gz")).expect("it is there");
    let second = server(&sub, &json!({}));
    second.execute(&["CREATE TABLE t(a)"]);
    await_backup(&second);
    let names = bucket.names();
    let kept = names.iter().find(|name| name.ends_with("_db.gz")).expect("it has another name");
    assert!(fs::read(bucket.file(kept)).expect("it is there") == precious, "{names:?}");
    assert!(fs::read(bucket.file("a b/db.gz")).expect("it is there") != precious);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn the_newest_backup_is_restored_and_old_ones_are_removed() {
    let bucket = Bucket::start();
    let sub = bucket.sub("db.zst");
    let more = json!({"timestamp": true, "keep": 2, "compress": "zstd"});
    let source = server(&sub, &more);
    source.execute(&["CREATE TABLE t(a)"]);
    for round in 0..4 {
        source.execute(&[&format!("INSERT INTO t VALUES({round})")]);
        await_backup(&source);
    }
    eventually("two copies are kept", WAIT_MAX, || {
        let mut names = bucket.names();
        names.retain(|name| name.ends_with("_db.zst"));
        (names.len() == 2).then_some(())
    });
    // Catalogued backups take precedence over an object with the plain name.
    s3::put(&sub, &s3::copy("db.zst", None), b"old").unwrap();
    let copy = restored(&sub);
    assert_eq!(copy.value("SELECT max(a) FROM t"), json!(3));
    assert_eq!(digest(&copy), digest(&source));
    let newest = status(&source)["last_name"].as_str().expect("a name").to_owned();
    drop(source);
    fs::remove_file(bucket.file(&newest)).expect("it is there");
    assert_eq!(restored(&sub).value("SELECT max(a) FROM t"), json!(2), "the one before");
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_service_that_refuses_is_shown_without_keys_and_recovers() {
    let bucket = Bucket::start();
    bucket.proxy.inject(&["PUT"], u32::MAX, Fault::Answer(403, error("AccessDenied", "No.")));
    let source = server(&bucket.sub("db"), &json!({}));
    source.execute(&["CREATE TABLE t(a)"]);
    let report = eventually("a failure is shown", WAIT_MAX, || {
        let report = status(&source);
        (report["failures"].as_u64() > Some(0)).then_some(report)
    });
    assert!(report.to_string().contains("AccessDenied (403): No"), "{report}");
    assert!(counter(&source, "num_uploads_fail") >= 1);
    bucket.proxy.clear_faults();
    await_backup(&source);
    let (log, status) = (source.log(), source.get("/status").text());
    for secret in [ID, SECRET, "X-Amz-Signature"] {
        assert!(!log.contains(secret) && !status.contains(secret), "{secret} is shown");
    }
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn large_backups_need_little_memory_to_upload_and_download() {
    let bucket = Bucket::start();
    let sub = bucket.sub("large");
    let mut source = Options::default().start();
    fill(&source, 300);
    let path = source.temp_dir().join("backup.json");
    let config = json!({
        "type": "s3", "interval": "1s", "min_free": 0, "no_compress": true, "sub": sub,
    });
    fs::write(&path, config.to_string()).unwrap();
    // Restart so that the memory peak excludes the writes.
    source.restart();
    let before = source.resident_peak();
    source.change_flags(&["-auto-backup", path.to_str().unwrap()]);
    source.restart();
    eventually("a backup of everything", WAIT_MAX, || {
        (counter(&source, "num_uploads_ok") > 0).then_some(())
    });
    let up = source.resident_peak();
    assert!(up < before + MEMORY_MAX, "{before} bytes without backups, {up} with one");
    let copy = restored(&sub);
    let down = copy.resident_peak();
    assert!(down < before + MEMORY_MAX, "{before} bytes without a restore, {down} with one");
    assert_eq!(copy.value("SELECT count(*) FROM t"), json!(300));
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn keys_and_the_proxy_come_from_the_environment() {
    let bucket = Bucket::start();
    let dir = tempfile::tempdir().unwrap();
    let plain = restore::database(dir.path());
    s3::put(&bucket.sub("db"), &s3::copy("db", None), &plain).unwrap();
    let variables = [
        ("AWS_ACCESS_KEY_ID", ID.to_owned()),
        ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
        ("AWS_REGION", "us-east-1".to_owned()),
        ("HTTP_PROXY", format!("http://{}", bucket.proxy.address)),
        ("NAME_OF_IT", "db".to_owned()),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value));
    let mut server = Options::default().environment(variables).build();
    let sub = json!({
        "endpoint": "http://s3.nowhere.example", "bucket": "copies", "path": "$NAME_OF_IT",
        "force_path_style": true,
    });
    let [flag, path] = restore::flags(server.temp_dir(), &json!({"type": "s3", "sub": sub}));
    server.change_flags(&[&flag, &path]);
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(2000));
    assert!(bucket.proxy.count(&["GET http://s3.nowhere.example/"]) >= 1);
}
