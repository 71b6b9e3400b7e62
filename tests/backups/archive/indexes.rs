//! Tests databases with a corrupt SQL index. Every way of restoring one refuses it in the same way,
//! but backups are still kept, because `restore --reindex` can recover their rows.

use std::fs;

use rusqlite::Connection;
use serde_json::{Value, json};

use super::{
    applied_index, archive_fields, assert_refused, await_archived, await_backup_at, client,
    restored,
};
use crate::backups::test_target::{TestTarget, WAIT_MAX, status};
use crate::support::server::{Options, Server};
use crate::support::{database, eventually};

const ROWS: &str = "CREATE TABLE t(a, b); INSERT INTO t VALUES(1, 5), (2, 6), (3, 6);
    CREATE INDEX i ON t(a); CREATE INDEX j ON t(a)";

const BROKEN_INDEX_MESSAGES: [&str; 2] = ["row 1 missing from index i", "restore --reindex"];

/// Creates a database whose indexes `i` and `j` really index column `a`, but are declared with the
/// given SQL. Returns its path.
fn create_with_index_sql(target: &TestTarget, name: &str, [i, j]: [&str; 2]) -> String {
    let path = target.sibling(name);
    database::create(&path, ROWS);
    let sql = format!(
        "PRAGMA writable_schema=ON;
         UPDATE sqlite_schema SET sql = iif(name = 'i', '{i}', '{j}') WHERE type = 'index'"
    );
    Connection::open(&path).and_then(|file| file.execute_batch(&sql)).expect("the test is right");
    path.to_str().expect("it is text").to_owned()
}

fn run(target: &TestTarget, server: &Server, words: &[&str]) -> (i32, String) {
    let port = server.http().port().to_string();
    let (status, _, stderr) =
        client(target, &[&["-q", "-H", "127.0.0.1", "-p", &port], words].concat());
    (status, stderr)
}

#[track_caller]
fn assert_outcome((actual_status, stderr): (i32, String), status: i32, words: &[&str]) {
    assert!(
        actual_status == status && words.iter().all(|word| stderr.contains(word)),
        "{actual_status}: {stderr}"
    );
}

fn assert_repaired(server: &Server) {
    assert_eq!(server.value("PRAGMA integrity_check"), json!("ok"), "the indexes");
    let rows = server.query("SELECT a FROM t INDEXED BY i WHERE b = 6");
    assert_eq!(rows, json!([[2], [3]]), "the rows");
}

#[test]
fn a_file_with_a_broken_index_is_refused_unless_it_is_reindexed() {
    let (target, server) = (TestTarget::new(), Server::fresh());
    let other = "CREATE INDEX j ON t(a)";
    let bad = create_with_index_sql(&target, "bad.db", ["CREATE INDEX i ON t(b)", other]);
    let bytes = fs::read(&bad).unwrap();
    for options in [&[][..], &["--dry-run"], &["--no-verify"], &["--table", "t"]] {
        assert_outcome(
            run(&target, &server, &[&["restore", &bad], options].concat()),
            7,
            &BROKEN_INDEX_MESSAGES,
        );
    }
    assert_outcome(run(&target, &server, &["restore", &bad, "--reindex", "--dry-run"]), 0, &[]);
    let twice =
        create_with_index_sql(&target, "twice.db", ["CREATE UNIQUE INDEX i ON t(b)", other]);
    assert_outcome(
        run(&target, &server, &["restore", &twice, "--reindex"]),
        7,
        &["rows repeat", "t.b"],
    );
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), json!(0));
    for options in [&["--table", "t", "--yes"][..], &[], &["--delta"]] {
        server.execute(&["DROP TABLE IF EXISTS t"]);
        let words = [&["restore", &bad, "--reindex"], options].concat();
        assert_outcome(run(&target, &server, &words), 0, &["a copy with new indexes is used"]);
        assert_repaired(&server);
    }
    assert_eq!(fs::read(&bad).unwrap(), bytes, "the file stays as it is");
}

#[test]
fn backups_with_a_broken_index_are_kept_but_marked_unverified() {
    let target = TestTarget::new();
    let server =
        Options::default().flags(&["-auto-backup", &target.config(&archive_fields())]).start();
    // SQLite cannot check the indexes of a table while one of them needs an unknown function.
    let bad = create_with_index_sql(
        &target,
        "bad.db",
        ["CREATE INDEX i ON t(b)", "CREATE INDEX j ON t(mine(a))"],
    );
    assert_outcome(run(&target, &server, &["restore", &bad]), 0, &[]);
    await_backup_at(&server, applied_index(&server));
    server.execute(&["DROP INDEX j"]);
    let before = (await_archived(&server) + 1).to_string();
    assert_refused(restored(&target, &["--before", &before]), 7, &BROKEN_INDEX_MESSAGES);
    restored(&target, &["--before", &before, "--reindex"]).unwrap();

    let copy = target.sibling("copy.gz").to_str().unwrap().to_owned();
    let taken = run(&target, &server, &["backup", "--compress", "-o", &copy]);
    assert_outcome(
        taken,
        0,
        &["kept, but not verified", BROKEN_INDEX_MESSAGES[0], BROKEN_INDEX_MESSAGES[1]],
    );
    let sidecar: Value =
        serde_json::from_slice(&fs::read(format!("{copy}.json")).unwrap()).unwrap();
    assert_eq!(sidecar["verified"], json!(false));

    let (mut server, plain) = (server, TestTarget::new());
    server.change_flags(&["-auto-backup", &plain.config(&json!({}))]);
    server.restart();
    eventually("a backup", WAIT_MAX, || (status(&server)["last_verified"] == false).then_some(()));
    server.await_line("the automatic backup is kept, but not verified");
    let scheduled = plain.dir().join("b.gz");
    for source in [&[copy.as_str()][..], &[scheduled.to_str().unwrap()], &["--before", &before]] {
        let fresh = Server::fresh();
        assert_outcome(
            run(&target, &fresh, &[&["restore"], source].concat()),
            7,
            &BROKEN_INDEX_MESSAGES,
        );
        assert_outcome(run(&target, &fresh, &[&["restore", "--reindex"], source].concat()), 0, &[]);
        assert_repaired(&fresh);
    }
    server.execute(&["REINDEX"]);
    assert_repaired(&server);
}
