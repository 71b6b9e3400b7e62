//! Transfers the leadership to another voter.
//!
//! A leader does this for one of three reasons: another voter has a higher `-raft-priority`, a
//! caller requests it, or this node is unfit to lead, for example because its disk is full.
//!
//! A planned transfer should fail no request. The leader first closes the request gate, which holds
//! back new requests, and waits for the running ones. A transfer by priority is postponed for as
//! long as necessary. A requested transfer, and a demotion or removal of the leader, wait for a
//! limited time. Any other node that learns of a transfer closes its gate too, until it knows the
//! new leader.
//!
//! `cluster::ranking` chooses the preferred voter, and `draining` decides how long the gate stays
//! closed before a requested transfer.
//!
//! The preferred voter must first have been up to date and well connected for some time, which
//! doubles whenever that voter loses the leadership. A manual `stepdown` overrides priorities for a
//! while. Temporary tables do not survive a transfer.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::Consensus;
use super::draining::{DrainStep, HOLD_MAX, LeaderWork, RequestDrain};
use super::reconfiguration::{ChangeReply, answer};
use crate::common::os;
use crate::node::cluster::membership::{Member, id_of};
use crate::node::cluster::ranking::{RankReport, Ranking};
use crate::node::requests::MemberError;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::node::shared::RankQuery;
use crate::replication::raft::{Index, NodeId, Refusal};

/// How long new requests are held back for running writes before a transfer by priority is
/// postponed.
const DRAIN_TICKS: u32 = TICKS_PER_ELECTION / 2;

/// The longest time for which the request gate stays closed. After draining, a transfer ends within
/// one election timeout, and the resulting election takes less than another.
const CLOSED_TICKS_MAX: u32 = DRAIN_TICKS + 2 * TICKS_PER_ELECTION;

/// Minimum interval between step-downs of a leader that cannot write.
const RESIGN_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Backoff step between transfer attempts by a leader that cannot accept writes.
const OFFER_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Maximum backoff between transfer attempts, in multiples of `OFFER_AGAIN_AFTER`.
const OFFER_PAUSES_MAX: u32 = 15;

/// The state of leadership transfers on this node.
#[derive(Default)]
pub(super) struct LeaderTransferState {
    pub(super) ranking: Ranking,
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
    /// This node has closed its request gate.
    is_closed: bool,
    /// The wait for running requests before a requested transfer, or before a demotion or removal
    /// of this leader.
    drain: Option<RequestDrain>,
    /// When this node last stepped down or offered leadership because of a local problem.
    resigned_at: Option<Instant>,
    /// Transfer attempts since the local problem began.
    offers: u32,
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

impl Consensus {
    /// Queries the voters whose report is due, and advances a transfer by priority. Called on every
    /// tick.
    pub(super) fn follow_priorities(&mut self) {
        let priority = self.shared.priority();
        self.core.set_low_priority(priority == 0);
        self.transfer.ranking.tick();
        self.query_ranks(priority);
        let phase = std::mem::take(&mut self.transfer.phase);
        if let Some(drain) = &mut self.transfer.drain {
            drain.waited += self.tick;
        } else if let LeaderTransferPhase::Transferring(to) = phase {
            if self.core.is_transferring() {
                self.transfer.phase = LeaderTransferPhase::Transferring(to);
            } else if self.core.is_established() {
                self.postpone(&to, "it has not taken over in time");
            }
        } else if let Some(to) = self.transfer.ranking.successor(priority).cloned()
            && !self.core.is_transferring()
            && !self.shared.is_restoring()
        {
            self.transfer.phase = self.next_phase(&phase, to);
        }
    }

    /// Queues requests for the voters' reports on their priority and fitness. A voter that outranks
    /// this node must also report whether it reaches the other live members.
    fn query_ranks(&mut self, priority: u32) {
        let (core, members) = (&self.core, &self.memberships.latest().members);
        let is_heard = |id: &&NodeId| {
            let silent = core.silent_ticks(id);
            core.is_established() && silent.is_some_and(|ticks| ticks < TICKS_PER_ELECTION)
        };
        let voters: Vec<_> = core.configuration().voters().iter().filter(is_heard).collect();
        for (id, outranks) in self.transfer.ranking.voters_to_poll(priority, &voters) {
            let others = core.configuration().members().filter(is_heard);
            let reached = others.filter(|other| outranks && **other != id);
            let reached = reached.map(|other| id_of(other).to_owned()).collect();
            let address = members.get(id_of(&id)).map(|member| member.raft_address.clone());
            let query = address.map(|address| RankQuery { id: id.clone(), address, reached });
            if query.is_none_or(|query| self.shared.rank_queue.0.try_send(query).is_err()) {
                self.transfer.ranking.record_report(priority, &id, None, 0);
            }
        }
    }

    /// Advances a transfer by priority to the voter `to`, and returns the phase that follows
    /// `phase`.
    fn next_phase(&mut self, phase: &LeaderTransferPhase, to: NodeId) -> LeaderTransferPhase {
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
                self.hold_requests();
                0
            }
            LeaderTransferPhase::Draining(waited) => *waited,
        };
        let work = self.leader_work();
        if work == LeaderWork::Nothing && self.core.transfer(&to).is_ok() {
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

    /// Prepares to give up the leadership. Returns true once new requests are held back and the
    /// running ones have ended or timed out.
    pub(super) fn drain(&mut self) -> bool {
        let work = self.leader_work();
        let (drain, gate) =
            (self.transfer.drain.get_or_insert_default(), &self.shared.request_gate);
        while drain.generations < 2 && gate.advance_generation() {
            drain.generations += 1;
        }
        drain.has_transfer = gate.has_admissions();
        let step = drain.next_step(work);
        if step == DrainStep::Pass {
            self.release_requests();
            return false;
        }
        self.hold_requests();
        // A request may have entered just before the gate closed.
        step == DrainStep::StepDown && self.leader_work() == work
    }

    fn leader_work(&self) -> LeaderWork {
        let gate = &self.shared.request_gate;
        if self.core.commit() < self.core.last().index {
            LeaderWork::UncommittedEntry
        } else if gate.is_empty() {
            LeaderWork::Nothing
        } else if gate.has_writes() || self.shared.writer.lease_holder.get().is_some() {
            LeaderWork::Write
        } else {
            LeaderWork::Background
        }
    }

    /// Logs why the transfer to `to` is postponed, and counts a failure against that voter, which
    /// restarts its waiting period.
    fn postpone(&mut self, to: &NodeId, reason: &str) {
        log::info!("the leadership transfer to node {} is postponed: {reason}", id_of(to));
        self.transfer.ranking.record_failure(to);
    }

    /// Makes new requests wait until a leader is known, for `CLOSED_TICKS_MAX` at most.
    pub(super) fn hold_requests(&mut self) {
        self.shared.request_gate.close(self.tick * CLOSED_TICKS_MAX);
        self.transfer.is_closed = true;
    }

    fn release_requests(&mut self) {
        self.transfer.is_closed = false;
        self.shared.request_gate.open();
    }

    /// Whether the current leader is a voter, or `None` if there is no leader. A leader that is not
    /// a voter is about to step down.
    pub(super) fn does_leader_vote(&self) -> Option<bool> {
        self.core.leader().map(|leader| self.core.configuration().is_voter(leader))
    }

    /// Records the leader that was just published. Reopens the request gate once the transfer is
    /// over, so that the waiting requests go to that leader.
    pub(super) fn record_leader(&mut self) {
        if !self.core.is_leader() {
            self.transfer.phase = LeaderTransferPhase::Idle;
        }
        let is_requested = self.transfer.requested.is_some() || self.transfer.reply.is_some();
        if !is_requested && !self.is_demoting_itself() {
            self.transfer.drain = None;
        }
        if self.core.is_leader() && !self.core.is_established() {
            return;
        }
        if let Some(leader) = self.core.leader() {
            self.transfer.ranking.record_leader(leader);
        }
        // A removed node never learns of the next leader.
        let is_removed = || !self.core.configuration().contains(&self.own_member.node_id());
        if self.transfer.is_closed
            && matches!(
                self.transfer.phase,
                LeaderTransferPhase::Idle | LeaderTransferPhase::AwaitingOldRequests
            )
            && self.transfer.drain.is_none()
            && self.does_leader_vote().unwrap_or_else(is_removed)
        {
            self.release_requests();
        }
    }

    /// Replies with this node's priority and fitness to lead. The caller determines `reaches_all`
    /// itself.
    pub(super) fn report(&self, reply: oneshot::Sender<RankReport>) {
        let is_busy = self.shared.is_restoring() || self.shared.is_stopping();
        let report = RankReport {
            priority: self.shared.priority(),
            is_fit: !self.core.is_unfit() && !is_busy && !self.core.distrusts_log(),
            is_in_doubt: self.core.distrusts_log(),
            applied: self.shared.writer.applied(),
            has_stepped_down: self.transfer.ranking.has_stepped_down(),
            reaches_all: true,
        };
        // The caller may have stopped waiting.
        reply.send(report).ok();
    }

    /// Records a voter's report. `None` means that the query failed.
    pub(super) fn record_report(&mut self, from: &NodeId, report: Option<RankReport>) {
        let (own_priority, catch_up_index) = (self.shared.priority(), self.catch_up_index());
        if let Some(reason) =
            self.transfer.ranking.record_report(own_priority, from, report, catch_up_index)
        {
            log::info!("node {} has a higher -raft-priority, but {reason}", id_of(from));
        }
    }

    /// Transfers leadership to the named node, or to the most suitable voter.
    pub(super) fn transfer_leadership(&mut self, name: Option<&str>, reply: ChangeReply) {
        if self.transfer.requested.is_some() || self.core.is_transferring() {
            return answer(Some(reply), Err(transfer_in_progress()));
        }
        self.transfer.requested = Some((name.map(str::to_owned), reply));
        self.transfer_when_drained();
    }

    /// Starts a requested transfer once the running requests have ended.
    pub(super) fn transfer_when_drained(&mut self) {
        let Some((name, reply)) = self.transfer.requested.take() else { return };
        let successor = self.choose_successor(name.as_deref());
        if successor.as_ref().is_ok_and(|to| *to != self.own_member.node_id()) && !self.drain() {
            self.transfer.requested = Some((name, reply));
            return;
        }
        let result = successor.and_then(|to| {
            self.core.transfer(&to).map(|()| to).map_err(|refusal| match refusal {
                Refusal::NotLeader => MemberError::NotLeader,
                Refusal::Transferring => transfer_in_progress(),
                Refusal::NoSuchVoter | Refusal::Pending | Refusal::Unsafe => {
                    MemberError::Refused("cannot find peer".to_owned())
                }
            })
        });
        match result {
            Ok(to) => {
                self.transfer.tried = if name.is_none() { vec![to] } else { Vec::new() };
                self.transfer.reply = Some(reply);
                self.transfer.ranking.set_stepping_down(true);
            }
            Err(error) => answer(Some(reply), Err(error)),
        }
    }

    /// Returns another voter to try if the last one tried no longer responds. A voter that had only
    /// just died may have looked alive when it was chosen.
    fn next_successor(&self) -> Option<NodeId> {
        let tried = &self.transfer.tried;
        if self.responds(tried.last()?) {
            return None;
        }
        self.choose_successor(None).ok().filter(|next| self.responds(next) && !tried.contains(next))
    }

    fn responds(&self, id: &NodeId) -> bool {
        self.has_heard(id, TICKS_PER_ELECTION / 2)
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
            if member.node_id() == self.own_member.node_id() {
                return Err(MemberError::Refused(format!(
                    "cannot find peer: node {name} is already the leader. To move the leadership \
                     away from it, name another voter of: quorlite nodes"
                )));
            }
            return Ok(member.node_id());
        }
        let own_id = self.own_member.node_id();
        let voters = members.values().filter(|member| member.is_voter);
        let mut candidates: Vec<_> =
            voters.map(Member::node_id).filter(|id| *id != own_id).collect();
        if candidates.iter().any(|id| self.responds(id)) {
            candidates.retain(|id| self.responds(id));
        }
        let best = candidates.into_iter().max_by_key(|id| SuccessorRank {
            priority: self.has_caught_up(id).then(|| self.transfer.ranking.rank(id)),
            matched: self.core.matched(id).unwrap_or(0),
            silent_ticks: Reverse(self.core.silent_ticks(id).unwrap_or(u32::MAX)),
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
                self.hold_requests();
                self.transfer.tried.push(next);
                self.transfer.reply = Some(reply);
                return;
            }
            if is_leader {
                self.transfer.ranking.set_stepping_down(false);
            }
            let result = Err(MemberError::TransferTimedOut);
            answer(Some(reply), if is_leader { result } else { Ok(()) });
        }
    }

    /// Gives up the leadership if the disk hangs, entries cannot be applied or the node is
    /// otherwise unfit. If the node is re-elected because the others are no better, it steps down
    /// again later.
    pub(super) fn step_down_if_unfit(&mut self) {
        let sync_time = self.shared.writer.longest_sync.get();
        let ticks = sync_time.as_micros().div_ceil(self.tick.as_micros().max(1));
        self.core.set_disk_ticks(u32::try_from(ticks).unwrap_or(u32::MAX));
        let hang = self.shared.writer.disk_hang();
        let fault = self.shared.writer.fault.get().map(|fault| fault.to_string());
        let fault = fault.or_else(|| self.shared.damage());
        let is_short = self.shared.writer.disk_space().is_short;
        let is_repairing = self.state.awaits_snapshot;
        let clock = self.shared.clock.get();
        let wrong_clock = clock.and_then(|reading| reading.fault());
        let is_clock_unreliable = clock.is_none() || wrong_clock.is_some();
        self.core.set_unfit(
            hang.is_some() || fault.is_some() || is_short || is_repairing || is_clock_unreliable,
        );
        if let Some(hang) = hang {
            // Without a successor, stepping down would only fail the reads and the waiting writes.
            if hang.0 > self.tick * TICKS_PER_ELECTION
                && self.core.can_others_commit(|id| self.transfer.ranking.distrusts_log(id))
            {
                self.resign(&hang.to_string());
            }
            return;
        }
        if let Some(reason) = &wrong_clock
            && fault.is_none()
        {
            return self.offer_leadership(reason);
        }
        if is_repairing {
            return self.offer_leadership("the database here is being replaced");
        }
        if is_short && fault.is_none() {
            return self.offer_leadership("there is no free space on the disk");
        }
        self.transfer.offers = 0;
        let has_others = self.core.configuration().voters().len() > 1;
        let is_due = self.transfer.resigned_at.is_none_or(|at| os::since(at) >= RESIGN_AGAIN_AFTER);
        if let Some(reason) = fault
            && self.core.is_leader()
            && has_others
            && is_due
            && !self.shared.rebuild.get().keeps_lead
        {
            self.resign(&reason);
        }
    }

    fn resign(&mut self, reason: &str) {
        log::error!("another node should lead: {reason}");
        self.transfer.resigned_at = Some(os::now());
        self.core.step_down();
    }

    /// Offers the leadership to each voter in turn, with backoff, when this leader is intact but
    /// should not accept writes.
    ///
    /// This node remains the leader until a voter takes over, because reads need a leader, the
    /// other nodes may have the same problem, and a successor may have to catch up first.
    fn offer_leadership(&mut self, reason: &str) {
        let own_id = self.own_member.node_id();
        let pause = OFFER_AGAIN_AFTER * self.transfer.offers.min(OFFER_PAUSES_MAX);
        let is_due = self.transfer.resigned_at.is_none_or(|at| os::since(at) >= pause);
        if !self.core.is_leader() || !is_due {
            return;
        }
        let voters = self.core.configuration().voters().iter().filter(|id| **id != own_id);
        let live: Vec<NodeId> = voters.filter(|id| self.responds(id)).cloned().collect();
        let position = usize::try_from(self.transfer.offers).unwrap_or(0) % live.len().max(1);
        let Some(to) = live.get(position) else { return };
        self.transfer.resigned_at = Some(os::now());
        self.transfer.offers += 1;
        if self.core.transfer(to).is_ok() {
            log::warn!("{reason}: {to} is asked to lead");
        }
    }
}

fn transfer_in_progress() -> MemberError {
    MemberError::Refused("leadership transfer in progress".to_owned())
}
