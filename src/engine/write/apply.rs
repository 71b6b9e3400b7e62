//! The `Applier`, which runs the SQL of write requests on a SQLite connection.
//!
//! On the leader, that connection writes to the draft (a copy-on-write overlay whose changed pages
//! become a Raft entry). It can also write to a standalone database. Each statement commits on its
//! own, unless its request asks for a transaction. `group_commit` combines requests into one
//! transaction where clients cannot observe the difference.
//!
//! All requests share the connection, so its state is reset before each request (`start`) and after
//! it (`clean_up`). A failed statement is an ordinary result, whereas a `Fault` is a failure of
//! this node.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::time::Instant;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::calls::{ActiveSession, CallResult, SessionCall};
use super::destination::WriteDestination;
use super::idempotency::IdempotencyKey;
use super::size_limit::SizeLimit;
use crate::common::{memory, os};
use crate::engine::run::authorizer::ConnectionMode;
use crate::engine::run::connection::{WriteConnection, WriterSettings};
use crate::engine::run::counters::CounterOrigins;
use crate::engine::run::effects::RequestEffects;
use crate::engine::run::execute::{ExecError, Executor, ReturnedRows, RowCounts};
use crate::engine::run::fault::Fault;
use crate::engine::run::indirect_tables::IndirectTables;
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::run::outcome::{KeptChanges, Outcome, StatementResult};
use crate::engine::run::query_log::{HeldLines, StatementTimer};
use crate::engine::run::rows::RowBuffer;
use crate::engine::run::schema::{self, SchemaSize};
use crate::engine::run::uncommitted::UncommittedWrites;
use crate::engine::running::{self, CurrentWork};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::foreign_keys::ForeignKeysTracker;
use crate::engine::sql::scan;
use crate::replication::command::record::StatementOutcome;
use crate::replication::command::{Batch, Stamp, Statement};
use crate::replication::raft::EntryId;

/// A request that changes this many rows is a bulk request, which gets its own log entry. Ordinary
/// transactions stay below this number.
pub(super) const BULK_ROWS: u64 = 100;

/// The same threshold for the rows of a single UPDATE or DELETE. It is lower because those
/// statements are the usual mistakes.
const BULK_STATEMENT_ROWS: u64 = 5;

/// One request to run.
#[derive(Clone, Copy, Debug)]
pub struct Task<'a> {
    /// The request's log entry, if it has one.
    pub id: EntryId,
    /// The request's time and random seed.
    pub stamp: Stamp,
    /// The statements to run.
    pub batch: &'a Batch,
}

/// The options of a client's request that its log entry does not hold.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientOptions {
    /// The value to which the request sets the cluster's setting `fk`. The request consists of the
    /// corresponding pragma, which makes it run alone and shows the change in the history.
    pub(crate) new_foreign_keys: Option<bool>,
    /// Whether the request ends at its first error, even outside a transaction.
    pub(crate) stops_on_error: bool,
}

/// A request of any kind.
#[derive(Clone, Copy)]
pub(crate) enum DraftRequest<'a> {
    /// An ordinary request, its options if a client has sent it, and the handle through which it
    /// can be killed.
    Batch(Task<'a>, Option<ClientOptions>, &'a CurrentWork),
    /// A request with an idempotency key.
    Keyed(Task<'a>, &'a IdempotencyKey, Option<ClientOptions>, &'a CurrentWork),
    /// A part of a session's batch.
    Call(Stamp, &'a SessionCall, &'a CurrentWork),
}

impl DraftRequest<'_> {
    pub(super) fn stamp(self) -> Stamp {
        let (Self::Batch(Task { stamp, .. }, ..)
        | Self::Keyed(Task { stamp, .. }, ..)
        | Self::Call(stamp, ..)) = self;
        stamp
    }

    pub(super) fn work(self) -> CurrentWork {
        let (Self::Batch(.., work) | Self::Keyed(.., work) | Self::Call(.., work)) = self;
        work.clone()
    }

    /// The session's foreign key setting, or `None` if the request has no session.
    pub(super) fn foreign_keys(self) -> Option<bool> {
        if let Self::Call(_, call, _) = self { Some(call.context.foreign_keys) } else { None }
    }
}

/// The result of one request.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// One outcome per statement run. With `transaction`, the list ends at the first failure.
    pub outcomes: Vec<Outcome>,
    /// Whether foreign keys are now enforced. This is replicated state, stored in the checkpoint
    /// record (`Mark`).
    pub foreign_keys: bool,
}

/// The results of consecutive requests, the last of which ended with a commit.
#[derive(Default)]
pub(super) struct CommittedGroup {
    /// Empty after a session call that does not belong in a log entry.
    pub(super) applied: Vec<Applied>,
    /// One for each element of `applied`. See [`RequestEffects::finish`].
    pub(super) effects: Vec<Option<Box<RequestEffects>>>,
    /// The results of the requests that are session calls.
    pub(super) called: Vec<CallResult>,
    /// Whether the group is a single request that changed the schema or many rows.
    pub(super) is_bulk: bool,
}

/// The write connection that runs user SQL.
pub struct Applier {
    pub(in crate::engine) writer: WriteConnection,
    pub(super) destination: WriteDestination,
    interrupter: Interrupter,
    /// The cluster's foreign key setting.
    pub(super) foreign_keys: bool,
    /// A session's foreign key setting, while that is still set on the connection.
    pub(super) session_foreign_keys: Option<bool>,
    /// Decides when foreign keys are enforced. Set while a request runs alone.
    pub(super) keys: Option<RefCell<ForeignKeysTracker>>,
    /// Set while a request without `transaction` runs alone.
    pub(super) uncommitted: Option<RefCell<UncommittedWrites>>,
    pub(super) session: ActiveSession,
    /// What each SQL text of the running request has done, for the record in its log entry.
    pub(super) effects: RefCell<RequestEffects>,
    pub(super) indirect_tables: RefCell<IndirectTables>,
    pub(super) held_lines: HeldLines,
    /// Bytes of the rows that the request's statements have returned so far.
    buffered_bytes: Cell<u64>,
    /// Whether a statement of the request has updated or deleted many rows.
    has_bulk_change: Cell<bool>,
    /// The last row id and row count to report to the client, as opposed to those that SQL sees.
    pub(super) counts: Cell<RowCounts>,
    pub(super) size_limit: SizeLimit,
    /// The version of the schema after the last request that may have changed it.
    schema_version: Option<i32>,
    /// The size of the schema at that time, if it is limited.
    schema_size: Option<SchemaSize>,
}

impl Applier {
    /// Opens a standalone database file, creating it if needed.
    pub fn open(
        path: &Path,
        settings: WriterSettings,
        interrupter: Interrupter,
    ) -> Result<Self, Fault> {
        Self::at(WriteDestination::File(path.to_owned()), settings, interrupter)
    }

    /// Like [`Self::open`], for a new file that no other connection opens.
    pub(in crate::engine) fn open_private(path: &Path) -> Result<Self, Fault> {
        let destination = WriteDestination::PrivateFile(path.to_owned());
        Self::at(destination, WriterSettings::default(), Interrupter::default())
    }

    pub(in crate::engine) fn at(
        destination: WriteDestination,
        settings: WriterSettings,
        interrupter: Interrupter,
    ) -> Result<Self, Fault> {
        let writer = destination.open(settings, interrupter.clone())?;
        let size_limit = SizeLimit::new(&writer)?;
        let mut applier = Self {
            writer,
            destination,
            interrupter,
            foreign_keys: settings.foreign_keys,
            session_foreign_keys: None,
            keys: None,
            uncommitted: None,
            session: ActiveSession::default(),
            effects: RefCell::default(),
            indirect_tables: RefCell::default(),
            held_lines: HeldLines::default(),
            buffered_bytes: Cell::new(0),
            has_bulk_change: Cell::new(false),
            counts: Cell::default(),
            size_limit,
            schema_version: None,
            schema_size: None,
        };
        // SQL from the log is already committed, so only the leader's draft may refuse a schema for
        // its size.
        if matches!(applier.destination, WriteDestination::Draft(..)) {
            applier.schema_size = Some(applier.measure_schema()?);
        }
        Ok(applier)
    }

    /// Runs and commits requests in order. A fault after the first request returns the results so
    /// far. Either way, the request that hit the fault may be partly committed if it ran alone.
    ///
    /// # Errors
    /// The first request hit a fault.
    pub fn apply(&mut self, tasks: &[Task<'_>]) -> Result<Vec<Applied>, Fault> {
        let mut done = Vec::with_capacity(tasks.len());
        let mut runs_alone = vec![false; tasks.len()];
        let work = running::current();
        let requests: Vec<_> =
            tasks.iter().map(|task| DraftRequest::Batch(*task, None, &work)).collect();
        while done.len() < tasks.len() {
            match self.apply_next(&requests[done.len()..], &mut runs_alone[done.len()..]) {
                Ok(committed) => done.extend(committed.applied),
                Err(fault) if done.is_empty() => return Err(fault),
                Err(_) => break,
            }
        }
        Ok(done)
    }

    /// Runs the server's own `work` between batches, with the authorizer off. `work` must leave the
    /// connection in autocommit mode.
    pub(crate) fn as_trusted<T>(&mut self, work: impl FnOnce(&Connection) -> T) -> T {
        // Reset the instruction budget. 0 selects the default.
        self.writer.meter.start(0);
        self.writer.authorizer.as_trusted(|| work(&self.writer.connection))
    }

    /// Runs one request without sharing a transaction with others, and cleans up the connection
    /// afterwards.
    pub(super) fn run_alone(
        &mut self,
        task: &Task<'_>,
        client: Option<ClientOptions>,
    ) -> Result<CommittedGroup, Fault> {
        self.limit_growth(task.stamp)?;
        self.start(task.stamp);
        self.reset_changes()?;
        self.unset_counters(client);
        let result = if task.batch.transaction {
            self.run_atomically(task.batch)
        } else {
            self.run_separately(task.batch, client.is_some_and(|client| client.stops_on_error))
        };
        let is_bulk = self.is_bulk();
        self.writer.counters.set_origins(CounterOrigins::default());
        self.rollback()?;
        // A failed ALTER or CREATE INDEX may have changed the planner's row counts.
        if result.iter().flatten().any(has_failed) {
            self.schema_version = None;
        }
        self.clean_up()?;
        let outcomes = result?;
        let applied = vec![Applied { outcomes, foreign_keys: self.foreign_keys }];
        let effects = vec![self.effects.get_mut().finish()];
        Ok(CommittedGroup { applied, effects, called: Vec::new(), is_bulk })
    }

    /// Whether the request has changed the schema or many rows so far.
    pub(super) fn is_bulk(&self) -> bool {
        self.has_bulk_change.get()
            || self.writer.authorizer.schema_changed.get()
            || self.writer.counters.total(&self.writer.connection) >= BULK_ROWS
    }

    /// Protects the pages written so far from a later `forget_written`.
    pub(super) fn keep_written(&self) {
        if let WriteDestination::Draft(files, _) = &self.destination {
            os::lock(&files.draft).keep();
        }
    }

    /// Discards the draft's pages written since `keep_written`. Rolling back a request leaves its
    /// data in free pages, and that data must not reach the log entry.
    pub(super) fn forget_written(&self) {
        if let WriteDestination::Draft(files, _) = &self.destination {
            os::lock(&files.draft).forget_written();
        }
    }

    /// Runs one statement and times it. In a shared transaction, `shared` is its instruction limit.
    pub(super) fn outcome(
        &self,
        batch: &Batch,
        statement: &Statement,
        shared: Option<u64>,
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
        let result = match run.execute_with_own_counts(statement, &mut buffer) {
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
    pub(super) fn executor(&self, rows: ReturnedRows, is_enclosed: bool) -> Executor<'_> {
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
            recorder: self.destination.recorder(),
            effects: None,
            indirect_tables: Some(&self.indirect_tables),
            keys: self.keys.as_ref(),
            uncommitted: self.uncommitted.as_ref(),
            held_lines: Some(&self.held_lines),
        }
    }

    /// Resets the connection's per-request state.
    pub(super) fn start(&self, stamp: Stamp) {
        self.buffered_bytes.set(0);
        self.has_bulk_change.set(false);
        self.effects.borrow_mut().start();
        self.indirect_tables.borrow_mut().take();
        self.writer.vfs.set_time(stamp.unix_milliseconds);
        self.writer.generator.seed(stamp.seed);
        self.writer.counters.start(&self.writer.connection, CounterOrigins::default());
        if let WriteDestination::Draft(files, _) = &self.destination
            && let Some(version) = &self.writer.connection.data_version
        {
            version.set(os::lock(&files.draft).data_version());
        }
    }

    /// Resets `changes()` to 0.
    fn reset_changes(&mut self) -> Result<(), Fault> {
        // Only a row-changing statement sets the count. This one cannot touch a user table.
        let sql = "DELETE FROM sqlite_dbpage WHERE 0";
        let reset = self.as_trusted(|connection| connection.prepare_cached(sql)?.execute([]));
        // With `auto_vacuum`, that commit may move pages. They stay moved if the request fails.
        self.keep_written();
        reset.map(drop).map_err(|error| Fault::from_sqlite(&error))
    }

    /// Undoes changes to the connection's state after a script or a request that ran alone.
    pub(in crate::engine) fn clean_up(&mut self) -> Result<(), Fault> {
        self.clean_up_within(memory::shares().schema_bytes_max())
    }

    /// Like `clean_up`, and fails if the schema has grown beyond this size.
    pub(super) fn clean_up_within(&mut self, schema_bytes_max: u64) -> Result<(), Fault> {
        self.writer.meter.start(0);
        let connection = &self.writer.connection;
        let error = |error| Fault::from_sqlite(&error);
        self.end_dump().map_err(error)?;
        if self.writer.authorizer.deferred.take() {
            // Run this only when needed, because it makes SQLite recompile all statements.
            connection.execute_batch("PRAGMA defer_foreign_keys=OFF").map_err(error)?;
        }
        self.writer.authorizer.take_pragmas();
        // In release 0.1.0, a pragma changed the setting of the cluster.
        if self.writer.authorizer.is_legacy() {
            self.foreign_keys =
                connection.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY).map_err(error)?;
        }
        if self.writer.authorizer.analyzed.take() && !self.writer.authorizer.is_legacy() {
            self.raise_schema_version().map_err(error)?;
        }
        let has_new_schema = self.writer.authorizer.schema_changed.get();
        if self.writer.authorizer.session_state.get() {
            let settings = WriterSettings { foreign_keys: self.foreign_keys };
            let writer = self.destination.open(settings, self.interrupter.clone())?;
            writer.authorizer.inherit(&self.writer.authorizer);
            let locks = &self.writer.connection.locks;
            writer.connection.locks.inherit(&writer.connection, locks).map_err(error)?;
            (self.writer, self.session_foreign_keys) = (writer, None);
            self.learn_page_size()?;
        } else if self.writer.authorizer.schema_changed.take() {
            self.load_new_schema().map_err(error)?;
        }
        if has_new_schema && let Some(before) = self.schema_size {
            let size = self.measure_schema()?;
            size.admit(before, schema_bytes_max)?;
            self.schema_size = Some(size);
        }
        Ok(())
    }

    fn measure_schema(&self) -> Result<SchemaSize, Fault> {
        let WriteConnection { connection, authorizer, .. } = &self.writer;
        authorizer
            .as_trusted(|| SchemaSize::measure(connection))
            .map_err(|error| Fault::from_sqlite(&error))
    }

    /// Reloads a changed schema, because the connection that changed a schema would otherwise plan
    /// queries differently from a connection that loads it.
    fn load_new_schema(&mut self) -> rusqlite::Result<()> {
        let WriteConnection { connection, authorizer, .. } = &self.writer;
        let version = Some(authorizer.as_trusted(|| schema::version(connection))?);
        if std::mem::replace(&mut self.schema_version, version) != version
            && !authorizer.is_legacy()
        {
            authorizer.forget_schema(connection)?;
        }
        authorizer.refresh_schema(connection)
    }

    /// Makes all connections load the schema again, and with it the query planner's statistics.
    pub(super) fn raise_schema_version(&mut self) -> rusqlite::Result<()> {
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

    /// Sets how large the request with this stamp may make the database.
    pub(super) fn limit_growth(&mut self, stamp: Stamp) -> Result<(), Fault> {
        self.size_limit.limit(&self.writer, stamp.database_blocks_max).map(drop)
    }

    /// Applies a session's foreign key setting to the connection, or the cluster's for `None`. The
    /// setting stays until a different one is needed, because each change makes SQLite recompile
    /// all statements.
    pub(super) fn use_foreign_keys(&mut self, session_setting: Option<bool>) -> Result<(), Fault> {
        let previous = std::mem::replace(&mut self.session_foreign_keys, session_setting);
        let wanted = session_setting.unwrap_or(self.foreign_keys);
        if previous.unwrap_or(self.foreign_keys) == wanted {
            return Ok(());
        }
        self.enforce_foreign_keys(wanted)
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        !self.writer.connection.is_autocommit()
    }

    /// Turns foreign key enforcement on or off, even inside a transaction.
    pub(super) fn enforce_foreign_keys(&self, on: bool) -> Result<(), Fault> {
        let config = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
        let set = self.writer.connection.set_db_config(config, on);
        set.map(drop).map_err(|error| Fault::from_sqlite(&error))
    }

    pub(super) fn begin(&self) -> Result<(), Fault> {
        self.executor(ReturnedRows::All, true).forget_dropped_parents();
        self.control("BEGIN IMMEDIATE").map_err(|error| Fault::from_sqlite(&error))
    }

    pub(super) fn commit(&self) -> rusqlite::Result<()> {
        let before_each = &|| self.writer.meter.start(0);
        Executor { before_each, ..self.executor(ReturnedRows::All, true) }
            .check_dropped_parents()?;
        self.control("COMMIT")
    }

    /// Rolls back the transaction, unless SQLite has already ended it.
    pub(super) fn rollback(&self) -> Result<(), Fault> {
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

pub(super) fn has_failed(outcome: &Outcome) -> bool {
    matches!(outcome.result, StatementResult::Failed(_))
}
