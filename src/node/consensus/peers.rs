//! Passes the other nodes' messages to the Raft core, and watches whether those nodes are alive.
//!
//! A message first passes `divergence`, which drops it if it contradicts this node's log. Its
//! entries or its snapshot then wait in `arrivals` until the core accepts them, and its request
//! stays open in `links` until the core responds.

use super::draining::does_leader_vote;
use super::{Consensus, progress};
use crate::node::cluster::membership::Membership;
use crate::node::messages::{IncomingMessage, LeaderSnapshot, WriterMessage};
use crate::node::scrub::error::RepairRefusal;
use crate::node::settings::TICKS_TO_MISS_HEARTBEAT;
use crate::replication::raft::{
    EntryId, EntryKind, Index, Message, NodeId, Payload, Provenance, ProvenanceTag, Term,
    leadership_in,
};
use crate::replication::transport::ReplySlot;

/// Ticks without a message from the leader before a follower probes it. This is longer than a late
/// heartbeat, but much shorter than an election timeout.
const PROBE_TICKS: u32 = 3;

impl Consensus {
    /// Passes a peer's message to the core.
    pub(super) fn receive(&mut self, incoming: IncomingMessage) {
        let IncomingMessage { from, message, tag, entries, reply } = incoming;
        let Some(tag) = self.divergence.require_tag(&from, tag) else { return };
        let noops = entries.iter().filter(|entry| entry.kind == EntryKind::Noop);
        let noops = noops.map(|noop| (noop.id.index, leadership_in(&noop.body))).collect();
        let provenance = Provenance { tag, noops, snapshot: None };
        if !self.admits(&from, &message, &provenance) {
            return;
        }
        let is_append = matches!(message.payload, Payload::Append { .. });
        if let Some(reply) = reply {
            self.peers.keep_open(&from, is_append, reply);
        }
        self.arrivals.add_entries(entries);
        let commit = match &message.payload {
            Payload::Append { commit, .. } | Payload::Heartbeat { commit, .. } => Some(*commit),
            _ => None,
        };
        let is_transfer = matches!(
            message.payload,
            Payload::TimeoutNow | Payload::Vote { is_transfer: true, .. }
        );
        let (term, had_voting_leader) = (message.term, does_leader_vote(&self.core) == Some(true));
        self.core.step_admitted(&from, message, &provenance);
        let is_leader_leaving = had_voting_leader && does_leader_vote(&self.core) == Some(false);
        if is_leader_leaving || (is_transfer && self.core.leader().is_none()) {
            self.hold.close();
        }
        // A replica remembers its last leader, which may since have begun to ask for votes.
        if commit.is_some() {
            self.record_leader_contact((&from, term), commit, is_append);
        }
    }

    /// Passes a leader's snapshot to the core.
    pub(super) fn receive_snapshot(
        &mut self,
        from: &NodeId,
        (term, tag): (Term, Option<ProvenanceTag>),
        snapshot: LeaderSnapshot,
        reply: ReplySlot,
    ) {
        let Some(tag) = self.divergence.require_tag(from, tag) else {
            return self.writer.send(WriterMessage::Discard(snapshot.file));
        };
        let last = snapshot.applied_state.applied;
        let Some(members) = Membership::decode(snapshot.applied_state.membership.as_bytes()) else {
            log::error!("{from} has sent a database without members: it is of another version");
            self.writer.send(WriterMessage::Discard(snapshot.file));
            return;
        };
        let configuration = members.after(self.memberships.latest(), last.term).configuration();
        let message = Message { term, payload: Payload::Snapshot { last, configuration } };
        let history = Some(snapshot.applied_state.history());
        let provenance = Provenance { tag, snapshot: history, ..Provenance::default() };
        if term >= self.core.term()
            && self.divergence.lacks_unrecorded_change(
                &snapshot.applied_state,
                &self.core,
                &self.shared,
            )
        {
            self.core.reject_leader(from, term, &provenance);
        }
        if !self.admits(from, &message, &provenance) {
            self.writer.send(WriterMessage::Discard(snapshot.file));
            return;
        }
        self.peers.keep_open(from, true, reply);
        self.arrivals.add_snapshot(snapshot);
        self.core.step_admitted(from, message, &provenance);
        self.record_leader_contact((from, term), None, false);
        // A repair keeps the log, so an idle leader sends no append afterwards that could set a new
        // catch-up target.
        if !self.awaits_snapshot {
            self.shared.reset_catch_up();
        }
    }

    /// Whether a message may be passed to the core.
    fn admits(&mut self, from: &NodeId, message: &Message, provenance: &Provenance) -> bool {
        if message.term > self.core.term() {
            // Finish the pending work first. Bodies that wait for a `Ready` are looked up by term
            // and index, and a new leader's entries may have the same term and index.
            self.carry_out_all();
        }
        self.divergence.admits(from, message, provenance, &mut self.core)
    }

    /// Call this after a message that only a leader sends.
    fn record_leader_contact(
        &mut self,
        (from, term): (&NodeId, Term),
        commit: Option<Index>,
        is_append: bool,
    ) {
        if self.core.leader() != Some(from) || self.core.term() != term {
            return;
        }
        // Publish the commit index before the contact, or a reader could mistake the contact for
        // evidence that the local data is fresh.
        if let Some(commit) = commit {
            self.shared.consensus.record_leader_commit(commit, self.core.commit());
        }
        self.shared.consensus.record_leader_heard();
        // Use only appends, because the heartbeat of an older release may report less than is
        // committed.
        if is_append && let Some(commit) = commit {
            self.shared.set_catch_up_to(commit);
        }
    }

    /// Prepares the installation of the snapshot that the core has accepted.
    pub(super) fn install(&mut self, last: EntryId) -> LeaderSnapshot {
        let snapshot = self.arrivals.take_snapshot(last);
        self.shared.follow_time(snapshot.applied_state.clock);
        self.peers.forget_recent(0);
        if let Some(members) = Membership::decode(snapshot.applied_state.membership.as_bytes()) {
            let members = members.after(self.memberships.latest(), last.term);
            self.memberships.reset(last.index, members);
            self.members_changed();
        }
        snapshot
    }

    /// Sends the database to a member that requested it, regardless of its replication progress.
    pub(super) fn send_snapshot(&self, to: &NodeId) -> Result<(), RepairRefusal> {
        if !self.core.is_established() {
            return Err(RepairRefusal::NotLeader);
        }
        if !self.core.configuration().members().any(|id| id == to) {
            return Err(RepairRefusal::NotMember(to.clone()));
        }
        self.peers.send_snapshot(to, &self.core, self.memberships.index());
        Ok(())
    }

    /// Updates the transport and the links to match the current membership.
    pub(super) fn members_changed(&mut self) {
        self.memberships.forget_before(self.core.commit());
        let (index, members) = (self.memberships.index(), self.memberships.latest());
        let own_id = self.own_member.node_id();
        if members.configuration().contains(&own_id) {
            self.removal.record_listed(index, &mut self.core, &self.shared);
        }
        if !members.cluster.is_empty() {
            self.transport.set_cluster(&members.cluster);
        }
        self.transport.set_recovery(members.since);
        self.peers.connect(members, &own_id);
    }

    /// Publishes the replication progress, advances body transfers, and probes a silent leader.
    /// Called on every tick.
    pub(super) fn check_peers(&mut self) {
        let (core, links) = (&self.core, self.peers.links());
        let (own_id, snapshots) = (self.own_member.node_id(), &self.shared.snapshot_transfers);
        snapshots.review(core.last().index, |id| progress::receiver_state(core, links, id));
        self.shared.consensus.replication.set(progress::replication(core, &own_id, snapshots));
        self.bodies.finish(core, links);
        self.bodies.refresh(links);
        self.divergence.log_lost_entries(core);
        // While its connection is open, a silent leader is probably idle and sending fewer
        // heartbeats.
        let timeout = if self.transport.quiescence().has_heartbeat_link() {
            TICKS_TO_MISS_HEARTBEAT
        } else {
            PROBE_TICKS
        };
        if !core.is_leader()
            && core.ticks_without_leader() >= timeout
            && let Some(leader) = core.leader()
        {
            links.probe(leader);
        }
    }

    /// Switches to an address that a member announced and the log does not have yet. If a majority
    /// has moved, the nodes must reach each other before they can commit their new addresses.
    pub(super) fn on_address(&mut self, id: &NodeId, address: &str) {
        if self.peers.record_address(self.memberships.latest(), id, address) {
            self.members_changed();
        }
    }

    /// Handles a peer's report that the entry at `index` removed this node, unless the log has a
    /// membership that is at least as new.
    pub(super) fn on_removed(&mut self, index: Index) {
        if index > self.memberships.index() {
            self.removal.record_report(index, &mut self.core, &self.shared);
        }
    }

    /// Handles an unreachable member. If the leader's process is gone, skips the election timeout.
    pub(super) fn on_unreachable(&mut self, id: &NodeId, is_refused: bool) {
        self.transfer.forget_report(id);
        let is_silent = self.core.ticks_without_leader() >= PROBE_TICKS;
        if is_refused && is_silent && self.core.leader() == Some(id) {
            log::info!("the leader's process is gone: asking for an election");
            self.core.leader_is_gone(id);
        }
    }
}
