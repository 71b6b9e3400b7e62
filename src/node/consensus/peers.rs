//! Handles peer messages and peer liveness on the consensus thread.
//!
//! The Raft core never sees entry bodies, so this module matches them to its entries. Nothing here
//! waits for the network, because the links have their own threads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::Consensus;
use super::handing::Handing;
use crate::memory;
use crate::node::board::Needs;
use crate::node::cluster::membership::{Membership, id_of};
use crate::node::copying::Seen;
use crate::node::messages::{Arrival, Copy, Install, Order};
use crate::node::scrub::error::Declined;
use crate::node::settings::{TICKS_PER_ELECTION, TICKS_TO_MISS_REST};
use crate::node::status::PeerStatus;
use crate::os;
use crate::raft::{Append, EntryId, Index, Message, NodeId, Payload, Term};
use crate::stats::{self, Stat};
use crate::storage::Entry;
use crate::transport::{APPEND_BYTES_MAX, Outbound, Own};

/// Bytes of the newest entries that are sent from memory. Older ones are read from the log.
const RECENT_BYTES_MAX: usize = 4 << 20;

/// Ticks of leader silence before probing it. More than a late heartbeat, far less than an
/// election.
const PROBE_TICKS: u32 = 3;

/// Ticks of silence (some seconds) after which log compaction treats a member as down.
const LIVE_TICKS: u32 = 200;

/// A sync has stalled when it exceeds both this multiple of recent syncs and the election timeout.
const SYNCS_TO_STALL: u32 = 4;

/// Link silence after which a member that is receiving a copy counts as down.
const ANSWERS_MAX: Duration = Duration::from_secs(10);

/// Minimum interval between step-downs of a leader that cannot write.
const LEAVE_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Interval between log lines about impossible messages, so that a bad peer cannot fill the disk.
const DOUBT_AGAIN_AFTER: Duration = Duration::from_mins(1);

/// Interval between log lines about a member that lost acknowledged entries.
const FORGETFUL_AGAIN_AFTER: Duration = Duration::from_mins(1);

/// Backoff step between transfer attempts by a leader that cannot accept writes.
const OFFER_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Maximum backoff between transfer attempts, in multiples of `OFFER_AGAIN_AFTER`.
const OFFER_PAUSES_MAX: u32 = 15;

/// The consensus thread's state about its peers.
pub(super) struct Peers {
    pub(super) own: Arc<Own>,
    pub(super) links: Box<dyn Outbound>,
    /// The newest entries, without gaps, ending with the log's last.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
    /// Reply channels of open requests, keyed by sender and by whether the request is an append.
    slots: BTreeMap<(NodeId, bool), Sender<Message>>,
    /// Bodies of the entries received since the last `process_ready`.
    arrived: BTreeMap<EntryId, Arc<[u8]>>,
    copy: Option<Copy>,
    pub(super) handing: BTreeMap<String, Handing>,
    /// When this node last stepped down or offered leadership because of a local problem.
    left_at: Option<Instant>,
    /// When an impossible message was last logged.
    doubted_at: Option<Instant>,
    /// When a member's loss of entries was last logged.
    forgetful_at: Option<Instant>,
    /// Transfer attempts since the local problem began.
    offers: u32,
}

impl Peers {
    pub(super) fn new(own: Arc<Own>, links: Box<dyn Outbound>) -> Self {
        Self {
            own,
            links,
            recent: VecDeque::new(),
            recent_bytes: 0,
            slots: BTreeMap::new(),
            arrived: BTreeMap::new(),
            copy: None,
            handing: BTreeMap::new(),
            left_at: None,
            doubted_at: None,
            forgetful_at: None,
            offers: 0,
        }
    }

    pub(super) fn stop(&mut self) {
        self.links.stop();
    }

    /// Ends the open append requests without a reply, so that the leader retries at once. After a
    /// full disk they stay open instead, which slows the retries down.
    pub(super) fn end_append_requests(&mut self) {
        self.slots.retain(|(_, is_append), _| !is_append);
    }

    /// Takes the body of a just received entry. A no-op has an empty body.
    pub(super) fn arrived(&mut self, id: EntryId) -> Arc<[u8]> {
        self.arrived.remove(&id).unwrap_or_else(|| Arc::from([]))
    }

    /// Drops the received entries that the core did not take, and returns any unused copy.
    pub(super) fn forget_arrivals(&mut self) -> Option<Copy> {
        self.arrived.clear();
        self.copy.take()
    }

    pub(super) fn keep_recent(&mut self, entry: &Entry, durable: Index) {
        self.forget_recent(entry.id.index - 1);
        self.recent_bytes += entry.body.len();
        self.recent.push_back(entry.clone());
        // Entries that are not durable yet cannot be read from the log, so keep them.
        while self.recent_bytes > memory::scaled(RECENT_BYTES_MAX)
            && let Some(oldest) = self.recent.pop_front_if(|oldest| oldest.id.index <= durable)
        {
            self.recent_bytes -= oldest.body.len();
        }
    }

    /// Drops the cached entries after `index`, which are being replaced.
    pub(super) fn forget_recent(&mut self, index: Index) {
        while let Some(last) = self.recent.pop_back_if(|last| last.id.index > index) {
            self.recent_bytes -= last.body.len();
        }
    }

    /// Returns cached entries in `from..=last` for one append, or none if `from` is not cached.
    fn recent_from(&self, from: Index, last: Index, bytes_max: usize) -> Vec<Entry> {
        let Some(first) = self.recent.front().map(|entry| entry.id.index) else {
            return Vec::new();
        };
        let Some(skipped) = from.checked_sub(first) else { return Vec::new() };
        let mut bytes = 0;
        let skipped = usize::try_from(skipped).unwrap_or(usize::MAX);
        let wanted = self.recent.iter().skip(skipped);
        wanted
            .take_while(|entry| {
                let is_first = bytes == 0;
                bytes += entry.body.len() + 1;
                entry.id.index <= last && (is_first || bytes <= bytes_max)
            })
            .cloned()
            .collect()
    }
}

impl Consensus {
    /// Passes a peer's message to the core.
    pub(super) fn receive(&mut self, arrival: Arrival) {
        let Arrival { from, message, entries, reply } = arrival;
        if self.core.is_impossible(&from, &message) {
            self.doubt(&from);
            return;
        }
        let is_append = matches!(message.payload, Payload::Append { .. });
        if let Some(reply) = reply {
            self.peers.slots.insert((from.clone(), is_append), reply);
        }
        self.peers.arrived.extend(entries.into_iter().map(|entry| (entry.id, entry.body)));
        let commit = match &message.payload {
            Payload::Append { commit, .. } | Payload::Heartbeat { commit, .. } => Some(*commit),
            _ => None,
        };
        let is_transfer = matches!(
            message.payload,
            Payload::TimeoutNow | Payload::Vote { is_transfer: true, .. }
        );
        self.core.step(&from, message);
        if is_transfer && self.core.leader().is_none() {
            self.hold_requests(TICKS_PER_ELECTION);
        }
        self.heard(&from, commit, is_append);
    }

    /// Reports a dropped message that contradicts the committed log or the known leader.
    fn doubt(&mut self, from: &NodeId) {
        stats::add(Stat::TransportRefused, 1);
        if self.peers.doubted_at.is_none_or(|at| os::since(at) >= DOUBT_AGAIN_AFTER) {
            self.peers.doubted_at = Some(os::now());
            log::error!(
                "{from} sent a message that contradicts this cluster's state and is not believed: \
                 it is an impostor (set -cluster-secret), or its data directory was restored by \
                 hand"
            );
        }
    }

    /// Passes a leader's database copy to the core as a snapshot message.
    pub(super) fn receive_copy(
        &mut self,
        from: &NodeId,
        term: Term,
        copy: Copy,
        reply: Sender<Message>,
    ) {
        let last = copy.standing.applied;
        let Some(members) = Membership::decode(copy.standing.membership.as_bytes()) else {
            log::error!("{from} has sent a database without members: it is of another version");
            self.order(Order::Discard(copy.file));
            return;
        };
        let configuration = members.after(self.memberships.latest(), last.term).configuration();
        let message = Message { term, payload: Payload::Snapshot { last, configuration } };
        if self.core.is_impossible(from, &message) {
            self.doubt(from);
            self.order(Order::Discard(copy.file));
            return;
        }
        self.peers.slots.insert((from.clone(), true), reply);
        self.peers.copy = Some(copy);
        self.core.step(from, message);
        self.heard(from, None, false);
        // A repair keeps the log, so an idle leader sends no append after it.
        if !self.awaits_copy() {
            self.board.expect_more();
        }
    }

    /// Sends the database to a member that requested it, regardless of its replication progress.
    pub(super) fn send_copy(&self, to: &NodeId, reply: &Sender<Result<(), Declined>>) {
        let is_member = self.core.configuration().members().any(|id| id == to);
        let answer = if !self.core.is_established() {
            Err(Declined::NotLeader)
        } else if !is_member {
            Err(Declined::NotMember(to.clone()))
        } else {
            self.peers.links.snapshot(to, self.core.term(), self.memberships.index());
            Ok(())
        };
        // The caller may have stopped waiting.
        drop(reply.try_send(answer));
    }

    fn heard(&mut self, from: &NodeId, commit: Option<Index>, is_append: bool) {
        if self.core.leader() != Some(from) {
            return;
        }
        // This comes first, or a reader could take the contact for a proof of fresh data.
        if let Some(commit) = commit {
            self.board.consensus.note_leader_commit(commit, self.core.commit());
        }
        self.board.consensus.note_leader_heard();
        // The heartbeat of an older release may name less than is committed.
        if let Some(commit) = commit.filter(|_| is_append) {
            self.board.set_catch_up_to(commit);
        }
    }

    /// Prepares the installation of the database copy that the core has accepted.
    pub(super) fn install(&mut self, last: EntryId) -> Install {
        let copy = self.peers.copy.take().expect("the core takes what has just arrived");
        let Copy { file, mut standing } = copy;
        assert_eq!(standing.applied, last, "one copy arrives at a time");
        standing.begins_log = true;
        self.board.follow_time(standing.clock);
        self.peers.forget_recent(0);
        if let Some(members) = Membership::decode(standing.membership.as_bytes()) {
            let members = members.after(self.memberships.latest(), last.term);
            self.memberships.reset(last.index, members);
            self.members_changed();
        }
        Install { file, standing }
    }

    /// Sends a message as the response to an open request, or else over the link.
    pub(super) fn send(&mut self, to: &NodeId, message: Message) {
        let about_append =
            matches!(message.payload, Payload::Appended { .. } | Payload::Refused { .. });
        let mut message = message;
        if let Some(slot) = self.peers.slots.remove(&(to.clone(), about_append)) {
            match slot.try_send(message) {
                Ok(()) => return,
                // The request is no longer waiting.
                Err(error) => message = error.into_inner(),
            }
        }
        self.peers.links.send(to, message, self.memberships.index());
    }

    /// Sends entries. If the previous append is still in flight, the core retries later.
    ///
    /// Entries that are not durable must come from memory, because the log may still hold the
    /// entries that they replace.
    pub(super) fn send_append(&mut self, mut append: Append) {
        let from = append.prev.index + 1;
        let recent = self.peers.recent_from(from, append.last, memory::scaled(APPEND_BYTES_MAX));
        let trusted = recent.last().map_or(self.core.durable(), |entry| entry.id.index);
        append.last = append.last.min(trusted).max(append.prev.index);
        self.peers.links.append(append, recent, self.memberships.index());
    }

    pub(super) fn check_peers(&mut self) {
        self.board.copying().review(self.core.last().index, |id| self.seen(id));
        self.board.consensus.set_needs(self.needs());
        self.answer_if_held();
        self.ask_holders_again();
        self.note_forgetful();
        // While its connection is open, a silent leader is probably resting.
        let patience =
            if self.peers.own.rest().has_line() { TICKS_TO_MISS_REST } else { PROBE_TICKS };
        if !self.core.is_leader()
            && self.core.ticks_without_leader() >= patience
            && let Some(leader) = self.core.leader()
        {
            self.peers.links.probe(leader);
        }
    }

    /// Logs a member that lost acknowledged entries.
    fn note_forgetful(&mut self) {
        let is_due =
            self.peers.forgetful_at.is_none_or(|at| os::since(at) >= FORGETFUL_AGAIN_AFTER);
        let mut members = self.core.configuration().members();
        let Some(id) = members.find(|id| is_due && self.core.is_forgetful(id)) else { return };
        log::warn!(
            "node {} lacks entries that it had confirmed, and gets them again: its disk has lost \
             them, or an old copy of its data directory was put back; if this recurs, replace the \
             disk, and check that no two nodes run from copies of one directory",
            id_of(id)
        );
        self.peers.forgetful_at = Some(os::now());
    }

    /// Replies with each peer's link status and, on a leader, its match index.
    pub(super) fn show_peers(&self, reply: &Sender<Vec<PeerStatus>>) {
        let links = self.peers.links.status().into_iter();
        let peers = links.map(|link| PeerStatus {
            matched: self.core.matched(&link.id),
            id: id_of(&link.id).to_owned(),
            link,
        });
        // The caller may have stopped waiting.
        drop(reply.try_send(peers.collect()));
    }

    fn seen(&self, id: &NodeId) -> Seen {
        let is_member = self.core.configuration().members().any(|member| member == id);
        // On a slow link heartbeats may be late because of the copy itself.
        let is_answering = self.peers.links.silent_for(id).is_some_and(|time| time < ANSWERS_MAX);
        let is_heard = self.core.silent_ticks(id).is_some_and(|ticks| ticks < LIVE_TICKS);
        match self.core.matched(id) {
            _ if !is_member => Seen::Gone,
            Some(matched) if is_heard || is_answering => Seen::Holding(matched),
            Some(_) | None => Seen::Silent,
        }
    }

    fn needs(&self) -> Needs {
        let members = self.core.configuration().members();
        let others = members.filter(|id| *id != &self.own.node_id());
        let mut needs = Needs::default();
        for id in others {
            needs.has_others = true;
            needs.has_silent |= self.core.silent_ticks(id) >= Some(TICKS_PER_ELECTION);
            if self.board.copying().has(id) {
                continue;
            }
            let Some(held) = self.core.matched(id) else { continue };
            let least = |known: Option<Index>| Some(known.map_or(held, |least| least.min(held)));
            needs.held_by_all = least(needs.held_by_all);
            if self.core.silent_ticks(id).is_some_and(|ticks| ticks < LIVE_TICKS) {
                needs.held_by_live = least(needs.held_by_live);
            }
        }
        needs
    }

    /// Handles an unreachable member. If the leader's process is gone, skips the election timeout.
    pub(super) fn lost_sight_of(&mut self, id: &NodeId, is_refused: bool) {
        self.yielding.ranking.forget(id);
        let is_silent = self.core.ticks_without_leader() >= PROBE_TICKS;
        if is_refused && is_silent && self.core.leader() == Some(id) {
            log::info!("the leader's process is gone: asking for an election");
            self.core.leader_is_gone(id);
        }
    }

    /// Gives up leadership if the disk stalls, entries cannot be applied or the node is otherwise
    /// unfit. If it is re-elected because the others are no better, it tries again later.
    pub(super) fn leave_bad_disk(&mut self) {
        let sync_time = self.board.writer.sync_time();
        let ticks = sync_time.as_micros().div_ceil(self.tick.as_micros().max(1));
        self.core.set_disk_ticks(u32::try_from(ticks).unwrap_or(u32::MAX));
        let limit = (self.tick * TICKS_PER_ELECTION).max(SYNCS_TO_STALL * sync_time);
        let stalled = self.board.writer.syncing_for() > limit;
        let fault = self.board.writer.fault().map(|fault| fault.to_string());
        let fault = fault.or_else(|| self.board.damage());
        let is_short = self.board.writer.room().is_short;
        let is_exchanging = self.awaits_copy();
        let clock = self.board.clock();
        let wrong_clock = clock.and_then(|reading| reading.fault());
        let is_timeless = clock.is_none() || wrong_clock.is_some();
        self.core.set_unfit(stalled || fault.is_some() || is_short || is_exchanging || is_timeless);
        if let Some(why) = &wrong_clock
            && !stalled
            && fault.is_none()
        {
            return self.offer_leadership(why);
        }
        if is_exchanging && !stalled {
            return self.offer_leadership("the database here is being exchanged");
        }
        if is_short && !stalled && fault.is_none() {
            return self.offer_leadership("there is no room on the disk");
        }
        self.peers.offers = 0;
        let has_others = self.core.configuration().voters().len() > 1;
        let is_due = self.peers.left_at.is_none_or(|at| os::since(at) >= LEAVE_AGAIN_AFTER);
        if !self.core.is_leader() || !has_others || !is_due {
            return;
        }
        let why = match fault {
            Some(fault) => fault,
            None if stalled => format!("the disk has not answered for {limit:?}"),
            None => return,
        };
        log::error!("another node should lead: {why}");
        self.peers.left_at = Some(os::now());
        self.core.step_down();
    }

    /// Offers leadership to each voter in turn, with backoff, when this leader is intact but should
    /// not take writes. It keeps leading until one takes over, because reads need a leader, the
    /// others may be in the same trouble, and a successor may have to catch up first.
    fn offer_leadership(&mut self, why: &str) {
        let own = self.own.node_id();
        let pause = OFFER_AGAIN_AFTER * self.peers.offers.min(OFFER_PAUSES_MAX);
        let is_due = self.peers.left_at.is_none_or(|at| os::since(at) >= pause);
        if !self.core.is_leader() || !is_due {
            return;
        }
        let voters = self.core.configuration().voters().iter().filter(|id| **id != own);
        let is_live = |id: &&NodeId| {
            self.core.silent_ticks(id).is_some_and(|ticks| ticks < TICKS_PER_ELECTION / 2)
        };
        let live: Vec<NodeId> = voters.filter(is_live).cloned().collect();
        let at = usize::try_from(self.peers.offers).unwrap_or(0) % live.len().max(1);
        let Some(to) = live.get(at) else { return };
        self.peers.left_at = Some(os::now());
        self.peers.offers += 1;
        if self.core.transfer(to).is_ok() {
            log::warn!("{why}: {to} is asked to lead");
        }
    }
}
