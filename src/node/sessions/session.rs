//! `Session`, a client's logical SQLite connection, and how it runs a batch of steps (statements).
//!
//! Each step runs on a pooled read connection if possible. Otherwise it is sent to the writer
//! thread, which runs it in the draft (the leader's copy-on-write overlay of the database).
//! [`Session::advance`] never waits for another thread. It returns what it needs instead, so that
//! the simulation can drive the same code as `handle::sessions`.
//!
//! A transaction that the node rolls back on its own initiative, for example after a timeout or a
//! change of leader, is *lost*. Its statements fail until the client sends COMMIT or ROLLBACK,
//! because they would otherwise commit one by one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};

pub(crate) use super::batch::SessionError;
pub(in crate::node) use super::batch::{BatchProgress, BatchWait};
use super::batch::{StepRoute, writes_before_end};
use super::listing::SessionWork;
use super::request::{LOST, SessionRequest, TransactionToken, lost};
pub(crate) use super::request_state::ClientRequestState;
use crate::common::os;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::common::util::sql_cause::NOT_PERMITTED;
use crate::engine::query::readers::Readers;
use crate::engine::query::session_reader::{RowStream, SessionReader};
use crate::engine::session::{
    SessionContext, SessionStep, SessionStepResult, StatementDescription, StepAction, StepError,
    StepOutput,
};
use crate::engine::sql::class::StatementClass;
use crate::engine::write::calls::{CallEnd, CallResult, SessionCall};
use crate::node::requests::ProposeError;
use crate::node::shared::{RequestPermit, SharedState};
use crate::replication::raft::EntryId;

/// The size of a session and its entry in the session table, excluding what they point to.
const SESSION_BYTES: u64 = 1 << 10;

/// A transaction with more control statements (such as savepoints) than this before its first write
/// moves to the writer thread.
const OPENING_MAX: usize = 1_000;

/// A client's logical connection. Dropping it rolls its transaction back.
pub(crate) struct Session {
    pub(crate) context: SessionContext,
    /// The SQL texts that the client has stored, by their id.
    pub(crate) texts: BTreeMap<i32, String>,
    pub(super) transaction: TransactionState,
    /// The number of steps finished since the last step that began outside a transaction, including
    /// that step.
    latest_steps: usize,
    /// Delays leadership transfers during a request, and between the requests of a transaction.
    pub(in crate::node) permit: Option<RequestPermit>,
    /// The id of the node that forwarded the session's last request, if any.
    pub(crate) forwarder: Option<u64>,
    /// The session's item in the list of running work.
    pub(crate) work: SessionWork,
}

pub(super) enum TransactionState {
    None,
    /// A transaction that has not written.
    ReadTransaction(ReadTransaction),
    /// A transaction that is open in the draft.
    WriteTransaction(Arc<TransactionToken>),
    /// The node has rolled the transaction back, and the client has not ended it yet.
    Lost(StepError),
}

pub(super) struct ReadTransaction {
    /// The transaction's BEGIN and savepoint statements. Replaying them recreates the transaction
    /// on any connection.
    pub(super) opening: Vec<String>,
    pub(super) is_read_only: bool,
    /// The path of the database file. A restore changes the path, which reveals that the
    /// transaction is outdated.
    pub(super) file: PathBuf,
    /// Set by the transaction's first read.
    pub(super) snapshot: Option<Box<ReadSnapshot>>,
}

pub(super) struct ReadSnapshot {
    pub(super) reader: SessionReader,
    /// The last entry that changed data before the snapshot was taken. In a race the snapshot may
    /// include a later change, which is safe because it only makes the transaction's first write
    /// fail.
    pub(super) changed: EntryId,
}

impl Session {
    pub(crate) fn new(context: SessionContext) -> Self {
        Self {
            context,
            texts: BTreeMap::new(),
            transaction: TransactionState::None,
            latest_steps: 0,
            permit: None,
            forwarder: None,
            work: SessionWork::default(),
        }
    }

    /// Creates a stand-in for a session that this leader does not have. Its statements fail with
    /// `loss` until the client ends the transaction.
    pub(crate) fn lost(context: SessionContext, loss: StepError) -> Self {
        Self { transaction: TransactionState::Lost(loss), ..Self::new(context) }
    }

    /// Whether no transaction is open. Returns false for a lost transaction, so that its client
    /// does not mistake it for committed.
    pub(crate) fn is_autocommit(&self) -> bool {
        matches!(self.transaction, TransactionState::None)
    }

    /// Returns how many of the latest steps belong to a transaction that the client has not ended.
    pub(crate) fn uncommitted_steps(&self) -> usize {
        if self.is_autocommit() { 0 } else { self.latest_steps }
    }

    pub(crate) fn loss(&self) -> Option<&StepError> {
        if let TransactionState::Lost(loss) = &self.transaction { Some(loss) } else { None }
    }

    /// Produces the result of a step in a lost transaction. Returns `None` if no transaction is
    /// lost.
    ///
    /// A failed COMMIT ends the transaction, because connection pools send nothing after it. Other
    /// clients follow it with ROLLBACK, which succeeds, because its error would hide the COMMIT's
    /// error.
    fn answer_lost(&mut self, step: &SessionStep) -> Option<SessionStepResult> {
        let class = step.class();
        let loss = match self.loss() {
            Some(loss) => loss.clone(),
            None if self.context.has_failed_commit && class.is_end() => {
                lost(LOST, "its COMMIT has failed before")
            }
            None => {
                self.context.has_failed_commit &= class == StatementClass::Blank;
                return None;
            }
        };
        self.end_lost(class);
        Some(if class == StatementClass::Rollback {
            SessionStepResult::Ran(StepOutput::default())
        } else {
            SessionStepResult::Failed(loss)
        })
    }

    /// Ends a lost transaction if the statement that was just answered is its COMMIT or ROLLBACK.
    pub(super) fn end_lost(&mut self, class: StatementClass) {
        if class.is_end() {
            self.transaction = TransactionState::None;
            self.context.has_failed_commit = class == StatementClass::Commit;
        }
    }

    /// Produces results for steps when there is no leader. They fail with `unserved`, except for
    /// the ROLLBACK of a lost transaction.
    pub(crate) fn refuse_steps(
        &mut self,
        steps: &[SessionStep],
        unserved: &StepError,
    ) -> Vec<SessionStepResult> {
        let mut succeeded = Vec::with_capacity(steps.len());
        let answer = |step: &SessionStep| {
            let done = if !step.is_due(&succeeded, self.is_autocommit()) {
                SessionStepResult::Skipped
            } else if step.kind == StepAction::Describe
                && StatementClass::from_sql(&step.statement.sql).is_control()
            {
                SessionStepResult::Described(StatementDescription::default())
            } else {
                self.answer_lost(step)
                    .unwrap_or_else(|| SessionStepResult::Failed(unserved.clone()))
            };
            succeeded.push(done.has_succeeded());
            done
        };
        steps.iter().map(answer).collect()
    }

    /// Whether the session holds the write lease (the exclusive right to write), as far as it
    /// knows.
    pub(crate) fn is_writing(&self) -> bool {
        matches!(&self.transaction, TransactionState::WriteTransaction(token) if token.loss.get().is_none())
    }

    /// Whether the whole session fits into the token that is given to the client, so that the node
    /// need not store it.
    pub(crate) fn is_portable(&self) -> bool {
        self.is_autocommit() && self.texts.is_empty() && !self.context.has_temporary()
    }

    pub(super) fn reader(&self) -> Option<&SessionReader> {
        let TransactionState::ReadTransaction(reading) = &self.transaction else { return None };
        reading.snapshot.as_ref().map(|snapshot| &snapshot.reader)
    }

    /// Whether the session keeps files open.
    pub(super) fn has_connection(&self) -> bool {
        self.reader().is_some() || self.context.has_temporary()
    }

    /// Returns the memory that the session occupies between two requests.
    pub(super) fn bytes(&self) -> u64 {
        let opening = match &self.transaction {
            TransactionState::ReadTransaction(reading) => reading.opening.as_slice(),
            _ => &[],
        };
        let texts = self.texts.values().chain(opening).map(|text| size_of::<String>() + text.len());
        let reader = self.reader().map_or(0, SessionReader::bytes);
        SESSION_BYTES + texts.sum::<usize>() as u64 + reader + self.context.bytes()
    }

    /// Runs steps until the batch ends or needs another thread.
    pub(in crate::node) fn advance(
        &mut self,
        progress: &mut BatchProgress,
        request_state: &mut ClientRequestState,
        (shared, readers): (&SharedState, &Readers),
        stream: &mut RowStream<'_>,
    ) -> Result<BatchWait, SessionError> {
        let steps = Arc::clone(&progress.steps);
        while let [step, later @ ..] = &steps[progress.done.len()..] {
            self.notice_kill();
            self.notice_loss(readers);
            self.work.show(&shared.running, progress, self.is_open());
            self.latest_steps = self.uncommitted_steps();
            if !step.is_due(&progress.succeeded, self.is_autocommit()) {
                self.finish_step(progress, SessionStepResult::Skipped);
                continue;
            }
            let done = match self.route(step, later) {
                StepRoute::Done(done) => Some(done),
                StepRoute::Reader
                    if step.class().may_read()
                        && !request_state.is_fresh
                        && self.reader().is_none() =>
                {
                    return Ok(BatchWait::ReadIndex);
                }
                StepRoute::Reader => self.read(step, request_state, (shared, readers), stream)?,
                StepRoute::Writer => None,
            };
            let Some(done) = done.or_else(|| self.refuse_write(step, request_state)) else {
                return Ok(BatchWait::Writer(Arc::new(
                    self.session_request(progress, request_state),
                )));
            };
            self.finish_step(progress, done);
        }
        Ok(BatchWait::Nothing)
    }

    fn finish_step(&mut self, progress: &mut BatchProgress, done: SessionStepResult) {
        self.latest_steps = self.latest_steps.saturating_add(1);
        progress.push(done);
    }

    /// Marks a read transaction as lost if its snapshot is no longer usable.
    fn notice_loss(&mut self, readers: &Readers) {
        let reason = match &self.transaction {
            TransactionState::ReadTransaction(reading) if reading.file != readers.path() => {
                "a restore has replaced the database"
            }
            _ if self.reader().is_some_and(SessionReader::is_aborted) => {
                "its snapshot has kept the WAL from shrinking for too long"
            }
            _ => return,
        };
        self.lose(lost(LOST, reason));
    }

    pub(super) fn lose(&mut self, loss: StepError) {
        let is_bug_injected = planted(InjectedBug::LostSlipsIntoAutocommit);
        self.transaction =
            if is_bug_injected { TransactionState::None } else { TransactionState::Lost(loss) };
    }

    /// Decides where `step` runs. `later` holds the remaining steps of the batch.
    fn route(&mut self, step: &SessionStep, later: &[SessionStep]) -> StepRoute {
        let nothing = || StepRoute::Done(SessionStepResult::Ran(StepOutput::default()));
        if let StepAction::Invalid(failure) = &step.kind {
            return StepRoute::Done(SessionStepResult::Failed(failure.clone()));
        }
        if let Some(refusal) = self.work.refusal.clone() {
            let done = self.answer_lost(step);
            return StepRoute::Done(done.unwrap_or(SessionStepResult::Failed(refusal)));
        }
        if step.is_described_apart() {
            return StepRoute::Reader;
        }
        if let Some(done) = self.answer_lost(step) {
            return StepRoute::Done(done);
        }
        match (&self.transaction, step.class()) {
            (TransactionState::WriteTransaction(_), _) => StepRoute::Writer,
            (TransactionState::None, StatementClass::ForeignKeys(_)) => {
                self.context.follow_pragma(step);
                nothing()
            }
            // SQLite ignores this pragma in a transaction.
            (TransactionState::ReadTransaction(_), StatementClass::ForeignKeys(_)) => nothing(),
            _ if self.context.has_temporary() => StepRoute::Writer,
            (TransactionState::ReadTransaction(_), StatementClass::BeginToWrite) => {
                let message = "cannot start a transaction within a transaction";
                StepRoute::Done(SessionStepResult::Failed(StepError::new("SQLITE_ERROR", message)))
            }
            (TransactionState::ReadTransaction(reading), StatementClass::Savepoint)
                if reading.opening.len() >= OPENING_MAX =>
            {
                StepRoute::Writer
            }
            // A transaction that writes in the same batch starts on the writer, because a snapshot
            // could become stale.
            (TransactionState::None, StatementClass::Begin | StatementClass::Savepoint)
                if writes_before_end(later) =>
            {
                StepRoute::Writer
            }
            (_, class) if class == StatementClass::BeginToWrite || class.is_write() => {
                StepRoute::Writer
            }
            _ => StepRoute::Reader,
        }
    }

    /// Returns the failure for a step that needs the writer, if the transaction or the user may not
    /// write.
    fn refuse_write(
        &self,
        step: &SessionStep,
        request_state: &ClientRequestState,
    ) -> Option<SessionStepResult> {
        if matches!(&self.transaction, TransactionState::ReadTransaction(reading) if reading.is_read_only)
        {
            return Some(SessionStepResult::Failed(StepError::read_only()));
        }
        if request_state.may_write || step.class() == StatementClass::Rollback {
            return None;
        }
        let message = format!("{NOT_PERMITTED} execute");
        Some(SessionStepResult::Failed(StepError::new("SQLITE_AUTH", &message)))
    }

    /// Builds the request with which the writer thread runs the remaining steps of the batch.
    fn session_request(
        &self,
        progress: &BatchProgress,
        request_state: &ClientRequestState,
    ) -> SessionRequest {
        let (token, reading) = match &self.transaction {
            TransactionState::WriteTransaction(token) => (Some(Arc::clone(token)), None),
            TransactionState::ReadTransaction(reading) => (None, Some(reading)),
            TransactionState::None | TransactionState::Lost(_) => (None, None),
        };
        let call = SessionCall {
            steps: Arc::clone(&progress.steps),
            succeeded: progress.succeeded.clone(),
            context: self.context.clone(),
            opening: reading.map_or_default(|reading| reading.opening.clone()),
            continues: token.is_some(),
            is_series: request_state.wants_series
                && self.is_autocommit()
                && progress.steps[progress.done.len()].class().is_write(),
            instructions_max: request_state.instructions_max,
            results: request_state.results,
            is_gone: Arc::clone(&request_state.gone),
        };
        let new = || {
            Arc::new(TransactionToken {
                sender: request_state.sender.clone(),
                loss: OnceLock::new(),
            })
        };
        let read_at =
            reading.and_then(|reading| reading.snapshot.as_ref()).map(|snapshot| snapshot.changed);
        let (recorded_bytes, token) = (call.recorded_bytes(), token.unwrap_or_else(new));
        let locks = self.reader().map_or_default(SessionReader::seen_locks);
        let (baton, result) = (request_state.baton, Mutex::new(None));
        let ticket = request_state.ticket.clone();
        SessionRequest { call, recorded_bytes, token, baton, ticket, read_at, locks, result }
    }

    /// Processes the writer's answer to a request. A definite failure inside a transaction marks it
    /// as lost. An unknown outcome, or a failure outside a transaction, is returned as an error.
    pub(in crate::node) fn accept_answer(
        &mut self,
        (progress, request_state): (&mut BatchProgress, &mut ClientRequestState),
        session_request: &SessionRequest,
        answer: Result<(), ProposeError>,
    ) -> Result<(), SessionError> {
        let reason = match answer {
            Ok(()) => {
                let result =
                    os::lock(&session_request.result).take().expect("the writer has run it");
                self.take_results((progress, request_state), session_request, result);
                return Ok(());
            }
            Err(ProposeError::OutcomeUnknown(reason))
                if planted(InjectedBug::UnknownCountsAsLost) =>
            {
                reason
            }
            Err(error @ ProposeError::OutcomeUnknown(_)) => return Err(SessionError::Write(error)),
            Err(error) if self.is_autocommit() => return Err(SessionError::Write(error)),
            Err(error) => error.to_string(),
        };
        let reason = reason.trim_start_matches("nothing was written: ");
        self.lose(session_request.token.loss.get().cloned().unwrap_or_else(|| lost(LOST, reason)));
        Ok(())
    }

    fn take_results(
        &mut self,
        (progress, request_state): (&mut BatchProgress, &mut ClientRequestState),
        session_request: &SessionRequest,
        result: CallResult,
    ) {
        let CallResult { done, context, results, end, .. } = result;
        let has_failed = matches!(done.last(), Some(SessionStepResult::Failed(_)));
        done.into_iter().for_each(|done| self.finish_step(progress, done));
        (self.context, request_state.results) = (context, results);
        request_state.charge_results();
        request_state.has_committed |= end == CallEnd::Committed;
        match end {
            // Treat the transaction as lost. This client cannot see the rollback, so it would send
            // the rest of its transaction, and each statement would commit.
            CallEnd::RolledBack if has_failed && !request_state.sees_autocommit => {
                self.lose(lost(LOST, "a constraint or a trigger has rolled it back"));
                self.end_lost(progress.steps[progress.done.len() - 1].class());
            }
            CallEnd::Committed | CallEnd::RolledBack => self.transaction = TransactionState::None,
            CallEnd::Open => {
                self.transaction =
                    TransactionState::WriteTransaction(Arc::clone(&session_request.token));
            }
            CallEnd::Aborted => {
                self.lose(lost(LOST, "a statement has failed and could not be undone alone"));
                self.end_lost(progress.steps[progress.done.len() - 1].class());
            }
            CallEnd::Stale => {}
        }
        while session_request.call.is_series && progress.done.len() < progress.steps.len() {
            self.finish_step(progress, SessionStepResult::Skipped);
        }
    }
}
