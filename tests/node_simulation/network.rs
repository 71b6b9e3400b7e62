//! The packets of the simulated network, and each node's queue of outgoing items.
//!
//! `SimulatedLinks` replaces the real transport behind the `Outbound` trait, and only queues what
//! the node wants to send. `Node::flush_outbox` turns the queued items into packets, and `delivery`
//! delivers them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::os::lock;
use crate::replication::raft::{Append, EntryId, Index, Message, NodeId, ProvenanceTag, Term};
use crate::replication::storage::Entry;
use crate::replication::transport::{Outbound, PeerStatus};

/// An outgoing item, which a link thread would send in a real node.
pub(super) enum OutboxItem {
    Message(Message, Index, Option<ProvenanceTag>),
    Append(Append, Vec<Entry>, Index, Option<ProvenanceTag>),
    FullSnapshot(Term, Option<ProvenanceTag>),
    Body(String),
    Probe,
}

/// What a node has queued for its peers.
#[derive(Default)]
pub(super) struct SimulatedOutbox {
    pub(super) peers: Vec<(NodeId, String)>,
    pub(super) waiting: Vec<(NodeId, OutboxItem)>,
    /// Peers with an append in flight.
    pub(super) appends_out: BTreeSet<NodeId>,
    /// Detached bodies (large payloads stored outside the log) that are resent until the peer has
    /// stored them, by peer and SHA-256.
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

    fn send(&self, to: &NodeId, message: Message, membership_index: Index, tag: ProvenanceTag) {
        self.queue_item(to, OutboxItem::Message(message, membership_index, Some(tag)));
    }

    fn append(
        &self,
        append: Append,
        recent: Vec<Entry>,
        membership_index: Index,
        tag: ProvenanceTag,
    ) -> bool {
        let to = append.to.clone();
        let is_free = lock(&self.0).appends_out.insert(to.clone());
        if is_free {
            self.queue_item(&to, OutboxItem::Append(append, recent, membership_index, Some(tag)));
        }
        is_free
    }

    fn snapshot(&self, to: &NodeId, term: Term, _: Index, tag: ProvenanceTag) {
        lock(&self.0).waiting.retain(|(peer, queue_item)| {
            peer != to || !matches!(queue_item, OutboxItem::FullSnapshot(..))
        });
        self.queue_item(to, OutboxItem::FullSnapshot(term, Some(tag)));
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
        let is_withdrawn = |queue_item: &OutboxItem| matches!(queue_item, OutboxItem::Body(waiting) if waiting == sha256);
        let mut outbox = lock(&self.0);
        outbox.waiting.retain(|(_, queue_item)| !is_withdrawn(queue_item));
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

/// Identifies one run of a node, so that a response does not reach a node that has restarted since
/// the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) id: NodeId,
    /// The node's index in `World::nodes`.
    pub(super) index: usize,
    pub(super) boot_count: u64,
}

/// A node's whole database.
#[derive(Clone)]
pub(super) struct FullSnapshot {
    pub(super) term: Term,
    pub(super) tag: Option<ProvenanceTag>,
    pub(super) last: EntryId,
    pub(super) membership: String,
    pub(super) settings: Vec<u8>,
    pub(super) bytes: Arc<[u8]>,
}

/// The payload of a message.
#[derive(Clone)]
pub(super) enum Packet {
    Message(Message, Index, Option<ProvenanceTag>),
    Append {
        append: Append,
        entries: Vec<Entry>,
        membership_index: Index,
        tag: Option<ProvenanceTag>,
    },
    FullSnapshot(FullSnapshot),
    Body {
        sha256: String,
        bytes: Arc<[u8]>,
        /// The append that needs this body, and is delivered after it.
        before: Option<Box<Packet>>,
    },
    /// Completes a message or append request, with or without a response.
    Answer {
        message: Option<(Message, Option<ProvenanceTag>)>,
        is_append: bool,
    },
    BodyHeld(String),
    BodyLost(String),
    Probe,
    SnapshotTaken(EntryId),
    /// Informs the sender of a request that the entry with this index removed it from the cluster.
    Removed(Index),
    /// Informs the sender of a request that the request has failed.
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
