//! The simulated cluster and the main loop of the node simulation.
//!
//! Each step advances the clock by a few milliseconds, gives every node a turn, delivers the
//! messages that are due, and lets the clients act. All nodes share one thread, so `World::enter`
//! must install a node's clock and free disk space before that node's code runs. `World::run`
//! injects faults for the time that the plan specifies, and then requires the cluster to converge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::TryRecvError;

use super::calls::CallNetwork;
use super::clients::Clients;
use super::cluster_state::StateClients;
use super::corruption::{LogLoss, SparePages};
use super::invariants::Invariants;
use super::network::{InFlight, Packet};
use super::node::{ELECTION, Node, WaitingPeer};
use super::plan::FaultPlan;
use super::random::{Random, to_usize};
use super::transactions::Transactions;
use crate::common::os::lock;
use crate::common::os::simulated::{self, Machine};
use crate::node::cluster::changes::ChangeRequest;
use crate::node::messages::ConsensusEvent;
use crate::replication::raft::Index;

/// Milliseconds between two ticks of a node.
const TICK: u64 = ELECTION / 20;

/// Milliseconds within which the cluster must converge once the faults have stopped.
const HEAL_MAX: u64 = 180_000;

/// The Unix time at which a run begins.
const EPOCH: u64 = 1_700_000_000;

/// The full state of one simulation run.
pub(super) struct World {
    pub(super) random: Random,
    pub(super) plan: FaultPlan,
    pub(super) now: u64,
    begin: Instant,
    pub(super) nodes: Vec<Node>,
    /// The time at which each stopped node starts again.
    pub(super) starts: BTreeMap<usize, u64>,
    pub(super) flights: Vec<InFlight>,
    /// Pairs of nodes whose link is cut.
    pub(super) cut: BTreeSet<(usize, usize)>,
    pub(super) call_network: Arc<CallNetwork>,
    /// Whether the nodes join by themselves, so that there may be several clusters. Set in the runs
    /// of `incidents`.
    pub(super) finds_peers: bool,
    pub(super) heals_at: u64,
    pub(super) clients: Clients,
    pub(super) state_clients: Option<StateClients>,
    pub(super) transactions: Transactions,
    /// No backup begins before this time.
    pub(super) backs_up_at: u64,
    /// The highest log index seen so far.
    pub(super) last: Index,
    pub(super) spares: Arc<SparePages>,
    pub(super) log_loss: LogLoss,
    pub(super) invariants: Invariants,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

impl Drop for World {
    fn drop(&mut self) {
        // Close the nodes' files while the simulated machine is still installed.
        (0..self.nodes.len()).for_each(|at| self.transactions.cut_off(at));
        lock(&self.call_network.nodes).clear();
        self.nodes.clear();
        simulated::set(None);
    }
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        simulated::seed(seed);
        let mut random = Random::new(seed);
        let plan = FaultPlan::draw(&mut random);
        // The clocks agree, or they differ by seconds, by hours or by a year.
        let spread = [1, 30, 7_200, 365 * 86_400][to_usize(seed % 4)];
        let mut clocks = Random::new(!seed);
        let call_network = Arc::default();
        let nodes = (0..plan.nodes).map(|at| Node::new(at, clocks.below(spread), &call_network));
        let nodes = nodes.collect();
        let clients = Clients::new(plan.large);
        Self {
            random,
            now: 0,
            // Start in the future, so that no real `Instant` is later than simulated time.
            begin: Instant::now() + Duration::from_secs(3_600),
            nodes,
            starts: (0..plan.nodes).map(|at| (at, 0)).collect(),
            plan,
            flights: Vec::new(),
            cut: BTreeSet::new(),
            call_network,
            finds_peers: false,
            heals_at: 0,
            clients,
            state_clients: None,
            transactions: Transactions::new(seed),
            backs_up_at: 0,
            last: 0,
            spares: Arc::default(),
            log_loss: None,
            invariants: Invariants::default(),
            counts: BTreeMap::new(),
        }
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    /// Switches this thread to the simulated machine of one node.
    pub(super) fn enter(&self, at: usize) {
        let node = &self.nodes[at];
        let since = node.running.as_ref().and_then(|running| running.waits_for_disk_since);
        simulated::DISK_STALL.set(Duration::from_millis(since.map_or(0, |since| self.now - since)));
        simulated::set(Some(Machine {
            now: self.begin + Duration::from_millis(self.now),
            wall_clock: Duration::from_secs(EPOCH + node.clock_offset)
                + Duration::from_millis(self.now),
            free_bytes: node.free_bytes,
        }));
    }

    /// Runs until all faults are over and the cluster has healed.
    pub(super) fn run(&mut self) {
        while self.now < self.plan.length {
            self.step();
            self.inject_faults();
        }
        self.cut.clear();
        for node in &mut self.nodes {
            (node.free_bytes, node.sync_time, node.paused_until) = (u64::MAX, 0, 0);
        }
        self.starts.values_mut().for_each(|at| *at = 0);
        (self.plan.drops, self.plan.statements) = (0, 0);
        let until = self.now + HEAL_MAX;
        while !self.is_healed() {
            assert!(self.now < until, "no healing: {}", self.describe());
            self.step();
        }
        for node in &self.nodes {
            self.invariants.audit(node, &self.clients);
        }
        *self.counts.entry("rows acknowledged").or_default() += self.clients.rows;
        *self.counts.entry("restores").or_default() += self.clients.loads;
        *self.counts.entry("states compared").or_default() += self.invariants.compared;
    }

    /// Whether there is a leader and all nodes are members with the same applied index.
    fn is_healed(&self) -> bool {
        let mut ends = BTreeSet::new();
        let mut leads = false;
        for node in &self.nodes {
            let Some(running) = &node.running else { return false };
            let shared = &running.parts.handle.channels().shared;
            let raft = shared.consensus.raft();
            let is_member = raft.membership.members.len() == self.nodes.len();
            let all_vote = raft.membership.members.values().all(|member| member.is_voter);
            if !is_member || !all_vote || shared.writer.disk().applied.index != raft.last.index {
                return false;
            }
            leads |= shared.consensus.is_leading();
            ends.insert(raft.last);
        }
        let is_idle = self.clients.is_idle()
            && self.transactions.waiting() == 0
            && self.state_clients.as_ref().is_none_or(StateClients::is_idle);
        leads && ends.len() == 1 && self.clients.has_table() && is_idle
    }

    pub(super) fn describe(&self) -> String {
        let describe = |node: &Node| {
            let Some(running) = &node.running else { return "down".to_owned() };
            let shared = &running.parts.handle.channels().shared;
            let raft = shared.consensus.raft();
            format!(
                "{} term {} last {:?} commit {} applied {} voters {} of {} fault {:?}",
                raft.role,
                raft.term,
                raft.last,
                raft.commit,
                shared.writer.disk().applied.index,
                raft.membership.voters(),
                raft.membership.members.len(),
                running.parts.handle.health().fault().or_else(|| running
                    .parts
                    .handle
                    .health()
                    .superseded())
            )
        };
        let nodes: Vec<String> = self.nodes.iter().map(describe).collect();
        let (clients, open) = (self.clients.describe(), self.transactions.waiting());
        format!("{}\n{clients}, and {open} transactions\n{:?}", nodes.join("\n"), self.plan)
    }

    pub(super) fn step_nodes(&mut self) {
        self.now += self.random.between(1, 8);
        let due: Vec<usize> =
            self.starts.iter().filter(|(_, at)| **at <= self.now).map(|(at, _)| *at).collect();
        for at in due {
            self.starts.remove(&at);
            self.enter(at);
            let started = self.nodes[at].start(self.now, &self.spares);
            started.unwrap_or_else(|error| panic!("node {at} does not start: {error}"));
        }
        let first = to_usize(self.random.below(self.nodes.len() as u64));
        for step in 0..self.nodes.len() {
            self.turn((first + step) % self.nodes.len());
        }
        self.deliver();
    }

    fn step(&mut self) {
        self.step_nodes();
        let at = to_usize(self.random.below(self.nodes.len() as u64));
        self.enter(at);
        let is_over = self.now >= self.plan.length && self.clients.has_table();
        if !is_over && self.random.chance(150) {
            self.clients.send_request(&mut self.nodes[at], &mut self.random, self.plan.loads);
        }
        for running in self.nodes.iter().filter_map(|node| node.running.as_ref()) {
            let last = running.parts.consensus.last();
            self.last = self.last.max(last.expect("it runs"));
        }
        self.clients.poll(&self.nodes, self.last);
        if self.random.chance(3) {
            self.nodes.iter().for_each(|node| self.invariants.audit(node, &self.clients));
        }
        self.change_state(at);
        self.admit_missing_node(at);
        self.transact();
    }

    /// Steps a node's consensus thread, links, pending responses and writer.
    fn turn(&mut self, at: usize) {
        self.enter(at);
        let now = self.now;
        let node = &mut self.nodes[at];
        let Some(running) = &mut node.running else { return };
        if node.paused_until > now {
            return;
        }
        if self.random.chance(800) {
            let ticks = now >= running.next_tick;
            if ticks {
                running.next_tick = now + TICK;
            }
            running.parts.consensus.turn(ticks);
        }
        let mut answers = Vec::new();
        running.waiting_peers.retain(|peer| match peer.answer.try_recv() {
            Ok((message, tag)) => {
                answers.push((peer.peer.clone(), Some((message, Some(tag))), peer.is_append));
                false
            }
            Err(TryRecvError::Empty) if now < peer.until => true,
            Err(_) => {
                answers.push((peer.peer.clone(), None, peer.is_append));
                false
            }
        });
        let endpoint = node.endpoint().expect("it runs");
        let random = &mut self.random;
        let flights = node.flush_outbox(now, || random.chance(700));
        for flight in flights {
            self.send(flight);
        }
        for (peer, message, is_append) in answers {
            self.reply(&endpoint, &peer, Packet::Answer { message, is_append });
        }
        self.writer_turn(at);
        if !self.finds_peers {
            self.back_up(at);
        }
    }

    fn writer_turn(&mut self, at: usize) {
        let now = self.now;
        let node = &mut self.nodes[at];
        let running = node.running.as_mut().expect("it runs");
        if running.busy_until > now {
            if running.is_amid_statement {
                running.parts.writer.save_meanwhile();
            }
            return;
        }
        let was_busy = std::mem::take(&mut running.busy_until) > 0;
        if !was_busy && node.sync_time > 0 && running.parts.writer.has_messages() {
            running.busy_until = now + self.random.between(1, node.sync_time);
            running.is_amid_statement = false;
            running.waits_for_disk_since = Some(now);
            return;
        }
        if !was_busy && self.random.below(1_000_000) < self.plan.statements {
            running.busy_until = now + self.random.between(1, 15 * ELECTION);
            running.is_amid_statement = true;
            self.count("long statements");
            return;
        }
        running.waits_for_disk_since = None;
        simulated::DISK_STALL.set(Duration::ZERO);
        let is_killed = now < self.plan.length
            && self.random.below(1_000_000) < self.plan.kills * self.plan.torn / 100;
        let kill_after = is_killed.then(|| self.random.between(1, 12));
        let file = running.parts.handle.readers().path();
        let is_killed = self.nodes[at].writer_turn(kill_after);
        if !self.finds_peers {
            self.invariants.check(&self.nodes[at], &file);
        }
        if is_killed {
            self.count("kills amid a write");
            self.kill(at);
        }
        self.check_state(at);
    }

    pub(super) fn kill(&mut self, at: usize) {
        self.invariants.forget(at);
        self.transactions.cut_off(at);
        let endpoint = self.nodes[at].endpoint().expect("it runs");
        let running = self.nodes[at].running.as_mut().expect("it runs");
        let healed = running.parts.handle.repairs().pages_healed();
        for WaitingPeer { peer, is_append, .. } in std::mem::take(&mut running.waiting_peers) {
            let packet = Packet::Lost { is_append, is_snapshot: false, is_refused: true };
            self.reply(&endpoint, &peer, packet);
        }
        *self.counts.entry("pages healed").or_default() += healed;
        self.nodes[at].kill();
        let pause = self.random.between(1, 4 * ELECTION);
        self.starts.insert(at, self.now + pause);
    }

    /// Occasionally sends the leader a join request for a running node that is not a member.
    fn admit_missing_node(&mut self, leader: usize) {
        if !self.random.chance(20) {
            return;
        }
        let Some(running) = &self.nodes[leader].running else { return };
        let handle = &running.parts.handle;
        if !handle.channels().shared.consensus.is_leading() {
            return;
        }
        let members = handle.channels().shared.consensus.raft().membership.members;
        for node in &self.nodes {
            let Some(other) = &node.running else { continue };
            let member = other.parts.consensus.own_member();
            let member = member.expect("it runs");
            if members.get(&member.id).is_none_or(|listed| listed.node_id() != member.node_id()) {
                let request = ChangeRequest::Join { member, cluster: None, may_replace: true };
                let (reply, _) = oneshot::channel();
                handle
                    .channels()
                    .events
                    .send(ConsensusEvent::Change { request, reply })
                    .expect("it runs");
                return;
            }
        }
    }
}
