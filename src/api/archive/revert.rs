//! `/db/archive/preview` and `/db/archive/revert`: take back one entry, as `quorlite revert` does.
//!
//! Both build the states around the entry, and rehearse the script on a copy of the live database.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::past;
use crate::api::Api;
use crate::api::cluster::members;
use crate::api::encode::errors::Failure;
use crate::api::params::{Flag, Params};
use crate::api::remote::{Carried, Task};
use crate::api::scratch::{self, Turn};
use crate::db::diff::{Change, Difference};
use crate::db::outcome::StatementResult;
use crate::db::revert::{Plan, RevertError};
use crate::db::upload::Room;
use crate::http::{Reply, Request};
use crate::node::{Accept, Format};
use crate::past::requests::{NodeLog, after_load};
use crate::past::{Archive, Moment};
use crate::stop::Stop;

const NO_ENTRY: &str = "name the entry: index=ENTRY";

const SHARED: &str = "several requests share it; the parameter force takes back all of them";

const OUTDATED: &str = "this is not the entry that was shown, because the cluster has a new \
    timeline; nothing was done, so look at it again";

const ABANDONED: &str = "the client hung up before the revert began; nothing was done";

/// An entry that was rehearsed.
struct Rehearsal {
    described: Value,
    /// The file of a script that has worked, or why the entry cannot be taken back.
    script: Result<PathBuf, RevertError>,
}

/// Describes what a revert would do, or why it would be refused.
pub(in crate::api) fn preview(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    past::on_leader(api, request, params, Carried::AsSent(&[]), |request| {
        let mut turn = api.scratch.turn(params.timeout)?;
        let Rehearsal { mut described, script } = rehearse(api, request, params, &mut turn)?;
        described["refusal"] = json!(script.err().map(|error| error.to_string()));
        Ok(members::json_reply(&described, params))
    })
}

/// Takes the entry back, and describes what that did.
pub(in crate::api) fn revert(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    if let Some(answer) = api.elsewhere(request, params, Carried::AsSent(&[]), Task::Transfer) {
        return answer;
    }
    match apply(api, request, params) {
        Ok(described) => api.served(members::json_reply(&described, params)),
        Err(failure) => api.fail(failure, request, params),
    }
}

fn apply(api: &Api, request: &Request<'_>, params: &Params) -> Result<Value, Failure> {
    let (entry, mut turn) = (params.index, api.scratch.turn(params.timeout)?);
    let Rehearsal { described, script } = rehearse(api, request, params, &mut turn)?;
    if described["shared"] == true && !params.has(Flag::Force) {
        return Err(refused(entry, SHARED));
    }
    let script = script.map_err(|error| refused(entry, &error.to_string()))?;
    // The rehearsal may have taken long.
    open(api, request, entry, &Stop::default())?;
    if request.client.is_gone() {
        return Err(Failure::NotDone(ABANDONED.to_owned()));
    }
    log::info!("reverting entry {entry}");
    let mut script = File::open(script).map_err(scratch::failed)?;
    let answer = api.node.load(&mut script, Accept::FileOrText, api.settings.apply_timeout)?;
    match answer.outcomes.first().map(|outcome| &outcome.result) {
        Some(StatementResult::Failed(why)) => {
            Err(refused(entry, &RevertError::of_script(why).to_string()))
        }
        Some(_) | None => Ok(described),
    }
}

/// Opens the archive, if it has the entry and the database was not loaded since.
fn open(api: &Api, request: &Request<'_>, entry: u64, stop: &Stop) -> Result<Archive, Failure> {
    let board = past::board(api)?;
    let timeline = board.timeline()?;
    if entry == 0 {
        return Err(Failure::Text(400, NO_ENTRY.to_owned()));
    }
    if request.header("If-Match").is_some_and(|it| it != "*" && it.trim_matches('"') != timeline) {
        return Err(Failure::Text(412, OUTDATED.to_owned()));
    }
    let mut archive = board.open_archive(&timeline, stop)?;
    let end = archive.catch_up()?;
    let log = NodeLog::read(entry, end, |last| api.node.history(last).map_err(Failure::NotDone))?;
    if let Some(load) = log.load.or(archive.load_since(entry)) {
        return Err(refused(entry, &after_load(entry, load)));
    }
    if end < entry.max(log.forgotten) {
        let text =
            format!("the archive ends at entry {end} so far; nothing was done, so try again");
        return Err(Failure::Text(400, text));
    }
    Ok(archive)
}

fn rehearse(
    api: &Api,
    request: &Request<'_>,
    params: &Params,
    turn: &mut Turn,
) -> Result<Rehearsal, Failure> {
    let (entry, client, stop) = (params.index, request.client.clone(), Stop::default());
    let archive = open(api, request, entry, &stop)?;
    archive.locate(Moment::Before(entry))?;
    let requests = archive.requests(entry)?;
    let work = |room: &Room| {
        let archive = archive.leaving(room.reserve);
        let build = |last: u64| -> Result<PathBuf, Failure> {
            let folder = room.folder.join(last.to_string());
            fs::create_dir(&folder).map_err(scratch::failed)?;
            Ok(archive.rebuild(last, &folder, &mut drop)?)
        };
        let mut plan = Plan::of(entry, &build(entry - 1)?, &build(entry)?)
            .map_err(|it| failure(entry, &it))?;
        let page = |last| api.node.history(last).map_err(Failure::NotDone);
        archive.visit_since(entry, page, |change| plan.note_later(change))?;
        let (copy, script) = (room.folder.join("live"), room.folder.join("script"));
        let mut live = api.node.backup(&Format::Binary, false)?;
        if crate::os::free_bytes(&room.folder).map_err(scratch::failed)?
            < room.reserve.saturating_add(live.length.unwrap_or(0))
        {
            return Err(scratch::no_room(&room.folder, room.reserve));
        }
        let copied = File::create(&copy).and_then(|mut file| io::copy(&mut live.source, &mut file));
        drop(live);
        copied.map_err(scratch::failed)?;
        let script = match plan.rehearse(&copy, &script) {
            Err(error @ RevertError::File(_)) => return Err(failure(entry, &error)),
            tried => tried.map(|()| script),
        };
        let requests = requests.changing(plan.may_hide_changes());
        let described = json!({
            "entry": entry,
            "tag": archive.timeline(),
            "shared": requests.is_shared(),
            "requests": requests.lines().lines().map(str::trim).collect::<Value>(),
            "changes": plan.preview.differences.iter().map(describe).collect::<Value>(),
            "pragmas": plan.preview.pragmas.iter().map(|(name, _)| *name).collect::<Value>(),
        });
        Ok(Rehearsal { described, script })
    };
    turn.fill(move || client.is_gone(), move || stop.set(), work)
}

fn describe(difference: &Difference) -> Value {
    let change = match difference.change() {
        Change::Added => "added",
        Change::Removed => "removed",
        Change::Redefined => "redefined",
        Change::Changed => "changed",
    };
    let rows = difference.rows.as_ref().map(|rows| {
        json!({ "added": rows.added.rows, "removed": rows.removed.rows, "changed": rows.changed.rows })
    });
    json!({ "type": difference.kind, "name": difference.name, "change": change, "rows": rows })
}

fn failure(entry: u64, error: &RevertError) -> Failure {
    match error {
        RevertError::File(why) => Failure::Text(500, format!("cannot rehearse the revert: {why}")),
        error => refused(entry, &error.to_string()),
    }
}

fn refused(entry: u64, why: &str) -> Failure {
    Failure::Text(409, format!("nothing was changed; cannot revert entry {entry}: {why}"))
}
