//! Reports what the consensus thread and the writer thread have published about Raft.
//!
//! Only `peers` asks another thread. The other methods read shared state, so they respond while
//! those threads are busy.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use crate::node::cluster::membership::Member;
use crate::node::identity::monitor::IdentityMonitor;
use crate::node::messages::{ConsensusEvent, NodeChannels, ask};
use crate::node::shared::{NotApplied, RaftView, SharedState};
use crate::node::snapshot_transfers::IncomingCopy;
use crate::node::status::{Cluster, PeerStatus};
use crate::replication::raft::{Index, Term};

/// Reports this node's role, the members, and how far the log is committed and applied.
pub struct RaftStatus {
    shared: Arc<SharedState>,
    /// The queue of the consensus thread.
    events: Sender<ConsensusEvent>,
    monitor: Arc<IdentityMonitor>,
}

impl RaftStatus {
    pub(super) fn new(channels: &NodeChannels, monitor: &Arc<IdentityMonitor>) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            events: channels.events.clone(),
            monitor: Arc::clone(monitor),
        }
    }

    /// Returns the members and the leader.
    pub fn cluster(&self) -> Cluster {
        self.cluster_in(self.shared.consensus.raft())
    }

    /// Returns the members and the leader of the view `raft`, at their current addresses.
    pub(super) fn cluster_in(&self, raft: RaftView) -> Cluster {
        let (mut members, routes) = (raft.membership.members, self.monitor.join_state.routes());
        members.values_mut().for_each(|member| routes.apply(member));
        Cluster { id: self.monitor.join_state.own().id.clone(), leader: raft.leader, members }
    }

    /// Whether this node is the leader and may serve reads and writes. Cheap.
    pub fn is_leader(&self) -> bool {
        self.shared.consensus.is_leading()
    }

    /// Whether a leader is known: this node or another.
    pub fn has_leader(&self) -> bool {
        self.shared.consensus.has_leader()
    }

    /// The node's role in Raft, as `/status` names it.
    pub(crate) fn role(&self) -> &'static str {
        self.shared.consensus.with_raft(|view| view.role)
    }

    /// The current Raft term.
    pub fn term(&self) -> u64 {
        self.shared.consensus.with_raft(|view| view.term)
    }

    /// Returns the prefix of every content tag (the string that identifies the data in a backup).
    /// This is the cluster id, or a new name after a takeover.
    pub fn cluster_name(&self) -> String {
        self.shared.consensus.with_raft(|view| view.membership.timeline().to_owned())
    }

    /// Returns this node's Raft id: its node id plus its incarnation, which identifies its data
    /// directory.
    pub(crate) fn raft_id(&self) -> String {
        self.monitor.join_state.own().node_id()
    }

    /// Returns the Raft ids of all members.
    pub(crate) fn raft_ids(&self) -> Vec<String> {
        self.cluster().members.values().map(Member::node_id).collect()
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        let id = self.cluster().id;
        self.shared.consensus.with_raft(|view| {
            view.membership.voters() == 1
                && view.membership.members.get(&id).is_some_and(|own| own.is_voter)
        })
    }

    /// The ids of the nodes that are no members, but keep their access until they are removed:
    /// those that have left at their shutdown, and those that a takeover has left out.
    pub(crate) fn absent_nodes(&self) -> Vec<String> {
        let consensus = &self.shared.consensus;
        consensus.with_raft(|view| view.membership.absent().map(|node| node.id.clone()).collect())
    }

    /// Whether this node has learned since startup that it was removed from the cluster.
    pub(crate) fn is_removed(&self) -> bool {
        self.shared.is_removed.get()
    }

    /// The Raft id of the member that was removed last.
    pub(crate) fn last_removed(&self) -> Option<String> {
        self.shared.consensus.with_raft(|view| view.membership.removed.last().cloned())
    }

    /// The term at which the last manual recovery began, or 0.
    pub(crate) fn recovery_term(&self) -> u64 {
        self.shared.consensus.with_raft(|view| view.membership.since)
    }

    /// Whether this node may have lost log entries or its vote, and therefore does not vote
    /// normally yet.
    pub(crate) fn distrusts_log(&self) -> bool {
        self.shared.consensus.with_raft(|view| view.distrusts_log)
    }

    /// Returns the status of each peer, or an empty list if the node is stopping.
    pub fn peers(&self) -> Vec<PeerStatus> {
        ask(&self.events, |reply| ConsensusEvent::Peers { reply }).unwrap_or_default()
    }

    /// Returns the commit index and the applied index. Cheap.
    pub fn progress(&self) -> (Index, Index) {
        let applied = self.shared.writer.applied();
        // The published commit index can lag behind the applied index.
        (self.shared.consensus.with_raft(|view| view.commit).max(applied), applied)
    }

    /// Returns the current term and the last applied index.
    pub(crate) fn log_position(&self) -> (Term, Index) {
        (self.term(), self.shared.writer.applied())
    }

    /// Whether every entry committed before startup is applied. Cheap.
    pub fn is_caught_up(&self) -> bool {
        self.shared.has_applied_all()
    }

    /// Counts unapplied entries that may hold acknowledged writes, which local reads miss. Cheap.
    pub fn unapplied(&self) -> u64 {
        self.shared.unapplied()
    }

    /// Counts the entries from before startup that are not applied yet. While there are any, the
    /// database may be far behind the acknowledged writes. Cheap.
    pub fn unapplied_since_start(&self) -> u64 {
        self.shared.unapplied_since_start()
    }

    /// Counts the entries of former leaders that this leader has not applied yet.
    pub(crate) fn unapplied_inherited(&self) -> u64 {
        self.shared.unapplied_inherited()
    }

    /// Returns how many committed entries are missing from the local log, and how long the log has
    /// made no progress on them.
    pub(crate) fn stall(&self) -> Option<(u64, Duration)> {
        self.shared.consensus.stall()
    }

    /// Returns the progress of the snapshot that this node is receiving, if any. Cheap.
    pub fn incoming_copy(&self) -> Option<IncomingCopy> {
        self.shared.snapshot_transfers.incoming()
    }

    /// Waits up to `wait_max` until the current commit index is applied.
    pub fn wait_applied(&self, wait_max: Duration) -> Result<(), String> {
        let commit = self.shared.consensus.raft().commit;
        self.shared.wait_applied(commit, wait_max).map_err(|error| match error {
            NotApplied::TimedOut => format!("timeout waiting for entry {commit} to be applied"),
            NotApplied::Stopping => "the node is stopping".to_owned(),
        })
    }

    /// Waits until a node that has just started has reapplied the entries that it had applied
    /// before the restart.
    pub(crate) fn await_replay(&self, wait_max: Duration) {
        self.shared.await_replay(wait_max);
    }
}
