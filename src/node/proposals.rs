//! A log entry that this node proposes, with the callers that wait for it.
//!
//! A `Proposal` is the last of a write's three forms, after the request (`WriteRequest`) and the
//! draft (`Drafted`). Several requests usually share one. Entries that need no SQL, such as a load,
//! begin in this form. Raft gives a proposal its index, the writer appends it to the log as a
//! `NewEntry`, and its callers get their responses once it is applied.
//!
//! The bytes of a write count as in flight until its caller has a response. `SharedState::admit`
//! refuses new writes if too many bytes are in flight or disk space is low.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{SendError, Sender, unbounded};

use super::loads::StagedBody;
use super::requests::{Allowance, Answer, AnswerSender, ProposeError};
use super::sessions::request::SessionRequest;
use super::shared::SharedState;
use super::write_request::WriteRequest;
use crate::common::memory::{self, Reservation};
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::run::outcome::Outcome;
use crate::replication::command::{Command, Stamp, Work};
use crate::replication::raft::{EntryId, Term};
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

/// A request that has run, with the outcomes to return if its entry is committed.
pub(super) struct ExecutedRequest {
    pub(super) request: WriteRequest,
    pub(super) outcomes: Vec<Outcome>,
}

impl ExecutedRequest {
    /// Returns the memory that the results occupy, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let batch_bytes = || self.outcomes.iter().map(Outcome::bytes).sum();
        self.request.session_request().map_or_else(batch_bytes, SessionRequest::result_bytes)
    }
}

/// The requests of an in-flight entry.
pub(super) struct ExecutedBatch {
    pub(super) ran: Vec<ExecutedRequest>,
    /// Counts this entry in `Proposer::in_flight` until it is applied.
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
