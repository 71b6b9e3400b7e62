//! Counts the rows that a revert really changes, without those whose later values all stay.
//!
//! Only the script knows them. It notes them in a temporary table, which a dry run saves.

use std::io;
use std::path::Path;

use rusqlite::Connection;

use super::error::RevertError;
use super::rows::TableScript;
use super::script::LABEL_CHARACTERS_MAX;
use super::staging::{StagingTable, same, staged};
use crate::compare::rows::KEYS_MAX;
use crate::compare::{Change, Comparison, Counts};
use crate::db::dump::literal::literal_of;

/// Comes before the tables in the script of a revert.
pub(super) const CREATE: &str = "CREATE TEMP TABLE quorlite_changed(name,kind,count,keys);";

/// Follows that script in a dry run.
pub(super) const SAVE: &str =
    "CREATE TABLE main.quorlite_recount AS SELECT * FROM temp.quorlite_changed;";

impl TableScript<'_> {
    /// `pairs` joins each merged row `s` of `made` with the row `g` that replaces it.
    pub(super) fn note_changed(&mut self, made: &StagingTable, pairs: &str) -> io::Result<()> {
        let (shape, now) = (&made.shape, made.values());
        let merged = staged("g.", now.len());
        // A row whose key gets other bytes counts as removed and added.
        let has_key = same(&shape.key_of(&now), &shape.key_of(&merged));
        let rows = format!("{pairs} WHERE {has_key} AND NOT {}", same(&now, &merged));
        self.note_count("changed", made, &rows)
    }

    /// `rows` is the rest of a query for the rows `s` of `made` that are "changed" or "removed".
    pub(super) fn note_count(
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
    /// Takes the rows that stay out of the preview. The script must have worked on `copy`.
    pub(crate) fn recount(&mut self, copy: &Path) -> Result<(), RevertError> {
        let (connection, all) = (Connection::open(copy)?, &mut self.differences);
        let mut select = connection.prepare("SELECT * FROM quorlite_recount")?;
        for row in select.query_map([], |row| row.try_into())? {
            let (name, kind, count, keys): (String, String, i64, String) = row?;
            let table = all.iter_mut().find(|it| it.kind == "table" && it.name == name);
            let Some(counts) = table.and_then(|it| it.rows.as_mut()) else { continue };
            let tally = if kind == "removed" { &mut counts.removed } else { &mut counts.changed };
            if tally.rows != count.unsigned_abs() {
                tally.rows = count.unsigned_abs();
                tally.keys = serde_json::from_str(&keys).map_err(io::Error::other)?;
            }
        }
        all.retain(|it| {
            it.change() != Change::Changed
                || it.rows != Some(Counts::default())
                || it.counter.old != it.counter.new
        });
        Ok(())
    }
}
