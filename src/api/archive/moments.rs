//! Handles the query parameters `at` and `before`, which make a read use a historical state.
//!
//! This module parses the requested point in time (`Moment`), decides whether this node or the
//! leader serves the request, and runs queries on the state that `source` opens.
//!
//! With `level=none`, or `noleader` for a backup, a node answers by itself only if it has the
//! requested state and, for a time, also a later entry. A lagging node therefore never returns the
//! wrong state.

use std::time::Instant;

use super::source::{self, OpenState};
use crate::api::body::Submission;
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::encode::reply;
use crate::api::encode::results::ResultOptions;
use crate::api::encode::rows::QueryResponder;
use crate::api::guards::browsers;
use crate::api::guards::limits::shorter;
use crate::api::guards::memory::FILE_BYTES;
use crate::api::params::{Params, QueryFlag, RequestOrigin};
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::http::Reply;
use crate::common::memory::MemoryJob;
use crate::engine::query::readers::{QueryOptions, Readers};
use crate::node::Reading;
use crate::recovery::restore::{MOMENT_HEADER, Moment};

const NO_MOMENT: &str = "specify one point in time: before=ENTRY, at=TIME or at=latest";

const NEEDS_LEADER: &str = "leader not found, and this node alone cannot resolve that point in \
    time, because it may be missing writes. Use before with an entry that it has, or start the \
    other nodes";

/// The node that should serve a request for a historical state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::api) enum AnsweredBy {
    Leader,
    /// The node that received the request, if it can determine the state without the leader.
    ThisNode,
}

/// Opens the state that the request specifies with exactly one of `at`, `before` and `fetched`.
pub(super) fn open_requested(call: &RouteCall<'_, '_>) -> Result<OpenState, ApiError> {
    let Params { before, at, fetched, .. } = call.params;
    let moment = match (before, at, fetched) {
        (None, None, Some(ticket)) => return source::open_fetched(call, ticket),
        (Some(entry), None, None) => Ok(Moment::Before(*entry)),
        // The `+` of a UTC offset arrives as a space unless the client has percent-encoded it.
        (None, Some(time), None) => Moment::parse(time).or_else(|error| {
            Moment::parse(&time.replace(' ', "+")).map_err(|_| ApiError::Text(400, error))
        }),
        _ => Err(ApiError::Text(400, NO_MOMENT.to_owned())),
    };
    source::open(call, moment?)
}

/// Opens the requested state, and returns it with the memory job that accounts for it. `Err` holds
/// the final response, which is either an error or the leader's response to the forwarded request.
pub(in crate::api) fn open_or_forward(
    call: &mut RouteCall<'_, '_>,
    body: ForwardBody<'_>,
    node: AnsweredBy,
) -> Result<(OpenState, MemoryJob), Reply> {
    // A link on another website must not be able to make a node rebuild a database.
    let allowed = call.api.settings.allow_origin.as_deref();
    if browsers::is_from_other_site(call.request, call.api.settings.scheme(), allowed) {
        return Err(reply::text(403, browsers::CROSS_SITE_REFUSAL));
    }
    let refused = |call: &RouteCall<'_, '_>, error| call.fail(error).with(MOMENT_HEADER, "none");
    if node == AnsweredBy::ThisNode {
        match open_locally(call) {
            Err(ApiError::NotLeader)
                if call.node.raft().has_leader() || call.params.origin == RequestOrigin::Node => {}
            Err(ApiError::NotLeader) => return Err(reply::text(503, NEEDS_LEADER)),
            opened => return opened.map_err(|error| refused(call, error)),
        }
    }
    call.forward_unless_leader(body, ForwardKind::Backup)?;
    open_locally(call).map_err(|error| refused(call, error))
}

pub(super) fn open_locally(call: &RouteCall<'_, '_>) -> Result<(OpenState, MemoryJob), ApiError> {
    let mut job = MemoryJob::begin(FILE_BYTES, call.memory_timeout())?;
    Ok((job.run(|| open_requested(call))?, job))
}

/// Adds the header that identifies `state` to a response, and keeps the state open until the last
/// byte is sent. Replaces the response with an error if a page of the state could not be read.
pub(in crate::api) fn attach_state(
    call: &RouteCall<'_, '_>,
    reply: Reply,
    state: OpenState,
) -> Reply {
    let reply = state.check().map_or_else(|error| call.fail(error), |()| reply);
    reply::holding(reply.with(MOMENT_HEADER, state.header()), state)
}

/// Runs the statements on a historical state, and responds as `/db/query` would have at that time.
pub(in crate::api) fn read(
    call: &RouteCall<'_, '_>,
    (state, mut job): (OpenState, MemoryJob),
    Submission { statements, held, .. }: Submission,
    result_options: ResultOptions,
) -> RouteResult {
    let limits = call.api.limits();
    let options = QueryOptions {
        transaction: call.has(QueryFlag::Transaction),
        qualify_columns: call.has(QueryFlag::QualifyColumns),
        is_untyped: call.has(QueryFlag::Untyped),
        timeout: shorter(call.params.db_timeout, limits.query_time_max),
        result_bytes_max: limits.result_bytes_max,
    };
    let readers = Readers::of_closed(&state.database.path);
    let reading = Reading::of_copy(&readers, options, &call.gone());
    state.check()?;
    let (reading, started) = (reading?, Instant::now());
    let responder = QueryResponder {
        reading,
        statements: statements.into(),
        work: None,
        options: result_options,
        started,
        shows_index: false,
    };
    let reply = reply::pushed(Box::new(move |outlet| {
        let _until_the_last_row = (readers, held);
        job.run(|| responder.run(outlet, None, drop))
    }));
    Ok(attach_state(call, call.served(result_options.with_content_type(reply)), state))
}
