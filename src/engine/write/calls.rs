//! Runs the statements of a session (a client's logical connection, as in Hrana) in the draft, the
//! leader's copy-on-write overlay for running SQL.
//!
//! A session sends a batch of *steps* to the writer thread as a *call*. The session's pragmas and
//! temporary tables are put on the shared write connection for the call, and taken off when no
//! transaction remains open.
//!
//! A call holds either statements that commit one by one, or a part of one transaction. It ends
//! where that would change, and the session sends the remaining steps in a new call. A transaction
//! that stays open is therefore never preceded, in the same call, by changes that need a log entry.

use std::io::{self, Write};
use std::sync::Arc;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, TransactionState};
use serde_json::json;

use super::runner::StatementRunner;
use super::summary::RequestSummary;
use crate::common::memory;
use crate::engine::run::connection::{WriteConnection, without_foreign_keys};
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::{Executor, ReturnedRows};
use crate::engine::run::fault::Fault;
use crate::engine::run::instruction_limit::IsGone;
use crate::engine::run::query_log;
use crate::engine::run::session_step::ResultBudget;
use crate::engine::session::{
    SessionContext, SessionStep, SessionStepResult, StepAction, StepError, TempDatabase,
};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::scan;
use crate::replication::command::{Parameters, RecordedRequest, Stamp, Statement, Value};

/// The pragma that SQLite turns off at the end of each transaction.
const DEFER: &str = "defer_foreign_keys";

/// The remaining steps of a session's batch, with everything that is needed to run them again.
pub(crate) struct SessionCall {
    pub(crate) steps: Arc<[SessionStep]>,
    /// For each step before this call, whether it has succeeded.
    pub(crate) succeeded: Vec<bool>,
    pub(crate) context: SessionContext,
    /// The statements that opened the current transaction, if it has not written yet.
    pub(crate) opening: Vec<String>,
    /// Whether the call continues the transaction that is open in the draft.
    pub(crate) continues: bool,
    /// Whether the call holds only its first step, a write outside a transaction. The writes after
    /// it get calls of their own from [`Self::next_in_series`].
    pub(crate) is_series: bool,
    /// The instruction limit of each statement; 0 means the default.
    pub(crate) instructions_max: u64,
    pub(crate) results: ResultBudget,
    /// Returns true once the client has disconnected.
    pub(crate) is_gone: IsGone,
}

/// The result of a call.
pub(crate) struct CallResult {
    /// The results of the steps that the call has handled. There is at least one.
    pub(crate) done: Vec<SessionStepResult>,
    pub(crate) context: SessionContext,
    pub(crate) results: ResultBudget,
    pub(crate) end: CallEnd,
    /// The statements for the log entry.
    pub(crate) recorded: RecordedRequest,
}

/// The state of the transaction after a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallEnd {
    /// The transaction has committed in the draft, or there was none.
    Committed,
    Open,
    /// The client's SQL has rolled the transaction back.
    RolledBack,
    /// The node has rolled the transaction back, which the client's SQL does not expect.
    Aborted,
    /// Nothing has run, because the database has changed since the transaction read it.
    Stale,
}

/// Runs a session's steps on the write connection, and records them for the log entry.
#[derive(Default)]
pub(super) struct ActiveSession {
    /// The statements for the log entry, as an unterminated JSON array. Reads are omitted.
    record: RecordedStatements,
    /// A summary of the statements that did not fit into `record`.
    summary: Option<RequestSummary>,
    /// The number of rows that each recorded statement changed, or `None` if it failed.
    outcomes: Vec<Option<u64>>,
    /// Whether the open transaction was begun as read-only.
    is_read_only: bool,
}

impl SessionCall {
    /// The steps that the call may run.
    pub(crate) fn rest(&self) -> &[SessionStep] {
        let rest = &self.steps[self.succeeded.len()..];
        if self.is_series { &rest[..1] } else { rest }
    }

    /// Returns the call for the next step of a series, if this call's step has succeeded with
    /// `result`, and the next one is a write that is due.
    pub(crate) fn next_in_series(&self, result: &CallResult) -> Option<Self> {
        let has_committed = result.end == CallEnd::Committed
            && matches!(&result.done[..], [done] if done.has_succeeded());
        let succeeded =
            (self.is_series && has_committed).then(|| [&self.succeeded[..], &[true]].concat())?;
        let step = self.steps.get(succeeded.len())?;
        (step.class().is_write() && step.is_due(&succeeded, true)).then(|| Self {
            steps: Arc::clone(&self.steps),
            succeeded,
            context: result.context.clone(),
            opening: Vec::new(),
            results: result.results,
            is_gone: Arc::clone(&self.is_gone),
            ..*self
        })
    }

    /// Returns the call's only step, if that is a write that depends on no connection state.
    pub(super) fn only_write(&self) -> Option<&SessionStep> {
        let is_plain = self.context.pragmas.is_empty() && !self.context.has_temporary();
        let is_alone = !self.continues && self.opening.is_empty();
        match self.rest() {
            [SessionStep { kind: StepAction::RunInserts | StepAction::RunMany(..), .. }] => None,
            [step] if step.class().is_write() && is_plain && is_alone => Some(step),
            _ => None,
        }
    }

    /// Runs the call's only write in a shared transaction. Returns `None` if it must run alone.
    pub(super) fn run_shared(
        &self,
        runner: &StatementRunner,
        limit: u64,
    ) -> Result<Option<CallResult>, Fault> {
        let (mut result, mut session) =
            (self.empty_result(CallEnd::Committed), ActiveSession::default());
        let done = session.run_step(runner, &self.rest()[0], limit, &mut result)?;
        if !done.has_succeeded() {
            return Ok(None);
        }
        memory::keep(result.results.bytes - self.results.bytes).map_err(Fault::short_of)?;
        (result.done, result.recorded) = (vec![done], session.into_recorded());
        Ok(Some(result))
    }

    /// The instruction limit of a step. A read gets the lower of the read limit and the call's
    /// limit.
    fn limit_of(&self, step: &SessionStep) -> u64 {
        let read_limit =
            if step.class().may_read() { self.results.read_instructions_max } else { 0 };
        [read_limit, self.instructions_max]
            .into_iter()
            .filter(|limit| *limit > 0)
            .min()
            .unwrap_or(0)
    }

    fn empty_result(&self, end: CallEnd) -> CallResult {
        let (context, results, recorded) =
            (self.context.clone(), self.results, RecordedRequest::default());
        CallResult { done: Vec::new(), context, results, end, recorded }
    }

    /// Estimates the bytes that the call occupies in a log entry.
    pub(crate) fn recorded_bytes(&self) -> usize {
        let value_bytes = |value: &Value| match value {
            Value::Null | Value::Integer(_) | Value::Real(_) => size_of::<Value>(),
            Value::Text(text) => text.len(),
            Value::Blob(bytes) => "255,".len() * bytes.len(),
        };
        let bytes = |SessionStep { statement, kind, .. }: &SessionStep| {
            let values: usize = match &statement.parameters {
                Parameters::Positional(values) | Parameters::Mixed { values, .. } => {
                    values.iter().map(value_bytes).sum()
                }
                Parameters::Named(names) => names.iter().map(|(_, value)| value_bytes(value)).sum(),
            };
            let runs = if let StepAction::RunMany(_, count) = kind { *count } else { 1 };
            statement.sql.len().saturating_mul(runs) + values
        };
        let count = |step: &SessionStep| match step.kind {
            StepAction::RunInserts => {
                1 + memchr::memchr_iter(b';', step.statement.sql.as_bytes()).count()
            }
            StepAction::RunMany(_, count) => count,
            StepAction::Run(_) | StepAction::Describe | StepAction::Invalid(_) => 1,
        };
        RecordedRequest::bytes(
            self.rest().iter().map(bytes).sum(),
            self.rest().iter().map(count).sum(),
        )
    }
}

impl ActiveSession {
    /// Runs the steps of a call. Unless its transaction stays open, `leave` must follow.
    pub(super) fn run(
        &mut self,
        runner: &mut StatementRunner,
        call: &SessionCall,
        stamp: Stamp,
    ) -> Result<CallResult, Fault> {
        let mut result = call.empty_result(CallEnd::Open);
        if call.continues != runner.is_in_transaction() {
            return Err(Fault::stopped("the draft belongs to another transaction"));
        }
        let entered = if call.continues { Ok(()) } else { self.enter(runner, call, stamp) };
        runner.writer().vfs.set_time(stamp.unix_milliseconds);
        match entered {
            Ok(()) => self.run_steps(runner, call, &mut result)?,
            Err(ExecError::Failed(message)) => {
                let failure =
                    StepError::from_sqlite(runner.writer().authorizer.take_code(), message);
                result.done.push(SessionStepResult::Failed(failure));
                result.end =
                    if call.opening.is_empty() { CallEnd::Committed } else { CallEnd::Aborted };
            }
            Err(stop) => return Err(stop.into_fault()),
        }
        let kept = result.results.bytes - call.results.bytes;
        memory::keep(kept).map_err(Fault::short_of)?;
        Ok(result)
    }

    /// Puts the session's state on the connection.
    fn enter(
        &mut self,
        runner: &mut StatementRunner,
        call: &SessionCall,
        stamp: Stamp,
    ) -> Result<(), ExecError> {
        runner.limit_growth(stamp.database_blocks_max).map_err(ExecError::Fault)?;
        runner.start(stamp);
        *self = Self::default();
        if let Some(temporary) = &call.context.temporary {
            runner.writer().authorizer.session_state.set(true);
            runner.writer().meter.start(0);
            let WriteConnection { connection, authorizer, .. } = runner.writer_mut();
            let put = authorizer.as_trusted(|| temporary.copy_to(connection.exclusively()));
            put.map_err(|error| ExecError::Fault(Fault::from_sqlite(&error)))?;
        }
        call.context.set_pragmas(&runner.executor(ReturnedRows::All, false))?;
        for sql in &call.opening {
            let statement = Statement::plain(sql);
            Executor {
                effects: Some(runner.effects()),
                ..runner.executor(ReturnedRows::All, false)
            }
            .execute(&statement)?;
            runner.end_text(&statement, true);
            self.note(&statement, Some(0));
        }
        Ok(())
    }

    fn run_steps(
        &mut self,
        runner: &StatementRunner,
        call: &SessionCall,
        result: &mut CallResult,
    ) -> Result<(), Fault> {
        let (mut succeeded, mut has_run) = (call.succeeded.clone(), false);
        for step in call.rest() {
            let was_open = runner.is_in_transaction();
            let is_due = step.is_due(&succeeded, !was_open);
            if is_due
                && has_run
                && (step.is_described_apart() || !was_open && step.class().begins())
            {
                break;
            }
            let done = if is_due {
                // Stop if the client disconnects, because it would neither receive the rows nor
                // commit, and other writes must not wait for it.
                let is_for_client = was_open || step.class().may_read();
                runner
                    .writer()
                    .meter
                    .watch_client(is_for_client.then(|| Arc::clone(&call.is_gone)));
                let done = self.run_step(runner, step, call.limit_of(step), result);
                runner.writer().meter.watch_client(None);
                done?
            } else {
                SessionStepResult::Skipped
            };
            has_run |= is_due;
            succeeded.push(done.has_succeeded());
            let end = match &done {
                _ if !was_open || runner.is_in_transaction() => None,
                SessionStepResult::Failed(failure) if !failure.is_constraint() => {
                    Some(CallEnd::Aborted)
                }
                SessionStepResult::Ran(_) if step.class().commits() => Some(CallEnd::Committed),
                _ => Some(CallEnd::RolledBack),
            };
            result.done.push(done);
            if let Some(end) = end {
                result.end = end;
                return Ok(());
            }
        }
        result.end = if runner.is_in_transaction() { CallEnd::Open } else { CallEnd::Committed };
        Ok(())
    }

    pub(super) fn run_step(
        &mut self,
        runner: &StatementRunner,
        step: &SessionStep,
        limit: u64,
        result: &mut CallResult,
    ) -> Result<SessionStepResult, Fault> {
        if step.kind == StepAction::RunInserts {
            return self.run_inserts(runner, &step.statement.sql, limit, result);
        }
        if let StepAction::RunMany(_, count) = step.kind {
            return self.run_many(runner, (step, count), limit, result);
        }
        if !runner.is_in_transaction() {
            self.is_read_only = step.class() == StatementClass::BeginToRead;
        } else if self.is_read_only && step.class().is_write() {
            return Ok(SessionStepResult::Failed(StepError::read_only()));
        }
        let (sql, total) = (&step.statement.sql, runner.writer().connection.total_changes());
        let class = step.class();
        let skips_keys = result.context.suspends_foreign_keys(class);
        let run = Executor {
            keep_compiled: class.is_control() || !scan::must_run_alone(sql),
            is_exact: true,
            before_each: &|| runner.writer().meter.start(limit),
            effects: Some(runner.effects()),
            ..runner.executor(ReturnedRows::All, false)
        };
        runner.note_suspended_keys(skips_keys);
        let CallResult { context, results, .. } = result;
        let mut perform = || context.perform(&run, step, results, None);
        let done = if skips_keys {
            without_foreign_keys(run.connection, perform)
                .map_err(|error| Fault::from_sqlite(&error))?
        } else {
            perform()
        };
        let done = match done {
            Ok(SessionStepResult::Failed(failure)) => {
                SessionStepResult::Failed(context.explain(step, failure))
            }
            Ok(done) => done,
            Err(stop) => SessionStepResult::Failed(step_error(runner.writer(), stop)?),
        };
        // The leading keywords do not reveal every write, because a pragma or a function may write
        // too.
        if self.is_read_only && has_written(run.connection) {
            return runner.rollback().map(|()| SessionStepResult::Failed(StepError::read_only()));
        }
        runner.note_rows(sql, total);
        let has_changed = runner.writer().connection.total_changes() != total;
        let is_read = class.may_read() && !has_changed && !class.is_pragma();
        if !is_read && class != StatementClass::Blank {
            let rows =
                if let SessionStepResult::Ran(ran) = &done { Some(ran.rows_changed) } else { None };
            self.note(&step.statement, rows);
            runner.end_text(&step.statement, rows.is_some());
        } else {
            runner.effects().borrow_mut().skip_text();
        }
        Ok(done)
    }

    /// Whether the log entry or the query log needs the SQL and the values of each statement.
    pub(super) fn records_each_statement(&self, runner: &StatementRunner) -> bool {
        self.summary.is_none() || query_log::sender().is_some() || !runner.is_in_transaction()
    }

    /// Takes the session's state off the connection, which then needs the usual cleanup.
    pub(super) fn leave(
        &mut self,
        runner: &StatementRunner,
        result: &mut CallResult,
    ) -> Result<(), Fault> {
        runner.rollback()?;
        let (context, fault) = (&mut result.context, |error| Fault::from_sqlite(&error));
        let config = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
        context.foreign_keys = runner.writer().connection.db_config(config).map_err(fault)?;
        if context.pragmas.contains_key(DEFER) {
            let query = |connection: &Connection| {
                connection.pragma_query_value(None, DEFER, |row| row.get::<_, bool>(0))
            };
            let is_deferred = runner.as_trusted(query).map_err(fault)?;
            context.pragmas.retain(|name, _| name != DEFER || is_deferred);
        }
        if runner.writer().authorizer.session_state.get() {
            context.temporary = runner.as_trusted(TempDatabase::copy_from).map_err(fault)?;
        }
        let session = std::mem::take(self);
        result.recorded = if result.end == CallEnd::Committed { session } else { Self::default() }
            .into_recorded();
        Ok(())
    }

    /// Records a statement for the log entry, or only in the summary if the record is full. `rows`
    /// is `None` if the statement failed.
    fn note(&mut self, statement: &Statement, rows: Option<u64>) {
        // An error only means that the record is full.
        let is_recorded = self.record.push(statement).is_ok();
        if !is_recorded {
            let begin = || RequestSummary::from_position(self.outcomes.len());
            self.summary.get_or_insert_with(begin).note(&statement.sql);
        }
        if is_recorded || self.outcomes.len() < RecordedRequest::OUTCOMES_MAX {
            self.outcomes.push(rows);
        }
    }

    /// Records statements that differ from `sql` only in their values, once the record is full.
    /// `counts` has the changed rows of each, except for a last one that has failed.
    pub(super) fn note_like(&mut self, sql: &str, counts: &[u64], has_failed: bool) {
        let count = counts.len() + usize::from(has_failed);
        if let Some(summary) = &mut self.summary {
            summary.note_like(sql, count);
        }
        let capacity = RecordedRequest::OUTCOMES_MAX.saturating_sub(self.outcomes.len());
        self.outcomes.extend((0..count.min(capacity)).map(|at| counts.get(at).copied()));
    }

    fn into_recorded(self) -> RecordedRequest {
        let RecordedStatements(mut payload) = self.record;
        if payload.len() < RecordedRequest::JSON_BYTES_MAX {
            payload.extend_from_slice(if payload.is_empty() { b"[]" } else { b"]" });
        }
        payload.extend(self.summary.iter().flat_map(RequestSummary::encode));
        RecordedRequest { payload, outcomes: self.outcomes }
    }
}

/// Converts the error of a step, unless it is a fault.
pub(super) fn step_error(writer: &WriteConnection, stop: ExecError) -> Result<StepError, Fault> {
    match stop {
        ExecError::Failed(message) => {
            Ok(StepError::from_sqlite(writer.authorizer.take_code(), message))
        }
        ExecError::Interrupted if writer.meter.take_exceeded() => {
            Ok(StepError::new("SQLITE_INTERRUPT", "execute timeout"))
        }
        stop => Err(stop.into_fault()),
    }
}

fn has_written(connection: &Connection) -> bool {
    connection.transaction_state(None::<&str>) == Ok(TransactionState::Write)
}

/// Statements in rqlite's JSON request format, truncated at the length that a log entry keeps.
#[derive(Default)]
struct RecordedStatements(Vec<u8>);

impl RecordedStatements {
    fn push(&mut self, Statement { sql, parameters }: &Statement) -> io::Result<()> {
        self.write_all(if self.0.is_empty() { b"[[" } else { b",[" })?;
        serde_json::to_writer(&mut *self, sql)?;
        match parameters {
            Parameters::Positional(values) | Parameters::Mixed { values, .. } => {
                for value in values {
                    self.write_all(b",")?;
                    self.push_value(value)?;
                }
            }
            Parameters::Named(names) => {
                for (position, (name, value)) in names.iter().enumerate() {
                    write!(self, "{}{}:", if position == 0 { ",{" } else { "," }, json!(name))?;
                    self.push_value(value)?;
                }
                self.write_all(if names.is_empty() { b"" } else { b"}" })?;
            }
        }
        self.write_all(b"]")
    }

    fn push_value(&mut self, value: &Value) -> io::Result<()> {
        Ok(match value {
            Value::Null => serde_json::to_writer(self, &()),
            Value::Integer(integer) => serde_json::to_writer(self, integer),
            Value::Real(real) => serde_json::to_writer(self, real),
            Value::Text(text) => serde_json::to_writer(self, text),
            Value::Blob(bytes) => serde_json::to_writer(self, bytes),
        }?)
    }
}

impl Write for RecordedStatements {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(RecordedRequest::JSON_BYTES_MAX - self.0.len());
        self.0.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
