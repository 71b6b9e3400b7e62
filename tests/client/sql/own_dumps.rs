//! Tests that each kind of dump loads through each client command, even a dump that writes to
//! `sqlite_schema`.

use std::fs;
use std::process::Command;

use crate::client::program::quorlite;
use crate::support::database;
use crate::support::server::Server;
use crate::support::skipping::skip_if_missing;

const TABLES: &str = "
    CREATE TABLE owner(id INTEGER PRIMARY KEY AUTOINCREMENT, name CHECK(name <> ''));
    INSERT INTO owner VALUES(4, 'Kim');
    CREATE VIRTUAL TABLE notes USING fts5(text); INSERT INTO notes VALUES('buy milk');
    CREATE VIRTUAL TABLE bare USING fts5(text, content=''); INSERT INTO bare VALUES('tea');
    CREATE VIRTUAL TABLE old USING fts4(text); INSERT INTO old VALUES('it''s; rice');
    CREATE VIRTUAL TABLE area USING rtree(id, x, y); INSERT INTO area VALUES(1, 2, 3);
    CREATE TRIGGER noted AFTER INSERT ON owner BEGIN INSERT INTO notes VALUES(new.name); END;";

const SEARCH: &str = "SELECT count(*) FROM notes('milk'), bare('tea'), old, area \
                      WHERE old MATCH 'rice' AND x < 5";

/// A beginning of a dump that turns foreign keys on, and violates one.
const ORPHAN: &str = "foreign_keys=ON;\nBEGIN;\nCREATE TABLE k(a PRIMARY KEY, b REFERENCES k);\n\
                      INSERT INTO k VALUES(1,2);";

const ENTRY_POINTS: [&[&str]; 8] = [
    &["sqlite3", "a.db"],
    &["sqlite3", "a.db", ".read d.sql"],
    &["script", "d.sql"],
    &["script", "--transaction", "-"],
    &["execute"],
    &["shell"],
    &[],
    &["restore", "d.sql"],
];

fn filled() -> Server {
    let server = Server::fresh();
    server.execute(&[TABLES]);
    server
}

fn drop_tables(server: &Server) {
    for table in ["owner", "notes", "bare", "old", "area"] {
        server.execute(&[&format!("DROP TABLE {table}")]);
    }
}

#[test]
fn dumps_with_virtual_tables_load_through_each_entry_point() {
    let server = filled();
    let (plain, copy) = (server.temp_dir().join("plain.db"), server.temp_dir().join("copy.db"));
    database::create(&plain, TABLES);
    // Dumps differ in how they quote the names of shadow tables.
    let contents = |path| database::contents(path).join("\n").replace(['\'', '"', '\\'], "");
    let mut dumps = vec![
        quorlite(&server, &["sqlite3", "a.db", ".dump"]).run().expect(),
        quorlite(&server, &["dump"]).run().expect(),
    ];
    if !skip_if_missing("sqlite3") {
        let real = Command::new("sqlite3").arg(&plain).arg(".dump").output().unwrap();
        dumps.push(String::from_utf8(real.stdout).unwrap());
    }
    for dump in &dumps {
        fs::write(server.temp_dir().join("d.sql"), dump).unwrap();
        for arguments in ENTRY_POINTS {
            drop_tables(&server);
            quorlite(&server, arguments).input(dump).run().expect();
            assert_eq!(server.value(SEARCH), 1, "{arguments:?}");
            fs::write(&copy, server.get("/db/backup").body).unwrap();
            assert_eq!(contents(&copy), contents(&plain), "{arguments:?}");
        }
    }
}

#[test]
fn a_dump_with_virtual_tables_loads_atomically() {
    let server = filled();
    let dump = quorlite(&server, &["sqlite3", "a.db", ".dump"]).run().expect();
    drop_tables(&server);
    for (old, new, words) in [
        ("COMMIT;", "ROLLBACK;", ""),
        ("COMMIT;", "", "transaction"),
        ("COMMIT;", "DROP TABLE absent;\nCOMMIT;", "no such table: absent"),
        ("COMMIT;", "SELECT 1;\nCREATE TABLE late(a);\nCOMMIT;", "quorlite restore"),
        ("TRANSACTION;", "TRANSACTION;\nDROP TABLE absent;", "no such table: absent"),
        ("foreign_keys=OFF;\nBEGIN TRANSACTION;", ORPHAN, "FOREIGN KEY"),
    ] {
        for arguments in
            [&["sqlite3", "a.db"][..], &["script", "--keep-going", "-"], &["--keep-going"], &[]]
        {
            let ran = quorlite(&server, arguments).input(dump.replace(old, new)).run();
            assert!(ran.stdout.contains(words) || ran.stderr.contains(words), "{new}: {ran:?}");
            let left = "SELECT count(*) FROM sqlite_schema WHERE name <> 'sqlite_sequence'";
            assert_eq!(server.value(left), 0, "{new}: {ran:?}");
        }
    }
    let ran = quorlite(&server, &["sqlite3", "a.db"]).input(dump + SEARCH).run();
    assert_eq!(ran.expect(), "1\n", "the script goes on behind the dump");
}
