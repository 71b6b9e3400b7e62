//! Decides which cluster a node is in. The functions are pure. The first row that fits counts.
//!
//! | the node | action |
//! |---|---|
//! | has no members, and is bound or recalled, or its flags name others | joins |
//! | has no members | bootstraps a cluster of one |
//! | starts as a clone of a running member (see `joining::clones`) | is refused |
//! | was left out by a takeover | fences itself |
//! | has no data, and its former cluster has recalled it | resets |
//! | is alone and empty, and its flags name another cluster or other nodes | resets |
//! | is alone with data, and `-join` names another cluster or a clone | is refused |
//! | leads, and a voter's address answers as a cluster without data | recalls that node |
//! | does not lead, and sees the same | warns that it may hold the last copy |
//! | anything else | serves |
//!
//! A server without flags bootstraps a cluster, and a package starts it that way. So does the first
//! node of a cluster after its disk was replaced. A backup from `-auto-restore` does not count as
//! data, because the cluster that recalls the node has the later writes too.

use super::files::Successor;
use super::record::{Answers, Phase, Record, Stake};
use crate::injected_bug::{InjectedBug, planted};
use crate::node::cluster::membership::Member;
use crate::node::joining::error::Twin;
use crate::node::joining::info::Info;
use crate::node::joining::twins;
use crate::node::settings::ClusterSettings;

#[derive(Debug)]
pub(super) enum Action {
    Serve,
    Found,
    Join,
    /// Neither vote nor lead again, and accept no write.
    StepAside(Successor),
    /// Move the files aside, as `quorlited forget` does, and start as a new node.
    BeginAnew {
        why: String,
        /// The other node would do the same. One must go first, or they miss each other again.
        yields: bool,
    },
    /// Recall these wiped voters. They rejoin as learners under new incarnations, so none votes on
    /// the strength of promises that it has lost.
    Recall(Answers),
    /// Tell the operator that the voter with this id has lost its data.
    Warn(String),
    /// Do not start. A node that runs can only report it.
    Refuse(Obstacle),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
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
    Twin(Twin),
    #[error(
        "this node is a cluster of its own and has data, but -join names another cluster, at {0}. \
         To keep this data, start without -join, and give the other nodes -join with this node's \
         address alone. To join the other cluster, run `quorlited forget DIR`, which moves the \
         data here aside, and start again"
    )]
    HasData(String),
}

pub(super) fn decide(record: &Record, flags: &ClusterSettings, answers: &Answers) -> Action {
    if record.membership.members.is_empty() {
        return for_newcomer(record, flags);
    }
    if let Err(conflict) = check_not_clone(record, answers)
        && !planted(InjectedBug::CloneStarts)
    {
        return Action::Refuse(Obstacle::Twin(conflict));
    }
    if let Some(successor) = find_successor(record, answers)
        && !planted(InjectedBug::IgnoresTakeover)
    {
        return Action::StepAside(successor);
    }
    if let Some(address) = &record.recalled
        && record.stake != Stake::Data
    {
        let why = format!("the cluster at {address} has called it back");
        return Action::BeginAnew { why, yields: false };
    }
    if record.is_alone()
        && let Some(action) = for_loner(record, flags, answers)
    {
        return action;
    }
    for_member(record, answers)
}

/// Decides for a node that knows no membership.
fn for_newcomer(record: &Record, flags: &ClusterSettings) -> Action {
    let has_join = !flags.join.is_empty();
    let names_others = flags.join.iter().any(|address| *address != record.own.raft_address);
    if has_join && !names_others && flags.bootstrap_expect == 0 {
        return Action::Refuse(Obstacle::JoinsItself);
    }
    if record.is_bound || record.recalled.is_some() || has_join || looks_for_peers(flags) {
        return Action::Join;
    }
    if flags.is_voter { Action::Found } else { Action::Refuse(Obstacle::LoneReplica) }
}

fn looks_for_peers(flags: &ClusterSettings) -> bool {
    flags.bootstrap_expect > 1 || flags.discovery.is_some()
}

/// Fails if this node is starting from a clone of a running member's data directory.
fn check_not_clone(record: &Record, answers: &Answers) -> Result<(), Twin> {
    // A single node may be cloned, because the clone shares a vote with nobody.
    if !record.is_starting() || record.membership.members.len() == 1 {
        return Ok(());
    }
    let info_at = |wanted: &str| {
        let (_, info) = answers.iter().find(|(address, _)| address == wanted)?;
        Some(info.clone())
    };
    twins::check(&record.own, &record.membership, || Some(record.last), info_at)
}

fn find_successor(record: &Record, answers: &Answers) -> Option<Successor> {
    if let Some(known) = &record.successor {
        return Some(known.clone());
    }
    record.successor_in(answers).map(|(successor, _)| successor)
}

/// Decides for the only member of a cluster. Returns `None` if its flags lead to no other cluster.
fn for_loner(record: &Record, flags: &ClusterSettings, answers: &Answers) -> Option<Action> {
    let is_empty = record.stake == Stake::Nothing || planted(InjectedBug::DataGivesWay);
    if is_empty && was_bootstrapped_without_flags(record) && looks_for_peers(flags) {
        let why = "is now to find other nodes".to_owned();
        return Some(Action::BeginAnew { why, yields: false });
    }
    let others = members_named_by_join(record, flags, answers);
    if others.iter().any(|(_, info)| is_same_cluster(record, info)) {
        return None;
    }
    if !is_empty {
        return refuse_other_cluster(record, flags, &others);
    }
    let (address, other) = others.first()?;
    let yields = other.is_unused_loner() && process_key(&other.member) > process_key(&record.own);
    Some(Action::BeginAnew { why: format!("-join names the cluster at {address}"), yields })
}

/// Any other bootstrap names the cluster after an incarnation, or has several members.
fn was_bootstrapped_without_flags(record: &Record) -> bool {
    record.membership.cluster != record.own.incarnation
        && record.phase == Phase::Start { was_always_alone: true }
}

/// The other nodes that `-join` names and that are members of some cluster.
fn members_named_by_join(record: &Record, flags: &ClusterSettings, answers: &Answers) -> Answers {
    let mut named = answers.clone();
    named.retain(|(address, info)| {
        let is_itself = process_key(&info.member) == process_key(&record.own);
        flags.join.contains(address) && info.members > 0 && !is_itself
    });
    named
}

/// A clone of a single node has the same ids, but is another cluster.
fn is_same_cluster(record: &Record, info: &Info) -> bool {
    info.cluster.as_ref() == Some(&record.membership.cluster)
        && info.member.incarnation != record.own.incarnation
}

/// Refuses a single node with data, unless the `others` are expected to join it.
fn refuse_other_cluster(
    record: &Record,
    flags: &ClusterSettings,
    others: &Answers,
) -> Option<Action> {
    // After a takeover, `-join` still names the nodes that were left out. They may be wiped.
    if record.membership.takeover.is_some() {
        let are_all_wiped = others.iter().all(|(_, info)| info.unused || info.restored);
        if record.is_starting() || are_all_wiped {
            return None;
        }
    }
    for (address, info) in others {
        // An unused node joins this one when it restarts with the same flags.
        let will_join = info.is_unused_loner() && flags.bootstrap_expect > 1;
        if !will_join {
            return Some(Action::Refuse(Obstacle::HasData(address.clone())));
        }
    }
    None
}

/// Tells running nodes apart, even clones of one data directory.
fn process_key(node: &Member) -> (&str, &str) {
    (&node.incarnation, &node.raft_address)
}

/// Decides for a node that stays in its cluster.
fn for_member(record: &Record, answers: &Answers) -> Action {
    let mut wiped = answers.clone();
    wiped.retain(|(address, info)| is_wiped_voter(record, address, info));
    let Some((_, first)) = wiped.first() else { return Action::Serve };
    match record.phase {
        Phase::Start { .. } => Action::Serve,
        Phase::NotLeading => Action::Warn(first.member.id.clone()),
        Phase::Leading { .. } => Action::Recall(wiped),
    }
}

/// Whether a voter now answers as another cluster, with no data that must be kept.
fn is_wiped_voter(record: &Record, address: &str, info: &Info) -> bool {
    let membership = &record.membership;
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
    // An empty database must not replace a restored backup.
    let is_empty_leader = record.phase == Phase::Leading { has_data: false };
    info.restored && !is_empty_leader && !planted(InjectedBug::BackupStays)
}
