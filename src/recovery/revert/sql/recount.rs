//! Corrects a revert's preview (the list of changes that the user sees first) to count only the
//! rows that actually change.
//!
//! The preview initially counts every row that the reverted entry changed, but a row is left as it
//! is if all its later values are kept. Only the script finds out which rows those are. It records
//! the real counts in a temporary table, which a dry run saves into its copy of the database for
//! `Comparison::recount` to read.

use std::io;
use std::path::Path;

use rusqlite::Connection;

use super::error::RevertError;
use super::rows::TableScript;
use super::script::LABEL_CHARACTERS_MAX;
use super::staging::{StagingTable, same, staged};
use crate::engine::compare::rows::KEYS_MAX;
use crate::engine::compare::{Change, Comparison, Counts};
use crate::engine::db::dump::literal::literal_of;

/// Precedes the changes to tables in the script of a revert.
pub(super) const CREATE: &str = "CREATE TEMP TABLE quorlite_changed(name,kind,count,keys);";

/// Is appended to the script in a dry run.
pub(super) const SAVE: &str =
    "CREATE TABLE main.quorlite_recount AS SELECT * FROM temp.quorlite_changed;";

impl TableScript<'_> {
    /// Records the count of updated rows. `pairs` joins each merged row `s` of `made` with the row
    /// `g` that replaces it.
    pub(super) fn record_changed(&mut self, made: &StagingTable, pairs: &str) -> io::Result<()> {
        let (shape, now) = (&made.shape, made.values());
        let merged = staged("g.", now.len());
        // A row whose key changes its bytes counts as removed and added.
        let has_key = same(&shape.key_of(&now), &shape.key_of(&merged));
        let rows = format!("{pairs} WHERE {has_key} AND NOT {}", same(&now, &merged));
        self.record_count("changed", made, &rows)
    }

    /// Records the count of the rows `s` of `made` that the FROM clause `rows` selects. `kind` is
    /// "changed" or "removed".
    pub(super) fn record_count(
        &mut self,
        kind: &str,
        made: &StagingTable,
        rows: &str,
    ) -> io::Result<()> {
        writeln!(
            self.out,
            "INSERT INTO quorlite_changed SELECT {},'{kind}',(SELECT count(*) FROM {rows}),
               json_group_array(substr(label,1,{LABEL_CHARACTERS_MAX}))
               FROM (SELECT {} label FROM {rows} LIMIT {KEYS_MAX});",
            literal_of(self.table),
            made.shape.label(&made.values())
        )
    }
}

impl Comparison {
    /// Removes the unchanged rows from the preview. The script must have succeeded on `copy`.
    pub(crate) fn recount(&mut self, copy: &Path) -> Result<(), RevertError> {
        let (connection, differences) = (Connection::open(copy)?, &mut self.differences);
        let mut select = connection.prepare("SELECT * FROM quorlite_recount")?;
        for row in select.query_map([], |row| row.try_into())? {
            let (name, kind, count, keys): (String, String, i64, String) = row?;
            let table =
                differences.iter_mut().find(|diff| diff.kind == "table" && diff.name == name);
            let Some(counts) = table.and_then(|diff| diff.rows.as_mut()) else { continue };
            let tally = if kind == "removed" { &mut counts.removed } else { &mut counts.changed };
            if tally.rows != count.unsigned_abs() {
                tally.rows = count.unsigned_abs();
                tally.keys = serde_json::from_str(&keys).map_err(io::Error::other)?;
            }
        }
        differences.retain(|diff| {
            diff.change() != Change::Changed
                || diff.rows != Some(Counts::default())
                || diff.counter.old != diff.counter.new
        });
        Ok(())
    }
}
