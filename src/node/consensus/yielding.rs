//! Hands the leadership to a voter with a higher priority, without failing a request.
//!
//! `ranking` chooses the voter. The leader first outwaits its long requests and open transactions,
//! while new ones go on. Then it closes the turnstile, waits for the rest, and transfers. A node
//! that learns of a transfer closes its turnstile too, until it knows the new leader.

use crossbeam_channel::Sender;

use super::Consensus;
use super::succession::Phase;
use crate::node::board::Inquiry;
use crate::node::cluster::membership::id_of;
use crate::node::cluster::ranking::Report;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::raft::NodeId;

/// How long new requests wait for the running ones. Then a hand-over is put off, and a demotion
/// goes ahead.
const DRAIN_TICKS: u32 = TICKS_PER_ELECTION / 2;

/// A transfer ends within an election timeout, and its election takes less than another.
const CLOSED_TICKS_MAX: u32 = DRAIN_TICKS + 2 * TICKS_PER_ELECTION;

impl Consensus {
    /// Asks the voters that are due, and takes the next step of a hand-over. Called on every tick.
    pub(super) fn follow_priorities(&mut self) {
        let priority = self.board.priority();
        self.core.set_reluctant(priority == 0);
        self.yielding.ranking.tick();
        self.yielding.demotion_ticks = self.yielding.demotion_ticks.map(|it| it.saturating_add(1));
        self.inquire(priority);
        let phase = std::mem::take(&mut self.yielding.phase);
        if let Phase::Transferring(to) = phase {
            if self.core.is_transferring() {
                self.yielding.phase = Phase::Transferring(to);
            } else if self.core.is_established() {
                self.put_off(&to, "it has not taken over in time");
            }
        } else if let Some(to) = self.yielding.ranking.successor(priority).cloned()
            && !self.core.is_transferring()
            && !self.board.is_restoring()
        {
            self.yielding.phase = self.approach(&phase, to);
        }
    }

    fn inquire(&mut self, priority: u32) {
        let (core, members) = (&self.core, &self.memberships.latest().members);
        let is_heard = |id: &&NodeId| {
            let silent = core.silent_ticks(id);
            core.is_established() && silent.is_some_and(|ticks| ticks < TICKS_PER_ELECTION)
        };
        let voters: Vec<_> = core.configuration().voters().iter().filter(is_heard).collect();
        for (id, outranks) in self.yielding.ranking.review(priority, &voters) {
            let others = core.configuration().members().filter(is_heard);
            let reached = others.filter(|other| outranks && **other != id);
            let reached = reached.map(|other| id_of(other).to_owned()).collect();
            let address = members.get(id_of(&id)).map(|member| member.raft_address.clone());
            let inquiry = address.map(|address| Inquiry { id: id.clone(), address, reached });
            if inquiry.is_none_or(|inquiry| self.board.inquiries.0.try_send(inquiry).is_err()) {
                self.yielding.ranking.note_report(priority, &id, None, 0);
            }
        }
    }

    /// Returns the phase that follows `phase` on the way to a transfer.
    fn approach(&mut self, phase: &Phase, to: NodeId) -> Phase {
        let waited = match phase {
            Phase::Idle | Phase::Transferring(_) => {
                return if self.board.turnstile.mark() { Phase::Marked } else { Phase::Idle };
            }
            Phase::Marked if !self.board.turnstile.mark() => return Phase::Marked,
            Phase::Marked => {
                self.hold_requests(CLOSED_TICKS_MAX);
                0
            }
            Phase::Draining(waited) => *waited,
        };
        let is_quiet =
            self.board.turnstile.is_empty() && self.core.commit() == self.core.last().index;
        if is_quiet && self.core.transfer(&to).is_ok() {
            log::info!("node {} has a higher -raft-priority and is asked to lead", id_of(&to));
            return Phase::Transferring(to);
        }
        if waited < DRAIN_TICKS {
            return Phase::Draining(waited + 1);
        }
        self.put_off(&to, "a write or a transaction is still running here");
        Phase::Idle
    }

    /// Holds new requests back. Returns whether the running ones have ended or had their time.
    pub(super) fn drain_for_demotion(&mut self) -> bool {
        if self.yielding.demotion_ticks.is_none() {
            self.hold_requests(CLOSED_TICKS_MAX);
        }
        *self.yielding.demotion_ticks.get_or_insert(0) >= DRAIN_TICKS
            || self.board.turnstile.is_empty()
    }

    fn put_off(&mut self, to: &NodeId, why: &str) {
        log::info!("the hand-over to node {} is put off: {why}", id_of(to));
        self.yielding.ranking.note_fall(to);
    }

    /// Makes new requests wait until a leader is known, for `ticks` at most.
    pub(super) fn hold_requests(&mut self, ticks: u32) {
        self.board.turnstile.close(self.tick * ticks);
        self.yielding.is_closed = true;
    }

    /// Notes the leader that was just published, and lets waiting requests go to it.
    pub(super) fn note_leader(&mut self) {
        if !self.core.is_leader() {
            self.yielding.phase = Phase::Idle;
        }
        if !self.is_demoting_itself() {
            self.yielding.demotion_ticks = None;
        }
        let can_serve = self.core.is_established() || !self.core.is_leader();
        let Some(leader) = self.core.leader().filter(|_| can_serve) else { return };
        self.yielding.ranking.note_leader(leader);
        if matches!(self.yielding.phase, Phase::Idle | Phase::Marked)
            && self.yielding.demotion_ticks.is_none()
            && std::mem::take(&mut self.yielding.is_closed)
        {
            self.board.turnstile.open();
        }
    }

    /// Replies with this node's report. The caller finds out whom it reaches.
    pub(super) fn report(&self, reply: &Sender<Report>) {
        let is_busy = self.board.is_restoring() || self.board.is_stopping();
        let report = Report {
            priority: self.board.priority(),
            is_fit: !self.core.is_unfit() && !is_busy,
            applied: self.board.writer.applied(),
            has_stepped_down: self.yielding.ranking.has_stepped_down(),
            reaches_all: true,
        };
        // The caller may have stopped waiting.
        reply.try_send(report).ok();
    }

    pub(super) fn note_report(&mut self, from: &NodeId, mut report: Option<Report>) {
        // An older release does not say what it has applied.
        if let Some(report) = &mut report {
            report.applied = report.applied.min(self.core.matched(from).unwrap_or(0));
        }
        let (own, level) = (self.board.priority(), self.level());
        if let Some(why) = self.yielding.ranking.note_report(own, from, report, level) {
            log::info!("node {} has a higher -raft-priority, but {why}", id_of(from));
        }
    }
}
