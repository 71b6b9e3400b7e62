//! Tests that the table of idempotency keys is included in backups and dumps, but is hidden from
//! the user's schema.

use serde_json::{Value, json};

use crate::client::program::quorlite;
use crate::support::server::Server;

/// The table of keys as release 0.4.0 created it.
const OLD_TABLE: &str = "CREATE TABLE quorlite_keys(place INTEGER PRIMARY KEY, \
    user TEXT NOT NULL, key TEXT NOT NULL, at INTEGER NOT NULL, request BLOB NOT NULL, \
    answer TEXT NOT NULL, UNIQUE(user, key))";

/// Sends a write with this idempotency key. Returns true if the server had already run it.
fn is_repeat(server: &Server, key: &str) -> bool {
    let body = br#"["INSERT INTO t VALUES(1)"]"#;
    let reply = server.request("POST", "/db/execute", &[("Idempotency-Key", key)], body);
    assert_eq!(reply.status(), 200, "{}", reply.text());
    reply.header("Idempotent-Replayed") == "true"
}

fn server_with_key(key: &str) -> Server {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    assert!(!is_repeat(&server, key), "{key} is new");
    server
}

fn load(server: &Server, body: &[u8]) {
    let reply = server.post_bytes("/db/load", body);
    assert!(reply.is_success() && !reply.text().contains("error"), "{}", reply.text());
}

fn stored_tables(server: &Server) -> Value {
    let sql = "SELECT group_concat(name ORDER BY name) FROM main.sqlite_schema WHERE type='table'";
    server.value(sql)
}

fn assert_hidden(server: &Server, name: &str) {
    for sql in [
        "SELECT group_concat(name) FROM sqlite_master WHERE type='table' OR type='view'",
        "/* all */ select group_concat(m.name) from \"SQLITE_SCHEMA\" m where m.rowid > 0;",
        "SELECT group_concat(m.name) FROM sqlite_master m, pragma_table_xinfo(m.name)",
        "WITH RECURSIVE x AS (SELECT * FROM sqlite_master) SELECT group_concat(name) FROM x",
    ] {
        assert_eq!(server.value(sql), "t", "{sql}");
    }
    let dropped = server.post("/db/execute", &json!([format!("DROP TABLE {name}")]));
    assert!(dropped.text().contains("error"), "{name} was dropped");
    assert!(stored_tables(server).to_string().contains(name), "{name} is gone");
}

#[test]
fn keys_are_hidden_and_survive_vacuum_and_backups() {
    let server = server_with_key("a");
    assert_hidden(&server, "sqlite_quorlite_keys");
    server.execute(&["ANALYZE", "PRAGMA page_size=1024", "VACUUM"]);
    assert_eq!(server.value("PRAGMA page_size"), 1024);
    for target in ["/db/backup", "/db/backup?vacuum"] {
        let backup = server.get(target);
        assert!(!is_repeat(&server, "later"));
        load(&server, &backup.body);
        assert!(is_repeat(&server, "a"), "{target}");
    }
    assert_eq!(server.value("SELECT count(*) FROM t"), 1);
}

#[test]
fn a_dump_has_the_0_4_0_table_which_is_hidden_and_later_renamed() {
    let dump = server_with_key("a").get("/db/backup?fmt=sql").text();
    assert!(dump.contains(OLD_TABLE), "{dump}");
    rusqlite::Connection::open_in_memory().unwrap().execute_batch(&dump).unwrap();
    let server = Server::fresh();
    load(&server, dump.as_bytes());
    assert_hidden(&server, "quorlite_keys");
    let file = server.temp_dir().join("old.db");
    std::fs::write(&file, server.get("/db/backup").body).unwrap();
    let file = file.to_str().unwrap();
    let described = quorlite(&server, &["restore", "--dry-run", file]).run().expect();
    assert!(!described.is_empty() && !described.contains("_keys"), "{described}");

    let root = "SELECT rootpage FROM main.sqlite_schema WHERE name GLOB '*_keys'";
    let (count, before) = ("SELECT count(*) FROM quorlite_keys", server.value(root));
    assert_eq!(server.value(count), 1);
    assert_eq!(["a", "b", "a", "b"].map(|key| is_repeat(&server, key)), [true, false, true, true]);
    assert_hidden(&server, "sqlite_quorlite_keys");
    assert_eq!((server.value(root), server.value(count)), (before, json!(2)));
    assert_eq!(server.value("PRAGMA integrity_check"), "ok");
    server.execute(&["DELETE FROM t WHERE rowid = 2"]);
    assert!(!quorlite(&server, &["diff", file, "live"]).run().expect().contains("_keys"));
    assert!(!quorlite(&server, &["history"]).run().expect().contains("changed nothing"));
}

#[test]
fn a_load_adds_the_keys_of_its_dump_under_the_name_in_use() {
    let [a, b] = ["a", "b"].map(|key| server_with_key(key).get("/db/backup?fmt=sql").body);
    let server = Server::fresh();
    load(&server, &a);
    server.execute(&["CREATE TABLE u(a)"]);
    for stored in ["quorlite_keys,t,u", "sqlite_quorlite_keys,t,u"] {
        // This load fails after the keys in the dump, because `t` exists.
        assert!(server.post_bytes("/db/load", &b).text().contains("table t already exists"));
        server.execute(&["DROP TABLE t"]);
        load(&server, &b);
        assert_eq!(stored_tables(&server), stored);
        assert!(is_repeat(&server, "a") && is_repeat(&server, "b") && !is_repeat(&server, stored));
    }
    assert_eq!(server.value("PRAGMA integrity_check"), "ok");
}

#[test]
fn a_users_own_table_of_that_name_is_left_alone() {
    let first = server_with_key("a");
    assert_eq!(first.value("SELECT count(*) FROM quorlite_keys"), 1);
    first.execute(&["CREATE TABLE quorlite_keys(own)"]);
    let second = Server::fresh();
    load(&second, &first.get("/db/backup?fmt=sql").body);
    for server in [first, second] {
        assert!(!is_repeat(&server, "b") && is_repeat(&server, "a"));
        assert_eq!(server.value("SELECT count(*) FROM quorlite_keys"), 0);
        assert_eq!(server.value("SELECT count(*) FROM sqlite_master"), 2);
        server.execute(&["DROP TABLE quorlite_keys"]);
        assert_eq!(stored_tables(&server), "sqlite_quorlite_keys,t");
    }
}

#[test]
fn the_old_table_keeps_its_name_while_a_users_index_needs_it() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)", OLD_TABLE, "CREATE INDEX i ON quorlite_keys(at)"]);
    assert!(!is_repeat(&server, "a"));
    assert_eq!(stored_tables(&server), "quorlite_keys,t");
    server.execute(&["VACUUM", "DROP INDEX i"]);
    assert!(!is_repeat(&server, "b") && is_repeat(&server, "a"));
    assert_eq!(stored_tables(&server), "sqlite_quorlite_keys,t");
}

#[test]
fn hidden_tables_change_neither_a_natural_join_nor_an_old_migration() {
    let server = server_with_key("a");
    quorlite(&server, &["lock", "job", "--", "true"]).run().expect();
    server.execute(&[
        "CREATE TABLE n AS SELECT 77 AS oid, 't' AS name",
        "DROP TABLE IF EXISTS `quorlite_locks`;",
        "DROP TABLE IF EXISTS quorlite_keys",
    ]);
    assert_eq!(server.value("SELECT n.oid FROM n NATURAL JOIN sqlite_master"), 77);
    assert_eq!(server.value("SELECT name FROM quorlite_locks"), "job");
    assert!(is_repeat(&server, "a"));
}

#[test]
fn loading_a_dump_into_an_empty_database_resets_the_keys() {
    let server = server_with_key("a");
    // This table comes before the keys in the dump.
    server.execute(&["CREATE TABLE first(a)"]);
    let dump = server.get("/db/backup?fmt=sql").text();
    let empty = || server.execute(&["DROP TABLE t", "DROP TABLE first"]);
    assert!(!is_repeat(&server, "b"));
    empty();
    load(&server, dump.as_bytes());
    assert!(is_repeat(&server, "a") && !is_repeat(&server, "b"));
    for words in [&["script", "-"][..], &["script", "--transaction", "-"], &["script", "-"]] {
        empty();
        quorlite(&server, words).input(&dump).run().expect();
    }
    assert!(is_repeat(&server, "a") && !is_repeat(&server, "b"));
    empty();
    load(&server, b"CREATE TABLE t(a);");
    assert!(!is_repeat(&server, "a"));
}

#[test]
fn a_failed_load_and_a_restore_of_the_only_table_keep_the_keys() {
    let server = server_with_key("a");
    quorlite(&server, &["backup", "t.db"]).run().expect();
    server.execute(&["DROP TABLE t"]);
    assert!(server.post_bytes("/db/load", b"CREATE TABLE t(a); wrong;").text().contains("error"));
    quorlite(&server, &["restore", "-y", "--table", "t", "t.db"]).run().expect();
    assert!(is_repeat(&server, "a"));
}

#[test]
fn a_script_adds_the_keys_of_its_dump_under_the_plain_name() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE u(a)"]);
    for key in ["a", "b"] {
        let dump = server_with_key(key).get("/db/backup?fmt=sql").text();
        server.execute(&["DROP TABLE IF EXISTS t"]);
        let run = || quorlite(&server, &["script", "-"]).input(&dump).run();
        run().expect();
        run().fails(1, "table t already exists");
    }
    assert_eq!(stored_tables(&server), "quorlite_keys,t,u");
    assert!(is_repeat(&server, "a") && is_repeat(&server, "b"));
    assert_eq!(server.value("PRAGMA integrity_check"), "ok");
}

#[test]
fn the_plain_name_works_with_same_named_columns_and_in_views() {
    let server = server_with_key("a");
    server.execute(&[
        "CREATE TABLE c(quorlite_keys)",
        "INSERT INTO c(quorlite_keys) SELECT quorlite_keys.key FROM main.quorlite_keys",
    ]);
    let sql = "SELECT count(*) AS quorlite_keys FROM c JOIN t ON quorlite_keys NOTNULL, \
               (quorlite_keys) WHERE key IS NOT DISTINCT FROM quorlite_keys";
    let printed = quorlite(&server, &["query", "-f", "csv", sql]).run().expect();
    assert_eq!(printed.lines().collect::<Vec<_>>(), ["quorlite_keys", "1"]);
    server.execute(&["DROP TABLE c", "CREATE TABLE copy AS SELECT * FROM quorlite_keys"]);
    assert!(!is_repeat(&server, "b"));
    server.execute(&["CREATE VIEW v AS SELECT key FROM quorlite_keys"]);
    assert!(!is_repeat(&server, "c"));
    server.execute(&["ALTER TABLE copy RENAME TO other"]);
    assert_eq!(server.value("SELECT count(*) FROM v, other"), 3);
    quorlite(&server, &["execute", OLD_TABLE]).run().fails(1, "drop that first");
}
