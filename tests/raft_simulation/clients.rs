//! The clients of the Raft simulation. Each makes one call at a time (a read, write or
//! compare-and-swap of a register) and records the result in the history, which is checked for
//! linearizability at the end of the run.

use super::super::message::Content;
use super::super::types::NodeId;
use super::linear::{Answer, Call, Operation, check};
use super::machine::{Command, Entry};
use super::world::{Event, World};

#[derive(Clone, Debug)]
pub(super) struct Client {
    id: u64,
    /// The presumed leader.
    leader: Option<NodeId>,
    /// The pending call: its id, its operation, and the highest acknowledged index when it began.
    pending: Option<(u64, Operation, u64)>,
    calls: u64,
    /// The key and value of the last read.
    seen: Option<(u64, u64)>,
}

impl Client {
    pub(super) fn new(id: u64) -> Self {
        Self { id, leader: None, pending: None, calls: 0, seen: None }
    }

    /// Returns the key of call `call_id` if it is this client's pending call.
    pub(super) fn key_of(&self, call_id: u64) -> Option<u64> {
        let (_, operation, _) =
            self.pending.as_ref().filter(|(pending_id, ..)| *pending_id == call_id)?;
        Some(operation.key)
    }
}

impl World {
    pub(super) fn start_call(&mut self, number: usize) {
        if self.clients[number].pending.is_some() || self.is_quiet() {
            return;
        }
        let timeout = self.plan.timeout();
        let Some(to) = self.choose_node(number) else {
            self.schedule(timeout, Event::Client(number));
            return;
        };
        let client = &mut self.clients[number];
        client.calls += 1;
        let call_id = client.calls * 100 + client.id;
        let key = self.random.below(self.plan.keys);
        let drawn = self.random.below(5);
        // After the faults end, alternate writes and reads.
        let drawn = if self.is_healing { 4 * (self.clients[number].calls % 2) } else { drawn };
        let call = match drawn {
            0 | 1 => Call::Write(call_id),
            2 => match self.clients[number].seen {
                Some((seen_key, value)) if seen_key == key => Call::Cas(value, call_id),
                _ => Call::Write(call_id),
            },
            _ => Call::Read,
        };
        let client = self.clients[number].id;
        let begin = self.now;
        let answer = Answer::Unknown;
        let operation = Operation { client, key, call, answer, begin, end: 0 };
        let floor = self.invariants.acknowledged();
        self.clients[number].pending = Some((call_id, operation, floor));
        self.note(|| format!("client {client} asks {to}: {call:?} of {key} as {call_id}"));
        self.schedule(self.plan.timeout() * 3, Event::GiveUp { client: number, call_id });
        self.call(&to, call_id, key, call);
    }

    fn choose_node(&mut self, number: usize) -> Option<NodeId> {
        let hint = self.clients[number].leader.clone();
        if let Some(hint) = hint
            && self.nodes.get(&hint).is_some_and(super::node::Node::is_up)
            && self.random.chance(900)
        {
            return Some(hint);
        }
        let leaders = self.leaders();
        if self.random.chance(700) && !leaders.is_empty() {
            return self.random.pick(&leaders).cloned();
        }
        let up: Vec<NodeId> =
            self.machines.iter().filter(|id| self.nodes[*id].is_up()).cloned().collect();
        self.random.pick(&up).cloned()
    }

    fn call(&mut self, to: &NodeId, call_id: u64, key: u64, call: Call) {
        if call == Call::Read {
            self.node(to).core().read(call_id);
            self.settle(to);
            return;
        }
        let body = self.random.chance(self.plan.bodies).then_some(call_id);
        let node = self.nodes.get_mut(to).expect("it was chosen");
        let is_transferring = node.core().is_transferring();
        let Ok(id) = node.core().propose() else {
            self.refused(call_id);
            return;
        };
        assert!(!is_transferring, "{to} takes a command while it hands over");
        if let Some(body) = body {
            node.disk.bodies.insert(body);
        }
        let command = Some(Command { call_id, key, call, body });
        node.log.insert(id.index, Entry::new(id.term, Content::Command, command));
        node.waiting.insert(id.index, (id.term, call_id));
        self.settle(to);
        if super::planted(super::RaftBug::AcknowledgesProposed) {
            self.answer(to, call_id, Answer::Done);
        }
    }

    /// Records that a call was rejected and will never take effect.
    pub(super) fn refused(&mut self, call_id: u64) {
        self.invariants.refused(call_id);
        self.finish(call_id, None, None);
    }

    pub(super) fn answer(&mut self, from: &NodeId, call_id: u64, answer: Answer) {
        let applied = self.nodes[from].state.applied.index;
        let pending = self.clients.iter().filter_map(|client| client.pending.as_ref());
        for (_, operation, floor) in pending.filter(|(pending_id, ..)| *pending_id == call_id) {
            if operation.call == Call::Read && !self.has_restored_image {
                assert!(applied >= *floor, "{from} reads at {applied}, {floor} was acknowledged");
            }
        }
        if !matches!(answer, Answer::Unknown | Answer::Found(_)) {
            self.invariants.acknowledge(applied);
        }
        self.finish(call_id, Some(answer), Some(from));
    }

    pub(super) fn client_gives_up(&mut self, number: usize, call_id: u64) {
        if self.clients[number]
            .pending
            .as_ref()
            .is_some_and(|(pending_id, ..)| *pending_id == call_id)
        {
            self.count("unknown outcomes");
            self.finish(call_id, Some(Answer::Unknown), None);
        }
    }

    /// Ends a pending call and schedules the client's next one. `answer` is `None` for a rejected
    /// call, which is left out of the history.
    fn finish(&mut self, call_id: u64, answer: Option<Answer>, from: Option<&NodeId>) {
        let is_caller = |client: &Client| {
            client.pending.as_ref().is_some_and(|(pending_id, ..)| *pending_id == call_id)
        };
        let Some(number) = self.clients.iter().position(is_caller) else { return };
        let client = &mut self.clients[number];
        let Some((_, mut operation, _)) = client.pending.take() else { return };
        client.leader = from.cloned();
        if let Some(answer) = answer {
            operation.answer = answer;
            operation.end = self.now;
            if let Answer::Found(Some(value)) = answer {
                client.seen = Some((operation.key, value));
            }
            self.history.push(operation);
        }
        self.note(|| format!("{call_id} is answered: {answer:?}"));
        if answer.is_some_and(|answer| answer != Answer::Unknown) {
            self.count("calls answered");
        }
        let pause = self.random.between(1, self.plan.timeout());
        self.schedule(pause, Event::Client(number));
    }

    /// Asserts that the history is linearizable and that the healed cluster served reads and
    /// writes.
    pub(super) fn check_clients(&mut self, since: u64) {
        let is_fresh =
            |operation: &&Operation| operation.begin > since && operation.answer != Answer::Unknown;
        let fresh: Vec<&Operation> = self.history.iter().filter(is_fresh).collect();
        let writes = fresh.iter().filter(|operation| operation.call != Call::Read).count();
        assert!(writes > 0, "a healed cluster takes no writes");
        assert!(writes < fresh.len(), "a healed cluster serves no reads");
        if let Err(text) = check(&self.history) {
            panic!("{text}");
        }
    }
}
