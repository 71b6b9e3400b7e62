//! Who votes, and who should lead.

use super::Handle;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::requests::MemberError;

impl Handle {
    /// Makes a member a voter or a read replica, and waits for the commit.
    pub(crate) fn assign(&self, id: &str, is_voter: bool) -> Result<(), MemberError> {
        self.change(ChangeRequest::Assign { id: id.to_owned(), is_voter })
    }

    /// Sets `-raft-priority`. Only the first call counts.
    pub(crate) fn set_priority(&self, priority: u32) {
        self.inner.board.set_priority(priority);
    }

    pub(crate) fn priority(&self) -> u32 {
        self.inner.board.priority()
    }

    /// Waits while an orderly change of the leader is under way. That takes milliseconds, and a few
    /// election timeouts at most.
    pub(crate) fn await_hand_over(&self) {
        drop(self.inner.board.turnstile.enter());
    }
}
