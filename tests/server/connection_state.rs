//! Tests the state that SQLite keeps on a connection: the counters `changes()` and
//! `last_insert_rowid()`, temporary tables and pragmas. Quorlite either preserves such state
//! between requests or reports its loss.

use rusqlite::Connection;
use serde_json::{Value, json};

use crate::support::database;
use crate::support::hrana::{Stream, execute};
use crate::support::server::Server;

const WARNING: &str = "X-QUORLITE-WARNING";
const EARLIER: &str = "of an earlier request";
const UNSET: &str = "has returned 0";
const UNUSED: &str = "has ended with its request";

const SCHEMA: &str = "
    CREATE TABLE parent(id INTEGER PRIMARY KEY, name UNIQUE);
    CREATE TABLE child(parent, note);
    CREATE TABLE link(parent, tag, PRIMARY KEY(parent, tag)) WITHOUT ROWID;
    CREATE TABLE logged(a);
    CREATE TRIGGER log BEFORE INSERT ON logged BEGIN INSERT INTO child VALUES(changes(), 'log'); END;
    CREATE VIEW newest AS SELECT * FROM parent WHERE id = last_insert_rowid();";

fn start() -> Server {
    let server = Server::fresh();
    server.execute(&[SCHEMA]);
    server
}

/// Returns the first error and the warning of a request to `/db/execute`.
fn write(server: &Server, statements: &[&str]) -> (Value, String) {
    let reply = server.post("/db/execute", &json!(statements));
    (reply.json()["results"][0]["error"].take(), reply.header(WARNING).to_owned())
}

/// Returns the first error code and the warning of a Hrana (libSQL protocol) request that closes
/// its session, as `execute()` of `@libsql/client` does.
fn run_and_close(server: &Server, path: &str, statements: &[&str]) -> (Value, String) {
    let requests = statements.iter().map(|sql| execute(sql)).chain([json!({"type": "close"})]);
    let body = json!({ "requests": requests.collect::<Vec<_>>() });
    let reply = Stream::to(server.http()).post(path, &body);
    assert_eq!(reply.status(), 200, "{}", reply.text());
    (reply.json()["results"][0]["error"]["code"].take(), reply.header(WARNING).to_owned())
}

#[test]
fn separate_writes_store_what_one_sqlite_connection_stores() {
    let server = start();
    let [backup, plain] = ["ours.db", "plain.db"].map(|name| server.temp_dir().join(name));
    let connection = Connection::open(&plain).unwrap();
    connection.execute_batch(SCHEMA).unwrap();
    let requests: [&[&str]; 13] = [
        &["INSERT INTO parent VALUES(7, 'a'), (9, 'b')"],
        &["UPDATE parent SET name = name || changes() WHERE changes() = 2"],
        &[
            "INSERT INTO link VALUES(last_insert_rowid(), 'x')",
            "INSERT INTO link VALUES(last_insert_rowid(), 'y')",
        ],
        &["INSERT OR IGNORE INTO parent VALUES(7, 'c')"],
        &["INSERT INTO child SELECT id, changes() FROM newest"],
        &["UPDATE parent SET name = 'none' WHERE id = 1"],
        &["CREATE INDEX notes ON child(note)"],
        &["INSERT INTO parent SELECT 20, 'new' WHERE changes() = 0"],
        &["INSERT INTO parent VALUES(20, 'fails')"],
        &["INSERT INTO child VALUES(last_insert_rowid(), changes()), (last_insert_rowid(), 0)"],
        &["INSERT INTO logged VALUES(1)"],
        &["DELETE FROM link"],
        &["CREATE TABLE counts AS SELECT changes(), last_insert_rowid()"],
    ];
    for statements in requests {
        let has_failed = statements.iter().any(|sql| connection.execute(sql, []).is_err());
        assert_eq!(write(&server, statements).0.is_string(), has_failed, "{statements:?}");
    }
    std::fs::write(&backup, server.get("/db/backup").body).unwrap();
    assert_eq!(database::contents(&backup), database::contents(&plain));
}

#[test]
fn only_a_counter_from_an_earlier_request_causes_a_warning() {
    let server = start();
    let child = "INSERT INTO child VALUES(last_insert_rowid(), changes())";
    let together = write(&server, &["INSERT INTO parent VALUES(3, 'last_insert_rowid()')", child]);
    assert_eq!(together, (Value::Null, String::new()));
    assert!(write(&server, &[child]).1.contains(EARLIER));
    // A program may test for 0 to learn that its own INSERT was ignored.
    let ignored = write(&server, &["INSERT OR IGNORE INTO parent VALUES(3, 'a')", child]);
    assert!(ignored.0.is_null() && ignored.1.contains(UNSET), "{ignored:?}");
    assert_eq!(server.value("SELECT group_concat(parent) FROM child"), "3,1,0");
}

#[test]
fn a_call_in_a_trigger_or_in_returning_does_not_hide_that_an_insert_was_ignored() {
    let server = start();
    server.execute(&[
        "CREATE TRIGGER peek BEFORE INSERT ON parent BEGIN SELECT last_insert_rowid(); END",
        "INSERT INTO parent VALUES(7, 'a')",
    ]);
    let child = "INSERT INTO child SELECT coalesce(nullif(last_insert_rowid(), 0), 7), 0";
    for get_or_create in [
        "INSERT OR IGNORE INTO parent(name) VALUES('a')",
        "INSERT INTO parent(name) VALUES('a') ON CONFLICT DO UPDATE SET name = name \
         RETURNING last_insert_rowid()",
    ] {
        server.execute(&["REPLACE INTO parent VALUES(100, 'other')"]);
        server.execute(&[get_or_create, child]);
    }
    assert_eq!(server.value("SELECT group_concat(parent) FROM child"), "7,7");
}

#[test]
fn a_load_makes_the_counters_unknown() {
    let server = start();
    for file in [server.get("/db/backup").body, b"INSERT INTO parent VALUES(9, 'z');".to_vec()] {
        server.execute(&["INSERT INTO parent VALUES(1, 'a')"]);
        assert!(server.post_bytes("/db/load", &file).is_success());
        let (error, _) = write(&server, &["INSERT INTO child VALUES(last_insert_rowid(), 0)"]);
        assert!(error.as_str().is_some_and(|text| text.contains("is unknown")), "{error}");
    }
}

#[test]
fn a_write_that_needs_a_lost_counter_fails_every_time() {
    let mut server = start();
    server.execute(&["INSERT INTO parent VALUES(1, 'a')"]);
    server.restart();
    for sql in [
        "UPDATE parent SET name = 'b' WHERE changes() = 1",
        "UPDATE parent SET name = 'b' WHERE \"changes\" () = 1",
        "INSERT INTO child VALUES(last_insert_rowid(), 0)",
        "INSERT INTO child SELECT id, last_insert_rowid() FROM parent",
    ] {
        for _ in 0..2 {
            let (error, _) = write(&server, &[sql]);
            assert!(error.as_str().is_some_and(|text| text.contains("is unknown")), "{sql}");
            assert_eq!(run_and_close(&server, "/v2/pipeline", &[sql]).0, "SESSION_CLOSES", "{sql}");
        }
    }
    assert_eq!(server.value("SELECT count(*) FROM child"), 0);
    // A trigger must not make its table unusable.
    let logged = ["WITH changes(a) AS (SELECT 1) INSERT INTO logged SELECT a FROM changes"];
    for (error, warning) in
        [run_and_close(&server, "/v2/pipeline", &logged), write(&server, &logged)]
    {
        assert!(error.is_null() && warning.contains(UNSET), "{error} {warning}");
    }
}

#[test]
fn a_read_of_a_counter_gets_zero_and_a_warning() {
    let server = start();
    server.execute(&["INSERT INTO parent VALUES(1, 'a')"]);
    let sql = "SELECT last_insert_rowid() + changes()";
    for target in ["/db/query", "/db/request", "/db/request?level=strong"] {
        let reply = server.post(target, &json!([sql]));
        assert_eq!(reply.json()["results"][0]["values"], json!([[0]]), "{target}");
        assert!(reply.header(WARNING).contains(UNSET), "{target}");
        assert_eq!(server.post(target, &json!(["SELECT 'changes()'"])).header(WARNING), "");
    }
    assert!(run_and_close(&server, "/v2/pipeline", &[sql]).1.contains(UNSET));
    let cursor = json!({"batch": {"steps": [{"stmt": {"sql": sql}}]}});
    let reply = Stream::to(server.http()).post("/v3/cursor", &cursor);
    assert!(reply.header(WARNING).contains(UNSET), "{}", reply.text());
    server.await_line(UNSET);
}

#[test]
fn state_that_no_statement_has_used_is_reported() {
    let server = start();
    let copy = "CREATE TEMP TABLE copy AS SELECT * FROM parent";
    let delete = "DELETE FROM parent WHERE name LIKE 'a%'";
    let cases: [(&[&str], bool); 12] = [
        (&[copy], true),
        (&[delete, "CREATE TABLE temp.parent(a)", "INSERT INTO parent VALUES(1)"], true),
        (&["CREATE TEMP TRIGGER t AFTER UPDATE ON parent BEGIN SELECT 1; END"], true),
        (&["PRAGMA case_sensitive_like=ON"], true),
        (&["PRAGMA ignore_check_constraints=ON"], true),
        (&["PRAGMA recursive_triggers=ON", "CREATE TABLE other(a)"], true),
        (&[delete, "PRAGMA case_sensitive_like=ON", delete], false),
        (&[copy, delete, "DELETE FROM copy"], false),
        (&[copy, "SELECT * FROM copy"], false),
        (&[copy, "DROP TABLE copy"], false),
        (&["PRAGMA legacy_alter_table=OFF"], false),
        (&["PRAGMA cache_size=100", "PRAGMA analysis_limit=5"], false),
    ];
    for (statements, is_unused) in cases {
        let (error, warning) = write(&server, statements);
        assert_eq!((error, warning.contains(UNUSED)), (Value::Null, is_unused), "{statements:?}");
        server.execute(&["DROP TABLE IF EXISTS other"]);
        let (error, warning) = run_and_close(&server, "/v2/pipeline", statements);
        assert_eq!(error.is_string() || warning.contains(UNUSED), is_unused, "{statements:?}");
    }
    let reply = server.post("/db/query", &json!(["PRAGMA case_sensitive_like=ON"]));
    assert!(reply.header(WARNING).contains(UNUSED), "{}", reply.text());
}

#[test]
fn a_url_turns_foreign_keys_off_for_one_program() {
    let server = Server::fresh();
    server.execute(&[
        "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p ON DELETE CASCADE);
         INSERT INTO p VALUES(1), (2), (3); INSERT INTO c VALUES(1), (2), (3)",
    ]);
    for (path, id) in [("/foreign-keys-off/v2/pipeline", 1), ("/foreign-keys-off//v3/pipeline", 2)]
    {
        let pragma = run_and_close(&server, path, &["PRAGMA foreign_keys=OFF"]);
        assert_eq!(pragma, (Value::Null, String::new()));
        assert!(
            run_and_close(&server, path, &[&format!("DELETE FROM p WHERE id = {id}")]).0.is_null()
        );
        let lost = run_and_close(&server, path, &["INSERT INTO c VALUES(last_insert_rowid())"]);
        assert_eq!(lost.0, "SESSION_CLOSES");
    }
    assert!(run_and_close(&server, "/v2/pipeline", &["DELETE FROM p"]).0.is_null());
    assert_eq!(server.value("SELECT group_concat(p) FROM c"), "1,2");
    assert_eq!(server.post("/foreign-keys-off/db/execute", &json!(["SELECT 1"])).status(), 404);
    let (_, warning) = run_and_close(&server, "/v2/pipeline", &["PRAGMA foreign_keys=OFF"]);
    assert!(warning.contains("/foreign-keys-off/"), "{warning}");
    let (error, warning) = run_and_close(&server, "/v2/pipeline", &["DELETE FROM p"]);
    assert!(error.is_null() && warning.contains("without its foreign key actions"), "{warning}");
}

#[test]
fn a_drop_that_skips_a_cascade_warns_unless_foreign_keys_were_turned_off() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE c(p REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES(1)"]);
    for (pragma, table, warns) in [("ON", "p", true), ("ON", "other", false), ("OFF", "p", false)] {
        server.execute(&[&format!(
            "CREATE TABLE {table}(id PRIMARY KEY); INSERT INTO {table} VALUES(1)"
        )]);
        run_and_close(&server, "/v2/pipeline", &[&format!("PRAGMA foreign_keys={pragma}")]);
        let (error, warning) =
            run_and_close(&server, "/v2/pipeline", &[&format!("DROP TABLE {table}")]);
        assert_eq!(
            (error, warning.contains("DROP TABLE")),
            (Value::Null, warns),
            "{pragma} {table}"
        );
    }
    assert_eq!(server.value("SELECT count(*) FROM c"), 1);
}
