//! Tests that every writer's dump or schema of a database with hostile names, values and comments
//! is restored exactly, also after it was saved with Windows line ends.

use std::fs;
use std::path::Path;
use std::process::Command;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::client::program::quorlite;
use crate::support::server::Server;
use crate::support::skipping::skip_if_missing;
use crate::support::{Random, database};

const NAMES: [&str; 16] = [
    "select",
    "values",
    "a\"b",
    "it's",
    "x\ny",
    "x\r\ny",
    "\ngo\n.quit\n",
    "a;--b",
    "*/",
    "main.t",
    "quorlite_keys",
    "sqlitex",
    " sqlite_sequence",
    "f_stat",
    "g_data",
    "\u{e9}",
];

/// The parts of texts. `sqlite3` dumps a text only up to a NUL, so that has a test of its own.
const PARTS: [&[u8]; 16] = [
    b"\r",
    b"\n",
    b"\r\n",
    b"'",
    b";\n",
    b"\\",
    b"\\n",
    b"\\r",
    b"<0>",
    b"--",
    b"\xf6",
    b"\xc3",
    b"\xc3\xa9",
    b"\x1a",
    b"\ngo\n",
    b"Inf",
];

const OTHER_VALUES: [&str; 7] = ["NULL", "x'0d0a00'", "9e999", "-9e999", "0.1", "1e-300", "-7"];

const COMMENTS: [&str; 4] = ["", " -- one", " /* two */", " -- three;\r\n"];

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn random_value(random: &mut Random) -> String {
    if random.below(4) == 0 {
        return OTHER_VALUES[random.index(OTHER_VALUES.len())].to_owned();
    }
    let bytes = (0..random.below(6)).flat_map(|_| PARTS[random.index(PARTS.len())]);
    let digits: Vec<String> = bytes.map(|byte| format!("{byte:02x}")).collect();
    format!("CAST(x'{}' AS TEXT)", digits.concat())
}

fn create_hostile(path: &Path, seed: u64) {
    let (connection, mut random) = (Connection::open(path).unwrap(), Random(seed));
    let run = |sql: &str| connection.execute_batch(sql).unwrap();
    run("PRAGMA synchronous=OFF; CREATE TABLE gone(id INTEGER PRIMARY KEY AUTOINCREMENT);
         DROP TABLE gone; CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES('tea')");
    for (number, name) in NAMES.iter().enumerate() {
        let (table, column) = (quoted(name), quoted(NAMES[random.index(NAMES.len())]));
        let key = if seed % 2 == 1 && random.below(2) == 0 { " AUTOINCREMENT" } else { "" };
        for sql in [
            format!(
                "CREATE TABLE {table}(id INTEGER PRIMARY KEY{key}, -- key\r\n{column} DEFAULT 'a\r\nb')"
            ),
            format!("CREATE VIEW v{number} AS SELECT id AS n FROM {table}"),
            format!("CREATE TRIGGER g{number} AFTER DELETE ON {table} BEGIN SELECT ';\r\n'; END"),
        ] {
            run(&(sql + COMMENTS[random.index(COMMENTS.len())]));
        }
        run(&format!("CREATE INDEX i{number} ON {table}({column}) -- four\n"));
        for _ in 0..12 {
            run(&format!("INSERT INTO {table} VALUES(NULL, {})", random_value(&mut random)));
        }
    }
    // VACUUM moves the shadow tables before their virtual table.
    run(if seed % 2 == 1 { "ANALYZE" } else { "VACUUM" });
}

/// The definitions without surrounding comments, and optionally the exact values of all tables.
fn contents(path: &Path, has_rows: bool) -> Vec<String> {
    let connection = database::open(path);
    // `.schema` adds a comment to each view and virtual table.
    let definitions = "SELECT name, rtrim(substr(sql, 1, instr(sql || char(10) || '/*', char(10) \
                       || '/*')), char(10)) FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*' \
                       ORDER BY 1";
    let mut lines = database::rows(&connection, definitions);
    for name in NAMES.iter().chain(&["f"]).filter(|_| has_rows) {
        let mut statement = connection.prepare(&format!("SELECT * FROM {}", quoted(name))).unwrap();
        let (last, mut rows) = (statement.column_count() - 1, statement.raw_query());
        while let Some(row) = rows.next().unwrap() {
            lines.push(match row.get_ref_unwrap(last) {
                ValueRef::Text(bytes) => format!("{name}: '{}'", bytes.escape_ascii()),
                other => format!("{name}: {other:?}"),
            });
        }
    }
    lines
}

fn with_windows_line_ends(text: &[u8]) -> Vec<u8> {
    text.split(|byte| *byte == b'\n').collect::<Vec<_>>().join(&b"\r\n"[..])
}

/// Replaces the cluster's database with one that has no tables.
fn clear(server: &Server) {
    let empty = database::create(&server.temp_dir().join("empty.db"), "VACUUM");
    assert!(server.post_bytes("/db/load", &empty).is_success());
}

#[test]
fn every_dump_and_schema_is_restored_exactly() {
    let server = Server::fresh();
    let copy = server.temp_dir().join("copy.db");
    for seed in 1..=2 {
        let source = server.temp_dir().join(format!("{seed}.db"));
        create_hostile(&source, seed);
        assert!(server.post_bytes("/db/load", &fs::read(&source).unwrap()).is_success());
        let printed = |words: &[&str]| quorlite(&server, words).run().expect().into_bytes();
        let mut texts = vec![
            ("dump", printed(&["dump"])),
            ("emulated dump", printed(&["sqlite3", "a.db", ".dump"])),
            ("schema", printed(&["schema"])),
            ("emulated schema", printed(&["sqlite3", "a.db", ".schema"])),
        ];
        if !skip_if_missing("sqlite3") {
            for command in [".dump", ".dump --newlines", ".schema"] {
                let real = Command::new("sqlite3").arg(&source).arg(command).output().unwrap();
                texts.push((command, real.stdout));
            }
        }
        for (writer, text) in texts {
            let has_rows = writer.contains("dump");
            let expected = contents(&source, has_rows);
            for (text, words) in [
                (with_windows_line_ends(&text), &["restore", "d.sql"][..]),
                (with_windows_line_ends(&text), &["script", "d.sql"]),
                (text.clone(), &["restore", "--replace", "d.sql"]),
                (text.clone(), &["restore", "-"]),
                (with_windows_line_ends(&text), &[]),
                (text.clone(), &[]),
                (text.clone(), &["execute"]),
                (text.clone(), &["sqlite3", "a.db"]),
                (text, &["script", "d.sql"]),
            ] {
                clear(&server);
                fs::write(server.temp_dir().join("d.sql"), &text).unwrap();
                let ran = quorlite(&server, words).input(text).run();
                assert_eq!(ran.status, Some(0), "seed {seed}, {writer}, {words:?}: {ran:?}");
                fs::write(&copy, server.get("/db/backup").body).unwrap();
                let actual = contents(&copy, has_rows);
                let differing = actual.iter().zip(&expected).find(|(a, b)| a != b);
                let found = (differing, actual.len());
                assert_eq!(found, (None, expected.len()), "seed {seed}, {writer}, {words:?}");
            }
        }
    }
}

#[test]
fn definitions_that_sqlite3_cannot_print_are_restored() {
    let server = Server::fresh();
    let sql =
        "CREATE TABLE t(a DEFAULT 'caf_', b); INSERT INTO t VALUES('a' || char(0, 13, 10), -0.0);
               CREATE TRIGGER g BEFORE DELETE ON t BEGIN SELECT RAISE(ABORT, 'caf_'); END;
               CREATE VIEW sum AS SELECT b /* plus */ + 1 FROM t;
               CREATE VIEW open AS SELECT b FROM t /* not closed";
    let mut file = database::create(&server.temp_dir().join("latin.db"), sql);
    while let Some(at) = file.windows(4).position(|text| text == b"caf_") {
        file[at + 3] = 0xe9;
    }
    for (writer, rows) in [
        (&["dump"][..], "61000D0A -1,636166E9 1"),
        (&["sqlite3", "a.db", ".dump"], "61000D0A -1,636166E9 1"),
        (&["schema"], "636166E9 1"),
        (&["sqlite3", "a.db", ".schema"], "636166E9 1"),
    ] {
        assert!(server.post_bytes("/db/load", &file).is_success());
        let text = quorlite(&server, writer).run().expect();
        assert!(text.contains("RAISE(ABORT, 'caf\u{fffd}')"), "{text}");
        quorlite(&server, &["restore", "--replace", "-"]).input(text).run().expect();
        server.execute(&["INSERT INTO t(b) VALUES(1)"]);
        let values = "SELECT group_concat(hex(a) || ' ' || sign(atan2(b, -1))) FROM t";
        assert_eq!(server.value(values), rows, "{writer:?}");
        assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 4, "{writer:?}");
    }
}

#[test]
fn only_a_dump_may_hold_raw_bytes_and_a_bare_infinity() {
    let server = Server::fresh();
    let body =
        b"CREATE TABLE t(a, Inf); -- J\xf6rg\nINSERT INTO t(a,Inf) VALUES('J\xf6''',-Inf);\n";
    quorlite(&server, &["restore", "-"]).input(body).run().fails(7, "make it a dump");
    let dump = [b"PRAGMA foreign_keys=OFF; BEGIN TRANSACTION;", &body[..], b"COMMIT;"].concat();
    let utf16 = "PRAGMA encoding='UTF-16be'; VACUUM; CREATE TABLE u(a); DROP TABLE u";
    for (sql, expected) in [("VACUUM", "4AF627 1"), (utf16, "004AFFFD0027 1")] {
        let start = database::create(&server.temp_dir().join("start.db"), sql);
        assert!(server.post_bytes("/db/load", &start).is_success());
        quorlite(&server, &["restore", "-"]).input(&dump).run().expect();
        assert_eq!(server.value("SELECT hex(a) || ' ' || (Inf = -9e999) FROM t"), expected);
    }
}

#[test]
fn a_file_that_ends_inside_a_transaction_or_a_comment_restores_nothing() {
    let server = Server::fresh();
    for (text, words) in [
        ("SAVEPOINT a; CREATE TABLE t(a);", "cut short"),
        ("SAVEPOINT a; CREATE TABLE t(a); SAVEPOINT b; RELEASE b; ROLLBACK TO a;", "cut short"),
        ("BEGIN; CREATE TABLE t(a);\nBEGIN; CREATE TABLE u(a); COMMIT;", "cut short"),
        ("CREATE VIEW v AS SELECT 1 /* one;\nCREATE TABLE t(a);\n", "is not closed"),
    ] {
        fs::write(server.temp_dir().join("d.sql"), text).unwrap();
        for option in ["--yes", "--replace", "--dry-run"] {
            quorlite(&server, &["restore", option, "d.sql"]).run().fails(7, words);
        }
        quorlite(&server, &["query", "--in", "d.sql", "SELECT 1"]).run().fails(7, words);
        assert!(server.post_bytes("/db/load", text.as_bytes()).text().contains(words), "{text}");
        assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0, "{text}");
    }
    let whole = "BEGIN; BEGIN; CREATE TABLE t(a); COMMIT; COMMIT; SAVEPOINT a; RELEASE a;";
    quorlite(&server, &["restore", "-"]).input(whole).run().expect();
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 1);
}

#[test]
fn the_end_of_each_statement_shows_its_line_ends() {
    let server = Server::fresh();
    let text = "CREATE TABLE t(a);\nINSERT INTO t VALUES('1\r\n');\r\nINSERT INTO t VALUES('2\r\n');\n\
                INSERT INTO t VALUES('3\r\n');\r\nINSERT INTO t VALUES('4\r\n');";
    quorlite(&server, &["restore", "-"]).input(text).run().expect();
    quorlite(&server, &["execute", "INSERT INTO t VALUES('5\r\n')"]).run().expect();
    assert_eq!(server.value("SELECT group_concat(hex(a)) FROM t"), "310A,320D0A,330A,340A,350D0A");
}

#[test]
fn a_table_with_rows_or_other_columns_is_not_taken_for_a_shadow_table() {
    let server = Server::fresh();
    let tables = "CREATE TABLE r_node(a); CREATE TABLE r_parent(a); CREATE TABLE r_rowid(a);";
    server.execute(&[tables, "INSERT INTO r_rowid VALUES(1)"]);
    server.execute(&["CREATE VIRTUAL TABLE f USING fts5(a)"]);
    for sql in ["CREATE VIRTUAL TABLE r USING rtree(id, x, y);", "CREATE TABLE 'f_data'(a);"] {
        let reply = server.post_bytes("/db/load", sql.as_bytes()).text();
        assert!(reply.contains("already exists"), "{reply}");
    }
    assert_eq!(server.value("SELECT count(*) FROM r_rowid"), 1);
}

#[test]
fn a_script_loads_the_counters_as_a_recent_sqlite3_dumps_them() {
    let server = Server::fresh();
    let dump = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;
                CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT);\nPRAGMA writable_schema=ON;
                CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);\nDELETE FROM sqlite_sequence;
                INSERT INTO sqlite_sequence VALUES('t',20);\nPRAGMA writable_schema=OFF;
                CREATE VIEW half AS SELECT 4\n/\n2 AS n;\nCOMMIT;\n";
    for words in [&["script", "-"][..], &["sqlite3", "a.db"], &["restore", "-"]] {
        clear(&server);
        quorlite(&server, words).input(dump).run().expect();
        assert_eq!(server.value("SELECT seq + n FROM sqlite_sequence, half"), 22, "{words:?}");
    }
}
