//! Applies random writes to a database, and checks that the rows derived from the changed pages are
//! the ones that a full scan with SQLite finds.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rusqlite::Connection;

use super::{ChangedRow, Presence, RowFinder, RowKey, TableRows};
use crate::engine::compare::Comparison;
use crate::engine::compare::tests::Dice;
use crate::engine::export::dump::literal::literal_of;
use crate::engine::state_pages::StatePages as _;
use crate::engine::virtual_file::VirtualDatabase;
use crate::engine::virtual_file::tests::MemoryState;

const SCHEMA: &str = "
    CREATE TABLE spare(a);
    CREATE TABLE numbered(k INTEGER PRIMARY KEY, v, n);
    CREATE TABLE named(k TEXT PRIMARY KEY, v, n);
    CREATE TABLE json_each(k, v, n, rowid);
    CREATE TABLE clustered(v, n, k INT, j TEXT DEFAULT 'it''s',
      PRIMARY KEY(j COLLATE NOCASE, k DESC))
      WITHOUT ROWID;
    CREATE VIRTUAL TABLE words USING fts5(k, v UNINDEXED, n);
    CREATE VIRTUAL TABLE older USING fts4(k, v, n);
    CREATE VIRTUAL TABLE boxes USING rtree(k, low, high, +v, +n);
    CREATE INDEX long ON named(v);";

/// The first four are ordinary tables with their own b-trees; the others are virtual tables.
const TABLES: [&str; 7] =
    ["numbered", "named", "json_each", "clustered", "words", "older", "boxes"];

type StoredRows = BTreeMap<RowKey, String>;

fn statement(dice: &mut Dice) -> String {
    let among = dice.pick(&[4, 4, 7]);
    let table = dice.pick(&TABLES[..among]);
    let first = dice.pick(&[0, 0, 0, 300, -(1_i64 << 62)]) + dice.pick(&Vec::from_iter(0..200));
    let last = first + dice.pick(&[0, 1, 9, 60, 200]);
    let value = format!("format('%.*c', {}, 'v')", dice.pick(&[1, 40, 95, 200, 470, 1400]));
    let rows = format!("k + 0 BETWEEN {first} AND {last}");
    match dice.pick(&[0, 0, 0, 0, 1, 1, 2, 2, 2, 3, 4]) {
        0 => format!(
            "WITH s(k) AS (SELECT {first} UNION ALL SELECT k + 1 FROM s WHERE k < {last})
             REPLACE INTO {table}(k, v, n) SELECT k, {value}, 2 FROM s"
        ),
        1 => format!("DELETE FROM {table} WHERE {rows}"),
        // The row keeps its size, so only its last overflow page changes.
        2 => format!("UPDATE {table} SET n = n + 1 WHERE {rows}"),
        3 => format!("UPDATE {table} SET v = {value} WHERE {rows}"),
        _ => {
            let recreate = "DROP TABLE spare; CREATE TABLE spare AS SELECT * FROM @";
            let rare =
                ["DELETE FROM @", "VACUUM", "PRAGMA incremental_vacuum", "REINDEX", recreate];
            dice.pick(&rare).replace('@', table)
        }
    }
}

fn stored(connection: &Connection, table: &str) -> StoredRows {
    let key = if table == "clustered" { "j, k" } else { "oid" };
    let sql = format!("SELECT k || ' ' || length(v) || ' ' || n, {key} FROM {table}");
    let read = |row: &rusqlite::Row<'_>| {
        let primary =
            |_| RowKey::Primary([1, 2].map(|at| literal_of(row.get_ref_unwrap(at))).into());
        Ok((row.get(1).map_or_else(primary, RowKey::Rowid), row.get(0)?))
    };
    connection.prepare(&sql).unwrap().query_map([], read).unwrap().map(Result::unwrap).collect()
}

fn differing(first: &StoredRows, second: &StoredRows) -> Vec<ChangedRow> {
    let all: BTreeMap<_, _> = first.iter().chain(second).collect();
    let row = |key: &RowKey| {
        let presence = match (first.get(key), second.get(key)) {
            (old, new) if old == new => return None,
            (_, None) => Presence::First,
            (None, _) => Presence::Second,
            _ => Presence::Both,
        };
        Some(ChangedRow { key: key.clone(), presence })
    };
    all.into_keys().filter_map(row).collect()
}

fn script(databases: &[VirtualDatabase; 2]) -> Vec<String> {
    let (paths, mut sql) = (databases.each_ref().map(VirtualDatabase::path), Vec::new());
    Comparison::exact(paths, &[]).unwrap().write_sql(&mut sql).unwrap();
    let mut lines: Vec<_> = String::from_utf8(sql).unwrap().lines().map(String::from).collect();
    lines.sort();
    lines
}

fn create(file: &Path, settings: &str) -> Connection {
    let connection = Connection::open(file).unwrap();
    let fast = "PRAGMA page_size=512; PRAGMA synchronous=OFF; PRAGMA journal_mode=MEMORY";
    connection.execute_batch(&format!("{fast}; {settings}; {SCHEMA}")).unwrap();
    connection
}

#[test]
fn changed_pages_yield_exactly_the_changed_rows() {
    let seeds = std::env::var("SEEDS").map_or(6, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let (dir, mut dice) = (tempfile::tempdir().unwrap(), Dice(seed));
        let (file, mut finder) = (dir.path().join("file"), RowFinder::default());
        let settings =
            format!("PRAGMA auto_vacuum={}; PRAGMA secure_delete={}", seed % 3, seed % 2);
        let connection = create(&file, &settings);
        let mut history: Vec<(Arc<MemoryState>, Vec<StoredRows>, String)> = Vec::new();
        for step in 0..40_usize {
            let sql = statement(&mut dice);
            connection.execute_batch(&sql).unwrap();
            let rows = TABLES[..4].iter().map(|table| stored(&connection, table)).collect();
            let schema = "SELECT group_concat(rootpage || sql) FROM sqlite_schema";
            let schema = connection.query_row(schema, [], |row| row.get(0)).unwrap();
            history.push((MemoryState::from_file(&file), rows, schema));
            // Comparing distant states, and in both directions, leaves the finder with wrong hints.
            let earlier = step.saturating_sub(dice.pick(&[1, 1, 1, 3, 20]));
            let [(a, first, old_schema), (b, second, new_schema)] =
                dice.pick(&[[earlier, step], [step, earlier]]).map(|at| &history[at]);
            let pages = a.changed(b).collect();
            let changed = finder.compare([&a.shared(), &b.shared()], &pages, &|_| true).unwrap();
            let context = format!("seed {seed}, steps {earlier} and {step}: {sql}");
            assert!(!changed.trees.by_root.is_empty(), "{context}");
            for (table, (first, second)) in TABLES.iter().zip(first.iter().zip(second)) {
                match changed.for_table(table) {
                    TableRows::Only(rows) => {
                        assert_eq!(*rows, differing(first, second), "{context}");
                    }
                    TableRows::Any => assert_ne!(old_schema, new_schema, "{context}"),
                }
            }
            let states = [&a.shared(), &b.shared()];
            let by_pages = RowFinder::default().compare_pages(states, &|_| true).unwrap();
            for (table, (first, second)) in TABLES.iter().zip(first.iter().zip(second)) {
                if let TableRows::Only(rows) = by_pages.for_table(table) {
                    assert_eq!(*rows, differing(first, second), "{context}");
                }
            }
            if step % 4 == 3 {
                let whole = [a, b].map(|state| VirtualDatabase::read_only(state.shared()));
                assert_eq!(script(&MemoryState::related([a, b])), script(&whole), "{context}");
            }
        }
    }
}

#[test]
fn large_files_are_narrowed_to_the_rows_on_their_differing_pages() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
    let connection = create(&new, "");
    let fill = "WITH s(k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM s WHERE k < 4000)
        INSERT INTO numbered SELECT k, zeroblob(1400), 2 FROM s;
        INSERT INTO clustered(k, v, n) SELECT k, 'v', 2 FROM numbered;
        INSERT INTO json_each(k, v, n) SELECT k, 'v', 2 FROM numbered";
    connection.execute_batch(fill).unwrap();
    std::fs::copy(&new, &old).unwrap();
    // The first statement changes only an overflow page, and the last one all pages of its table.
    let change = "UPDATE numbered SET n = 3 WHERE k = 2000; DELETE FROM clustered WHERE k = 7;
        UPDATE json_each SET n = 3";
    connection.execute_batch(change).unwrap();
    let comparison = Comparison::exact([&old, &new], &[]).unwrap();
    for (table, is_narrowed, rows) in
        [("numbered", true, 1), ("clustered", true, 1), ("json_each", false, 4000)]
    {
        assert_eq!(comparison.old.changed.get(table).is_some(), is_narrowed, "{table}");
        let counts = comparison.find("table", table).unwrap().rows.as_ref().unwrap();
        assert_eq!(counts.total(), rows, "{table}");
    }
    let selected = Comparison::exact([&old, &new], &["Clustered".to_owned()]).unwrap();
    let filters = &selected.old.changed;
    assert!(filters.get("clustered").is_some() && filters.get("numbered").is_none());
}

#[test]
fn an_overflow_page_is_traced_to_its_row_at_any_distance() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    let connection = create(&file, "");
    let fill = "WITH s(k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM s WHERE k < 5000)
        INSERT INTO numbered SELECT k, zeroblob(iif(k = 1, 1, 1400)), 2 FROM s;
        UPDATE numbered SET v = zeroblob(900000) WHERE k = 1";
    connection.execute_batch(fill).unwrap();
    for key in [2000, 1] {
        let before = MemoryState::from_file(&file);
        connection.execute("UPDATE numbered SET n = 3 WHERE k = ?", [key]).unwrap();
        let lines = script(&MemoryState::related([&before, &MemoryState::from_file(&file)]));
        assert!(lines.contains(&format!("UPDATE \"numbered\" SET \"n\"=3 WHERE \"k\"={key};")));
        assert!(key == 1 || before.reads.load(Ordering::Relaxed) < before.pages() / 10);
    }
}
