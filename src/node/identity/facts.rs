//! The inputs of `decide`, which determines the cluster that a node belongs to: the node's own
//! state, and its peers' answers to the `info` call.
//!
//! `NodeFacts` is a plain value, built from the files at startup or from the running node, so that
//! the decisions can be pure functions. A *takeover* is a manual failover to one surviving node,
//! and begins a new *timeline* of database states. See `node::identity` for the other terms.

use std::collections::BTreeMap;
use std::thread;

use serde_json::{Value, json};

use super::files::Successor;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::node::cluster::membership::{Member, Membership};
use crate::node::joining::calls::PeerCaller;
use crate::node::joining::info::{InfoQuestion, LastEntry, LogInfo, NodeInfo};
use crate::replication::raft::{LogSummary, NodeId};

/// The answers of other nodes, each with the address that was called.
pub(in crate::node) type PeerAnswers = Vec<(String, NodeInfo)>;

/// What a node would lose by giving up its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum LocalData {
    /// Its cluster was never written to.
    Empty,
    /// The node holds nothing but what `-auto-restore` has loaded.
    RestoredBackup,
    /// Clients have written to a cluster that looks as if a wiped member had founded it: it never
    /// had a second member, requires no login, and no operator has restored a backup into it. Any
    /// caller may change such a cluster, so a claim that stops it gives a stranger no new power.
    NewFounder,
    /// Anything else, including every case that cannot be determined.
    Written,
}

impl LocalData {
    /// Whether a reset could lose a client's write.
    pub(in crate::node) fn has_writes(self) -> bool {
        matches!(self, Self::NewFounder | Self::Written)
    }
}

/// A snapshot of the state on which a node's cluster identity depends.
#[derive(Clone, Debug)]
pub(in crate::node) struct NodeFacts {
    /// This node, with the addresses and the role from its flags.
    pub(super) own: Member,
    /// Empty until the node is in a cluster.
    pub(super) membership: Membership,
    /// The term and index of the last log entry.
    pub(super) last: LastEntry,
    pub(super) log: LogSummary,
    /// Whether the node may have lost log entries or its vote. It then votes only after it has
    /// heard from all voters.
    pub(super) distrusts_log: bool,
    pub(super) local_data: LocalData,
    /// Whether its cluster has users, backup targets or named settings.
    pub(super) has_settings: bool,
    /// Whether its identity file specifies a cluster.
    pub(super) is_bound: bool,
    /// The Raft address of a cluster that has asked this node to rejoin it.
    pub(super) recalled: Option<String>,
    /// The node that has taken over without this node, if one is known.
    pub(super) successor: Option<Successor>,
    /// The Raft address of a node that has announced a takeover, which is not verified yet.
    pub(super) announced_takeover: Option<String>,
    /// The nodes on the other side of a fork, as they last described themselves.
    pub(super) opponents: Vec<NodeInfo>,
    /// The Raft id of a leader that is missing entries which this node has committed.
    pub(super) ignored_leader: Option<NodeId>,
    pub(super) phase: NodePhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodePhase {
    /// The node does not serve yet. `was_always_alone` is true if the log shows that its cluster
    /// never had a second member.
    Start { was_always_alone: bool },
    /// The node runs as a follower or a candidate.
    NotLeading,
    /// The node runs as the leader. `has_data` is false while its database is empty.
    Leading { has_data: bool },
}

impl NodeFacts {
    /// Returns this node's record in the membership, unless it has none or has been replaced.
    pub(super) fn listed(&self) -> Option<&Member> {
        self.member_record(&self.own)
    }

    /// Returns the membership's record of `node`, if both the id and the incarnation (the random
    /// name of its data directory) match.
    pub(super) fn member_record(&self, node: &Member) -> Option<&Member> {
        self.membership
            .members
            .get(&node.id)
            .filter(|member| member.incarnation == node.incarnation)
    }

    pub(super) fn is_starting(&self) -> bool {
        matches!(self.phase, NodePhase::Start { .. })
    }

    pub(super) fn is_alone(&self) -> bool {
        self.membership.members.keys().eq([&self.own.id])
    }

    /// Sends `info` to every node that this node knows of, and to the addresses in `join`.
    pub(super) fn ask(&self, join: &[String], caller: &dyn PeerCaller) -> PeerAnswers {
        let Membership { cluster, members, takeover, .. } = &self.membership;
        let question = InfoQuestion {
            cluster: Some(cluster.clone()),
            raft: Some(self.own.raft_address.clone()),
            history: takeover.as_ref().map(|takeover| takeover.history.clone()),
            superseded: self.successor.is_some(),
            caller: self.describe().map(Box::new),
            ..InfoQuestion::default()
        };
        let former = self.membership.left_out().map(|member| &member.raft_address);
        let successor = self.successor.iter().map(|successor| &successor.address);
        // The other side of a fork may have members that this node has never heard of.
        let other_side = self.opponents.iter().flat_map(|info| {
            let members = info.membership.iter().flat_map(|theirs| theirs.members.values());
            members.chain([&info.member])
        });
        let mut questions: BTreeMap<&str, InfoQuestion> = (former.chain(successor))
            .chain(self.announced_takeover.iter().chain(join))
            .chain(other_side.map(|member| &member.raft_address))
            .map(|address| (address.as_str(), question.clone()))
            .collect();
        for member in members.values() {
            let to_member =
                questions.entry(&member.raft_address).or_insert_with(|| question.clone());
            // Setting `from` and `to` claims the peer as a member, which a removed node must not
            // do.
            if self.listed().is_some() && !planted(InjectedBug::IgnoresReplicas) {
                (to_member.from, to_member.to) =
                    (Some(self.own.id.clone()), Some(member.id.clone()));
            }
        }
        questions.remove(self.own.raft_address.as_str());
        ask_all(
            questions.into_iter().map(|(address, question)| (address, json!(question))).collect(),
            caller,
        )
    }

    /// Returns the part of this node's `info` answer that reveals a fork.
    fn describe(&self) -> Option<NodeInfo> {
        let Self { own, membership, .. } = self;
        NodeInfo::from_json(&json!({
            "member": own,
            "cluster": membership.cluster,
            "members": membership.members.len(),
            "version": env!("CARGO_PKG_VERSION"),
            "since": membership.since,
            "last": self.last,
            "takeover": membership.takeover,
            "superseded": self.successor.is_some(),
            "in_doubt": self.distrusts_log,
            "log": LogInfo::new(&self.log),
            "membership": membership,
        }))
    }

    /// The answers of the other nodes of this node's cluster, whatever their timeline.
    pub(super) fn in_same_cluster<'a>(
        &self,
        answers: &'a PeerAnswers,
    ) -> impl Iterator<Item = &'a NodeInfo> {
        answers.iter().map(|(_, info)| info).filter(|info| {
            info.cluster.as_ref() == Some(&self.membership.cluster)
                && info.member.node_id() != self.own.node_id()
        })
    }
}

/// Calls `info` at all addresses concurrently, and returns the answers that arrive.
pub(in crate::node) fn ask_all(
    questions: BTreeMap<&str, Value>,
    caller: &dyn PeerCaller,
) -> PeerAnswers {
    let ask = |address: &str, question| Some((address.to_owned(), caller.ask(address, &question)?));
    thread::scope(|scope| {
        let spawn = |(address, question)| scope.spawn(move || ask(address, question));
        let threads: Vec<_> = questions.into_iter().map(spawn).collect();
        threads.into_iter().filter_map(|handle| handle.join().ok()?).collect()
    })
}
