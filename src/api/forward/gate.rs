//! Receives forwarded requests on the Raft listener.
//!
//! They reach the normal endpoints with the client's own credentials, and are never forwarded
//! again. Only endpoints that need the leader are available this way.

use std::sync::Arc;

use super::{PREFIX, counts};
use crate::api::Api;
use crate::api::encode::reply;
use crate::api::guards::limits::ConcurrencyLimit;
use crate::http::{Handler, Reply, Request};
use crate::memory;

const BAD_SECRET: &str = "this node does not know you: the cluster secret is missing or wrong";

/// Checks a request's cluster secret.
pub type Admits = Arc<dyn Fn(&Request<'_>) -> bool + Send + Sync>;

/// Handles forwarded requests and passes all others to the next handler.
pub struct Gate {
    api: Arc<Api>,
    admits: Admits,
    next: Arc<dyn Handler>,
    forwarded: ConcurrencyLimit,
}

impl Gate {
    /// Creates a gate. `admits` checks each forwarded request, and `next` handles all others.
    pub fn new(api: Arc<Api>, admits: Admits, next: Arc<dyn Handler>) -> Self {
        // A quarter of the connections stays for Raft when a follower is flooded with requests.
        let forwarded = ConcurrencyLimit::new(memory::shares().node_connections() / 4 * 3);
        Self { api, admits, next, forwarded }
    }
}

impl Handler for Gate {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let inner = request.path.strip_prefix(PREFIX).filter(|path| path.starts_with('/'));
        let Some(inner) = inner.map(str::to_owned) else { return self.next.answer(request) };
        if !(self.admits)(request) {
            return reply::text(403, BAD_SECRET);
        }
        let Some(slot) = self.forwarded.try_acquire() else {
            return reply::busy("the leader has too many requests, try again soon");
        };
        request.path = inner;
        counts::received(&request.method, &request.path);
        reply::holding(self.api.answer_node(request), slot)
    }
}
