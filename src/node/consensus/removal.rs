//! What a node does when it learns that it has been removed from its cluster.
//!
//! A leader that removes itself sees the entry commit. Any other node usually never receives that
//! entry, and hears of it from a peer instead.

use std::path::PathBuf;

use crate::common::os;
use crate::common::os::fs;
use crate::node::shared::SharedState;
use crate::replication::raft::{Core, Index};

/// Keeps a removed node out of the cluster until a later membership lists it again.
#[derive(Default)]
pub(super) struct OwnRemoval {
    /// Index of the entry that removed this node, as reported by a peer. That entry is not in the
    /// local log.
    removed_by: Option<Index>,
    stops_when_removed: bool,
    /// The marker file that exists while this node has left the cluster at its own request.
    leave_marker: PathBuf,
}

impl OwnRemoval {
    pub(super) fn new(stops_when_removed: bool, leave_marker: PathBuf) -> Self {
        Self { removed_by: None, stops_when_removed, leave_marker }
    }

    pub(super) fn is_reported(&self) -> bool {
        self.removed_by.is_some()
    }

    /// Handles a peer's report that the entry at `index` removed this node.
    pub(super) fn record_report(&mut self, index: Index, core: &mut Core, shared: &SharedState) {
        self.removed_by = self.removed_by.max(Some(index));
        core.set_removed(true);
        self.announce(index, shared);
    }

    /// Cancels a reported removal that is older than the membership at `index`, which lists this
    /// node.
    pub(super) fn record_listed(&mut self, index: Index, core: &mut Core, shared: &SharedState) {
        if self.removed_by.take_if(|removed_by| *removed_by < index).is_some() {
            shared.is_removed.set(false);
            core.set_removed(false);
        }
    }

    /// Publishes and logs the removal of this node, and stops the node if so configured. Does
    /// nothing if the node left at its own request, or if the removal is already known.
    pub(super) fn announce(&self, index: Index, shared: &SharedState) {
        if fs::is_present(&self.leave_marker)
            || std::mem::replace(&mut *shared.is_removed.edit(), true)
        {
            return;
        }
        log::warn!(
            "this node has been removed from its cluster (by entry {index}); to join again, run \
             `quorlited forget DIR`, which moves its data aside, and start it with -join"
        );
        if self.stops_when_removed {
            os::ask_to_stop();
        }
    }
}
