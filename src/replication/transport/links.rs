//! The outbound side of the transport: two connections per peer, each with its own thread.
//!
//! The *urgent* connection carries heartbeats and votes. The *bulk* connection carries appends,
//! snapshots and bodies (files that log entries refer to by SHA-256), so that a long transfer never
//! delays a heartbeat.
//!
//! The consensus thread calls the methods of `Links`, so they only queue work and never wait for a
//! peer. A full queue refuses or drops work, which Raft tolerates.
//!
//! The loop of the urgent thread is in this file too. It sends one message at a time, in order.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::bulk;
use super::contents::FrameContents;
use super::exchange::{OutboundState, PeerConnection, PeerReply};
use super::interfaces::{BodySource, Events, Outbound, PeerStatus, SnapshotSource};
use super::limits::{NAME_BYTES_MAX, SNAPSHOT_KEPT, STACK_BYTES, URGENT_PAUSE};
use super::local_node::LocalNode;
use super::peer::{Lane, Peer, QueuedAppend, QueuedMessage, QueuedSnapshot, Urgent};
use crate::common::os::{self, SpinWait};
use crate::common::stats::{self, Stat};
use crate::replication::raft::{Append, Index, Message, NodeId, Payload, ProvenanceTag, Term};
use crate::replication::storage::{Entry, Reader};

/// The request path for Raft messages.
pub(super) const MESSAGE_PATH: &str = "/raft/message";

/// The connections to all peers, and their threads. Dropping this value stops the threads.
pub struct Links {
    shared: Arc<OutboundState>,
    peers: BTreeMap<NodeId, Arc<Peer>>,
    /// Includes the threads of removed peers until they finish.
    threads: Vec<JoinHandle<()>>,
}

impl Links {
    /// Creates the outbound side with no peers.
    pub fn new(
        local: Arc<LocalNode>,
        log: Reader,
        source: Arc<dyn SnapshotSource>,
        bodies: Arc<dyn BodySource>,
        events: Arc<dyn Events>,
    ) -> Self {
        let epoch = AtomicU64::new(0);
        let shared = Arc::new(OutboundState { local, log, source, bodies, events, epoch });
        Self { shared, peers: BTreeMap::new(), threads: Vec::new() }
    }

    fn start(&mut self, id: &NodeId, address: &str) -> io::Result<Arc<Peer>> {
        let peer = Arc::new(Peer::new(id, address));
        // Thread names cannot contain NUL, and the system truncates them.
        let name: String = id.chars().filter(char::is_ascii_graphic).collect();
        for lane in [Lane::Urgent, Lane::Bulk] {
            let connection = PeerConnection::new(Arc::clone(&self.shared), Arc::clone(&peer), lane);
            let (name, work): (_, fn(PeerConnection)) = match lane {
                Lane::Urgent => (format!("now-{name}"), run_urgent),
                Lane::Bulk => (format!("bulk-{name}"), bulk::run),
            };
            let thread = os::spawn_with_stack(&name, STACK_BYTES, move || work(connection));
            self.threads.push(thread.inspect_err(|_| peer.stop())?);
        }
        Ok(peer)
    }

    /// Cancels queued appends, snapshots and bodies when this node stops leading. They produce no
    /// events, but an append in flight still reports its end.
    ///
    /// Call this before another leader's entries truncate the log. It discards any append that is
    /// being read from the log, which might otherwise include the new leader's entries.
    pub fn withdraw(&self) {
        self.withdraw_for(Duration::ZERO);
    }

    fn withdraw_for(&self, kept: Duration) {
        self.shared.epoch.fetch_add(1, Ordering::SeqCst);
        self.peers.values().for_each(|peer| peer.withdraw(kept));
    }
}

impl Outbound for Links {
    /// Sets the peers and their addresses, starting and stopping threads as needed. A removed peer
    /// produces no further events. This node's own ID is ignored.
    fn set_peers(&mut self, peers: &[(NodeId, String)]) {
        let mut wanted: BTreeMap<_, _> = peers.iter().map(|(id, address)| (id, address)).collect();
        wanted.retain(|id, _| *id != self.shared.local.id() && id.len() <= NAME_BYTES_MAX);
        let removed = self.peers.extract_if(.., |id, _| !wanted.contains_key(id));
        removed.for_each(|(_, peer)| peer.stop());
        self.threads.retain(|thread| !thread.is_finished());
        for (id, address) in wanted {
            match self.peers.get(id) {
                Some(peer) => peer.set_address(address),
                None => match self.start(id, address) {
                    Ok(peer) => drop(self.peers.insert(id.clone(), peer)),
                    // The next membership change or restart retries this.
                    Err(error) => {
                        log::error!("cannot start the connection threads for {id}: {error}");
                    }
                },
            }
        }
    }

    /// Queues a message on the urgent connection. A heartbeat replaces a queued heartbeat. A full
    /// queue drops its oldest message. An append or a snapshot makes the peer's thread panic.
    fn send(&self, to: &NodeId, message: Message, membership_index: Index, tag: ProvenanceTag) {
        if let Some(peer) = self.peers.get(to)
            && !peer.push(QueuedMessage { message, membership_index, tag })
        {
            stats::add(Stat::TransportDropped, 1);
        }
    }

    /// Queues an append. Returns false if one is still pending or the peer is unknown. `recent`
    /// holds entries directly after `prev`, which then need not be read from the log.
    fn append(
        &self,
        append: Append,
        recent: Vec<Entry>,
        membership_index: Index,
        tag: ProvenanceTag,
    ) -> bool {
        let Some(peer) = self.peers.get(&append.to) else { return false };
        let epoch = self.shared.epoch();
        peer.queue_append(QueuedAppend { append, recent, membership_index, tag, epoch })
    }

    /// Queues a snapshot transfer. `Events::snapshot_ended` reports its outcome.
    fn snapshot(&self, to: &NodeId, term: Term, membership_index: Index, tag: ProvenanceTag) {
        if let Some(peer) = self.peers.get(to) {
            let epoch = self.shared.epoch();
            peer.queue_snapshot(QueuedSnapshot { term, membership_index, tag, epoch });
        }
    }

    /// Queues a body ahead of its entry. The transfer is retried until the peer has the body or the
    /// body is withdrawn. Returns false if the peer is unknown or its queue is full.
    fn hand_body(&self, to: &NodeId, sha256: &str) -> bool {
        self.peers.get(to).is_some_and(|peer| peer.queue_body(sha256))
    }

    /// Cancels `hand_body` for this body on all peers.
    fn withdraw_body(&self, sha256: &str) {
        self.peers.values().for_each(|peer| peer.withdraw_body(sha256));
    }

    /// Like `withdraw`, but keeps an open snapshot for a while, so that it resumes on re-election.
    fn suspend(&self) {
        self.withdraw_for(SNAPSHOT_KEPT);
    }

    /// Time since this peer's last response; `None` if it has never responded.
    fn silent_for(&self, id: &NodeId) -> Option<Duration> {
        self.peers.get(id)?.silent_for()
    }

    /// Checks whether the peer's process is listening. `Events::unreachable` reports a failure.
    fn probe(&self, to: &NodeId) {
        if let Some(peer) = self.peers.get(to) {
            peer.request_probe();
        }
    }

    /// The status of each peer, sorted by ID.
    fn status(&self) -> Vec<PeerStatus> {
        self.peers.values().map(|peer| peer.status()).collect()
    }

    /// Aborts all requests and joins the threads.
    fn stop(&mut self) {
        self.peers.values().for_each(|peer| peer.stop());
        self.peers.clear();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                log::error!("a thread of a peer's connection panicked");
            }
        }
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Runs the send loop until the peer is removed or the transport stops.
fn run_urgent(mut connection: PeerConnection) {
    let mut spin = SpinWait::default();
    loop {
        match connection.peer.next_urgent(&mut spin) {
            Urgent::Send(queued) => send(&mut connection, queued),
            Urgent::Probe => connection.probe(),
            Urgent::Stop => return,
        }
    }
}

fn send(connection: &mut PeerConnection, queued: QueuedMessage) {
    let QueuedMessage { message, membership_index, tag } = queued;
    let is_heartbeat = matches!(message.payload, Payload::Heartbeat { .. });
    let envelope = connection.envelope(message.term, membership_index);
    let contents = FrameContents::Message(message.payload);
    connection.peer.count(|counters| counters.messages += 1);
    stats::add(Stat::TransportMessagesSent, 1);
    match connection.exchange(MESSAGE_PATH, &envelope, &contents, Some(tag)) {
        Ok(PeerReply::Message(reply, tag)) if !connection.peer.is_stopping() => {
            connection.shared.events.received(&connection.peer.id, reply, tag);
        }
        Ok(_) => {}
        Err(_) => {
            stats::add(Stat::FailedHeartbeats, is_heartbeat.into());
            connection.peer.pause(Lane::Urgent, URGENT_PAUSE);
        }
    }
}
