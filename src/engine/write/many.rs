//! Runs a step of a session's batch that repeats one write with many sets of values, as Python's
//! `executemany()` does.
//!
//! The first run is an ordinary step, which checks the statement and the number of values. The
//! following runs take a faster path (`Executor::repeat`) once nothing records their values. The
//! rows, the counters and any error must be the same as if each run were a separate step.

use std::time::Instant;

use super::calls::{ActiveSession, CallResult, step_error};
use super::runner::StatementRunner;
use crate::engine::run::counters::CounterOrigins;
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::{Executor, ReturnedRows};
use crate::engine::run::fault::Fault;
use crate::engine::session::{
    SessionContext, SessionStep, SessionStepResult, StepAction, StepProgress,
};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::scan;
use crate::replication::command::{Parameters, Statement, Value};

impl ActiveSession {
    /// Runs a step of the kind [`StepAction::RunMany`].
    pub(super) fn run_many(
        &mut self,
        runner: &StatementRunner,
        (step, count): (&SessionStep, usize),
        limit: u64,
        result: &mut CallResult,
    ) -> Result<SessionStepResult, Fault> {
        let (started, class, mut progress) =
            (Instant::now(), step.class(), StepProgress::default());
        let (_, values) = step.statement.parameters.parts();
        let width = values.len() / count;
        let mut sets = (0..count).map(|number| &values[number * width..][..width]);
        let mut single = SessionStep {
            statement: Statement::plain(&step.statement.sql),
            kind: StepAction::Run(class),
            condition: None,
            wants_rows: false,
        };
        let failure = loop {
            let Some(values) = sets.next() else { break None };
            single.statement.parameters = Parameters::Positional(values.to_vec());
            match self.run_step(runner, &single, limit, result)? {
                SessionStepResult::Failed(failure) => break Some(failure),
                SessionStepResult::Ran(ran) => progress.add(&[ran.rows_changed]),
                SessionStepResult::Skipped | SessionStepResult::Described(_) => {}
            }
            let (counts, stop) =
                self.run_again(runner, &single, &mut sets, limit, &mut result.context);
            progress.add(&counts);
            if let Some(stop) = stop {
                runner.end_text(&single.statement, false);
                break Some(step_error(runner.writer(), stop)?);
            }
        };
        progress.last_insert_id =
            (class == StatementClass::Insert).then_some(result.context.last_insert_id);
        Ok(progress.into_result(failure, started.elapsed()))
    }

    /// Runs the statement of `done` with each of `sets`, unless they must be ordinary steps.
    /// Returns how many rows each successful run has changed, and the error that ended them.
    fn run_again(
        &mut self,
        runner: &StatementRunner,
        done: &SessionStep,
        sets: &mut dyn Iterator<Item = &[Value]>,
        limit: u64,
        context: &mut SessionContext,
    ) -> (Vec<u64>, Option<ExecError>) {
        let (sql, class, mut counts) = (done.statement.sql.as_str(), done.class(), Vec::new());
        // Only an ordinary step reports that a statement has read an unknown counter.
        let knows_counters = context.counter_origins == CounterOrigins::default();
        if self.records_each_statement(runner) || !knows_counters || scan::must_run_alone(sql) {
            return (counts, None);
        }
        let run = Executor {
            is_exact: true,
            before_each: &|| runner.writer().meter.start(limit),
            effects: Some(runner.effects()),
            ..runner.executor(ReturnedRows::All, false)
        };
        let ran = context.with_counters(&run, class, &mut |run| {
            let mut total = run.connection.total_changes();
            run.repeat((sql, class), sets, &mut |rows| {
                counts.push(rows);
                runner
                    .note_rows(sql, std::mem::replace(&mut total, run.connection.total_changes()));
                runner.end_text(&done.statement, true);
            })
        });
        self.note_like(sql, &counts, ran.is_err());
        (counts, ran.err())
    }
}
