//! Decides which cluster a node belongs to, from its own state, its flags and its peers' answers.
//!
//! The functions are pure. `startup` calls them before the node runs, and `monitor` while it runs.
//! A node is *bound* if its identity file specifies a cluster, and *recalled* if the leader of its
//! former cluster has asked it to rejoin after it lost its disk. A *takeover* is a manual failover
//! to one surviving node. The first matching row applies:
//!
//! | the node | action |
//! |---|---|
//! | has no members, and `-join` lists only itself, without `-bootstrap-expect` | is refused |
//! | has no members, and is bound or recalled, or its flags specify other nodes | joins |
//! | has no members, and is not a voter | is refused |
//! | has no members | bootstraps a single-node cluster |
//! | starts as a clone of a running member (see `joining::clones`) | is refused |
//! | was left out by a takeover | fences itself |
//! | has no data, and its former cluster has recalled it | resets |
//! | is alone and empty, and its flags specify another cluster or other nodes | resets |
//! | is alone with data, and `-join` lists another cluster or a clone | `refuse_other_cluster` |
//! | leads, and a voter's address answers as a cluster without data | recalls that node |
//! | leads, and a voter's address answers as a `NewFounder` | recalls that node too |
//! | does not lead, and sees such a voter | warns that it may hold the last copy |
//! | anything else | serves |
//!
//! Resets are needed because a server without flags bootstraps its own cluster. A system package
//! starts the server that way, and so does the first node of a cluster after its disk was replaced.
//!
//! A backup loaded by `-auto-restore` counts as data, so `-join` does not discard it. Only a recall
//! by a leader that has data discards it, because that cluster has the later writes too. Users and
//! other settings also count as data, except against a recall.

use super::facts::{LocalData, NodeFacts, NodePhase, PeerAnswers};
use super::files::Successor;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::node::cluster::membership::Member;
use crate::node::joining::clones;
use crate::node::joining::error::CloneConflict;
use crate::node::joining::info::NodeInfo;
use crate::node::settings::ClusterSettings;

/// What a node must do about its cluster identity.
#[derive(Debug)]
pub(super) enum IdentityAction {
    Serve,
    Bootstrap,
    Join,
    /// Stop voting, leading and accepting writes, because another node has taken over.
    Fence(Successor),
    /// Move the files aside, as `quorlited forget` does, and start as a new node.
    Reset {
        reason: String,
        /// Wait for one poll, so that the other empty node resets first. If both reset
        /// simultaneously, each would again fail to find the other's cluster. Only one of the two
        /// has this set.
        yields: bool,
    },
    /// Recall these voters, which have lost their disks. They rejoin as learners under new
    /// incarnations (data directory ids), so that none of them votes as a member whose votes and
    /// log it has lost.
    Recall(PeerAnswers),
    /// Tell the operator that the voter with this id has lost its data.
    WarnWiped(String),
    /// Do not start. A node that is already running can only log the refusal.
    Refuse(StartRefusal),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StartRefusal {
    #[error(
        "node cannot join with itself unless bootstrapping: name another node by -join, or leave \
         it out to begin a cluster of one"
    )]
    JoinsItself,
    #[error(
        "clustering failure: cannot create a new non-voting node without joining it to an existing \
         cluster"
    )]
    LoneReplica,
    #[error(transparent)]
    Cloned(CloneConflict),
    #[error(
        "this node is a cluster of its own and has data, but -join names another cluster, at {0}. \
         To keep this data, start without -join, and give the other nodes -join with this node's \
         address alone. To join the other cluster, run `quorlited forget DIR`, which moves the \
         data here aside, and start again. Users and settings count as data"
    )]
    HasData(String),
}

pub(super) fn decide(
    facts: &NodeFacts,
    flags: &ClusterSettings,
    answers: &PeerAnswers,
) -> IdentityAction {
    if facts.membership.members.is_empty() {
        return for_new_node(facts, flags);
    }
    if let Err(conflict) = check_not_clone(facts, answers)
        && !planted(InjectedBug::CloneStarts)
    {
        return IdentityAction::Refuse(StartRefusal::Cloned(conflict));
    }
    if let Some(successor) = find_successor(facts, answers)
        && !planted(InjectedBug::IgnoresTakeover)
    {
        return IdentityAction::Fence(successor);
    }
    if let Some(address) = &facts.recalled
        && !facts.local_data.has_writes()
    {
        let reason = format!("the cluster at {address} has called it back");
        return IdentityAction::Reset { reason, yields: false };
    }
    if facts.is_alone()
        && let Some(action) = for_single_node(facts, flags, answers)
    {
        return action;
    }
    for_member(facts, answers)
}

/// Decides for a node that knows no membership.
fn for_new_node(facts: &NodeFacts, flags: &ClusterSettings) -> IdentityAction {
    let has_join = !flags.join.is_empty();
    let names_others = flags.join.iter().any(|address| *address != facts.own.raft_address);
    if has_join && !names_others && flags.bootstrap_expect == 0 {
        return IdentityAction::Refuse(StartRefusal::JoinsItself);
    }
    if facts.is_bound || facts.recalled.is_some() || has_join || looks_for_peers(flags) {
        return IdentityAction::Join;
    }
    if flags.is_voter {
        IdentityAction::Bootstrap
    } else {
        IdentityAction::Refuse(StartRefusal::LoneReplica)
    }
}

fn looks_for_peers(flags: &ClusterSettings) -> bool {
    flags.bootstrap_expect > 1 || flags.discovery.is_some()
}

/// Fails if this node is starting from a clone of a running member's data directory.
fn check_not_clone(facts: &NodeFacts, answers: &PeerAnswers) -> Result<(), CloneConflict> {
    // A single node may be cloned, because the clone does not vote in any other node's cluster.
    if !facts.is_starting() || facts.membership.members.len() == 1 {
        return Ok(());
    }
    let info_at = |wanted: &str| {
        let (_, info) = answers.iter().find(|(address, _)| address == wanted)?;
        Some(info.clone())
    };
    clones::check(&facts.own, &facts.membership, || Some(facts.last), info_at)
}

/// Returns the node that has taken over without this node, if already known or reported by a peer.
fn find_successor(facts: &NodeFacts, answers: &PeerAnswers) -> Option<Successor> {
    if let Some(known) = &facts.successor {
        return Some(known.clone());
    }
    facts.successor_in(answers).map(|(successor, _)| successor)
}

/// Decides for the only member of a cluster. Returns `None` if its flags lead to no other cluster.
fn for_single_node(
    facts: &NodeFacts,
    flags: &ClusterSettings,
    answers: &PeerAnswers,
) -> Option<IdentityAction> {
    let is_empty = (facts.local_data == LocalData::Empty && !facts.has_settings)
        || planted(InjectedBug::DiscardsDataToJoin);
    if is_empty && was_bootstrapped_without_flags(facts) && looks_for_peers(flags) {
        let reason = "is now to find other nodes".to_owned();
        return Some(IdentityAction::Reset { reason, yields: false });
    }
    let others = members_named_by_join(facts, flags, answers);
    if others.iter().any(|(_, info)| is_same_cluster(facts, info)) {
        return None;
    }
    if !is_empty {
        return refuse_other_cluster(facts, flags, &others);
    }
    let (address, other) = others.first()?;
    let yields =
        other.is_unused_single_node() && process_key(&other.member) > process_key(&facts.own);
    Some(IdentityAction::Reset { reason: format!("-join names the cluster at {address}"), yields })
}

/// Whether the node founded its cluster without clustering flags. Any other bootstrap either names
/// the cluster after an incarnation, or has several members.
fn was_bootstrapped_without_flags(facts: &NodeFacts) -> bool {
    facts.membership.cluster != facts.own.incarnation
        && facts.phase == NodePhase::Start { was_always_alone: true }
}

/// Returns the answers of the other nodes that `-join` lists and that are members of some cluster.
fn members_named_by_join(
    facts: &NodeFacts,
    flags: &ClusterSettings,
    answers: &PeerAnswers,
) -> PeerAnswers {
    let mut listed = answers.clone();
    listed.retain(|(address, info)| {
        let is_itself = process_key(&info.member) == process_key(&facts.own);
        flags.join.contains(address) && info.members > 0 && !is_itself
    });
    listed
}

/// Whether the peer is in this node's cluster. A clone of a single node has the same cluster id and
/// incarnation, but counts as another cluster.
fn is_same_cluster(facts: &NodeFacts, info: &NodeInfo) -> bool {
    info.cluster.as_ref() == Some(&facts.membership.cluster)
        && info.member.incarnation != facts.own.incarnation
}

/// Refuses a single node with data, unless the `others` are expected to join it.
fn refuse_other_cluster(
    facts: &NodeFacts,
    flags: &ClusterSettings,
    others: &PeerAnswers,
) -> Option<IdentityAction> {
    // After a takeover, `-join` still lists the nodes that were left out. They may have been wiped.
    if facts.membership.takeover.is_some() {
        let are_all_wiped =
            others.iter().all(|(_, info)| info.unused || info.restored || info.new_founder);
        if facts.is_starting() || are_all_wiped {
            return None;
        }
    }
    for (address, info) in others {
        // An unused node joins this one when it restarts with the same flags.
        let will_join = info.is_unused_single_node() && flags.bootstrap_expect > 1;
        if !will_join {
            return Some(IdentityAction::Refuse(StartRefusal::HasData(address.clone())));
        }
    }
    None
}

/// Returns a key that distinguishes running nodes, even clones of one data directory.
fn process_key(node: &Member) -> (&str, &str) {
    (&node.incarnation, &node.raft_address)
}

/// Decides for a node that stays in its cluster.
fn for_member(facts: &NodeFacts, answers: &PeerAnswers) -> IdentityAction {
    let mut wiped = answers.clone();
    wiped.retain(|(address, info)| is_wiped_voter(facts, address, info));
    let Some((_, first)) = wiped.first() else { return IdentityAction::Serve };
    match facts.phase {
        NodePhase::Start { .. } => IdentityAction::Serve,
        NodePhase::NotLeading => IdentityAction::WarnWiped(first.member.id.clone()),
        NodePhase::Leading { .. } => IdentityAction::Recall(wiped),
    }
}

/// Whether a voter now answers as another cluster, which it would give up if it were recalled.
fn is_wiped_voter(facts: &NodeFacts, address: &str, info: &NodeInfo) -> bool {
    let membership = &facts.membership;
    if info.cluster.as_ref() == Some(&membership.cluster) {
        return false;
    }
    // A replica is not recalled, because without its flags it would return as a voter.
    let is_voter = membership.members.values().chain(membership.left_out()).any(|member| {
        (member.is_voter || member.is_joining)
            && member.id == info.member.id
            && member.raft_address == address
    });
    if !is_voter {
        return false;
    }
    if info.unused {
        return true;
    }
    // An empty database must not replace a restored backup or a client's writes.
    let is_empty_leader = facts.phase == NodePhase::Leading { has_data: false };
    let is_restored = info.restored && !planted(InjectedBug::BackupStays);
    (is_restored || info.new_founder) && !is_empty_leader
}
