//! Checks that running the generated SQL on the first file makes it equal to the second. Equality
//! is decided by a plain listing of both files, independently of the code under test.

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::Comparison;

/// Definitions of a table `t` with the columns `k`, `a` and `b`.
const TABLES: &[&str] = &[
    "TABLE t(k, a, b)",
    "TABLE t(k, a UNIQUE, b, rowid)",
    "TABLE t(k, a, b, rowid, _rowid_, oid)",
    "TABLE t(k INTEGER PRIMARY KEY, a UNIQUE ON CONFLICT REPLACE, b)",
    "TABLE t(k INTEGER PRIMARY KEY DESC, a TEXT, b REAL)",
    "TABLE t(k INTEGER PRIMARY KEY AUTOINCREMENT, a REFERENCES t ON DELETE CASCADE, b)",
    "TABLE T(k PRIMARY KEY, a, b, \"c\"\"d\" DEFAULT 4)",
    "TABLE t(k TEXT COLLATE NOCASE NOT NULL PRIMARY KEY, a, b UNIQUE)",
    "TABLE t(k COLLATE NOCASE, a, b, PRIMARY KEY(k COLLATE BINARY)) WITHOUT ROWID",
    "TABLE t(k, a, b, PRIMARY KEY(a DESC, k COLLATE NOCASE)) WITHOUT ROWID",
    "TABLE t(k, a, b, PRIMARY KEY(k, a))",
    "TABLE t(k INTEGER PRIMARY KEY, g AS (typeof(a)) UNIQUE, a, b, s AS (hex(b)) STORED)",
    "TABLE t(k ANY PRIMARY KEY, a ANY, b ANY) STRICT",
    "VIRTUAL TABLE t USING fts5(k, a, b UNINDEXED)",
    "VIRTUAL TABLE t USING fts4(k, a, b)",
    "VIRTUAL TABLE t USING rtree_i32(k, a, b)",
    "VIEW t AS SELECT 1 k, 2 a, 3 b",
];

const EXTRAS: &[&str] = &[
    "CREATE INDEX i ON t(b) -- why",
    "CREATE UNIQUE INDEX i ON log(what)",
    "CREATE UNIQUE INDEX j ON t(hex(b))",
    "CREATE UNIQUE INDEX j ON t(a) WHERE b > 1",
    "CREATE TRIGGER t AFTER INSERT ON t BEGIN INSERT INTO log VALUES(new.k); END",
    "CREATE TRIGGER d AFTER DELETE ON t BEGIN DELETE FROM log; END",
    "CREATE VIEW v AS SELECT 1",
    "CREATE VIEW v AS SELECT 2",
    "CREATE TRIGGER w INSTEAD OF INSERT ON v BEGIN SELECT 1; END",
    "INSERT INTO t(t, rank) VALUES('automerge', 8)",
    "PRAGMA user_version = 3",
];

const VALUES: &str = "NULL 1 1.0 '1' 2 3 4 0.1 -0.0 0.0 9e999 'a' 'A' 'it''s;' x'61' x'' \
                      char(97,0,13,10) CAST(x'ff'AS'TEXT') -9223372036854775808";

pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        among[usize::try_from(self.0 >> 33).unwrap() % among.len()]
    }

    fn statements(&mut self, count: usize) -> Vec<String> {
        let values: Vec<&str> = VALUES.split(' ').collect();
        let statement = |_| {
            let [k, a, b] = [(); 3].map(|()| self.pick(&values));
            match self.pick(&[0, 1, 2, 3, 3, 3]) {
                0 => self.pick(EXTRAS).to_owned(),
                1 => format!("UPDATE OR IGNORE t SET {}={a} WHERE k>{k}", self.pick(&["a", "b"])),
                2 => format!("DELETE FROM t WHERE k IS {k}"),
                _ => format!("REPLACE INTO t(k,a,b) VALUES({k},{a},{b})"),
            }
        };
        (0..count).map(statement).collect()
    }
}

fn open(path: &Path) -> Connection {
    let connection = Connection::open(path).unwrap();
    connection.execute_batch("PRAGMA synchronous=OFF; PRAGMA journal_mode=MEMORY").unwrap();
    connection
}

fn listing(path: &Path) -> Vec<String> {
    let (connection, mut lines) = (open(path), Vec::new());
    for sql in [
        "SELECT type, name, replace(sql, ' -- why', '') FROM sqlite_schema
         WHERE name NOT IN ('sqlite_sequence', 't_stat')",
        "SELECT * FROM t",
        "SELECT rowid FROM t WHERE t MATCH 'a'",
        "SELECT * FROM t_config",
        "SELECT rowid, * FROM log",
        "SELECT * FROM sqlite_sequence WHERE seq",
        "PRAGMA user_version",
    ] {
        let Ok(mut statement) = connection.prepare(sql) else { continue };
        let width = statement.column_count();
        let mut rows = statement.query([]).unwrap();
        while let Some(row) = rows.next().unwrap() {
            let values: Vec<_> = (0..width).map(|at| row.get_ref_unwrap(at)).collect();
            lines.push(format!("{sql} {values:?}"));
        }
    }
    lines.sort();
    lines
}

struct Files {
    old: PathBuf,
    new: PathBuf,
    _dir: tempfile::TempDir,
}

impl Files {
    fn new(both: &str, only_new: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
        open(&old).execute_batch(both).unwrap();
        open(&new).execute_batch(&format!("{both};{only_new}")).unwrap();
        Self { old, new, _dir: dir }
    }

    fn compare(&self) -> Comparison {
        Comparison::exact([&self.old, &self.new], &[]).unwrap()
    }

    /// Applies the SQL to the old file, checks the result, and returns the SQL.
    fn apply(&self) -> String {
        let mut sql = Vec::new();
        self.compare().write_sql(&mut sql).unwrap();
        let sql = String::from_utf8(sql).unwrap();
        let ran = open(&self.old).execute_batch(&format!("PRAGMA foreign_keys=ON; {sql}"));
        ran.unwrap_or_else(|error| panic!("{error}\n{sql}"));
        assert!(listing(&self.old) == listing(&self.new), "the files differ after\n{sql}");
        sql
    }
}

#[test]
fn the_first_file_plus_the_sql_equals_the_second() {
    let mut dice = Dice(1);
    for &table in TABLES.iter().cycle().take(TABLES.len() * 12) {
        let files = Files::new("CREATE TABLE log(what)", "");
        let (shared, other) = (dice.statements(20), dice.pick(TABLES));
        let other = dice.pick(&[table, table, other]);
        for (path, table) in [(&files.old, table), (&files.new, other)] {
            let connection = open(path);
            connection.execute_batch(&format!("CREATE {table}")).unwrap();
            for sql in shared.iter().chain(&dice.statements(12)) {
                // Many of the random statements are invalid for this table, so errors are ignored.
                connection.execute_batch(sql).ok();
            }
        }
        let sql = files.apply();
        // Rows cannot be identified in a table whose columns shadow every row id alias.
        assert!(files.compare().is_empty() || other.contains("_rowid_"), "{other}\n{sql}");
    }
}

#[test]
fn rows_are_counted_by_their_key() {
    for (columns, change, expected) in [
        ("k PRIMARY KEY, a", "UPDATE t SET a = 1.0 WHERE a = 1", [0, 0, 1]),
        ("k PRIMARY KEY, a", "UPDATE t SET rowid = rowid + 9, a = 2", [0, 0, 1]),
        ("k COLLATE NOCASE PRIMARY KEY, a", "UPDATE t SET k = 'X' WHERE a = 1", [1, 1, 0]),
        ("k PRIMARY KEY, a UNIQUE", "UPDATE t SET a = -a; UPDATE t SET a = 3 + a", [0, 0, 2]),
        ("k PRIMARY KEY, a", "INSERT INTO t VALUES(NULL, 1), (NULL, 1)", [2, 0, 0]),
        ("k, a", "INSERT INTO t SELECT * FROM t; DELETE FROM t WHERE rowid = 1", [2, 1, 0]),
        ("k PRIMARY KEY, a", "ALTER TABLE t ADD c DEFAULT 7; UPDATE t SET a = 2", [0, 0, 1]),
        ("k, a", "DROP TABLE t", [0, 2, 0]),
    ] {
        let both = format!("CREATE TABLE t({columns}); INSERT INTO t VALUES('x', 1), ('y', 2)");
        let files = Files::new(&both, change);
        let rows = files.compare().differences.remove(0).rows.unwrap();
        assert_eq!([rows.added.rows, rows.removed.rows, rows.changed.rows], expected, "{change}");
        files.apply();
    }
}

#[test]
fn an_index_of_changed_content_is_rebuilt() {
    for content in ["log", "v"] {
        let both = format!(
            "CREATE TABLE log(what); CREATE VIEW v AS SELECT rowid, what FROM log;
             CREATE VIRTUAL TABLE t USING fts5(what, content={content})"
        );
        Files::new(&both, "INSERT INTO log VALUES('a'); INSERT INTO t(t) VALUES('rebuild')")
            .apply();
    }
}

#[test]
fn an_index_without_content_is_compared_but_not_written() {
    let both = "CREATE VIRTUAL TABLE t USING fts5(a, content=''); INSERT INTO t VALUES('a')";
    assert!(Files::new(both, "").compare().is_empty());
    let written =
        Files::new(both, "INSERT INTO t VALUES('b')").compare().write_sql(&mut Vec::new());
    assert!(written.unwrap_err().to_string().starts_with("table t: it is an index without"));
}

#[test]
fn text_after_a_definition_is_refused() {
    let change = "CREATE TABLE t(a); PRAGMA writable_schema=ON;
                  UPDATE sqlite_schema SET sql = sql || '; DROP TABLE log' WHERE name = 't'";
    let files = Files::new("CREATE TABLE log(what)", change);
    assert!(Comparison::exact([&files.old, &files.new], &[]).is_err());
}

#[test]
fn text_encoding_is_not_a_difference() {
    let files = Files::new("", "");
    let sql = "CREATE TABLE t(k PRIMARY KEY); INSERT INTO t VALUES('a'), (char(256, 128512))";
    open(&files.old).execute_batch(&format!("PRAGMA encoding='UTF-16le'; {sql}")).unwrap();
    open(&files.new).execute_batch(sql).unwrap();
    assert!(files.compare().is_empty());
}

#[test]
fn text_that_is_not_unicode_is_compared_and_written_exactly() {
    // The second and the third text have the same UTF-8 form. The others end in a lone surrogate,
    // and have a NUL and U+FFFF.
    for (encoding, [a, b, c, d]) in [
        ("UTF-16le", ["610000DC", "00D86100", "00D861DC", "61000000FFFF"]),
        ("UTF-16be", ["0061DC00", "D8000061", "D800DC61", "00610000FFFF"]),
        ("UTF-8", ["61EDB080", "FF61", "FE61", "6100EFBFBF"]),
    ] {
        let [a, b, c, d] = [a, b, c, d].map(|hex| format!("CAST(X'{hex}' AS TEXT)"));
        let both = format!(
            "PRAGMA encoding='{encoding}'; CREATE TABLE t(k PRIMARY KEY, v) WITHOUT ROWID;
             INSERT INTO t VALUES({a}, 1), ({b}, {b}), (X'', X'01'), (X'01', ''), (1, 1)"
        );
        assert!(Files::new(&both, "").compare().is_empty(), "{encoding}");
        let change = format!(
            "UPDATE t SET v={c} WHERE k={b}; DELETE FROM t WHERE k={a};
             INSERT INTO t VALUES({d}, {a}), (X'00', 'a'||char(0)||'b')"
        );
        let files = Files::new(&both, &change);
        files.apply();
        let stored = |path| -> String {
            let sql = "SELECT group_concat(hex(k) || typeof(v) || hex(v)) FROM t";
            open(path).query_row(sql, [], |row| row.get(0)).unwrap()
        };
        assert_eq!(stored(&files.old), stored(&files.new));
    }
}

#[test]
fn invalid_text_is_not_written_for_another_encoding() {
    let (files, table) = (Files::new("", ""), "CREATE TABLE t(v)");
    open(&files.old).execute_batch(&format!("PRAGMA encoding='UTF-16le'; {table}")).unwrap();
    open(&files.new).execute_batch(&format!("{table}; INSERT INTO t VALUES('a'||X'FF')")).unwrap();
    let error = files.compare().write_sql(&mut Vec::new()).unwrap_err().to_string();
    assert!(error.contains("which a UTF-16 database cannot hold"), "{error}");
}

/// `PRAGMA table_list` and a read of SQLite's own tables each visit every table.
#[test]
fn the_schema_is_not_scanned_for_each_table() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

    let scans_for = |tables| {
        let table = |n| format!("CREATE TABLE t{n}(k INTEGER PRIMARY KEY AUTOINCREMENT, a)");
        let sql = (0..tables).map(table).collect::<Vec<_>>().join(";");
        let files = Files::new(&sql, "INSERT INTO t0 VALUES(1, 1)");
        let (mut comparison, scans) = (files.compare(), Arc::new(AtomicU32::new(0)));
        let counted = Arc::clone(&scans);
        let count = move |context: AuthContext<'_>| {
            let is_scan = match context.action {
                AuthAction::Pragma { pragma_name, .. } => pragma_name == "table_list",
                AuthAction::Read { table_name, .. } => table_name.starts_with("sqlite_"),
                _ => false,
            };
            counted.fetch_add(is_scan.into(), Relaxed);
            Authorization::Allow
        };
        comparison.new.connection.authorizer(Some(count)).unwrap();
        assert_eq!(comparison.compare_elements(&[]).unwrap().len(), 1);
        scans.load(Relaxed)
    };
    assert_eq!(scans_for(50), scans_for(5));
}
