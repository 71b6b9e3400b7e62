//! Moving in from rqlite. Plain SQLite makes files with rqlite's names.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;
use serde_json::json;

use crate::support::database;
use crate::support::server::{Options, Server, run};

const FILES: [&str; 3] = ["raft.db", "db.sqlite", "db.sqlite-wal"];

/// Leaves two rows. If rqlite `was_killed`, only the WAL has the second.
fn leave_files(server: &Server, was_killed: bool) {
    let (directory, made) = (server.directory(), tempfile::tempdir().expect("a folder"));
    let connection = Connection::open(made.path().join("db.sqlite")).expect("it opens");
    let checkpoint = "PRAGMA wal_checkpoint(TRUNCATE);";
    let sql = format!(
        "PRAGMA journal_mode=WAL; CREATE TABLE t(v); INSERT INTO t VALUES (1); {checkpoint} \
         INSERT INTO t VALUES (2); {}",
        if was_killed { "" } else { checkpoint }
    );
    connection.execute_batch(&sql).expect("the SQL runs");
    fs::create_dir_all(directory.join("raft")).expect("a folder can be made");
    fs::write(made.path().join("raft.db"), "log").expect("a file can be written");
    leave_snapshot(server, 9, &["1"]);
    for name in FILES {
        fs::copy(made.path().join(name), directory.join(name)).expect("a file can be copied");
    }
}

fn leave_snapshot(server: &Server, entry: u64, ids: &[&str]) {
    let folder = server.directory().join(format!("wsnapshots/2-{entry}-1"));
    let members: Vec<_> = ids.iter().map(|id| json!({"ID": id})).collect();
    let about = json!({"Index": entry, "Configuration": {"Servers": members}});
    fs::create_dir_all(&folder).expect("a folder can be made");
    fs::write(folder.join("meta.json"), about.to_string()).expect("a file can be written");
}

fn rqlite(was_killed: bool) -> Server {
    let server = Options::default().build();
    leave_files(&server, was_killed);
    server
}

fn contents(directory: &Path) -> [Vec<u8>; 3] {
    FILES.map(|name| fs::read(directory.join(name)).expect("the file is there"))
}

fn command(word: &str, server: &Server, code: i32, words: &str) {
    let (ended, out, err) = run(&[word, server.directory().to_str().expect("a path is text")]);
    assert!(ended == Some(code) && err.contains(words), "{ended:?}: {out}{err}");
}

fn refuses(server: &mut Server, words: &str) {
    server.spawn();
    assert_eq!(server.wait(Duration::from_secs(60)).code(), Some(1), "{}", server.log());
    server.kill9();
    assert!(server.log().contains(words), "{}", server.log());
    assert!(!server.directory().join("identity").exists(), "no cluster was founded");
}

#[test]
fn a_node_starts_on_rqlites_data_only_after_adopt() {
    for (was_killed, code, words) in [(false, 0, "is ready"), (true, 3, "WAL was not empty")] {
        let mut server = rqlite(was_killed);
        let before = contents(server.directory());
        refuses(&mut server, "quorlited adopt");
        command("adopt", &server, code, words);
        server.start();
        assert_eq!(server.value("SELECT sum(v) FROM t"), 3);
        server.execute(&["INSERT INTO t VALUES (4)"]);
        server.kill9();
        command("adopt", &server, 1, "quorlited forget");
        server.start();
        assert_eq!(server.value("SELECT sum(v) FROM t"), 7);
        assert_eq!(contents(server.directory()), before);
    }
}

#[test]
fn an_adopted_copy_is_loaded_only_if_it_is_current_and_the_node_is_alone() {
    let mut server = rqlite(false);
    command("adopt", &server, 0, "is ready");
    fs::write(server.directory().join("raft.db"), "a longer log").unwrap();
    refuses(&mut server, "has changed since it was adopted");
    command("adopt", &server, 0, "is ready");
    let own = server.raft().to_string();
    server.change_flags(&["-bootstrap-expect", "3", "-join", &own]);
    refuses(&mut server, "must begin a cluster alone");
    server.change_flags(&[]);
    server.start();
    assert_eq!(server.value("SELECT sum(v) FROM t"), 3);
}

#[test]
fn an_outdated_copy_is_not_loaded_after_a_start_that_ended_early() {
    let (adopted, mut server) = (rqlite(false), Server::fresh());
    command("adopt", &adopted, 0, "is ready");
    server.kill9();
    leave_files(&server, false);
    fs::rename(adopted.directory().join("restore"), server.directory().join("restore")).unwrap();
    fs::write(server.directory().join("raft.db"), "a longer log").unwrap();
    server.spawn();
    assert_eq!(server.wait(Duration::from_mins(1)).code(), Some(1));
    assert!(server.log().contains("has changed since it was adopted"), "{}", server.log());
}

#[test]
fn a_node_that_may_have_followed_is_adopted_with_a_doubt() {
    let server = rqlite(false);
    leave_snapshot(&server, 11, &["1", "2", "3"]);
    command("adopt", &server, 3, "one of 3 nodes");
    command("adopt", &server, 3, "entry 11");
    fs::remove_dir_all(server.directory().join("wsnapshots")).unwrap();
    command("adopt", &server, 3, "no snapshot");
}

#[test]
fn an_interrupted_adopt_counts_for_nothing() {
    let mut server = rqlite(false);
    for (folder, file) in [("adopting", "db.sqlite-wal"), ("restore", "copy")] {
        fs::create_dir(server.directory().join(folder)).unwrap();
        fs::write(server.directory().join(folder).join(file), "half").unwrap();
    }
    refuses(&mut server, "holds rqlite's data");
    command("adopt", &server, 0, "is ready");
    server.start();
    assert_eq!(server.value("SELECT sum(v) FROM t"), 3);
}

#[test]
fn adopt_refuses_what_it_cannot_trust() {
    let mut server = rqlite(false);
    let directory = server.directory().to_owned();
    let log = File::open(directory.join("raft.db")).unwrap();
    flock(&log, FlockOperation::LockExclusive).unwrap();
    command("adopt", &server, 1, "rqlited is running");
    flock(&log, FlockOperation::Unlock).unwrap();
    fs::write(directory.join("raft/peers.json"), "[]").unwrap();
    command("adopt", &server, 1, "move that file away");
    fs::remove_file(directory.join("raft/peers.json")).unwrap();
    let whole = fs::read(directory.join("db.sqlite")).unwrap();
    for length in [whole.len() / 2, 0] {
        fs::write(directory.join("db.sqlite"), &whole[..length]).unwrap();
        command("adopt", &server, 1, "is not adopted");
    }
    fs::remove_file(directory.join("db.sqlite")).unwrap();
    command("adopt", &server, 1, "has no db.sqlite");
    refuses(&mut server, "holds rqlite's data");
    fs::remove_file(directory.join("raft.db")).unwrap();
    command("adopt", &server, 1, "not a data directory of rqlite");
    assert_eq!(run(&["adopt", "one", "two"]).0, Some(2));
}

#[test]
fn a_cluster_beside_rqlites_files_keeps_starting() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t(v)", "INSERT INTO t VALUES (10)"]);
    server.terminate(Signal::TERM);
    leave_files(&server, false);
    server.start();
    assert_eq!(server.value("SELECT sum(v) FROM t"), 10);
    assert!(server.log().contains("also holds rqlite's files"), "{}", server.log());
    server.terminate(Signal::TERM);
    command("forget", &server, 0, "nothing was deleted");
    command("adopt", &server, 0, "is ready");
    server.start();
    assert_eq!(server.value("SELECT sum(v) FROM t"), 3);
}

#[test]
fn auto_restore_finds_the_newest_timestamped_backup() {
    let folder = tempfile::tempdir().unwrap();
    let store = |name: &str, value: u8| {
        let sql = format!("CREATE TABLE t(v); INSERT INTO t VALUES ({value})");
        database::create(&folder.path().join(name), &sql);
    };
    let restored = || {
        let path = folder.path().join("restore.json");
        let sub = json!({"dir": folder.path(), "name": "app.db"});
        fs::write(&path, json!({"version": 1, "type": "file", "sub": sub}).to_string()).unwrap();
        let server = Options::default().flags(&["-auto-restore", path.to_str().unwrap()]).start();
        server.value("SELECT v FROM t")
    };
    store("20250101000000_app.db", 1);
    store("20250301000000_app.db", 2);
    store("20250201000000_app.db", 3);
    store("20260101000000_other_app.db", 4);
    store("2027_app.db", 5);
    assert_eq!(restored(), 2);
    store("app.db", 6);
    assert_eq!(restored(), 6, "a file of the configured name comes first");
}

#[test]
fn an_empty_folder_of_extensions_and_a_queued_null_are_accepted() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join(".keep"), "").unwrap();
    let flags = ["-extensions-path", folder.path().to_str().unwrap()];
    let server = Options::default().flags(&flags).start();
    assert!(server.log().contains("has no extensions"), "{}", server.log());
    let reply = server.post("/db/execute?queue&wait", &json!(null));
    assert_eq!(reply.status(), 200);
    assert!(reply.json()["sequence_number"].is_u64());
    assert_eq!(server.post("/db/execute", &json!(null)).status(), 400);
}
