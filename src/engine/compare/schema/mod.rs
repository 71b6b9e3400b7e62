//! Reads the schema of a database file: its tables, indexes, views and triggers.
//!
//! A `FileSchema` is one side of a comparison. It holds the open connection and the list of schema
//! objects, and answers the questions that `compare` and `revert` have about columns, keys and
//! foreign keys. The list omits SQLite's internal tables, the shadow tables of virtual tables, and
//! the tables that Quorlite itself maintains.
//!
//! | file | purpose |
//! |---|---|
//! | `table` | a table's columns and key |
//! | `row_pairs` | pairs the rows of a table without a key, by their values and order |
//! | `migration` | decides whether a name still refers to the same column |
//! | `generated` | finds the inputs of generated columns |
//! | `trigger` | parses triggers |

mod generated;
mod migration;
mod row_pairs;
mod table;
mod trigger;

use std::collections::BTreeMap;
use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension as _, Result};

use crate::engine::compare::changed_rows::RowFilter;
use crate::engine::compare::exact_text::ExactText;
use crate::engine::sql::lexer::{Kind, Tokens};
use crate::engine::sql::scan;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::virtual_module::{RowStorage, ShadowTables, VirtualModule};

pub(crate) use migration::TableMigration;
pub(crate) use row_pairs::RowPairs;
pub(crate) use table::{KeyPart, TableInfo};
pub(crate) use trigger::Trigger;

pub(crate) struct FileSchema {
    pub(crate) connection: Connection,
    pub(crate) text: ExactText,
    /// In order of creation, without shadow tables and SQLite's internal tables.
    pub(crate) objects: Vec<SchemaObject>,
    /// The position of each object, by kind and lower-case name.
    positions: BTreeMap<(String, String), usize>,
    /// The rows that may differ from the other file of the comparison.
    pub(crate) changed: Arc<TableFilters>,
    /// The rows that the comparison must be able to find by key. Other rows may have NULL in their
    /// primary key without making the key unusable.
    pub(crate) keyed: Arc<TableFilters>,
}

/// For each table, a filter that selects the rows that may differ between two compared files.
///
/// Keyed by the table name in lower case. In a table without a filter, any row may differ.
#[derive(Default)]
pub(crate) struct TableFilters(BTreeMap<String, RowFilter>);

impl TableFilters {
    pub(crate) fn insert(&mut self, table: &str, filter: RowFilter) {
        self.0.insert(table.to_ascii_lowercase(), filter);
    }

    pub(crate) fn get(&self, table: &str) -> Option<&RowFilter> {
        self.0.get(&table.to_ascii_lowercase())
    }

    /// Returns an SQL condition that selects the rows of `table` that may differ. `prefix` is a
    /// table alias followed by a dot, or empty.
    pub(crate) fn condition(&self, table: &str, prefix: &str) -> String {
        self.get(table).map_or_else(|| "1".to_owned(), |filter| filter.condition(prefix))
    }
}

/// A table, index, view or trigger.
#[derive(Clone)]
pub(crate) struct SchemaObject {
    pub(crate) kind: String,
    pub(crate) name: String,
    /// The table or view that it belongs to, in lower case.
    pub(crate) owner: String,
    /// The statements that create the object, without the final semicolon.
    pub(crate) sql: String,
    /// Set for a virtual table.
    pub(crate) module: Option<VirtualModule>,
}

/// A foreign key. The column names are quoted.
#[derive(Clone)]
pub(crate) struct ForeignKey {
    /// The columns in the child table.
    pub(crate) from: Vec<String>,
    pub(crate) parent: String,
    /// The referenced columns. Empty if the key refers to the parent's primary key.
    pub(crate) to: Vec<String>,
    /// The actions as SQLite spells them, such as `CASCADE` and `NO ACTION`.
    pub(crate) on_delete: String,
    pub(crate) on_update: String,
}

impl FileSchema {
    pub(crate) fn read(connection: Connection) -> Result<Self> {
        // One read transaction for the whole comparison, so that each lookup need not begin one.
        connection.execute_batch("BEGIN")?;
        let sql = "SELECT lower(type), name, lower(tbl_name), sql FROM sqlite_schema
                   WHERE sql <> '' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY rowid";
        let mut objects: Vec<SchemaObject> = connection
            .prepare(sql)?
            .query_map([], SchemaObject::from_row)?
            .collect::<Result<_>>()?;
        let shadows =
            ShadowTables::from_schema(objects.iter().map(|object| (&object.name, &object.sql)));
        objects.retain(|object| !shadows.has(&object.owner));
        let key_tables = crate::engine::keys::tables(&connection)?;
        objects.retain(|object| !key_tables.contains(&object.owner.as_str()));
        if crate::engine::locks::is_stored(&connection)? {
            objects.retain(|object| object.owner != crate::engine::locks::NAME);
        }
        let mut positions = BTreeMap::new();
        for (index, object) in objects.iter_mut().enumerate() {
            positions.insert((object.kind.clone(), object.name.to_ascii_lowercase()), index);
            if object.uses_module("fts5") && !object.uses_module("fts5vocab") {
                object.sql += &fts5_settings(&connection, &object.name)?;
            }
        }
        let (text, (changed, keyed)) = (ExactText::install(&connection)?, Default::default());
        Ok(Self { connection, text, objects, positions, changed, keyed })
    }

    pub(crate) fn find(&self, kind: &str, name: &str) -> Option<&SchemaObject> {
        let index = self.positions.get(&(kind.to_owned(), name.to_ascii_lowercase()))?;
        self.objects.get(*index)
    }

    /// Whether the file has this table and all of these quoted columns.
    pub(crate) fn has(&self, table: &str, columns: &[String]) -> bool {
        let list: String = columns.iter().flat_map(|column| [",t.", column]).collect();
        let sql = format!("SELECT 1{list} FROM main.{} t", quote_name(table));
        self.find("table", table).is_some() && self.connection.prepare(&sql).is_ok()
    }

    /// Returns the quoted names of the columns that match `filter`, an SQL condition on
    /// `pragma_table_xinfo`. Primary key columns come last, in key order.
    pub(crate) fn columns(&self, table: &str, filter: &str) -> Result<Vec<String>> {
        let sql =
            format!("SELECT name FROM pragma_table_xinfo(?1, 'main') WHERE {filter} ORDER BY pk");
        quoted_names(&self.connection, &sql, table)
    }

    /// Returns the columns of each unique index. A part that is an expression has the name `""`.
    pub(crate) fn unique_keys(&self, table: &str) -> Result<Vec<Vec<KeyPart>>> {
        let sql = "SELECT x.seqno, coalesce(x.name, ''), x.coll
                   FROM pragma_index_list(?1, 'main') i, pragma_index_xinfo(i.name, 'main') x
                   WHERE i.\"unique\" AND x.key ORDER BY i.seq, x.seqno";
        let mut keys: Vec<Vec<KeyPart>> = Vec::new();
        for part in self.connection.prepare(sql)?.query_map([table], |row| row.try_into())? {
            let (position, column, collation): (i64, String, String) = part?;
            let collate = format!(" COLLATE {}", quote_name(&collation));
            let part = KeyPart { column: quote_name(&column), collate };
            match keys.last_mut().filter(|_| position > 0) {
                Some(key) => key.push(part),
                None => keys.push(vec![part]),
            }
        }
        Ok(keys)
    }

    pub(crate) fn foreign_keys(&self, child: &str) -> Result<Vec<ForeignKey>> {
        let sql = "SELECT seq, \"table\", \"from\", \"to\", on_delete, on_update
                   FROM pragma_foreign_key_list(?1, 'main') ORDER BY id, seq";
        let mut links: Vec<ForeignKey> = Vec::new();
        for part in self.connection.prepare(sql)?.query_map([child], |row| row.try_into())? {
            let (seq, parent, from, to, on_delete, on_update): (
                i64,
                _,
                String,
                Option<String>,
                _,
                _,
            ) = part?;
            if seq == 0 {
                links.push(ForeignKey {
                    from: Vec::new(),
                    parent,
                    to: Vec::new(),
                    on_delete,
                    on_update,
                });
            }
            if let Some(foreign_key) = links.last_mut() {
                foreign_key.from.push(quote_name(&from));
                foreign_key.to.extend(to.map(|to| quote_name(&to)));
            }
        }
        Ok(links)
    }

    /// Returns the parent columns that a foreign key refers to, or `None` if this schema does not
    /// have them.
    pub(crate) fn key_of(&self, foreign_key: &ForeignKey) -> Result<Option<Vec<String>>> {
        let to = if foreign_key.to.is_empty() {
            self.columns(&foreign_key.parent, "pk")?
        } else {
            foreign_key.to.clone()
        };
        Ok((to.len() == foreign_key.from.len() && self.has(&foreign_key.parent, &to)).then_some(to))
    }

    /// Replaces the objects that `is_replaced` selects with `others`. Only the list in memory
    /// changes, not the file.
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

    /// Returns the table's AUTOINCREMENT counter, or 0 if it has none.
    pub(crate) fn counter(&self, table: &str) -> Result<i64> {
        if !self.connection.table_exists(None, "sqlite_sequence")? {
            return Ok(0);
        }
        let sql = "SELECT CAST(seq AS INTEGER) FROM sqlite_sequence WHERE name = ?1 COLLATE NOCASE";
        let counter = self.connection.query_row(sql, [table], |row| row.get(0)).optional()?;
        Ok(Option::flatten(counter).unwrap_or(0))
    }

    /// Returns all AUTOINCREMENT counters, by the table's name in lower case. `sqlite_sequence` has
    /// no index, so calling `counter` for every table would take quadratic time.
    pub(crate) fn counters(&self) -> Result<BTreeMap<Vec<u8>, i64>> {
        if !self.connection.table_exists(None, "sqlite_sequence")? {
            return Ok(BTreeMap::new());
        }
        // In descending order, so that the first row of a name replaces later ones.
        let sql = "SELECT name, coalesce(CAST(seq AS INTEGER), 0) FROM sqlite_sequence
                   WHERE typeof(name) = 'text' ORDER BY rowid DESC";
        let read = |row: &rusqlite::Row<'_>| {
            Ok((row.get_ref(0)?.as_bytes()?.to_ascii_lowercase(), row.get(1)?))
        };
        let mut counters = BTreeMap::new();
        for row in self.connection.prepare(sql)?.query_map([], read)? {
            counters.extend([row?]);
        }
        Ok(counters)
    }

    /// Reads the columns and key of a table. Returns `None` if the table does not exist or does not
    /// store its own rows.
    pub(crate) fn table(&self, name: &str) -> Result<Option<TableInfo<'_>>> {
        let object =
            self.find("table", name).filter(|object| object.storage() == RowStorage::Internal);
        object.map(|object| TableInfo::read(self, object)).transpose()
    }

    /// Runs a query that returns a single integer.
    pub(crate) fn number(&self, sql: &str) -> Result<i64> {
        self.connection.query_row(sql, [], |row| row.get(0))
    }
}

impl SchemaObject {
    fn from_row(row: &rusqlite::Row<'_>) -> Result<Self> {
        let sql = trimmed(&row.get::<_, String>(3)?);
        let module = scan::is_virtual_table(&sql).then(|| VirtualModule::parse(&sql)).flatten();
        Ok(Self { kind: row.get(0)?, name: row.get(1)?, owner: row.get(2)?, sql, module })
    }

    /// Where the object's rows are stored.
    pub(crate) fn storage(&self) -> RowStorage {
        let plain = if self.kind == "table" { RowStorage::Internal } else { RowStorage::None };
        self.module.as_ref().map_or(plain, VirtualModule::storage)
    }

    /// The shadow tables in which a virtual table stores its data.
    pub(crate) fn shadows(&self) -> impl Iterator<Item = Self> {
        self.module.iter().flat_map(VirtualModule::shadow_suffixes).map(|suffix| Self {
            kind: self.kind.clone(),
            name: format!("{}_{suffix}", self.name),
            owner: String::new(),
            sql: String::new(),
            module: None,
        })
    }

    /// Whether this is a virtual table whose module name begins with `prefix`.
    pub(crate) fn uses_module(&self, prefix: &str) -> bool {
        self.module.as_ref().is_some_and(|module| module.name.starts_with(prefix))
    }

    pub(crate) fn has_word(&self, word: &str) -> bool {
        Tokens::of(&self.sql).any(|token| token.is_word(word))
    }
}

/// Runs a query with `table` as its parameter, and returns the names in its first column, quoted.
pub(crate) fn quoted_names(db: &Connection, sql: &str, table: &str) -> Result<Vec<String>> {
    db.prepare(sql)?.query_map([table], |row| Ok(quote_name(&row.get::<_, String>(0)?)))?.collect()
}

/// Removes trailing comments, blanks and semicolons. A trailing comment would swallow the semicolon
/// that the script appends.
fn trimmed(sql: &str) -> String {
    let mut tokens: Vec<_> = Tokens::of(sql).collect();
    while tokens.pop_if(|token| token.kind == Kind::Blank || token.is_sign(";")).is_some() {}
    tokens.iter().map(|token| token.text).collect()
}

/// Returns the statements that configure an FTS5 table, which count as part of its definition.
fn fts5_settings(connection: &Connection, name: &str) -> Result<String> {
    let (table, config) = (quote_name(name), quote_name(&format!("{name}_config")));
    let sql = format!("SELECT quote(k)||','||quote(v) FROM {config} WHERE k<>'version' ORDER BY k");
    let insert = |values: String| format!(";\nINSERT INTO {table}({table},rank) VALUES({values})");
    connection.prepare(&sql)?.query_map([], |row| row.get(0).map(insert))?.collect()
}
