//! The steps of a revert: plan it, rehearse it, and apply it. Each adds to the report.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::refusal::{RevertFailure, RevertRefusal};
use super::report::RevertReport;
use super::requests::{RevertedRequests, is_same_request, sql_of};
use super::source::{HostResult, RevertHost, RevertSource};
use crate::db::diff::report as differences;
use crate::db::revert::{RevertError, RevertOptions, RevertPlan, RevertTarget};
use crate::db::virtual_file::ScratchCopy;
use crate::util::json::json;

pub(crate) struct PlannedRevert {
    pub(crate) plan: RevertPlan,
    pub(crate) requests: RevertedRequests,
    target: RevertTarget,
    /// The statements of the same entry that came after the request, the newest first.
    following: Vec<Value>,
    /// The states around that request.
    _separated: Option<[ScratchCopy; 2]>,
    /// The file in which later statements run again.
    scratch: PathBuf,
    /// The last entry of the local past that the plan knows.
    known: Option<u64>,
}

impl PlannedRevert {
    /// Finds what the target has changed. [`RevertSource::check`] must have passed.
    pub(crate) fn new<H: RevertHost>(
        target: RevertTarget,
        options: RevertOptions,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<Self, H> {
        let planned = Self::compare(target, options, source, host);
        source.check_reads()?;
        let planned = planned?;
        report.fields["requests"] = planned.requests.to_json();
        report.fields["changes"] = differences::json(&planned.plan.preview);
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
        let mut plan = RevertPlan::of_entry((target.last, request), states, options)?;
        plan.begin_at(target.first);
        let scratch = scratch()?;
        let requests = if target.is_range() {
            requests_of_range(target, plan.may_hide_changes(), source, host)?
        } else {
            RevertedRequests::of_entry(entry.requests, plan.may_hide_changes())
        };
        Ok(Self { plan, requests, target, following, _separated: separated, scratch, known: None })
    }

    /// Refuses to take back requests together that may be of different people.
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

    /// Returns the file of a script that has worked on the live data, without changing them.
    pub(crate) fn rehearse<H: RevertHost>(
        &mut self,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<PathBuf, H> {
        let (live, script) = (source.live(host)?, host.scratch().map_err(RevertFailure::Host)?);
        self.read_later(source, host, None)?;
        let mut tried = self.plan.dry_run(&live, &script);
        // Only the rehearsal shows which rows stay as they are.
        if matches!(tried, Ok(()) | Err(RevertError::Hidden(_))) {
            tried = self.plan.preview.recount(&live).and(tried);
        }
        source.check_reads()?;
        self.report_preview(report)?;
        tried?;
        self.report_later(report);
        Ok(script)
    }

    /// Runs the script, unless it no longer fits what was written during the rehearsal or a
    /// question. [`RevertSource::check`] must have passed just before.
    pub(crate) fn apply<H: RevertHost>(
        &mut self,
        script: &Path,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        let newest = source.local_past().map(|past| past.newest().entry);
        if !self.knows(newest) && !self.read_later(source, host, None)? {
            return Err(RevertRefusal::Outdated.into());
        }
        let previous = host.apply(script)?.map(|entry| entry.saturating_sub(1));
        report.is_reverted = true;
        // Such a write may also have come just before the script.
        let holds = if self.knows(previous) {
            Ok(true)
        } else {
            let caught_up = source.catch_up::<H>();
            caught_up.and_then(|end| self.read_later(source, host, previous.or(Some(end))))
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

    fn knows(&self, entry: Option<u64>) -> bool {
        entry.is_some() && entry == self.known
    }

    /// Shows the later writes to the plan, and returns whether its script still holds. Once that
    /// has run, only the writes count that came `before_script`.
    fn read_later<H: RevertHost>(
        &mut self,
        source: &RevertSource,
        host: &mut H,
        before_script: Option<u64>,
    ) -> HostResult<bool, H> {
        let Self { plan, following, scratch, target, known, .. } = self;
        *known = source.local_past().map(|past| before_script.unwrap_or(past.newest().entry));
        plan.use_past(source.local_past().cloned(), known.unwrap_or(0));
        let (comment, mut counts) = (plan.comment(), before_script.is_none());
        let holds = plan.read_later(scratch, |note| -> HostResult<(), H> {
            source.visit((target.last, u64::MAX), host, &mut |change| {
                if counts {
                    note(&change);
                }
                counts |= sql_of(&change).starts_with(&comment);
            })?;
            following.iter().for_each(note);
            Ok(())
        });
        source.check_reads()?;
        Ok(holds??)
    }

    fn report_preview(&self, report: &mut RevertReport) -> Result<(), RevertError> {
        let (mut text, fields) = (Vec::new(), &mut report.fields);
        let object = if self.target.is_range() { "them" } else { "it" };
        writeln!(text, "{}:\n{}reverting {object}:", self.target, self.requests.lines())?;
        differences::write(&self.plan.preview, &mut text)?;
        report.preview = String::from_utf8_lossy(&text).into_owned();
        fields["changes"] = differences::json(&self.plan.preview);
        // The requests have their times, which tell them from those of another timeline.
        write!(text, "{}{}", fields["requests"], self.plan.kept_statements().concat())?;
        report.shown = format!("{:08x}", crc32c::crc32c(&text));
        Ok(())
    }

    /// Says what becomes of later writes.
    fn report_later(&self, RevertReport { fields, .. }: &mut RevertReport) {
        fields["kept_statements"] = json!(self.plan.kept_statements());
        fields["doubtful_statements"] = json!(self.plan.uncertain_statements());
        fields["new_ids"] = json!(self.plan.new_ids());
    }
}

fn requests_of_range<H: RevertHost>(
    target: RevertTarget,
    may_hide_changes: bool,
    source: &RevertSource,
    host: &mut H,
) -> HostResult<RevertedRequests, H> {
    let (mut all, mut backwards) = (RevertedRequests::default(), Vec::new());
    let mut count = |request: &mut Vec<Value>| {
        all.count(request.drain(..).rev().collect(), may_hide_changes);
    };
    source.visit((target.first - 1, target.last), host, &mut |change| {
        if backwards.last().is_some_and(|later| !is_same_request(later, &change)) {
            count(&mut backwards);
        }
        backwards.push(change);
    })?;
    count(&mut backwards);
    Ok(all)
}
