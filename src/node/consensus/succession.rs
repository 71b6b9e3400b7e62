//! The state of a change of the leader, for `transferring` and `yielding`.

use crossbeam_channel::Sender;

use crate::node::cluster::ranking::Ranking;
use crate::node::requests::MemberError;
use crate::raft::NodeId;

/// A transfer that a caller has asked for.
#[derive(Default)]
pub(super) struct Transfer {
    /// The caller that waits for it.
    pub(super) reply: Option<Sender<Result<(), MemberError>>>,
    /// The voters that it has tried. Empty if the caller named one.
    pub(super) tried: Vec<NodeId>,
}

/// A hand-over that follows from the priorities or from a demotion.
#[derive(Default)]
pub(super) struct Yielding {
    pub(super) ranking: Ranking,
    pub(super) phase: Phase,
    /// This node has closed its turnstile.
    pub(super) is_closed: bool,
    /// Ticks since it was closed for this leader's demotion.
    pub(super) demotion_ticks: Option<u32>,
}

#[derive(Default)]
pub(super) enum Phase {
    #[default]
    Idle,
    /// The requests that were running at the start must end first.
    Marked,
    /// The turnstile has been closed for this many ticks.
    Draining(u32),
    Transferring(NodeId),
}
