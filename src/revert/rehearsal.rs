//! Shows a plan the later writes, and tries its script on a view of the live database.

use std::path::PathBuf;

use super::requests::command_of;
use super::source::{HostResult, RevertHost, RevertSource};
use super::sql::{RevertError, RevertPlan, RevertTarget};
use crate::command::sender::CommandId;
use crate::db::history::LoggedStatement;

pub(super) struct RevertRehearsal {
    pub(super) target: RevertTarget,
    /// The command that is reverted as a whole, if any.
    pub(super) command: Option<CommandId>,
    /// The statements of the same entry that came after the request, the newest first.
    pub(super) following: Vec<LoggedStatement>,
    /// The file in which later statements run again.
    pub(super) scratch: PathBuf,
    pub(super) script: PathBuf,
    /// The last entry of the local past that the plan knows.
    pub(super) known: Option<u64>,
}

impl RevertRehearsal {
    /// Returns the live database, and shows the plan what has led to it.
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

    /// Writes the script and tries it. [`Self::prepare`] must have run.
    pub(super) fn run<H: RevertHost>(
        &self,
        plan: &mut RevertPlan,
        source: &mut RevertSource,
        host: &mut H,
    ) -> HostResult<Result<(), RevertError>, H> {
        host.begin_step(&format!("rehearsing {} rows", plan.rows()))?;
        let live = source.live(host)?;
        let mut tried = plan.dry_run(&live, &self.script);
        // Only the rehearsal shows which rows stay as they are.
        if matches!(tried, Ok(()) | Err(RevertError::Hidden(_))) {
            tried = plan.preview.recount(&live).and(tried);
        }
        source.check_reads()?;
        // After a conflict, the script has been rolled back.
        if !matches!(tried, Err(RevertError::Conflicts { .. })) {
            source.discard_live();
        }
        Ok(tried)
    }

    /// Rehearses a plan that has been made again.
    pub(super) fn prepare_and_run<H: RevertHost>(
        &mut self,
        plan: &mut RevertPlan,
        source: &mut RevertSource,
        host: &mut H,
    ) -> HostResult<Result<(), RevertError>, H> {
        self.prepare(plan, source, host)?;
        self.run(plan, source, host)
    }

    pub(super) fn knows(&self, entry: Option<u64>) -> bool {
        entry.is_some() && entry == self.known
    }

    /// Shows the later writes to the plan, and returns whether its script still holds. Once that
    /// has run, only the writes count that came `before_script`.
    pub(super) fn read_later<H: RevertHost>(
        &mut self,
        plan: &mut RevertPlan,
        source: &RevertSource,
        host: &mut H,
        before_script: Option<u64>,
    ) -> HostResult<bool, H> {
        let Self { command, following, scratch, target, known, .. } = self;
        // Such a request has no changes to revert, and its intent goes with its command.
        let is_reverted_too = |change: &LoggedStatement| {
            command.is_some()
                && (change.is_unchanged || !change.may_have_changed())
                && command_of(std::slice::from_ref(change)) == *command
        };
        *known = source.newest().map(|newest| before_script.unwrap_or(newest));
        plan.use_past(source.local_past().cloned(), known.unwrap_or(0), source.undone());
        let (comment, mut counts) = (plan.comment(), before_script.is_none());
        let holds = plan.read_later(scratch, |note| -> HostResult<(), H> {
            source.visit((target.last, u64::MAX), host, &mut |change| {
                if counts && !is_reverted_too(&change) {
                    note(&change);
                }
                counts |= change.own_comment() == Some(&comment);
            })?;
            following.iter().filter(|change| !is_reverted_too(change)).for_each(note);
            Ok(())
        });
        source.check_reads()?;
        Ok(holds??)
    }
}
