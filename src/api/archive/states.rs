//! `/db/archive/state`, `/query` and `/restore`: describe, query or load an earlier state.
//!
//! The leader answers, because it knows which timeline is the cluster's. All three are POST, so
//! that a page of another site cannot make a node rebuild a database.

use std::fs::File;
use std::time::Instant;

use serde_json::json;

use crate::api::backups::{conditions, inspect, load};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::encode::results::{ResultOptions, SqlEndpoint};
use crate::api::encode::rows::QueryResponder;
use crate::api::guards::limits::shorter;
use crate::api::guards::memory::FILE_BYTES;
use crate::api::params::QueryFlag;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::api::scratch::{self, RebuiltState, ScratchGuard};
use crate::api::{Api, body};
use crate::backup::Board;
use crate::command::history;
use crate::db::readers::{QueryOptions, Readers};
use crate::db::upload::Room;
use crate::memory::MemoryJob;
use crate::node::{Accept, Reading};
use crate::restore::{ArchiveError, Moment, Step};
use crate::util::stop::Stop;

const NO_ARCHIVE: &str = "the leader keeps no archive: add \"log\": \"10s\" to the file of \
    -auto-backup on every node, or to that of quorlite backups add";

pub(super) const LOCKED: &str = "the archive is encrypted, and the leader lacks the key. Use the \
    client with --identity, or give \"encrypt\" an \"identity_file\" with old and new keys";

const NO_MOMENT: &str = "name one moment: before=ENTRY, at=TIME or at=latest";

const OUTDATED: &str = "this is not the state that was shown, because the archive has changed; \
    nothing was done, so look at it again";

const REPLACED: &str = "the live database is not the one that was shown, because of another \
    restore or a new leader; nothing was done, so look at this state again";

const ABANDONED: &str = "the client hung up before the restore began; nothing was done";

/// Describes the state.
pub(in crate::api) fn state(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Backup)?;
    let (_turn, state) = requested_state(call)?;
    let mut described = inspect::describe(&state.file)?;
    described["entry"] = json!(state.point.entry);
    described["unix_ms"] = json!(state.point.time);
    described["tag"] = json!(format!("{}/{}", tag(&state), live_tag(call.api)?));
    Ok(call.served(call.json(&described)))
}

/// Answers as `/db/query` would have.
pub(in crate::api) fn query(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (limits, form) = (&call.api.limits(), ResultOptions::new(SqlEndpoint::Query, call.params));
    let body = call.body()?;
    let body::Submission { statements, payload, held } =
        call.parse(body, body::BodyFormat::JsonOrText)?;
    call.check_pragmas(&statements, form)?;
    call.forward_unless_leader(ForwardBody::AsJson(&payload), ForwardKind::Backup)?;
    let begun = MemoryJob::begin(FILE_BYTES, call.memory_timeout());
    let mut job = begun.map_err(|short| ApiError::Busy(short.to_string()))?;
    let (guard, state) = job.run(|| requested_state(call))?;
    let options = QueryOptions {
        transaction: call.has(QueryFlag::Transaction),
        qualify_columns: call.has(QueryFlag::QualifyColumns),
        timeout: shorter(call.params.db_timeout, limits.query_time_max),
        result_bytes_max: limits.result_bytes_max,
    };
    let (readers, gone) = (Readers::of_closed(&state.file), call.gone());
    let (reading, started) = (Reading::of_copy(&readers, options, &gone)?, Instant::now());
    let responder = QueryResponder { reading, statements, form, started, shows_index: false };
    Ok(call.served(reply::pushed(Box::new(move |outlet| {
        let _until_the_last_row = (readers, guard, held);
        job.run(|| responder.run(outlet, None, drop))
    }))))
}

/// Loads the state like an uploaded file, so `/db/undo` takes it back.
pub(in crate::api) fn restore(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let started = Instant::now();
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Transfer)?;
    let (_turn, state) = requested_state(call)?;
    let mut file = File::open(&state.file).map_err(scratch::failed)?;
    // A second restore would replace the database that undoes the first.
    let current = (tag(&state), live_tag(call.api)?);
    if !conditions::wants(call.request, |wanted| split_tag(wanted) == (&current.0, &current.1)) {
        return Err(ApiError::Text(412, REPLACED.to_owned()).into());
    }
    // The turn may have come late. Whoever gave up expects later writes to stay.
    if call.request.client.is_gone() {
        return Err(ApiError::NotDone(ABANDONED.to_owned()).into());
    }
    log::info!("loading the archived state after {}", state.point);
    let answer = call.node.load(&mut file, Accept::File, call.api.settings.apply_timeout)?;
    Ok(load::loaded(call, &answer, started))
}

pub(in crate::api) fn board(api: &Api) -> Result<&Board, ApiError> {
    let board = api.settings.backups.as_ref().filter(|board| board.has_archive());
    board.ok_or_else(|| ApiError::Text(409, NO_ARCHIVE.to_owned()))
}

/// Returns the requested state. Its file stays while the turn lasts.
fn requested_state(call: &RouteCall<'_, '_>) -> Result<(ScratchGuard, RebuiltState), ApiError> {
    let moment = match (call.params.before, &call.params.at) {
        (Some(entry), None) => Moment::Before(entry),
        (None, Some(time)) => Moment::parse(time).map_err(|why| ApiError::Text(400, why))?,
        _ => return Err(ApiError::Text(400, NO_MOMENT.to_owned())),
    };
    let mut guard = call.api.scratch.lock(call.params.timeout())?;
    let state = find_or_build(call, moment, &mut guard)?;
    if !conditions::wants(call.request, |wanted| split_tag(wanted).0 == tag(&state)) {
        return Err(ApiError::Text(412, OUTDATED.to_owned()));
    }
    Ok((guard, state))
}

fn find_or_build(
    call: &RouteCall<'_, '_>,
    moment: Moment,
    guard: &mut ScratchGuard,
) -> Result<RebuiltState, ApiError> {
    let board = board(call.api)?;
    let timeline = board.own_timeline()?;
    // An entry names its state without a request to the target.
    if let Moment::Before(next @ 1..) = moment
        && let Some(state) = guard.find(&timeline, next - 1)
    {
        return Ok(state);
    }
    let stop = Stop::default();
    let archive = board.archive_of(&timeline, &stop)?;
    let (point, _) =
        archive.locate_confirmed(moment, |entry, time| was_idle(call.api, entry, time))?;
    if let Some(state) = guard.find(&timeline, point.entry) {
        return Ok(state);
    }
    let build = |room: &Room| {
        let built = archive.leaving(room.reserve).build(point.entry, &room.folder, &mut |step| {
            if let Step::Skipped(why) = step {
                log::warn!("{why}; an older one is tried");
            }
        });
        Ok(built?)
    };
    let file = guard.fill(call.gone(), move || stop.set(), build)?;
    let state = RebuiltState { timeline, point, file };
    guard.keep(state.clone())?;
    Ok(state)
}

/// Whether this node's log shows that nothing was written after `entry`, up to `time`.
fn was_idle(api: &Api, entry: u64, time: i64) -> bool {
    let (mut last, mut is_in_log) = (u64::MAX, true);
    while is_in_log && last > entry {
        let Ok((changes, next, has_more)) = api.node.history(last) else { return false };
        if changes.iter().any(|change| history::is_between(change, entry, time)) {
            return false;
        }
        (last, is_in_log) = (next, has_more);
    }
    last <= entry
}

fn tag(state: &RebuiltState) -> String {
    format!("{}-{}", state.timeline, state.point.entry)
}

/// Changes whenever a file replaces the live database.
fn live_tag(api: &Api) -> Result<String, ApiError> {
    let file = api.node.loaded_file(api.settings.apply_timeout)?;
    // Each node numbers its own files.
    let name = format!("{} {}", api.node.cluster().id, file.display());
    Ok(format!("{:x}", crc32c::crc32c(name.as_bytes())))
}

/// Splits a tag of `If-Match` into those of the past state and of the live database.
fn split_tag(wanted: &str) -> (&str, &str) {
    let wanted = wanted.trim_matches('"');
    wanted.rsplit_once('/').unwrap_or((wanted, ""))
}

impl From<ArchiveError> for ApiError {
    fn from(error: ArchiveError) -> Self {
        // The sentences name the options of the client. A node reads only its own timeline.
        let text = error.to_string();
        let words: Vec<&str> =
            text.split(' ').filter(|it| !it.starts_with("--timeline=")).collect();
        let text = words.join(" ").replace("with --before ", "with before=");
        match error {
            ArchiveError::Locked(_) => Self::Text(409, LOCKED.to_owned()),
            ArchiveError::Usage(_) => Self::Text(400, text),
            ArchiveError::Target(_) => Self::NotDone(text),
            ArchiveError::Damaged(_) => Self::Text(500, text),
            ArchiveError::Local(_) => Self::NoSpace(format!("cannot rebuild that state: {text}")),
        }
    }
}
