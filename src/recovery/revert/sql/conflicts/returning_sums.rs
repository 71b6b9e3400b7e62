//! Keeps a trigger-maintained sum consistent with its source rows when a restore or a revert with
//! `--conflicts` reinserts the row that holds the sum.
//!
//! A deleted invoice comes back with the total that it has in the backup. If one of its lines is
//! excluded as conflicting, that total is too high. The trial in `triggers` cannot detect this,
//! because it compares sums with the live database, where the invoice does not exist.
//!
//! The patch (which gives excluded rows their live version in a copy of the backup) therefore has
//! to subtract the line by firing the DELETE trigger. It does so anyway for a line that is missing
//! from the live database. A line whose key now belongs to another invoice would only be updated,
//! so it is deleted and inserted instead. If no DELETE trigger maintains the total, the invoice is
//! excluded together with the line.

use super::super::staging::differs;
use super::super::suspects::RowVersion::Wrong;
use super::ledger::{LedgerTable, RowLedger};
use super::ties::RowTies;
use super::triggers::{EffectKind, TriggerEffect};
use crate::engine::compare::schema::WriteVerb;

impl RowLedger {
    /// Prepares a patch in which the triggers of `effects` run. Only a restore needs `sum_links`,
    /// because a revert deletes such source rows anyway.
    pub(super) fn protect_returning_sums(
        &mut self,
        ties: &mut RowTies,
        effects: &[TriggerEffect],
        is_restore: bool,
    ) {
        for effect in effects.iter().filter(|effect| matches!(effect.kind, EffectKind::Column(_))) {
            let removes_share = |other: &TriggerEffect| {
                other.event == WriteVerb::Delete
                    && (&other.source, &other.target) == (&effect.source, &effect.target)
                    && other.kind == effect.kind
            };
            if effect.event == WriteVerb::Insert && !effects.iter().any(removes_share) {
                ties.keep_target_with_sources(self, effect);
            }
            let is_source =
                |table: &&mut LedgerTable| table.name.eq_ignore_ascii_case(&effect.source);
            if is_restore
                && effect.event == WriteVerb::Delete
                && let Some(source) = self.tables.iter_mut().find(is_source)
            {
                // Without a known link, any column may select the row that holds the sum.
                let columns = effect
                    .link
                    .as_ref()
                    .map_or(&source.shape.columns, |[source_columns, _]| source_columns);
                let shared = columns.iter().filter(|name| source.shape.position(name).is_some());
                source.sum_links.extend(shared.cloned());
            }
        }
    }

    /// Deletes the conflicting rows whose live version counts towards another sum. The patch then
    /// inserts that version. Returns the number of deleted rows.
    pub(super) fn delete_relinked(&self, table: &LedgerTable) -> rusqlite::Result<usize> {
        if table.sum_links.is_empty() || !table.has(Wrong) {
            return Ok(0);
        }
        let has_changed = |name: &String| differs(&format!("m.{name}"), &format!("w.{name}"));
        let tests: Vec<_> = table.sum_links.iter().map(has_changed).collect();
        let sql = format!(
            "DELETE FROM main.{name} AS l WHERE ({}) IN (
               SELECT {} FROM {} CROSS JOIN main.{name} m ON {}
               WHERE r.reason NOTNULL AND r.has_old AND ({}))",
            table.key_of("l").join(","),
            table.key_of("m").join(","),
            table.joined("r", Wrong, "w"),
            table.key_match("m", "r"),
            tests.join(" OR "),
            name = table.shape.name,
        );
        self.connection.execute(&sql, [])
    }
}
