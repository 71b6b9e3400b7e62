//! Passes an operator's commands to the consensus thread: membership, leadership and SQL time.

use std::sync::Arc;

use super::Handle;
use crate::db::running::QUEUED;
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

    /// Removes a member even if most of the remaining voters are unreachable. The cluster is then
    /// unavailable until they return.
    pub fn force_out(&self, id: &str) -> Result<(), MemberError> {
        self.change(ChangeRequest::Remove { id: id.to_owned(), is_forced: true })
    }

    /// This node's id with its incarnation.
    pub(crate) fn raft_id(&self) -> String {
        self.inner.monitor.join_state.own().node_id()
    }

    /// The same for all members.
    pub(crate) fn raft_ids(&self) -> Vec<String> {
        self.cluster().members.values().map(Member::node_id).collect()
    }

    /// Resets SQL time to the present after a leader with a wrong clock has advanced it.
    pub fn set_clock_back(&self) -> Result<(), MemberError> {
        self.ask_member(|reply| ConsensusEvent::SetClockBack { reply })
    }

    /// Changes the membership and waits for the commit.
    pub(in crate::node) fn change(&self, request: ChangeRequest) -> Result<(), MemberError> {
        self.ask_member(|reply| ConsensusEvent::Change { request, reply })
    }

    /// Transfers leadership to `target` or the most suitable voter, and waits for the result.
    pub fn step_down(&self, target: Option<&str>) -> Result<(), MemberError> {
        let to = target.map(str::to_owned);
        self.ask_member(|reply| ConsensusEvent::StepDown { to, reply })
    }

    /// Like [`Self::step_down`]. A statement that occupies the writer now, and still runs when the
    /// leadership ends, is killed instead of being repeated on the next leader.
    pub(crate) fn step_down_on_request(&self, target: Option<&str>) -> Result<(), MemberError> {
        let shared = &self.inner.shared;
        let blocker = shared.running.blocker().map(|blocker| blocker.work);
        // A queued write is already acknowledged, so it must reach the next leader.
        let id = blocker.filter(|work| work.facts().detail != QUEUED).map(|work| work.id);
        let earlier = std::mem::replace(&mut *shared.blocker_at_stepdown.edit(), id);
        let result = self.step_down(target);
        if result.is_err() && self.is_leader() {
            // Another stepdown may still be in progress.
            shared.blocker_at_stepdown.set(earlier);
        }
        result
    }

    fn ask_member(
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

    /// Sets `-raft-priority`. Only the first call counts.
    pub(crate) fn set_priority(&self, priority: u32) {
        self.inner.shared.set_priority(priority);
    }

    pub(crate) fn priority(&self) -> u32 {
        self.inner.shared.priority()
    }

    /// Waits while an orderly change of the leader is under way. That takes milliseconds, and a few
    /// election timeouts at most.
    pub(crate) fn await_hand_over(&self) {
        drop(self.inner.shared.request_gate.enter());
    }

    /// Like [`Self::await_hand_over`]. The next hand-over then waits for the result to be dropped.
    pub(crate) fn admit(&self) -> Arc<Admission> {
        self.inner.shared.request_gate.admit()
    }
}
