//! `RouteCall`, the context that every route handler receives, with helpers to reserve memory, read
//! the body and build responses.
//!
//! A request first reserves memory for its body and statements, and then for its work, waiting if
//! the node's memory budget is exhausted. A request that can never fit gets 413 immediately. A
//! request gets 503 only if it has waited too long.

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::Api;
use super::audit::AuditRecord;
use super::body::{self, BufferedBody, Submission, UNRESERVED_BYTES_MAX};
use super::encode::errors::ApiError;
use super::encode::json::indent;
use super::encode::reply::{self, NOT_DONE};
use super::encode::results::SqlEndpoint;
use super::encode::results::{self, ResponseEnvelope, ResultOptions};
use super::guards::memory::{BODY_COPIES, refusal};
use super::params::{Params, QueryFlag};
use super::sql::request_state;
use crate::common::http::{Client, Reply, Request};
use crate::common::memory::{MemoryJob, MemoryTimeout};
use crate::common::util::error_code::ErrorCode;
use crate::engine::query::readers::Gone;
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::running;
use crate::engine::sql::scan::disallowed_pragma;
use crate::node::{Admission, Handle};
use crate::recovery::restore::OLDEST_HEADER;
use crate::replication::command::Statement;

/// Status of a request rejected for lack of disk space (RFC 4918, section 11.5).
const NO_SPACE: u16 = 507;

/// The context of one request, as passed to its handler. The methods for forwarding are in
/// `remote`.
pub(super) struct RouteCall<'a, 'c> {
    pub(super) api: &'a Api,
    /// The node, with this request's context. Writes must use this handle, and not `api.node`.
    pub(super) node: &'a Handle,
    pub(super) request: &'a mut Request<'c>,
    pub(super) params: &'a Params,
    /// The files that this request has downloaded from an archive.
    pub(super) downloads: &'a std::sync::OnceLock<crate::recovery::restore::Downloads>,
    /// While this is held, a leadership transfer waits for the request.
    pub(super) admission: Option<Arc<Admission>>,
    /// `None` unless the route is administrative.
    pub(super) audit: Option<&'a AuditRecord>,
}

/// The return type of a route handler.
pub(super) type RouteResult = Result<Reply, EarlyReturn>;

/// Lets a handler return early with `?`.
#[derive(derive_more::From)]
pub(super) enum EarlyReturn {
    /// A refusal, or the leader's response.
    #[from]
    Reply(Reply),
    Failure(ApiError),
}

impl<E: Into<ApiError>> From<E> for EarlyReturn {
    fn from(error: E) -> Self {
        Self::Failure(error.into())
    }
}

impl RouteCall<'_, '_> {
    pub(super) fn has(&self, flag: QueryFlag) -> bool {
        self.params.has(flag)
    }

    /// Returns a function that tests whether the client has disconnected or the request has been
    /// killed.
    pub(super) fn gone(&self) -> Gone {
        let client = self.request.client.clone();
        let is_alive = running::not_killed_check();
        Arc::new(move || !is_alive() || client.is_gone())
    }

    pub(super) fn memory_timeout(&self) -> MemoryTimeout {
        memory_timeout(self.node.clone(), self.request.client.clone(), self.params)
    }

    /// Starts a memory job, which accounts for the request's work, with `base` bytes. Waits until
    /// they are available.
    pub(super) fn job(&self, base: u64) -> Result<MemoryJob, Reply> {
        let refuse = |shortage| {
            running::refusal().map_or_else(|| refusal(shortage), |message| reply::killed(&message))
        };
        MemoryJob::begin(base, self.memory_timeout()).map_err(refuse)
    }

    /// Reads a whole body of statements.
    pub(super) fn body(&mut self) -> Result<BufferedBody, Reply> {
        let (limits, mut held) = (&self.api.settings.limits, self.api.requests.hold());
        let configured_max = limits.body_bytes_max.min(limits.held_bytes_max);
        let budget_max = held.pool().size_for_one() / BODY_COPIES;
        let advice = if budget_max < configured_max {
            ": send fewer statements at once, use /db/load, or raise -memory-max"
        } else {
            ": send fewer statements at once, or use /db/load"
        };
        let client = self.request.client.clone();
        let timeout = LazyCell::new(|| memory_timeout(self.node.clone(), client, self.params));
        let bytes =
            body::read_up_to(self.request, configured_max.min(budget_max), advice, |length| {
                if length * BODY_COPIES <= UNRESERVED_BYTES_MAX {
                    return Ok(());
                }
                held.grow_to(length * BODY_COPIES, &timeout).map_err(refusal)
            })?;
        self.audit.inspect(|audit| audit.record_body(&bytes));
        Ok(BufferedBody { bytes, held })
    }

    /// Reads the body of a cluster management request.
    pub(super) fn small_body(&mut self) -> Result<Vec<u8>, Reply> {
        let bytes = body::read_small(self.request)?;
        self.audit.inspect(|audit| audit.record_body(&bytes));
        Ok(bytes)
    }

    /// Adds a result that is not visible in the request to the request's audit log line.
    pub(super) fn log_field(&self, name: &str, value: impl std::fmt::Display) {
        self.audit.inspect(|audit| audit.add_field(name, Some(value)));
    }

    pub(super) fn has_text_body(&self) -> bool {
        self.request.header("Content-Type").is_some_and(|kind| kind.starts_with("text/plain"))
    }

    /// Parses the statements in a body.
    pub(super) fn parse(
        &self,
        body: BufferedBody,
        format: body::BodyFormat,
    ) -> Result<Submission, Reply> {
        let is_text = format == body::BodyFormat::JsonOrText && self.has_text_body();
        let format = if is_text { format } else { body::BodyFormat::Json };
        let body = body.reserve_for_parsing(format, &self.memory_timeout(), false)?;
        let limits = &self.api.settings.limits;
        let parsed = if is_text { body::parse_text(body) } else { body::parse_json(body, limits) };
        parsed.map_err(|bad| body::refuse(&bad))
    }

    /// The statement in the query string, if there is one.
    pub(super) fn sql_in_query(&self) -> Submission {
        let statements = self.params.sql.clone().map(Statement::plain).into_iter().collect();
        Submission::without_body(statements, &self.api.requests)
    }

    /// Rejects the whole request if it contains a disallowed pragma, or would lose its state.
    pub(super) fn check_pragmas(
        &self,
        statements: &[Statement],
        options: ResultOptions,
    ) -> Result<(), Reply> {
        let is_refused = statements.iter().any(|statement| disallowed_pragma(&statement.sql));
        if is_refused {
            return Err(self.disallowed(options));
        }
        let Some(error) = request_state::refusal(self.node, options.endpoint, statements) else {
            return Ok(());
        };
        if self.has(QueryFlag::Queue) && options.endpoint == SqlEndpoint::Execute {
            return Err(options.failed(self.without_results(&error, options)));
        }
        // Some of rqlite's clients look for errors only in the results.
        let failed = Outcome::new(StatementResult::Failed(error), None);
        let outcomes = vec![failed; statements.len()];
        let body = results::encode(&outcomes, ResponseEnvelope::default(), options);
        Err(options.failed(self.served(reply::bytes(body))))
    }

    /// Builds the response that rejects a disallowed pragma.
    pub(super) fn disallowed(&self, options: ResultOptions) -> Reply {
        options.failed(self.without_results("disallowed pragma", options))
    }

    /// Builds a 200 response with JSON, indented if `pretty` is set.
    pub(super) fn json(&self, value: &impl Serialize) -> Reply {
        let compact = serde_json::to_vec(value).expect("all keys are strings");
        reply::bytes(if self.has(QueryFlag::Pretty) { indent(&compact) } else { compact })
    }

    /// Adds the header that identifies this node as the one that served the request.
    pub(super) fn served(&self, reply: Reply) -> Reply {
        reply.with("X-RQLITE-SERVED-BY", self.api.settings.http_address.clone())
    }

    /// Runs a handler, and converts its result or early return into the response.
    pub(super) fn run(&mut self, route: impl FnOnce(&mut Self) -> RouteResult) -> Reply {
        match route(self) {
            Ok(reply) | Err(EarlyReturn::Reply(reply)) => reply,
            Err(EarlyReturn::Failure(failure)) => self.fail(failure),
        }
    }

    /// Builds an error response. Endpoints with results use [`Self::fail_results`] instead.
    pub(super) fn fail(&self, failure: ApiError) -> Reply {
        match failure {
            ApiError::NotLeader => self.not_leader(),
            ApiError::InResults(error) => reply::text(500, &error),
            ApiError::Unknown(error) => reply::text(500, &error).of_unknown_outcome(),
            ApiError::NotDone(message) => reply::text(NOT_DONE, &message),
            ApiError::NotDoneBecause(code, message) => {
                reply::text(reply::status_for(code), &message).with_code(code)
            }
            ApiError::MemoryLimit(message) => {
                reply::text(413, &message).with_code(ErrorCode::MemoryLimit)
            }
            ApiError::NoSpace(message) => reply::text(NO_SPACE, &message),
            ApiError::Text(status, message) => reply::text(status, &message),
            ApiError::Busy(message) => reply::busy(&message),
            ApiError::TooOld(oldest, message) => {
                reply::text(409, &message).with(OLDEST_HEADER, oldest.to_header())
            }
        }
    }

    /// Builds an error response for an endpoint that returns results.
    pub(super) fn fail_results(&self, failure: ApiError, options: ResultOptions) -> Reply {
        let with_error =
            |status, error: &str| Reply { status, ..self.without_results(error, options) };
        match failure {
            ApiError::InResults(message) => {
                with_error(if options.fails { NOT_DONE } else { 200 }, &message)
            }
            ApiError::Unknown(message) => {
                let error = format!("{message}; a read at level strong shows the final outcome");
                options.failed(with_error(200, &error).of_unknown_outcome())
            }
            ApiError::NotDone(message) => with_error(NOT_DONE, &message),
            ApiError::NotDoneBecause(code, message) => {
                with_error(reply::status_for(code), &message).with_code(code)
            }
            ApiError::NoSpace(message) => with_error(NO_SPACE, &message),
            ApiError::NotLeader
            | ApiError::MemoryLimit(_)
            | ApiError::Text(..)
            | ApiError::TooOld(..)
            | ApiError::Busy(..) => self.fail(failure),
        }
    }

    pub(super) fn without_results(&self, error: &str, options: ResultOptions) -> Reply {
        let envelope = ResponseEnvelope { error: Some(error), ..ResponseEnvelope::default() };
        self.served(reply::bytes(results::encode(&[], envelope, options)))
    }
}

/// Builds the limit on waiting for memory: a request waits up to its `timeout`, and only while its
/// client is connected. Each check during the wait may also abort the most stalled read.
fn memory_timeout(node: Handle, client: Client, params: &Params) -> MemoryTimeout {
    let is_wanted = move || {
        node.readers().abort_most_stalled();
        !running::is_killed() && !client.is_gone()
    };
    let time_max = params.timeout().min(params.db_timeout.unwrap_or(Duration::MAX));
    MemoryTimeout { time_max, is_wanted: Some(Arc::new(is_wanted)) }
}
