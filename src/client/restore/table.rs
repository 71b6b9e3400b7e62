//! `restore --table`: restores individual tables from a file and leaves the others unchanged.
//!
//! The client compares a copy of the live database with the file and shows the differences. It
//! turns them into a SQL script, rehearses (test-runs) the script on the copy, and checks the
//! result. It then sends the script to `/db/load`, which runs a script of any size in one
//! transaction. Guards in the script abort it if the live database has changed since the copy was
//! made.
//!
//! If some rows cannot be restored safely, the command changes nothing. With `--conflicts`, it
//! restores the conflict-free rows and writes the conflicting rows to a file. The planning is
//! shared with `crate::recovery::revert`.

use std::io::Write as _;

use super::same_rows::SameRows;
use super::{RestoreCommand, upload};
use crate::client::connection::SideEffect;
use crate::client::failure::{Failure, Status};
use crate::client::input::CheckedInput;
use crate::client::interrupt::TempPath;
use crate::client::local::LocalDatabase;
use crate::client::results::ResponseBody;
use crate::client::revert::ConflictsFile;
use crate::client::session::{self, Session};
use crate::client::sql::followed_tables;
use crate::client::terminal::warn;
use crate::client::{diff, inspect, revert};
use crate::common::util::advice::{Advice, advice};
use crate::engine::compare::{Change, Purpose};
use crate::engine::db::rehearse;
use crate::recovery::restore::Point;
use crate::recovery::revert::{
    ATTEMPTS_MAX, ConflictCounts, ConflictTracker, RevertError, RevertOptions, RevertPlan,
};

/// The advice at the end of a refusal if `--conflicts` would restore nothing either.
const BY_HAND: &str = "\nNothing can be restored while these conflicts remain. Correct the rows by \
    hand: quorlite query --in FILE SQL, or quorlite query --before ENTRY SQL, shows the old ones";

/// What only the user can know, for `restore --table` and for `revert`.
#[derive(Debug, clap::Args)]
pub(in crate::client) struct Confirmations {
    /// Assume that no key was reused, so that a changed row is still the same row
    #[arg(long)]
    same_rows: bool,
    /// An alias of --same-rows
    #[arg(long, hide = true)]
    same_parents: bool,
    /// Like --same-rows, for one table
    #[arg(long, value_name = "NAME", hide = true)]
    trust_keys: Vec<String>,
    /// Assume that tables and columns with the same names are the same ones after a migration
    #[arg(long)]
    same_columns: bool,
}

impl Confirmations {
    pub(super) const IDS: [&str; 4] = ["same_rows", "same_parents", "trust_keys", "same_columns"];

    /// Converts these confirmations into options for the planner.
    pub(in crate::client) fn choices(&self) -> RevertOptions {
        let (same_rows, same_columns) = (self.same_rows || self.same_parents, self.same_columns);
        let trusted = self.trust_keys.clone();
        RevertOptions { same_rows, trusted, same_columns, ..RevertOptions::default() }
    }
}

/// A script that has run successfully on a copy of the live database.
struct RehearsedRestore<'r> {
    /// `None` if nothing is to be changed.
    script: Option<TempPath>,
    same_rows: SameRows<'r>,
    counts: ConflictCounts,
}

/// The file that the tables come from and, if it is an earlier state of the cluster's database, its
/// position in the log.
type TableSource<'s> = (&'s LocalDatabase, Option<Point>);

impl RestoreCommand {
    pub(super) fn restore_tables(
        &self,
        file: &LocalDatabase,
        moment: Option<Point>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let should_ask = !self.dry_run && !self.common.yes && session::is_interactive()?;
        let mut conflicts = match &self.conflicts {
            Some(name) if !self.dry_run => Some(ConflictsFile::reserve(name.as_deref())?),
            Some(_) | None => None,
        };
        // `true`: the first plan shows its preview.
        let mut planned = self.plan((file, moment), true, conflicts.as_mut(), session)?;
        if self.conflicts.is_some() && (should_ask || self.dry_run) {
            warn(planned.counts);
        }
        if planned.script.is_some() {
            for table in followed_tables(session, &self.tables) {
                warn(format_args!(
                    "import --follow keeps its position for {table}, and stores no line again. If \
                     newer rows are missing afterwards, import the log into a spare table, and \
                     copy them from there"
                ));
            }
        }
        if self.dry_run {
            return Ok(());
        }
        let description = format!("{} from {}", self.tables.join(", "), file.name);
        let node = session.client.node().to_owned();
        if should_ask && planned.script.is_some() {
            session::confirm(&format!(
                "This restores {description} on {node}, with the changes above."
            ))?;
        }
        let mut attempts = if conflicts.is_some() { ATTEMPTS_MAX } else { 1 };
        let done = loop {
            let Some(script) = &planned.script else { break Ok(()) };
            attempts -= 1;
            match apply(script, planned.same_rows, session) {
                Ok(Ok(())) => {
                    session.terminal.remark(format_args!("restored {description} on {node}"));
                    break Ok(());
                }
                Ok(Err(error)) if attempts == 0 || !error.may_be_outdated() => {
                    return Err(refusal(&error.to_string()));
                }
                Ok(Err(_)) => {
                    planned = self.plan((file, moment), false, conflicts.as_mut(), session)?;
                }
                Err(failure) if failure.status == Status::Unknown => break Err(failure),
                Err(failure) => return Err(failure),
            }
        };
        done.and(conflicts.map_or(Ok(()), |file| file.publish(planned.counts).map(drop)))
    }

    /// Compares, rehearses and prints the preview. `is_shown` is false on a retry, so that the
    /// preview is not repeated.
    fn plan(
        &self,
        (file, moment): TableSource<'_>,
        is_shown: bool,
        conflicts: Option<&mut ConflictsFile>,
        session: &mut Session,
    ) -> Result<RehearsedRestore<'_>, Failure> {
        let live = LocalDatabase::live(session)?;
        let [_, companions @ ..] = rehearse::files(&live.path);
        let _companions = companions.map(|path| TempPath::new(&path));
        let (mut plan, same) = self.compare(&live, (file, moment), session)?;
        let temp_file = || inspect::make_temp_file(&inspect::temp_file_dir()).map(|(_, path)| path);
        let (script, files) = (temp_file()?, [temp_file()?, temp_file()?, temp_file()?]);
        let mut resolver =
            ConflictTracker::new(files.each_ref().map(|file| file.path().to_owned()));
        // Compute this now, because the rehearsal changes the copy that the plan reads.
        let cascaded = plan.cascaded()?;
        if self.conflicts.is_none() && plan.refusal().is_none() {
            self.show(&plan, &cascaded, session)?;
        }
        let waiting = session.terminal.spinner("rehearsing");
        let rehearse = |plan: &mut RevertPlan| self.rehearse(plan, &live, &script);
        if let Err(error) = rehearse(&mut plan) {
            if !plan.can_exclude_rows(&error) {
                return Err(failure(error));
            }
            let settled = resolver
                .exclude_conflicts(&mut plan, &error, |plan| Ok::<_, RevertError>(rehearse(plan)));
            match (settled.and_then(|()| resolver.counts(&plan)), &self.conflicts) {
                (Ok(ConflictCounts { in_doubt: 0, .. }), _) | (Err(_), None) => {
                    return Err(failure(error));
                }
                (Err(other), Some(_)) => return Err(failure(other)),
                (Ok(_), Some(_)) => {}
                (Ok(counts), None) => {
                    let command = self.to_repeat(moment, session);
                    let offer = if plan.is_empty() {
                        BY_HAND.to_owned()
                    } else {
                        ConflictsFile::offer(command, &self.vouching.choices())
                    };
                    return Err(refusal(
                        &(error.explain_with_counts(counts, !same.is_from_undo_log) + &offer),
                    ));
                }
            }
        }
        drop(waiting);
        if self.conflicts.is_some() && is_shown {
            self.show(&plan, &cascaded, session)?;
        }
        let counts = resolver.counts(&plan).map_err(failure)?;
        if let Some(conflicts) = conflicts {
            let written = resolver.write_file(&plan, &live.path).map_err(failure)?;
            conflicts.fill(&mut written.reader(), written.length())?;
        }
        if plan.is_empty() {
            let reason =
                if counts.in_doubt == 0 { "no differences" } else { "no row is conflict-free" };
            session.terminal.remark(format_args!("{reason}; nothing was changed"));
        }
        Ok(RehearsedRestore {
            script: (!plan.is_empty()).then_some(script),
            same_rows: same,
            counts,
        })
    }

    /// Asks the node about key reuse, and plans the changes that make the tables in `live` equal to
    /// those in `file`, or that only add the missing rows.
    fn compare(
        &self,
        live: &LocalDatabase,
        (file, moment): TableSource<'_>,
        session: &mut Session,
    ) -> Result<(RevertPlan, SameRows<'_>), Failure> {
        let purpose = if self.only_missing { Purpose::Missing } else { Purpose::Restore };
        let _waiting = session.terminal.spinner("comparing");
        let mut choices = self.vouching.choices();
        let since = if choices.same_rows { None } else { moment };
        let same = SameRows::fetch(since, &self.tables, session);
        choices.reused.clone_from(&same.reused);
        choices.trusted.extend(same.tables.iter().cloned());
        // The node reports a table as free of key reuse only if no column was renamed or dropped.
        choices.same_columns |=
            self.tables.iter().all(|name| same.tables.contains(&name.to_ascii_lowercase()));
        let plan = RevertPlan::for_tables([&live.path, &file.path], &self.tables, purpose, choices);
        Ok((plan.map_err(|error| diff::failure(error, &file.name))?, same))
    }

    fn show(
        &self,
        plan: &RevertPlan,
        cascaded: &[String],
        session: &mut Session,
    ) -> Result<(), Failure> {
        let comparison = &plan.preview;
        if self.common.json {
            writeln!(session.output, "{}", diff::json(comparison))?;
        } else {
            diff::write(comparison, &mut session.output)?;
        }
        session.output.flush()?;
        if comparison.spared_rows > 0 {
            warn(format_args!(
                "rows that stay as they are now, although the file has other values under their \
                 key: {}; quorlite diff shows them",
                comparison.spared_rows
            ));
        }
        for table in plan.directly_changed_sums() {
            warn(format_args!(
                "the sums in {table} were also changed directly since the backup. Those changes \
                 stay, and the triggers apply the restored rows on top of them, so check the sums"
            ));
        }
        for child in cascaded {
            session.terminal.remark(format_args!(
                "{child} lacks rows of the file too, which a cascade may have deleted; --table \
                 {child} --only-missing brings them back"
            ));
        }
        Ok(())
    }

    /// Runs the plan's script on `copy`. The client does not have the server's extensions, so a
    /// script that needs one passes if it redefines nothing, because the server runs the same
    /// guards.
    fn rehearse(
        &self,
        plan: &RevertPlan,
        copy: &LocalDatabase,
        script: &TempPath,
    ) -> Result<(), RevertError> {
        if plan.is_empty() {
            return Ok(());
        }
        let is_tried_by_server = !self.dry_run
            && plan.preview.differences.iter().all(|object| object.change() != Change::Redefined);
        match plan.dry_run(&copy.path, script.path()) {
            Err(RevertError::Failed(error))
                if RevertError::needs_extension(&error) && is_tried_by_server =>
            {
                Ok(())
            }
            result => result,
        }
    }

    /// Returns this command, for use in advice. It specifies an entry, because a relative time such
    /// as "1 hour ago" would move.
    fn to_repeat(&self, moment: Option<Point>, session: &Session) -> Advice {
        let command = match (&self.file, moment) {
            (Some(file), _) => advice!("quorlite restore {}", file.display()),
            (None, Some(Point { entry, .. })) => advice!("quorlite restore --before {}", entry + 1),
            (None, None) => match &self.pin {
                Some(pin) => advice!("quorlite restore --pin {}", pin),
                None => advice!("quorlite restore --newest-copy"),
            },
        };
        command
            .and(self.tables.iter().map(|name| advice!("--table {}", name)))
            .and(self.only_missing.then(|| advice!("--only-missing")))
            .and(self.reindex.then(|| advice!("--reindex")))
            .and([self.past.origin.to_repeat(session)])
    }
}

/// Runs the script on the node. The script's guards cannot detect key reuse, so the node's findings
/// in `same` are checked again before and after. An inner `Err` means that nothing was changed.
fn apply(
    script: &TempPath,
    same: SameRows<'_>,
    session: &mut Session,
) -> Result<Result<(), RevertError>, Failure> {
    if let Some(table) = same.recheck(session) {
        let reason =
            format!("a key of {table} may have been used again since the preview; try again");
        return Ok(Err(RevertError::Refused(reason)));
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

fn failure(error: RevertError) -> Failure {
    match error {
        RevertError::File(error) => revert::file_failure(error),
        RevertError::Failed(error) if RevertError::needs_extension(&error) => refusal(&format!(
            "{error}; the client has no extensions, so pipe quorlite diff live FILE --table NAME \
             --sql into quorlite script -"
        )),
        other => refusal(&other.to_string()),
    }
}

fn refusal(reason: &str) -> Failure {
    Failure::refused(format!("nothing was changed: {reason}"))
}
