//! The steps that reads and writes of SQL share: getting a request's statements, and building the
//! response from their outcomes.

use std::time::Instant;

use crate::api::body::{self, Submission};
use crate::api::call::RouteCall;
use crate::api::encode::reply;
use crate::api::encode::results::{self, ResponseEnvelope, ResultOptions, SqlEndpoint};
use crate::api::encode::rows::{self, OutcomeCounts};
use crate::api::params::QueryFlag;
use crate::api::remote::ForwardKind;
use crate::common::http::{Method, Reply};
use crate::common::memory::{self, Reservation};
use crate::common::stats::{self, Stat};
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::node::{Answer, Level};

/// The results of a write are buffered up to this size. Larger results are encoded while they are
/// sent.
const RESULTS_BYTES_BUFFERED: u64 = 32 << 10;

/// The approximate size of the JSON for an outcome without rows.
const OUTCOME_BYTES: u64 = 16;

/// A request's output options, consistency level and start time.
#[derive(Clone, Copy)]
pub(super) struct RequestMode {
    pub(super) result_options: ResultOptions,
    pub(super) level: Level,
    pub(super) started: Instant,
}

impl RequestMode {
    pub(super) fn new(result_options: ResultOptions, level: Level) -> Self {
        Self { result_options, level, started: Instant::now() }
    }
}

/// Reads and parses a request's statements. A follower forwards the request instead, unless the
/// level is `Level::None`. `Err` holds the final response, which may be the leader's success.
pub(super) fn submission(
    call: &mut RouteCall<'_, '_>,
    format: body::BodyFormat,
    mode: RequestMode,
) -> Result<Submission, Reply> {
    let body = if call.request.method == Method::Get { None } else { Some(call.body()?) };
    if mode.level != Level::None && !call.node.raft().is_leader() {
        let sent = body.as_ref().map_or(&[][..], |body| &body.bytes);
        call.forward_within_budget(sent, ForwardKind::Data(mode.result_options))?;
    }
    body.map_or_else(|| Ok(call.sql_in_query()), |body| call.parse(body, format))
}

/// Counts the outcomes of a request, and builds its response. `held` is kept until a streamed
/// response is sent.
pub(super) fn results(
    call: &RouteCall<'_, '_>,
    answer: Answer,
    held: Reservation,
    mode: RequestMode,
) -> Reply {
    let has_failed = |outcome: &&Outcome| matches!(outcome.result, StatementResult::Failed(_));
    let failures = answer.outcomes.iter().filter(has_failed).count() as u64;
    let counted = OutcomeCounts { outcomes: answer.outcomes.len() as u64, failures };
    count_outcomes(&counted, mode.result_options.endpoint, call.has(QueryFlag::Transaction));
    let seconds = mode.started.elapsed().as_secs_f64();
    let raft_index = if call.has(QueryFlag::RaftIndex) { answer.index } else { 0 };
    let envelope = ResponseEnvelope { seconds, raft_index, ..ResponseEnvelope::default() };
    let bytes: u64 = answer.outcomes.iter().map(Outcome::bytes).sum();
    let reply = if bytes + counted.outcomes * OUTCOME_BYTES <= RESULTS_BYTES_BUFFERED {
        reply::bytes(results::encode(&answer.outcomes, envelope, mode.result_options))
    } else {
        let kept = memory::work().record(bytes);
        reply::pushed(Box::new(move |outlet| {
            let _until_the_last_row = (held, kept);
            rows::send_buffered(outlet, answer.outcomes, envelope, mode.result_options)
        }))
    };
    call.served(if failures > 0 { mode.result_options.failed(reply) } else { reply })
}

pub(super) fn count_outcomes(counted: &OutcomeCounts, endpoint: SqlEndpoint, is_transaction: bool) {
    let (runs, transactions, failures) = match endpoint {
        SqlEndpoint::Execute => {
            (Stat::DbExecutions, Stat::DbExecuteTransactions, Stat::DbExecutionErrors)
        }
        SqlEndpoint::Query => (Stat::DbQueries, Stat::DbQueryTransactions, Stat::DbQueryErrors),
        SqlEndpoint::Request => {
            (Stat::DbRequests, Stat::DbRequestTransactions, Stat::DbExecutionErrors)
        }
    };
    stats::add(runs, counted.outcomes);
    stats::add(transactions, u64::from(is_transaction));
    stats::add(failures, counted.failures);
}
