//! `/db/execute`, `/db/query` and `/db/request`: run SQL statements.
//!
//! A write request goes into the log as one unit, with its original JSON. Reads run on the
//! connection's thread and stop if the client disconnects.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::sender::{recorded_sender, writing_user};
use super::untyped;
use super::{keys, request_state};
use crate::api::archive::moments::{self, AnsweredBy};
use crate::api::body::{self, Submission};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::encode::results::{self, ResponseEnvelope, ResultOptions, SqlEndpoint};
use crate::api::encode::rows::{self, OutcomeCounts, QueryResponder};
use crate::api::guards::limits::{instructions, shorter};
use crate::api::guards::memory::{READ_BYTES, refusal};
use crate::api::params::{self, Params, QueryFlag, RequestOrigin};
use crate::api::queue;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::auth::{Needed, Permission};
use crate::common::http::{Method, Reply};
use crate::common::memory::{self, MemoryJob, MemoryShortage, Reservation};
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::running::{WorkKind, WorkSql};
use crate::engine::write::apply::ClientOptions;
use crate::engine::write::idempotency::SkipReason;
use crate::node::{Allowance, Answer, Level, ProposeError, Query, ReadError, WriteOptions};
use crate::replication::command::{Batch, Statement};

/// The results of a write are buffered up to this size. Larger results are encoded while they are
/// sent.
const RESULTS_BYTES_BUFFERED: u64 = 32 << 10;

/// The approximate size of the JSON for an outcome without rows.
const OUTCOME_BYTES: u64 = 16;

/// Default time that a linearizable read waits for its read index.
const READ_INDEX_WAIT: Duration = Duration::from_secs(10);

/// Appended to the error of a killed write that has an idempotency key. A kill ends only one
/// attempt, and the client cannot tell whether that attempt was the first to arrive.
const OTHER_ATTEMPTS: &str = "; if you have sent its key before, that attempt may have written, \
    so repeat it only with that key";

/// Runs statements that write.
pub(in crate::api) fn execute(call: &mut RouteCall<'_, '_>) -> RouteResult {
    if call.has(QueryFlag::Queue) {
        return queue::enqueue(call);
    }
    call.params.origin.count(Stat::Executions, 1);
    let mode =
        RequestMode::new(ResultOptions::new(SqlEndpoint::Execute, call.params), Level::Strong);
    let submission = submission(call, body::BodyFormat::JsonOrText, mode)?;
    stats::add(Stat::ExecuteStatements, submission.statements.len() as u64);
    write(call, submission, mode)
}

/// Runs read-only statements once, without waiting for a change.
pub(super) fn read_once(call: &mut RouteCall<'_, '_>, mode: RequestMode) -> RouteResult {
    let submission = submission(call, body::BodyFormat::JsonOrText, mode)?;
    stats::add(Stat::QueryStatements, submission.statements.len() as u64);
    read(call, submission, mode)
}

/// Runs read-only statements on the historical state that `at` or `before` selects.
pub(super) fn read_historical(call: &mut RouteCall<'_, '_>, mode: RequestMode) -> RouteResult {
    // A historical state contains deleted data, as a backup does, so it needs the same permission.
    call.api.authorize(call.request, Needed::All(&[Permission::Backup]))?;
    if call.params.watch.is_some() {
        return Ok(reply::text(
            400,
            "an earlier state never changes: omit either watch, or at and before",
        ));
    }
    let here = RequestMode { level: Level::None, ..mode };
    let submission = submission(call, body::BodyFormat::JsonOrText, here)?;
    call.check_pragmas(&submission.statements, mode.result_options)?;
    let node = if mode.level == Level::None { AnsweredBy::ThisNode } else { AnsweredBy::Leader };
    let opened = moments::open_or_forward(call, ForwardBody::AsJson(&submission.payload), node)?;
    moments::read(call, opened, submission, mode.result_options)
}

/// Runs a mix of reads and writes, which goes through the log if any statement writes.
pub(in crate::api) fn request(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let mode = RequestMode::new(ResultOptions::new(SqlEndpoint::Request, call.params), level(call));
    let submission = submission(call, body::BodyFormat::Json, mode)?;
    stats::add(Stat::RequestStatements, submission.statements.len() as u64);
    if mode.level == Level::Strong || keys::is_keyed(call.request) {
        return write(call, submission, mode);
    }
    let mut job = call.job(0)?;
    let is_read_only = job.run(|| call.node.is_read_only(&submission.statements));
    // Only a temporary shortage is refused here. A statement that can never be compiled within the
    // memory limit does not count as a read, and fails as a write.
    if job.shortage() == Some(MemoryShortage::Busy) {
        return Ok(refusal(MemoryShortage::Busy));
    }
    drop(job);
    match is_read_only {
        Ok(true) => read(call, submission, mode),
        Ok(false) => write(call, submission, mode),
        Err(error) => Ok(call.fail_results(error.into(), mode.result_options)),
    }
}

/// The leader drops a forwarded write this long before its `timeout`. The follower waits only until
/// `timeout`, and could otherwise not tell its client that nothing was written.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

/// Returns how long a write may wait for the writer thread. There is a limit only if the client has
/// specified `timeout`.
fn queue_timeout(params: &Params) -> Option<Duration> {
    let margin =
        if params.origin == RequestOrigin::Node { RESPONSE_MARGIN } else { Duration::ZERO };
    let wait = params.given_timeout.filter(|wait| !wait.is_zero());
    wait.map(|wait| wait.saturating_sub(margin).max(wait / 2))
}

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

/// A read that has begun, its memory job, and the number of log entries that it does not reflect.
type StartedRead = (QueryResponder, MemoryJob, u64);

/// Reads and parses a request's statements. A follower forwards the request instead, unless the
/// level is `Level::None`. `Err` holds the final response, which may be the leader's success.
fn submission(
    call: &mut RouteCall<'_, '_>,
    format: body::BodyFormat,
    mode: RequestMode,
) -> Result<Submission, Reply> {
    let body = if call.request.method == Method::Get { None } else { Some(call.body()?) };
    if mode.level != Level::None && !call.node.is_leader() {
        let sent = body.as_ref().map_or(&[][..], |body| &body.bytes);
        call.forward_within_budget(sent, ForwardKind::Data(mode.result_options))?;
    }
    body.map_or_else(|| Ok(call.sql_in_query()), |body| call.parse(body, format))
}

fn write(call: &mut RouteCall<'_, '_>, submission: Submission, mode: RequestMode) -> RouteResult {
    let Submission { statements, mut payload, held } = submission;
    call.check_pragmas(&statements, mode.result_options)?;
    if statements.is_empty() {
        return Ok(results(call, Answer { index: 0, outcomes: Vec::new() }, held, mode));
    }
    if mode.level == Level::None && !call.node.is_leader() {
        call.forward_unless_leader(
            ForwardBody::AsJson(&payload),
            ForwardKind::Data(mode.result_options),
        )?;
    }
    let limits = call.api.limits();
    let mut batch = Batch {
        statements,
        transaction: call.has(QueryFlag::Transaction),
        returns_rows: mode.result_options.endpoint == SqlEndpoint::Request,
        qualify_columns: call.has(QueryFlag::QualifyColumns),
        instructions_max: shorter(call.params.db_timeout, limits.write_time_max)
            .map_or(0, instructions),
    };
    let wait_max = call.api.settings.apply_timeout;
    let user = writing_user(call);
    let key = keys::read_key(call.request, user.as_deref(), &batch, &payload);
    untyped::choose_types(call, &mut batch.statements, &mut payload, mode.result_options)?;
    let json_bytes = payload.len();
    if let Some(sender) = recorded_sender(call, user) {
        sender.append_to(&mut payload);
    }
    let allowance =
        if call.has(QueryFlag::UseReserve) { Allowance::Reserve } else { Allowance::Usual };
    let begin_by = queue_timeout(call.params).and_then(|wait| Instant::now().checked_add(wait));
    let turns_keys_on =
        request_state::turns_keys_on(mode.result_options.endpoint, &batch.statements);
    let client_options = Some(ClientOptions {
        new_foreign_keys: turns_keys_on.then_some(true),
        stops_on_error: call.has(QueryFlag::StopOnError),
    });
    let write_options = WriteOptions {
        begin_by,
        client: Some((mode.started, call.gone())),
        key,
        client_options,
        is_queued: call.is_forwarded_batch(),
        ..WriteOptions::default()
    };
    let write = || {
        let work = call.begin_write();
        let answer = call.node.execute(batch, &payload, wait_max, allowance, &write_options);
        let caution = if write_options.key.is_some() { OTHER_ATTEMPTS } else { "" };
        work.finish().map_err(|reason| ProposeError::killed(reason + caution)).and(answer)
    };
    let answered = |answer| results(call, answer, held, mode);
    let written = stats::timed_write(write);
    let skip_reason = write_options.key.and_then(|key| os::lock(&key.skip_reason).take());
    Ok(match (written, skip_reason) {
        (Ok(answer), None) => answered(answer),
        (Ok(answer), Some(SkipReason::Repeat(outcomes))) => {
            answered(Answer { outcomes, ..answer }).with(keys::REPLAYED, "true")
        }
        (Ok(_), Some(skip_reason))
        | (
            Err(ProposeError::Refused(_) | ProposeError::RefusedBecause(..)),
            Some(skip_reason @ (SkipReason::AnswerTooLarge | SkipReason::BadTable(_))),
        ) => keys::refused(&skip_reason),
        (Err(ProposeError::NotLeader), _) => {
            call.retry_elsewhere(&payload[..json_bytes], mode.result_options)
        }
        (Err(error), _) => call.fail_results(error.into(), mode.result_options),
    })
}

fn read(call: &mut RouteCall<'_, '_>, submission: Submission, mode: RequestMode) -> RouteResult {
    let Submission { statements, payload, held } = submission;
    call.check_pragmas(&statements, mode.result_options)?;
    if statements.is_empty() && mode.result_options.text.is_none() {
        return Ok(results(call, Answer { index: 0, outcomes: Vec::new() }, held, mode));
    }
    let Some((responder, mut job, unapplied)) = begin_read(call, statements, mode)? else {
        return Ok(call.retry_elsewhere(&payload, mode.result_options));
    };
    let (result_options, transaction) = (mode.result_options, call.has(QueryFlag::Transaction));
    let count = move |counted| count_outcomes(&counted, result_options.endpoint, transaction);
    let reply = reply::pushed(Box::new(move |outlet| {
        // Keep the statements' memory reserved until the last row is sent.
        let _held = held;
        job.run(|| responder.run(outlet, None, count))
    }));
    Ok(call.served(result_options.with_content_type(reply::with_unapplied(reply, unapplied))))
}

/// Reserves the memory for a read, and waits until its consistency level is met. Returns `None` if
/// the read must be sent to the leader instead.
pub(super) fn begin_read(
    call: &RouteCall<'_, '_>,
    statements: Vec<Statement>,
    mode: RequestMode,
) -> Result<Option<StartedRead>, Reply> {
    let RequestMode { result_options, level, started } = mode;
    let limits = call.api.limits();
    let (work, statements) = (call.begin_work(WorkKind::Query), Arc::new(statements));
    work.facts().sql = WorkSql::Queries(Arc::downgrade(&statements));
    let query = Query {
        statements: &statements,
        transaction: call.has(QueryFlag::Transaction),
        qualify_columns: call.has(QueryFlag::QualifyColumns),
        is_untyped: call.has(QueryFlag::Untyped),
        level,
        freshness: if level == Level::None { call.params.freshness } else { None },
        wait_max: match level {
            Level::Linearizable => call.params.linearizable_timeout.unwrap_or(READ_INDEX_WAIT),
            Level::None | Level::Weak | Level::Strong => call.api.settings.apply_timeout,
        },
        statement_time_max: shorter(call.params.db_timeout, limits.query_time_max),
        result_bytes_max: limits.result_bytes_max,
    };
    let gone = call.gone();
    // Count before reading, or entries applied after the read began would go unreported.
    let unapplied = if level == Level::None { call.node.unapplied() } else { 0 };
    let mut job = call.job(READ_BYTES)?;
    let reading = match job.run(|| call.node.begin_query(&query, &gone)) {
        Ok(reading) => reading,
        Err(ReadError::NotLeader) if work.finish().is_ok() => return Ok(None),
        Err(error) => {
            return Err(reply::with_unapplied(
                call.fail_results(error.into(), result_options),
                unapplied,
            ));
        }
    };
    let shows_index = call.has(QueryFlag::RaftIndex);
    let responder = QueryResponder {
        reading,
        statements,
        work: Some(work),
        options: result_options,
        started,
        shows_index,
    };
    Ok(Some((responder, job, unapplied)))
}

/// Resolves the read level. `auto` means none on a read replica and weak on a voter.
pub(super) fn level(call: &RouteCall<'_, '_>) -> Level {
    if let params::RequestedLevel::Fixed(level) = call.params.level {
        return level;
    }
    let is_voter = call.node.cluster().own().is_none_or(|member| member.is_voter);
    if is_voter { Level::Weak } else { Level::None }
}

/// Counts the outcomes of a request, and builds its response. `held` is kept until a streamed
/// response is sent.
fn results(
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

fn count_outcomes(counted: &OutcomeCounts, endpoint: SqlEndpoint, is_transaction: bool) {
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
