//! Rehearses a revert before it is applied.
//!
//! A plan (`RevertPlan`) initially knows only the states before and after the reverted entries. A
//! rehearsal passes it the statements written since, and then dry-runs its SQL script on a
//! disposable copy of the live database. `steps` reads the later writes again just before and after
//! the real script runs, to detect a concurrent write that invalidates it.

use std::path::PathBuf;

use super::requests::command_of;
use super::source::{HostResult, RevertHost, RevertSource};
use super::sql::{RevertError, RevertPlan, RevertTarget};
use crate::engine::db::history::LoggedStatement;
use crate::replication::command::sender::CommandId;

pub(super) struct RevertRehearsal {
    pub(super) target: RevertTarget,
    /// The client command that is being reverted as a whole, if any.
    pub(super) command: Option<CommandId>,
    /// The statements of the same entry that came after the reverted request, newest first.
    pub(super) following: Vec<LoggedStatement>,
    /// The temporary file in which later statements are replayed.
    pub(super) replay_file: PathBuf,
    /// The temporary file to which the SQL script is written.
    pub(super) script: PathBuf,
    /// The last entry of the undo log that the plan has taken into account.
    pub(super) last_read: Option<u64>,
}

impl RevertRehearsal {
    /// Passes the later writes to the plan, and returns the path of the live database's copy.
    pub(super) fn prepare<H: RevertHost>(
        &mut self,
        plan: &mut RevertPlan,
        source: &mut RevertSource,
        host: &mut H,
    ) -> HostResult<PathBuf, H> {
        host.begin_step("reading the later writes")?;
        let live = source.live(host)?;
        self.read_later(plan, source, host, None)?;
        Ok(live)
    }

    /// Writes the script and dry-runs it. [`Self::prepare`] must have run. The inner result is the
    /// outcome of the dry run.
    pub(super) fn run<H: RevertHost>(
        &self,
        plan: &mut RevertPlan,
        source: &mut RevertSource,
        host: &mut H,
    ) -> HostResult<Result<(), RevertError>, H> {
        host.begin_step(&format!("rehearsing {} rows", plan.rows()))?;
        let live = source.live(host)?;
        let mut outcome = plan.dry_run(&live, &self.script);
        // Only the dry run shows which rows are left unchanged.
        if matches!(outcome, Ok(()) | Err(RevertError::Hidden(_))) {
            outcome = plan.preview.recount(&live).and(outcome);
        }
        source.check_reads()?;
        // After a conflict the script has been rolled back, so the copy can be reused.
        if !matches!(outcome, Err(RevertError::Conflicts { .. })) {
            source.discard_live();
        }
        Ok(outcome)
    }

    /// Rehearses a plan that has been regenerated.
    pub(super) fn prepare_and_run<H: RevertHost>(
        &mut self,
        plan: &mut RevertPlan,
        source: &mut RevertSource,
        host: &mut H,
    ) -> HostResult<Result<(), RevertError>, H> {
        self.prepare(plan, source, host)?;
        self.run(plan, source, host)
    }

    /// Whether `entry` is exactly the last entry that the plan has taken into account.
    pub(super) fn has_read_up_to(&self, entry: Option<u64>) -> bool {
        entry.is_some() && entry == self.last_read
    }

    /// Passes the later writes to the plan, and returns whether its script is still valid. Once the
    /// script has been applied, only the writes up to the entry `before_script` count.
    pub(super) fn read_later<H: RevertHost>(
        &mut self,
        plan: &mut RevertPlan,
        source: &RevertSource,
        host: &mut H,
        before_script: Option<u64>,
    ) -> HostResult<bool, H> {
        let Self { command, following, replay_file: scratch, target, last_read: known, .. } = self;
        // A request of the reverted command that changed nothing has nothing to revert, and must
        // not be preserved as a later write either.
        let is_reverted_too = |change: &LoggedStatement| {
            command.is_some()
                && (change.is_unchanged || !change.may_have_changed())
                && command_of(std::slice::from_ref(change)) == *command
        };
        *known = source.newest().map(|newest| before_script.unwrap_or(newest));
        plan.use_undo_log(source.undo_log().cloned(), known.unwrap_or(0), source.undone());
        // The statements arrive newest first. Once the script has been applied, `counts` stays
        // false until the script's own comment has been passed.
        let (comment, mut counts) = (plan.comment(), before_script.is_none());
        let is_valid = plan.read_later(scratch, |record| -> HostResult<(), H> {
            source.visit((target.last, u64::MAX), host, &mut |change| {
                if counts && !is_reverted_too(&change) {
                    record(&change);
                }
                counts |= change.script_comment() == Some(&comment);
            })?;
            following.iter().filter(|change| !is_reverted_too(change)).for_each(record);
            Ok(())
        });
        source.check_reads()?;
        Ok(is_valid??)
    }
}
