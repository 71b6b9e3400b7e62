//! One side of a comparison: an open file and its schema.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::{Connection, OptionalExtension as _, Result};

use super::error::DiffError;
use crate::db::check::load;
use crate::db::copies::dump::literal::quote_name;
use crate::db::copies::dump::{Module, Rows, Shadows};
use crate::db::sql::lexer::{Kind, Tokens};
use crate::db::sql::scan;

pub(in crate::db) struct Schema {
    pub(in crate::db) connection: Connection,
    /// In the order of their creation, without shadow tables and SQLite's own.
    pub(in crate::db) elements: Vec<Element>,
    /// The place of each element, by kind and lower-case name.
    places: BTreeMap<(String, String), usize>,
}

/// A table, index, view or trigger.
#[derive(Clone)]
pub(in crate::db) struct Element {
    pub(in crate::db) kind: String,
    pub(in crate::db) name: String,
    /// The table or view that it belongs to, in lower case.
    pub(in crate::db) owner: String,
    /// The statements that create it, without the last semicolon.
    pub(in crate::db) sql: String,
    /// Set for a virtual table.
    pub(in crate::db) module: Option<Module>,
}

impl Schema {
    pub(in crate::db) fn open(path: &Path) -> Result<Self, DiffError> {
        let connection =
            load::open_untrusted(path).map_err(|error| DiffError::Unreadable(error.to_string()))?;
        // Without a transaction, every lookup would begin its own.
        connection.execute_batch("BEGIN")?;
        let sql = "SELECT lower(type), name, lower(tbl_name), sql FROM sqlite_schema
                   WHERE sql <> '' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY rowid";
        let mut elements: Vec<Element> =
            connection.prepare(sql)?.query_map([], Element::of)?.collect::<Result<_>>()?;
        let shadows = Shadows::of(elements.iter().map(|element| (&element.name, &element.sql)));
        elements.retain(|element| !shadows.has(&element.owner));
        let mut places = BTreeMap::new();
        for (place, element) in elements.iter_mut().enumerate() {
            places.insert((element.kind.clone(), element.name.to_ascii_lowercase()), place);
            if element.is_of_module("fts5") && !element.is_of_module("fts5vocab") {
                element.sql += &fts5_settings(&connection, &element.name)?;
            }
        }
        Ok(Self { connection, elements, places })
    }

    pub(in crate::db) fn find(&self, kind: &str, name: &str) -> Option<&Element> {
        let place = self.places.get(&(kind.to_owned(), name.to_ascii_lowercase()))?;
        self.elements.get(*place)
    }

    /// Acts as if the file had `others` in place of the elements that `is_replaced` selects.
    pub(super) fn replace(&mut self, is_replaced: impl Fn(&Element) -> bool, others: Vec<Element>) {
        self.elements.retain(|element| !is_replaced(element));
        self.elements.extend(others);
        let key = |element: &Element| (element.kind.clone(), element.name.to_ascii_lowercase());
        self.places = self.elements.iter().map(key).zip(0..).collect();
    }

    /// The table's AUTOINCREMENT counter, or 0.
    pub(in crate::db) fn counter(&self, table: &str) -> Result<i64> {
        if !self.connection.table_exists(None, "sqlite_sequence")? {
            return Ok(0);
        }
        let sql = "SELECT CAST(seq AS INTEGER) FROM sqlite_sequence WHERE name = ?1 COLLATE NOCASE";
        let counter = self.connection.query_row(sql, [table], |row| row.get(0)).optional()?;
        Ok(Option::flatten(counter).unwrap_or(0))
    }

    pub(in crate::db) fn number(&self, sql: &str) -> Result<i64> {
        self.connection.query_row(sql, [], |row| row.get(0))
    }
}

impl Element {
    fn of(row: &rusqlite::Row<'_>) -> Result<Self> {
        let sql = trimmed(&row.get::<_, String>(3)?);
        let module = scan::is_virtual_table(&sql).then(|| Module::parse(&sql)).flatten();
        Ok(Self { kind: row.get(0)?, name: row.get(1)?, owner: row.get(2)?, sql, module })
    }

    /// Where its rows are.
    pub(in crate::db) fn rows(&self) -> Rows {
        let plain = if self.kind == "table" { Rows::Own } else { Rows::None };
        self.module.as_ref().map_or(plain, Module::rows)
    }

    /// The tables in which a virtual table keeps its data.
    pub(super) fn shadows(&self) -> impl Iterator<Item = Self> {
        self.module.iter().flat_map(Module::shadow_suffixes).map(|suffix| Self {
            kind: self.kind.clone(),
            name: format!("{}_{suffix}", self.name),
            owner: String::new(),
            sql: String::new(),
            module: None,
        })
    }

    pub(in crate::db) fn is_of_module(&self, prefix: &str) -> bool {
        self.module.as_ref().is_some_and(|module| module.name.starts_with(prefix))
    }

    pub(in crate::db) fn has_word(&self, word: &str) -> bool {
        Tokens::of(&self.sql).any(|token| token.is_word(word))
    }
}

/// Removes comments from the end, where they would swallow the semicolon.
fn trimmed(sql: &str) -> String {
    let mut tokens: Vec<_> = Tokens::of(sql).collect();
    while tokens.pop_if(|token| token.kind == Kind::Blank || token.is_sign(";")).is_some() {}
    tokens.iter().map(|token| token.text).collect()
}

/// The statements that configure a full-text index. They count as part of its definition.
fn fts5_settings(connection: &Connection, name: &str) -> Result<String> {
    let (table, config) = (quote_name(name), quote_name(&format!("{name}_config")));
    let sql = format!("SELECT quote(k)||','||quote(v) FROM {config} WHERE k<>'version' ORDER BY k");
    let insert = |values: String| format!(";\nINSERT INTO {table}({table},rank) VALUES({values})");
    connection.prepare(&sql)?.query_map([], |row| row.get(0).map(insert))?.collect()
}
