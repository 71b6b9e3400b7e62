//! Carries out membership changes on the leader, and tracks the membership on every node.
//!
//! Requests such as joins and removals wait in a queue, because only one change may be uncommitted
//! at a time. `cluster::changes` computes the next membership, and the Raft core decides whether it
//! may be proposed now. A request can need several steps, so it is evaluated again after each
//! commit, until nothing remains to change.
//!
//! The leader also queues requests of its own: it promotes joining members that have caught up, and
//! reaps (removes) members that have been silent for longer than the configured time.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::Instant;

use super::Consensus;
use super::addresses::AddressOverrides;
use crate::common::os;
use crate::common::os::fs;
use crate::common::settings::Setting;
use crate::common::stats::{self, Stat};
use crate::node::cluster::changes::{self, ChangeRequest, NextChange, ReapAfter};
use crate::node::cluster::describe;
use crate::node::cluster::membership::{Member, Membership};
use crate::node::cluster::routes::PeerRoutes;
use crate::node::joining::error::JoinError;
use crate::node::joining::leave;
use crate::node::proposals::NewEntry;
use crate::node::requests::MemberError;
use crate::node::settings::{Settings, TICKS_PER_ELECTION};
use crate::replication::raft::{EntryId, EntryKind, Index, NodeId, Refusal};

/// Limit on queued requests, far above the size of a cluster.
const WAITING_MAX: usize = 64;

/// A response shows that a member is alive only if it arrives at least this long after a request to
/// remove a member. An earlier response may have been in flight when its sender died.
const IN_FLIGHT_TICKS: u32 = TICKS_PER_ELECTION / 2;

pub(super) type ChangeReply = oneshot::Sender<Result<(), MemberError>>;

/// State of queued and running membership changes.
#[derive(Default)]
pub(super) struct ChangeQueue {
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
    addresses: AddressOverrides,
    /// Index of the entry that removed this node, as reported by a peer. That entry is not in the
    /// local log.
    pub(super) removed_by: Option<Index>,
    stops_when_removed: bool,
    /// The marker file that exists while this node has left the cluster at its own request.
    leave_marker: PathBuf,
}

impl ChangeQueue {
    pub(super) fn new(Settings { cluster, directory, .. }: &Settings) -> Self {
        let (voters, replicas) = (cluster.reap_voters_after, cluster.reap_replicas_after);
        Self {
            reap_after: ReapAfter { voters, replicas },
            stops_when_removed: cluster.stops_when_removed,
            leave_marker: leave::path(directory),
            ..Self::default()
        }
    }

    pub(super) fn tick(&mut self) {
        self.waited_ticks = self.waited_ticks.map(|ticks| ticks.saturating_add(1));
    }
}

impl Consensus {
    /// Queues a membership change. `reply` gets the result once the change is committed.
    pub(super) fn change(&mut self, request: ChangeRequest, reply: ChangeReply) {
        if !self.core.is_leader() {
            drop(reply.send(Err(MemberError::NotLeader)));
        } else if self.changes.waiting.len() >= WAITING_MAX {
            let text = "too many membership changes are queued; try again later";
            drop(reply.send(Err(MemberError::Refused(text.to_owned()))));
        } else {
            self.changes.waiting.push_back((request, Some(reply)));
            self.advance_changes();
        }
    }

    /// Proposes the next change, if possible. Called on every tick and for every new request.
    pub(super) fn advance_changes(&mut self) {
        if !self.core.is_established() {
            self.changes.ends.clear();
            return;
        }
        if self.changes.waiting.is_empty() {
            self.find_changes();
        }
        self.changes.ends.push_back(self.core.last().index);
        if self.changes.ends.len() > TICKS_PER_ELECTION as usize {
            self.changes.ends.pop_front();
        }
        while self.changes.pending.is_none() && !self.core.is_transferring() {
            let Some((request, _)) = self.changes.waiting.front() else { return };
            let needs_liveness = matches!(
                request,
                ChangeRequest::Remove { is_forced: false, .. }
                    | ChangeRequest::Leave { .. }
                    | ChangeRequest::Assign { .. }
            );
            if needs_liveness && !self.is_liveness_known() {
                return;
            }
            if self.is_demoting_itself() && !self.drain() {
                return;
            }
            self.changes.waited_ticks = None;
            let Some((request, reply)) = self.changes.waiting.pop_front() else { return };
            let result = match self.next_step(&request) {
                Err(refused) => {
                    let is_reaping = is_reaping(&request, reply.as_ref());
                    stats::add(Stat::NodesReapedFailed, is_reaping.into());
                    Err(MemberError::Refused(refused.to_string()))
                }
                Ok(NextChange::Nothing) => {
                    stats::add(Stat::IgnoredJoins, is_join(&request).into());
                    Ok(())
                }
                Ok(NextChange::Propose(mut members)) => {
                    // Do not record the replica as removed, because a single voter cannot
                    // distinguish a dead replica from one that has performed a takeover.
                    if is_reaping(&request, reply.as_ref()) && members.voters() == 1 {
                        members.removed.clone_from(&self.memberships.latest().removed);
                    }
                    let displaces =
                        is_join(&request) && displaces(self.memberships.latest(), &members);
                    let reason = describe::reason(&request, &members, reply.is_some());
                    if self.propose_members(members, &reason) {
                        stats::add(Stat::RemovedBeforeJoins, displaces.into());
                        let index = self.core.last().index;
                        self.changes.pending = Some((index, request, reply));
                    } else {
                        // Earlier entries must be committed first.
                        self.changes.waiting.push_front((request, reply));
                    }
                    return;
                }
            };
            answer(reply, result);
        }
    }

    /// Whether the pending change, or else the next queued one, demotes or removes this node.
    pub(super) fn is_demoting_itself(&self) -> bool {
        let pending = self.changes.pending.as_ref().map(|(_, request, _)| request);
        let request = pending.or_else(|| self.changes.waiting.front().map(|(request, _)| request));
        matches!(
            request,
            Some(ChangeRequest::Assign { id, is_voter: false } | ChangeRequest::Remove { id, .. } | ChangeRequest::Leave { id })
                if *id == self.own_member.id
        )
    }

    /// Whether every voter has responded or timed out since the first call for this request. A
    /// voter that has just died must not count towards the remaining majority. For a promotion,
    /// non-voters are checked too.
    fn is_liveness_known(&mut self) -> bool {
        let waited = *self.changes.waited_ticks.get_or_insert(0);
        let configuration = self.core.configuration();
        let is_promotion = matches!(
            self.changes.waiting.front(),
            Some((ChangeRequest::Assign { is_voter: true, .. }, _))
        );
        let mut others =
            configuration.members().filter(|id| is_promotion || configuration.is_voter(id));
        others.all(|id| {
            self.core.silent_ticks(id).is_none_or(|silent| is_known_alive_or_dead(silent, waited))
        })
    }

    fn next_step(&self, request: &ChangeRequest) -> Result<NextChange, changes::ChangeRefused> {
        let is_heard = |member: &Member| {
            let id = member.node_id();
            id == self.own_member.node_id() || self.has_heard(&id, TICKS_PER_ELECTION)
        };
        let members = self.memberships.latest();
        let change = changes::next_change(members, request, is_heard)?;
        if let (ChangeRequest::Assign { id, is_voter: true }, NextChange::Propose(_)) =
            (request, &change)
            && !members.members.get(id).is_some_and(|member| self.has_caught_up(&member.node_id()))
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
        self.changes.ends.front().copied().unwrap_or(Index::MAX)
    }

    pub(super) fn has_caught_up(&self, id: &NodeId) -> bool {
        self.core.matched(id).is_some_and(|matched| matched > 0 && matched >= self.catch_up_index())
    }

    /// Queues promotions for learners that have caught up, and removals for long-absent members.
    fn find_changes(&mut self) {
        let now = os::now();
        let before = std::mem::take(&mut self.changes.silent_since);
        let mut silent_since = BTreeMap::new();
        let members = self.memberships.latest();
        for member in members.members.values() {
            let id = member.node_id();
            // The member must also have the entry that added it. A large load may lie between the
            // catch-up index and that entry.
            let has_membership = self.core.matched(&id) >= Some(self.memberships.index());
            if member.is_joining && has_membership && self.has_caught_up(&id) {
                let request = ChangeRequest::Promote { id: member.id.clone() };
                self.changes.waiting.push_back((request, None));
            }
            if self.core.silent_ticks(&id).is_some_and(|ticks| ticks >= TICKS_PER_ELECTION) {
                let since = before.get(&id).copied().unwrap_or(now);
                silent_since.insert(id, since);
            }
        }
        let silence = |member: &Member| {
            let since = silent_since.get(&member.node_id());
            since.map(|since| now.duration_since(*since))
        };
        let (values, local) = (self.shared.writer.setting_values.get(), self.changes.reap_after);
        let reap_after = ReapAfter {
            voters: values.time_or(Setting::REAP_VOTERS, local.voters),
            replicas: values.time_or(Setting::REAP_REPLICAS, local.replicas),
        };
        if let Some(request) = changes::find_reapable(members, reap_after, silence) {
            log::warn!("a member has been unreachable for too long and is removed: {request:?}");
            self.changes.waiting.push_back((request, None));
        }
        self.changes.silent_since = silent_since;
    }

    /// Proposes a membership. Returns false if the core does not allow it now.
    pub(super) fn propose_members(&mut self, members: Membership, reason: &str) -> bool {
        let accepted = self.core.reconfigure(members.configuration());
        if accepted == Err(Refusal::Unsafe) {
            log::error!("a change of members would be unsafe: it is not made");
        }
        accepted.map(|id| self.accept_members(id, members, reason)).is_ok()
    }

    /// Begins the log of a new cluster.
    pub(super) fn bootstrap(
        &mut self,
        members: Membership,
        reply: oneshot::Sender<Result<(), JoinError>>,
    ) {
        let accepted = self.core.found(members.configuration()).map_err(|_| JoinError::NotEmpty);
        let result = accepted.map(|id| self.accept_members(id, members, "the cluster is founded"));
        drop(reply.send(result));
    }

    fn accept_members(&mut self, id: EntryId, mut members: Membership, reason: &str) {
        members.upgraded = members.members.values().map(Member::node_id).collect();
        members.tagging = members.configuration().voters().iter().cloned().collect();
        let before = self.memberships.latest();
        members.vouch_for_new_keys(before, id.index, self.transport.keys());
        let is_same = before.configuration() == members.configuration();
        members.changed = if is_same { before.changed_by(id.index) } else { id.index };
        self.accept(id, describe::encode_with_reason(&members, reason), None);
        self.memberships.push(id, members, reason);
        self.members_changed();
    }

    /// Records the memberships in entries received from a leader.
    pub(super) fn record_members(&mut self, entries: &[NewEntry]) {
        let Some(first) = entries.first() else { return };
        let before = self.memberships.index();
        if before >= first.entry.id.index && !first.is_local {
            self.memberships.drop_after(first.entry.id.index - 1);
        }
        for new in entries {
            if new.entry.kind == EntryKind::Membership
                && !new.is_local
                && let Some(members) = Membership::decode(&new.entry.body)
            {
                self.memberships.push(
                    new.entry.id,
                    members,
                    &describe::decode_reason(&new.entry.body),
                );
            }
        }
        if self.memberships.index() != before {
            self.members_changed();
        }
    }

    /// Forgets memberships whose entries were truncated from the log.
    pub(super) fn members_dropped(&mut self) {
        let before = self.memberships.index();
        self.memberships.drop_after(self.core.last().index);
        if self.memberships.index() != before {
            self.members_changed();
        }
    }

    /// Updates the peer links to match the current membership.
    pub(super) fn members_changed(&mut self) {
        self.memberships.forget_before(self.core.commit());
        let (index, members) = (self.memberships.index(), self.memberships.latest());
        let own_id = self.own_member.node_id();
        if members.configuration().contains(&own_id)
            && self.changes.removed_by.take_if(|removed_by| *removed_by < index).is_some()
        {
            self.shared.is_removed.set(false);
            self.core.set_removed(false);
        }
        let others = members.members.values().filter(|member| member.node_id() != own_id);
        let others: Vec<_> = others
            .map(|member| (member.node_id(), self.changes.addresses.address_of(member).to_owned()))
            .collect();
        if !members.cluster.is_empty() {
            self.transport.set_cluster(&members.cluster);
        }
        self.transport.set_recovery(members.since);
        self.links.set_peers(&others);
    }

    /// Switches to an address that a member announced and the log does not have yet. If a majority
    /// has moved, the nodes must reach each other before they can commit their new addresses.
    pub(super) fn record_address(&mut self, id: &NodeId, address: &str) {
        if self.changes.addresses.record(self.memberships.latest(), id, address) {
            log::info!("{id} announced a new address, {address}, which is used from now on");
            self.members_changed();
        }
    }

    pub(super) fn use_routes(&mut self, routes: PeerRoutes) {
        self.changes.addresses.routes = routes;
        self.members_changed();
    }

    /// Responds to callers whose change is committed or can no longer be committed by this node.
    pub(super) fn finish_changes(&mut self) {
        let commit = self.core.commit();
        let is_leader = self.core.is_leader();
        if let Some((_, request, reply)) =
            self.changes.pending.take_if(|(index, ..)| *index <= commit)
        {
            match self.next_step(&request) {
                // This includes a leader that removed itself and has stepped down.
                Ok(NextChange::Nothing) => {
                    stats::add(Stat::Joins, is_join(&request).into());
                    stats::add(Stat::NodesReaped, is_reaping(&request, reply.as_ref()).into());
                    answer(reply, Ok(()));
                    if self.memberships.latest().find(&self.own_member.node_id()).is_none() {
                        self.record_own_removal(self.memberships.index());
                    }
                }
                Ok(NextChange::Propose(_)) | Err(_) => {
                    self.changes.waiting.push_front((request, reply));
                    self.advance_changes();
                }
            }
        }
        if !is_leader {
            self.changes.waited_ticks = None;
            let waiting = std::mem::take(&mut self.changes.waiting);
            for (_, reply) in waiting {
                answer(reply, Err(MemberError::NotLeader));
            }
            if let Some((_, _, reply)) = self.changes.pending.take() {
                let text = "leadership was lost before the change was committed; check /nodes to \
                     see whether it was made";
                answer(reply, Err(MemberError::Unknown(text.to_owned())));
            }
        }
    }

    /// Handles a peer's report that the entry at `index` removed this node.
    pub(super) fn removed(&mut self, index: Index) {
        if index > self.memberships.index() {
            self.changes.removed_by = self.changes.removed_by.max(Some(index));
            self.core.set_removed(true);
            self.record_own_removal(index);
        }
    }

    /// Publishes and logs the removal of this node, and stops the node if so configured. Does
    /// nothing if the node left at its own request, or if the removal is already known.
    fn record_own_removal(&mut self, index: Index) {
        if fs::is_present(&self.changes.leave_marker)
            || std::mem::replace(&mut *self.shared.is_removed.edit(), true)
        {
            return;
        }
        log::warn!(
            "this node has been removed from its cluster (by entry {index}); to join again, run \
             `quorlited forget DIR`, which moves its data aside, and start it with -join"
        );
        if self.changes.stops_when_removed {
            os::ask_to_stop();
        }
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
