//! Runs a session's open write transaction on the leader, and rolls it back when it must end.
//!
//! The transaction lives in the draft, the copy-on-write overlay in which the leader runs SQL. It
//! holds the write lease, so other writes wait while the writer thread serves its calls and
//! continues with the log and checkpoints. It is rolled back if it exceeds a time limit, is killed,
//! or loses its session or the leadership.
//!
//! Only the draft knows whether a transaction is open. Anything that drops the draft, such as a
//! restore or another leader's entry, therefore rolls the transaction back.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::proposer::Proposer;
use crate::common::os;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::engine::running::CurrentWork;
use crate::engine::session::{SessionStepResult, StepError};
use crate::engine::write::calls::{CallEnd, CallResult};
use crate::node::requests::ProposeError;
use crate::node::sessions::request::{LOST, SessionRequest, TransactionToken, lost};
use crate::node::sessions::table::Sessions;
use crate::node::sessions::write_lease::{NextStatement, WriteLease};
use crate::node::shared::{LeaseHolder, SharedState};
use crate::node::write_request::WriteRequest;
use crate::node::writer::queue::RequestQueue;
use crate::node::writer::store::Store;
use crate::replication::command::RecordedRequest;
use crate::replication::raft::Term;

/// Limit on the waiting writes that `/status` lists.
const WAITERS_SHOWN: usize = 16;

const DROPPED: &str = "the database was restored, the leader has changed, or the disk was full";

const STALE: &str = "database is locked: another write has committed since this transaction began \
                     to read; roll back and run it again, or use BEGIN IMMEDIATE";

/// How often the writer checks an open transaction while a request is waiting for it.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(50);

/// The transaction that holds the write lease.
struct OpenTransaction {
    token: Weak<TransactionToken>,
    work: CurrentWork,
    term: Term,
    lease: WriteLease,
    /// The transaction's first call, while its response is withheld. The call may have read changes
    /// from entries in flight, so the response waits until they are applied.
    unanswered: Option<WriteRequest>,
    /// The number of waiting writes, as last published in the shared state.
    waiting: usize,
}

impl OpenTransaction {
    fn has_token(&self, token: &Arc<TransactionToken>) -> bool {
        self.token.as_ptr() == Arc::as_ptr(token)
    }
}

/// Lets one session's transaction at a time stay open in the draft, within its time limits.
pub(super) struct Transactions {
    open: Option<OpenTransaction>,
    sessions: Arc<Sessions>,
    shared: Arc<SharedState>,
}

impl Transactions {
    pub(super) fn new(sessions: Arc<Sessions>, shared: Arc<SharedState>) -> Self {
        Self { open: None, sessions, shared }
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Takes the next queued call of the open transaction, if it may run now. Refuses the calls of
    /// transactions that were rolled back.
    pub(super) fn next_call(
        &mut self,
        store: &mut Store,
        proposer: &Proposer,
    ) -> Option<WriteRequest> {
        loop {
            self.watch(store, proposer);
            let Some(request) = store.queue().continuing().front() else {
                // No write can have begun while a transaction is open, so strong reads need not
                // wait in the queue.
                if self.is_open() {
                    store.queue_mut().drop_old_barriers();
                }
                return None;
            };
            let token = &request.session_request().expect("only sessions continue").token;
            if self.open.as_ref().is_some_and(|open| open.has_token(token)) {
                return shows_only_committed(store).then(|| store.queue_mut().take_continuing())?;
            }
            let dropped = store.queue_mut().take_continuing()?;
            dropped.refuse(&self.shared, ProposeError::Refused(DROPPED.to_owned()));
        }
    }

    /// Handles a session's call that has run but produced no entry, because its transaction is
    /// still open. The first such call acquires the write lease.
    pub(super) fn keep_open(&mut self, request: WriteRequest) {
        let session_request =
            request.session_request().expect("only a session's call stays out of the entry");
        let now = os::now();
        if session_request.call.continues
            && let Some(open) = &mut self.open
        {
            open.lease.record_answer(now);
            return request.answer_without_entry();
        }
        let token = Arc::downgrade(&session_request.token);
        let (sender, since) = (session_request.token.sender.clone(), os::wall_clock());
        let holder = LeaseHolder { sender, since, waiting: 0, waiters: Vec::new() };
        self.shared.writer.lease_holder.set(Some(holder));
        let reads_no_data =
            session_request.call.rest().iter().all(|step| step.class().is_control());
        let (term, lease) =
            (self.shared.consensus.with_raft(|view| view.term), WriteLease::new(now));
        let work = request.work.clone().inspect(|work| work.facts().holds_since = Some(now));
        let mut open =
            OpenTransaction { token, work, term, lease, unanswered: Some(request), waiting: 0 };
        if reads_no_data && let Some(request) = open.unanswered.take() {
            request.answer_without_entry();
        }
        self.open = Some(open);
    }

    /// Checks the open transaction: sends a withheld response that is now safe, and rolls back or
    /// forgets a transaction that cannot continue.
    pub(super) fn watch(&mut self, store: &mut Store, proposer: &Proposer) {
        let Some(mut open) = self.open.take() else { return };
        proposer.drop_orphaned_draft(store);
        let is_own_term = self.shared.consensus.with_raft(|view| view.term) == open.term;
        let token = open.token.upgrade();
        let is_killed = open.work.as_ref().is_some_and(|work| work.is_killed());
        let loss = if store.drafter().is_in_transaction()
            && is_own_term
            && token.is_some()
            && !is_killed
        {
            self.check_lease(store, &mut open)
        } else {
            Some(lost(LOST, DROPPED))
        };
        let Some(loss) = loss else {
            self.open = Some(open);
            return;
        };
        if store.drafter().is_in_transaction() {
            store.discard_draft();
        }
        self.shared.writer.lease_holder.set(None);
        if let Some(work) = &open.work {
            work.facts().holds_since = None;
            if open.unanswered.is_none() && !proposer.is_uploading() {
                drop(work.finish());
            }
        }
        if let Some(request) = open.unanswered {
            // The client has not received a response yet, so its call can simply run again.
            store.queue_mut().put_back(vec![request]);
        } else if let Some(token) = token
            && loss.code != LOST
        {
            log::warn!("a client at {}: {}", token.sender.address, loss.message);
            token.loss.get_or_init(|| loss);
        }
    }

    /// Sends any withheld response that is now safe, and publishes the waiting writes. Returns an
    /// error for the client if the transaction has exceeded a time limit.
    fn check_lease(&self, store: &Store, open: &mut OpenTransaction) -> Option<StepError> {
        let now = os::now();
        if open.unanswered.is_some()
            && shows_only_committed(store)
            && let Some(request) = open.unanswered.take()
        {
            open.lease.record_answer(now);
            request.answer_without_entry();
        }
        let queue = store.queue();
        open.lease.record_waiters(!queue.waiting().is_empty(), now);
        if std::mem::replace(&mut open.waiting, queue.waiting().len()) != open.waiting {
            let waiters =
                queue.waiting().iter().take(WAITERS_SHOWN).map(WriteRequest::user).collect();
            if let Some(holder) = &mut *self.shared.writer.lease_holder.edit() {
                (holder.waiting, holder.waiters) = (open.waiting, waiters);
            }
        }
        let mut calls = queue.continuing().iter().filter_map(WriteRequest::session_request);
        let next = match calls
            .find(|session_request| open.has_token(&session_request.token))
            .map(|call| &call.call.rest()[0])
        {
            _ if open.unanswered.is_some() => return None,
            None => NextStatement::Nothing,
            Some(step) if step.class().is_end() => NextStatement::End,
            Some(_) => NextStatement::Statement,
        };
        let overrun = open.lease.expiry(&self.sessions.limits.get(), next, now)?;
        Some(lost("TRANSACTION_TIMEOUT", &overrun.to_string()))
    }

    /// Whether any request is waiting for the open transaction, or belongs to it.
    pub(super) fn is_awaited(&self, queue: &RequestQueue) -> bool {
        self.open.as_ref().is_some_and(|open| {
            open.waiting > 0 || open.unanswered.is_some() || !queue.continuing().is_empty()
        })
    }

    /// Fails the first write of a transaction whose snapshot is outdated, and returns `None`.
    /// Otherwise returns the request, which may run. No entry may be in flight.
    pub(super) fn refuse_if_stale(
        &self,
        store: &mut Store,
        request: WriteRequest,
    ) -> Option<WriteRequest> {
        let changed = store.machine().applied_state().changed;
        let is_stale = |session: &&SessionRequest| {
            session.read_at.is_some_and(|read_at| {
                let state = self.shared.writer.cluster_state.get();
                read_at != changed
                    || store.change(|machine, drafter| {
                        session.locks.is_outdated(&state, drafter, machine.draft_base())
                    })
            })
        };
        let stale = request.session_request().filter(is_stale);
        let Some(SessionRequest { call, result, .. }) = stale else { return Some(request) };
        if planted(InjectedBug::WritesOnStaleRead) {
            return Some(request);
        }
        *os::lock(result) = Some(CallResult {
            done: vec![SessionStepResult::Failed(StepError::new("SQLITE_BUSY", STALE))],
            context: call.context.after_failure(&call.rest()[0].statement.sql),
            results: call.results,
            end: CallEnd::Stale,
            recorded: RecordedRequest::default(),
        });
        request.answer_without_entry();
        None
    }
}

/// Whether all entries that the draft builds on are applied, so that a response cannot reveal data
/// that may still be lost.
fn shows_only_committed(store: &Store) -> bool {
    store.drafter().is_caught_up() || planted(InjectedBug::ShowsUncommitted)
}
