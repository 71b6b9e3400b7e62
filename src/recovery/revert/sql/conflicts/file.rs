//! Writes the SQLite file in which `--conflicts` reports the rows that were not reverted.
//!
//! The table `conflicts` shows each row to the user as JSON, and `statements` lists the later
//! statements that may need repeating. JSON cannot represent every value, so each table with a
//! conflicting row also gets three tables with the exact values, which the user can copy with SQL:
//! `old_NAME` (before the reverted entry), `wrong_NAME` (after it) and `present_NAME` (live).

use std::path::Path;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Statement, params_from_iter};
use serde_json::json;

use super::super::error::RevertError;
use super::super::hidden::StatementList;
use super::super::staging::{TableShape, staged, values};
use super::super::suspects::RowVersion;
use super::ledger::{LedgerTable, RowLedger};
use crate::common::os::fs;
use crate::engine::compare;
use crate::engine::compare::schema::FileSchema;
use crate::engine::db::dump::literal::{literal_of, quote_name};
use crate::engine::db::temporary_vfs;
use crate::replication::storage::checked_file::CheckedFile;

const SETUP_SQL: &str = "PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; BEGIN;
CREATE TABLE conflicts(table_name, key, reason, old, wrong, present);
CREATE TABLE statements(entry, sql, parameters)";

const INSERT: &str = "INSERT INTO conflicts VALUES(?,?,?,?,?,?)";

/// The longest value shown in JSON. Longer values are only in the tables with the exact values.
const SHOWN_BYTES_MAX: usize = 4096;

/// Copies individual rows of one version (old, wrong or present) into the conflicts file.
struct VersionCopier<'c> {
    select: Statement<'c>,
    insert: Statement<'c>,
}

/// Writes the conflicts file at `path`, replacing any earlier one. `ledger` lists the excluded
/// rows, and `live` is the database that provides their present values.
pub(super) fn write(
    path: &Path,
    ledger: Option<&RowLedger>,
    statements: &StatementList,
    live: &Path,
) -> Result<CheckedFile, RevertError> {
    fs::remove_file(path).ok();
    let checked = temporary_vfs::create(path)?;
    let file = Connection::open(path)?;
    compare::limit_cache(&file, "main")?;
    file.execute_batch(SETUP_SQL)?;
    for statement in statements.in_order() {
        file.execute("INSERT INTO statements VALUES(?,?,nullif(?,''))", statement)?;
    }
    if let Some(ledger) = ledger {
        // Reattach the seen state, because a restore runs its dry run on that file. The dry run has
        // not touched the excluded rows.
        ledger.connection.execute_batch("DETACH other")?;
        compare::attach(&ledger.connection, &ledger.seen, "other")?;
        let live = compare::open(live)?;
        for table in &ledger.tables {
            if ledger.count_excluded(table)? > 0 {
                write_table(&file, ledger, table, &live)?;
            }
        }
        for [name, sql, reason] in &ledger.definitions {
            let [key, old] = [json!([name]), json!({ "sql": sql })].map(|value| value.to_string());
            file.execute(INSERT, ("sqlite_schema", key, reason, old, None::<&str>, None::<&str>))?;
        }
    }
    file.execute_batch("COMMIT")?;
    checked.verify()?;
    Ok(checked)
}

fn write_table(
    file: &Connection,
    ledger: &RowLedger,
    table: &LedgerTable,
    live: &FileSchema,
) -> rusqlite::Result<()> {
    let mut copiers = Vec::new();
    for (version, word) in RowVersion::BOTH.into_iter().zip(["old", "wrong"]) {
        let (from, columns) =
            ((&ledger.connection, version.schema()), &table.columns[version as usize]);
        copiers.push(VersionCopier::new(table, columns, from, (file, word))?);
    }
    let key: Vec<_> = table.key.iter().map(|part| part.column.clone()).collect();
    let columns = match live.find("table", &table.name) {
        Some(now) if live.has(&now.name, &key) => TableShape::read(live, now)?.columns,
        Some(_) | None => Vec::new(),
    };
    copiers.push(VersionCopier::new(
        table,
        &columns,
        (&live.connection, "main"),
        (file, "present"),
    )?);
    let (list, names) = (&table.list, staged("", key.len()).join(","));
    let sql = format!(
        "SELECT has_old,has_wrong,1,reason,{names} FROM {list} WHERE reason NOTNULL ORDER BY {names}"
    );
    let (mut select, mut insert) = (ledger.connection.prepare(&sql)?, file.prepare(INSERT)?);
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        let (fields, mut shown) = (values(row), [None, None, None]);
        let (reason, key) = (fields[3], &fields[4..]);
        for (at, copier) in copiers.iter_mut().enumerate() {
            if let Some(copier) = copier
                && row.get(at)?
            {
                shown[at] = copier.copy(key)?;
            }
        }
        let key =
            format!("[{}]", key.iter().map(|value| to_json(*value)).collect::<Vec<_>>().join(","));
        let [old, wrong, present] = shown;
        insert.execute((&table.name, key, reason, old, wrong, present))?;
    }
    Ok(())
}

impl<'c> VersionCopier<'c> {
    /// Creates the table for `version` in the file. Returns `None` if `columns` is empty.
    fn new(
        table: &LedgerTable,
        columns: &[String],
        (from, schema): (&'c Connection, &str),
        (file, version): (&'c Connection, &str),
    ) -> rusqlite::Result<Option<Self>> {
        if columns.is_empty() {
            return Ok(None);
        }
        let (name, list) = (quote_name(&format!("{version}_{}", table.name)), columns.join(","));
        file.execute_batch(&format!("CREATE TABLE {name}({list})"))?;
        let (key, placeholders) =
            (table.key_of("l").join("=? AND "), vec!["?"; columns.len()].join(","));
        Ok(Some(Self {
            select: from.prepare(&format!(
                "SELECT {list} FROM {schema}.{} l WHERE {key}=?",
                table.shape.name
            ))?,
            insert: file.prepare(&format!("INSERT INTO {name} VALUES({placeholders})"))?,
        }))
    }

    /// Copies the row with `key`, and returns it as a JSON object, or `None` if it does not exist.
    fn copy(&mut self, key: &[ValueRef<'_>]) -> rusqlite::Result<Option<String>> {
        let mut rows = self.select.query(params_from_iter(key.iter().copied()))?;
        let Some(row) = rows.next()? else { return Ok(None) };
        self.insert.execute(params_from_iter(values(row)))?;
        let columns = row.as_ref().column_names().zip(values(row));
        let fields: Vec<_> =
            columns.map(|(name, value)| format!("{}:{}", json!(name), to_json(value))).collect();
        Ok(Some(format!("{{{}}}", fields.join(","))))
    }
}

fn to_json(value: ValueRef<'_>) -> String {
    let shown = match value {
        ValueRef::Null => json!(null),
        ValueRef::Integer(number) => json!(number),
        ValueRef::Real(number) if number.is_finite() => json!(number),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) if bytes.len() > SHOWN_BYTES_MAX => {
            json!({ "bytes": bytes.len() })
        }
        ValueRef::Text(text) if let Ok(text) = std::str::from_utf8(text) => json!(text),
        other => json!({ "sql": literal_of(other) }),
    };
    shown.to_string()
}
