//! Tests the state that SQLite keeps on a connection: the counters `changes()` and
//! `last_insert_rowid()`, temporary tables and pragmas. Such state ends with its request, and a
//! request that would rely on it fails.

use serde_json::{Value, json};

use crate::client::program::quorlite;
use crate::support::hrana::{Stream, execute};
use crate::support::server::{Options, Server};

const UNKNOWN: &str = "() is unknown";
const LOST: &str = "would end with this request";

/// A parent table with three rows, each of which has a child.
const FAMILY: &str = "
    CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p ON DELETE CASCADE);
    INSERT INTO p VALUES(1), (2), (3); INSERT INTO c VALUES(1), (2), (3)";

const SCHEMA: &str = "
    CREATE TABLE parent(id INTEGER PRIMARY KEY, name UNIQUE);
    CREATE TABLE child(parent, note);
    CREATE TABLE logged(a);
    CREATE TRIGGER log BEFORE INSERT ON logged BEGIN INSERT INTO child VALUES(changes(), 'log'); END;
    CREATE VIEW newest AS SELECT * FROM parent WHERE id = last_insert_rowid();";

fn start() -> Server {
    let server = Server::fresh();
    server.execute(&[SCHEMA]);
    server
}

/// Returns the first error of a request to rqlite's routes, or an empty text.
fn first_error(server: &Server, target: &str, statements: &[&str]) -> String {
    let reply = server.post(target, &json!(statements)).json();
    let mut errors = reply["results"].as_array().into_iter().flatten().chain([&reply]);
    errors.find_map(|result| result["error"].as_str()).unwrap_or_default().to_owned()
}

/// Like `first_error`, for a request in libSQL's protocol that closes its session, as `execute()`
/// of `@libsql/client` does.
fn run_and_close(server: &Server, path: &str, statements: &[&str]) -> String {
    let requests = statements.iter().map(|sql| execute(sql)).chain([json!({"type": "close"})]);
    let body = json!({ "requests": requests.collect::<Vec<_>>() });
    let reply = Stream::to(server.http()).post(path, &body).json();
    let mut errors =
        reply["results"].as_array().expect("it is served").iter().map(|result| &result["error"]);
    let Some(error) = errors.find(|error| !error.is_null()) else { return String::new() };
    assert_eq!(error["code"], "SESSION_CLOSES", "{error}");
    error["message"].as_str().expect("it is a text").to_owned()
}

/// Returns the first error of the same request at each entry point that can write.
fn errors_of_writes(server: &Server, statements: &[&str]) -> Vec<String> {
    let targets =
        ["/db/execute", "/db/request", "/db/execute?transaction", "/db/execute?queue&wait"];
    let errors = targets.map(|target| first_error(server, target, statements));
    errors.into_iter().chain([run_and_close(server, "/v2/pipeline", statements)]).collect()
}

fn children(server: &Server) -> Value {
    server.value("SELECT group_concat(p) FROM c")
}

#[test]
fn a_counter_that_the_request_has_not_set_fails() {
    let server = start();
    server.execute(&["INSERT INTO parent VALUES(1, 'a')"]);
    let child = "INSERT INTO child VALUES(last_insert_rowid(), 0)";
    for statements in [
        &["UPDATE parent SET name = 'b' WHERE changes() = 1"][..],
        &[child, child],
        &["INSERT INTO child SELECT id, 0 FROM newest"],
        &["INSERT INTO logged VALUES(1)"],
        &["INSERT OR IGNORE INTO parent(name) VALUES('a')", child],
        &[child, "INSERT INTO child VALUES(changes(), 0)"],
    ] {
        for error in errors_of_writes(&server, statements) {
            assert!(error.contains(UNKNOWN), "{statements:?}: {error}");
        }
    }
    assert_eq!(server.value("SELECT count(*) FROM child"), 0);
    assert_eq!(server.value("SELECT name FROM parent"), "a");
    for sql in ["SELECT last_insert_rowid()", "SELECT changes()"] {
        for target in ["/db/query", "/db/request", "/db/request?level=strong"] {
            assert!(first_error(&server, target, &[sql]).contains(UNKNOWN), "{target}");
        }
        assert!(run_and_close(&server, "/v2/pipeline", &[sql]).contains(UNKNOWN));
    }
}

#[test]
fn a_request_reads_its_own_counters_and_a_lasting_session_starts_at_zero() {
    let server = start();
    let statements = [
        "INSERT INTO parent(name) VALUES(random())",
        "INSERT INTO child VALUES(last_insert_rowid(), changes())",
    ];
    assert_eq!(errors_of_writes(&server, &statements), [""; 5]);
    let stored = server.value("SELECT group_concat(parent || ':' || note, ' ') FROM child");
    assert_eq!(stored, "1:1 2:1 3:1 4:1 5:1");
    let mut session = Stream::to(server.http());
    session.keeps_sessions = true;
    assert_eq!(session.all(&["SELECT last_insert_rowid(), changes()"]), json!([[0, 0]]));
}

#[test]
fn a_request_that_would_lose_its_state_runs_nothing() {
    let server = start();
    server.execute(&["INSERT INTO parent VALUES(1, 'a')"]);
    let copy = "CREATE TEMP TABLE parent AS SELECT * FROM parent";
    let (delete, harmless) = ("DELETE FROM main.parent", "DELETE FROM child");
    let cases: [(&[&str], bool); 11] = [
        (&[copy], true),
        (&[copy, "INSERT INTO parent VALUES(2, 'b')"], true),
        (&[delete, copy], true),
        (&["CREATE TEMP TRIGGER t AFTER UPDATE ON parent BEGIN SELECT 1; END"], true),
        (&[delete, "PRAGMA case_sensitive_like=ON"], true),
        (&["PRAGMA ignore_check_constraints=ON"], true),
        (&["PRAGMA recursive_triggers=ON"], true),
        (&["PRAGMA case_sensitive_like=ON", harmless], false),
        (&[copy, "DELETE FROM parent", "SELECT * FROM parent"], false),
        (&["PRAGMA legacy_alter_table=OFF"], false),
        (&["PRAGMA cache_size=100", "PRAGMA analysis_limit=5"], false),
    ];
    for (statements, is_lost) in cases {
        for error in errors_of_writes(&server, statements) {
            assert!(
                if is_lost { error.contains(LOST) } else { error.is_empty() },
                "{statements:?}: {error}"
            );
        }
    }
    assert_eq!(server.value("SELECT count(*) FROM parent"), 1);
    assert!(first_error(&server, "/db/query", &["PRAGMA case_sensitive_like=ON"]).contains(LOST));
}

#[test]
fn a_foreign_key_pragma_ends_with_its_request_or_is_refused() {
    let server = Options::default().flags(&["-fk"]).start();
    server.execute(&[FAMILY]);
    for error in errors_of_writes(&server, &["PRAGMA foreign_keys=OFF"]) {
        let has_remedy =
            error.contains("settings set fk false") || error.contains("/foreign-keys-off/");
        assert!(error.contains(LOST) && has_remedy, "{error}");
    }
    assert_eq!(errors_of_writes(&server, &["PRAGMA foreign_keys=ON"]), [""; 5]);
    server.execute(&["PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; COMMIT;"]);
    server.execute(&["PRAGMA foreign_keys=OFF", "DELETE FROM p WHERE id = 1"]);
    server.execute(&["DELETE FROM p WHERE id = 2"]);
    assert_eq!(children(&server), "1,3");
}

#[test]
fn only_a_lone_pragma_at_execute_turns_the_setting_on() {
    let server = Server::fresh();
    let (on, is_on) = ("PRAGMA foreign_keys=ON", || server.value("PRAGMA foreign_keys") == 1);
    for target in ["/db/query", "/db/request"] {
        assert!(first_error(&server, target, &[on]).contains("quorlite settings set fk true"));
    }
    server.execute(&[on, FAMILY]);
    assert!(!is_on());
    for target in ["/db/execute", "/db/execute?transaction", "/db/execute?queue&wait"] {
        assert_eq!(first_error(&server, target, &[on]), "");
        assert!(is_on(), "{target}");
        quorlite(&server, &["settings", "set", "fk", "false"]).run().expect();
        assert!(!is_on());
    }
}

#[test]
fn the_setting_overrides_the_flag_until_it_is_unset() {
    let mut server = Options::default().flags(&["-fk"]).start();
    let listed = |server: &Server| {
        let all = server.get("/settings").json();
        let row = all["settings"].as_array().unwrap().iter().find(|row| row["name"] == "fk");
        let row = row.unwrap();
        json!([row["value"], row["source"], server.value("PRAGMA foreign_keys")])
    };
    server.execute(&[FAMILY]);
    assert_eq!(listed(&server), json!([true, "flag", 1]));
    quorlite(&server, &["settings", "set", "fk", "false"]).run().expect();
    server.restart();
    server.execute(&["DELETE FROM p"]);
    assert_eq!(
        (listed(&server), children(&server)),
        (json!([false, "cluster", 0]), json!("1,2,3"))
    );
    quorlite(&server, &["settings", "unset", "fk"]).run().expect();
    assert_eq!(listed(&server), json!([true, "flag", 1]));
}

#[test]
fn a_drop_cascades_only_if_its_own_request_has_turned_foreign_keys_on() {
    let server = Options::default().flags(&["-fk"]).start();
    for target in ["/db/execute", "/db/request", "/db/load", "/db/execute?queue&wait"] {
        for (pragma, expected) in [("", json!("1,2,3")), ("PRAGMA foreign_keys=ON;", Value::Null)] {
            server.execute(&["DROP TABLE IF EXISTS c", "DROP TABLE IF EXISTS p", FAMILY]);
            let sql = format!("{pragma} DROP TABLE p;");
            let body = if target == "/db/load" { sql } else { json!([sql]).to_string() };
            let reply = server.post_bytes(target, body.as_bytes());
            let is_refused = pragma.is_empty();
            assert_eq!(
                reply.text().contains(HAS_CHILDREN),
                is_refused,
                "{target}: {}",
                reply.text()
            );
            assert_eq!(has_parent(&server), is_refused, "{target} {pragma}");
            assert_eq!(children(&server), expected, "{target} {pragma}");
        }
    }
}

const HAS_CHILDREN: &str = "rows of c refer to it";

fn has_parent(server: &Server) -> bool {
    server.value("SELECT count(*) FROM sqlite_schema WHERE name = 'p'") == 1
}

#[test]
fn no_transaction_commits_rows_whose_parent_table_it_has_dropped() {
    let server = Options::default().flags(&["-fk"]).start();
    let reset = || server.execute(&["DROP TABLE IF EXISTS c", "DROP TABLE IF EXISTS p", FAMILY]);
    for (sql, is_refused) in [
        ("DROP TABLE IF EXISTS main.\"P\"", true),
        ("SAVEPOINT a; DROP TABLE p; SAVEPOINT b; RELEASE a", true),
        ("DROP TABLE p; CREATE TABLE p(id); ALTER TABLE p RENAME TO q; DROP TABLE q", true),
        ("SAVEPOINT a; DROP TABLE p; RELEASE a; CREATE TABLE p AS SELECT p FROM c", false),
        ("SAVEPOINT a; DROP TABLE p; ROLLBACK TO a; RELEASE a", false),
        ("DROP TABLE p; DROP TABLE c", false),
        ("UPDATE c SET p = NULL; DROP TABLE p", false),
        ("CREATE TEMP TABLE p(a); DROP TABLE p", false),
    ] {
        let own = format!("BEGIN; {sql}; COMMIT");
        for (target, sql) in [("/db/execute?transaction", sql), ("/db/execute", own.as_str())] {
            reset();
            let error = first_error(&server, target, &[sql]);
            assert!(
                if is_refused { error.contains(HAS_CHILDREN) } else { error.is_empty() },
                "{sql}: {error}"
            );
            assert!(!is_refused || has_parent(&server), "{sql}");
        }
    }
    reset();
    let in_savepoint = "SAVEPOINT a; DROP TABLE p; RELEASE a";
    assert!(first_error(&server, "/db/execute", &[in_savepoint]).contains(HAS_CHILDREN));
    for sql in [
        "CREATE TEMP TABLE p(a); DROP TABLE p",
        "PRAGMA foreign_keys=OFF; DROP TABLE p",
        "DROP TABLE IF EXISTS p",
    ] {
        assert_eq!(first_error(&server, "/db/execute", &[sql]), "", "{sql}");
    }
    assert!(!has_parent(&server));
}

#[test]
fn a_url_turns_foreign_keys_off_for_one_program() {
    let server = Server::fresh();
    server.execute(&[FAMILY]);
    for (path, id) in [("/foreign-keys-off/v2/pipeline", 1), ("/foreign-keys-off//v3/pipeline", 2)]
    {
        let delete = format!("DELETE FROM p WHERE id = {id}");
        for sql in ["PRAGMA foreign_keys=OFF", &delete, "PRAGMA foreign_keys=ON"] {
            assert_eq!(run_and_close(&server, path, &[sql]), "");
        }
        let lost = run_and_close(&server, path, &["INSERT INTO c VALUES(last_insert_rowid())"]);
        assert!(lost.contains(UNKNOWN), "{lost}");
    }
    assert_eq!(run_and_close(&server, "/v2/pipeline", &["DELETE FROM p"]), "");
    assert_eq!(children(&server), "1,2");
    assert_eq!(server.post("/foreign-keys-off/db/execute", &json!(["SELECT 1"])).status(), 404);
}
