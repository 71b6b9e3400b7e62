//! The driver of the Raft simulation. A Raft core does no I/O: it returns a `Ready` that lists what
//! to save, send and apply. This file does that work for a simulated node, in place of the real
//! consensus and writer threads.
//!
//! Messages are sent immediately. Disk writes are queued and complete after a random delay, and the
//! core learns of their completion later still. Entries are applied only after the writes of their
//! `Ready` and of all earlier ones are durable. Each step calls the checks in `invariants`.

use std::collections::BTreeMap;

use super::super::injected_bugs::{RaftBug, planted};
use super::super::message::{Content, Head, Message, Payload};
use super::super::provenance::Provenance;
use super::super::ready::{Append, Ready};
use super::super::types::{EntryId, EntryKind, Index, NodeId};
use super::disk::Write;
use super::linear::Answer;
use super::machine::Entry;
use super::network::{Envelope, Packet};
use super::node::Pending;
use super::world::{Event, World};

impl World {
    pub(super) fn deliver(&mut self, from: NodeId, to: NodeId, packet: Packet) {
        let now = self.now;
        let node = self.node(&to);
        if !node.is_up() {
            return;
        }
        if node.paused_until > now {
            let wait = node.paused_until - now;
            self.schedule(wait, Event::Deliver { from, to, packet });
            return;
        }
        let Envelope { mut message, tag, entries, state, sender } = match packet {
            Packet::Body(body) => {
                node.disk.bodies.insert(body);
                return;
            }
            Packet::Message(envelope) => envelope,
        };
        let snapshot = state.as_ref().map(|state| state.history.clone());
        let mut provenance = Provenance { tag, snapshot, ..Provenance::default() };
        if let Payload::Append { prev, entries: heads, .. } = &mut message.payload {
            // Accept an entry that refers to a detached body (a large payload that is sent
            // separately) only if the node has that body.
            let is_held = |entry: &Entry| {
                let body = entry.command.as_ref().and_then(|command| command.body);
                body.is_none_or(|body| node.disk.bodies.contains(&body))
            };
            let held = entries.iter().take_while(|entry| is_held(entry)).count();
            let lacks_body = held < entries.len() && !planted(RaftBug::BodyNotHeld);
            if lacks_body {
                heads.truncate(held);
                if held == 0 {
                    self.count("bodies missing");
                    return;
                }
            }
            provenance.noops =
                (prev.index + 1..).zip(entries.iter().map(|e| e.leadership)).collect();
            let placed = (prev.index + 1..).zip(entries);
            node.stash =
                placed.map(|(index, entry)| (EntryId { index, term: entry.term }, entry)).collect();
        }
        if let (Payload::Snapshot { last, .. }, Some(state)) = (&message.payload, state) {
            node.received.insert(*last, state);
        }
        self.note(|| format!("{from} -> {to} {} {:?} {tag}", message.term, message.payload));
        let core = self.node(&to).core();
        let known_fork = core.fork().cloned();
        let is_admitted = core.admit(&from, &message, &provenance);
        if core.fork() != known_fork.as_ref() {
            self.check_fork(&to, sender);
        }
        if is_admitted {
            self.check_reply(&to, &message, sender);
            let before = self.before_message(&to, &from, &message);
            self.node(&to).core().step_admitted(&from, message.clone(), &provenance);
            self.check_message(&to, &message, &before);
        }
        self.settle(&to);
    }

    /// Processes the core's `Ready` output until none is left.
    pub(super) fn settle(&mut self, id: &NodeId) {
        loop {
            if !self.nodes[id].is_up() {
                return;
            }
            self.check_core(id);
            self.leaderships += 1;
            let leadership = self.leaderships;
            self.node(id).core().set_next_leadership(leadership);
            let Some(ready) = self.node(id).core().take_ready() else { return };
            self.handle_ready(id, ready);
        }
    }

    fn handle_ready(&mut self, id: &NodeId, mut ready: Ready) {
        self.check_ready(id, &ready);
        let writes = self.writes(id, &mut ready);
        let node = self.node(id);
        let knows_of_failures = ready.failures >= node.failures;
        let core = node.core.as_ref().expect("it gave a ready");
        let pending = Pending {
            number: ready.number,
            writes,
            commit: ready.commit,
            once_durable: ready.commit_once_durable,
            configuration: core.configuration().clone(),
            term: core.term(),
        };
        let once_durable = pending.once_durable;
        if node.promised.as_ref().is_none_or(|(index, _)| *index < once_durable) {
            node.promised = Some((once_durable, pending.configuration.clone()));
        }
        // Discard writes that the core requested before it learned of a write failure.
        if knows_of_failures {
            node.queue.push_back(pending);
        }
        self.start_write(id);
        for call_id in ready.reads_refused {
            self.refused(call_id);
        }
        self.node(id).readable.extend(ready.reads);
        self.serve_reads(id);
        for (to, message) in ready.messages {
            self.check_promise(id, &to, &message);
            self.send(id, &to, Packet::Message(self.envelope(id, &to, message)));
        }
        for append in ready.appends {
            self.send_entries(id, append);
        }
        for to in ready.snapshots {
            self.send_snapshot(id, to);
        }
    }

    /// Converts a `Ready` into disk writes and updates the in-memory log.
    fn writes(&mut self, id: &NodeId, ready: &mut Ready) -> Vec<Write> {
        let mut writes = Vec::new();
        let node = self.nodes.get_mut(id).expect("it gave a ready");
        if let Some(install) = ready.install.take() {
            let state = node.received.get(&install.last).expect("the state came first").clone();
            node.log.clear();
            node.last = state.serial;
            writes.push(Write::Install(install.last, install.configuration, state));
        }
        if let Some(hard_state) = ready.hard_state.take() {
            writes.push(Write::HardState(hard_state));
        }
        let mut entries: BTreeMap<Index, Entry> = BTreeMap::new();
        for (at, kind) in &ready.entries {
            let point = node.core().history().point_at(at.index).expect("it is in the log");
            let leadership = point.leadership.unwrap_or_default();
            let proposed = node.log.get(&at.index).filter(|entry| entry.serial == 0);
            let received = node.stash.get(at);
            let mut entry = match kind {
                EntryKind::Noop => received
                    .filter(|entry| entry.leadership == leadership)
                    .cloned()
                    .unwrap_or(Entry { leadership, ..Entry::new(at.term, Content::Noop, None) }),
                EntryKind::Command | EntryKind::Membership => proposed
                    .or(received)
                    .unwrap_or_else(|| panic!("{id}: {at:?} is neither proposed nor received"))
                    .clone(),
            };
            let parent = self.ancestry.at(node.last, at.index - 1);
            if entry.serial == 0 {
                entry.serial = self.ancestry.create_after(parent);
            }
            let follows = self.ancestry.parent(entry.serial) == parent;
            assert!(follows, "{id} appends {at:?} to a log with another history");
            node.last = entry.serial;
            entries.insert(at.index, entry);
        }
        if let Some((first, _)) = ready.entries.first() {
            drop(node.log.split_off(&first.index));
            // Calls whose entries were replaced have an unknown outcome.
            let lost = node.waiting.split_off(&first.index);
            let (kept, lost): (Vec<_>, Vec<_>) =
                lost.into_iter().partition(|(index, (term, _))| {
                    entries.get(index).is_some_and(|e| e.term == *term)
                });
            node.waiting.extend(kept);
            node.log.extend(entries.clone());
            writes.extend(entries.into_iter().map(|(index, entry)| Write::Append(index, entry)));
            for (_, (_, call_id)) in lost {
                self.answer(id, call_id, Answer::Unknown);
            }
        }
        writes
    }

    /// Starts one disk write for all queued work.
    fn start_write(&mut self, id: &NodeId) {
        let now = self.now;
        while self.nodes[id].writing == 0 {
            let Some(pending) = self.nodes[id].queue.front() else { return };
            if pending.writes.is_empty() {
                let pending = self.node(id).queue.pop_front().expect("it was looked at");
                self.written(id, &pending);
                continue;
            }
            let count = self.nodes[id].queue.len() as u64;
            let batch = self.random.between(1, count);
            let slow = if self.plan.slow_disks && !self.is_healing { 400 } else { 20 };
            let delay = self.random.between(1, slow);
            let node = self.node(id);
            node.writing = super::random::to_usize(batch);
            let (boot_count, stalled) = (node.boot_count, node.stalled_until.saturating_sub(now));
            self.schedule(stalled + delay, Event::DiskDone { node: id.clone(), boot_count });
        }
    }

    pub(super) fn disk_done(&mut self, id: &NodeId) {
        let now = self.now;
        let node = self.node(id);
        let wait = node.stalled_until.max(node.paused_until).saturating_sub(now);
        let boot_count = node.boot_count;
        if wait > 0 {
            self.schedule(wait, Event::DiskDone { node: id.clone(), boot_count });
            return;
        }
        if node.full_until > now {
            node.queue.clear();
            node.writing = 0;
            node.failures += 1;
            self.note(|| format!("{id} could not write"));
            self.count("writes refused");
            let delay = self.random.below(30);
            self.schedule(delay, Event::WriteFailed { node: id.clone(), boot_count });
            return;
        }
        let batch: Vec<Pending> = node.queue.drain(..node.writing).collect();
        node.writing = 0;
        self.note(|| format!("{id} writes {batch:?}"));
        // One write, one sync.
        for pending in &batch {
            for write in pending.writes.clone() {
                self.write(id, write);
            }
        }
        self.check_disk(id);
        for pending in batch {
            self.written(id, &pending);
        }
        self.checkpoint(id);
        self.start_write(id);
    }

    fn write(&mut self, id: &NodeId, write: Write) {
        let node = self.nodes.get_mut(id).expect("it writes");
        if let Write::Install(last, _, state) = &write {
            let keeps = self.ancestry.contains(state.serial, node.state.serial);
            assert!(keeps, "{id} installs a snapshot that lacks what it has applied");
            node.state = (**state).clone();
            node.commit = node.commit.max(last.index);
        }
        node.disk.write(write);
    }

    /// Handles a `Ready` once it and all earlier ones are durable.
    fn written(&mut self, id: &NodeId, pending: &Pending) {
        if pending.number > 0 {
            let boot_count = self.nodes[id].boot_count;
            let delay = if self.random.chance(500) { 0 } else { self.random.below(40) };
            self.schedule(
                delay,
                Event::Saved { node: id.clone(), boot_count, number: pending.number },
            );
        }
        self.check_commit(id, pending);
        let node = self.node(id);
        node.commit = node.commit.max(pending.commit).max(pending.once_durable);
        self.apply(id);
    }

    /// Applies committed entries and responds to their clients.
    fn apply(&mut self, id: &NodeId) {
        loop {
            let node = self.nodes.get_mut(id).expect("it applies");
            let index = node.state.applied.index + 1;
            if index > node.commit {
                break;
            }
            let entry = node.disk.log.get(&index);
            let entry = entry.unwrap_or_else(|| panic!("{id} is to apply {index}, and lacks it"));
            let at = EntryId { index, term: entry.term };
            let follows = self.ancestry.parent(entry.serial) == node.state.serial;
            assert!(follows, "{id} applies {at:?} to a state with another history");
            let answer = node.state.apply(at, &entry.clone());
            let waiting = node.waiting.remove(&index);
            self.check_applied(id, at);
            if let Some((term, call_id)) = waiting {
                let answer = if term == at.term { answer } else { Answer::Unknown };
                self.answer(id, call_id, answer);
            }
        }
        self.serve_reads(id);
    }

    fn serve_reads(&mut self, id: &NodeId) {
        let node = self.node(id);
        let applied =
            if planted(RaftBug::ReadsTooEarly) { Index::MAX } else { node.state.applied.index };
        let (due, wait): (Vec<_>, Vec<_>) =
            node.readable.drain(..).partition(|(_, index)| *index <= applied);
        node.readable = wait;
        for (call_id, _) in due {
            let pending_key = self.clients.iter().find_map(|client| client.key_of(call_id));
            let Some(key) = pending_key else { continue };
            let value = self.nodes[id].state.registers.get(&key).copied();
            self.answer(id, call_id, Answer::Found(value));
        }
    }

    /// Occasionally makes the applied state durable and compacts the log.
    fn checkpoint(&mut self, id: &NodeId) {
        if !self.random.chance(self.plan.checkpoints) {
            return;
        }
        self.count("checkpoints");
        let trailing = self.plan.trailing;
        let node = self.node(id);
        let state = node.state.clone();
        let applied = state.applied.index;
        if !planted(RaftBug::CompactsTooEarly) {
            node.disk.checkpoint = state;
        }
        let Some(start) = node.disk.compact(applied, trailing) else { return };
        node.log = node.log.split_off(&(start.index + 1));
        node.compacted = Some(start);
        self.report_compaction(id);
        self.settle(id);
    }

    /// Reports a compaction to the core once its commit index covers the dropped entries.
    pub(super) fn report_compaction(&mut self, id: &NodeId) {
        let node = self.node(id);
        let commit = node.core().commit();
        if let Some(start) = node.compacted.take_if(|start| start.index <= commit) {
            node.core().compacted_to(start);
        }
    }

    /// Reports a failed write to the core.
    pub(super) fn write_failed(&mut self, id: &NodeId) {
        let node = self.node(id);
        node.log = node.disk.log.clone();
        node.last = node.disk.last_serial();
        let last = node.disk.last();
        let waiting = std::mem::take(&mut node.waiting);
        let (kept, lost): (BTreeMap<_, _>, BTreeMap<_, _>) =
            waiting.into_iter().partition(|(index, _)| *index <= last.index);
        node.waiting = kept;
        self.note(|| format!("{id} knows that it could not write behind {last:?}"));
        let node = self.node(id);
        let is_alone = node.core().configuration().members().count() == 1;
        if is_alone && node.leads() {
            let term = node.core().term();
            self.invariants.forget(term, last.index);
        }
        for (_, call_id) in lost.into_values() {
            self.answer(id, call_id, Answer::Unknown);
        }
        let node = self.node(id);
        node.core().append_failed(last);
        // The disk may still hold entries that the core replaced. The next append overwrites them.
        let end = node.core().last().index;
        drop(node.log.split_off(&(end + 1)));
        self.settle(id);
    }

    fn send_entries(&mut self, id: &NodeId, append: Append) {
        let batch = if self.is_healing { 100 } else { self.plan.batch };
        let node = self.node(id);
        let last = append.last.min(append.prev.index + batch);
        let wanted = append.prev.index + 1..=last;
        let entries: Vec<Entry> =
            wanted.clone().filter_map(|at| node.log.get(&at).cloned()).collect();
        let boot_count = node.boot_count;
        let to = append.to;
        let is_complete = entries.len() as u64 == last - append.prev.index;
        let bodies: Vec<u64> = entries
            .iter()
            .filter_map(|entry| entry.command.as_ref()?.body)
            .filter(|body| self.nodes.get(&to).is_some_and(|node| !node.disk.bodies.contains(body)))
            .collect();
        let mut is_sent = is_complete;
        if !is_complete {
            self.note(|| format!("{id} has only {} entries for {to} of {wanted:?}", entries.len()));
        }
        for body in bodies {
            self.count("bodies sent");
            is_sent &= self.send(id, &to, Packet::Body(body));
        }
        let heads = |entry: &Entry| Head { term: entry.term, content: entry.content.clone() };
        if is_complete {
            let (prev, commit, round) = (append.prev, append.commit, append.round);
            let heads = entries.iter().map(heads).collect();
            let payload = Payload::Append { prev, entries: heads, commit, round };
            let message = Message { term: append.term, payload };
            self.check_promise(id, &to, &message);
            let envelope = Envelope { entries, ..self.envelope(id, &to, message) };
            is_sent &= self.send(id, &to, Packet::Message(envelope));
        }
        // Report known delivery failures, and occasionally a false one.
        let reports_failure = !is_sent || self.random.chance(50);
        if reports_failure && self.node(id).reporting.insert(to.clone()) {
            let delay = self.random.between(1, self.plan.timeout());
            self.schedule(delay, Event::NotDelivered { node: id.clone(), boot_count, to });
        }
    }

    fn send_snapshot(&mut self, id: &NodeId, to: NodeId) {
        self.count("states sent");
        let node = self.node(id);
        let (boot_count, state) = (node.boot_count, node.state.clone());
        let core = node.core();
        let last = state.applied;
        let has_snapshot = core.is_leader() && last.index > 0;
        let message = Message {
            term: core.term(),
            payload: Payload::Snapshot { last, configuration: state.configuration.clone() },
        };
        let envelope = Envelope { state: Some(Box::new(state)), ..self.envelope(id, &to, message) };
        let is_sent = has_snapshot && self.send(id, &to, Packet::Message(envelope));
        let delay = self.random.between(1, self.plan.timeout());
        let sent = is_sent.then_some(last);
        self.schedule(delay, Event::StateSent { node: id.clone(), boot_count, to, sent });
    }
}
