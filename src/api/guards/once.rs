//! Refuses the repeat of a request that has `X-QUORLITE-ONCE`.
//!
//! If a reused connection breaks before the response, a browser silently sends the request again,
//! even a POST. A page cannot forbid that, so the console gives each write a random value.

use std::collections::VecDeque;
use std::sync::Mutex;

use sha2::{Digest as _, Sha256};

use crate::api::encode::reply;
use crate::http::{Reply, Request};
use crate::os;

/// Limit on remembered requests. Far fewer arrive between a request and its repeat.
const REMEMBERED_MAX: usize = 1024;

const REPEATED: &str = "the response to this request was lost, and the node does not run it twice";

/// The hashes of the recent values, the newest first.
#[derive(Default)]
pub(in crate::api) struct RepeatGuard(Mutex<VecDeque<[u8; 32]>>);

impl RepeatGuard {
    /// Remembers the request. Fails if it has come before.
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
