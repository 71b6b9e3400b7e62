//! The reference implementation for the randomised test in `histories`. It reads a database's rows
//! with plain SQLite, and computes the state that a table restore or a revert must produce.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;
use rusqlite::types::Value;

use crate::support::database;

/// The tables whose rows are compared, each with its key column. The full-text index is checked by
/// searches instead.
pub(super) const TABLES: [(&str, Option<&str>); 6] = [
    ("customer", Some("id")),
    ("sale", Some("id")),
    ("tag", Some("name")),
    ("event", Some("id")),
    ("note", None),
    ("audit", None),
];

/// All names that a customer can have.
pub(super) const WORDS: [&str; 4] = ["ann", "bob", "cyd", "dan"];

/// A row, as a map from column names to values.
type Row = BTreeMap<String, String>;

/// The sorted rows of each table that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct State(BTreeMap<&'static str, Vec<Row>>);

impl State {
    pub(super) fn from_connection(connection: &Connection) -> Self {
        let rows = |table: &str| {
            let mut select = connection.prepare(&format!("SELECT * FROM {table}")).ok()?;
            let columns: Vec<String> = select.column_names().map(Into::into).collect();
            let row = |row: &rusqlite::Row<'_>| {
                let value = |at| format!("{:?}", row.get_unwrap::<_, Value>(at));
                Ok(columns.iter().cloned().zip((0..).map(value)).collect::<Row>())
            };
            let mut rows: Vec<Row> = select.query_map([], row).unwrap().flatten().collect();
            rows.sort();
            Some(rows)
        };
        Self(TABLES.iter().filter_map(|(table, _)| Some((*table, rows(table)?))).collect())
    }

    fn rows(&self, table: &str) -> &[Row] {
        self.0.get(table).map_or(&[], Vec::as_slice)
    }

    /// The live state after `restore --table`.
    pub(super) fn with_tables(&self, old: &Self, tables: &[&'static str]) -> Self {
        let mut state = self.clone();
        state.0.extend(tables.iter().map(|table| (*table, old.rows(table).to_vec())));
        state
    }

    /// The live state after `restore --table --only-missing`.
    pub(super) fn with_missing(&self, old: &Self, tables: &[&'static str]) -> Self {
        let mut state = self.clone();
        for table in tables {
            let mut missing = old.rows(table).to_vec();
            for live in self.rows(table) {
                remove_first(&mut missing, |row| is_same_row(table, row, live));
            }
            state.0.entry(table).or_default().extend(missing);
        }
        state
    }

    /// The live state after a `revert` of the change from `before` to `after`. Returns `None` if
    /// later writes conflict, so that the revert must be refused.
    pub(super) fn without(&self, before: &Self, after: &Self) -> Option<Self> {
        let mut state = self.clone();
        for (table, _) in TABLES {
            let (mut removed, mut added) =
                (before.rows(table).to_vec(), after.rows(table).to_vec());
            added.retain(|new| remove_first(&mut removed, |old| agree(old, new)).is_none());
            let was_dropped = before.0.contains_key(table) && !after.0.contains_key(table);
            if !was_dropped && removed.is_empty() && added.is_empty() {
                continue;
            }
            let rows = state.0.entry(table).or_default();
            for new in &added {
                let live = remove_first(rows, |live| is_same_row(table, live, new));
                match (remove_first(&mut removed, |old| is_same_row(table, old, new)), live) {
                    (Some(old), Some(live)) => rows.push(revert_columns(live, &old, new)?),
                    (Some(_), None) => return None,
                    (None, live) => live.is_none_or(|live| agree(&live, new)).then_some(())?,
                }
            }
            for old in removed {
                let is_keyed = key_of(table).is_some();
                match rows.iter().find(|live| is_keyed && is_same_row(table, live, &old)) {
                    Some(live) => agree(live, &old).then_some(())?,
                    None => rows.push(old),
                }
            }
            if !before.0.contains_key(table) && rows.is_empty() {
                state.0.remove(table);
            }
        }
        Some(state)
    }

    /// Whether these are the expected rows. A column that only one side has is ignored.
    pub(super) fn matches(&self, expected: &Self) -> bool {
        TABLES.iter().all(|(table, _)| {
            let (mut actual, mut expected) =
                (self.rows(table).to_vec(), expected.rows(table).to_vec());
            // A row with more columns matches fewer rows, so pair those rows first.
            expected.sort_by_key(|row| usize::MAX - row.len());
            actual.len() == expected.len()
                && expected.iter().all(|row| {
                    remove_first(&mut actual, |candidate| agree(candidate, row)).is_some()
                })
        })
    }

    /// The serial numbers of the sales that now refer to a different customer than their buyer.
    pub(super) fn misplaced_sales(&self) -> BTreeSet<&String> {
        let is_misplaced = |sale: &&Row| {
            let mut customers = self.rows("customer").iter();
            customers.any(|customer| {
                customer["id"] == sale["customer"] && customer["serial"] != sale["buyer"]
            })
        };
        self.rows("sale").iter().filter(is_misplaced).map(|sale| &sale["serial"]).collect()
    }
}

/// The names of all columns, as `table.column`.
pub(super) fn columns(connection: &Connection) -> BTreeSet<String> {
    let sql = "SELECT t.name || '.' || c.name FROM sqlite_schema t, pragma_table_info(t.name) c
               WHERE t.type = 'table'";
    database::rows(connection, sql).into_iter().collect()
}

/// The rows that refer to a missing parent.
pub(super) fn orphans(connection: &Connection) -> BTreeSet<String> {
    let sql = "SELECT serial FROM sale WHERE customer NOT IN (SELECT id FROM customer)";
    database::rows(connection, sql).into_iter().collect()
}

/// Asserts that the file is intact, that its triggers compile, and that full-text searches find the
/// customers.
pub(super) fn assert_usable(connection: &Connection, what: &str) {
    let rows = |sql: &str| database::rows(connection, sql);
    assert_eq!(rows("PRAGMA integrity_check"), [r#"Text("ok")"#], "{what}");
    for sql in ["INSERT INTO customer DEFAULT VALUES", "DELETE FROM customer", "DELETE FROM sale"] {
        connection.prepare(sql).unwrap_or_else(|error| panic!("{what}: {error}"));
    }
    if rows("SELECT 1 FROM sqlite_schema WHERE name = 'find'").is_empty() {
        return;
    }
    for word in WORDS {
        let actual = rows(&format!("SELECT rowid FROM find('{word}') ORDER BY 1"));
        let expected = rows(&format!("SELECT id FROM customer WHERE name = '{word}' ORDER BY 1"));
        assert_eq!(actual, expected, "{what}: the search for {word}");
    }
}

/// Reverts, in `live`, the columns that differ between `old` and `new`. Returns `None` if one of
/// them has changed again since.
fn revert_columns(mut live: Row, old: &Row, new: &Row) -> Option<Row> {
    for (column, value) in old.iter().filter(|(column, value)| new.get(*column) != Some(value)) {
        let now = live.insert(column.clone(), value.clone());
        (now.as_ref() == new.get(column) || now.as_ref() == Some(value)).then_some(())?;
    }
    Some(live)
}

fn key_of(table: &str) -> Option<&'static str> {
    TABLES.iter().find(|(name, _)| *name == table)?.1
}

fn is_same_row(table: &str, row: &Row, other: &Row) -> bool {
    key_of(table).map_or_else(|| agree(row, other), |key| row[key] == other[key])
}

/// Whether two rows are equal in the columns that both have.
fn agree(row: &Row, other: &Row) -> bool {
    row.iter()
        .all(|(column, value)| other.get(column).is_none_or(|other_value| other_value == value))
}

fn remove_first(rows: &mut Vec<Row>, predicate: impl Fn(&Row) -> bool) -> Option<Row> {
    rows.iter().position(predicate).map(|at| rows.remove(at))
}
