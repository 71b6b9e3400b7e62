//! What a leader concludes from its members' responses: who is alive, and who has how much of the
//! log. These functions change nothing.

use std::time::Duration;

use crate::node::settings::TICKS_PER_ELECTION;
use crate::node::shared::ReplicationState;
use crate::node::snapshot_transfers::{ReceiverState, SnapshotTransfers};
use crate::replication::raft::{Core, Index, NodeId};
use crate::replication::transport::Outbound;

/// Ticks of silence (some seconds) after which log compaction treats a member as down.
const LIVE_TICKS: u32 = 200;

/// A member that is receiving a snapshot counts as down once its link has been silent for this
/// long.
const LINK_SILENCE_MAX: Duration = Duration::from_secs(10);

/// Whether this node is the leader and has heard from member `id` within the last `ticks` ticks.
pub(super) fn has_heard(core: &Core, id: &NodeId, ticks: u32) -> bool {
    core.silent_ticks(id).is_some_and(|silent| silent < ticks)
}

/// Whether member `id` has the entry at `catch_up_index`; see `ChangeQueue::catch_up_index`.
pub(super) fn has_caught_up(core: &Core, id: &NodeId, catch_up_index: Index) -> bool {
    core.matched(id).is_some_and(|matched| matched > 0 && matched >= catch_up_index)
}

/// Returns the state of a member that is receiving a snapshot.
pub(super) fn receiver_state(core: &Core, links: &dyn Outbound, id: &NodeId) -> ReceiverState {
    let is_member = core.configuration().members().any(|member| member == id);
    // On a slow link, the snapshot itself may delay the heartbeats.
    let is_answering = links.silent_for(id).is_some_and(|time| time < LINK_SILENCE_MAX);
    let is_heard = has_heard(core, id, LIVE_TICKS);
    if !is_member {
        return ReceiverState::Gone;
    }
    match core.matched(id) {
        Some(matched) if is_heard || is_answering => ReceiverState::Holding(matched),
        Some(_) | None => ReceiverState::Silent,
    }
}

/// Summarises how much of the log the other members have. Members that are receiving a snapshot
/// do not count towards the indexes.
pub(super) fn replication(
    core: &Core,
    own_id: &NodeId,
    snapshots: &SnapshotTransfers,
) -> ReplicationState {
    let members = core.configuration().members();
    let others = members.filter(|id| *id != own_id);
    let mut replication = ReplicationState::default();
    for id in others {
        replication.has_others = true;
        replication.has_silent |= core.silent_ticks(id) >= Some(TICKS_PER_ELECTION);
        if snapshots.has(id) {
            continue;
        }
        let Some(held) = core.matched(id) else { continue };
        let least = |known: Option<Index>| Some(known.map_or(held, |least| least.min(held)));
        replication.held_by_all = least(replication.held_by_all);
        if has_heard(core, id, LIVE_TICKS) {
            replication.held_by_live = least(replication.held_by_live);
        }
    }
    replication
}
