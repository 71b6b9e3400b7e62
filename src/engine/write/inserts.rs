//! Runs a step of a session's batch that holds many INSERT statements, such as the rows of a dump.
//!
//! The first INSERT runs normally. The following INSERTs of the same shape then take a faster path
//! (`Executor::rows_like`). The rows, the counters and any error must be the same as if each
//! statement were a separate step.

use std::time::Instant;

use super::calls::{ActiveSession, CallResult, step_error};
use super::runner::StatementRunner;
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::{Executor, ReturnedRows};
use crate::engine::run::fault::Fault;
use crate::engine::run::literals::InsertedRows;
use crate::engine::session::{
    SessionContext, SessionStep, SessionStepResult, StepAction, StepError, StepProgress,
};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::scan;
use crate::engine::sql::splitter::Splitter;
use crate::replication::command::Statement;

/// The most SQL text whose values are copied at a time. The memory budget does not count that copy.
const AHEAD_BYTES_MAX: usize = 64 << 10;

impl ActiveSession {
    pub(super) fn run_inserts(
        &mut self,
        runner: &StatementRunner,
        mut rest: &str,
        limit: u64,
        result: &mut CallResult,
    ) -> Result<SessionStepResult, Fault> {
        let (started, mut progress) = (Instant::now(), StepProgress::default());
        let failure = loop {
            if scan::is_blank(rest) {
                break None;
            }
            let end = Splitter::new().find_end(rest.as_bytes());
            let (sql, following) = rest.split_at(end.map_or(rest.len(), |last| last + 1));
            let step = SessionStep { wants_rows: false, ..SessionStep::new(Statement::plain(sql)) };
            if step.kind != StepAction::Run(StatementClass::Insert) {
                break Some(StepError::new(
                    "SQL_NOT_INSERT",
                    "the field inserts takes only INSERTs",
                ));
            }
            match self.run_step(runner, &step, limit, result)? {
                SessionStepResult::Failed(failure) => break Some(failure),
                SessionStepResult::Ran(ran) => progress.add(&[ran.rows_changed]),
                SessionStepResult::Skipped | SessionStepResult::Described(_) => {}
            }
            let (inserted, stop) =
                self.run_similar(runner, &step.statement, following, limit, &mut result.context);
            progress.add(&inserted.counts);
            if let Some(stop) = stop {
                runner.end_text(&step.statement, false);
                break Some(step_error(runner.writer(), stop)?);
            }
            rest = &following[inserted.bytes..];
        };
        progress.last_insert_id = Some(result.context.last_insert_id);
        Ok(progress.into_result(failure, started.elapsed()))
    }

    /// Runs the INSERTs at the start of `text` that have the same shape as `done`. Does nothing if
    /// the log entry or the query log needs the SQL of each statement. Returns the inserted rows,
    /// and the error that stopped the run, if any.
    fn run_similar(
        &mut self,
        runner: &StatementRunner,
        done: &Statement,
        text: &str,
        limit: u64,
        context: &mut SessionContext,
    ) -> (InsertedRows, Option<ExecError>) {
        let mut inserted = InsertedRows::default();
        if self.records_each_statement(runner) {
            return (inserted, None);
        }
        let run = Executor {
            keep_compiled: !scan::must_run_alone(&done.sql),
            before_each: &|| runner.writer().meter.start(limit),
            ..runner.executor(ReturnedRows::All, false)
        };
        let ahead = &text.as_bytes()[..text.len().min(AHEAD_BYTES_MAX)];
        let ran = context.with_counters(&run, StatementClass::Insert, &mut |run| {
            run.rows_like(done, ahead, &mut inserted)
        });
        self.note_like(&done.sql, &inserted.counts, ran.is_err());
        (inserted, ran.err())
    }
}
