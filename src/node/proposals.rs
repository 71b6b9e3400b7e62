//! A write on its way from the caller to the log, together with the channel for its answer.
//!
//! A `Proposal` becomes a `WriterRequest` if the leader has to run SQL for it. The results of
//! several requests share one `NewEntry`. Their bytes count as in flight until the callers have an
//! answer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{SendError, Sender, unbounded};

use super::loads::StagedBody;
use super::past_terms;
use super::requests::{Allowance, Answer, AnswerSender, ProposeError};
use super::sessions::request::SessionRequest;
use super::shared::SharedState;
use crate::command::sender::WriteSender;
use crate::command::{Batch, Command, HEAD_LENGTH, Stamp, Statement, Work, split_user};
use crate::db::idempotency::IdempotencyKey;
use crate::db::outcome::Outcome;
use crate::db::readers::Gone;
use crate::db::report::RequestReport;
use crate::db::running::{self, CurrentWork, WorkKind, WorkPhase, WorkSql};
use crate::memory::{self, Reservation};
use crate::os::{self, PastUse};
use crate::raft::{EntryId, Term};
use crate::settings::StateChange;
use crate::stats::{self, Stat};
use crate::storage::Entry;

/// A command to append to the log, with its reply channel.
pub(super) struct Proposal {
    /// The command. Its stamp is set when it is proposed.
    pub(super) command: Command,
    /// The encoded entry, with a placeholder for the stamp.
    pub(super) body: Vec<u8>,
    pub(super) reply: ReplyTo,
    /// Keeps the command's detached body until the log entry holds a reference.
    pub(super) staged: Option<Arc<StagedBody>>,
    pub(super) allowance: Allowance,
}

impl Proposal {
    /// The proposal of one caller. `payload` is what the log keeps of its request.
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

    /// Replaces the changes of an outdated draft with an entry that changes nothing. Applying that
    /// entry tells the writer that the database is current, and that the requests can run again.
    pub(super) fn discard_draft(&mut self) {
        self.command.work = Work::Read;
        self.body = self.command.encode(b"[]");
        if let ReplyTo::Each(batch) = &mut self.reply {
            batch.is_outdated = true;
        }
    }

    /// The entry that must be the last one in the log.
    pub(super) fn follows(&self) -> Option<EntryId> {
        self.staged.as_ref()?.follows
    }

    /// Sends an error to the caller, if it still waits. Drops the body first, so that the caller
    /// holds the last reference and the file is not deleted on this thread.
    pub(super) fn refuse(self, error: ProposeError) {
        drop(self.staged);
        self.reply.send(Err(error));
    }
}

pub(super) enum WriteJob {
    Batch(Arc<Batch>),
    /// An uploaded SQL script of any size.
    Script(Arc<StagedBody>),
    /// Steps of a session.
    Call(Arc<SessionRequest>),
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
    pub(super) past_use: PastUse,
    pub(super) options: WriteOptions,
    pub(super) work: CurrentWork,
}

/// A write that has waited less begins unchecked. So ordinary writes cost no system call, and a
/// client that closes its side of the connection early, as `nc` does, still writes.
const ABANDONED_AFTER: Duration = Duration::from_millis(100);

/// The conditions under which a queued write is dropped instead of run.
#[derive(Clone, Default)]
pub(crate) struct WriteOptions {
    /// Who has sent a script or a database file. A batch has it in its payload.
    pub(crate) upload_sender: Option<WriteSender>,
    /// Whether it is a batch of the queue, which may hold several requests.
    pub(crate) is_queued: bool,
    /// The request is dropped if it still waits to run then.
    pub(crate) begin_by: Option<Instant>,
    /// When the request arrived, and whether its client has gone.
    pub(crate) client: Option<(Instant, Gone)>,
    pub(crate) key: Option<Arc<IdempotencyKey>>,
    pub(crate) report: Option<Arc<RequestReport>>,
    /// When it arrived, if it is a barrier: an empty write that only waits for the earlier ones.
    pub(crate) barrier_since: Option<Instant>,
    /// Whether it writes only locks.
    pub(crate) is_lock_request: bool,
    /// Whether it is the script for which other writes may be waiting.
    pub(crate) passes_hold: bool,
}

impl WriteOptions {
    /// Whether it is a barrier, and all writes before it will be checked before they begin.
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
            past_use: past_terms::past_use(),
            options,
            work,
        }
    }

    pub(super) fn of_session(session_request: Arc<SessionRequest>, reply: AnswerSender) -> Self {
        let (job, stamp, allowance) =
            (WriteJob::Call(session_request), Stamp::default(), Allowance::Usual);
        let (payload, options, work) = (Vec::new(), WriteOptions::default(), waiting_work(&job));
        Self {
            stamp,
            job,
            payload,
            reply,
            bytes: 0,
            allowance,
            past_use: past_terms::past_use(),
            options,
            work,
        }
    }

    pub(super) fn of_state(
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
            past_use: PastUse::MayShorten,
            options,
            work: None,
        }
    }

    pub(super) fn session_request(&self) -> Option<&SessionRequest> {
        if let WriteJob::Call(session_request) = &self.job { Some(session_request) } else { None }
    }

    /// The only term in which it may commit, if it has a ticket.
    pub(super) fn ticket_term(&self) -> Option<Term> {
        Some(self.session_request()?.ticket.as_ref()?.term)
    }

    /// Whether it belongs to a transaction that is open in the draft, or was.
    pub(super) fn continues(&self) -> bool {
        self.session_request().is_some_and(|session_request| session_request.call.continues)
    }

    pub(super) fn user(&self) -> Option<String> {
        let name = split_user(&self.payload).1.filter(|name| !name.is_empty());
        let recorded = || name.map(|it| String::from_utf8_lossy(it).into());
        self.session_request()
            .map_or_else(recorded, |session_request| session_request.token.sender.user.clone())
    }

    pub(super) fn is_killed(&self) -> bool {
        self.work.as_ref().is_some_and(|work| work.is_killed())
    }

    /// Returns false if it is killed. Otherwise its entry may be proposed.
    pub(super) fn begin_commit(&self) -> bool {
        self.work.as_ref().is_none_or(|work| work.begin_commit())
    }

    /// Lets it be killed again, because no entry of it has had an effect.
    pub(super) fn cancel_commit(&self, phase: WorkPhase) {
        if let Some(work) = &self.work {
            work.facts().phase = phase;
            work.cancel_commit();
        }
    }

    pub(super) fn refuse_killed(self, shared: &SharedState) {
        let why = self.work.as_ref().and_then(|work| work.refusal());
        self.refuse(shared, ProposeError::Refused(why.unwrap_or_default()));
    }

    /// Answers a request that has committed nothing.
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

/// Shows that this thread's work waits for the writer.
fn waiting_work(job: &WriteJob) -> CurrentWork {
    let work = running::current()?;
    let mut facts = work.facts();
    facts.phase = WorkPhase::Waiting;
    match (job, facts.kind) {
        (WriteJob::Batch(batch), WorkKind::Write) => {
            facts.sql = WorkSql::Batch(Arc::downgrade(batch));
        }
        (WriteJob::Call(request), _) if request.opens() => facts.kind = WorkKind::Transaction,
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
    /// The memory of its results.
    pub(super) fn bytes(&self) -> u64 {
        let of_batch = || self.outcomes.iter().map(Outcome::bytes).sum();
        self.request.session_request().map_or_else(of_batch, SessionRequest::result_bytes)
    }
}

/// An entry ready to be proposed, with the requests that produced it.
pub(super) struct PreparedEntry {
    pub(super) command: Command,
    pub(super) body: Vec<u8>,
    pub(super) ran: Vec<ExecutedRequest>,
}

/// The requests of an in-flight entry.
pub(super) struct ExecutedBatch {
    pub(super) ran: Vec<ExecutedRequest>,
    /// Counts this entry in `Writer::under_way` until it is applied.
    pub(super) under_way: Option<Arc<()>>,
    /// The only term in which its entry may be proposed.
    pub(super) required_term: Option<Term>,
    /// Its draft did not fit the log, so its entry is empty and the requests must run again.
    pub(super) is_outdated: bool,
    /// The memory of the outcomes.
    pub(super) _memory: Reservation,
}

impl ExecutedBatch {
    /// Sends each caller its own outcomes, or the error.
    pub(super) fn answer(self, result: &Result<Answer, ProposeError>) {
        for ExecutedRequest { request, outcomes } in self.ran {
            let own = result.as_ref().map(|answer| Answer { index: answer.index, outcomes });
            drop(request.reply.send(own.map_err(ProposeError::clone)));
        }
    }
}

/// An entry to append, or one read back from the log.
pub(super) struct NewEntry {
    pub(super) entry: Entry,
    /// Proposed by this node, and counted as in flight until `end_in_flight`.
    pub(super) is_own: bool,
    /// Set on the leader while a caller waits for the outcome.
    pub(super) waiting: Option<PendingReply>,
}

impl NewEntry {
    /// Fails an entry that was not written locally. Peers may already have received it.
    pub(super) fn refuse(self, shared: &SharedState, why: &str) {
        self.end_in_flight(shared);
        if let Some(waiting) = self.waiting {
            waiting.answer(Err(if shared.consensus.replication.get().has_others {
                let text = format!("{why}; other nodes may have written it, so it may be done yet");
                ProposeError::OutcomeUnknown(text)
            } else {
                ProposeError::NoRoom(why.to_owned())
            }));
        }
    }

    /// Drops the entry and reports an unknown outcome.
    pub(super) fn give_up(mut self, shared: &SharedState, why: &str) {
        self.end_in_flight(shared);
        self.stop_waiting(why);
    }

    /// Reports an unknown outcome but keeps the entry, which may still be applied.
    pub(super) fn stop_waiting(&mut self, why: &str) {
        if let Some(waiting) = self.waiting.take() {
            waiting.answer(Err(ProposeError::OutcomeUnknown(why.to_owned())));
        }
    }

    /// Stops counting the entry as in flight.
    pub(super) fn end_in_flight(&self, shared: &SharedState) {
        if self.is_own {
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
            Self::Each(runs) => runs.answer(&result),
        }
    }
}

/// Limit on the bytes of unapplied writes, so that a stalled disk cannot exhaust memory.
pub(super) const BYTES_IN_FLIGHT_MAX: u64 = 512 << 20;

/// Fewer callers are answered sooner by the writer itself.
const CALLERS_MIN: usize = 8;

/// With smaller changes for each caller, the cores are the limit and not the writer.
const BYTES_PER_CALLER_MIN: usize = 512;

impl SharedState {
    pub(super) fn admit(&self, proposal: &Proposal) -> Result<(), ProposeError> {
        if proposal.follows().is_some() {
            return Ok(());
        }
        self.admit_bytes(proposal.body.len() as u64, proposal.allowance)
    }

    pub(super) fn admit_bytes(&self, own: u64, allowance: Allowance) -> Result<(), ProposeError> {
        if self.rebuild.get().is_running {
            let text = "this node rebuilds its database after damage; try again later";
            return Err(ProposeError::NotReady(text.to_owned()));
        }
        let bytes = self.bytes_in_flight() + own;
        // Writes whose callers have given up hold no part of the budget any more.
        let bytes_max = BYTES_IN_FLIGHT_MAX.min(memory::shares().requests.bytes());
        if bytes > bytes_max && bytes > own || bytes > BYTES_IN_FLIGHT_MAX {
            return Err(ProposeError::Refused(format!(
                "more than {bytes_max} bytes of writes wait for the disk; try again later"
            )));
        }
        if allowance == Allowance::Usual
            && self.consensus.is_leading()
            && let Some(why) = self.writer.disk_space().refusal(bytes)
            && self.writer.disk_space_without_past().refusal(bytes).is_some()
        {
            stats::add(Stat::NoRoom, 1);
            return Err(ProposeError::NoRoom(why));
        }
        Ok(())
    }
}

/// Gives the callers of a large entry their results, on a thread beside the writer. Waking a caller
/// costs a system call, and often the core. For 64 callers that is a fifth of the writer's time.
///
/// This is the queue of the thread, which ends with it. Each caller has at most one request in it.
pub(super) struct AnswerQueue(Option<Sender<(ExecutedBatch, Answer)>>);

impl AnswerQueue {
    /// Without a thread, the writer answers all callers.
    pub(super) fn start() -> Self {
        let (queue, queued) = unbounded::<(ExecutedBatch, Answer)>();
        let answer = move || queued.iter().for_each(|(runs, answer)| runs.answer(&Ok(answer)));
        let may_wait = !os::patience(Duration::MAX).is_zero();
        Self((may_wait && os::spawn("answers", answer).is_ok()).then_some(queue))
    }

    /// Answers the callers of an entry of so many bytes.
    pub(super) fn send(&self, waiting: PendingReply, answer: Answer, bytes: usize) {
        match (&self.0, waiting) {
            (Some(queue), PendingReply { reply: ReplyTo::Each(mut runs), staged: None, .. })
                if (CALLERS_MIN..=bytes / BYTES_PER_CALLER_MIN).contains(&runs.ran.len()) =>
            {
                runs.under_way = None;
                if let Err(SendError((runs, answer))) = queue.send((runs, answer)) {
                    runs.answer(&Ok(answer));
                }
            }
            (_, waiting) => waiting.answer(Ok(answer)),
        }
    }
}

/// A statement that the node runs by itself, and its payload. It must need no escape in JSON.
pub(super) fn own_statement(sql: &str) -> (Batch, Vec<u8>) {
    let batch = Batch { statements: vec![Statement::plain(sql)], ..Batch::default() };
    (batch, format!("[\"{sql}\"]").into_bytes())
}
