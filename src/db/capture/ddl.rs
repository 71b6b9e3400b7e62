//! Finds the tables whose rows a schema statement or VACUUM has changed.
//!
//! `DROP TABLE`, `ALTER TABLE` and `CREATE TABLE ... AS` change rows without SQLite's hook, and
//! `VACUUM` may give them new ids. So the tables are compared before and after such a statement,
//! without a scan.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::types::Value;
use rusqlite::{Connection, Result};

use super::event::CapturedTable;
use crate::db::export::dump::literal::quote_name;
use crate::db::sql::class::StatementClass;
use crate::db::sql::redefinition::Redefinition;
use crate::db::sql::scan;

/// The words that can name a table. `ALTER TABLE main.a RENAME TO b` has the most.
const WORDS_MAX: usize = 7;

/// What a receiver of events knows of a table with rows.
#[derive(Default)]
struct TableSummary {
    columns: Vec<String>,
    /// The lowest and the highest row id. VACUUM counts from 1, so new ids change one of them.
    rowid_bounds: Vec<Value>,
}

/// The tables with rows and events that a statement may change, by name.
#[derive(Default)]
pub(super) struct TableSummaries(BTreeMap<String, TableSummary>);

/// Whether the statement can change rows or their ids without the hook.
pub(super) fn may_change(sql: &str) -> bool {
    let is_of_table =
        || scan::words(sql, 2).pop().is_some_and(|it| it.eq_ignore_ascii_case("TABLE"));
    is_vacuum(sql)
        || (matches!(
            StatementClass::of(sql),
            StatementClass::Drop | StatementClass::Alter | StatementClass::Create
        ) && is_of_table())
}

fn is_vacuum(sql: &str) -> bool {
    StatementClass::of(sql) == StatementClass::Vacuum
}

impl TableSummaries {
    /// `describe` gives `None` for a table without events.
    pub(super) fn take(
        connection: &Connection,
        sql: &str,
        describe: impl Fn(&str) -> Result<Option<CapturedTable>>,
    ) -> Result<Self> {
        let (words, is_vacuum) = (scan::words(sql, WORDS_MAX), is_vacuum(sql));
        let is_meant = |name: &str| {
            // A word has the quotes inside a name doubled.
            is_vacuum
                || name.contains(['"', '\'', '`'])
                || words.iter().any(|word| word.eq_ignore_ascii_case(name))
        };
        let all = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage > 0";
        let mut all = connection.prepare(all)?;
        let names = all.query_map([], |row| {
            let name = String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?);
            Ok(is_meant(&name).then(|| name.into_owned()))
        })?;
        let mut summaries = Self::default();
        for name in names.filter_map(Result::transpose).collect::<Result<Vec<_>>>()? {
            let Some(table) = describe(&name)? else { continue };
            // A table that cannot be read may have rows.
            let outline = summary(connection, &name, table, is_vacuum);
            let outline = outline.unwrap_or_else(|_| Some(TableSummary::default()));
            summaries.0.extend(outline.map(|outline| (name, outline)));
        }
        Ok(summaries)
    }

    /// The tables whose rows `sql` has changed between these summaries and `after`.
    pub(super) fn changed<'s>(&'s self, after: &'s Self, sql: &str) -> Vec<&'s str> {
        // A new type may convert the values.
        let redefined = Redefinition::of(sql).map(|redefinition| redefinition.table);
        let is_same = |name: &str| {
            !redefined.as_ref().is_some_and(|table| table.eq_ignore_ascii_case(name))
                && self.0.get(name).zip(after.0.get(name)).is_some_and(|(old, new)| {
                    // A column that is added without a default has no values.
                    let only_gains = new.columns.starts_with(&old.columns);
                    old.rowid_bounds == new.rowid_bounds
                        && (old.columns == new.columns
                            || (only_gains && !scan::has_word(sql, "DEFAULT")))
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
        // A column of the user may have taken one of these names.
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
