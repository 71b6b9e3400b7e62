//! The handler for `/db/execute?queue`.

use std::sync::atomic::Ordering;
use std::time::Instant;

use crossbeam_channel::{RecvTimeoutError, SendTimeoutError, bounded};

use super::pending::{Item, Unwritten, must_be_alone};
use super::{Message, count};
use crate::api::Api;
use crate::api::body::{self, Form, Submission};
use crate::api::encode::reply;
use crate::api::encode::results::{self, Endpoint, Envelope};
use crate::api::params::{Flag, Params};
use crate::api::sql::statements::form;
use crate::command::BadBody;
use crate::db::scan::disallowed_pragma;
use crate::http::{Reply, Request};
use crate::stats::{self, Stat};

impl Api {
    /// Queues a request and responds with its sequence number.
    pub(in crate::api) fn enqueue(&self, request: &mut Request<'_>, params: &Params) -> Reply {
        let started = Instant::now();
        stats::add(Stat::QueuedExecutions, 1);
        let waits = params.has(Flag::Wait);
        let body = match self.body(request, params) {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        let is_empty = body.bytes.is_empty();
        // Go writes a list that was never filled as `null`.
        let is_null = body.bytes.trim_ascii() == b"null";
        let patience = self.patience(request, params);
        let body = match body.weighed(Form::Json, &patience, true) {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        let submission = match body::parse_json(body, &self.settings.limits) {
            Ok(submission) => submission,
            // An empty array with `wait` waits for the writes already queued.
            Err(bad) if waits && !is_empty && (is_null || matches!(bad, BadBody::NoStatements)) => {
                Submission::without_body(Vec::new(), &self.memory)
            }
            Err(bad) => return body::refuse(&bad),
        };
        if submission.statements.iter().any(|statement| disallowed_pragma(&statement.sql)) {
            return self.disallowed(form(Endpoint::Execute, params));
        }
        if let Some(refusal) = self.refuse_if_legacy(&submission.statements) {
            return refusal;
        }
        if let Some(why) = self.node.astray().or_else(|| self.node.superseded()) {
            return reply::text(503, &why);
        }
        let has_leader =
            params.has(Flag::NoLeader) || self.queue.has_written_lately() || self.node.has_leader();
        if !has_leader {
            stats::add(Stat::LeaderNotFound, 1);
            return reply::text(503, "leader not found");
        }
        stats::add(Stat::QueuedStatementsIn, count(&submission.statements));
        let credentials = request.header("Authorization").map(str::to_owned);
        self.put(submission, credentials, params, started)
    }

    fn put(
        &self,
        submission: Submission,
        credentials: Option<String>,
        params: &Params,
        started: Instant,
    ) -> Reply {
        let (waiter, result) = if params.has(Flag::Wait) {
            stats::add(Stat::QueuedWaits, 1);
            let (sender, receiver) = bounded(1);
            (Some(sender), Some(receiver))
        } else {
            (None, None)
        };
        let is_alone = must_be_alone(&submission.statements);
        let (unwritten, number) = (&self.queue.signs.unwritten, count(&submission.statements));
        unwritten.fetch_add(number, Ordering::Relaxed);
        let message = Message::Write(Item { submission, credentials, is_alone, waiter });
        let sent = self.queue.messages.send_timeout(message, params.timeout);
        match sent.inspect_err(|_| _ = unwritten.fetch_sub(number, Ordering::Relaxed)) {
            Ok(()) => {}
            Err(SendTimeoutError::Timeout(_)) => {
                return reply::text(503, "queue is full: try again later");
            }
            Err(SendTimeoutError::Disconnected(_)) => {
                return reply::text(503, "node is stopping");
            }
        }
        stats::add(Stat::QueueObjectsIn, 1);
        let number = self.queue.sequence.fetch_add(1, Ordering::Relaxed);
        let outcome = result.map_or(Ok(Ok(())), |result| {
            result.recv_timeout(params.timeout.saturating_sub(started.elapsed()))
        });
        let unwritten = match outcome {
            Ok(result) => result.err(),
            Err(RecvTimeoutError::Timeout) => {
                stats::add(Stat::QueuedWaitTimeouts, 1);
                return reply::text(408, "queue wait timeout").of_unknown_outcome();
            }
            Err(RecvTimeoutError::Disconnected) => {
                let reply = reply::text(503, "node is stopping: the write may be lost");
                return reply.of_unknown_outcome();
            }
        };
        let envelope = Envelope {
            error: unwritten.as_ref().map(Unwritten::why),
            seconds: started.elapsed().as_secs_f64(),
            sequence_number: Some(number),
            raft_index: 0,
        };
        let reply = reply::bytes(results::encode(&[], envelope, form(Endpoint::Execute, params)));
        match unwritten {
            Some(unwritten) => form(Endpoint::Execute, params).failed(unwritten.mark(reply)),
            None => reply,
        }
    }
}
