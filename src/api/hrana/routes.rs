//! The HTTP endpoints of Hrana, the protocol of libSQL's clients.
//!
//! `serve` authenticates the caller, forwards the body to the leader if necessary, has `stream` run
//! it in its session, and encodes the response. Errors are converted to the JSON form that Hrana
//! clients expect.
//!
//! A request that fails as a whole gets status 500 and the code `OUTCOME_UNKNOWN` if it may have
//! written. Any other error status means that it has not written.

use std::io::ErrorKind;

use super::commits::MAY_HAVE_COMMITTED;
use super::parse::{self, HranaEndpoint, Pipeline, TicketUse};
use super::stream::{HranaCaller, HranaResponse, PipelineError, PipelineResponse};
use super::{cursor, encode, forwarded};
use crate::api::VERSION;
use crate::api::backups::backup;
use crate::api::body::{BufferedBody, UNRESERVED_BYTES_MAX};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::dispatch::enforce;
use crate::api::encode::rows::BUFFER_BYTES_MAX;
use crate::api::encode::{errors, reply};
use crate::api::guards::limits::{instructions, shorter};
use crate::api::guards::memory::refusal;
use crate::api::params::Params;
use crate::api::running::listing::tag;
use crate::api::sql::sender::recorded_sender;
use crate::common::auth::{Credentials, Needed, Permission, Verdict};
use crate::common::http::{Content, Reply, Request};
use crate::common::memory::Reservation;
use crate::common::settings::Setting;
use crate::common::util::error_code::FOREIGN_KEYS_HEADER;
use crate::engine::run::session_step::ResultBudget;
use crate::engine::session::{SessionStepResult, StepError};
use crate::node::{ClientRequestState, SessionClient};

/// The content type has no charset, because the JavaScript client otherwise does not read an error
/// body.
const JSON: &str = "application/json";

/// The start of the `User-Agent` of `@libsql/sqlite3`, the driver that knex uses.
const KNEX_AGENT: &str = "node-fetch";

/// A path prefix that disables foreign keys. libSQL's clients cannot send a custom header, but they
/// append their endpoints to the path of the configured URL.
const KEYS_OFF_PREFIX: &str = "/foreign-keys-off";

/// Tells the leader that [`FOREIGN_KEYS_HEADER`] was derived from `KEYS_OFF_PREFIX`, and not sent
/// by the client.
const FROM_URL_HEADER: &str = "X-QUORLITE-FOREIGN-KEYS-FROM-URL";

/// Replaces the path prefix `/foreign-keys-off` with the equivalent header, which a leader of any
/// release understands.
pub(in crate::api) fn move_setting_to_header(request: &mut Request<'_>) {
    let Some(rest) = request.path.strip_prefix(KEYS_OFF_PREFIX) else { return };
    // Some clients add a slash of their own.
    let path = format!("/{}", rest.trim_start_matches('/'));
    if rest.starts_with('/') && matches!(path.split('/').nth(1), Some("v1" | "v2" | "v3")) {
        request.path = path;
        if request.header(FOREIGN_KEYS_HEADER).is_none() {
            request.headers.push((FOREIGN_KEYS_HEADER.to_owned(), "off".to_owned()));
            request.headers.push((FROM_URL_HEADER.to_owned(), "true".to_owned()));
        }
    }
}

/// Tells a probing client that this version of the protocol exists.
pub(in crate::api) fn probe(_: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(reply::text(200, "Hrana over HTTP, in JSON"))
}

/// Reports only that the process is responding. `/readyz` has the real health checks.
pub(in crate::api) fn health(_: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(reply::empty(200))
}

pub(in crate::api) fn version(_: &mut RouteCall<'_, '_>) -> RouteResult {
    Ok(reply::text(200, &format!("quorlited {VERSION}")))
}

/// libSQL's name for `/db/backup?fmt=sql`.
pub(in crate::api) fn dump(call: &mut RouteCall<'_, '_>) -> RouteResult {
    (call.request.path, call.request.query) = ("/db/backup".to_owned(), "fmt=sql".to_owned());
    let params = &Params::parse(&call.request.query).expect("it is valid");
    Ok(RouteCall { request: call.request, params, admission: None, ..*call }.run(backup::backup))
}

/// Converts a plain-text error from the rest of the API to the JSON form that Hrana clients read.
pub(in crate::api) fn with_json_error(mut reply: Reply) -> Reply {
    if reply.status < 400 || is_json(&reply) {
        return reply;
    }
    let text = match &reply.content {
        Content::Bytes(bytes) => String::from_utf8_lossy(bytes),
        _ => "the leader has refused the request".into(),
    };
    let text = text.trim_end();
    let (code, message) = match reply.status {
        _ if reply.is_of_unknown_outcome() => ("OUTCOME_UNKNOWN", text),
        400 | 405 => ("BAD_REQUEST", text),
        401 => ("UNAUTHORIZED", "the token or password is missing, wrong, or has no permission"),
        413 => ("REQUEST_TOO_LARGE", text),
        507 => ("SQLITE_FULL", text),
        _ => ("UNAVAILABLE", text),
    };
    reply.content = Content::Bytes(encode::refusal(&StepError::new(code, message)));
    reply.headers.retain(|(name, _)| *name != "Content-Type");
    reply.with("Content-Type", JSON)
}

fn is_json(reply: &Reply) -> bool {
    reply.headers.iter().any(|(name, value)| *name == "Content-Type" && value == JSON)
}

fn failed(status: u16, failure: &StepError) -> Reply {
    Reply { status, ..reply::bytes(encode::refusal(failure)) }.with("Content-Type", JSON)
}

/// A body, and the endpoint that it was sent to.
type RawPipeline<'b> = (&'b [u8], HranaEndpoint);

/// Runs the SQL of a request to any of the endpoints.
pub(in crate::api) fn serve(call: &mut RouteCall<'_, '_>, endpoint: HranaEndpoint) -> RouteResult {
    let mut caller = build_caller(call, endpoint)?;
    let BufferedBody { bytes, held } = call.body()?;
    caller.held = held;
    let sent = (bytes.as_slice(), endpoint);
    let ((baton, responses), ticket) = run_body(call, sent, &mut caller).or_else(|reply| {
        failure_to_results(reply, sent, &mut caller).map(|response| (response, None))
    })?;
    let reply = if endpoint == HranaEndpoint::Cursor {
        cursor::answer(caller, (baton, responses))
    } else {
        answer(endpoint, (baton, responses), ticket, (caller.held, caller.request_state.held))
    };
    Ok(call.served(reply))
}

/// Runs a body on this node, and returns its response with the next ticket, if the client requested
/// one (see `tickets`). `Err` holds the final HTTP response, which may also be the leader's
/// successful response or the outcome of a ticket.
fn run_body(
    call: &mut RouteCall<'_, '_>,
    sent: RawPipeline<'_>,
    caller: &mut HranaCaller<'_>,
) -> Result<(PipelineResponse, Option<String>), Reply> {
    let (body, _) = sent;
    if !call.node.raft().is_leader() {
        forwarded::forward(call, body)?;
    }
    let pipeline = caller.parse(sent)?;
    let wants_ticket = pipeline.ticket != TicketUse::None;
    let result = match &pipeline.ticket {
        TicketUse::None | TicketUse::Wanted => caller.run_pipeline(pipeline),
        TicketUse::Redeem(ticket) => caller.redeem_ticket(ticket).and_then(|ticket| {
            caller.request_state.ticket = Some(ticket);
            let result = caller.run_pipeline(pipeline);
            caller.request_state.ticket = None;
            result
        }),
        TicketUse::Outcome(ticket) => match caller.ticket_outcome(ticket) {
            Ok(outcome) => {
                let reply = reply::bytes(outcome.to_string().into_bytes());
                return Err(call.served(reply.with("Content-Type", JSON)));
            }
            Err(error) => Err(error),
        },
    };
    let failure = match result {
        Ok(response) => return Ok((response, wants_ticket.then(|| caller.issue_ticket()))),
        Err(PipelineError::Refused(failure)) => return Err(failed(400, &failure)),
        Err(PipelineError::SessionLost(code, failure)) => {
            return Err(failed(400, &failure).with_code(code));
        }
        Err(PipelineError::TooManyStatements) => {
            let limit = call.api.settings.limits.statements_max;
            return Err(reply::text(413, &format!("a request may hold {limit} statements")));
        }
        Err(PipelineError::Session(error)) => errors::ApiError::from(error),
    };
    if failure == errors::ApiError::NotLeader && !caller.request_state.has_committed {
        forwarded::forward(call, body)?;
    }
    Err(call.fail(with_outcome(failure, caller.request_state.has_committed)))
}

/// Converts a 5xx response for a request that could not be served into errors of its individual
/// statements, so that the client keeps its session. Returns `reply` as `Err` if that is not
/// possible.
fn failure_to_results(
    reply: Reply,
    sent: RawPipeline<'_>,
    caller: &mut HranaCaller<'_>,
) -> Result<PipelineResponse, Reply> {
    let (500.., false, Content::Bytes(message)) = (reply.status, is_json(&reply), &reply.content)
    else {
        return Err(reply);
    };
    let Ok(pipeline) = caller.parse(sent) else { return Err(reply) };
    if matches!(pipeline.ticket, TicketUse::Redeem(_) | TicketUse::Outcome(_)) {
        return Err(reply);
    }
    let message = String::from_utf8_lossy(message).trim_end().to_owned();
    if !reply.is_of_unknown_outcome() && caller.may_repeat_commit(&pipeline) {
        let message = format!("{MAY_HAVE_COMMITTED}, and this one has not run: {message}");
        let reply = reply::text(500, &message).of_unknown_outcome();
        return caller.answer_unserved(pipeline, &message, true).ok_or(reply);
    }
    caller.answer_unserved(pipeline, &message, reply.is_of_unknown_outcome()).ok_or(reply)
}

/// Authenticates the user, and collects the settings for running the request. A missing permission
/// fails only the statements that need it.
fn build_caller<'a>(
    call: &RouteCall<'a, '_>,
    endpoint: HranaEndpoint,
) -> Result<HranaCaller<'a>, Reply> {
    let RouteCall { api, request, params, .. } = call;
    let has =
        |name| request.header(name).is_some_and(|value| !value.is_empty() && value != "default");
    if let Some(name) = ["x-turso-encryption-key", "x-namespace"].into_iter().find(|name| has(name))
    {
        return Err(reply::text(400, &format!("the header {name} is not supported")));
    }
    let (mut user, mut may) = (None, [true; 2]);
    if let Some(users) = api.users() {
        let credentials = Credentials::read(request.headers_named("Authorization"));
        let address = request.peer.ip();
        if credentials != Credentials::None {
            enforce(&users.identify(&credentials, address))?;
            user = users.name_of(&credentials);
        }
        let check = |permission| {
            users.check(&credentials, address, Needed::All(&[permission])) == Verdict::Allowed
        };
        may = [Permission::Query, Permission::Execute].map(check);
    }
    let [may_read, may_write] = may;
    let limits = api.limits();
    let write_time_max = shorter(params.db_timeout, limits.write_time_max);
    let query_time_max = shorter(params.db_timeout, limits.query_time_max);
    let recorded = recorded_sender(call, user.clone());
    let agent = request.header("User-Agent").unwrap_or_default();
    let request_state = ClientRequestState {
        sender: SessionClient { user, recorded, address: request.peer },
        baton: None,
        ticket: None,
        may_write,
        sees_autocommit: request.path.starts_with("/v3/"),
        wants_series: false,
        gone: call.gone(),
        memory_timeout: call.memory_timeout(),
        query_time_max,
        instructions_max: write_time_max.map_or(0, instructions),
        results: ResultBudget {
            bytes: 0,
            read_bytes_max: limits.result_bytes_max,
            read_instructions_max: query_time_max.map_or(0, instructions),
            may_spool: endpoint == HranaEndpoint::Cursor,
        },
        is_fresh: false,
        has_committed: false,
        held: None,
    };
    let header = request.header(FOREIGN_KEYS_HEADER);
    let foreign_keys = match header {
        Some("on") => true,
        Some("off") => false,
        // A session may begin before a new cluster has applied its flag.
        Some(_) => api.node.foreign_keys().are_enforced() || api.node.foreign_keys().are_wanted(),
        None => api.node.cluster_state().setting_values().is_on(Setting::SESSION_FOREIGN_KEYS),
    };
    let has_keys_off_url = request.header(FROM_URL_HEADER).is_some();
    Ok(HranaCaller {
        api,
        node: call.node,
        tag: tag(request),
        request_state,
        may_read,
        foreign_keys,
        has_keys_off_url,
        keeps_sessions: header.is_some() && !has_keys_off_url,
        is_knex: agent.starts_with(KNEX_AGENT),
        forwarder: forwarded::read_forwarder_id(request),
        wants_plain_rows: false,
        held: api.requests.hold(),
        streamed: None,
    })
}

impl HranaCaller<'_> {
    fn parse(&mut self, (body, endpoint): RawPipeline<'_>) -> Result<Pipeline, Reply> {
        let bytes = parse::estimate_memory(body);
        if bytes > UNRESERVED_BYTES_MAX {
            self.held.grow_to(bytes, &self.request_state.memory_timeout).map_err(refusal)?;
        }
        parse::parse(body, endpoint).map_err(|bad| reply::text(400, &bad.to_string()))
    }
}

/// Adjusts a failure so that it reports whether the request may have written.
fn with_outcome(failure: errors::ApiError, has_committed: bool) -> errors::ApiError {
    use errors::ApiError as F;
    let message = match failure {
        F::Unknown(message) => message,
        F::InResults(message) if !has_committed => return F::NotDone(message),
        other if !has_committed => return other,
        F::NotLeader => {
            "its first statements are committed, and then the leader changed".to_owned()
        }
        F::InResults(message)
        | F::NotDone(message)
        | F::NotDoneBecause(_, message)
        | F::MemoryLimit(message)
        | F::NoSpace(message)
        | F::Text(_, message)
        | F::TooOld(_, message)
        | F::Busy(message) => {
            format!("its first statements are committed, and a later one has failed: {message}")
        }
    };
    F::Unknown(format!(
        "the outcome of this request is unknown, so check whether it was applied before you repeat \
         it: {message}"
    ))
}

fn answer(
    endpoint: HranaEndpoint,
    (baton, responses): PipelineResponse,
    ticket: Option<String>,
    held: (Reservation, Option<Reservation>),
) -> Reply {
    if let (
        HranaEndpoint::Execute,
        Some(HranaResponse::Execute(SessionStepResult::Failed(failure))),
    ) = (endpoint, responses.first())
    {
        return failed(400, failure);
    }
    let reply = reply::pushed(Box::new(move |outlet| {
        let (_until_the_last_row, mut out, mut is_lost) = (held, Vec::with_capacity(1024), false);
        let spill = &mut |out: &mut Vec<u8>| {
            if out.len() >= BUFFER_BYTES_MAX {
                is_lost = is_lost || outlet.send(out, &|| true).is_err();
                out.clear();
            }
        };
        match (endpoint, responses.as_slice()) {
            (HranaEndpoint::Execute | HranaEndpoint::Batch, [first, ..]) => {
                encode::single_result(&mut out, first, spill);
            }
            (_, all) => encode::pipeline(&mut out, baton.as_deref(), ticket.as_deref(), all, spill),
        }
        if is_lost { Err(ErrorKind::ConnectionAborted.into()) } else { Ok(out) }
    }));
    reply.with("Content-Type", JSON)
}
