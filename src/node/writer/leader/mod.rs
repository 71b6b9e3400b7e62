//! Runs the queued writes on the leader, and proposes their changes as log entries.
//!
//! SQL runs only once, on the leader, in the *draft*: a copy-on-write overlay of the database that
//! readers cannot see. Queued requests run there as one batch, and the changed pages become one
//! entry. A request that changes the schema or many rows gets an entry of its own. Callers get
//! their response once the entry is committed and applied. The next batch normally waits for that
//! too, but runs earlier, on top of the same draft, if it is large or urgent (see `can_run`).
//! `writer::drafting` hands a batch to the engine's `Drafter`, and `series` lets the statements of
//! a script share a sync.
//!
//! There are two kinds of failure:
//!
//! * A statement that SQLite rejects, such as one that violates a constraint, is an ordinary
//!   outcome. It is part of the draft, and its caller learns of it when the entry is acknowledged,
//!   because the failure may depend on earlier writes that are not committed yet.
//! * A *fault*, such as a full disk, discards the draft, and nothing is proposed. The requests run
//!   again one by one, and only the one that causes the fault is refused.
//!
//! The draft becomes outdated if another node leads or a database is loaded in the meantime. The
//! leader then logs an empty entry in place of the changes, and the requests run again once that
//! entry is applied.

mod detaching;
mod entry;
mod first_pages;
mod proposer;
mod series;
mod state_changes;
mod transactions;
mod write_hold;

use std::sync::Arc;
use std::time::Duration;

use self::first_pages::PageStart;
use self::proposer::{Proposer, UploadFailure};
use self::transactions::Transactions;
use self::write_hold::WriteHold;
use super::drafting::{self, Draft, DraftError};
use super::space::DiskSpace;
use super::store::Store;
use super::upkeep::Upkeep;
use crate::common::{memory, os};
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::running;
use crate::node::consensus::ConsensusDriver;
use crate::node::messages::{NodeChannels, WriteHoldRequest};
use crate::node::requests::ProposeError;
use crate::node::sessions::request::SessionRequest;
use crate::node::shared::SharedState;
use crate::node::write_request::{WriteKind, WriteRequest};
use crate::replication::command::RecordedRequest;

/// Requests per entry. Trades the cost of an entry against the first request's latency.
const REQUESTS_PER_ENTRY: usize = 512;

/// The number of waiting requests that justifies another entry while one is in flight. Each entry
/// costs a transaction on every node, so fewer requests are served faster by waiting and sharing
/// the next entry.
const REQUESTS_AHEAD_MIN: usize = 24;

/// An entry accepts no more requests once their recorded SQL exceeds this size.
const RECORDS_BYTES_MAX: usize = 1 << 20;

/// Decides which queued requests run next, and takes them from the queue to their entry.
pub(super) struct Leader {
    proposer: Proposer,
    transactions: Transactions,
    hold: WriteHold,
    page_start: PageStart,
    /// How many of the next requests must run one by one, because their batch hit a fault.
    one_by_one: usize,
    shared: Arc<SharedState>,
}

impl Leader {
    pub(super) fn new(consensus: ConsensusDriver, channels: &NodeChannels) -> Self {
        let shared = || Arc::clone(&channels.shared);
        Self {
            proposer: Proposer::new(consensus, channels),
            transactions: Transactions::new(Arc::clone(&channels.sessions), shared()),
            hold: WriteHold::default(),
            page_start: PageStart::new(channels.tasks.clone(), shared()),
            one_by_one: 0,
            shared: shared(),
        }
    }

    /// Keeps the writes of clients waiting until `request` is over.
    pub(super) fn hold_writes(&mut self, request: WriteHoldRequest) {
        self.hold = WriteHold::from(request);
    }

    /// Returns how soon `run` must be called again, if it waits for something without a message.
    pub(super) fn poll_within(&self, store: &Store) -> Option<Duration> {
        if self.proposer.is_uploading() {
            return Some(detaching::POLL_EVERY);
        }
        let polls = self.transactions.is_awaited(store.queue()) || self.hold.is_set();
        polls.then_some(transactions::POLL_EVERY)
    }

    /// Runs queued requests, up to the limit on entries in flight. Refuses them unless this node
    /// leads. `is_stalled` means that entries cannot be applied now, so that no write may begin.
    pub(super) fn run(&mut self, store: &mut Store, upkeep: &mut Upkeep, is_stalled: bool) {
        store.inbox_mut().note_requests_seen();
        store.queue_mut().drop_overdue();
        self.hold.expire();
        if self.transactions.is_open() || self.hold.is_set() || store.queue().waiting().len() > 1 {
            store.queue_mut().drop_incomplete_scripts();
        }
        if let Some((requests, failure)) = self.proposer.poll_upload() {
            self.fail_upload(store, requests, failure);
        }
        if self.proposer.is_uploading() {
            return;
        }
        if self.shared.consensus.is_leading() && !self.is_occupied(store, upkeep.space()) {
            // A new database first needs the entry that begins its chain of page checksums.
            if store.machine().applied_state().has_chain() {
                self.run_queued(store, upkeep, is_stalled);
            } else if !is_stalled
                && let Err(fault) = self.page_start.propose_if_due(store, &mut self.proposer)
            {
                let requests = store.queue_mut().take(usize::MAX);
                self.refuse_first(store, upkeep.space(), requests, &fault);
            }
        }
        // The leadership may also have ended while those requests ran.
        if !self.proposer.is_uploading() && !self.shared.consensus.is_leading() {
            store.discard_draft();
            self.shared.set_matches_majority(false);
            self.transactions.watch(store, &self.proposer);
            store.queue_mut().refuse_all(&ProposeError::NotLeader);
        }
    }

    /// Runs the queued calls of the open transaction. Returns whether other writes must go on
    /// waiting, for that transaction or for the upload of a large entry.
    fn is_occupied(&mut self, store: &mut Store, space: &mut DiskSpace) -> bool {
        while let Some(call) = self.transactions.next_call(store, &self.proposer) {
            self.run_together(store, space, vec![call]);
        }
        self.transactions.is_open() || self.proposer.is_uploading()
    }

    fn run_queued(&mut self, store: &mut Store, upkeep: &mut Upkeep, is_stalled: bool) {
        // Requests that did not fit into an entry start the next one immediately, so that both
        // entries share a sync.
        let mut is_cut_short = false;
        while self.shared.consensus.is_leading()
            && !upkeep.delays_writes(store)
            && self.can_run(store, is_stalled, is_cut_short)
        {
            let count = self.count_sharing(store);
            let (mut requests, space) = (store.queue_mut().take(count), upkeep.space());
            let first = self.run_without_draft(store, space, requests.remove(0));
            let Some(first) =
                first.and_then(|first| self.transactions.refuse_if_stale(store, first))
            else {
                store.queue_mut().put_back(requests);
                continue;
            };
            requests.insert(0, first);
            is_cut_short = self.run_together(store, space, requests);
            if self.proposer.is_uploading() || self.is_occupied(store, space) {
                return;
            }
        }
    }

    /// Whether the next queued requests should run now. `is_cut_short` means that they were left
    /// over from the previous entry.
    fn can_run(&self, store: &mut Store, is_stalled: bool, is_cut_short: bool) -> bool {
        let is_ready = |store: &Store| !is_stalled && self.proposer.can_propose(store);
        store.queue_mut().drop_overdue();
        if self.hold.is_set() {
            let is_quiet = self.proposer.is_idle() && is_ready(store);
            if !self.hold.lets_one_pass(store.queue_mut(), is_quiet) {
                return false;
            }
        }
        let waiting = store.queue().waiting();
        let Some(first) = waiting.front() else { return false };
        if first.needs_committed_state() {
            self.proposer.drop_orphaned_draft(store);
            return self.proposer.is_idle() && is_ready(store);
        }
        // Begin a new transaction immediately, so that its client's round trips overlap with the
        // sync of the last entry.
        let is_urgent =
            is_cut_short || first.session_request().is_some_and(SessionRequest::opens_transaction);
        (self.proposer.is_idle() || is_urgent || waiting.len() >= REQUESTS_AHEAD_MIN)
            && is_ready(store)
    }

    /// Returns how many of the next requests can share an entry, or 1 if the first one runs alone.
    fn count_sharing(&self, store: &Store) -> usize {
        let mut recorded = 0;
        let shares = |(position, request): &(usize, &WriteRequest)| {
            recorded += match &request.kind {
                WriteKind::Sql(statements, _)
                | WriteKind::ForeignKeysFlag(statements)
                | WriteKind::Barrier(statements, _) => RecordedRequest::bytes(
                    statements.payload.len(),
                    statements.batch.statements.len(),
                ),
                WriteKind::Call(request) if request.call.is_series => return false,
                WriteKind::Call(call) if *position == 0 || call.read_at.is_none() => {
                    call.recorded_bytes
                }
                _ => return false,
            };
            recorded <= memory::scaled(RECORDS_BYTES_MAX)
                && !request.is_killed()
                && !request.is_abandoned()
        };
        let count_max = if self.one_by_one > 0 { 1 } else { REQUESTS_PER_ENTRY };
        let waiting = store.queue().waiting().iter().enumerate();
        waiting.take(count_max).take_while(shares).count().max(1)
    }

    /// Runs requests and proposes their entry. Returns whether some of them did not fit into it and
    /// were queued again.
    fn run_together(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        mut requests: Vec<WriteRequest>,
    ) -> bool {
        self.refuse_expired_tickets(&mut requests);
        if requests.is_empty() {
            return false;
        }
        let began = os::now();
        let draft = self
            .draft(store, space, &mut requests)
            .and_then(|draft| self.continue_series(store, space, (&requests[0], began), draft));
        let draft = match draft {
            Ok(draft) if requests[..draft.logged()].iter().all(WriteRequest::begin_commit) => draft,
            failed => {
                self.fail_draft(store, space, requests, failed.err());
                return false;
            }
        };
        self.one_by_one = self.one_by_one.saturating_sub(1);
        let is_cut_short = draft.count < requests.len();
        store.queue_mut().put_back(requests.split_off(draft.count));
        if draft.logged() < draft.count
            && let Some(unlogged) = requests.pop()
        {
            self.transactions.keep_open(unlogged);
        }
        if let Err((requests, fault)) = self.proposer.propose_draft(store, requests, draft) {
            self.refuse_first(store, space, requests, &fault);
        }
        is_cut_short
    }

    /// Runs requests in the draft, and checks that the disk has space for their changes.
    fn draft(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        requests: &mut [WriteRequest],
    ) -> Result<Draft, DraftError> {
        for request in &mut *requests {
            request.stamp = self.proposer.next_stamp();
        }
        let began = os::now();
        self.shared.running.note_writing(began);
        space.begin_work();
        let draft = drafting::run(store, &self.shared, requests).and_then(|draft| {
            let admitted = space.admit(store, &draft.parts, &requests[..draft.count]);
            admitted.inspect_err(|_| store.discard_draft()).map_err(DraftError::Fault)?;
            Ok(draft)
        });
        running::write_for(None);
        store.thresholds_mut().add_apply_time(os::since(began));
        draft
    }

    /// Refuses or requeues requests that have produced no entry.
    fn fail_draft(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        requests: Vec<WriteRequest>,
        error: Option<DraftError>,
    ) {
        match error {
            _ if requests.iter().any(WriteRequest::is_killed) => {
                self.roll_back_killed(store, requests);
            }
            Some(DraftError::Cancelled) => self.refuse_all(requests, &ProposeError::NotLeader),
            Some(DraftError::Fault(fault)) if requests.len() == 1 => {
                self.refuse_first(store, space, requests, &fault);
            }
            _ => self.retry_one_by_one(store, requests),
        }
    }

    /// Refuses or requeues the requests of a large entry that has not reached a majority.
    fn fail_upload(
        &mut self,
        store: &mut Store,
        requests: Vec<WriteRequest>,
        failure: UploadFailure,
    ) {
        let UploadFailure::Refused(error) = failure else {
            return self.roll_back_killed(store, requests);
        };
        store.discard_draft();
        // Small writes may have shared the entry with the write that does not fit.
        if matches!(error, ProposeError::NoRoom(_)) && requests.len() > 1 {
            self.retry_one_by_one(store, requests);
        } else {
            self.refuse_all(requests, &error);
        }
    }

    /// Requeues requests so that each runs alone, which shows the one that causes a fault.
    fn retry_one_by_one(&mut self, store: &mut Store, requests: Vec<WriteRequest>) {
        self.one_by_one = requests.len();
        store.queue_mut().put_back(requests);
    }

    /// Drops the draft, because the changes of a killed request cannot be separated from those of
    /// the others. Killed requests fail, and the others are queued again.
    fn roll_back_killed(&self, store: &mut Store, mut requests: Vec<WriteRequest>) {
        store.discard_draft();
        for killed in requests.extract_if(.., |request| request.is_killed()) {
            killed.refuse_killed(&self.shared);
        }
        store.queue_mut().put_back(requests);
    }

    /// Fails the first request and requeues the others, which may still succeed. If the disk was
    /// full and space could be freed, the first request is requeued too, unless it belonged to an
    /// open transaction.
    fn refuse_first(
        &self,
        store: &mut Store,
        space: &mut DiskSpace,
        mut requests: Vec<WriteRequest>,
        fault: &Fault,
    ) {
        store.queue_mut().put_back(requests.split_off(requests.len().min(1)));
        let Some(mut request) = requests.pop() else { return };
        let text = |advice: &str| format!("nothing was written: {fault}{advice}");
        let error = match fault.kind {
            FaultKind::Stopped => ProposeError::Stopped,
            FaultKind::DiskFull => match space.retry_after_full_disk(store, &mut request) {
                Ok(()) => return store.queue_mut().put_back(vec![request]),
                Err(advice) => ProposeError::NoRoom(text(&advice)),
            },
            _ => ProposeError::from_fault(fault, text("")),
        };
        request.refuse(&self.shared, error);
    }

    /// Refuses the requests whose tickets (ids with which clients can query an outcome) are from an
    /// earlier term, because another leader may already have reported them as not committed.
    fn refuse_expired_tickets(&self, requests: &mut Vec<WriteRequest>) {
        let current_term = || self.shared.consensus.with_raft(|view| view.term);
        let expired = requests.extract_if(.., |request| {
            request.ticket_term().is_some_and(|term| term != current_term())
        });
        self.refuse_all(expired, &ProposeError::NotLeader);
    }

    fn refuse_all(&self, requests: impl IntoIterator<Item = WriteRequest>, error: &ProposeError) {
        for request in requests {
            request.refuse(&self.shared, error.clone());
        }
    }
}
