//! Runs a set of queries on a connection borrowed from the reader pool, and streams their rows to
//! the client.
//!
//! Rows go to a `Receiver`, which encodes and buffers them. When its buffer is full, the query
//! pauses until the client has read the output. That time does not count towards the query's
//! timeout.
//!
//! An SQL error or a timeout fails only one statement. A `ReadError`, such as a disconnect or a
//! disk failure, aborts the whole set.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::config::DbConfig;

use super::cancellation::QueryCancellation;
use super::readers::{Gone, PooledReader, QueryOptions, ReadError};
use crate::common::{memory, os};
use crate::engine::locks::LockView;
use crate::engine::run::authorizer::{Authorizer, ConnectionMode};
use crate::engine::run::connection::VALUE_BYTES_MAX;
use crate::engine::run::counters::{ChangeCounters, CounterOrigins, UNSET_COUNTERS};
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::{Executor, ReturnedRows, RowCounts};
use crate::engine::run::fault::Fault;
use crate::engine::run::outcome::{Columns, Outcome, Receiver, StatementResult};
use crate::engine::run::query_log::StatementTimer;
use crate::engine::run::rows::{FetchedRow, RowSink, SinkError};
use crate::engine::run::statement_cache::CachingConnection;
use crate::replication::command::Statement;

/// A larger row is sent while it is encoded, because JSON can take six times its size.
const ROW_BYTES_BUFFERED: usize = 16 << 10;

/// With a small memory budget, unused stack is released after a query that ran longer than this. A
/// shorter query cannot have used much stack.
const DEEP_QUERY: Duration = Duration::from_micros(200);

/// A query that ran longer than this has filled its page cache, which is then released.
const LONG_QUERY: Duration = Duration::from_millis(5);

/// A read-only connection and its state.
pub(super) struct ReadConnection {
    pub(super) connection: CachingConnection,
    pub(super) authorizer: Arc<Authorizer>,
    pub(super) cancel: Arc<QueryCancellation>,
    pub(super) counters: Arc<ChangeCounters>,
    pub(super) locks: LockView,
    /// The pool generation in which it was opened.
    pub(super) generation: u64,
    pub(super) foreign_keys: bool,
    /// The memory used by the connection's schema, cache and statements, as far as it was charged
    /// to the memory budget.
    pub(super) bytes: u64,
}

/// A connection borrowed for one set of queries.
pub struct Reading {
    pub(super) pooled: PooledReader,
    pub(super) gone: Gone,
}

impl Reading {
    /// Runs queries in order and streams results to `receiver`. An error may leave partial output.
    pub fn run(
        self,
        statements: &[Statement],
        options: &QueryOptions,
        receiver: &mut dyn Receiver,
    ) -> Result<(), ReadError> {
        let reader = self.pooled.reader();
        reader.counters.set_origins(UNSET_COUNTERS);
        reader.run_queries(&self.gone, options, || {
            for statement in statements {
                let _timer = StatementTimer::start(statement, None);
                let mut sink =
                    StreamingSink::new(receiver, &reader.cancel, options.result_bytes_max);
                reader.authorizer.take_code();
                let mut outcome = reader.outcome(options, |run| {
                    let typed =
                        options.is_untyped.then(|| run.with_types(statement)).transpose()?;
                    run.execute_into(typed.as_ref().unwrap_or(statement), &mut sink)
                })?;
                if matches!(outcome.result, StatementResult::Failed(_)) {
                    outcome.code = Some(reader.authorizer.take_code());
                }
                if receiver.end(outcome) && !send_buffered(receiver, &reader.cancel) {
                    return Err(reader.cancel.interrupted().err().unwrap_or(ReadError::Gone));
                }
            }
            Ok(())
        })
    }
}

impl ReadConnection {
    /// Applies the replicated `foreign_keys` setting to this connection.
    pub(super) fn set_foreign_keys(&mut self, foreign_keys: bool) -> Result<(), Fault> {
        if self.foreign_keys != foreign_keys {
            let config = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
            let set = self.connection.set_db_config(config, foreign_keys);
            set.map_err(|error| Fault::from_sqlite(&error))?;
            self.foreign_keys = foreign_keys;
        }
        Ok(())
    }

    /// Wraps `run` in the setup and cleanup for a set of queries.
    pub(super) fn run_queries<T>(
        &self,
        gone: &Gone,
        options: &QueryOptions,
        run: impl FnOnce() -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let started = Instant::now();
        self.cancel.start(gone);
        if options.transaction {
            self.run_internal("BEGIN")?;
        }
        let ran = run();
        if memory::shares().is_small() && started.elapsed() > DEEP_QUERY {
            os::release_unused_stack();
        }
        if ran.is_ok() && started.elapsed() > LONG_QUERY {
            self.connection.release_memory().map_err(|error| Fault::from_sqlite(&error))?;
        }
        ran
    }

    /// Returns an executor for this connection, with the default settings for queries.
    pub(super) fn executor<'r>(&'r self, counts: &'r Cell<RowCounts>) -> Executor<'r> {
        Executor {
            value_bytes_max: || VALUE_BYTES_MAX,
            provided: Some(&self.locks),
            dropped_parents: None,
            recorder: None,
            effects: None,
            indirect_tables: None,
            keys: None,
            uncommitted: None,
            held_lines: None,
            connection: &self.connection,
            authorizer: &self.authorizer,
            counters: &self.counters,
            access: ConnectionMode::Read,
            rows: ReturnedRows::All,
            is_enclosed: false,
            qualify_columns: false,
            is_exact: false,
            keep_compiled: true,
            may_write_shadows: false,
            counts,
            before_each: &|| (),
        }
    }

    /// Runs one SQL text, separating statement errors from errors that abort the set.
    pub(super) fn outcome<R>(
        &self,
        options: &QueryOptions,
        execute: impl FnOnce(&Executor<'_>) -> Result<StatementResult<R>, ExecError>,
    ) -> Result<Outcome<R>, ReadError> {
        let (started, counts) = (Instant::now(), Cell::default());
        let executor = Executor {
            qualify_columns: options.qualify_columns,
            before_each: &|| self.cancel.start_timeout(options.timeout),
            ..self.executor(&counts)
        };
        let result = match execute(&executor) {
            Ok(result) => result,
            Err(ExecError::Failed(message)) => StatementResult::Failed(message),
            Err(ExecError::Interrupted) => StatementResult::Failed(self.cancel.interrupted()?),
            Err(stop) => return Err(stop.into_fault().into()),
        };
        Ok(Outcome::new(result, Some(started.elapsed().as_secs_f64())))
    }

    /// Runs an internal statement uncached. Otherwise an identical user query would reuse it and
    /// bypass the authorizer.
    fn run_internal(&self, sql: &str) -> Result<(), Fault> {
        let done = self.authorizer.as_trusted(|| self.connection.execute(sql, []));
        done.map(drop).map_err(|error| Fault::from_sqlite(&error))
    }

    /// Resets the connection for reuse. Returns false if it must be closed.
    pub(super) fn reset(&self) -> bool {
        self.cancel.set_idle();
        self.counters.start(&self.connection, CounterOrigins::default());
        // A refused allocation may have left the schema partly loaded.
        !self.authorizer.session_state.get()
            && memory::shortage().is_none()
            && (self.connection.is_autocommit() || self.run_internal("ROLLBACK").is_ok())
    }
}

/// A sink that streams rows to a receiver, with backpressure.
pub(super) struct StreamingSink<'p> {
    receiver: &'p mut dyn Receiver,
    cancel: &'p QueryCancellation,
    /// Whether the current statement is the last of its text, whose rows are returned.
    is_result: bool,
    bytes: u64,
    /// 0: no limit.
    bytes_max: u64,
}

impl<'p> StreamingSink<'p> {
    pub(super) fn new(
        receiver: &'p mut dyn Receiver,
        cancel: &'p QueryCancellation,
        bytes_max: u64,
    ) -> Self {
        Self { receiver, cancel, is_result: true, bytes: 0, bytes_max }
    }
}

impl RowSink for StreamingSink<'_> {
    fn begin(&mut self, is_last: bool) {
        self.is_result = is_last;
    }

    fn columns(&mut self, columns: Columns) {
        if self.is_result {
            self.receiver.columns(columns);
        }
    }

    fn row(&mut self, row: &FetchedRow<'_, '_>) -> Result<(), SinkError> {
        if !self.is_result {
            return Ok(());
        }
        if self.bytes_max != 0 {
            self.bytes += row.encoded_bytes();
            if self.bytes > self.bytes_max {
                return Err(SinkError::TooLarge(self.bytes_max));
            }
        }
        let (receiver, cancel) = (&mut *self.receiver, self.cancel);
        let is_sent = if row.payload_bytes > ROW_BYTES_BUFFERED {
            cancel.while_sending(|| receiver.large_row(row, &|| cancel.is_wanted()))
        } else {
            !receiver.row(row) || send_buffered(receiver, cancel)
        };
        if is_sent { Ok(()) } else { Err(SinkError::Cancelled) }
    }
}

fn send_buffered(receiver: &mut dyn Receiver, cancel: &QueryCancellation) -> bool {
    cancel.while_sending(|| receiver.send(&|| cancel.is_wanted()))
}
