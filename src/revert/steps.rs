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
    RemedySearch, RevertDoubts, RevertError, RevertOptions, RevertPlan, RevertTarget,
};
use crate::compare::report as differences;
use crate::db::history::LoggedStatement;
use crate::db::virtual_file::ScratchCopy;

/// With `--conflicts`, a script that a concurrent write has invalidated is regenerated, up to this
/// many attempts. On a node that happens at most once, because other writes are then blocked.
pub(crate) const ATTEMPTS_MAX: u32 = 4;

pub(crate) struct PlannedRevert {
    pub(crate) plan: RevertPlan,
    pub(crate) requests: RevertedRequests,
    target: RevertTarget,
    rehearsal: RevertRehearsal,
    doubts: RevertDoubts,
    /// Keeps alive the states before and after one request, if only that request is reverted.
    _separated: Option<[ScratchCopy; 2]>,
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
        let mut scratch = || host.scratch().map_err(RevertFailure::Host);
        let (mut following, mut separated) = (Vec::new(), None);
        let request = target.request.filter(|number| (*number, entry.requests.len()) != (1, 1));
        if let Some(number) = request {
            let place = number.checked_sub(1).filter(|place| *place < entry.requests.len());
            let place = place.ok_or(RevertRefusal::NoRequest(target.last))?;
            let files = [scratch()?, scratch()?, scratch()?];
            let [wanted, seen] = separated.insert(entry.separate(place, states, &files)?);
            states = [wanted.path(), seen.path()];
            following = entry.requests.drain(number..).flatten().rev().collect();
            entry.requests.drain(..place);
        }
        let whole_command = options.whole_command;
        let mut plan = RevertPlan::of_entry((target.last, request), states, options)?;
        plan.begin_at(target.first);
        let mut doubts = RevertDoubts::new([scratch()?, scratch()?, scratch()?]);
        let (scratch, script) = (scratch()?, scratch()?);
        let requests = if target.is_range() {
            requests_of_range(target, plan.may_hide_changes(), &mut doubts, source, host)?
        } else {
            entry.requests.iter().flatten().rev().for_each(|change| doubts.note_own(change));
            RevertedRequests::of_entry(entry.requests, plan.may_hide_changes())
        };
        let command = requests.only_command().filter(|_| whole_command);
        let rehearsal =
            RevertRehearsal { target, command, following, scratch, script, known: None };
        Ok(Self {
            plan,
            requests,
            target,
            rehearsal,
            doubts,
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
        let Self { plan, rehearsal, doubts, .. } = self;
        let mut live = rehearsal.prepare(plan, source, host)?;
        // The response to the earlier revert may have been lost, along with its conflicts file.
        if plan.writes_conflicts()
            && let Some(earlier) = plan.reverted_with_file()
            && source.end_before(earlier)
        {
            report.reverted_by = Some(earlier);
            live = rehearsal.prepare(plan, source, host)?;
        }
        if doubts.adopt_recreated(plan, &live)? {
            rehearsal.prepare(plan, source, host)?;
        }
        self.is_rehearsed = !(is_applied_next
            && report.reverted_by.is_none()
            && plan.can_skip_dry_run()
            && plan.write_script(&live, &rehearsal.script).is_ok());
        let tried = if self.is_rehearsed { rehearsal.run(plan, source, host)? } else { Ok(()) };
        source.check_reads()?;
        self.report_preview(report)?;
        self.report_later(report);
        if let Err(why) = tried {
            self.settle(why, source, host, report)?;
            self.report_preview(report)?;
            self.report_later(report);
        }
        if self.plan.writes_conflicts() {
            report.doubts = Some(self.doubts.counts(&self.plan)?);
        }
        Ok(())
    }

    /// Excludes the conflicting rows from the plan after the dry run has failed with `error`.
    /// Without `--conflicts`, it only counts them for the refusal, and looks for another remedy if
    /// that option would revert nothing.
    fn settle<H: RevertHost>(
        &mut self,
        why: RevertError,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        let Self { plan, rehearsal, doubts, .. } = self;
        if !plan.can_settle(&why) {
            return Err(why.into());
        }
        let search = RemedySearch::new(plan, &why);
        let settled =
            doubts.settle(plan, &why, |plan| rehearsal.prepare_and_run(plan, source, host));
        source.check_reads()?;
        let counts = settled.and_then(|()| Ok(doubts.counts(plan)?));
        // If only schema definitions conflict, `--conflicts` has nothing to do.
        report.doubts =
            counts.as_ref().ok().copied().filter(|it| it.in_doubt > 0 || !plan.is_empty());
        if plan.writes_conflicts() {
            return if counts.map(|_| report.doubts.is_some())? { Ok(()) } else { Err(why.into()) };
        }
        if report.doubts.is_some() && plan.is_empty() {
            report.remedy = Some(search.finish(plan, |plan| {
                matches!(rehearsal.prepare_and_run(plan, source, host), Ok(Ok(())))
            }));
        }
        Err(why.into())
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
        let mut attempts =
            if writes_file { ATTEMPTS_MAX } else { 1 + u32::from(!self.is_rehearsed) };
        loop {
            attempts -= 1;
            match self.attempt(source, host, report) {
                Err(RevertFailure::Refused(why)) if why.may_be_outdated() => {
                    if attempts == 0 {
                        report.is_outdated = true;
                        return Err(why.into());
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

    fn attempt<H: RevertHost>(
        &mut self,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        let has_work = self.has_work(report) || !self.plan.writes_conflicts();
        let Self { plan, rehearsal, doubts, .. } = self;
        if has_work
            && !rehearsal.knows(source.newest())
            && !rehearsal.read_later(plan, source, host, None)?
        {
            return Err(RevertRefusal::Outdated.into());
        }
        source.discard_live();
        if plan.writes_conflicts() {
            host.begin_step("writing the rows in doubt")?;
            let file = doubts.write_file(plan, &source.live(host)?);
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
        let holds = if rehearsal.knows(previous) {
            Ok(true)
        } else {
            let caught_up = source.catch_up::<H>();
            caught_up
                .and_then(|end| rehearsal.read_later(plan, source, host, previous.or(Some(end))))
        };
        self.report_later(report);
        let why = match holds {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(RevertRefusal::Overtaken(self.target).into()),
            Err(RevertFailure::Refused(why)) => why.to_string(),
            Err(RevertFailure::Host(why)) => H::describe(why),
        };
        Err(RevertRefusal::Unchecked { target: self.target, why }.into())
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

fn requests_of_range<H: RevertHost>(
    target: RevertTarget,
    may_hide_changes: bool,
    doubts: &mut RevertDoubts,
    source: &RevertSource,
    host: &mut H,
) -> HostResult<RevertedRequests, H> {
    let (mut all, mut backwards) = (RevertedRequests::default(), Vec::new());
    let mut count = |request: &mut Vec<LoggedStatement>| {
        all.count(request.drain(..).rev().collect(), may_hide_changes);
    };
    source.visit((target.first - 1, target.last), host, &mut |change| {
        if backwards.last().is_some_and(|later| !change.is_of_same_request(later)) {
            count(&mut backwards);
        }
        doubts.note_own(&change);
        backwards.push(change);
    })?;
    count(&mut backwards);
    Ok(all)
}
