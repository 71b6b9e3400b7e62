//! Runs sessions for the API, and does all the blocking on their behalf.
//!
//! A session is the state of one client connection, such as its open transaction. `node::sessions`
//! contains the logic and reports what a batch must wait for. This module then waits for a read
//! index or for the writer thread.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use super::health::Health;
use super::leadership::Leadership;
use super::raft::RaftStatus;
use super::{killing, writes};
use crate::common::{memory, stats};
use crate::engine::query::readers::Readers;
use crate::engine::query::session_reader::RowStream;
use crate::engine::session::{SessionStep, SessionStepResult};
use crate::node::messages::{NodeChannels, WriterMessage};
use crate::node::request_context::RequestContext;
use crate::node::requests::{Allowance, AnswerReceiver, Level, ProposeError, ReadError};
use crate::node::sessions::request::SessionRequest;
use crate::node::sessions::session::{
    BatchProgress, BatchWait, ClientRequestState, Session, SessionError,
};
use crate::node::sessions::table::{SessionKey, Sessions};
use crate::node::sessions::write_lease::SessionLimits;
use crate::node::shared::{LeaseHolder, SharedState};
use crate::node::undo_trimming::UndoTrimming;
use crate::node::write_request::{Patience, WriteKind};
use crate::replication::command::Statement;

/// The sessions, for `/status`.
pub(crate) struct SessionsStatus {
    pub(crate) limits: SessionLimits,
    /// The number of idle sessions that are stored between requests.
    pub(crate) kept: usize,
    /// The memory that those sessions occupy.
    pub(crate) bytes: u64,
    /// The transaction that has the exclusive right to write, if any.
    pub(crate) lease_holder: Option<LeaseHolder>,
}

/// Stores sessions between their requests, and waits for what their batches need.
pub(crate) struct SessionHost {
    shared: Arc<SharedState>,
    /// The queue of the writer thread.
    writer: Sender<WriterMessage>,
    sessions: Arc<Sessions>,
    readers: Arc<Readers>,
    raft: Arc<RaftStatus>,
    health: Arc<Health>,
    leadership: Arc<Leadership>,
}

impl SessionHost {
    pub(super) fn new(
        channels: &NodeChannels,
        readers: &Arc<Readers>,
        raft: &Arc<RaftStatus>,
        health: &Arc<Health>,
        leadership: &Arc<Leadership>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            writer: channels.writer_queue.clone(),
            sessions: Arc::clone(&channels.sessions),
            readers: Arc::clone(readers),
            raft: Arc::clone(raft),
            health: Arc::clone(health),
            leadership: Arc::clone(leadership),
        }
    }

    #[cfg(test)]
    pub(crate) fn limit(&self, limits: SessionLimits) {
        self.sessions.limits.set(limits);
    }

    /// Stores a session until its next request, and returns the key with which to retrieve it.
    pub(crate) fn keep(&self, mut session: Session, user: Option<&str>) -> SessionKey {
        if session.is_autocommit() || session.loss().is_some() {
            session.permit = None;
        }
        session.work.end_request(session.is_open());
        self.sessions.put(session, user, self.raft.term())
    }

    /// Removes and returns a stored session. Returns `None` if it has expired or belonged to
    /// another leader.
    pub(crate) fn take(&self, key: SessionKey, user: Option<&str>) -> Option<Session> {
        self.sessions.take(key, user, self.raft.term())
    }

    /// Rolls back the idle transactions that were forwarded with the id `forwarder`. Returns how
    /// many there were.
    pub(crate) fn end_forwarded(&self, forwarder: u64) -> usize {
        self.sessions.end_forwarded(forwarder)
    }

    pub(crate) fn status(&self) -> SessionsStatus {
        let (limits, (kept, bytes)) = (self.sessions.limits.get(), self.sessions.size());
        SessionsStatus { limits, kept, bytes, lease_holder: self.shared.writer.lease_holder.get() }
    }

    /// Waits until this leader has applied all writes that are acknowledged.
    fn await_acknowledged(&self, wait_max: Duration) -> Result<(), ReadError> {
        let shared = &self.shared;
        // A single node applies each write before it responds, unless a fault stalls it.
        if shared.consensus.replication.get().has_others || shared.writer.fault.get().is_some() {
            self.leadership.await_leader(Level::Linearizable, wait_max)?;
        }
        Ok(())
    }

    fn run_on_writer(
        &self,
        request: &RequestContext,
        session_request: &Arc<SessionRequest>,
        wait_max: Duration,
    ) -> Result<(), ProposeError> {
        self.health.check_ready()?;
        self.health.check_fault(false)?;
        let commits = session_request.call.rest().iter().any(|step| step.class().commits());
        let may_commit =
            commits || !(session_request.call.continues || session_request.opens_transaction());
        let _under_way = may_commit.then(|| Arc::clone(&self.shared.writes));
        let submit = || {
            let answer = self.send_session_request(session_request, request.undo_use())?;
            killing::record_answer(writes::wait(&self.shared, request, &answer, wait_max))
        };
        let first = submit();
        // After a memory shortage, retry with more memory. An open transaction cannot be retried,
        // because the failed attempt has rolled it back.
        let answer = if writes::is_memory_busy(&first) && !session_request.call.continues {
            memory::lend_to_writer(submit).unwrap_or(first)
        } else {
            first
        };
        answer.map(drop)
    }

    pub(in crate::node) fn send_session_request(
        &self,
        session_request: &Arc<SessionRequest>,
        undo_use: UndoTrimming,
    ) -> Result<AnswerReceiver, ProposeError> {
        let (call, patience) = (WriteKind::Call(Arc::clone(session_request)), Patience::default());
        writes::send_to_writer(
            &self.writer,
            &self.shared,
            call,
            (Allowance::Usual, undo_use, patience),
        )
    }
}

impl Session {
    /// Runs a batch on the leader, and returns a result for each step.
    pub(crate) fn run_steps(
        &mut self,
        host: &SessionHost,
        request: &RequestContext,
        steps: Vec<SessionStep>,
        request_state: &mut ClientRequestState,
        wait_max: Duration,
    ) -> Result<Vec<SessionStepResult>, SessionError> {
        self.enter(host, request, wait_max).map_err(SessionError::Read)?;
        self.finish_steps((host, request), steps, request_state, wait_max, &mut None)
    }

    /// Acquires a request permit, which delays leadership transfers, and checks that this node
    /// leads.
    fn enter(
        &mut self,
        host: &SessionHost,
        request: &RequestContext,
        wait_max: Duration,
    ) -> Result<(), ReadError> {
        self.permit.get_or_insert_with(|| host.shared.request_gate.enter(request.admission()));
        if let Some(reason) = host.health.rollback() {
            return Err(ReadError::Unavailable(reason));
        }
        // Even a statement that is only compiled needs the tables that were created under earlier
        // leaders.
        host.leadership.await_leader(Level::Weak, wait_max)
    }

    /// Returns a copy of the session for a query outside a transaction, which cannot change the
    /// session. The copy no longer needs the leadership, so a slow client does not delay a
    /// leadership transfer.
    pub(crate) fn copy_for_query(
        &mut self,
        host: &SessionHost,
        request: &RequestContext,
        request_state: &mut ClientRequestState,
        wait_max: Duration,
    ) -> Result<Self, ReadError> {
        self.enter(host, request, wait_max)?;
        host.await_acknowledged(wait_max)?;
        request_state.is_fresh = true;
        let mut copy = Self::new(self.context.clone());
        copy.work = std::mem::take(&mut self.work);
        Ok(copy)
    }

    /// Runs a batch. The caller must already have checked that this node has been the leader since
    /// the request arrived.
    pub(crate) fn finish_steps(
        &mut self,
        (host, request): (&SessionHost, &RequestContext),
        steps: Vec<SessionStep>,
        request_state: &mut ClientRequestState,
        wait_max: Duration,
        stream: &mut RowStream<'_>,
    ) -> Result<Vec<SessionStepResult>, SessionError> {
        let (SessionHost { shared, readers, .. }, mut progress) = (host, BatchProgress::new(steps));
        loop {
            let wait = self.advance(&mut progress, request_state, (shared, readers), stream);
            if wait.is_err() && self.has_failed_by_kill() {
                continue;
            }
            match wait? {
                BatchWait::Nothing => {
                    if self.is_open() {
                        self.work.show_last(&progress);
                    }
                    return Ok(progress.done);
                }
                BatchWait::ReadIndex => {
                    let fresh = host.await_acknowledged(wait_max);
                    if fresh.is_err() && self.has_failed_by_kill() {
                        continue;
                    }
                    fresh.map_err(SessionError::Read)?;
                    request_state.is_fresh = true;
                }
                BatchWait::Writer(session_request) => {
                    let answer = stats::timed_write(|| {
                        host.run_on_writer(request, &session_request, wait_max)
                    });
                    if answer.is_err() && self.has_failed_by_kill() {
                        continue;
                    }
                    self.accept_answer((&mut progress, request_state), &session_request, answer)?;
                }
            }
        }
    }

    /// Ends a session. An open write transaction is rolled back explicitly, so that the next write
    /// does not have to wait until the writer thread notices that the session is gone.
    pub(crate) fn close(
        mut self,
        host: &SessionHost,
        request: &RequestContext,
        request_state: &mut ClientRequestState,
        wait_max: Duration,
    ) {
        if self.is_writing() {
            let rollback = vec![SessionStep::new(Statement::plain("ROLLBACK"))];
            // If this fails, the transaction ends with the session.
            drop(self.run_steps(host, request, rollback, request_state, wait_max));
        }
    }
}
