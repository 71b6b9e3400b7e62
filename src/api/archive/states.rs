//! `/db/archive/state`, `/query` and `/restore`: describe, query or restore a historical state.
//!
//! The leader serves these routes, because it knows the cluster's current timeline. All three are
//! POST, so that a page on another website cannot make a node rebuild a database.
//!
//! `/db/archive/state` returns a tag of the form `STATE/LIVE`. A client can send that tag in
//! `If-Match`, so that a later query or restore fails with 412 if the point in time now refers to a
//! different state. A restore also fails if the live database has been replaced since.

use std::io::Read as _;
use std::time::Instant;

use serde::Serialize;
use serde_json::json;

use super::moments;
use super::source::{self, OpenState};
use crate::api::backups::{conditions, inspect, load};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::results::{ResultOptions, SqlEndpoint};
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::api::sql::sender::{upload_options, with_file_name};
use crate::api::{Api, body, temp_db};
use crate::common::util::streams;
use crate::engine::export::pages::{Journal, Pages};
use crate::engine::export::snapshot::Snapshot;
use crate::node::{Accept, Answer, UploadOptions};
use crate::recovery::restore::{MOMENT_HEADER, Point};

const STATE_CHANGED: &str = "this is not the state that was shown, because the timeline has \
    changed; nothing was done, so look at it again";

const LIVE_DATABASE_REPLACED: &str = "the live database is not the one that was shown, because of another \
    restore or a new leader; nothing was done, so look at this state again";

const CLIENT_DISCONNECTED: &str =
    "the client disconnected before the restore began; nothing was done";

/// The response of `/db/archive/state`.
#[derive(Serialize)]
pub(in crate::api) struct DescribedState {
    #[serde(flatten)]
    database: inspect::DescribedDatabase,
    #[serde(flatten)]
    point: Point,
    source: &'static str,
    tag: String,
}

/// Describes the requested historical state, and returns its tag.
pub(in crate::api) fn state(call: &mut RouteCall<'_, '_>) -> RouteResult {
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Backup)?;
    let state = requested_state(call)?;
    let described = describe(call, &state)?;
    Ok(moments::attach_state(call, call.served(call.json(&json!(described))), state))
}

pub(in crate::api) fn describe(
    call: &RouteCall<'_, '_>,
    state: &OpenState,
) -> Result<DescribedState, ApiError> {
    let database = inspect::describe(&state.database.path);
    Ok(DescribedState {
        database: state.check().and(database)?,
        point: state.point,
        source: state.source(),
        tag: format!("{}/{}", state.database.tag, live_tag(call.api)?),
    })
}

/// Responds as `/db/query` would have in the requested state.
pub(in crate::api) fn query(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let (result_options, body) =
        (ResultOptions::new(SqlEndpoint::Query, call.params), call.body()?);
    let submission = call.parse(body, body::BodyFormat::JsonOrText)?;
    call.check_pragmas(&submission.statements, result_options)?;
    call.forward_unless_leader(ForwardBody::AsJson(&submission.payload), ForwardKind::Backup)?;
    let opened = moments::open_locally(call)?;
    check_state_tag(call, &opened.0)?;
    moments::read(call, opened, submission, result_options)
}

/// Replaces the live database with the requested state. The state is loaded like an uploaded file,
/// so `/db/undo` reverts the restore.
pub(in crate::api) fn restore(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let started = Instant::now();
    call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Transfer)?;
    let mut state = requested_state(call)?;
    let header = state.header();
    // Restores run one at a time, because a second restore would replace the saved database that is
    // needed to undo the first.
    let _temp_guard =
        state.temp_guard.take().map_or_else(|| call.api.temp_db.lock(call.params.timeout()), Ok)?;
    let live = live_tag(call.api)?;
    if !conditions::passes_if_match_with(call.request, |tag| {
        split_tag(tag) == (&state.database.tag, &live)
    }) {
        return Err(ApiError::Text(412, LIVE_DATABASE_REPLACED.to_owned()).into());
    }
    // Waiting for the lock may have taken a long time. A client that has given up expects later
    // writes to be kept.
    if call.request.client.is_gone() {
        return Err(ApiError::NotDone(CLIENT_DISCONNECTED.to_owned()).into());
    }
    let answer = load_state(call, state, &upload_options(call))?;
    Ok(load::load_reply(call, &answer, started).with(MOMENT_HEADER, header))
}

/// Replaces the live database with a historical state.
pub(in crate::api) fn load_state(
    call: &RouteCall<'_, '_>,
    state: OpenState,
    options: &UploadOptions,
) -> Result<Answer, ApiError> {
    let OpenState { database, point, virtual_database, temp_guard: _temp_guard, fetched } = state;
    let (name, sources) = if let Some(fetched) = fetched {
        fetched.protect(call)?;
        (fetched.name.clone(), Some(fetched.ancestry.clone()))
    } else {
        (point.state_name(None), call.node.history().sources_at(point.entry))
    };
    call.log_field("state_after", point);
    let pages = Snapshot::open_immutable(&database.path, point.entry)
        .and_then(|snapshot| Pages::new(snapshot, Journal::Wal));
    source::check(&virtual_database)?;
    let mut remaining = Some((pages.map_err(temp_db::failed)?, virtual_database));
    let read = |buffer: &mut [u8]| {
        let count = remaining.as_mut().map_or(Ok(0), |(pages, _)| pages.read(buffer))?;
        // Release the state at the end of its pages. A state from the undo log pins the live
        // database, which would block the checkpoint of the load.
        if count == 0 && !buffer.is_empty() {
            remaining = None;
        }
        Ok(count)
    };
    let wait_max = call.api.settings.apply_timeout;
    let answer = call.node.loads().load_from(
        call.node.request(),
        &mut streams::from_fn(read),
        (Accept::File, sources.as_ref()),
        wait_max,
        &with_file_name(options.clone(), name),
    );
    remaining.iter().try_for_each(|(_, virtual_database)| source::check(virtual_database))?;
    Ok(answer?)
}

fn requested_state(call: &RouteCall<'_, '_>) -> Result<OpenState, ApiError> {
    let state = moments::open_requested(call)?;
    check_state_tag(call, &state).map(|()| state)
}

/// Fails with 412 if `If-Match` specifies a different historical state.
fn check_state_tag(call: &RouteCall<'_, '_>, state: &OpenState) -> Result<(), ApiError> {
    let is_match = conditions::passes_if_match_with(call.request, |tag| {
        split_tag(tag).0 == state.database.tag
    });
    if is_match { Ok(()) } else { Err(ApiError::Text(412, STATE_CHANGED.to_owned())) }
}

/// Returns a tag that changes whenever a loaded file replaces the live database.
fn live_tag(api: &Api) -> Result<String, ApiError> {
    // A leader that has lost writes refuses reads until a load succeeds, which changes the tag.
    if api.node.health().rollback().is_some() {
        return Ok("rolled-back".to_owned());
    }
    let file = api.node.previous().loaded_file(api.settings.apply_timeout)?;
    // The node id is included because each node numbers its files independently.
    let name = format!("{} {}", api.node.raft().cluster().id, file.display());
    Ok(format!("{:x}", crc32c::crc32c(name.as_bytes())))
}

/// Splits an `If-Match` tag into the tags of the historical state and of the live database.
fn split_tag(tag: &str) -> (&str, &str) {
    let tag = tag.trim_matches('"');
    tag.rsplit_once('/').unwrap_or((tag, ""))
}
