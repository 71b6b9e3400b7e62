//! What the writer knows of the transaction that is open in the draft.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::node::proposals::Request;
use crate::node::sessions::errand::Ticket;
use crate::node::sessions::tenure::Tenure;
use crate::raft::Term;

/// How often the writer looks at an open transaction while somebody waits.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(50);

/// The transaction that has the right to write.
pub(super) struct Holder {
    pub(super) ticket: Weak<Ticket>,
    pub(super) term: Term,
    pub(super) tenure: Tenure,
    /// Its first call. That has read entries in flight, so its answer waits until they are applied.
    pub(super) unanswered: Option<Request>,
    /// The number of waiting writes on the board.
    pub(super) shown: usize,
}

impl Holder {
    pub(super) fn is(&self, ticket: &Arc<Ticket>) -> bool {
        self.ticket.as_ptr() == Arc::as_ptr(ticket)
    }
}
