//! Tests that the Raft log holds no value that never reached the database, such as the parameter of
//! a read or of a failed write. Every such value in these tests contains `SECRET`.

use std::fs;

use serde_json::{Value, json};

use crate::support::hrana::Stream;
use crate::support::server::{Options, Server};

fn start(flags: &[&str]) -> Server {
    let server = Options::default().flags(flags).start();
    server.execute(&["CREATE TABLE t(a UNIQUE); CREATE VIEW v AS SELECT a FROM t;
        CREATE TRIGGER i INSTEAD OF INSERT ON v BEGIN INSERT INTO t VALUES(new.a); END"]);
    server
}

/// Returns each occurrence of `SECRET` in the Raft log's files, with the text that follows it.
fn secrets(server: &Server) -> Vec<String> {
    let files = fs::read_dir(server.directory().join("raft")).expect("there is a log");
    let read = |file: std::io::Result<fs::DirEntry>| fs::read(file?.path());
    let bytes: Vec<u8> = files.flat_map(|file| read(file).expect("it is a file")).collect();
    let log = String::from_utf8_lossy(&bytes);
    assert!(log.contains("CREATE VIEW v"), "the log is readable");
    log.match_indices("SECRET").map(|(at, _)| log[at..].chars().take(24).collect()).collect()
}

/// The SQL and the parameters of the statements in the last entry that changed something.
fn last_entry(server: &Server) -> Value {
    let history = server.get("/db/history").json();
    let changes = history["changes"].as_array().expect("it is a list");
    let last = changes.iter().rev().filter(|change| change["entry"] == changes[0]["entry"]);
    last.map(|change| json!([change["sql"], change["parameters"]])).collect()
}

const INSERT: &str = "INSERT INTO t VALUES(?)";

#[test]
fn only_the_values_of_lasting_writes_are_listed() {
    let (server, out) = (start(&[]), json!(["left out"]));
    for (target, kept) in [("execute", 1), ("request", 2), ("execute?queue&wait", 3)] {
        let request = json!([
            [INSERT, kept, "SECRET-spare"],
            "",
            ["SELECT 1 FROM t WHERE a=? OR a='SECRET-literal'", "SECRET-read"],
            ["UPDATE t SET a=a WHERE a=:a", {"a": "SECRET-no-row"}],
            ["INSERT INTO nosuch VALUES(?)", "SECRET-failed"],
            ["INSERT INTO v VALUES(:a)", {"a": -kept, "b": "SECRET-unused"}],
            ["INSERT INTO v VALUES(?)", kept + 10],
            [format!("CREATE TABLE c{kept} AS SELECT ? a"), "schema"],
            "INSERT INTO t SELECT max(a) + 100 FROM t; SELECT 'SECRET-second'",
        ]);
        assert_eq!(server.post(&format!("/db/{target}"), &request).status(), 200);
        let expected = json!([
            [INSERT, [kept, out]],
            ["SELECT ? FROM t WHERE a=? OR a=?", [out]],
            ["UPDATE t SET a=a WHERE a=:a", [out]],
            ["INSERT INTO nosuch VALUES(?)", [out]],
            ["INSERT INTO v VALUES(:a)", [{"a": -kept}, out]],
            ["INSERT INTO v VALUES(?)", [kept + 10]],
            [request[7][0], ["schema"]],
            ["INSERT INTO t SELECT max(a) + 100 FROM t; SELECT ?", [out]],
        ]);
        assert_eq!(last_entry(&server), expected, "{target}");
    }
    assert_eq!(secrets(&server), [""; 0]);
}

#[test]
fn values_of_rolled_back_or_failed_statements_are_left_out() {
    let server = start(&[]);
    let (lost, long) = (json!([INSERT, "SECRET"]), "SECRET".repeat(20_000));
    let undone = json!([
        [INSERT, 1],
        "SAVEPOINT 'a'",
        [INSERT, 2],
        "SAVEPOINT b",
        lost,
        "ROLLBACK TO B",
        "RELEASE a"
    ]);
    server.post("/db/execute", &undone);
    let listed = last_entry(&server);
    let parameters = [0, 2, 4].map(|at| &listed[at][1]);
    assert_eq!(json!(parameters), json!([[1], [2], [["left out"]]]));
    for (target, request) in [
        ("execute?transaction", json!([lost, [INSERT, 1], lost])),
        ("execute", json!(["BEGIN", lost, "ROLLBACK"])),
        ("execute", json!(["BEGIN", lost])),
        ("execute", json!(["BEGIN", lost, "INSERT OR ROLLBACK INTO t VALUES(1)"])),
        ("execute", json!(["BEGIN; INSERT INTO t VALUES('SECRET'); ROLLBACK"])),
        ("execute", json!([["INSERT INTO nosuch VALUES(?)", long]])),
        ("execute", json!([format!("INSERT INTO nosuch VALUES('{long}')")])),
        ("query?level=strong", json!([["SELECT 'SECRET', ?", "SECRET"]])),
    ] {
        assert_eq!(server.post(&format!("/db/{target}"), &request).status(), 200);
        assert_eq!(secrets(&server), [""; 0], "{target} {:.200}", request.to_string());
    }
    server.post_bytes("/db/load", b"INSERT INTO t VALUES('SECRET'); INSERT INTO nosuch VALUES(1);");
    assert_eq!(secrets(&server), [""; 0]);
    assert_eq!(server.value("SELECT count(*) FROM t"), 2);
}

/// SQLite spills a large transaction into free pages before it ends, and does not restore those
/// pages on a rollback.
#[test]
fn a_large_transaction_that_fails_changes_no_page() {
    let server = start(&[]);
    server.execute(&["CREATE TABLE u AS SELECT zeroblob(9000000) a", "DELETE FROM u"]);
    // Compact the large log now, or a pause could compact it between the two reads of the history.
    server.request("POST", "/snapshot?trailing_logs=0", &[], b"");
    let (before, history) = (server.get("/db/backup").body, server.get("/db/history").json());
    let large = json!(["INSERT INTO u VALUES(replace(hex(zeroblob(1400000)), '00', ?))", "SECRET"]);
    server.post("/db/execute?transaction", &json!([large, "nonsense"]));
    assert!(server.get("/db/backup").body == before);
    assert_eq!(server.get("/db/history").json()["changes"], history["changes"]);
    server.execute(&["INSERT INTO u VALUES(zeroblob(9000000))"]);
    assert_eq!(server.value("PRAGMA integrity_check"), "ok");
}

#[test]
fn a_transaction_across_requests_keeps_what_it_committed() {
    let server = start(&[]);
    let mut stream = Stream::to(server.http());
    stream.send(&[json!({"type": "store_sql", "sql_id": 1, "sql": INSERT})]).unwrap();
    let text = |value| json!({"type": "text", "value": value});
    let named = json!([{"name": "a", "value": text("SECRET-named")}]);
    for statement in [
        json!({"sql": "BEGIN"}),
        json!({"sql_id": 1, "args": [text("kept")]}),
        json!({"sql": "SELECT ?", "args": [text("SECRET-read")]}),
        json!({"sql": "SAVEPOINT s"}),
        json!({"sql_id": 1, "args": [text("SECRET-undone")]}),
        json!({"sql": "ROLLBACK TO s"}),
        json!({"sql": "DELETE FROM t WHERE a=:a", "named_args": named}),
        json!({"sql": "INSERT INTO nosuch VALUES('SECRET-failed')"}),
        json!({"sql": "INSERT INTO v VALUES(?)", "args": [text("view")]}),
        json!({"sql": "COMMIT"}),
    ] {
        stream.send(&[json!({"type": "execute", "stmt": statement})]).unwrap();
    }
    let listed = last_entry(&server);
    let parameters: Value =
        listed.as_array().unwrap().iter().map(|change| change[1].clone()).collect();
    let out = json!([["left out"]]);
    assert_eq!(parameters, json!([[], ["kept"], [], out, [], out, out, ["view"], []]));
    let steps = ["DELETE FROM t WHERE a='SECRET'", "INSERT INTO t VALUES(1)"];
    let steps = steps.map(|sql| json!({"stmt": {"sql": sql}}));
    stream.send(&[json!({"type": "batch", "batch": {"steps": steps}})]).unwrap();
    assert_eq!(
        last_entry(&server),
        json!([["DELETE FROM t WHERE a=?", out], [steps[1]["stmt"]["sql"], []]])
    );
    assert_eq!(secrets(&server), [""; 0]);
}

#[test]
fn requests_that_run_together_are_told_apart() {
    let server = start(&[]);
    std::thread::scope(|scope| {
        for writer in 0..8 {
            let server = &server;
            scope.spawn(move || {
                for round in 0..10 {
                    server.post("/db/execute", &json!([[INSERT, writer * 10 + round]]));
                    server.post("/db/execute", &json!([["DELETE FROM t WHERE a=?", "SECRET"]]));
                }
            });
        }
    });
    let history = server.get("/db/history").json();
    let inserts =
        history["changes"].as_array().unwrap().iter().filter(|change| change["sql"] == INSERT);
    let kept: Vec<bool> = inserts.map(|change| change["parameters"][0].is_number()).collect();
    assert!(!kept.is_empty() && !kept.contains(&false), "{history}");
    assert_eq!(secrets(&server), [""; 0]);
}

#[test]
fn a_flag_leaves_out_all_parameters() {
    let server = start(&["-history-no-parameters"]);
    let sql = "INSERT INTO t VALUES(length(?) + 1)";
    let expected = json!([[sql, [["left out"]]]]);
    for secret in ["SECRET".to_owned(), "SECRET".repeat(20_000)] {
        server.post("/db/execute", &json!([[sql, secret]]));
        assert_eq!(last_entry(&server), expected);
    }
    let statement = json!({"sql": sql, "args": [{"type": "text", "value": "SECRET-session"}]});
    Stream::to(server.http()).send(&[json!({"type": "execute", "stmt": statement})]).unwrap();
    assert_eq!((last_entry(&server), server.value("SELECT count(*) FROM t")), (expected, json!(3)));
    assert_eq!(secrets(&server), [""; 0]);
}
