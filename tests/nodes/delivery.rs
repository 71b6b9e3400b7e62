//! Message delivery between simulated nodes.

use std::io::Write as _;

use crossbeam_channel::bounded;

use super::network::{Copy, Flight, Said, Speaker, Wish};
use super::node::{Asker, ELECTION, Node, Running, read_body};
use super::world::World;
use crate::hex;
use crate::os::lock;
use crate::raft::{Message, NodeId, Payload};
use crate::storage::bodies::{Body, Staging};
use crate::transport::{Events as _, Inbox as _, Known, ReceivedSnapshot, body_needed, heads};

/// Timeout in milliseconds for an unanswered append. `MESSAGE_MAX` applies to small messages.
const APPEND_MAX: u64 = 8_000;
const MESSAGE_MAX: u64 = 100;

impl World {
    pub(super) fn send(&mut self, mut flight: Flight) {
        flight.due = self.now + self.random.between(0, 10);
        if self.random.chance(self.plan.drops) {
            self.count("messages lost");
            let is_kept = self.random.chance(500);
            if !is_kept {
                let said = lost(&flight.said, false);
                let from = Speaker { id: flight.to, place: usize::MAX, life: 0 };
                self.reply_after(&from, &flight.from, said, ELECTION);
                return;
            }
            flight.due += self.random.between(0, 2 * ELECTION);
        }
        self.flights.push(flight);
    }

    pub(super) fn reply(&mut self, from: &Speaker, to: &Speaker, said: Said) {
        self.reply_after(from, to, said, 0);
    }

    /// Schedules a response to the incarnation of the node that sent the request.
    fn reply_after(&mut self, from: &Speaker, to: &Speaker, said: Said, after: u64) {
        let due = self.now + after + self.random.between(0, 10);
        let (from, to, back) = (from.clone(), to.id.clone(), Some(to.clone()));
        self.flights.push(Flight { due, from, to, address: None, back, said });
    }

    pub(super) fn deliver(&mut self) {
        let now = self.now;
        let due: Vec<Flight> = self.flights.extract_if(.., |flight| flight.due <= now).collect();
        for flight in due {
            self.arrive(flight);
        }
    }

    fn arrive(&mut self, flight: Flight) {
        let Some(target) = self.target_of(&flight) else { return };
        let due = self.nodes[target].paused_until.max(self.nodes[target].deaf_until);
        if due > self.now {
            self.flights.push(Flight { due, ..flight });
            return;
        }
        self.enter(target);
        self.hear(target, flight);
    }

    /// Returns the node that receives this message, if any.
    fn target_of(&mut self, flight: &Flight) -> Option<usize> {
        if let Some(back) = &flight.back {
            let node = &self.nodes[back.place];
            return (node.life == back.life && node.running.is_some()).then_some(back.place);
        }
        let at = |node: &Node| Some(&node.address) == flight.address.as_ref();
        let target = self.nodes.iter().position(at);
        let is_cut = target.is_some_and(|target| self.cut.contains(&(flight.from.place, target)));
        let speaker = target.and_then(|target| self.nodes[target].speaker());
        let is_shut =
            is_cut || (self.finds_peers && target.is_some_and(|at| self.refuses(at, flight)));
        if speaker.is_some_and(|speaker| speaker.id == flight.to) && !is_shut {
            return target;
        }
        let is_refused = !is_cut && target.is_some_and(|at| self.nodes[at].running.is_none());
        let from = Speaker { id: flight.to.clone(), place: usize::MAX, life: 0 };
        let after = if is_refused { 0 } else { ELECTION };
        self.reply_after(&from, &flight.from, lost(&flight.said, is_refused), after);
        None
    }

    fn hear(&mut self, at: usize, flight: Flight) {
        let now = self.now;
        let Flight { from, to, said, .. } = flight;
        let own = self.nodes[at].speaker().expect("it runs");
        let running = self.nodes[at].running.as_mut().expect("it runs");
        let gate = &running.gate;
        if let Said::Message(_, index) | Said::Append { membership_index: index, .. } = &said
            && let Known::Removed { index } = gate.knows(&from.id, *index)
        {
            self.reply(&own, &from, lost(&said, false));
            return self.reply(&own, &from, Said::Removed(index));
        }
        match said {
            Said::Message(message, _) => {
                let asks = matches!(
                    message.payload,
                    Payload::PreVote { .. } | Payload::Vote { .. } | Payload::Heartbeat { .. }
                );
                let (sender, answer) = bounded(1);
                gate.deliver(from.id.clone(), message, Vec::new(), sender);
                if asks {
                    let until = now + MESSAGE_MAX;
                    running.askers.push(Asker { who: from, answer, until, is_append: false });
                }
            }
            Said::Append { append, entries, membership_index } => {
                if let Some(digest) = body_needed(&**gate, &running.log, &entries) {
                    let before = Said::Append { append, entries, membership_index };
                    return self.hand_over(&from, to, &hex::encode(&digest), before);
                }
                let heads = heads(&**gate, &entries).expect("members can be read");
                let crate::raft::Append { term, prev, commit, round, .. } = append;
                let payload = Payload::Append { prev, entries: heads, commit, round };
                let (sender, answer) = bounded(1);
                gate.deliver(from.id.clone(), Message { term, payload }, entries, sender);
                let until = now + APPEND_MAX;
                running.askers.push(Asker { who: from, answer, until, is_append: true });
            }
            Said::Body { sha256, bytes, before } => {
                running.take_body(&sha256, &bytes);
                self.count("bodies handed over");
                self.reply(&own, &from, Said::BodyHeld(sha256));
                if let Some(before) = before {
                    let (address, back, said) = (None, Some(own), *before);
                    self.flights.push(Flight { due: now, from, to, address, back, said });
                }
            }
            Said::Copy(copy) => {
                let last = copy.last;
                running.take_copy(&from, copy);
                self.count("copies of the database sent");
                self.reply(&own, &from, Said::CopyTaken(last));
            }
            answer => running.hear_answer(&from, answer),
        }
    }

    /// Transfers a body that an append needs before the append is delivered.
    fn hand_over(&mut self, from: &Speaker, to: NodeId, sha256: &str, before: Said) {
        let sender = &self.nodes[from.place];
        let is_there = sender.life == from.life;
        let body = if is_there { sender.running.as_ref() } else { None };
        let bytes = body.and_then(|running| read_body(&*running.claims, sha256));
        let own = Speaker { id: to.clone(), place: usize::MAX, life: 0 };
        let Some(bytes) = bytes else {
            let said = lost(&before, false);
            return self.reply(&own, from, said);
        };
        let address = sender.running.as_ref().and_then(|it| lock(&it.wishes).address_of(&to));
        let said = Said::Body { sha256: sha256.to_owned(), bytes, before: Some(Box::new(before)) };
        let from = from.clone();
        self.flights.push(Flight { due: self.now + 5, from, to, address, back: None, said });
    }
}

impl Running {
    /// Handles the response to a request of this node.
    fn hear_answer(&self, from: &Speaker, answer: Said) {
        let gate = &self.gate;
        match answer {
            Said::Answer { message, is_append } => {
                if let Some(message) = message {
                    gate.received(&from.id, message);
                }
                if is_append {
                    self.append_ended(&from.id);
                }
            }
            Said::Lost { is_append, is_copy, is_refused } => {
                if is_append {
                    self.append_ended(&from.id);
                }
                if is_copy {
                    gate.snapshot_ended(&from.id, None);
                }
                gate.unreachable(&from.id, is_refused);
            }
            Said::BodyHeld(sha256) => {
                lock(&self.wishes).bodies.remove(&(from.id.clone(), sha256.clone()));
                gate.body_held(&from.id, &sha256);
            }
            Said::BodyLost(sha256) => {
                let mut wishes = lock(&self.wishes);
                let body = (from.id.clone(), sha256);
                if wishes.bodies.contains(&body) {
                    wishes.waiting.push((body.0, Wish::Body(body.1)));
                }
            }
            Said::CopyTaken(last) => gate.snapshot_ended(&from.id, Some(last)),
            Said::Removed(index) => gate.removed(&from.id, index),
            // A liveness probe needs no further handling.
            _ => {}
        }
    }

    fn take_body(&self, sha256: &str, bytes: &[u8]) {
        if !self.gate.holds_body(sha256) {
            let body = self.store(bytes, Staging::finish);
            assert_eq!(body.sha256, sha256, "it is what was held");
            self.gate.body_received(body.path, sha256, body.bytes).expect("it can be kept");
        }
    }

    fn take_copy(&self, from: &Speaker, copy: Copy) {
        let Copy { term, last, membership, settings, bytes } = copy;
        let Body { sha256, bytes, path } = self.store(&bytes, Staging::finish_apart);
        let snapshot = ReceivedSnapshot { last, membership, settings, path, bytes, sha256 };
        let (sender, _answer) = bounded(1);
        self.gate.snapshot_received(from.id.clone(), term, snapshot, sender);
    }

    fn store(&self, bytes: &[u8], finish: impl FnOnce(Staging) -> std::io::Result<Body>) -> Body {
        let mut staging = self.claims.bodies.stage().expect("a body can be begun");
        staging.write_all(bytes).expect("a body can be written");
        finish(staging).expect("a body can be kept")
    }
}

/// Returns the failure that the sender sees instead of a response.
fn lost(said: &Said, is_refused: bool) -> Said {
    if let Said::Body { sha256, before: None, .. } = said {
        return Said::BodyLost(sha256.clone());
    }
    let is_append =
        matches!(said, Said::Append { .. }) || matches!(said, Said::Body { before: Some(_), .. });
    Said::Lost { is_append, is_copy: matches!(said, Said::Copy(_)), is_refused }
}
