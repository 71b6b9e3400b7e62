//! `/db/execute`: runs statements that write, and responds once they are committed.
//!
//! 1. A follower forwards the request to the leader, and relays the leader's response.
//! 2. The leader parses the statements into a `Batch`, and passes it to the node.
//! 3. The connection's thread waits while the node runs the batch and replicates its changes. The
//!    write is acknowledged only after a majority of the voters has synced it, and the leader has
//!    applied it.
//! 4. The response has one result for each statement that has run.
//!
//! A statement that fails is not an error of the request: its result holds the message, and the
//! status is 200 by default, as in rqlite. With the parameter `transaction`, the first failure
//! rolls back all statements. Without it, the remaining statements still run, unless
//! `stop_on_error` is set, and those that succeed remain applied. A failure after the request's own
//! BEGIN rolls that transaction back, and ends the request.
//!
//! With the parameter `queue`, a write is instead acknowledged before it runs; see `api::queue`.
//! `/db/request` takes the same steps if any of its statements may write.

use std::time::{Duration, Instant};

use super::query::{level, read};
use super::sender::{recorded_sender, writing_user};
use super::statements::{RequestMode, results, submission};
use super::{keys, request_state, untyped};
use crate::api::body::{self, Submission};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::results::{ResultOptions, SqlEndpoint};
use crate::api::guards::limits::{instructions, shorter};
use crate::api::guards::memory::refusal;
use crate::api::params::{Params, QueryFlag, RequestOrigin};
use crate::api::queue;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::memory::MemoryShortage;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::write::apply::ClientOptions;
use crate::engine::write::idempotency::SkipReason;
use crate::node::{
    Allowance, Answer, Level, Patience, ProposeError, SqlOptions, Statements, WriteKind,
};
use crate::replication::command::{Batch, Statement};

/// Appended to the error of a killed write that has an idempotency key. A kill ends only one
/// attempt, and the client cannot tell whether that attempt was the first to arrive.
const OTHER_ATTEMPTS: &str = "; if you have sent its key before, that attempt may have written, \
    so repeat it only with that key";

/// The leader drops a forwarded write this long before its `timeout`. The follower waits only until
/// `timeout`, and could otherwise not tell its client that nothing was written.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

/// The handler of `/db/execute`.
pub(in crate::api) fn execute(call: &mut RouteCall<'_, '_>) -> RouteResult {
    if call.has(QueryFlag::Queue) {
        return queue::enqueue(call);
    }
    call.params.origin.count(Stat::Executions, 1);
    let mode =
        RequestMode::new(ResultOptions::new(SqlEndpoint::Execute, call.params), Level::Strong);
    // On a follower, this forwards the request, and `?` returns the leader's response.
    let submission = submission(call, body::BodyFormat::JsonOrText, mode)?;
    stats::add(Stat::ExecuteStatements, submission.statements.len() as u64);
    write(call, submission, mode)
}

/// Passes the statements to the node, waits for the commit, and builds the response.
fn write(call: &mut RouteCall<'_, '_>, submission: Submission, mode: RequestMode) -> RouteResult {
    let Submission { statements, mut payload, held } = submission;
    let result_options = mode.result_options;
    call.check_pragmas(&statements, result_options)?;
    if statements.is_empty() {
        return Ok(results(call, Answer { index: 0, outcomes: Vec::new() }, held, mode));
    }
    // `/db/request?level=none` stays on a follower until it turns out to write.
    if mode.level == Level::None && !call.node.raft().is_leader() {
        let body = ForwardBody::AsJson(&payload);
        call.forward_unless_leader(body, ForwardKind::Data(result_options))?;
    }

    // `payload` is the statements' JSON. The log records it with its sender, for the history.
    let mut batch = batch(call, statements, result_options.endpoint);
    let user = writing_user(call);
    let key = keys::read_key(call.request, user.as_deref(), &batch, &payload);
    untyped::choose_types(call, &mut batch.statements, &mut payload, result_options)?;
    let json_bytes = payload.len();
    if let Some(sender) = recorded_sender(call, user) {
        sender.append_to(&mut payload);
    }
    let wait_max = call.api.settings.apply_timeout;
    let allowance =
        if call.has(QueryFlag::UseReserve) { Allowance::Reserve } else { Allowance::Usual };
    let begin_by = queue_timeout(call.params).and_then(|wait| Instant::now().checked_add(wait));
    let patience = Patience { begin_by, client: Some((mode.started, call.gone())) };
    let client = Some(client_options(call, &batch, result_options.endpoint));
    let options = SqlOptions { key: key.clone(), client, is_queued: call.is_forwarded_batch() };
    let kind = WriteKind::Sql(Statements::new(batch, &payload), options);

    // This blocks until the write is committed or has failed. Meanwhile, `/ps` lists it.
    let written = stats::timed_write(|| {
        let work = call.begin_write();
        let answer =
            call.node.writes().execute(call.node.request(), &kind, wait_max, allowance, &patience);
        let caution = if key.is_some() { OTHER_ATTEMPTS } else { "" };
        // A kill has no effect on a write that has begun to commit.
        work.finish().map_err(|reason| ProposeError::killed(reason + caution)).and(answer)
    });
    drop(kind);

    // Only a write with an idempotency key can have been skipped.
    let skip_reason = key.and_then(|key| os::lock(&key.skip_reason).take());
    Ok(match (written, skip_reason) {
        // The statements have run. The outcomes include the errors of those that failed.
        (Ok(answer), None) => results(call, answer, held, mode),
        (Ok(answer), Some(SkipReason::Repeat(outcomes))) => {
            results(call, Answer { outcomes, ..answer }, held, mode).with(keys::REPLAYED, "true")
        }
        (Ok(_), Some(skip_reason))
        | (
            Err(ProposeError::Refused(_) | ProposeError::RefusedBecause(..)),
            Some(skip_reason @ (SkipReason::AnswerTooLarge | SkipReason::BadTable(_))),
        ) => keys::refused(&skip_reason),
        // Nothing was written, so the request can go to the new leader.
        (Err(ProposeError::NotLeader), _) => {
            call.retry_elsewhere(&payload[..json_bytes], result_options)
        }
        // The error says whether nothing was written or the outcome is unknown.
        (Err(error), _) => call.fail_results(error.into(), result_options),
    })
}

/// Combines the statements with the parameters that determine their results.
fn batch(call: &RouteCall<'_, '_>, statements: Vec<Statement>, endpoint: SqlEndpoint) -> Batch {
    let time_max = shorter(call.params.db_timeout, call.api.limits().write_time_max);
    Batch {
        statements,
        transaction: call.has(QueryFlag::Transaction),
        returns_rows: endpoint == SqlEndpoint::Request,
        qualify_columns: call.has(QueryFlag::QualifyColumns),
        instructions_max: time_max.map_or(0, instructions),
    }
}

fn client_options(call: &RouteCall<'_, '_>, batch: &Batch, endpoint: SqlEndpoint) -> ClientOptions {
    ClientOptions {
        new_foreign_keys: request_state::turns_keys_on(endpoint, &batch.statements).then_some(true),
        stops_on_error: call.has(QueryFlag::StopOnError),
    }
}

/// Returns how long a write may wait for the writer thread. There is a limit only if the client has
/// specified `timeout`.
fn queue_timeout(params: &Params) -> Option<Duration> {
    let margin =
        if params.origin == RequestOrigin::Node { RESPONSE_MARGIN } else { Duration::ZERO };
    let wait = params.given_timeout.filter(|wait| !wait.is_zero());
    wait.map(|wait| wait.saturating_sub(margin).max(wait / 2))
}

/// The handler of `/db/request`, which is a write unless all of its statements only read.
pub(in crate::api) fn request(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let mode = RequestMode::new(ResultOptions::new(SqlEndpoint::Request, call.params), level(call));
    let submission = submission(call, body::BodyFormat::Json, mode)?;
    stats::add(Stat::RequestStatements, submission.statements.len() as u64);
    if mode.level == Level::Strong || keys::is_keyed(call.request) {
        return write(call, submission, mode);
    }
    let mut job = call.job(0)?;
    let is_read_only = job.run(|| call.node.reads().is_read_only(&submission.statements));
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
