//! Decides whether the node that made a takeover had been removed from its cluster before. It does
//! no I/O.
//!
//! A takeover is a manual failover to one node, and normally makes the other members stop accepting
//! writes. A removed node must not be able to stop a healthy cluster, so its takeover is *void*:
//! the members ignore it, and the side that took over stops instead.

use super::facts::{NodeFacts, PeerAnswers};
use super::files::Successor;
use crate::node::cluster::membership::{Member, Takeover};
use crate::node::joining::info::NodeInfo;
use crate::replication::raft::NodeId;

impl Takeover {
    /// Returns the Raft id of the node that took over. Older releases do not record that node's
    /// incarnation (the second part of the id), so the id is then known only if `reporter` is that
    /// node.
    fn node_id(&self, reporter: &Member) -> Option<NodeId> {
        if self.fork.incarnation.is_empty() {
            return (reporter.id == self.node).then(|| reporter.node_id());
        }
        Some(format!("{}/{}", self.node, self.fork.incarnation))
    }
}

impl NodeFacts {
    /// Whether another side's takeover is void. `reporter` is the peer that has reported it.
    pub(super) fn is_void(
        &self,
        takeover: &Takeover,
        reporter: &Member,
        answers: &PeerAnswers,
    ) -> bool {
        let (membership, Some(node)) = (&self.membership, takeover.node_id(reporter)) else {
            return false;
        };
        // Older releases record no removals, so infer the removal if this node's log is later than
        // the branch point and its membership does not list the node. Do not infer it on a lone
        // node, which may run from a disk image taken before that node joined, and still have a
        // later log. Nor is it inferred across a fork, in which this node may be the restored one.
        let is_known_absent = !takeover.ends_fork
            && (membership.voters() > 1 || self.on_same_timeline(answers).next().is_some())
            && membership.timeline() == takeover.fork.history
            && self.last > takeover.fork.last
            && membership.find(&node).is_none();
        membership.removed.contains(&node)
            || is_known_absent
            || self.find_witness(takeover, &node, answers).is_some()
    }

    /// Returns the Raft id of a node whose takeover is void, but whose side has not stopped.
    pub(super) fn running_void_takeover(&self, answers: &PeerAnswers) -> Option<NodeId> {
        self.in_same_cluster(answers).filter(|info| !info.superseded).find_map(|info| {
            let takeover = self
                .foreign_takeover(info)
                .filter(|takeover| self.is_void(takeover, &info.member, answers))?;
            takeover.node_id(&info.member)
        })
    }

    /// If this side's own takeover is void, returns the cluster that has removed its node, and the
    /// answer that shows the removal.
    pub(super) fn cluster_that_has_removed<'a>(
        &self,
        answers: &'a PeerAnswers,
    ) -> Option<(Successor, &'a NodeInfo)> {
        let takeover = self.membership.takeover.as_ref()?;
        let info = self.find_witness(takeover, &takeover.node_id(&self.own)?, answers)?;
        let successor = Successor {
            node: info.member.id.clone(),
            address: info.member.raft_address.clone(),
            since: info.since.unwrap_or(0),
            histories: Vec::new(),
            is_rival: false,
            has_removed: true,
        };
        Some((successor, info))
    }

    /// Finds a peer that shows the takeover to be void: its cluster has a leader, has removed
    /// `node`, and does not continue from the takeover.
    fn find_witness<'a>(
        &self,
        takeover: &Takeover,
        node: &NodeId,
        answers: &'a PeerAnswers,
    ) -> Option<&'a NodeInfo> {
        self.in_same_cluster(answers).find(|info| {
            let mut timelines = info
                .takeover
                .iter()
                .flat_map(|takeover| takeover.replaces.iter().chain([&takeover.history]));
            info.leader.is_some()
                && !info.superseded
                && !info.is_removed()
                && info.removed.contains(node)
                && timelines.all(|timeline| *timeline != takeover.history)
        })
    }
}
