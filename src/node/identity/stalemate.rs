//! Explains why a majority of the voters responds and still elects no leader. It does no I/O.
//!
//! This usually happens after a data directory was restored from a disk image, so that the voters'
//! logs are missing committed entries. If they have forked, `dispute` explains it instead.
//!
//! The election is evaluated on the log
//! summaries in the peers' `info` answers. If no candidate can win, the message recommends a
//! takeover (a manual failover) on one node, and a rejoin on the others.

use std::cmp::Reverse;

use super::facts::{NodeFacts, PeerAnswers};
use crate::common::util::advice::advice;
use crate::node::cluster::describe;
use crate::node::cluster::membership::{Member, Membership};
use crate::replication::raft::{Elector, LogSummary};

/// A member that responds, and could vote if a candidate counted it as a voter.
struct Participant<'a> {
    member: &'a Member,
    /// Its own membership, which differs from this node's if either was restored from an image.
    membership: &'a Membership,
    elector: Elector,
}

impl Participant<'_> {
    fn is_voter_in(&self, membership: &Membership) -> bool {
        membership.find(&self.member.node_id()).is_some_and(|listed| listed.is_voter)
    }

    /// Whether it campaigns, and gets a majority of the voters that it knows.
    fn can_win(&self, all: &[Self]) -> bool {
        let voters = all.iter().filter(|other| other.is_voter_in(self.membership));
        let electors: Vec<Elector> = voters.map(|voter| voter.elector.clone()).collect();
        // A demoted voter campaigns until its demotion is committed.
        let may_lead = self.is_voter_in(self.membership)
            || self.membership.changed > self.elector.log.committed.entry.index;
        may_lead && self.elector.can_win(&electors, self.membership.voters())
    }
}

/// The election that the responding members would hold.
pub(super) struct Election<'a> {
    /// Sorted by id.
    participants: Vec<Participant<'a>>,
    /// Whether every voter responds.
    all_answer: bool,
}

impl<'a> Election<'a> {
    /// This node takes part unless it `is_superseded`, which means that another node has taken over
    /// without it.
    pub(super) fn new(facts: &'a NodeFacts, answers: &'a PeerAnswers, is_superseded: bool) -> Self {
        let others = facts.on_same_timeline(answers);
        let others = others.filter(|info| !info.superseded && info.is_supported());
        let others = others.map(|info| Participant {
            member: &info.member,
            membership: info.membership.as_ref().unwrap_or(&facts.membership),
            elector: Elector { log: info.log_summary(), distrusts_log: info.in_doubt },
        });
        let own = (!is_superseded).then(|| Participant {
            member: &facts.own,
            membership: &facts.membership,
            elector: Elector { log: facts.log.clone(), distrusts_log: facts.distrusts_log },
        });
        // A node that distrusts its log may have lost log entries or its vote. It does not vote
        // while any voter is unresponsive.
        let all_answer = facts.silent_voters(answers) == 0;
        let mut all: Vec<_> = others.chain(own).collect();
        all.retain(|node| all_answer || !node.elector.distrusts_log);
        // A node stops voting once it hears of its removal, which this node's log may not have.
        for ahead in facts.on_same_timeline(answers).filter(|info| !facts.has_forked_from(info)) {
            if facts.log.history.lacks(ahead.log_summary().committed) {
                all.retain(|node| !ahead.removed.contains(&node.member.node_id()));
            }
        }
        all.sort_by_key(|node| &node.member.id);
        all.dedup_by_key(|node| &node.member.id);
        Self { participants: all, all_answer }
    }

    pub(super) fn has_winner(&self) -> bool {
        self.participants.iter().any(|candidate| candidate.can_win(&self.participants))
    }

    /// Whether a majority of the voters of `membership` takes part.
    fn has_majority(&self, membership: &Membership) -> bool {
        let voters = self.participants.iter().filter(|node| node.is_voter_in(membership));
        voters.count() * 2 > membership.voters()
    }

    /// Tells the operator how to get a leader if this election has no winner.
    fn remedy(&self) -> Option<String> {
        let electors: Vec<_> =
            self.participants.iter().map(|node| (node.member, &node.elector)).collect();
        let logs: Vec<&LogSummary> = electors.iter().map(|(_, elector)| &elector.log).collect();
        let furthest =
            logs.iter().map(|log| log.committed).max_by_key(|point| point.entry.index)?;
        // Choose the node whose data is to be kept: the one with the newest log among those that
        // have the highest committed entry. All nodes must recommend the same node, so ties go to
        // the lowest id.
        let (kept, _) = electors
            .iter()
            .filter(|(_, elector)| !elector.log.history.lacks(furthest))
            .min_by_key(|(_, elector)| Reverse(elector.log.history.last()))?;
        let ids: Vec<&str> = electors.iter().map(|(member, _)| member.id.as_str()).collect();
        let rejoins: Vec<String> = electors
            .iter()
            .filter(|(member, _)| member.id != kept.id)
            .map(|(member, _)| {
                format!("`{}`", advice!("quorlite rejoin -H {}", member.http_address))
            })
            .collect();
        let first_step = if self.all_answer {
            "Keep"
        } else {
            "Start the other voters. If they are gone for good, keep"
        };
        Some(format!(
            "nodes {} cannot elect a leader, because they are missing \
             committed writes. A data directory was probably restored from a disk image. \
             {first_step} the data of node {}, which has the most committed entries, with `{}`. \
             Then run {}, which saves the other data in a file",
            ids.join(" and "),
            kept.id,
            advice!("quorlite takeover -H {}", kept.http_address),
            rejoins.join(" and ")
        ))
    }
}

/// Explains why this node will get no leader and what to do, if waiting cannot help.
pub(super) fn explain(facts: &NodeFacts, answers: &PeerAnswers) -> Option<String> {
    let mut members = facts.on_same_timeline(answers);
    // Another node has taken over, so this node needs a rejoin and not an election.
    if facts.successor.is_some() {
        return None;
    }
    if let Some(dispute) = facts.dispute(answers) {
        return dispute.explain();
    }
    let election = Election::new(facts, answers, false);
    if election.has_winner() {
        return None;
    }
    if let Some(old) = members.find(|info| !info.is_supported()) {
        return Some(describe::unsupported_release(&old.member.id));
    }
    // A replica remembers its last leader, even if that node no longer leads.
    let is_deposed = |leader: &String| {
        let mut others = facts.on_same_timeline(answers);
        *leader == facts.own.raft_address
            || others.any(|info| info.member.raft_address == *leader && !info.leads())
    };
    let mut leaders = facts.on_same_timeline(answers).filter_map(|info| info.leader.as_ref());
    let has_leader = leaders.any(|leader| !is_deposed(leader));
    if has_leader || !election.has_majority(&facts.membership) {
        return None;
    }
    election.remedy()
}
