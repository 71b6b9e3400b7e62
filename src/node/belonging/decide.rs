//! Decides where a node belongs. The first row that fits counts.
//!
//! | the node | action |
//! |---|---|
//! | has no members, and is bound, called back or told of others | joins |
//! | has no members | founds a cluster of one |
//! | starts as a copy of a member that runs (see `twins`) | is refused |
//! | was left out by a takeover | steps aside |
//! | has no data, and its former cluster has called it back | begins anew |
//! | is alone and empty, and its flags name another cluster or other nodes | begins anew |
//! | is alone with data, and `-join` names another cluster or a copy of it | is refused |
//! | leads, and a voter's address answers as a cluster without data | calls that node back |
//! | does not lead, and sees the same | says that it may hold the last copy |
//! | anything else | serves |
//!
//! A server without flags founds a cluster, and a package starts it that way. So does a founder
//! with a new disk. A backup that it has restored by itself is no data here, because the cluster
//! that calls it back has the writes since.

use super::files::Successor;
use super::record::{Answers, Phase, Record, Stake};
use crate::flaw::{Flaw, planted};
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
    /// Call these nodes back. They rejoin as learners under new incarnations, so none votes on the
    /// strength of promises that it has lost.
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
    // A cluster of one may be copied.
    if matches!(record.phase, Phase::Start { .. }) && record.membership.members.len() > 1 {
        let at = |address: &str| Some(answers.iter().find(|(at, _)| at == address)?.1.clone());
        let checked = twins::check(&record.own, &record.membership, || Some(record.last), at);
        if let Some(twin) = checked.err().filter(|_| !planted(Flaw::CopyStarts)) {
            return Action::Refuse(Obstacle::Twin(twin));
        }
    }
    let found = record.successor_in(answers).map(|(successor, _)| successor);
    let successor = record.successor.clone().or(found);
    if let Some(successor) = successor.filter(|_| !planted(Flaw::IgnoresTakeover)) {
        return Action::StepAside(successor);
    }
    if let Some(address) = record.recalled.as_ref().filter(|_| record.stake != Stake::Data) {
        let why = format!("the cluster at {address} has called it back");
        return Action::BeginAnew { why, yields: false };
    }
    let action = record.is_alone().then(|| for_loner(record, flags, answers)).flatten();
    action.or_else(|| recall(record, answers)).unwrap_or(Action::Serve)
}

fn for_newcomer(record: &Record, flags: &ClusterSettings) -> Action {
    let ClusterSettings { join, bootstrap_expect, discovery, .. } = flags;
    let names_others = join.iter().any(|address| *address != record.own.raft_address);
    if !join.is_empty() && !names_others && *bootstrap_expect == 0 {
        return Action::Refuse(Obstacle::JoinsItself);
    }
    let is_promised = record.is_bound || record.recalled.is_some();
    if is_promised || !join.is_empty() || *bootstrap_expect > 1 || discovery.is_some() {
        return Action::Join;
    }
    if flags.is_voter { Action::Found } else { Action::Refuse(Obstacle::LoneReplica) }
}

fn for_loner(record: &Record, flags: &ClusterSettings, answers: &Answers) -> Option<Action> {
    let Record { own, membership, stake, phase, .. } = record;
    let anew = |why: String, yields| Some(Action::BeginAnew { why, yields });
    let is_empty = *stake == Stake::Nothing || planted(Flaw::DataGivesWay);
    // Every other way of founding names the cluster after an incarnation or has several members.
    let began_alone =
        membership.cluster != own.incarnation && *phase == Phase::Start { was_always_alone: true };
    if is_empty && began_alone && (flags.bootstrap_expect > 1 || flags.discovery.is_some()) {
        return anew("is now to find other nodes".to_owned(), false);
    }
    let others: Vec<_> = (answers.iter())
        .filter(|(address, info)| flags.join.contains(address) && info.members > 0)
        .filter(|(_, info)| name(&info.member) != name(own))
        .collect();
    // A copy of this directory has the same ids, and is another cluster all the same.
    let is_kin = |info: &Info| {
        info.cluster.as_ref() == Some(&membership.cluster)
            && info.member.incarnation != own.incarnation
    };
    if others.iter().any(|(_, info)| is_kin(info)) {
        return None;
    }
    let (address, other) = others.first()?;
    if is_empty {
        let yields = other.is_unused_loner() && name(&other.member) > name(own);
        return anew(format!("-join names the cluster at {address}"), yields);
    }
    // The flags of a survivor name the nodes that it has left out, and those may have new disks.
    let is_start = matches!(phase, Phase::Start { .. });
    let all_return = others.iter().all(|(_, info)| info.unused || info.restored);
    if membership.takeover.is_some() && (is_start || all_return) {
        return None;
    }
    // An unused node joins this one when it restarts with the same flags.
    let (address, _) =
        others.iter().find(|(_, it)| !it.is_unused_loner() || flags.bootstrap_expect <= 1)?;
    Some(Action::Refuse(Obstacle::HasData(address.clone())))
}

/// Tells running nodes apart, also those on copies of one directory.
fn name(node: &Member) -> (&str, &str) {
    (&node.incarnation, &node.raft_address)
}

fn recall(record: &Record, answers: &Answers) -> Option<Action> {
    let Phase::Running { recalls } = record.phase else { return None };
    let has_data = recalls.unwrap_or(true);
    let known = record.membership.members.values().chain(record.membership.left_out());
    // A node without flags would come back as a voter.
    let voters: Vec<_> = known.filter(|one| one.is_voter || one.is_joining).collect();
    let is_missed = |(address, info): &&(String, Info)| {
        let gives_way = info.unused || (info.restored && has_data && !planted(Flaw::BackupStays));
        gives_way
            && info.cluster.as_ref() != Some(&record.membership.cluster)
            && voters.iter().any(|one| one.id == info.member.id && one.raft_address == *address)
    };
    let missed: Answers = answers.iter().filter(is_missed).cloned().collect();
    let id = missed.first()?.1.member.id.clone();
    Some(if recalls.is_some() { Action::Recall(missed) } else { Action::Warn(id) })
}
