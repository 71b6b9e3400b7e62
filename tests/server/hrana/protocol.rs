//! Tests the Hrana protocol: the formats of requests and responses, batons (the tokens that
//! continue a session) and permissions.
//!
//! These are quick tests.

use serde_json::{Value, json};

use super::{orders, start_shop};
use crate::support::hrana::{Stream, execute, rows_of};
use crate::support::server::Options;

fn step(sql: &str, condition: &Value) -> Value {
    json!({ "stmt": { "sql": sql }, "condition": condition })
}

fn after(kind: &str, step: usize) -> Value {
    json!({ "type": kind, "step": step })
}

#[test]
fn values_come_back_as_they_went_in() {
    let (_server, mut stream) = start_shop(&[]);
    let values = json!([
        {"type": "null"},
        {"type": "integer", "value": "-9223372036854775808"},
        {"type": "float", "value": 2.0},
        {"type": "text", "value": "x'00' \u{0}\u{e9}"},
        {"type": "blob", "base64": "/w"},
    ]);
    stream.all(&["CREATE TABLE t(a, b, c, d DATETIME, e VarChar(3))"]);
    let insert = json!({"sql": "INSERT INTO t VALUES(?, ?, ?, ?, ?) RETURNING *", "args": values});
    let sent = [json!({"type": "execute", "stmt": insert}), execute("SELECT * FROM t")];
    let results = stream.send(&sent).unwrap();
    let [inserted, read] = [0, 1].map(|index| &results[index]["response"]["result"]);
    assert_eq!((&inserted["rows"][0], &read["rows"][0]), (&values, &values));
    let counts = |result: &Value| {
        json!([result["affected_row_count"], result.get("last_insert_rowid").unwrap()])
    };
    assert_eq!([inserted, read].map(counts), [json!([1, "1"]), json!([0, null])]);
    assert_eq!(read["cols"][0], json!({"name": "a", "decltype": null}));
    assert_eq!(read["cols"][4], json!({"name": "e", "decltype": "VarChar(3)"}));
}

#[test]
fn arguments_must_match_the_parameters() {
    let (_server, mut stream) = start_shop(&[]);
    let argument = json!({"type": "integer", "value": "1"});
    let named_args = |name: &str| json!([{ "name": name, "value": argument }]);
    for (statement, expected) in [
        (
            json!({"sql": "SELECT ?3, ?1", "args": [argument, argument, argument], "named_args": []}),
            None,
        ),
        (json!({"sql": "SELECT :_a, :_a", "named_args": named_args("_a")}), None),
        (json!({"sql": "SELECT @a", "named_args": named_args("@a")}), None),
        (json!({"sql": "EXPLAIN SELECT ?"}), None),
        (json!({"sql": "SELECT ?"}), Some("ARGS_INVALID")),
        (json!({"sql": "SELECT 1", "args": [argument]}), Some("ARGS_INVALID")),
        (json!({"sql": "SELECT :a", "named_args": named_args("b")}), Some("ARGS_INVALID")),
        (
            json!({"sql": "SELECT :a", "args": [argument], "named_args": named_args("a")}),
            Some("ARGS_BOTH_POSITIONAL_AND_NAMED"),
        ),
        (json!({"sql": "DELETE FROM orders; SELECT 1"}), Some("SQL_MANY_STATEMENTS")),
        (json!({"sql": "-- nothing"}), Some("SQL_NO_STATEMENT")),
        (json!({"sql": "ATTACH 'x' AS x"}), Some("SQLITE_AUTH")),
        (json!({"sql": "SELEC 1"}), Some("SQLITE_ERROR")),
    ] {
        let results = stream.send(&[json!({"type": "execute", "stmt": statement})]).unwrap();
        assert_eq!(results[0]["error"]["code"].as_str(), expected, "{statement}: {}", results[0]);
    }
}

#[test]
fn a_batch_follows_its_conditions_and_a_script_stops_at_its_first_error() {
    let (server, mut stream) = start_shop(&[]);
    let steps = [
        step("BEGIN", &Value::Null),
        step("DELETE FROM orders WHERE id=1", &after("ok", 0)),
        step("INSERT INTO orders(item) VALUES('b')", &after("ok", 1)),
        step("COMMIT", &after("ok", 2)),
        step("ROLLBACK", &after("error", 3)),
        step("SELECT count(*) FROM orders", &json!({"type": "is_autocommit"})),
    ];
    let script =
        "DELETE FROM orders WHERE id=1; SELECT * FROM orders; nonsense; DELETE FROM orders";
    let results = stream.send(&[
        json!({"type": "batch", "batch": {"steps": steps}}),
        json!({"type": "sequence", "sql": script}),
        json!({"type": "close"}),
    ]);
    let results = results.unwrap();
    let batch = &results[0]["response"]["result"];
    let filled =
        |key: &str| batch[key].as_array().unwrap().iter().map(|item| !item.is_null()).collect();
    let [ran, failed]: [Vec<bool>; 2] = ["step_results", "step_errors"].map(filled);
    assert_eq!(ran, [true, true, false, false, true, true]);
    assert_eq!(failed, [false, false, true, false, false, false]);
    assert_eq!(batch["step_errors"][2]["extended_code"], "SQLITE_CONSTRAINT_UNIQUE");
    assert_eq!(rows_of(&batch["step_results"][5]), json!([[3]]));
    assert_eq!((&results[1]["type"], &results[2]["type"]), (&json!("error"), &json!("ok")));
    assert_eq!((stream.baton, orders(&server)), (Value::Null, json!(2)));
}

#[test]
fn describe_sees_the_open_transaction_and_changes_nothing() {
    let (_server, mut stream) = start_shop(&[]);
    stream.all(&["BEGIN", "CREATE TABLE t(a INT)"]);
    let mut describe = |sql: &str| {
        let results = stream.send(&[json!({"type": "describe", "sql": sql})]).unwrap();
        assert_eq!(results[0]["type"], "ok", "{sql}: {}", results[0]);
        results[0]["response"]["result"].clone()
    };
    let expected = json!({
        "params": [{"name": null}, {"name": ":b"}],
        "cols": [{"name": "a", "decltype": "INT"}],
        "is_explain": false,
        "is_readonly": true,
    });
    assert_eq!(describe("SELECT a FROM t WHERE a IN (?, :b); nonsense"), expected);
    assert_eq!(describe("DELETE FROM t")["is_readonly"], false);
    for sql in ["COMMIT", "BEGIN READONLY", "PRAGMA recursive_triggers=1", "PRAGMA user_version=1"]
    {
        assert_eq!(describe(sql)["cols"], json!([]));
    }
    let settings = "SELECT * FROM pragma_recursive_triggers, pragma_user_version";
    assert_eq!(stream.all(&[settings]), json!([[0, 0]]));
}

#[test]
fn a_cursor_accepts_writes_and_the_minor_routes_work() {
    let (server, stream) = start_shop(&[]);
    let sqls = ["INSERT INTO orders(item) VALUES('d') RETURNING id", "nonsense"];
    let batch = json!({"batch": {"steps": sqls.map(|sql| step(sql, &Value::Null))}});
    let text = stream.post("/v3/cursor", &batch).text();
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let kinds: Value = lines.iter().map(|line| line["type"].clone()).collect();
    assert_eq!(kinds, json!([null, "step_begin", "row", "step_end", "step_error"]));
    assert!(lines[0]["baton"].is_string() && lines[3]["last_insert_rowid"] == "4", "{text}");

    let breaks = json!({"batch": {"steps": [step("SELECT char(133, 8232, 8233)", &Value::Null)]}});
    assert!(stream.post("/v3/cursor", &breaks).text().contains(r#""\u0085\u2028\u2029""#));

    let count = stream.post("/v1/execute", &execute("SELECT count(*) FROM orders")).json();
    assert_eq!(rows_of(&count["result"]), json!([[4]]));
    assert_eq!(stream.post("/v1/execute", &execute("nonsense")).status(), 400);
    assert!(stream.post("/v1/batch", &batch).json()["result"]["step_errors"][0].is_object());
    for (path, status) in [("/v2", 200), ("/v3", 200), ("/health", 200), ("/v3-protobuf", 404)] {
        assert_eq!(server.get(path).status(), status, "{path}");
    }
    assert!(server.get("/version").text().starts_with("quorlited 0."));
    assert_eq!(server.get("/dump").text(), server.get("/db/backup?fmt=sql").text());
}

#[test]
fn a_bad_body_runs_nothing() {
    let (server, mut stream) = start_shop(&["-http-max-statements", "3"]);
    let delete = execute("DELETE FROM orders");
    let later = json!({"type": "batch", "batch": {"steps": [step("SELECT 1", &after("ok", 0))]}});
    for (bad, expected) in [
        (json!({"type": "explode"}), "400 BAD_REQUEST"),
        (json!({"type": "execute", "stmt": {}}), "400 BAD_REQUEST"),
        (json!({"type": "close"}), "400 BAD_REQUEST"),
        (later, "400 BAD_REQUEST"),
        (json!({"type": "execute", "stmt": {"sql_id": 1}}), "400 SQL_NOT_FOUND"),
        (json!({"type": "sequence", "sql": "SELECT 1; SELECT 2"}), "413 REQUEST_TOO_LARGE"),
    ] {
        let sent = stream.send(&[delete.clone(), bad, delete.clone()]);
        assert_eq!(sent.unwrap_err(), expected);
    }
    let key = [("x-turso-encryption-key", "k")];
    let body = json!({ "requests": [delete] }).to_string();
    assert_eq!(server.request("POST", "/v2/pipeline", &key, body.as_bytes()).status(), 400);
    assert_eq!(orders(&server), 3);
}

#[test]
fn stored_sql_belongs_to_its_session() {
    let (server, mut stream) = start_shop(&[]);
    let store = |sql: &str| json!({"type": "store_sql", "sql_id": 1, "sql": sql});
    let run = [json!({"type": "execute", "stmt": {"sql_id": 1}})];
    stream.send(&[store("SELECT 1"), store("SELECT 2")]).unwrap();
    assert_eq!(rows_of(&stream.send(&run).unwrap()[0]["response"]["result"]), json!([[2]]));
    assert_eq!(Stream::to(server.http()).send(&run).unwrap_err(), "400 SQL_NOT_FOUND");
    let long = stream.send(&[store(&" ".repeat(1 << 20))]).unwrap();
    assert_eq!(long[0]["error"]["code"], "SQL_STORE_TOO_LARGE");
}

#[test]
fn a_baton_works_once() {
    let (server, mut stream) = start_shop(&[]);
    stream.all(&["BEGIN", "DELETE FROM orders"]);
    let mut forged = stream.copy();
    forged.baton = json!(stream.baton.as_str().unwrap().replacen('e', "f", 1));
    assert_eq!(forged.fail("COMMIT"), "400 BATON_INVALID");
    let outcomes = std::thread::scope(|scope| {
        let copies = ["ROLLBACK"; 4].map(|sql| (stream.copy(), sql));
        copies
            .map(|(mut session, sql)| scope.spawn(move || session.run(sql)))
            .map(|thread| thread.join().unwrap())
    });
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1, "{outcomes:?}");
    assert!(stream.fail("COMMIT").starts_with("400 "));
    assert_eq!(orders(&server), 3);
}

#[test]
fn permissions_apply_per_statement_and_a_baton_has_one_user() {
    let mut server = Options::default().login("root", "root").build();
    // The SHA-256 of "abc" (FIPS 180-2, appendix B.1).
    let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let users = json!([
        {"username": "root", "password": "root", "perms": ["all"]},
        {"username": "reader", "password": "r", "perms": ["query"]},
        {"username": "writer", "password": "w", "perms": ["execute"], "tokens": [hash]},
    ]);
    let file = server.temp_dir().join("users.json");
    std::fs::write(&file, users.to_string()).unwrap();
    server.change_flags(&["-auth", file.to_str().unwrap()]);
    server.start();
    let with = |token: &str| Stream { token: Some(token.to_owned()), ..Stream::to(server.http()) };
    for token in ["", "abd", "reader:w", hash] {
        assert_eq!(with(token).fail("SELECT 1"), "401 UNAUTHORIZED", "{token}");
    }
    let (mut reader, mut writer) = (with("reader:r"), with("abc"));
    writer.all(&["CREATE TABLE t(a)", "BEGIN", "INSERT INTO t VALUES(1)"]);
    writer.all(&["WITH a AS (SELECT 1) INSERT INTO t SELECT * FROM a WHERE 0"]);
    for sql in ["SELECT * FROM t", "WITH a AS (SELECT 1) SELECT * FROM t"] {
        assert_eq!(writer.fail(sql), "SQLITE_AUTH");
    }
    assert_eq!(server.get("/status?key=sessions.writer.user").json(), "writer");
    let mut thief = Stream { baton: writer.baton.clone(), ..with("root:root") };
    assert_eq!(thief.fail("ROLLBACK"), "400 BATON_INVALID");
    writer.all(&["COMMIT"]);
    assert_eq!(server.get("/db/history").json()["changes"][0]["user"], "writer");
    for sql in [
        "DELETE FROM t",
        "WITH a AS (SELECT 1) DELETE FROM t",
        "BEGIN IMMEDIATE",
        "PRAGMA user_version=1",
        "CREATE TEMP TABLE u(a)",
    ] {
        assert_eq!(reader.fail(sql), "SQLITE_AUTH", "{sql}");
    }
    let statements =
        ["PRAGMA foreign_keys=ON", "PRAGMA trusted_schema=0", "BEGIN", "SELECT * FROM t"];
    assert_eq!(reader.all(&statements), json!([[1]]));
}

#[test]
fn pragmas_that_tune_a_file_change_nothing() {
    let (_server, mut stream) = start_shop(&[]);
    for first in ["SELECT 1", "BEGIN IMMEDIATE"] {
        let syncs = stream.all(&[first, "PRAGMA synchronous"]);
        for sql in ["PRAGMA journal_mode=WAL", "pragma main.journal_mode = 'off';"] {
            assert_eq!(stream.all(&[sql]), json!([["wal"]]), "{first}: {sql}");
        }
        assert_eq!(stream.all(&["PRAGMA synchronous=NORMAL", "PRAGMA synchronous=3"]), json!([]));
        assert_eq!(stream.all(&["PRAGMA synchronous"]), syncs);
        assert_eq!(stream.all(&["PRAGMA wal_checkpoint(TRUNCATE)"]), json!([[0, 0, 0]]));
        stream.fail("PRAGMA query_only=1");
        stream.fail("PRAGMA journal_mode=WAL DELETE FROM orders");
    }
}
