//! The event loop of the Raft simulation.
//!
//! `World` holds all nodes and a queue of events that is ordered by simulated time. Handling one
//! event schedules further ones. Faults occur until `Event::Heal`, after which the cluster must
//! elect a leader and converge within fixed deadlines. An event for one node carries the node's
//! boot count, so that it is ignored if the node has restarted since.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use super::super::configuration::Configuration;
use super::super::core::Core;
use super::super::message::Content;
use super::super::types::{EntryId, HardState, NodeId};
use super::ancestry::Ancestry;
use super::clients::Client;
use super::disk::Disk;
use super::invariants::Invariants;
use super::linear::Operation;
use super::machine::{Entry, Machine};
use super::network::{Cuts, Packet};
use super::node::Node;
use super::plan::{IMAGES_FROM, Plan, TICK};
use super::random::{Random, chain};

/// Events remembered for the report of a failure.
const REMEMBERED: usize = 200;

/// Deadlines after the faults stop, in election timeouts. By the first, a leader must exist. At the
/// second, clients stop sending. By the third, all nodes must agree.
const HEALED_LEADER: u64 = 15;
const HEALED_QUIET: u64 = 22;
const HEALED_END: u64 = 30;

/// Number of events after which a run is considered endless.
const EVENTS_MAX: u64 = 1_000_000;

/// Terms that a healed cluster may take to settle.
const HEALED_TERMS: u64 = 6;

#[derive(Clone, Debug)]
pub(super) enum Event {
    Tick {
        node: NodeId,
        boot_count: u64,
    },
    Deliver {
        from: NodeId,
        to: NodeId,
        packet: Packet,
    },
    NotDelivered {
        node: NodeId,
        boot_count: u64,
        to: NodeId,
    },
    StateSent {
        node: NodeId,
        boot_count: u64,
        to: NodeId,
        sent: Option<EntryId>,
    },
    DiskDone {
        node: NodeId,
        boot_count: u64,
    },
    Saved {
        node: NodeId,
        boot_count: u64,
        number: u64,
    },
    WriteFailed {
        node: NodeId,
        boot_count: u64,
    },
    Restart {
        machine: usize,
    },
    Client(usize),
    GiveUp {
        client: usize,
        call_id: u64,
    },
    Operator,
    ChangeLeader,
    Fault(&'static str),
    Cut((usize, usize)),
    Reconnect((usize, usize)),
    ReconnectAll,
    Heal,
    HasLeader,
    /// Restarts a node after the last write. It must catch up without a further write.
    LastRestart,
}

/// Descriptions of the latest events, for the report of a failure.
pub(super) type EventLog = Rc<RefCell<VecDeque<String>>>;

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) now: u64,
    events: BTreeMap<(u64, u64), Event>,
    sequence: u64,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// Which node runs on each machine.
    pub(super) machines: Vec<NodeId>,
    pub(super) cuts: Cuts,
    /// Whether the faults have stopped.
    pub(super) is_healing: bool,
    pub(super) invariants: Invariants,
    pub(super) ancestry: Ancestry,
    /// Once this is set, only the invariants of `ancestry` and `images` hold.
    pub(super) has_restored_image: bool,
    /// The last leadership id that was handed out.
    pub(super) leaderships: u64,
    pub(super) clients: Vec<Client>,
    pub(super) history: Vec<Operation>,
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// A hash of all events so far.
    pub(super) trace: u64,
    event_log: Option<EventLog>,
    healed_at: u64,
    healed_term: u64,
}

impl World {
    pub(super) fn new(seed: u64, event_log: Option<EventLog>) -> Self {
        let mut random = Random::new(seed);
        let mut plan = Plan::draw(&mut random);
        if seed >= IMAGES_FROM {
            plan = plan.with_images(&mut random);
        }
        let mut world = Self {
            clients: (0..plan.clients).map(Client::new).collect(),
            plan,
            random,
            now: 0,
            events: BTreeMap::new(),
            sequence: 0,
            nodes: BTreeMap::new(),
            machines: Vec::new(),
            cuts: Cuts::default(),
            is_healing: false,
            invariants: Invariants::default(),
            ancestry: Ancestry::new(),
            has_restored_image: false,
            leaderships: 0,
            history: Vec::new(),
            counts: BTreeMap::new(),
            trace: 0,
            event_log,
            healed_at: 0,
            healed_term: 0,
        };
        world.bootstrap();
        world
    }

    /// Bootstraps the initial voters. The spare nodes start empty.
    fn bootstrap(&mut self) {
        let names: Vec<NodeId> = (0..self.plan.voters).map(|n| format!("{n}.0")).collect();
        let members = Configuration::new(names, []);
        let first = EntryId { term: 1, index: 1 };
        let serial = self.ancestry.create_after(0);
        let entry = Entry { serial, ..Entry::new(1, Content::Configuration(members), None) };
        let mut checkpoint = Machine::default();
        checkpoint.apply(first, &entry);
        self.invariants.bootstrap(first, &entry, checkpoint.digest);
        for machine in 0..super::random::to_usize(self.plan.voters + self.plan.spares) {
            let is_voter = (machine as u64) < self.plan.voters;
            let disk = match is_voter {
                false => Disk::default(),
                true => Disk {
                    hard_state: HardState { term: 1, vote: None },
                    log: BTreeMap::from([(1, entry.clone())]),
                    checkpoint: checkpoint.clone(),
                    ..Disk::default()
                },
            };
            let interval = if self.plan.is_uneven { self.random.between(50, 200) } else { TICK };
            let node = Node::new(machine, 0, interval, disk);
            self.machines.push(node.id.clone());
            let id = node.id.clone();
            self.nodes.insert(id.clone(), node);
            self.boot(&id);
        }
        self.plan_faults();
        for client in 0..self.clients.len() {
            self.schedule(1, Event::Client(client));
        }
        self.schedule(self.plan.length, Event::Heal);
    }

    pub(super) fn schedule(&mut self, delay: u64, event: Event) {
        self.sequence += 1;
        self.events.insert((self.now + delay, self.sequence), event);
    }

    /// Drops the packets from and to a node, whose connections have ended with its process.
    pub(super) fn drop_packets_of(&mut self, id: &NodeId) {
        self.events.retain(
            |_, event| !matches!(event, Event::Deliver { from, to, .. } if from == id || to == id),
        );
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    /// Records an event for the failure report, if recording is on.
    pub(super) fn note(&self, text: impl FnOnce() -> String) {
        if let Some(event_log) = &self.event_log {
            let mut event_log = event_log.borrow_mut();
            if event_log.len() >= REMEMBERED {
                event_log.pop_front();
            }
            event_log.push_back(format!("{:>8} {}", self.now, text()));
        }
    }

    /// Runs the simulation. Panics if an invariant is violated.
    pub(super) fn run(&mut self) {
        while let Some(((time, sequence), event)) = self.events.pop_first() {
            if self.healed_at > 0 && time > self.healed_at + HEALED_END * self.plan.timeout() {
                break;
            }
            assert!(sequence < EVENTS_MAX, "they talk for ever");
            self.now = time;
            self.trace = chain(chain(self.trace, time), sequence);
            self.handle_event(event);
        }
        if self.has_restored_image {
            self.check_agreement_or_report();
        } else {
            self.check_convergence();
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Tick { node, boot_count } => self.tick(&node, boot_count),
            Event::Deliver { from, to, packet } => self.deliver(from, to, packet),
            Event::NotDelivered { node, boot_count, to } => {
                if self.is_same_boot(&node, boot_count) {
                    self.node(&node).reporting.remove(&to);
                    self.node(&node).core().not_delivered(&to);
                    self.settle(&node);
                }
            }
            Event::StateSent { node, boot_count, to, sent } => {
                if self.is_same_boot(&node, boot_count) {
                    self.node(&node).core().snapshot_ended(&to, sent);
                    self.settle(&node);
                }
            }
            Event::DiskDone { node, boot_count } => {
                if self.is_same_boot(&node, boot_count) {
                    self.disk_done(&node);
                }
            }
            Event::Saved { node, boot_count, number } => {
                if self.is_same_boot(&node, boot_count) {
                    self.note(|| format!("{node} hears that {number} is saved"));
                    self.node(&node).core().saved(number);
                    self.report_compaction(&node);
                    self.settle(&node);
                }
            }
            Event::WriteFailed { node, boot_count } => {
                if self.is_same_boot(&node, boot_count) {
                    self.write_failed(&node);
                }
            }
            Event::Restart { machine } => self.restart(machine),
            Event::Client(client) => self.start_call(client),
            Event::GiveUp { client, call_id } => self.client_gives_up(client, call_id),
            Event::Operator => self.change_membership(),
            Event::ChangeLeader => self.change_leader(),
            Event::Fault(kind) => self.fault(kind),
            Event::Cut(link) => {
                if !self.is_healing {
                    self.cuts.0.insert(link);
                }
            }
            Event::Reconnect(link) => drop(self.cuts.0.remove(&link)),
            Event::ReconnectAll => self.cuts.0.clear(),
            Event::Heal => self.heal(),
            Event::HasLeader if self.has_restored_image => {}
            Event::HasLeader => self.check_leader(),
            Event::LastRestart => self.restart_follower(),
        }
    }

    /// Whether the node is up and has not restarted since `boot_count` was read.
    pub(super) fn is_same_boot(&self, id: &NodeId, boot_count: u64) -> bool {
        self.nodes.get(id).is_some_and(|node| node.boot_count == boot_count && node.is_up())
    }

    pub(super) fn node(&mut self, id: &NodeId) -> &mut Node {
        self.nodes.get_mut(id).expect("nodes stay, even dead ones")
    }

    pub(super) fn any_machine(&mut self) -> usize {
        super::random::to_usize(self.random.below(self.machines.len() as u64))
    }

    /// Whether the clients have stopped sending, near the end of the run.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_healing && self.now > self.healed_at + HEALED_QUIET * self.plan.timeout()
    }

    pub(super) fn boot(&mut self, id: &NodeId) {
        let seed = self.random.next();
        let plan = self.plan.clone();
        let node = self.node(id);
        node.boot(&plan, seed);
        let (boot_count, interval) = (node.boot_count, node.interval);
        let first = self.random.between(1, interval);
        self.note(|| format!("{id} starts"));
        self.schedule(first, Event::Tick { node: id.clone(), boot_count });
        self.settle(id);
    }

    fn tick(&mut self, id: &NodeId, boot_count: u64) {
        if !self.is_same_boot(id, boot_count) {
            return;
        }
        let now = self.now;
        let is_healing = self.is_healing;
        let node = self.node(id);
        let interval = if is_healing { TICK } else { node.interval };
        let paused = node.paused_until.saturating_sub(now);
        if paused > 0 {
            self.schedule(paused, Event::Tick { node: id.clone(), boot_count });
            return;
        }
        node.ticks += 1;
        node.core().tick();
        self.settle(id);
        self.check_contact(id);
        self.schedule(interval, Event::Tick { node: id.clone(), boot_count });
        self.rejoin_if_forked(id);
    }

    /// Ends all faults and restarts stopped nodes.
    fn heal(&mut self) {
        self.is_healing = true;
        self.healed_at = self.now;
        self.cuts.0.clear();
        let now = self.now;
        for node in self.nodes.values_mut() {
            node.paused_until = now;
            node.stalled_until = now;
            node.full_until = now;
        }
        for id in self.machines.clone() {
            if !self.node(&id).is_up() {
                self.boot(&id);
            }
        }
        self.healed_term = self.highest_term();
        self.schedule(HEALED_LEADER * self.plan.timeout(), Event::HasLeader);
        self.schedule((HEALED_QUIET + 3) * self.plan.timeout(), Event::LastRestart);
        self.schedule(1, Event::Operator);
        for client in 0..self.clients.len() {
            self.schedule(1, Event::Client(client));
        }
    }

    fn restart_follower(&mut self) {
        let machine = self.any_machine();
        let id = self.machines[machine].clone();
        if !self.nodes[&id].leads() && self.nodes[&id].is_up() {
            self.node(&id).crash(0);
            if self.plan.has_losses() {
                self.count("old images");
                self.lose_entries(&id);
            }
            self.boot(&id);
        }
    }

    fn highest_term(&self) -> u64 {
        self.nodes.values().filter_map(|node| node.core.as_ref()).map(Core::term).max().unwrap_or(0)
    }

    /// Returns all leaders, highest term first.
    pub(super) fn leaders(&self) -> Vec<NodeId> {
        let mut leaders: Vec<(u64, NodeId)> = Vec::new();
        for node in self.nodes.values().filter(|node| node.leads()) {
            let term = node.core.as_ref().map_or(0, Core::term);
            leaders.push((u64::MAX - term, node.id.clone()));
        }
        leaders.sort();
        leaders.into_iter().map(|(_, id)| id).collect()
    }

    fn check_leader(&mut self) {
        let leaders = self.leaders();
        assert!(!leaders.is_empty(), "no leader long after all faults have stopped");
        assert!(leaders.len() == 1, "leaders after all faults have stopped: {leaders:?}");
    }

    /// Asserts that all members have applied the same log and reached the same state.
    fn check_convergence(&mut self) {
        self.check_leader();
        let id = self.leaders()[0].clone();
        let leader = &self.nodes[&id];
        let core = leader.core.as_ref().expect("it leads");
        let expected = (core.last(), core.commit(), leader.state.applied, leader.state.digest);
        assert!(core.commit() == core.last().index, "{id} has not committed its whole log");
        let dead: BTreeSet<&NodeId> =
            self.nodes.values().filter(|node| node.is_dead).map(|node| &node.id).collect();
        for member in core.configuration().members().filter(|member| !dead.contains(member)) {
            let node = &self.nodes[member];
            let core = node.core.as_ref().expect("all run");
            let actual = (core.last(), core.commit(), node.state.applied, node.state.digest);
            assert!(
                actual == expected,
                "{member} has {actual:?}, and the leader {id} {expected:?}"
            );
            assert!(node.state.registers == leader.state.registers, "{member} differs from {id}");
        }
        let terms = self.highest_term() - self.healed_term;
        assert!(terms <= HEALED_TERMS, "{terms} terms after all faults have stopped");
        self.check_clients(self.healed_at + HEALED_LEADER * self.plan.timeout());
    }
}
