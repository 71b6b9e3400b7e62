//! The main loop of `--conflicts`, which excludes rows from a plan until its dry run succeeds.
//!
//! Each round marks the rows that caused the last failure in the ledger (the list of changed rows),
//! adds the rows that are tied to them, patches them all into a copy of the wanted state (the state
//! that the revert or restore aims for), and regenerates the plan from that copy. If a round makes
//! no progress, all rows are excluded.

use std::path::{Path, PathBuf};

use super::super::error::{ConflictCounts, RevertError};
use super::super::hidden::StatementList;
use super::super::later_writes::LaterWrites;
use super::super::plan::RevertPlan;
use super::super::target::RevertTarget;
use super::file;
use super::ledger::{RowLedger, open_copy};
use super::ties::RowTies;
use super::triggers::{self, TriggerEffect};
use crate::engine::compare::schema::SchemaObject;
use crate::engine::compare::{self, Change};
use crate::engine::db::history::LoggedStatement;
use crate::engine::db::virtual_file::TempCopy;
use crate::replication::storage::checked_file::CheckedFile;

/// Two or three rounds are usual. After this many, all rows are excluded.
const ROUNDS_MAX: u32 = 24;

/// Tracks the rows and later statements that conflict with a revert or a restore of tables.
pub(crate) struct ConflictTracker {
    /// The paths for the copy of the wanted state, the copy of the seen state (the state that the
    /// plan starts from), and the user's conflicts file.
    files: [PathBuf; 3],
    /// The changed rows, the dependencies among them, and the effects of triggers. `None` until a
    /// round needs them.
    rows: Option<(RowLedger, RowTies, Vec<TriggerEffect>)>,
    /// The statements of the reverted entry itself.
    entry_writes: LaterWrites,
    /// A copy of the seen state that includes the dropped tables which have since been recreated.
    recreated: Option<TempCopy>,
    /// The later statements that may need repeating.
    statements: StatementList,
    rounds: u32,
}

impl ConflictTracker {
    /// `files` are three paths that the tracker may overwrite.
    pub(crate) fn new(files: [PathBuf; 3]) -> Self {
        Self {
            files,
            rows: None,
            entry_writes: LaterWrites::for_entry(&[]),
            recreated: None,
            statements: StatementList::default(),
            rounds: 0,
        }
    }

    /// Records a statement of the reverted entry, as listed in the history.
    pub(crate) fn record_reverted(&mut self, change: &LoggedStatement) {
        self.entry_writes.record(RevertTarget::entry(u64::MAX, None), change);
    }

    /// Treats a dropped table that has since been recreated as if the entry had only deleted its
    /// rows. Returns whether the plan was regenerated.
    pub(crate) fn adopt_recreated(
        &mut self,
        plan: &mut RevertPlan,
        live: &Path,
    ) -> Result<bool, RevertError> {
        let preview = &plan.preview;
        let was_dropped = |kind, name: &str| {
            preview.find(kind, name).is_some_and(|diff| diff.change() == Change::Added)
        };
        if self.rounds > 0
            || self.recreated.is_some()
            || plan.is_already_reverted()
            || !preview.tables().any(|diff| diff.change() == Change::Added)
        {
            return Ok(false);
        }
        let live = compare::open(live)?;
        let is_recreated = |object: &&SchemaObject| {
            was_dropped("table", &object.owner)
                && preview.old.find(&object.kind, &object.name).is_none()
                && live
                    .find(&object.kind, &object.name)
                    .is_some_and(|now| now.owner == object.owner)
        };
        let objects: Vec<_> = preview.new.objects.iter().filter(is_recreated).collect();
        if objects.is_empty() {
            return Ok(false);
        }
        let copy = TempCopy::new(&plan.states[1], &self.files[1])?;
        let definitions: Vec<_> = objects.iter().map(|object| object.sql.as_str()).collect();
        open_copy(&copy)?.execute_batch(&definitions.join(";"))?;
        copy.path().clone_into(&mut plan.states[1]);
        self.recreated = Some(copy);
        plan.renew()?;
        if plan.is_empty() { Err(RevertError::Nothing) } else { Ok(true) }
    }

    /// Shrinks the plan until it is empty, or until `rehearse` finds nothing but statements that
    /// may need repeating. `failure` is the result of the plan's last dry run.
    pub(crate) fn exclude_conflicts<E: From<RevertError>>(
        &mut self,
        plan: &mut RevertPlan,
        failure: &RevertError,
        mut rehearse: impl FnMut(&mut RevertPlan) -> Result<Result<(), RevertError>, E>,
    ) -> Result<(), E> {
        let mut has_changed = self.narrow(plan, failure)?;
        while has_changed && !plan.is_empty() {
            has_changed = match rehearse(plan)? {
                Ok(()) => false,
                Err(error) if plan.can_exclude_rows(&error) => self.narrow(plan, &error)?,
                Err(error) => return Err(error.into()),
            };
        }
        Ok(())
    }

    /// Runs one round of exclusions. Returns whether the plan has changed.
    fn narrow(
        &mut self,
        plan: &mut RevertPlan,
        failure: &RevertError,
    ) -> Result<bool, RevertError> {
        self.record_statements(plan);
        let only_statements = matches!(failure, RevertError::Hidden(_));
        if only_statements && plan.entry.iter().all(|entry| entry.hidden.conflicting.is_empty()) {
            return Ok(false);
        }
        if matches!(failure, RevertError::Failed(_)) && !plan.options.rebuilds_indexes {
            plan.options.rebuilds_indexes = true;
            return Ok(true);
        }
        let rows = match self.rows.take() {
            Some(rows) => rows,
            None => self.list_rows(plan)?,
        };
        let (ledger, ties, effects) = self.rows.insert(rows);
        let has_more = ledger.blame(plan, effects, failure)?;
        if only_statements && !has_more {
            return Ok(false);
        }
        self.rounds += 1;
        plan.options.excludes_rows = true;
        if has_more && self.rounds < ROUNDS_MAX && patch(ledger, ties, effects)? {
            ledger.copy.path().clone_into(&mut plan.states[0]);
            plan.renew()?;
        } else {
            ledger.exclude_all(&format!(
                "nothing can be taken back while this stays: {}",
                failure.first_reason()
            ))?;
            plan.clear();
        }
        Ok(true)
    }

    fn list_rows(
        &self,
        plan: &RevertPlan,
    ) -> Result<(RowLedger, RowTies, Vec<TriggerEffect>), RevertError> {
        let (preview, effects) = (&plan.preview, TriggerEffect::all(&plan.preview.new)?);
        let missed: Vec<_> = effects
            .iter()
            .map(|effect| effect.may_be_missed(plan, &self.entry_writes))
            .collect::<Result<_, _>>()?;
        let are_repeatable =
            !missed.contains(&true) && triggers::are_repeatable(plan, &effects, &self.files[0])?;
        let mut ledger = RowLedger::new(plan, &self.files[0])?;
        ledger.add_triggers(&preview.new, &effects, are_repeatable)?;
        let mut ties = RowTies::find(&ledger, plan, &self.entry_writes)?;
        for (effect, is_missed) in effects.iter().zip(missed) {
            let runs = effect.runs(are_repeatable);
            ties.tie_trigger(&ledger, effect, runs, preview);
            // DROP TABLE fires no trigger.
            let was_dropped = self.recreated.is_some() || preview.replaces("table", &effect.source);
            // A restore has its own handling for sums in the tables that it does not restore.
            let is_written = plan.entry.is_some() || ledger.find(&effect.target).is_some();
            if !runs && !was_dropped && is_written && (is_missed || effect.may_fire(plan)) {
                ties.tie_shared_value(&ledger, effect, preview);
            }
        }
        if are_repeatable {
            ledger.protect_returning_sums(&mut ties, &effects, plan.entry.is_none());
        }
        Ok((ledger, ties, effects))
    }

    fn record_statements(&mut self, plan: &RevertPlan) {
        if let Some(entry) = &plan.entry {
            self.statements.extend(&entry.hidden.uncertain);
        }
    }

    pub(crate) fn counts(&mut self, plan: &RevertPlan) -> Result<ConflictCounts, RevertError> {
        self.record_statements(plan);
        Ok(ConflictCounts {
            proved: plan.rows(),
            in_doubt: self.rows.as_ref().map_or(Ok(0), |(ledger, ..)| ledger.count())?,
            statements: self.statements.in_order().len() as u64,
        })
    }

    /// Writes the user's conflicts file. `live` provides the current values of the excluded rows.
    pub(crate) fn write_file(
        &mut self,
        plan: &RevertPlan,
        live: &Path,
    ) -> Result<CheckedFile, RevertError> {
        self.record_statements(plan);
        file::write(&self.files[2], self.rows.as_ref().map(|rows| &rows.0), &self.statements, live)
    }
}

/// Writes the excluded rows, and all rows tied to them, into the copy of the wanted state. Returns
/// whether that was possible.
fn patch(
    ledger: &RowLedger,
    ties: &mut RowTies,
    effects: &[TriggerEffect],
) -> rusqlite::Result<bool> {
    while ties.propagate(ledger)? && ledger.patch()? {
        if ledger.exclude_deleted(effects)? == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}
