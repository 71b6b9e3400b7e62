//! Runs one request of a session in the node simulation. `PolledRequest` does what
//! `Session::run_steps` does, but polls where that function blocks, because the simulation has only
//! one thread.

use std::sync::Arc;

use crate::common::memory::MemoryTimeout;
use crate::engine::run::session_step::ResultBudget;
use crate::engine::session::SessionStep;
use crate::node::handle::Handle;
use crate::node::messages::ConsensusEvent;
use crate::node::requests::{AnswerReceiver, ProposeError, ReadError};
use crate::node::sessions::request::{SessionClient, SessionRequest};
use crate::node::sessions::session::Session;
use crate::node::sessions::session::{BatchProgress, BatchWait, ClientRequestState, SessionError};
use crate::node::undo_trimming::UndoTrimming;
use crate::replication::raft::Index;

enum Wait {
    ReadIndex(oneshot::Receiver<Index>),
    Applied(Index),
    Writer(Arc<SessionRequest>, AnswerReceiver),
}

pub(super) struct PolledRequest {
    /// The index of the node that runs the request.
    pub(super) at: usize,
    pub(super) session: Session,
    pub(super) progress: BatchProgress,
    request_state: ClientRequestState,
    wait: Option<Wait>,
    /// The log entry that the writer's last response waited for, or 0. `None` if the writer has not
    /// responded.
    pub(super) entry: Option<Index>,
}

impl PolledRequest {
    pub(super) fn new(at: usize, session: Session, steps: Vec<SessionStep>) -> Self {
        let request_state = ClientRequestState {
            baton: None,
            ticket: None,
            sender: SessionClient {
                user: None,
                recorded: None,
                address: ([127, 0, 0, 1], 0).into(),
            },
            may_write: true,
            sees_autocommit: true,
            wants_series: false,
            gone: Arc::new(|| false),
            memory_timeout: MemoryTimeout::DEFAULT,
            query_time_max: None,
            instructions_max: 0,
            results: ResultBudget::default(),
            is_fresh: false,
            has_committed: false,
            held: None,
        };
        Self {
            at,
            session,
            progress: BatchProgress::new(steps),
            request_state,
            wait: None,
            entry: None,
        }
    }

    /// Advances the request as far as possible without blocking. Returns whether all steps are
    /// done.
    pub(super) fn poll(&mut self, handle: &Handle) -> Result<bool, SessionError> {
        let (shared, readers) = (&handle.channels().shared, handle.readers());
        while self.poll_wait(handle)? {
            match self.session.advance(
                &mut self.progress,
                &mut self.request_state,
                (shared, readers),
                &mut None,
            )? {
                BatchWait::Nothing => return Ok(true),
                BatchWait::ReadIndex if !shared.consensus.replication.get().has_others => {
                    self.request_state.is_fresh = true;
                }
                BatchWait::ReadIndex => {
                    let (reply, index) = oneshot::channel();
                    handle.channels().events.send(ConsensusEvent::Read { reply }).expect("it runs");
                    self.wait = Some(Wait::ReadIndex(index));
                }
                BatchWait::Writer(session_request) => {
                    match handle
                        .sessions()
                        .send_session_request(&session_request, UndoTrimming::MayShorten)
                    {
                        Ok(answer) => self.wait = Some(Wait::Writer(session_request, answer)),
                        Err(error) => self.accept_answer(&session_request, Err(error))?,
                    }
                }
            }
        }
        Ok(false)
    }

    /// Polls what the session is waiting for. Returns whether the wait is over.
    fn poll_wait(&mut self, handle: &Handle) -> Result<bool, SessionError> {
        match self.wait.take() {
            None => {}
            Some(Wait::ReadIndex(index)) => match index.try_recv() {
                Ok(index) => self.wait = Some(Wait::Applied(index)),
                Err(oneshot::TryRecvError::Empty) => self.wait = Some(Wait::ReadIndex(index)),
                Err(_) => return Err(SessionError::Read(ReadError::NotLeader)),
            },
            Some(Wait::Applied(index))
                if handle.channels().shared.writer.disk().applied.index < index =>
            {
                self.wait = Some(Wait::Applied(index));
            }
            Some(Wait::Applied(_)) => self.request_state.is_fresh = true,
            Some(Wait::Writer(session_request, answer)) => match answer.try_recv() {
                Ok(answer) => {
                    let answer = answer.map(|answer| self.entry = Some(answer.index));
                    self.accept_answer(&session_request, answer)?;
                }
                Err(oneshot::TryRecvError::Empty) => {
                    self.wait = Some(Wait::Writer(session_request, answer));
                }
                Err(oneshot::TryRecvError::Disconnected) => return Err(no_answer()),
            },
        }
        Ok(self.wait.is_none())
    }

    fn accept_answer(
        &mut self,
        session_request: &SessionRequest,
        answer: Result<(), ProposeError>,
    ) -> Result<(), SessionError> {
        self.session.accept_answer(
            (&mut self.progress, &mut self.request_state),
            session_request,
            answer,
        )
    }
}

/// Returns the error that a client sees when its connection breaks.
pub(super) fn no_answer() -> SessionError {
    SessionError::Write(ProposeError::OutcomeUnknown("no answer".to_owned()))
}
