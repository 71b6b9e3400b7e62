//! Builds the SQL around the values of a row, including what `--on-conflict` adds.
//!
//! A row is recognised by one key: the primary key, or else the first unique key for which it has
//! values. A collision on any other key is an error, because merging would rename or drop a
//! different row.

use super::options::{ConflictPolicy, ImportCommand};
use super::table::{Column, Table};
use crate::client::output::insert_head;
use crate::engine::sql::schema_sql::quote_name;

/// The SQL before and after the values of a row, for one list of columns.
#[derive(Default)]
pub(super) struct InsertForm {
    pub(super) head: Vec<u8>,
    /// In the order of preference.
    tails: Vec<Tail>,
}

struct Tail {
    /// The positions of the values that must not be NULL.
    key: Vec<usize>,
    sql: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error(
        "--on-conflict cannot recognise these rows, because table {0} has no unique key on their \
         columns: import all columns of a key, or add one with CREATE UNIQUE INDEX"
    )]
    NoKey(String),
    #[error(
        "--on-conflict cannot recognise this row, because a field of its key is NULL: give it a \
         value, or write empty text as \"\""
    )]
    NullKey,
}

impl InsertForm {
    pub(super) fn new(
        import: &ImportCommand,
        table: &Table,
        columns: &[Column],
    ) -> Result<Self, KeyError> {
        let stamp = import.stamp.as_ref().and_then(|name| table.find(name));
        let (keys, may_have_key) =
            (table.keys_within(columns), columns.iter().any(|column| column.may_be_key));
        let columns = &Vec::from_iter(columns.iter().cloned().chain(stamp));
        let names = Vec::from_iter(columns.iter().map(|column| column.name.clone()));
        let name = quote_name(&import.table);
        let plain = |sql: &str| vec![Tail { key: Vec::new(), sql: format!("{sql};\n") }];
        let policy = match import.on_conflict {
            None if columns.is_empty() => {
                let head = format!("INSERT INTO {name} DEFAULT VALUES").into_bytes();
                return Ok(Self { head, tails: plain("") });
            }
            None => {
                return Ok(Self { head: insert_head(&import.table, &names), tails: plain(")") });
            }
            Some(_) if keys.is_empty() && !may_have_key => {
                return Err(KeyError::NoKey(import.table.clone()));
            }
            Some(policy) => policy,
        };
        // SQLite checks NOT NULL before it looks for a conflict, so the stored row must supply the
        // columns that the file lacks.
        let copied = if keys.is_empty() { Vec::new() } else { table.required_besides(columns) };
        let head = if copied.is_empty() {
            insert_head(&import.table, &names)
        } else {
            let (all, stored) =
                (list(columns.iter().chain(copied.clone()), ""), list(copied.clone(), "s."));
            format!("INSERT INTO {name}({all}) SELECT v.*,{stored} FROM (VALUES(").into_bytes()
        };
        let tail = |key: &[&Column]| {
            let position = |part: &&Column| columns.iter().position(|own| own.name == part.name);
            let matches = key.iter().map(|part| match position(part) {
                Some(at) => format!("s.{}=v.column{}", quote_name(&part.name), at + 1),
                None => "0".to_owned(),
            });
            let matches = Vec::from_iter(matches).join(" AND ");
            let join = format!(") v LEFT JOIN {name} s ON {matches} WHERE 1");
            let join = if copied.is_empty() { "" } else { &join };
            let sql = format!("){join} {};\n", conflict_clause(policy, key, columns));
            Tail { key: key.iter().filter_map(position).collect(), sql }
        };
        let mut tails = Vec::from_iter(keys.iter().map(|key| tail(key)));
        // A row without an id or any other key is a new one.
        let row_id = keys.iter().find(|key| table.is_row_id(key));
        if may_have_key && copied.is_empty() {
            tails.push(tail(&[]));
        } else if let Some(key) = row_id {
            tails.push(Tail { key: Vec::new(), ..tail(key) });
        }
        Ok(Self { head, tails })
    }

    /// Returns the SQL after the values of a row that has NULL at these positions.
    pub(super) fn tail(&self, nulls: &[usize]) -> Result<&str, KeyError> {
        let usable = self.tails.iter().find(|tail| !tail.key.iter().any(|at| nulls.contains(at)));
        usable.map(|tail| &*tail.sql).ok_or(KeyError::NullKey)
    }
}

/// An empty `key` stands for a key whose columns are not known.
fn conflict_clause(policy: ConflictPolicy, key: &[&Column], columns: &[Column]) -> String {
    let target =
        if key.is_empty() { String::new() } else { format!("({})", list(key.to_vec(), "")) };
    // Other rows may refer to the primary key, so it never changes.
    let names = columns.iter().filter(|own| !own.is_primary).map(|own| quote_name(&own.name));
    let sets = Vec::from_iter(names.map(|name| format!("{name}=excluded.{name}")));
    if policy == ConflictPolicy::Ignore || sets.is_empty() {
        format!("ON CONFLICT{target} DO NOTHING")
    } else {
        format!("ON CONFLICT{target} DO UPDATE SET {}", sets.join(","))
    }
}

fn list<'c>(columns: impl IntoIterator<Item = &'c Column>, prefix: &str) -> String {
    let names = columns.into_iter().map(|column| format!("{prefix}{}", quote_name(&column.name)));
    Vec::from_iter(names).join(",")
}
