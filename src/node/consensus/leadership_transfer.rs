//! Transfers the leadership to another voter.
//!
//! A leader does this because another voter has a higher `-raft-priority`, or because a caller
//! requests it. For a leader that is unfit, see `fitness`.
//!
//! A planned transfer should fail no request. The leader first closes the request gate, which holds
//! back new requests, and waits for the running ones. A transfer by priority is postponed for as
//! long as necessary. A requested transfer, and a demotion or removal of the leader, wait for a
//! limited time. Any other node that learns of a transfer closes its gate too, until it knows the
//! new leader.
//!
//! `cluster::ranking` chooses the preferred voter, and `draining` operates the gate.
//!
//! The preferred voter must first have been up to date and well connected for some time, which
//! doubles whenever that voter loses the leadership. A manual `stepdown` overrides priorities for a
//! while. Temporary tables do not survive a transfer.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use super::draining::{DRAIN_TICKS, HOLD_MAX, LeaderWork, RequestHold};
use super::progress::{has_caught_up, has_heard};
use super::reconfiguration::{ChangeReply, answer};
use crate::node::cluster::membership::{Member, Membership, id_of};
use crate::node::cluster::ranking::{RankReport, Ranking};
use crate::node::requests::MemberError;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::node::shared::{RankQuery, SharedState};
use crate::replication::raft::{Core, Index, NodeId, Refusal};

/// Moves the leadership to the voter that the priorities prefer, or that a caller asks for.
pub(super) struct LeaderTransfer {
    own_id: NodeId,
    shared: Arc<SharedState>,
    /// The length of one tick.
    tick: Duration,
    ranking: Ranking,
    /// A requested transfer that is waiting for running requests to end: the successor that the
    /// caller specified, if any, and the reply channel.
    requested: Option<(Option<String>, ChangeReply)>,
    /// The reply channel of a requested transfer that has started.
    reply: Option<ChangeReply>,
    /// The voters that the requested transfer has tried. Empty if the caller specified the
    /// successor.
    tried: Vec<NodeId>,
    /// The progress of a transfer by priority.
    phase: LeaderTransferPhase,
}

/// The members from which a successor is chosen.
#[derive(Clone, Copy)]
pub(super) struct Candidates<'a> {
    pub(super) members: &'a Membership,
    /// A voter that has the entry at this index counts as caught up.
    pub(super) catch_up_index: Index,
}

#[derive(Default)]
enum LeaderTransferPhase {
    #[default]
    Idle,
    /// Waiting for the requests that were running when the transfer was planned. New requests are
    /// still admitted.
    AwaitingOldRequests,
    /// The request gate has been closed for this many ticks.
    Draining(u32),
    Transferring(NodeId),
}

/// Ranks the candidates for a transfer. The greatest value is the best candidate, and fields are
/// compared in order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SuccessorRank {
    /// `None` for a voter that has not caught up.
    priority: Option<u32>,
    /// The last entry that the voter is known to have.
    matched: Index,
    silent_ticks: Reverse<u32>,
}

impl LeaderTransfer {
    pub(super) fn new(own_id: NodeId, shared: Arc<SharedState>, tick: Duration) -> Self {
        let (ranking, requested, reply, tried, phase) = Default::default();
        Self { own_id, shared, tick, ranking, requested, reply, tried, phase }
    }

    /// Queries the voters whose report is due, and advances a transfer by priority. Called on every
    /// tick.
    pub(super) fn follow_priorities(
        &mut self,
        core: &mut Core,
        hold: &mut RequestHold,
        members: &Membership,
    ) {
        let priority = self.shared.priority();
        core.set_low_priority(priority == 0);
        self.ranking.tick();
        self.query_ranks(priority, core, members);
        let phase = std::mem::take(&mut self.phase);
        if hold.tick_drain() {
            return;
        }
        if let LeaderTransferPhase::Transferring(to) = phase {
            if core.is_transferring() {
                self.phase = LeaderTransferPhase::Transferring(to);
            } else if core.is_established() {
                self.postpone(&to, "it has not taken over in time");
            }
        } else if let Some(to) = self.ranking.successor(priority).cloned()
            && !core.is_transferring()
            && !self.shared.is_restoring()
        {
            self.phase = self.next_phase(&phase, to, core, hold);
        }
    }

    /// Queues requests for the voters' reports on their priority and fitness. A voter that outranks
    /// this node must also report whether it reaches the other live members.
    fn query_ranks(&mut self, priority: u32, core: &Core, Membership { members, .. }: &Membership) {
        let is_heard =
            |id: &&NodeId| core.is_established() && has_heard(core, id, TICKS_PER_ELECTION);
        let voters: Vec<_> = core.configuration().voters().iter().filter(is_heard).collect();
        for (id, outranks) in self.ranking.voters_to_poll(priority, &voters) {
            let others = core.configuration().members().filter(is_heard);
            let reached = others.filter(|other| outranks && **other != id);
            let reached = reached.map(|other| id_of(other).to_owned()).collect();
            let address = members.get(id_of(&id)).map(|member| member.raft_address.clone());
            let query = address.map(|address| RankQuery { id: id.clone(), address, reached });
            if query.is_none_or(|query| self.shared.rank_queue.0.try_send(query).is_err()) {
                self.ranking.record_report(priority, &id, None, 0);
            }
        }
    }

    /// Advances a transfer by priority to the voter `to`, and returns the phase that follows
    /// `phase`.
    fn next_phase(
        &mut self,
        phase: &LeaderTransferPhase,
        to: NodeId,
        core: &mut Core,
        hold: &mut RequestHold,
    ) -> LeaderTransferPhase {
        let waited = match phase {
            LeaderTransferPhase::Idle | LeaderTransferPhase::Transferring(_) => {
                return if self.shared.request_gate.advance_generation() {
                    LeaderTransferPhase::AwaitingOldRequests
                } else {
                    LeaderTransferPhase::Idle
                };
            }
            LeaderTransferPhase::AwaitingOldRequests
                if !self.shared.request_gate.advance_generation() =>
            {
                return LeaderTransferPhase::AwaitingOldRequests;
            }
            LeaderTransferPhase::AwaitingOldRequests => {
                hold.close();
                0
            }
            LeaderTransferPhase::Draining(waited) => *waited,
        };
        let work = hold.leader_work(core);
        if work == LeaderWork::Nothing && core.transfer(&to).is_ok() {
            log::info!("node {} has a higher -raft-priority and is asked to lead", id_of(&to));
            return LeaderTransferPhase::Transferring(to);
        }
        if waited < DRAIN_TICKS && (work != LeaderWork::Background || self.tick * waited < HOLD_MAX)
        {
            return LeaderTransferPhase::Draining(waited + 1);
        }
        self.postpone(&to, "a write or a transaction is still running here");
        LeaderTransferPhase::Idle
    }

    /// Logs why the transfer to `to` is postponed, and counts a failure against that voter, which
    /// restarts its waiting period.
    fn postpone(&mut self, to: &NodeId, reason: &str) {
        log::info!("the leadership transfer to node {} is postponed: {reason}", id_of(to));
        self.ranking.record_failure(to);
    }

    /// Records the leader that was just published. Reopens the request gate once the transfer is
    /// over. `is_demoting_itself` means that a membership change still needs the gate.
    pub(super) fn record_leader(
        &mut self,
        core: &Core,
        hold: &mut RequestHold,
        is_demoting_itself: bool,
    ) {
        if !core.is_leader() {
            self.phase = LeaderTransferPhase::Idle;
        }
        if self.requested.is_none() && self.reply.is_none() && !is_demoting_itself {
            hold.end_drain();
        }
        if core.is_leader() && !core.is_established() {
            return;
        }
        if let Some(leader) = core.leader() {
            self.ranking.record_leader(leader);
        }
        if matches!(
            self.phase,
            LeaderTransferPhase::Idle | LeaderTransferPhase::AwaitingOldRequests
        ) {
            hold.open_if_settled(core, &self.own_id);
        }
    }

    /// Returns this node's priority and fitness to lead. The caller determines `reaches_all`
    /// itself.
    pub(super) fn report(&self, core: &Core) -> RankReport {
        let is_busy = self.shared.is_restoring() || self.shared.is_stopping();
        RankReport {
            priority: self.shared.priority(),
            is_fit: !core.is_unfit() && !is_busy && !core.distrusts_log(),
            is_in_doubt: core.distrusts_log(),
            applied: self.shared.writer.applied(),
            has_stepped_down: self.ranking.has_stepped_down(),
            reaches_all: true,
        }
    }

    /// Records a voter's report. `None` means that the query failed.
    pub(super) fn record_report(
        &mut self,
        from: &NodeId,
        report: Option<RankReport>,
        catch_up_index: Index,
    ) {
        let own_priority = self.shared.priority();
        if let Some(reason) = self.ranking.record_report(own_priority, from, report, catch_up_index)
        {
            log::info!("node {} has a higher -raft-priority, but {reason}", id_of(from));
        }
    }

    /// Discards the report of a voter that has restarted or cannot be reached.
    pub(super) fn forget_report(&mut self, id: &NodeId) {
        self.ranking.forget(id);
    }

    /// Whether a voter has reported that it may have lost entries.
    pub(super) fn distrusts_log(&self, id: &NodeId) -> bool {
        self.ranking.distrusts_log(id)
    }

    /// Accepts a request to transfer the leadership to the named node, or to the most suitable
    /// voter. Returns false if it has refused the request because another transfer is running.
    pub(super) fn request(
        &mut self,
        name: Option<String>,
        reply: ChangeReply,
        core: &Core,
    ) -> bool {
        if self.requested.is_some() || core.is_transferring() {
            answer(Some(reply), Err(transfer_in_progress()));
            return false;
        }
        self.requested = Some((name, reply));
        true
    }

    /// Starts a requested transfer once the running requests have ended.
    pub(super) fn start_when_drained(
        &mut self,
        core: &mut Core,
        hold: &mut RequestHold,
        from: Candidates<'_>,
    ) {
        let Some((name, reply)) = self.requested.take() else { return };
        let successor = self.choose_successor(name.as_deref(), core, from);
        if successor.as_ref().is_ok_and(|to| *to != self.own_id) && !hold.drain(core) {
            self.requested = Some((name, reply));
            return;
        }
        let result = successor.and_then(|to| {
            core.transfer(&to).map(|()| to).map_err(|refusal| match refusal {
                Refusal::NotLeader => MemberError::NotLeader,
                Refusal::Transferring => transfer_in_progress(),
                Refusal::NoSuchVoter | Refusal::Pending | Refusal::Unsafe => {
                    MemberError::Refused("cannot find peer".to_owned())
                }
            })
        });
        match result {
            Ok(to) => {
                self.tried = if name.is_none() { vec![to] } else { Vec::new() };
                self.reply = Some(reply);
                self.ranking.set_stepping_down(true);
            }
            Err(error) => answer(Some(reply), Err(error)),
        }
    }

    /// Returns another voter to try if the last one tried no longer responds. A voter that had only
    /// just died may have looked alive when it was chosen.
    fn next_successor(&self, core: &Core, from: Candidates<'_>) -> Option<NodeId> {
        let tried = &self.tried;
        if responds(core, tried.last()?) {
            return None;
        }
        self.choose_successor(None, core, from)
            .ok()
            .filter(|next| responds(core, next) && !tried.contains(next))
    }

    fn choose_successor(
        &self,
        name: Option<&str>,
        core: &Core,
        from: Candidates<'_>,
    ) -> Result<NodeId, MemberError> {
        if !core.is_leader() {
            return Err(MemberError::NotLeader);
        }
        let refused = |text: &str| MemberError::Refused(text.to_owned());
        let members = &from.members.members;
        if let Some(name) = name {
            let member = members.get(name).ok_or_else(|| refused("node not found in cluster"))?;
            if !member.is_voter {
                return Err(refused("the node does not vote, so it cannot lead"));
            }
            if member.node_id() == self.own_id {
                return Err(MemberError::Refused(format!(
                    "cannot find peer: node {name} is already the leader. To move the leadership \
                     away from it, name another voter of: quorlite nodes"
                )));
            }
            return Ok(member.node_id());
        }
        let voters = members.values().filter(|member| member.is_voter);
        let mut candidates: Vec<_> =
            voters.map(Member::node_id).filter(|id| *id != self.own_id).collect();
        if candidates.iter().any(|id| responds(core, id)) {
            candidates.retain(|id| responds(core, id));
        }
        let best = candidates.into_iter().max_by_key(|id| SuccessorRank {
            priority: has_caught_up(core, id, from.catch_up_index).then(|| self.ranking.rank(id)),
            matched: core.matched(id).unwrap_or(0),
            silent_ticks: Reverse(core.silent_ticks(id).unwrap_or(u32::MAX)),
        });
        best.ok_or_else(|| refused("cannot find peer"))
    }

    /// Tries the next voter, or responds to the caller, once a transfer has ended.
    pub(super) fn finish(&mut self, core: &mut Core, hold: &mut RequestHold, from: Candidates<'_>) {
        let is_leader = core.is_leader();
        if !core.is_transferring()
            && let Some(reply) = self.reply.take()
        {
            if let Some(next) = self.next_successor(core, from)
                && core.transfer(&next).is_ok()
            {
                hold.close();
                self.tried.push(next);
                self.reply = Some(reply);
                return;
            }
            if is_leader {
                self.ranking.set_stepping_down(false);
            }
            let result = Err(MemberError::TransferTimedOut);
            answer(Some(reply), if is_leader { result } else { Ok(()) });
        }
    }
}

/// Whether the voter `id` has responded recently enough to be offered the leadership.
pub(super) fn responds(core: &Core, id: &NodeId) -> bool {
    has_heard(core, id, TICKS_PER_ELECTION / 2)
}

fn transfer_in_progress() -> MemberError {
    MemberError::Refused("leadership transfer in progress".to_owned())
}
