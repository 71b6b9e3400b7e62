//! Reads a database with plain SQLite into a form in which two databases can be compared.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;
use rusqlite::types::Value;

/// Maps the key of each row to its text. A row without a key is identified by its values and the
/// number of identical rows before it, so that such tables compare as multisets.
pub(super) type Rows = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    pub(super) tables: BTreeMap<String, Rows>,
    pub(super) full_text_tables: BTreeSet<String>,
    /// The `CREATE` statements, without the quotes and spaces that `ALTER TABLE` may change.
    pub(super) definitions: BTreeSet<String>,
    pub(super) counters: BTreeMap<String, i64>,
    /// Violated constraints and corrupt indexes.
    pub(super) faults: BTreeSet<String>,
    /// The results of the case's invariants, or `None` if a table that they need is missing.
    pub(super) broken_invariants: Option<BTreeSet<String>>,
}

impl State {
    pub(super) fn read(database: &Connection, invariants: &[String]) -> Self {
        let mut state = Self::default();
        let tables = "SELECT name, list.type, sql FROM pragma_table_list list
            JOIN sqlite_schema USING (name)
            WHERE list.type IN ('table', 'virtual') AND name NOT LIKE 'sqlite%'";
        for table in texts(database, tables).unwrap() {
            let [name, kind, sql] = &table[..] else { panic!("{table:?}") };
            if kind == "virtual" {
                state.read_full_text(database, name, sql);
            } else {
                state.tables.insert(name.clone(), rows(database, name, sql, "*"));
                state.faults.extend(orphans(database, name));
            }
        }
        let definitions = column(
            database,
            "SELECT sql FROM sqlite_schema WHERE sql NOT NULL
            AND name NOT LIKE 'sqlite%'",
        );
        state.definitions =
            definitions.unwrap().iter().map(|sql| sql.replace(['"', ' ', '\n'], "")).collect();
        let counters = texts(database, "SELECT name, seq FROM sqlite_sequence");
        for counter in counters.unwrap_or_default() {
            state.counters.insert(counter[0].clone(), counter[1].parse().unwrap());
        }
        let integrity = column(database, "PRAGMA integrity_check");
        let integrity = integrity.unwrap_or_else(|error| vec![error.to_string()]);
        state.faults.extend(integrity.into_iter().filter(|line| line != "ok"));
        let broken: Result<Vec<_>, _> =
            invariants.iter().map(|query| column(database, query)).collect();
        state.broken_invariants = broken.ok().map(|lines| lines.concat().into_iter().collect());
        state
    }

    fn read_full_text(&mut self, database: &Connection, name: &str, sql: &str) {
        self.full_text_tables.insert(name.to_owned());
        if !sql.contains("content=") {
            self.tables.insert(name.to_owned(), rows(database, name, sql, "rowid, *"));
        }
        let check = format!("INSERT INTO {name}({name}, rank) VALUES('integrity-check', 1)");
        if database.execute_batch(&check).is_err() {
            self.faults.insert(format!("the full-text index {name} does not match its content"));
        }
    }

    /// Lists how the rows and definitions differ from those of `expected`.
    pub(super) fn differences(&self, expected: &Self) -> Vec<String> {
        let (found, expected) = (self.lines(), expected.lines());
        let surplus = found.difference(&expected).map(|line| format!("found    {line}"));
        let missing = expected.difference(&found).map(|line| format!("expected {line}"));
        surplus.chain(missing).collect()
    }

    fn lines(&self) -> BTreeSet<String> {
        let mut lines = self.definitions.clone();
        for (name, rows) in &self.tables {
            lines.extend(rows.values().map(|row| format!("{name}: {row}")));
        }
        lines
    }

    /// Lists the faults that none of `sources` has, and the counters that are lower than in `floor`.
    pub(super) fn inconsistencies(&self, sources: &[&Self], floor: &Self) -> Vec<String> {
        let is_new = |fault: &&String| !sources.iter().any(|state| state.faults.contains(*fault));
        let mut lines: Vec<String> = self.faults.iter().filter(is_new).cloned().collect();
        for (table, least) in &floor.counters {
            let counter = self.counters.get(table).copied().unwrap_or(0);
            if self.tables.contains_key(table) && counter < *least {
                lines.push(format!("the counter of {table} is {counter}, but was {least}"));
            }
        }
        lines
    }
}

fn rows(database: &Connection, table: &str, definition: &str, columns: &str) -> Rows {
    // SQLite chooses the ids of audit rows, and a revert leaves them as they were on the node.
    let ignores_id = table.contains("audit");
    let keys = format!("SELECT name FROM pragma_table_info('{table}') WHERE pk");
    let keys = if ignores_id { Vec::new() } else { column(database, &keys).unwrap() };
    let mut statement = database.prepare(&format!("SELECT {columns} FROM {table}")).unwrap();
    let names: Vec<String> = statement.column_names().map(str::to_owned).collect();
    let (mut rows, mut copies) = (Rows::new(), BTreeMap::new());
    let mut cursor = statement.query([]).unwrap();
    while let Some(row) = cursor.next().unwrap() {
        let (mut key, mut text) = (String::new(), String::new());
        for name in names.iter().filter(|name| !ignores_id || *name != "id") {
            let cell = format!("{name}={} ", literal(name, row.get_unwrap(name.as_str())));
            if keys.contains(name) {
                key += &cell;
            }
            text += &cell;
        }
        if keys.is_empty() {
            let copy = copies.entry(text.clone()).and_modify(|count| *count += 1).or_insert(1);
            text += &format!("(copy {copy})");
            key.clone_from(&text);
        } else if definition.contains("COLLATE NOCASE PRIMARY KEY") {
            key.make_ascii_lowercase();
        }
        rows.insert(key, text);
    }
    rows
}

/// The cases write times of 2020 into columns such as `updated_at`, so a later one is the clock's.
fn literal(column: &str, value: Value) -> String {
    match value {
        Value::Text(time) if column.ends_with("_at") && time.as_str() > "2021" => "now".to_owned(),
        Value::Text(text) => format!("'{text}'"),
        other => plain(other),
    }
}

fn plain(value: Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => format!("{number:?}"),
        Value::Text(text) => text,
        Value::Blob(bytes) => format!("{bytes:?}"),
    }
}

/// Names orphans by value, because `foreign_key_check` reports row ids, which a revert may change.
fn orphans(database: &Connection, table: &str) -> Vec<String> {
    let keys = format!(
        r#"SELECT "from", "table", coalesce("to", 'id') FROM pragma_foreign_key_list('{table}')"#
    );
    let mut lines = Vec::new();
    for key in texts(database, &keys).unwrap() {
        let [from, parent, to] = &key[..] else { panic!("{key:?}") };
        let all = format!(
            "SELECT '{table} refers to the missing parent ' || {from} FROM {table} child
             WHERE {from} NOT NULL"
        );
        let missing =
            format!("{all} AND NOT EXISTS (SELECT 1 FROM {parent} WHERE {to} = child.{from})");
        lines.extend(column(database, &missing).or_else(|_| column(database, &all)).unwrap());
    }
    lines
}

fn texts(database: &Connection, query: &str) -> rusqlite::Result<Vec<Vec<String>>> {
    let mut statement = database.prepare(query)?;
    let width = statement.column_count();
    statement.query_map([], |row| (0..width).map(|at| row.get(at).map(plain)).collect())?.collect()
}

/// Returns the first column of a query's result.
pub(super) fn column(database: &Connection, query: &str) -> rusqlite::Result<Vec<String>> {
    Ok(texts(database, query)?.into_iter().map(|mut row| row.swap_remove(0)).collect())
}
