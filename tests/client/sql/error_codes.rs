//! Tests that the handling of an error depends on its code, and never on message text that a user
//! can choose, for example in a trigger.

use serde_json::json;

use crate::client::program::quorlite;
use crate::support::server::{Options, Server};

/// Misleading messages. Each is part of some real error message.
const WORDS: [&str; 9] = [
    "not authorized",
    "not authorized: this statement needs the permission execute",
    "no such table: t",
    "database or disk is full",
    "this needs more memory than the node has for one request",
    "raise -memory-max",
    "leadership lost",
    "not leader",
    "x; the output is incomplete",
];

/// Starts a server whose table `t` rejects every value but `good`, with the value as the error
/// message.
fn with_trigger() -> Server {
    let server = Server::fresh();
    server.execute(&[
        "CREATE TABLE t(a NOT NULL)",
        "CREATE TRIGGER r BEFORE INSERT ON t WHEN new.a <> 'good'
         BEGIN SELECT RAISE(ROLLBACK, new.a); END",
    ]);
    server
}

#[test]
fn a_follower_passes_on_the_codes_that_a_request_asks_for() {
    let leader = with_trigger();
    let server = Options::default().flags(&["-join", &leader.raft().to_string()]).start();
    for (path, sql, code, cause) in [
        ("execute", "INSERT INTO t VALUES('no such table: t')", "SQLITE_CONSTRAINT_TRIGGER", None),
        ("request", "INSERT INTO t VALUES(NULL)", "SQLITE_CONSTRAINT_NOTNULL", Some("not-null")),
        ("execute", "ATTACH 'a' AS a", "SQLITE_AUTH", Some("forbidden")),
        ("execute", "BEGIN; DELETE FROM t", "SQLITE_ABORT", None),
        ("query", "SELECT * FROM u", "SQLITE_ERROR", Some("no-table")),
        ("query", "SELECT zeroblob(2e9)", "SQLITE_TOOBIG", None),
    ] {
        let result = |query| {
            let reply = server.post(&format!("/db/{path}{query}"), &json!(["SELECT 1", sql]));
            reply.json()["results"][1].take()
        };
        let (with, without) = (result("?codes"), result("?errors=v1"));
        assert_eq!((with["code"].as_str(), with["cause"].as_str()), (Some(code), cause), "{with}");
        assert_eq!(without, json!({ "error": with["error"] }));
    }
}

#[test]
fn import_follow_skips_a_rejected_row_whatever_the_message() {
    let server = with_trigger();
    let input = format!("a\n{}\ngood\n", WORDS.join("\n"));
    let ran = quorlite(&server, &["import", "--follow", "-", "t"]).input(input).run();
    assert_eq!(server.query("SELECT a FROM t"), json!([["good"]]), "{ran:?}");
}

#[test]
fn a_trigger_message_does_not_change_the_exit_status() {
    let server = with_trigger();
    for words in WORDS {
        let sql = format!("INSERT INTO t VALUES('{words}');");
        quorlite(&server, &["execute", "--queue", "--wait", &sql]).run().fails(1, words);
        quorlite(&server, &["script", "-"]).input(&sql).run().fails(1, words);
        let ran = quorlite(&server, &[]).input(format!("SELECT * FROM \"{words}\"\n")).run();
        assert_eq!(ran.status, Some(1), "{ran:?}");
        assert_eq!(server.post("/db/execute", &json!(["BEGIN", sql])).status(), 200, "{words}");
    }
}

#[test]
fn a_name_makes_no_statement_incomplete_or_malformed() {
    let server = Server::fresh();
    let input = "SELECT * FROM \"incomplete input\"\nSELECT 4700 + 11\n";
    let ran = quorlite(&server, &["--keep-going"]).input(input).run();
    assert!(ran.status == Some(1) && ran.stdout.contains("| 4711 "), "{ran:?}");
    assert!(server.post("/db/sql", &json!(["SELECT * FROM \"syntax error\""])).is_success());
}
