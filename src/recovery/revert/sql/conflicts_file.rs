//! Writes the SQLite file in which `--conflicts` reports the rows that were not reverted.
//!
//! The table `conflicts` shows each row to the user as JSON, and `statements` lists the later
//! statements to check. JSON cannot represent every value, so each table with a conflicting row
//! also gets three tables with the exact values, which the user can copy with SQL: `old_NAME`
//! (before the reverted entry), `wrong_NAME` (after it) and `present_NAME` (live).

use std::path::Path;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};
use serde_json::json;

use super::error::RevertError;
use super::plan::{Rehearsed, RevertPlan};
use super::table::{ChangedTable, Slot};
use crate::common::os::fs;
use crate::engine::compare;
use crate::engine::compare::exact_text::exact_literal;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::temporary_vfs;
use crate::replication::storage::checked_file::CheckedFile;

const SETUP_SQL: &str = "PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; BEGIN;
CREATE TABLE conflicts(table_name, key, reason, old, wrong, present);
CREATE TABLE statements(entry, sql, parameters)";

const VERSIONS: [&str; 3] = ["old", "wrong", "present"];

/// The longest value shown in JSON. Longer values are only in the tables with the exact values.
const SHOWN_BYTES_MAX: usize = 4096;

impl RevertPlan {
    /// Writes the conflicts file at `path`, replacing any earlier one. `live` must be the copy with
    /// which the plan was rehearsed.
    pub(crate) fn write_conflicts(
        &self,
        rehearsed: &Rehearsed,
        [live, path]: [&Path; 2],
    ) -> Result<CheckedFile, RevertError> {
        fs::remove_file(path).ok();
        let checked = temporary_vfs::create(path)?;
        let file = Connection::open(path)?;
        compare::limit_cache(&file, "main")?;
        file.execute_batch(SETUP_SQL)?;
        let unproved = self.later.unproved(!rehearsed.new_ids.is_empty());
        if rehearsed.counts.statements > 0 {
            for statement in unproved {
                let values = (statement.entry.cast_signed(), &statement.sql, &statement.parameters);
                file.execute("INSERT INTO statements VALUES(?,?,nullif(?,''))", values)?;
            }
        }
        let live = self.open_live(live)?;
        for (number, table) in ChangedTable::all(&self.preview, &live)?
            .iter()
            .enumerate()
            .filter(|_| rehearsed.counts.in_doubt > 0)
        {
            let (mut positions, mut inserts) = (0.., None);
            table.visit(&mut |slot| {
                let Some(reason) =
                    positions.next().and_then(|at| rehearsed.reasons.get(number, at))
                else {
                    return Ok(());
                };
                if inserts.is_none() {
                    inserts = Some(create_tables(&file, table)?);
                }
                Ok(write_row(
                    &file,
                    inserts.as_deref().unwrap_or_default(),
                    (table, slot),
                    &rehearsed.reasons.describe((number, table), reason),
                )?)
            })?;
        }
        file.execute_batch("COMMIT")?;
        checked.verify()?;
        Ok(checked)
    }
}

/// Creates the tables for the versions that exist. Returns the INSERT for each version.
fn create_tables(file: &Connection, table: &ChangedTable<'_>) -> rusqlite::Result<Vec<String>> {
    let create = |(side, version)| {
        let columns = table.columns.iter().filter(|column| column.is_in[side]);
        let names: Vec<_> = columns.map(|column| &*column.name).collect();
        let name = quote_name(&format!("{version}_{}", table.name));
        if !names.is_empty() {
            file.execute_batch(&format!("CREATE TABLE {name}({})", names.join(",")))?;
        }
        Ok(format!("INSERT INTO {name} VALUES({})", vec!["?"; names.len()].join(",")))
    };
    VERSIONS.into_iter().enumerate().map(create).collect()
}

fn write_row(
    file: &Connection,
    inserts: &[String],
    (table, slot): (&ChangedTable<'_>, &Slot<'_>),
    reason: &str,
) -> rusqlite::Result<()> {
    let mut shown = [None, None, None];
    for (side, row) in [slot.old, slot.wrong, slot.present].into_iter().enumerate() {
        let Some(row) = row else { continue };
        let cells = || table.columns.iter().zip(row).filter(|(column, _)| column.is_in[side]);
        file.prepare_cached(&inserts[side])?
            .execute(params_from_iter(cells().map(|(_, value)| *value)))?;
        let name = |quoted: &str| json!(quoted[1..quoted.len() - 1].replace("\"\"", "\""));
        let fields: Vec<_> = cells()
            .map(|(column, value)| format!("{}:{}", name(&column.name), to_json(*value)))
            .collect();
        shown[side] = Some(format!("{{{}}}", fields.join(",")));
    }
    let key = format!("[{}]", table.key_of(slot.any()).map(to_json).collect::<Vec<_>>().join(","));
    let [old, wrong, present] = shown;
    let mut insert = file.prepare_cached("INSERT INTO conflicts VALUES(?,?,?,?,?,?)")?;
    insert.execute((&table.name, key, reason, old, wrong, present)).map(drop)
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
        other => json!({ "sql": exact_literal(other) }),
    };
    shown.to_string()
}
