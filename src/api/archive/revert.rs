//! `/db/archive/preview` and `/db/archive/revert`: take back one entry, as `quorlite revert` does.
//!
//! Both build the states around the entry, and rehearse the script on a copy of the live database.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::states;
use crate::api::Api;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::params::QueryFlag;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::api::scratch::{self, ScratchGuard};
use crate::db::diff::Difference;
use crate::db::outcome::StatementResult;
use crate::db::revert::{RevertError, RevertOptions};
use crate::db::upload::Room;
use crate::node::{Accept, Format};
use crate::restore::revert::{self, HistoryPage, PlannedRevert, RevertRefusal, RevertRequest};
use crate::restore::{Archive, Moment};
use crate::util::stop::Stop;

const NO_ENTRY: &str = "name the entry: index=ENTRY";

const SHARED: &str =
    "several requests share it; the parameter request takes back one of them, and force all";

const OUTDATED: &str = "this is not the entry that was shown, because the cluster has a new \
    timeline; nothing was done, so look at it again";

const ABANDONED: &str = "the client hung up before the revert began; nothing was done";

/// An entry that was rehearsed.
struct RevertDryRun {
    described: Value,
    planned: PlannedRevert,
    /// The file of a script that has worked, or why the entry cannot be taken back.
    script: Result<PathBuf, RevertError>,
}

/// Describes what a revert would do, or why it would be refused.
pub(in crate::api) fn preview(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Backup)?;
    let mut guard = call.api.scratch.lock(call.params.timeout())?;
    let RevertDryRun { mut described, script, .. } = rehearse(call, &mut guard)?;
    described["can_skip"] = json!(matches!(script, Err(RevertError::Hidden(_))));
    described["refusal"] = json!(script.err().map(|error| error.to_string()));
    Ok(call.served(call.json(&described)))
}

/// Takes the entry back, and describes what that did.
pub(in crate::api) fn revert(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Transfer)?;
    Ok(call.served(call.json(&apply(call)?)))
}

fn apply(call: &RouteCall<'_, '_>) -> Result<Value, ApiError> {
    let (entry, mut guard) = (call.params.index, call.api.scratch.lock(call.params.timeout())?);
    let RevertDryRun { described, mut planned, script } = rehearse(call, &mut guard)?;
    if described["shared"] == true && !call.has(QueryFlag::Force) {
        return Err(refused(entry, SHARED));
    }
    let script = script.map_err(|error| refused(entry, &error.to_string()))?;
    // The rehearsal may have taken long.
    let (revert, mut archive) = open(call, &Stop::default())?;
    revert.confirm(&mut planned, &archive, |last| page(call.api, last))?;
    if call.request.client.is_gone() {
        return Err(ApiError::NotDone(ABANDONED.to_owned()));
    }
    log::info!("reverting entry {entry}");
    let mut script = File::open(script).map_err(scratch::failed)?;
    let answer =
        call.node.load(&mut script, Accept::FileOrText, call.api.settings.apply_timeout)?;
    if let Some(StatementResult::Failed(why)) = answer.outcomes.first().map(|it| &it.result) {
        return Err(refused(entry, &RevertError::since_preview(why).to_string()));
    }
    let describe = |failure| match failure {
        ApiError::Text(_, why) | ApiError::NotDone(why) => why,
        _ => "the history cannot be read".to_owned(),
    };
    revert.review(&mut planned, &mut archive, |last| page(call.api, last), describe)?;
    Ok(described)
}

/// Opens the archive, if it has the entry and the database was not loaded since.
fn open(call: &RouteCall<'_, '_>, stop: &Stop) -> Result<(RevertRequest, Archive), ApiError> {
    let (entry, board) = (call.params.index, states::board(call.api)?);
    let timeline = board.own_timeline()?;
    if entry == 0 {
        return Err(ApiError::Text(400, NO_ENTRY.to_owned()));
    }
    let wanted = call.request.header("If-Match");
    if wanted.is_some_and(|it| it != "*" && it.trim_matches('"') != timeline) {
        return Err(ApiError::Text(412, OUTDATED.to_owned()));
    }
    let mut archive = board.archive_of(&timeline, stop)?;
    let options = RevertOptions {
        skip_statements: call.has(QueryFlag::SkipStatements),
        ..RevertOptions::default()
    };
    let revert = RevertRequest { entry, request: call.params.request, options };
    revert.check_archived(&mut archive, 0, |last| page(call.api, last))??;
    Ok((revert, archive))
}

fn page(api: &Api, last: u64) -> Result<HistoryPage, ApiError> {
    api.node.history(last).map_err(ApiError::NotDone)
}

/// Makes the files of a revert in the node's scratch folder.
struct NodeRevertHost<'s> {
    api: &'s Api,
    room: &'s Room,
    archive: &'s Archive,
    files: u32,
    /// The size of the last database. The next file may be as large.
    bytes: u64,
}

impl revert::RevertHost for NodeRevertHost<'_> {
    type Error = ApiError;

    fn page(&mut self, last: u64) -> Result<HistoryPage, ApiError> {
        page(self.api, last)
    }

    fn state(&mut self, entry: u64) -> Result<PathBuf, ApiError> {
        let folder = self.scratch()?;
        fs::create_dir(&folder).map_err(scratch::failed)?;
        let state = self.archive.build(entry, &folder, &mut drop)?;
        self.bytes = fs::metadata(&state).map_err(scratch::failed)?.len();
        Ok(state)
    }

    fn live(&mut self) -> Result<PathBuf, ApiError> {
        let mut live = self.api.node.backup(&Format::Binary, false)?;
        self.bytes = live.length.unwrap_or(0);
        let copy = self.scratch()?;
        let copied = File::create(&copy).and_then(|mut file| io::copy(&mut live.source, &mut file));
        copied.map(|_| copy).map_err(scratch::failed)
    }

    fn scratch(&mut self) -> Result<PathBuf, ApiError> {
        let Room { folder, reserve, .. } = self.room;
        let free = crate::os::free_bytes(folder).map_err(scratch::failed)?;
        if free < reserve.saturating_add(self.bytes) {
            return Err(scratch::no_space(folder, *reserve));
        }
        self.files += 1;
        Ok(folder.join(self.files.to_string()))
    }
}

fn rehearse(call: &RouteCall<'_, '_>, guard: &mut ScratchGuard) -> Result<RevertDryRun, ApiError> {
    let (entry, stop) = (call.params.index, Stop::default());
    let (revert, archive) = open(call, &stop)?;
    archive.locate_confirmed(Moment::Before(entry), |_, _| false)?;
    let work = |room: &Room| {
        let archive = &archive.leaving(room.reserve);
        let mut host = NodeRevertHost { api: call.api, room, archive, files: 0, bytes: 0 };
        let mut planned = revert.plan(archive, &mut host)?;
        let script = match revert.dry_run(&mut planned, archive, &mut host)? {
            Err(error @ RevertError::File(_)) => return Err(RevertRefusal::Script(error).into()),
            tried => tried,
        };
        let PlannedRevert { plan, requests, .. } = &planned;
        let described = json!({
            "entry": entry,
            "tag": archive.timeline(),
            "request": call.params.request,
            "numbers": requests.numbers(),
            "shared": requests.is_shared(),
            "requests": requests.lines().lines().map(str::trim).collect::<Value>(),
            "kept_statements": plan.kept_statements(),
            "doubtful_statements": plan.uncertain_statements(),
            "changes": plan.preview.differences.iter().map(describe).collect::<Value>(),
            "pragmas": plan.preview.pragmas.iter().map(|(name, _)| *name).collect::<Value>(),
        });
        Ok(RevertDryRun { described, planned, script })
    };
    guard.fill(call.gone(), move || stop.set(), work)
}

fn describe(difference: &Difference) -> Value {
    let change = difference.change().word();
    let rows = difference.rows.as_ref().map(|rows| {
        json!({ "added": rows.added.rows, "removed": rows.removed.rows, "changed": rows.changed.rows })
    });
    json!({ "type": difference.kind, "name": difference.name, "change": change, "rows": rows })
}

impl From<RevertRefusal> for ApiError {
    fn from(refusal: RevertRefusal) -> Self {
        match refusal {
            RevertRefusal::Script(RevertError::File(why)) => {
                Self::Text(500, format!("cannot rehearse the revert: {why}"))
            }
            RevertRefusal::Behind { .. }
            | RevertRefusal::NoEntry { .. }
            | RevertRefusal::NoRequest(_) => {
                Self::Text(400, format!("{refusal}; nothing was done, so try again"))
            }
            RevertRefusal::Overtaken(_) | RevertRefusal::Unchecked(..) => {
                Self::Text(500, refusal.to_string())
            }
            refusal => {
                Self::Text(409, format!("nothing was changed; cannot revert the entry: {refusal}"))
            }
        }
    }
}

fn refused(entry: u64, why: &str) -> ApiError {
    ApiError::Text(409, format!("nothing was changed; cannot revert entry {entry}: {why}"))
}
