//! A write as its caller hands it to the leader's writer thread.
//!
//! This is the first of a write's three forms. The writer runs the request, which yields a draft
//! of the changed pages (`Drafted`), and proposes that draft as a log entry (`Proposal`).
//!
//! A request has had no effect until its entry is proposed. Until then it can be killed, time out
//! or be refused, and its caller can be told that nothing was written.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::requests::{Allowance, Answer, AnswerReceiver, AnswerSender, ProposeError};
use super::sessions::request::SessionRequest;
use super::shared::SharedState;
use super::undo_trimming::UndoTrimming;
use super::uploaded_script::UploadedScript;
use crate::common::os;
use crate::common::settings::StateChange;
use crate::engine::query::readers::Gone;
use crate::engine::running::{self, CurrentWork, WorkKind, WorkPhase, WorkSql};
use crate::engine::write::apply::ClientOptions;
use crate::engine::write::drafting::ExistingTables;
use crate::engine::write::idempotency::IdempotencyKey;
use crate::replication::command::sender::WriteSender;
use crate::replication::command::{Batch, Stamp, Statement, split_user};
use crate::replication::raft::Term;

/// The writer checks whether a client has disconnected only if its write has waited longer than
/// this. Ordinary writes therefore cost no system call, and a client that closes its side of the
/// connection early, as `nc` does, can still write.
const ABANDONED_AFTER: Duration = Duration::from_millis(100);

/// What a write does. A clone is cheap, so that the caller can keep one for a retry.
#[derive(Clone)]
pub(crate) enum WriteKind {
    /// Ordinary statements.
    Sql(Statements, SqlOptions),
    /// Statements of a session, whose transaction can span requests.
    Call(Arc<SessionRequest>),
    /// An uploaded SQL script of any size, with its sender.
    Script(Arc<UploadedScript>, ScriptOptions, Option<WriteSender>),
    /// A change of the cluster state: users, backup targets or settings.
    State(StateChange),
    /// Statements that write only locks, and so change the cluster state instead of the database.
    Locks(Statements, SqlOptions),
    /// Clears the unused space of the database. The history shows the statements in its place.
    Wipe(Statements),
    /// Applies the flag `-fk`, unless `settings set fk` has overridden it.
    ForeignKeysFlag(Statements),
    /// An empty write that only waits for earlier writes, with the time of its arrival.
    Barrier(Statements, Instant),
}

/// The statements of a request, both parsed and in the form that the log keeps for inspection.
#[derive(Clone)]
pub(crate) struct Statements {
    pub(super) batch: Arc<Batch>,
    /// A JSON array, which the sender's record may follow.
    pub(super) payload: Arc<[u8]>,
}

/// How a client's statements run and are recorded.
#[derive(Clone, Default)]
pub(crate) struct SqlOptions {
    pub(crate) key: Option<Arc<IdempotencyKey>>,
    /// `None` for the server's own SQL.
    pub(crate) client: Option<ClientOptions>,
    /// Whether the statements are a batch of the write queue, which may hold several requests.
    pub(crate) is_queued: bool,
}

/// How an uploaded script runs and is recorded.
#[derive(Clone, Copy, Default)]
pub(crate) struct ScriptOptions {
    pub(crate) existing_tables: ExistingTables,
    /// Whether the script is an ordinary write, which `undo` must not mistake for a restore.
    pub(crate) is_plain_write: bool,
    /// Whether the script may run while other writes are paused, because they were paused for it.
    pub(crate) passes_hold: bool,
}

/// The conditions under which a waiting write is dropped instead of run. The default has none.
#[derive(Clone, Default)]
pub(crate) struct Patience {
    /// The write is dropped if it has not begun to run by this time.
    pub(crate) begin_by: Option<Instant>,
    /// When the request arrived, and a check of whether its client has disconnected.
    pub(crate) client: Option<(Instant, Gone)>,
}

impl Statements {
    pub(crate) fn new(batch: Batch, payload: &[u8]) -> Self {
        Self { batch: Arc::new(batch), payload: payload.into() }
    }

    /// Statements that the node itself issues.
    pub(crate) fn plain(all: &[&str]) -> Self {
        let statements = all.iter().map(|sql| Statement::plain(*sql)).collect();
        let payload = serde_json::Value::from(all).to_string();
        Self::new(Batch { statements, ..Batch::default() }, payload.as_bytes())
    }

    /// The statement that changes the cluster's setting `fk`.
    pub(super) fn foreign_keys(is_on: bool) -> Self {
        Self::plain(&[if is_on { "PRAGMA foreign_keys=ON" } else { "PRAGMA foreign_keys=OFF" }])
    }
}

impl WriteKind {
    /// The server's own statements.
    pub(crate) fn internal(statements: Statements) -> Self {
        Self::Sql(statements, SqlOptions::default())
    }

    pub(super) fn statements(&self) -> Option<&Statements> {
        match self {
            Self::Sql(statements, _)
            | Self::Locks(statements, _)
            | Self::Wipe(statements)
            | Self::ForeignKeysFlag(statements)
            | Self::Barrier(statements, _) => Some(statements),
            Self::Call(_) | Self::Script(..) | Self::State(_) => None,
        }
    }

    /// The bytes that count as in flight while the write waits.
    fn bytes(&self) -> u64 {
        self.statements().map_or(0, |statements| statements.payload.len() as u64)
    }
}

/// A write that the leader is to run, with the channel on which its caller waits.
pub(super) struct WriteRequest {
    pub(super) kind: WriteKind,
    /// The time and the random seed that the request runs with.
    pub(super) stamp: Stamp,
    pub(super) allowance: Allowance,
    /// Whether the request may trim the undo log to obtain disk space.
    pub(super) undo_use: UndoTrimming,
    pub(super) patience: Patience,
    /// The request's item in the list of running work, through which it can be killed.
    pub(super) work: CurrentWork,
    pub(super) reply: AnswerSender,
}

impl WriteRequest {
    /// Creates a request and counts it as in flight, unless the node cannot accept more writes.
    pub(super) fn admit(
        kind: WriteKind,
        allowance: Allowance,
        shared: &SharedState,
    ) -> Result<(Self, AnswerReceiver), ProposeError> {
        match &kind {
            // An open transaction was admitted at its start, and its COMMIT is checked again.
            WriteKind::Call(request) if request.call.continues => {}
            WriteKind::State(_) => {}
            _ => shared.admit_bytes(kind.bytes(), allowance)?,
        }
        let (reply, answer) = oneshot::channel();
        let request = Self {
            kind,
            stamp: Stamp::default(),
            allowance,
            undo_use: UndoTrimming::MayShorten,
            patience: Patience::default(),
            work: None,
            reply,
        };
        request.begin_flight(shared);
        Ok((request, answer))
    }

    /// Links the request to this thread's item in the list of running work, and shows that item as
    /// waiting for the writer.
    pub(super) fn make_killable(&mut self) {
        self.work = running::current();
        let Some(work) = &self.work else { return };
        let mut facts = work.facts();
        facts.phase = WorkPhase::Waiting;
        match (&self.kind, self.kind.statements(), facts.kind) {
            (_, Some(statements), WorkKind::Write) => {
                facts.sql = WorkSql::Batch(Arc::downgrade(&statements.batch));
            }
            (WriteKind::Call(request), ..) if request.opens_transaction() => {
                facts.kind = WorkKind::Transaction;
            }
            (WriteKind::Call(_), _, WorkKind::Query) => facts.kind = WorkKind::Write,
            _ => {}
        }
    }

    pub(super) fn begin_flight(&self, shared: &SharedState) {
        shared.add_in_flight(self.kind.bytes());
    }

    pub(super) fn end_flight(&self, shared: &SharedState) {
        shared.remove_in_flight(self.kind.bytes());
    }

    pub(super) fn session_request(&self) -> Option<&SessionRequest> {
        if let WriteKind::Call(session_request) = &self.kind { Some(session_request) } else { None }
    }

    /// Returns the request for the next write, if this one has run and its series continues. It is
    /// not admitted, and nobody waits for its answer.
    pub(super) fn follow_up(&self) -> Option<Self> {
        Some(Self {
            kind: WriteKind::Call(Arc::new(self.session_request()?.follow_up()?)),
            patience: Patience::default(),
            work: self.work.clone(),
            reply: oneshot::channel().0,
            ..*self
        })
    }

    /// Adds the results of a follow-up to those that this request's caller gets.
    pub(super) fn take_results_of(&self, follow_up: &Self) {
        if let Some((own, next)) = self.session_request().zip(follow_up.session_request())
            && let Some(next) = os::lock(&next.result).take()
            && let Some(result) = &mut *os::lock(&own.result)
        {
            result.done.extend(next.done);
            (result.context, result.results) = (next.context, next.results);
        }
    }

    /// Returns the request's script, if its upload is not complete.
    pub(super) fn incomplete_script(&self) -> Option<&UploadedScript> {
        let WriteKind::Script(script, ..) = &self.kind else { return None };
        (!script.is_complete()).then_some(&**script)
    }

    /// Returns the only term in which the request may commit, if it has a ticket (with which a
    /// client can look up the outcome after losing the response).
    pub(super) fn ticket_term(&self) -> Option<Term> {
        Some(self.session_request()?.ticket.as_ref()?.term)
    }

    /// Whether the request continues a transaction that is, or was, open in the draft.
    pub(super) fn continues(&self) -> bool {
        self.session_request().is_some_and(|session_request| session_request.call.continues)
    }

    /// Whether the request depends on what is committed, so that no entry may be in flight when it
    /// runs. That holds for locks, and for a transaction that has read before its first write.
    pub(super) fn needs_committed_state(&self) -> bool {
        matches!(self.kind, WriteKind::Locks(..))
            || self.session_request().is_some_and(|request| request.read_at.is_some())
    }

    /// Returns the name of the user who sent the request, if one is recorded.
    pub(super) fn user(&self) -> Option<String> {
        if let Some(session_request) = self.session_request() {
            return session_request.token.sender.user.clone();
        }
        let name = split_user(&self.kind.statements()?.payload).1.filter(|name| !name.is_empty());
        name.map(|bytes| String::from_utf8_lossy(bytes).into())
    }

    pub(super) fn is_killed(&self) -> bool {
        self.work.as_ref().is_some_and(|work| work.is_killed())
    }

    /// Whether the client has disconnected.
    pub(super) fn is_abandoned(&self) -> bool {
        let client = self.patience.client.as_ref();
        client.is_some_and(|(at, gone)| os::since(*at) > ABANDONED_AFTER && gone())
    }

    /// Whether this is a barrier that has waited for more than `ABANDONED_AFTER`, so that every
    /// earlier write will be checked for a disconnected client before it begins.
    pub(super) fn is_old_barrier(&self) -> bool {
        matches!(self.kind, WriteKind::Barrier(_, at) if os::since(at) > ABANDONED_AFTER)
    }

    /// Returns false if the request has been killed. Otherwise it can no longer be killed, and its
    /// entry may be proposed.
    pub(super) fn begin_commit(&self) -> bool {
        self.work.as_ref().is_none_or(|work| work.begin_commit())
    }

    /// Makes the request killable again, because none of its entries has had an effect.
    pub(super) fn cancel_commit(&self, phase: WorkPhase) {
        if let Some(work) = &self.work {
            work.facts().phase = phase;
            work.cancel_commit();
        }
    }

    pub(super) fn refuse_killed(self, shared: &SharedState) {
        let reason = self.work.as_ref().and_then(|work| work.refusal());
        self.refuse(shared, ProposeError::killed(reason.unwrap_or_default()));
    }

    /// Responds to a request that has committed nothing.
    pub(super) fn answer_without_entry(self) {
        drop(self.reply.send(Ok(Answer { index: 0, outcomes: Vec::new() })));
    }

    /// Fails a request that had no effect.
    pub(super) fn refuse(self, shared: &SharedState, error: ProposeError) {
        self.end_flight(shared);
        // The caller may have stopped waiting.
        drop(self.reply.send(Err(error)));
    }
}
