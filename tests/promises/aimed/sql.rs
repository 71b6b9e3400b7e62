//! Tests the entry points that run SQL. Loading a dump must leave the cluster's foreign keys on. An
//! entry point that only reads must change nothing, and must not need permission to write.

use std::fs;

use serde_json::{Value, json};

use crate::client::program::{RunOutput, quorlite};
use crate::support::hrana::execute;
use crate::support::server::{Options, Server};

/// A dump as `sqlite3` writes it. It needs its pragma, because the child row comes before its
/// parent.
const DUMP: [&str; 7] = [
    "PRAGMA foreign_keys=OFF;",
    "BEGIN TRANSACTION;",
    "CREATE TABLE zip(code REFERENCES town);",
    "INSERT INTO zip VALUES(501);",
    "CREATE TABLE town(id INTEGER PRIMARY KEY);",
    "INSERT INTO town VALUES(501);",
    "COMMIT;",
];

const WRITES: [&str; 3] =
    ["PRAGMA foreign_keys=OFF", "DELETE FROM p", "WITH a AS (SELECT 1) DELETE FROM p RETURNING id"];

const SCRIPT: &[&str] = &["script", "-"];
const SQLITE3: &[&str] = &["sqlite3", "app.db"];

fn dump() -> String {
    DUMP.join("\n") + "\n"
}

fn with_keys() -> Server {
    let server = Options::default().flags(&["-fk"]).start();
    server.execute(&[
        "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p)",
        "INSERT INTO p VALUES(4711)",
    ]);
    fs::write(server.temp_dir().join("dump.sql"), dump()).unwrap();
    fs::write(server.temp_dir().join("zip.csv"), "code\n501\n").unwrap();
    server
}

/// Asserts that the existing row is unchanged, and that foreign keys are still enforced.
fn assert_rest_is_kept(server: &Server) {
    assert_eq!(server.query("SELECT id FROM p"), json!([[4711]]));
    let orphan = server.post("/db/execute", &json!(["INSERT INTO c VALUES(7)"]));
    assert!(orphan.text().contains("FOREIGN KEY"), "{}", orphan.text());
}

fn assert_loaded(server: &Server) {
    assert_eq!(server.value("SELECT code + 0 FROM zip"), 501);
    assert_rest_is_kept(server);
}

fn client_loads(arguments: &[&str], input: &str) {
    let server = with_keys();
    let output = quorlite(&server, arguments).input(input).run();
    assert_eq!(output.status, Some(0), "{output:?}");
    assert_loaded(&server);
}

/// A restore refuses the dump while the database has tables, and leaves foreign keys on after it.
fn client_restores(arguments: &[&str], input: &str) {
    let server = with_keys();
    let refused = quorlite(&server, arguments).input(input).run();
    assert_eq!(refused.status, Some(1), "{refused:?}");
    assert_rest_is_kept(&server);
    server.execute(&["DROP TABLE c; DROP TABLE p"]);
    quorlite(&server, arguments).input(input).run().expect();
    assert_eq!(server.value("SELECT code + 0 FROM zip"), 501);
    let orphan = server.post("/db/execute", &json!(["INSERT INTO zip VALUES(7)"]));
    assert!(orphan.text().contains("FOREIGN KEY"), "{}", orphan.text());
}

fn route_loads(target: &str, body: &impl ToString) {
    let server = with_keys();
    let key = target.contains("/once/").then_some(("Idempotency-Key", "dump"));
    server.request("POST", target, key.as_slice(), body.to_string().as_bytes());
    assert_loaded(&server);
}

fn hrana_batch() -> Value {
    json!({ "batch": { "steps": DUMP.map(|sql| json!({ "stmt": { "sql": sql } })) } })
}

fn only_reads<T>(send: impl Fn(&Server, &str) -> T) {
    let server = with_keys();
    for sql in WRITES {
        send(&server, sql);
    }
    assert_rest_is_kept(&server);
}

fn in_url(path: &str, sql: &str) -> String {
    format!("{path}?q={}", sql.replace(' ', "+").replace('=', "%3D"))
}

/// Asserts that a user with only the `query` permission gets the same results as an administrator,
/// and can change nothing.
fn reader_reads(arguments: &[&str], more: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users.json");
    let user = |name, perm| json!({ "username": name, "password": "pw", "perms": [perm] });
    fs::write(&file, json!([user("ann", "all"), user("bob", "query")]).to_string()).unwrap();
    let flags = ["-fk", "-auth", file.to_str().unwrap()];
    let server = Options::default().flags(&flags).login("ann", "pw").start();
    server.execute(&[
        "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p)",
        "INSERT INTO p VALUES(4711); CREATE INDEX i ON c(p); CREATE VIEW v AS SELECT * FROM p",
    ]);
    let run = |user, input: &str| -> RunOutput {
        quorlite(&server, &[&["-u", user], arguments].concat()).input(format!("{input}\n")).run()
    };
    let reads = [
        "SELECT id FROM p;\nSELECT count(*) FROM c;",
        "PRAGMA table_info(p);",
        "BEGIN;\nSELECT id FROM p;\nCOMMIT;",
        "PRAGMA foreign_keys;\n.tables\n.schema\n.indexes",
    ];
    for input in reads.iter().chain(more) {
        assert_eq!(run("bob:pw", input).expect(), run("ann:pw", input).expect(), "{input}");
    }
    for sql in WRITES {
        run("bob:pw", sql);
    }
    assert_rest_is_kept(&server);
}

#[test]
fn client_execute() {
    client_loads(&["execute"], &dump());
}

#[test]
fn client_execute_with_argument() {
    client_loads(&["-q", "execute", &dump()], "");
}

#[test]
fn client_execute_with_once() {
    client_loads(&["execute", "--once"], &dump());
}

#[test]
fn client_execute_with_queue() {
    client_loads(&["execute", "--queue", "--wait"], &dump());
}

#[test]
fn client_shell() {
    client_loads(&["shell"], &dump());
}

#[test]
fn client_shell_with_batch() {
    client_loads(&["--batch"], &dump());
}

#[test]
fn client_shell_with_prompt() {
    client_loads(&[], &dump());
}

#[test]
fn client_script() {
    client_loads(SCRIPT, &dump());
}

#[test]
fn client_script_with_once() {
    client_loads(&["script", "dump.sql", "--transaction", "--once"], "");
}

#[test]
fn client_sqlite3() {
    client_loads(SQLITE3, &dump());
}

#[test]
fn client_import() {
    client_loads(&["import", "--create", "zip.csv", "zip"], "");
}

#[test]
fn client_restore() {
    client_restores(&["restore", "dump.sql", "--yes"], "");
}

#[test]
fn shell_restore() {
    client_restores(&[], ".restore dump.sql\n");
}

#[test]
fn shell_read() {
    client_loads(&[], ".read dump.sql\n");
}

#[test]
fn script_read() {
    client_loads(SCRIPT, ".read dump.sql\n");
}

#[test]
fn script_import() {
    client_loads(SCRIPT, ".import --csv zip.csv zip\n");
}

#[test]
fn sqlite3_read() {
    client_loads(SQLITE3, ".read dump.sql\n");
}

#[test]
fn sqlite3_import() {
    client_loads(SQLITE3, ".import --csv zip.csv zip\n");
}

#[test]
fn post_db_execute() {
    route_loads("/db/execute", &json!(DUMP));
}

#[test]
fn post_db_request() {
    route_loads("/db/request", &json!(DUMP));
}

#[test]
fn post_db_once_execute() {
    route_loads("/db/once/execute", &json!(DUMP));
}

#[test]
fn post_db_once_request() {
    route_loads("/db/once/request", &json!(DUMP));
}

#[test]
fn post_db_execute_with_queue() {
    route_loads("/db/execute?queue&wait", &json!([dump()]));
}

#[test]
fn post_db_load() {
    route_loads("/db/load", &dump());
}

#[test]
fn post_v2_pipeline() {
    route_loads("/v2/pipeline", &json!({ "requests": DUMP.map(execute) }));
}

#[test]
fn post_v3_pipeline() {
    route_loads("/v3/pipeline", &json!({ "requests": DUMP.map(execute) }));
}

#[test]
fn post_v3_cursor() {
    route_loads("/v3/cursor", &hrana_batch());
}

#[test]
fn post_v1_batch() {
    route_loads("/v1/batch", &hrana_batch());
}

#[test]
fn post_v1_execute() {
    let server = with_keys();
    server.post("/v1/execute", &json!({ "stmt": { "sql": DUMP[0] } }));
    assert_rest_is_kept(&server);
}

#[test]
fn client_query() {
    only_reads(|server, sql| quorlite(server, &["query", sql]).run());
}

#[test]
fn client_watch() {
    only_reads(|server, sql| quorlite(server, &["watch", sql, "--until", "SELECT 1"]).run());
}

#[test]
fn get_db_query() {
    only_reads(|server, sql| server.get(&in_url("/db/query", sql)));
}

#[test]
fn post_db_query() {
    only_reads(|server, sql| server.post("/db/query", &json!([sql])));
}

#[test]
fn get_db_sql() {
    only_reads(|server, sql| server.get(&in_url("/db/sql", sql)));
}

#[test]
fn post_db_sql() {
    only_reads(|server, sql| server.post("/db/sql", &json!([sql])));
}

#[test]
fn post_db_archive_query() {
    only_reads(|server, sql| server.post("/db/archive/query?at=latest", &json!([sql])));
}

#[test]
fn client_shell_with_reader() {
    reader_reads(&[], &[".consistency strong\nSELECT id FROM p"]);
}

#[test]
fn client_shell_with_batch_reader() {
    reader_reads(&["--batch"], &["EXPLAIN QUERY PLAN SELECT id FROM p;"]);
}

#[test]
fn client_script_with_reader() {
    reader_reads(SCRIPT, &[".dump"]);
}

#[test]
fn client_script_with_reader_in_transaction() {
    reader_reads(&["script", "-", "--transaction"], &[".dump"]);
}

#[test]
fn client_sqlite3_with_reader() {
    reader_reads(SQLITE3, &[".dump", "PRAGMA journal_mode=WAL;\n.parameter set :a 1\nSELECT :a;"]);
}
