//! Tests that the most common errors report their cause and the command to run next.

use std::fs;
use std::time::Duration;

use super::program::quorlite;
use crate::support::eventually;
use crate::support::server::{Options, Server};

#[test]
fn a_missing_leader_is_traced_to_the_voters_that_do_not_answer() {
    let first = Options::default().flags(&["-node-id", "one"]).start();
    let join = first.raft().to_string();
    let mut second = Options::default().flags(&["-node-id", "two", "-join", &join]).start();
    first.execute(&["CREATE TABLE t (a)"]);
    quorlite(&first, &["stepdown", "one"]).run().fails(1, "node one is already the leader");
    second.kill9();
    eventually("the leader steps down", Duration::from_secs(60), || {
        (first.get("/leader").status() == 503).then_some(())
    });
    let cause = "leader not found\nCause: voters that do not answer: two; a leader needs 2 of 2";
    let failed = quorlite(&first, &["execute", "INSERT INTO t VALUES (1)"]).run();
    failed.fails(4, cause);
    failed.fails(4, "run: quorlite doctor");
    quorlite(&first, &["--batch"]).input("SELECT * FROM t;").run().fails(4, cause);
    let reply = first.get("/db/query?q=SELECT%201");
    assert_eq!((reply.status(), reply.text().as_str()), (503, "leader not found\n"));
}

#[test]
fn verify_of_manual_backups_suggests_verifying_the_file() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t (a)"]);
    let directory = server.temp_dir().join("kept");
    fs::create_dir(&directory).unwrap();
    let url = format!("file://{}", directory.display());
    quorlite(&server, &["verify", "--from", &url]).run().fails(7, "mount it");
    let file = directory.join("night.db").display().to_string();
    quorlite(&server, &["-q", "backup", "-o", &file]).run().expect();
    for url in [url.clone(), url + "?log=off"] {
        let advice = format!("run: quorlite verify {file}\n");
        quorlite(&server, &["verify", "--from", &url]).run().fails(7, &advice);
    }
    quorlite(&server, &["verify", &file]).run().expect();
}
