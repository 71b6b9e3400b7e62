//! Checks that each row of `sqlite_schema` describes its object as SQLite itself would. This is
//! part of the check of a file that is loaded or backed up.
//!
//! SQLite is lenient when it reads these rows. It ignores case, storage class and anything after a
//! NUL, and it reads neither `type` nor `tbl_name` of a constraint's index. DROP and ALTER,
//! however, find the rows by exact comparison. A row that they miss is left pointing to freed pages
//! or to a table that no longer exists. The integrity check detects none of this.
//!
//! Some other programs store names in a different case, and such a database works until the first
//! DROP or ALTER. It therefore passes with a warning, and DROP and ALTER are refused until VACUUM
//! has rewritten the rows.
//!
//! SQLite must already have parsed the schema. Names are bytes, because they need not be UTF-8.

use std::collections::BTreeMap;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row};

use super::error::LoadError;
use crate::engine::sql::lexer;
use crate::engine::sql::scan;
use crate::engine::sql::schema_sql::quote_name;

/// The name of a constraint's index is this prefix, the table name, an underscore and a number.
const AUTOINDEX_PREFIX: &str = "sqlite_autoindex_";

/// The prefix of every statement that SQLite stores in the schema.
const CREATE: &str = "CREATE ";

/// The table of the AUTOINCREMENT counters.
const COUNTERS: &str = "sqlite_sequence";

/// SQLite writes to these tables directly, assuming that they are rowid tables without indexes.
const INTERNAL: [&str; 4] = [COUNTERS, "sqlite_stat1", "sqlite_stat3", "sqlite_stat4"];

/// SQLite reads the rows in rowid order, but assigns random rowids once the largest possible one is
/// in use. This limit leaves space for later rows.
const ROWID_MAX: i64 = i64::MAX / 2;

/// Looks up a row as DROP does. In a UTF-16 file, not every name survives conversion to UTF-8 and
/// back.
const LOOKUP_SQL: &str =
    "SELECT 1 FROM main.sqlite_schema WHERE rowid = ?1 AND name = ?2 AND tbl_name = ?3";

/// A row of `sqlite_schema`.
struct SchemaRow {
    rowid: i64,
    kind: String,
    name: Vec<u8>,
    table: Vec<u8>,
    root: i64,
    /// Empty for the index of a constraint.
    sql: String,
}

/// The rows by their [`key`].
type SchemaRows<'e> = BTreeMap<(&'e str, Vec<u8>), &'e SchemaRow>;

/// The lookup key of an object. Tables and views share a namespace, and SQLite ignores the case of
/// ASCII letters.
fn key<'e>(kind: &'e str, name: &[u8]) -> (&'e str, Vec<u8>) {
    (if kind == "view" { "table" } else { kind }, name.to_ascii_lowercase())
}

/// Refuses a schema that ordinary statements would corrupt, with [`LoadError::Damaged`]. Returns a
/// warning if only the case of a name is wrong.
pub(in crate::engine) fn check(connection: &Connection) -> Result<Option<String>, LoadError> {
    let sql = "SELECT rowid, type, name, tbl_name, rootpage, sql FROM main.sqlite_schema";
    let mut statement = connection.prepare(sql)?;
    let list: Vec<_> = statement.query_and_then([], SchemaRow::read)?.collect::<Result<_, _>>()?;
    // The same rows, indexed for lookup by kind and name.
    let mut entries = SchemaRows::new();
    let mut warning = None;
    for entry in &list {
        warning = warning.or(entry.check_against_sql()?);
        if let Some(first) = entries.insert(key(&entry.kind, &entry.name), entry) {
            return entry.refuse(&format!("repeats the name of row {}", first.rowid));
        }
    }
    let mut lookup = connection.prepare(LOOKUP_SQL)?;
    let text = |bytes| ValueRef::Text(bytes);
    for entry in &list {
        if !lookup.exists((entry.rowid, text(&entry.name), text(&entry.table)))? {
            return entry.refuse("has a name or tbl_name that is not valid UTF-16");
        }
        warning = warning.or(entry.check_table(&entries)?);
        entry.check_internal(connection, &entries)?;
        if entry.kind == "table" && entry.root > 0 {
            entry.check_constraints(connection, &entries)?;
        }
    }
    Ok(warning)
}

impl SchemaRow {
    fn read(row: &Row<'_>) -> Result<Self, LoadError> {
        let rowid = row.get(0)?;
        let text = |at, column| match row.get_ref(at)? {
            ValueRef::Text(bytes) if !bytes.contains(&0) => Ok(bytes.to_vec()),
            ValueRef::Text(_) => Err(refusal(rowid, &format!("has a NUL in its {column}"))),
            ValueRef::Null if column == "sql" => Ok(Vec::new()),
            _ => Err(refusal(rowid, &format!("has no text as its {column}"))),
        };
        let ValueRef::Integer(root) = row.get_ref(4)? else {
            return Err(refusal(rowid, "has no integer as its rootpage"));
        };
        let (kind, sql) = (lossy(&text(1, "type")?), lossy(&text(5, "sql")?));
        Ok(Self { rowid, kind, name: text(2, "name")?, table: text(3, "tbl_name")?, root, sql })
    }

    /// Checks the row's columns against its SQL. Returns a warning if a name differs only in case.
    fn check_against_sql(&self) -> Result<Option<String>, LoadError> {
        if self.rowid > ROWID_MAX {
            return self.refuse("has a rowid that leaves no room for later rows");
        }
        if self.sql.is_empty() {
            return self.expect("type", &self.kind, "index").map(|()| None);
        }
        // ALTER TABLE reports any other prefix as corruption.
        if !self.sql.get(..CREATE.len()).is_some_and(|start| start.eq_ignore_ascii_case(CREATE)) {
            return self.refuse("has SQL that does not begin with CREATE and a space");
        }
        let Some((kind, name)) = declared_object(&self.sql) else {
            return self.refuse("has SQL that creates nothing permanent");
        };
        self.expect("type", &self.kind, kind)?;
        let warning = self.compare_name("name", &lossy(&self.name), &name)?;
        if name.to_ascii_lowercase().starts_with(AUTOINDEX_PREFIX) {
            return self.refuse("has a name that is reserved for the index of a constraint");
        }
        let has_pages = matches!(kind, "table" | "index") && !scan::is_virtual_table(&self.sql);
        let is_root_right = if has_pages { self.root > 1 } else { self.root == 0 };
        if !is_root_right {
            return self.refuse(&format!("cannot have the rootpage {}", self.root));
        }
        Ok(warning)
    }

    /// Checks `tbl_name`. Returns a warning if it differs from the table's name only in case.
    fn check_table(&self, entries: &SchemaRows<'_>) -> Result<Option<String>, LoadError> {
        let table_name =
            if self.sql.is_empty() { autoindex_table(&self.name) } else { &self.table };
        let Some(table) = entries.get(&key("table", table_name)) else {
            return self.refuse("belongs to no table");
        };
        // A trigger's row stores the table name as the statement spelled it. That is harmless,
        // because DROP finds the row by the trigger's name.
        if self.table == table.name || self.kind == "trigger" {
            return Ok(None);
        }
        let (actual, expected) = (lossy(&self.table), lossy(&table.name));
        if !self.table.eq_ignore_ascii_case(&table.name) {
            return self.refuse(&mismatch("tbl_name", &actual, &expected));
        }
        self.compare_name("tbl_name", &actual, &expected)
    }

    /// Returns a warning if the names differ only in case.
    fn compare_name(
        &self,
        column: &str,
        actual: &str,
        expected: &str,
    ) -> Result<Option<String>, LoadError> {
        if !actual.eq_ignore_ascii_case(expected) {
            return self.refuse(&mismatch(column, actual, expected));
        }
        Ok((actual != expected).then(|| {
            let (rowid, problem) = (self.rowid, mismatch(column, actual, expected));
            format!("row {rowid} of sqlite_schema {problem}, so DROP and ALTER need a VACUUM first")
        }))
    }

    /// Checks that each index of this table has a schema row, including the automatic indexes of
    /// its UNIQUE and PRIMARY KEY constraints. The integrity check would miss such a row in a table
    /// that it cannot check, because the table uses a function or collation that only its
    /// application provides.
    fn check_constraints(
        &self,
        connection: &Connection,
        entries: &SchemaRows<'_>,
    ) -> Result<(), LoadError> {
        let Ok(name) = str::from_utf8(&self.name) else { return Ok(()) };
        let sql = format!("PRAGMA main.index_list({})", quote_name(name));
        let mut statement = connection.prepare(&sql)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let ValueRef::Text(index) = row.get_ref(1)? else { continue };
            // The primary key of a WITHOUT ROWID table is the table itself.
            let is_key = row.get_ref(3)? == ValueRef::Text(b"pk");
            let is_stored = entries.contains_key(&key("index", index))
                || (is_key && scan::has_word(&self.sql, "WITHOUT"));
            if !is_stored {
                return self.refuse(&format!("needs the missing index {:?}", lossy(index)));
            }
        }
        Ok(())
    }

    /// Checks the assumptions that SQLite makes about its internal tables.
    fn check_internal(
        &self,
        connection: &Connection,
        entries: &SchemaRows<'_>,
    ) -> Result<(), LoadError> {
        let is_this = |name: &&str| self.table.eq_ignore_ascii_case(name.as_bytes());
        let Some(name) = INTERNAL.into_iter().find(is_this) else {
            let has_no_counter = self.kind == "table"
                && self.root > 0
                && !entries.contains_key(&key("table", COUNTERS.as_bytes()))
                && scan::has_word(&self.sql, "AUTOINCREMENT");
            if has_no_counter {
                return self.refuse("has AUTOINCREMENT, but the table sqlite_sequence is missing");
            }
            return Ok(());
        };
        if self.kind != "table" || self.root == 0 || scan::has_word(&self.sql, "WITHOUT") {
            return self.refuse(&format!("makes {name} something else than a plain table"));
        }
        if name == COUNTERS {
            self.expect("name", &lossy(&self.name), COUNTERS)?;
            if connection.prepare("SELECT * FROM main.sqlite_sequence")?.column_count() != 2 {
                return self.refuse("gives sqlite_sequence other columns than name and seq");
            }
        }
        Ok(())
    }

    fn expect(&self, column: &str, actual: &str, expected: &str) -> Result<(), LoadError> {
        if actual == expected { Ok(()) } else { self.refuse(&mismatch(column, actual, expected)) }
    }

    fn refuse<T>(&self, problem: &str) -> Result<T, LoadError> {
        Err(refusal(self.rowid, &format!("({}) {problem}", lossy(&self.name).escape_debug())))
    }
}

/// Returns the type and name of the object that a CREATE statement creates. `None` if the object is
/// temporary.
fn declared_object(sql: &str) -> Option<(&'static str, String)> {
    let mut tokens = lexer::non_blank(sql).skip(1);
    let word = tokens.find(|token| !token.is_word("UNIQUE") && !token.is_word("VIRTUAL"))?;
    let kind = ["table", "index", "view", "trigger"].into_iter().find(|kind| word.is_word(kind))?;
    let first = tokens.next()?;
    // SQLite never stores IF NOT EXISTS, but accepts it when reading the schema.
    let name = if first.is_word("IF") { tokens.nth(2)? } else { first };
    Some((kind, name.unquoted()?))
}

/// Extracts the table name from the name of a constraint's index. Falls back to the whole name.
fn autoindex_table(name: &[u8]) -> &[u8] {
    let end = name.iter().rposition(|byte| *byte == b'_');
    end.and_then(|end| name.get(AUTOINDEX_PREFIX.len()..end)).unwrap_or(name)
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn mismatch(column: &str, actual: &str, expected: &str) -> String {
    format!("has the {column} {actual:?} instead of {expected:?}")
}

fn refusal(rowid: i64, problem: &str) -> LoadError {
    LoadError::Damaged(format!(
        "row {rowid} of sqlite_schema {problem}, so later statements could corrupt the database; \
         if VACUUM does not fix it, correct that row in the sqlite3 shell after `.dbconfig \
         defensive off` and `PRAGMA writable_schema=ON`"
    ))
}
