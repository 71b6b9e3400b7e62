//! Tests that a file of SQL leaves the same database in every command that runs one, and that this
//! is the database which plain SQLite has when it stops at the first error.

use std::fs;
use std::path::Path;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::client::program::quorlite;
use crate::support::database;
use crate::support::server::{Options, Server};

/// How a command receives the file.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    Stdin,
    Argument,
    /// The command names the file `f.sql`.
    Named,
    /// Standard input is `.read f.sql`.
    DotRead,
}

/// The arguments of each command, its source, and whether a failure undoes the whole file.
const COMMANDS: [(&[&str], Source, bool); 14] = [
    (&["execute"], Source::Stdin, false),
    (&["execute", "--"], Source::Argument, false),
    (&["execute", "--transaction"], Source::Stdin, true),
    (&["script", "f.sql"], Source::Named, false),
    (&["script", "-"], Source::DotRead, false),
    (&["script", "--transaction", "-"], Source::Stdin, true),
    (&["sqlite3", "-bail", "a.db"], Source::Stdin, false),
    (&["sqlite3", "-bail", "a.db"], Source::DotRead, false),
    (&[], Source::Stdin, false),
    (&[], Source::DotRead, false),
    (&["--batch"], Source::Stdin, false),
    (&["--batch"], Source::DotRead, false),
    (&["restore", "--yes", "f.sql"], Source::Named, true),
    (&["restore", "--yes", "-"], Source::Stdin, true),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Succeeds,
    Fails,
    InTransaction,
}

const ORDERS: &str = "CREATE TABLE orders(id INTEGER PRIMARY KEY);
CREATE TABLE archive(id INTEGER PRIMARY KEY);
INSERT INTO orders VALUES(1), (2);
INSERT INTO archive VALUES(2);
";

const FAMILY: &str = "CREATE TABLE p(id INTEGER PRIMARY KEY);
CREATE TABLE c(p REFERENCES p ON DELETE CASCADE);
INSERT INTO p VALUES(1);
INSERT INTO c VALUES(1);
";

/// Statements whose names and values resemble commands, keywords and the ends of statements.
const HOSTILE: &str = "CREATE TABLE temp(a);
INSERT INTO temp VALUES('Mill House
.quit
go
DROP TABLE temp;');
CREATE TABLE \"sqlite master\"(\"returning\", -- it's; a comment
  changes DEFAULT 'a
b');
INSERT INTO \"sqlite master\"(\"returning\") VALUES('sqlite_schema');
CREATE VIEW v AS SELECT temp.a FROM temp -- all of them
;
CREATE TRIGGER g AFTER DELETE ON temp BEGIN
DELETE FROM \"sqlite master\";
END;
";

/// How a dump of `sqlite3` creates a virtual table.
const VIRTUAL: &str = "PRAGMA writable_schema=ON;
INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table','r','r',0,\
'CREATE VIRTUAL TABLE r USING fts3(a)');
CREATE TABLE IF NOT EXISTS 'r_content'(docid INTEGER PRIMARY KEY, 'c0a');
INSERT INTO r_content VALUES(1,'tea');
PRAGMA writable_schema=OFF;
";

const DUMP_START: &str = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";

fn files() -> Vec<(String, Ending)> {
    let copy = "INSERT INTO archive SELECT * FROM orders;\nDELETE FROM orders;\n";
    let rebuild =
        "PRAGMA foreign_keys=OFF;\nDROP TABLE p;\nCREATE TABLE p(id INTEGER PRIMARY KEY);\n";
    let counters = "CREATE TEMP TABLE kept AS SELECT * FROM orders;\nDELETE FROM orders;\n\
                    INSERT INTO archive VALUES(10 * changes() + last_insert_rowid());\n\
                    INSERT INTO orders SELECT id + 5 FROM kept;\n";
    vec![
        (format!("{ORDERS}{copy}"), Ending::Fails),
        (
            format!("{ORDERS}BEGIN;\nDELETE FROM orders WHERE id = 1;\n{copy}COMMIT;\n"),
            Ending::Fails,
        ),
        (format!("{ORDERS}BEGIN;\nDELETE FROM orders;\n"), Ending::InTransaction),
        (format!("{ORDERS}SAVEPOINT s;\nDELETE FROM orders;"), Ending::InTransaction),
        (format!("BEGIN;\n{ORDERS}BEGIN;\n{FAMILY}COMMIT;\n"), Ending::Fails),
        (format!("{ORDERS}{counters}"), Ending::Succeeds),
        (format!("{FAMILY}INSERT INTO c VALUES(7);\n"), Ending::Fails),
        (format!("{FAMILY}{rebuild}INSERT INTO c VALUES(7);\n"), Ending::Succeeds),
        (format!("PRAGMA journal_mode=WAL;\n{HOSTILE}"), Ending::Succeeds),
        (format!("{DUMP_START}{HOSTILE}{VIRTUAL}COMMIT;\n"), Ending::Succeeds),
        (format!("{DUMP_START}{HOSTILE}"), Ending::InTransaction),
        (format!("{DUMP_START}{ORDERS}{VIRTUAL}"), Ending::InTransaction),
    ]
}

/// Returns the definitions and the exact values of all ordinary tables.
fn contents(connection: &Connection) -> Vec<String> {
    let mut lines = Vec::new();
    let mut select = |sql: &str| {
        let mut statement = connection.prepare(sql).unwrap();
        let (width, mut rows) = (statement.column_count(), statement.raw_query());
        while let Some(row) = rows.next().unwrap() {
            lines.extend((0..width).map(|column| match row.get_ref_unwrap(column) {
                ValueRef::Text(bytes) => format!("'{}'", bytes.escape_ascii()),
                other => format!("{other:?}"),
            }));
        }
    };
    select("SELECT name, sql FROM main.sqlite_schema ORDER BY 1");
    let tables = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage ORDER BY 1";
    for name in connection.prepare(tables).unwrap().query_map([], |row| row.get(0)).unwrap() {
        let name: String = name.unwrap();
        select(&format!("SELECT * FROM main.\"{name}\""));
    }
    lines
}

/// Returns what `sql` leaves in a file of plain SQLite that enforces foreign keys.
fn in_plain_sqlite(dir: &Path, sql: &str, ending: Ending) -> Vec<String> {
    let path = dir.join("plain.db");
    database::create(&path, "");
    let connection = database::open(&path);
    let ran = connection.execute_batch(&format!("PRAGMA foreign_keys=ON; {sql}"));
    assert_eq!(ran.is_err(), ending == Ending::Fails, "{sql}: {ran:?}");
    drop(connection);
    contents(&database::open(&path))
}

/// Runs `file` through each command on an empty database.
fn check(server: &Server, file: &[u8], ending: Ending, expected: &[String]) {
    let dir = server.temp_dir();
    let empty = database::create(&dir.join("empty.db"), "VACUUM");
    fs::write(dir.join("f.sql"), file).unwrap();
    for (words, source, is_atomic) in COMMANDS {
        let text = str::from_utf8(file).ok().filter(|text| !text.contains(";\r\n"));
        let call = match (source, text) {
            (Source::Stdin, _) => quorlite(server, words).input(file),
            (Source::Argument, Some(text)) => quorlite(server, &[words, &[text]].concat()),
            // An argument is text, and its line ends are data.
            (Source::Argument, None) => continue,
            (Source::Named, _) => quorlite(server, words),
            (Source::DotRead, _) => quorlite(server, words).input(".read f.sql\n"),
        };
        assert!(server.post_bytes("/db/load", &empty).is_success());
        let ran = call.run();
        let context = format!("{words:?} {source:?}: {}\n{ran:?}", file.escape_ascii());
        let statuses: &[i32] = match (ending, words.first()) {
            (Ending::Succeeds, _) | (Ending::InTransaction, Some(&"sqlite3")) => &[0],
            // `restore` finds most errors when it checks the file.
            (_, Some(&"restore")) => &[1, 7],
            _ => &[1],
        };
        assert!(ran.status.is_some_and(|status| statuses.contains(&status)), "{context}");
        fs::write(dir.join("copy.db"), server.get("/db/backup").body).unwrap();
        let expected = if is_atomic && ending != Ending::Succeeds { &[] } else { expected };
        assert_eq!(contents(&database::open(&dir.join("copy.db"))), expected, "{context}");
        assert_eq!(server.value("PRAGMA foreign_keys"), 1, "{context}");
    }
}

#[test]
fn every_command_leaves_the_database_of_plain_sqlite() {
    let server = Options::default().flags(&["-fk"]).start();
    for (file, ending) in files() {
        let expected = in_plain_sqlite(server.temp_dir(), &file, ending);
        check(&server, file.as_bytes(), ending, &expected);
        if file.contains(HOSTILE) {
            check(&server, file.replace('\n', "\r\n").as_bytes(), ending, &expected);
        }
    }
}

#[test]
fn every_command_loads_the_bytes_of_a_dump() {
    let server = Options::default().flags(&["-fk"]).start();
    for rest in ["", VIRTUAL] {
        let dump = |text: &str| {
            format!(
                "{DUMP_START}CREATE TABLE t(a DEFAULT 'x\r\ny');\nINSERT INTO t VALUES({text});\n\
                 INSERT INTO t VALUES('a\rb\r\nc\r');\n\
                 INSERT INTO t VALUES(CAST(X'610062' AS TEXT));\n{rest}COMMIT;\n"
            )
        };
        let reference = dump("CAST(x'4af627' AS TEXT)");
        let expected = in_plain_sqlite(server.temp_dir(), &reference, Ending::Succeeds);
        let file = dump("'J?'''").into_bytes();
        let file: Vec<u8> =
            file.iter().map(|&byte| if byte == b'?' { 0xf6 } else { byte }).collect();
        check(&server, &file, Ending::Succeeds, &expected);
    }
}

#[test]
fn with_keep_going_every_command_stops_only_at_an_error_in_a_transaction() {
    let server = Server::fresh();
    for failing in [
        "BEGIN;\nINSERT INTO t VALUES(3);\nINSERT INTO t VALUES(1);\nCOMMIT;",
        "BEGIN;\nCREATE TEMP TABLE t(a);\nINSERT INTO absent VALUES(1);\nCOMMIT;",
        "SAVEPOINT s;\nINSERT OR ROLLBACK INTO t VALUES(1);\nRELEASE s;",
        "BEGIN IMEDIATE;\nINSERT INTO t VALUES(3);\nCOMMIT;",
    ] {
        let file = format!(
            "INSERT INTO t VALUES(1);\nINSERT INTO t VALUES(1);\nINSERT INTO t VALUES(2);\n\
             {failing}\nDELETE FROM t;\n"
        );
        fs::write(server.temp_dir().join("f.sql"), &file).unwrap();
        for (words, input) in [
            (&["execute"][..], file.as_str()),
            (&["execute", "--once"], &file),
            (&["script", "-"], &file),
            (&["script", "-"], ".read f.sql\nDELETE FROM t;\n"),
            (&[], &file),
            (&[], ".read f.sql\nDELETE FROM t;\n"),
            (&["--batch"], &file),
            (&["shell"], &file),
        ] {
            server.execute(&["DROP TABLE IF EXISTS t", "CREATE TABLE t(a PRIMARY KEY)"]);
            let ran = quorlite(&server, &[words, &["--keep-going"]].concat()).input(input).run();
            assert_eq!(ran.status, Some(1), "{words:?} {failing}: {ran:?}");
            let rows = server.value("SELECT group_concat(a) FROM t");
            assert_eq!(rows, "1,2", "{words:?} {failing}: {ran:?}");
        }
    }
    let input = "nonsense; BEGIN;\nCOMMIT;\nDELETE FROM t;\n";
    assert_eq!(quorlite(&server, &["--keep-going"]).input(input).run().status, Some(1));
    assert_eq!(server.value("SELECT count(*) FROM t"), 2);
}

#[test]
fn every_command_refuses_an_input_that_only_creates_state() {
    let server = Options::default().flags(&["-fk"]).start();
    for words in [
        &["execute"][..],
        &["execute", "--transaction"],
        &["script", "-"],
        &["script", "--transaction", "-"],
        &["--batch"],
        &[],
    ] {
        for (input, refusal) in [
            ("PRAGMA foreign_keys=OFF;\n", Some("quorlite settings set fk false")),
            ("PRAGMA legacy_alter_table=ON;\n", Some("PRAGMA legacy_alter_table")),
            ("CREATE TEMP TABLE t(a);\nINSERT INTO t VALUES(1);\n", Some("temporary object")),
            ("PRAGMA foreign_keys=ON;\n", None),
            ("CREATE TEMP TABLE t(a);\nSELECT * FROM t;\n", None),
            ("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCOMMIT;\n", None),
        ] {
            let ran = quorlite(&server, words).input(input).run();
            assert_eq!(ran.status, Some(refusal.is_some().into()), "{words:?} {input}: {ran:?}");
            assert!(ran.stderr.contains(refusal.unwrap_or_default()), "{words:?}: {ran:?}");
        }
    }
    let ran = quorlite(&server, &[]).input("PRAGMA foreign_keys=OFF\n.quit\n").run();
    assert!(ran.status == Some(1) && ran.stderr.contains("set fk false"), "{ran:?}");
    quorlite(&server, &["sqlite3", "a.db", "PRAGMA foreign_keys=OFF"]).run().expect();
}

#[test]
fn an_input_that_must_be_one_request_also_stops_at_its_first_error() {
    let server = Server::fresh();
    let sql = "INSERT INTO t VALUES(1); BEGIN; INSERT INTO t VALUES(2); INSERT INTO t VALUES(1);
               COMMIT; INSERT INTO t VALUES(3)";
    for options in [&["--once"][..], &["--use-reserve"], &["--queue", "--wait"]] {
        server.execute(&["DROP TABLE IF EXISTS t", "CREATE TABLE t(a PRIMARY KEY)"]);
        let ran = quorlite(&server, &[&["execute", sql], options].concat()).run();
        assert!(ran.status == Some(1) && ran.stderr.contains("UNIQUE"), "{options:?}: {ran:?}");
        assert_eq!(server.value("SELECT group_concat(a) FROM t"), "1", "{options:?}");
    }
}
