//! One session, and how it runs a batch: on a reader where it can, and in the draft where it must.
//!
//! [`Session::advance`] returns what it needs from other threads instead of waiting for it. So the
//! simulation can drive the same code as `handle/sessions`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};

pub(crate) use super::batch::SessionError;
pub(in crate::node) use super::batch::{BatchProgress, BatchWait};
use super::batch::{StepRoute, writes_before_end};
use super::listing::SessionWork;
use super::request::{LOST, SessionRequest, TransactionToken, lost};
pub(crate) use super::request_state::ClientRequestState;
use crate::db::calls::{CallEnd, CallResult, SessionCall};
use crate::db::class::StatementClass;
use crate::db::readers::Readers;
use crate::db::session::{
    SessionContext, SessionStep, SessionStepResult, StatementDescription, StepAction, StepError,
    StepOutput,
};
use crate::db::session_reader::{RowStream, SessionReader};
use crate::node::requests::ProposeError;
use crate::node::shared::{RequestPermit, SharedState};
use crate::os;
use crate::raft::EntryId;
use crate::util::injected_bug::{InjectedBug, planted};
use crate::util::sql_cause::NOT_PERMITTED;

/// A session and its entry in the table, without what they point to.
const SESSION_BYTES: u64 = 1 << 10;

/// A transaction that has more statements of control before its first write moves into the draft.
const OPENING_MAX: usize = 1_000;

/// A client's logical connection. Dropping it rolls its transaction back.
pub(crate) struct Session {
    pub(crate) context: SessionContext,
    /// The SQL that the client has stored, by its number.
    pub(crate) texts: BTreeMap<i32, String>,
    pub(super) transaction: TransactionState,
    /// The steps that were answered since the last one began outside a transaction, with that one.
    latest_steps: usize,
    /// Keeps the leadership here during a request, and between those of a transaction.
    pub(in crate::node) permit: Option<RequestPermit>,
    /// The mark of the node that has forwarded its last request.
    pub(crate) forwarder: Option<u64>,
    pub(crate) work: SessionWork,
}

pub(super) enum TransactionState {
    None,
    /// It has not written.
    ReadTransaction(ReadTransaction),
    /// It is open in the draft.
    WriteTransaction(Arc<TransactionToken>),
    /// The node has rolled it back, and the client has not ended it.
    Lost(StepError),
}

pub(super) struct ReadTransaction {
    /// Its BEGIN, savepoints and their ends. They give any connection the same transaction.
    pub(super) opening: Vec<String>,
    pub(super) is_read_only: bool,
    /// The database file. A restore gives it another name.
    pub(super) file: PathBuf,
    /// Set from its first read on.
    pub(super) snapshot: Option<Box<ReadSnapshot>>,
}

pub(super) struct ReadSnapshot {
    pub(super) reader: SessionReader,
    /// The last change before it. In a race it may hold a later one, which only fails its write.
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

    /// Stands for a session that this leader does not have, until its client ends the transaction.
    pub(crate) fn lost(context: SessionContext, loss: StepError) -> Self {
        Self { transaction: TransactionState::Lost(loss), ..Self::new(context) }
    }

    /// False also for a lost transaction, so that its client does not take it for committed.
    pub(crate) fn is_autocommit(&self) -> bool {
        matches!(self.transaction, TransactionState::None)
    }

    /// How many of its latest steps belong to a transaction that the client has not ended.
    pub(crate) fn uncommitted_steps(&self) -> usize {
        if self.is_autocommit() { 0 } else { self.latest_steps }
    }

    pub(crate) fn loss(&self) -> Option<&StepError> {
        if let TransactionState::Lost(loss) = &self.transaction { Some(loss) } else { None }
    }

    /// Answers a step of a lost transaction. Returns `None` if the step belongs to none.
    ///
    /// A failed COMMIT ends the transaction, because pools send nothing more. Other clients send
    /// ROLLBACK then, whose error would hide the first one.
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

    /// Answers steps without a leader. Only the ROLLBACK of a lost transaction succeeds.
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
                && StatementClass::of(&step.statement.sql).is_control()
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

    /// Whether it holds the write lease, as far as it knows.
    pub(crate) fn is_writing(&self) -> bool {
        matches!(&self.transaction, TransactionState::WriteTransaction(token) if token.loss.get().is_none())
    }

    /// Whether all of it fits into a token.
    pub(crate) fn is_portable(&self) -> bool {
        self.is_autocommit() && self.texts.is_empty() && !self.context.has_temporary()
    }

    pub(super) fn reader(&self) -> Option<&SessionReader> {
        let TransactionState::ReadTransaction(reading) = &self.transaction else { return None };
        reading.snapshot.as_ref().map(|snapshot| &snapshot.reader)
    }

    /// Whether it keeps files open.
    pub(super) fn has_connection(&self) -> bool {
        self.reader().is_some() || self.context.has_temporary()
    }

    /// The memory that it takes between two requests.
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

    fn notice_loss(&mut self, readers: &Readers) {
        let why = match &self.transaction {
            TransactionState::ReadTransaction(reading) if reading.file != readers.path() => {
                "a restore has replaced the database"
            }
            _ if self.reader().is_some_and(SessionReader::is_aborted) => {
                "its snapshot has kept the WAL from shrinking for too long"
            }
            _ => return,
        };
        self.lose(lost(LOST, why));
    }

    pub(super) fn lose(&mut self, loss: StepError) {
        let slips = planted(InjectedBug::LostSlipsIntoAutocommit);
        self.transaction =
            if slips { TransactionState::None } else { TransactionState::Lost(loss) };
    }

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
            // A transaction that writes in the same batch takes no snapshot, which could go stale.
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
            opening: reading.map(|reading| reading.opening.clone()).unwrap_or_default(),
            continues: token.is_some(),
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
        let read_at = reading.and_then(|it| it.snapshot.as_ref()).map(|snapshot| snapshot.changed);
        let (recorded_bytes, token) = (call.recorded_bytes(), token.unwrap_or_else(new));
        let locks = self.reader().map(SessionReader::seen_locks).unwrap_or_default();
        let (baton, called) = (request_state.baton, Mutex::new(None));
        let ticket = request_state.ticket.clone();
        SessionRequest { call, recorded_bytes, token, baton, ticket, read_at, locks, called }
    }

    /// Takes in the writer's answer to a request.
    pub(in crate::node) fn accept_answer(
        &mut self,
        (progress, request_state): (&mut BatchProgress, &mut ClientRequestState),
        session_request: &SessionRequest,
        answer: Result<(), ProposeError>,
    ) -> Result<(), SessionError> {
        let why = match answer {
            Ok(()) => {
                let called =
                    os::lock(&session_request.called).take().expect("the writer has run it");
                self.take_results((progress, request_state), session_request, called);
                return Ok(());
            }
            Err(ProposeError::OutcomeUnknown(why)) if planted(InjectedBug::UnknownCountsAsLost) => {
                why
            }
            Err(error @ ProposeError::OutcomeUnknown(_)) => return Err(SessionError::Write(error)),
            Err(error) if self.is_autocommit() => return Err(SessionError::Write(error)),
            Err(ProposeError::NotLeader) => "the leader has changed".to_owned(),
            Err(ProposeError::Stopped) => "the node is stopping".to_owned(),
            Err(
                ProposeError::Refused(why)
                | ProposeError::NoRoom(why)
                | ProposeError::NotReady(why),
            ) => why,
        };
        let why = why.trim_start_matches("nothing was written: ");
        self.lose(session_request.token.loss.get().cloned().unwrap_or_else(|| lost(LOST, why)));
        Ok(())
    }

    fn take_results(
        &mut self,
        (progress, request_state): (&mut BatchProgress, &mut ClientRequestState),
        session_request: &SessionRequest,
        called: CallResult,
    ) {
        let CallResult { done, context, results, end, .. } = called;
        let has_failed = matches!(done.last(), Some(SessionStepResult::Failed(_)));
        done.into_iter().for_each(|done| self.finish_step(progress, done));
        (self.context, request_state.results) = (context, results);
        request_state.charge_results();
        request_state.has_committed |= end == CallEnd::Committed;
        match end {
            // The client would send the rest of its transaction, and each statement would commit.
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
    }
}
