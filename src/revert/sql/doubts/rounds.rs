//! The main loop of `--conflicts`, which excludes rows from a plan until its dry run succeeds.
//!
//! Each round marks the rows that caused the last failure in the ledger (the list of changed rows),
//! adds the rows that are tied to them, patches them all into a copy of the wanted state (the state
//! that the revert or restore aims for), and regenerates the plan from that copy. If a round makes
//! no progress, all rows are excluded.

use std::path::{Path, PathBuf};

use super::super::error::{DoubtCounts, RevertError};
use super::super::hidden::StatementList;
use super::super::later_writes::LaterWrites;
use super::super::plan::RevertPlan;
use super::super::target::RevertTarget;
use super::file;
use super::ledger::{RowLedger, open_copy};
use super::ties::RowTies;
use super::triggers::{self, TriggerEffect};
use crate::compare::schema::SchemaObject;
use crate::compare::{self, Change};
use crate::db::history::LoggedStatement;
use crate::db::virtual_file::ScratchCopy;
use crate::storage::checked_file::CheckedFile;

/// Two or three rounds are usual. After this many, all rows are excluded.
const ROUNDS_MAX: u32 = 24;

/// Tracks the rows and later statements that conflict with a revert or a restore of tables.
pub(crate) struct RevertDoubts {
    /// The paths for the copy of the wanted state, the copy of the seen state (the state that the
    /// plan starts from), and the user's conflicts file.
    files: [PathBuf; 3],
    rows: Option<(RowLedger, RowTies, Vec<TriggerEffect>)>,
    /// The statements of the reverted entry itself.
    own: LaterWrites,
    /// A copy of the seen state that includes the dropped tables which have since been recreated.
    recreated: Option<ScratchCopy>,
    statements: StatementList,
    rounds: u32,
}

impl RevertDoubts {
    /// `files` are three paths that the tracker may overwrite.
    pub(crate) fn new(files: [PathBuf; 3]) -> Self {
        Self {
            files,
            rows: None,
            own: LaterWrites::of_entry(&[]),
            recreated: None,
            statements: StatementList::default(),
            rounds: 0,
        }
    }

    /// Records a statement of the reverted entry, as listed in the history.
    pub(crate) fn note_own(&mut self, change: &LoggedStatement) {
        self.own.note(RevertTarget::entry(u64::MAX, None), change);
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
            preview.find(kind, name).is_some_and(|it| it.change() == Change::Added)
        };
        if self.rounds > 0
            || self.recreated.is_some()
            || plan.is_taken_back()
            || !preview.tables().any(|it| it.change() == Change::Added)
        {
            return Ok(false);
        }
        let live = compare::open(live)?;
        let is_back = |it: &&SchemaObject| {
            was_dropped("table", &it.owner)
                && preview.old.find(&it.kind, &it.name).is_none()
                && live.find(&it.kind, &it.name).is_some_and(|now| now.owner == it.owner)
        };
        let back: Vec<_> = preview.new.objects.iter().filter(is_back).collect();
        if back.is_empty() {
            return Ok(false);
        }
        let copy = ScratchCopy::of(&plan.states[1], &self.files[1])?;
        let all: Vec<_> = back.iter().map(|it| it.sql.as_str()).collect();
        open_copy(&copy)?.execute_batch(&all.join(";"))?;
        copy.path().clone_into(&mut plan.states[1]);
        self.recreated = Some(copy);
        plan.renew()?;
        if plan.is_empty() { Err(RevertError::Nothing) } else { Ok(true) }
    }

    /// Shrinks the plan until it is empty, or until `rehearse` finds nothing but statements that
    /// may need repeating. `failure` is the result of the plan's last dry run.
    pub(crate) fn settle<E: From<RevertError>>(
        &mut self,
        plan: &mut RevertPlan,
        failure: &RevertError,
        mut rehearse: impl FnMut(&mut RevertPlan) -> Result<Result<(), RevertError>, E>,
    ) -> Result<(), E> {
        let mut is_new = self.narrow(plan, failure)?;
        while is_new && !plan.is_empty() {
            is_new = match rehearse(plan)? {
                Ok(()) => false,
                Err(why) if plan.can_settle(&why) => self.narrow(plan, &why)?,
                Err(why) => return Err(why.into()),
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
        self.note_statements(plan);
        let only_statements = matches!(failure, RevertError::Hidden(_));
        if only_statements && plan.entry.iter().all(|entry| entry.hidden.doubted.is_empty()) {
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
        plan.options.leaves_rows = true;
        if has_more && self.rounds < ROUNDS_MAX && patch(ledger, ties, effects)? {
            ledger.copy.path().clone_into(&mut plan.states[0]);
            plan.renew()?;
        } else {
            ledger.leave_all(&format!(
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
        let missed: Vec<_> =
            effects.iter().map(|it| it.may_be_missed(plan, &self.own)).collect::<Result<_, _>>()?;
        let are_repeatable =
            !missed.contains(&true) && triggers::are_repeatable(plan, &effects, &self.files[0])?;
        let mut ledger = RowLedger::new(plan, &self.files[0])?;
        ledger.add_triggers(&preview.new, &effects, are_repeatable)?;
        let mut ties = RowTies::find(&ledger, plan, &self.own)?;
        for (effect, is_missed) in effects.iter().zip(missed) {
            let runs = effect.runs(are_repeatable);
            ties.of_trigger(&ledger, effect, runs, preview);
            // DROP TABLE fires no trigger.
            let was_dropped = self.recreated.is_some() || preview.replaces("table", &effect.source);
            // A restore has its own handling for sums in the tables that it does not restore.
            let is_written = plan.entry.is_some() || ledger.find(&effect.target).is_some();
            if !runs && !was_dropped && is_written && (is_missed || effect.may_fire(plan)) {
                ties.of_shared_value(&ledger, effect, preview);
            }
        }
        if are_repeatable {
            ledger.protect_returning_sums(&mut ties, &effects, plan.entry.is_none());
        }
        Ok((ledger, ties, effects))
    }

    fn note_statements(&mut self, plan: &RevertPlan) {
        if let Some(entry) = &plan.entry {
            self.statements.extend(&entry.hidden.uncertain);
        }
    }

    pub(crate) fn counts(&mut self, plan: &RevertPlan) -> Result<DoubtCounts, RevertError> {
        self.note_statements(plan);
        Ok(DoubtCounts {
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
        self.note_statements(plan);
        file::write(&self.files[2], self.rows.as_ref().map(|it| &it.0), &self.statements, live)
    }
}

/// Writes the excluded rows, and all rows tied to them, into the copy of the wanted state. Returns
/// whether that was possible.
fn patch(
    ledger: &RowLedger,
    ties: &mut RowTies,
    effects: &[TriggerEffect],
) -> rusqlite::Result<bool> {
    while ties.follow(ledger)? && ledger.patch()? {
        if ledger.leave_deleted(effects)? == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}
