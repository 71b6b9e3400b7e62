//! One peer's outgoing queues and status, shared between the consensus thread and the peer's two
//! sending threads.
//!
//! The consensus thread queues work through `Links`. The *urgent* thread takes small messages such
//! as heartbeats, and the *bulk* thread takes appends, snapshots and bodies (files that log entries
//! refer to by SHA-256). All queues are bounded, and at most one append is queued or in flight.
//!
//! The single lock is held briefly, and never during I/O or an event callback.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ureq::Agent;

use super::interfaces::PeerStatus;
use super::limits::{BODIES_WAITING_MAX, BULK_MAX, URGENT_WAITING_MAX};
use crate::common::os;
use crate::replication::raft::{Append, Index, Message, NodeId, Payload, ProvenanceTag, Term};
use crate::replication::storage::Entry;

/// The number of distinct errors logged per outage, once each. Alternating errors, as from a proxy,
/// would otherwise fill the disk. Further errors appear only in the status.
const REASONS_MAX: usize = 8;

/// Identifies one of a peer's two connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// For small urgent messages.
    Urgent,
    /// For appends, bodies and snapshots.
    Bulk,
}

/// A queued message for the urgent connection.
#[derive(Debug)]
pub(super) struct QueuedMessage {
    pub(super) message: Message,
    pub(super) membership_index: Index,
    pub(super) tag: ProvenanceTag,
}

/// A queued append.
#[derive(Clone, Debug)]
pub(super) struct QueuedAppend {
    pub(super) append: Append,
    /// Entries directly after `append.prev`, which then need not be read from the log.
    pub(super) recent: Vec<Entry>,
    pub(super) membership_index: Index,
    pub(super) tag: ProvenanceTag,
    /// The value of `OutboundState::epoch` when the append was queued.
    pub(super) epoch: u64,
}

/// A queued snapshot transfer.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueuedSnapshot {
    pub(super) term: Term,
    pub(super) membership_index: Index,
    pub(super) tag: ProvenanceTag,
    pub(super) epoch: u64,
}

/// The next task for the urgent connection.
#[derive(Debug)]
pub(super) enum Urgent {
    Send(QueuedMessage),
    Probe,
    Stop,
}

/// The next task for the bulk connection.
#[derive(Debug)]
pub(super) enum Bulk {
    Append(QueuedAppend),
    Body(String),
    Snapshot(QueuedSnapshot),
    /// There is no work, so open transfers can be closed.
    Idle,
    Stop,
}

#[derive(Debug, Default)]
pub(super) struct Peer {
    pub(super) id: NodeId,
    state: Mutex<PeerQueues>,
    urgent_work: Condvar,
    bulk_work: Condvar,
}

#[derive(Debug, Default)]
struct PeerQueues {
    address: Arc<str>,
    is_stopping: bool,
    messages: VecDeque<QueuedMessage>,
    is_probe_due: bool,
    append: Option<QueuedAppend>,
    /// Whether an append is queued or in flight.
    is_append_pending: bool,
    bodies: VecDeque<String>,
    snapshot: Option<QueuedSnapshot>,
    /// Withdrawn transfers stay open until this time.
    kept_until: Option<Instant>,
    /// For each `Lane`, the handle that aborts its request. `None` once it has been used.
    abort_handles: [Option<Agent>; 2],
    /// The start time of each connection's request in flight.
    exchanges: [Option<Instant>; 2],
    /// How often the peer has become reachable. A change wakes a thread from its pause.
    reconnects: u64,
    last_contact: Option<Instant>,
    /// The errors logged since the peer last became reachable.
    reasons: Vec<String>,
    counters: PeerStatus,
}

impl Peer {
    pub(super) fn new(id: &NodeId, address: &str) -> Self {
        let counters = PeerStatus { id: id.clone(), ..PeerStatus::default() };
        let state = PeerQueues { address: Arc::from(address), counters, ..PeerQueues::default() };
        Self { id: id.clone(), state: Mutex::new(state), ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, PeerQueues> {
        os::lock(&self.state)
    }

    /// Queues a message. Returns false if the full queue dropped its oldest message.
    pub(super) fn push(&self, queued: QueuedMessage) -> bool {
        let mut state = self.lock();
        let is_heartbeat = |message: &Message| matches!(message.payload, Payload::Heartbeat { .. });
        if is_heartbeat(&queued.message) {
            // A newer heartbeat supersedes an older one.
            state.messages.retain(|waiting| !is_heartbeat(&waiting.message));
        }
        let has_capacity = state.messages.len() < URGENT_WAITING_MAX;
        if !has_capacity {
            state.messages.pop_front();
            state.counters.dropped += 1;
        }
        state.messages.push_back(queued);
        drop(state);
        self.urgent_work.notify_one();
        has_capacity
    }

    pub(super) fn request_probe(&self) {
        self.lock().is_probe_due = true;
        self.urgent_work.notify_one();
    }

    /// Queues an append. Returns false if one is already queued or in flight.
    pub(super) fn queue_append(&self, queued: QueuedAppend) -> bool {
        let mut state = self.lock();
        if state.is_append_pending {
            return false;
        }
        state.is_append_pending = true;
        state.append = Some(queued);
        drop(state);
        self.bulk_work.notify_one();
        true
    }

    pub(super) fn queue_snapshot(&self, queued: QueuedSnapshot) {
        self.lock().snapshot = Some(queued);
        self.bulk_work.notify_one();
    }

    /// Queues a body. Returns false if the queue is full.
    pub(super) fn queue_body(&self, sha256: &str) -> bool {
        let mut state = self.lock();
        if state.bodies.iter().any(|waiting| waiting == sha256) {
            return true;
        }
        if state.bodies.len() == BODIES_WAITING_MAX {
            return false;
        }
        state.bodies.push_back(sha256.to_owned());
        drop(state);
        self.bulk_work.notify_one();
        true
    }

    pub(super) fn withdraw_body(&self, sha256: &str) {
        self.lock().bodies.retain(|waiting| waiting != sha256);
    }

    /// Cancels queued appends, bodies and snapshots. Open transfers stay open for `kept`.
    pub(super) fn withdraw(&self, kept: Duration) {
        let mut state = self.lock();
        if state.append.take().is_some() {
            state.is_append_pending = false;
        }
        state.bodies.clear();
        state.snapshot = None;
        state.kept_until = Some(Instant::now() + kept);
        // Abort a long-running request, because an obsolete large entry could occupy a slow link
        // for hours.
        let since = state.exchanges[Lane::Bulk as usize];
        let is_long = since.is_some_and(|since| since.elapsed() > BULK_MAX);
        let abort_handle =
            if is_long { state.abort_handles[Lane::Bulk as usize].take() } else { None };
        drop(state);
        self.bulk_work.notify_one();
        if let Some(abort_handle) = abort_handle {
            abort_handle.shutdown();
        }
    }

    /// Signals the peer's threads to stop and aborts their requests.
    pub(super) fn stop(&self) {
        let mut state = self.lock();
        state.is_stopping = true;
        let abort_handles = std::mem::take(&mut state.abort_handles);
        drop(state);
        self.urgent_work.notify_all();
        self.bulk_work.notify_all();
        abort_handles.into_iter().flatten().for_each(Agent::shutdown);
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.lock().is_stopping
    }

    pub(super) fn address(&self) -> Arc<str> {
        Arc::clone(&self.lock().address)
    }

    pub(super) fn set_address(&self, address: &str) {
        let mut state = self.lock();
        if *state.address != *address {
            state.address = Arc::from(address);
            let abort_handles = std::mem::take(&mut state.abort_handles);
            drop(state);
            abort_handles.into_iter().flatten().for_each(Agent::shutdown);
        }
    }

    /// Stores the abort handle of a connection. Returns false if the peer is stopping.
    pub(super) fn register(&self, lane: Lane, abort_handle: Agent) -> bool {
        let mut state = self.lock();
        state.abort_handles[lane as usize] = Some(abort_handle);
        !state.is_stopping
    }

    /// Whether this connection was ended from another thread, and needs a new client.
    pub(super) fn is_aborted(&self, lane: Lane) -> bool {
        self.lock().abort_handles[lane as usize].is_none()
    }

    /// Records when the request in flight began, or that there is none.
    pub(super) fn set_request_start(&self, lane: Lane, since: Option<Instant>) {
        self.lock().exchanges[lane as usize] = since;
    }

    /// Waits for the next task of the urgent connection.
    pub(super) fn next_urgent(&self, spin: &mut os::SpinWait) -> Urgent {
        let poll = |(): &mut ()| {
            let mut state = self.lock();
            if state.is_stopping { None } else { state.messages.pop_front().map(Urgent::Send) }
        };
        spin.wait(&mut (), poll, |()| self.await_urgent())
    }

    fn await_urgent(&self) -> Urgent {
        let mut state = self.lock();
        loop {
            if state.is_stopping {
                return Urgent::Stop;
            }
            if let Some(queued) = state.messages.pop_front() {
                return Urgent::Send(queued);
            }
            if std::mem::take(&mut state.is_probe_due) {
                return Urgent::Probe;
            }
            state = wait(&self.urgent_work, state);
        }
    }

    /// Waits for the next task of the bulk connection: appends first, then bodies, then a snapshot.
    /// Returns `Idle` if the caller has an open transfer and there is no work by `kept_until`.
    pub(super) fn next_bulk(&self, has_transfer: bool) -> Bulk {
        let mut state = self.lock();
        loop {
            if state.is_stopping {
                return Bulk::Stop;
            }
            if let Some(queued) = state.append.take() {
                return Bulk::Append(queued);
            }
            if let Some(sha256) = state.bodies.front() {
                return Bulk::Body(sha256.clone());
            }
            if let Some(queued) = state.snapshot {
                return Bulk::Snapshot(queued);
            }
            if !has_transfer {
                state = wait(&self.bulk_work, state);
                continue;
            }
            let now = Instant::now();
            let remaining = state.kept_until.unwrap_or(now).saturating_duration_since(now);
            if remaining.is_zero() {
                state.counters.snapshot = None;
                return Bulk::Idle;
            }
            let waited = self.bulk_work.wait_timeout(state, remaining);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    pub(super) fn append_ended(&self) {
        self.lock().is_append_pending = false;
    }

    /// Removes a finished snapshot from the queue. Returns false if it was withdrawn or replaced.
    pub(super) fn snapshot_ended(&self, queued: QueuedSnapshot) -> bool {
        let mut state = self.lock();
        state.counters.snapshot = None;
        // Ignore `membership_index`: a membership change does not invalidate the snapshot.
        let is_same = |wanted: &mut QueuedSnapshot| {
            (wanted.term, wanted.epoch) == (queued.term, queued.epoch)
        };
        state.snapshot.take_if(is_same).is_some()
    }

    pub(super) fn is_body_wanted(&self, sha256: &str) -> bool {
        self.lock().bodies.iter().any(|waiting| waiting == sha256)
    }

    /// Sleeps for `time`, or until the peer becomes reachable again or is stopped.
    pub(super) fn pause(&self, lane: Lane, time: Duration) {
        let state = self.lock();
        let reconnects = state.reconnects;
        let work = match lane {
            Lane::Urgent => &self.urgent_work,
            Lane::Bulk => &self.bulk_work,
        };
        drop(work.wait_timeout_while(state, time, |queues| {
            !queues.is_stopping && queues.reconnects == reconnects
        }));
    }

    /// Records a successful request. Returns whether the peer has just become reachable.
    pub(super) fn succeeded(&self) -> bool {
        let mut state = self.lock();
        state.last_contact = Some(Instant::now());
        if state.counters.is_reachable == Some(true) {
            return false;
        }
        state.counters.is_reachable = Some(true);
        state.reconnects += 1;
        state.reasons.clear();
        drop(state);
        self.bulk_work.notify_all();
        true
    }

    /// Records a failed or refused request. Returns whether the error is new and should be logged.
    pub(super) fn failed(&self, reason: String, is_lost: bool) -> bool {
        let mut state = self.lock();
        if is_lost {
            state.counters.is_reachable = Some(false);
        }
        state.counters.failures += 1;
        let is_new = state.reasons.len() < REASONS_MAX && !state.reasons.contains(&reason);
        if is_new {
            state.reasons.push(reason.clone());
        }
        state.counters.last_error = Some(reason);
        is_new
    }

    pub(super) fn silent_for(&self) -> Option<Duration> {
        self.lock().last_contact.map(|then| then.elapsed())
    }

    pub(super) fn count(&self, count: impl FnOnce(&mut PeerStatus)) {
        count(&mut self.lock().counters);
    }

    pub(super) fn status(&self) -> PeerStatus {
        let state = self.lock();
        PeerStatus {
            address: state.address.to_string(),
            last_contact: state.last_contact.map(|then| then.elapsed()),
            bodies_waiting: state.bodies.len(),
            ..state.counters.clone()
        }
    }
}

fn wait<'a>(work: &Condvar, state: MutexGuard<'a, PeerQueues>) -> MutexGuard<'a, PeerQueues> {
    work.wait(state).unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_is_logged_once_per_outage() {
        let peer = Peer::new(&NodeId::from("n1/1"), "127.0.0.1:1");
        let fails = |reason: &str| peer.failed(reason.to_owned(), true);
        assert_eq!(
            [fails("reset"), fails("pipe"), fails("reset"), fails("pipe")],
            [true, true, false, false]
        );
        assert!(peer.succeeded());
        assert!(fails("reset"), "it has been back");
        let others = (0..100).filter(|number| fails(&format!("port {number}")));
        assert_eq!(others.count(), REASONS_MAX - 1);
    }
}
