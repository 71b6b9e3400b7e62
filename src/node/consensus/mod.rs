//! The consensus state, which owns the Raft core and carries out its decisions.
//!
//! It must never touch a disk, wait for a socket or run SQL, so that votes and heartbeats continue
//! during a long statement. More of its methods are in `proposing` (client writes), `peers` (other
//! nodes), `reconfiguration` (membership), `handover` (leadership), `divergence` (a leader that
//! lacks committed entries) and `driver` (when ticks run).

mod addresses;
mod changing;
mod divergence;
mod handover;
mod peers;
mod proposing;
mod tracking;
mod turns;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};

use self::changing::Changes;
use self::divergence::LeaderCheck;
use self::handover::Yielding;
use self::peers::Peers;
use self::proposing::Placed;
use self::tracking::{Harmless, Memberships};
use super::board::Board;
use super::cluster::membership::{Member, id_of};
use super::directory::Directory;
use super::messages::{Append, Event, Order, Wires};
use super::requests::{AnswerReceiver, ProposeError};
use super::settings::{Settings, TICKS_PER_ELECTION, TICKS_PER_HEARTBEAT};
use crate::os;
use crate::raft::{Core, Index, NodeId, Ready, Role, Start, Term};
use crate::stats::{self, Stat};
use crate::transport::{Outbound, Own};

pub(super) use turns::{EventSender, Turns};

/// Ticks between losing leadership and failing the waiting callers. The next leader usually commits
/// their writes sooner, and then they get a normal response.
const GIVE_UP_TICKS: u32 = 20;

pub(super) struct Consensus {
    core: Core,
    events: Receiver<Event>,
    writer: Sender<Order>,
    board: Arc<Board>,
    memberships: Memberships,
    /// This node as configured at startup. The membership may have older addresses.
    own: Member,
    /// The membership was forced by `peers.json` and is not in the log yet.
    owes_members: bool,
    /// Foreign keys were requested at startup, and the database may not enforce them yet.
    wants_foreign_keys: bool,
    /// Starts at a random value and advances with each entry.
    seed: u64,
    tick: Duration,
    /// What this node shares with its transport.
    transport: Arc<Own>,
    links: Box<dyn Outbound>,
    peers: Peers,
    leader_check: LeaderCheck,
    changes: Changes,
    yielding: Yielding,
    state: BetweenTurns,
}

/// Working state kept between turns.
#[derive(Default)]
struct BetweenTurns {
    reads: BTreeMap<u64, Sender<Index>>,
    next_read: u64,
    harmless: Harmless,
    /// Bodies of the entries that the core has accepted and will list in its next `Ready`, in
    /// order.
    placed: VecDeque<Placed>,
    /// Index of the last entry that `propose_flags` proposed.
    introduced_at: Option<Index>,
    /// Receives the outcome of the request that `propose_flags` submitted.
    introduction: Option<AnswerReceiver>,
    /// When to fail the waiting callers after leadership was lost.
    gives_up_at: Option<Instant>,
    /// The `commit`, `commit_once_durable` and `failures` last sent to the writer.
    said: (Index, Index, u64),
    /// This node was the leader at the last `Ready`.
    has_led: bool,
    /// `ConsensusEvent::Stop` was received.
    is_over: bool,
    /// The consensus thread has started the links.
    is_running: bool,
    /// A repair waits for the leader's database. Nothing is applied meanwhile.
    awaits_copy: bool,
    published: Option<Published>,
    ticks: Ticks,
}

/// The schedule of the ticks.
#[derive(Default)]
struct Ticks {
    /// When the next tick is due. `None` before the first.
    next: Option<Instant>,
    /// The coming ticks that the thread sleeps through.
    slept: u32,
    /// Ticks since the last work.
    quiet: u32,
}

/// The values last published in the shared state.
#[derive(Clone, PartialEq, Eq)]
struct Published {
    term: Term,
    last: Index,
    commit: Index,
    is_leading: bool,
    is_candidate: bool,
    is_in_doubt: bool,
    leader: Option<NodeId>,
    membership: Index,
}

impl Consensus {
    fn new(
        directory: &mut Directory,
        settings: &Settings,
        wires: &Wires,
        events: Receiver<Event>,
        (transport, links): (Arc<Own>, Box<dyn Outbound>),
    ) -> Self {
        let core = core_of(directory);
        let standing = directory.machine.standing();
        // Entries that are not applied yet may change the setting.
        let enforces = standing.settings.foreign_keys && standing.applied == directory.log.last();
        wires.board.follow_time(if directory.clock > 0 { directory.clock } else { standing.clock });
        Self {
            core,
            events,
            writer: wires.orders.clone(),
            board: Arc::clone(&wires.board),
            seed: os::random_u64(),
            tick: settings.tick(),
            memberships: Memberships::new(std::mem::take(&mut directory.memberships)),
            own: settings.own_member(&directory.identity),
            transport,
            links,
            peers: Peers::default(),
            leader_check: LeaderCheck::new(
                Arc::clone(&wires.board),
                settings.tick(),
                directory.changed,
            ),
            changes: Changes::new(settings),
            owes_members: directory.owes_members,
            wants_foreign_keys: settings.foreign_keys && !enforces,
            yielding: Yielding::default(),
            state: BetweenTurns::default(),
        }
    }

    fn on_tick(&mut self) {
        self.core.saved(self.board.writer.saved());
        if self.board.successor.get().is_some() {
            self.core.set_removed(true);
        }
        self.leave_bad_disk();
        self.core.tick();
        self.poll_introduction();
        self.introduce();
        self.check_peers();
        self.changes.tick();
        self.go_on_with_changes();
        self.follow_priorities();
        if self.state.gives_up_at.is_some_and(|at| os::now() >= at) {
            self.state.gives_up_at = None;
            self.order(Order::GiveUp);
        }
    }

    fn step(&mut self, event: Event) {
        self.stir(&event);
        self.core.saved(self.board.writer.saved());
        match event {
            Event::Propose(proposal) => self.propose(proposal),
            Event::Place(proposal) => self.propose_as_is(proposal),
            Event::Read { reply } => {
                self.state.next_read += 1;
                self.state.reads.insert(self.state.next_read, reply);
                self.core.read(self.state.next_read);
            }
            Event::AppendFailed { last } => self.take_back(last),
            Event::BodyMissed => self.peers.end_append_requests(),
            Event::Compacted { start } => self.core.compacted_to(start),
            Event::Message(arrival) => self.receive(arrival),
            Event::Copy { from, term, copy, reply } => {
                self.receive_copy(&from, term, copy, reply);
                // There is one slot for a snapshot, and the next event may bring another.
                self.process_ready();
            }
            Event::AppendEnded { to } => self.core.not_delivered(&to),
            Event::CopyEnded { to, sent } => self.core.snapshot_ended(&to, sent),
            Event::Unreachable { from, is_refused } => self.lost_sight_of(&from, is_refused),
            Event::Removed { index } => self.removed(index),
            Event::HandBody { sha256, reply } => self.hand_body(sha256, reply),
            Event::KeepBody { sha256 } => self.keep_body(&sha256),
            Event::BodyHeld { by, sha256 } => self.body_held(by, &sha256),
            Event::Pulse { reply } => drop(reply.try_send(())),
            Event::Peers { reply } => self.show_peers(&reply),
            Event::Met { id, address } => self.met(&id, &address),
            Event::Change { request, reply } => self.change(request, reply),
            Event::Found { membership, reply } => self.found(membership, &reply),
            Event::AwaitCopy { is_awaited } => self.state.awaits_copy = is_awaited,
            Event::SendBody { to, sha256 } => drop(self.links.hand_body(&to, &sha256)),
            Event::SendCopy { to, reply } => self.send_copy(&to, &reply),
            Event::SetClockBack { reply } => self.set_clock_back(&reply),
            Event::StepDown { to, reply } => self.hand_over(to.as_deref(), reply),
            Event::Report { reply } => self.report(&reply),
            Event::Reported { from, report } => self.note_report(&from, report),
            Event::Restarted { id } => self.yielding.ranking.forget(&id),
            // Sync progress was already read above.
            Event::Saved | Event::Stop => {}
        }
    }

    /// Carries out the core's pending work and publishes the new state.
    fn process_ready(&mut self) {
        self.carry_out_all();
        let is_leading = self.core.is_established();
        let was_leading =
            self.state.published.as_ref().is_some_and(|published| published.is_leading);
        if is_leading && !was_leading {
            self.leader_check.stop_ignoring();
            self.board.set_inherited(self.core.commit());
            // Publish first, because the writer accepts requests only on a leader.
            self.publish_state(is_leading);
            self.introduce();
            self.carry_out_all();
        }
        match self.peers.forget_arrivals() {
            Some(copy) if self.state.awaits_copy => self.order(Order::Repair(copy)),
            Some(copy) => self.order(Order::Discard(copy.file)),
            None => {}
        }
        self.finish_changes();
        self.finish_transfer();
        let seen = Published {
            term: self.core.term(),
            last: self.core.last().index,
            commit: self.core.commit(),
            is_leading,
            is_candidate: !matches!(self.core.role(), Role::Follower { .. } | Role::Leader { .. }),
            is_in_doubt: self.core.is_in_doubt(),
            leader: self.core.leader().cloned(),
            membership: self.memberships.index(),
        };
        if self.state.published.as_ref() != Some(&seen) {
            self.announce(&seen, was_leading);
            self.state.published = Some(seen);
            self.publish_state(is_leading);
        }
        self.note_leader();
    }

    fn carry_out_all(&mut self) {
        while let Some(ready) = self.core.take_ready() {
            self.carry_out(ready);
        }
        // What is left was accepted in the turn in which the leadership was lost.
        self.refuse_placed(0, &ProposeError::NotLeader);
    }

    fn carry_out(&mut self, ready: Ready) {
        if !self.core.is_leader() && self.state.has_led {
            // Suspend before the log is truncated, or the links could send the replacing entries.
            self.links.suspend();
            // The callers see their channels close.
            self.peers.handing.clear();
            // An uncommitted entry for the flags may be lost, so repeat it when this node next
            // leads.
            self.state.introduced_at.take_if(|index| *index > self.core.commit());
        }
        self.state.has_led = self.core.is_leader();
        for (name, index) in ready.reads {
            if let Some(reply) = self.state.reads.remove(&name) {
                // The caller may have timed out.
                reply.try_send(self.state.harmless.before(index)).ok();
            }
        }
        for name in ready.reads_refused {
            // The caller sees its channel close.
            self.state.reads.remove(&name);
        }
        let install = ready.install.map(|install| self.install(install.last));
        let entries: Vec<_> =
            ready.entries.into_iter().map(|(id, kind)| self.entry(id, kind)).collect();
        self.note_members(&entries);
        let append = Append {
            number: ready.number,
            failures: ready.failures,
            hard_state: ready.hard_state,
            install,
            entries,
            commit: ready.commit,
            commit_once_durable: ready.commit_once_durable,
        };
        let said = (append.commit, append.commit_once_durable, append.failures);
        if append.number > 0 || said != self.state.said {
            self.state.said = said;
            self.order(Order::Append(append));
        }
        for (to, message) in ready.messages {
            self.send(&to, message);
        }
        for append in ready.appends {
            self.send_append(append);
        }
        for to in ready.snapshots {
            self.links.snapshot(&to, self.core.term(), self.memberships.index());
        }
    }

    /// Sends an order to the writer, which outlives this thread unless it exits the process.
    fn order(&self, order: Order) {
        drop(self.writer.send(order));
    }

    /// Whether this node leads, and has heard from the member within so many ticks.
    fn has_heard(&self, id: &NodeId, ticks: u32) -> bool {
        self.core.silent_ticks(id).is_some_and(|silent| silent < ticks)
    }

    fn announce(&mut self, seen: &Published, was_leading: bool) {
        if let Some(published) = &self.state.published
            && published.leader != seen.leader
            && seen.leader.is_some()
        {
            stats::add(Stat::LeaderChanges, 1);
        }
        let was_in_doubt = self.state.published.as_ref().is_some_and(|last| last.is_in_doubt);
        if seen.is_in_doubt && !was_in_doubt {
            log::warn!(
                "this node may have lost entries or a vote: it votes again once it has caught up \
                 with a leader, or has heard from all other voters; if one of them is gone for \
                 good and no leader is elected, run quorlite takeover on the node with most data"
            );
        } else if was_in_doubt && !seen.is_in_doubt {
            log::info!("this node lacks no entry any more, and votes again");
        }
        if seen.is_leading != was_leading {
            let role = if seen.is_leading { "now" } else { "no longer" };
            let (id, address) = (&self.own.id, &self.own.raft_address);
            log::info!("this node (ID={id}, addr={address}) is {role} Leader");
        }
        if was_leading && !seen.is_leading {
            self.state.gives_up_at = Some(os::now() + self.tick * GIVE_UP_TICKS);
        }
        if seen.is_leading {
            self.state.gives_up_at = None;
        }
    }

    /// Publishes the role, the last entry and the membership in the shared state.
    fn publish_state(&self, is_leading: bool) {
        let role = match self.core.role() {
            Role::Follower { .. } => "Follower",
            Role::PreCandidate { .. } | Role::Candidate { .. } => "Candidate",
            Role::Leader { .. } => "Leader",
        };
        if is_leading {
            self.board.set_catch_up_to(self.core.commit());
        }
        let latest = self.memberships.latest();
        // Do not report this node as leader until it knows the commit index.
        let leader = if self.core.is_leader() && !is_leading { None } else { self.core.leader() };
        let leader = leader.map(|node| id_of(node).to_owned());
        self.board.consensus.update_raft(is_leading, |view| {
            view.role = role;
            view.is_in_doubt = self.core.is_in_doubt();
            view.term = self.core.term();
            view.leader = leader;
            view.commit = self.core.commit();
            view.last = self.core.last();
            if view.membership_index != self.memberships.index() || view.membership != *latest {
                view.membership = latest.clone();
                view.membership_index = self.memberships.index();
            }
        });
    }
}

fn core_of(directory: &mut Directory) -> Core {
    Core::new(Start {
        id: directory.identity.node_id(),
        hard_state: directory.log.hard_state().clone(),
        log_start: directory.log.start(),
        terms: std::mem::take(&mut directory.terms),
        commit: directory.machine.applied().index,
        configurations: directory.configurations(),
        election_ticks: TICKS_PER_ELECTION,
        heartbeat_ticks: TICKS_PER_HEARTBEAT,
        seed: os::random_u64(),
    })
}
