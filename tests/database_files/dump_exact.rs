//! Tests that a database loaded from a dump returns the same query results as its source, even if
//! the source has unusual content, such as an edited schema or invalid UTF-16.

use std::io::Read as _;
use std::path::Path;
use std::process::Command;

use quorlite::engine::export::dump::{self, Selection};
use quorlite::engine::export::snapshot;
use quorlite::engine::run::connection::WriterSettings;
use quorlite::engine::run::instruction_limit::Interrupter;
use quorlite::engine::run::outcome::StatementResult;
use quorlite::engine::write::apply::Applier;
use quorlite::replication::command::Stamp;
use quorlite::replication::raft::EntryId;
use rusqlite::Connection;

use crate::database_files::support::{has_shell, query, temp_dir, unlimited_pins};

const SCHEMA: &str =
    "SELECT type, name, sql FROM sqlite_schema WHERE name <> 'sqlite_stat4' ORDER BY 1, 2";

fn open(path: &Path) -> Connection {
    Connection::open(path).expect("the database opens")
}

fn load_in_quorlite(path: &Path, mut text: &[u8]) {
    let applier = Applier::open(path, WriterSettings::default(), Interrupter::default());
    let outcome = applier.expect("it opens").apply_script(Stamp::default(), &mut text);
    let result = outcome.expect("no fault").result;
    assert!(!matches!(result, StatementResult::Failed(_)), "{result:?}");
}

fn load_in_shell(path: &Path, text: &[u8]) {
    let script = path.with_extension("sql");
    std::fs::write(&script, text).expect("a file can be written");
    let input = std::fs::File::open(script).expect("it is there");
    let status = Command::new("sqlite3").arg("-bail").arg(path).stdin(input).status();
    assert!(status.expect("sqlite3 runs").success(), "sqlite3 loads the dump");
}

/// Creates a database with `sql`, dumps `selection`, and loads the dump in Quorlite and in
/// `sqlite3`. Asserts that `queries` return the same rows as in the source, and returns the dump.
fn assert_selection_round_trips(selection: Selection, sql: &str, queries: &[&str]) -> String {
    let home = temp_dir();
    let path = home.path().join("source");
    open(&path).execute_batch(&format!("{sql}; PRAGMA journal_mode=WAL")).expect("good SQL");
    let source = open(&path);
    let snapshot = snapshot::connect(&path).expect("it opens");
    let snapshot = snapshot.pin(EntryId::default(), &unlimited_pins()).expect("it can be pinned");
    let mut text = String::new();
    let mut pipe = dump::dump(snapshot, selection).expect("the dump begins");
    pipe.read_to_string(&mut text).expect("the dump ends");
    let mut loads = vec![("here", load_in_quorlite as fn(&Path, &[u8]))];
    if has_shell() {
        loads.push(("shell", load_in_shell));
    }
    for (name, load) in loads {
        let path = home.path().join(name);
        load(&path, text.as_bytes());
        let copy = open(&path);
        for select in queries {
            let (actual, expected) = (query(&copy, select), query(&source, select));
            let differing = actual.iter().zip(&expected).find(|(row, reference)| row != reference);
            assert_eq!((differing, actual.len()), (None, expected.len()), "{name}: {select}");
        }
    }
    text
}

fn assert_round_trips(sql: &str, queries: &[&str]) -> String {
    assert_selection_round_trips(
        Selection::All,
        sql,
        &[queries, &["PRAGMA integrity_check"]].concat(),
    )
}

#[test]
fn a_full_text_index_of_some_rows_finds_only_those_rows() {
    let sql = "CREATE TABLE post(id INTEGER PRIMARY KEY, body);
        INSERT INTO post VALUES(1, 'cat news'), (2, 'cat draft');
        CREATE VIRTUAL TABLE f USING fts5(body, content=post, content_rowid=id);
        INSERT INTO f(rowid, body) VALUES(1, 'cat news');
        CREATE VIRTUAL TABLE g USING fts4(body, content=post);
        INSERT INTO g(docid, body) VALUES(2, 'cat draft');
        CREATE VIRTUAL TABLE astray USING fts5(x, content=gone);
        INSERT INTO astray(rowid, x) VALUES(7, 'cat'); ANALYZE";
    let search = "SELECT rowid, body, rank FROM f('cat')";
    let others = ["SELECT docid FROM g WHERE g MATCH 'cat'", "SELECT rowid FROM astray('cat')"];
    assert_round_trips(sql, &[SCHEMA, search, others[0], others[1]]);
    let selection = Selection::Tables(vec!["f".to_owned(), "post".to_owned()]);
    let text = assert_selection_round_trips(selection, sql, &[search]);
    assert!(!text.contains("g_seg") && !text.contains("astray"), "{text}");
}

#[test]
fn every_kind_of_fts5_table_round_trips() {
    for (options, then) in [
        (", content=''", ""),
        (", content='', columnsize=0", ""),
        (", content='', contentless_delete=1", "DELETE FROM f WHERE rowid = 3"),
        (", content='', contentless_unindexed=1", ""),
        (", locale=1", "INSERT INTO f VALUES(fts5_locale('de', 'cat'), 1)"),
        (", tokendata=1", ""),
        (", tokenize='trigram remove_diacritics 1'", ""),
        (", detail=none, prefix=2", "INSERT INTO f(f, rank) VALUES('rank', 'bm25(3.0)')"),
        ("", "INSERT INTO f(f, rank) VALUES('secure-delete', 1); DELETE FROM f WHERE rowid = 3"),
    ] {
        let create = format!("CREATE VIRTUAL TABLE f USING fts5(a, b UNINDEXED{options})");
        let search = "SELECT rowid, a, b, rank, fts5_get_locale(f, 0) FROM f('cat')";
        let queries = [SCHEMA, search, "SELECT * FROM f_config"];
        assert_round_trips(&create, &queries);
        let rows = "INSERT INTO f(rowid, a, b) VALUES(3, 'cat', 'x'), (9, 'cat and dog', 2.5)";
        assert_round_trips(&format!("{create}; {rows}; {then}"), &queries);
    }
}

#[test]
fn other_virtual_tables_round_trip() {
    assert_round_trips(
        "CREATE VIRTUAL TABLE less USING fts4(a, content='', languageid=l);
         INSERT INTO less(docid, a, l) VALUES(4, 'cat', 2), (5, 'cat', 0);
         CREATE VIRTUAL TABLE packed USING fts4(a, compress=hex, uncompress=unhex);
         INSERT INTO packed VALUES('cat');
         CREATE VIRTUAL TABLE old USING fts3(a); INSERT INTO old(old) VALUES('automerge=4');
         CREATE VIRTUAL TABLE aux USING fts4aux(packed);
         CREATE VIRTUAL TABLE words USING fts3tokenize(porter);
         CREATE VIRTUAL TABLE shape USING geopoly(name);
         INSERT INTO shape(rowid, _shape, name) VALUES(8, '[[0,0],[1,0],[0.3,1],[0,0]]', 'x')",
        &[
            SCHEMA,
            "SELECT docid FROM less WHERE less MATCH 'cat' AND l = 2",
            "SELECT CAST(a AS TEXT) FROM packed WHERE packed MATCH 'cat'",
            "SELECT * FROM old_stat",
            "SELECT * FROM aux",
            "SELECT token FROM words WHERE input = 'running'",
            "SELECT rowid, name FROM shape WHERE geopoly_overlap(_shape, geopoly_regular(0,0,1,4))",
        ],
    );
}

#[test]
fn an_index_with_an_unknown_tokenizer_or_option_round_trips() {
    assert_selection_round_trips(
        Selection::All,
        "CREATE VIRTUAL TABLE f USING fts5(a, tokenize=ascii); INSERT INTO f VALUES('cat');
         CREATE VIRTUAL TABLE g USING fts5(a, prefix=2); PRAGMA writable_schema=ON;
         UPDATE sqlite_schema SET sql = replace(sql, 'ascii', 'mine') WHERE name = 'f';
         UPDATE sqlite_schema SET sql = replace(sql, 'prefix', 'future') WHERE name = 'g'",
        &[SCHEMA, "SELECT * FROM f_data", "SELECT * FROM f_content"],
    );
}

#[test]
fn sqlite_sequence_and_statistics_are_preserved() {
    let table = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO t VALUES(5)";
    for change in [
        "DELETE FROM sqlite_sequence",
        "UPDATE sqlite_sequence SET seq = 2",
        "INSERT INTO sqlite_sequence VALUES('gone', 1), ('t', 9), (NULL, 1), (7, 'x'), (x'74', 2)",
        "DROP TABLE t",
        "DROP TABLE t; INSERT INTO sqlite_sequence VALUES('t', 3)",
    ] {
        assert_round_trips(
            &format!("{table}; {change}"),
            &[SCHEMA, "SELECT * FROM sqlite_sequence"],
        );
    }
    let sql = format!("{table}; ANALYZE; INSERT INTO sqlite_stat1 VALUES(1, 2, 3), ('gone', 0, 0)");
    assert_round_trips(&sql, &["SELECT * FROM sqlite_stat1"]);
}

#[test]
fn unusual_tables_and_schemas_round_trip() {
    let columns: Vec<_> = (0..2_000).map(|number| format!("c{number}")).collect();
    let sql = format!(
        "CREATE TABLE down(id INTEGER PRIMARY KEY DESC);
         INSERT INTO down(rowid, id) VALUES(4, 9), (7, NULL), (8, 'x');
         CREATE TABLE checked(a CHECK(a > 0)); PRAGMA ignore_check_constraints=ON;
         INSERT INTO checked VALUES(-1), (1);
         CREATE TABLE wide({}); INSERT INTO wide(c1999) VALUES(1);
         CREATE TABLE made(a AS (1), b, c AS (b) STORED); INSERT INTO made(rowid, b) VALUES(3, 2);
         CREATE VIEW astray AS SELECT * FROM gone;
         CREATE TRIGGER lost INSTEAD OF INSERT ON astray BEGIN DELETE FROM gone; END;
         CREATE INDEX dashes ON made(b) WHERE b <> '--'",
        columns.join(",")
    );
    let rows = ["down", "checked", "made"].map(|table| format!("SELECT rowid, * FROM {table}"));
    assert_selection_round_trips(
        Selection::All,
        &sql,
        &[SCHEMA, &rows[0], &rows[1], &rows[2], "SELECT * FROM wide"],
    );
    let view = "SELECT sql FROM sqlite_schema WHERE tbl_name = 'astray'";
    assert_selection_round_trips(Selection::Tables(vec!["astray".to_owned()]), &sql, &[view]);
}

#[test]
fn utf16_text_is_equal_in_either_encoding() {
    for (encoding, odd) in [("le", "(x'6100FFFF'), (x'610000D8')"), ("be", "(x'FFFE'), (x'DC00')")]
    {
        assert_round_trips(
            &format!(
                "PRAGMA encoding='UTF-16{encoding}'; CREATE TABLE t(a);
                 INSERT INTO t VALUES(char(8364, 128512)), (char(65279, 0, 13, 10));
                 INSERT INTO t SELECT CAST(column1 AS TEXT) FROM (VALUES {odd});
                 CREATE VIRTUAL TABLE f USING fts5(a, content='');
                 INSERT INTO f(rowid, a) VALUES(2, 'cat')"
            ),
            &["SELECT * FROM t", "SELECT rowid FROM f('cat')"],
        );
    }
}

#[test]
fn a_long_utf16_text_keeps_its_byte_order_mark() {
    for (encoding, letter) in [("le", "6200"), ("be", "0062")] {
        for bom in ["FFFE", "FEFF"] {
            let bytes = format!("{bom}{}", letter.repeat(3000));
            let sql = format!(
                "PRAGMA encoding='UTF-16{encoding}'; CREATE TABLE t(a UNIQUE, n);
                 INSERT INTO t VALUES(CAST(x'{bytes}' AS TEXT), 0); UPDATE t SET n = 1"
            );
            let text = assert_round_trips(&sql, &["SELECT * FROM t"]);
            let copy = Connection::open_in_memory().unwrap();
            copy.execute_batch(&text).unwrap();
            assert_eq!(query(&copy, "SELECT hex(a) FROM t NOT INDEXED"), [format!("text {bytes}")]);
        }
    }
}

#[test]
fn a_lone_surrogate_is_not_merged_with_the_next_character() {
    for (encoding, odd) in [("le", "61003DD86200"), ("be", "0061DC000062"), ("le", "00D800D800DC")]
    {
        let rows = format!("VALUES(2, 'z'), (1, CAST(x'{odd}' AS TEXT)), (3, x'{odd}'), (4, '')");
        let text = assert_round_trips(
            &format!(
                "PRAGMA encoding='UTF-16{encoding}'; CREATE TABLE t(k, a); INSERT INTO t {rows};
                 CREATE TABLE u(k PRIMARY KEY, a UNIQUE) WITHOUT ROWID; INSERT INTO u {rows};
                 CREATE INDEX i ON u(CASE typeof(a) WHEN 'text' THEN CAST(a AS BLOB) END)"
            ),
            &["SELECT * FROM t", "SELECT * FROM u"],
        );
        let copy = Connection::open_in_memory().unwrap();
        copy.execute_batch(&text).unwrap();
        let sql = "SELECT hex(t.a), hex(u.a) FROM t JOIN u USING(k) WHERE k = 1";
        assert_eq!(query(&copy, sql), [format!("text {odd} | text {odd}")]);
    }
}

#[test]
fn a_long_text_round_trips_whichever_ascii_bytes_it_contains() {
    assert_round_trips(
        "CREATE TABLE t(a);
         WITH RECURSIVE n(i, used) AS (SELECT 127, '' UNION ALL
           SELECT i - 1, used || char(i) FROM n WHERE i > 0)
         INSERT INTO t SELECT printf('%.5000c', '~') || char(13, 10, 0, 10, 13) || used FROM n
           UNION ALL SELECT printf('%.5000c', '~') || replace(every.used, char(n.i), '') || char(0)
           FROM n, n AS every WHERE every.i = 0",
        &["SELECT * FROM t"],
    );
}

#[test]
fn a_text_with_a_number_before_a_nul_stays_a_text() {
    assert_round_trips(
        "CREATE TABLE t(a); INSERT INTO t VALUES('12' || char(0) || 'abc'), ('1.5' || char(0));
         PRAGMA writable_schema=ON; UPDATE sqlite_schema SET sql = 'CREATE TABLE t(a NUMERIC)'",
        &[SCHEMA, "SELECT * FROM t"],
    );
}

#[test]
fn reals_are_exact_in_an_older_shell_too() {
    assert_round_trips(
        "CREATE TABLE t(a, b, c);
         WITH RECURSIVE n(i, x) AS (SELECT 0, 1 UNION ALL
           SELECT i + 1, x * 48271 % 2147483647 FROM n WHERE i < 60000)
         INSERT INTO t SELECT x / 7.0 * pow(10, i % 625 - 332), x / 3.0 * pow(10, i % 28 - 20),
           -x / pow(10, i % 12) FROM n;
         INSERT INTO t VALUES(570.428100379, 330.9287294873034, -2.2606631148481385e-299);
         WITH RECURSIVE n(i) AS (SELECT -1074 UNION ALL SELECT i + 1 FROM n WHERE i < 1023)
         INSERT INTO t(a) SELECT pow(2, i) FROM n",
        &["SELECT * FROM t"],
    );
}

#[test]
fn rows_that_an_edited_schema_would_refuse_or_convert_round_trip() {
    for (columns, end) in [
        ("a NOT NULL ON CONFLICT IGNORE, b NOT NULL", ""),
        ("a TEXT, b VARCHAR(9)", ""),
        ("a INTEGER, b DECIMAL(3, 1)", ""),
        ("a BLOB, b REAL", ""),
        ("a ANY, b INT", " STRICT"),
    ] {
        let sql = format!(
            "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a, b);
             INSERT INTO t(a, b) VALUES('x', 'x'), (zeroblob(300000), '007'), (' 1e3 ', 2.0),
               (NULL, 2.5), (5, NULL);
             CREATE INDEX i ON t(b); PRAGMA writable_schema=ON;
             UPDATE sqlite_schema SET sql = replace(sql, 'a, b)', '{columns}){end}') WHERE name = 't'"
        );
        assert_round_trips(&sql, &[SCHEMA, "SELECT * FROM t", "SELECT * FROM sqlite_sequence"]);
    }
    assert_round_trips(
        "CREATE TABLE t(a); INSERT INTO t VALUES(NULL); PRAGMA writable_schema=ON;
         UPDATE sqlite_schema SET sql = 'create  table if not exists t (a not null) ;'",
        &["SELECT * FROM t"],
    );
    let sql = "CREATE TABLE t(a DATE NOT NULL, b INT); INSERT INTO t VALUES('2026-01-02', 1e30)";
    assert!(!assert_round_trips(sql, &["SELECT * FROM t"]).contains("writable_schema"));
}
