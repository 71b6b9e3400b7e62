//! Ends the transactions that a stopping node has forwarded.
//!
//! Their clients cannot send COMMIT through it any more, and other writes would wait for the idle
//! limit. So each forwarded request carries a random mark of the process. The leader keeps the mark
//! of a session's last request, and rolls back by mark.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::api::Api;
use crate::api::call::RouteCall;
use crate::api::remote::ForwardKind;
use crate::http::{Reply, Request};
use crate::os;

const MARK_HEADER: &str = "X-QUORLITE-FORWARDER";

/// The time that a client has to go on through another node. Other writes may wait meanwhile.
const MOVE_WAIT: Duration = Duration::from_millis(150);

/// How soon a transaction ends whose request was still running.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// By then the default idle limit has ended a transaction that is in the way.
const ASK_MAX: Duration = Duration::from_secs(5);

pub(in crate::api) struct ForwardedSessions {
    mark: u64,
    /// Whether a request has ended since the leader was last told to roll back.
    may_be_open: AtomicBool,
}

impl ForwardedSessions {
    pub(in crate::api) fn new() -> Self {
        Self { mark: os::random_u64(), may_be_open: AtomicBool::new(false) }
    }
}

/// Forwards a request of a session, unless this node leads.
pub(super) fn forward(call: &mut RouteCall<'_, '_>, body: &[u8]) -> Result<(), Reply> {
    let ForwardedSessions { mark, may_be_open } = &call.api.forwarded_sessions;
    call.request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case(MARK_HEADER));
    call.request.headers.push((MARK_HEADER.to_owned(), mark.to_string()));
    call.forward_within_budget(body, ForwardKind::Session)
        .inspect_err(|_| may_be_open.store(true, Ordering::Release))
}

pub(super) fn mark_of(request: &Request<'_>) -> Option<u64> {
    request.header(MARK_HEADER)?.parse().ok()
}

impl Api {
    /// Ends the forwarded transactions while `close` waits for the last requests of the clients. A
    /// download can make that long.
    pub(crate) fn end_transactions_during(&self, close: impl FnOnce() + Send) {
        let ForwardedSessions { mark, may_be_open } = &self.forwarded_sessions;
        let question = json!({ "forwarder": *mark });
        thread::scope(|scope| {
            let closing = scope.spawn(close);
            if may_be_open.load(Ordering::Acquire) {
                thread::sleep(MOVE_WAIT);
            }
            loop {
                let is_closed = closing.is_finished();
                if may_be_open.swap(false, Ordering::AcqRel)
                    && let Some(leader) = self.node.cluster().leader()
                    && let Err(why) =
                        self.ask_within(&leader.raft_address, "rollback", &question, ASK_MAX)
                {
                    log::info!("open transactions are left to the leader's idle limits: {why}");
                }
                if is_closed {
                    break;
                }
                thread::sleep(POLL_EVERY);
            }
        });
    }

    /// Answers `/node/rollback`.
    pub(crate) fn roll_back_forwarded(&self, question: &Value) -> Value {
        let ended = question["forwarder"].as_u64().map_or(0, |mark| self.node.end_forwarded(mark));
        json!({ "ended": ended })
    }
}
