//! A read connection that runs the steps (statements) of a session.
//!
//! A session behaves like one SQLite connection, but borrows pooled connections as needed. Within a
//! transaction it keeps its `SessionReader` between requests, which preserves the read snapshot.
//! When a step turns out to write, the caller must run it in the draft (the leader's copy-on-write
//! overlay for writes) instead.

use std::cell::Cell;
use std::time::Duration;

use super::readers::{Gone, PooledReader, ReadError, Readers};
use super::reading::StreamingSink;
use crate::engine::locks::SeenLocks;
use crate::engine::run::denial::AuthorizerDenial;
use crate::engine::run::exec_error::ExecError;
use crate::engine::run::execute::Executor;
use crate::engine::run::fault::Fault;
use crate::engine::run::outcome::Receiver;
use crate::engine::run::session_step::ResultBudget;
use crate::engine::session::{
    SessionContext, SessionStep, SessionStepResult, StatementDescription, StepAction, StepError,
};
use crate::engine::sql::class::StatementClass;
use crate::replication::command::Statement;

/// The memory of a connection before it has read anything.
const CONNECTION_BYTES: u64 = 64 << 10;

/// An optional receiver for a step's rows while it runs. Streamed rows are not included in the
/// step's result.
pub(crate) type RowStream<'r> = Option<&'r mut dyn Receiver>;

/// A borrowed read connection.
pub(crate) struct SessionReader {
    pooled: PooledReader,
}

impl Readers {
    /// Borrows a connection, and repeats the statements that have opened the session's transaction.
    pub(crate) fn session_reader(
        &self,
        context: &SessionContext,
        opening: &[String],
        gone: &Gone,
    ) -> Result<SessionReader, ReadError> {
        let session = SessionReader { pooled: self.acquire(0)? };
        let reader = session.pooled.reader();
        reader.cancel.start(gone);
        reader.authorizer.allows_transactions.set(true);
        let counts = Cell::default();
        let run = Executor { keep_compiled: false, ..reader.executor(&counts) };
        let replay = |sql: &String| run.execute(&Statement::plain(sql)).map(drop);
        let opened = context.set_pragmas(&run).and_then(|()| opening.iter().try_for_each(replay));
        reader.authorizer.allows_transactions.set(false);
        opened.map_err(|stop| ReadError::Fault(stop.into_fault()))?;
        Ok(session)
    }
}

impl SessionReader {
    /// Runs a step. Returns `None` if the step writes, and so must run in the draft.
    pub(crate) fn run(
        &mut self,
        step: &SessionStep,
        context: &mut SessionContext,
        results: &mut ResultBudget,
        time_max: Option<Duration>,
        stream: &mut RowStream<'_>,
    ) -> Result<Option<SessionStepResult>, ReadError> {
        let (class, is_pragma) =
            (step.class(), StatementClass::from_sql(&step.statement.sql).is_pragma());
        // A change of this setting makes SQLite compile all statements again.
        if is_pragma || step.statement.sql.contains("pragma_foreign_keys") {
            self.pooled.reader_mut().set_foreign_keys(context.foreign_keys)?;
        }
        let (reader, counts) = (self.pooled.reader(), Cell::default());
        let run = Executor {
            // A cached BEGIN would bypass the authorizer in another client's query.
            keep_compiled: !class.is_control(),
            is_exact: true,
            before_each: &|| reader.cancel.start_timeout(time_max),
            ..reader.executor(&counts)
        };
        reader
            .authorizer
            .allows_transactions
            .set(class.is_control() || step.kind == StepAction::Describe);
        reader.authorizer.pragma_ignored.take();
        let done = if let Some(receiver) = stream {
            let mut sink = StreamingSink::new(*receiver, &reader.cancel, results.read_bytes_max);
            context.perform(&run, step, results, Some(&mut sink))
        } else {
            context.perform(&run, step, results, None)
        };
        reader.authorizer.allows_transactions.set(false);
        let is_write = match &done {
            Ok(SessionStepResult::Failed(failure)) => {
                failure.message == AuthorizerDenial::WriteInQuery.to_string()
            }
            _ => reader.authorizer.pragma_ignored.take(),
        };
        match done {
            Ok(_) if is_write && step.kind == StepAction::Describe => {
                Ok(Some(SessionStepResult::Described(StatementDescription::default())))
            }
            Ok(_) if is_write => Ok(None),
            Ok(done) => Ok(Some(done)),
            Err(ExecError::Interrupted) => {
                let message = reader.cancel.interrupted()?;
                Ok(Some(SessionStepResult::Failed(StepError::new("SQLITE_INTERRUPT", &message))))
            }
            Err(stop) => Err(ReadError::Fault(stop.into_fault())),
        }
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        !self.pooled.reader().connection.is_autocommit()
    }

    /// Whether the transaction has read from the database.
    pub(crate) fn has_snapshot(&self) -> bool {
        let state = self.pooled.reader().connection.transaction_state(Some("main"));
        !matches!(state, Ok(rusqlite::TransactionState::None))
    }

    pub(crate) fn seen_locks(&self) -> SeenLocks {
        self.pooled.reader().locks.seen()
    }

    /// Whether the snapshot must end, because the WAL has grown too large.
    pub(crate) fn is_aborted(&self) -> bool {
        !self.pooled.reader().cancel.is_wanted()
    }

    /// Attaches the client of a new request.
    pub(crate) fn resume(&self, gone: &Gone) {
        self.pooled.reader().cancel.set_client(Some(gone));
    }

    /// Detaches the client and frees memory, because the connection is idle until the next request.
    pub(crate) fn pause(&mut self) -> Result<(), ReadError> {
        let reader = self.pooled.reader();
        reader.cancel.set_client(None);
        reader.connection.release_memory().map_err(|error| Fault::from_sqlite(&error))?;
        self.pooled.detach();
        Ok(())
    }

    /// The memory that the connection occupies between two requests.
    pub(crate) fn bytes(&self) -> u64 {
        CONNECTION_BYTES + crate::engine::run::raw::schema_bytes(&self.pooled.reader().connection)
    }
}
