//! Tests schema migrations through Hrana clients. A client may close its session after any
//! statement, and so lose settings such as `PRAGMA foreign_keys=OFF`. Such a loss must never delete
//! rows.

use serde_json::{Value, json};

use crate::support::database;
use crate::support::hrana::{Stream, execute};
use crate::support::server::Server;

const SCHEMA: &str = "
    CREATE TABLE posts(id INTEGER PRIMARY KEY, title TEXT);
    CREATE TABLE items(post REFERENCES posts ON DELETE CASCADE);
    CREATE TABLE links(post REFERENCES posts ON DELETE SET NULL);
    CREATE TABLE locks(post REFERENCES posts ON DELETE RESTRICT);
    INSERT INTO posts VALUES(1, 'a'), (2, 'b');
    INSERT INTO items VALUES(1), (2), (2); INSERT INTO links VALUES(1); INSERT INTO locks VALUES(2);";

const REBUILD: [&str; 4] = [
    "CREATE TABLE new_posts(id INTEGER PRIMARY KEY, title TEXT NOT NULL)",
    "INSERT INTO new_posts SELECT * FROM posts",
    "DROP TABLE posts",
    "ALTER TABLE new_posts RENAME TO posts",
];

fn start() -> Server {
    let server = Server::fresh();
    server.execute(&[SCHEMA]);
    server
}

/// Runs statements in one request that closes its session. Returns their error codes.
fn run_and_close(server: &Server, statements: &[&str]) -> Vec<Value> {
    let requests = statements.iter().map(|sql| execute(sql)).chain([json!({"type": "close"})]);
    let results = Stream::to(server.http()).send(&requests.collect::<Vec<_>>());
    let results = results.expect("the request is served");
    results[..statements.len()].iter().map(|result| result["error"]["code"].clone()).collect()
}

fn assert_as_on_a_plain_file(server: &Server, statements: &[&str]) {
    let [backup, plain] = ["ours.db", "plain.db"].map(|name| server.temp_dir().join(name));
    std::fs::write(&backup, server.get("/db/backup").body).expect("the folder is there");
    database::create(&plain, &format!("PRAGMA foreign_keys=OFF; {SCHEMA}{}", statements.join(";")));
    assert_eq!(database::contents(&backup), database::contents(&plain), "{statements:?}");
}

#[test]
fn a_rebuild_cannot_drop_the_parent_if_each_statement_has_a_session_of_its_own() {
    let server = start();
    assert_eq!(run_and_close(&server, &["PRAGMA foreign_keys=OFF"]), ["SESSION_CLOSES"]);
    // Some tools hide that error.
    for sql in &REBUILD[..2] {
        assert_eq!(run_and_close(&server, &[sql]), [Value::Null], "{sql}");
    }
    assert_eq!(run_and_close(&server, &[REBUILD[2]]), ["SQLITE_CONSTRAINT"]);
    assert_as_on_a_plain_file(&server, &REBUILD[..2]);

    // As after a deferred foreign key, the transaction stays open and can be completed.
    let mut stream = Stream::to(server.http());
    stream.all(&["BEGIN", REBUILD[2]]);
    assert_eq!(stream.fail("COMMIT"), "SQLITE_CONSTRAINT");
    stream.all(&[REBUILD[3], "COMMIT"]);
    assert_as_on_a_plain_file(&server, &REBUILD);
}

#[test]
fn a_session_that_never_enabled_foreign_keys_migrates_as_on_a_plain_file() {
    let in_transaction = [&["BEGIN", "PRAGMA foreign_keys=ON"][..], &REBUILD, &["COMMIT"]].concat();
    let aside = [
        "PRAGMA legacy_alter_table=ON",
        "ALTER TABLE posts RENAME TO old",
        "CREATE TABLE posts(id INTEGER PRIMARY KEY, title NOT NULL)",
        "INSERT INTO posts SELECT * FROM old",
        "DROP TABLE old",
        "ALTER TABLE items ADD other REFERENCES posts DEFAULT 1",
    ];
    for migration in [&in_transaction[..], &aside] {
        let server = start();
        let mut stream = Stream::to(server.http());
        // knex restores the setting that it found in this way.
        stream.all(&["PRAGMA foreign_keys", "PRAGMA foreign_keys=OFF", "PRAGMA foreign_keys=ON"]);
        stream.all(migration);
        assert_as_on_a_plain_file(&server, migration);
        assert_eq!(stream.fail("INSERT INTO links VALUES(9)"), "SQLITE_CONSTRAINT");
    }
}

#[test]
fn a_session_that_enabled_foreign_keys_drops_as_sqlite_does() {
    for is_one_request in [false, true] {
        let server = start();
        let statements = ["DELETE FROM locks", "PRAGMA foreign_keys=ON", "DROP TABLE posts"];
        if is_one_request {
            let script = json!({"type": "sequence", "sql": statements.join(";")});
            Stream::to(server.http()).send(&[script]).unwrap();
        } else {
            Stream::to(server.http()).all(&statements);
        }
        assert_eq!(server.value("SELECT count(*) FROM items"), 0);
        assert_as_on_a_plain_file(&server, &statements);
    }
}

#[test]
fn a_write_cannot_store_the_row_id_of_a_closed_session_as_zero() {
    let server = start();
    let (parent, child) = ("INSERT INTO t VALUES(7)", "INSERT INTO t VALUES(last_insert_rowid())");
    run_and_close(&server, &["CREATE TABLE t(a)", parent]);
    assert_eq!(run_and_close(&server, &[child]), ["SESSION_CLOSES"]);
    assert_eq!(run_and_close(&server, &["BEGIN", child, "COMMIT"])[1], "SESSION_CLOSES");
    run_and_close(&server, &[parent, child]);
    assert_eq!(server.value("SELECT group_concat(a) FROM t"), "7,7,2");
    let mut transaction = Stream::to(server.http());
    transaction.all(&["BEGIN"]);
    assert_eq!(transaction.fail(child), "SESSION_CLOSES");
    transaction.all(&[parent, child, "COMMIT"]);
    assert_eq!(server.value("SELECT group_concat(a) FROM t"), "7,7,2,7,4");
}

#[test]
fn state_that_would_be_lost_immediately_is_refused() {
    let server = start();
    let temporary = "CREATE TEMP TABLE parked AS SELECT * FROM posts";
    for sql in [
        temporary,
        "PRAGMA legacy_alter_table=ON",
        "PRAGMA case_sensitive_like=1",
        "PRAGMA recursive_triggers=true",
        "BEGIN",
        "SAVEPOINT a",
    ] {
        assert_eq!(run_and_close(&server, &[sql]), ["SESSION_CLOSES"], "{sql}");
    }
    assert_eq!(run_and_close(&server, &["BEGIN", temporary, "COMMIT"])[1], "SESSION_CLOSES");
    for statements in [
        &["PRAGMA legacy_alter_table=OFF", "PRAGMA recursive_triggers=0"][..],
        &["PRAGMA trusted_schema=OFF", "PRAGMA foreign_keys=ON", "PRAGMA busy_timeout=5"],
        &["PRAGMA case_sensitive_like=1", "DELETE FROM posts WHERE title LIKE 'A'"],
        &[temporary, "SELECT * FROM parked"],
    ] {
        assert!(run_and_close(&server, statements).iter().all(Value::is_null), "{statements:?}");
    }
    assert_as_on_a_plain_file(&server, &[]);
}

#[test]
fn a_query_that_merges_a_search_index_runs_as_a_write() {
    let server = Server::fresh();
    server.execute(&["CREATE VIRTUAL TABLE t USING fts4(a)", "INSERT INTO t VALUES(1)"]);
    let merge = "SELECT optimize(t) FROM t LIMIT 1";
    let by_request =
        || server.post("/db/request", &json!([merge])).json()["results"][0]["values"].take();
    let by_session = || Stream::to(server.http()).all(&[merge]);
    for run in [&by_request as &dyn Fn() -> Value, &by_session] {
        server.execute(&["INSERT INTO t VALUES(2)"]);
        assert_eq!(run(), json!([["Index optimized"]]));
        assert_eq!(server.value("SELECT count(*) FROM t_segdir"), 1);
    }
    assert!(server.post("/db/query", &json!([merge])).text().contains("attempt to change"));
    assert!(server.post("/db/request", &json!(["SELECT * FROM pragma_optimize"])).is_success());
}

#[test]
fn an_index_of_fts3_can_be_merged_again() {
    let merge = "SELECT optimize(t) FROM t LIMIT 1";
    let mut server = Server::fresh();
    server.execute(&["CREATE VIRTUAL TABLE t USING fts3(a)", "INSERT INTO t VALUES(1)"]);
    for is_session in [false, true] {
        server.execute(&["INSERT INTO t VALUES(2)"]);
        // The connection must not have written to the index.
        server.restart();
        let mut stream = Stream::to(server.http());
        for expected in ["Index optimized", "Index already optimal", "Index already optimal"] {
            let rows = if is_session {
                stream.all(&[merge])
            } else {
                server.post("/db/request", &json!([merge])).json()["results"][0]["values"].take()
            };
            assert_eq!(rows, json!([[expected]]));
        }
    }
}

#[test]
fn a_websocket_request_is_refused_with_the_url_that_works() {
    let server = Server::fresh();
    let reply = server.request("GET", "/", &[("Upgrade", "websocket")], b"");
    assert_eq!(reply.status(), 400);
    assert!(
        reply.text().contains("no WebSocket: give the client the URL http://"),
        "{}",
        reply.text()
    );
}
