//! Tests of `restore --table NAME --as NEW`, which puts old rows into a new, plain table.

use rusqlite::Connection;
use rusqlite::types::Value;
use serde_json::json;

use crate::client::program::{RunOutput, quorlite};
use crate::support::server::Server;

const SCHEMA: &str = r#"
    CREATE TABLE parent(id INTEGER PRIMARY KEY AUTOINCREMENT, name VarChar(10) NOT NULL UNIQUE);
    INSERT INTO parent VALUES(-5, 'a'), (1, 'b' || char(0, 13, 10)), (9, CAST(x'ff' AS TEXT));
    CREATE TABLE child(p REFERENCES parent, n REAL CHECK(n > 0), twice INT AS (n * 2), s AS (p) STORED);
    CREATE TRIGGER fails AFTER DELETE ON child BEGIN SELECT raise(ABORT, 'no'); END;
    CREATE INDEX by_n ON child(n);
    INSERT INTO child(rowid, p, n) VALUES(3, 1, 0.1), (4, 9, 2), (70, NULL, 9e999);
    CREATE TABLE keyed(k TEXT PRIMARY KEY, v BLOB) WITHOUT ROWID;
    INSERT INTO keyed VALUES('a', x'00'), ('b', 1.0);
    CREATE TABLE strict(a ANY, b INTEGER) STRICT;
    INSERT INTO strict VALUES('007', 1), (2.0, NULL);
    CREATE TABLE "it's ""odd"""(rowid "unique", "a ""b" DECIMAL(5, 2));
    INSERT INTO "it's ""odd"""(oid, rowid, "a ""b") VALUES(8, 'x', 1.5);
    CREATE TABLE empty(a);
    CREATE VIRTUAL TABLE words USING fts5(body);
    INSERT INTO words(rowid, body) VALUES(5, 'hello');
    CREATE VIEW shown AS SELECT 1;
"#;

fn run(server: &Server, words: &[&str]) -> RunOutput {
    quorlite(server, words).run()
}

/// Returns all values of a query. Texts become blobs with a marker, because they may not be UTF-8.
fn values(connection: &Connection, sql: &str) -> Vec<Value> {
    let mut statement = connection.prepare(sql).unwrap();
    let (count, mut all) = (statement.column_count(), Vec::new());
    let mut rows = statement.query([]).unwrap();
    while let Some(row) = rows.next().unwrap() {
        all.extend((0..count).map(|column| match row.get_ref_unwrap(column) {
            rusqlite::types::ValueRef::Text(text) => Value::Blob([b"text ", text].concat()),
            _ => row.get_unwrap(column),
        }));
    }
    all
}

#[test]
fn every_kind_of_table_is_copied_exactly() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE child(other)"]);
    let old = Connection::open(server.temp_dir().join("old.db")).unwrap();
    old.execute_batch(SCHEMA).unwrap();
    let tables = ["parent", "Child", "keyed", "strict", "it's \"odd\"", "empty", "words"];
    for table in tables {
        run(&server, &["restore", "old.db", "--table", table, "--as", &format!("{table} 2")])
            .expect();
    }
    run(&server, &["backup", "new.db"]).expect();
    let new = Connection::open(server.temp_dir().join("new.db")).unwrap();
    for table in tables {
        let read = |connection, name: &str| {
            let id = if table == "keyed" { "" } else { "oid, " };
            let rows = format!("SELECT {id}* FROM \"{}\" ORDER BY 1", name.replace('"', "\"\""));
            let columns = format!(
                "SELECT name, replace(type, 'ANY', '') FROM pragma_table_xinfo('{}') WHERE hidden <> 1",
                name.replace('\'', "''")
            );
            [rows, columns].map(|sql| values(connection, &sql))
        };
        assert_eq!(read(&new, &format!("{table} 2")), read(&old, table), "{table}");
    }
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), tables.len() + 1);
    assert_eq!(
        server.value("SELECT sql FROM sqlite_schema WHERE name = 'Child 2'"),
        r#"CREATE TABLE "Child 2"("p", "n" REAL, "twice" INT, "s")"#
    );
    run(&server, &["restore", "old.db", "--table", "shown", "--as", "x"])
        .fails(1, "no table shown");
}

#[test]
fn a_copy_from_a_point_in_time_can_be_reverted_or_undone() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)", "INSERT INTO t VALUES(1), (2)"]);
    let dropped = server.post("/db/execute?raft_index", &json!(["DROP TABLE t"]));
    let entry = dropped.json()["raft_index"].to_string();
    server.execute(&["CREATE TABLE t(b, c)"]);
    let restore = |more: &[&str]| {
        let words = [&["restore", "--before", &entry, "--table", "t"], more].concat();
        quorlite(&server, &words).environment("QUORLITE_CALLER", "test").run()
    };
    let tables = || server.value("SELECT group_concat(name) FROM sqlite_schema");
    let shown = restore(&["--as", "old", "--dry-run"]).expect();
    assert_eq!(shown, "CREATE TABLE \"old\"(\"a\");\n2 rows\n");
    restore(&["--as", "T", "--dry-run"]).fails(1, "already exists");
    restore(&["--as", "sqlite_x"]).fails(2, "does not begin with");
    restore(&["--as", "old", "--table", "u"]).fails(2, "exactly one --table");
    for option in ["--only-missing", "--conflicts", "--replace", "--no-verify", "-ofile"] {
        restore(&["--as", "old", option]).fails(2, "cannot be used with");
    }
    assert_eq!(tables(), "t");
    for way_back in [&["revert", "last"][..], &["undo", "--yes"]] {
        restore(&["--as", "old"]).expect();
        assert_eq!(server.value("SELECT sum(a) FROM old"), 3);
        quorlite(&server, way_back).environment("QUORLITE_CALLER", "test").run().expect();
        assert_eq!(tables(), "t");
    }
}
