//! Runs sessions for the API, and does all the blocking on their behalf.
//!
//! A session is the state of one client connection, such as its open transaction. `node::sessions`
//! contains the logic and reports what a batch must wait for. This module then waits for a read
//! index or for the writer thread.
//!
//! It also searches the log to find out whether a request whose response was lost has committed.
//! Such a request is identified by its baton (the Hrana protocol's session token) or by its ticket
//! (an id issued in advance for a batch), which is recorded in the entry.

use std::sync::Arc;
use std::time::Duration;

use super::{Handle, HandleInner, killing, writes};
use crate::common::settings::overrides_foreign_keys;
use crate::common::stats;
use crate::engine::query::session_reader::RowStream;
use crate::engine::session::{SessionStep, SessionStepResult};
use crate::node::messages::WriterMessage;
use crate::node::proposals::WriterRequest;
use crate::node::requests::{Allowance, AnswerReceiver, Level, ProposeError, ReadError};
use crate::node::sessions::receipt::{self, CommitReceipt, TicketOutcome};
use crate::node::sessions::request::SessionRequest;
use crate::node::sessions::session::{
    BatchProgress, BatchWait, ClientRequestState, Session, SessionError,
};
use crate::node::sessions::table::SessionKey;
use crate::node::sessions::write_lease::SessionLimits;
use crate::node::shared::LeaseHolder;
use crate::node::undo_trimming::UndoTrimming;
use crate::replication::command::Statement;
use crate::replication::command::sender::recorded_baton;
use crate::replication::raft::{Index, Term};
use crate::replication::storage::Entry;

/// Limit on the log bytes that are searched for a baton's commit, which bounds the search time. A
/// client repeats a request within seconds, so its commit is near the start of the search.
const SEARCHED_BYTES_MAX: usize = 64 << 20;

/// Limit on the log bytes that are searched for a ticket. It is larger because this search must
/// reach the end of the log, and covers the whole time for which the batch waited.
const RECEIPT_SEARCH_BYTES_MAX: usize = 1 << 30;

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

impl Handle {
    #[cfg(test)]
    pub(crate) fn limit_sessions(&self, limits: SessionLimits) {
        self.inner.sessions.limits.set(limits);
    }

    /// Whether this node has the flag `-fk`, and no command has overridden it. As the leader, the
    /// node then turns the setting on before it runs any other SQL.
    pub(crate) fn wants_foreign_keys(&self) -> bool {
        self.inner.has_foreign_keys_flag && !overrides_foreign_keys(&self.cluster_state().get())
    }

    /// The cluster's setting `fk`.
    pub(crate) fn has_foreign_keys(&self) -> bool {
        self.inner.shared.writer.disk().foreign_keys
    }

    /// Stores a session until its next request, and returns the key with which to retrieve it.
    pub(crate) fn keep_session(&self, mut session: Session, user: Option<&str>) -> SessionKey {
        if session.is_autocommit() || session.loss().is_some() {
            session.permit = None;
        }
        session.work.end_request(session.is_open());
        self.inner.sessions.put(session, user, self.term())
    }

    /// Removes and returns a stored session. Returns `None` if it has expired or belonged to
    /// another leader.
    pub(crate) fn take_session(&self, key: SessionKey, user: Option<&str>) -> Option<Session> {
        self.inner.sessions.take(key, user, self.term())
    }

    /// Returns the current term and the last applied index.
    pub(crate) fn log_position(&self) -> (Term, Index) {
        (self.term(), self.inner.shared.writer.applied())
    }

    /// Whether a request with `baton`, which was issued at the log position `position`, has
    /// committed. Returns `None` if that cannot be determined from the log.
    pub(crate) fn has_committed(
        &self,
        baton: u64,
        position: (Term, Index),
        wait_max: Duration,
    ) -> Result<Option<bool>, ReadError> {
        let (recorded, mut bytes) = (recorded_baton(baton), 0);
        for entry in self.settled_entries(position, wait_max)? {
            let Some(entry) = entry else { return Ok(None) };
            if memchr::memmem::rfind(&entry.body, recorded.as_bytes()).is_some() {
                return Ok(Some(true));
            }
            bytes += entry.body.len();
            if bytes > SEARCHED_BYTES_MAX {
                return Ok(None);
            }
        }
        Ok(Some(false))
    }

    /// Searches the log for the commits of the ticket that was issued at `position`. The caller
    /// must have ensured that the ticket's batch is not running and can no longer start on this
    /// node.
    pub(crate) fn find_receipts(
        &self,
        ticket_id: u64,
        position: (Term, Index),
        wait_max: Duration,
    ) -> Result<TicketOutcome, ReadError> {
        let prefix = format!("#{}", receipt::field_prefix(ticket_id));
        let (mut receipts, mut bytes) = (Vec::new(), 0);
        for entry in self.settled_entries(position, wait_max)? {
            let Some(entry) = entry.filter(|_| bytes <= RECEIPT_SEARCH_BYTES_MAX) else {
                return Ok(TicketOutcome::Unknown);
            };
            bytes += entry.body.len();
            // A batch waits for each commit, so an entry holds at most one of its receipts.
            if let Some(start) = memchr::memmem::rfind(&entry.body, prefix.as_bytes()) {
                match CommitReceipt::decode(&entry.body[start + prefix.len()..]) {
                    Some(receipt) => receipts.push(receipt),
                    None => return Ok(TicketOutcome::Unknown),
                }
            }
        }
        let receipt = receipts.into_iter().reduce(CommitReceipt::followed_by);
        Ok(receipt.map_or(TicketOutcome::NotCommitted, TicketOutcome::Committed))
    }

    /// Waits until all proposals of `term` are either committed or lost, and returns that term's
    /// entries after `applied`. An item is `None` if the log no longer has that entry.
    fn settled_entries(
        &self,
        (term, applied): (Term, Index),
        wait_max: Duration,
    ) -> Result<impl Iterator<Item = Option<Entry>>, ReadError> {
        let last = if term == self.term() {
            // A request may still be on its way to the log.
            self.log_read(&[], wait_max)?
        } else {
            self.await_leader(Level::Linearizable, wait_max)?;
            self.inner.shared.writer.applied()
        };
        let entries =
            (applied.saturating_add(1)..=last).map(|index| self.inner.log.read(index).ok());
        // Neither a session nor a ticket outlives its term.
        Ok(entries
            .take_while(move |entry| entry.as_ref().is_none_or(|entry| entry.id.term <= term)))
    }

    /// Rolls back the idle transactions that were forwarded with the id `forwarder`. Returns how
    /// many there were.
    pub(crate) fn end_forwarded(&self, forwarder: u64) -> usize {
        self.inner.sessions.end_forwarded(forwarder)
    }

    pub(crate) fn sessions(&self) -> SessionsStatus {
        let (limits, (kept, bytes)) =
            (self.inner.sessions.limits.get(), self.inner.sessions.size());
        SessionsStatus {
            limits,
            kept,
            bytes,
            lease_holder: self.inner.shared.writer.lease_holder.get(),
        }
    }
}

impl Session {
    /// Runs a batch on the leader, and returns a result for each step.
    pub(crate) fn run_steps(
        &mut self,
        node: &Handle,
        steps: Vec<SessionStep>,
        request_state: &mut ClientRequestState,
        wait_max: Duration,
    ) -> Result<Vec<SessionStepResult>, SessionError> {
        self.enter(node, wait_max).map_err(SessionError::Read)?;
        self.finish_steps(node, steps, request_state, wait_max, &mut None)
    }

    /// Acquires a request permit, which delays leadership transfers, and checks that this node
    /// leads.
    fn enter(&mut self, node: &Handle, wait_max: Duration) -> Result<(), ReadError> {
        self.permit.get_or_insert_with(|| node.inner.shared.request_gate.enter());
        if let Some(reason) = node.rollback() {
            return Err(ReadError::Unavailable(reason));
        }
        // Even a statement that is only compiled needs the tables that were created under earlier
        // leaders.
        node.await_leader(Level::Weak, wait_max)
    }

    /// Returns a copy of the session for a query outside a transaction, which cannot change the
    /// session. The copy no longer needs the leadership, so a slow client does not delay a
    /// leadership transfer.
    pub(crate) fn copy_for_query(
        &mut self,
        node: &Handle,
        request_state: &mut ClientRequestState,
        wait_max: Duration,
    ) -> Result<Self, ReadError> {
        self.enter(node, wait_max)?;
        await_acknowledged(node, wait_max)?;
        request_state.is_fresh = true;
        let mut copy = Self::new(self.context.clone());
        copy.work = std::mem::take(&mut self.work);
        Ok(copy)
    }

    /// Runs a batch. The caller must already have checked that this node has been the leader since
    /// the request arrived.
    pub(crate) fn finish_steps(
        &mut self,
        node: &Handle,
        steps: Vec<SessionStep>,
        request_state: &mut ClientRequestState,
        wait_max: Duration,
        stream: &mut RowStream<'_>,
    ) -> Result<Vec<SessionStepResult>, SessionError> {
        let (HandleInner { shared, readers, .. }, mut progress) =
            (&*node.inner, BatchProgress::new(steps));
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
                    let fresh = await_acknowledged(node, wait_max);
                    if fresh.is_err() && self.has_failed_by_kill() {
                        continue;
                    }
                    fresh.map_err(SessionError::Read)?;
                    request_state.is_fresh = true;
                }
                BatchWait::Writer(session_request) => {
                    let answer =
                        stats::timed_write(|| run_on_writer(node, &session_request, wait_max));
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
        node: &Handle,
        request_state: &mut ClientRequestState,
        wait_max: Duration,
    ) {
        if self.is_writing() {
            let rollback = vec![SessionStep::new(Statement::plain("ROLLBACK"))];
            // If this fails, the transaction ends with the session.
            drop(self.run_steps(node, rollback, request_state, wait_max));
        }
    }
}

/// Waits until this leader has applied all writes that are acknowledged.
fn await_acknowledged(node: &Handle, wait_max: Duration) -> Result<(), ReadError> {
    let shared = &node.inner.shared;
    // A single node applies each write before it responds, unless a fault stalls it.
    if shared.consensus.replication.get().has_others || shared.writer.fault.get().is_some() {
        node.await_leader(Level::Linearizable, wait_max)?;
    }
    Ok(())
}

fn run_on_writer(
    node: &Handle,
    session_request: &Arc<SessionRequest>,
    wait_max: Duration,
) -> Result<(), ProposeError> {
    node.check_ready()?;
    node.check_fault(false)?;
    let commits = session_request.call.rest().iter().any(|step| step.class().commits());
    let may_commit =
        commits || !(session_request.call.continues || session_request.opens_transaction());
    let _under_way = may_commit.then(|| Arc::clone(&node.inner.shared.writes));
    let submit = || {
        let answer = node.inner.send_session_request(session_request, node.request.undo_use())?;
        killing::record_answer(writes::wait(node, &answer, wait_max))
    };
    let first = submit();
    // After a memory shortage, retry with more memory. An open transaction cannot be retried,
    // because the failed attempt has rolled it back.
    let answer = if writes::is_memory_busy(&first) && !session_request.call.continues {
        crate::common::memory::lend_to_writer(submit).unwrap_or(first)
    } else {
        first
    };
    answer.map(drop)
}

impl HandleInner {
    pub(in crate::node) fn send_session_request(
        &self,
        session_request: &Arc<SessionRequest>,
        undo_use: UndoTrimming,
    ) -> Result<AnswerReceiver, ProposeError> {
        // An open transaction was admitted at its start, and its COMMIT is checked again.
        if !session_request.call.continues {
            self.shared.admit_bytes(0, Allowance::Usual)?;
        }
        let (reply, answer) = oneshot::channel();
        let request = WriterRequest::for_session(Arc::clone(session_request), reply, undo_use);
        self.writer.send(WriterMessage::Run(request)).map_err(|_| ProposeError::Stopped)?;
        Ok(answer)
    }
}
