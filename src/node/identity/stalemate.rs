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

impl NodeFacts {
    /// Returns the members that respond, sorted by id. This node is included unless it
    /// `is_superseded`, which means that another node has taken over without it.
    fn participants<'a>(
        &'a self,
        answers: &'a PeerAnswers,
        is_superseded: bool,
    ) -> Vec<Participant<'a>> {
        let others = self.on_same_timeline(answers);
        let others = others.filter(|info| !info.superseded && info.is_supported());
        let others = others.map(|info| Participant {
            member: &info.member,
            membership: info.membership.as_ref().unwrap_or(&self.membership),
            elector: Elector { log: info.log_summary(), distrusts_log: info.in_doubt },
        });
        let own = (!is_superseded).then(|| Participant {
            member: &self.own,
            membership: &self.membership,
            elector: Elector { log: self.log.clone(), distrusts_log: self.distrusts_log },
        });
        // A node that distrusts its log may have lost log entries or its vote. It does not vote
        // while any voter is unresponsive.
        let all_answer = self.silent_voters(answers) == 0;
        let mut all: Vec<_> = others.chain(own).collect();
        all.retain(|node| all_answer || !node.elector.distrusts_log);
        // A node stops voting once it hears of its removal, which this node's log may not have.
        for ahead in self.on_same_timeline(answers).filter(|info| !self.has_forked_from(info)) {
            if self.log.history.lacks(ahead.log_summary().committed) {
                all.retain(|node| !ahead.removed.contains(&node.member.node_id()));
            }
        }
        all.sort_by_key(|node| &node.member.id);
        all.dedup_by_key(|node| &node.member.id);
        all
    }

    pub(super) fn can_elect(&self, answers: &PeerAnswers, is_superseded: bool) -> bool {
        let all = self.participants(answers, is_superseded);
        all.iter().any(|candidate| candidate.can_win(&all))
    }

    /// Explains why this node will get no leader and what to do, if waiting cannot help.
    pub(super) fn stalemate(&self, answers: &PeerAnswers) -> Option<String> {
        let mut members = self.on_same_timeline(answers);
        // Another node has taken over, so this node needs a rejoin and not an election.
        if self.successor.is_some() {
            return None;
        }
        if let Some(dispute) = self.dispute(answers) {
            return dispute.explain();
        }
        if self.can_elect(answers, false) {
            return None;
        }
        if let Some(old) = members.find(|info| !info.is_supported()) {
            return Some(describe::unsupported_release(&old.member.id));
        }
        // A replica remembers its last leader, even if that node no longer leads.
        let is_deposed = |leader: &String| {
            let mut others = self.on_same_timeline(answers);
            *leader == self.own.raft_address
                || others.any(|info| info.member.raft_address == *leader && !info.leads())
        };
        let mut leaders = self.on_same_timeline(answers).filter_map(|info| info.leader.as_ref());
        let has_leader = leaders.any(|leader| !is_deposed(leader));
        let all = self.participants(answers, false);
        let voters = all.iter().filter(|node| node.is_voter_in(&self.membership));
        if has_leader || voters.count() * 2 <= self.membership.voters() {
            return None;
        }
        let electors: Vec<_> = all.iter().map(|node| (node.member, &node.elector)).collect();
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
        let first_step = if self.silent_voters(answers) > 0 {
            "Start the other voters. If they are gone for good, keep"
        } else {
            "Keep"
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
