//! Runs one SQL text, which may hold several statements: compiles them, binds parameters, steps
//! them and collects rows.
//!
//! Reads and writes share this code and differ only in the fields of [`Executor`]. Start reading at
//! `execute_into`.
//!
//! The first statement that fails ends its text, and the earlier statements keep their effect.
//! SQLite undoes the failed statement itself, unless a clause such as `OR FAIL` keeps its first
//! rows, or `OR ROLLBACK` undoes the whole transaction. The caller decides about the rest of the
//! request from the [`ExecError`]: `Failed` becomes the text's result, whereas a `Fault` of this
//! node never does.
//!
//! This module produces rqlite-compatible results, and must not depend on requests, batches or the
//! log.

use std::cell::{Cell, RefCell};

use rusqlite::config::DbConfig;
use rusqlite::{Error, StatementStatus, ffi};

use super::authorizer::{Authorizer, CompileEvent, ConnectionMode};
use super::bind::{BindError, Bindings, check_names};
use super::connection::without_foreign_keys;
use super::counters::ChangeCounters;
use super::denial::AuthorizerDenial;
use super::dropped_parents::DroppedParents;
use super::effects::{FinishedStatement, RequestEffects};
use super::exec_error::ExecError;
use super::fail_clause::FailedWrite;
use super::fault::Fault;
use super::indirect_tables::IndirectTables;
use super::outcome::StatementResult;
use super::provided_table::{Admission, ProvidedTable};
use super::query_log::HeldLines;
use super::rows::{RowBuffer, RowSink};
use super::statement_cache::CachingConnection;
use super::uncommitted::UncommittedWrites;
use super::{alter_column, compile, dumped, layout, untyped};
use crate::common::memory::{self, MemoryShortage};
use crate::common::util::sql_cause::SqlCause;
use crate::engine::capture::ChangeRecorder;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::foreign_keys::ForeignKeysTracker;
use crate::engine::sql::redefinition::Redefinition;
use crate::engine::sql::scan;
use crate::engine::sql::splitter::Splitter;
use crate::engine::{keys, running};
use crate::replication::command::Statement;
use crate::replication::command::record::StatementOutcome;

/// Which statements return their rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum ReturnedRows {
    /// All statements that have result columns.
    All,
    /// Only INSERT, UPDATE and DELETE with RETURNING.
    Returning,
}

/// The result of a text or a statement whose rows have gone to a sink.
pub(in crate::engine) type TextResult = Result<StatementResult<()>, ExecError>;

/// The counts of the latest INSERT, UPDATE or DELETE. These values are not visible to SQL.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::engine) struct RowCounts {
    pub(super) last_insert_id: i64,
    pub(super) rows_affected: u64,
}

impl RowCounts {
    /// The placeholder that remains until a statement counts its rows.
    pub(super) const NONE: Self = Self { last_insert_id: 0, rows_affected: u64::MAX };

    pub(super) fn rows_affected(self) -> Option<u64> {
        Some(self.rows_affected).filter(|rows| *rows != Self::NONE.rows_affected)
    }
}

/// The settings for running SQL on one connection.
#[derive(Clone, Copy)]
pub(in crate::engine) struct Executor<'c> {
    pub(in crate::engine) connection: &'c CachingConnection,
    pub(in crate::engine) authorizer: &'c Authorizer,
    pub(in crate::engine) counters: &'c ChangeCounters,
    pub(in crate::engine) access: ConnectionMode,
    pub(in crate::engine) rows: ReturnedRows,
    /// Whether the SQL runs inside a server-owned transaction that must stay open.
    pub(in crate::engine) is_enclosed: bool,
    /// Whether columns are named `table.column`.
    pub(in crate::engine) qualify_columns: bool,
    /// Whether libSQL's rules apply: values must match the parameters exactly, and declared types
    /// keep their case.
    pub(in crate::engine) is_exact: bool,
    /// Whether to cache statements. Must be false if the authorizer's verdict can change between
    /// uses.
    pub(in crate::engine) keep_compiled: bool,
    /// Whether statements may change the shadow tables of virtual tables, as dumps do.
    pub(in crate::engine) may_write_shadows: bool,
    /// The counts of the latest change, possibly from an earlier request.
    pub(in crate::engine) counts: &'c Cell<RowCounts>,
    /// Called before each compile or run, to reset the instruction limit or timeout.
    pub(in crate::engine) before_each: &'c dyn Fn(),
    /// Returns the size limit of a value, for the error of a statement that exceeds it.
    pub(in crate::engine) value_bytes_max: fn() -> i32,
    /// Set if the connection has a table that is not in the database.
    pub(in crate::engine) provided: Option<&'c dyn ProvidedTable>,
    /// Set if a DROP TABLE must not leave rows without their parent table.
    pub(in crate::engine) dropped_parents: Option<&'c DroppedParents>,
    /// Set if changed rows are recorded for change data capture.
    pub(in crate::engine) recorder: Option<&'c ChangeRecorder>,
    /// Set if the SQL and its outcomes are recorded in a log entry.
    pub(in crate::engine) effects: Option<&'c RefCell<RequestEffects>>,
    /// Set on the write connection.
    pub(in crate::engine) indirect_tables: Option<&'c RefCell<IndirectTables>>,
    /// Tracks the `foreign_keys` setting. Set in a request that runs alone, outside a session.
    pub(in crate::engine) keys: Option<&'c RefCell<ForeignKeysTracker>>,
    /// Set in a request that may contain its own transactions.
    pub(in crate::engine) uncommitted: Option<&'c RefCell<UncommittedWrites>>,
    /// Set on the write connection, whose statements may have to run again.
    pub(in crate::engine) held_lines: Option<&'c HeldLines>,
}

impl Executor<'_> {
    /// Runs all statements of a text and returns the last result. Stops at the first failure.
    pub(in crate::engine) fn execute(
        &self,
        statement: &Statement,
    ) -> Result<StatementResult, ExecError> {
        let mut buffer = RowBuffer::default();
        let result = self.execute_into(statement, &mut buffer)?;
        Ok(result.map_rows(|()| buffer.into_rows()))
    }

    /// Lets `execute` run one text, and reports zeros if that changes no rows. SQLite would repeat
    /// the counts of an earlier text, which another client may have sent.
    pub(in crate::engine) fn with_own_counts(
        &self,
        execute: impl FnOnce(&Executor<'_>) -> TextResult,
    ) -> TextResult {
        let total = self.connection.total_changes();
        let last_insert_id = self.counts.get().last_insert_id;
        let counts = Cell::new(RowCounts { last_insert_id, ..RowCounts::NONE });
        let result = execute(&Executor { counts: &counts, ..*self });
        // The total alone is not enough, because CREATE VIRTUAL TABLE raises it too.
        let has_counted = counts.get().rows_affected().is_some();
        if has_counted {
            self.counts.set(counts.get());
        }
        let has_changed = has_counted && self.connection.total_changes() != total;
        Ok(match result? {
            StatementResult::Written { .. } if !has_changed => {
                StatementResult::Written { last_insert_id: 0, rows_affected: 0 }
            }
            result => result,
        })
    }

    /// Like `execute`, but sends rows to `sink`. The sink may receive rows before a failure.
    pub(in crate::engine) fn execute_into(
        &self,
        statement: &Statement,
        sink: &mut dyn RowSink,
    ) -> TextResult {
        refuse_nul(&statement.sql)?;
        let redirected = match self.provided {
            Some(table) if self.access == ConnectionMode::Read => table
                .redirect(self.connection, self.authorizer, statement, self.before_each)
                .map_err(|error| self.exec_error(&error))?,
            _ => None,
        };
        let statement = redirected.as_ref().unwrap_or(statement);
        let row = self.as_row(statement);
        let statement = row.as_ref().unwrap_or(statement);
        let sql = statement.sql.as_str();
        if !self.is_exact {
            check_names(&statement.parameters).map_err(|unbound| self.bind_error(unbound))?;
        }
        let mut values = Bindings::new(&statement.parameters);
        if scan::is_blank(sql) {
            return Ok(StatementResult::Written { last_insert_id: 0, rows_affected: 0 });
        }
        if (self.keep_compiled || row.is_some()) && compile::is_cacheable(sql) {
            if !self.prepare_for(sql)? {
                sink.begin(true);
                return Ok(self.skip(sql));
            }
            let ran = self.connection.with_compiled(sql, |compiled| {
                if self.authorizer.take_event().is_some() {
                    return (None, false);
                }
                sink.begin(true);
                let result = self.execute_compiled(
                    compiled,
                    (sql, StatementClass::from_sql(sql)),
                    &mut values,
                    sink,
                );
                values.release(compiled);
                (Some(result), true)
            });
            if let Some(result) = ran.map_err(|error| self.exec_error(&error))? {
                return result;
            }
        }
        let mut last = None;
        let pieces = Splitter::pieces(sql);
        for (position, piece) in pieces.iter().enumerate() {
            sink.begin(position + 1 == pieces.len());
            last = Some(self.execute_one(piece, &mut values, sink)?);
        }
        last.ok_or_else(|| ExecError::Failed("incomplete input".to_owned()))
    }

    /// Returns the statement with a type chosen for each of its values (see `untyped`).
    pub(in crate::engine) fn with_types(
        &self,
        statement: &Statement,
    ) -> Result<Statement, ExecError> {
        untyped::with_types(statement, |sql, is_named| {
            (self.before_each)();
            untyped::find_uses(self.connection, self.authorizer, sql, is_named)
                .map_err(|error| self.exec_error(&error))
        })
    }

    /// Runs one statement of a text.
    fn execute_one(
        &self,
        sql: &str,
        values: &mut Bindings<'_>,
        sink: &mut dyn RowSink,
    ) -> TextResult {
        if !self.prepare_for(sql)? {
            return Ok(self.skip(sql));
        }
        if self.access == ConnectionMode::Write
            && StatementClass::from_sql(sql) == StatementClass::Vacuum
        {
            layout::set_pragmas(self.connection, self.authorizer)
                .map_err(|error| self.exec_error(&error))?;
        }
        if let Some(redefinition) = Redefinition::parse(sql) {
            return self.redefine(sql, &redefinition);
        }
        let (compiled, event) = self.compile(sql)?;
        let Some(mut compiled) = compiled else { return Ok(self.skip(sql)) };
        let result = self.execute_compiled(
            &mut compiled,
            (sql, StatementClass::from_sql(sql)),
            values,
            sink,
        )?;
        if event == Some(CompileEvent::Layout) {
            layout::apply_if_empty(self.connection, self.authorizer)
                .map_err(|error| self.exec_error(&error))?;
        }
        Ok(result)
    }

    /// Prepares the connection for one statement. Returns false if the statement must be skipped as
    /// a no-op.
    fn prepare_for(&self, sql: &str) -> Result<bool, ExecError> {
        self.sync_foreign_keys(sql)?;
        self.prepare_to_compile()?;
        if self.access == ConnectionMode::Read {
            return Ok(true);
        }
        match self.admit(sql).map_err(|error| self.exec_error(&error))? {
            Admission::Run => Ok(true),
            Admission::Skip => Ok(false),
            Admission::Refuse(message) => Err(ExecError::Failed(message.to_owned())),
        }
    }

    /// Applies the rules for tables that SQLite or the server maintains to a statement of a write.
    fn admit(&self, sql: &str) -> rusqlite::Result<Admission> {
        let Self { connection, authorizer, .. } = *self;
        if !dumped::accept(connection, authorizer, sql)? {
            return Ok(Admission::Skip);
        }
        keys::statements::arrange(connection, authorizer, sql)?;
        self.provided.map_or(Ok(Admission::Run), |table| {
            table.admit(connection, authorizer, sql, self.may_write_shadows)
        })
    }

    /// Records a statement as a no-op without running it, and returns its result.
    fn skip(&self, sql: &str) -> StatementResult<()> {
        let class = StatementClass::from_sql(sql);
        let skipped = FinishedStatement { sql, class, has_written: false, rows: 0, taken: 0 };
        self.effects.inspect(|effects| effects.borrow_mut().note(skipped));
        StatementResult::Written { last_insert_id: 0, rows_affected: 0 }
    }

    /// Applies the request's `foreign_keys` setting. This must precede compilation, because SQLite
    /// compiles foreign key actions into the statement.
    fn sync_foreign_keys(&self, sql: &str) -> Result<(), ExecError> {
        let Some(keys) = self.keys else { return Ok(()) };
        let is_on = keys.borrow_mut().follow(sql, self.connection.is_autocommit());
        if let Some(dropped) = self.dropped_parents {
            dropped.note_suspended_keys(keys.borrow().exempts_drops());
        }
        let set = self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on);
        set.map(drop).map_err(|error| self.exec_error(&error))
    }

    /// Restarts the statement's limit, refreshes the authorizer's summary of the schema if needed,
    /// and discards what it has recorded about earlier statements.
    pub(in crate::engine) fn prepare_to_compile(&self) -> Result<(), ExecError> {
        (self.before_each)();
        if self.authorizer.schema_changed.get()
            && self.access == ConnectionMode::Write
            && !self.may_write_shadows
        {
            self.authorizer
                .refresh_schema(self.connection)
                .map_err(|error| self.exec_error(&error))?;
        }
        self.authorizer.take_event();
        self.authorizer.take_targets();
        Ok(())
    }

    /// Compiles one statement, and handles the event that the authorizer has recorded.
    pub(in crate::engine) fn compile(
        &self,
        sql: &str,
    ) -> Result<(Option<rusqlite::Statement<'_>>, Option<CompileEvent>), ExecError> {
        let compile = || {
            let compiled =
                compile::one(self.connection, sql).map_err(|error| self.exec_error(&error))?;
            Ok((compiled, self.authorizer.take_event()))
        };
        let is_read = self.access == ConnectionMode::Read;
        if is_read && StatementClass::from_sql(sql) == StatementClass::Explain {
            self.forget_schema()?;
        }
        match compile()? {
            (first, Some(CompileEvent::Check)) if is_read => {
                drop(first);
                self.forget_schema()?;
                compile()
            }
            // The event may come from connecting a virtual table. All of them are connected now, so
            // a second event must be caused by this statement.
            (_, Some(CompileEvent::Shadow(_))) if !self.may_write_shadows => match compile()? {
                (_, Some(CompileEvent::Shadow(table))) => {
                    Err(ExecError::Failed(format!("table {table} may not be modified")))
                }
                second => Ok(second),
            },
            first => Ok(first),
        }
    }

    /// Reloads the schema. Otherwise EXPLAIN would miss another connection's schema change, and
    /// FTS5's integrity check would miss new rows.
    fn forget_schema(&self) -> Result<(), ExecError> {
        self.authorizer.forget_schema(self.connection).map_err(|error| self.exec_error(&error))
    }

    /// Binds and runs a statement.
    pub(in crate::engine) fn execute_compiled(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
        (sql, class): (&str, StatementClass),
        values: &mut Bindings<'_>,
        sink: &mut dyn RowSink,
    ) -> TextResult {
        if self.access == ConnectionMode::Read && !reads_only(compiled, sql) {
            return Err(ExecError::Failed(AuthorizerDenial::WriteInQuery.to_string()));
        }
        if self.access == ConnectionMode::Write
            && matches!(class, StatementClass::Drop | StatementClass::Alter)
        {
            self.check_names()?;
        }
        let bound =
            if self.is_exact { values.bind_exactly(compiled) } else { values.bind(compiled) };
        bound.map_err(|unbound| self.bind_error(unbound))?;
        if let Some(dropped) = self.dropped_parents {
            dropped
                .check_statement(self.connection, self.authorizer, (sql, class), self.before_each)
                .map_err(|error| self.exec_error(&error))?;
        }
        self.execute_bound(compiled, (sql, class), sink)
    }

    /// Runs a statement whose parameters have their values.
    pub(super) fn execute_bound(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
        (sql, class): (&str, StatementClass),
        sink: &mut dyn RowSink,
    ) -> TextResult {
        // The progress handler counts from this counter. Reset it so that a cached statement
        // behaves like a fresh one.
        compiled.reset_status(StatementStatus::VmStep);
        let (total, runs_alone) =
            (self.connection.total_changes(), self.connection.is_autocommit());
        let result = self.run_checked(sql, || self.step(compiled, class, sink));
        // The total includes the rows of triggers.
        let counted = self.connection.total_changes().wrapping_sub(total);
        if let Some(tables) = self.indirect_tables {
            tables.borrow_mut().note(self.connection, self.authorizer, (sql, class), counted);
        }
        let has_counted = counted != 0;
        if result.is_ok() {
            let has_written = !compiled.readonly()
                && compiled.is_explain() == 0
                && (has_counted || !class.changes_rows());
            let (rows, taken) = (self.connection.changes(), compiled.parameter_count());
            self.record_effect(FinishedStatement { sql, class, has_written, rows, taken });
        } else if class.changes_rows() && matches!(result, Err(ExecError::Failed(_))) {
            self.record_failure(sql, has_counted, runs_alone);
        }
        result
    }

    /// Runs libSQL's `ALTER TABLE ... ALTER COLUMN` (see `alter_column`).
    fn redefine(&self, sql: &str, redefinition: &Redefinition) -> TextResult {
        if self.access == ConnectionMode::Read {
            return Err(ExecError::Failed(AuthorizerDenial::WriteInQuery.to_string()));
        }
        self.check_names()?;
        let rebuild =
            || alter_column::run(self.connection, self.authorizer, redefinition, self.before_each);
        self.run_checked(sql, || {
            let done = without_foreign_keys(self.connection, rebuild).flatten();
            done.map(|()| self.written()).map_err(|error| self.exec_error(&error))
        })?;
        let class = StatementClass::Alter;
        self.record_effect(FinishedStatement { sql, class, has_written: true, rows: 0, taken: 0 });
        Ok(self.written())
    }

    /// Fails if the schema has a row with an inexact name, which DROP or ALTER would miss.
    fn check_names(&self) -> Result<(), ExecError> {
        self.authorizer
            .inexact_name(self.connection)
            .map_or(Ok(()), |message| Err(ExecError::Failed(message)))
    }

    /// Runs a statement by calling `step`, then checks that any enclosing transaction is still
    /// open.
    fn run_checked(&self, sql: &str, step: impl FnOnce() -> TextResult) -> TextResult {
        // Short statements never reach the progress handler.
        if running::must_stop() {
            return Err(ExecError::Interrupted);
        }
        (self.before_each)();
        let was_open = !self.connection.is_autocommit();
        self.authorizer.set_running(true);
        let result = match self.recorder {
            Some(recorder) => recorder
                .record(self.connection, sql, step)
                .unwrap_or_else(|error| Err(self.exec_error(&error))),
            None => step(),
        };
        self.authorizer.set_running(false);
        let result = self.after_step(result, was_open);
        if self.is_enclosed && self.connection.is_autocommit() {
            // A fault also ends the transaction, and takes precedence.
            return Err(match result {
                Err(ExecError::Failed(message)) => ExecError::TransactionLost(Some(message)),
                Err(stop) => stop,
                Ok(_) => ExecError::TransactionLost(None),
            });
        }
        result
    }

    /// Checks whether a statement has lost the open transaction. When it runs out of memory, SQLite
    /// may roll back the whole transaction. The request's next statements would then commit one by
    /// one, so the request fails as a whole instead.
    fn after_step<T>(&self, result: Result<T, ExecError>, was_open: bool) -> Result<T, ExecError> {
        memory::next_statement();
        // A request with `transaction` ends at its first failure anyway.
        let is_lost = was_open
            && self.connection.is_autocommit()
            && !self.authorizer.in_request_transaction.get();
        if is_lost && result.is_ok() {
            self.uncommitted.inspect(|writes| writes.borrow_mut().end_transaction());
        }
        match &result {
            Err(ExecError::Failed(message))
                if is_lost
                    && self.access == ConnectionMode::Write
                    && self.authorizer.cause(message) == Some(SqlCause::MemoryLimit) =>
            {
                Err(ExecError::Fault(Fault::short_of(MemoryShortage::ExceedsLimit)))
            }
            _ => result,
        }
    }

    fn record_effect(&self, statement: FinishedStatement<'_>) {
        if statement.has_written && !self.connection.is_autocommit() {
            self.uncommitted.inspect(|writes| writes.borrow_mut().note_write());
        }
        let Some(mut effects) = self.effects.map(RefCell::borrow_mut) else { return };
        effects.note(statement);
        if self.connection.is_autocommit() {
            effects.note_commit();
        }
    }

    /// Records a failed write if SQLite may have kept a part of its work. `has_counted` is whether
    /// `total_changes()` has grown, and `ran_alone` is whether the write ran outside a transaction.
    fn record_failure(&self, sql: &str, has_counted: bool, ran_alone: bool) {
        let Some(effects) = self.effects else { return };
        let (code, has_temporary) = (self.authorizer.code(), self.authorizer.session_state.get());
        let failed = FailedWrite { sql, code, has_counted, has_temporary };
        // SQLite resets the count when it undoes a statement. The count excludes triggers.
        let outcome = if has_counted && self.connection.changes() > 0 {
            StatementOutcome::PartlyFailed
        } else if self.authorizer.as_trusted(|| failed.may_have_kept_work(self.connection))
            != Ok(false)
        {
            StatementOutcome::Aborted
        } else {
            return;
        };
        effects.borrow_mut().note_failure(outcome);
        if ran_alone {
            effects.borrow_mut().note_commit();
        }
    }

    pub(in crate::engine) fn bind_error(&self, unbound: BindError) -> ExecError {
        match unbound {
            BindError::Mismatch(message) => {
                self.authorizer.note_code(ffi::SQLITE_RANGE);
                ExecError::Failed(message)
            }
            BindError::Refused(error) => self.exec_error(&error),
        }
    }

    /// Classifies an error from SQLite.
    pub(in crate::engine) fn exec_error(&self, error: &Error) -> ExecError {
        let bytes_max = (self.value_bytes_max)();
        ExecError::from_statement(error, self.authorizer, self.access, bytes_max, self.provided)
    }
}

/// Fails if the text has a NUL, at which SQLite would stop reading.
pub(in crate::engine) fn refuse_nul(sql: &str) -> Result<(), ExecError> {
    if sql.as_bytes().contains(&0) {
        return Err(ExecError::Failed("the SQL text holds a NUL character".to_owned()));
    }
    Ok(())
}

/// Whether a read connection may run the statement. SQLite does not report every harmless PRAGMA as
/// read-only, but the authorizer has already rejected those that write.
pub(in crate::engine) fn reads_only(compiled: &rusqlite::Statement<'_>, sql: &str) -> bool {
    compiled.readonly() || compiled.is_explain() != 0 || scan::is_pragma(sql)
}
