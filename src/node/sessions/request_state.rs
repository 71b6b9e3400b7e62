//! The permissions, limits and memory of one request of a session.

use std::sync::Arc;
use std::time::Duration;

use super::receipt::ActiveTicket;
use super::request::SessionClient;
use crate::common::memory::{self, MemoryTimeout, Reservation};
use crate::engine::query::readers::Gone;
use crate::engine::run::session_step::ResultBudget;

/// Growth of the results below this size is not charged to the memory pool.
const UNCHARGED_BYTES: u64 = 16 << 10;

/// The state of one request of a session, which may contain several batches of statements.
pub(crate) struct ClientRequestState {
    pub(crate) sender: SessionClient,
    /// The nonce of the request's baton (the Hrana protocol's session token), if it continues a
    /// transaction. The log stores the nonce with the commit.
    pub(crate) baton: Option<u64>,
    /// The id, issued in advance, with which the client can look up the outcome; see `receipt`.
    pub(crate) ticket: Option<Arc<ActiveTicket>>,
    pub(crate) may_write: bool,
    /// Whether the request's protocol lets the client check if a transaction is open.
    pub(crate) sees_autocommit: bool,
    /// Whether the writes outside a transaction run as a series, in which each gets its own entry.
    /// The batch ends with that series, and its remaining steps are skipped.
    pub(crate) wants_series: bool,
    /// Tests whether the client has disconnected.
    pub(crate) gone: Gone,
    pub(crate) memory_timeout: MemoryTimeout,
    pub(crate) query_time_max: Option<Duration>,
    /// The limit on SQLite instructions for a statement on the writer thread. 0 means the default.
    pub(crate) instructions_max: u64,
    pub(crate) results: ResultBudget,
    /// Whether this node has applied all writes that were acknowledged before the request.
    pub(crate) is_fresh: bool,
    /// Whether the request has committed anything, in which case it must not be sent again.
    pub(crate) has_committed: bool,
    /// The memory reservation for the results.
    pub(crate) held: Option<Reservation>,
}

impl ClientRequestState {
    /// Charges the results to the memory pool, if they have outgrown their reservation by more than
    /// `UNCHARGED_BYTES`.
    pub(super) fn charge_results(&mut self) {
        if self.results.bytes > self.held.as_ref().map_or(0, Reservation::bytes) + UNCHARGED_BYTES {
            self.held = Some(memory::work().record(self.results.bytes));
        }
    }
}
