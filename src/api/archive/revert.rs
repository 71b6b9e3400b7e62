//! `/db/archive/preview` and `/db/archive/revert`: run a revert on the leader.
//!
//! A revert undoes one log entry or a range of entries, and keeps all later writes. The algorithm
//! is in `recovery::revert`. This module translates the query parameters, gives the algorithm
//! access to the node (`NodeRevertHost`), and turns the outcome into a response. Both routes
//! rehearse the revert (try it without changing the live database), and only `/db/archive/revert`
//! then applies it.
//!
//! Two query flags change the response:
//!
//! * With `report`, the response is the report that `quorlite revert` prints, and a refusal is part
//!   of that report instead of an HTTP error.
//! * With `conflicts`, only the conflict-free rows are reverted, and the response is an SQLite file
//!   of the conflicting rows. If `report` is also set, the report precedes the file as one line.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};

use super::source::{self, StateSource};
use super::write_hold;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::params::{Params, QueryFlag};
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::api::sql::sender::{last_write, upload_options};
use crate::api::temp_db;
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::engine::check::upload::Room;
use crate::engine::compare::{Counts, DiffError, Difference};
use crate::engine::history::HistoryPage;
use crate::engine::run::outcome::StatementResult;
use crate::engine::running::{self, RunningWork};
use crate::engine::virtual_file::{TempCopy, VirtualDatabase};
use crate::node::{Accept, Format, Level, ScriptOptions, UploadOptions};
use crate::recovery::restore::{Archive, Moment};
use crate::recovery::revert::{
    CheckedFile, DryRun, LoggedCommand, NewestCommands, PlannedRevert, RefusalKind, Rehearsed,
    Resolution, RevertError, RevertFailure, RevertHost, RevertOptions, RevertRefusal, RevertReport,
    RevertSource, RevertStep, RevertTarget,
};

const NO_ENTRY: &str = "specify the entry: index=ENTRY, or entries=FROM..TO without request. A \
    preview also accepts entries=last";

const SHARED_ENTRY: &str = "several requests share it; use the parameter request to revert one of \
    them, or force to revert all";

const TIMELINE_CHANGED: &str = "this is not the entry that was shown, because the cluster has a new \
    timeline; nothing was done, so look at it again";

const CONFLICTS_HINT: &str = "With the parameter conflicts, the revert changes only the \
    conflict-free rows, and returns the others in an SQLite file";
const CLIENT_DISCONNECTED: &str =
    "the client disconnected before the revert began; nothing was done";

type NodeResult<T> = Result<T, RevertFailure<ApiError>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum RevertGoal {
    Preview,
    Apply,
}

/// Describes what a revert would do, or why it would be refused. With `progress`, returns the
/// current step of the running revert instead, and with `entries=newest` the commands that
/// `revert last` may mean.
pub(in crate::api) fn preview(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let entries = call.params.entries.as_deref();
    if matches!(entries, Some("last" | "newest")) && !call.api.queue.flush() {
        let message = "the last write may still be in the queue; nothing was done, so try again";
        return Err(ApiError::NotDone(message.to_owned()).into());
    }
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Backup)?;
    if entries == Some("newest") {
        // Only the client asks for this, so a refusal may name its commands.
        let refuse = |error| to_api_error(error, &RevertReport::default(), ToString::to_string);
        let newest = newest_commands(call).map_err(refuse)?;
        return Ok(call.served(call.json(&json!(newest))));
    }
    if call.has(QueryFlag::Progress) {
        let step = os::lock(&call.api.revert_step).clone();
        return Ok(call.served(call.json(&json!(RevertStep { step }))));
    }
    Ok(call.served(call.json(&build_response(call, RevertGoal::Preview, &mut None)?)))
}

/// Reverts the requested entries, and describes the result.
pub(in crate::api) fn revert(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Transfer)?;
    if let Some(ticket) = &call.params.hold {
        return write_hold::change(call, ticket);
    }
    let mut file = None;
    let response = build_response(call, RevertGoal::Apply, &mut file)?;
    let Some(file) = file else { return Ok(call.served(call.json(&response))) };
    let line = if call.has(QueryFlag::Report) { format!("{response}\n") } else { String::new() };
    let length = line.len() as u64 + file.length();
    let response_with_file =
        reply::stream(Some(length), Box::new(io::Cursor::new(line).chain(file.reader())));
    Ok(call.served(response_with_file.with("Content-Type", "application/octet-stream")))
}

/// Runs the revert and builds the JSON response. Stores the file of conflicting rows in `file`, if
/// there is one.
fn build_response(
    call: &RouteCall<'_, '_>,
    goal: RevertGoal,
    file: &mut Option<CheckedFile>,
) -> Result<Value, ApiError> {
    let mut report = RevertReport::default();
    match run(call, goal, &mut report, file) {
        Err(RevertFailure::Refused(RevertRefusal::Script(RevertError::File(error)))) => {
            return Err(match error {
                DiffError::Output(error) => {
                    temp_db::write_failed(call.node.disk().space(), call.node.folder())(error)
                }
                error => ApiError::Text(500, format!("cannot rehearse the revert: {error}")),
            });
        }
        result if !call.has(QueryFlag::Report) => {
            return result.map_err(|error| to_api_error(error, &report, without_commands));
        }
        Ok(_) => {}
        Err(RevertFailure::Refused(refusal)) => report.refuse(&refusal),
        Err(RevertFailure::Host(ApiError::Text(400, message))) => {
            report.refusal = Some((RefusalKind::Usage, message));
        }
        Err(RevertFailure::Host(ApiError::Text(409, message) | ApiError::TooOld(_, message))) => {
            let message = message.replace("with before=", "with --before ");
            report.refusal = Some((RefusalKind::OutOfReach, message));
        }
        Err(RevertFailure::Host(error)) => return Err(error),
    }
    Ok(json!({ "report": report }))
}

/// Plans and rehearses the revert, and applies it if that is the `goal`. Fills in `report` and
/// `file` on the way, and returns the response for a request without the `report` flag.
fn run(
    call: &RouteCall<'_, '_>,
    goal: RevertGoal,
    report: &mut RevertReport,
    file: &mut Option<CheckedFile>,
) -> NodeResult<Value> {
    let target = find_target(call, goal, report)?;
    report.target = Some(target);
    let (tag, stop) = (check_timeline(call)?, Stop::default());
    let mut guard = call.api.temp_db.lock(call.params.timeout())?;
    let source_of_state = source::find(call, Moment::Before(target.first), &stop)?;
    let temp_source = match source_of_state {
        StateSource::Local(_) => temp_db::TempSource::UndoLog,
        StateSource::Archive(_) => temp_db::TempSource::External,
    };
    let only_describes = goal == RevertGoal::Preview && !call.has(QueryFlag::Report);
    let rehearse = |temp_space: &Room| -> NodeResult<_> {
        let (dir, reserve) = (temp_space.folder.clone(), temp_space.reserve);
        let mut source = match source_of_state {
            StateSource::Local(past) => {
                RevertSource::local(past, call.node.time_travel().clone(), dir)
            }
            StateSource::Archive(archive) => {
                RevertSource::archive(archive.leaving(reserve, &temp_space.source))
            }
        };
        let mut host = NodeRevertHost {
            call,
            temp_space: temp_space.clone(),
            files: 0,
            bytes: 0,
            write_hold: None,
            conflicts: None,
        };
        source.check(target, &mut host)?;
        let options = options(call.params)?;
        let mut planned = PlannedRevert::new(target, options, &mut source, &mut host, report)?;
        if !only_describes && !call.has(QueryFlag::Force) {
            planned.check_unshared()?;
        }
        let dry_run = if goal == RevertGoal::Apply { DryRun::IfQuick } else { DryRun::Always };
        let script = planned.rehearse(dry_run, &mut source, &mut host, report);
        Ok((source, host, planned, script))
    };
    let (mut source, mut host, mut planned, script) =
        guard.fill(temp_source, call.gone(), move || stop.set(), |room| Ok(rehearse(room)))??;
    let refusal = match script {
        Err(RevertFailure::Refused(RevertRefusal::Script(error)))
            if only_describes && !matches!(error, RevertError::File(_)) =>
        {
            Some(error)
        }
        Err(error) => return Err(error),
        Ok(()) if goal == RevertGoal::Preview => None,
        Ok(()) => {
            if call.params.shown.as_ref().is_some_and(|shown| *shown != report.shown) {
                return Err(RevertRefusal::Outdated.into());
            }
            let applied = planned.apply(&mut source, &mut host, report);
            if applied.is_ok() || report.is_reverted {
                call.log_field("reverted", target);
                *file = host.conflicts.take();
                report.conflicts_bytes = file.as_ref().map_or(0, CheckedFile::length);
            }
            applied?;
            None
        }
    };
    Ok(description(target, &tag, &planned, report, refusal))
}

/// Builds the JSON response for a request without the `report` flag.
fn description(
    target: RevertTarget,
    tag: &str,
    planned: &PlannedRevert,
    report: &RevertReport,
    refusal: Option<RevertError>,
) -> Value {
    let (requests, fields) = (&planned.requests, report.fields.clone().unwrap_or_default());
    let pragmas = fields.changes.iter().flat_map(|changes| changes.pragmas.keys());
    json!({
        "entry": target.first,
        "last_entry": target.last,
        "tag": tag,
        "shown": report.shown,
        "doubt": report.doubt,
        "earlier_parts": report.earlier_parts,
        "request": target.request,
        "numbers": requests.numbers(),
        "shared": requests.is_shared(),
        "requests": requests.lines().lines().map(str::trim).collect::<Value>(),
        "doubtful_statements": fields.doubtful_statements,
        "new_ids": fields.new_ids,
        "doubts": report.doubts,
        "can_revert_part": report.offers_conflicts(),
        "changes": report.differences.iter().map(describe).collect::<Value>(),
        "pragmas": pragmas.cloned().collect::<Value>(),
        "remedies": report.remedies,
        "refusal": refusal.map(|error| with_remedies(without_commands(&RevertRefusal::Script(error)), report)),
    })
}

/// Determines the entries to revert from the parameters `index`, `entries` and `request`.
fn find_target(
    call: &RouteCall<'_, '_>,
    goal: RevertGoal,
    report: &mut RevertReport,
) -> NodeResult<RevertTarget> {
    let request = call.params.request;
    let target = match (call.params.entries.as_deref(), call.params.index) {
        (Some("last"), 0) if goal == RevertGoal::Preview && request.is_none() => {
            let NewestCommands { commands, doubt } = newest_commands(call)?;
            let lines: Vec<_> = commands.iter().map(LoggedCommand::line).collect();
            report.doubt =
                doubt.map(|doubt| format!("{doubt}. You may mean:\n  {}", lines.join("\n  ")));
            let parts = commands[0].parts()?;
            report.earlier_parts = parts[1..].to_vec();
            return Ok(parts[0]);
        }
        (Some(text), 0) => RevertTarget::parse(text),
        (None, entry @ 1..) => Some(RevertTarget::entry(entry, None)),
        _ => None,
    };
    match target {
        Some(target) if request.is_none() || !target.is_range() => {
            Ok(RevertTarget { request, ..target })
        }
        _ => Err(ApiError::Text(400, NO_ENTRY.to_owned()).into()),
    }
}

fn newest_commands(call: &RouteCall<'_, '_>) -> NodeResult<NewestCommands> {
    // A new leader may not have applied the latest writes yet.
    let wait_max = call.api.settings.apply_timeout;
    call.node.leadership().await_leader(Level::Linearizable, wait_max).map_err(ApiError::from)?;
    last_write(call).find(|last| source::history_page(call.api, last))
}

/// Returns the tag of the timeline that the entry numbers refer to. Fails with 412 if `If-Match`
/// specifies a different timeline.
fn check_timeline(call: &RouteCall<'_, '_>) -> Result<String, ApiError> {
    let local = source::local_timeline(call.api);
    let archived = source::archives(call).and_then(|backups| backups.own_timeline().ok());
    let expected_tag = call.request.header("If-Match").map(|tag| tag.trim_matches('"'));
    if [None, Some("*"), Some(&local), archived.as_deref()].contains(&expected_tag) {
        Ok(archived.unwrap_or(local))
    } else {
        Err(ApiError::Text(412, TIMELINE_CHANGED.to_owned()))
    }
}

fn options(params: &Params) -> Result<RevertOptions, ApiError> {
    if params.has(QueryFlag::KeepLater) && params.has(QueryFlag::Overwrite) {
        return Err(ApiError::Text(400, "give either keep_later or overwrite".to_owned()));
    }
    let is_set = |resolution: &Resolution| {
        params.has(match resolution {
            Resolution::NewIds => QueryFlag::NewIds,
            Resolution::KeepLater => QueryFlag::KeepLater,
            Resolution::Overwrite => QueryFlag::Overwrite,
            Resolution::AssumeUnaffected => QueryFlag::AssumeUnaffected,
        })
    };
    Ok(RevertOptions {
        tables: Vec::new(),
        resolutions: Resolution::ALL.into_iter().filter(is_set).collect(),
        conflicts: params.has(QueryFlag::Conflicts),
        whole_command: params.has(QueryFlag::WholeCommand),
    })
}

/// Gives the revert algorithm access to this node's history and database, and creates its files in
/// the node's temporary directory.
struct NodeRevertHost<'s, 'a, 'c> {
    call: &'s RouteCall<'a, 'c>,
    /// The temporary directory, and the free space that must remain on its disk.
    temp_space: Room,
    /// The number of temporary paths handed out so far. Each path is named after its number.
    files: u32,
    /// The size of the most recently copied database, used as the estimate for the next temporary
    /// file.
    bytes: u64,
    /// Other writes are blocked while this guard exists.
    write_hold: Option<Arc<()>>,
    /// The SQLite file of the conflicting rows, once the algorithm has produced it.
    conflicts: Option<CheckedFile>,
}

impl Drop for NodeRevertHost<'_, '_, '_> {
    fn drop(&mut self) {
        os::lock(&self.call.api.revert_step).clear();
    }
}

impl RevertHost for NodeRevertHost<'_, '_, '_> {
    type Error = ApiError;

    fn page(&mut self, last: u64) -> Result<HistoryPage, ApiError> {
        self.call.node.history().page(last).map_err(ApiError::NotDone)
    }

    fn rebuild(&mut self, archive: &Archive, entry: u64) -> Result<TempCopy, ApiError> {
        archive.locate_confirmed(Moment::Before(entry + 1), |_, _| false)?;
        let dir = self.temp_path()?;
        fs::create_dir(&dir).map_err(temp_db::write_failed(
            self.call.node.disk().space(),
            self.call.node.folder(),
        ))?;
        let (_, file) = archive.build_checked(entry, &dir, &mut drop).map_err(|error| {
            error.with_space_advice(
                self.call.node.disk().space(),
                self.call.node.folder(),
                source::REBUILD_ELSEWHERE,
            )
        })?;
        self.bytes = file.length();
        VirtualDatabase::from_file(file).map(TempCopy::Virtual).map_err(temp_db::failed)
    }

    fn copy_live(&mut self) -> Result<TempCopy, ApiError> {
        let mut live = self.call.node.backups().backup(&Format::Binary, false)?;
        self.bytes = live.length.unwrap_or(0);
        let copy = self.temp_path()?;
        let copied = File::create(&copy).and_then(|mut file| io::copy(&mut live.source, &mut file));
        copied
            .map(|_| TempCopy::File(copy))
            .map_err(temp_db::write_failed(self.call.node.disk().space(), self.call.node.folder()))
    }

    fn temp_path(&mut self) -> Result<PathBuf, ApiError> {
        let Room { folder: dir, reserve, .. } = &self.temp_space;
        let free = os::free_bytes(dir).map_err(temp_db::failed)?;
        if free < reserve.saturating_add(self.bytes) {
            return Err(temp_db::no_space(
                self.call.node.disk().space(),
                self.call.node.folder(),
                *reserve,
            ));
        }
        self.files += 1;
        Ok(dir.join(self.files.to_string()))
    }

    fn begin_step(&mut self, step: &str) -> NodeResult<()> {
        if self.call.gone()() {
            return Err(ApiError::NotDone(CLIENT_DISCONNECTED.to_owned()).into());
        }
        running::with_current(|work| step.clone_into(&mut work.facts().detail));
        step.clone_into(&mut os::lock(&self.call.api.revert_step));
        Ok(())
    }

    fn hold_writes(&mut self) -> NodeResult<()> {
        if self.write_hold.is_none() {
            let hold = self.call.node.write_holds().begin(self.call.params.timeout());
            self.write_hold = Some(hold.map_err(ApiError::from)?);
        }
        Ok(())
    }

    fn keep_conflicts(&mut self, file: CheckedFile) -> NodeResult<()> {
        self.conflicts = Some(file);
        Ok(())
    }

    fn apply(&mut self, script: &Path, _: &Rehearsed) -> NodeResult<Option<u64>> {
        let RouteCall { api, node, .. } = self.call;
        let file = CheckedFile::find(script).expect("the plan keeps its script");
        // Truncate the script once it has been read: the node then has its own copy, and the write
        // may need the disk space.
        let mut script = file.reader().chain(streams::from_fn(|_| file.set_length(0).map(|()| 0)));
        let passing = ScriptOptions { passes_hold: true, ..ScriptOptions::default() };
        let options = UploadOptions { script: passing, ..upload_options(self.call) };
        let wait_max = api.settings.apply_timeout;
        let answer = node.loads().load_from(
            node.request(),
            &mut script,
            (Accept::FileOrText, None),
            wait_max,
            &options,
        );
        let answer = answer.map_err(ApiError::from)?;
        if let Some(StatementResult::Failed(error)) =
            answer.outcomes.first().map(|outcome| &outcome.result)
        {
            running::with_current(RunningWork::cancel_commit);
            return Err(RevertError::since_preview(error).into());
        }
        self.write_hold = None;
        Ok(Some(answer.index))
    }

    fn describe(error: ApiError) -> String {
        match error {
            ApiError::Text(_, message) | ApiError::NotDone(message) => message,
            _ => "the history cannot be read".to_owned(),
        }
    }
}

fn describe(difference: &Difference) -> Value {
    let change = difference.change().word();
    let rows = difference.rows.as_ref().map(|Counts { added, removed, changed, .. }| {
        json!({ "added": added.rows, "removed": removed.rows, "changed": changed.rows })
    });
    json!({ "type": difference.kind, "name": difference.name, "change": change, "rows": rows })
}

/// Appends to the message of a refusal the options that would let the revert proceed.
fn with_remedies(mut message: String, report: &RevertReport) -> String {
    for remedy in &report.remedies {
        let parameters: Vec<_> = remedy.iter().map(|option| option.parameter()).collect();
        message += &format!(
            "\nIf {}, the revert succeeds with {}",
            Resolution::conditions(remedy),
            parameters.join(" and ")
        );
    }
    if report.offers_conflicts() {
        message += &format!("\n{CONFLICTS_HINT}");
    }
    message
}

/// Returns the message for a refusal, without the commands and options that only the client has.
fn without_commands(refusal: &RevertRefusal) -> String {
    let earlier = "The state before it can still be queried or restored";
    match refusal {
        RevertRefusal::IsLoad(_) => format!("it replaced the whole database. {earlier}"),
        RevertRefusal::Loaded { load, .. } => {
            format!("entry {load} has replaced the whole database since. {earlier}")
        }
        RevertRefusal::Takeover(_) => format!("it is from before a takeover. {earlier}"),
        RevertRefusal::Script(RevertError::Opaque(table)) => {
            format!("it changed the table {table}, whose rows SQL cannot copy. {earlier}")
        }
        RevertRefusal::Script(RevertError::Inseparable(reason)) => format!(
            "the request cannot be separated from the others, because {reason}. Revert the whole \
             entry, and then repeat the requests that were right"
        ),
        _ => refusal.to_string(),
    }
}

fn to_api_error(
    failure: RevertFailure<ApiError>,
    report: &RevertReport,
    describe: fn(&RevertRefusal) -> String,
) -> ApiError {
    let refusal = match failure {
        RevertFailure::Refused(refusal) => refusal,
        RevertFailure::Host(error) => return error,
    };
    let message = match refusal {
        RevertRefusal::Shared(_) => SHARED_ENTRY.to_owned(),
        RevertRefusal::Mixed { .. } => refusal.to_string().replace("--whole-range", "force"),
        _ => with_remedies(describe(&refusal), report),
    };
    match refusal.kind() {
        RefusalKind::Usage | RefusalKind::Behind => {
            ApiError::Text(400, format!("{message}; nothing was done, so try again"))
        }
        RefusalKind::Unavailable => ApiError::NotDone(report.nothing_changed(&message)),
        RefusalKind::Unchecked => ApiError::Unknown(message),
        RefusalKind::OutOfReach | RefusalKind::Refused => {
            ApiError::Text(409, report.with_ambiguity(&report.nothing_changed(&message)))
        }
    }
}

impl From<ApiError> for RevertFailure<ApiError> {
    fn from(error: ApiError) -> Self {
        Self::Host(error)
    }
}
