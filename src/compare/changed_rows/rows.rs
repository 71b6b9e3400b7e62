//! The keys of the rows that differ, and the SQL that selects them.

use std::collections::BTreeMap;

use rusqlite::types::ValueRef;

use crate::db::dump::literal::literal_of;
use crate::db::header::TextEncoding;
use crate::db::index_scan::IndexRecord;

/// The memory that a row takes in the map.
const ROW_BYTES: usize = 80;

/// The memory that a literal takes in a compiled statement, without its text.
const LITERAL_BYTES: usize = 200;

/// The rows of a table that differ between two states.
#[derive(Debug)]
pub(crate) enum TableRows {
    /// In the order of [`RowKey`].
    Only(Vec<ChangedRow>),
    /// The table is virtual, or was created, dropped, redefined or moved, or too many rows differ.
    Any,
}

/// A row whose stored record differs. Its values may still be equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangedRow {
    pub(crate) key: RowKey,
    pub(crate) presence: Presence,
}

/// What orders the b-tree of a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RowKey {
    Rowid(i64),
    /// The primary key of a table without row ids, as SQL literals.
    Primary(Vec<String>),
}

/// Which of two states have a row or a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    First,
    Second,
    Both,
}

/// A quoted name, and a COLLATE clause or nothing.
pub(super) type FilterColumn = (String, String);

/// Selects rows by their values in some columns, in a way that an index can serve.
#[derive(Clone, Default)]
pub(crate) struct RowFilter {
    key: Vec<FilterColumn>,
    /// The query for the values. `None` selects nothing.
    query: Option<String>,
}

/// Keeps the rows that were seen in one state only, or with two different records.
pub(super) struct RowCollector {
    key_columns: usize,
    /// The bytes that further keys may take.
    pub(super) room: usize,
    /// Each with the hash of its record.
    rows: BTreeMap<RowKey, (Presence, u64)>,
}

impl Presence {
    pub(crate) fn includes(self, side: Self) -> bool {
        self == side || self == Self::Both
    }
}

impl RowKey {
    fn bytes(&self) -> usize {
        let Self::Primary(values) = self else { return ROW_BYTES };
        ROW_BYTES + values.iter().map(|value| LITERAL_BYTES + value.len()).sum::<usize>()
    }

    fn literals(&self) -> String {
        match self {
            Self::Rowid(id) => id.to_string(),
            Self::Primary(values) => values.join(","),
        }
    }
}

impl RowFilter {
    /// Each of `rows` lists one literal for each column.
    pub(crate) fn new(key: &[FilterColumn], rows: &[String]) -> Self {
        let query = || format!("SELECT * FROM (VALUES({}))", rows.join("),("));
        Self { key: key.to_vec(), query: (!rows.is_empty()).then(query) }
    }

    /// If the query has several columns, the first must be named `column1`.
    pub(crate) fn of_query(key: &[FilterColumn], query: String) -> Self {
        Self { key: key.to_vec(), query: Some(query) }
    }

    pub(super) fn of_rows(key: &[FilterColumn], rows: &[ChangedRow]) -> Self {
        let keys: Vec<String> = rows.iter().map(|row| row.key.literals()).collect();
        let Some(ChangedRow { key: RowKey::Rowid(_), .. }) = rows.first() else {
            return Self::new(key, &keys);
        };
        // One text compiles into far less than a list. In `main`, a table may hide the function.
        let query = format!("SELECT value FROM temp.json_each('[{}]')", keys.join(","));
        Self::of_query(key, query)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.query.is_none()
    }

    /// The SQL condition. `prefix` is an alias with its dot, or nothing.
    pub(crate) fn on(&self, prefix: &str) -> String {
        let Some(query) = &self.query else { return "0".to_owned() };
        let columns: Vec<_> =
            self.key.iter().map(|(name, collate)| format!("{prefix}{name}{collate}")).collect();
        let exact = format!("({}) IN ({query})", columns.join(","));
        if columns.len() == 1 || self.key.iter().all(|(_, collate)| collate.is_empty()) {
            return exact;
        }
        // SQLite uses no index for several columns with COLLATE. Inside the query, the clause
        // would not do: a search of an index may ignore it there.
        format!("({} IN (SELECT column1 FROM ({query})) AND {exact})", columns[0])
    }
}

impl RowCollector {
    pub(super) fn new(key_columns: usize, room: usize) -> Self {
        Self { key_columns, room, rows: BTreeMap::new() }
    }

    /// `None` if the beginning of the `record` lacks a part of the key, or no literal is exact.
    pub(super) fn key_of(
        &self,
        rowid: Option<i64>,
        record: &[u8],
        encoding: TextEncoding,
    ) -> Option<RowKey> {
        if let Some(id) = rowid {
            return Some(RowKey::Rowid(id));
        }
        let literal = |value: ValueRef<'_>| match value {
            ValueRef::Text(_) if encoding != TextEncoding::Utf8 => None,
            value => Some(literal_of(value)),
        };
        let key = IndexRecord::beginning(record, self.key_columns)?;
        key.values().map(literal).collect::<Option<_>>().map(RowKey::Primary)
    }

    /// Returns whether there was room.
    pub(super) fn note(&mut self, key: RowKey, hash: u64, side: Presence) -> bool {
        let bytes = key.bytes();
        match self.rows.get_mut(&key) {
            Some((seen, known)) if !seen.includes(side) && *known == hash => {
                self.rows.remove(&key);
                self.room += bytes;
            }
            Some((seen, _)) => *seen = Presence::Both,
            None if bytes > self.room => return false,
            None => {
                self.rows.insert(key, (side, hash));
                self.room -= bytes;
            }
        }
        true
    }

    pub(super) fn finish(self) -> TableRows {
        let rows = self.rows.into_iter().map(|(key, (presence, _))| ChangedRow { key, presence });
        TableRows::Only(rows.collect())
    }
}
