//! Tests libSQL's `ALTER TABLE ... ALTER COLUMN ... TO`. The result must equal the table that plain
//! SQLite builds from the new definition.

use serde_json::json;

use crate::client::program::quorlite;
use crate::support::database;
use crate::support::hrana::Stream;
use crate::support::server::{Options, Server};

/// Schema templates, in which `@` stands for the definition of the column `c`.
const SCHEMAS: [&str; 3] = [
    "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, @, d AS (c || 'x') STORED, CHECK(t.id > 0));
     INSERT INTO t(id, c) VALUES(3, '1'), (7, '02'), (8, 'b'), (9, 'C'), (50, 'z');
     DELETE FROM t WHERE id = 50;",
    "CREATE TABLE t(id UNIQUE, @, rowid);
     INSERT INTO t(oid, id, c) VALUES(30, 3, '1'), (20, 7, '02'), (-4, 8, 'b'), (5, 9, 'C');",
    "CREATE TABLE t(@, id PRIMARY KEY) WITHOUT ROWID;
     INSERT INTO t(id, c) VALUES(3, '1'), (7, '02'), (8, 'b'), (9, 'C');",
];

const DEPENDENT_OBJECTS: &str = "
    CREATE TABLE child(t REFERENCES t(id) ON DELETE CASCADE); INSERT INTO child VALUES(3), (7);
    CREATE TABLE p(k TEXT COLLATE NOCASE PRIMARY KEY); INSERT INTO p VALUES(1), ('02'), ('B'), ('c');
    CREATE INDEX i ON t(c) WHERE t.id > 3; CREATE VIEW v AS SELECT c FROM t;
    CREATE TRIGGER born AFTER INSERT ON t BEGIN INSERT INTO child VALUES(new.id); END;
    CREATE TRIGGER gone AFTER DELETE ON T BEGIN DELETE FROM p; END;";

fn schema(template: &str, definition: &str) -> String {
    template.replace('@', definition) + DEPENDENT_OBJECTS
}

/// Returns the schema, the rows, the order of the index and the row ids, as lines to compare.
fn describe(path: &std::path::Path) -> Vec<String> {
    database::assert_intact(path);
    let file = database::open(path);
    let mut lines = database::contents(path);
    lines.extend(database::rows(&file, "SELECT c FROM t INDEXED BY i WHERE id > 3 ORDER BY c"));
    if file.prepare("SELECT oid FROM t").is_ok() {
        lines.extend(database::rows(&file, "SELECT oid, id FROM t ORDER BY id"));
    }
    lines
}

fn assert_equal(server: &Server, sql: &str) {
    let [backup, plain] = ["ours.db", "plain.db"].map(|name| server.temp_dir().join(name));
    // Take the backup with the client, because it also runs Quorlite's own check on the file.
    quorlite(server, &["backup", "ours.db"]).run().expect();
    database::create(&plain, &format!("PRAGMA foreign_keys=OFF; {sql}"));
    assert_eq!(describe(&backup), describe(&plain), "{sql}");
}

fn load(server: &Server, sql: &str) {
    let file = database::create(&server.temp_dir().join("start.db"), sql);
    assert_eq!(server.post_bytes("/db/load", &file).status(), 200, "{sql}");
}

#[test]
fn the_table_is_that_of_the_new_definition() {
    let server = Options::default().flags(&["-fk"]).start();
    for template in SCHEMAS {
        for (number, definition) in [
            "\"c\" text NOT NULL DEFAULT 'a,b'",
            "c INTEGER",
            "c TEXT COLLATE NOCASE UNIQUE",
            "c REFERENCES p ON DELETE CASCADE",
        ]
        .into_iter()
        .enumerate()
        {
            load(&server, &schema(template, "c TEXT"));
            let sql = format!("ALTER TABLE `T` ALTER COLUMN \"C\" TO {definition};");
            match number {
                0 => server.execute(&[&sql]),
                1 => assert!(server.post_bytes("/db/load", sql.as_bytes()).is_success()),
                2 => drop(Stream::to(server.http()).all(&["PRAGMA foreign_keys=ON", &sql])),
                _ => drop(Stream::to(server.http()).all(&["BEGIN", &sql, "COMMIT"])),
            }
            assert_equal(&server, &schema(template, definition));
            assert_eq!(server.value("PRAGMA foreign_keys"), 1);
        }
    }
}

#[test]
fn a_failure_changes_nothing_and_leaves_the_transaction_open() {
    let server = Server::fresh();
    let rows = "INSERT INTO t(id, c) VALUES(10, NULL), (11, 'b');";
    let before = schema(SCHEMAS[0], "c TEXT") + rows;
    load(&server, &before);
    for (rest, error) in [
        ("t ALTER COLUMN c TO c NOT NULL ON CONFLICT IGNORE", "NOT NULL constraint failed: t.c"),
        ("t ALTER COLUMN c TO c UNIQUE ON CONFLICT REPLACE", "UNIQUE constraint failed: t.c"),
        ("t ALTER COLUMN c TO c CHECK(c != 'b')", "CHECK constraint failed"),
        ("t ALTER COLUMN c TO c REFERENCES t(id)", "FOREIGN KEY constraint failed"),
        ("t ALTER COLUMN c TO c REFERENCES absent", "FOREIGN KEY constraint failed"),
        ("t ALTER COLUMN c TO c AS (1)", "generated"),
        ("t ALTER COLUMN c TO c DEFAULT", "syntax error"),
        ("child ALTER COLUMN t TO u", "RENAME COLUMN"),
        ("t ALTER COLUMN id TO id INTEGER", "PRIMARY KEY"),
        ("t ALTER COLUMN e TO e", "no such column"),
        ("v ALTER COLUMN c TO c", "no such table"),
        ("sqlite_sequence ALTER COLUMN seq TO seq", "may not be altered"),
    ] {
        let sql = format!("ALTER TABLE {rest}");
        let response = server.post("/db/request", &json!([sql])).text();
        assert!(response.contains(error), "{sql}: {response}");
        let mut stream = Stream::to(server.http());
        stream.all(&["BEGIN", "UPDATE p SET k = k || '!'"]);
        stream.fail(&sql);
        stream.all(&["UPDATE p SET k = substr(k, 1, length(k) - 1)", "COMMIT"]);
        assert_equal(&server, &before);
    }
}

#[test]
fn a_new_definition_invents_no_value() {
    let server = Server::fresh();
    server.execute(&[
        "CREATE TABLE t(id INT PRIMARY KEY); INSERT INTO t VALUES(NULL)",
        "ALTER TABLE t ADD c DEFAULT 'old'",
        "ALTER TABLE t ALTER COLUMN c TO c DEFAULT 'new'",
    ]);
    let sql = "ALTER TABLE t ALTER COLUMN id TO id INTEGER PRIMARY KEY";
    assert_eq!(Stream::to(server.http()).fail(sql), "SQLITE_CONSTRAINT");
    assert_eq!(server.query("SELECT * FROM t"), json!([[null, "old"]]));
}

#[test]
fn a_new_default_writes_only_the_schema() {
    let server = Options::default().flags(&["-fk"]).start();
    let definition = "\"c\" TEXT NOT NULL DEFAULT 'new'";
    let sql = format!("ALTER TABLE t ALTER COLUMN c TO {definition}");
    let rest = |name: &str| std::fs::read(server.temp_dir().join(name)).unwrap().split_off(4096);
    let insert = "INSERT INTO t(id) VALUES(60);";
    for template in SCHEMAS {
        load(&server, &schema(template, "`c` text DEFAULT 'old' NOT NULL"));
        let mut stream = Stream::to(server.http());
        stream.all(&["BEGIN", &sql.replace("new", "lost"), insert, "ROLLBACK"]);
        stream.fail(&sql.replace("'new'", "(id)"));
        server.execute(&[&sql]);
        assert_equal(&server, &schema(template, definition));
        assert!(rest("ours.db") == rest("start.db"), "pages of rows have changed: {template}");
        stream.all(&["BEGIN", &sql.replace("new", "lost"), "ROLLBACK", insert]);
        assert_equal(&server, &(schema(template, definition) + insert));
    }
}

#[test]
fn rows_from_before_their_column_keep_the_old_default() {
    let server = Server::fresh();
    for kind in ["", "WITHOUT ROWID", "STRICT"] {
        server.execute(&[
            &format!("DROP TABLE IF EXISTS t; CREATE TABLE t(id INT PRIMARY KEY, b TEXT) {kind}"),
            "INSERT INTO t VALUES(1, 'b'); ALTER TABLE t ADD c INT NOT NULL DEFAULT 5",
            "CREATE INDEX covering ON t(c)",
            "ALTER TABLE t ALTER COLUMN c TO c INT NOT NULL DEFAULT 6; INSERT INTO t(id) VALUES(2)",
        ]);
        assert_eq!(server.query("SELECT * FROM t"), json!([[1, "b", 5], [2, null, 6]]), "{kind}");
    }
}

#[test]
fn a_change_that_would_break_a_foreign_key_is_refused() {
    let server = Server::fresh();
    for (parent, child, change, error) in [
        ("TEXT PRIMARY KEY", "'008'", "c ALTER COLUMN k TO k INTEGER", "c.k has a value"),
        ("COLLATE NOCASE PRIMARY KEY", "'ANN'", "p ALTER COLUMN k TO k PRIMARY KEY", "c.k has a"),
        ("INT PRIMARY KEY", "'008'", "p ALTER COLUMN k TO k TEXT PRIMARY KEY", "c.k has a value"),
        ("TEXT UNIQUE", "'ann'", "p ALTER COLUMN k TO k TEXT NOT NULL", "repeat that"),
        // An orphan row that already existed is no reason to refuse the change.
        ("TEXT UNIQUE", "'eve'", "p ALTER COLUMN k TO k TEXT NOT NULL UNIQUE", ""),
    ] {
        load(
            &server,
            &format!(
                "PRAGMA foreign_keys=OFF; CREATE TABLE p(k {parent});
                 CREATE TABLE c(k TEXT, FOREIGN KEY(k) REFERENCES P(k));
                 INSERT INTO p VALUES('008'), ('ann'); INSERT INTO c VALUES({child});"
            ),
        );
        let response = server.post("/db/request", &json!([format!("ALTER TABLE {change}")])).text();
        assert!(
            response.contains(error) && response.contains("error") != error.is_empty(),
            "{change}: {response}"
        );
    }
}

#[test]
fn row_ids_stay_when_their_column_is_no_alias_any_more() {
    let server = Server::fresh();
    server.execute(&[
        "CREATE TABLE t(id INTEGER PRIMARY KEY); INSERT INTO t VALUES(10), (2)",
        "ALTER TABLE t ALTER COLUMN id TO id BIGINT PRIMARY KEY",
    ]);
    assert_eq!(server.query("SELECT rowid, id FROM t ORDER BY id"), json!([[2, 2], [10, 10]]));
}
