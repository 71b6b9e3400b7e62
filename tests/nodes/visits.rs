//! One request of a session. It does what `Handle::run_steps` does, and polls where that waits.

use std::sync::Arc;

use crossbeam_channel::{Receiver, bounded};

use crate::db::session::SessionStep;
use crate::db::session_step::ResultBudget;
use crate::memory::MemoryTimeout;
use crate::node::handle::Inner;
use crate::node::messages::Event;
use crate::node::requests::{AnswerReceiver, ProposeError, ReadError};
use crate::node::sessions::errand::{Errand, Sender};
use crate::node::sessions::session::Session;
use crate::node::sessions::session::{Need, Progress, SessionError, Visit};
use crate::raft::Index;

enum Wait {
    ReadIndex(Receiver<Index>),
    Applied(Index),
    Writer(Arc<Errand>, AnswerReceiver),
}

pub(super) struct Request {
    /// The place of the node that runs it.
    pub(super) at: usize,
    pub(super) session: Session,
    pub(super) progress: Progress,
    visit: Visit,
    wait: Option<Wait>,
    /// The entry that the writer's last answer has waited for, or 0. `None` without an answer.
    pub(super) entry: Option<Index>,
}

impl Request {
    pub(super) fn new(at: usize, session: Session, steps: Vec<SessionStep>) -> Self {
        let visit = Visit {
            sender: Sender { user: None, address: ([127, 0, 0, 1], 0).into() },
            may_write: true,
            gone: Arc::new(|| false),
            patience: MemoryTimeout::DEFAULT,
            query_time_max: None,
            instructions_max: 0,
            results: ResultBudget::default(),
            is_fresh: false,
            has_committed: false,
            held: None,
        };
        Self { at, session, progress: Progress::new(steps), visit, wait: None, entry: None }
    }

    /// Goes on as far as it can. Returns whether all steps are done.
    pub(super) fn poll(&mut self, inner: &Inner) -> Result<bool, SessionError> {
        let Inner { board, readers, .. } = inner;
        while self.end_wait(inner)? {
            match self.session.advance(&mut self.progress, &mut self.visit, (board, readers))? {
                Need::Nothing => return Ok(true),
                Need::Freshness if !board.consensus.needs.get().has_others => {
                    self.visit.is_fresh = true;
                }
                Need::Freshness => {
                    let (reply, index) = bounded(1);
                    inner.events.send(Event::Read { reply }).expect("it runs");
                    self.wait = Some(Wait::ReadIndex(index));
                }
                Need::Writer(errand) => match inner.send_errand(&errand) {
                    Ok(answer) => self.wait = Some(Wait::Writer(errand, answer)),
                    Err(error) => self.absorb(&errand, Err(error))?,
                },
            }
        }
        Ok(false)
    }

    /// Returns whether the session has what it has waited for.
    fn end_wait(&mut self, inner: &Inner) -> Result<bool, SessionError> {
        match self.wait.take() {
            None => {}
            Some(Wait::ReadIndex(index)) => match index.try_recv() {
                Ok(index) => self.wait = Some(Wait::Applied(index)),
                Err(error) if error.is_empty() => self.wait = Some(Wait::ReadIndex(index)),
                Err(_) => return Err(SessionError::Read(ReadError::NotLeader)),
            },
            Some(Wait::Applied(index)) if inner.board.writer.disk().applied.index < index => {
                self.wait = Some(Wait::Applied(index));
            }
            Some(Wait::Applied(_)) => self.visit.is_fresh = true,
            Some(Wait::Writer(errand, answer)) => match answer.try_recv() {
                Ok(answer) => {
                    let answer = answer.map(|answer| self.entry = Some(answer.index));
                    self.absorb(&errand, answer)?;
                }
                Err(oneshot::TryRecvError::Empty) => self.wait = Some(Wait::Writer(errand, answer)),
                Err(oneshot::TryRecvError::Disconnected) => return Err(no_answer()),
            },
        }
        Ok(self.wait.is_none())
    }

    fn absorb(
        &mut self,
        errand: &Errand,
        answer: Result<(), ProposeError>,
    ) -> Result<(), SessionError> {
        self.session.absorb((&mut self.progress, &mut self.visit), errand, answer)
    }
}

/// What a client makes of a connection that has broken.
pub(super) fn no_answer() -> SessionError {
    SessionError::Write(ProposeError::OutcomeUnknown("no answer".to_owned()))
}
