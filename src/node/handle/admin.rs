//! Carries out an operator's commands: membership changes, leadership transfers and resetting the
//! time that SQL sees. Most of them send an event to the consensus thread and wait for its reply.

use std::sync::Arc;

use crossbeam_channel::Sender;

use crate::engine::running::QUEUED;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::messages::{ConsensusEvent, NodeChannels, ask};
use crate::node::request_context::RequestContext;
use crate::node::requests::MemberError;
use crate::node::shared::{Admission, SharedState};

/// Changes the membership, the leadership and the time that SQL sees, through the consensus thread.
pub struct Admin {
    shared: Arc<SharedState>,
    /// The queue of the consensus thread.
    events: Sender<ConsensusEvent>,
}

impl Admin {
    pub(super) fn new(channels: &NodeChannels) -> Self {
        Self { shared: Arc::clone(&channels.shared), events: channels.events.clone() }
    }

    /// Removes a member and waits for the commit. Succeeds for an unknown id.
    pub fn remove(&self, id: &str) -> Result<(), MemberError> {
        self.change(ChangeRequest::Remove { id: id.to_owned(), is_forced: false })
    }

    /// Removes a member even if most of the remaining voters are unreachable. The cluster is then
    /// unavailable until they return.
    pub fn force_out(&self, id: &str) -> Result<(), MemberError> {
        self.change(ChangeRequest::Remove { id: id.to_owned(), is_forced: true })
    }

    /// Makes a member a voter or a read replica, and waits for the commit.
    pub(crate) fn assign(&self, id: &str, is_voter: bool) -> Result<(), MemberError> {
        self.change(ChangeRequest::Assign { id: id.to_owned(), is_voter })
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
        let shared = &self.shared;
        let blocker = shared.running.blocker().map(|blocker| blocker.work);
        // Never kill a queued write. It is already acknowledged, so it must reach the next leader.
        let id = blocker.filter(|work| work.facts().detail != QUEUED).map(|work| work.id);
        let earlier = std::mem::replace(&mut *shared.blocker_at_stepdown.edit(), id);
        let result = self.step_down(target);
        if result.is_err() && self.shared.consensus.is_leading() {
            // Another stepdown may still be in progress.
            shared.blocker_at_stepdown.set(earlier);
        }
        result
    }

    /// Resets SQL time to the present after a leader with a wrong clock has advanced it.
    pub fn set_clock_back(&self) -> Result<(), MemberError> {
        self.call_consensus(|reply| ConsensusEvent::SetClockBack { reply })
    }

    fn call_consensus(
        &self,
        event: impl FnOnce(oneshot::Sender<Result<(), MemberError>>) -> ConsensusEvent,
    ) -> Result<(), MemberError> {
        let stopping = || MemberError::Refused("the node is stopping".to_owned());
        ask(&self.events, event).ok_or_else(stopping)?
    }

    /// Sets `-raft-priority`. Only the first call has an effect.
    pub(crate) fn set_priority(&self, priority: u32) {
        self.shared.set_priority(priority);
    }

    pub(crate) fn priority(&self) -> u32 {
        self.shared.priority()
    }

    /// Waits while a planned leadership transfer is in progress. That usually takes milliseconds,
    /// and a few election timeouts at most. A request that is already admitted does not wait.
    pub(crate) fn await_leader_transfer(&self, request: &RequestContext) {
        drop(self.shared.request_gate.enter(request.admission()));
    }

    /// Like [`Self::await_leader_transfer`], but also returns a guard. The next leadership transfer
    /// waits until the guard is dropped.
    pub(crate) fn admit(&self, request: &RequestContext) -> Arc<Admission> {
        self.shared.request_gate.admit(request.admission())
    }
}
