//! Finds the tables whose rows a schema statement or VACUUM has changed, so that change data
//! capture can tell receivers to read those tables again.
//!
//! `DROP TABLE`, `ALTER TABLE` and `CREATE TABLE ... AS` change rows without calling SQLite's
//! pre-update hook, and `VACUUM` may renumber rows. A summary of each affected table (its columns
//! and row id bounds) is therefore compared before and after such a statement, which needs no table
//! scan.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::types::Value;
use rusqlite::{Connection, Result};

use super::event::CapturedTable;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::redefinition::Redefinition;
use crate::engine::sql::scan;
use crate::engine::sql::schema_sql::quote_name;

/// The number of leading words of a statement that can contain a table name.
/// `ALTER TABLE main.a RENAME TO b` has the most.
const WORDS_MAX: usize = 7;

/// The properties of a non-empty table whose change a receiver of events would notice.
#[derive(Default)]
struct TableSummary {
    columns: Vec<String>,
    /// The lowest and highest row id. VACUUM renumbers from 1, so renumbering changes one of them.
    rowid_bounds: Vec<Value>,
}

/// Summaries of the non-empty captured tables that a statement may change, by table name.
#[derive(Default)]
pub(super) struct TableSummaries(BTreeMap<String, TableSummary>);

/// Whether the statement can change rows or their ids without the hook.
pub(super) fn may_change(sql: &str) -> bool {
    let targets_table =
        || scan::words(sql, 2).pop().is_some_and(|word| word.eq_ignore_ascii_case("TABLE"));
    is_vacuum(sql)
        || (matches!(
            StatementClass::from_sql(sql),
            StatementClass::Drop | StatementClass::Alter | StatementClass::Create
        ) && targets_table())
}

fn is_vacuum(sql: &str) -> bool {
    StatementClass::from_sql(sql) == StatementClass::Vacuum
}

impl TableSummaries {
    /// Summarises the tables that `sql` may change. `describe` returns `None` for a table that is
    /// not captured.
    pub(super) fn take(
        connection: &Connection,
        sql: &str,
        describe: impl Fn(&str) -> Result<Option<CapturedTable>>,
    ) -> Result<Self> {
        let (words, is_vacuum) = (scan::words(sql, WORDS_MAX), is_vacuum(sql));
        let may_be_affected = |name: &str| {
            // Quotes inside a name are doubled in SQL, so such a name would match no word.
            is_vacuum
                || name.contains(['"', '\'', '`'])
                || words.iter().any(|word| word.eq_ignore_ascii_case(name))
        };
        let all = "SELECT name FROM main.sqlite_schema WHERE type = 'table'";
        let mut all = connection.prepare(all)?;
        let names = all.query_map([], |row| {
            let name = String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?);
            Ok(may_be_affected(&name).then(|| name.into_owned()))
        })?;
        let mut summaries = Self::default();
        for name in names.filter_map(Result::transpose).collect::<Result<Vec<_>>>()? {
            let Some(table) = describe(&name)? else { continue };
            // If the table cannot be read, assume that it has rows.
            let outline = summary(connection, &name, table, is_vacuum);
            let outline = outline.unwrap_or_else(|_| Some(TableSummary::default()));
            summaries.0.extend(outline.map(|outline| (name, outline)));
        }
        Ok(summaries)
    }

    /// The tables whose rows `sql` has changed between these summaries and `after`.
    pub(super) fn changed<'s>(&'s self, after: &'s Self, sql: &str) -> Vec<&'s str> {
        // Redefining a column's type may convert the stored values.
        let redefined = Redefinition::parse(sql).map(|redefinition| redefinition.table);
        let is_same = |name: &str| {
            !redefined.as_ref().is_some_and(|table| table.eq_ignore_ascii_case(name))
                && self.0.get(name).zip(after.0.get(name)).is_some_and(|(old, new)| {
                    // A column that is added without a default has no values.
                    let only_adds_columns = new.columns.starts_with(&old.columns);
                    old.rowid_bounds == new.rowid_bounds
                        && (old.columns == new.columns
                            || (only_adds_columns && !scan::has_word(sql, "DEFAULT")))
                })
        };
        let names: BTreeSet<_> = self.0.keys().chain(after.0.keys()).map(String::as_str).collect();
        names.into_iter().filter(|name| !is_same(name)).collect()
    }
}

/// Returns `None` for an empty table.
fn summary(
    connection: &Connection,
    name: &str,
    table: CapturedTable,
    with_bounds: bool,
) -> Result<Option<TableSummary>> {
    let name = quote_name(name);
    if !connection.prepare(&format!("SELECT 1 FROM main.{name}"))?.exists([])? {
        return Ok(None);
    }
    let mut rowid_bounds = Vec::new();
    if with_bounds && table.has_rowid {
        // Try every alias, because a user column may shadow some of them.
        for end in ["min", "max"] {
            for alias in ["rowid", "oid", "_rowid_"] {
                let sql = format!("SELECT {end}({alias}) FROM main.{name}");
                rowid_bounds.push(connection.query_row(&sql, [], |row| row.get(0))?);
            }
        }
    }
    Ok(Some(TableSummary {
        columns: table.columns.into_iter().map(|(_, name)| name).collect(),
        rowid_bounds,
    }))
}
