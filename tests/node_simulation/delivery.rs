//! Delivers messages between simulated nodes, in place of the real transport.
//!
//! Each packet gets a random delay and may be dropped. As in the real transport, the sender of a
//! failed request learns of the failure: immediately if the connection is refused, and otherwise
//! after a timeout. An entry may refer to a detached body (a large payload that is stored outside
//! the log), which is then transferred before the entry.

use std::io::Write as _;

use super::network::{Endpoint, FullSnapshot, InFlight, OutboxItem, Packet};
use super::node::{ELECTION, Node, RunningNode, WaitingPeer, read_body};
use super::world::World;
use crate::common::os::lock;
use crate::common::util::hex;
use crate::replication::raft::{Message, NodeId, Payload};
use crate::replication::storage::bodies::{Body, Staging};
use crate::replication::transport::{
    Events as _, Inbox as _, Known, ReceivedSnapshot, ReplySlot, body_needed, heads,
};

/// Timeout in milliseconds for an unanswered append. `MESSAGE_MAX` applies to small messages.
const APPEND_MAX: u64 = 8_000;
const MESSAGE_MAX: u64 = 100;

impl World {
    /// Sends a request. A request that is hit by a fault is either dropped or delayed for long.
    pub(super) fn send(&mut self, mut flight: InFlight) {
        flight.due = self.now + self.random.between(0, 10);
        if self.random.chance(self.plan.drops) {
            self.count("messages lost");
            let is_only_delayed = self.random.chance(500);
            if !is_only_delayed {
                let packet = lost(&flight.packet, false);
                let from = Endpoint { id: flight.to, index: usize::MAX, boot_count: 0 };
                self.reply_after(&from, &flight.from, packet, ELECTION);
                return;
            }
            flight.due += self.random.between(0, 2 * ELECTION);
        }
        self.flights.push(flight);
    }

    pub(super) fn reply(&mut self, from: &Endpoint, to: &Endpoint, packet: Packet) {
        self.reply_after(from, to, packet, 0);
    }

    /// Schedules a response for the node that sent the request. It is dropped if that node restarts
    /// in the meantime.
    fn reply_after(&mut self, from: &Endpoint, to: &Endpoint, packet: Packet, after: u64) {
        let due = self.now + after + self.random.between(0, 10);
        let (from, to, back) = (from.clone(), to.id.clone(), Some(to.clone()));
        self.flights.push(InFlight { due, from, to, address: None, back, packet });
    }

    pub(super) fn deliver(&mut self) {
        let now = self.now;
        let due: Vec<InFlight> = self.flights.extract_if(.., |flight| flight.due <= now).collect();
        for flight in due {
            self.arrive(flight);
        }
    }

    fn arrive(&mut self, flight: InFlight) {
        let Some(target) = self.target_of(&flight) else { return };
        let due = self.nodes[target].paused_until.max(self.nodes[target].deaf_until);
        if due > self.now {
            self.flights.push(InFlight { due, ..flight });
            return;
        }
        self.enter(target);
        self.receive(target, flight);
    }

    /// Returns the node that receives this message. If a request cannot be delivered, schedules the
    /// failure for its sender and returns `None`.
    fn target_of(&mut self, flight: &InFlight) -> Option<usize> {
        if let Some(back) = &flight.back {
            let node = &self.nodes[back.index];
            return (node.boot_count == back.boot_count && node.running.is_some())
                .then_some(back.index);
        }
        let has_address = |node: &Node| Some(&node.address) == flight.address.as_ref();
        let target = self.nodes.iter().position(has_address);
        let is_cut = target.is_some_and(|target| self.cut.contains(&(flight.from.index, target)));
        let endpoint = target.and_then(|target| self.nodes[target].endpoint());
        let is_blocked =
            is_cut || (self.finds_peers && target.is_some_and(|at| self.refuses(at, flight)));
        if endpoint.is_some_and(|endpoint| endpoint.id == flight.to) && !is_blocked {
            return target;
        }
        let is_refused = !is_cut && target.is_some_and(|at| self.nodes[at].running.is_none());
        let from = Endpoint { id: flight.to.clone(), index: usize::MAX, boot_count: 0 };
        let after = if is_refused { 0 } else { ELECTION };
        self.reply_after(&from, &flight.from, lost(&flight.packet, is_refused), after);
        None
    }

    fn receive(&mut self, at: usize, flight: InFlight) {
        let now = self.now;
        let InFlight { from, to, packet, .. } = flight;
        let receiver = self.nodes[at].endpoint().expect("it runs");
        let running = self.nodes[at].running.as_mut().expect("it runs");
        let inbox = &running.inbox;
        if let Packet::Message(_, index, _) | Packet::Append { membership_index: index, .. } =
            &packet
            && let Known::Removed { index } = inbox.knows(&from.id, *index)
        {
            self.reply(&receiver, &from, lost(&packet, false));
            return self.reply(&receiver, &from, Packet::Removed(index));
        }
        match packet {
            Packet::Message(message, _, tag) => {
                let expects_reply = matches!(
                    message.payload,
                    Payload::PreVote { .. } | Payload::Vote { .. } | Payload::Heartbeat { .. }
                );
                let (sender, answer) = ReplySlot::open();
                inbox.deliver(from.id.clone(), message, Vec::new(), tag, sender);
                if expects_reply {
                    let until = now + MESSAGE_MAX;
                    running.waiting_peers.push(WaitingPeer {
                        peer: from,
                        answer,
                        until,
                        is_append: false,
                    });
                }
            }
            Packet::Append { append, entries, membership_index, tag } => {
                if let Some(digest) = body_needed(&**inbox, &running.log, &entries) {
                    let before = Packet::Append { append, entries, membership_index, tag };
                    return self.send_body(&from, to, &hex::encode(&digest), before);
                }
                let heads = heads(&**inbox, &entries).expect("members can be read");
                let crate::replication::raft::Append { term, prev, commit, round, .. } = append;
                let payload = Payload::Append { prev, entries: heads, commit, round };
                let (sender, answer) = ReplySlot::open();
                let message = Message { term, payload };
                inbox.deliver(from.id.clone(), message, entries, tag, sender);
                let until = now + APPEND_MAX;
                running.waiting_peers.push(WaitingPeer {
                    peer: from,
                    answer,
                    until,
                    is_append: true,
                });
            }
            Packet::Body { sha256, bytes, before } => {
                running.receive_body(&sha256, &bytes);
                self.count("bodies handed over");
                self.reply(&receiver, &from, Packet::BodyHeld(sha256));
                if let Some(before) = before {
                    let (address, back, packet) = (None, Some(receiver), *before);
                    self.flights.push(InFlight { due: now, from, to, address, back, packet });
                }
            }
            Packet::FullSnapshot(copy) => {
                let last = copy.last;
                running.receive_snapshot(&from, copy);
                self.count("copies of the database sent");
                self.reply(&receiver, &from, Packet::SnapshotTaken(last));
            }
            answer => running.receive_answer(&from, answer),
        }
    }

    /// Transfers a body that an append needs before the append is delivered.
    fn send_body(&mut self, from: &Endpoint, to: NodeId, sha256: &str, before: Packet) {
        let sender = &self.nodes[from.index];
        let has_not_restarted = sender.boot_count == from.boot_count;
        let body = if has_not_restarted { sender.running.as_ref() } else { None };
        let bytes = body.and_then(|running| read_body(&*running.body_refs, sha256));
        let receiver = Endpoint { id: to.clone(), index: usize::MAX, boot_count: 0 };
        let Some(bytes) = bytes else {
            let packet = lost(&before, false);
            return self.reply(&receiver, from, packet);
        };
        let address =
            sender.running.as_ref().and_then(|running| lock(&running.outbox).address_of(&to));
        let packet =
            Packet::Body { sha256: sha256.to_owned(), bytes, before: Some(Box::new(before)) };
        let from = from.clone();
        self.flights.push(InFlight { due: self.now + 5, from, to, address, back: None, packet });
    }
}

impl RunningNode {
    /// Handles the response to a request of this node.
    fn receive_answer(&self, from: &Endpoint, answer: Packet) {
        let inbox = &self.inbox;
        match answer {
            Packet::Answer { message, is_append } => {
                if let Some((message, tag)) = message {
                    inbox.received(&from.id, message, tag);
                }
                if is_append {
                    self.append_ended(&from.id);
                }
            }
            Packet::Lost { is_append, is_snapshot, is_refused } => {
                if is_append {
                    self.append_ended(&from.id);
                }
                if is_snapshot {
                    inbox.snapshot_ended(&from.id, None);
                }
                inbox.unreachable(&from.id, is_refused);
            }
            Packet::BodyHeld(sha256) => {
                lock(&self.outbox).bodies.remove(&(from.id.clone(), sha256.clone()));
                inbox.body_held(&from.id, &sha256);
            }
            Packet::BodyLost(sha256) => {
                let mut outbox = lock(&self.outbox);
                let body = (from.id.clone(), sha256);
                if outbox.bodies.contains(&body) {
                    outbox.waiting.push((body.0, OutboxItem::Body(body.1)));
                }
            }
            Packet::SnapshotTaken(last) => inbox.snapshot_ended(&from.id, Some(last)),
            Packet::Removed(index) => inbox.removed(&from.id, index),
            // A liveness probe needs no further handling.
            _ => {}
        }
    }

    fn receive_body(&self, sha256: &str, bytes: &[u8]) {
        if !self.inbox.holds_body(sha256) {
            let body = self.store(bytes, Staging::finish);
            assert_eq!(body.sha256, sha256, "it is what was held");
            self.inbox.body_received(body.path, sha256, body.bytes).expect("it can be kept");
        }
    }

    fn receive_snapshot(&self, from: &Endpoint, copy: FullSnapshot) {
        let FullSnapshot { term, tag, last, membership, settings, bytes } = copy;
        let Body { sha256, bytes, path } = self.store(&bytes, Staging::finish_apart);
        let snapshot = ReceivedSnapshot { last, membership, settings, path, bytes, sha256 };
        let (sender, _answer) = ReplySlot::open();
        self.inbox.snapshot_received(from.id.clone(), term, snapshot, tag, sender);
    }

    fn store(&self, bytes: &[u8], finish: impl FnOnce(Staging) -> std::io::Result<Body>) -> Body {
        let mut staging = self.body_refs.bodies.stage().expect("a body can be begun");
        staging.write_all(bytes).expect("a body can be written");
        finish(staging).expect("a body can be kept")
    }
}

/// Returns the failure that the sender sees instead of a response.
fn lost(packet: &Packet, is_refused: bool) -> Packet {
    if let Packet::Body { sha256, before: None, .. } = packet {
        return Packet::BodyLost(sha256.clone());
    }
    let is_append = matches!(packet, Packet::Append { .. })
        || matches!(packet, Packet::Body { before: Some(_), .. });
    Packet::Lost { is_append, is_snapshot: matches!(packet, Packet::FullSnapshot(_)), is_refused }
}
