//! The client's side of a *session*: the server-side equivalent of a SQLite connection, which keeps
//! a transaction, temporary tables and pragmas between requests.
//!
//! Sessions use Hrana, libSQL's HTTP protocol, which calls them streams. Each response contains a
//! *baton*, the token that continues the session in the next request. A request is a batch of
//! *steps*. A step is normally one statement, but as an extension many consecutive INSERTs can
//! share one step.

use std::io::{self, Write as _};

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::pending::{PendingStatement, PendingStatements};
use super::replies::{SendError, StepOutcome};
use super::statement::StatementKind;
use crate::api::HranaResult;
use crate::client::connection::{
    self, CallBody, Client, ClientCall, ServerResponse, SideEffect, TimeoutPolicy,
};
use crate::client::failure::Failure;
use crate::client::sender::results::{PartPosition, ResponseBody, StatementError, WriteCounts};
use crate::client::signals::cancel;
use crate::client::temporary::spool::{Spool, spool_failure};
use crate::common::util::error_code::{ErrorCode, FOREIGN_KEYS_HEADER, KILLED_STEP};
use crate::common::util::sql_cause::SqlCause;
use crate::engine::sql::class::StatementClass;

/// A shorter run of INSERTs gets one step each, so that `ps` shows the one that is running.
const SHARED_STATEMENTS_MIN: usize = 16;

/// The most SQL in a step that INSERTs share. It is limited because both sides copy the text.
const SHARED_BYTES_MAX: u32 = 64 << 10;

const NO_SESSIONS: &str = "this needs a session, and the server has none: is it a Quorlite node? \
                           Nothing of this request was run";

/// The client's view of a session. The server opens the session with the first request.
#[derive(Default)]
pub(in crate::client) struct HranaStream {
    baton: Option<String>,
    /// Whether a transaction is open, or has been lost and not rolled back yet.
    pub(in crate::client) is_open: bool,
    /// Whether the last request found its transaction lost, or was killed.
    pub(in crate::client) has_lost_transaction: bool,
    /// Whether the last request was killed while it held several writes that commit by themselves.
    /// The kill undoes all of them, and the first gets the error even if another was running.
    pub(in crate::client) has_killed_several: bool,
    /// The error code, if any, with which the server refused the last request as a whole.
    pub(in crate::client) last_error: Option<ErrorCode>,
    /// Whether the session may have temporary objects or pragmas, which a query outside it would
    /// miss.
    pub(in crate::client) has_state: bool,
    /// The value of the last `PRAGMA foreign_keys = ...` outside a transaction.
    foreign_keys: Option<bool>,
    /// Whether `PRAGMA foreign_keys=ON` leaves out `DROP TABLE`, as it does with `--transaction`.
    pub(in crate::client) never_cascades_drops: bool,
    /// Whether `last_insert_rowid()` and `changes()` fail until the session has set them, instead
    /// of starting at 0.
    pub(in crate::client) is_short_lived: bool,
    /// Overrides how the message for an HTTP error is built from its status line and its text.
    pub(in crate::client) format_error: Option<fn(&str, &str) -> String>,
    last_insert_id: Option<i64>,
}

/// How the statements of a request become steps.
#[derive(Clone, Copy, Default)]
pub(super) struct StepRules<'r> {
    /// Whether a step runs after an earlier one has failed.
    pub(super) continues: bool,
    /// Whether consecutive INSERTs may share a step.
    pub(super) may_share: bool,
    /// Whether each step gets its own log entry. The server may then stop after any step.
    pub(super) is_series: bool,
    /// The parameters of `/db/query` that control the format of results.
    pub(super) url_parameters: &'r [String],
}

#[derive(Deserialize)]
struct PipelineReply<'a> {
    baton: Option<String>,
    #[serde(borrow)]
    results: (PipelineItem<BatchReply<'a>>, PipelineItem<Autocommit>),
}

#[derive(Deserialize)]
struct PipelineItem<T> {
    response: T,
}

#[derive(Deserialize)]
struct BatchReply<'a> {
    #[serde(borrow)]
    result: BatchSteps<'a>,
}

#[derive(Deserialize)]
struct BatchSteps<'a> {
    #[serde(borrow)]
    step_results: Vec<Option<&'a RawValue>>,
    step_errors: Vec<Option<StepErrorReply>>,
}

#[derive(Deserialize)]
struct Autocommit {
    is_autocommit: bool,
}

#[derive(Deserialize)]
struct StepErrorReply {
    message: String,
    code: String,
    /// In a step that several INSERTs share, how many of them succeeded before the error.
    #[serde(default)]
    inserts_done: usize,
}

impl HranaStream {
    /// Whether a statement gives the same result outside the session. That is preferable, because
    /// there it has a read consistency level and its rows are streamed.
    pub(in crate::client) fn can_run_outside(&self, kind: StatementKind) -> bool {
        let has_begun = self.baton.is_some() || self.foreign_keys.is_some();
        let is_free =
            kind == StatementKind::Read || (kind == StatementKind::ShowsSetting && !has_begun);
        is_free && !self.is_open && !self.has_state
    }

    /// Returns the statement that gives another connection the session's setting of foreign keys,
    /// unless that is still the cluster's setting.
    pub(in crate::client) fn keys_pragma(&self) -> Option<&'static str> {
        let pragma =
            |is_on| if is_on { "PRAGMA foreign_keys=ON;" } else { "PRAGMA foreign_keys=OFF;" };
        self.foreign_keys.map(pragma)
    }

    /// Runs the first `count` pending statements in one request. Returns the result of each step
    /// that has run, with the index of its last statement.
    pub(super) fn run(
        &mut self,
        client: &mut Client,
        pending: &PendingStatements,
        count: usize,
        rules: StepRules<'_>,
    ) -> Result<Vec<(usize, StepOutcome)>, SendError> {
        let statements = &pending.list()[..count];
        let keys = match statements {
            [PendingStatement { class: StatementClass::ForeignKeys(is_on), .. }] => Some(*is_on),
            _ => None,
        };
        // Only remember the pragma before the session has begun, so that a script that then only
        // reads needs no leader.
        if keys.is_some() && self.baton.is_none() {
            self.foreign_keys = keys;
            return Ok(vec![(0, StepOutcome::Done(WriteCounts::default()))]);
        }
        self.last_error = None;
        let is_read = !self.is_open && statements.iter().all(|next| next.class.is_read());
        let effect = if is_read { SideEffect::None } else { SideEffect::Some };
        let groups = group_into_steps(statements, rules.may_share);
        // The header alone turns the keys on, but only the pragma lets DROP TABLE cascade.
        let runs_pragma =
            self.baton.is_none() && self.foreign_keys == Some(true) && !self.never_cascades_drops;
        let first = self.keys_pragma().filter(|_| runs_pragma);
        let body = self.body(first, pending, &groups, rules).map_err(spool_failure);
        let response = body.and_then(|body| self.post(client, &body, effect));
        let bytes = self.accept(response.map_err(SendError::SessionFailed)?)?;
        let malformed = || {
            let failure = Failure::not_of_this_api();
            let failure = if is_read { failure } else { connection::unknown(&failure.text) };
            SendError::SessionFailed(failure)
        };
        let reply: PipelineReply<'_> = serde_json::from_slice(&bytes).map_err(|_| malformed())?;
        let (PipelineItem { response: batch }, PipelineItem { response: autocommit }) =
            reply.results;
        // A null baton would make the next statement silently begin a new session.
        self.baton = Some(reply.baton.ok_or_else(malformed)?);
        if !self.is_open {
            self.foreign_keys = keys.or(self.foreign_keys);
        }
        self.is_open = !autocommit.is_autocommit;
        cancel::set_transaction_open(self.is_open);
        self.has_state |= statements.iter().any(|next| next.kind == StatementKind::CreatesState);
        let BatchSteps { step_results, step_errors } = batch.result;
        let pairs = step_results.into_iter().zip(step_errors).skip(usize::from(runs_pragma));
        let steps = self.steps(pairs, &groups, rules.url_parameters).ok_or_else(malformed)?;
        match steps.last() {
            Some((_, StepOutcome::Failed(_))) if !rules.continues => Ok(steps),
            Some((index, _)) if index + 1 == count || rules.is_series => Ok(steps),
            _ => Err(malformed()),
        }
    }

    pub(super) fn close(&mut self, client: &mut Client) {
        if cancel::is_pressed() {
            cancel::kill_transaction();
        } else if self.baton.is_some() && (self.is_open || self.has_state) {
            let body = json!({"baton": self.baton, "requests": [{"type": "close"}]});
            let body = Spool::from_bytes(body.to_string().into_bytes());
            // If this fails, the server ends the session when it has been idle for too long.
            self.post(client, &body, SideEffect::None).ok();
        }
        // Keep `foreign_keys`, because the rest of a migration would cascade without its OFF.
        let HranaStream { format_error, foreign_keys, .. } = *self;
        *self = HranaStream { format_error, foreign_keys, ..HranaStream::default() };
    }

    fn post(
        &self,
        client: &mut Client,
        body: &Spool,
        effect: SideEffect,
    ) -> Result<ServerResponse, Failure> {
        let setting = self.foreign_keys.map_or("cluster", |is_on| if is_on { "on" } else { "off" });
        let call = ClientCall::post("v3/pipeline", CallBody::SpooledJson(body), effect)
            .with_timeout(TimeoutPolicy::Idle);
        client.send(call.with_headers(&[(FOREIGN_KEYS_HEADER, setting.to_owned())]))
    }

    /// Builds a request with a step for `first`, if any, and one for each group.
    fn body(
        &self,
        first: Option<&str>,
        pending: &PendingStatements,
        groups: &[&[PendingStatement]],
        StepRules { continues, is_series, .. }: StepRules<'_>,
    ) -> io::Result<Spool> {
        let (mut body, mut reader, mut index) = (Spool::new(), pending.reader(), 0);
        let head = r#""requests":[{"type":"batch","batch":{"steps":["#;
        let lifetime = if self.is_short_lived { r#""short_lived":true,"# } else { "" };
        let series = if is_series { r#""series":true,"# } else { "" };
        write!(body, r#"{{"baton":{},{lifetime}{series}{head}"#, json!(self.baton))?;
        if let Some(sql) = first {
            write!(body, r#"{{"stmt":{{"sql":"{sql}"}}}},"#)?;
        }
        for (step, group) in (usize::from(first.is_some())..).zip(groups) {
            body.write_all(if index == 0 { b"{" } else { b",{" })?;
            if !continues && index > 0 {
                write!(body, r#""condition":{{"type":"ok","step":{}}},"#, step - 1)?;
            }
            let is_shared = group.len() > 1;
            body.write_all(if is_shared { br#""inserts":"# } else { br#""stmt":{"sql":"# })?;
            serde_json::to_writer(&mut body, &reader.read(group)?)?;
            if let Some(arguments) = pending.arguments(index) {
                write!(body, r#","args":[{arguments}]"#)?;
            }
            body.write_all(if is_shared { b"}" } else { b"}}" })?;
            index += group.len();
        }
        body.write_all(br#"]}},{"type":"get_autocommit"}]}"#)?;
        Ok(body)
    }

    /// Returns the body of a successful response, or classifies the error.
    fn accept(&mut self, response: ServerResponse) -> Result<Vec<u8>, SendError> {
        if response.lacks_route() {
            return Err(SendError::SessionFailed(Failure::refused(NO_SESSIONS)));
        }
        let status = response.status;
        let checked = match self.format_error {
            Some(format) => response.successful_with(format),
            None => response.successful(),
        };
        let failure = match checked {
            Ok(response) => return response.bytes().map_err(SendError::SessionFailed),
            Err(failure) => failure,
        };
        self.last_error = failure.code;
        Err(if status == 413 {
            SendError::TooLarge(failure)
        } else {
            SendError::SessionFailed(failure)
        })
    }

    /// Converts the results of the steps. Returns `None` if the response is malformed.
    fn steps<'r>(
        &mut self,
        pairs: impl Iterator<Item = (Option<&'r RawValue>, Option<StepErrorReply>)>,
        groups: &[&[PendingStatement]],
        url_parameters: &[String],
    ) -> Option<Vec<(usize, StepOutcome)>> {
        let (query, mut steps, mut start) = (url_parameters.join("&"), Vec::new(), 0);
        for (pair, group) in pairs.zip(groups) {
            steps.push(match pair {
                (_, Some(StepErrorReply { message, code, inserts_done })) => {
                    self.has_lost_transaction |=
                        code.starts_with("TRANSACTION_") || code == KILLED_STEP;
                    if code == KILLED_STEP {
                        cancel::renew_tag();
                        self.has_killed_several =
                            group[0].may_share_request() && (groups.len() > 1 || group.len() > 1);
                    }
                    let cause = SqlCause::classify(Some(&code), &message);
                    let index = (inserts_done < group.len()).then_some(start + inserts_done)?;
                    (index, StepOutcome::Failed(StatementError { message, cause }))
                }
                (Some(result), None) => (start + group.len() - 1, self.step(result, &query)?),
                (None, None) => break,
            });
            start += group.len();
        }
        Some(steps)
    }

    /// Converts the result of one step. Rows get the form of `/db/query`, so that a statement
    /// prints the same inside and outside a session.
    fn step(&mut self, result: &RawValue, query: &str) -> Option<StepOutcome> {
        let parsed: HranaResult = serde_json::from_str(result.get()).ok()?;
        if let Some(id) = &parsed.last_insert_rowid {
            self.last_insert_id = Some(id.parse().ok()?);
        }
        if parsed.has_columns() {
            let body = parsed.into_response(query)?;
            return Some(StepOutcome::Rows(ResponseBody::from_part(
                body,
                SideEffect::None,
                PartPosition::default(),
            )));
        }
        let wants_timings = query.split('&').any(|param| param == "timings");
        let seconds = if wants_timings { parsed.seconds() } else { None };
        let rows_affected = Some(parsed.affected_row_count);
        Some(StepOutcome::Done(WriteCounts {
            last_insert_id: self.last_insert_id,
            rows_affected,
            seconds,
        }))
    }
}

/// Groups the statements into steps. INSERTs are combined because the overhead of a step and its
/// result exceeds the cost of the INSERT itself.
fn group_into_steps(mut rest: &[PendingStatement], may_share: bool) -> Vec<&[PendingStatement]> {
    let mut groups = Vec::new();
    while !rest.is_empty() {
        let mut bytes = 0;
        let shares = |next: &&PendingStatement| {
            bytes += next.bytes;
            may_share && next.kind == StatementKind::PlainInsert && bytes <= SHARED_BYTES_MAX
        };
        let count = rest.iter().take_while(shares).count();
        let (group, tail) = rest.split_at(if count < SHARED_STATEMENTS_MIN { 1 } else { count });
        groups.push(group);
        rest = tail;
    }
    groups
}
