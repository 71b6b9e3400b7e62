//! Tests the check on files of an application with its own collations and functions. The reference
//! implementation is `PRAGMA integrity_check` on that application's connection.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::functions::FunctionFlags;

use crate::engine::check::index_scan::tests::{
    FILE_FORMATS, LEGACY, PAGE_BYTES, Rng, SCHEMAS, VALUES,
};
use crate::engine::check::integrity::is_about_rows;
use crate::engine::check::load::{self, LoadError};

/// Schemas like [`SCHEMAS`], in which the check can verify everything that SQLite verifies.
const PORTABLE: &[&str] = &[
    "CREATE TABLE t(a, b, c); CREATE INDEX i ON t(a); CREATE INDEX j ON t(b DESC, c); |",
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE, b REAL, c TEXT, UNIQUE(b, c));
     CREATE INDEX i ON t(b, id); |",
    "CREATE TABLE t(a, b REAL, c, PRIMARY KEY(b DESC, a), UNIQUE(c, a)) WITHOUT ROWID;
     CREATE INDEX i ON t(c); |",
    "CREATE TABLE t(v AS (1), a, b, c); | ALTER TABLE t ADD d; CREATE INDEX i ON t(d, c, a); |",
];

const FOREIGN: &[&str] = &[
    "CREATE TABLE t(a COLLATE backwards, b, c); CREATE INDEX i ON t(b, a); CREATE INDEX j ON t(a); |",
    "CREATE TABLE t(a, b COLLATE NOCASE, c, PRIMARY KEY(b, a COLLATE backwards)) WITHOUT ROWID;
     CREATE INDEX i ON t(c, b COLLATE BINARY); |",
    "CREATE TABLE t(a, v AS (own(a)), b, c CHECK(lower(c, 1) IS NOT 0)); CREATE INDEX i ON t(v, b);
     CREATE INDEX j ON t(lower(a), c); CREATE INDEX k ON t(b) WHERE own(c) > 0; |",
];

/// Each kind of page, with keys in the application's collation and in `BINARY`.
const EACH_KIND: &str = "PRAGMA page_size=512; PRAGMA auto_vacuum=INCREMENTAL;
    PRAGMA secure_delete=ON;
    CREATE TABLE t(id INTEGER PRIMARY KEY, a COLLATE backwards, b, big, c);
    CREATE INDEX by_a ON t(a); CREATE INDEX by_b ON t(b, lower(a)); CREATE INDEX by_c ON t(c);
    CREATE TABLE w(k PRIMARY KEY, a COLLATE backwards UNIQUE) WITHOUT ROWID;
    WITH n(i) AS (VALUES(1000) UNION ALL SELECT i + 1 FROM n WHERE i < 1299)
    INSERT INTO t SELECT i, 'a' || i, 'b' || i, zeroblob(iif(i % 50, 1, 2000)), 'c' || i FROM n;
    INSERT INTO w SELECT 'k' || id, 'w' || id FROM t;
    CREATE TABLE gone AS SELECT zeroblob(5000); DROP TABLE gone;";

/// Opens a file as its application does. It overrides `NOCASE` and `lower`.
fn application(path: &Path) -> Connection {
    let connection = Connection::open(path).unwrap();
    for name in ["backwards", "NOCASE"] {
        connection.create_collation(name, |left: &str, right: &str| right.cmp(left)).unwrap();
    }
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_UTF8;
    for name in ["own", "lower"] {
        let length = |bytes: &[u8]| i64::try_from(bytes.len()).unwrap();
        let call = move |call: &mut rusqlite::functions::Context<'_>| {
            Ok(call.get_raw(0).as_bytes().map_or(-1, length))
        };
        connection.create_scalar_function(name, -1, flags, call).unwrap();
    }
    connection
}

/// Returns what the application's SQLite reports about a file, other than violated constraints.
fn reference_check(connection: &Connection) -> Vec<String> {
    let run = || -> rusqlite::Result<Vec<String>> {
        let mut statement = connection.prepare("PRAGMA integrity_check(1000000)")?;
        let messages = statement.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
        // The integrity check does not decode every field.
        connection
            .prepare("SELECT * FROM t NOT INDEXED")?
            .query_map([], |_| Ok(()))?
            .try_for_each(|row| row)?;
        Ok(messages)
    };
    let mut messages = run().unwrap_or_else(|error| vec![error.to_string()]);
    // SQLite also reports a misplaced entry of an expression index as an imprecise value.
    messages.retain(|text| text != "ok" && (text.starts_with("index ") || !is_about_rows(text)));
    messages
}

fn damage_of(path: &Path) -> Option<String> {
    match load::check_structure(path, || true) {
        Ok(_) => None,
        Err(error @ (LoadError::Read(_) | LoadError::Stopped)) => panic!("{error}"),
        Err(error) => Some(error.to_string()),
    }
}

/// Creates a valid database. Returns its bytes before and after a final set of changes.
fn make(path: &Path, form: &str, schema: &str, rng: &mut Rng<'_>) -> [Vec<u8>; 2] {
    fs::write(path, []).unwrap();
    let connection = application(path);
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_LEGACY_FILE_FORMAT, form == LEGACY).unwrap();
    let start = format!("PRAGMA page_size={PAGE_BYTES}; {form}\n; PRAGMA synchronous=OFF");
    connection.execute_batch(&start).unwrap();
    for part in schema.replace("||", "\0").split_terminator('|') {
        connection.execute_batch(&(part.replace('\0', "||") + &rng.rows(100))).unwrap();
    }
    let before = fs::read(path).unwrap();
    let changes =
        "DELETE FROM t WHERE typeof(a) = 'real'; UPDATE OR IGNORE t SET c = 2 WHERE b = 0";
    connection.execute_batch(&(rng.rows(5) + changes)).unwrap();
    let rows: i64 = connection.query_row("SELECT count(*) FROM t", [], |row| row.get(0)).unwrap();
    let counts =
        load::check_structure(path, || true).unwrap_or_else(|error| panic!("{schema}: {error}"));
    assert_eq!(counts["t"], rows.unsigned_abs(), "{schema}");
    [before, fs::read(path).unwrap()]
}

/// Changes a bit, a byte, the order of two cells or whole pages, depending on `kind`. Spares the
/// text of the schema.
fn mutated([before, intact]: &[Vec<u8>; 2], kind: usize, rng: &mut Rng<'_>) -> Vec<u8> {
    let mut bytes = intact.clone();
    let mut pages: Vec<_> = (PAGE_BYTES..bytes.len()).step_by(PAGE_BYTES).collect();
    pages.retain(|page| !has_sql(&intact[*page..][..PAGE_BYTES]));
    let [page, other] = [(); 2].map(|()| pages[rng.below(pages.len())]);
    let pointers = page + if bytes[page] < 10 { 12 } else { 8 };
    let small = u8::try_from(rng.below(pages.len().min(256))).unwrap();
    match kind {
        0..=2 => bytes[page + rng.below(PAGE_BYTES)] ^= 1 << rng.below(8),
        3 => bytes[page + PAGE_BYTES - 1 - rng.below(PAGE_BYTES / 2)] = small,
        4 => bytes[page + rng.below(16)] = small,
        5 => bytes[pointers + 2 * rng.below(3)..][..4].rotate_left(2),
        6 => {
            bytes.copy_within(other..other + PAGE_BYTES, page);
            bytes[other..][..PAGE_BYTES].copy_from_slice(&intact[page..][..PAGE_BYTES]);
        }
        7 if page < before.len() => {
            bytes[page..][..PAGE_BYTES].copy_from_slice(&before[page..][..PAGE_BYTES]);
        }
        _ => bytes[32 + rng.below(8)] = small,
    }
    bytes
}

fn has_sql(page: &[u8]) -> bool {
    let text: Vec<_> = page.iter().copied().filter(|byte| *byte != 0).collect();
    memchr::memmem::find(&text, b"CREATE").is_some()
}

/// Creates each kind of file `rounds` times, mutates it `times` times, and compares both checks.
fn compare(rounds: usize, times: usize) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    let schemas = [PORTABLE, FOREIGN].concat();
    let (mut harmless, mut found, mut unchecked) = (0, 0, 0);
    let mut disagreements = Vec::new();
    for seed in 0..rounds * FILE_FORMATS.len() * schemas.len() {
        let mut rng = Rng(seed as u64, VALUES);
        let (form, schema) =
            (FILE_FORMATS[seed / schemas.len() % 4], schemas[seed % schemas.len()]);
        let versions = make(&path, form, schema, &mut rng);
        for time in 0..times {
            fs::write(&path, mutated(&versions, time % 9, &mut rng)).unwrap();
            let (expected, damage) = (reference_check(&application(&path)), damage_of(&path));
            let is_about_pages = expected.iter().any(|message| message.starts_with("*** in"));
            match damage {
                None if expected.is_empty() => harmless += 1,
                None if FOREIGN.contains(&schema) && !is_about_pages => unchecked += 1,
                Some(_) if !expected.is_empty() => found += 1,
                // SQLite tolerates some records that it would never write.
                Some(text) if text.contains("malformed record") => found += 1,
                _ => disagreements
                    .push(format!("seed {seed}, time {time}: {damage:?}, {expected:?}")),
            }
        }
    }
    assert_eq!(disagreements, [""; 0]);
    let counts = format!("{harmless} pass, {found} are found, {unchecked} cannot be checked");
    assert!(found > harmless && found > 5 * unchecked, "{counts}");
    writeln!(io::stdout(), "{counts}").unwrap();
}

#[test]
fn the_check_agrees_with_the_integrity_check_of_the_application() {
    compare(1, 18);
}

#[test]
#[ignore = "long: scripts/check --release runs it"]
fn the_check_agrees_with_the_application_on_thousands_of_files() {
    compare(5, 100);
}

#[test]
fn valid_files_of_each_form_pass() {
    let dir = tempfile::tempdir().unwrap();
    for (seed, form) in (0..).zip(FILE_FORMATS) {
        for schema in SCHEMAS {
            make(&dir.path().join("a.db"), form, schema, &mut Rng(seed, VALUES));
        }
    }
}

#[test]
fn damage_to_each_kind_of_page_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    let connection = application(&path);
    connection.execute_batch(EACH_KIND).unwrap();
    let start = |tree: &str, kind: &str| {
        let sql = "SELECT min(pgoffset) FROM dbstat WHERE name = ?1 AND pagetype = ?2";
        connection.query_row(sql, [tree, kind], |row| row.get::<_, u32>(0)).unwrap() as usize
    };
    let intact = fs::read(&path).unwrap();
    let find = |text: &str| memchr::memmem::find(&intact, text.as_bytes()).unwrap();
    // The last byte of the first cell, which is far from the unused space of a page.
    let last_byte = |tree| start(tree, "leaf") + PAGE_BYTES - 1;
    let trunk = (usize::from(u16::from_be_bytes([intact[34], intact[35]])) - 1) * PAGE_BYTES;
    let flipped = [
        (start("t", "leaf"), "page"),
        (start("t", "leaf") + 4, "malformed header or cell"),
        (start("t", "internal") + 11, "page"),
        (start("t", "internal") + PAGE_BYTES - 2, "out of order"),
        (start("by_a", "leaf") + 7, "malformed header or cell"),
        (start("by_a", "internal") + 11, "page"),
        (start("w", "internal") + 4, "page"),
        (start("t", "overflow") + 3, "page"),
        (trunk + 7, "page"),
        (trunk + 11, "page"),
        (39, "free list"),
        (55, "root page"),
        (PAGE_BYTES + 54, "pointer map"),
        (104, "sqlite_schema"),
        (find("INDEX by_a"), "malformed database schema"),
        (find("a1100b1100") + 4, "by_a has other values"),
        (find("a1100b1100") + 9, "by_b has other values"),
        // This value follows the overflow pages of its row.
        (find("\0c1100") + 5, "by_c has other values"),
        (find("k1100w1100") + 9, "has other values"),
        (last_byte("by_a"), "by_a"),
        (last_byte("by_c"), "by_c"),
    ];
    let flips = flipped.map(|(at, words)| (at, vec![intact[at] ^ 1], words));
    let swaps =
        [("t", "row ids"), ("by_b", "by_b has keys"), ("w", "w has keys")].map(|(tree, words)| {
            let at = start(tree, "leaf") + 8;
            (at, [&intact[at + 2..at + 4], &intact[at..at + 2]].concat(), words)
        });
    assert_eq!(damage_of(&path), None);
    let mut missed = Vec::new();
    for (at, new, words) in flips.into_iter().chain(swaps) {
        let mut bytes = intact.clone();
        bytes[at..][..new.len()].copy_from_slice(&new);
        fs::write(&path, bytes).unwrap();
        let (expected, damage) = (reference_check(&application(&path)), damage_of(&path));
        if expected.is_empty() || !damage.as_ref().is_some_and(|text| text.contains(words)) {
            missed
                .push(format!("{at}, {words}: {damage:?}, and SQLite says {:?}", expected.first()));
        }
    }
    assert_eq!(missed, [""; 0]);
}

#[test]
fn very_long_values_are_compared_whole() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    let columns: Vec<_> = (0..900).map(|number| format!("c{number}")).collect();
    let sql = format!(
        "PRAGMA page_size=512; CREATE TABLE t({}, a UNIQUE);
         WITH n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < 9)
         INSERT INTO t(a) SELECT printf('%.*c', 65530 + i / 2 * 3, 'x') || (i * 7 % 10) || 'end' FROM n",
        columns.join(", ")
    );
    application(&path).execute_batch(&sql).unwrap();
    assert_eq!(damage_of(&path), None);
    let mut bytes = fs::read(&path).unwrap();
    let at = memchr::memmem::find(&bytes, b"x3end").unwrap();
    bytes[at + 4] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert!(damage_of(&path).unwrap().contains("has other values"));
}

#[test]
fn unknown_syntax_is_damage_unless_a_newer_sqlite_has_written_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    let rewrite = "PRAGMA writable_schema=ON;
        UPDATE sqlite_schema SET sql = sql || ' WITH FUTURE' WHERE name IN ('w', 'by_c')";
    application(&path).execute_batch(&format!("{EACH_KIND} {rewrite}")).unwrap();
    assert!(damage_of(&path).unwrap().contains("malformed database schema"));
    let mut bytes = fs::read(&path).unwrap();
    bytes[96..100].copy_from_slice(&(rusqlite::version_number() + 1).to_be_bytes());
    fs::write(&path, &bytes).unwrap();
    let rows = load::check_structure(&path, || true).unwrap();
    assert_eq!(rows, [("t".to_owned(), 300), ("w".to_owned(), 300)].into());
}

#[test]
fn a_repair_rebuilds_only_what_the_application_would_build_alike() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    application(&path).execute_batch(EACH_KIND).unwrap();
    assert!(!load::repair_structure(&path, || true).unwrap());
    let intact = fs::read(&path).unwrap();
    let flip = |text: &[u8]| {
        let mut bytes = intact.clone();
        bytes[memchr::memmem::find(&intact, text).unwrap() + text.len() - 1] ^= 1;
        fs::write(&path, bytes).unwrap();
        load::repair_structure(&path, || true)
    };
    assert!(flip(b"\0c1100").unwrap());
    assert_eq!(reference_check(&application(&path)), [""; 0]);
    let error = flip(b"a1100b1100").unwrap_err().to_string();
    assert!(error.contains("only its application can rebuild it"), "{error}");
}

#[test]
fn a_load_still_needs_indexes_that_our_sqlite_agrees_with() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    let sql = "CREATE TABLE t(a COLLATE NOCASE); CREATE INDEX i ON t(lower(a));
        CREATE TABLE u(a UNIQUE COLLATE backwards, k PRIMARY KEY COLLATE backwards) WITHOUT ROWID;
        INSERT INTO t VALUES('a'), ('b'), ('c'); INSERT INTO u SELECT a, a FROM t";
    application(&path).execute_batch(sql).unwrap();
    assert!(load::check(&path, || true).unwrap_err().to_string().contains("index is broken"));
    load::adapt_indexes(&path, || true).unwrap();
    let warnings = load::check(&path, || true).unwrap();
    assert!(warnings.iter().all(|text| text.starts_with("table u needs its application")));
}

#[test]
fn the_check_can_be_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    application(&path).execute_batch(EACH_KIND).unwrap();
    for mut calls in 0..6 {
        let should_continue = move || {
            calls -= 1;
            calls >= 0
        };
        assert!(matches!(load::check_structure(&path, should_continue), Err(LoadError::Stopped)));
    }
}
