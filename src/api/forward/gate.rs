//! Receives forwarded requests on the Raft listener, which has already checked the calling node.
//!
//! They reach the normal endpoints with the client's own credentials, and are never forwarded
//! again. Only endpoints that need the leader are available this way.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{POLL_EVERY, PREFIX, counts};
use crate::api::Api;
use crate::api::encode::reply;
use crate::api::guards::limits::ConcurrencyLimit;
use crate::common::http::{Handler, Reply, Request};
use crate::common::memory;

/// Handles forwarded requests and passes all others to the next handler.
pub struct Gate {
    api: Arc<Api>,
    next: Arc<dyn Handler>,
    forwarded: ConcurrencyLimit,
}

impl Gate {
    /// Creates a gate. `next` handles the requests that are not forwarded ones.
    pub fn new(api: Arc<Api>, next: Arc<dyn Handler>) -> Self {
        // Reserve a quarter of the connections for Raft, in case a follower forwards a flood of
        // requests.
        let forwarded = ConcurrencyLimit::new(memory::shares().node_connections() / 4 * 3);
        Self { api, next, forwarded }
    }

    /// Waits up to `wait_max` for the requests that were forwarded while this node was the leader.
    /// A node that is still the leader does not wait, because new requests keep arriving.
    pub(crate) fn await_forwarded(&self, wait_max: Duration) {
        let began = Instant::now();
        while self.forwarded.usage().0 > 0
            && !self.api.node.raft().is_leader()
            && began.elapsed() < wait_max
        {
            std::thread::sleep(POLL_EVERY);
        }
    }
}

impl Handler for Gate {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let inner = request.path.strip_prefix(PREFIX).filter(|path| path.starts_with('/'));
        let Some(inner) = inner.map(str::to_owned) else { return self.next.answer(request) };
        let Some(slot) = self.forwarded.try_acquire() else {
            return reply::busy("the leader has too many requests, try again soon");
        };
        request.path = inner;
        counts::received(&request.method, &request.path);
        reply::holding(self.api.answer_node(request), slot)
    }
}
