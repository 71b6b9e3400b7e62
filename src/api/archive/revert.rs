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
use crate::db::mend::{Choices, MendError};
use crate::db::outcome::StatementResult;
use crate::db::upload::Room;
use crate::http::{Reply, Request};
use crate::node::{Accept, Format};
use crate::past::requests::Page;
use crate::past::revert::{self, Planned, Refusal, Revert};
use crate::past::{Archive, Moment};
use crate::stop::Stop;

const NO_ENTRY: &str = "name the entry: index=ENTRY";

const SHARED: &str =
    "several requests share it; the parameter request takes back one of them, and force all";

const OUTDATED: &str = "this is not the entry that was shown, because the cluster has a new \
    timeline; nothing was done, so look at it again";

const ABANDONED: &str = "the client hung up before the revert began; nothing was done";

/// An entry that was rehearsed.
struct Rehearsal {
    described: Value,
    planned: Planned,
    /// The file of a script that has worked, or why the entry cannot be taken back.
    script: Result<PathBuf, MendError>,
}

/// Describes what a revert would do, or why it would be refused.
pub(in crate::api) fn preview(api: &Api, request: &mut Request<'_>, params: &Params) -> Reply {
    past::on_leader(api, request, params, Carried::AsSent(&[]), |request| {
        let mut turn = api.scratch.turn(params.timeout)?;
        let Rehearsal { mut described, script, .. } = rehearse(api, request, params, &mut turn)?;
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
    let Rehearsal { described, mut planned, script } = rehearse(api, request, params, &mut turn)?;
    if described["shared"] == true && !params.has(Flag::Force) {
        return Err(refused(entry, SHARED));
    }
    let script = script.map_err(|error| refused(entry, &error.to_string()))?;
    // The rehearsal may have taken long.
    let (revert, mut archive) = open(api, request, params, &Stop::default())?;
    revert.confirm(&mut planned, &archive, |last| page(api, last))?;
    if request.client.is_gone() {
        return Err(Failure::NotDone(ABANDONED.to_owned()));
    }
    log::info!("reverting entry {entry}");
    let mut script = File::open(script).map_err(scratch::failed)?;
    let answer = api.node.load(&mut script, Accept::FileOrText, api.settings.apply_timeout)?;
    match answer.outcomes.first().map(|outcome| &outcome.result) {
        Some(StatementResult::Failed(why)) => {
            Err(refused(entry, &MendError::since_preview(why).to_string()))
        }
        Some(_) | None => {
            revert.review(&mut planned, &mut archive, |last| page(api, last)).map(|()| described)
        }
    }
}

/// Opens the archive, if it has the entry and the database was not loaded since.
fn open(
    api: &Api,
    request: &Request<'_>,
    params: &Params,
    stop: &Stop,
) -> Result<(Revert, Archive), Failure> {
    let (entry, board) = (params.index, past::board(api)?);
    let timeline = board.timeline()?;
    if entry == 0 {
        return Err(Failure::Text(400, NO_ENTRY.to_owned()));
    }
    if request.header("If-Match").is_some_and(|it| it != "*" && it.trim_matches('"') != timeline) {
        return Err(Failure::Text(412, OUTDATED.to_owned()));
    }
    let mut archive = board.open_archive(&timeline, stop)?;
    let revert = Revert { entry, request: params.request, choices: Choices::default() };
    revert.reach(&mut archive, 0, |last| page(api, last))??;
    Ok((revert, archive))
}

fn page(api: &Api, last: u64) -> Result<Page, Failure> {
    api.node.history(last).map_err(Failure::NotDone)
}

/// Makes the files of a revert in the node's scratch folder.
struct Site<'s> {
    api: &'s Api,
    room: &'s Room,
    archive: &'s Archive,
    files: u32,
    /// The size of the last database. The next file may be as large.
    bytes: u64,
}

impl revert::Site for Site<'_> {
    type Error = Failure;

    fn page(&mut self, last: u64) -> Result<Page, Failure> {
        page(self.api, last)
    }

    fn state(&mut self, entry: u64) -> Result<PathBuf, Failure> {
        let folder = self.scratch()?;
        fs::create_dir(&folder).map_err(scratch::failed)?;
        let state = self.archive.rebuild(entry, &folder, &mut drop)?;
        self.bytes = fs::metadata(&state).map_err(scratch::failed)?.len();
        Ok(state)
    }

    fn live(&mut self) -> Result<PathBuf, Failure> {
        let mut live = self.api.node.backup(&Format::Binary, false)?;
        self.bytes = live.length.unwrap_or(0);
        let copy = self.scratch()?;
        let copied = File::create(&copy).and_then(|mut file| io::copy(&mut live.source, &mut file));
        copied.map(|_| copy).map_err(scratch::failed)
    }

    fn scratch(&mut self) -> Result<PathBuf, Failure> {
        let Room { folder, reserve, .. } = self.room;
        if crate::os::free_bytes(folder).map_err(scratch::failed)?
            < reserve.saturating_add(self.bytes)
        {
            return Err(scratch::no_room(folder, *reserve));
        }
        self.files += 1;
        Ok(folder.join(self.files.to_string()))
    }
}

fn rehearse(
    api: &Api,
    request: &Request<'_>,
    params: &Params,
    turn: &mut Turn,
) -> Result<Rehearsal, Failure> {
    let (entry, client, stop) = (params.index, request.client.clone(), Stop::default());
    let (revert, archive) = open(api, request, params, &stop)?;
    archive.locate(Moment::Before(entry))?;
    let work = |room: &Room| {
        let archive = &archive.leaving(room.reserve);
        let mut site = Site { api, room, archive, files: 0, bytes: 0 };
        let mut planned = revert.plan(archive, &mut site)?;
        let script = match revert.rehearse(&mut planned, archive, &mut site)? {
            Err(error @ MendError::File(_)) => return Err(Refusal::Mend(error).into()),
            tried => tried,
        };
        let Planned { plan, requests, .. } = &planned;
        let described = json!({
            "entry": entry,
            "tag": archive.timeline(),
            "request": params.request,
            "numbers": requests.numbers(),
            "shared": requests.is_shared(),
            "requests": requests.lines().lines().map(str::trim).collect::<Value>(),
            "changes": plan.preview.differences.iter().map(describe).collect::<Value>(),
            "pragmas": plan.preview.pragmas.iter().map(|(name, _)| *name).collect::<Value>(),
        });
        Ok(Rehearsal { described, planned, script })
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

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Mend(MendError::File(why)) => {
                Self::Text(500, format!("cannot rehearse the revert: {why}"))
            }
            Refusal::Behind { .. } | Refusal::NoEntry { .. } | Refusal::NoRequest(_) => {
                Self::Text(400, format!("{refusal}; nothing was done, so try again"))
            }
            Refusal::Overtaken(_) => Self::Text(500, refusal.to_string()),
            refusal => {
                Self::Text(409, format!("nothing was changed; cannot revert the entry: {refusal}"))
            }
        }
    }
}

fn refused(entry: u64, why: &str) -> Failure {
    Failure::Text(409, format!("nothing was changed; cannot revert entry {entry}: {why}"))
}
