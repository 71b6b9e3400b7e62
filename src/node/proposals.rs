//! A write on its way from the caller to the log, together with the channel for its answer.
//!
//! A `Proposal` becomes a `Request` if the leader has to run SQL for it. The results of several
//! requests share one `NewEntry`. Their bytes count as in flight until the callers have an answer.

use std::sync::Arc;

use super::board::Board;
use super::clocks;
use super::loads::Staged;
use super::requests::{Allowance, Answer, AnswerSender, ProposeError};
use crate::command::{Batch, Command, HEAD_LENGTH, Stamp, Work};
use crate::db::outcome::Outcome;
use crate::stats::{self, Stat};
use crate::storage::Entry;

/// A command on its way into the log, with whoever waits for it.
pub(super) struct Proposal {
    /// What to do; its stamp is filled in here.
    pub(super) command: Command,
    /// The entry's body, with room for the stamp.
    pub(super) body: Vec<u8>,
    /// Gets the outcome, or why there is none.
    pub(super) reply: Reply,
    /// Keeps the detached body that the command names until the entry itself does.
    pub(super) staged: Option<Arc<Staged>>,
    /// Whether it may be let in when there is little room on the disk.
    pub(super) allowance: Allowance,
}

impl Proposal {
    /// Whoever proposed may have given up. Lets go of the body first, while they hold it too:
    /// the last one removes a file.
    pub(super) fn refuse(self, error: ProposeError) {
        drop(self.staged);
        self.reply.give(Err(error));
    }
}

/// What a client asks for.
pub(super) enum Job {
    Batch(Batch),
    /// A text of any size.
    Script(Arc<Staged>),
}

/// A client's request that the leader is to run.
pub(super) struct Request {
    /// Given by the consensus thread, which may have set time back.
    pub(super) given: Option<Stamp>,
    /// With which it is run.
    pub(super) stamp: Stamp,
    pub(super) job: Job,
    /// As it came in.
    pub(super) payload: Vec<u8>,
    pub(super) reply: AnswerSender,
    /// Bytes that it counts for while it waits.
    pub(super) bytes: u64,
}

impl Request {
    /// What is to be run for a proposal.
    ///
    /// # Panics
    /// When that is no client's.
    pub(super) fn new(proposal: Proposal, given: Option<Stamp>, board: &Board) -> Self {
        let Proposal { command, mut body, reply, staged, .. } = proposal;
        let Reply::One(reply) = reply else { unreachable!("only a client's request is run") };
        let job = match (command.work, staged) {
            (Work::Batch(batch), _) => Job::Batch(batch),
            (_, Some(staged)) => Job::Script(staged),
            _ => unreachable!("a text is staged before it is proposed"),
        };
        let payload = body.split_off(HEAD_LENGTH);
        let bytes = payload.len() as u64;
        board.add_in_flight(bytes);
        let stamp = given.unwrap_or_default();
        Self { given, stamp, job, payload, reply, bytes }
    }

    /// Says that it was not done.
    pub(super) fn refuse(self, board: &Board, error: ProposeError) {
        board.settle(self.bytes);
        // Whoever asked may have given up.
        drop(self.reply.send(Err(error)));
    }
}

/// One that was run, and what came of it, should its entry be committed.
pub(super) struct Ran {
    pub(super) request: Request,
    pub(super) outcomes: Vec<Outcome>,
}

/// Requests whose entry is under way.
pub(super) struct Runs {
    pub(super) ran: Vec<Ran>,
    /// Held by each of those entries, to count them.
    pub(super) _under_way: Arc<()>,
}

impl Runs {
    /// Tells everybody what came of it.
    pub(super) fn answer(self, result: &Result<Answer, ProposeError>) {
        for Ran { request, outcomes } in self.ran {
            let own = match result {
                Ok(answer) => Ok(Answer { index: answer.index, outcomes }),
                Err(error) => Err(error.clone()),
            };
            drop(request.reply.send(own));
        }
    }
}

/// An entry to append, or one read back from the log.
pub(super) struct NewEntry {
    pub(super) entry: Entry,
    /// Proposed by this node, and counted as in flight until it is settled.
    pub(super) is_own: bool,
    /// On the leader: the parsed command and whoever waits for its outcome.
    pub(super) waiting: Option<Waiting>,
}

impl NewEntry {
    /// Says that it was not written. It may have been sent to others before that was known.
    pub(super) fn refuse(self, board: &Board, why: &str) {
        self.settle(board);
        if let Some(waiting) = self.waiting {
            waiting.answer(Err(if board.needs().has_others {
                let text = format!("{why}; other nodes may have written it, so it may be done yet");
                ProposeError::OutcomeUnknown(text)
            } else {
                ProposeError::NoRoom(why.to_owned())
            }));
        }
    }

    /// Says that nobody knows what becomes of it.
    pub(super) fn give_up(mut self, board: &Board, why: &str) {
        self.settle(board);
        self.stop_waiting(why);
    }

    /// The same, though it may be applied here yet.
    pub(super) fn stop_waiting(&mut self, why: &str) {
        if let Some(waiting) = self.waiting.take() {
            waiting.answer(Err(ProposeError::OutcomeUnknown(why.to_owned())));
        }
    }

    /// It is not in flight any more.
    pub(super) fn settle(&self, board: &Board) {
        if self.is_own {
            board.settle(self.entry.body.len() as u64);
        }
    }
}

/// The parsed command of an entry and whoever waits for its outcome.
pub(super) struct Waiting {
    pub(super) command: Command,
    pub(super) reply: Reply,
    /// The body that the command names, until the entry in the log does.
    pub(super) staged: Option<Arc<Staged>>,
}

impl Waiting {
    /// Gives the outcome.
    pub(super) fn answer(self, result: Result<Answer, ProposeError>) {
        drop(self.staged);
        self.reply.give(result);
    }
}

/// Who waits.
pub(super) enum Reply {
    /// Somebody who is told the outcome of the entry.
    One(AnswerSender),
    /// Those whose requests were run for it.
    Each(Runs),
}

impl Reply {
    /// Tells everybody; whoever waited may have given up.
    pub(super) fn give(self, result: Result<Answer, ProposeError>) {
        match self {
            Self::One(reply) => drop(reply.send(result)),
            Self::Each(runs) => runs.answer(&result),
        }
    }
}

/// Bytes of writes that are not applied yet, above which others are refused: a disk that stalls must
/// not fill the memory with what waits for it.
pub(super) const BYTES_IN_FLIGHT_MAX: u64 = 512 << 20;

impl Board {
    /// Milliseconds since 1970, by the own clock or, where that is wrong, by the others'.
    pub(super) fn now(&self) -> i64 {
        let own = clocks::own();
        self.clock().map_or(own, |reading| reading.correct(own))
    }

    /// Lets a write in, or says why not.
    pub(super) fn admit(&self, proposal: &Proposal) -> Result<(), ProposeError> {
        let bytes = self.bytes_in_flight() + proposal.body.len() as u64;
        if bytes > BYTES_IN_FLIGHT_MAX {
            return Err(ProposeError::Refused(format!(
                "more than {BYTES_IN_FLIGHT_MAX} bytes of writes wait for the disk; try again later"
            )));
        }
        if proposal.allowance == Allowance::Usual
            && self.is_leading()
            && let Some(why) = self.room().refusal(bytes)
        {
            stats::add(Stat::NoRoom, 1);
            return Err(ProposeError::NoRoom(why));
        }
        Ok(())
    }
}
