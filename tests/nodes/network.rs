//! Messages in the simulated network.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::os::lock;
use crate::raft::{Append, EntryId, Index, Message, NodeId, Term};
use crate::storage::Entry;
use crate::transport::{Outbound, PeerStatus};

/// An outgoing item, which a link thread would send in a real node.
pub(super) enum OutboxItem {
    Message(Message, Index),
    Append(Append, Vec<Entry>, Index),
    FullSnapshot(Term),
    Body(String),
    Probe,
}

/// A node's outbox.
#[derive(Default)]
pub(super) struct SimulatedOutbox {
    pub(super) peers: Vec<(NodeId, String)>,
    pub(super) waiting: Vec<(NodeId, OutboxItem)>,
    /// Peers with an append in flight.
    pub(super) appends_out: BTreeSet<NodeId>,
    /// Bodies that are resent until the peer has stored them.
    pub(super) bodies: BTreeSet<(NodeId, String)>,
}

impl SimulatedOutbox {
    pub(super) fn address_of(&self, id: &NodeId) -> Option<String> {
        self.peers.iter().find(|(peer, _)| peer == id).map(|(_, address)| address.clone())
    }
}

/// A node's links in the simulation.
pub(super) struct SimulatedLinks(pub(super) Arc<Mutex<SimulatedOutbox>>);

impl SimulatedLinks {
    fn queue_item(&self, to: &NodeId, queue_item: OutboxItem) {
        lock(&self.0).waiting.push((to.clone(), queue_item));
    }
}

impl Outbound for SimulatedLinks {
    fn set_peers(&mut self, peers: &[(NodeId, String)]) {
        let mut outbox = lock(&self.0);
        outbox.peers = peers.to_vec();
        let is_peer = |id: &NodeId| peers.iter().any(|(peer, _)| peer == id);
        outbox.waiting.retain(|(to, _)| is_peer(to));
        outbox.appends_out.retain(is_peer);
    }

    fn send(&self, to: &NodeId, message: Message, membership_index: Index) {
        self.queue_item(to, OutboxItem::Message(message, membership_index));
    }

    fn append(&self, append: Append, recent: Vec<Entry>, membership_index: Index) -> bool {
        let to = append.to.clone();
        let is_free = lock(&self.0).appends_out.insert(to.clone());
        if is_free {
            self.queue_item(&to, OutboxItem::Append(append, recent, membership_index));
        }
        is_free
    }

    fn snapshot(&self, to: &NodeId, term: Term, _: Index) {
        lock(&self.0).waiting.retain(|(peer, queue_item)| {
            peer != to || !matches!(queue_item, OutboxItem::FullSnapshot(_))
        });
        self.queue_item(to, OutboxItem::FullSnapshot(term));
    }

    fn hand_body(&self, to: &NodeId, sha256: &str) -> bool {
        let is_peer = lock(&self.0).address_of(to).is_some();
        if is_peer {
            lock(&self.0).bodies.insert((to.clone(), sha256.to_owned()));
            self.queue_item(to, OutboxItem::Body(sha256.to_owned()));
        }
        is_peer
    }

    fn withdraw_body(&self, sha256: &str) {
        let is_it = |queue_item: &OutboxItem| matches!(queue_item, OutboxItem::Body(waiting) if waiting == sha256);
        let mut outbox = lock(&self.0);
        outbox.waiting.retain(|(_, queue_item)| !is_it(queue_item));
        outbox.bodies.retain(|(_, waiting)| waiting != sha256);
    }

    fn silent_for(&self, _: &NodeId) -> Option<Duration> {
        Some(Duration::ZERO)
    }

    fn suspend(&self) {
        let mut outbox = lock(&self.0);
        outbox.bodies.clear();
        let SimulatedOutbox { waiting, appends_out, .. } = &mut *outbox;
        waiting.retain(|(to, queue_item)| {
            if matches!(queue_item, OutboxItem::Append(..)) {
                appends_out.remove(to);
            }
            matches!(queue_item, OutboxItem::Message(..) | OutboxItem::Probe)
        });
    }

    fn probe(&self, to: &NodeId) {
        self.queue_item(to, OutboxItem::Probe);
    }

    fn status(&self) -> Vec<PeerStatus> {
        Vec::new()
    }

    fn stop(&mut self) {}
}

/// A sender: its node id, index in the simulation and incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) id: NodeId,
    pub(super) place: usize,
    pub(super) life: u64,
}

/// A node's whole database.
#[derive(Clone)]
pub(super) struct FullSnapshot {
    pub(super) term: Term,
    pub(super) last: EntryId,
    pub(super) membership: String,
    pub(super) settings: Vec<u8>,
    pub(super) bytes: Arc<[u8]>,
}

/// The payload of a message.
#[derive(Clone)]
pub(super) enum Packet {
    Message(Message, Index),
    Append {
        append: Append,
        entries: Vec<Entry>,
        membership_index: Index,
    },
    FullSnapshot(FullSnapshot),
    Body {
        sha256: String,
        bytes: Arc<[u8]>,
        before: Option<Box<Packet>>,
    },
    /// Completes a message or append request, with or without a response.
    Answer {
        message: Option<Message>,
        is_append: bool,
    },
    BodyHeld(String),
    BodyLost(String),
    Probe,
    SnapshotTaken(EntryId),
    Removed(Index),
    Lost {
        is_append: bool,
        is_snapshot: bool,
        is_refused: bool,
    },
}

/// A message in flight.
pub(super) struct InFlight {
    pub(super) due: u64,
    pub(super) from: Endpoint,
    pub(super) to: NodeId,
    /// The destination address of a request.
    pub(super) address: Option<String>,
    /// The exact recipient of a response.
    pub(super) back: Option<Endpoint>,
    pub(super) packet: Packet,
}
