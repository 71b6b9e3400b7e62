//! Receives forwarded requests on the Raft listener.
//!
//! They reach the normal endpoints with the client's own credentials, and are never forwarded
//! again. Only endpoints that need the leader are available this way.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{PREFIX, counts};
use crate::api::Api;
use crate::api::encode::reply;
use crate::http::{Handler, Reply, Request};
use crate::memory;

/// Limit on concurrent forwarded requests: three quarters of the Raft listener's connections. The
/// rest stay available for Raft when a follower is flooded with requests.
fn forwarded_max() -> usize {
    memory::shares().node_connections() / 4 * 3
}

/// Checks a request's cluster secret.
pub type Admits = Arc<dyn Fn(&Request<'_>) -> bool + Send + Sync>;

/// Handles forwarded requests and passes all others to the next handler.
pub struct Gate {
    api: Arc<Api>,
    admits: Admits,
    next: Arc<dyn Handler>,
    forwarded: Arc<AtomicUsize>,
}

/// A permit for one forwarded request, released on drop.
struct Slot(Arc<AtomicUsize>);

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Gate {
    /// Creates a gate. `admits` checks each forwarded request, and `next` handles all others.
    pub fn new(api: Arc<Api>, admits: Admits, next: Arc<dyn Handler>) -> Self {
        Self { api, admits, next, forwarded: Arc::default() }
    }

    fn slot(&self) -> Option<Slot> {
        let slot = Slot(Arc::clone(&self.forwarded));
        (self.forwarded.fetch_add(1, Ordering::AcqRel) < forwarded_max()).then_some(slot)
    }
}

impl Handler for Gate {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let inner = request.path.strip_prefix(PREFIX).filter(|path| path.starts_with('/'));
        let Some(inner) = inner.map(str::to_owned) else { return self.next.answer(request) };
        if !(self.admits)(request) {
            return reply::text(
                403,
                "this node does not know you: the cluster secret is missing or wrong",
            );
        }
        let Some(slot) = self.slot() else {
            return reply::busy("the leader has too many requests, try again soon");
        };
        request.path = inner;
        counts::received(&request.method, &request.path);
        let reply = self.api.answer_node(request);
        reply::holding(reply, slot)
    }
}
