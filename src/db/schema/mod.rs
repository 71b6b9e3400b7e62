//! An open database file with its tables, indexes, views and triggers.
//!
//! | file | purpose |
//! |---|---|
//! | `table` | a table's columns and key |
//! | `row_pairs` | pairs rows without a key by their values and order |
//! | `migration` | whether a name still means the same column |
//! | `statement` | what a statement writes |
//! | `assignment` | what the new value of a column depends on |
//! | `trigger` | the parts of a trigger |
//! | `tokens` | helpers for those three |

mod assignment;
mod migration;
mod row_pairs;
mod step;
mod table;
mod tokens;
mod trigger;

use std::collections::BTreeMap;

use rusqlite::{Connection, OptionalExtension as _, Result};

use crate::db::export::dump::literal::quote_name;
use crate::db::export::dump::{VirtualModule, RowStorage, ShadowTables};
use crate::db::sql::lexer::{Kind, Tokens};
use crate::db::sql::scan;

pub(in crate::db) use assignment::{Formula, RowLink, TriggerScope};
pub(in crate::db) use migration::Migration;
pub(in crate::db) use row_pairs::Partners;
pub(in crate::db) use step::{Step, WriteVerb};
pub(in crate::db) use table::{KeyPart, Table};
pub(in crate::db) use tokens::name_of;
pub(in crate::db) use trigger::Trigger;

pub(in crate::db) struct Schema {
    pub(in crate::db) connection: Connection,
    /// In the order of their creation, without shadow tables and SQLite's own.
    pub(in crate::db) elements: Vec<Element>,
    /// The position of each object, by kind and lower-case name.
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
    pub(in crate::db) module: Option<VirtualModule>,
}

/// A foreign key. Columns are quoted.
pub(in crate::db) struct Link {
    pub(in crate::db) from: Vec<String>,
    pub(in crate::db) parent: String,
    /// Empty if it means the parent's primary key.
    pub(in crate::db) to: Vec<String>,
}

impl Schema {
    pub(in crate::db) fn read(connection: Connection) -> Result<Self> {
        // Without a transaction, every lookup would begin its own.
        connection.execute_batch("BEGIN")?;
        let sql = "SELECT lower(type), name, lower(tbl_name), sql FROM sqlite_schema
                   WHERE sql <> '' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY rowid";
        let mut elements: Vec<Element> =
            connection.prepare(sql)?.query_map([], Element::of)?.collect::<Result<_>>()?;
        let shadows = ShadowTables::of(elements.iter().map(|element| (&element.name, &element.sql)));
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

    /// Whether it has the table with these quoted columns.
    pub(in crate::db) fn has(&self, table: &str, columns: &[String]) -> bool {
        let list: String = columns.iter().flat_map(|column| [",t.", column]).collect();
        let sql = format!("SELECT 1{list} FROM main.{} t", quote_name(table));
        self.find("table", table).is_some() && self.connection.prepare(&sql).is_ok()
    }

    /// The quoted names of the columns that pass a filter. Those of the key come last, in its
    /// order.
    pub(in crate::db) fn columns(&self, table: &str, filter: &str) -> Result<Vec<String>> {
        let sql =
            format!("SELECT name FROM pragma_table_xinfo(?1, 'main') WHERE {filter} ORDER BY pk");
        quoted_names(&self.connection, &sql, table)
    }

    pub(in crate::db) fn links(&self, child: &str) -> Result<Vec<Link>> {
        let sql = "SELECT seq, \"table\", \"from\", \"to\"
                   FROM pragma_foreign_key_list(?1, 'main') ORDER BY id, seq";
        let mut links: Vec<Link> = Vec::new();
        for part in self.connection.prepare(sql)?.query_map([child], |row| row.try_into())? {
            let (place, parent, from, to): (i64, String, String, Option<String>) = part?;
            if place == 0 {
                links.push(Link { from: Vec::new(), parent, to: Vec::new() });
            }
            if let Some(link) = links.last_mut() {
                link.from.push(quote_name(&from));
                link.to.extend(to.map(|to| quote_name(&to)));
            }
        }
        Ok(links)
    }

    /// The columns that a foreign key refers to, if this schema has them.
    pub(in crate::db) fn key_of(&self, link: &Link) -> Result<Option<Vec<String>>> {
        let to =
            if link.to.is_empty() { self.columns(&link.parent, "pk")? } else { link.to.clone() };
        Ok((to.len() == link.from.len() && self.has(&link.parent, &to)).then_some(to))
    }

    /// Acts as if the file had `others` in place of the objects that `is_replaced` selects.
    pub(in crate::db) fn replace(
        &mut self,
        is_replaced: impl Fn(&Element) -> bool,
        others: Vec<Element>,
    ) {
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

    /// The table, if its rows are its own.
    pub(in crate::db) fn table(&self, name: &str) -> Result<Option<Table<'_>>> {
        let element = self.find("table", name).filter(|element| element.rows() == RowStorage::Own);
        element.map(|element| Table::read(self, element)).transpose()
    }

    pub(in crate::db) fn number(&self, sql: &str) -> Result<i64> {
        self.connection.query_row(sql, [], |row| row.get(0))
    }
}

impl Element {
    fn of(row: &rusqlite::Row<'_>) -> Result<Self> {
        let sql = trimmed(&row.get::<_, String>(3)?);
        let module = scan::is_virtual_table(&sql).then(|| VirtualModule::parse(&sql)).flatten();
        Ok(Self { kind: row.get(0)?, name: row.get(1)?, owner: row.get(2)?, sql, module })
    }

    /// Where its rows are.
    pub(in crate::db) fn rows(&self) -> RowStorage {
        let plain = if self.kind == "table" { RowStorage::Own } else { RowStorage::None };
        self.module.as_ref().map_or(plain, VirtualModule::storage)
    }

    /// The tables in which a virtual table keeps its data.
    pub(in crate::db) fn shadows(&self) -> impl Iterator<Item = Self> {
        self.module.iter().flat_map(VirtualModule::shadow_suffixes).map(|suffix| Self {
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

/// Runs a query for names that has the name of a table as its parameter.
pub(in crate::db) fn quoted_names(on: &Connection, sql: &str, table: &str) -> Result<Vec<String>> {
    on.prepare(sql)?.query_map([table], |row| Ok(quote_name(&row.get::<_, String>(0)?)))?.collect()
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
