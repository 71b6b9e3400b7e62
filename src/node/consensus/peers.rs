//! The other nodes, as the consensus thread sees them: what arrives, what is sent, who is there.
//!
//! Bodies are matched here with the entries that the core places; the core itself never sees one.
//! Nothing here waits for the network: the links have threads of their own.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::Consensus;
use super::handing::Handing;
use crate::node::board::Needs;
use crate::node::cluster::membership::{Membership, id_of};
use crate::node::copying::Seen;
use crate::node::messages::{Arrival, Copy, Install, Order};
use crate::node::settings::TICKS_PER_ELECTION;
use crate::node::status::PeerStatus;
use crate::os;
use crate::raft::{Append, EntryId, Index, Message, NodeId, Payload, Term};
use crate::stats::{self, Stat};
use crate::storage::Entry;
use crate::transport::{APPEND_BYTES_MAX, Outbound, Own};

/// Bytes of the newest entries that are sent from memory. Older ones are read from the log.
const RECENT_BYTES_MAX: usize = 4 << 20;

/// Ticks without a word of the leader after which it is asked whether it is there at all: more
/// than one heartbeat that is late, and far less than an election timeout.
const PROBE_TICKS: u32 = 3;

/// Ticks of silence after which a member is not waited for when the log is cut: some seconds.
const LIVE_TICKS: u32 = 200;

/// A disk stands still when it takes so many times longer than it has lately, and no less than an
/// election does.
const SYNCS_TO_STALL: u32 = 4;

/// The same as a time, for a member that is sent something large.
const ANSWERS_MAX: Duration = Duration::from_secs(10);

/// Time after which a leader that cannot write asks again whether another could.
const LEAVE_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Time after which it is said again that somebody is not believed: a liar must not fill the disk.
const DOUBT_AGAIN_AFTER: Duration = Duration::from_mins(1);

/// The same for a member that lacks what it had confirmed.
const FORGETFUL_AGAIN_AFTER: Duration = Duration::from_mins(1);

/// Time after which a leader that can take no writes asks another node to lead; for each time it
/// was asked in vain, the same again,
const OFFER_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// up to so many times.
const OFFER_PAUSES_MAX: u32 = 15;

/// What the consensus thread keeps of other nodes.
pub(super) struct Peers {
    pub(super) own: Arc<Own>,
    pub(super) links: Box<dyn Outbound>,
    /// The newest entries, without gaps, ending with the log's last.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
    /// Whoever waits for an answer to a request, by sender and by whether it was an append.
    slots: BTreeMap<(NodeId, bool), Sender<Message>>,
    /// Entries that have arrived since the last settling.
    arrived: BTreeMap<EntryId, Arc<[u8]>>,
    copy: Option<Copy>,
    pub(super) handing: BTreeMap<String, Handing>,
    /// When leadership was last given up for a reason of this node's own.
    left_at: Option<Instant>,
    /// When it was last said that somebody is not believed.
    doubted_at: Option<Instant>,
    /// When it was last said that a member has forgotten something.
    forgetful_at: Option<Instant>,
    /// How often others were asked to lead since there was room on the disk.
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

    /// The body of an entry that has just arrived; that of a no-op is empty.
    pub(super) fn arrived(&mut self, id: EntryId) -> Arc<[u8]> {
        self.arrived.remove(&id).unwrap_or_else(|| Arc::from([]))
    }

    /// What the core has not taken is not wanted by it.
    pub(super) fn forget_arrivals(&mut self) -> Option<Copy> {
        self.arrived.clear();
        self.copy.take()
    }

    pub(super) fn keep_recent(&mut self, entry: &Entry, durable: Index) {
        self.forget_recent(entry.id.index - 1);
        self.recent_bytes += entry.body.len();
        self.recent.push_back(entry.clone());
        // What the log does not hold yet can be had nowhere else.
        while self.recent_bytes > RECENT_BYTES_MAX
            && let Some(oldest) = self.recent.pop_front_if(|oldest| oldest.id.index <= durable)
        {
            self.recent_bytes -= oldest.body.len();
        }
    }

    /// Lets go of what is behind `index`: other entries take its place.
    pub(super) fn forget_recent(&mut self, index: Index) {
        while let Some(last) = self.recent.pop_back_if(|last| last.id.index > index) {
            self.recent_bytes -= last.body.len();
        }
    }

    /// The entries from `from` to `last` that are in memory, as many as one append takes; none
    /// unless `from` is among them.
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
    /// Takes in what another node says.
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
            Payload::Append { commit, .. } => Some(*commit),
            _ => None,
        };
        self.core.step(&from, message);
        self.heard(&from, commit);
    }

    /// Says that a message was dropped that contradicts what is committed, or who leads.
    fn doubt(&mut self, from: &NodeId) {
        stats::add(Stat::TransportRefused, 1);
        if self.peers.doubted_at.is_none_or(|at| os::since(at) >= DOUBT_AGAIN_AFTER) {
            self.peers.doubted_at = Some(os::now());
            log::error!(
                "{from} says what no node of this cluster can, and is not believed: a stranger who \
                 passes for it (set -cluster-secret), or a node whose data was put back by hand"
            );
        }
    }

    /// Takes in the database of a leader.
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
        self.heard(from, None);
        self.board.expect_more();
    }

    /// Sends a member the database because it has asked for it, whatever the core knows of it.
    pub(super) fn send_copy(&self, to: &NodeId, reply: &Sender<Result<(), String>>) {
        let is_member = self.core.configuration().members().any(|id| id == to);
        let answer = if !self.core.is_established() {
            Err("this node does not lead".to_owned())
        } else if !is_member {
            Err(format!("{to} is no member"))
        } else {
            self.peers.links.snapshot(to, self.core.term(), self.memberships.index());
            Ok(())
        };
        // Whoever asked may have gone.
        drop(reply.try_send(answer));
    }

    fn heard(&mut self, from: &NodeId, commit: Option<Index>) {
        if self.core.leader() != Some(from) {
            return;
        }
        self.board.post_leader_heard();
        if let Some(commit) = commit {
            self.board.post_catch_up_to(commit);
        }
    }

    /// What the core has decided to take over.
    pub(super) fn install(&mut self, last: EntryId) -> Install {
        let copy = self.peers.copy.take().expect("the core takes what has just arrived");
        let Copy { file, mut standing } = copy;
        assert_eq!(standing.applied, last, "one copy arrives at a time");
        standing.begins_log = true;
        self.clock = self.clock.max(standing.clock);
        self.peers.forget_recent(0);
        if let Some(members) = Membership::decode(standing.membership.as_bytes()) {
            let members = members.after(self.memberships.latest(), last.term);
            self.memberships.reset(last.index, members);
            self.members_changed();
        }
        Install { file, standing }
    }

    /// Sends a message: as the answer to a request if one waits, else by itself.
    pub(super) fn send(&mut self, to: &NodeId, message: Message) {
        let about_append =
            matches!(message.payload, Payload::Appended { .. } | Payload::Refused { .. });
        let mut message = message;
        if let Some(slot) = self.peers.slots.remove(&(to.clone(), about_append)) {
            match slot.try_send(message) {
                Ok(()) => return,
                // Whoever waited has given up.
                Err(error) => message = error.into_inner(),
            }
        }
        self.peers.links.send(to, message, self.memberships.index());
    }

    /// Sends entries. If the last ones are still under way, the core says so again later.
    ///
    /// All that is not on the disk yet is sent from memory. Where it is to stand, the log may still
    /// hold what it takes the place of.
    pub(super) fn send_append(&mut self, mut append: Append) {
        let from = append.prev.index + 1;
        let recent = self.peers.recent_from(from, append.last, APPEND_BYTES_MAX);
        let trusted = recent.last().map_or(self.core.durable(), |entry| entry.id.index);
        append.last = append.last.min(trusted).max(append.prev.index);
        self.peers.links.append(append, recent, self.memberships.index());
    }

    pub(super) fn look_after_peers(&mut self) {
        self.board.copying().review(self.core.last().index, |id| self.seen(id));
        self.board.post_needs(self.needs());
        self.answer_if_held();
        self.ask_holders_again();
        self.note_forgetful();
        if !self.core.is_leader()
            && self.core.ticks_without_leader() >= PROBE_TICKS
            && let Some(leader) = self.core.leader()
        {
            self.peers.links.probe(leader);
        }
    }

    /// Says which members have lost what they had confirmed. They count for nothing then, and nobody
    /// but a person knows why.
    fn note_forgetful(&mut self) {
        let is_due =
            self.peers.forgetful_at.is_none_or(|at| os::since(at) >= FORGETFUL_AGAIN_AFTER);
        let mut members = self.core.configuration().members();
        let Some(id) = members.find(|id| is_due && self.core.is_forgetful(id)) else { return };
        log::error!(
            "node {} lacks entries that it had confirmed, and is sent no more: an old copy of its \
             data directory was put back, or two nodes run from copies of one; run quorlite repair \
             there, or let it join again with an empty directory",
            id_of(id)
        );
        self.peers.forgetful_at = Some(os::now());
    }

    /// How the others are doing, as the links and, on a leader, the core see it.
    pub(super) fn show_peers(&self, reply: &Sender<Vec<PeerStatus>>) {
        let links = self.peers.links.status().into_iter();
        let peers = links.map(|link| PeerStatus {
            matched: self.core.matched(&link.id),
            id: id_of(&link.id).to_owned(),
            link,
        });
        // Whoever asked may have gone.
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

    /// A member does not answer. If it leads and its process is gone, waiting is of no use.
    pub(super) fn lost_sight_of(&mut self, id: &NodeId, is_refused: bool) {
        let is_silent = self.core.ticks_without_leader() >= PROBE_TICKS;
        if is_refused && is_silent && self.core.leader() == Some(id) {
            log::info!("the leader's process is gone: asking for an election");
            self.core.leader_is_gone(id);
        }
    }

    /// A leader whose disk does not answer, or that cannot apply what is committed, lets another
    /// lead. If it is elected again, since the others are no better, it tries them again later.
    pub(super) fn leave_bad_disk(&mut self) {
        let sync_time = self.board.sync_time();
        let ticks = sync_time.as_micros().div_ceil(self.tick.as_micros().max(1));
        self.core.set_disk_ticks(u32::try_from(ticks).unwrap_or(u32::MAX));
        let limit = (self.tick * TICKS_PER_ELECTION).max(SYNCS_TO_STALL * sync_time);
        let stalled = self.board.syncing_for() > limit;
        let fault = self.board.fault().map(|fault| fault.to_string());
        let fault = fault.or_else(|| self.board.damage());
        let is_short = self.board.room().is_short;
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

    /// A leader that can take no writes now, but is sound, asks the others, one after the other and
    /// less and less often, to lead. It leads on until one does: who cannot either does not, reads
    /// need a leader, and who is to follow it may have to catch up first.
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
