//! What the core knows about the histories of its peers. `forks` has the rules.

use std::collections::{BTreeMap, BTreeSet};

use super::flaw::{RaftBug, planted};
use super::history::{History, LeadershipId, Point};
use super::types::{Index, NodeId, Term};

/// A leader that lacks a committed entry of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fork {
    pub(crate) leader: NodeId,
    pub(super) term: Term,
    pub(super) leadership: LeadershipId,
}

/// The core's state for the rules of `forks`.
#[derive(Clone, Debug, Default)]
pub(super) struct ForkDetector {
    /// The leadership of the current term, once it is known.
    pub(super) leadership: Option<LeadershipId>,
    /// The id that this node uses if it wins its election.
    pub(super) next_leadership: LeadershipId,
    /// The committed entry in each member's last message; `None` if that had no tag.
    pub(super) reported: BTreeMap<NodeId, Option<Point>>,
    /// An entry that an earlier run has applied. A database that awaits its repair may be older.
    pub(super) applied_before_start: Index,
    /// The members that must send tags.
    pub(super) tagging: BTreeSet<NodeId>,
    pub(super) fork: Option<Fork>,
}

impl ForkDetector {
    /// Whether the replies of `peer` would be dropped, so that sending it entries is useless.
    pub(super) fn excludes(&self, peer: &NodeId, history: &History) -> bool {
        match self.reported.get(peer) {
            Some(Some(committed)) => {
                history.lacks(*committed) && !planted(RaftBug::CountsForkedMembers)
            }
            Some(None) => self.tagging.contains(peer),
            None => false,
        }
    }
}
