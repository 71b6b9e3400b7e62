//! The record in the replicated cluster state that makes all members discard their undo logs (the
//! old page versions kept for time travel) up to an entry. Because the record persists, it also
//! reaches members that are currently down.

use serde::{Deserialize, Serialize};

use super::state::{ClusterState, Record};

const NAME: &str = "forgotten";

/// No member may keep data that this entry or an earlier entry has overwritten.
#[derive(Serialize, Deserialize)]
pub(crate) struct UndoLogCutoff {
    entry: u64,
}

impl Record for UndoLogCutoff {
    const KIND: &'static str = "past";
}

impl UndoLogCutoff {
    /// Returns the index of the cutoff entry, or 0 if no cutoff was ever set.
    pub(crate) fn entry_in(state: &ClusterState) -> u64 {
        state.get::<Self>(NAME).map_or(0, |cutoff| cutoff.entry)
    }

    pub(crate) fn set(state: &mut ClusterState, entry: u64) {
        state.put(NAME, &Self { entry });
    }
}
