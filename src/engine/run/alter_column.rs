//! Implements libSQL's `ALTER TABLE ... ALTER COLUMN ... TO ...`, which SQLite does not have, by
//! rebuilding the table.
//!
//! libSQL only edits the schema, which can leave rows that violate it and indexes in the wrong
//! order. This module copies the rows to a temporary table, recreates the table and copies them
//! back, all inside a savepoint. It does not rename the table instead, because a renamed table
//! could not keep a CHECK constraint that refers to it by name. Row ids, indexes, triggers and the
//! AUTOINCREMENT counter are preserved.
//!
//! If only the default changes, `alter_default` can usually avoid the rebuild.
//!
//! The new definition replaces the old one completely. It cannot rename the column, remove its
//! PRIMARY KEY, or make a stored column a generated one. A rebuild loses the statistics of ANALYZE.

use std::collections::BTreeMap;

use rusqlite::{Connection, Error, OptionalExtension as _, Result, ffi};

use super::alter_default::TableRow;
use super::authorizer::Authorizer;
use super::schema::SchemaSummary;
use super::{compile, raw};
use crate::engine::sql::redefinition::Redefinition;
use crate::engine::sql::scan;
use crate::engine::sql::schema_sql::quote_name;

/// The name of the savepoint, and of the temporary table.
const STAGING: &str = "quorlite_redefined";

const TABLE: &str = "SELECT name, sql, rootpage = 0 OR name LIKE 'sqlite!_%' ESCAPE '!'
    FROM main.sqlite_schema WHERE type = 'table' AND name = ?1 COLLATE NOCASE";

const INDEXES_AND_TRIGGERS: &str = "SELECT sql FROM main.sqlite_schema
    WHERE type IN ('index', 'trigger') AND tbl_name = ?1 COLLATE NOCASE AND sql NOT NULL
    ORDER BY rowid";

const HAS_ROW_IDS: &str = "SELECT NOT wr FROM pragma_table_list(?1) WHERE schema = 'main'";

/// Whether the table has row ids that are not aliased by a column.
const HAS_HIDDEN_ROW_IDS: &str = "SELECT NOT wr AND (
        NOT EXISTS(SELECT 1 FROM pragma_table_xinfo(?1, 'main') WHERE pk)
        OR EXISTS(SELECT 1 FROM pragma_index_list(?1, 'main') WHERE origin = 'pk'))
    FROM pragma_table_list(?1) WHERE schema = 'main'";

/// The columns of all foreign keys from and to a table, each with the parent's column if it exists.
const KEYS: &str = "SELECT t.name, k.id, k.\"table\", k.\"from\",
        (SELECT name FROM pragma_table_xinfo(k.\"table\", 'main')
            WHERE iif(k.\"to\" IS NULL, pk = k.seq + 1, name = k.\"to\" COLLATE NOCASE))
    FROM main.sqlite_schema t, pragma_foreign_key_list(t.name, 'main') k
    WHERE t.type = 'table' AND t.rootpage > 0 AND ?1 COLLATE NOCASE IN (t.name, k.\"table\")
    ORDER BY t.name, k.id, k.seq";

/// Whether a unique index has only this column.
const IS_UNIQUE: &str = "SELECT EXISTS(SELECT 1 FROM pragma_index_list(?1, 'main') i
    WHERE i.\"unique\" AND (SELECT group_concat(name) FROM pragma_index_info(i.name, 'main')) = ?2
        COLLATE NOCASE)";

/// A foreign key. `to` has `None` where the parent has no such column.
#[derive(PartialEq)]
struct KeyColumns {
    child: String,
    parent: String,
    from: Vec<String>,
    to: Vec<Option<String>>,
}

/// The foreign keys that use the altered column, as child or as parent.
struct AffectedKeys {
    column: String,
    is_unique: bool,
    /// Each key with the number of its rows that have no parent.
    orphans: Vec<(KeyColumns, i64)>,
}

struct ColumnFlags {
    name: String,
    is_key: bool,
    is_generated: bool,
}

/// Changes the column atomically. Foreign keys must be off. `renew` restarts the time limit, and is
/// called before the savepoint is released or rolled back.
pub(super) fn run(
    connection: &Connection,
    authorizer: &Authorizer,
    redefinition: &Redefinition,
    renew: &dyn Fn(),
) -> Result<()> {
    let (was_open, row_id) = (!connection.is_autocommit(), connection.last_insert_rowid());
    connection.execute_batch(&format!("SAVEPOINT {STAGING}"))?;
    let changes = connection.changes();
    let done = redefine(connection, authorizer, redefinition);
    raw::set_changes(connection, changes);
    raw::set_last_insert_rowid(connection, row_id);
    renew();
    let done = done.and_then(|()| connection.execute_batch(&format!("RELEASE {STAGING}")));
    // After some errors, SQLite has rolled back the whole transaction.
    if done.is_err() && !connection.is_autocommit() {
        let undo = format!("ROLLBACK TO {STAGING}; RELEASE {STAGING}");
        connection.execute_batch(if was_open { &undo } else { "ROLLBACK" })?;
    }
    done
}

fn redefine(
    connection: &Connection,
    authorizer: &Authorizer,
    redefinition: &Redefinition,
) -> Result<()> {
    let (table, sql) = find_table(connection, redefinition)?;
    let old = columns(connection, &table)?;
    let position =
        old.iter().position(|column| column.name.eq_ignore_ascii_case(&redefinition.column));
    let position = position
        .ok_or_else(|| refusal(format!("no such column: {table}.{}", redefinition.column)))?;
    let keys = AffectedKeys::read(connection, &table, &old[position].name)?;
    let row = TableRow { connection, authorizer, name: &table, sql: &sql };
    if !row.change_default(redefinition, position)? {
        rebuild(&row, redefinition, &old, position)?;
    }
    let new = columns(connection, &table)?;
    let is_restated = scan::has_word(&redefinition.definition, "REFERENCES");
    AffectedKeys::read(connection, &table, &new[position].name)?.check(&keys, &table, is_restated)
}

fn rebuild(
    row: &TableRow<'_>,
    redefinition: &Redefinition,
    old: &[ColumnFlags],
    position: usize,
) -> Result<()> {
    let TableRow { connection, name: table, sql, .. } = *row;
    let quoted = format!("main.{}", quote_name(table));
    let mut others = connection.prepare(INDEXES_AND_TRIGGERS)?;
    let others = others.query_map([table], |row| row.get(0))?.collect::<Result<Vec<String>>>()?;
    let counter = counter(connection, table, sql)?;
    let values = count(connection, &quoted, &old[position])?;

    let mut staged: Vec<String> = (0..old.len()).map(|position| format!("c{position}")).collect();
    connection.execute_batch(&format!("CREATE TEMP TABLE {STAGING}({})", staged.join(",")))?;
    let mut names: Vec<String> = old.iter().map(|column| quote_name(&column.name)).collect();
    let is_free = |name: &&str| !old.iter().any(|column| column.name.eq_ignore_ascii_case(name));
    let row_id = ["rowid", "_rowid_", "oid"].into_iter().find(is_free);
    let has_row_ids: bool = connection.query_row(HAS_ROW_IDS, [table], |row| row.get(0))?;
    if has_row_ids && let Some(row_id) = row_id {
        staged.push("rowid".to_owned());
        names.push(row_id.to_owned());
    }
    let (into, from) = (staged.join(","), names.join(","));
    connection.execute_batch(&format!(
        "INSERT INTO temp.{STAGING}({into}) SELECT {from} FROM {quoted}; DROP TABLE {quoted}"
    ))?;

    let sql = redefinition.put_into(sql, position);
    execute_one(connection, &sql)?;
    let new = columns(connection, table)?;
    check_change(old, &new, position)?;
    let keeps_row_ids = connection.query_row(HAS_HIDDEN_ROW_IDS, [table], |row| row.get(0))?;
    let is_stored =
        |position: &usize| new.get(*position).map_or(keeps_row_ids, |column| !column.is_generated);
    let list = |all: &[String]| {
        (0..all.len()).filter(is_stored).map(|at| all[at].as_str()).collect::<Vec<_>>().join(",")
    };
    let (into, from) = (list(&names), list(&staged));
    // A conflict clause of the new definition must not drop or change rows.
    connection.execute_batch(&format!(
        "INSERT OR ABORT INTO {quoted}({into}) SELECT {from} FROM temp.{STAGING} ORDER BY rowid;
         DROP TABLE temp.{STAGING}"
    ))?;
    // An INTEGER PRIMARY KEY replaces NULL with a generated number instead of failing.
    if new[position].is_key && count(connection, &quoted, &new[position])? != values {
        let message = format!("NOT NULL constraint failed: {table}.{}", new[position].name);
        return Err(failure(ffi::SQLITE_CONSTRAINT_NOTNULL, message));
    }
    others.iter().try_for_each(|sql| execute_one(connection, sql))?;
    if let Some(counter) = counter
        && scan::has_word(&sql, "AUTOINCREMENT")
    {
        connection.execute("DELETE FROM main.sqlite_sequence WHERE name = ?1", [table])?;
        connection.execute("INSERT INTO main.sqlite_sequence VALUES(?1, ?2)", (table, counter))?;
    }
    Ok(())
}

impl AffectedKeys {
    fn read(connection: &Connection, table: &str, column: &str) -> Result<Self> {
        let is_unique = connection.query_row(IS_UNIQUE, [table, column], |row| row.get(0))?;
        let orphans = count_orphans(connection, table, column)?;
        Ok(Self { column: column.to_owned(), is_unique, orphans })
    }

    /// Fails if the change has broken a foreign key. Existing orphans (rows without a parent) are
    /// tolerated, unless the new column definition itself declares the key, which `is_restated`
    /// indicates.
    fn check(&self, before: &Self, table: &str, is_restated: bool) -> Result<()> {
        let column = &self.column;
        for (key, count) in &self.orphans {
            let KeyColumns { child, parent, from, to } = key;
            let is_parent = parent.eq_ignore_ascii_case(table) && *to == [Some(column.clone())];
            if is_parent && before.is_unique && !self.is_unique {
                return Err(refusal(format!(
                    "ALTER COLUMN {column} cannot take its UNIQUE away, because {child} refers to \
                     it: repeat that in the new definition"
                )));
            }
            let is_defined = is_restated && child == table && from.len() == 1 && !is_parent;
            let old = before.orphans.iter().find(|(old, _)| old == key && !is_defined);
            if *count > old.map_or(0, |(_, count)| *count) {
                let from = from.join(", ");
                let message = format!(
                    "FOREIGN KEY constraint failed: {child}.{from} has a value that {parent} lacks"
                );
                return Err(failure(ffi::SQLITE_CONSTRAINT_FOREIGNKEY, message));
            }
        }
        Ok(())
    }
}

/// Returns the table's name as the schema spells it, and its SQL.
fn find_table(connection: &Connection, redefinition: &Redefinition) -> Result<(String, String)> {
    let name = &redefinition.table;
    let has_temporary = "SELECT 1 FROM temp.sqlite_schema WHERE tbl_name = ?1 COLLATE NOCASE";
    if connection.prepare(has_temporary)?.exists([name])? {
        return Err(refusal(format!(
            "ALTER COLUMN cannot change {name} while there is a temporary table of that name, or \
             a temporary trigger on it: drop that first"
        )));
    }
    let read = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?, row.get(2)?));
    let schema_row: Option<(String, String, bool)> =
        connection.query_row(TABLE, [name], read).optional()?;
    let is_main =
        redefinition.schema.as_ref().is_none_or(|schema| schema.eq_ignore_ascii_case("main"));
    let (table, sql, is_special) = match schema_row {
        Some(schema_row) if is_main => schema_row,
        _ => return Err(refusal(format!("no such table: {name}"))),
    };
    if is_special || SchemaSummary::read(connection)?.has_shadow(&table) {
        return Err(refusal(format!("table {table} may not be altered")));
    }
    Ok((table, sql))
}

fn columns(connection: &Connection, table: &str) -> Result<Vec<ColumnFlags>> {
    let sql = "SELECT name, pk > 0, hidden > 0 FROM pragma_table_xinfo(?1, 'main') ORDER BY cid";
    let read = |row: &rusqlite::Row<'_>| {
        Ok(ColumnFlags { name: row.get(0)?, is_key: row.get(1)?, is_generated: row.get(2)? })
    };
    connection.prepare(sql)?.query_map([table], read)?.collect()
}

/// Counts the values that are not NULL.
fn count(connection: &Connection, table: &str, column: &ColumnFlags) -> Result<i64> {
    let sql = format!("SELECT count({}) FROM {table}", quote_name(&column.name));
    connection.query_row(&sql, [], |row| row.get(0))
}

/// Returns the table's AUTOINCREMENT counter, if it has one.
fn counter(connection: &Connection, table: &str, sql: &str) -> Result<Option<i64>> {
    if !scan::has_word(sql, "AUTOINCREMENT") {
        return Ok(None);
    }
    let sql = "SELECT CAST(max(seq) AS INTEGER) FROM main.sqlite_sequence WHERE name = ?1";
    connection.query_row(sql, [table], |row| row.get(0))
}

/// Refuses changes that tools request only by mistake, and changes that would lose the column's
/// values.
fn check_change(old: &[ColumnFlags], new: &[ColumnFlags], position: usize) -> Result<()> {
    let (name, old_column) = (&old[position].name, &old[position]);
    let new_column = if new.len() == old.len() { new.get(position) } else { None };
    let reason = match new_column {
        Some(column) if !column.name.eq_ignore_ascii_case(name) => {
            "rename it: repeat its name after TO, or use RENAME COLUMN"
        }
        Some(column) if old_column.is_key && !column.is_key => {
            "take its PRIMARY KEY away: repeat that in the new definition"
        }
        Some(column) if column.is_generated && !old_column.is_generated => {
            "replace its values by generated ones: drop the column, and add a new one"
        }
        Some(_) => return Ok(()),
        None => "remove it: begin the new definition with its name",
    };
    Err(refusal(format!("ALTER COLUMN {name} cannot {reason}")))
}

/// Counts the rows without a parent, for each foreign key that uses the column as child or parent.
/// `PRAGMA foreign_key_check` is not used, because it fails while the migration tool drizzle-kit
/// has dropped the unique indexes.
fn count_orphans(
    connection: &Connection,
    table: &str,
    column: &str,
) -> Result<Vec<(KeyColumns, i64)>> {
    let mut keys: BTreeMap<(String, i64), KeyColumns> = BTreeMap::new();
    let mut select = connection.prepare(KEYS)?;
    let mut rows = select.query([table])?;
    while let Some(row) = rows.next()? {
        let new = KeyColumns {
            child: row.get(0)?,
            parent: row.get(2)?,
            from: Vec::new(),
            to: Vec::new(),
        };
        let key = keys.entry((new.child.clone(), row.get(1)?)).or_insert(new);
        key.from.push(row.get(3)?);
        key.to.push(row.get(4)?);
    }
    let has_column = |KeyColumns { child, parent, from, to }: &KeyColumns| {
        let is_column = |name: &String| name.eq_ignore_ascii_case(column);
        (child == table && from.iter().any(is_column))
            || (parent.eq_ignore_ascii_case(table) && to.iter().flatten().any(is_column))
    };
    let count = |key: KeyColumns| {
        let from = key.from.iter().map(|name| format!("c.{}", quote_name(name)));
        let mut terms: Vec<String> = from.clone().map(|from| format!("{from} NOT NULL")).collect();
        let to = key.to.iter().map(|name| Some(format!("p.{}", quote_name(name.as_ref()?))));
        let mut join = String::new();
        if let Some(to) = to.collect::<Option<Vec<String>>>() {
            // The plus makes the parent's column decide how values compare, as in a foreign key.
            let on: Vec<_> =
                to.iter().zip(from).map(|(to, from)| format!("{to} = +{from}")).collect();
            join = format!("LEFT JOIN main.{} p ON {}", quote_name(&key.parent), on.join(" AND "));
            terms.push(format!("{} IS NULL", to[0]));
        }
        let (child, terms) = (quote_name(&key.child), terms.join(" AND "));
        let sql = format!("SELECT count(*) FROM main.{child} c {join} WHERE {terms}");
        Ok((key, connection.query_row(&sql, [], |row| row.get(0))?))
    };
    keys.into_values().filter(has_column).map(count).collect()
}

/// Executes SQL from a schema row, which must not be able to inject a second statement.
fn execute_one(connection: &Connection, sql: &str) -> Result<()> {
    compile::one(connection, sql)?.map_or(Ok(()), |mut compiled| compiled.raw_execute().map(drop))
}

fn refusal(message: String) -> Error {
    failure(ffi::SQLITE_ERROR, message)
}

fn failure(code: i32, message: String) -> Error {
    Error::SqliteFailure(ffi::Error::new(code), Some(message))
}
