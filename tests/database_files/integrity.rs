//! Tests `load::check` where it has to differ from SQLite's integrity check: on valid files that
//! SQLite complains about, and on damaged files that SQLite accepts.

use std::fs;
use std::path::{Path, PathBuf};

use quorlite::engine::check::load::{self, LoadError};
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use crate::database_files::support::temp_dir;

/// Creates a database with a custom collation and function available.
fn create_database(dir: &Path, sql: &str) -> PathBuf {
    let path = dir.join("app.db");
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
fn problems_that_are_not_corruption_are_warnings() {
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
        let home = temp_dir();
        let warnings = load::check(&create_database(home.path(), sql), || true).expect(sql);
        let is_expected = warnings.iter().any(|message| message.contains(warning));
        assert!(is_expected || warning.is_empty() && warnings.is_empty(), "{sql}: {warnings:?}");
    }
}

#[test]
fn corruption_is_found_despite_an_unknown_collation() {
    let rows = "WITH RECURSIVE n(x) AS (VALUES(1) UNION ALL SELECT x+1 FROM n WHERE x<500)
                INSERT INTO t SELECT hex(randomblob(40)) FROM n";
    for sql in ["CREATE TABLE t(a UNIQUE COLLATE LOCALIZED)", "CREATE TABLE t(a UNIQUE)"] {
        let home = temp_dir();
        let path = create_database(home.path(), &format!("{sql}; {rows}"));
        let bytes = fs::read(&path).unwrap();
        let last = bytes.len() - 4096;
        for at in [last, last + 5] {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0xff;
            fs::write(&path, damaged).unwrap();
            let result = load::check(&path, || true);
            assert!(matches!(result, Err(LoadError::Damaged(_))), "{sql}, byte {at}: {result:?}");
        }
    }
}

/// Simulates lost writes. For each page that `change` writes, checks a file in which that page
/// still has its old content. Returns the table or index that each page belongs to, with the result
/// of the check.
fn lose_each_write(sql: &str, change: &str) -> Vec<(String, Result<Vec<String>, LoadError>)> {
    let home = temp_dir();
    let path = create_database(home.path(), sql);
    let old = fs::read(&path).expect("it was made");
    let connection = Connection::open(&path).expect("it was made");
    connection.execute_batch(change).expect("the test is right");
    let new = fs::read(&path).expect("it was made");
    assert_eq!(load::check(&path, || true).expect(sql), [""; 0], "the file is sound");
    let pages = old.chunks(4096).zip(new.chunks(4096)).zip(1_u32..).skip(1);
    let lose = |((old, _), number): ((&[u8], _), u32)| {
        let (mut bytes, damaged) = (new.clone(), home.path().join("damaged"));
        bytes[(number as usize - 1) * 4096..][..4096].copy_from_slice(old);
        fs::write(&damaged, bytes).expect("there is room");
        let sql = "SELECT name FROM dbstat WHERE pageno = ?1";
        let object = connection.query_row(sql, [number], |row| row.get(0)).expect("it has one");
        (object, load::check(&damaged, || true))
    };
    pages.filter(|((old, new), _)| old != new).map(lose).collect()
}

#[test]
fn a_stale_page_of_a_partial_index_is_found() {
    for (encoding, end) in [("UTF-8", ""), ("UTF-8", "WITHOUT ROWID"), ("UTF-16le", "")] {
        let sql = format!(
            "PRAGMA encoding='{encoding}';
             CREATE TABLE invoices(id INTEGER PRIMARY KEY, customer, paid) {end};
             CREATE INDEX unpaid ON invoices(customer) WHERE paid = 0;
             WITH n(x) AS (VALUES(1) UNION ALL SELECT x + 1 FROM n WHERE x < 2000)
             INSERT INTO invoices SELECT x, 'customer ' || x, x % 2 FROM n"
        );
        let results = lose_each_write(&sql, "UPDATE invoices SET paid = 1 WHERE id = 2");
        assert!(results.iter().any(|(object, _)| object == "unpaid"), "{results:?}");
        for (object, result) in results {
            let message = result.expect_err(&object).to_string();
            assert!(message.contains("index unpaid") && message.contains("--reindex"), "{message}");
        }
    }
}

#[test]
fn a_stale_page_of_a_virtual_table_is_found() {
    let words = "INSERT INTO v(rowid, a) VALUES(1, 'one two'), (2, 'three')";
    let boxes = "INSERT INTO v VALUES(1, 1, 2), (2, 3, 4)";
    for (module, rows, advice) in [
        ("rtree(id, a, b)", boxes, "drop that table"),
        ("rtree_i32(id, a, b)", boxes, "drop that table"),
        ("fts5(a)", words, "'rebuild'"),
        ("fts4(a)", words, "'rebuild'"),
        ("fts3(a)", words, "'rebuild'"),
    ] {
        let sql = format!("CREATE VIRTUAL TABLE v USING {module}; {rows}");
        let mut results = lose_each_write(&sql, "DELETE FROM v WHERE rowid = 2");
        // SQLite checks neither the statistics by which FTS4 ranks results, nor that the `_idx`
        // table of FTS5 is complete.
        let is_unchecked = |object: &str| match module {
            "fts4(a)" => ["v_docsize", "v_stat"].contains(&object),
            "fts5(a)" => object == "v_idx",
            _ => false,
        };
        results.retain(|(object, _)| !is_unchecked(object));
        assert!(results.len() >= 2, "{module}: {results:?}");
        for (object, result) in results {
            let is_refused = matches!(&result, Err(LoadError::Damaged(reason)) if reason.contains(advice))
                || matches!(&result, Err(LoadError::Damaged(reason)) if reason.contains("--reindex"));
            assert!(is_refused, "{module}, {object}: {result:?}");
        }
    }
}

/// A schema whose rows in `sqlite_schema` are, in order: `t`, its automatic index, `i`, `g`, `v`,
/// `f`, `u` and `sqlite_sequence`.
const OBJECTS: &str = "CREATE TABLE t(a UNIQUE, b); CREATE INDEX i ON t(b);
    CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END; CREATE VIEW v AS SELECT 1;
    CREATE VIRTUAL TABLE f USING dbstat; CREATE TABLE u(a INTEGER PRIMARY KEY AUTOINCREMENT);
    INSERT INTO t VALUES(1, 2); PRAGMA writable_schema=ON;";

/// Asserts that the check refuses [`OBJECTS`] after `change`, in both UTF-8 and UTF-16, with an
/// error that contains `words`.
fn assert_refused(change: &str, words: &str) {
    for encoding in ["UTF-8", "UTF-16be"] {
        let home = temp_dir();
        let path = create_database(
            home.path(),
            &format!("PRAGMA encoding='{encoding}'; {OBJECTS} {change}"),
        );
        let result = load::check(&path, || true);
        let is_explained =
            |reason: &str| reason.contains(words) && reason.contains("writable_schema=ON");
        let is_refused = matches!(&result, Err(LoadError::Damaged(reason)) if is_explained(reason));
        assert!(is_refused, "{change} in {encoding}: {result:?}");
    }
}

#[test]
fn a_schema_row_that_drop_would_miss_is_refused() {
    for (row, change, words) in [
        (2, "tbl_name='x'", r#"(sqlite_autoindex_t_1) has the tbl_name "x" instead of "t""#),
        (2, "tbl_name='u'", r#"tbl_name "u" instead of "t""#),
        (2, "tbl_name=NULL", "row 2 of sqlite_schema has no text as its tbl_name"),
        (2, "type='trigger'", r#"type "trigger" instead of "index""#),
        (1, "type='TABLE'", r#"type "TABLE" instead of "table""#),
        (1, "tbl_name=CAST('t' AS BLOB)", "no text as its tbl_name"),
        (1, "tbl_name='t'||char(0)||'x'", "a NUL in its tbl_name"),
        (1, "sql='CREATE/**/TABLE t(a UNIQUE, b)'", "does not begin with CREATE and a space"),
        (3, "rootpage=CAST(rootpage AS BLOB)", "no integer as its rootpage"),
        (
            3,
            "name='sqlite_autoindex_x_1', sql='CREATE INDEX sqlite_autoindex_x_1 ON t(b)'",
            "reserved",
        ),
        (4, "type='Trigger'", r#"type "Trigger" instead of "trigger""#),
        (5, "sql='CREATE TEMP VIEW v AS SELECT 1'", "nothing permanent"),
        (8, "rowid=9223372036854775807", "no room for later rows"),
        (8, "sql='CREATE TABLE sqlite_sequence(name,seq,more)'", "other columns"),
        (8, "name='s', tbl_name='s', sql='CREATE TABLE s(a,b)'", "sqlite_sequence is missing"),
    ] {
        assert_refused(&format!("UPDATE sqlite_schema SET {change} WHERE rowid={row}"), words);
    }
}

/// Plain SQLite does not parse the triggers of a read-only database.
#[test]
fn a_malformed_trigger_is_refused() {
    let home = temp_dir();
    let change = "UPDATE sqlite_schema SET sql=replace(sql, 'SELECT 1', 'SELECT') WHERE name='g'";
    let result =
        load::check(&create_database(home.path(), &format!("{OBJECTS} {change}")), || true);
    let is_explained = |reason: &str| reason.contains("malformed database schema (g)");
    assert!(matches!(&result, Err(LoadError::Damaged(text)) if is_explained(text)), "{result:?}");
}

#[test]
fn a_name_in_another_case_is_a_warning() {
    for (row, change) in [
        (1, "name='T'"),
        (1, "sql='CREATE TABLE T(a UNIQUE, b)'"),
        (2, "tbl_name='T'"),
        (3, "name='I'"),
        (4, "name='G'"),
        (5, "tbl_name='V'"),
    ] {
        let home = temp_dir();
        let sql = format!("{OBJECTS} UPDATE sqlite_schema SET {change} WHERE rowid={row}");
        let warnings = load::check(&create_database(home.path(), &sql), || true).expect(change);
        let start = format!("row {row} of sqlite_schema");
        assert!(matches!(&warnings[..], [only] if only.starts_with(&start)), "{warnings:?}");
    }
}

#[test]
fn a_schema_row_that_sqlite_would_not_write_is_refused() {
    assert_refused(
        "INSERT INTO sqlite_schema
         VALUES('view', 'V', 'V', 0, 'CREATE VIEW IF NOT EXISTS V AS SELECT 2')",
        "row 9 of sqlite_schema (V) repeats the name of row 5",
    );
    assert_refused(
        "DELETE FROM sqlite_schema WHERE name IN ('v', 'f');
         UPDATE sqlite_schema SET rootpage=2 WHERE name='g'",
        "cannot have the rootpage 2",
    );
    assert_refused(
        "UPDATE sqlite_schema SET sql='CREATE TABLE t(a UNIQUE, b UNIQUE, c AS (sound(a)) NOT NULL)'
         WHERE name='t'",
        r#"needs the missing index "sqlite_autoindex_t_2""#,
    );
    for sql in [
        "CREATE TABLE sqlite_stat1(tbl UNIQUE, idx, stat)",
        "CREATE TABLE sqlite_stat1(tbl PRIMARY KEY, idx, stat) WITHOUT ROWID",
        "CREATE VIEW sqlite_stat1 AS SELECT 1, 2, 3",
    ] {
        assert_refused(sql, "makes sqlite_stat1 something else than a plain table");
    }
}

#[test]
fn a_name_that_is_not_utf_16_is_refused() {
    let home = temp_dir();
    let path =
        create_database(home.path(), "PRAGMA encoding='UTF-16be'; CREATE TABLE \"\u{10041}\"(a)");
    let mut bytes = fs::read(&path).unwrap();
    // SQLite treats any code unit after a high surrogate as the low surrogate.
    while let Some(at) = bytes.windows(4).position(|pair| pair == [0xd8, 0, 0xdc, 0x41]) {
        bytes[at + 2] = 0;
    }
    fs::write(&path, bytes).unwrap();
    let error = load::check(&path, || true).unwrap_err().to_string();
    assert!(error.contains("not valid UTF-16"), "{error}");
}

#[test]
fn schema_rows_that_sqlite_writes_are_accepted() {
    let objects = r#"
        CREATE TABLE Mixed(a UNIQUE, b UNIQUE COLLATE LOCALIZED); CREATE INDEX I ON MIXED(a);
        CREATE TRIGGER G AFTER INSERT ON mixed BEGIN SELECT 1; END;
        CREATE/**/VIEW main.V AS SELECT 1; CREATE TRIGGER v INSTEAD OF INSERT ON v BEGIN SELECT 1; END;
        CREATE TABLE old(a PRIMARY KEY, b UNIQUE) WITHOUT ROWID; ALTER TABLE OLD RENAME TO "New_1";
        CREATE TABLE new(a UNIQUE); CREATE UNIQUE INDEX IF NOT EXISTS main.[a[[b] ON NEW(a);
        create /* a */ table if not exists "a""b" /* c */ (a UNIQUE); CREATE TABLE 'c''d'(a);
        CREATE TABLE `e``f`(a); CREATE TABLE ""(a UNIQUE); CREATE TABLE "if"(a);
        CREATE TABLE "1"(a); CREATE TABLE virtual(a); CREATE TABLE temp AS SELECT 1;
        CREATE VIRTUAL TABLE f USING fts4(a); ALTER TABLE F RENAME TO Found;
        CREATE VIRTUAL TABLE IF NOT EXISTS main.r USING rtree(id, a, b);
        CREATE TABLE n(a INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO new VALUES(1); ANALYZE;"#;
    let unknown = "CREATE TABLE t(a); PRAGMA writable_schema=ON; INSERT INTO sqlite_schema
        VALUES('table', 'x', 'x', 0, 'CREATE VIRTUAL TABLE x USING nobody(a AUTOINCREMENT)')";
    let wide = "CREATE TABLE \u{c4}\u{10041}(a UNIQUE); CREATE TABLE \u{e4}\u{10041}(a UNIQUE);";
    for encoding in ["UTF-8", "UTF-16le", "UTF-16be"] {
        for sql in [&format!("{wide} {objects}"), &format!("{objects} VACUUM"), unknown] {
            let home = temp_dir();
            let path =
                create_database(home.path(), &format!("PRAGMA encoding='{encoding}'; {sql}"));
            load::check(&path, || true).expect(sql);
        }
    }
}

/// Creates a database from `sql`, and replaces the underscore of each `caf_` by a Latin-1 letter,
/// which is invalid UTF-8.
fn create_latin_1_database(dir: &Path, sql: &str) -> PathBuf {
    let path = create_database(dir, sql);
    let mut bytes = fs::read(&path).expect("the test is right");
    while let Some(at) = bytes.windows(4).position(|name| name == b"caf_") {
        bytes[at + 3] = 0xe9;
    }
    fs::write(&path, bytes).expect("the test is right");
    path
}

#[test]
fn a_name_in_latin_1_is_accepted() {
    let home = temp_dir();
    let sql = "CREATE TABLE caf_(a UNIQUE); CREATE INDEX i ON caf_(a)";
    let path = create_latin_1_database(home.path(), sql);
    load::check(&path, || true).unwrap();
    let elements = quorlite::engine::check::inventory::elements(&path).unwrap();
    assert_eq!((elements.len(), elements[0].name.as_str()), (2, "caf\u{fffd}"));
}

#[test]
fn latin_1_in_a_virtual_table_is_not_corruption() {
    for sql in [
        "CREATE VIRTUAL TABLE f USING fts5(caf_); INSERT INTO f VALUES('x')",
        "CREATE TABLE c(caf_); CREATE VIRTUAL TABLE f USING fts4(caf_, content=c);
         INSERT INTO c VALUES('late')",
    ] {
        let home = temp_dir();
        load::check(&create_latin_1_database(home.path(), sql), || true).expect(sql);
    }
}

#[test]
fn a_latin_1_name_does_not_hide_a_dbpage_table() {
    let home = temp_dir();
    let path =
        create_latin_1_database(home.path(), "CREATE VIRTUAL TABLE caf_ USING sqlite_dbpage");
    let error = load::check(&path, || true).unwrap_err();
    assert!(matches!(&error, LoadError::OfPages(name) if name == "caf\u{fffd}"), "{error}");
}

#[test]
fn pages_are_checked_despite_a_latin_1_collation_name() {
    let home = temp_dir();
    let sql = "CREATE TABLE t(a UNIQUE COLLATE NOCASE); INSERT INTO t VALUES('x'), ('y');
        PRAGMA writable_schema=ON; UPDATE sqlite_schema SET sql=replace(sql, 'NOCASE', 'caf_')";
    let path = create_latin_1_database(home.path(), sql);
    let warnings = load::check(&path, || true).unwrap();
    assert!(warnings[0].contains("no such collation sequence: caf"), "{warnings:?}");
    let mut bytes = fs::read(&path).unwrap();
    // The count of fragmented bytes in the table's page.
    bytes[4096 + 7] = 9;
    fs::write(&path, bytes).unwrap();
    let error = load::check(&path, || true).unwrap_err().to_string();
    assert!(error.contains("Fragmentation"), "{error}");
}

#[test]
fn a_latin_1_table_is_checked_although_another_has_an_unknown_collation() {
    let home = temp_dir();
    let sql = "CREATE TABLE caf_(a UNIQUE); INSERT INTO caf_ VALUES('first');
        CREATE TABLE t(a UNIQUE COLLATE LOCALIZED);
        CREATE TABLE pragma_quick_check(a); CREATE TABLE pragma_integrity_check(a)";
    let path = create_latin_1_database(home.path(), sql);
    let warnings = load::check(&path, || true).unwrap();
    assert!(matches!(&warnings[..], [only] if only.contains("LOCALIZED")), "{warnings:?}");
    let intact = fs::read(&path).unwrap();
    // The count of fragmented bytes in the table's page, and the last letter of its row.
    for (at, wanted) in [(4096 + 7, "Fragmentation"), (2 * 4096 - 1, "missing from index")] {
        let mut bytes = intact.clone();
        bytes[at] = 9;
        fs::write(&path, bytes).unwrap();
        let error = load::check(&path, || true).unwrap_err().to_string();
        assert!(error.contains(wanted), "{error}");
    }
}

#[test]
fn a_table_may_be_called_dbstat() {
    let home = temp_dir();
    let path = home.path().join("named.db");
    let sql = "CREATE TABLE dbstat(a); CREATE VIEW v AS SELECT a FROM dbstat;
        CREATE INDEX some ON dbstat(a) WHERE a > 1; INSERT INTO dbstat VALUES(1), (2)";
    Connection::open(&path).unwrap().execute_batch(sql).unwrap();
    assert_eq!(load::check(&path, || true).unwrap(), [""; 0]);
}
