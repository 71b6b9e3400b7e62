//! Tests that another program cannot write to the database file of a running node.

use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;
use rustix::process::Signal;
use serde_json::json;

use crate::client::program::quorlite;
use crate::support::server::{Options, START_MAX, Server};
use crate::support::{database, eventually};

fn with_a_row() -> Server {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(v); INSERT INTO t VALUES('ours')"]);
    assert_eq!(server.post_bytes("/snapshot?trailing_logs=1", b"").status(), 200, "a checkpoint");
    server
}

fn restored() -> Server {
    let server = with_a_row();
    quorlite(&server, &["backup", "copy.db"]).run().expect();
    quorlite(&server, &["restore", "--yes", "copy.db"]).run().expect();
    server
}

fn open_live(server: &Server) -> Connection {
    let dir = server.directory().join("db");
    let checkpoint = quorlite::engine::files::mark::Mark::read(&dir).expect("there is a mark");
    let file = database::open(&checkpoint.path(&dir));
    assert_eq!(database::rows(&file, "SELECT * FROM t").len(), 1, "it can be read");
    file.busy_timeout(Duration::ZERO).expect("it can be set");
    file
}

fn assert_barred(file: Connection, server: &mut Server) {
    let wal = format!("{}-wal", file.path().expect("it is a file"));
    for sql in ["INSERT INTO t VALUES('direct')", "VACUUM", "PRAGMA journal_mode=DELETE"] {
        assert!(file.execute_batch(sql).is_err(), "{sql}");
    }
    let is_busy = file.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0));
    assert_eq!(is_busy, Ok(true), "a checkpoint");
    drop(file);
    assert!(Path::new(&wal).exists(), "the close has removed the WAL");
    server.execute(&["INSERT INTO t VALUES('later')"]);
    server.restart();
    assert_eq!(server.query("SELECT v FROM t"), json!([["ours"], ["later"]]), "the rows");
}

fn others_cannot_write(mut server: Server) {
    assert_barred(open_live(&server), &mut server);
}

#[test]
fn server_start_with_another_writer() {
    others_cannot_write(with_a_row());
}

#[test]
fn server_start_with_another_writer_after_a_restore() {
    others_cannot_write(restored());
}

#[test]
fn server_start_with_another_writer_after_an_undo() {
    let server = restored();
    quorlite(&server, &["undo", "--yes"]).run().expect();
    others_cannot_write(server);
}

#[test]
fn server_start_with_another_writer_after_a_snapshot_from_the_leader() {
    let leader = restored();
    let flags = ["-raft-non-voter", "-join", &leader.raft().to_string()];
    let replica = Options::default().flags(&flags).start();
    eventually("a snapshot", START_MAX, || replica.log().find("took over the leader's database"));
    others_cannot_write(replica);
}

#[test]
fn server_start_with_another_writer_that_came_first() {
    let mut server = with_a_row();
    server.terminate(Signal::TERM);
    let file = open_live(&server);
    file.execute_batch("BEGIN IMMEDIATE").unwrap();
    assert!(!server.start_or_exit());
    file.execute_batch("ROLLBACK").unwrap();
    server.start();
    assert_barred(file, &mut server);
}
