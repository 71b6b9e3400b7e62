//! `restore --table`: gets tables back from a file and leaves the others alone.
//!
//! The client compares a copy of the live database with the file and shows the differences. It runs
//! their SQL on the copy and checks the result. It then sends the SQL to `/db/load`, which runs a
//! script of any size in one transaction. Guards in the script stop it if the copy is outdated.

use std::fs::File;
use std::io::{BufWriter, Write as _};

use super::source::Source;
use super::{question, upload};
use crate::client::connection::Effect;
use crate::client::failure::{Failure, Status};
use crate::client::interrupt::Unfinished;
use crate::client::local::{self, Local};
use crate::client::results::Received;
use crate::client::session::Session;
use crate::client::terminal::warn;
use crate::client::{diff, inspect};
use crate::db::diff::{Change, Comparison, DiffError, Purpose, Uses};
use crate::db::rehearse::{self, RehearsalError};

/// How SQLite's errors begin if it lacks something that an extension may bring.
const LACKS: [&str; 5] = [
    "no such function",
    "unknown function",
    "no such collation",
    "no such module",
    "no such tokenizer",
];

/// The options of a restore of tables.
pub(super) struct Tables<'a> {
    pub(super) names: &'a [String],
    pub(super) dry_run: bool,
    pub(super) only_missing: bool,
    pub(super) trusted: &'a [String],
    pub(super) same_columns: bool,
    pub(super) yes: bool,
    pub(super) json: bool,
}

impl Tables<'_> {
    pub(super) fn restore(&self, file: &Local, session: &mut Session) -> Result<(), Failure> {
        let asks = !self.dry_run && !self.yes && question::has_listener()?;
        let live = Local::live(session)?;
        let purpose = if self.only_missing { Purpose::Missing } else { Purpose::Restore };
        let mut comparison = diff::compare_trusting(
            [&live, file],
            self.names,
            purpose,
            self.trusted,
            session.terminal,
        )?;
        if self.same_columns {
            comparison.trust_columns();
        }
        if let Some(obstacle) = comparison.obstacle() {
            return Err(refusal(&obstacle.to_string()));
        }
        if self.json {
            writeln!(session.output, "{}", diff::json(&comparison))?;
        } else {
            diff::write(&comparison, &mut session.output)?;
        }
        session.output.flush()?;
        if comparison.spared_rows > 0 {
            warn(format_args!(
                "rows that stay as they are now, although the file has other values under their \
                 key: {}; quorlite diff shows them",
                comparison.spared_rows
            ));
        }
        if comparison.is_empty() {
            session.terminal.remark("no differences; nothing was changed");
            return Ok(());
        }
        for child in comparison.cascaded()? {
            session.terminal.remark(format_args!(
                "{child} lacks rows of the file too, which a cascade may have deleted; --table \
                 {child} --only-missing brings them back"
            ));
        }
        let script = write_script(&comparison)?;
        let uses = comparison.uses()?;
        let is_tried_by_server = !self.dry_run
            && comparison.differences.iter().all(|one| one.change() != Change::Redefined);
        drop(comparison);
        let waiting = session.terminal.waiting("rehearsing");
        try_on(&live, &script, &uses, is_tried_by_server)?;
        drop(waiting);
        if self.dry_run {
            return Ok(());
        }
        drop(live);
        let what = format!("{} from {}", self.names.join(", "), file.name);
        let node = session.client.node().to_owned();
        if asks {
            question::ask(&format!("This restores {what} on {node}, with the changes above."))?;
        }
        let source = Source::of(script.path())?;
        let sent = upload::send(&mut session.client, "db/load", &source, session.terminal)?;
        let received = Received::of_success(sent.answer, Effect::Some)?;
        if let Some((_, why)) = received.results()?.failure() {
            if why.starts_with("UNIQUE constraint failed") {
                let hint = "a row that was written since the preview is in the way, so try again";
                return Err(refusal(&format!("{}; {hint}", reason(why))));
            }
            return Err(refusal(reason(why)));
        }
        session.terminal.remark(format_args!("restored {what} on {node}"));
        Ok(())
    }
}

fn write_script(comparison: &Comparison) -> Result<Unfinished, Failure> {
    let (file, script) = inspect::make_scratch(&inspect::scratch_folder())?;
    let mut out = BufWriter::new(file);
    match comparison.write_sql(&mut out).and_then(|()| Ok(out.flush()?)) {
        Ok(()) => Ok(script),
        Err(DiffError::Output(error)) => Err(local::unwritable(&script, &error)),
        Err(error) => Err(error.into()),
    }
}

/// Runs the script on the temporary copy, and checks that views and triggers still compile.
///
/// The client lacks the server's extensions. If `is_tried_by_server`, a script that needs one
/// passes, because the server runs the same guards.
fn try_on(
    copy: &Local,
    script: &Unfinished,
    uses: &Uses,
    is_tried_by_server: bool,
) -> Result<(), Failure> {
    let [_, companions @ ..] = rehearse::files(&copy.path);
    let _companions = companions.map(|path| Unfinished::new(&path));
    let mut sql = File::open(script.path())
        .map_err(|error| Failure::local("cannot read the SQL of the restore", &error))?;
    match rehearse::rehearse_on_copy(&mut sql, &copy.path) {
        Ok(()) => match uses.find_broken(&copy.path)? {
            Some(obstacle) => Err(refusal(&obstacle.to_string())),
            None => Ok(()),
        },
        Err(RehearsalError::Failed(why)) => {
            let needs_extension = LACKS.iter().any(|start| why.starts_with(start));
            let hint = if needs_extension && is_tried_by_server {
                return Ok(());
            } else if needs_extension {
                "; the client has no extensions, so pipe quorlite diff live FILE --table NAME \
                 --sql into quorlite restore -"
            } else if why.starts_with("UNIQUE constraint failed") {
                "; another row has a value of a row that comes back, so change that row first"
            } else if reason(&why) == "constraint failed" {
                "; an index that a trigger fills has a row already, so name it too with --table"
            } else if why.contains("constraint failed") || why.starts_with("cannot store") {
                "; the file's rows do not fit the table as it is now, so copy them with quorlite \
                 query --in, or drop the table first to get the file's"
            } else if why.starts_with("no such") || why.starts_with("foreign key mismatch") {
                "; name the tables that depend on it too with --table, or drop them first"
            } else {
                ""
            };
            Err(refusal(&format!("{}{hint}", reason(&why))))
        }
        Err(RehearsalError::Fault(fault)) => {
            let text = format!("cannot try the restore in {}: {fault}", copy.path.display());
            Err(Failure::new(Status::LocalFile, text))
        }
    }
}

/// The user never sees the script, so the number of a statement says nothing.
fn reason(error: &str) -> &str {
    error.rsplit_once(" (statement ").map_or(error, |(why, _)| why)
}

fn refusal(why: &str) -> Failure {
    Failure::refused(format!("nothing was changed: {why}"))
}
