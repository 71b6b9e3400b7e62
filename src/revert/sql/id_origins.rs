//! Finds out how newer rows got the ids of deleted rows, for a revert with `--new-ids`.
//!
//! `renumbering` needs to know when each id was reused, so that it moves only the newer row's
//! children, and whether a statement specified the id explicitly instead of letting SQLite choose
//! it.

use std::collections::BTreeSet;

use super::later_rows::{LaterRows, open_state};
use super::reverted_entry::RevertedEntry;
use super::taken_ids::TakenIds;
use crate::compare::changed_rows::{Presence, RowFinder, TableRows};
use crate::compare::schema::FileSchema;
use crate::db::past::{PastKind, PastStep};

impl TakenIds {
    /// Groups the ids, as JSON arrays, by the last entry after which no row had them. Returns
    /// `None` if the undo log does not show that.
    pub(super) fn last_free(&self, rows: &LaterRows) -> Option<Vec<(u64, String)>> {
        let (id, mut left) = (&self.columns[0], self.newer.clone());
        let (mut finder, mut groups) = (RowFinder::default(), Vec::new());
        for step in rows.past.as_ref()?.walk(rows.after, rows.up_to).ok()? {
            let PastStep { entry, pages, before, after } = step.ok()?;
            if matches!(entry.kind, PastKind::Unchanged) {
                continue;
            }
            let pages = BTreeSet::from_iter(pages?);
            let changed = finder.compare([&after, &before], &pages, &|it| it == id.table).ok()?;
            if let TableRows::Only(rows) = changed.of(&id.table)
                && !rows.iter().any(|row| matches!(row.presence, Presence::First))
            {
                continue;
            }
            let kept = id.select(&id.column, &left, &open_state(before)?).ok()?;
            let free = &left - &kept;
            if !free.is_empty() {
                groups.push((entry.id.index - 1, serde_json::json!(free).to_string()));
            }
            left = kept;
        }
        left.is_empty().then_some(groups)
    }

    /// Whether a later statement may have specified one of the ids. The row with that id may then
    /// be the deleted row, saved again.
    pub(super) fn may_be_named(
        &self,
        entry: &RevertedEntry,
        live: &FileSchema,
    ) -> rusqlite::Result<bool> {
        let id = &self.columns[0];
        let is_first = !live.columns(&id.table, "pk AND cid=0")?.is_empty();
        Ok(entry.later.may_name_id(&id.table, &id.column, is_first, live))
    }
}
