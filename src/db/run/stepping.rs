//! Runs a session's step on a connection, which is a reader or the draft.

use std::cell::Cell;
use std::time::Instant;

use super::counters::{Carried, Counters};
use super::execute::{Counts, Run, Stop};
use super::outcome::{Columns, Rows};
use super::rows::{Enough, Fetched, Held, Sink};
use super::{compile, raw};
use crate::command::Statement;
use crate::db::session::{SessionContext, StatementDescription, SessionStepResult, StepError, StepAction, SessionStep, StepOutput};
use crate::db::sql::class::Class;
use crate::db::sql::pragmas;
use crate::db::sql::redefinition::Redefinition;

/// The size of a request's results, and the limits of its reads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Results {
    /// The bytes of its rows so far.
    pub(crate) bytes: u64,
    /// The limit for the rows of one read; 0 means none.
    pub(crate) read_bytes_max: u64,
    /// The limit of a read that runs in the draft; 0 means none.
    pub(crate) read_instructions_max: u64,
}

impl Run<'_> {
    /// Sets the session's pragmas. The authorizer checks them again, because the schema may have
    /// changed.
    pub(in crate::db) fn set_pragmas(&self, context: &SessionContext) -> Result<(), Stop> {
        for (name, value) in &context.pragmas {
            if pragmas::is_of_session(name) {
                let sql = format!("PRAGMA {name}='{}'", value.replace('\'', "''"));
                self.text(&Statement::plain(sql))?;
            }
        }
        Ok(())
    }

    /// Runs a step and brings `context` up to date. `ExecError::Failed` is never returned.
    pub(in crate::db) fn perform(
        &self,
        step: &SessionStep,
        context: &mut SessionContext,
        counters: &Counters,
        results: &mut Results,
    ) -> Result<SessionStepResult, Stop> {
        self.guard.take_code();
        let done = match &step.kind {
            StepAction::Invalid(failure) => return Ok(SessionStepResult::Failed(failure.clone())),
            StepAction::Describe => self.describe(&step.statement.sql).map(SessionStepResult::Described),
            StepAction::Run(_) => self.run_step(step, context, counters, results).map(SessionStepResult::Ran),
        };
        match done {
            Err(Stop::Failed(message)) => {
                Ok(SessionStepResult::Failed(StepError::of_sqlite(self.guard.take_code(), message)))
            }
            done => done,
        }
    }

    fn run_step(
        &self,
        step: &SessionStep,
        context: &mut SessionContext,
        counters: &Counters,
        results: &mut Results,
    ) -> Result<StepOutput, Stop> {
        let (connection, started) = (self.connection, Instant::now());
        let (class, total_before) = (step.class(), connection.total_changes());
        raw::set_last_insert_rowid(connection, context.last_insert_id);
        let SessionContext { changes, total_changes, .. } = *context;
        raw::set_changes(connection, changes);
        counters.carry(Some(Carried { total_changes, total_before }));
        self.guard.has_run.take();
        let counts = Cell::new(Counts::NONE);
        let bytes_max = if class.may_read() { results.read_bytes_max } else { 0 };
        let mut sink =
            Wanted { held: Held::after(results.bytes), step, left: bytes_max, bytes_max };
        let result = Run { counts: &counts, ..*self }.text_into(&step.statement, &mut sink);
        counters.carry(None);
        context.pragmas.extend(self.guard.take_pragmas());

        let rows_changed = counts.get().rows_affected();
        // A statement that fails on its way sets the counts too.
        let has_failed = result.is_err() && self.guard.has_run.take() && class.changes_rows();
        if rows_changed.is_some() || has_failed {
            let added = connection.total_changes().saturating_sub(total_before);
            context.total_changes = total_changes.saturating_add(added);
            context.changes = connection.changes();
            context.last_insert_id = connection.last_insert_rowid();
        }
        result?;
        results.bytes = sink.held.bytes;
        if connection.is_autocommit() {
            context.follow_pragma(step);
        }
        Ok(StepOutput {
            rows: sink.held.into_rows(),
            rows_changed: rows_changed.unwrap_or(0),
            last_insert_id: (class == Class::Insert).then_some(context.last_insert_id),
            time: started.elapsed(),
        })
    }

    fn describe(&self, sql: &str) -> Result<StatementDescription, Stop> {
        if Redefinition::of(sql).is_some() {
            return Ok(StatementDescription::default());
        }
        (self.before_each)();
        let compiled = compile::one(self.connection, sql).map_err(|error| self.stop(&error));
        self.guard.take_concern();
        self.guard.take_pragmas();
        let Some(compiled) = compiled? else { return Ok(StatementDescription::default()) };
        let name = |place| compiled.parameter_name(place).map(str::to_owned);
        let Columns { names, declared } = self.columns(&compiled);
        Ok(StatementDescription {
            parameters: (1..=compiled.parameter_count()).map(name).collect(),
            rows: Rows { columns: names, declared, values: Vec::new() },
            is_explain: compiled.is_explain() != 0,
            is_read_only: compiled.readonly(),
        })
    }
}

/// Buffers the rows if the step wants them.
struct Wanted<'s> {
    held: Held,
    step: &'s SessionStep,
    left: u64,
    /// 0: no limit.
    bytes_max: u64,
}

impl Sink for Wanted<'_> {
    fn begin(&mut self, is_last: bool) {
        self.held.begin(is_last);
    }

    fn columns(&mut self, columns: Columns) {
        self.held.columns(columns);
    }

    fn row(&mut self, row: &Fetched<'_, '_>) -> Result<(), Enough> {
        if !self.step.wants_rows {
            return Ok(());
        }
        if self.bytes_max != 0 {
            let left = self.left.checked_sub(row.encoded_bytes());
            self.left = left.ok_or(Enough::TooLarge(self.bytes_max))?;
        }
        self.held.row(row)
    }
}
