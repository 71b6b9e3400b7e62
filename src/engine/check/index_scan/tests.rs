//! Tests the file check on randomly corrupted databases, with `PRAGMA integrity_check` as the
//! reference implementation.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::btree::BtreeFile;
use super::{IndexScans, UnverifiedTables, plan, scan_during};
use crate::engine::check::integrity::is_about_rows;
use crate::engine::check::load::{self, LoadError};
use crate::engine::check::untrusted::CheckCancellation;

/// With small pages, a few rows are enough to produce deep trees and overflow pages.
pub(in crate::engine::check) const PAGE_BYTES: usize = 512;

pub(in crate::engine::check) const FILE_FORMATS: [&str; 4] = [
    "",
    "PRAGMA encoding='UTF-16le'",
    "PRAGMA encoding='UTF-16be'; PRAGMA auto_vacuum=FULL",
    LEGACY,
];

/// Selects the legacy file format, which ignores DESC.
pub(in crate::engine::check) const LEGACY: &str = "-- legacy";

/// Each schema has a table `t` with the columns `a`, `b` and `c`. Rows are inserted at `|`.
pub(in crate::engine::check) const SCHEMAS: &[&str] = &[
    "CREATE TABLE t(a, b, c); CREATE INDEX i ON t(a); CREATE INDEX j ON t(b DESC, c); |",
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE, b REAL, c TEXT, UNIQUE(b, c));
     CREATE INDEX i ON t(b, id); |",
    "CREATE TABLE t(a COLLATE NOCASE, b TEXT COLLATE RTRIM, c NUMERIC); CREATE INDEX i ON t(a, c);
     CREATE INDEX j ON t(b DESC);
     CREATE UNIQUE INDEX k ON t(c COLLATE NOCASE, a COLLATE BINARY); |",
    "CREATE TABLE t(a, b, c); CREATE INDEX i ON t(a) WHERE b > 1 -- why\n;
     CREATE UNIQUE INDEX j ON t(b, c) WHERE t.a IS NOT NULL AND typeof(c) IN ('text', 'real'); |",
    "CREATE TABLE t(a, b, c); CREATE INDEX \"i(\" ON t(length(a) DESC, /* , */ coalesce(b, ',)'));
     CREATE INDEX j ON t(typeof(c) || 'x' COLLATE NOCASE ASC, a, b * 2.0) WHERE (c > 0); |",
    "CREATE TABLE t(a, b, c, PRIMARY KEY(b DESC, a COLLATE NOCASE), UNIQUE(c, a)) WITHOUT ROWID;
     CREATE INDEX i ON t(c); CREATE INDEX j ON t(a DESC) WHERE b > 0; |",
    "CREATE TABLE t(a REAL PRIMARY KEY, b, c) WITHOUT ROWID; CREATE INDEX i ON t(length(b)); |",
    "CREATE TABLE t(a, v REAL AS (length(a)), b, s TEXT AS (typeof(b)) STORED, c);
     CREATE INDEX i ON t(v, s); CREATE INDEX j ON t(s, c); |",
    "CREATE TABLE t(a, b, c); | ALTER TABLE t ADD d REAL DEFAULT 7;
     ALTER TABLE t ADD e TEXT NOT NULL DEFAULT 5; CREATE INDEX i ON t(d, e, a); |",
    "CREATE TABLE t(a PRIMARY KEY DESC, b NOT NULL UNIQUE, c, rowid, _rowid_);
     CREATE TABLE pragma_index_list(a UNIQUE); |",
];

/// Text replacements that are applied directly to `sqlite_schema`, without rebuilding indexes.
const REWRITES: &[(&str, &str)] = &[
    (" DESC", ""),
    ("NOCASE", "BINARY"),
    ("RTRIM", "NOCASE"),
    ("CREATE INDEX", "CREATE UNIQUE INDEX"),
    ("t(a", "t(a COLLATE NOCASE"),
    ("ON t(a", "ON t(c"),
    ("ON t(c", "ON t(c DESC"),
    ("> 1", "> 0"),
    ("> 0", "> 1"),
    ("DEFAULT 7", "DEFAULT 8"),
    ("length(a)", "length(b)"),
    ("a UNIQUE", "a NOT NULL UNIQUE"),
    ("b, c)", "b NOT NULL, c)"),
    ("REAL", "TEXT"),
];

#[rustfmt::skip]
pub(in crate::engine::check) const VALUES: &[&str] = &[
    "NULL", "NULL", "0", "1", "1.0", "-0.0", "#", "-#", "#.0", "#.5", "-#.5", "# * 1000000007",
    "9007199254740992 + #", "9007199254740992.0 + #", "9223372036854775807",
    "9223372036854775808.0",
    "-9223372036854775808", "9e999", "-9e999", "''", "'a#'", "'A#'", "'a# '", "'_#'", "'#'",
    "char(97, 0, 65 + #)", "char(228 + #)", "char(65400 + #)", "char(128000 + #)", "x''",
    "CAST('a#' AS BLOB)", "printf('%.*c', 80 + #, 'x')", "printf('%.*c', 600, 'X') || #",
];

/// The values that are neither very large nor long, so that the scans can read rows from pages.
fn ordinary_values() -> Vec<&'static str> {
    let is_ordinary =
        |value: &&str| !["90071", "92233", "600"].iter().any(|part| value.contains(part));
    VALUES.iter().copied().filter(is_ordinary).collect()
}

/// The generator's state, and the values that it draws from.
pub(in crate::engine::check) struct Rng<'v>(
    pub(in crate::engine::check) u64,
    pub(in crate::engine::check) &'v [&'static str],
);

impl Rng<'_> {
    pub(in crate::engine::check) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.0 >> 33).unwrap() % limit
    }

    fn value(&mut self) -> String {
        self.1[self.below(self.1.len())].replace('#', &self.below(40).to_string())
    }

    pub(in crate::engine::check) fn rows(&mut self, count: usize) -> String {
        let row = |_| format!("({}, {}, {})", self.value(), self.value(), self.value());
        let rows: Vec<String> = (0..count).map(row).collect();
        format!("INSERT OR IGNORE INTO t(a, b, c) VALUES {};", rows.join(", "))
    }
}

/// Creates a valid database. Returns its bytes before and after a final set of changes.
fn make(path: &Path, form: &str, schema: &str, rng: &mut Rng<'_>) -> [Vec<u8>; 2] {
    fs::write(path, []).unwrap();
    let connection = Connection::open(path).unwrap();
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_LEGACY_FILE_FORMAT, form == LEGACY).unwrap();
    let start = format!("PRAGMA page_size={PAGE_BYTES}; {form}\n; PRAGMA synchronous=OFF");
    connection.execute_batch(&start).unwrap();
    for part in schema.replace("||", "\0").split_terminator('|') {
        connection.execute_batch(&(part.replace('\0', "||") + &rng.rows(100))).unwrap();
    }
    let before = fs::read(path).unwrap();
    let changes = "DELETE FROM t WHERE a = 1; UPDATE OR IGNORE t SET c = 2 WHERE b = 0;";
    connection.execute_batch(&(rng.rows(5) + changes)).unwrap();
    [before, fs::read(path).unwrap()]
}

/// Writes a corrupted version of `intact` to `path`.
fn damage(path: &Path, [before, intact]: &[Vec<u8>; 2], rng: &mut Rng<'_>) {
    let mut bytes = intact.clone();
    let pages = bytes.len() / PAGE_BYTES;
    let [page, other] = [(); 2].map(|()| (1 + rng.below(pages - 1)) * PAGE_BYTES);
    let at = page + PAGE_BYTES - 1 - rng.below(PAGE_BYTES / 2);
    let pointers = page + if bytes[page] < 10 { 12 } else { 8 };
    let kind = rng.below(12);
    match kind {
        0 | 1 => bytes[at] ^= 1 << rng.below(8),
        2 => bytes[at] ^= b'a' ^ b'A',
        3 => bytes[at] = u8::try_from(rng.below(16)).unwrap(),
        4 => bytes[page + rng.below(16)] = u8::try_from(rng.below(pages.min(256))).unwrap(),
        5 => bytes[pointers + 2 * rng.below(3)..][..4].rotate_left(2),
        6 => {
            bytes.copy_within(other..other + PAGE_BYTES, page);
            bytes[other..][..PAGE_BYTES].copy_from_slice(&intact[page..][..PAGE_BYTES]);
        }
        // A page without cells.
        7 => bytes[page + 1..page + 8].copy_from_slice(&[0, 0, 0, 0, 2, 0, 0]),
        // A write that the disk has lost.
        8 | 9 => {
            let pairs = bytes.chunks_mut(PAGE_BYTES).zip(before.chunks(PAGE_BYTES)).skip(1);
            let mut changed: Vec<_> = pairs.filter(|(now, then)| now != then).collect();
            let count = changed.len();
            let (now, then) = &mut changed[rng.below(count)];
            now.copy_from_slice(then);
        }
        _ => {}
    }
    fs::write(path, bytes).unwrap();
    if kind >= 10 {
        let connection = Connection::open(path).unwrap();
        connection.execute_batch("PRAGMA synchronous=OFF; PRAGMA writable_schema=ON").unwrap();
        let sql = "UPDATE sqlite_schema SET sql = replace(sql, ?1, ?2) WHERE instr(sql, ?1)";
        while connection.execute(sql, REWRITES[rng.below(REWRITES.len())]).unwrap() == 0 {}
    }
}

/// Returns the first corruption that `integrity_check` reports for a file.
fn reference_check(path: &Path) -> Option<String> {
    let run_check = |connection: Connection| {
        let mut statement = connection.prepare("PRAGMA integrity_check(1000000)")?;
        statement.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<Vec<String>>>()
    };
    match load::open_untrusted(path).and_then(|connection| Ok(run_check(connection)?)) {
        Ok(messages) => {
            messages.into_iter().find(|message| message != "ok" && !is_about_rows(message))
        }
        Err(error) => Some(error.to_string()),
    }
}

/// Counts the entries of all indexes.
fn entries(path: &Path) -> i64 {
    let sql = "SELECT sum(ncell) FROM dbstat JOIN sqlite_schema USING(name) WHERE type = 'index'";
    load::open_untrusted(path).unwrap().query_row(sql, [], |row| row.get(0)).unwrap()
}

fn unverified_tables(path: &Path) -> UnverifiedTables {
    scan_during(path, &CheckCancellation::new(|| true), |_| Ok(())).unwrap().1
}

/// Creates `files` databases, corrupts each `times` times, and compares the two checks.
fn compare(files: usize, times: usize, values: &[&'static str]) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    let (mut harmless, mut bad_index, mut repaired, mut worse) = (0, 0, 0, 0);
    for seed in 0..files {
        let mut rng = Rng(seed as u64, values);
        let (form, schema) =
            (FILE_FORMATS[seed / SCHEMAS.len() % 4], SCHEMAS[seed % SCHEMAS.len()]);
        let versions = make(&path, form, schema, &mut rng);
        assert_eq!(reference_check(&path), None, "seed {seed}");
        assert_eq!(
            unverified_tables(&path),
            UnverifiedTables::Tables([].into()),
            "the scans suffice for seed {seed}"
        );
        for time in 0..times {
            damage(&path, &versions, &mut rng);
            let checked = load::examine(&path, || true);
            match (reference_check(&path), checked.map(|report| report.index_damage)) {
                (None, Ok(None)) => harmless += 1,
                (Some(_), Err(LoadError::Damaged(_))) => worse += 1,
                // The integrity check does not compare the rows of the schema with their SQL.
                (None, Err(LoadError::Damaged(damage))) if damage.contains("of sqlite_schema") => {
                    worse += 1;
                }
                // The integrity check does not count the entries of a partial index.
                (None, Ok(Some(damage))) if damage.starts_with("wrong # of entries") => {
                    let before = entries(&path);
                    load::reindex(&path, || true).unwrap();
                    assert!(entries(&path) < before, "seed {seed}, time {time}");
                    (bad_index, repaired) = (bad_index + 1, repaired + 1);
                }
                (Some(_), Ok(Some(_))) => {
                    bad_index += 1;
                    let damaged = fs::read(&path).unwrap();
                    match load::reindex(&path, || true) {
                        Ok(()) => {
                            assert_eq!(reference_check(&path), None, "seed {seed}, time {time}");
                        }
                        Err(error) if error.to_string().contains("rows repeat") => continue,
                        // The damage may be in the rows, such as NULL that repeats in a column that
                        // is NOT NULL and UNIQUE. Plain SQLite must then fail to repair it too.
                        Err(error) if error.to_string().contains("still: ") => {
                            fs::write(&path, damaged).unwrap();
                            Connection::open(&path).unwrap().execute_batch("REINDEX").unwrap();
                            assert_ne!(reference_check(&path), None, "seed {seed}, time {time}");
                            continue;
                        }
                        Err(error) => panic!("seed {seed}, time {time}: {error}"),
                    }
                    repaired += 1;
                }
                both => panic!("seed {seed}, time {time}: {both:?}"),
            }
        }
    }
    let counts =
        format!("{harmless} pass, {bad_index} of indexes ({repaired} mended), {worse} worse");
    assert!(harmless.min(repaired).min(worse) > files * times / 10, "{counts}");
    writeln!(io::stdout(), "{counts}").unwrap();
}

#[test]
fn the_check_agrees_with_integrity_check() {
    compare(40, 12, VALUES);
}

#[test]
fn the_check_agrees_with_integrity_check_on_rows_that_it_reads_itself() {
    compare(40, 12, &ordinary_values());
}

#[test]
fn rows_read_from_pages_give_the_entries_that_sqlite_computes() {
    let dir = tempfile::tempdir().unwrap();
    let (path, cancel) = (&dir.path().join("a.db"), &CheckCancellation::new(|| true));
    for form in FILE_FORMATS {
        let mut walked = Vec::new();
        for (number, schema) in SCHEMAS.iter().enumerate() {
            make(path, form, schema, &mut Rng(1, &ordinary_values()));
            let (connection, trees) = (cancel.open(path).unwrap(), BtreeFile::open(path).unwrap());
            let plan = &plan::read(&connection, trees.encoding).unwrap();
            let (next, key) = Default::default();
            let scans = IndexScans { path, cancel, trees, plan, next, key };
            for query in plan.queries.iter().filter(|query| query.table == "t") {
                if let Some(Ok(sum)) = query.stored.as_ref().map(|at| scans.hash_rows(query, at)) {
                    assert!(sum == scans.hash_selected(&connection, query).unwrap(), "{schema}");
                    walked.push(number);
                }
            }
        }
        assert!([0, 1, 2, 9].iter().all(|plain| walked.contains(plain)), "{form}: {walked:?}");
    }
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn the_check_agrees_with_integrity_check_on_thousands_of_files() {
    compare(200, 40, VALUES);
    compare(200, 40, &ordinary_values());
}

#[test]
fn sqlite_checks_tables_that_scans_cannot_verify() {
    let dir = tempfile::tempdir().unwrap();
    let nulls = "WITH n(x) AS (VALUES(1) UNION ALL SELECT x + 1 FROM n WHERE x < 200)
                 INSERT INTO t SELECT NULL, NULL, x FROM n";
    for (name, table, rows) in [
        ("long", "t(a, b, c)", "INSERT INTO t VALUES(zeroblob(300000), 1, 2)"),
        ("named", "t(a, b, c, rowid, _rowid_, oid)", "INSERT INTO t(a, b) VALUES(1, 2)"),
        // Warnings use up SQLite's message limit for the table before it reaches the damage.
        (
            "warned",
            "t(a, b, c /**/)",
            &format!("{nulls}; INSERT INTO t VALUES(zeroblob(3e5), 1, 2)"),
        ),
    ] {
        let path = dir.path().join(name);
        let run = |sql: &str| Connection::open(&path).unwrap().execute_batch(sql).unwrap();
        let rewrite = |from, to| {
            run(&format!(
                "PRAGMA writable_schema=ON;
                 UPDATE sqlite_schema SET sql = replace(sql, '{from}', '{to}')"
            ));
        };
        run(&format!("CREATE TABLE {table}; CREATE INDEX i ON t(a); {rows}"));
        rewrite("b, c /**/", "b NOT NULL, c");
        assert_eq!(
            unverified_tables(&path),
            UnverifiedTables::Tables(["t".to_owned()].into()),
            "{name}"
        );
        load::check(&path, || true).unwrap();
        rewrite("ON t(a)", "ON t(b)");
        let error = load::check(&path, || true).unwrap_err().to_string();
        assert!(error.contains("missing from index i") && error.contains("--reindex"), "{error}");
    }
}
