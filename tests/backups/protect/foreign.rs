//! Tests that the files of an application with its own collations, functions, tokenizers and
//! modules are protected, verified and restored, and that real damage in them is still refused.
//!
//! These are quick tests.

use std::fs;
use std::path::Path;

use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};

use super::Machine;

/// Each schema has a table `t` with the columns `a` and `b`, which gets [`ROWS`]. The `@` is
/// replaced by a number, so that several schemas fit into one file.
const SCHEMAS: &[&str] = &[
    "CREATE TABLE t@(a PRIMARY KEY COLLATE unicase, b) WITHOUT ROWID",
    "CREATE TABLE t@(id INTEGER PRIMARY KEY, a TEXT UNIQUE COLLATE unicase, b)",
    "CREATE TABLE t@(a COLLATE unicase, b); CREATE INDEX i@ ON t@(a DESC, b)",
    "CREATE TABLE t@(a, b); CREATE UNIQUE INDEX i@ ON t@(b, a COLLATE unicase)",
    "CREATE TABLE t@(a, b, PRIMARY KEY(b DESC, a COLLATE unicase), UNIQUE(a)) WITHOUT ROWID",
    "CREATE TABLE t@(a, b, PRIMARY KEY(a COLLATE unicase, a)) WITHOUT ROWID; CREATE INDEX i@ ON t@(b)",
    "CREATE TABLE t@(a COLLATE NOCASE UNIQUE, b)",
    "CREATE TABLE t@(a PRIMARY KEY COLLATE NOCASE, b) WITHOUT ROWID",
    "CREATE TABLE t@(a COLLATE RTRIM, b); CREATE INDEX i@ ON t@(a)",
    "CREATE TABLE t@(a, b); CREATE INDEX i@ ON t@(b) WHERE a > 'b' COLLATE NOCASE",
    "CREATE TABLE t@(a, b); CREATE INDEX i@ ON t@(lower(a))",
    "CREATE TABLE t@(a, b); CREATE UNIQUE INDEX i@ ON t@(lower(a) COLLATE unicase, b)",
    "CREATE TABLE t@(a, b REAL); CREATE INDEX i@ ON t@(round(b, 2))",
    "CREATE TABLE t@(a, b); CREATE INDEX i@ ON t@(a) WHERE round(b, 2) = 0.01",
    "CREATE TABLE t@(a, b); CREATE INDEX i@ ON t@(own(a), b)",
    "CREATE TABLE t@(a, b); CREATE INDEX i@ ON t@(b) WHERE own(a) LIKE '%1'",
    "CREATE TABLE t@(a CHECK(own(a) IS NOT NULL), b CHECK(lower(a) <> a OR b >= 0))",
    "CREATE TABLE t@(a, v TEXT NOT NULL AS (own(a)), b); CREATE INDEX i@ ON t@(v, b)",
    "CREATE TABLE t@(a, s AS (own(a)) STORED UNIQUE, v AS (lower(a)) UNIQUE, b)",
    "CREATE TABLE t@(v AS (round(b, 2)), a PRIMARY KEY, b) WITHOUT ROWID; CREATE INDEX i@ ON t@(v)",
    "CREATE TABLE t@(a TEXT, b ANY, d TEXT DEFAULT (own('d')) UNIQUE ON CONFLICT IGNORE) STRICT",
    "CREATE TABLE t@(a, b); CREATE VIEW v@ AS SELECT own(a) FROM t@ ORDER BY a COLLATE unicase;
     CREATE TRIGGER g@ AFTER INSERT ON t@ BEGIN UPDATE t@ SET b = own(a) WHERE a = new.a; END",
    "CREATE TABLE t@(a, b, big DEFAULT (zeroblob(5000)), c AS (own(a)) STORED); CREATE INDEX i@ ON t@(c)",
    "CREATE VIRTUAL TABLE t@ USING fts5(a, b, tokenize='unicode61'/*own tokenizer*/)",
    "CREATE VIRTUAL TABLE t@ USING fts5(a, b, tokenize=porter/*other tokenizer*/)",
    "CREATE VIRTUAL TABLE t@ USING fts4(a, b, tokenize=unicode61/*own tokenizer*/)",
    "CREATE VIRTUAL TABLE t@ USING /*own module*/fts5(a, b)",
    "CREATE TABLE t@(a, b); CREATE VIRTUAL TABLE r@ USING /*own module*/rtree(id, x, y)",
    "CREATE TABLE t@(a, b); CREATE VIRTUAL TABLE p@ USING /*pages*/dbstat",
];

/// Schemas that our SQLite cannot parse, because it has other functions with these names.
const UNPARSABLE: &[&str] = &[
    "CREATE TABLE t@(a, b); CREATE INDEX i@ ON t@(upper(a, 'tr_TR'))",
    "CREATE TABLE t@(a, b CHECK(rank(a) IS NOT NULL))",
    "CREATE TABLE t@(a, b, v AS (random(a)) UNIQUE)",
];

/// Turns modules and tokenizers that we have into ones that we lack, or that work differently.
const REWRITES: [(&str, &str); 5] = [
    ("'unicode61'/*own tokenizer*/", "jieba"),
    ("unicode61/*own tokenizer*/", "icu"),
    ("porter/*other tokenizer*/", "trigram"),
    ("/*own module*/", "own_"),
    ("/*pages*/dbstat", "sqlite_dbpage"),
];

const ROWS: &str = "WITH n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < 120)
    INSERT INTO t@(a, b) SELECT char(196 + i % 3 * 32) || 'Apples' || i, i / 1000.0 FROM n";

/// Only a small file is checked at each start, or gets a full backup after a small change.
const LARGE: &str = "CREATE TABLE first AS SELECT zeroblob(9000000), randomblob(1000000)";

/// Opens the database as its application does.
fn application(machine: &Machine) -> Connection {
    let connection = machine.connect();
    for name in ["unicase", "NOCASE", "RTRIM"] {
        let backwards = |a: &str, b: &str| b.to_lowercase().cmp(&a.to_lowercase());
        connection.create_collation(name, backwards).expect("it is open");
    }
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_UTF8;
    for name in ["own", "lower", "upper", "rank", "random"] {
        let lower = |call: &mut Context<'_>| Ok(call.get::<String>(0)?.to_lowercase());
        connection.create_scalar_function(name, -1, flags, lower).expect("it is open");
    }
    let round = |call: &mut Context<'_>| Ok((call.get::<f64>(0)? * 100.0).floor() / 100.0);
    connection.create_scalar_function("round", 2, flags, round).expect("it is open");
    connection.execute_batch("PRAGMA synchronous=OFF").expect("it is open");
    connection
}

/// Creates and fills the tables of `schemas`, whose numbers begin with `first`.
fn migrate(machine: &Machine, first: usize, schemas: &[&str]) {
    let connection = application(machine);
    let run =
        |sql: &str| connection.execute_batch(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
    for (number, schema) in (first..).zip(schemas) {
        run(&format!("BEGIN; {schema}; {ROWS}; COMMIT").replace('@', &number.to_string()));
        let sql = format!("PRAGMA integrity_check(t{number})");
        let verdict = connection.query_row(&sql, [], |row| row.get(0));
        assert_eq!(verdict, Ok("ok".to_owned()), "{schema}");
    }
    run("PRAGMA writable_schema=ON");
    for (from, to) in REWRITES {
        let sql = "UPDATE sqlite_schema SET sql = replace(sql, ?1, ?2) WHERE instr(sql, ?1)";
        connection.execute(sql, [from, to]).expect("the schema is writable");
    }
}

fn read(path: &Path) -> Vec<u8> {
    fs::read(path).expect("the file exists")
}

/// Protects the file, and checks that it is verified and comes back byte for byte.
fn assert_round_trip(machine: &Machine, options: &[&str]) {
    machine.once(&[]).expect();
    machine.read(&["verify"]).expect();
    let restored = machine.try_restore(options).unwrap_or_else(|error| panic!("{error}"));
    assert!(read(&restored) == read(&machine.path("app.db")), "the restored file differs");
    machine.run(&["verify", "out.db"]).expect();
}

#[test]
fn healthy_files_with_foreign_schemas_come_back_byte_for_byte() {
    for form in [
        "",
        "PRAGMA encoding='UTF-16le'; PRAGMA page_size=512; PRAGMA auto_vacuum=FULL;",
        "PRAGMA journal_mode=WAL;",
    ] {
        let machine = Machine::new(&format!("{form} CREATE TABLE first(a)"));
        migrate(&machine, 0, &[SCHEMAS, UNPARSABLE].concat());
        assert_round_trip(&machine, if form.is_empty() { &["--newest-copy"] } else { &[] });
    }
}

#[test]
fn reserved_bytes_come_back() {
    let machine = Machine::new("PRAGMA page_size=1024; PRAGMA user_version=1");
    // An empty database whose pages each end with 32 reserved bytes, such as for a checksum.
    let mut bytes = read(&machine.path("app.db"));
    bytes[20] = 32;
    bytes[105..107].copy_from_slice(&(1024_u16 - 32).to_be_bytes());
    bytes[1024 - 32..].fill(7);
    fs::write(machine.path("app.db"), bytes).unwrap();
    migrate(&machine, 0, SCHEMAS);
    assert_round_trip(&machine, &[]);
}

#[test]
fn the_syntax_of_a_newer_sqlite_is_not_damage() {
    let machine = Machine::new(
        "CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES(1); PRAGMA writable_schema=ON;
         UPDATE sqlite_schema SET sql = sql || ' WITH FUTURE' WHERE name = 't'",
    );
    let mut bytes = read(&machine.path("app.db"));
    bytes[96..100].copy_from_slice(&3_999_000_u32.to_be_bytes());
    fs::write(machine.path("app.db"), bytes).unwrap();
    assert_round_trip(&machine, &[]);
}

#[test]
fn a_migration_in_the_log_leaves_the_backups_usable() {
    let machine = Machine::new(LARGE);
    machine.once(&[]).expect();
    migrate(&machine, 0, SCHEMAS);
    assert_round_trip(&machine, &[]);
    let changes = machine.read(&["diff", "before:3", "at:latest", "--table=t7"]).expect();
    assert!(changes.contains("120"), "{changes}");
    migrate(&machine, 100, UNPARSABLE);
    assert_round_trip(&machine, &[]);
    assert_eq!(machine.backups().len(), 1);
    machine.run(&["verify", "--all", &machine.url]).expect();
    assert_eq!(machine.history().len(), 2);
    machine.read(&["mirror", "--once", "mirror.db"]).expect();
    assert!(read(&machine.path("mirror.db"))[100..] == read(&machine.path("app.db"))[100..]);
    machine.read(&["query", "SELECT 1"]).fails(2, "this state is intact, but cannot be queried");
}

#[test]
fn a_query_finds_the_same_rows_through_an_index_as_in_its_table() {
    let machine = Machine::new("CREATE TABLE first(a)");
    migrate(&machine, 0, SCHEMAS);
    machine.once(&[]).expect();
    for (table, condition, rows) in [
        ("t6", "a = char(196) || 'APPLES3'", 1),
        ("t7", "a = char(196) || 'APPLES3'", 1),
        ("t8", "a = char(196) || 'Apples3  '", 1),
        ("t10", "lower(a) = char(196) || 'apples3'", 1),
        ("t12", "round(b, 2) = 0.0", 4),
        ("t13", "round(b, 2) = 0.01 AND a > '' AND b < 0.009", 4),
    ] {
        let sql = format!("SELECT count(*) AS n FROM {table} WHERE {condition}");
        let output = machine.read(&["query", "--format=csv", &sql]).expect();
        assert_eq!(output.lines().last(), Some(&*rows.to_string()), "{sql}");
    }
}

#[test]
fn a_damaged_state_is_refused_unless_the_user_asks_for_its_bytes() {
    let machine = Machine::new(LARGE);
    migrate(&machine, 0, &SCHEMAS[1..2]);
    machine.write("CREATE INDEX by_b ON t0(b) WHERE b > 0.1");
    machine.once(&[]).expect();
    // The index now lacks most rows. This reaches the log, because no check is due.
    machine.write(
        "PRAGMA writable_schema=ON;
         UPDATE sqlite_schema SET sql = 'CREATE INDEX by_b ON t0(b)' WHERE name = 'by_b'",
    );
    machine.once(&[]).expect();
    for command in [&["verify"][..], &["restore", "-o", "a.db"], &["query", "SELECT 1"]] {
        machine.read(command).fails(7, "by_b does not have one entry for each row");
    }
    let output = machine.read(&["restore", "-o", "raw.db", "--no-verify"]);
    assert!(output.stderr.contains("written, but not verified"), "{}", output.stderr);
    assert!(read(&machine.path("raw.db")) == read(&machine.path("app.db")));
    assert!(
        String::from_utf8_lossy(&read(&machine.path("raw.db.json")))
            .contains("\"verified\": false")
    );
    machine.run(&["verify", "raw.db"]).fails(7, "by_b does not have one entry for each row");
    machine.read(&["restore", "-o", "repaired.db", "--reindex"]).expect();
    machine.run(&["verify", "repaired.db"]).expect();
}

#[test]
fn a_cluster_gets_no_index_that_its_sqlite_evaluates_differently() {
    let machine = Machine::new("CREATE TABLE first(a)");
    migrate(&machine, 0, &SCHEMAS[10..11]);
    machine.once(&[]).expect();
    let load = ["restore", "--dry-run", "--offline"];
    machine.read(&load).fails(7, "this state is intact");
    machine.read(&[&load[..], &["--newest-copy"]].concat()).fails(7, "an index is broken");
    machine.read(&[&load[..], &["--reindex"]].concat()).expect();
    machine.try_restore(&[]).unwrap();
    machine.run(&[&load[..], &["out.db"]].concat()).fails(7, "an index is broken");
    machine.run(&["verify", "app.db"]).fails(7, "Its structure is intact");
}
