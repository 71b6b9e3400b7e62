//! An open database file with its tables, indexes, views and triggers.
//!
//! | file | purpose |
//! |---|---|
//! | `table` | a table's columns and key |
//! | `filters` | the rows that may differ from those of another state |
//! | `row_pairs` | pairs rows without a key by their values and order |
//! | `migration` | whether a name still means the same column |
//! | `trigger` | the parts of a trigger |

mod filters;
mod migration;
mod row_pairs;
mod table;
mod trigger;

use std::collections::BTreeMap;
use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension as _, Result};

use crate::db::dump::literal::quote_name;
use crate::db::dump::{RowStorage, ShadowTables, VirtualModule};
use crate::db::lexer::{Kind, Tokens};
use crate::db::scan;

pub(crate) use crate::db::assignment::{Assignment, Formula, RowLink, TriggerScope};
pub(crate) use crate::db::statement::{WriteStatement, WriteVerb};
pub(crate) use crate::db::tokens::{name_of, top_level};
pub(crate) use filters::TableFilters;
pub(crate) use migration::TableMigration;
pub(crate) use row_pairs::RowPairs;
pub(crate) use table::{KeyPart, TableInfo};
pub(crate) use trigger::Trigger;

pub(crate) struct FileSchema {
    pub(crate) connection: Connection,
    /// In the order of their creation, without shadow tables and SQLite's own.
    pub(crate) objects: Vec<SchemaObject>,
    /// The position of each object, by kind and lower-case name.
    positions: BTreeMap<(String, String), usize>,
    /// The rows that may differ from those on the other side of its comparison.
    pub(crate) changed: Arc<TableFilters>,
    /// The rows that must be found by their keys. The others may have NULL there.
    pub(crate) keyed: Arc<TableFilters>,
}

/// A table, index, view or trigger.
#[derive(Clone)]
pub(crate) struct SchemaObject {
    pub(crate) kind: String,
    pub(crate) name: String,
    /// The table or view that it belongs to, in lower case.
    pub(crate) owner: String,
    /// The statements that create it, without the last semicolon.
    pub(crate) sql: String,
    /// Set for a virtual table.
    pub(crate) module: Option<VirtualModule>,
}

/// A foreign key. Columns are quoted.
#[derive(Clone)]
pub(crate) struct ForeignKey {
    pub(crate) from: Vec<String>,
    pub(crate) parent: String,
    /// Empty if it means the parent's primary key.
    pub(crate) to: Vec<String>,
}

impl FileSchema {
    pub(crate) fn read(connection: Connection) -> Result<Self> {
        // Without a transaction, every lookup would begin its own.
        connection.execute_batch("BEGIN")?;
        let sql = "SELECT lower(type), name, lower(tbl_name), sql FROM sqlite_schema
                   WHERE sql <> '' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY rowid";
        let mut objects: Vec<SchemaObject> =
            connection.prepare(sql)?.query_map([], SchemaObject::of)?.collect::<Result<_>>()?;
        let shadows = ShadowTables::of(objects.iter().map(|object| (&object.name, &object.sql)));
        objects.retain(|object| !shadows.has(&object.owner));
        let key_tables = crate::db::keys::tables(&connection)?;
        objects.retain(|object| !key_tables.contains(&object.owner.as_str()));
        if crate::db::locks::is_stored(&connection)? {
            objects.retain(|object| object.owner != crate::db::locks::NAME);
        }
        let mut positions = BTreeMap::new();
        for (place, object) in objects.iter_mut().enumerate() {
            positions.insert((object.kind.clone(), object.name.to_ascii_lowercase()), place);
            if object.is_of_module("fts5") && !object.is_of_module("fts5vocab") {
                object.sql += &fts5_settings(&connection, &object.name)?;
            }
        }
        Ok(Self { connection, objects, positions, changed: Arc::default(), keyed: Arc::default() })
    }

    pub(crate) fn find(&self, kind: &str, name: &str) -> Option<&SchemaObject> {
        let place = self.positions.get(&(kind.to_owned(), name.to_ascii_lowercase()))?;
        self.objects.get(*place)
    }

    /// Whether it has the table with these quoted columns.
    pub(crate) fn has(&self, table: &str, columns: &[String]) -> bool {
        let list: String = columns.iter().flat_map(|column| [",t.", column]).collect();
        let sql = format!("SELECT 1{list} FROM main.{} t", quote_name(table));
        self.find("table", table).is_some() && self.connection.prepare(&sql).is_ok()
    }

    /// The quoted names of the columns that pass a filter. Those of the key come last, in its
    /// order.
    pub(crate) fn columns(&self, table: &str, filter: &str) -> Result<Vec<String>> {
        let sql =
            format!("SELECT name FROM pragma_table_xinfo(?1, 'main') WHERE {filter} ORDER BY pk");
        quoted_names(&self.connection, &sql, table)
    }

    /// Whether these lower-case columns include the row id, the primary key or a unique key.
    pub(crate) fn identifies_row(&self, table: &str, columns: &[String]) -> bool {
        let has_all = |key: &[String]| {
            let is_given = |own: &String| {
                columns.iter().any(|column| quote_name(column).eq_ignore_ascii_case(own))
            };
            !key.is_empty() && key.iter().all(is_given)
        };
        let unique = || -> Result<Vec<Vec<String>>> {
            let sql = "SELECT name FROM pragma_index_list(?1, 'main')
                       WHERE \"unique\" AND NOT partial";
            let parts = "SELECT coalesce(name, '') FROM pragma_index_info(?1, 'main')";
            let mut select = self.connection.prepare(sql)?;
            let names = select.query_map([table], |row| row.get::<_, String>(0))?;
            names.map(|name| quoted_names(&self.connection, parts, &name?)).collect()
        };
        columns.iter().any(|column| table::ROWID_NAMES.contains(&column.as_str()))
            || self.columns(table, "pk").is_ok_and(|key| has_all(&key))
            || unique().is_ok_and(|keys| keys.iter().any(|key| has_all(key)))
    }

    pub(crate) fn foreign_keys(&self, child: &str) -> Result<Vec<ForeignKey>> {
        let sql = "SELECT seq, \"table\", \"from\", \"to\"
                   FROM pragma_foreign_key_list(?1, 'main') ORDER BY id, seq";
        let mut links: Vec<ForeignKey> = Vec::new();
        for part in self.connection.prepare(sql)?.query_map([child], |row| row.try_into())? {
            let (place, parent, from, to): (i64, String, String, Option<String>) = part?;
            if place == 0 {
                links.push(ForeignKey { from: Vec::new(), parent, to: Vec::new() });
            }
            if let Some(foreign_key) = links.last_mut() {
                foreign_key.from.push(quote_name(&from));
                foreign_key.to.extend(to.map(|to| quote_name(&to)));
            }
        }
        Ok(links)
    }

    /// The columns that a foreign key refers to, if this schema has them.
    pub(crate) fn key_of(&self, foreign_key: &ForeignKey) -> Result<Option<Vec<String>>> {
        let to = if foreign_key.to.is_empty() {
            self.columns(&foreign_key.parent, "pk")?
        } else {
            foreign_key.to.clone()
        };
        Ok((to.len() == foreign_key.from.len() && self.has(&foreign_key.parent, &to)).then_some(to))
    }

    /// Acts as if the file had `others` in place of the objects that `is_replaced` selects.
    pub(crate) fn replace(
        &mut self,
        is_replaced: impl Fn(&SchemaObject) -> bool,
        others: Vec<SchemaObject>,
    ) {
        self.objects.retain(|object| !is_replaced(object));
        self.objects.extend(others);
        let key = |object: &SchemaObject| (object.kind.clone(), object.name.to_ascii_lowercase());
        self.positions = self.objects.iter().map(key).zip(0..).collect();
    }

    /// The table's AUTOINCREMENT counter, or 0.
    pub(crate) fn counter(&self, table: &str) -> Result<i64> {
        if !self.connection.table_exists(None, "sqlite_sequence")? {
            return Ok(0);
        }
        let sql = "SELECT CAST(seq AS INTEGER) FROM sqlite_sequence WHERE name = ?1 COLLATE NOCASE";
        let counter = self.connection.query_row(sql, [table], |row| row.get(0)).optional()?;
        Ok(Option::flatten(counter).unwrap_or(0))
    }

    /// The table, if its rows are its own.
    pub(crate) fn table(&self, name: &str) -> Result<Option<TableInfo<'_>>> {
        let object = self.find("table", name).filter(|object| object.storage() == RowStorage::Own);
        object.map(|object| TableInfo::read(self, object)).transpose()
    }

    pub(crate) fn number(&self, sql: &str) -> Result<i64> {
        self.connection.query_row(sql, [], |row| row.get(0))
    }
}

impl SchemaObject {
    fn of(row: &rusqlite::Row<'_>) -> Result<Self> {
        let sql = trimmed(&row.get::<_, String>(3)?);
        let module = scan::is_virtual_table(&sql).then(|| VirtualModule::parse(&sql)).flatten();
        Ok(Self { kind: row.get(0)?, name: row.get(1)?, owner: row.get(2)?, sql, module })
    }

    /// Where its rows are.
    pub(crate) fn storage(&self) -> RowStorage {
        let plain = if self.kind == "table" { RowStorage::Own } else { RowStorage::None };
        self.module.as_ref().map_or(plain, VirtualModule::storage)
    }

    /// The tables in which a virtual table keeps its data.
    pub(crate) fn shadows(&self) -> impl Iterator<Item = Self> {
        self.module.iter().flat_map(VirtualModule::shadow_suffixes).map(|suffix| Self {
            kind: self.kind.clone(),
            name: format!("{}_{suffix}", self.name),
            owner: String::new(),
            sql: String::new(),
            module: None,
        })
    }

    pub(crate) fn is_of_module(&self, prefix: &str) -> bool {
        self.module.as_ref().is_some_and(|module| module.name.starts_with(prefix))
    }

    pub(crate) fn has_word(&self, word: &str) -> bool {
        Tokens::of(&self.sql).any(|token| token.is_word(word))
    }
}

/// Runs a query for names that has the name of a table as its parameter.
pub(crate) fn quoted_names(on: &Connection, sql: &str, table: &str) -> Result<Vec<String>> {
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
