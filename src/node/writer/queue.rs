//! Holds writes until they run, and drops those that have timed out, were killed, or whose client
//! has disconnected.
//!
//! A queued request has had no effect yet, and only the writer thread takes requests from the
//! queue. A request that is dropped here is therefore never applied, and its client can safely be
//! told that nothing was written.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::common::os;
use crate::engine::running::WorkPhase;
use crate::node::requests::ProposeError;
use crate::node::shared::SharedState;
use crate::node::write_request::WriteRequest;

const OVERDUE: &str = "nothing was written: earlier writes kept this one from beginning within its \
                       timeout; send it again, or raise the parameter timeout";

const ABANDONED: &str = "nothing was written: the client had gone before this write could begin";

/// The writes that wait to run, in the order of their arrival.
pub(super) struct RequestQueue {
    waiting: VecDeque<WriteRequest>,
    /// Calls that continue an open transaction. They run before `waiting`.
    continuing: VecDeque<WriteRequest>,
    shared: Arc<SharedState>,
}

impl RequestQueue {
    pub(super) fn new(shared: Arc<SharedState>) -> Self {
        Self { waiting: VecDeque::new(), continuing: VecDeque::new(), shared }
    }

    pub(super) fn waiting(&self) -> &VecDeque<WriteRequest> {
        &self.waiting
    }

    pub(super) fn continuing(&self) -> &VecDeque<WriteRequest> {
        &self.continuing
    }

    pub(super) fn push(&mut self, request: WriteRequest) {
        self.line_of(&request).push_back(request);
    }

    /// Puts requests that have had no effect back at the front, in their original order.
    pub(super) fn put_back(&mut self, requests: Vec<WriteRequest>) {
        for request in requests.into_iter().rev() {
            request.cancel_commit(WorkPhase::Waiting);
            self.line_of(&request).push_front(request);
        }
    }

    fn line_of(&mut self, request: &WriteRequest) -> &mut VecDeque<WriteRequest> {
        if request.continues() { &mut self.continuing } else { &mut self.waiting }
    }

    /// Takes up to `count` waiting requests from the front.
    pub(super) fn take(&mut self, count: usize) -> Vec<WriteRequest> {
        self.waiting.drain(..count.min(self.waiting.len())).collect()
    }

    pub(super) fn take_continuing(&mut self) -> Option<WriteRequest> {
        self.continuing.pop_front()
    }

    /// Moves the first waiting request that satisfies `is_wanted` to the front. Returns whether
    /// there is one.
    pub(super) fn promote(&mut self, is_wanted: impl Fn(&WriteRequest) -> bool) -> bool {
        let position = self.waiting.iter().position(is_wanted);
        let request = position.and_then(|position| self.waiting.remove(position));
        request.map(|request| self.waiting.push_front(request)).is_some()
    }

    pub(super) fn refuse_all(&mut self, error: &ProposeError) {
        for request in self.waiting.drain(..).chain(self.continuing.drain(..)) {
            request.refuse(&self.shared, error.clone());
        }
    }

    /// Returns how long the writer may sleep before a queued request times out.
    pub(super) fn until_overdue(&self) -> Duration {
        self.overdue_at().map_or(Duration::MAX, |at| at.saturating_duration_since(os::now()))
    }

    fn overdue_at(&self) -> Option<Instant> {
        self.waiting.iter().filter_map(|request| request.patience.begin_by).min()
    }

    pub(super) fn drop_overdue(&mut self) {
        // Check only the front of the queue, because detecting a disconnected client costs a system
        // call. The other requests are checked when they reach the front.
        while let Some(first) =
            self.waiting.pop_front_if(|first| first.is_killed() || first.is_abandoned())
        {
            if first.is_killed() {
                first.refuse_killed(&self.shared);
            } else {
                first.refuse(&self.shared, ProposeError::NotReady(ABANDONED.to_owned()));
            }
        }
        let Some(first) = self.overdue_at() else { return };
        let now = os::now();
        if first <= now {
            self.drop_all(|request| request.patience.begin_by.is_some_and(|by| by <= now));
        }
    }

    /// Drops the barriers that are no longer needed. A barrier is the empty write that a strong
    /// read queues in order to wait for earlier writes.
    pub(super) fn drop_old_barriers(&mut self) {
        if self.waiting.iter().any(WriteRequest::is_old_barrier) {
            self.drop_all(WriteRequest::is_old_barrier);
        }
    }

    /// Sends the scripts that are still being uploaded back to their callers, as if they had been
    /// cancelled. Such a script must not count as waiting, which would shorten the time limits of
    /// an open transaction.
    pub(super) fn drop_incomplete_scripts(&mut self) {
        let is_incomplete = |request: &WriteRequest| request.incomplete_script().is_some();
        while let Some(position) = self.waiting.iter().position(is_incomplete)
            && let Some(request) = self.waiting.remove(position)
        {
            request.refuse(&self.shared, ProposeError::NotLeader);
        }
    }

    /// Refuses the waiting requests for which `is_dropped` holds. The error names the operation
    /// that blocks the writer, if there is one.
    fn drop_all(&mut self, is_dropped: impl Fn(&WriteRequest) -> bool) {
        let reason = self.shared.running.with_blocker(OVERDUE);
        for request in std::mem::take(&mut self.waiting) {
            if is_dropped(&request) {
                request.refuse(&self.shared, ProposeError::NotReady(reason.clone()));
            } else {
                self.waiting.push_back(request);
            }
        }
    }
}
