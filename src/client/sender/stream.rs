//! The client's side of a *session*: the server-side equivalent of a SQLite connection, which keeps
//! a transaction, temporary tables and pragmas between requests.
//!
//! Sessions use Hrana, libSQL's HTTP protocol, which calls them streams. Each response contains a
//! *baton*, the token that continues the session in the next request. A request is a batch of
//! *steps*. A step is normally one statement, but as an extension many consecutive INSERTs can
//! share one step. If an older server refuses that, the client falls back to one step per
//! statement.

use std::io::{self, Write as _};

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::copy::TransactionCopy;
use super::replies::SendError;
use super::rules::ErrorRule;
use super::statement::{InputStatement, SessionNeed};
use crate::api::HranaResult;
use crate::client::cancel;
use crate::client::connection::{
    self, CallBody, Client, ClientCall, ServerResponse, SideEffect, TimeoutPolicy,
};
use crate::client::failure::{Failure, Status};
use crate::client::results::{PartPosition, ResponseBody, StatementError, WriteCounts};
use crate::client::spool::{Spool, spool_failure};
use crate::common::util::error_code::{ErrorCode, FOREIGN_KEYS_HEADER, KILLED_STEP};
use crate::common::util::sql_cause::SqlCause;
use crate::engine::db::class::StatementClass;

/// A shorter run of INSERTs gets one step each, which avoids a refused request on an older server.
const SHARED_STATEMENTS_MIN: usize = 16;

/// The most SQL in a step that INSERTs share. It is limited because both sides copy the text.
pub(super) const SHARED_BYTES_MAX: usize = 64 << 10;

/// The client's view of a session. The server opens the session with the first request.
#[derive(Default)]
pub(in crate::client) struct HranaStream {
    baton: Option<String>,
    /// Whether a transaction is open, or has been lost and not rolled back yet.
    pub(in crate::client) is_open: bool,
    /// Whether the last request found its transaction lost, or was killed.
    pub(in crate::client) has_lost_transaction: bool,
    /// Whether sessions cannot be used, normally because the server has reported that it has none.
    pub(in crate::client) is_unsupported: bool,
    /// Whether the server has refused a step with several INSERTs.
    needs_single_steps: bool,
    /// The error code, if any, with which the server refused the last request as a whole.
    pub(in crate::client) last_error: Option<ErrorCode>,
    /// Whether the session may have temporary objects or pragmas, which a query outside it would
    /// miss.
    has_state: bool,
    /// The value of the last `PRAGMA foreign_keys = ...` outside a transaction.
    pub(super) foreign_keys: Option<bool>,
    /// Whether the user has asked for one transaction around all statements, including any
    /// `PRAGMA foreign_keys`.
    pub(in crate::client) is_wrapped: bool,
    /// Overrides how the message for an HTTP error is built from its status line and its text.
    pub(in crate::client) format_error: Option<fn(&str, &str) -> String>,
    last_insert_id: Option<i64>,
    /// If a run of INSERTs from disk (`StoredRows`) failed in the last request, how many of them
    /// succeeded before the error.
    pub(in crate::client) stored_rows_done: usize,
    /// The SQL of the open transaction, for as long as `/db/load` could run it instead. See
    /// `sender::dump`.
    pub(super) copy: Option<TransactionCopy>,
}

/// The result of a statement that has run.
pub(super) enum HranaOutcome {
    /// Rows, converted to the form of a `/db/query` response with one result.
    Rows(ResponseBody),
    Done(WriteCounts),
    Failed(StatementError),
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
    /// Turns an error response into a failure.
    pub(super) fn successful(&self, response: ServerResponse) -> Result<ServerResponse, Failure> {
        match self.format_error {
            Some(format) => response.successful_with(format),
            None => response.successful(),
        }
    }

    /// Whether a statement gives the same result outside the session. That is preferable, because
    /// there it has a read consistency level and its rows are streamed.
    pub(in crate::client) fn can_run_outside(&self, statement: &InputStatement) -> bool {
        let is_free = !self.is_open && !self.has_state && statement.need.is_none();
        match statement {
            stmt if stmt.arguments.is_some() => false,
            stmt if stmt.is_forbidden() => !self.is_open,
            stmt if stmt.shows_setting() => is_free && !self.has_begun(),
            stmt => is_free && stmt.class.is_read(),
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.baton.is_some() || (self.foreign_keys.is_some() && !self.is_unsupported)
    }

    /// Runs statements in one request, and returns an outcome for each statement that has run.
    /// `url_parameters` are the parameters of `/db/query` that control the format of results.
    pub(super) fn run(
        &mut self,
        client: &mut Client,
        statements: &[InputStatement],
        errors: ErrorRule,
        url_parameters: &[String],
    ) -> Result<Vec<HranaOutcome>, SendError> {
        let may_begin = !self.is_open && !self.has_state && self.foreign_keys != Some(true);
        let result = self.exchange(client, statements, errors, url_parameters);
        let has_succeeded = match &result {
            Ok(steps) => !steps.iter().any(|step| matches!(step, HranaOutcome::Failed(_))),
            Err(SendError::TooLarge(_) | SendError::Folded) => return result,
            Err(_) => false,
        };
        let (copy, inner) = match statements[0].class {
            StatementClass::Begin | StatementClass::BeginToWrite if may_begin => {
                (Some(TransactionCopy::new()), &statements[1..])
            }
            _ => (self.copy.take(), statements),
        };
        if let Some(mut copy) = copy
            && has_succeeded
            && self.is_open
            && inner.iter().all(TransactionCopy::accepts)
        {
            copy.extend(inner);
            self.copy = Some(copy);
        }
        result
    }

    /// Does the work of `run`, except for recording the transaction's SQL in `copy`.
    fn exchange(
        &mut self,
        client: &mut Client,
        statements: &[InputStatement],
        errors: ErrorRule,
        url_parameters: &[String],
    ) -> Result<Vec<HranaOutcome>, SendError> {
        // Only remember the pragma before the session has begun, so that a script that then only
        // reads needs no leader.
        if let ([InputStatement { class: StatementClass::ForeignKeys(is_on), .. }], None) =
            (statements, &self.baton)
        {
            self.foreign_keys = Some(*is_on);
            return Ok(vec![HranaOutcome::Done(WriteCounts::default())]);
        }
        self.last_error = None;
        let is_read = !self.is_open && statements.iter().all(|stmt| stmt.class.is_read());
        let effect = if is_read { SideEffect::None } else { SideEffect::Some };
        let may_share = errors != ErrorRule::Continue
            && !self.needs_single_steps
            && !url_parameters.iter().any(|param| param == "timings");
        let has_stored = statements.iter().any(|stmt| stmt.count() > 1);
        if has_stored && !may_share {
            return Err(SendError::Folded);
        }
        let groups = group_into_steps(statements, may_share);
        let body = self.body(&groups, errors).map_err(spool_failure);
        let response = body.and_then(|body| post(client, &body, effect, self.keys_setting()));
        let response = response.map_err(SendError::SessionFailed)?;
        let may_be_older =
            response.status == 400 && (has_stored || groups.len() < statements.len());
        let bytes = match self.accept(response) {
            // An older server cannot parse steps with several INSERTs, so nothing has run.
            Err(SendError::SessionFailed(error))
                if may_be_older && error.status == Status::Refused =>
            {
                self.needs_single_steps = true;
                return self.exchange(client, statements, errors, url_parameters);
            }
            accepted => accepted?,
        };
        let malformed = || {
            let failure = Failure::not_of_this_api();
            SendError::SessionFailed(if is_read {
                failure
            } else {
                connection::unknown(&failure.text)
            })
        };
        let reply: PipelineReply<'_> = serde_json::from_slice(&bytes).map_err(|_| malformed())?;
        let (PipelineItem { response: batch }, PipelineItem { response: autocommit }) =
            reply.results;
        // A null baton would make the next statement silently begin a new session.
        self.baton = Some(reply.baton.ok_or_else(malformed)?);
        if !self.is_open
            && autocommit.is_autocommit
            && let [.., InputStatement { class: StatementClass::ForeignKeys(is_on), .. }] =
                statements
        {
            self.foreign_keys = Some(*is_on);
        }
        self.is_open = !autocommit.is_autocommit;
        cancel::set_transaction_open(self.is_open);
        self.has_state |= statements.iter().any(|stmt| stmt.need == Some(SessionNeed::State));
        let steps = self.steps(batch.result, &groups, url_parameters).ok_or_else(malformed)?;
        let is_stopped =
            errors != ErrorRule::Continue && matches!(steps.last(), Some(HranaOutcome::Failed(_)));
        if steps.len() == statements.len() || is_stopped { Ok(steps) } else { Err(malformed()) }
    }

    /// Ends the session, which rolls its transaction back. The next request begins a new one.
    pub(in crate::client) fn close(&mut self, client: &mut Client) {
        let HranaStream {
            baton,
            is_open,
            has_state,
            is_unsupported,
            format_error,
            foreign_keys,
            ..
        } = std::mem::take(self);
        // Keep `foreign_keys`, because the rest of a migration would cascade without its OFF.
        (self.is_unsupported, self.format_error, self.foreign_keys) =
            (is_unsupported, format_error, foreign_keys);
        if cancel::is_pressed() {
            cancel::kill_transaction();
        } else if baton.is_some() && (is_open || has_state) {
            let body = json!({"baton": baton, "requests": [{"type": "close"}]});
            // If this fails, the server ends the session when it has been idle for too long.
            post(
                client,
                &Spool::from_bytes(body.to_string().into_bytes()),
                SideEffect::None,
                self.keys_setting(),
            )
            .ok();
        }
    }

    /// Returns the value of [`FOREIGN_KEYS_HEADER`]. Without that header, a new session would
    /// enforce foreign keys.
    fn keys_setting(&self) -> &'static str {
        match self.foreign_keys {
            None => "cluster",
            Some(false) => "off",
            Some(true) if self.is_wrapped => "rows",
            Some(true) => "on",
        }
    }

    fn body(&self, groups: &[&[InputStatement]], errors: ErrorRule) -> io::Result<Spool> {
        let head = r#""requests":[{"type":"batch","batch":{"steps":["#;
        let mut body =
            Spool::from_bytes(format!(r#"{{"baton":{},{head}"#, json!(self.baton)).into_bytes());
        for (index, group) in groups.iter().enumerate() {
            body.write_all(if index == 0 { b"{" } else { b",{" })?;
            if errors != ErrorRule::Continue
                && let Some(last) = index.checked_sub(1)
            {
                write!(body, r#""condition":{{"type":"ok","step":{last}}},"#)?;
            }
            if let [statement] = group
                && statement.count() == 1
            {
                body.write_all(br#""stmt":{"sql":"#)?;
                serde_json::to_writer(&mut body, &*statement.text()?)?;
                if let Some(arguments) = &statement.arguments {
                    write!(body, r#","args":[{arguments}]"#)?;
                }
                body.write_all(b"}}")?;
            } else {
                let text: io::Result<String> = group.iter().map(InputStatement::text).collect();
                body.write_all(br#""inserts":"#)?;
                serde_json::to_writer(&mut body, text?.as_str())?;
                body.write_all(b"}")?;
            }
        }
        body.write_all(br#"]}},{"type":"get_autocommit"}]}"#)?;
        Ok(body)
    }

    /// Returns the body of a successful response, or classifies the error.
    fn accept(&mut self, response: ServerResponse) -> Result<Vec<u8>, SendError> {
        let (status, lacks_route) = (response.status, response.lacks_route());
        let error_code = response.error_code();
        let failure = match self.successful(response) {
            Ok(response) => return response.bytes().map_err(SendError::SessionFailed),
            Err(failure) => failure,
        };
        self.last_error = failure.code(error_code);
        let is_unsupported =
            lacks_route || (status == 503 && self.last_error == Some(ErrorCode::NotUpgraded));
        Err(match status {
            _ if failure.status == Status::Unknown => SendError::SessionFailed(failure),
            _ if is_unsupported && !self.is_open && !self.has_state => {
                (self.is_unsupported, self.baton) = (true, None);
                SendError::NoSessions
            }
            413 => SendError::TooLarge(failure),
            _ => SendError::SessionFailed(failure),
        })
    }

    /// Converts the results of the steps into one outcome per statement. Returns `None` if the
    /// response is malformed.
    fn steps(
        &mut self,
        all: BatchSteps<'_>,
        groups: &[&[InputStatement]],
        url_parameters: &[String],
    ) -> Option<Vec<HranaOutcome>> {
        let query = url_parameters.join("&");
        let mut steps = Vec::with_capacity(all.step_results.len());
        for (pair, group) in all.step_results.into_iter().zip(all.step_errors).zip(groups) {
            // The number of statements in this step that succeeded without a result of their own.
            let implied = match &pair {
                (_, Some(error)) if group[0].stored.is_some() => {
                    self.stored_rows_done = error.inserts_done;
                    (error.inserts_done < group[0].count()).then_some(0)?
                }
                (_, Some(error)) => Some(error.inserts_done).filter(|done| *done < group.len())?,
                (Some(_), None) => group.len() - 1,
                (None, None) => 0,
            };
            steps.resize_with(steps.len() + implied, || HranaOutcome::Done(WriteCounts::default()));
            steps.push(match pair {
                (_, Some(StepErrorReply { message, code, .. })) => {
                    self.has_lost_transaction |=
                        code.starts_with("TRANSACTION_") || code == KILLED_STEP;
                    if code == KILLED_STEP {
                        cancel::renew_tag();
                    }
                    let cause = SqlCause::classify(Some(&code), &message);
                    HranaOutcome::Failed(StatementError { message, cause })
                }
                (Some(result), None) => self.step(result, &query)?,
                (None, None) => break,
            });
        }
        Some(steps)
    }

    /// Converts the result of one step. Rows get the form of `/db/query`, so that a statement
    /// prints the same inside and outside a session.
    fn step(&mut self, result: &RawValue, query: &str) -> Option<HranaOutcome> {
        let parsed: HranaResult = serde_json::from_str(result.get()).ok()?;
        if let Some(id) = &parsed.last_insert_rowid {
            self.last_insert_id = Some(id.parse().ok()?);
        }
        if parsed.has_columns() {
            let body = parsed.into_response(query)?;
            return Some(HranaOutcome::Rows(ResponseBody::from_part(
                body,
                SideEffect::None,
                PartPosition::default(),
            )));
        }
        let wants_timings = query.split('&').any(|param| param == "timings");
        let seconds = if wants_timings { parsed.seconds() } else { None };
        let rows_affected = Some(parsed.affected_row_count);
        Some(HranaOutcome::Done(WriteCounts {
            last_insert_id: self.last_insert_id,
            rows_affected,
            seconds,
        }))
    }
}

/// Groups the statements into steps. INSERTs are combined because the overhead of a step and its
/// result exceeds the cost of the INSERT itself.
fn group_into_steps(mut rest: &[InputStatement], may_share: bool) -> Vec<&[InputStatement]> {
    let mut groups = Vec::new();
    while !rest.is_empty() {
        let mut bytes = 0;
        let shares = |stmt: &&InputStatement| {
            bytes += stmt.sql.len();
            may_share && stmt.may_share_step && bytes <= SHARED_BYTES_MAX
        };
        let count = rest.iter().take_while(shares).count();
        let (group, tail) = rest.split_at(if count < SHARED_STATEMENTS_MIN { 1 } else { count });
        groups.push(group);
        rest = tail;
    }
    groups
}

fn post(
    client: &mut Client,
    body: &Spool,
    effect: SideEffect,
    setting: &str,
) -> Result<ServerResponse, Failure> {
    let call = ClientCall::post("v3/pipeline", CallBody::SpooledJson(body), effect)
        .with_timeout(TimeoutPolicy::Idle);
    client.send(call.with_headers(&[(FOREIGN_KEYS_HEADER, setting.to_owned())]))
}
