//! Finds out how newer rows got the ids of deleted rows, for a revert with `--new-ids`.
//!
//! `renumbering` needs to know when each id was reused, so that it moves only the newer row's
//! children, and whether a statement specified the id explicitly instead of letting SQLite choose
//! it.

use std::collections::BTreeSet;

use super::later_rows::{LaterRows, open_state};
use super::reverted_entry::RevertedEntry;
use super::taken_ids::TakenIds;
use crate::engine::compare::changed_rows::{Presence, RowFinder, TableRows};
use crate::engine::compare::schema::FileSchema;
use crate::engine::db::undo_log::{UndoKind, UndoStep};

impl TakenIds {
    /// Groups the ids, as JSON arrays, by the last entry after which no row had them. Returns
    /// `None` if the undo log does not show that.
    pub(super) fn last_free(&self, rows: &LaterRows) -> Option<Vec<(u64, String)>> {
        let (id, mut remaining) = (&self.columns[0], self.newer.clone());
        let (mut finder, mut groups) = (RowFinder::default(), Vec::new());
        for step in rows.undo_log.as_ref()?.walk(rows.after, rows.up_to).ok()? {
            let UndoStep { entry, pages, before, after } = step.ok()?;
            if matches!(entry.kind, UndoKind::Unchanged) {
                continue;
            }
            let pages = BTreeSet::from_iter(pages?);
            let changed =
                finder.compare([&after, &before], &pages, &|table| table == id.table).ok()?;
            if let TableRows::Only(rows) = changed.for_table(&id.table)
                && !rows.iter().any(|row| matches!(row.presence, Presence::First))
            {
                continue;
            }
            let kept = id.select(&id.column, &remaining, &open_state(before)?).ok()?;
            let free = &remaining - &kept;
            if !free.is_empty() {
                groups.push((entry.id.index - 1, serde_json::json!(free).to_string()));
            }
            remaining = kept;
        }
        remaining.is_empty().then_some(groups)
    }

    /// Whether a later statement may have specified one of the ids. The row with that id may then
    /// be the deleted row, saved again.
    pub(super) fn may_be_explicit(
        &self,
        entry: &RevertedEntry,
        live: &FileSchema,
    ) -> rusqlite::Result<bool> {
        let id = &self.columns[0];
        let is_first = !live.columns(&id.table, "pk AND cid=0")?.is_empty();
        Ok(entry.later.may_specify_id(&id.table, &id.column, is_first, live))
    }
}
