//! `revert`: takes back one entry or request and keeps everything that was written since.
//!
//! The client builds the states around the entry from the archive, and rehearses the undo SQL on a
//! copy of the live database. It then sends that script to `/db/load`, which runs it in one
//! transaction. The script holds its own checks; see `db::revert`.

use std::io::Write as _;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::connection::SideEffect;
use super::failure::{Failure, Status};
use super::interrupt::TempPath;
use super::local::LocalDatabase;
use super::point_in_time::{ASK_EVERY, ArchiveOptions, WAIT_MAX};
use super::restore::{Confirmations, RestoreInput, upload};
use super::results::ResponseBody;
use super::session::{self, Session};
use super::terminal::warn;
use super::{diff, inspect};
use crate::db::diff::DiffError;
use crate::db::rehearse;
use crate::db::revert::{RevertError, RevertOptions, RevertPlan, list_statements};
use crate::os;
use crate::restore::revert::{self, HistoryPage, RevertRefusal};
use crate::restore::{Archive, ArchiveError, Moment};

const OLD_LEADER: &str = "the leader's release does not list later writes that changed nothing, so \
    the revert may undo them. quorlite history --from CONFIG lists them; repeat them afterwards";

/// Help text below the options.
const DETAILS: &str = "\
It takes back all that the entry did, with cascades and the work of triggers, in one transaction.
If later writes conflict, it lists the rows and changes nothing. It needs the archive, and the
permissions backup and load.

  quorlite history --grep delete
  quorlite revert 48213 --from backup.json

More: quorlite help rescue";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct RevertCommand {
    /// The entry, as quorlite history lists it
    #[arg(value_parser = clap::value_parser!(u64).range(1..u64::MAX))]
    entry: u64,
    #[command(flatten)]
    origin: ArchiveOptions,
    /// Take back only this request of the entry, if it has several
    #[arg(long, value_name = "NUMBER", conflicts_with = "whole_entry")]
    request: Option<usize>,
    /// Take back all requests of the entry, if it has several
    #[arg(long)]
    whole_entry: bool,
    #[command(flatten)]
    vouching: Confirmations,
    /// Keep the present value of a column that the entry changed and a later write set again
    #[arg(long)]
    keep_columns: bool,
    /// Keep a later value that may follow from the wrong one; you must then correct it
    #[arg(long)]
    keep_computed: bool,
    /// Leave the rows as they are that the entry changed and that still conflict
    #[arg(long)]
    skip_rows: bool,
    /// Revert although that may undo what the listed later statements were meant to do
    #[arg(long)]
    skip_statements: bool,
    /// Set a column back even where a later write set the entry's value again
    #[arg(long)]
    reset_columns: bool,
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

impl RevertCommand {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let mut report = json!({ "entry": self.entry, "reverted": false, "conflicts": [] });
        let done = self.revert(session, &mut report).map_err(|why| self.failure(why, &mut report));
        if self.json {
            report["error"] = json!(done.as_ref().err().map(|failure| &failure.text));
            let is_unknown = done.as_ref().is_err_and(|failure| failure.status == Status::Unknown);
            if is_unknown && report["reverted"] == false {
                report["reverted"] = Value::Null;
            }
            writeln!(session.output, "{report}")?;
            session.output.flush()?;
        }
        done
    }

    fn revert(&self, session: &mut Session, report: &mut Value) -> Result<(), RevertFailure> {
        let (entry, terminal) = (self.entry, session.terminal);
        let asks = !self.dry_run && !self.yes && session::is_interactive()?;
        let request = self.request;
        let revert = revert::RevertRequest { entry, request, options: self.choices() };
        // After a takeover, this must be the timeline that has the entry itself.
        let mut archive = self.origin.open(Moment::Before(entry + 1), session)?;
        let checked = await_archive(&revert, &mut archive, 0, session)?;
        let mut files = LocalRevertFiles {
            origin: &self.origin,
            session,
            files: Vec::new(),
            scratch: Vec::new(),
        };
        let mut planned = revert.plan(&archive, &mut files)?;
        let (preview, lines) = (&planned.plan.preview, planned.requests.lines());
        (report["requests"], report["changes"]) = (planned.requests.to_json(), diff::json(preview));
        if planned.requests.is_shared() && !self.whole_entry {
            return Err(RevertFailure::Shared(lines));
        }
        let output = &mut files.session.output;
        if !self.json {
            write!(output, "entry {entry}:\n{lines}reverting it:\n")
                .and_then(|()| output.flush())
                .map_err(Failure::from)?;
        }
        // Only the rehearsal shows which rows stay as they are.
        let tried = revert.dry_run(&mut planned, &archive, &mut files)?;
        let (preview, output) = (&planned.plan.preview, &mut files.session.output);
        report["changes"] = diff::json(preview);
        if !self.json {
            diff::write(preview, output).and_then(|()| output.flush()).map_err(Failure::from)?;
        }
        let script = tried.map_err(RevertRefusal::Script)?;
        report_later_statements(&planned.plan, report);
        let doubtful = planned.plan.uncertain_statements();
        if files.session.client.fetch("db/history?leader&index=1")?["lists_unchanged"] != true {
            warn(OLD_LEADER);
        }
        if self.dry_run {
            terminal.remark(format_args!("entry {entry} can be reverted; nothing was changed"));
            return Ok(());
        }
        let LocalRevertFiles { session, scratch: _scratch, .. } = files;
        let node = session.client.node().to_owned();
        if asks {
            session::confirm(&format!("This reverts entry {entry} on {node}, as shown above."))?;
        }
        // The rehearsal and the question may have taken long.
        await_archive(&revert, &mut archive, checked, session)?;
        revert.confirm(&mut planned, &archive, |last| history_page(last, session))?;
        let sent = upload::send(session, "db/load", &RestoreInput::of(&script)?).map_err(|it| {
            let own = format!("quorlite revert {entry} --dry-run");
            Failure::new(it.status, it.text.replace("quorlite restore --dry-run", &own))
        })?;
        let received = ResponseBody::of_success(sent.response, SideEffect::Some)?;
        if let Some((_, why)) = received.results()?.failure() {
            return Err(RevertRefusal::Script(RevertError::since_preview(why)).into());
        }
        report["reverted"] = json!(true);
        let page = |last| history_page(last, session);
        revert.review(&mut planned, &mut archive, page, |why| why.to_string())?;
        if planned.plan.uncertain_statements() != doubtful {
            report_later_statements(&planned.plan, report);
        }
        let part = request.map(|number| format!("request {number} of ")).unwrap_or_default();
        terminal.remark(format_args!("reverted {part}entry {entry} on {node}"));
        Ok(())
    }

    fn choices(&self) -> RevertOptions {
        let Self { keep_columns, skip_rows, skip_statements, reset_columns, .. } = *self;
        RevertOptions {
            keep_columns,
            keep_computed: self.keep_computed,
            skip_rows,
            skip_statements,
            reset_columns,
            ..self.vouching.choices()
        }
    }

    fn failure(&self, why: RevertFailure, report: &mut Value) -> Failure {
        if let RevertFailure::Refused(RevertRefusal::Script(RevertError::Conflicts {
            count,
            first,
            ..
        })) = &why
        {
            let listed =
                first.iter().map(|it| json!({ "name": it.name, "row": it.row, "why": it.why }));
            (report["conflicts"], report["conflict_count"]) = (listed.collect(), json!(count));
        }
        if let RevertFailure::Refused(RevertRefusal::Script(RevertError::Hidden(statements))) = &why
        {
            report["doubtful_statements"] = json!(statements);
        }
        let entry = self.entry;
        match why {
            RevertFailure::Failed(failure) => failure,
            RevertFailure::Refused(RevertRefusal::Script(RevertError::File(error))) => {
                unusable(error)
            }
            RevertFailure::Refused(RevertRefusal::NoEntry { .. } | RevertRefusal::NoRequest(_)) => {
                Failure::usage(why.to_string())
            }
            RevertFailure::Refused(RevertRefusal::Behind { .. }) => {
                let way = "See quorlite status auto_backups.log on the leader, and try again";
                Failure::not_ready(format!("{why}; nothing was changed. {way}"))
            }
            RevertFailure::Refused(RevertRefusal::Overtaken(_) | RevertRefusal::Unchecked(..)) => {
                Failure::new(Status::Unknown, why.to_string())
            }
            RevertFailure::Refused(_) | RevertFailure::Shared(_) => {
                Failure::refused(format!("nothing was changed; cannot revert entry {entry}: {why}"))
            }
        }
    }
}

/// Says what becomes of the later statements that the preview cannot show.
fn report_later_statements(plan: &RevertPlan, report: &mut Value) {
    let kept = "these later statements set values of the entry again, and those values stay. \
        --reset-columns sets them back too. To use it after the revert, first revert the revert's \
        own entry, which quorlite history --grep revert lists";
    let doubtful = "after the revert, repeat those of these statements that were meant for its \
        rows, and only on those rows: they have already run on the others";
    for (key, text, all) in [
        ("kept_statements", kept, plan.kept_statements()),
        ("doubtful_statements", doubtful, plan.uncertain_statements()),
    ] {
        if !all.is_empty() {
            warn(format_args!("{text}:\n{}", list_statements(&all).trim_end()));
        }
        report[key] = json!(all);
    }
}

/// Why a revert has ended early.
#[derive(Debug, thiserror::Error)]
enum RevertFailure {
    #[error(transparent)]
    Failed(#[from] Failure),
    #[error(transparent)]
    Refused(#[from] RevertRefusal),
    #[error(
        "several requests share it:\n{0}--request NUMBER takes back one of them, and \
         --whole-entry all"
    )]
    Shared(String),
}

impl From<ArchiveError> for RevertFailure {
    fn from(error: ArchiveError) -> Self {
        Self::Failed(error.into())
    }
}

/// Gets the files of a revert on this machine, and removes them when it is dropped.
struct LocalRevertFiles<'s> {
    origin: &'s ArchiveOptions,
    session: &'s mut Session,
    files: Vec<LocalDatabase>,
    scratch: Vec<TempPath>,
}

impl LocalRevertFiles<'_> {
    fn keep(&mut self, file: LocalDatabase) -> PathBuf {
        self.files.push_mut(file).path.clone()
    }
}

impl revert::RevertHost for LocalRevertFiles<'_> {
    type Error = RevertFailure;

    fn page(&mut self, last: u64) -> Result<HistoryPage, RevertFailure> {
        history_page(last, self.session)
    }

    fn state(&mut self, entry: u64) -> Result<PathBuf, RevertFailure> {
        let (state, _) = self.origin.find(Moment::Before(entry + 1), self.session)?;
        if self.files.is_empty() {
            state.require_cluster(self.session)?;
        }
        Ok(self.keep(LocalDatabase::past(&state)?))
    }

    fn live(&mut self) -> Result<PathBuf, RevertFailure> {
        let live = LocalDatabase::live(self.session)?;
        self.scratch.extend(rehearse::files(&live.path)[1..].iter().map(|it| TempPath::new(it)));
        Ok(self.keep(live))
    }

    fn scratch(&mut self) -> Result<PathBuf, RevertFailure> {
        let (_, file) = inspect::make_scratch(&inspect::scratch_folder())?;
        Ok(self.scratch.push_mut(file).path().to_owned())
    }
}

/// The failure for a file that the script cannot be made of, or written to.
pub(super) fn unusable(error: DiffError) -> Failure {
    let DiffError::Output(why) = error else { return error.into() };
    let folder = inspect::scratch_folder();
    let text =
        format!("cannot write in {}: {why}; set TMPDIR to a folder with room", folder.display());
    Failure::local_file(text)
}

/// Like [`revert::RevertRequest::check_archived`], but waits for an archive that is behind.
fn await_archive(
    revert: &revert::RevertRequest,
    archive: &mut Archive,
    checked: u64,
    session: &mut Session,
) -> Result<u64, RevertFailure> {
    let (deadline, _waiting) =
        (os::now() + WAIT_MAX, session.terminal.spinner("waiting for the archive"));
    loop {
        match revert.check_archived(archive, checked, |last| history_page(last, session))? {
            Err(RevertRefusal::Behind { .. }) if os::now() < deadline => {
                std::thread::sleep(ASK_EVERY);
            }
            reached => return Ok(reached?),
        }
    }
}

fn history_page(last: u64, session: &mut Session) -> Result<HistoryPage, RevertFailure> {
    let index = if last == u64::MAX { 0 } else { last };
    let mut page = session.client.fetch(&format!("db/history?leader&index={index}"))?;
    let changes = page.get_mut("changes").and_then(Value::as_array_mut).map(std::mem::take);
    let changes = changes.ok_or_else(Failure::not_of_this_api)?;
    Ok((changes, page["next"].as_u64().unwrap_or(0), page["more"] == true))
}
