//! `restore --table`: gets tables back from a file and leaves the others alone.
//!
//! The client compares a copy of the live database with the file and shows the differences. It then
//! sends their SQL to `/db/load`, which runs a script of any size in one transaction.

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
use crate::db::diff::{Comparison, DiffError, Purpose};
use crate::db::rehearse::{self, RehearsalError};

/// The options of a restore of tables.
pub(super) struct Tables<'a> {
    pub(super) names: &'a [String],
    pub(super) dry_run: bool,
    pub(super) only_missing: bool,
    pub(super) yes: bool,
    pub(super) json: bool,
}

impl Tables<'_> {
    pub(super) fn restore(&self, file: &Local, session: &mut Session) -> Result<(), Failure> {
        let asks = !self.dry_run && !self.yes && question::has_listener()?;
        let live = Local::live(session)?;
        let purpose = if self.only_missing { Purpose::Missing } else { Purpose::Restore };
        let comparison = diff::compare([&live, file], self.names, purpose, session.terminal)?;
        if self.json {
            writeln!(session.output, "{}", diff::json(&comparison))?;
        } else {
            diff::write(&comparison, &mut session.output)?;
        }
        session.output.flush()?;
        if comparison.spared_rows > 0 {
            warn(format_args!(
                "rows that stay as they are now, because they have changed or a newer row has \
                 their key: {}; quorlite diff shows them",
                comparison.spared_rows
            ));
        }
        if comparison.is_empty() {
            session.terminal.remark("no differences; nothing was changed");
            return Ok(());
        }
        let script = write_script(&comparison)?;
        drop(comparison);
        if self.dry_run {
            return try_on(&live, &script);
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
            return Err(refusal(why));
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

/// Runs the script on the temporary copy, so that a dry run fails where the restore would.
fn try_on(copy: &Local, script: &Unfinished) -> Result<(), Failure> {
    let [_, companions @ ..] = rehearse::files(&copy.path);
    let _companions = companions.map(|path| Unfinished::new(&path));
    let mut sql = File::open(script.path())
        .map_err(|error| Failure::local("cannot read the SQL of the restore", &error))?;
    rehearse::rehearse_on_copy(&mut sql, &copy.path).map_err(|error| match error {
        RehearsalError::Failed(why) => refusal(&why),
        RehearsalError::Fault(fault) => {
            let text = format!("cannot try the restore in {}: {fault}", copy.path.display());
            Failure::new(Status::LocalFile, text)
        }
    })
}

fn refusal(why: &str) -> Failure {
    // The user never sees the script, so the number of a statement says nothing.
    let why = why.rsplit_once(" (statement ").map_or(why, |(why, _)| why);
    let hint = if why.starts_with("UNIQUE constraint failed") {
        "; a row that was written since the preview is in the way, so try again"
    } else {
        ""
    };
    Failure::refused(format!("nothing was changed: {why}{hint}"))
}
