//! `restore --table`: restores individual tables from a file and leaves the others unchanged.
//!
//! The client compares a copy of the live database with the file and shows the differences. It
//! turns them into a SQL script, rehearses (test-runs) the script on the copy, and checks the
//! result. It then sends the script to `/db/load`, which runs a script of any size in one
//! transaction. Guards in the script abort it if the live database has changed since the copy was
//! made. With `--into`, an application's file takes the place of the cluster.
//!
//! If some rows cannot be restored safely, the command changes nothing. With `--conflicts`, it
//! restores the conflict-free rows and writes the conflicting rows to a file. The planning is
//! shared with `crate::recovery::revert`.

use std::io::Write as _;
use std::path::Path;

use serde_json::json;

use super::same_rows::SameRows;
use super::table_copy::{Approval, NewTable};
use super::{RestoreCommand, upload};
use crate::client::application_file::{ApplicationFile, place_of};
use crate::client::connection::SideEffect;
use crate::client::failure::{Failure, Status};
use crate::client::input::CheckedInput;
use crate::client::input::inspect;
use crate::client::input::local::LocalDatabase;
use crate::client::point_in_time::live_cluster;
use crate::client::revert::{ConflictsFile, WaysOn};
use crate::client::sender::results::ResponseBody;
use crate::client::session::{self, Session};
use crate::client::signals::interrupt::TempPath;
use crate::client::sql::followed_tables;
use crate::client::terminal::warn;
use crate::client::{diff, revert};
use crate::common::util::advice::{Advice, advice};
use crate::engine::check::rehearse;
use crate::engine::compare::{Change, DiffError, Purpose, report};
use crate::recovery::restore::Point;
use crate::recovery::revert::{
    ATTEMPTS_MAX, DryRun, Rehearsed, Resolution, RevertError, RevertOptions, RevertPlan,
};

/// A script that has run successfully on a copy of the live database.
struct RehearsedRestore<'r> {
    script: TempPath,
    same_rows: SameRows<'r>,
    result: Rehearsed,
    /// The newest write before that copy was made.
    newest_entry: Option<u64>,
}

/// Where the tables come from, and where they go.
pub(super) struct TableRestore<'r> {
    pub(super) file: &'r LocalDatabase,
    /// The file's position in the log, if it is an earlier state of the database.
    pub(super) moment: Option<Point>,
    pub(super) into: Option<&'r ApplicationFile>,
}

impl RestoreCommand {
    /// Returns `None` without `--as`.
    pub(super) fn new_table<'t>(
        &'t self,
        into: Option<&'t ApplicationFile>,
    ) -> Option<NewTable<'t>> {
        self.new_name.as_ref().map(|name| NewTable::new(name, &self.tables, into))
    }

    pub(super) fn restore_tables(
        &self,
        restore: &TableRestore<'_>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let Some(table) = self.new_table(restore.into) else {
            return self.restore_in_place(restore, session);
        };
        let approval = match (self.dry_run, self.common.yes) {
            (true, _) => Approval::DryRun,
            (false, true) => Approval::Given,
            (false, false) => Approval::Ask,
        };
        table.create(restore.file, approval, self.common.json, session)
    }

    fn restore_in_place(
        &self,
        restore: &TableRestore<'_>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let TableRestore { file, into, .. } = *restore;
        let should_ask = !self.dry_run && !self.common.yes && session::is_interactive()?;
        let reserved = self.conflicts.as_ref().map(|name| ConflictsFile::reserve(name.as_deref()));
        let mut conflicts = reserved.transpose()?.filter(|_| !self.dry_run);
        // A new plan for a whole table would overwrite rows that the user has not been asked about.
        let may_replan = conflicts.is_some() && (self.only_missing || !should_ask);
        // `true`: the first plan shows its preview.
        let mut planned = self.plan(restore, true, conflicts.as_mut(), session)?;
        if self.conflicts.is_some() && (should_ask || self.dry_run) {
            warn(planned.result.counts);
        }
        if !planned.result.is_empty && into.is_none() {
            for table in followed_tables(session, &self.tables) {
                warn(format_args!(
                    "import --follow keeps its position for {table}, and stores no line again. If \
                     newer rows are missing afterwards, import the log into a spare table, and \
                     copy them from there"
                ));
            }
        }
        if self.dry_run {
            return ConflictsFile::predict(planned.result.counts);
        }
        let description =
            format!("{} from {} {}", self.tables.join(", "), file.name, place_of(into, session));
        if should_ask && !planned.result.is_empty {
            session::confirm(&format!("This restores {description}, with the changes above."))?;
            // The script checks only the rows that it writes, and the user may have taken long. A
            // new plan checks the rest, but is not applied, since it may overwrite newer rows.
            if into.is_some() || newest_entry(session) != planned.newest_entry {
                let file = conflicts.as_mut().filter(|_| may_replan);
                let again = self.plan(restore, false, file, session)?;
                if may_replan {
                    planned = again;
                } else if !still_lacks_rows(&planned.result, &again.result) {
                    return Err(refusal("the tables have changed since the preview; try again"));
                }
            }
        }
        let mut attempts = ATTEMPTS_MAX;
        let done = loop {
            if planned.result.is_empty {
                break Ok(());
            }
            attempts -= 1;
            match planned.apply(into, session) {
                Ok(Ok(())) => {
                    session.terminal.remark(format_args!("restored {description}"));
                    break Ok(());
                }
                Ok(Err(RevertError::Outdated(_))) if attempts > 0 && may_replan => {
                    planned = self.plan(restore, false, conflicts.as_mut(), session)?;
                }
                Ok(Err(error)) => return Err(refusal(&error.to_string())),
                Err(failure) if failure.status == Status::Unknown => break Err(failure),
                Err(failure) => return Err(failure),
            }
        };
        done.and(conflicts.map_or(Ok(()), |file| file.publish(planned.result.counts)))
    }

    /// Compares, rehearses and prints the preview. `is_shown` is false on a retry, so that the
    /// preview is not repeated.
    fn plan(
        &self,
        restore: &TableRestore<'_>,
        is_shown: bool,
        conflicts: Option<&mut ConflictsFile>,
        session: &mut Session,
    ) -> Result<RehearsedRestore<'_>, Failure> {
        let TableRestore { file, moment, into } = *restore;
        let (newest_entry, live) = match into {
            Some(into) => (None, self.copy_destination(into, file, session)?),
            None => (newest_entry(session), LocalDatabase::live(session)?),
        };
        let [_, companions @ ..] = rehearse::files(&live.path);
        let _companions = into.is_none().then(|| companions.map(|path| TempPath::new(&path)));
        let waiting = session.terminal.spinner("comparing");
        let since = moment.filter(|_| !self.assume_unaffected && into.is_none());
        let same_rows = SameRows::fetch(since, &self.tables, session);
        let databases = [live.path.as_path(), &file.path];
        let plan_for = |tables: &[String]| self.compare(databases, tables, &same_rows);
        let plan = plan_for(&self.tables).map_err(|error| diff::failure(error, &file.name))?;
        let temp_file = || inspect::make_temp_file(&inspect::temp_file_dir()).map(|(_, path)| path);
        let (script, options) = (temp_file()?, &self.options());
        let files = [live.path.as_path(), script.path()];
        let rehearsed = self.rehearse(&plan, options, files);
        drop(waiting);
        live.check_reads()?;
        let checked =
            rehearsed.map_err(|error| (error, None)).and_then(|done| match done.check(options) {
                Ok(()) => Ok(done),
                Err(error) => Err((error, Some(Box::new(done)))),
            });
        let result = match checked {
            Ok(done) => done,
            Err((error @ RevertError::File(_), _)) => return Err(self.failure(error, "")),
            Err((error, done)) => {
                let mut remedies = plan.find_remedies(options, files, done.as_deref());
                remedies.retain(|remedy| *remedy == [Resolution::AssumeUnaffected]);
                let source = self.source_to_repeat(restore, session);
                let command = |tables: &[String]| self.command_for(source.clone(), tables);
                let together = self.with_partners(&plan, &plan_for, files).map(|tables| {
                    let more = tables[self.tables.len()..].join(", ");
                    format!("\nIf {more} may be restored too:\n  {}", command(&tables))
                });
                let ways = WaysOn {
                    command: command(&self.tables),
                    options,
                    remedies: &remedies,
                    has_free_rows: done.is_some_and(|done| !done.is_empty),
                    old_table: plan.old_table().map(|table| (source, table)),
                };
                return Err(self.failure(error, &(together.unwrap_or_default() + &ways.describe())));
            }
        };
        if is_shown {
            self.show(&plan, &result, session)?;
        }
        if let Some(conflicts) = conflicts {
            let path = temp_file()?;
            let written = plan
                .write_conflicts(&result, [&live.path, path.path()])
                .map_err(|error| self.failure(error, ""))?;
            conflicts.fill(&mut written.reader(), written.length())?;
        }
        if result.is_empty && (is_shown || self.conflicts.is_some()) {
            let reason = if result.counts.has_conflicts() {
                "no row is conflict-free"
            } else {
                "no differences"
            };
            session.terminal.remark(format_args!("{reason}; nothing was changed"));
        }
        live.check_reads().map(|()| RehearsedRestore { script, same_rows, result, newest_entry })
    }

    /// `databases` are the copy of the live one, and the source.
    fn compare(
        &self,
        databases: [&Path; 2],
        tables: &[String],
        same_rows: &SameRows<'_>,
    ) -> Result<RevertPlan, DiffError> {
        let purpose = if self.only_missing { Purpose::Missing } else { Purpose::Restore };
        let mut plan = RevertPlan::for_tables(databases, tables, purpose, &same_rows.tables)?;
        if self.into.is_some() {
            plan.aim_at_file();
        }
        Ok(plan)
    }

    /// `ways` are the lines with the commands that the user can run instead.
    fn failure(&self, error: RevertError, ways: &str) -> Failure {
        match error {
            RevertError::File(error) => revert::file_failure(error),
            error if error.needs_extension() && self.into.is_none() => refusal(&format!(
                "{error}; the client has no extensions, so pipe quorlite diff live FILE --table NAME \
                 --sql into quorlite script -"
            )),
            other => refusal(&format!("{other}{ways}")),
        }
    }

    fn command_for(&self, source: Advice, tables: &[String]) -> Advice {
        let tables = tables.iter().map(|name| advice!("--table {}", name));
        source.and(tables).and(self.only_missing.then(|| advice!("--only-missing")))
    }

    /// Returns the tables and those that triggers tie to them, if restoring them all would work.
    fn with_partners(
        &self,
        plan: &RevertPlan,
        plan_for: &dyn Fn(&[String]) -> Result<RevertPlan, DiffError>,
        files: [&Path; 2],
    ) -> Option<Vec<String>> {
        let (mut tables, mut wider) = (self.tables.clone(), None);
        while let more = wider.as_ref().unwrap_or(plan).partners()
            && !more.is_empty()
        {
            tables.extend(more);
            wider = Some(plan_for(&tables).ok()?);
        }
        let done = wider?.rehearse(&RevertOptions::default(), files, DryRun::Always).ok()?;
        (!done.counts.has_conflicts()).then_some(tables)
    }

    fn options(&self) -> RevertOptions {
        let resolutions =
            Vec::from_iter(self.assume_unaffected.then_some(Resolution::AssumeUnaffected));
        RevertOptions {
            resolutions,
            conflicts: self.conflicts.is_some(),
            ..RevertOptions::default()
        }
    }

    fn show(
        &self,
        plan: &RevertPlan,
        result: &Rehearsed,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let comparison = &plan.preview;
        if self.common.json {
            writeln!(
                session.output,
                "{}",
                json!(report::describe_lists(&result.differences, &[]))
            )?;
        } else {
            report::write_lists(&result.differences, &[], &mut session.output)?;
        }
        session.output.flush()?;
        if comparison.spared_rows > 0 {
            warn(format_args!(
                "rows that stay as they are now, although the file has other values under their \
                 key: {}; quorlite diff shows them",
                comparison.spared_rows
            ));
        }
        for child in plan.cascaded()? {
            session.terminal.remark(format_args!(
                "{child} lacks rows of the file too, which a cascade may have deleted; --table \
                 {child} --only-missing brings them back"
            ));
        }
        Ok(())
    }

    /// Runs the plan's script on the copy. The client does not have the server's extensions, so a
    /// script that needs one passes if it redefines nothing, because the server runs the same
    /// guards.
    fn rehearse(
        &self,
        plan: &RevertPlan,
        options: &RevertOptions,
        files: [&Path; 2],
    ) -> Result<Rehearsed, RevertError> {
        let is_tried_by_server = self.changes_cluster()
            && plan.preview.differences.iter().all(|object| object.change() != Change::Redefined);
        match plan.rehearse(options, files, DryRun::Always) {
            Err(error) if error.needs_extension() && is_tried_by_server => {
                plan.rehearse(options, files, DryRun::Never)
            }
            result => result,
        }
    }

    /// Returns this command without its tables, for use in advice. It specifies an entry, because a relative time such
    /// as "1 hour ago" would move.
    fn source_to_repeat(&self, restore: &TableRestore<'_>, session: &Session) -> Advice {
        let command = match (&self.file, restore.moment) {
            (Some(file), _) => advice!("quorlite restore {}", file.display()),
            (None, Some(Point { entry, .. })) => advice!("quorlite restore --before {}", entry + 1),
            (None, None) => match &self.pin {
                Some(pin) => advice!("quorlite restore --pin {}", pin),
                None => advice!("quorlite restore --newest-copy"),
            },
        };
        command
            .and(self.reindex.then(|| advice!("--reindex")))
            .and(self.dry_run.then(|| advice!("--dry-run")))
            .and([match restore.into {
                Some(file) => file.options(&self.past.origin, session),
                None => self.past.origin.to_repeat(session),
            }])
    }
}

impl RehearsedRestore<'_> {
    /// An inner `Err` means that nothing was changed.
    fn apply(
        &self,
        into: Option<&ApplicationFile>,
        session: &mut Session,
    ) -> Result<Result<(), RevertError>, Failure> {
        match into {
            Some(file) => {
                file.apply(&mut self.result.script.reader(), &self.result.dropped, session)
            }
            None => apply_on_node(&self.script, &self.same_rows, session),
        }
    }
}

/// Runs the script on the node. The script's guards cannot detect key reuse, so the node's findings
/// in `same` are checked again before and after.
fn apply_on_node(
    script: &TempPath,
    same: &SameRows<'_>,
    session: &mut Session,
) -> Result<Result<(), RevertError>, Failure> {
    if let Some(table) = same.recheck(session) {
        let reason = format!("a key of {table} may have been used again since the preview");
        return Ok(Err(RevertError::Outdated(reason)));
    }
    let source = CheckedInput::from_argument(script.path(), session)?;
    let sent = upload::send(session, "db/load?keep_past", &source)?;
    let received = ResponseBody::from_success(sent.response, SideEffect::Some)?;
    if let Some((_, error)) = received.results()?.failure() {
        return Ok(Err(RevertError::since_preview(error)));
    }
    let Some(table) = same.recheck_parents(session) else { return Ok(Ok(())) };
    let text = format!(
        "the tables are restored, but a concurrent write may have reused a key of their parent \
         {table}. Check the rows of the last writes in quorlite history"
    );
    Err(Failure::new(Status::Unknown, text))
}

/// Whether each table lacks at least as many rows as were `shown`. In a table without a key, the
/// script would not notice that someone else has put a row back.
fn still_lacks_rows(shown: &Rehearsed, now: &Rehearsed) -> bool {
    let lacking = |result: &Rehearsed, name: &str| -> u64 {
        let own = result.differences.iter().filter(|diff| diff.name == name);
        own.flat_map(|diff| &diff.rows).map(|rows| rows.added.rows).sum()
    };
    shown.differences.iter().all(|diff| lacking(now, &diff.name) >= lacking(shown, &diff.name))
}

fn newest_entry(session: &mut Session) -> Option<u64> {
    Some(live_cluster::history_page(0, &mut session.client).ok()?.changes.first()?.entry)
}

fn refusal(reason: &str) -> Failure {
    Failure::refused(format!("nothing was changed: {reason}"))
}
