//! The network of the Raft simulation, which drops, duplicates, delays and reorders packets, and
//! cuts links.

use std::collections::BTreeSet;

use super::super::message::{Message, Payload};
use super::super::provenance::ProvenanceTag;
use super::super::types::NodeId;
use super::ancestry::SenderLog;
use super::machine::{Entry, Machine};
use super::world::{Event, World};

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all packets are messages")]
pub(super) enum Packet {
    Message(Envelope),
    Body(u64),
}

/// A Raft message with the entries or the snapshot (`state`) that it carries.
#[derive(Clone, Debug)]
pub(super) struct Envelope {
    pub(super) message: Message,
    pub(super) tag: ProvenanceTag,
    pub(super) entries: Vec<Entry>,
    pub(super) state: Option<Box<Machine>>,
    /// Only the invariants read this.
    pub(super) sender: SenderLog,
}

/// The links that are cut, as pairs of the sending and the receiving machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Cuts(pub(super) BTreeSet<(usize, usize)>);

impl World {
    pub(super) fn envelope(&self, from: &NodeId, to: &NodeId, message: Message) -> Envelope {
        let node = &self.nodes[from];
        let prev = match message.payload {
            Payload::Append { prev, .. } => Some(prev),
            _ => None,
        };
        let tag = node.core.as_ref().expect("it sends").tag_for(to, message.term, prev);
        let sender = SenderLog { last: node.last, applied: node.state.serial };
        Envelope { message, tag, entries: Vec::new(), state: None, sender }
    }

    /// Sends or drops a packet. Returns whether it may arrive.
    #[expect(clippy::needless_pass_by_value, reason = "what is sent is gone; there may be copies")]
    pub(super) fn send(&mut self, from: &NodeId, to: &NodeId, packet: Packet) -> bool {
        let (Some(sender), Some(receiver)) = (self.nodes.get(from), self.nodes.get(to)) else {
            return false;
        };
        let link = (sender.machine, receiver.machine);
        self.count("messages");
        if self.cuts.0.contains(&link) {
            self.count("cut off");
            return false;
        }
        if !self.is_healing && self.random.chance(self.plan.drops) {
            self.count("dropped");
            return false;
        }
        let is_bulk = matches!(&packet, Packet::Message(envelope) if envelope.state.is_some());
        let mut copies = 1;
        if !self.is_healing && self.random.chance(self.plan.duplicates) {
            self.count("doubled");
            copies = 2;
        }
        for _ in 0..copies {
            let mut delay = self.random.between(1, if is_bulk { 300 } else { 60 });
            if !self.is_healing && self.random.chance(self.plan.delays) {
                self.count("delayed");
                delay = self.random.below(5 * self.plan.timeout());
            }
            let (from, to, packet) = (from.clone(), to.clone(), packet.clone());
            self.schedule(delay, Event::Deliver { from, to, packet });
        }
        true
    }

    /// Cuts links in one of several patterns that are known to expose bugs.
    pub(super) fn partition(&mut self) {
        let machines = self.machines.len();
        let chosen = self.any_machine();
        let mut cuts = BTreeSet::new();
        let shape = self.random.below(7);
        for from in 0..machines {
            for to in (0..machines).filter(|to| *to != from) {
                let is_cut = match shape {
                    // One machine is isolated, cannot receive, or cannot send.
                    0 => from == chosen || to == chosen,
                    1 => to == chosen,
                    2 => from == chosen,
                    // Two halves.
                    3 => (from <= chosen) != (to <= chosen),
                    // A star around one machine.
                    4 => from != chosen && to != chosen,
                    // A chain.
                    5 => from.abs_diff(to) > 1,
                    _ => self.random.chance(400),
                };
                if is_cut {
                    cuts.insert((from, to));
                }
            }
        }
        self.count(
            ["isolated", "deaf", "dumb", "halves", "one sees all", "chain", "any links"]
                [super::random::to_usize(shape)],
        );
        if self.random.chance(300) {
            // Cut the links one by one and restore them in a different order.
            self.count("swizzled");
            let timeout = self.plan.timeout();
            for cut in cuts {
                let begin = self.random.below(2 * timeout);
                let end = begin + self.random.below(4 * timeout);
                self.schedule(begin, Event::Cut(cut));
                self.schedule(end, Event::Reconnect(cut));
            }
            return;
        }
        self.cuts.0 = cuts;
        let length = self.random.below(6 * self.plan.timeout());
        self.schedule(length, Event::ReconnectAll);
    }
}
