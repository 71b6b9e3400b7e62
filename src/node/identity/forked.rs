//! Decides from the answers of other nodes which side of a fork must rejoin. It does no I/O.
//!
//! In a fork, members have committed different entries at the same index, usually because data
//! directories were restored from disk images. The nodes on one side must save their data and
//! rejoin the other side. A node does so automatically only if its own side cannot have a majority.

use std::collections::BTreeSet;

use super::facts::{NodeFacts, PeerAnswers};
use crate::common::util::advice::advice;
use crate::node::joining::info::NodeInfo;

impl NodeFacts {
    /// Returns a leader on the other side of a fork, if one has answered. No Raft message reveals
    /// the fork if that leader does not list this node, for example because the node joined after
    /// the disk images were taken.
    pub(super) fn forked_leader<'a>(&self, answers: &'a PeerAnswers) -> Option<&'a NodeInfo> {
        self.in_same_cluster(answers).find(|info| {
            info.leads()
                && info.since == Some(self.membership.since)
                && self.foreign_takeover(info).is_none()
                && self.log.has_forked_from(&info.log_summary())
        })
    }

    /// Whether the voters on this node's side of the fork may still be a majority. The majority of
    /// `leader` means nothing in that case, because its disk image may date from a time when it was
    /// the only voter.
    pub(super) fn may_outvote(&self, answers: &PeerAnswers, leader: &NodeInfo) -> bool {
        // A sole voter stops leading when it meets such a leader, so it has nothing to wait for.
        // After a manual recovery, the operator has chosen the leader's side.
        if self.membership.configuration().is_only_voter(&self.own.node_id())
            || leader.since > Some(self.membership.since)
        {
            return false;
        }
        let is_opponent = |info: &&NodeInfo| match info.log {
            Some(_) => self.log.has_forked_from(&info.log_summary()),
            None => info.leader == leader.leader,
        };
        let opponents = self.in_same_cluster(answers).filter(is_opponent).chain([leader]);
        let opponents: BTreeSet<&String> = opponents.map(|info| &info.member.id).collect();
        let voters = self.membership.members.values().filter(|member| member.is_voter);
        let others = voters.filter(|voter| !opponents.contains(&voter.id));
        others.count() * 2 > self.membership.voters()
    }

    /// Describes the choice that the operator has if `leader` is on the other side of a fork.
    pub(super) fn explain_forked_leader(&self, leader: &NodeInfo) -> String {
        format!(
            "node {} leads without committed entries that this node has. A data directory was \
             probably restored from a disk image. To save the data of this node in a file and join \
             that cluster, run `{}`. To keep the data of this node instead, stop the nodes of that \
             cluster and start this node's other voters. If they are gone for good, run `{}`. If a \
             stopped node then cannot rejoin, save its data with `quorlited rescue DIR FILE`, and \
             run `quorlited forget DIR` there",
            leader.member.id,
            advice!("quorlite rejoin -H {}", self.own.http_address),
            advice!("quorlite takeover -H {}", self.own.http_address)
        )
    }
}
