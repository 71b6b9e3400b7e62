//! Pure functions that decide from the other nodes' answers whether to allow a takeover or a
//! rejoin.
//!
//! A *takeover* is a manual failover: one node continues as a cluster of its own, on a new
//! *timeline* (a named series of database states). It is refused while the responding voters can
//! elect a leader, or if a responding member has a better log. A *rejoin* brings a member that the
//! takeover left out into the new cluster, and needs that cluster to have a leader.
//!
//! `commands` runs the checks when the operator asks, and `startup` repeats the takeover check
//! after the restart.

use std::collections::BTreeSet;
use std::io;

use super::facts::{NodeFacts, PeerAnswers};
use super::files::Successor;
use super::stalemate::Election;
use crate::node::cluster::membership::{Member, Takeover};
use crate::node::joining::info::NodeInfo;

/// Why a takeover or a rejoin is refused. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryRefusal {
    #[error("this node is not a member of a cluster, so it has nothing to take over")]
    NoMember,
    #[error("this node is a cluster of its own already")]
    Alone,
    #[error(
        "a majority of the voters answers, so the cluster needs no takeover; `quorlite remove ID` \
         removes a lost node"
    )]
    Majority,
    #[error("node {0} answers and has later entries than this one: run the takeover there")]
    Behind(String),
    #[error(
        "node {0} has taken over already: run `quorlite rejoin` here. To continue with the data \
         here instead, stop node {0} first"
    )]
    TakenOver(String),
    #[error("this node was removed, and the cluster of node {0} runs: run `quorlite rejoin` here")]
    Removed(String),
    #[error(
        "this node's database is not intact: {0}. Take over on another node, or stop this one and \
         run `quorlited rescue DIR FILE`"
    )]
    Unhealthy(String),
    #[error("no node that answers has taken over from this one, so there is nothing to rejoin")]
    NoSuccessor,
    #[error(
        "node {node} has taken over, but no leader answers at {address}: start it. If it runs and \
         no leader is elected, run `quorlite takeover` there. Only if it is lost, `quorlite \
         takeover` continues with the older data here"
    )]
    SuccessorAway { node: String, address: String },
    #[error(
        "node {node} has taken over, but only the removed node {removed} answers for that cluster: \
         start its members. Only if they are lost, `quorlite takeover` continues with the older \
         data here. Node {removed} keeps its own data, which may be newer"
    )]
    SuccessorRemoved { node: String, removed: String },
    #[error(
        "node {0} and this node have both taken over: first run `quorlite takeover` again on the \
         one whose data is to stay"
    )]
    CompetingTakeover(String),
    #[error("the other node would not let this one join: {0}")]
    NotAdmitted(String),
    #[error("a takeover or a rejoin is under way on this node")]
    UnderWay,
    #[error("this node runs inside another program, which it cannot restart: use raft/peers.json")]
    Embedded,
    #[error("this node would not start again, so nothing was done: {0}")]
    NoRestart(String),
    #[error("node {0} does not answer as the leader: start the other voters")]
    NoLeader(String),
    #[error("the other side has no leader to join: {}", .0.as_deref().unwrap_or("try again soon"))]
    Undecided(Option<String>),
    /// The error from a takeover or rejoin that this start has abandoned.
    #[error("{0}")]
    Failed(String),
    #[error("{0}")]
    Files(#[from] io::Error),
}

impl NodeFacts {
    /// Returns the takeover that a peer reports in `info`, if it has left this node out.
    pub(super) fn foreign_takeover<'a>(&self, info: &'a NodeInfo) -> Option<&'a Takeover> {
        let membership = &self.membership;
        let takeover =
            info.takeover.as_ref().filter(|takeover| membership.is_foreign(&takeover.history))?;
        // A later recovery by `peers.json` keeps the name of the old timeline, and outranks the
        // takeover.
        (takeover.since >= membership.since || !self.is_replaced_by(takeover)).then_some(takeover)
    }

    fn is_replaced_by(&self, takeover: &Takeover) -> bool {
        takeover.replaces.iter().any(|history| history == self.membership.timeline())
    }

    /// Returns the node that has superseded this node, and the answer that reports it. That is the
    /// node of the latest takeover without this node or, if this side's own takeover is void, a
    /// node of the cluster that has removed it.
    pub(super) fn successor_in<'a>(
        &self,
        answers: &'a PeerAnswers,
    ) -> Option<(Successor, &'a NodeInfo)> {
        // A new member applies old memberships while it catches up. None of them lists it, but that
        // does not mean that it was left out.
        self.listed()?;
        if let Some(successor) = self.cluster_that_has_removed(answers) {
            return Some(successor);
        }
        let (takeover, info) = self.latest_foreign_takeover(answers)?;
        let successor = Successor {
            node: takeover.node.clone(),
            address: info.member.raft_address.clone(),
            since: takeover.since,
            histories: takeover.replaces.iter().chain([&takeover.history]).cloned().collect(),
            is_rival: takeover.since == self.membership.since || !self.is_replaced_by(takeover),
            has_removed: false,
        };
        Some((successor, info))
    }

    /// Returns the latest valid takeover that has left this node out. Among the peers that report
    /// it, prefers a peer that knows a leader, because a rejoin needs the leader's address. A
    /// removed node comes last.
    fn latest_foreign_takeover<'a>(
        &self,
        answers: &'a PeerAnswers,
    ) -> Option<(&'a Takeover, &'a NodeInfo)> {
        let mut reports: Vec<_> = self
            .in_same_cluster(answers)
            .filter_map(|info| Some((self.foreign_takeover(info)?, info)))
            .collect();
        reports.retain(|(takeover, info)| !self.is_void(takeover, &info.member, answers));
        let latest = reports.iter().map(|(takeover, _)| takeover.since).max()?;
        reports.retain(|(takeover, _)| takeover.since == latest);
        reports.into_iter().max_by_key(|(_, info)| (!info.is_removed(), info.leader.is_some()))
    }

    /// Whether this superseded node has since received the new timeline from its leader. That
    /// happens to a member that was restored to before its own takeover. It needs no rejoin, which
    /// would take away a vote that the leader may need.
    pub(super) fn has_caught_up_with_successor(&self, answers: &PeerAnswers) -> bool {
        let (Some(successor), membership) = (&self.successor, &self.membership) else {
            return false;
        };
        let follows = |info: &NodeInfo| info.leads() && info.takeover == membership.takeover;
        !successor.has_removed
            && membership.since >= successor.since
            && !successor.histories.iter().any(|history| membership.is_foreign(history))
            && self.listed().is_some()
            && self.successor_in(answers).is_none()
            && self.on_same_timeline(answers).any(follows)
    }

    /// The answers of members that share this node's timeline.
    pub(super) fn on_same_timeline<'a>(
        &self,
        answers: &'a PeerAnswers,
    ) -> impl Iterator<Item = &'a NodeInfo> {
        self.in_same_cluster(answers).filter(|info| {
            self.member_record(&info.member).is_some() && self.foreign_takeover(info).is_none()
        })
    }

    /// Counts the voters that have not answered on this timeline, and whose logs therefore cannot
    /// be compared with this node's.
    pub(super) fn silent_voters(&self, answers: &PeerAnswers) -> usize {
        let answering = self.on_same_timeline(answers).map(|info| &info.member).chain([&self.own]);
        self.membership.voters() - self.count_voters(answering)
    }

    fn count_voters<'a>(&self, nodes: impl Iterator<Item = &'a Member>) -> usize {
        let voters =
            nodes.filter_map(|node| self.member_record(node)).filter(|member| member.is_voter);
        voters.map(|member| &member.id).collect::<BTreeSet<_>>().len()
    }
}

/// Fails if another node has taken over, or has removed this one, and its cluster still answers.
pub(super) fn check_no_successor(
    facts: &NodeFacts,
    answers: &PeerAnswers,
) -> Result<(), RecoveryRefusal> {
    match facts.successor_in(answers) {
        Some((Successor { is_rival: true, .. }, _)) | None => Ok(()),
        Some((_, info)) if info.is_removed() => Ok(()),
        Some((Successor { has_removed: true, node, .. }, _)) => Err(RecoveryRefusal::Removed(node)),
        Some((Successor { node, .. }, _)) => Err(RecoveryRefusal::TakenOver(node)),
    }
}

/// Checks that this node may take over.
pub(super) fn check_takeover(
    facts: &NodeFacts,
    answers: &PeerAnswers,
) -> Result<(), RecoveryRefusal> {
    facts.listed().ok_or(RecoveryRefusal::NoMember)?;
    check_no_successor(facts, answers)?;
    if let Some(dispute) = facts.dispute(answers) {
        return match dispute.better_ally() {
            _ if !dispute.needs_choice() => Err(RecoveryRefusal::Majority),
            Some(better) => Err(RecoveryRefusal::Behind(better.id.clone())),
            None => Ok(()),
        };
    }
    let is_superseded = facts.successor_in(answers).is_some() || facts.successor.is_some();
    if facts.membership.members.len() == 1 && !is_superseded {
        return Err(RecoveryRefusal::Alone);
    }
    // Also look for a leader, because the membership may have changed since this node last saw it.
    let has_leader = facts.on_same_timeline(answers).any(NodeInfo::leads);
    if has_leader || Election::new(facts, answers, is_superseded).has_winner() {
        return Err(RecoveryRefusal::Majority);
    }
    // After a restore from an image, the newest log may be missing committed entries.
    let members = || facts.on_same_timeline(answers).filter(|info| !info.is_removed());
    let commits = members().map(|info| info.log_summary().committed).chain([facts.log.committed]);
    let furthest = commits.max_by_key(|point| point.entry.index).unwrap_or_default();
    let complete = members().filter(|info| !info.log_summary().history.lacks(furthest));
    match complete.max_by_key(|info| info.last) {
        Some(best) if best.last > Some(facts.last) || facts.log.history.lacks(furthest) => {
            Err(RecoveryRefusal::Behind(best.member.id.clone()))
        }
        Some(_) | None => Ok(()),
    }
}

/// Describes what a takeover does and what it may lose. `missing` is the number of committed
/// entries that this node is known not to have.
pub(super) fn takeover_warning(facts: &NodeFacts, answers: &PeerAnswers, missing: u64) -> String {
    let id = &facts.own.id;
    let others = facts
        .membership
        .members
        .keys()
        .chain(facts.successor.iter().map(|successor| &successor.node));
    let others = others.chain(facts.opponents.iter().map(|info| &info.member.id));
    let others: BTreeSet<&str> = others.filter(|other| *other != id).map(String::as_str).collect();
    let others = Vec::from_iter(others).join(", ");
    let may_split = facts.silent_voters(answers) * 2 > facts.membership.voters();
    let loss = if let Some(Successor { node, .. }) = &facts.successor {
        format!("It is missing all writes that node {node} has accepted since its own takeover.")
    } else if facts.dispute(answers).is_some() {
        "It is missing the writes of the other side of the fork. The other nodes save their data in \
         a file and rejoin."
            .to_owned()
    } else if missing > 0 {
        format!("It is missing at least {missing} committed entries, and their writes are lost.")
    } else if may_split
        || facts.distrusts_log
        || facts.on_same_timeline(answers).any(|info| info.in_doubt)
    {
        "Acknowledged writes that have not reached it are lost.".to_owned()
    } else {
        "It has every committed write, unless the members were changed without it.".to_owned()
    };
    let split = if may_split {
        " If only the link is cut, the other side accepts writes until the link is back, and \
         those are lost too: switch it off first."
    } else {
        ""
    };
    let restored = answers
        .iter()
        .find(|(_, info)| info.restored && facts.member_record(&info.member).is_none());
    let backup = restored.map_or_else(String::new, |(_, NodeInfo { member, .. })| {
        format!(
            " Node {} has restored a backup, and will put it aside. If this node was left out \
             before that backup was made, the backup is newer: then do not take over.",
            member.id
        )
    });
    format!("Node {id} becomes a cluster of its own, without {others}. {loss}{split}{backup}")
}

/// Whether this node gives up its data without being asked: for a leader that wins a fork, or for a
/// takeover with which the operator has ended one.
pub(super) fn rejoins_by_itself(facts: &NodeFacts, answers: &PeerAnswers) -> bool {
    if let Some((successor, info)) = facts.successor_in(answers) {
        return !successor.is_rival
            && !successor.has_removed
            && !info.removed.contains(&facts.own.node_id())
            && info.takeover.as_ref().is_some_and(|takeover| takeover.ends_fork);
    }
    let Some(dispute) = facts.dispute(answers) else { return false };
    dispute.other_leader().is_some_and(|leader| dispute.yields_to(leader))
}

/// Returns the node that has taken over, and the answer of its cluster's leader. A peer may
/// remember a deposed leader, so `confirm` must ask the node at that Raft address for its majority.
pub(super) fn check_rejoin(
    facts: &NodeFacts,
    answers: &PeerAnswers,
    confirm: impl FnOnce(&str) -> Option<NodeInfo>,
) -> Result<(String, NodeInfo), RecoveryRefusal> {
    let (successor, reporter) = match facts.successor_in(answers) {
        Some((successor, _)) if successor.is_rival => {
            return Err(RecoveryRefusal::CompetingTakeover(successor.node));
        }
        Some((successor, info)) => (successor, Some(info).filter(|info| !info.superseded)),
        None if facts.has_caught_up_with_successor(answers) => {
            return Err(RecoveryRefusal::NoSuccessor);
        }
        // A node that was restored to before its own takeover may have a part of the new timeline.
        None => {
            let successor = facts.successor.clone().ok_or(RecoveryRefusal::NoSuccessor)?;
            let continues = |info: &&NodeInfo| {
                let takeover = info.takeover.as_ref();
                !info.superseded && takeover.is_some_and(|known| known.since == successor.since)
            };
            let nodes = facts.in_same_cluster(answers).filter(continues);
            let reporter = nodes.max_by_key(|info| (!info.is_removed(), info.leader.is_some()));
            let reporter = reporter.filter(|_| !successor.is_rival);
            (successor, reporter)
        }
    };
    let Successor { node, address, .. } = successor;
    if let Some(leader) = reporter.and_then(|info| confirm(info.leader.as_ref()?)) {
        return Ok((node, leader));
    }
    Err(match reporter.map(|info| (info.is_removed(), info.member.clone())) {
        Some((true, member)) => RecoveryRefusal::SuccessorRemoved { node, removed: member.id },
        Some((false, member)) => {
            RecoveryRefusal::SuccessorAway { node, address: member.raft_address }
        }
        None => RecoveryRefusal::SuccessorAway { node, address },
    })
}
