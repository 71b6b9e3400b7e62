//! Runs the read-only statements of `/db/query` and `/db/request`.
//!
//! A read runs on the connection's thread, streams its rows, and stops if the client disconnects.

use std::sync::Arc;
use std::time::Duration;

use super::statements::{RequestMode, count_outcomes, results, submission};
use crate::api::archive::moments::{self, AnsweredBy};
use crate::api::body::{self, Submission};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::reply;
use crate::api::encode::rows::QueryResponder;
use crate::api::guards::limits::shorter;
use crate::api::guards::memory::READ_BYTES;
use crate::api::params::{self, QueryFlag};
use crate::api::remote::ForwardBody;
use crate::common::auth::{Needed, Permission};
use crate::common::http::Reply;
use crate::common::memory::MemoryJob;
use crate::common::stats::{self, Stat};
use crate::engine::running::{WorkKind, WorkSql};
use crate::node::{Answer, Level, Query, ReadError};
use crate::replication::command::Statement;

/// Default time that a linearizable read waits for its read index.
const READ_INDEX_WAIT: Duration = Duration::from_secs(10);

/// A read that has begun, its memory job, and the number of log entries that it does not reflect.
type StartedRead = (QueryResponder, MemoryJob, u64);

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

pub(super) fn read(
    call: &mut RouteCall<'_, '_>,
    submission: Submission,
    mode: RequestMode,
) -> RouteResult {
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
    let unapplied = if level == Level::None { call.node.raft().unapplied() } else { 0 };
    let mut job = call.job(READ_BYTES)?;
    let reading =
        match job.run(|| call.node.reads().begin_query(call.node.request(), &query, &gone)) {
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
    let is_voter = call.node.raft().cluster().own().is_none_or(|member| member.is_voter);
    if is_voter { Level::Weak } else { Level::None }
}
