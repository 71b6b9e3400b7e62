//! Patches the rows that `--conflicts` excludes into the copy of the wanted state.
//!
//! A revert applies the difference between the seen state (after the reverted entry) and the wanted
//! state (before it). Giving an excluded row its *wrong* version, the one in the seen state,
//! removes that row from the difference. In the SQL, `r` is a row of the ledger's list of changed
//! rows, `w` is its wrong version, and `m` or `l` is the row in the copy.

use rusqlite::ErrorCode;

use super::super::staging::{differs, portions, same, staged};
use super::super::suspects::RowVersion::{Old, Wrong};
use super::ledger::{LedgerTable, RowLedger};
use crate::engine::compare::changed_rows::RowFilter;

/// A trigger may change a row that is already patched, so patching repeats. Real chains of triggers
/// are far shorter than this.
const PASSES_MAX: usize = 16;

impl RowLedger {
    /// Patches all excluded rows. Returns false if the wanted state cannot hold them, in which case
    /// the copy is unusable.
    pub(super) fn patch(&self) -> rusqlite::Result<bool> {
        use ErrorCode::{ConstraintViolation, DatabaseCorrupt, TypeMismatch, Unknown};
        for _ in 0..PASSES_MAX {
            let mut written = 0;
            for table in &self.tables {
                if self.count_excluded(table)? == 0 {
                    continue;
                } else if !table.has(Old) {
                    return Ok(false);
                }
                written += match self.patch_table(table) {
                    Ok(count) => count,
                    // A full-text index reports corruption when it is missing a row.
                    Err(error) => {
                        return match error.sqlite_error_code() {
                            None
                            | Some(
                                ConstraintViolation | DatabaseCorrupt | TypeMismatch | Unknown,
                            ) => Ok(false),
                            Some(_) => Err(error),
                        };
                    }
                };
            }
            if written == 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes, updates and inserts the excluded rows of one table so that they match the seen
    /// state. Returns the number of rows written.
    fn patch_table(&self, table: &LedgerTable) -> rusqlite::Result<usize> {
        let (list, mut written) = (&table.list, self.delete_relinked(table)?);
        let key: Vec<_> =
            table.key.iter().map(|part| (part.column.clone(), part.collate.clone())).collect();
        let mut values = staged("s.", key.len());
        values[0] += " column1";
        let rows: i64 =
            self.connection
                .query_row(&format!("SELECT max(rowid) FROM {list}"), [], |row| row.get(0))?;
        for portion in portions(rows.unsigned_abs()) {
            let gone = format!("{list} s WHERE {portion} AND reason NOTNULL AND NOT has_wrong");
            let filter =
                RowFilter::from_query(&key, format!("SELECT {} FROM {gone}", values.join(",")));
            let sql = format!(
                "DELETE FROM main.{} AS l WHERE {}",
                table.shape.name,
                filter.condition("l.")
            );
            written += self.connection.execute(&sql, [])?;
        }
        if table.has(Wrong) {
            // The statements of triggers inherit a conflict clause, so it is added only where
            // necessary.
            let verb = if table.resolves_conflicts { "OR ABORT" } else { "" };
            written += self.update(table, verb)? + self.insert(table, verb)?;
        }
        Ok(written)
    }

    /// Sets only the columns that differ, because a trigger may watch for the others.
    fn update(&self, table: &LedgerTable, verb: &str) -> rusqlite::Result<usize> {
        let (shape, mut list) = (&table.shape, staged("r.", table.key.len()));
        let rows = format!(
            "{} CROSS JOIN main.{} m ON {} WHERE r.reason NOTNULL AND (r.has_old OR {})",
            table.joined("r", Wrong, "w"),
            shape.name,
            table.key_match("m", "r"),
            u8::from(!shape.key.is_empty())
        );
        let (mut sets, mut tests) = (Vec::new(), Vec::new());
        for (at, column) in shape.columns.iter().enumerate() {
            let mut value = format!("w.{column}");
            if table.left_to_triggers.contains(&column.to_ascii_lowercase()) {
                value = format!("iif(r.has_old,m.{column},{value})");
            }
            let test = differs(&format!("m.{column}"), &value);
            if self.connection.prepare(&format!("SELECT 1 FROM {rows} AND {test}"))?.exists([])? {
                list.push(format!("{value} v{at}"));
                sets.push(format!("{column}=s.v{at}"));
                tests.push(test);
            }
        }
        if sets.is_empty() {
            return Ok(0);
        }
        let sql = format!(
            "UPDATE {verb} main.{} AS l SET {} FROM (SELECT {} FROM {rows} AND ({})) s WHERE {}",
            shape.name,
            sets.join(","),
            list.join(","),
            tests.join(" OR "),
            table.key_match("l", "s")
        );
        self.connection.execute(&sql, [])
    }

    fn insert(&self, table: &LedgerTable, verb: &str) -> rusqlite::Result<usize> {
        let (shape, name) = (&table.shape, &table.shape.name);
        let (mut columns, mut values) = (shape.columns.clone(), shape.values("w"));
        let mut is_present = table.key_match("m", "r");
        if let Some(id) = shape.rowid {
            columns.push(id.to_owned());
            if shape.key.is_empty() {
                // If another row has the row id, the insertion must fail.
                is_present += &format!(" AND {}", same(&shape.values("m"), &values));
                values.push(format!("w.{id}"));
            } else {
                values.push(format!(
                    "nullif(w.{id},(SELECT {id} FROM main.{name} WHERE {id}=w.{id}))"
                ));
            }
        }
        let sql = format!(
            "INSERT {verb} INTO main.{name}({}) SELECT {} FROM {} WHERE r.reason NOTNULL
             AND NOT EXISTS(SELECT 1 FROM main.{name} m WHERE {is_present}) ORDER BY {} NULLS LAST",
            columns.join(","),
            values.join(","),
            table.joined("r", Wrong, "w"),
            values.len()
        );
        self.connection.execute(&sql, [])
    }
}
