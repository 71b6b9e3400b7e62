//! Reads the columns, the key and the unique indexes of a table.
//!
//! A comparison needs them to match rows between two files and to write SQL for the differences.
//! Rows are matched by primary key if both files have the same usable key, and otherwise by row id.

use rusqlite::{Connection, Result, Row};

use super::row_pairs::RowPairs;
use super::{FileSchema, SchemaObject};
use crate::engine::compare::changed_rows::RowFilter;
use crate::engine::compare::exact_text::ExactText;
use crate::engine::sql::schema_sql::quote_name;

/// Aliases for the row id. A column with the same name hides an alias.
pub(super) const ROWID_NAMES: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// A table in one file. All names are quoted for SQL.
pub(crate) struct TableInfo<'s> {
    pub(crate) connection: &'s Connection,
    pub(crate) text: ExactText,
    pub(crate) name: String,
    /// The columns that an INSERT can set, which excludes generated columns.
    pub(crate) columns: Vec<String>,
    /// The primary key. Empty if there is none, or if it cannot be used to find a row.
    pub(crate) key: Vec<KeyPart>,
    /// An alias by which SQL can access the row id. `None` if the table has no row id, if the
    /// primary key is the row id, or if columns shadow all aliases.
    pub(crate) rowid: Option<&'static str>,
    /// The columns that an UPDATE may not set, because another row may still hold the new value.
    pub(crate) unique: Vec<String>,
    /// Whether a constraint has an ON CONFLICT clause, which may drop a row silently.
    pub(crate) resolves_conflicts: bool,
    /// Whether the key is the row id, which SQLite chooses for a new row.
    pub(crate) is_numbered: bool,
    /// The pairing to use if the row ids may have changed, and whether this is the second file.
    pub(crate) row_pairs: Option<(&'s RowPairs, bool)>,
    /// The rows that may differ from the other file of the comparison. `None` if any row may.
    pub(crate) changed: Option<&'s RowFilter>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct KeyPart {
    pub(crate) column: String,
    /// A COLLATE clause, or empty. The key's collation may differ from the column's.
    pub(crate) collate: String,
}

impl<'s> TableInfo<'s> {
    pub(crate) fn read(schema: &'s FileSchema, object: &SchemaObject) -> Result<Self> {
        let connection = &schema.connection;
        let (mut all, mut columns, mut declared) = (Vec::new(), Vec::new(), Vec::new());
        // Plain pragmas are cheaper than their table-valued functions, which matters
        // for a schema with thousands of tables.
        connection.pragma(None, "table_xinfo", &object.name, |row| {
            let (name, hidden): (String, i64) = (row.get("name")?, row.get("hidden")?);
            // The language id of FTS4 is the only hidden column that holds data.
            let is_interface = [&*object.name, "rank", "docid", "__langid"].contains(&&*name);
            let name = quote_name(&name);
            if hidden == 0 || (hidden == 1 && !is_interface) {
                columns.push(name.clone());
            }
            let is_key = if object.uses_module("rtree") { all.is_empty() } else { row.get("pk")? };
            if is_key {
                declared.push(name.clone());
            }
            all.push(name);
            Ok(())
        })?;
        let is_free =
            |id: &&str| !all.iter().any(|name| name.eq_ignore_ascii_case(&quote_name(id)));
        let mut table = Self {
            connection,
            text: schema.text,
            name: quote_name(&object.name),
            columns,
            key: Vec::new(),
            rowid: ROWID_NAMES.into_iter().find(is_free),
            unique: Vec::new(),
            resolves_conflicts: object.has_word("conflict"),
            is_numbered: object.module.is_some(),
            row_pairs: None,
            changed: schema.changed.get(&object.name),
        };
        if object.module.is_some() {
            table.unique = all;
        } else {
            table.read_indexes(object)?;
        }
        if let ([], [id]) = (&table.key[..], &declared[..]) {
            table.key = vec![KeyPart::plain(id)];
            table.rowid = None;
            table.is_numbered = true;
        } else if table.rowid.is_some() && table.lacks_key_collation()
            || table.has_null_key(&schema.keyed.condition(&object.name, ""))?
        {
            table.key.clear();
        }
        Ok(table)
    }

    /// Fills in `key` and `unique` from the table's unique indexes, and clears `rowid` for a
    /// WITHOUT ROWID table.
    fn read_indexes(&mut self, object: &SchemaObject) -> Result<()> {
        let connection = self.connection;
        connection.pragma(None, "index_list", &object.name, |index| {
            if index.get("unique")? { self.read_unique_index(object, index) } else { Ok(()) }
        })?;
        // Given a table name, this pragma returns rows only for a WITHOUT ROWID table.
        // `table_list` would visit every table of the schema.
        connection.pragma(None, "index_info", &object.name, |_| {
            self.rowid = None;
            Ok(())
        })
    }

    /// `index` is a row of `PRAGMA index_list`.
    fn read_unique_index(&mut self, object: &SchemaObject, index: &Row<'_>) -> Result<()> {
        let (name, origin): (String, String) = (index.get("name")?, index.get("origin")?);
        let (connection, is_partial): (_, bool) = (self.connection, index.get("partial")?);
        connection.pragma(None, "index_xinfo", name, |row| {
            if !row.get::<_, bool>("key")? {
                return Ok(());
            }
            let column = quote_name(&row.get::<_, Option<String>>("name")?.unwrap_or_default());
            if origin == "pk" {
                let mut part = KeyPart::plain(&column);
                if object.has_word("collate") {
                    let collation: String = row.get("coll")?;
                    part.collate = format!(" COLLATE {}", quote_name(&collation));
                }
                self.key.push(part);
            }
            // A partial index, or one on an expression or a generated column, may depend on any
            // column.
            if is_partial || !self.columns.contains(&column) {
                self.unique.clone_from(&self.columns);
            }
            self.unique.push(column);
            Ok(())
        })
    }

    /// Whether only the table's application can look up a key, because it has the collation.
    fn lacks_key_collation(&self) -> bool {
        let is_missing = |part: &KeyPart| {
            self.connection.prepare(&format!("SELECT ?=''{}", part.collate)).is_err()
        };
        self.key.iter().filter(|part| !part.collate.is_empty()).any(is_missing)
    }

    /// Whether a row that matches the condition `among` has NULL in its primary key. SQLite allows
    /// any number of such rows (see its `quirks.html`), so the key would not identify them.
    fn has_null_key(&self, among: &str) -> Result<bool> {
        let tests = self.key.iter().map(|part| format!("{} IS NULL", part.column));
        let tests = tests.collect::<Vec<_>>().join(" OR ");
        let sql = format!("SELECT 1 FROM {} WHERE ({tests}) AND {among}", self.name);
        Ok(!self.key.is_empty() && self.connection.prepare(&sql)?.exists([])?)
    }

    /// Returns the columns by which rows of this table can be found in `other`: the primary key if
    /// both have the same one, otherwise the row id. Empty if neither is usable.
    pub(crate) fn key_towards(&self, other: &Self) -> Vec<KeyPart> {
        let columns = |table: &Self| -> Vec<String> {
            table.key.iter().map(|part| part.column.to_ascii_lowercase()).collect()
        };
        if !self.key.is_empty() && columns(self) == columns(other) {
            return self.key.clone();
        }
        other.rowid.and(self.rowid).map(KeyPart::plain).into_iter().collect()
    }

    /// The columns that `other` has too.
    pub(crate) fn shared_with(&self, other: &TableInfo<'_>) -> Vec<String> {
        self.columns.iter().filter(|column| other.has(column)).cloned().collect()
    }

    pub(crate) fn has(&self, column: &str) -> bool {
        self.columns.iter().any(|name| name.eq_ignore_ascii_case(column))
    }
}

impl KeyPart {
    pub(crate) fn plain(column: &str) -> Self {
        Self { column: column.to_owned(), collate: String::new() }
    }
}
