//! Forms a new cluster from nodes that have no membership yet (`-bootstrap-expect`).
//!
//! Each node polls the addresses it knows. When the expected number of nodes (itself included)
//! respond in one round and none has a membership, the node with the smallest id is the *founder*.
//! A node *binds* itself to a cluster by writing the cluster's name to its identity file. The
//! others wait while the founder:
//!
//! 1. durably binds itself to a cluster named after its own incarnation (the random name of its
//!    data directory);
//! 2. *claims* the others, that is, asks them to bind themselves durably, and continues only when
//!    all have done so;
//! 3. writes the first log entry, which lists them all as voters.
//!
//! # Why two clusters cannot form
//!
//! A node is bound to one cluster at a time and rejects messages from others. Electing a leader
//! needs a majority of the nodes in the first entry, and they are all bound to that cluster. Two
//! clusters would therefore need two disjoint sets of the expected size, which means that too many
//! nodes were started. A node that has a membership reports its cluster, and the caller joins it
//! instead of founding another. A restarted node keeps its binding. A node that lost its disk
//! counts as new and is claimed again. The cluster name depends only on the founder, so a crashed
//! founder can resume even if another node was replaced.
//!
//! A node that has seen a cluster records that durably. It then neither founds another cluster nor
//! accepts a claim, because the first cluster may merely be switched off.
//!
//! # Unused single-node clusters
//!
//! A node that is alone and was never written to gives up its cluster when it restarts with these
//! flags (see `identity`), so such a cluster does not count as seen. It is joined only if no other
//! cluster answers and no node is missing, because a missing node may have the data.
//!
//! # Failed attempts
//!
//! A claim may fail, a node with a smaller id may arrive, and two nodes that see different peers
//! may act as founders concurrently. A founder therefore drops its binding in every round in which
//! it cannot continue. This is safe because only the founder could have written its cluster's first
//! entry, and its log is empty. Nodes bound to that cluster see that the founder gave up, and drop
//! their bindings too.
//!
//! The founder may try again under the same name, and then claims every node again. For that
//! reason, a node keeps its binding if it has accepted a claim since its poll began.
//!
//! If a founder is lost permanently between steps 2 and 3, the other nodes stay bound to a cluster
//! that never existed. They hold no data, and log what the operator must do.
//!
//! # Discovered nodes
//!
//! A discovery service may list twice the expected number of nodes, or more. The founder therefore
//! claims every voter that responds, and those voters must be a majority of the list. Two founders
//! that see a common node, or the same list, then need the same node, and only one founder gets it.

use std::collections::BTreeMap;

use serde_json::json;

use super::calls::{ClusterBinding, JoinHost, JoinState, PeerCaller};
use super::error::JoinError;
use super::info::NodeInfo;
use super::messages::MemberRequest;
use crate::node::cluster::membership::{Member, Membership};

/// The result of one polling round.
#[derive(Debug)]
#[cfg_attr(test, derive(PartialEq))]
pub(super) enum RoundOutcome {
    /// This node has a membership now.
    Done,
    /// Join the existing cluster through one of these Raft addresses.
    Join(Vec<String>),
    /// This node must keep waiting. The error is the reason, for logging.
    Waits(JoinError),
}

/// A node that takes part in a bootstrap.
#[derive(Clone, Copy)]
pub(super) struct BootstrapNode<'a> {
    pub(super) join_state: &'a JoinState,
    pub(super) host: &'a dyn JoinHost,
    pub(super) caller: &'a dyn PeerCaller,
}

/// Polls every address once, and founds the cluster if this node is the founder.
pub(super) fn round(
    expected: usize,
    addresses: &[String],
    node: BootstrapNode<'_>,
) -> RoundOutcome {
    if !node.host.membership().members.is_empty() {
        return RoundOutcome::Done;
    }
    let poll = BootstrapPoll::run(expected, addresses, node);
    poll.act(poll.voters(expected, node.join_state.own()), node)
}

/// Like [`round`], for addresses from a discovery service.
pub(super) fn discovery_round(
    expected: usize,
    listed: &[String],
    node: BootstrapNode<'_>,
) -> RoundOutcome {
    let poll = BootstrapPoll::run(expected, listed, node);
    let voters = if poll.candidates.len() >= expected && !poll.has_majority_of(listed) {
        Err(JoinError::NoMajority(listed.to_vec()))
    } else {
        poll.voters(expected.max(poll.candidates.len()), node.join_state.own())
    };
    match poll.act(voters, node) {
        RoundOutcome::Join(addresses)
            if addresses.len() < poll.in_cluster.len() && node.join_state.cluster().is_none() =>
        {
            RoundOutcome::Waits(JoinError::SeveralClusters)
        }
        round => round,
    }
}

/// The responses of one round.
#[derive(Default)]
struct BootstrapPoll {
    /// This node's binding before the first call.
    binding: Option<ClusterBinding>,
    /// Voters without a membership, by incarnation: one node may respond at several addresses.
    candidates: BTreeMap<String, Member>,
    /// The cluster that each incarnation is bound to.
    bound: BTreeMap<String, Option<String>>,
    /// The response and the address of each node that is in a cluster, except for unused
    /// single-node clusters.
    in_cluster: Vec<(NodeInfo, String)>,
    /// The address of each unused single-node cluster, by incarnation.
    unused: BTreeMap<String, String>,
    /// The listed addresses that did not respond. Empty if at least the expected number of nodes
    /// responded.
    missing: Vec<String>,
    /// Whether the node is a voter, for each address that responded.
    votes: BTreeMap<String, bool>,
}

impl BootstrapPoll {
    fn run(expected: usize, addresses: &[String], node: BootstrapNode<'_>) -> Self {
        let BootstrapNode { join_state, caller, .. } = node;
        let own = join_state.own();
        let mut poll = Self { binding: join_state.binding(), ..Self::default() };
        poll.candidates.insert(own.incarnation.clone(), own.clone());
        poll.votes.insert(own.raft_address.clone(), true);
        for address in all_addresses(addresses, join_state) {
            let Ok(answer) = caller.call(&address, "notify", &json!(join_state.introduction()))
            else {
                continue;
            };
            let Some(info) = NodeInfo::from_json(&answer) else { continue };
            poll.votes.insert(address.clone(), info.member.is_voter);
            if info.member.incarnation == own.incarnation {
                continue;
            }
            poll.bound.insert(info.member.incarnation.clone(), info.cluster.clone());
            if info.is_unused_single_node() {
                poll.unused.insert(info.member.incarnation, address);
            } else if info.members > 0 {
                poll.in_cluster.push((info, address));
            } else if info.member.is_voter {
                poll.candidates.insert(info.member.incarnation.clone(), info.member);
            }
        }
        if poll.candidates.len() + poll.unused.len() < expected {
            let is_silent = |address: &&String| !poll.votes.contains_key(*address);
            poll.missing = addresses.iter().filter(is_silent).cloned().collect();
        }
        poll
    }

    /// Whether more of the `listed` addresses answered as voters than did not answer. IPv4 and IPv6
    /// addresses are counted separately, because a node is often listed with both but listens on
    /// only one.
    fn has_majority_of(&self, listed: &[String]) -> bool {
        [false, true].into_iter().any(|is_v6| {
            let family = listed.iter().filter(|address| address.starts_with('[') == is_v6);
            let count =
                |vote| family.clone().filter(|address| self.votes.get(*address) == vote).count();
            count(Some(&true)) > count(None)
        })
    }

    /// Returns the initial voters if this node is to claim them, or else the reason why it must
    /// wait.
    fn voters(&self, expected: usize, own: &Member) -> Result<Vec<Member>, JoinError> {
        let voters = initial_voters(expected, self.candidates.values().cloned().collect())?;
        if voters[0].incarnation != own.incarnation {
            return Err(JoinError::OtherFounder(voters[0].id.clone()));
        }
        for voter in &voters {
            let cluster = if voter.incarnation == own.incarnation {
                self.binding.as_ref().map(|binding| &binding.cluster)
            } else {
                self.bound.get(&voter.incarnation).and_then(Option::as_ref)
            };
            let Some(other) = cluster.filter(|name| **name != own.incarnation) else { continue };
            return Err(match self.candidates.get(other) {
                Some(founder) => JoinError::CompetingFounder(founder.id.clone()),
                None => JoinError::BoundElsewhere(voter.id.clone()),
            });
        }
        Ok(voters)
    }

    /// Founds the cluster if `voters` is `Ok` and no cluster exists. Otherwise joins or waits.
    fn act(&self, voters: Result<Vec<Member>, JoinError>, node: BootstrapNode<'_>) -> RoundOutcome {
        self.try_act(voters, node).unwrap_or_else(RoundOutcome::Waits)
    }

    fn try_act(
        &self,
        voters: Result<Vec<Member>, JoinError>,
        node: BootstrapNode<'_>,
    ) -> Result<RoundOutcome, JoinError> {
        let BootstrapNode { join_state, host, .. } = node;
        if !host.membership().members.is_empty() {
            return Ok(RoundOutcome::Done);
        }
        if let Some((_, address)) = self.in_cluster.first() {
            join_state.identity().record_seen(address)?;
            self.unbind_if_given_up(node)?;
            return Ok(self.join(join_state));
        }
        if let Some(address) = self.unused.values().next() {
            self.unbind_if_given_up(node)?;
            join_state.check_no_cluster_seen()?;
            if !self.missing.is_empty() {
                return Err(JoinError::MayHaveData(self.missing.clone()));
            }
            return Ok(RoundOutcome::Join(vec![address.clone()]));
        }
        match join_state.check_no_cluster_seen().map_err(JoinError::from).and(voters) {
            Ok(voters) => {
                claim(&voters, node)?;
                Ok(RoundOutcome::Done)
            }
            Err(error) => {
                self.unbind_if_given_up(node)?;
                Err(error)
            }
        }
    }

    fn unbind_if_given_up(&self, node: BootstrapNode<'_>) -> Result<(), JoinError> {
        if let Some(binding) = &self.binding
            && self.is_given_up(&binding.cluster, node.join_state.own())
        {
            node.join_state.unbind(binding, node.host)?;
        }
        Ok(())
    }

    /// Whether the founder of `cluster` has given up. Valid only in a round in which this node
    /// claims no other node, because its own attempt counts as given up.
    fn is_given_up(&self, cluster: &str, own: &Member) -> bool {
        let exists =
            self.in_cluster.iter().any(|(info, _)| info.cluster.as_deref() == Some(cluster));
        // A cluster is named after its founder's incarnation, so this looks up the founder's
        // binding.
        let is_dropped =
            self.bound.get(cluster).is_some_and(|binding| binding.as_deref() != Some(cluster));
        !exists && (cluster == own.incarnation || is_dropped)
    }

    /// Chooses a cluster to join, and lists all of its nodes, because a removed or isolated node
    /// cannot admit this node. Nodes that know a leader come first.
    fn join(&self, join_state: &JoinState) -> RoundOutcome {
        let cluster = join_state.cluster().or_else(|| self.in_cluster.first()?.0.cluster.clone());
        let mut nodes: Vec<_> =
            self.in_cluster.iter().filter(|(info, _)| info.cluster == cluster).collect();
        if nodes.is_empty() {
            return RoundOutcome::Waits(JoinError::BoundElsewhere(join_state.own().id.clone()));
        }
        nodes.sort_by_cached_key(|(info, _)| info.leader.is_none());
        RoundOutcome::Join(nodes.into_iter().map(|(_, address)| address.clone()).collect())
    }
}

/// Returns the configured and announced Raft addresses, except this node's.
fn all_addresses(addresses: &[String], join_state: &JoinState) -> Vec<String> {
    let mut all = join_state.notified_addresses();
    all.extend(addresses.iter().cloned());
    all.retain(|address| *address != join_state.own().raft_address);
    all.sort();
    all.dedup();
    all
}

/// Picks the initial voters, founder first.
fn initial_voters(expected: usize, mut candidates: Vec<Member>) -> Result<Vec<Member>, JoinError> {
    candidates.sort_by(|left, right| left.id.cmp(&right.id));
    for pair in candidates.windows(2) {
        if pair[0].id == pair[1].id {
            let (one, other) = (pair[0].raft_address.clone(), pair[1].raft_address.clone());
            return Err(JoinError::SameId { id: pair[0].id.clone(), one, other });
        }
    }
    if candidates.len() < expected {
        return Err(JoinError::TooFew { found: candidates.len(), expected });
    }
    candidates.truncate(expected);
    Ok(candidates)
}

/// Carries out steps 1 to 3 of the module documentation.
fn claim(voters: &[Member], node: BootstrapNode<'_>) -> Result<(), JoinError> {
    let cluster = node.join_state.own().incarnation.clone();
    node.join_state.bind(&cluster, node.host)?;
    for voter in &voters[1..] {
        let question = MemberRequest {
            cluster: Some(cluster.clone()),
            to: Some(voter.incarnation.clone()),
            ..MemberRequest::new(node.join_state.own().clone())
        };
        node.caller.call(&voter.raft_address, "claim", &json!(question))?;
    }
    let members = voters.iter().map(|voter| (voter.id.clone(), voter.clone())).collect();
    log::info!("founding cluster {cluster} of {} nodes", voters.len());
    node.host.found(Membership { cluster, members, ..Membership::default() })
}
