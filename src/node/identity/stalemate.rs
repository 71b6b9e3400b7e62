//! Explains why a majority of the voters responds and still elects no leader. It does no I/O.
//!
//! This usually happens after a data directory was restored from a disk image, so that the voters'
//! logs have forked or are missing committed entries. The election is evaluated on the log
//! summaries in the peers' `info` answers. If no candidate can win, the message recommends a
//! takeover (a manual failover) on one node, and a rejoin on the others.

use std::cmp::Reverse;

use super::facts::{NodeFacts, PeerAnswers};
use crate::common::util::advice::advice;
use crate::node::cluster::membership::Member;
use crate::node::joining::info::NodeInfo;
use crate::replication::raft::{Elector, LogSummary};

impl NodeFacts {
    /// Returns the voters that respond and take part in elections, sorted by id. This node is
    /// included unless it `is_superseded`, which means that another node has taken over without it.
    pub(super) fn electors<'a>(
        &'a self,
        answers: &'a PeerAnswers,
        is_superseded: bool,
    ) -> Vec<(&'a Member, Elector)> {
        let others = self
            .on_same_timeline(answers)
            .filter(|info| !info.superseded && !self.is_outdated(info))
            .map(|info| (&info.member, info.log_summary(), info.in_doubt));
        let own = (!is_superseded).then(|| (&self.own, self.log.clone(), self.distrusts_log));
        // A node that distrusts its log (`in_doubt` in its answer) may have lost log entries or its
        // vote. It does not vote while any voter is unresponsive.
        let all_answer = self.silent_voters(answers) == 0;
        let mut electors: Vec<(&Member, Elector)> = Vec::new();
        for (member, log, distrusts_log) in others.chain(own) {
            let is_voter = self.member_record(member).is_some_and(|listed| listed.is_voter);
            let is_new = electors.iter().all(|(known, _)| known.id != member.id);
            if is_voter && is_new && (all_answer || !distrusts_log) {
                electors.push((member, Elector { log, distrusts_log }));
            }
        }
        electors.sort_by_key(|(member, _)| &member.id);
        electors
    }

    pub(super) fn can_elect(&self, electors: &[(&Member, Elector)]) -> bool {
        let electors: Vec<Elector> = electors.iter().map(|(_, elector)| elector.clone()).collect();
        electors.iter().any(|candidate| candidate.can_win(&electors, self.membership.voters()))
    }

    /// Whether a member is ignored because it has been downgraded, as after a restore from a disk
    /// image. `Membership::tagging` records that it once ran a release that detects forks, but its
    /// answer has no log summary, which such a release always sends.
    fn is_outdated(&self, info: &NodeInfo) -> bool {
        info.log.is_none() && self.membership.tagging.contains(&info.member.node_id())
    }

    /// Explains why this node will get no leader and what to do, if waiting cannot help.
    pub(super) fn stalemate(&self, answers: &PeerAnswers) -> Option<String> {
        let electors = self.electors(answers, false);
        let mut members = self.on_same_timeline(answers);
        // Another node has taken over, so this node needs a rejoin and not an election.
        if self.successor.is_some() {
            return None;
        }
        if let Some(leader) = self.forked_leader(answers) {
            return Some(self.explain_forked_leader(leader));
        }
        if self.can_elect(&electors) {
            return None;
        }
        if let Some(NodeInfo { member, .. }) = members.find(|info| self.is_outdated(info)) {
            return Some(format!(
                "node {} runs an older release than before, as after a restore from a disk image, \
                 so its vote does not count. Upgrade it",
                member.id
            ));
        }
        let has_leader = self.on_same_timeline(answers).any(|info| info.leader.is_some());
        if has_leader || electors.len() * 2 <= self.membership.voters() {
            return None;
        }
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
            "nodes {} cannot elect a leader, because their timelines differ or are missing \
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
