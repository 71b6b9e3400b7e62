//! Drives a revert through its three steps, each of which adds to the `RevertReport`.
//!
//! 1. `PlannedRevert::new` compares the states before and after the target entries.
//! 2. `rehearse` generates the SQL script and dry-runs it on a copy of the live database. With
//!    `--conflicts`, it excludes conflicting rows until the script succeeds.
//! 3. `apply` runs the script on the cluster.
//!
//! Other clients may write between these steps. `apply` therefore reads the later writes again
//! before the script runs, and once more afterwards if another entry came just before it.

use std::io::Write as _;

use super::refusal::{RevertFailure, RevertRefusal};
use super::rehearsal::RevertRehearsal;
use super::report::RevertReport;
use super::requests::RevertedRequests;
use super::source::{HostResult, RevertHost, RevertSource};
use super::sql::{
    ConflictTracker, RemedySearch, RevertError, RevertOptions, RevertPlan, RevertTarget,
};
use crate::engine::compare::report as differences;
use crate::engine::db::history::LoggedStatement;
use crate::engine::db::virtual_file::TempCopy;

/// With `--conflicts`, a script that a concurrent write has invalidated is regenerated, up to this
/// many attempts. On a node that happens at most once, because other writes are then blocked.
pub(crate) const ATTEMPTS_MAX: u32 = 4;

pub(crate) struct PlannedRevert {
    pub(crate) plan: RevertPlan,
    pub(crate) requests: RevertedRequests,
    target: RevertTarget,
    rehearsal: RevertRehearsal,
    conflicts: ConflictTracker,
    /// Keeps alive the states before and after one request, if only that request is reverted.
    _separated: Option<[TempCopy; 2]>,
    /// False if the script was written without a dry run.
    is_rehearsed: bool,
}

impl PlannedRevert {
    /// Finds what the target has changed. [`RevertSource::check`] must have succeeded.
    pub(crate) fn new<H: RevertHost>(
        target: RevertTarget,
        options: RevertOptions,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<Self, H> {
        host.begin_step("comparing")?;
        let planned = Self::compare(target, options, source, host);
        source.check_reads()?;
        let planned = planned?;
        let fields = report.fields.get_or_insert_default();
        fields.requests = planned.requests.to_json();
        fields.changes = Some(differences::describe(&planned.plan.preview));
        Ok(planned)
    }

    fn compare<H: RevertHost>(
        target: RevertTarget,
        options: RevertOptions,
        source: &mut RevertSource,
        host: &mut H,
    ) -> HostResult<Self, H> {
        let [before, after] = source.states(target, host)?;
        let mut states = [before.as_path(), after.as_path()];
        let mut entry = source.requests::<H>(target.last)?;
        let mut temp_file = || host.temp_path().map_err(RevertFailure::Host);
        let (mut following, mut separated) = (Vec::new(), None);
        let request = target.request.filter(|number| (*number, entry.requests.len()) != (1, 1));
        if let Some(number) = request {
            let index = number.checked_sub(1).filter(|index| *index < entry.requests.len());
            let index = index.ok_or(RevertRefusal::NoRequest(target.last))?;
            let files = [temp_file()?, temp_file()?, temp_file()?];
            let [wanted, seen] = separated.insert(entry.separate(index, states, &files)?);
            states = [wanted.path(), seen.path()];
            following = entry.requests.drain(number..).flatten().rev().collect();
            entry.requests.drain(..index);
        }
        let whole_command = options.whole_command;
        let mut plan = RevertPlan::for_entry((target.last, request), states, options)?;
        plan.begin_at(target.first);
        let mut conflicts = ConflictTracker::new([temp_file()?, temp_file()?, temp_file()?]);
        let (replay_file, script) = (temp_file()?, temp_file()?);
        let requests = if target.is_range() {
            requests_of_range(target, plan.may_hide_changes(), &mut conflicts, source, host)?
        } else {
            entry
                .requests
                .iter()
                .flatten()
                .rev()
                .for_each(|change| conflicts.record_reverted(change));
            RevertedRequests::for_entry(entry.requests, plan.may_hide_changes())
        };
        let command = requests.only_command().filter(|_| whole_command);
        let rehearsal =
            RevertRehearsal { target, command, following, replay_file, script, last_read: None };
        Ok(Self {
            plan,
            requests,
            target,
            rehearsal,
            conflicts,
            _separated: separated,
            is_rehearsed: false,
        })
    }

    /// Refuses if the target includes requests that may come from different senders.
    pub(crate) fn check_unshared(&self) -> Result<(), RevertRefusal> {
        let lines = self.requests.lines();
        if !self.requests.is_shared() {
            Ok(())
        } else if self.target.is_range() {
            Err(RevertRefusal::Mixed { lines, first: self.target.first })
        } else {
            Err(RevertRefusal::Shared(lines))
        }
    }

    /// Writes the script and checks that it works on the live data, without modifying that data. If
    /// `is_applied_next`, the dry run of a large script may be skipped.
    pub(crate) fn rehearse<H: RevertHost>(
        &mut self,
        is_applied_next: bool,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        let Self { plan, rehearsal, conflicts, .. } = self;
        let mut live = rehearsal.prepare(plan, source, host)?;
        // The response to the earlier revert may have been lost, along with its conflicts file.
        if plan.writes_conflicts()
            && let Some(earlier) = plan.reverted_with_file()
            && source.end_before(earlier)
        {
            report.reverted_by = Some(earlier);
            live = rehearsal.prepare(plan, source, host)?;
        }
        if conflicts.adopt_recreated(plan, &live)? {
            rehearsal.prepare(plan, source, host)?;
        }
        self.is_rehearsed = !(is_applied_next
            && report.reverted_by.is_none()
            && plan.can_skip_dry_run()
            && plan.write_script(&live, &rehearsal.script).is_ok());
        let outcome = if self.is_rehearsed { rehearsal.run(plan, source, host)? } else { Ok(()) };
        source.check_reads()?;
        self.report_preview(report)?;
        self.report_later(report);
        if let Err(error) = outcome {
            self.exclude_conflicts(error, source, host, report)?;
            self.report_preview(report)?;
            self.report_later(report);
        }
        if self.plan.writes_conflicts() {
            report.doubts = Some(self.conflicts.counts(&self.plan)?);
        }
        Ok(())
    }

    /// Excludes the conflicting rows from the plan after the dry run has failed with `error`.
    /// Without `--conflicts`, it only counts them for the refusal, and looks for another remedy if
    /// that option would revert nothing.
    fn exclude_conflicts<H: RevertHost>(
        &mut self,
        error: RevertError,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        let Self { plan, rehearsal, conflicts, .. } = self;
        if !plan.can_exclude_rows(&error) {
            return Err(error.into());
        }
        let search = RemedySearch::new(plan, &error);
        let excluded = conflicts
            .exclude_conflicts(plan, &error, |plan| rehearsal.prepare_and_run(plan, source, host));
        source.check_reads()?;
        let counts = excluded.and_then(|()| Ok(conflicts.counts(plan)?));
        // If only schema definitions conflict, `--conflicts` has nothing to do.
        report.doubts =
            counts.as_ref().ok().copied().filter(|counts| counts.in_doubt > 0 || !plan.is_empty());
        if plan.writes_conflicts() {
            return if counts.map(|_| report.doubts.is_some())? {
                Ok(())
            } else {
                Err(error.into())
            };
        }
        if report.doubts.is_some() && plan.is_empty() {
            report.remedy = Some(search.finish(plan, |plan| {
                matches!(rehearsal.prepare_and_run(plan, source, host), Ok(Ok(())))
            }));
        }
        Err(error.into())
    }

    /// Runs the script, unless writes during the rehearsal or the user's confirmation have
    /// invalidated it. [`RevertSource::check`] must have succeeded just before.
    pub(crate) fn apply<H: RevertHost>(
        &mut self,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        let writes_file = self.plan.writes_conflicts();
        if writes_file && self.has_work(report) {
            host.hold_writes()?;
            source.check(self.target, host)?;
        }
        // A script whose dry run was skipped gets a second attempt, which is rehearsed.
        let mut attempts =
            if writes_file { ATTEMPTS_MAX } else { 1 + u32::from(!self.is_rehearsed) };
        loop {
            attempts -= 1;
            match self.attempt(source, host, report) {
                Err(RevertFailure::Refused(error)) if error.may_be_outdated() => {
                    if attempts == 0 {
                        report.is_outdated = true;
                        return Err(error.into());
                    }
                }
                done => return done,
            }
            source.check(self.target, host)?;
            source.discard_live();
            self.plan.renew()?;
            self.rehearse(false, source, host, report)?;
        }
    }

    fn has_work(&self, report: &RevertReport) -> bool {
        report.reverted_by.is_none() && !self.plan.is_empty()
    }

    /// Runs the script once, unless later writes have invalidated it, and checks them again
    /// afterwards. With `--conflicts`, it first stores the conflicts file.
    fn attempt<H: RevertHost>(
        &mut self,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        let has_work = self.has_work(report) || !self.plan.writes_conflicts();
        let Self { plan, rehearsal, conflicts, .. } = self;
        if has_work
            && !rehearsal.has_read_up_to(source.newest())
            && !rehearsal.read_later(plan, source, host, None)?
        {
            return Err(RevertRefusal::Outdated.into());
        }
        source.discard_live();
        if plan.writes_conflicts() {
            host.begin_step("writing the conflicting rows")?;
            let file = conflicts.write_file(plan, &source.live(host)?);
            source.check_reads()?;
            host.keep_conflicts(file?)?;
        }
        if !has_work {
            return Ok(());
        }
        host.begin_step(&format!("writing {} rows", plan.rows()))?;
        report.revert_entry = host.apply(&rehearsal.script)?;
        let previous = report.revert_entry.map(|entry| entry.saturating_sub(1));
        report.is_reverted = true;
        // A write that invalidates the script may also have been committed just before it.
        let is_valid = if rehearsal.has_read_up_to(previous) {
            Ok(true)
        } else {
            let caught_up = source.catch_up::<H>();
            caught_up
                .and_then(|end| rehearsal.read_later(plan, source, host, previous.or(Some(end))))
        };
        self.report_later(report);
        let reason = match is_valid {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(RevertRefusal::ConcurrentWrite(self.target).into()),
            Err(RevertFailure::Refused(error)) => error.to_string(),
            Err(RevertFailure::Host(error)) => H::describe(error),
        };
        Err(RevertRefusal::Unchecked { target: self.target, reason }.into())
    }

    fn report_preview(&self, report: &mut RevertReport) -> Result<(), RevertError> {
        let (mut text, fields) = (Vec::new(), report.fields.get_or_insert_default());
        let object = if self.target.is_range() { "them" } else { "it" };
        writeln!(text, "{}:\n{}reverting {object}:", self.target, self.requests.lines())?;
        differences::write(&self.plan.preview, &mut text)?;
        report.preview = String::from_utf8_lossy(&text).into_owned();
        fields.changes = Some(differences::describe(&self.plan.preview));
        report.differences.clone_from(&self.plan.preview.differences);
        text.extend(self.plan.kept_statements().concat().bytes());
        // The checksum omits the rows, because the user has agreed to leave conflicting rows
        // unchanged, and each write by the application may add one.
        if self.plan.writes_conflicts() {
            text.clear();
        }
        // The requests include their times, which distinguish them from those of another timeline.
        write!(text, "{}", fields.requests)?;
        report.shown = format!("{:08x}", crc32c::crc32c(&text));
        Ok(())
    }

    /// Reports how the revert affects later writes.
    fn report_later(&self, report: &mut RevertReport) {
        let fields = report.fields.get_or_insert_default();
        fields.kept_statements = Some(self.plan.kept_statements());
        fields.doubtful_statements = Some(self.plan.uncertain_statements());
        fields.new_ids = Some(self.plan.new_ids());
    }
}

/// Collects the requests of a range of entries, and also records their statements in `conflicts`.
fn requests_of_range<H: RevertHost>(
    target: RevertTarget,
    may_hide_changes: bool,
    conflicts: &mut ConflictTracker,
    source: &RevertSource,
    host: &mut H,
) -> HostResult<RevertedRequests, H> {
    let (mut requests, mut backwards) = (RevertedRequests::default(), Vec::new());
    let mut count = |request: &mut Vec<LoggedStatement>| {
        requests.count(request.drain(..).rev().collect(), may_hide_changes);
    };
    source.visit((target.first - 1, target.last), host, &mut |change| {
        if backwards.last().is_some_and(|later| !change.is_in_same_request(later)) {
            count(&mut backwards);
        }
        conflicts.record_reverted(&change);
        backwards.push(change);
    })?;
    count(&mut backwards);
    Ok(requests)
}
