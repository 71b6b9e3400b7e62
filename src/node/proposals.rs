//! The forms that a write takes between its caller and the log, each with its reply channel.
//!
//! 1. A `Proposal` is a command that is to be appended to the log.
//! 2. If the leader must run SQL for it, the proposal becomes a `WriterRequest`. The writer thread
//!    runs the request in the draft (the leader's copy-on-write overlay of the database), which
//!    yields an `ExecutedRequest`.
//! 3. Several executed requests share one `PreparedEntry` with their changed pages.
//! 4. The writer appends that as a `NewEntry`, and responds to the callers once it is applied.
//!
//! The bytes of a write count as in flight until its caller has a response. `SharedState::admit`
//! refuses new writes if too many bytes are in flight or disk space is low.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{SendError, Sender, unbounded};

use super::loads::StagedBody;
use super::requests::{Allowance, Answer, AnswerSender, ProposeError};
use super::sessions::request::SessionRequest;
use super::shared::SharedState;
use super::undo_trimming::UndoTrimming;
use crate::common::memory::{self, Reservation};
use crate::common::os;
use crate::common::settings::StateChange;
use crate::common::stats::{self, Stat};
use crate::engine::files::mark::Restores;
use crate::engine::query::readers::Gone;
use crate::engine::run::outcome::Outcome;
use crate::engine::running::{self, CurrentWork, WorkKind, WorkPhase, WorkSql};
use crate::engine::write::apply::ClientOptions;
use crate::engine::write::drafting::ExistingTables;
use crate::engine::write::idempotency::IdempotencyKey;
use crate::replication::command::sender::WriteSender;
use crate::replication::command::{
    Batch, Command, HEAD_LENGTH, Stamp, Statement, Work, split_user,
};
use crate::replication::raft::{EntryId, Index, Term};
use crate::replication::storage::Entry;

/// A command to append to the log, with its reply channel.
pub(super) struct Proposal {
    /// The command. Its stamp is set when it is proposed.
    pub(super) command: Command,
    /// The encoded entry, with a placeholder for the stamp.
    pub(super) body: Vec<u8>,
    pub(super) reply: ReplyTo,
    /// Keeps the command's detached body (the file that it refers to by SHA-256) alive until the
    /// log entry holds a reference.
    pub(super) staged: Option<Arc<StagedBody>>,
    /// Whether the write may use the reserved disk space.
    pub(super) allowance: Allowance,
}

impl Proposal {
    /// Creates the proposal of a single caller. `payload` is the form of the request that the log
    /// stores.
    pub(super) fn new(
        work: Work,
        payload: &[u8],
        reply: AnswerSender,
        allowance: Allowance,
    ) -> Self {
        let command = Command { stamp: Stamp::default(), work };
        let body = command.encode(payload);
        Self { command, body, reply: ReplyTo::One(reply), staged: None, allowance }
    }

    /// Replaces the changes of an outdated draft with a no-op entry. When the writer applies that
    /// entry, it knows that its database is current and that the requests can run again.
    pub(super) fn discard_draft(&mut self) {
        self.command.work = Work::Read;
        self.body = self.command.encode(b"[]");
        if let ReplyTo::Each(batch) = &mut self.reply {
            batch.is_outdated = true;
        }
    }

    /// Returns the entry that this proposal must directly follow in the log, if there is such a
    /// condition.
    pub(super) fn follows(&self) -> Option<EntryId> {
        self.staged.as_ref()?.follows
    }

    /// Sends an error to the caller, if the caller still waits. Drops the detached body first, so
    /// that the caller holds the last reference and the file is not deleted on this thread.
    pub(super) fn refuse(self, error: ProposeError) {
        drop(self.staged);
        self.reply.send(Err(error));
    }
}

/// What the writer thread runs for a request.
pub(super) enum WriteJob {
    Batch(Arc<Batch>),
    /// An uploaded SQL script of any size.
    Script(Arc<StagedBody>),
    /// Statements of a session, whose state can span requests.
    Call(Arc<SessionRequest>),
    /// A change of the cluster state: users, backup targets, settings or locks.
    State(StateChange),
}

/// A client's request that the leader is to run.
pub(super) struct WriterRequest {
    /// The stamp that the request runs with.
    pub(super) stamp: Stamp,
    pub(super) job: WriteJob,
    /// The request as received.
    pub(super) payload: Vec<u8>,
    pub(super) reply: AnswerSender,
    /// Bytes counted as in flight while the request waits.
    pub(super) bytes: u64,
    pub(super) allowance: Allowance,
    /// Whether the request may trim the undo log to obtain disk space.
    pub(super) undo_use: UndoTrimming,
    pub(super) options: WriteOptions,
    /// The request's item in the list of running work, through which it can be killed.
    pub(super) work: CurrentWork,
}

/// The writer checks whether a client has disconnected only if its write has waited longer than
/// this. Ordinary writes therefore cost no system call, and a client that closes its side of the
/// connection early, as `nc` does, can still write.
const ABANDONED_AFTER: Duration = Duration::from_millis(100);

/// Per-request options for the writer, including the conditions under which a waiting write is
/// dropped instead of run.
#[derive(Clone, Default)]
pub(crate) struct WriteOptions {
    /// The sender of a script or a database file. A batch has its sender in its payload instead.
    pub(crate) upload_sender: Option<WriteSender>,
    /// What a script does if the database has tables.
    pub(crate) existing_tables: ExistingTables,
    /// Whether a script is an ordinary write, which `undo` must not mistake for a restore.
    pub(crate) is_plain_write: bool,
    /// What must still hold when a database file is loaded as an undo.
    pub(crate) undo_basis: Option<UndoBasis>,
    /// Whether the write is a batch of the write queue, which may hold several requests.
    pub(crate) is_queued: bool,
    /// The request is dropped if it has not begun to run by this time.
    pub(crate) begin_by: Option<Instant>,
    /// When the request arrived, and a check of whether its client has disconnected.
    pub(crate) client: Option<(Instant, Gone)>,
    pub(crate) key: Option<Arc<IdempotencyKey>>,
    /// Set for the SQL of a client, as opposed to the server's own.
    pub(crate) client_options: Option<ClientOptions>,
    /// The arrival time, if the request is a barrier: an empty write that only waits for earlier
    /// writes.
    pub(crate) barrier_since: Option<Instant>,
    /// Whether the request writes only locks.
    pub(crate) is_lock_request: bool,
    /// Whether the request may run while other writes are paused, because it is the script for
    /// which they were paused.
    pub(crate) passes_hold: bool,
    /// Whether the request applies the flag `-fk`, which `settings set fk` overrides.
    pub(crate) is_from_flag: bool,
    /// The write also clears the unused space of the database, and gets an entry of its own.
    pub(crate) wipes: bool,
}

/// The facts on which an undo was planned. Its file takes time to check and replicate, so they are
/// compared again when its entry is appended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UndoBasis {
    pub(super) restores: Restores,
    /// The last entry that changed data, or `None` if the user accepts the loss of later writes.
    pub(super) changed: Option<Index>,
}

/// The SQL of a request that changes the cluster's setting `fk`.
pub(super) fn foreign_keys_pragma(is_on: bool) -> &'static str {
    if is_on { "PRAGMA foreign_keys=ON" } else { "PRAGMA foreign_keys=OFF" }
}

impl WriteOptions {
    pub(super) fn setting_foreign_keys(is_on: bool) -> Self {
        let client = ClientOptions { new_foreign_keys: Some(is_on), stops_on_error: false };
        Self { client_options: Some(client), ..Self::default() }
    }

    /// Whether this is a barrier that has waited for more than `ABANDONED_AFTER`, so that every
    /// earlier write will be checked for a disconnected client before it begins.
    pub(super) fn is_old_barrier(&self) -> bool {
        self.barrier_since.is_some_and(|at| os::since(at) > ABANDONED_AFTER)
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.client.as_ref().is_some_and(|(at, gone)| os::since(*at) > ABANDONED_AFTER && gone())
    }
}

impl WriterRequest {
    /// Converts a client's proposal. Panics on any other proposal.
    pub(super) fn new(proposal: Proposal, shared: &SharedState) -> Self {
        let Proposal { command, mut body, reply, staged, allowance } = proposal;
        let ReplyTo::One(reply) = reply else { unreachable!("only a client's request is run") };
        let job = match (command.work, staged) {
            (Work::Batch(batch), _) => WriteJob::Batch(Arc::new(batch)),
            (_, Some(staged)) => WriteJob::Script(staged),
            _ => unreachable!("a text is staged before it is proposed"),
        };
        body.drain(..HEAD_LENGTH);
        let payload = body;
        let bytes = payload.len() as u64;
        shared.add_in_flight(bytes);
        let (stamp, options, work) =
            (Stamp::default(), WriteOptions::default(), waiting_work(&job));
        Self {
            stamp,
            job,
            payload,
            reply,
            bytes,
            allowance,
            undo_use: UndoTrimming::MayShorten,
            options,
            work,
        }
    }

    pub(super) fn for_session(
        session_request: Arc<SessionRequest>,
        reply: AnswerSender,
        undo_use: UndoTrimming,
    ) -> Self {
        let (job, stamp, allowance) =
            (WriteJob::Call(session_request), Stamp::default(), Allowance::Usual);
        let (payload, options, work) = (Vec::new(), WriteOptions::default(), waiting_work(&job));
        Self { stamp, job, payload, reply, bytes: 0, allowance, undo_use, options, work }
    }

    pub(super) fn for_state_change(
        change: StateChange,
        reply: AnswerSender,
        options: WriteOptions,
    ) -> Self {
        let (job, allowance) = (WriteJob::State(change), Allowance::Reserve);
        Self {
            stamp: Stamp::default(),
            job,
            payload: Vec::new(),
            reply,
            bytes: 0,
            allowance,
            undo_use: UndoTrimming::MayShorten,
            options,
            work: None,
        }
    }

    pub(super) fn session_request(&self) -> Option<&SessionRequest> {
        if let WriteJob::Call(session_request) = &self.job { Some(session_request) } else { None }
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

    /// Returns the name of the user who sent the request, if one is recorded.
    pub(super) fn user(&self) -> Option<String> {
        let name = split_user(&self.payload).1.filter(|name| !name.is_empty());
        let recorded = || name.map(|bytes| String::from_utf8_lossy(bytes).into());
        self.session_request()
            .map_or_else(recorded, |session_request| session_request.token.sender.user.clone())
    }

    pub(super) fn is_killed(&self) -> bool {
        self.work.as_ref().is_some_and(|work| work.is_killed())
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
        shared.remove_in_flight(self.bytes);
        // The caller may have stopped waiting.
        drop(self.reply.send(Err(error)));
    }
}

/// Marks the current thread's item in the list of running work as waiting for the writer, and
/// returns that item.
fn waiting_work(job: &WriteJob) -> CurrentWork {
    let work = running::current()?;
    let mut facts = work.facts();
    facts.phase = WorkPhase::Waiting;
    match (job, facts.kind) {
        (WriteJob::Batch(batch), WorkKind::Write) => {
            facts.sql = WorkSql::Batch(Arc::downgrade(batch));
        }
        (WriteJob::Call(request), _) if request.opens_transaction() => {
            facts.kind = WorkKind::Transaction;
        }
        (WriteJob::Call(_), WorkKind::Query) => facts.kind = WorkKind::Write,
        _ => {}
    }
    drop(facts);
    Some(work)
}

/// A request that has run, with the outcomes to return if its entry is committed.
pub(super) struct ExecutedRequest {
    pub(super) request: WriterRequest,
    pub(super) outcomes: Vec<Outcome>,
}

impl ExecutedRequest {
    /// Returns the memory that the results occupy, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let batch_bytes = || self.outcomes.iter().map(Outcome::bytes).sum();
        self.request.session_request().map_or_else(batch_bytes, SessionRequest::result_bytes)
    }
}

/// An entry ready to be proposed, with the requests that produced it.
pub(super) struct PreparedEntry {
    pub(super) command: Command,
    pub(super) body: Vec<u8>,
    pub(super) ran: Vec<ExecutedRequest>,
}

impl PreparedEntry {
    /// Creates an entry that holds no SQL. Its stamp is set when it is proposed.
    pub(super) fn new(work: Work, ran: Vec<ExecutedRequest>) -> Self {
        let command = Command { stamp: Stamp::default(), work };
        Self { body: command.encode(&[]), command, ran }
    }
}

/// The requests of an in-flight entry.
pub(super) struct ExecutedBatch {
    pub(super) ran: Vec<ExecutedRequest>,
    /// Counts this entry in `Writer::in_flight` until it is applied.
    pub(super) under_way: Option<Arc<()>>,
    /// The only term in which the entry may be proposed.
    pub(super) required_term: Option<Term>,
    /// The draft was not based on the end of the log, so the entry is empty and the requests must
    /// run again.
    pub(super) is_outdated: bool,
    /// Reserves the memory of the outcomes in the memory budget.
    pub(super) _memory: Reservation,
}

impl ExecutedBatch {
    /// Sends each caller its own outcomes, or the error.
    pub(super) fn answer(self, result: &Result<Answer, ProposeError>) {
        for ExecutedRequest { request, outcomes } in self.ran {
            let response = result.as_ref().map(|answer| Answer { index: answer.index, outcomes });
            drop(request.reply.send(response.map_err(ProposeError::clone)));
        }
    }
}

/// An entry to append, or one read back from the log.
pub(super) struct NewEntry {
    pub(super) entry: Entry,
    /// Whether this node proposed the entry. If so, it counts as in flight until `end_in_flight`.
    pub(super) is_local: bool,
    /// Set on the leader while a caller waits for the outcome.
    pub(super) waiting: Option<PendingReply>,
}

impl NewEntry {
    /// Fails an entry that was not written locally. Peers may already have received it.
    pub(super) fn refuse(self, shared: &SharedState, reason: &str) {
        self.end_in_flight(shared);
        if let Some(waiting) = self.waiting {
            waiting.answer(Err(if shared.consensus.replication.get().has_others {
                let text =
                    format!("{reason}; other nodes may have written it, so the outcome is unknown");
                ProposeError::OutcomeUnknown(text)
            } else {
                ProposeError::NoRoom(reason.to_owned())
            }));
        }
    }

    /// Drops the entry and reports an unknown outcome.
    pub(super) fn give_up(mut self, shared: &SharedState, reason: &str) {
        self.end_in_flight(shared);
        self.stop_waiting(reason);
    }

    /// Reports an unknown outcome but keeps the entry, which may still be applied.
    pub(super) fn stop_waiting(&mut self, reason: &str) {
        if let Some(waiting) = self.waiting.take() {
            waiting.answer(Err(ProposeError::OutcomeUnknown(reason.to_owned())));
        }
    }

    /// Stops counting the entry as in flight.
    pub(super) fn end_in_flight(&self, shared: &SharedState) {
        if self.is_local {
            shared.remove_in_flight(self.entry.body.len() as u64);
        }
    }
}

/// An entry's parsed command and its reply channel.
pub(super) struct PendingReply {
    pub(super) command: Command,
    pub(super) reply: ReplyTo,
    /// Keeps the command's detached body until the log entry holds a reference.
    pub(super) staged: Option<Arc<StagedBody>>,
}

impl PendingReply {
    pub(super) fn answer(self, result: Result<Answer, ProposeError>) {
        drop(self.staged);
        self.reply.send(result);
    }
}

/// The callers waiting for an entry.
pub(super) enum ReplyTo {
    /// One caller, which gets the entry's outcome.
    One(AnswerSender),
    /// The callers whose requests produced the entry.
    Each(ExecutedBatch),
}

impl ReplyTo {
    /// Sends the result to every caller that still waits.
    pub(super) fn send(self, result: Result<Answer, ProposeError>) {
        match self {
            Self::One(reply) => drop(reply.send(result)),
            Self::Each(batch) => batch.answer(&result),
        }
    }
}

/// Limit on the bytes of unapplied writes, so that a stalled disk cannot exhaust memory.
pub(super) const BYTES_IN_FLIGHT_MAX: u64 = 512 << 20;

/// With fewer callers than this, the writer responds faster itself than through `AnswerQueue`.
const CALLERS_MIN: usize = 8;

/// With smaller changes per caller, the CPU cores are the bottleneck rather than the writer thread,
/// so `AnswerQueue` is not used.
const BYTES_PER_CALLER_MIN: usize = 512;

impl SharedState {
    /// Like `admit_bytes`, but always admits a proposal that must follow a specific entry.
    pub(super) fn admit(&self, proposal: &Proposal) -> Result<(), ProposeError> {
        if proposal.follows().is_some() {
            return Ok(());
        }
        self.admit_bytes(proposal.body.len() as u64, proposal.allowance)
    }

    /// Checks whether a write of `write_bytes` may be accepted now. Fails during a rebuild of the
    /// database, if too many bytes are in flight, or if the leader's disk space is low even without
    /// the undo log.
    pub(super) fn admit_bytes(
        &self,
        write_bytes: u64,
        allowance: Allowance,
    ) -> Result<(), ProposeError> {
        if self.rebuild.get().is_running {
            let text = "this node rebuilds its database after damage; try again later";
            return Err(ProposeError::NotReady(text.to_owned()));
        }
        let bytes = self.bytes_in_flight() + write_bytes;
        // A separate limit is needed because writes whose callers have given up no longer hold any
        // of the memory budget.
        let bytes_max = BYTES_IN_FLIGHT_MAX.min(memory::shares().requests.bytes());
        if bytes > bytes_max && bytes > write_bytes || bytes > BYTES_IN_FLIGHT_MAX {
            return Err(ProposeError::Refused(format!(
                "more than {bytes_max} bytes of writes wait for the disk; try again later"
            )));
        }
        if allowance == Allowance::Usual
            && self.consensus.is_leading()
            && let Some(reason) = self.writer.disk_space().refusal(bytes)
            && self.writer.disk_space_without_undo().refusal(bytes).is_some()
        {
            stats::add(Stat::NoRoom, 1);
            return Err(ProposeError::NoRoom(reason));
        }
        Ok(())
    }
}

/// The queue of the `answers` thread, which sends the results of a large entry to its callers
/// concurrently with the writer. Waking a caller costs a system call and often the CPU core, which
/// for 64 callers adds up to a fifth of the writer's time.
///
/// The thread exits when the queue is dropped. Each caller has at most one request in the queue.
pub(super) struct AnswerQueue(Option<Sender<(ExecutedBatch, Answer)>>);

impl AnswerQueue {
    /// Starts the thread. If no thread can be used, the writer responds to all callers itself.
    pub(super) fn start() -> Self {
        let (queue, queued) = unbounded::<(ExecutedBatch, Answer)>();
        let answer = move || queued.iter().for_each(|(batch, answer)| batch.answer(&Ok(answer)));
        // `patience` returns zero in the single-threaded simulation, which must start no thread.
        let may_wait = !os::patience(Duration::MAX).is_zero();
        Self((may_wait && os::spawn_small("answers", answer).is_ok()).then_some(queue))
    }

    /// Responds to the callers of an entry whose size is `bytes`.
    pub(super) fn send(&self, waiting: PendingReply, answer: Answer, bytes: usize) {
        match (&self.0, waiting) {
            (Some(queue), PendingReply { reply: ReplyTo::Each(mut batch), staged: None, .. })
                if (CALLERS_MIN..=bytes / BYTES_PER_CALLER_MIN).contains(&batch.ran.len()) =>
            {
                batch.under_way = None;
                if let Err(SendError((batch, answer))) = queue.send((batch, answer)) {
                    batch.answer(&Ok(answer));
                }
            }
            (_, waiting) => waiting.answer(Ok(answer)),
        }
    }
}

/// Returns the batch and the log payload for a statement that the node itself issues. `sql` must
/// not need escaping in JSON.
pub(super) fn internal_statement(sql: &str) -> (Batch, Vec<u8>) {
    let batch = Batch { statements: vec![Statement::plain(sql)], ..Batch::default() };
    (batch, format!("[\"{sql}\"]").into_bytes())
}
