//! Rolls back the open Hrana transactions that a follower has forwarded, when that follower shuts
//! down.
//!
//! Their clients can no longer send COMMIT through this follower, so other writes would have to
//! wait until the leader's idle timeout. Each forwarded request therefore carries a random id of
//! the forwarding process. The leader records the id of each session's last request, and on
//! `/node/rollback` rolls back all sessions with that id.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::api::call::RouteCall;
use crate::api::cluster::peers::Peers;
use crate::api::remote::ForwardKind;
use crate::common::http::{Reply, Request};
use crate::common::os;
use crate::node::{Handle, RaftStatus, SessionHost};

const FORWARDER_HEADER: &str = "X-QUORLITE-FORWARDER";

/// The time that a client gets to continue its transaction through another node. Other writes may
/// be blocked meanwhile.
const FAILOVER_WAIT: Duration = Duration::from_millis(150);

/// The polling interval, which bounds the delay in rolling back a transaction whose request was
/// still running.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// The timeout for `/node/rollback`. By then, the default idle timeout has ended any transaction
/// that blocks others.
const ASK_MAX: Duration = Duration::from_secs(5);

/// Tracks whether this node may have forwarded a transaction that is still open.
pub(crate) struct ForwardedSessions {
    raft: Arc<RaftStatus>,
    sessions: Arc<SessionHost>,
    peers: Arc<Peers>,
    forwarder_id: u64,
    /// Whether a forwarded request has finished since the leader was last told to roll back.
    may_be_open: AtomicBool,
}

/// Forwards a session's request, unless this node is the leader. `Err` holds the final response.
pub(super) fn forward(call: &mut RouteCall<'_, '_>, body: &[u8]) -> Result<(), Reply> {
    let ForwardedSessions { forwarder_id, may_be_open, .. } = &call.api.forwarded_sessions;
    call.request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case(FORWARDER_HEADER));
    call.request.headers.push((FORWARDER_HEADER.to_owned(), forwarder_id.to_string()));
    call.forward_within_budget(body, ForwardKind::Session)
        .inspect_err(|_| may_be_open.store(true, Ordering::Release))
}

pub(super) fn read_forwarder_id(request: &Request<'_>) -> Option<u64> {
    request.header(FORWARDER_HEADER)?.parse().ok()
}

impl ForwardedSessions {
    pub(in crate::api) fn new(node: &Handle, peers: Arc<Peers>) -> Self {
        Self {
            raft: Arc::clone(node.raft()),
            sessions: Arc::clone(node.sessions()),
            peers,
            forwarder_id: os::random_u64(),
            may_be_open: AtomicBool::new(false),
        }
    }

    /// Runs `close`, which waits for the clients' last requests, and meanwhile rolls back the
    /// forwarded transactions. The two run concurrently because a download can make `close` take a
    /// long time.
    pub(crate) fn end_transactions_during(&self, close: impl FnOnce() + Send) {
        let Self { raft, peers, forwarder_id, may_be_open, .. } = self;
        let request = json!({ "forwarder": *forwarder_id });
        thread::scope(|scope| {
            let closing = scope.spawn(close);
            if may_be_open.load(Ordering::Acquire) {
                thread::sleep(FAILOVER_WAIT);
            }
            loop {
                let is_closed = closing.is_finished();
                if may_be_open.swap(false, Ordering::AcqRel)
                    && let Some(leader) = raft.cluster().leader()
                    && let Err(error) =
                        peers.ask_within(&leader.raft_address, "rollback", &request, ASK_MAX)
                {
                    log::info!("open transactions are left to the leader's idle limits: {error}");
                }
                if is_closed {
                    break;
                }
                thread::sleep(POLL_EVERY);
            }
        });
    }

    /// Handles `/node/rollback` on the leader.
    pub(in crate::api) fn answer_rollback(&self, request: &Value) -> Value {
        let ended = request["forwarder"]
            .as_u64()
            .map_or(0, |forwarder_id| self.sessions.end_forwarded(forwarder_id));
        json!({ "ended": ended })
    }
}
