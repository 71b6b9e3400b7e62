//! The `Handle` methods for an operator's commands: membership changes, leadership transfers and
//! resetting the time that SQL sees. Most of them send an event to the consensus thread and wait
//! for its reply.

use std::sync::Arc;

use super::Handle;
use crate::common::os::fs;
use crate::engine::running::QUEUED;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::cluster::membership::Member;
use crate::node::messages::{ConsensusEvent, ask};
use crate::node::requests::MemberError;
use crate::node::shared::Admission;

impl Handle {
    /// Removes a member and waits for the commit. Succeeds for an unknown id.
    pub fn remove(&self, id: &str) -> Result<(), MemberError> {
        self.change(ChangeRequest::Remove { id: id.to_owned(), is_forced: false })
    }

    /// The ids of the nodes that are no members, but keep their access until they are removed: those
    /// that have left at their shutdown, and those that a takeover has left out.
    pub(crate) fn absent_nodes(&self) -> Vec<String> {
        let consensus = &self.inner.shared.consensus;
        consensus.with_raft(|view| view.membership.absent().map(|node| node.id.clone()).collect())
    }

    /// Whether the `init` or `join` command has set this node up.
    pub(crate) fn is_set_up(&self) -> bool {
        fs::is_dir(&self.folder().join("setup"))
    }

    /// Removes a member even if most of the remaining voters are unreachable. The cluster is then
    /// unavailable until they return.
    pub fn force_out(&self, id: &str) -> Result<(), MemberError> {
        self.change(ChangeRequest::Remove { id: id.to_owned(), is_forced: true })
    }

    /// Returns this node's Raft id: its node id plus its incarnation, which identifies its data
    /// directory.
    pub(crate) fn raft_id(&self) -> String {
        self.inner.monitor.join_state.own().node_id()
    }

    /// Returns the Raft ids of all members.
    pub(crate) fn raft_ids(&self) -> Vec<String> {
        self.cluster().members.values().map(Member::node_id).collect()
    }

    /// Resets SQL time to the present after a leader with a wrong clock has advanced it.
    pub fn set_clock_back(&self) -> Result<(), MemberError> {
        self.call_consensus(|reply| ConsensusEvent::SetClockBack { reply })
    }

    /// Changes the membership and waits for the commit.
    pub(in crate::node) fn change(&self, request: ChangeRequest) -> Result<(), MemberError> {
        self.call_consensus(|reply| ConsensusEvent::Change { request, reply })
    }

    /// Transfers leadership to `target` or the most suitable voter, and waits for the result.
    pub fn step_down(&self, target: Option<&str>) -> Result<(), MemberError> {
        let to = target.map(str::to_owned);
        self.call_consensus(|reply| ConsensusEvent::StepDown { to, reply })
    }

    /// Like [`Self::step_down`], but a statement that is blocking the writer thread now, and is
    /// still running when the leadership ends, is killed instead of being retried on the next
    /// leader.
    pub(crate) fn step_down_on_request(&self, target: Option<&str>) -> Result<(), MemberError> {
        let shared = &self.inner.shared;
        let blocker = shared.running.blocker().map(|blocker| blocker.work);
        // Never kill a queued write. It is already acknowledged, so it must reach the next leader.
        let id = blocker.filter(|work| work.facts().detail != QUEUED).map(|work| work.id);
        let earlier = std::mem::replace(&mut *shared.blocker_at_stepdown.edit(), id);
        let result = self.step_down(target);
        if result.is_err() && self.is_leader() {
            // Another stepdown may still be in progress.
            shared.blocker_at_stepdown.set(earlier);
        }
        result
    }

    fn call_consensus(
        &self,
        event: impl FnOnce(oneshot::Sender<Result<(), MemberError>>) -> ConsensusEvent,
    ) -> Result<(), MemberError> {
        let stopping = || MemberError::Refused("the node is stopping".to_owned());
        ask(&self.inner.events, event).ok_or_else(stopping)?
    }

    /// Makes a member a voter or a read replica, and waits for the commit.
    pub(crate) fn assign(&self, id: &str, is_voter: bool) -> Result<(), MemberError> {
        self.change(ChangeRequest::Assign { id: id.to_owned(), is_voter })
    }

    /// Sets `-raft-priority`. Only the first call has an effect.
    pub(crate) fn set_priority(&self, priority: u32) {
        self.inner.shared.set_priority(priority);
    }

    pub(crate) fn priority(&self) -> u32 {
        self.inner.shared.priority()
    }

    /// Waits while a planned leadership transfer is in progress. That usually takes milliseconds,
    /// and a few election timeouts at most.
    pub(crate) fn await_leader_transfer(&self) {
        drop(self.inner.shared.request_gate.enter());
    }

    /// Like [`Self::await_leader_transfer`], but also returns a guard. The next leadership transfer
    /// waits until the guard is dropped.
    pub(crate) fn admit(&self) -> Arc<Admission> {
        self.inner.shared.request_gate.admit()
    }
}
