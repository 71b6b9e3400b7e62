//! Runs one step (statement) of a session, on a read connection or in the draft (the leader's
//! copy-on-write overlay for writes).
//!
//! A session behaves like one SQLite connection, but owns none. Its pragmas and change counters are
//! kept in a `SessionContext`. They are applied to the borrowed connection before a step, and read
//! back afterwards.

use std::cell::Cell;
use std::io;
use std::time::Instant;

use super::counters::{CounterOrigins, SessionTotals};
use super::exec_error::ExecError;
use super::execute::{Executor, RowCounts};
use super::outcome::{Columns, Rows};
use super::query_log::StatementTimer;
use super::row_spool::RowSpool;
use super::rows::{FetchedRow, RowBuffer, RowSink, SinkError};
use super::{columns, compile, raw};
use crate::engine::session::{
    SESSION_CLOSES, SessionContext, SessionStep, SessionStepResult, StatementDescription,
    StepAction, StepError, StepOutput, StoredTexts,
};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::pragmas;
use crate::engine::sql::redefinition::Redefinition;
use crate::engine::temporary_vfs;
use crate::replication::command::Statement;

/// The size of a request's results so far, and the limits on its reads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResultBudget {
    /// The bytes of the request's rows so far.
    pub(crate) bytes: u64,
    /// The limit for the rows of one read; 0 means none.
    pub(crate) read_bytes_max: u64,
    /// The instruction limit of a read that runs in the draft; 0 means none.
    pub(crate) read_instructions_max: u64,
    /// Whether the rows of a query may go to a file when they are too many for memory.
    pub(crate) may_spool: bool,
}

impl SessionContext {
    /// Sets the session's pragmas. The authorizer checks them again, because the schema may have
    /// changed.
    pub(in crate::engine) fn set_pragmas(&self, run: &Executor<'_>) -> Result<(), ExecError> {
        for (name, value) in &self.pragmas {
            if pragmas::is_session_pragma(name) {
                let sql = format!("PRAGMA {name}='{}'", value.replace('\'', "''"));
                run.execute(&Statement::plain(sql))?;
            }
        }
        Ok(())
    }

    /// Runs a step and brings the context up to date. `ExecError::Failed` is never returned.
    pub(in crate::engine) fn perform(
        &mut self,
        run: &Executor<'_>,
        step: &SessionStep,
        results: &mut ResultBudget,
        stream: Option<&mut dyn RowSink>,
    ) -> Result<SessionStepResult, ExecError> {
        run.authorizer.take_code();
        let done = match &step.kind {
            StepAction::Invalid(failure) => return Ok(SessionStepResult::Failed(failure.clone())),
            StepAction::Describe => {
                describe(run, &step.statement.sql).map(SessionStepResult::Described)
            }
            StepAction::RunInserts | StepAction::RunMany(..) => {
                unreachable!("the writer makes a step of each statement")
            }
            StepAction::Run(_) => {
                self.run_step(run, step, results, stream).map(SessionStepResult::Ran)
            }
        };
        let has_refused = run.counters.has_refused();
        run.counters.set_origins(CounterOrigins::default());
        match done {
            Err(ExecError::Failed(message)) if has_refused => {
                Ok(SessionStepResult::Failed(StepError::new(SESSION_CLOSES, &message)))
            }
            Err(ExecError::Failed(message)) => Ok(SessionStepResult::Failed(
                StepError::from_sqlite(run.authorizer.take_code(), message),
            )),
            done => done,
        }
    }

    fn run_step(
        &mut self,
        run: &Executor<'_>,
        step: &SessionStep,
        results: &mut ResultBudget,
        stream: Option<&mut dyn RowSink>,
    ) -> Result<StepOutput, ExecError> {
        let _timer = StatementTimer::start(&step.statement, run.held_lines);
        let (class, started) = (step.class(), Instant::now());
        let bytes_max = if class.may_read() { results.read_bytes_max } else { 0 };
        let mut sink = StepSink {
            buffer: RowBuffer::after(results.bytes),
            stored_texts: StoredTexts::new(),
            may_spool: results.may_spool && class == StatementClass::Query,
            spool: None,
            step,
            left: bytes_max,
            bytes_max,
        };
        let into: &mut dyn RowSink = if let Some(stream) = stream { stream } else { &mut sink };
        let rows_changed = self.with_counters(run, class, &mut |run| {
            run.execute_into(&step.statement, into).map(drop)
        })?;
        results.bytes = sink.buffer.bytes;
        if run.connection.is_autocommit() {
            self.follow_pragma(step);
        }
        Ok(StepOutput {
            rows: sink.buffer.into_rows(),
            stored_texts: sink.stored_texts,
            spool: sink.spool,
            rows_changed,
            last_insert_id: (class == StatementClass::Insert).then_some(self.last_insert_id),
            time: started.elapsed(),
        })
    }

    /// Runs statements of one class with the session's counters, and updates those. Returns how
    /// many rows the last statement has changed.
    pub(in crate::engine) fn with_counters(
        &mut self,
        run: &Executor<'_>,
        class: StatementClass,
        work: &mut dyn FnMut(&Executor<'_>) -> Result<(), ExecError>,
    ) -> Result<u64, ExecError> {
        let Executor { connection, counters, .. } = *run;
        let total_before = connection.total_changes();
        counters.set_origins(self.counter_origins);
        raw::set_last_insert_rowid(connection, self.last_insert_id);
        let Self { changes, total_changes, .. } = *self;
        raw::set_changes(connection, changes);
        counters.set_session_totals(Some(SessionTotals { total_changes, total_before }));
        run.authorizer.has_run.take();
        let counts = Cell::new(RowCounts::NONE);
        let result = work(&Executor { counts: &counts, ..*run });
        counters.set_session_totals(None);
        self.pragmas.extend(run.authorizer.take_pragmas());

        let rows_changed = counts.get().rows_affected();
        // A statement that fails while running also sets the counts.
        let has_failed = result.is_err() && run.authorizer.has_run.take() && class.changes_rows();
        if rows_changed.is_some() || has_failed {
            let added = connection.total_changes().saturating_sub(total_before);
            self.total_changes = total_changes.saturating_add(added);
            self.counter_origins = counters.origins();
            self.changes = connection.changes();
            self.last_insert_id = connection.last_insert_rowid();
        }
        result.map(|()| rows_changed.unwrap_or(0))
    }
}

/// Compiles a statement, and returns its parameters and columns.
fn describe(run: &Executor<'_>, sql: &str) -> Result<StatementDescription, ExecError> {
    if Redefinition::parse(sql).is_some() {
        return Ok(StatementDescription::default());
    }
    (run.before_each)();
    run.authorizer.block(None);
    let compiled = compile::one(run.connection, sql).map_err(|error| run.exec_error(&error));
    run.authorizer.take_event();
    run.authorizer.take_pragmas();
    let Some(compiled) = compiled? else { return Ok(StatementDescription::default()) };
    let name = |position| compiled.parameter_name(position).map(str::to_owned);
    Ok(StatementDescription {
        parameters: (1..=compiled.parameter_count()).map(name).collect(),
        rows: Rows::from(columns::read(&compiled, run.is_exact, run.qualify_columns)),
        is_explain: compiled.is_explain() != 0,
        is_read_only: compiled.readonly(),
    })
}

/// Buffers a step's rows if the client wants them, and spools a large result to a temporary file.
struct StepSink<'s> {
    buffer: RowBuffer,
    stored_texts: StoredTexts,
    may_spool: bool,
    spool: Option<RowSpool>,
    step: &'s SessionStep,
    /// The bytes of rows that are still allowed under `bytes_max`.
    left: u64,
    /// 0: no limit.
    bytes_max: u64,
}

impl StepSink<'_> {
    fn spool_row(&mut self, row: &FetchedRow<'_, '_>) -> io::Result<()> {
        let spool = match &mut self.spool {
            Some(spool) => spool,
            none => none.insert(RowSpool::new(temporary_vfs::unnamed()?, row.columns)),
        };
        spool.push(row)
    }
}

impl RowSink for StepSink<'_> {
    fn begin(&mut self, is_last: bool) {
        self.buffer.begin(is_last);
        self.stored_texts.clear();
        self.spool = None;
    }

    fn columns(&mut self, columns: Columns) {
        self.buffer.columns(columns);
    }

    fn row(&mut self, row: &FetchedRow<'_, '_>) -> Result<(), SinkError> {
        if !self.step.wants_rows {
            return Ok(());
        }
        if self.bytes_max != 0 {
            let left = self.left.checked_sub(row.encoded_bytes());
            self.left = left.ok_or(SinkError::TooLarge(self.bytes_max))?;
        }
        if self.spool.is_some() || (self.may_spool && self.buffer.would_exceed_half(row)) {
            return self.spool_row(row).map_err(|error| {
                log::warn!("cannot keep the rows of a cursor in a temporary file: {error}");
                SinkError::TooLarge(
                    self.buffer.bytes + self.spool.as_ref().map_or(0, RowSpool::bytes),
                )
            });
        }
        self.buffer.row(row)?;
        self.buffer.keep_stored_texts(row, &mut self.stored_texts)
    }
}
