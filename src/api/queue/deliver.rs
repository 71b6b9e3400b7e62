//! A single attempt to write a queued batch, locally or through the leader.
//!
//! This file classifies the outcome, and the queue decides when to retry. A batch that may have
//! been written is never retried.
//!
//! The leader's response may contain many rows, so it is parsed as a stream. Only errors are kept.

use std::borrow::Cow;
use std::io::{BufReader, Read};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use crate::api::encode::results::SqlEndpoint;
use crate::api::forward::{Fate, ForwardOptions, LeaderClient, Outgoing, Passed, Upload};
use crate::api::guards::limits::instructions;
use crate::api::sql::request_state::turns_keys_on;
use crate::common::auth::{Credentials, Users};
use crate::common::http::{Content, Method, Reply};
use crate::common::settings::Setting;
use crate::common::stats::{self, Stat};
use crate::common::util::error_code::{ErrorCode, QUEUED_HEADER, UNDO_LOST_HEADER};
use crate::engine::run::outcome::StatementResult;
use crate::engine::running::{QUEUED, WorkClient, WorkKind, killed_position};
use crate::engine::write::apply::ClientOptions;
use crate::node::{Allowance, Handle, Patience, ProposeError, SqlOptions, Statements, WriteKind};
use crate::replication::command::sender::{SENDER_HEADER, WriteSender, split_sender};
use crate::replication::command::{Batch, Statement};

/// Timeout for a batch forwarded to the leader.
const FORWARD_MAX: Duration = Duration::from_secs(60);
/// Prefix of the leader's response when the whole batch failed.
const BATCH_FAILED_PREFIX: &[u8] = b"{\"results\":[],\"error\":";

/// A statement that failed in an executed batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FailedStatement {
    /// Index of the statement in the batch.
    pub(super) statement: usize,
    pub(super) error: String,
}

/// Collects the failures from each statement's optional error.
pub(super) fn failures(errors: impl Iterator<Item = Option<String>>) -> Vec<FailedStatement> {
    let failure = |(statement, error): (usize, Option<String>)| {
        Some(FailedStatement { statement, error: error? })
    };
    errors.enumerate().filter_map(failure).collect()
}

/// The reason why a batch is not known to be written.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BatchWriteError {
    /// Not written. A retry is safe.
    Refused(String),
    /// It may have been written.
    Unknown(String),
    /// Rejected permanently, or the node has stopped. Holds the HTTP status and the reason.
    Lost(u16, String),
    /// A user has killed it at the statement with this index.
    Killed(usize, String),
}

/// The failed statements of a batch that was written.
type BatchWriteResult = Result<Vec<FailedStatement>, BatchWriteError>;

/// Writes batches.
pub(super) struct BatchSender {
    pub(super) remote: Arc<LeaderClient>,
    pub(super) users: Arc<Users>,
    pub(super) apply_timeout: Duration,
    pub(super) is_transaction: bool,
    /// This node's time limit for a statement. A remote leader applies its own limit.
    pub(super) write_time_max: Option<Duration>,
    /// Whether clients reach this node over TLS.
    pub(super) has_tls: bool,
}

impl BatchSender {
    /// Writes a batch, and returns its failed statements in order. `payload` is the JSON that is
    /// stored in the log entry, and `node` has the batch's request context.
    pub(super) fn write(
        &self,
        node: &Handle,
        statements: Vec<Statement>,
        payload: &[u8],
        credentials: Option<&str>,
    ) -> BatchWriteResult {
        if !node.raft().is_leader()
            && let Some(result) = self.forward(node, payload, credentials)
        {
            return result;
        }
        let values = node.cluster_state().setting_values();
        let time_max = values.time_or(Setting::WRITE_TIMEOUT, self.write_time_max);
        let batch = Batch {
            statements,
            transaction: self.is_transaction,
            returns_rows: false,
            qualify_columns: false,
            instructions_max: time_max.map_or(0, instructions),
        };
        let user = self.users.name_of(&Credentials::read(credentials.into_iter()));
        let client = WorkClient { user, ..WorkClient::default() };
        let mut payload = Cow::Borrowed(payload);
        if client.user.is_some() {
            WriteSender { name: client.user.clone(), ..WriteSender::default() }
                .append_to(payload.to_mut());
        }
        let work = node.work().running().begin(WorkKind::Write, client);
        QUEUED.clone_into(&mut work.facts().detail);
        let new_foreign_keys =
            turns_keys_on(SqlEndpoint::Execute, &batch.statements).then_some(true);
        let client_options = Some(ClientOptions { new_foreign_keys, stops_on_error: false });
        let options = SqlOptions { key: None, client: client_options, is_queued: true };
        let kind = WriteKind::Sql(Statements::new(batch, &payload), options);
        let answer = stats::timed_write(|| {
            node.writes().execute(
                node.request(),
                &kind,
                self.apply_timeout,
                Allowance::Usual,
                &Patience::default(),
            )
        });
        work.finish().map_err(|reason| BatchWriteError::Killed(work.killed_at(), reason))?;
        let answer = answer.map_err(|error| match error {
            ProposeError::OutcomeUnknown(reason) => {
                stats::add(Stat::QueuedLeadershipLost, u64::from(!node.raft().is_leader()));
                BatchWriteError::Unknown(reason)
            }
            ProposeError::Stopped => BatchWriteError::Lost(503, "node has stopped".to_owned()),
            ProposeError::NotLeader => no_leader(Stat::QueuedNotLeader),
            ProposeError::RefusedBecause(ErrorCode::MemoryLimit, reason) => {
                BatchWriteError::Lost(413, reason)
            }
            error => BatchWriteError::Refused(error.to_string()),
        })?;
        Ok(failures(answer.outcomes.into_iter().map(|outcome| match outcome.result {
            StatementResult::Failed(error) => Some(error),
            StatementResult::Written { .. } | StatementResult::Rows(_) => None,
        })))
    }

    /// A write may have been queued before this node lost the leadership, and can no longer be
    /// redirected. Its statements reach all members in the log anyway, but a login that arrived
    /// over TLS must not cross an unencrypted link, so this node vouches for the user instead.
    fn login_to_forward(&self, credentials: &str) -> Option<String> {
        if self.has_tls && self.remote.node.network().cleartext_address().is_some() {
            self.users.voucher(&self.users.name_of(&Credentials::read([credentials].into_iter()))?)
        } else {
            Some(credentials.to_owned())
        }
    }

    /// Forwards the batch to the leader. Returns `None` if this node is the leader.
    fn forward(
        &self,
        node: &Handle,
        payload: &[u8],
        credentials: Option<&str>,
    ) -> Option<BatchWriteResult> {
        let credentials = credentials.and_then(|text| self.login_to_forward(text));
        let credentials = credentials.map(|text| ("Authorization".to_owned(), text));
        let (payload, caller_ids, _) = split_sender(payload);
        let caller_ids = caller_ids.map(|text| (SENDER_HEADER.to_owned(), text.to_owned()));
        let mut headers = vec![(QUEUED_HEADER.to_owned(), "true".to_owned())];
        headers.extend(credentials.into_iter().chain(caller_ids));
        let outgoing = Outgoing {
            method: &Method::Post,
            path: "/db/execute",
            query: if self.is_transaction { "transaction" } else { "" },
            headers: &headers,
        };
        let upload = Upload::Bytes(payload, Some("application/json"));
        let options =
            ForwardOptions { timeout: FORWARD_MAX, retries: 0, is_transfer: false, watch: None };
        let find = || self.remote.find(node.request());
        Some(match self.remote.forwarder.pass_on(outgoing, upload, &options, &find) {
            Passed::Here => return None,
            Passed::NoLeader => Err(no_leader(Stat::QueuedNoLeader)),
            Passed::Answer(reply) => {
                if reply.headers.iter().any(|(name, _)| *name == UNDO_LOST_HEADER) {
                    node.request().record_loss();
                }
                classify(reply)
            }
            Passed::Failed { fate: Fate::Unknown, why: reason } => {
                Err(BatchWriteError::Unknown(reason))
            }
            Passed::Failed {
                fate: Fate::Unsent | Fate::Undone | Fate::CutByClient,
                why: reason,
            } => Err(BatchWriteError::Refused(reason)),
        })
    }
}

fn no_leader(stat: Stat) -> BatchWriteError {
    stats::add(stat, 1);
    BatchWriteError::Refused("no leader".to_owned())
}

/// Derives the batch's outcome from the leader's response.
fn classify(reply: Reply) -> BatchWriteResult {
    // 500 means a failure during execution.
    let is_unknown = reply.is_of_unknown_outcome() || reply.status == 500;
    let body = match reply.content {
        Content::Bytes(bytes) => bytes,
        // A response with many results arrives as a stream.
        Content::Stream { source, .. } if reply.status == 200 && !is_unknown => {
            return failures_in(source);
        }
        Content::Stream { .. } | Content::Pushed(_) | Content::Empty => Vec::new(),
    };
    let text = || String::from_utf8_lossy(&body).trim_end().to_owned();
    if is_unknown {
        return Err(BatchWriteError::Unknown(text()));
    }
    match reply.status {
        200 if body.starts_with(BATCH_FAILED_PREFIX) => Err(BatchWriteError::Refused(text())),
        200 => failures_in(body.as_slice()),
        // The leader is throttling password guesses from this address. The batch may be fine.
        429 => Err(BatchWriteError::Refused(text())),
        401 => Err(BatchWriteError::Lost(401, "remote Execute not authorized".to_owned())),
        409 if ErrorCode::from_wire_message(&text()) == Some(ErrorCode::Killed) => {
            Err(BatchWriteError::Killed(killed_position(&text()), text()))
        }
        status @ 400..=499 => Err(BatchWriteError::Lost(status, text())),
        _ => Err(BatchWriteError::Refused(text())),
    }
}

/// Reads a whole `/db/execute` response. Fails if it is truncated or malformed.
fn failures_in(response: impl Read) -> BatchWriteResult {
    let unreadable =
        |error| BatchWriteError::Unknown(format!("the leader's answer cannot be read: {error}"));
    let response: ExecuteResponse =
        serde_json::from_reader(BufReader::new(response)).map_err(unreadable)?;
    Ok(failures(response.results.into_iter().map(|result| result.error)))
}

/// A response, or one result in it.
#[derive(Deserialize)]
struct ExecuteResponse {
    error: Option<String>,
    #[serde(default)]
    results: Vec<Self>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(status: u16, body: &str) -> Reply {
        Reply { status, headers: Vec::new(), content: Content::Bytes(body.as_bytes().to_vec()) }
    }

    #[test]
    fn leader_response_decides_whether_a_batch_is_retried() {
        let failed = classify(reply(200, "{\"results\":[{},{\"error\":\"no such table\"}]}"));
        assert_eq!(
            failed,
            Ok(vec![FailedStatement { statement: 1, error: "no such table".to_owned() }])
        );
        let source = || Box::new(&b"{\"results\":[{}]}"[..]);
        let long =
            Reply { content: Content::Stream { length: None, source: source() }, ..reply(200, "") };
        assert_eq!(classify(long), Ok(Vec::new()));
        assert!(matches!(
            classify(reply(200, "{\"results\":[{}")),
            Err(BatchWriteError::Unknown(_))
        ));
        let full = "{\"results\":[],\"error\":\"disk full\"}";
        assert_eq!(classify(reply(200, full)), Err(BatchWriteError::Refused(full.to_owned())));
        let lost = reply(200, full).of_unknown_outcome();
        assert_eq!(classify(lost), Err(BatchWriteError::Unknown(full.to_owned())));
        assert!(matches!(classify(reply(500, "internal error")), Err(BatchWriteError::Unknown(_))));
        assert!(matches!(classify(reply(401, "")), Err(BatchWriteError::Lost(401, _))));
        assert!(matches!(classify(reply(429, "guesses")), Err(BatchWriteError::Refused(_))));
        assert!(matches!(classify(reply(413, "too large")), Err(BatchWriteError::Lost(413, _))));
        let killed = "the write 0000000a-1 was killed on request at statement 3";
        assert!(matches!(classify(reply(409, killed)), Err(BatchWriteError::Killed(2, _))));
        assert!(matches!(classify(reply(503, "stopping")), Err(BatchWriteError::Refused(_))));
    }

    #[test]
    fn errors_are_found_amid_results() {
        let response = r#"{"results":[{"rows_affected":1},{"columns":["error"],"values":[["x"]]},
            {"error":"no such table: \"a\""},{},{"error":"full"}],"time":0.5}"#;
        let failures = failures_in(response.as_bytes()).unwrap();
        let failures: Vec<_> =
            failures.iter().map(|failure| (failure.statement, &*failure.error)).collect();
        assert_eq!(failures, [(2, "no such table: \"a\""), (4, "full")]);
        for cut in ["", "{\"results\":[{}", "502 bad gateway"] {
            assert!(failures_in(cut.as_bytes()).is_err(), "{cut:?}");
        }
    }
}
