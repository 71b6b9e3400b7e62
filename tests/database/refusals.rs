//! Tests that forbidden statements are rejected in any spelling and change nothing, and that
//! permitted statements and pragmas work.

use std::time::{Duration, Instant};

use quorlite::engine::query::readers::QueryOptions;
use quorlite::engine::run::fault::FaultKind;
use quorlite::engine::sql::scan;
use quorlite::replication::command::Batch;

use crate::database::support::{Database, batch, query, show, task};

const REFUSED: &[&str] = &[
    "ATTACH 'other.db' AS x",
    "attach database '' as x",
    "ATTACH ':memory:' AS x",
    "ATTACH 'file:other.db?mode=rwc' AS x",
    "ATTACH 'o' || 'ther.db' AS x",
    "/* c */ ATTACH/**/\"other.db\" AS [x]",
    "DETACH main",
    "VACUUM INTO 'other.db'",
    "vacuum main into 'o' || 'ther.db'",
    "SELECT load_extension('x')",
    "SELECT fts3_tokenizer('simple')",
    "SELECT fts3_tokenizer('simple', x'00')",
    "PRAGMA journal_mode=DELETE",
    "-- c\nPRAGMA main.\"journal_mode\"(memory)",
    "PRAGMA synchronous=FULL",
    "PRAGMA wal_autocheckpoint=1",
    "PRAGMA query_only=1",
    "PRAGMA wal_checkpoint",
    "PRAGMA wal_checkpoint(TRUNCATE)",
    "SELECT * FROM pragma_wal_checkpoint",
    "PRAGMA writable_schema=ON",
    "PRAGMA 'writable_schema'=1",
    "PRAGMA temp_store_directory='/tmp'",
    "PRAGMA locking_mode=EXCLUSIVE",
    "PRAGMA schema_version=99",
    "PRAGMA max_page_count=10",
    "EXPLAIN PRAGMA synchronous=2",
    "UPDATE sqlite_schema SET sql=''",
    "DELETE FROM sqlite_master",
    "INSERT INTO sqlite_schema VALUES('table','x','x',2,'x')",
    "UPDATE sqlite_dbpage SET data=x'' WHERE pgno=1",
    "SELECT * FROM sqlite_dbpage",
    "INSERT INTO docs_data VALUES(1,2)",
    "DROP TABLE docs_content",
    "ALTER TABLE docs_idx RENAME TO mine",
    "UPDATE main.DOCS_DATA SET block = x''",
    "DELETE FROM area_node",
    "CREATE UNIQUE INDEX i ON docs_docsize(sz)",
    "CREATE TRIGGER g AFTER INSERT ON docs_data BEGIN SELECT 1; END",
    "CREATE VIRTUAL TABLE x USING sqlite_dbpage",
    "SELECT readfile('/etc/passwd')",
    "SELECT writefile('x', 'y')",
    "CREATE VIRTUAL TABLE x USING csv(filename='/etc/passwd')",
    "CREATE VIRTUAL TABLE x USING fsdir",
];

fn database_with_virtual_tables() -> Database {
    let mut db = Database::new();
    let setup = [
        "CREATE TABLE t(a)",
        "CREATE VIRTUAL TABLE docs USING fts5(b)",
        "CREATE VIRTUAL TABLE area USING rtree(id, x, y)",
        "ANALYZE",
        "INSERT INTO t VALUES(1)",
        "ANALYZE",
    ];
    let outcomes = db.execute(&setup);
    assert!(outcomes.iter().all(|outcome| !outcome.starts_with("error")), "{outcomes:?}");
    db
}

#[test]
fn refused_statements_change_nothing() {
    let mut db = database_with_virtual_tables();
    let before = db.contents();
    let settings = [
        "journal_mode",
        "synchronous",
        "wal_autocheckpoint",
        "recursive_triggers",
        "encoding",
        "writable_schema",
        "cache_size",
        "temp_store",
        "trusted_schema",
        "database_list",
        "query_only",
        "cell_size_check",
    ];
    let settings = settings.map(|name| format!("PRAGMA {name}"));
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let before_settings = db.request(&settings);
    for sql in REFUSED {
        let second = format!("SELECT 1; {sql}");
        for outcome in [db.execute(&[sql]), db.request(&[&second]), db.transaction(&[sql])] {
            assert!(outcome.last().unwrap().starts_with("error: "), "{sql}: {outcome:?}");
        }
        let options = QueryOptions::default();
        let outcome = show(&query(&db.readers(), &[sql, "SELECT a FROM t"], &options));
        let allowed = sql.contains("wal_checkpoint FROM") || sql.starts_with("EXPLAIN");
        assert!(outcome[0].starts_with("error: ") || allowed, "{sql}: {outcome:?}");
        assert_eq!(outcome[1], "a: 1");
    }
    assert_eq!(db.contents(), before);
    assert_eq!(db.request(&settings), before_settings);
    let names: Vec<_> =
        std::fs::read_dir(db.dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names.len(), 3, "{names:?}");
}

#[test]
fn shadow_tables_cannot_be_written_indirectly() {
    let (insert, harm) = ("INSERT INTO t VALUES(2)", "DELETE FROM docs_data");
    let trigger = format!("TRIGGER g AFTER INSERT ON main.t BEGIN {harm}; END");
    let (lasting, temporary) = (format!("CREATE {trigger}"), format!("CREATE TEMP {trigger}"));
    for request in [
        &[insert, &lasting, insert][..],
        &[insert, &temporary, insert],
        // The trigger is compiled as part of a statement that FTS5 runs internally.
        &[
            "INSERT INTO docs VALUES('a'); PRAGMA foreign_keys=ON",
            "CREATE TABLE c(i REFERENCES docs_content ON DELETE CASCADE); INSERT INTO c VALUES(1)",
            &format!("CREATE TRIGGER g AFTER DELETE ON c BEGIN {harm}; END"),
            "DELETE FROM docs",
        ],
        &["BEGIN", "DROP TABLE docs", "ROLLBACK", harm],
        &[
            "DROP TABLE docs",
            "CREATE VIRTUAL TABLE x USING fts5(b); ALTER TABLE x RENAME TO docs",
            harm,
        ],
    ] {
        let mut db = database_with_virtual_tables();
        db.execute(&[insert]);
        let outcomes = db.execute(request);
        assert!(outcomes.last().unwrap().contains(" may not "), "{outcomes:?}");
        assert_eq!(db.execute(&["INSERT INTO area VALUES(1, 2, 3)"]), ["id=1 rows=1"]);
        assert_eq!(db.query("PRAGMA integrity_check"), ["integrity_check: 'ok'"]);
    }
}

#[test]
fn case_sensitive_like_is_refused_if_an_index_uses_like() {
    let mut db = database_with_virtual_tables();
    let request = ["CREATE INDEX i ON t(a) WHERE a LIKE 'a%'", "PRAGMA case_sensitive_like=1"];
    assert!(db.execute(&request)[1].contains("use GLOB"));
    assert!(!db.execute(&["PRAGMA case_sensitive_like=OFF"])[0].contains("error"));
}

#[test]
fn refusals_have_readable_messages() {
    let mut db = database_with_virtual_tables();
    assert_eq!(db.execute(&["PRAGMA synchronous=FULL"]), ["error: disallowed pragma"]);
    assert!(scan::disallowed_pragma("/* */ PRAGMA synchronous=FULL"));
    assert_eq!(
        db.execute(&["ATTACH 'x' AS x"]),
        ["error: not authorized: ATTACH, DETACH and VACUUM INTO are not available"]
    );
    assert!(db.execute(&["PRAGMA writable_schema=ON"])[0].contains("quorlite restore"));
}

#[test]
fn permitted_statements_and_pragmas_work() {
    let mut db = database_with_virtual_tables();
    let outcomes = db.execute(&[
        "VACUUM",
        "REINDEX",
        "ANALYZE",
        "PRAGMA optimize",
        "PRAGMA user_version=3",
        "PRAGMA application_id=4",
    ]);
    assert_eq!(outcomes, ["id=0 rows=0"; 6]);
    let queries = [
        "PRAGMA user_version",
        "PRAGMA journal_mode",
        "PRAGMA synchronous",
        "PRAGMA mmap_size",
        "PRAGMA table_info(t)",
        "PRAGMA index_list(t)",
        "PRAGMA foreign_key_check",
        "PRAGMA integrity_check",
        "SELECT name FROM pragma_table_info('t')",
    ];
    let expected = [
        "user_version: 3",
        "journal_mode: 'wal'",
        "synchronous: 0",
        "mmap_size: 0",
        "cid name type notnull dflt_value pk: 0 'a' '' 0 NULL 0",
        "seq name unique origin partial: ",
        "table rowid parent fkid: ",
        "integrity_check: 'ok'",
        "name: 'a'",
    ];
    assert_eq!(db.request(&queries), expected);
    assert_eq!(show(&query(&db.readers(), &queries, &QueryOptions::default())), expected);
    assert_eq!(
        db.execute(&[
            "ALTER TABLE t RENAME COLUMN a TO b",
            "ALTER TABLE t RENAME TO u",
            "DROP TABLE docs"
        ]),
        ["id=0 rows=0"; 3]
    );
}

/// Ignored pragmas that libraries such as Django and Laravel set on every connection.
const IGNORED_PRAGMAS: &[&str] = &[
    "PRAGMA busy_timeout=5000",
    "PRAGMA busy_timeout(5000)",
    "PRAGMA cache_size=-20000",
    "PRAGMA main.cache_size=7",
    "PRAGMA encoding='UTF-16'",
    "PRAGMA hard_heap_limit=1000",
    "PRAGMA locking_mode=NORMAL",
    "PRAGMA mmap_size=1000000",
    "PRAGMA no_such_pragma=1",
    "PRAGMA temp_store=MEMORY",
    "PRAGMA threads=4",
];

/// Pragmas that writes obey. In a query, their effect must not outlast that query.
const OBEYED_PRAGMAS: &[&str] = &[
    "PRAGMA foreign_keys=ON",
    "PRAGMA defer_foreign_keys=ON",
    "PRAGMA legacy_alter_table=ON",
    "PRAGMA case_sensitive_like=ON",
    "PRAGMA recursive_triggers=OFF",
];

#[test]
fn pragmas_without_effect_are_accepted_silently() {
    let shown =
        ["busy_timeout", "cache_size", "encoding", "mmap_size", "temp_store", "foreign_keys"];
    let shown = shown.map(|name| format!("PRAGMA {name}"));
    let shown: Vec<&str> = shown.iter().map(String::as_str).collect();
    let mut db = Database::new();
    let before = db.request(&shown);
    for sql in IGNORED_PRAGMAS {
        assert_eq!(db.execute(&[sql]), ["id=0 rows=0"], "{sql}");
        assert_eq!(db.request(&[sql]), ["id=0 rows=0"], "{sql}");
        assert_eq!(db.transaction(&[sql]), ["id=0 rows=0"], "{sql}");
    }
    assert_eq!(db.request(&shown), before);
    let readers = db.readers();
    let run_query = |sql: &str| show(&query(&readers, &[sql], &QueryOptions::default())).remove(0);
    let before: Vec<_> = shown.iter().map(|sql| run_query(sql)).collect();
    for sql in IGNORED_PRAGMAS.iter().chain(OBEYED_PRAGMAS) {
        assert_eq!(run_query(sql), "id=0 rows=0", "{sql}");
        assert_eq!(run_query("SELECT 'a' LIKE 'A' AS same"), "same: 1", "{sql}");
    }
    assert_eq!(shown.iter().map(|sql| run_query(sql)).collect::<Vec<_>>(), before);
}

#[test]
fn a_write_obeys_its_settings_until_its_request_ends() {
    let mut db = Database::new();
    let like = "SELECT 'a' LIKE 'A' AS same";
    let outcomes = db.request(&["PRAGMA case_sensitive_like=ON", like]);
    assert_eq!(outcomes, ["id=0 rows=0", "same: 0"]);
    assert_eq!(db.request(&[like]), ["same: 1"]);
}

#[test]
fn temporary_tables_and_settings_last_as_long_as_their_request() {
    let mut db = database_with_virtual_tables();
    let outcomes = db.request(&[
        "CREATE TEMP TABLE mine AS SELECT a + 1 AS a FROM t",
        "PRAGMA recursive_triggers=1",
        "INSERT INTO t SELECT a FROM mine",
        "PRAGMA recursive_triggers",
        "SELECT group_concat(a) a FROM t",
    ]);
    assert_eq!(outcomes[3..], ["recursive_triggers: 1", "a: '1,2'"], "{outcomes:?}");
    let outcomes = db.request(&["SELECT * FROM mine", "PRAGMA recursive_triggers"]);
    assert_eq!(outcomes, ["error: no such table: mine", "recursive_triggers: 0"]);
}

const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n) SELECT count(*) FROM n";

#[test]
fn a_statement_that_works_too_long_fails_alone() {
    let mut db = database_with_virtual_tables();
    let limited = |statements: &[&str], transaction| Batch {
        transaction,
        instructions_max: 100_000,
        ..batch(statements)
    };
    let endless = format!("INSERT INTO t {ENDLESS}");
    let requests = [
        batch(&["INSERT INTO t VALUES(2)"]),
        limited(&["INSERT INTO t VALUES(3)", &endless, "INSERT INTO t VALUES(4)"], false),
        limited(&["INSERT INTO t VALUES(5)", &endless], true),
        Batch { returns_rows: true, ..limited(&[ENDLESS, "INSERT INTO t VALUES(6)"], false) },
        batch(&["INSERT INTO t VALUES(7)"]),
    ];
    let applied = db.apply(&requests);
    let shown: Vec<_> = applied.iter().map(|applied| show(&applied.outcomes)).collect();
    assert_eq!(shown[1][1], "error: execute timeout");
    assert_eq!(shown[2][1], "error: execute timeout");
    assert_eq!(shown[3][0], "error: query timeout");
    assert_eq!(db.query("SELECT group_concat(a) a FROM t"), ["a: '1,2,3,4,6,7'"]);
}

#[test]
fn a_statement_interrupted_by_shutdown_is_a_fault_without_outcome() {
    let mut db = database_with_virtual_tables();
    let requests =
        [batch(&["INSERT INTO t VALUES(2)"]), batch(&[&format!("INSERT INTO t {ENDLESS}")])];
    let interrupter = db.interrupter.clone();
    let stopper = quorlite::common::os::spawn("ender", move || {
        std::thread::sleep(Duration::from_millis(50));
        interrupter.interrupt();
    });
    let tasks: Vec<_> =
        (db.index + 1..).zip(&requests).map(|(index, request)| task(index, request)).collect();
    let started = Instant::now();
    let applier = db.applier.as_mut().unwrap();
    assert_eq!(applier.apply(&tasks).unwrap().len(), 1, "what came before it is told");
    let fault = applier.apply(&tasks[1..]).unwrap_err();
    stopper.unwrap().join().unwrap();
    assert_eq!(fault.kind, FaultKind::Stopped);
    assert!(started.elapsed() < Duration::from_secs(20));
    assert_eq!(db.query("SELECT group_concat(a) a FROM t"), ["a: '1,2'"]);
}
