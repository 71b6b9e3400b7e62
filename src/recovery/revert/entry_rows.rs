//! Counts the rows that an entry of a protected file has changed, from the states around it.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;

use crate::common::text::escaped;
use crate::engine::compare::{Change, Comparison, DiffError, Difference};
use crate::engine::sql::queries::count_sql;
use crate::recovery::restore::CHANGE_COMMENT;

/// By the names of the tables.
#[derive(Debug, Default, Serialize)]
pub(crate) struct EntryRows(BTreeMap<String, TableRows>);

#[derive(Debug, Serialize)]
struct TableRows {
    added: u64,
    changed: u64,
    removed: u64,
    /// `created`, `dropped` or `altered`.
    #[serde(skip_serializing_if = "Option::is_none")]
    table: Option<&'static str>,
}

impl TableRows {
    fn total(&self) -> u64 {
        self.added + self.changed + self.removed
    }

    fn describe(&self) -> String {
        let counts = [(self.removed, "removed"), (self.changed, "changed"), (self.added, "added")];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let counts = counts.map(|(count, verb)| format!("{count} {verb}"));
        Vec::from_iter(self.table.map(str::to_owned).into_iter().chain(counts)).join(", ")
    }
}

impl EntryRows {
    pub(crate) fn count([before, after]: [&Path; 2]) -> Result<Self, DiffError> {
        Ok(Self::from_inverse(&Comparison::exact([after, before], &[])?))
    }

    /// `inverse` leads from the state after the entry to the one before it.
    pub(super) fn from_inverse(inverse: &Comparison) -> Self {
        let tables = inverse.tables().map(|difference| {
            let rows = difference.rows.clone().unwrap_or_default();
            let table = match difference.change() {
                Change::Added => Some("dropped"),
                Change::Removed => Some("created"),
                Change::Redefined => Some("altered"),
                Change::Changed => None,
            };
            let (added, changed, removed) = (rows.removed.rows, rows.changed.rows, rows.added.rows);
            let earlier = rows_with_lost_column(inverse, difference);
            let changed = earlier.map_or(changed, |earlier| earlier.saturating_sub(removed));
            (difference.name.clone(), TableRows { added, changed, removed, table })
        });
        Self(tables.filter(|(_, rows)| rows.total() > 0 || rows.table.is_some()).collect())
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.values().map(TableRows::total).sum()
    }

    /// Returns one line, unless no table has changed. The largest changes come first, because the
    /// line may be cut.
    pub(crate) fn comment(&self) -> Option<String> {
        let mut tables = Vec::from_iter(&self.0);
        tables.sort_by_key(|(_, rows)| std::cmp::Reverse(rows.total()));
        let tables = Vec::from_iter(tables.into_iter().map(|(name, rows)| {
            format!("{} ({})", escaped(name.into(), char::is_control), rows.describe())
        }));
        (!tables.is_empty()).then(|| format!("{CHANGE_COMMENT}{}", tables.join(", ")))
    }
}

/// Returns the earlier number of rows if the entry has dropped or renamed a column. That changes
/// every row, although a comparison sees only the columns that both states have.
fn rows_with_lost_column(inverse: &Comparison, table: &Difference) -> Option<u64> {
    let pair = (table.change() == Change::Redefined).then(|| inverse.pair(&table.name))?;
    let (Some(after), Some(before)) = pair.ok()? else { return None };
    let has_lost = before.columns.iter().any(|column| !after.has(column));
    has_lost.then(|| inverse.new.number(&count_sql(&table.name)).ok()?.try_into().ok())?
}
