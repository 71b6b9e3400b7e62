//! Carries out a leadership transfer that a caller has asked for.

use std::cmp::Reverse;

use super::Consensus;
use super::changing::{Reply, answer};
use crate::node::cluster::membership::Member;
use crate::node::requests::MemberError;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::raft::{NodeId, Refusal};

impl Consensus {
    /// Transfers leadership to the named node, or to the most suitable voter.
    pub(super) fn hand_over(&mut self, name: Option<&str>, reply: Reply) {
        let result = self.choose_successor(name).and_then(|to| {
            self.core.transfer(&to).map(|()| to).map_err(|refusal| match refusal {
                Refusal::NotLeader => MemberError::NotLeader,
                Refusal::Transferring => {
                    MemberError::Refused("leadership transfer in progress".to_owned())
                }
                Refusal::NoSuchVoter | Refusal::Pending | Refusal::Unsafe => {
                    MemberError::Refused("cannot find peer".to_owned())
                }
            })
        });
        match result {
            Ok(to) => {
                self.transfer.tried = if name.is_none() { vec![to] } else { Vec::new() };
                self.transfer.reply = Some(reply);
                self.yielding.ranking.set_stepping_down(true);
            }
            Err(error) => answer(Some(reply), Err(error)),
        }
    }

    /// Another voter to try if the chosen one is dead. It looked alive if it had only just died.
    fn next_successor(&self) -> Option<NodeId> {
        let tried = &self.transfer.tried;
        if self.responds(tried.last()?) {
            return None;
        }
        self.choose_successor(None).ok().filter(|next| self.responds(next) && !tried.contains(next))
    }

    fn responds(&self, id: &NodeId) -> bool {
        self.core.silent_ticks(id).is_some_and(|silent| silent < TICKS_PER_ELECTION / 2)
    }

    fn choose_successor(&self, name: Option<&str>) -> Result<NodeId, MemberError> {
        if !self.core.is_leader() {
            return Err(MemberError::NotLeader);
        }
        let refused = |text: &str| MemberError::Refused(text.to_owned());
        let members = &self.memberships.latest().members;
        if let Some(name) = name {
            let member = members.get(name).ok_or_else(|| refused("node not found in cluster"))?;
            if !member.is_voter {
                return Err(refused("the node does not vote, so it cannot lead"));
            }
            return Ok(member.node_id());
        }
        let own = self.own.node_id();
        let voters = members.values().filter(|member| member.is_voter);
        let others = voters.map(Member::node_id).filter(|id| *id != own);
        // Prefer responsive voters, then the priority, the longest log and the latest response.
        let best = others.max_by_key(|id| {
            let silent = self.core.silent_ticks(id).unwrap_or(u32::MAX);
            let rank = self.is_level(id).then(|| self.yielding.ranking.rank(id));
            (self.responds(id), rank, self.core.matched(id).unwrap_or(0), Reverse(silent))
        });
        best.ok_or_else(|| refused("cannot find peer"))
    }

    /// Tries the next voter, or responds to the caller, once a transfer has ended.
    pub(super) fn finish_transfer(&mut self) {
        let is_leader = self.core.is_leader();
        if !self.core.is_transferring()
            && let Some(reply) = self.transfer.reply.take()
        {
            if let Some(next) = self.next_successor()
                && self.core.transfer(&next).is_ok()
            {
                self.transfer.tried.push(next);
                self.transfer.reply = Some(reply);
                return;
            }
            if is_leader {
                self.yielding.ranking.set_stepping_down(false);
            }
            let result = Err(MemberError::late_hand_over());
            answer(Some(reply), if is_leader { result } else { Ok(()) });
        }
    }
}
