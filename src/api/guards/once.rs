//! Refuses a request whose `X-QUORLITE-ONCE` header has been seen before, so that a write does not
//! run twice.
//!
//! If a reused connection breaks before the response arrives, a browser silently resends the
//! request, even a POST. A page cannot prevent that, so the web console sends a random value in
//! this header with each write. The values are kept in memory, so a new or restarted leader does
//! not know them. SQL therefore has an `Idempotency-Key` instead. Restores and reverts cannot have
//! one. They send the current Raft term in `X-QUORLITE-TERM`, and are refused if it has changed.

use std::collections::VecDeque;
use std::sync::Mutex;

use sha2::{Digest as _, Sha256};

use crate::api::encode::reply;
use crate::common::http::{Reply, Request};
use crate::common::os;
use crate::node::RaftStatus;

/// The number of values remembered. Far fewer requests arrive between a request and its repeat.
const REMEMBERED_MAX: usize = 1024;

const REPEATED: &str = "the response to this request was lost, and the node does not run it twice";
const OTHER_LEADER: &str =
    "the leader has changed or restarted, and may have run this request before that";

/// The hashes of the most recent header values, newest first.
#[derive(Default)]
pub(in crate::api) struct RepeatGuard(Mutex<VecDeque<[u8; 32]>>);

impl RepeatGuard {
    /// Records the request's header value. Fails if the same value has been seen before.
    pub(in crate::api) fn check(&self, request: &Request<'_>) -> Result<(), Reply> {
        let Some(value) = request.header("X-QUORLITE-ONCE") else { return Ok(()) };
        let hash = Sha256::digest(value).into();
        let mut seen = os::lock(&self.0);
        if seen.contains(&hash) {
            return Err(reply::text(409, REPEATED).of_unknown_outcome());
        }
        seen.truncate(REMEMBERED_MAX - 1);
        seen.push_front(hash);
        Ok(())
    }
}

/// Fails if the request was meant for the leader of an earlier or later term than this node's.
pub(in crate::api) fn check_term(request: &Request<'_>, raft: &RaftStatus) -> Result<(), Reply> {
    if request.header("X-QUORLITE-TERM").is_some_and(|term| term.parse() != Ok(raft.term())) {
        return Err(reply::text(409, OTHER_LEADER).of_unknown_outcome());
    }
    Ok(())
}
