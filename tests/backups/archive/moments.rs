//! Tests restores, queries at a point in time, and `history` on an intact archive, at each kind of
//! backend.
//!
//! These are quick tests.

use std::fs;

use serde_json::{Value, json};

use super::{
    applied_index, archive_fields, assert_refused, await_archived, await_backup_at, client,
    contents, restored, restored_after, start_archiving,
};
use crate::backups::bucket::Bucket;
use crate::backups::gcs::Mock;
use crate::backups::restore;
use crate::backups::test_target::TestTarget;
use crate::support::server::Options;
use crate::support::{Random, environment_number};

#[test]
fn every_entry_of_a_mixed_workload_is_restored_as_it_was() {
    let target = TestTarget::new();
    let server = start_archiving(&target.config(&archive_fields()));
    server.execute(&[
        "CREATE VIRTUAL TABLE f USING fts5(v)",
        "CREATE TRIGGER a AFTER INSERT ON t BEGIN INSERT INTO f VALUES(datetime('subsec')); END",
    ]);
    let (mut random, mut states) = (Random(1), Vec::new());
    let mut file = server.get("/db/backup").body;
    for turn in 0..environment_number("ARCHIVE_ENTRIES", 24) {
        match if turn < 12 { turn } else { random.below(30) } {
            1 => server.execute(&[&format!("CREATE TABLE t{turn} AS SELECT random() FROM t")]),
            2 => server.execute(&["UPDATE t SET v = randomblob(900) WHERE id % 3 = 1"]),
            // This change is too large for an entry, so it is stored outside the log, as a detached
            // body.
            3 if turn == 3 => server.execute(&[
                "INSERT INTO t VALUES(0, randomblob(9000000))",
                "DELETE FROM t WHERE id = 0",
            ]),
            4 => server.execute(&["VACUUM"]),
            5 | 8 => {
                let old = std::mem::replace(&mut file, server.get("/db/backup").body);
                assert_eq!(server.post_bytes("/db/load", &old).status(), 200);
                let loaded = applied_index(&server);
                states.push((loaded, contents(&server)));
                server.execute(&["INSERT INTO t DEFAULT VALUES"]);
                await_backup_at(&server, loaded);
            }
            6 => drop(server.post_bytes("/db/load", b"INSERT INTO t DEFAULT VALUES;")),
            7 => drop(server.post_bytes("/snapshot", b"")),
            9 => server.execute(&["DELETE FROM t WHERE random() > 0"]),
            _ => server.execute(&["INSERT INTO t DEFAULT VALUES"]),
        }
        states.push((applied_index(&server), contents(&server)));
    }
    await_archived(&server);
    for (entry, state) in states {
        assert_eq!(restored_after(&target, entry), Ok(state), "entry {entry}");
    }
}

#[test]
fn a_delete_is_found_in_the_history_inspected_and_undone() {
    let target = TestTarget::new();
    let (config, users) = (target.config(&archive_fields()), target.sibling("users.json"));
    fs::write(&users, r#"[{"username": "ann", "password": "p", "perms": ["all"]}]"#).unwrap();
    let flags = ["-auto-backup", &config, "-auth", users.to_str().unwrap()];
    let server = Options::default().flags(&flags).login("ann", "p").start();
    server.execute(&["CREATE TABLE t AS SELECT 'fiona' v", "CREATE TABLE other(a)"]);
    await_backup_at(&server, 0);
    let before = contents(&server);
    server.execute(&["DELETE FROM t"]);
    server.execute(&["INSERT INTO other VALUES(1)"]);
    await_archived(&server);
    let host = server.http().to_string();
    let run = |words: &[&str]| {
        let (status, output, stderr) =
            client(&target, &[words, &["-H", &host, "-u", "ann:p"]].concat());
        assert_eq!(status, 0, "{words:?}: {stderr}");
        output
    };
    let output = run(&["history", "--json", "--grep", "delete", "--since", "1h"]);
    assert_eq!(output, run(&["history", "--json", "--table", "t", "-n", "1", "--from", &config]));
    let change: Value = serde_json::from_str(&output).unwrap();
    assert_eq!(
        json!([change["sql"], change["user"], change["rows"]]),
        json!(["DELETE FROM t", "ann", 1])
    );
    let (entry, time) = (&change["entry"].to_string(), change["time"].as_str().unwrap());
    assert!(run(&["query", "--before", entry, "SELECT v FROM t"]).contains("fiona"));
    assert!(!run(&["query", "--at", time, "SELECT v FROM t"]).contains("fiona"));
    assert!(run(&["diff", "--sql", "live", &format!("before:{entry}")]).contains("fiona"));
    run(&["restore", "--table", "t", "--before", entry]);
    assert_eq!(server.query("SELECT v, a FROM t, other"), json!([["fiona", 1]]));
    run(&["restore", "--before", entry]);
    assert_eq!(contents(&server), before);

    assert_refused(restored(&target, &["--at", "2001-01-01"]), 2, &["before the first backup"]);
    assert_refused(restored(&target, &["--at", "2999-01-01"]), 2, &["in the future"]);
}

/// Archives some writes at a backend of type `kind`, and restores a new cluster from that archive.
fn check_round_trip(kind: &str, sub: &Value) {
    let (target, mut more) = (TestTarget::new(), archive_fields());
    (more["type"], more["sub"]) = (json!(kind), sub.clone());
    let server = start_archiving(&target.config(&more));
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    let (entry, state) = (await_archived(&server), contents(&server));
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(&server);
    assert_eq!(restored(&target, &["--at", "latest"]), Ok(contents(&server)), "{kind}");
    assert_refused(restored_after(&target, 999), 2, &["the archive ends at"]);
    let config = json!({ "type": kind, "sub": sub, "before": entry + 1 });
    let [flag, path] = restore::flags(server.temp_dir(), &config);
    assert_eq!(contents(&Options::default().flags(&[&flag, &path]).start()), state, "{kind}");
}

#[test]
fn a_bucket_at_google_holds_an_archive() {
    let mock = Mock::start();
    check_round_trip("gcs", &mock.sub("a/db.gz"));
}

#[test]
fn commands_hold_an_archive() {
    let dir = tempfile::tempdir().unwrap();
    let file = format!("{}/$QUORLITE_BACKUP_NAME", dir.path().display());
    let command = format!("cat > {file}.part && mv {file}.part {file}");
    check_round_trip(
        "exec",
        &json!({ "command": command, "fetch": format!("[ ! -e {file} ] || cat {file}") }),
    );
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_bucket_holds_an_archive_with_one_request_for_a_write() {
    let bucket = Bucket::start();
    check_round_trip("s3", &bucket.sub("a/db.gz"));
    let (target, mut more) = (TestTarget::new(), archive_fields());
    (more["type"], more["sub"]) = (json!("s3"), bucket.sub("counted.gz"));
    let server = start_archiving(&target.config(&more));
    let requests = [(); 4].map(|()| {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_archived(&server);
        bucket.proxy.count(&["counted.gz.log/0000000000"])
    });
    assert_eq!(requests[3] - requests[1], 2);
}
