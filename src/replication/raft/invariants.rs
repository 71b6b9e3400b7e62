//! Debug assertions on the internal bookkeeping of the Raft core.
//!
//! These invariants hold whatever peers send and whichever bug a test injects. The safety
//! properties of the protocol itself are checked by the simulation.

use super::core::Core;

impl Core {
    /// Runs in `take_ready`, before a batch of work is returned to the caller.
    pub(super) fn check_invariants(&self) {
        let ready = &self.ready;
        if !self.is_leader() {
            debug_assert!(self.transfer.is_none(), "only a leader transfers leadership");
            debug_assert!(
                ready.appends.is_empty() && ready.snapshots.is_empty(),
                "only a leader replicates"
            );
        }
        debug_assert!(
            ready.entries.is_sorted_by(|(a, _), (b, _)| a.index + 1 == b.index),
            "the entries to save have no gap"
        );
        debug_assert!(
            ready.entries.last().is_none_or(|(id, _)| *id == self.log.last()),
            "the entries to save end where the log ends"
        );
        debug_assert!(
            ready.hard_state.as_ref().is_none_or(|state| *state == self.hard_state),
            "the term and vote to save are the current ones"
        );
    }
}
