//! The handler for `/db/execute?queue`, which puts a write into the node's queue and acknowledges
//! it before it is written. Also has the functions that flush that queue on demand, for a backup, a
//! revert or a restart.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, bounded};
use serde_json::{Value, json};

use super::pending::{QueuedWriteError, WriteQueueItem, must_be_alone};
use super::{QueueMessage, WriteQueue};
use crate::api::body::{self, Submission};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::cleartext;
use crate::api::encode::reply;
use crate::api::encode::results::{self, ResponseEnvelope, ResultOptions, SqlEndpoint};
use crate::api::forward::Lookup;
use crate::api::guards::limits::TOO_LARGE_FOR_NODES;
use crate::api::params::QueryFlag;
use crate::api::sql::sender::remembered_caller_ids;
use crate::api::sql::untyped;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::replication::command::BadBody;

/// How long a flush waits for the queue. The leader can repeat its request if that is not enough.
pub(in crate::api) const FLUSH_MAX: Duration = Duration::from_secs(5);

/// How long a drained queue stays closed if the expected restart does not happen. It allows the
/// other members to drain their queues meanwhile.
const CLOSED_MAX: Duration = Duration::from_secs(30);

impl WriteQueue {
    /// Closes the queue before a restart, and writes everything in it. Returns false if that takes
    /// too long.
    pub(crate) fn drain(&self) -> bool {
        let began = Instant::now();
        *os::lock(&self.shared.closed_until) = Some(began + CLOSED_MAX);
        // Repeat, because a write that is already counted may enter the queue after a flush.
        while self.unwritten() > 0 && began.elapsed() < FLUSH_MAX && self.flush() {}
        self.unwritten() == 0
    }

    /// Handles the node-to-node call `flush`, which flushes the queue and reports any possible loss
    /// of queued writes. If the request has `reported`, it instead acknowledges, by node id, the
    /// losses that `/backups/sync` has reported to a user.
    pub(in crate::api) fn answer_flush(&self, request: &Value, own_id: &str) -> Value {
        let reported = &request["reported"];
        let is_flushed = reported.is_null() && self.flush();
        let mut losses = os::lock(&self.shared.losses);
        losses.record_reported(reported[own_id].as_u64().unwrap_or(0));
        if self.unwritten() == 0 {
            losses.record_empty();
        }
        json!({ "flushed": is_flushed, "loss": losses.unreported() })
    }

    /// Writes everything that is queued now, without waiting for a full batch. Returns false if
    /// that takes too long.
    pub(in crate::api) fn flush(&self) -> bool {
        if self.unwritten() == 0 {
            return true;
        }
        let ((waiter, done), deadline) = (bounded(1), Instant::now() + FLUSH_MAX);
        let submission = Submission::without_body(Vec::new(), &self.requests);
        let item = WriteQueueItem {
            submission,
            credentials: None,
            caller_id: String::new(),
            is_alone: true,
            waiter: Some(waiter),
        };
        self.messages.send_deadline(QueueMessage::Write(item), deadline).is_ok()
            && done.recv_deadline(deadline).is_ok()
    }
}

/// Queues a request and responds with its sequence number.
pub(in crate::api) fn enqueue(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let started = Instant::now();
    stats::add(Stat::QueuedExecutions, 1);
    let result_options = ResultOptions::new(SqlEndpoint::Execute, call.params);
    let waits = call.has(QueryFlag::Wait);
    let body = call.body()?;
    let is_empty = body.bytes.is_empty();
    // Go clients encode a nil slice as `null`.
    let is_null = body.bytes.trim_ascii() == b"null";
    // `true`: the request stays in memory after its response.
    let body = body.reserve_for_parsing(body::BodyFormat::Json, &call.memory_timeout(), true)?;
    let mut submission = match body::parse_json(body, &call.api.settings.limits) {
        Ok(submission) => submission,
        // An empty array with `wait` waits for the writes already queued.
        Err(bad) if waits && !is_empty && (is_null || matches!(bad, BadBody::NoStatements)) => {
            Submission::without_body(Vec::new(), &call.api.requests)
        }
        Err(bad) => return Ok(body::refuse(&bad)),
    };
    call.check_pragmas(&submission.statements, result_options)?;
    if let Some(reason) =
        call.node.monitor().wiped_member_error().or_else(|| call.node.health().stop_reason())
    {
        return Ok(reply::text(503, &reason));
    }
    let has_leader = call.has(QueryFlag::NoLeader)
        || call.api.queue.has_written_lately()
        || call.node.raft().has_leader()
        || !matches!(call.api.remote.find(call.node.request()), Lookup::Nobody);
    if !has_leader {
        stats::add(Stat::LeaderNotFound, 1);
        return Ok(reply::text(503, "leader not found"));
    }
    if cleartext::is_over_tls(call.request)
        && call.node.raft().has_leader()
        && let Lookup::There(leader) = call.api.remote.find(call.node.request())
        && cleartext::must_not_send_to(call.request, call.node, &leader.raft_address)
    {
        return Ok(cleartext::refer_to(call.request, &call.api.peers, &leader));
    }
    untyped::choose_types_for_queue(call, &mut submission, result_options)?;
    if submission.payload.len() as u64 > call.api.settings.limits.forwarded_bytes_max {
        return Ok(reply::text(413, TOO_LARGE_FOR_NODES));
    }
    stats::add(Stat::QueuedStatementsIn, submission.statements.len() as u64);
    let undo_losses = || call.api.queue.shared.undo_losses.load(Ordering::Relaxed);
    let (before, reply) = (undo_losses(), put(call, submission, result_options, started));
    if waits && undo_losses() > before {
        call.node.request().record_loss();
    }
    reply
}

/// Puts the request into the queue and, with `wait`, waits for its outcome.
fn put(
    call: &RouteCall<'_, '_>,
    submission: Submission,
    result_options: ResultOptions,
    started: Instant,
) -> RouteResult {
    let credentials = call.request.header("Authorization").map(str::to_owned);
    stats::add(Stat::QueuedWaits, call.has(QueryFlag::Wait).into());
    let (waiter, result) = call.has(QueryFlag::Wait).then(|| bounded(1)).unzip();
    let is_alone = must_be_alone(&submission.statements);
    let (unwritten, count) = (&call.api.queue.shared.unwritten, submission.statements.len() as u64);
    unwritten.fetch_add(count, Ordering::Relaxed);
    if os::lock(&call.api.queue.shared.closed_until).is_some_and(|end| Instant::now() < end) {
        unwritten.fetch_sub(count, Ordering::Relaxed);
        return Ok(reply::text(503, "node is about to restart: try again later"));
    }
    if waiter.is_none() {
        os::lock(&call.api.queue.shared.losses).create_marker();
    }
    let caller_id =
        remembered_caller_ids(call).filter(|ids| !ids.contains(',')).unwrap_or_default();
    let item = WriteQueueItem { submission, credentials, caller_id, is_alone, waiter };
    let message = QueueMessage::Write(item);
    call.api.queue.messages.send_timeout(message, call.params.timeout()).map_err(|error| {
        unwritten.fetch_sub(count, Ordering::Relaxed);
        let message =
            if error.is_timeout() { "queue is full: try again later" } else { "node is stopping" };
        reply::text(503, message)
    })?;
    stats::add(Stat::QueueObjectsIn, 1);
    let number = call.api.queue.sequence.fetch_add(1, Ordering::Relaxed);
    let outcome = result.map_or(Ok(Ok(())), |result| {
        result.recv_timeout(call.params.timeout().saturating_sub(started.elapsed()))
    });
    let unwritten = match outcome {
        Ok(result) => result.err(),
        Err(RecvTimeoutError::Timeout) => {
            stats::add(Stat::QueuedWaitTimeouts, 1);
            return Ok(reply::text(408, "queue wait timeout").of_unknown_outcome());
        }
        Err(RecvTimeoutError::Disconnected) => {
            let reply = reply::text(503, "node is stopping: the write may be lost");
            return Ok(reply.of_unknown_outcome());
        }
    };
    let envelope = ResponseEnvelope {
        error: unwritten.as_ref().map(QueuedWriteError::reason),
        seconds: started.elapsed().as_secs_f64(),
        sequence_number: Some(number),
        ..ResponseEnvelope::default()
    };
    let reply = reply::bytes(results::encode(&[], envelope, result_options));
    Ok(match unwritten {
        Some(unwritten) => result_options.failed(unwritten.apply_to(reply)),
        None => reply,
    })
}
