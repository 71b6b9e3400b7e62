//! `revert`: takes back one entry and keeps everything that was written since.
//!
//! The client builds the states around the entry from the archive, and rehearses the way back on a
//! copy of the live database. It then sends that script to `/db/load`, which runs it in one
//! transaction. The script holds its own checks; see `db::revert`.

use std::io::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

use super::connection::Effect;
use super::failure::{Failure, Status};
use super::interrupt::Unfinished;
use super::local::{self, Local};
use super::past::Origin;
use super::restore::{question, source::Source, upload};
use super::results::Received;
use super::session::Session;
use super::{diff, inspect};
use crate::db::diff::DiffError;
use crate::db::rehearse;
use crate::db::revert::{Merging, Plan, RevertError};
use crate::os;
use crate::past::requests::{NodeLog, Requests, after_load};
use crate::past::{Archive, Moment};

/// How long the archive may take to get an entry. It is six times the usual interval of `log`.
const WAIT_MAX: Duration = Duration::from_mins(1);

/// How often the archive is looked at meanwhile. Each look is a few requests to the target.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Help text below the options.
const DETAILS: &str = "\
It takes back all that the entry did, with cascades and the work of triggers, in one transaction.
If later writes conflict, it lists the rows and changes nothing. It needs the archive, and the
permissions backup and load.

  quorlite history --grep delete
  quorlite revert 48213 --from backup.json

More: quorlite help archive";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct Revert {
    /// The entry, as quorlite history lists it
    #[arg(value_parser = clap::value_parser!(u64).range(1..u64::MAX))]
    entry: u64,
    #[command(flatten)]
    origin: Origin,
    /// Take back all requests of the entry, if it has several
    #[arg(long)]
    whole_entry: bool,
    /// Vouch that changed parent rows are the same ones, and not new ones with reused keys
    #[arg(long)]
    same_parents: bool,
    /// Vouch that tables and columns with the same names are the same ones after a migration
    #[arg(long)]
    same_columns: bool,
    /// Vouch that rows that were changed again are the same ones, and not new ones with reused keys
    #[arg(long)]
    same_rows: bool,
    /// Keep the present value of a column that the entry changed and a later write changed again
    #[arg(long)]
    keep_columns: bool,
    /// Leave the rows as they are that the entry changed and that still conflict
    #[arg(long)]
    skip_rows: bool,
    /// Show and check the changes, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before the changes are made
    #[arg(short, long)]
    yes: bool,
    /// Print the preview and the outcome as JSON
    #[arg(long)]
    json: bool,
}

impl Revert {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let mut report = json!({ "entry": self.entry, "reverted": false, "conflicts": [] });
        let done = self.revert(session, &mut report);
        if self.json {
            report["error"] = json!(done.as_ref().err().map(|failure| &failure.text));
            if done.as_ref().is_err_and(|failure| failure.status == Status::Unknown) {
                report["reverted"] = Value::Null;
            }
            writeln!(session.output, "{report}")?;
            session.output.flush()?;
        }
        done
    }

    fn revert(&self, session: &mut Session, report: &mut Value) -> Result<(), Failure> {
        let (entry, terminal) = (self.entry, session.terminal);
        let asks = !self.dry_run && !self.yes && question::has_listener()?;
        // After a takeover, this must be the timeline that has the entry itself.
        let mut archive = self.origin.open(Moment::Before(entry + 1), session)?;
        let checked = self.await_archive(&mut archive, 0, session)?;
        let (state, _) = self.origin.find(Moment::Before(entry), session)?;
        state.require_cluster(session)?;
        let (after, _) = self.origin.find(Moment::Before(entry + 1), session)?;
        let requests = archive.requests(entry)?;
        let before = Local::past(&state)?;
        let after = Local::past(&after)?;
        let waiting = terminal.waiting("comparing");
        let mut plan =
            Plan::of(entry, &before.path, &after.path).map_err(|it| self.refusal(it, report))?;
        plan.trusts_parents = self.same_parents;
        plan.trusts_columns = self.same_columns;
        archive.visit_since(entry, |last| history_page(last, session), |it| plan.note_later(it))?;
        let Self { same_rows, keep_columns, skip_rows, .. } = *self;
        plan.merging = Merging { same_rows, keep_columns, skip_rows };
        drop(waiting);
        self.preview(&plan, &requests.changing(plan.may_hide_changes()), session, report)?;
        let script = self.rehearse(&plan, session, report)?;
        if self.dry_run {
            terminal.remark(format_args!("entry {entry} can be reverted; nothing was changed"));
            return Ok(());
        }
        let node = session.client.node().to_owned();
        if asks {
            question::ask(&format!("This reverts entry {entry} on {node}, as shown above."))?;
        }
        // The rehearsal and the question may have taken long.
        self.await_archive(&mut archive, checked, session)?;
        let source = Source::of(script.path())?;
        let sent =
            upload::send(&mut session.client, "db/load", &source, terminal).map_err(|it| {
                let own = format!("quorlite revert {entry} --dry-run");
                Failure::new(it.status, it.text.replace("quorlite restore --dry-run", &own))
            })?;
        let received = Received::of_success(sent.answer, Effect::Some)?;
        if let Some((_, why)) = received.results()?.failure() {
            return Err(self.refusal(RevertError::of_script(why), report));
        }
        report["reverted"] = json!(true);
        terminal.remark(format_args!("reverted entry {entry} on {node}"));
        Ok(())
    }

    /// Waits until the archive has the entry, and all that the node's log lacks. Fails if the
    /// database was loaded since. No load is left to find up to entry `checked`, and the result is
    /// the next such entry.
    fn await_archive(
        &self,
        archive: &mut Archive,
        checked: u64,
        session: &mut Session,
    ) -> Result<u64, Failure> {
        let (deadline, mut end) = (os::now() + WAIT_MAX, archive.catch_up()?);
        let NodeLog { newest, forgotten, load } =
            NodeLog::read(self.entry, end.max(checked), |last| history_page(last, session))?;
        if let Some(load) = load {
            return Err(self.refused(&after_load(self.entry, load)));
        }
        if forgotten == 0 && end.max(newest) < self.entry {
            return Err(Failure::usage(format!(
                "there is no entry {} that changed data; quorlite history lists the entries",
                self.entry
            )));
        }
        let wanted = self.entry.max(forgotten);
        if wanted > archive.last_shared() {
            return Err(self.refused(&format!(
                "it is from before a takeover, and the node's log no longer shows all that was \
                 written since; quorlite restore --before {} --table NAME gets a table back",
                self.entry
            )));
        }
        let _waiting = session.terminal.waiting("waiting for the archive");
        while end < wanted {
            if os::now() > deadline {
                return Err(Failure::new(
                    Status::NotReady,
                    format!(
                        "the archive still ends at entry {end}, and entry {wanted} is needed; nothing \
                     was changed. See quorlite status auto_backups.log on the leader, and try again"
                    ),
                ));
            }
            std::thread::sleep(ASK_EVERY);
            end = archive.catch_up()?;
        }
        match archive.load_since(self.entry) {
            Some(load) => Err(self.refused(&after_load(self.entry, load))),
            None => Ok(end.max(newest)),
        }
    }

    fn preview(
        &self,
        plan: &Plan,
        requests: &Requests,
        session: &mut Session,
        report: &mut Value,
    ) -> Result<(), Failure> {
        report["requests"] = requests.to_json();
        report["changes"] = diff::json(&plan.preview);
        if requests.is_shared() && !self.whole_entry {
            return Err(self.refused(&format!(
                "several requests share it:\n{}--whole-entry takes back all of them. You can then \
                 repeat those that were right",
                requests.lines()
            )));
        }
        if !self.json {
            write!(session.output, "entry {}:\n{}reverting it:\n", self.entry, requests.lines())?;
            diff::write(&plan.preview, &mut session.output)?;
        }
        Ok(session.output.flush()?)
    }

    /// Returns the file of a script that has worked on a copy of the live database.
    fn rehearse(
        &self,
        plan: &Plan,
        session: &mut Session,
        report: &mut Value,
    ) -> Result<Unfinished, Failure> {
        let live = Local::live(session)?;
        let [_, companions @ ..] = rehearse::files(&live.path);
        let _companions = companions.map(|path| Unfinished::new(&path));
        let (_, script) = inspect::make_scratch(&inspect::scratch_folder())?;
        let _waiting = session.terminal.waiting("rehearsing");
        match plan.rehearse(&live.path, script.path()) {
            Ok(()) => Ok(script),
            Err(RevertError::File(DiffError::Output(why))) => Err(local::unwritable(&script, &why)),
            Err(error) => Err(self.refusal(error, report)),
        }
    }

    fn refusal(&self, error: RevertError, report: &mut Value) -> Failure {
        if let RevertError::Conflicts { count, first, .. } = &error {
            let listed =
                first.iter().map(|it| json!({ "name": it.name, "row": it.row, "why": it.why }));
            (report["conflicts"], report["conflict_count"]) = (listed.collect(), json!(count));
        }
        match error {
            RevertError::File(error) => error.into(),
            error => self.refused(&error.to_string()),
        }
    }

    fn refused(&self, why: &str) -> Failure {
        Failure::refused(format!("nothing was changed; cannot revert entry {}: {why}", self.entry))
    }
}

fn history_page(last: u64, session: &mut Session) -> Result<(Vec<Value>, u64, bool), Failure> {
    let index = if last == u64::MAX { 0 } else { last };
    let answer = session.client.get(&format!("db/history?index={index}"))?.successful()?;
    let mut page: Value = serde_json::from_slice(&answer.bytes()?).unwrap_or_default();
    let changes = page.get_mut("changes").and_then(Value::as_array_mut).map(std::mem::take);
    let changes = changes.ok_or_else(Failure::not_of_this_api)?;
    Ok((changes, page["next"].as_u64().unwrap_or(0), page["more"] == true))
}
