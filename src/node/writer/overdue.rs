//! Drops queued writes that have timed out, were killed, or whose client has disconnected.
//!
//! A queued request has had no effect yet, and only the writer thread takes requests from the
//! queue. A request that is dropped here is therefore never applied, and its client can safely be
//! told that nothing was written.

use std::time::{Duration, Instant};

use super::saving::LogSaver;
use crate::common::os;
use crate::node::proposals::WriteOptions;
use crate::node::requests::ProposeError;

const OVERDUE: &str = "nothing was written: earlier writes kept this one from beginning within its \
                       timeout; send it again, or raise the parameter timeout";

const ABANDONED: &str = "nothing was written: the client had gone before this write could begin";

impl LogSaver {
    /// Returns how long the writer may sleep before a queued request times out.
    pub(super) fn until_overdue(&self) -> Duration {
        self.overdue_at().map_or(Duration::MAX, |at| at.saturating_duration_since(os::now()))
    }

    fn overdue_at(&self) -> Option<Instant> {
        self.requests.iter().filter_map(|request| request.options.begin_by).min()
    }

    pub(super) fn drop_overdue(&mut self) {
        // Check only the front of the queue, because detecting a disconnected client costs a system
        // call. The other requests are checked when they reach the front.
        while let Some(first) =
            self.requests.pop_front_if(|first| first.is_killed() || first.options.is_abandoned())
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
            self.drop_all(|options| options.begin_by.is_some_and(|by| by <= now));
        }
    }

    /// Drops the barriers that are no longer needed. A barrier is the empty write that a strong
    /// read queues in order to wait for earlier writes.
    pub(super) fn drop_old_barriers(&mut self) {
        if self.requests.iter().any(|request| request.options.is_old_barrier()) {
            self.drop_all(WriteOptions::is_old_barrier);
        }
    }

    /// Refuses the queued requests for which `is_dropped` holds. The error names the operation that
    /// blocks the writer, if there is one.
    fn drop_all(&mut self, is_dropped: impl Fn(&WriteOptions) -> bool) {
        let reason = self.shared.running.with_blocker(OVERDUE);
        for request in std::mem::take(&mut self.requests) {
            if is_dropped(&request.options) {
                request.refuse(&self.shared, ProposeError::NotReady(reason.clone()));
            } else {
                self.requests.push_back(request);
            }
        }
    }
}
