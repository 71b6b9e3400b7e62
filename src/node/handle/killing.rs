//! Kills running work, such as a statement or a transaction, at a user's request.
//!
//! A kill sets a flag on the work's `RunningWork` record, then wakes whichever thread may be
//! waiting on its behalf. The free functions are called by the thread that has submitted a write,
//! so that it notices a kill. Work can no longer be killed once it has begun to commit.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use crate::engine::running::{self, KillCause, KillOutcome, RunningWork, WorkList, WorkPhase};
use crate::node::messages::{NodeChannels, WriterMessage};
use crate::node::requests::{Answer, ProposeError};
use crate::node::sessions::table::Sessions;
use crate::node::shared::SharedState;

/// How long killed work may take to end by itself. After that, its connection is closed if the work
/// is blocked on that connection.
const WAKE_AFTER: Duration = Duration::from_millis(300);

/// How long a kill waits for the work to end. A single SQLite step or a disk operation can take
/// longer.
const END_WAIT_MAX: Duration = Duration::from_secs(1);

const POLL_EVERY: Duration = Duration::from_millis(2);

/// Lists the running work, and kills it.
pub(crate) struct WorkControl {
    shared: Arc<SharedState>,
    /// The queue of the writer thread.
    writer: Sender<WriterMessage>,
    sessions: Arc<Sessions>,
}

impl WorkControl {
    pub(super) fn new(channels: &NodeChannels) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            writer: channels.writer_queue.clone(),
            sessions: Arc::clone(&channels.sessions),
        }
    }

    pub(crate) fn running(&self) -> &WorkList {
        &self.shared.running
    }

    /// Kills `work` and waits briefly for it to end. Killed work never commits, even if it ends
    /// later.
    pub(crate) fn kill(&self, work: &RunningWork, cause: KillCause) -> KillOutcome {
        let (outcome, began) = (self.running().kill(work, cause), Instant::now());
        if outcome != KillOutcome::Killed {
            return outcome;
        }
        // Wake the writer thread, which may be asleep with an open transaction.
        let reply = crossbeam_channel::bounded(1).0;
        self.writer.try_send(WriterMessage::Ping { reply }).ok();
        while self.running().all().iter().any(|other| other.id == work.id) {
            let waited = began.elapsed();
            self.sessions.drop_killed();
            self.shared.writer.wake_all();
            let facts = work.facts();
            if facts.phase == WorkPhase::Running || waited >= WAKE_AFTER {
                facts.waker.iter().for_each(|wake| wake(facts.phase));
            }
            drop(facts);
            if waited >= END_WAIT_MAX {
                break;
            }
            std::thread::sleep(POLL_EVERY);
        }
        outcome
    }
}

/// Marks this thread's work as committing, or fails if it was killed. Used for entries that the
/// writer thread does not create.
pub(super) fn begin_commit() -> Result<(), ProposeError> {
    running::with_current(RunningWork::begin_commit);
    running::refusal().map_or(Ok(()), |reason| Err(ProposeError::killed(reason)))
}

/// Fails if this thread's work was killed, which ends its wait. Work that still occupies the writer
/// thread keeps waiting, so that it stays in the list of running work.
pub(super) fn check_waiting() -> Result<(), ProposeError> {
    match running::refusal() {
        Some(reason)
            if running::with_current(|work| work.facts().phase) != Some(WorkPhase::Writing) =>
        {
            Err(ProposeError::killed(reason))
        }
        _ => Ok(()),
    }
}

/// Updates this thread's work with the writer's answer, and returns the answer. A refused write
/// becomes killable again, because it may be resubmitted.
pub(super) fn record_answer(answer: Result<Answer, ProposeError>) -> Result<Answer, ProposeError> {
    running::with_current(|work| {
        work.facts().phase = WorkPhase::Running;
        if !matches!(answer, Ok(_) | Err(ProposeError::OutcomeUnknown(_))) {
            work.cancel_commit();
        }
    });
    answer
}
