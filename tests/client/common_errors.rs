//! Tests that the most common errors report their cause and the command to run next.
//!
//! These are quick tests.

use std::fs;
use std::time::Duration;

use super::program::{quorlite, quorlite_alone};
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

#[test]
fn backup_and_backups_point_to_each_other_for_keep_and_from() {
    let home = tempfile::tempdir().unwrap();
    for (line, advice) in [
        ("backup -o app-%Y.db --keep 30d", "`quorlite backups add URL --keep 30d`"),
        ("backup -o app.db --from file:///nas", "`quorlite backups --from URL`"),
        ("backup -o app.db --from s3://bucket/app", "`quorlite backups --from URL`"),
        ("backups add file:///nas --keep 7", "`quorlite backup -o app-%Y%m%d.db --keep 7`"),
        ("backups now --keep 7", "`quorlite backup -o app-%Y%m%d.db --keep 7`"),
        ("backups --from any", "`quorlite backup --from any FILE`"),
        ("backups --from http://127.0.0.1:1", "`quorlite backup --from any FILE`"),
        ("backups now --from leader", "`quorlite backup --from any FILE`"),
    ] {
        let words = Vec::from_iter(["-p", "1"].into_iter().chain(line.split(' ')));
        quorlite_alone(home.path(), &words).run().fails(2, advice);
    }
}

#[test]
fn a_wrong_password_is_distinguished_from_a_missing_permission() {
    let server = Server::fresh();
    let run = |login: &str, words: &[&str]| {
        quorlite(&server, words).environment("QUORLITE_USER", login).run()
    };
    let add = |login: &str, name, perms| {
        format!("{name}:{}", run(login, &["users", "add", name, perms]).expect().trim())
    };
    let admin = add("", "admin", "all");
    let ann = add(&admin, "ann", "query");
    let (admin, ann) = (admin.as_str(), ann.as_str());
    let wrong = run("ann:wrong", &["status"]);
    wrong.fails(5, "the password of ann is wrong, or there is no such user");
    assert_eq!(run("eve:wrong", &["status"]).stderr.replace("eve", "ann"), wrong.stderr);
    let refused = run(ann, &["status"]);
    refused.fails(5, "ann lacks the permission status");
    let advice = refused.stderr.rsplit_once("quorlite ").unwrap().1;
    let mut grant: Vec<_> = advice.split_whitespace().collect();
    assert_eq!((grant[3], grant.pop()), ("query,status", Some("ADMIN")));
    grant.push(admin);
    run("", &grant).expect();
    run(ann, &["status"]).expect();
}

#[test]
fn a_mistyped_command_or_option_gets_the_similar_name() {
    let home = tempfile::tempdir().unwrap();
    quorlite_alone(home.path(), &["tabels"]).run().fails(2, "'tables'");
    quorlite_alone(home.path(), &["dump", "--compres"]).run().fails(2, "'--compress'");
}

#[test]
fn an_option_of_another_tool_is_not_taken_for_a_request_for_help() {
    let home = tempfile::tempdir().unwrap();
    let run = |words: &[&str]| quorlite_alone(home.path(), words).run();
    for line in [
        &["-h", "db1", "backup", "a.db"][..],
        &["-h", "localhost"],
        &["tables", "-h", "127.0.0.1:4001"],
    ] {
        run(line).fails(2, "Use -H for the host");
    }
    run(&["query", "-header", "SELECT 1"]).fails(2, "Use --headers");
    for line in
        [&["-h", "backups", "add"][..], &["backups", "-h", "add"], &["sqlite3", "-h", "a", "b"]]
    {
        assert!(run(line).expect().contains("Usage:"), "{line:?}");
    }
}
