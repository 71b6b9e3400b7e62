//! Proposes the entries that no client has written: memberships, the changes that the command-line
//! flags require, and records of the clock.
//!
//! `reconfiguration`, `flags` and `clock_watch` decide what is due, and this module puts it into
//! the log.

use std::time::Duration;

use super::Consensus;
use super::proposing::to_propose_error;
use super::reconfiguration::StepOutcome;
use crate::common::stats::{self, Stat};
use crate::node::cluster::describe;
use crate::node::cluster::membership::Membership;
use crate::node::joining::error::JoinError;
use crate::node::messages::WriterMessage;
use crate::node::proposals::Proposal;
use crate::node::requests::{Allowance, AnswerReceiver, MemberError};
use crate::node::write_request::{Statements, WriteKind, WriteRequest};
use crate::replication::command::{Work, clock_step};
use crate::replication::raft::{EntryId, Refusal};

impl Consensus {
    /// Proposes the next membership change, if possible. Called on every tick and for every new
    /// request.
    pub(super) fn advance_changes(&mut self) {
        let drain = || self.hold.drain(&self.core);
        let step = self.changes.next_step(&self.core, &self.memberships, &self.shared, drain);
        // If earlier entries must be committed first, the request stays queued.
        if let Some(step) = step
            && self.propose_members(step.members, &step.reason)
        {
            stats::add(Stat::RemovedBeforeJoins, step.displaces.into());
            self.changes.record_proposed(self.core.last().index);
        }
    }

    /// Responds to callers whose change is committed or can no longer be committed by this node.
    pub(super) fn finish_changes(&mut self) {
        let (is_leader, members) = (self.core.is_leader(), self.memberships.latest());
        match self.changes.finish_step(&self.core, members) {
            Some(StepOutcome::Complete) if members.find(&self.own_member.node_id()).is_none() => {
                self.removal.announce(self.memberships.index(), &self.shared);
            }
            Some(StepOutcome::NeedsAnotherStep) => self.advance_changes(),
            Some(StepOutcome::Complete) | None => {}
        }
        if !is_leader {
            self.changes.abandon();
        }
    }

    /// Proposes a membership. Returns false if the core does not allow it now.
    fn propose_members(&mut self, members: Membership, reason: &str) -> bool {
        let accepted = self.core.reconfigure(members.configuration());
        if accepted == Err(Refusal::Unsafe) {
            log::error!("a change of members would be unsafe: it is not made");
        }
        accepted.map(|id| self.accept_members(id, members, reason)).is_ok()
    }

    /// Begins the log of a new cluster.
    pub(super) fn bootstrap(&mut self, members: Membership) -> Result<(), JoinError> {
        let accepted = self.core.found(members.configuration()).map_err(|_| JoinError::NotEmpty);
        accepted.map(|id| self.accept_members(id, members, "the cluster is founded"))
    }

    fn accept_members(&mut self, id: EntryId, mut members: Membership, reason: &str) {
        members.upgraded = members.members.values().map(crate::node::Member::node_id).collect();
        members.tagging = members.configuration().voters().iter().cloned().collect();
        let before = self.memberships.latest();
        members.vouch_for_new_keys(before, id.index, self.transport.keys());
        let is_same = before.configuration() == members.configuration();
        members.changed = if is_same { before.changed_by(id.index) } else { id.index };
        self.accepted.push(id, describe::encode_with_reason(&members, reason), None, &self.shared);
        self.memberships.push(id, members, reason);
        self.members_changed();
    }

    /// Proposes the changes that the command-line flags require, once this node is the leader.
    pub(super) fn propose_flags(&mut self) {
        if !self.core.is_established() || self.flags.are_proposed() {
            return;
        }
        if let Some((members, reason)) =
            self.flags.wanted_members(self.memberships.latest(), &self.own_member)
            && !self.propose_members(members, reason)
        {
            return;
        }
        let flag = || WriteKind::ForeignKeysFlag(Statements::foreign_keys(true));
        let answer = self.flags.wants_foreign_keys().then(|| self.run_internal(flag()));
        self.flags.record_proposed(self.core.last().index, answer);
    }

    /// On a leader, proposes an entry that records a step of the clock, if there has been one.
    pub(super) fn watch_clock(&mut self) {
        if self.core.check_leads().is_err() {
            return;
        }
        let (term, next) = (self.core.term(), self.core.last().index + 1);
        if let Some(step) = self.clock_watch.read(term, || self.shared.sql_time(), next) {
            let (payload, reply) = (clock_step::payload(&step), oneshot::channel().0);
            self.propose_as_is(Proposal::new(Work::Read, &payload, reply, Allowance::Reserve));
        }
    }

    /// Resets the time that SQL sees to the present, even if entries have later timestamps.
    pub(super) fn set_clock_back(&mut self) -> Result<(), MemberError> {
        if !self.core.is_established() {
            return Err(MemberError::NotLeader);
        }
        let ahead = Duration::from_millis(self.shared.reset_time());
        log::warn!("time in SQL is set back by {ahead:?}, to the time of the clocks");
        // Append an entry so that later leaders learn the new time.
        drop(self.run_internal(WriteKind::internal(Statements::plain(&["SELECT 1"]))));
        Ok(())
    }

    /// Has the writer thread run a statement on the leader's own behalf. It may use the reserved
    /// disk space.
    pub(super) fn run_internal(&mut self, kind: WriteKind) -> AnswerReceiver {
        let leads = self.core.check_leads().map_err(to_propose_error);
        match leads.and_then(|()| WriteRequest::admit(kind, Allowance::Reserve, &self.shared)) {
            Ok((request, answer)) => {
                self.writer.send(WriterMessage::Run(request));
                answer
            }
            Err(error) => {
                let (reply, answer) = oneshot::channel();
                drop(reply.send(Err(error)));
                answer
            }
        }
    }
}
