//! Decides which membership change the leader proposes next.
//!
//! Requests such as joins and removals wait in a queue, because only one change may be uncommitted
//! at a time. `cluster::changes` computes the next membership, and the Raft core decides whether it
//! may be proposed now. A request can need several steps, so it is evaluated again after each
//! commit, until nothing remains to change.
//!
//! The leader also queues requests of its own: it promotes joining members that have caught up, and
//! reaps (removes) members that have been silent for longer than the configured time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use super::memberships::Memberships;
use super::progress::{has_caught_up, has_heard};
use crate::common::os;
use crate::common::settings::Setting;
use crate::common::stats::{self, Stat};
use crate::node::cluster::changes::{self, ChangeRequest, NextChange, ReapAfter};
use crate::node::cluster::describe;
use crate::node::cluster::membership::{Member, Membership, id_of};
use crate::node::requests::MemberError;
use crate::node::settings::TICKS_PER_ELECTION;
use crate::node::shared::SharedState;
use crate::replication::raft::{Core, Index, NodeId};

/// Limit on queued requests, far above the size of a cluster.
const WAITING_MAX: usize = 64;

/// A response shows that a member is alive only if it arrives at least this long after a request to
/// remove a member. An earlier response may have been in flight when its sender died.
const IN_FLIGHT_TICKS: u32 = TICKS_PER_ELECTION / 2;

pub(super) type ChangeReply = oneshot::Sender<Result<(), MemberError>>;

/// Turns requests for membership changes into steps, one at a time, and responds to their callers.
#[derive(Default)]
pub(super) struct ChangeQueue {
    own_id: NodeId,
    /// The queued requests. Those that the leader queued itself have no reply channel.
    waiting: VecDeque<(ChangeRequest, Option<ChangeReply>)>,
    /// The step that is in the log but not yet committed.
    pending: Option<(Index, ChangeRequest, Option<ChangeReply>)>,
    /// The last log index at each recent tick, covering one election timeout.
    ends: VecDeque<Index>,
    /// Ticks for which the first queued request has waited to hear from every voter.
    waited_ticks: Option<u32>,
    /// For each member that has been silent for an election timeout, when the leader first noticed
    /// this.
    silent_since: BTreeMap<NodeId, Instant>,
    reap_after: ReapAfter,
}

/// A membership that the leader is to propose.
pub(super) struct ChangeStep {
    pub(super) members: Membership,
    pub(super) reason: String,
    /// Whether a joining node takes the place of a member.
    pub(super) displaces: bool,
}

/// What the commit of a step means for its request.
pub(super) enum StepOutcome {
    Complete,
    /// The request is at the front of the queue again.
    NeedsAnotherStep,
}

impl ChangeQueue {
    /// `reap_after` applies unless the cluster's settings override it.
    pub(super) fn new(own_id: NodeId, reap_after: ReapAfter) -> Self {
        Self { own_id, reap_after, ..Self::default() }
    }

    pub(super) fn tick(&mut self) {
        self.waited_ticks = self.waited_ticks.map(|ticks| ticks.saturating_add(1));
    }

    /// Queues a request, or refuses it and returns false. `reply` gets the result once the change
    /// is committed.
    pub(super) fn add(&mut self, request: ChangeRequest, reply: ChangeReply, core: &Core) -> bool {
        let error = if !core.is_leader() {
            MemberError::NotLeader
        } else if self.waiting.len() >= WAITING_MAX {
            let text = "too many membership changes are queued; try again later";
            MemberError::Refused(text.to_owned())
        } else {
            self.waiting.push_back((request, Some(reply)));
            return true;
        };
        answer(Some(reply), Err(error));
        false
    }

    /// Returns the step to propose now, and responds to the requests before it that need none. Its
    /// request stays queued until `record_proposed`.
    ///
    /// Before a step that demotes or removes this node, `drain` must return true.
    pub(super) fn next_step(
        &mut self,
        core: &Core,
        memberships: &Memberships,
        shared: &SharedState,
        mut drain: impl FnMut() -> bool,
    ) -> Option<ChangeStep> {
        if !core.is_established() {
            self.ends.clear();
            return None;
        }
        if self.waiting.is_empty() {
            self.find_changes(core, memberships, shared);
        }
        self.ends.push_back(core.last().index);
        if self.ends.len() > TICKS_PER_ELECTION as usize {
            self.ends.pop_front();
        }
        while self.pending.is_none() && !core.is_transferring() {
            let (request, _) = self.waiting.front()?;
            let needs_liveness = matches!(
                request,
                ChangeRequest::Remove { is_forced: false, .. }
                    | ChangeRequest::Leave { .. }
                    | ChangeRequest::Assign { .. }
            );
            if needs_liveness && !self.is_liveness_known(core) {
                return None;
            }
            if self.is_demoting_itself() && !drain() {
                return None;
            }
            self.waited_ticks = None;
            let ((request, reply), before) = (self.waiting.front()?, memberships.latest());
            let result = match self.evaluate(request, core, before) {
                Err(refused) => {
                    stats::add(Stat::NodesReapedFailed, is_reaping(request, reply.as_ref()).into());
                    Err(MemberError::Refused(refused.to_string()))
                }
                Ok(NextChange::Nothing) => {
                    stats::add(Stat::IgnoredJoins, is_join(request).into());
                    Ok(())
                }
                Ok(NextChange::Propose(mut members)) => {
                    // Do not record the replica as removed, because a single voter cannot
                    // distinguish a dead replica from one that has performed a takeover.
                    if is_reaping(request, reply.as_ref()) && members.voters() == 1 {
                        members.removed.clone_from(&before.removed);
                    }
                    let displaces = is_join(request) && displaces(before, &members);
                    let reason = describe::reason(request, &members, reply.is_some());
                    return Some(ChangeStep { members, reason, displaces });
                }
            };
            answer(self.waiting.pop_front()?.1, result);
        }
        None
    }

    /// Records that the step from `next_step` is the entry at `index`.
    pub(super) fn record_proposed(&mut self, index: Index) {
        self.pending = self.waiting.pop_front().map(|(request, reply)| (index, request, reply));
    }

    /// Evaluates the pending request again once its step is committed. Responds if it is complete.
    pub(super) fn finish_step(&mut self, core: &Core, members: &Membership) -> Option<StepOutcome> {
        let (_, request, reply) = self.pending.take_if(|(index, ..)| *index <= core.commit())?;
        match self.evaluate(&request, core, members) {
            // This includes a leader that removed itself and has stepped down.
            Ok(NextChange::Nothing) => {
                stats::add(Stat::Joins, is_join(&request).into());
                stats::add(Stat::NodesReaped, is_reaping(&request, reply.as_ref()).into());
                answer(reply, Ok(()));
                Some(StepOutcome::Complete)
            }
            Ok(NextChange::Propose(_)) | Err(_) => {
                self.waiting.push_front((request, reply));
                Some(StepOutcome::NeedsAnotherStep)
            }
        }
    }

    /// Fails all requests, because this node is not the leader.
    pub(super) fn abandon(&mut self) {
        self.waited_ticks = None;
        for (_, reply) in std::mem::take(&mut self.waiting) {
            answer(reply, Err(MemberError::NotLeader));
        }
        if let Some((_, _, reply)) = self.pending.take() {
            let text = "leadership was lost before the change was committed; check /nodes to see \
                 whether it was made";
            answer(reply, Err(MemberError::Unknown(text.to_owned())));
        }
    }

    /// Whether the pending change, or else the next queued one, demotes or removes this node.
    pub(super) fn is_demoting_itself(&self) -> bool {
        let pending = self.pending.as_ref().map(|(_, request, _)| request);
        let request = pending.or_else(|| self.waiting.front().map(|(request, _)| request));
        match request {
            Some(
                ChangeRequest::Assign { id, is_voter: false }
                | ChangeRequest::Remove { id, .. }
                | ChangeRequest::Leave { id },
            ) => id == id_of(&self.own_id),
            _ => false,
        }
    }

    /// Whether every voter has responded or timed out since the first call for this request. A
    /// voter that has just died must not count towards the remaining majority. For a promotion,
    /// non-voters are checked too.
    fn is_liveness_known(&mut self, core: &Core) -> bool {
        let waited = *self.waited_ticks.get_or_insert(0);
        let configuration = core.configuration();
        let is_promotion =
            matches!(self.waiting.front(), Some((ChangeRequest::Assign { is_voter: true, .. }, _)));
        let mut others =
            configuration.members().filter(|id| is_promotion || configuration.is_voter(id));
        others.all(|id| {
            core.silent_ticks(id).is_none_or(|silent| is_known_alive_or_dead(silent, waited))
        })
    }

    fn evaluate(
        &self,
        request: &ChangeRequest,
        core: &Core,
        members: &Membership,
    ) -> Result<NextChange, changes::ChangeRefused> {
        let is_heard = |member: &Member| {
            let id = member.node_id();
            id == self.own_id || has_heard(core, &id, TICKS_PER_ELECTION)
        };
        let has_caught_up =
            |member: &Member| has_caught_up(core, &member.node_id(), self.catch_up_index());
        let change = changes::next_change(members, request, is_heard)?;
        if let (ChangeRequest::Assign { id, is_voter: true }, NextChange::Propose(_)) =
            (request, &change)
            && !members.members.get(id).is_some_and(has_caught_up)
        {
            return Err(changes::ChangeRefused(format!(
                "node {id} has not caught up yet: try again when quorlite nodes --all shows that \
                 it is not behind"
            )));
        }
        Ok(change)
    }

    /// Returns the last log index as of one election timeout ago. A member that has this entry
    /// counts as caught up (Raft thesis, section 4.2.1).
    pub(super) fn catch_up_index(&self) -> Index {
        self.ends.front().copied().unwrap_or(Index::MAX)
    }

    /// Queues promotions for learners that have caught up, and removals for long-absent members.
    fn find_changes(&mut self, core: &Core, memberships: &Memberships, shared: &SharedState) {
        let now = os::now();
        let before = std::mem::take(&mut self.silent_since);
        let mut silent_since = BTreeMap::new();
        let members = memberships.latest();
        for member in members.members.values() {
            let id = member.node_id();
            // The member must also have the entry that added it. A large load may lie between the
            // catch-up index and that entry.
            let has_membership = core.matched(&id) >= Some(memberships.index());
            if member.is_joining
                && has_membership
                && has_caught_up(core, &id, self.catch_up_index())
            {
                let request = ChangeRequest::Promote { id: member.id.clone() };
                self.waiting.push_back((request, None));
            }
            if core.silent_ticks(&id).is_some_and(|ticks| ticks >= TICKS_PER_ELECTION) {
                let since = before.get(&id).copied().unwrap_or(now);
                silent_since.insert(id, since);
            }
        }
        let silence = |member: &Member| {
            let since = silent_since.get(&member.node_id());
            since.map(|since| now.duration_since(*since))
        };
        let (values, local) = (shared.writer.setting_values.get(), self.reap_after);
        let reap_after = ReapAfter {
            voters: values.time_or(Setting::REAP_VOTERS, local.voters),
            replicas: values.time_or(Setting::REAP_REPLICAS, local.replicas),
        };
        if let Some(request) = changes::find_reapable(members, reap_after, silence) {
            log::warn!("a member has been unreachable for too long and is removed: {request:?}");
            self.waiting.push_back((request, None));
        }
        self.silent_since = silent_since;
    }
}

/// Sends the result, ignoring a caller that has stopped waiting.
pub(super) fn answer(reply: Option<ChangeReply>, result: Result<(), MemberError>) {
    if let Some(reply) = reply {
        drop(reply.send(result));
    }
}

fn is_join(request: &ChangeRequest) -> bool {
    matches!(request, ChangeRequest::Join { .. })
}

/// Whether this is a removal that the leader queued itself, which is recognised by the absence of a
/// waiting caller.
fn is_reaping(request: &ChangeRequest, reply: Option<&ChangeReply>) -> bool {
    matches!(request, ChangeRequest::Remove { .. }) && reply.is_none()
}

/// Whether a member of `before` is missing from `after`, or has a different data directory or Raft
/// address there.
fn displaces(before: &Membership, after: &Membership) -> bool {
    before.members.values().any(|old| {
        let new = after.members.get(&old.id);
        new.is_none_or(|new| {
            new.incarnation != old.incarnation || new.raft_address != old.raft_address
        })
    })
}

/// Whether a voter that has been `silent` for some ticks is known to be either alive or dead, after
/// a request has `waited` some ticks.
fn is_known_alive_or_dead(silent: u32, waited: u32) -> bool {
    silent >= TICKS_PER_ELECTION || silent + IN_FLIGHT_TICKS <= waited
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_response_of_a_dead_voter_does_not_count_as_alive() {
        // The response arrives one tick after the request.
        let known_after = (0..).find(|silent| is_known_alive_or_dead(*silent, silent + 1));
        assert_eq!(known_after, Some(TICKS_PER_ELECTION));
        assert!(
            is_known_alive_or_dead(1, IN_FLIGHT_TICKS + 1),
            "a voter that keeps responding is alive"
        );
    }
}
