//! The state that the Raft core keeps in order to detect forked logs, in which two members have
//! committed different entries at the same index.
//!
//! The rules that use this state are in `forks`. They rely on *leadership ids*, random numbers that
//! distinguish two leaders of the same term, and on the *tag* (`ProvenanceTag`) that accompanies
//! each message and identifies its sender's last committed entry.
//!
//! Raft alone rules out both forks and two leaders in one term, but only if no node forgets what it
//! has stored. A disk that is restored from an image breaks that assumption.

use std::collections::BTreeMap;

use super::history::{LeadershipId, Leaderships, Point};
use super::injected_bugs::{RaftBug, planted};
use super::types::{Index, NodeId, Term};

/// A leader whose log does not contain an entry that this node has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fork {
    pub(crate) leader: NodeId,
    pub(super) term: Term,
    pub(super) leadership: LeadershipId,
}

/// The core's state for the rules of `forks`.
#[derive(Clone, Debug, Default)]
pub(super) struct ForkDetector {
    /// The leadership id of the current term's leader, once it is known.
    pub(super) leadership: Option<LeadershipId>,
    /// The leadership id that this node will use if it wins an election.
    pub(super) next_leadership: LeadershipId,
    /// Each member's last committed entry, according to its last message.
    pub(super) reported: BTreeMap<NodeId, Point>,
    /// The last index that this node applied before its restart. It may exceed the commit index,
    /// because a database that awaits repair may be at an older entry.
    pub(super) applied_before_start: Index,
    /// The fork that this node has detected, until it is resolved.
    pub(super) fork: Option<Fork>,
}

impl ForkDetector {
    /// Whether the replies of `peer` would be dropped, so that sending it entries is useless.
    pub(super) fn excludes(&self, peer: &NodeId, history: &Leaderships) -> bool {
        // `planted` injects a bug in unit tests, and is false otherwise.
        self.reported.get(peer).is_some_and(|committed| history.lacks(*committed))
            && !planted(RaftBug::CountsForkedMembers)
    }
}
