//! Valid files that SQLite's integrity check complains about.

use std::fs;
use std::path::{Path, PathBuf};

use quorlite::db::load::{self, LoadError};
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use crate::files::support::folder;

/// Creates a database with a custom collation and function available.
fn make(folder: &Path, sql: &str) -> PathBuf {
    let path = folder.join("app.db");
    let connection = Connection::open(&path).expect("the test is right");
    connection.create_collation("LOCALIZED", |a, b| b.cmp(a)).expect("the test is right");
    let flags = FunctionFlags::SQLITE_DETERMINISTIC;
    connection
        .create_scalar_function("sound", 1, flags, |context| context.get::<i64>(0))
        .expect("the test is right");
    connection.execute_batch(sql).expect("the test is right");
    connection.close().expect("the test is right");
    path
}

#[test]
fn what_is_no_damage_is_a_warning() {
    for (sql, warning) in [
        ("CREATE TABLE t(a NOT NULL)", ""),
        (
            "CREATE TABLE t(a UNIQUE COLLATE LOCALIZED); INSERT INTO t VALUES('x'), ('y')",
            "no such collation sequence: LOCALIZED",
        ),
        ("CREATE TABLE t(a); INSERT INTO t VALUES(1); CREATE INDEX i ON t(sound(a))", "sound"),
        (
            "CREATE TABLE t(a); INSERT INTO t VALUES(NULL), (NULL), (NULL), (NULL);
             PRAGMA writable_schema=ON; UPDATE sqlite_schema SET sql='CREATE TABLE t(a NOT NULL)'",
            "NULL value in t.a",
        ),
        (
            "CREATE TABLE c(a); CREATE VIRTUAL TABLE f USING fts4(a, content=c);
             INSERT INTO c VALUES('late')",
            "inverted index",
        ),
        (
            "CREATE VIRTUAL TABLE f USING fts3(a); PRAGMA writable_schema=ON;
             UPDATE sqlite_schema SET sql='CREATE VIRTUAL TABLE f USING fts3(a, tokenize=mine)'
             WHERE name='f'",
            "unknown tokenizer: mine",
        ),
    ] {
        let home = folder();
        let warnings = load::check(&make(home.path(), sql), || true).expect(sql);
        let is_expected = warnings.iter().any(|said| said.contains(warning));
        assert!(is_expected || warning.is_empty() && warnings.is_empty(), "{sql}: {warnings:?}");
    }
}

#[test]
fn damage_is_found_beside_what_is_none() {
    let rows = "WITH RECURSIVE n(x) AS (VALUES(1) UNION ALL SELECT x+1 FROM n WHERE x<500)
                INSERT INTO t SELECT hex(randomblob(40)) FROM n";
    for sql in ["CREATE TABLE t(a UNIQUE COLLATE LOCALIZED)", "CREATE TABLE t(a UNIQUE)"] {
        let home = folder();
        let path = make(home.path(), &format!("{sql}; {rows}"));
        let bytes = fs::read(&path).unwrap();
        let last = bytes.len() - 4096;
        for at in [last, last + 5] {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0xff;
            fs::write(&path, damaged).unwrap();
            let found = load::check(&path, || true);
            assert!(matches!(found, Err(LoadError::Damaged(_))), "{sql}, byte {at}: {found:?}");
        }
    }
}
