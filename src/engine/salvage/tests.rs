//! Salvages databases written by plain SQLite with some pages made unreadable, and compares the
//! recovered rows with the original ones.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::Value;
use tempfile::TempDir;

use super::{copy_rows, has_all_rows};
use crate::common::os::fs;
use crate::engine::check::load;
use crate::engine::state_pages::StatePages;

const PAGE_BYTES: u32 = 512;

const TABLES: &str = "
    CREATE TABLE plain(id INTEGER PRIMARY KEY AUTOINCREMENT, twice AS (id * 2), v TEXT UNIQUE,
        size AS (length(v)) STORED, r REAL);
    CREATE TABLE keyed(v, b TEXT COLLATE NOCASE, a, PRIMARY KEY(a DESC, b)) WITHOUT ROWID;
    CREATE TABLE loose(rowid, v);
    CREATE INDEX by_v ON loose(substr(v, 1, 9)) WHERE rowid > 3;
    INSERT INTO plain(v, r) SELECT format('\u{e4}%d%.30c', i, 'x'), i FROM n;
    INSERT INTO keyed SELECT format('%.30c', 'k'), i, i % 7 FROM n;
    INSERT INTO loose SELECT -i, format('%d%.*c', i, iif(i % 40, 30, 1200), 'l') FROM n;
    ALTER TABLE loose ADD later DEFAULT 7;
    CREATE VIEW seen AS SELECT v FROM plain;
    CREATE TRIGGER adds AFTER INSERT ON plain BEGIN DELETE FROM keyed; END;
    UPDATE loose SET later = 8 WHERE oid % 9 = 0;
    DELETE FROM plain WHERE id > 50; DELETE FROM loose WHERE oid BETWEEN 45 AND 75;
    PRAGMA user_version=5";

const ROWS: [&str; 3] = ["* FROM plain", "* FROM keyed", "oid, * FROM loose"];

/// The bytes of a database file, and the numbers of the pages that fail to read.
struct LossyPages(Vec<u8>, Vec<u32>);

impl StatePages for LossyPages {
    fn page_bytes(&self) -> u32 {
        PAGE_BYTES
    }

    fn pages(&self) -> u32 {
        u32::try_from(self.0.len()).unwrap() / PAGE_BYTES
    }

    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        if self.1.contains(&number) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        into.copy_from_slice(self.0.chunks(into.len()).nth(number as usize - 1).unwrap());
        Ok(())
    }
}

struct IntactDatabase(Connection, TempDir);

impl IntactDatabase {
    fn new(pragmas: &str, sql: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let connection = Connection::open(dir.path().join("sound")).unwrap();
        let all = format!(
            "PRAGMA page_size={PAGE_BYTES}; {pragmas}; PRAGMA synchronous=OFF; CREATE TEMP VIEW n AS
             WITH c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 90) SELECT i FROM c; {sql}"
        );
        connection.execute_batch(&all).unwrap();
        Self(connection, dir)
    }

    fn number(&self, what: &str) -> u32 {
        self.0.query_row(&format!("SELECT {what}"), [], |row| row.get(0)).unwrap()
    }

    fn root(&self, name: &str) -> u32 {
        self.number(&format!("rootpage FROM sqlite_schema WHERE name = '{name}'"))
    }

    fn bytes(&self) -> Vec<u8> {
        fs::read(Path::new(self.0.path().unwrap())).unwrap()
    }

    fn without(&self, lost: &[u32]) -> (Connection, Vec<String>) {
        let state: Arc<dyn StatePages> = Arc::new(LossyPages(self.bytes(), lost.to_vec()));
        let path = self.1.path().join(format!("{lost:?}"));
        let losses = copy_rows(&state, &path, Box::new(|| true)).unwrap();
        assert_eq!(has_all_rows(&state).unwrap(), losses.is_empty(), "{lost:?}: {losses:?}");
        load::check(&path, || true).unwrap_or_else(|error| panic!("{lost:?}: {error}: {losses:?}"));
        (Connection::open(path).unwrap(), losses)
    }
}

/// Runs each query, and returns all rows as text. A missing table yields no rows.
fn rows(connection: &Connection, queries: &[&str]) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for query in queries {
        let Ok(mut statement) = connection.prepare(&format!("SELECT {query}")) else { continue };
        let rows = statement.query_map([], |row| {
            let values: Vec<Value> = (0..).map_while(|at: usize| row.get(at).ok()).collect();
            Ok(format!("{query}: {values:?}"))
        });
        all.extend(rows.unwrap().map(Result::unwrap));
    }
    all
}

#[test]
fn a_lost_page_loses_only_its_own_rows() {
    let rest = [
        "type, name, sql FROM sqlite_schema",
        "* FROM sqlite_sequence",
        "* FROM pragma_user_version, pragma_encoding, pragma_auto_vacuum, pragma_page_size",
    ];
    for pragmas in ["", "PRAGMA encoding='UTF-16be'; PRAGMA auto_vacuum=2"] {
        let intact = IntactDatabase::new(pragmas, TABLES);
        let truth = rows(&intact.0, &ROWS);
        for page in 1..=intact.number("* FROM pragma_page_count") {
            let (saved, losses) = intact.without(&[page]);
            let recovered = rows(&saved, &ROWS);
            assert!(recovered.is_subset(&truth), "page {page}");
            if losses.is_empty() {
                assert_eq!(recovered, truth, "page {page}");
                assert_eq!(rows(&saved, &rest), rows(&intact.0, &rest), "page {page}");
            }
            let page_filter = format!("FROM dbstat WHERE pageno = {page} AND name");
            if intact.number(&format!("count(*) {page_filter} = 'sqlite_schema'")) == 1 {
                let strays = rows(&saved, &["rowid FROM lost_and_found"]);
                assert!(recovered.len() + strays.len() >= truth.len(), "page {page}");
                continue;
            }
            let held = intact.number(&format!(
                "coalesce(sum(iif(pagetype = 'internal' AND name != 'keyed', 0, max(ncell, 1))), 0)
                 {page_filter} IN ('plain', 'keyed', 'loose')"
            ));
            assert_eq!(recovered.len() + held as usize, truth.len(), "page {page}: {losses:?}");
        }
    }
}

#[test]
fn without_the_free_list_no_orphan_counts_as_live() {
    let intact = IntactDatabase::new("", TABLES);
    let trunk = u32::from_be_bytes(*intact.bytes()[32..].first_chunk().unwrap());
    let (saved, _) = intact.without(&[trunk, intact.root("plain")]);
    assert_eq!(rows(&saved, &ROWS), rows(&intact.0, &ROWS[1..]));
    assert!(rows(&saved, &["id FROM lost_and_found WHERE maybe_deleted"]).len() > 50);
    assert!(rows(&saved, &["id FROM lost_and_found WHERE NOT maybe_deleted"]).is_empty());
}

#[test]
fn a_row_that_fits_two_tables_goes_into_neither() {
    let sql =
        "CREATE TABLE a AS SELECT hex(randomblob(9)) FROM n; CREATE TABLE b AS SELECT * FROM a";
    let intact = IntactDatabase::new("", sql);
    let (saved, _) = intact.without(&[intact.root("a"), intact.root("b")]);
    assert!(rows(&saved, &["* FROM a", "* FROM b"]).is_empty());
    assert_eq!(rows(&saved, &["rowid FROM lost_and_found WHERE candidates = 'a, b'"]).len(), 180);
}

#[test]
fn a_virtual_table_works_with_the_rows_that_are_left() {
    for (module, values, query) in [
        ("fts5(v)", "'word w' || i", "rowid, * FROM t('word')"),
        ("fts4(v)", "'word w' || i", "rowid, * FROM t WHERE t MATCH 'word'"),
        ("rtree(id, a, b)", "i, i, i + 1", "* FROM t WHERE a > 0"),
    ] {
        let sql =
            format!("CREATE VIRTUAL TABLE t USING {module}; INSERT INTO t SELECT {values} FROM n");
        let intact = IntactDatabase::new("", &sql);
        let truth = rows(&intact.0, &[query]);
        for page in 1..=intact.number("* FROM pragma_page_count") {
            let (saved, losses) = intact.without(&[page]);
            let least = intact.number(&format!(
                "coalesce(max(CASE name WHEN 'sqlite_schema' THEN 0 WHEN 't_content' THEN 90 - ncell
                 WHEN 't_node' THEN 60 END), 90) FROM dbstat WHERE pageno = {page}"
            ));
            let recovered = rows(&saved, &[query]);
            let is_right = recovered.is_subset(&truth) && recovered.len() >= least as usize;
            assert!(is_right, "{module}, page {page}: {} rows, {losses:?}", recovered.len());
        }
    }
}
