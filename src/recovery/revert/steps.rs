//! Drives a revert through its three steps, each of which adds to the `RevertReport`.
//!
//! 1. `PlannedRevert::new` compares the states before and after the target entries.
//! 2. `rehearse` reads the later writes, generates the SQL script and dry-runs it on a copy of the
//!    live database.
//! 3. `apply` runs the script on the cluster, or in an application's file.
//!
//! Other clients may write between these steps. `apply` therefore reads the newest writes before
//! the script runs, and once more afterwards if another entry came just before it.

use std::io::Write as _;
use std::path::PathBuf;

use super::entry_rows::EntryRows;
use super::refusal::{RevertFailure, RevertRefusal};
use super::report::RevertReport;
use super::requests::{RevertedRequests, command_of};
use super::source::{HostResult, RevertHost, RevertSource};
use super::sql::{DryRun, Rehearsed, RevertError, RevertOptions, RevertPlan, RevertTarget};
use crate::engine::compare::report as differences;
use crate::engine::history::LoggedStatement;
use crate::engine::virtual_file::TempCopy;

/// A script that a concurrent write has invalidated is regenerated, up to this many attempts. In a
/// revert, other writes are blocked from the first attempt on.
pub(crate) const ATTEMPTS_MAX: u32 = 4;

pub(crate) struct PlannedRevert {
    plan: RevertPlan,
    pub(crate) requests: RevertedRequests,
    target: RevertTarget,
    options: RevertOptions,
    /// The statements of the same entry that came after the reverted request, newest first.
    following: Vec<LoggedStatement>,
    /// The temporary files for the script and for the conflicts.
    files: [PathBuf; 2],
    rehearsed: Option<Rehearsed>,
    /// The last entry of the undo log that the plan has taken into account.
    last_read: Option<u64>,
    /// Keeps alive the states before and after one request, if only that request is reverted.
    _separated: Option<[TempCopy; 2]>,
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
        // VACUUM changes only row ids.
        let is_maintenance =
            |change: &LoggedStatement| change.is_recorded() && !change.may_have_changed();
        if !target.is_range()
            && !entry.requests.is_empty()
            && entry.requests.iter().flatten().all(is_maintenance)
        {
            return Err(RevertError::Nothing.into());
        }
        let part = RevertTarget { request, ..target };
        let mut plan = RevertPlan::for_entry(part, states, entry.foreign_keys, &options.tables)?;
        let files = [temp_file()?, temp_file()?];
        let requests = if source.is_file() {
            plan.aim_at_file();
            let rows = if options.tables.is_empty() {
                EntryRows::from_inverse(&plan.preview)
            } else {
                // The user may have left out a table because it cannot be compared.
                EntryRows::count(states).unwrap_or_default()
            };
            RevertedRequests::for_file(&rows)
        } else if target.is_range() {
            requests_of_range(target, plan.may_hide_changes(), source, host)?
        } else {
            RevertedRequests::for_entry(entry.requests, plan.may_hide_changes())
        };
        Ok(Self {
            plan,
            requests,
            target,
            options,
            following,
            files,
            rehearsed: None,
            last_read: None,
            _separated: separated,
        })
    }

    /// Returns the names of the tables that the revert changes.
    pub(crate) fn tables(&self) -> Vec<String> {
        self.plan.preview.tables().map(|table| table.name.clone()).collect()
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

    /// Writes the script and checks that it works on the live data, without modifying that data.
    pub(crate) fn rehearse<H: RevertHost>(
        &mut self,
        dry_run: DryRun,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        host.begin_step("reading the later writes")?;
        self.read_later(source, host, None)?;
        // The response to the earlier revert may have been lost, along with its conflicts file.
        if let Some(earlier) = self.plan.reverted_with_file()
            && self.options.conflicts
            && source.end_before(earlier)
        {
            report.reverted_by = Some(earlier);
            self.plan.forget_later();
            self.read_later(source, host, None)?;
        }
        host.begin_step(&format!("rehearsing {} rows", self.plan.rows()))?;
        let live = source.live(host)?;
        let files = [live.as_path(), &self.files[0]];
        // Without the dry run, a row that a constraint refuses would be missing from the file.
        let dry_run = if self.options.conflicts { DryRun::Always } else { dry_run };
        let rehearsed = self.plan.rehearse(&self.options, files, dry_run);
        source.check_reads()?;
        self.report_preview(rehearsed.as_ref().ok(), report)?;
        let (rehearsed, error) = match rehearsed.map(|done| (done.check(&self.options), done)) {
            Ok((Ok(()), done)) => {
                self.rehearsed = Some(done);
                return Ok(());
            }
            Ok((Err(error), done)) => (Some(done), error),
            Err(error) => (None, error),
        };
        if matches!(error, RevertError::Conflicts(_) | RevertError::Failed(_)) {
            host.begin_step("looking for a way around the conflicts")?;
            report.remedies = self.plan.find_remedies(&self.options, files, rehearsed.as_ref());
            report.old_table = self.plan.old_table().map(str::to_owned);
            source.check_reads()?;
        }
        Err(error.into())
    }

    /// Passes the new later writes to the plan, and returns whether its script is still valid. Once
    /// the script has been applied, only the writes before its `comment` count.
    fn read_later<H: RevertHost>(
        &mut self,
        source: &mut RevertSource,
        host: &mut H,
        comment: Option<&str>,
    ) -> HostResult<bool, H> {
        let live = source.live(host)?;
        let command = self.requests.only_command().filter(|_| self.options.whole_command);
        // A request of the reverted command that changed nothing has nothing to revert, and must
        // not be preserved as a later write either.
        let is_reverted_too = |change: &LoggedStatement| {
            command.is_some()
                && (change.is_unchanged || !change.may_have_changed())
                && command_of(std::slice::from_ref(change)) == command
        };
        let Self { plan, target, following, .. } = self;
        let is_valid = plan.read_later(&live, &mut |known, record| -> HostResult<(), H> {
            let mut counts = comment.is_none();
            source.visit((known.max(target.last), u64::MAX), host, &mut |change| {
                if counts && !is_reverted_too(&change) {
                    record(&change);
                }
                counts |= change.script_comment() == comment;
            })?;
            following
                .iter()
                .filter(|change| known == 0 && !is_reverted_too(change))
                .for_each(record);
            Ok(())
        });
        self.last_read = source.newest();
        source.check_reads()?;
        Ok(is_valid??)
    }

    /// Runs the script. If writes during the rehearsal or the user's confirmation have invalidated
    /// it, it is generated again.
    pub(crate) fn apply<H: RevertHost>(
        &mut self,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        for attempts_left in (0..ATTEMPTS_MAX).rev() {
            if report.reverted_by.is_none() {
                host.hold_writes()?;
            }
            source.check(self.target, host)?;
            match self.attempt(source, host, report) {
                Err(RevertFailure::Refused(RevertRefusal::Script(RevertError::Outdated(_))))
                    if attempts_left > 0 => {}
                done => return done,
            }
            source.discard_live();
            self.rehearse(DryRun::Always, source, host, report)?;
        }
        Ok(())
    }

    /// Runs the script once, unless later writes have invalidated it, and checks them again
    /// afterwards. With `--conflicts`, it first stores the conflicts file.
    fn attempt<H: RevertHost>(
        &mut self,
        source: &mut RevertSource,
        host: &mut H,
        report: &mut RevertReport,
    ) -> HostResult<(), H> {
        let is_current = self.last_read.is_some() && self.last_read == source.newest();
        if !is_current && !self.read_later(source, host, None)? {
            // They were read with an outdated schema.
            self.plan.forget_later();
            return Err(RevertError::Outdated(
                "a write since the preview concerns its rows".to_owned(),
            )
            .into());
        }
        let rehearsed = self.rehearsed.take().ok_or(RevertRefusal::Outdated)?;
        if self.options.conflicts {
            host.begin_step("writing the conflicting rows")?;
            let file = self.plan.write_conflicts(&rehearsed, [&source.live(host)?, &self.files[1]]);
            source.check_reads()?;
            host.keep_conflicts(file?)?;
            if rehearsed.is_empty || report.reverted_by.is_some() {
                return Ok(());
            }
        }
        host.begin_step(&format!("writing {} rows", rehearsed.counts.proved))?;
        let entry = host.apply(&self.files[0], &rehearsed)?;
        report.is_reverted = true;
        if entry.is_some() && entry == self.last_read.map(|last| last + 1) {
            return Ok(());
        }
        // A write that invalidates the script may also have been committed just before it.
        let is_valid = source
            .catch_up::<H>()
            .and_then(|_| self.read_later(source, host, Some(&rehearsed.comment)));
        let reason = match is_valid {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(RevertRefusal::ConcurrentWrite(self.target).into()),
            Err(RevertFailure::Refused(error)) => error.to_string(),
            Err(RevertFailure::Host(error)) => H::describe(error),
        };
        Err(RevertRefusal::Unchecked { target: self.target, reason }.into())
    }

    /// Reports what the script does or, without one, what the target has changed.
    fn report_preview(
        &self,
        rehearsed: Option<&Rehearsed>,
        report: &mut RevertReport,
    ) -> Result<(), RevertError> {
        let (mut text, fields, preview) =
            (Vec::new(), report.fields.get_or_insert_default(), &self.plan.preview);
        let changes = rehearsed.map_or(&preview.differences, |done| &done.differences);
        let object = if self.target.is_range() { "them" } else { "it" };
        writeln!(text, "{}:\n{}reverting {object}:", self.target, self.requests.lines())?;
        differences::write_lists(changes, &preview.pragmas, &mut text)?;
        if changes.is_empty() && preview.pragmas.is_empty() {
            writeln!(text, "  changes nothing")?;
        }
        report.preview = String::from_utf8_lossy(&text).into_owned();
        fields.changes = Some(differences::describe_lists(changes, &preview.pragmas));
        fields.doubtful_statements = rehearsed.map(|done| done.statements.clone());
        fields.new_ids = rehearsed.map(|done| done.new_ids.clone());
        report.differences.clone_from(changes);
        let counts = rehearsed.map(|done| done.counts);
        report.doubts = counts.filter(|counts| self.options.conflicts || counts.has_conflicts());
        // The checksum omits the rows, because the user has agreed to leave conflicting rows
        // unchanged, and each write by the application may add one.
        if self.options.conflicts {
            text.clear();
        }
        // The requests include their times, which distinguish them from those of another timeline.
        write!(text, "{}", fields.requests)?;
        report.shown = format!("{:08x}", crc32c::crc32c(&text));
        Ok(())
    }
}

/// Collects the requests of a range of entries.
fn requests_of_range<H: RevertHost>(
    target: RevertTarget,
    may_hide_changes: bool,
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
        backwards.push(change);
    })?;
    count(&mut backwards);
    Ok(requests)
}
