//! What a plan must assume if its script runs in the file of a running application.
//!
//! No statements of that application are known, so the planner has only states to compare:
//!
//! * A row that differs from the wrong state in any column is a conflict (see `verdict`).
//! * An id may have passed to another row, unless a row with a higher id is unchanged.
//! * A table is not written if that needs the application's collations, functions or modules (see
//!   `unwritable`).

use rusqlite::types::ValueRef;

use super::error::RevertError;
use super::plan::RevertPlan;
use super::restore_links::{highest_reference, may_reuse_ids, parent_guard};
use super::restore_tables::RestoreFacts;
use super::script::RevertScript;
use super::table::ChangedTable;
use super::ties::{Tie, linking_hash};
use super::unwritable::TableObstacles;
use super::verdict::Reason;
use crate::engine::compare::{DiffError, rows};

impl RevertPlan {
    /// Declares that the script will run in an application's file.
    pub(crate) fn aim_at_file(&mut self) {
        self.obstacles = Some(TableObstacles::default());
        if self.entry.is_some() {
            self.later.assume_anything();
        }
    }

    /// Fails if the revert has been done, which a cluster knows from its log.
    pub(super) fn check_needed(&self, tables: &[ChangedTable<'_>]) -> Result<(), RevertError> {
        let (differences, pragmas) = (&self.preview.differences, &self.preview.pragmas);
        let has_only_rows = pragmas.is_empty()
            && differences.len() == tables.len()
            && tables.iter().all(|table| !table.is_rebuilt);
        let mut is_done = self.later.is_unknown && has_only_rows;
        for table in tables {
            if is_done {
                table.visit(&mut |slot| {
                    is_done &= match (slot.old, slot.present) {
                        (Some(old), Some(present)) => table.is_same(old, present),
                        (old, present) => old.is_none() && present.is_none(),
                    };
                    Ok(())
                })?;
            }
        }
        if is_done { Err(RevertError::AsBefore) } else { Ok(()) }
    }

    /// Finds the rows whose id, or whose parent's id, may have passed to another row since the
    /// mistake. The statements show that in a cluster, and a restore has its own search.
    pub(super) fn reused_ids(
        &self,
        script: &RevertScript<'_>,
        tables: &[ChangedTable<'_>],
    ) -> Result<Option<RestoreFacts>, DiffError> {
        if !self.later.is_unknown {
            return Ok(None);
        }
        let (RevertScript { old, wrong, live, .. }, mut facts) = (script, RestoreFacts::default());
        // The mistake itself may have freed an id of a table that is not reverted.
        let earlier =
            |name: &str| if self.preview.find("table", name).is_some() { wrong } else { old };
        let suspects = |name: &str| match (live.table(name)?, earlier(name).table(name)?) {
            (Some(now), Some(then)) if may_reuse_ids([live, earlier(name)], name)? => {
                rows::trailing_changes(&now, &then)
            }
            _ => Ok(Vec::new()),
        };
        for table in tables.iter().filter(|table| table.remains()) {
            if let Some(lowest) = suspects(&table.name)?.pop().filter(|_| !table.is_rebuilt) {
                facts.reused_from.insert(table.lower.clone(), lowest);
            }
            for link in old.foreign_keys(&table.name)? {
                let Some(to) = live.key_of(&link)? else { continue };
                if !may_reuse_ids([live, earlier(&link.parent)], &link.parent)?
                    || to != live.columns(&link.parent, "pk")?
                {
                    continue;
                }
                let ids = suspects(&link.parent)?.into_iter();
                let children = (table.lower.clone(), link.from.clone());
                let mut tie = Tie::fixed(children, true, Reason::ParentReplaced);
                tie.parent = Some(link.parent.clone());
                tie.values.extend(ids.map(|id| linking_hash(&[ValueRef::Integer(id)], &[0])));
                let highest = highest_reference(table, &link.from, &tie.values)?;
                facts.parent_guards.extend(parent_guard(live, &link.parent, &to, highest)?);
                facts.ties.0.push(tie);
            }
        }
        Ok(Some(facts))
    }
}
