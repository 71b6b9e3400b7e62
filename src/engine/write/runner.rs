//! The `StatementRunner`, which runs statements and transactions on one write connection.
//!
//! It knows nothing about the kinds of request. Ordinary requests (`apply`), groups of them
//! (`group_commit`), sessions (`calls`) and scripts (`script`) all borrow it.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::draft::Draft;
use super::size_limit::SizeLimit;
use crate::common::{memory, os};
use crate::engine::capture::ChangeRecorder;
use crate::engine::run::authorizer::ConnectionMode;
use crate::engine::run::connection::{WriteConnection, written_bytes_max};
use crate::engine::run::counters::CounterOrigins;
use crate::engine::run::effects::RequestEffects;
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::{Executor, ReturnedRows, RowCounts, TextResult};
use crate::engine::run::fault::{self, Fault};
use crate::engine::run::indirect_tables::IndirectTables;
use crate::engine::run::outcome::{KeptChanges, Outcome, StatementResult};
use crate::engine::run::query_log::{HeldLines, StatementTimer};
use crate::engine::run::rows::RowBuffer;
use crate::engine::run::schema;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::scan;
use crate::replication::command::record::StatementOutcome;
use crate::replication::command::{Batch, Stamp, Statement};

/// A request that changes this many rows is a bulk request, which gets its own log entry. Ordinary
/// transactions stay below this number.
pub(super) const BULK_ROWS: u64 = 100;

/// The same threshold for the rows of a single UPDATE or DELETE. It is lower because those
/// statements are the usual mistakes.
const BULK_STATEMENT_ROWS: u64 = 5;

/// The error for the writes of a transaction that their request has not ended.
pub(in crate::engine) const LEFT_OPEN: &str =
    "the transaction that the request left open was rolled back";

/// Runs statements and transactions on a write connection, and keeps account of what the current
/// request has done.
pub(in crate::engine) struct StatementRunner {
    writer: WriteConnection,
    /// Set if the pages that the connection writes become a log entry.
    draft: Option<Arc<Mutex<Draft>>>,
    /// Set if changed rows are recorded for change data capture.
    recorder: Option<Arc<ChangeRecorder>>,
    size_limit: SizeLimit,
    /// What each SQL text of the running request has done, for the record in its log entry.
    effects: RefCell<RequestEffects>,
    indirect_tables: RefCell<IndirectTables>,
    held_lines: HeldLines,
    /// Bytes of the rows that the request's statements have returned so far.
    buffered_bytes: Cell<u64>,
    /// Whether a statement of the request has updated or deleted many rows.
    has_bulk_change: Cell<bool>,
    /// The last row id and row count to report to the client, as opposed to those that SQL sees.
    counts: Cell<RowCounts>,
}

impl StatementRunner {
    pub(in crate::engine) fn new(
        writer: WriteConnection,
        draft: Option<Arc<Mutex<Draft>>>,
        recorder: Option<Arc<ChangeRecorder>>,
    ) -> Result<Self, Fault> {
        Ok(Self {
            size_limit: SizeLimit::new(&writer)?,
            writer,
            draft,
            recorder,
            effects: RefCell::default(),
            indirect_tables: RefCell::default(),
            held_lines: HeldLines::default(),
            buffered_bytes: Cell::new(0),
            has_bulk_change: Cell::new(false),
            counts: Cell::default(),
        })
    }

    pub(in crate::engine) fn writer(&self) -> &WriteConnection {
        &self.writer
    }

    pub(super) fn writer_mut(&mut self) -> &mut WriteConnection {
        &mut self.writer
    }

    /// Closes the connection, and continues on another one to the same database.
    pub(in crate::engine) fn replace(&mut self, writer: WriteConnection) -> Result<(), Fault> {
        self.writer = writer;
        self.learn_page_size()
    }

    /// Resets the per-request state.
    pub(in crate::engine) fn start(&self, stamp: Stamp) {
        self.buffered_bytes.set(0);
        self.has_bulk_change.set(false);
        self.effects.borrow_mut().start();
        self.indirect_tables.borrow_mut().take();
        self.writer.vfs.set_time(stamp.unix_milliseconds);
        self.writer.generator.seed(stamp.seed);
        self.writer.counters.start(&self.writer.connection, CounterOrigins::default());
        if let Some(draft) = &self.draft
            && let Some(version) = &self.writer.connection.data_version
        {
            version.set(os::lock(draft).data_version());
        }
    }

    /// Like `start`, for a request that shares no transaction. Also limits the database's size.
    pub(in crate::engine) fn start_alone(&mut self, stamp: Stamp) -> Result<(), Fault> {
        self.limit_growth(stamp.database_blocks_max)?;
        self.start(stamp);
        // Only a row-changing statement resets `changes()`. This one cannot touch a user table.
        let sql = "DELETE FROM sqlite_dbpage WHERE 0";
        let reset = self.as_trusted(|connection| connection.prepare_cached(sql)?.execute([]));
        // With `auto_vacuum`, that commit may move pages. They stay moved if the request fails.
        self.keep_written();
        reset.map(drop).map_err(|error| Fault::from_sqlite(&error))
    }

    /// Lets `execute` run one SQL text of a request, and times it. In a shared transaction,
    /// `shared` is its instruction limit.
    ///
    /// An SQL error or a timeout is an outcome. Only a fault or the loss of a shared transaction is
    /// returned as an error.
    pub(in crate::engine) fn outcome(
        &self,
        batch: &Batch,
        statement: &Statement,
        shared: Option<u64>,
        execute: impl FnOnce(&Executor<'_>, &mut RowBuffer) -> TextResult,
    ) -> Result<Outcome, ExecError> {
        let _timer = StatementTimer::start(statement, Some(&self.held_lines));
        let (started, is_enclosed) = (Instant::now(), shared.is_some());
        let total = self.writer.connection.total_changes();
        let rows = if batch.returns_rows { ReturnedRows::All } else { ReturnedRows::Returning };
        let run = Executor {
            qualify_columns: batch.qualify_columns,
            // Recompile statements whose authorization depends on the authorizer's state.
            keep_compiled: is_enclosed || !scan::must_run_alone(&statement.sql),
            before_each: &|| self.writer.meter.start(shared.unwrap_or(batch.instructions_max)),
            effects: Some(&self.effects),
            ..self.executor(rows, is_enclosed)
        };
        self.writer.authorizer.take_code();
        let mut buffer = RowBuffer::after(self.buffered_bytes.get());
        let result = match run.with_own_counts(|run| execute(run, &mut buffer)) {
            Ok(result) => {
                self.buffered_bytes.set(buffer.bytes);
                result.map_rows(|()| buffer.into_rows())
            }
            Err(ExecError::Failed(message)) => StatementResult::Failed(message),
            Err(ExecError::Interrupted) if self.writer.meter.take_exceeded() => {
                let reads = batch.returns_rows
                    && StatementClass::from_sql(&statement.sql) == StatementClass::Query;
                let message = if reads { "query timeout" } else { "execute timeout" };
                StatementResult::Failed(message.to_owned())
            }
            Err(stop @ ExecError::Interrupted) => return Err(ExecError::Fault(stop.into_fault())),
            Err(stop @ (ExecError::TransactionLost(_) | ExecError::Fault(_))) => return Err(stop),
        };
        self.note_rows(&statement.sql, total);
        let mut outcome = Outcome::new(result, Some(started.elapsed().as_secs_f64()));
        outcome.kept = self.kept_changes();
        self.end_text(statement, !has_failed(&outcome));
        memory::keep(outcome.bytes()).map_err(|short| ExecError::Fault(Fault::short_of(short)))?;
        if has_failed(&outcome) {
            outcome.code = Some(self.writer.authorizer.take_code());
        }
        Ok(outcome)
    }

    /// Returns what the statement that has just failed has committed. In a transaction, that is
    /// nothing, because a failure rolls back the transaction of a request.
    fn kept_changes(&self) -> Option<KeptChanges> {
        let failure = self.effects.borrow().noted_failure()?;
        (!self.is_in_transaction()).then(|| match failure {
            StatementOutcome::PartlyFailed => KeptChanges::Rows(self.writer.connection.changes()),
            _ => KeptChanges::Unknown,
        })
    }

    /// Records the end of one SQL text of the request, for the log entry's record of outcomes.
    pub(super) fn end_text(&self, statement: &Statement, has_succeeded: bool) {
        let mut effects = self.effects.borrow_mut();
        if !has_succeeded && !self.is_in_transaction() {
            effects.roll_back();
        }
        if let Some(tables) = self.indirect_tables.borrow_mut().take() {
            effects.note_indirect_writes(tables);
        }
        effects.end_text(statement, has_succeeded);
    }

    /// Records whether the statement was a bulk change. `total` is the connection's
    /// `total_changes()` before the statement.
    pub(super) fn note_rows(&self, sql: &str, total: u64) {
        let connection = &self.writer.connection;
        let rows = connection.changes().min(connection.total_changes() - total);
        if rows >= BULK_STATEMENT_ROWS && StatementClass::from_sql(sql) != StatementClass::Insert {
            self.has_bulk_change.set(true);
        }
    }

    /// Returns an executor on the write connection. `is_enclosed` is whether its SQL runs inside a
    /// transaction that the server owns.
    pub(in crate::engine) fn executor(
        &self,
        rows: ReturnedRows,
        is_enclosed: bool,
    ) -> Executor<'_> {
        Executor {
            connection: &self.writer.connection,
            authorizer: &self.writer.authorizer,
            counters: &self.writer.counters,
            access: ConnectionMode::Write,
            rows,
            is_enclosed,
            qualify_columns: false,
            is_exact: false,
            keep_compiled: false,
            may_write_shadows: false,
            counts: &self.counts,
            before_each: &|| (),
            value_bytes_max: written_bytes_max,
            provided: self.writer.provided.as_deref(),
            dropped_parents: self.writer.dropped_parents.as_ref(),
            recorder: self.recorder.as_deref(),
            effects: None,
            indirect_tables: Some(&self.indirect_tables),
            keys: None,
            uncommitted: None,
            held_lines: Some(&self.held_lines),
        }
    }

    /// What each SQL text of the request has done so far.
    pub(super) fn effects(&self) -> &RefCell<RequestEffects> {
        &self.effects
    }

    /// The effects of a script, which counts as one text without outcomes.
    pub(super) fn script_effects(&self) -> Option<Box<RequestEffects>> {
        let mut effects = RequestEffects::default();
        if let Some(tables) = self.indirect_tables.borrow_mut().take() {
            effects.note_indirect_writes(tables);
        }
        effects.finish()
    }

    /// The lines for the query log, which wait while their statements may have to run again.
    pub(super) fn held_lines(&self) -> &HeldLines {
        &self.held_lines
    }

    /// The last row id and row count to report, which a rolled-back attempt must restore.
    pub(super) fn counts(&self) -> &Cell<RowCounts> {
        &self.counts
    }

    /// Whether the request has changed the schema or many rows so far.
    pub(super) fn is_bulk(&self) -> bool {
        self.has_bulk_change.get()
            || self.writer.authorizer.schema_changed.get()
            || self.writer.counters.total(&self.writer.connection) >= BULK_ROWS
    }

    /// Protects the pages written so far from a later `forget_written`.
    pub(super) fn keep_written(&self) {
        if let Some(draft) = &self.draft {
            os::lock(draft).keep();
        }
    }

    /// Discards the draft's pages written since `keep_written`. Rolling back a request leaves its
    /// data in free pages, and that data must not reach the log entry.
    pub(super) fn forget_written(&self) {
        if let Some(draft) = &self.draft {
            os::lock(draft).forget_written();
        }
    }

    /// Runs the server's own `work` with the authorizer off.
    pub(super) fn as_trusted<T>(&self, work: impl FnOnce(&Connection) -> T) -> T {
        // Reset the instruction budget. 0 selects the default.
        self.writer.meter.start(0);
        self.writer.authorizer.as_trusted(|| work(&self.writer.connection))
    }

    /// Makes all connections load the schema again, and with it the query planner's statistics.
    pub(super) fn raise_schema_version(&self) -> rusqlite::Result<()> {
        self.as_trusted(|connection| {
            let next = schema::next_version(connection)?;
            connection.pragma_update(Some("main"), "schema_version", next)
        })
    }

    /// Reads the page size again, and forgets which size limit is set on the connection.
    pub(super) fn learn_page_size(&mut self) -> Result<(), Fault> {
        self.size_limit = SizeLimit::new(&self.writer)?;
        Ok(())
    }

    /// Sets how large the database may become, where 0 means no limit. Returns false if it is
    /// already larger.
    pub(in crate::engine) fn limit_growth(&mut self, blocks_max: u64) -> Result<bool, Fault> {
        self.size_limit.limit(&self.writer, blocks_max)
    }

    /// States whether the next statement runs without the foreign keys that are on by default.
    pub(super) fn note_suspended_keys(&self, are_suspended: bool) {
        if let Some(dropped) = &self.writer.dropped_parents {
            dropped.note_suspended_keys(are_suspended);
        }
    }

    /// Ends the deferral of foreign keys, and forgets the pragmas that a request has set.
    pub(in crate::engine) fn end_pragmas(&self) -> rusqlite::Result<()> {
        if self.writer.authorizer.deferred.take() {
            // Run this only when needed, because it makes SQLite recompile all statements.
            self.writer.connection.execute_batch("PRAGMA defer_foreign_keys=OFF")?;
        }
        self.writer.authorizer.take_pragmas();
        Ok(())
    }

    pub(in crate::engine) fn is_in_transaction(&self) -> bool {
        !self.writer.connection.is_autocommit()
    }

    /// Turns foreign key enforcement on or off, even inside a transaction.
    pub(in crate::engine) fn enforce_foreign_keys(&self, on: bool) -> Result<(), Fault> {
        let config = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
        let set = self.writer.connection.set_db_config(config, on);
        set.map(drop).map_err(|error| Fault::from_sqlite(&error))
    }

    pub(in crate::engine) fn begin(&self) -> Result<(), Fault> {
        if let Some(dropped) = &self.writer.dropped_parents {
            dropped.forget();
        }
        self.control("BEGIN IMMEDIATE").map_err(|error| Fault::from_sqlite(&error))
    }

    pub(in crate::engine) fn commit(&self) -> rusqlite::Result<()> {
        let WriteConnection { connection, authorizer, meter, .. } = &self.writer;
        if let Some(dropped) = &self.writer.dropped_parents {
            dropped.check_commit(connection, authorizer, &|| meter.start(0))?;
        }
        self.control("COMMIT")
    }

    /// Commits a request's transaction if its last text has succeeded, and otherwise rolls it back.
    /// If the commit fails, as it does for a deferred foreign key, the last text gets that error.
    pub(in crate::engine) fn commit_unless_failed(
        &self,
        outcomes: &mut [Outcome],
    ) -> Result<(), Fault> {
        if outcomes.last().is_some_and(has_failed) {
            self.rollback()?;
            self.forget_written();
        } else if let Err(error) = self.commit() {
            self.rollback()?;
            self.effects.borrow_mut().roll_back();
            self.forget_written();
            if let Some(last) = outcomes.last_mut() {
                last.code = error.sqlite_extended_error_code();
            }
            fail_last(outcomes, &fault::classify(&error)?);
        }
        Ok(())
    }

    /// Rolls back the transaction, unless SQLite has already ended it.
    pub(in crate::engine) fn rollback(&self) -> Result<(), Fault> {
        if self.writer.connection.is_autocommit() {
            return Ok(());
        }
        self.effects.borrow_mut().roll_back();
        self.control("ROLLBACK").map_err(|error| Fault::from_sqlite(&error))
    }

    fn control(&self, sql: &str) -> rusqlite::Result<()> {
        self.writer.meter.start(0);
        self.writer.connection.prepare_cached(sql)?.execute([]).map(drop)
    }
}

pub(in crate::engine) fn has_failed(outcome: &Outcome) -> bool {
    matches!(outcome.result, StatementResult::Failed(_))
}

/// Turns the last outcome into a failure, or adds `message` to its error.
pub(in crate::engine) fn fail_last(outcomes: &mut [Outcome], message: &str) {
    let Some(last) = outcomes.last_mut() else { return };
    last.result = StatementResult::Failed(match &last.result {
        StatementResult::Failed(error) => format!("{error} ({message})"),
        _ => message.to_owned(),
    });
}
