//! Runs one SQL text, which may hold several statements: compiles them, binds parameters, steps
//! them and collects rows.
//!
//! Reads and writes share this code and differ only in the fields of [`Executor`]. Errors are
//! divided into statement errors, which become results, and local faults, which never do (see
//! `ExecError`).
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
use super::effects::{FinishedStatement, RequestEffects};
use super::fail_clause::FailedWrite;
use super::fault::{self, Fault, FaultKind};
use super::indirect_tables::IndirectTables;
use super::outcome::StatementResult;
use super::query_log::HeldLines;
use super::rows::{RowBuffer, RowSink};
use super::statement_cache::CachingConnection;
use super::uncommitted::UncommittedWrites;
use super::{alter_column, compile, schema};
use crate::common::memory::{self, MemoryShortage};
use crate::engine::capture::ChangeRecorder;
use crate::engine::running;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::foreign_keys::ForeignKeysTracker;
use crate::engine::sql::redefinition::Redefinition;
use crate::engine::sql::scan;
use crate::engine::sql::splitter::Splitter;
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

/// The reason why a statement has no result.
#[derive(Debug)]
pub(in crate::engine) enum ExecError {
    /// The statement failed with this message, as it would on every node.
    Failed(String),
    /// The progress handler interrupted the statement.
    Interrupted,
    /// The enclosing transaction was rolled back, for example by `OR ROLLBACK`. Holds the error
    /// message, if any.
    TransactionLost(Option<String>),
    /// A failure local to this node.
    Fault(Fault),
}

impl ExecError {
    /// Classifies an error by its result code alone.
    pub(in crate::engine) fn from_sqlite(error: &Error) -> Self {
        fault::classify(error).map_or_else(Self::Fault, Self::Failed)
    }

    /// Converts the error of one of the server's own statements. Whatever its result code, it is a
    /// local fault.
    pub(in crate::engine) fn into_fault(self) -> Fault {
        match self {
            Self::Fault(fault) => fault,
            Self::Interrupted => Fault::stopped("interrupted"),
            Self::TransactionLost(_) => unreachable!("only a transaction of ours can be lost"),
            Self::Failed(message) => Fault {
                code: memory::shortage().map(MemoryShortage::code),
                ..Fault::new(FaultKind::Unavailable, message)
            },
        }
    }
}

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

    /// Like `execute_into`, but a text that changes no rows reports zeros. SQLite would repeat the
    /// counts of an earlier text, which another client may have sent.
    pub(in crate::engine) fn execute_with_own_counts(
        &self,
        statement: &Statement,
        sink: &mut dyn RowSink,
    ) -> Result<StatementResult<()>, ExecError> {
        let total = self.connection.total_changes();
        let last_insert_id = self.counts.get().last_insert_id;
        let counts = Cell::new(RowCounts { last_insert_id, ..RowCounts::NONE });
        let result = Executor { counts: &counts, ..*self }.execute_into(statement, sink);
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
    ) -> Result<StatementResult<()>, ExecError> {
        if statement.sql.as_bytes().contains(&0) {
            return Err(ExecError::Failed("the SQL text holds a NUL character".to_owned()));
        }
        let redirected = self.redirect_lock_query(statement)?;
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

    /// Runs one statement of a text.
    fn execute_one(
        &self,
        sql: &str,
        values: &mut Bindings<'_>,
        sink: &mut dyn RowSink,
    ) -> Result<StatementResult<()>, ExecError> {
        if !self.prepare_for(sql)? {
            return Ok(self.skip(sql));
        }
        if self.access == ConnectionMode::Write
            && StatementClass::from_sql(sql) == StatementClass::Vacuum
        {
            self.set_layout_pragmas().map_err(|error| self.exec_error(&error))?;
        }
        if !self.authorizer.is_legacy()
            && let Some(redefinition) = Redefinition::parse(sql)
        {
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
            self.apply_layout_if_empty().map_err(|error| self.exec_error(&error))?;
        }
        Ok(result)
    }

    /// Prepares the connection for one statement. Returns false if the statement must be skipped as
    /// a no-op.
    fn prepare_for(&self, sql: &str) -> Result<bool, ExecError> {
        self.sync_foreign_keys(sql)?;
        self.prepare_to_compile()?;
        if self.access == ConnectionMode::Read || self.authorizer.is_legacy() {
            return Ok(true);
        }
        if !self.accept_dumped(sql).map_err(|error| self.exec_error(&error))? {
            return Ok(false);
        }
        self.arrange_keys(sql).map_err(|error| self.exec_error(&error))?;
        self.protect_locks(sql)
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
        self.note_suspended_keys(keys.borrow().exempts_drops());
        let set = self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on);
        set.map(drop).map_err(|error| self.exec_error(&error))
    }

    /// Restarts the statement's limit, refreshes the authorizer's summary of the schema if needed,
    /// and discards what it has recorded about earlier statements.
    pub(super) fn prepare_to_compile(&self) -> Result<(), ExecError> {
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
    fn compile(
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

    /// Repeats the `page_size` and `auto_vacuum` pragmas that take effect at the next VACUUM,
    /// because they may have been set on another connection.
    fn set_layout_pragmas(&self) -> rusqlite::Result<()> {
        let set = |(name, value)| self.connection.pragma_update(None, name, value);
        self.authorizer.as_trusted(|| self.authorizer.layout().into_iter().try_for_each(set))
    }

    /// Applies the layout pragmas immediately if the database is empty. Plain SQLite needs no
    /// VACUUM for a new database, but a node's database already has its first page.
    fn apply_layout_if_empty(&self) -> rusqlite::Result<()> {
        if self.connection.is_autocommit() && schema::is_empty(self.connection)? {
            self.set_layout_pragmas()?;
            self.authorizer.as_trusted(|| self.connection.execute_batch("VACUUM"))?;
        }
        Ok(())
    }

    /// Binds and runs a statement.
    pub(super) fn execute_compiled(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
        (sql, class): (&str, StatementClass),
        values: &mut Bindings<'_>,
        sink: &mut dyn RowSink,
    ) -> Result<StatementResult<()>, ExecError> {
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
        self.protect_parents(sql, class).map_err(|error| self.exec_error(&error))?;
        self.execute_bound(compiled, (sql, class), sink)
    }

    /// Runs a statement whose parameters have their values.
    pub(super) fn execute_bound(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
        (sql, class): (&str, StatementClass),
        sink: &mut dyn RowSink,
    ) -> Result<StatementResult<()>, ExecError> {
        // The progress handler counts from this counter. Reset it so that a cached statement
        // behaves like a fresh one.
        compiled.reset_status(StatementStatus::VmStep);
        let (total, runs_alone) =
            (self.connection.total_changes(), self.connection.is_autocommit());
        let result = self.run_checked(sql, || self.step(compiled, class, sink));
        // The total includes the rows of triggers.
        let counted = self.connection.total_changes().wrapping_sub(total);
        self.note_indirect_tables((sql, class), counted);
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
    fn redefine(
        &self,
        sql: &str,
        redefinition: &Redefinition,
    ) -> Result<StatementResult<()>, ExecError> {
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
    fn run_checked(
        &self,
        sql: &str,
        step: impl FnOnce() -> Result<StatementResult<()>, ExecError>,
    ) -> Result<StatementResult<()>, ExecError> {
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

    pub(super) fn bind_error(&self, unbound: BindError) -> ExecError {
        match unbound {
            BindError::Mismatch(message) => {
                self.authorizer.note_code(ffi::SQLITE_RANGE);
                ExecError::Failed(message)
            }
            BindError::Refused(error) => self.exec_error(&error),
        }
    }

    /// Classifies an error from SQLite. Also records its result code, and clears the authorizer's
    /// last refusal.
    pub(in crate::engine) fn exec_error(&self, error: &Error) -> ExecError {
        // rusqlite reports no code for an error that has a position in the SQL text.
        let has_position = matches!(error, Error::SqlInputError { .. });
        let code = error.sqlite_extended_error_code().or(has_position.then_some(ffi::SQLITE_ERROR));
        self.authorizer.note_code(code.unwrap_or(0));
        let denial = self.authorizer.take_denial();
        match error.sqlite_extended_error_code().map(|code| code & 0xff) {
            Some(code) if let Some(stop) = self.beyond_budget(code, error) => stop,
            Some(ffi::SQLITE_INTERRUPT) => ExecError::Interrupted,
            Some(ffi::SQLITE_AUTH) if let Some(denial) = denial => {
                ExecError::Failed(denial.to_string())
            }
            // SQLite reports a refused function as a plain error.
            code if self.access == ConnectionMode::Read
                && (code == Some(ffi::SQLITE_READONLY)
                    || denial == Some(AuthorizerDenial::WriteInQuery)) =>
            {
                ExecError::Failed(AuthorizerDenial::WriteInQuery.to_string())
            }
            // SQLite also refuses the rest of the transaction with this code.
            Some(ffi::SQLITE_CORRUPT) if self.authorizer.unparsed.get() => {
                ExecError::Failed(fault::message(error))
            }
            Some(ffi::SQLITE_ERROR) if let Some(message) = self.explain_locks(error) => {
                ExecError::Failed(message.to_owned())
            }
            _ => ExecError::from_sqlite(error),
        }
    }
}

/// Whether a read connection may run the statement. SQLite does not report every harmless PRAGMA as
/// read-only, but the authorizer has already rejected those that write.
pub(in crate::engine) fn reads_only(compiled: &rusqlite::Statement<'_>, sql: &str) -> bool {
    compiled.readonly() || compiled.is_explain() != 0 || scan::is_pragma(sql)
}
