//! Owns the Raft core and carries out its decisions.
//!
//! The core (`raft::Core`) is a pure state machine. `Consensus` feeds it ticks, peer messages and
//! proposals. It then takes each `Ready` (the core's list of pending work), passes the entries to
//! the writer thread, passes the messages to the links (the connections to the peers), and
//! publishes the node's role in `SharedState`.
//!
//! All of this runs under one lock. The holder of that lock must never touch a disk, wait for a
//! socket or run SQL, so that votes and heartbeats continue during a long statement.
//!
//! `Consensus` itself only connects the core with the parts below. This file dispatches its events
//! and ticks, and four modules have its other methods:
//!
//! | module | purpose |
//! |---|---|
//! | `proposing` | how a proposal becomes an entry, and when it is committed; start here |
//! | `driver` | the thread and the lock |
//! | `peers` | messages from other nodes |
//! | `own_entries` | entries that the leader proposes by itself |
//!
//! Each part keeps its state private, and does not know `Consensus`:
//!
//! | modules | state |
//! |---|---|
//! | `accepted`, `arrivals` | proposed and received entries that wait for a `Ready` |
//! | `writer_queue`, `links`, `addresses` | the ways to the writer thread and to the peers |
//! | `page_chain` | the checksum that the next page changes must start from |
//! | `reads` | reads that wait for their read index |
//! | `body_transfers` | large payloads that are replicated outside the log |
//! | `memberships`, `reconfiguration`, `removal` | the members, and their changes |
//! | `leadership_transfer`, `draining`, `fitness` | giving up the leadership |
//! | `divergence` | peers whose logs contradict this node's |
//! | `flags`, `clock_watch` | command-line flags and clock steps that belong in the log |
//! | `role`, `progress` | what is published about this node and about its followers |
//! | `ticks` | the schedule of the ticks |

mod accepted;
mod addresses;
mod arrivals;
mod body_transfers;
mod clock_watch;
mod divergence;
mod draining;
mod driver;
mod fitness;
mod flags;
mod leadership_transfer;
mod links;
mod memberships;
mod own_entries;
mod page_chain;
mod peers;
mod progress;
mod proposing;
mod reads;
mod reconfiguration;
mod removal;
mod role;
#[cfg(test)]
mod tests;
mod ticks;
mod writer_queue;

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};

use self::accepted::AcceptedEntries;
use self::arrivals::Arrivals;
use self::body_transfers::BodyTransfers;
use self::clock_watch::ClockWatch;
use self::divergence::DivergenceGuard;
use self::draining::RequestHold;
use self::fitness::Fitness;
use self::flags::StartupFlags;
use self::leadership_transfer::{Candidates, LeaderTransfer};
use self::links::PeerLinks;
use self::memberships::Memberships;
use self::page_chain::PendingPages;
use self::reads::WaitingReads;
use self::reconfiguration::ChangeQueue;
use self::removal::OwnRemoval;
use self::role::RoleWatch;
use self::ticks::Ticks;
use self::writer_queue::WriterQueue;
use super::cluster::changes::ReapAfter;
use super::cluster::membership::{Member, Membership};
use super::directory::DataDirectory;
use super::joining::leave;
use super::messages::{ConsensusEvent, NodeChannels, WriterMessage};
use super::settings::{Settings, TICKS_PER_ELECTION, TICKS_PER_HEARTBEAT};
use super::shared::SharedState;
use crate::common::os;
use crate::replication::raft::{Core, Index, Start};
use crate::replication::transport::{LocalNode, Outbound};

pub(super) use driver::{ConsensusDriver, EventSender};

/// The Raft core, and the parts that connect it to the writer thread and to the peers.
pub(super) struct Consensus {
    core: Core,
    events: Receiver<ConsensusEvent>,
    writer: WriterQueue,
    shared: Arc<SharedState>,
    /// The identity and state that this node shares with its transport.
    transport: Arc<LocalNode>,
    /// This node as configured at startup. The membership may have older addresses.
    own_member: Member,
    /// The source of the random seeds in entries. Starts at a random value and advances with each
    /// entry.
    seed: u64,
    ticks: Ticks,
    role: RoleWatch,
    accepted: AcceptedEntries,
    arrivals: Arrivals,
    pending_pages: PendingPages,
    reads: WaitingReads,
    peers: PeerLinks,
    bodies: BodyTransfers,
    divergence: DivergenceGuard,
    memberships: Memberships,
    changes: ChangeQueue,
    removal: OwnRemoval,
    transfer: LeaderTransfer,
    hold: RequestHold,
    fitness: Fitness,
    flags: StartupFlags,
    clock_watch: ClockWatch,
    /// This node was the leader at the last `Ready`.
    has_led: bool,
    /// `ConsensusEvent::Stop` was received.
    is_stopped: bool,
    /// The consensus thread has started the links.
    is_running: bool,
    /// A repair is waiting for the leader's snapshot. No entry is applied in the meantime.
    awaits_snapshot: bool,
}

impl Consensus {
    fn new(
        directory: &mut DataDirectory,
        settings: &Settings,
        channels: &NodeChannels,
        events: Receiver<ConsensusEvent>,
        network: (Arc<LocalNode>, Box<dyn Outbound>),
    ) -> Self {
        let core = build_core(directory);
        let applied_state = directory.machine.applied_state();
        // Entries that are not applied yet may change the setting.
        let enforces =
            applied_state.settings.foreign_keys && applied_state.applied == directory.log.last();
        channels.shared.follow_time(if directory.clock > 0 {
            directory.clock
        } else {
            applied_state.clock
        });
        let (own_member, cluster) = (settings.local_member(&directory.identity), &settings.cluster);
        let (voters, replicas) = (cluster.reap_voters_after, cluster.reap_replicas_after);
        let memberships = std::mem::take(&mut directory.memberships);
        let channels = (events, channels.writer_queue.clone(), Arc::clone(&channels.shared));
        Self {
            divergence: DivergenceGuard::new(directory.changed),
            changes: ChangeQueue::new(own_member.node_id(), ReapAfter { voters, replicas }),
            removal: OwnRemoval::new(cluster.stops_when_removed, leave::path(&settings.directory)),
            flags: StartupFlags::new(
                directory.has_unlogged_membership,
                settings.foreign_keys && !enforces,
            ),
            ..Self::idle(core, own_member, memberships, settings.tick(), channels, network)
        }
    }

    /// Creates a state in which nothing is pending and no optional behaviour is configured.
    fn idle(
        core: Core,
        own_member: Member,
        memberships: Vec<(Index, Membership)>,
        tick: Duration,
        (events, writer, shared): (
            Receiver<ConsensusEvent>,
            Sender<WriterMessage>,
            Arc<SharedState>,
        ),
        (transport, links): (Arc<LocalNode>, Box<dyn Outbound>),
    ) -> Self {
        Self {
            core,
            events,
            writer: WriterQueue::new(writer),
            transport,
            seed: os::random_u64(),
            ticks: Ticks::new(tick),
            role: RoleWatch::new(tick),
            accepted: AcceptedEntries::default(),
            arrivals: Arrivals::default(),
            pending_pages: PendingPages::default(),
            reads: WaitingReads::default(),
            peers: PeerLinks::new(links),
            bodies: BodyTransfers::new(own_member.node_id()),
            divergence: DivergenceGuard::default(),
            memberships: Memberships::new(memberships),
            changes: ChangeQueue::new(own_member.node_id(), ReapAfter::default()),
            removal: OwnRemoval::default(),
            transfer: LeaderTransfer::new(own_member.node_id(), Arc::clone(&shared), tick),
            hold: RequestHold::new(Arc::clone(&shared), tick),
            fitness: Fitness::new(own_member.node_id(), tick),
            flags: StartupFlags::new(false, false),
            clock_watch: ClockWatch::default(),
            has_led: false,
            is_stopped: false,
            is_running: false,
            awaits_snapshot: false,
            own_member,
            shared,
        }
    }

    /// Passes to the core what other threads have published: how much of the log is synced, and
    /// whether a takeover (a manual failover) or a fork has stopped this node.
    ///
    /// This runs before every event, because an idle leader sleeps through its ticks, and a node
    /// that knows of a takeover must not accept another entry.
    fn read_shared_state(&mut self) {
        self.core.saved(self.shared.writer.saved());
        let is_stopped =
            self.shared.successor.get().is_some() || self.shared.fork_stop.edit().is_some();
        self.core.set_removed(is_stopped || self.removal.is_reported());
    }

    fn on_tick(&mut self) {
        // Whoever sees a forked node here also sees the stop that it may have caused.
        self.core.forget_commit_of(&self.shared.forked_nodes.get());
        self.read_shared_state();
        let (is_repairing, transfer) = (self.awaits_snapshot, &self.transfer);
        self.fitness.step_down_if_unfit(&mut self.core, &self.shared, is_repairing, |id| {
            transfer.distrusts_log(id)
        });
        self.core.tick();
        self.watch_clock();
        self.flags.poll_answer();
        self.propose_flags();
        self.check_peers();
        self.changes.tick();
        self.advance_changes();
        self.transfer_when_drained();
        self.transfer.follow_priorities(&mut self.core, &mut self.hold, self.memberships.latest());
        if self.role.take_give_up() {
            self.writer.send(WriterMessage::GiveUp);
        }
    }

    fn step(&mut self, event: ConsensusEvent) {
        self.run_skipped_ticks();
        self.ticks.wake_for(&event, &self.core, &self.transport);
        self.read_shared_state();
        self.dispatch(event);
    }

    /// Passes an event to its handler. A reply may fail, because its caller has stopped waiting.
    fn dispatch(&mut self, event: ConsensusEvent) {
        use ConsensusEvent as Event;
        let (core, links) = (&self.core, self.peers.links());
        match event {
            Event::Propose(proposal) => {
                self.watch_clock();
                self.propose(proposal);
            }
            Event::Read { reply } => self.core.read(self.reads.add(reply)),
            Event::AppendFailed { last } => self.on_append_failed(last),
            Event::AppendWanted => self.peers.end_append_requests(),
            Event::Compacted { start } => self.core.compacted_to(start),
            Event::Message(arrival) => self.receive(arrival),
            Event::LeaderSnapshot { from, term, snapshot, tag, reply } => {
                self.receive_snapshot(&from, (term, tag), snapshot, reply);
                // There is only one slot for a snapshot, so empty it before the next event can
                // bring another snapshot.
                self.process_ready();
            }
            Event::AppendEnded { to } => self.core.not_delivered(&to),
            Event::SnapshotEnded { to, sent } => self.core.snapshot_ended(&to, sent),
            Event::Unreachable { from, is_refused } => self.on_unreachable(&from, is_refused),
            Event::Removed { index } => self.on_removed(index),
            Event::ReplicateBody { sha256, reply } => self.bodies.start(sha256, reply, core, links),
            Event::WithdrawBody { sha256 } => self.bodies.withdraw(&sha256, links),
            Event::BodyHeld { by, sha256 } => self.bodies.on_held(by, &sha256, core, links),
            Event::BodyRefused { by, sha256 } => self.bodies.on_refused(by, &sha256, core, links),
            Event::Ping { reply } => drop(reply.try_send(())),
            Event::Peers { reply } => drop(reply.send(self.peers.status(core))),
            Event::AddressAnnounced { id, address } => self.on_address(&id, &address),
            Event::RoutesFound(routes) => {
                self.peers.set_routes(routes);
                self.members_changed();
            }
            Event::Change { request, reply } => {
                if self.changes.add(request, reply, core) {
                    self.advance_changes();
                }
            }
            Event::Bootstrap { membership, reply } => drop(reply.send(self.bootstrap(membership))),
            Event::AwaitSnapshot { is_awaited } => self.awaits_snapshot = is_awaited,
            Event::SendBody { to, sha256 } => drop(links.hand_body(&to, &sha256)),
            Event::SendSnapshot { to, reply } => drop(reply.send(self.send_snapshot(&to))),
            Event::SetClockBack { reply } => drop(reply.send(self.set_clock_back())),
            Event::StepDown { to, reply } => {
                if self.transfer.request(to, reply, core) {
                    self.transfer_when_drained();
                }
            }
            Event::Report { reply } => drop(reply.send(self.transfer.report(core))),
            Event::Reported { from, report } => {
                self.transfer.record_report(&from, report, self.changes.catch_up_index());
            }
            Event::Restarted { id } => self.transfer.forget_report(&id),
            // `step` has already read the sync progress.
            Event::Saved | Event::Stop => {}
        }
    }

    /// Carries out the core's pending work and publishes the new state.
    fn process_ready(&mut self) {
        self.carry_out_all();
        self.divergence.publish_fork(&self.core, &self.shared);
        let is_leading = self.core.is_established();
        if is_leading && !self.role.was_leading() {
            self.shared.set_inherited(self.core.commit());
            // Publish first, because the writer accepts requests only on a leader.
            role::publish(&self.core, &self.memberships, is_leading, &self.shared);
            self.propose_flags();
            self.carry_out_all();
        }
        match self.arrivals.clear() {
            Some(snapshot) if self.awaits_snapshot => {
                self.writer.send(WriterMessage::Repair(snapshot));
            }
            Some(snapshot) => self.writer.send(WriterMessage::Discard(snapshot.file)),
            None => {}
        }
        self.finish_changes();
        let from = candidates(&self.memberships, &self.changes);
        self.transfer.finish(&mut self.core, &mut self.hold, from);
        self.role.update(&self.core, &self.memberships, is_leading, &self.own_member, &self.shared);
        self.transfer.record_leader(&self.core, &mut self.hold, self.changes.is_demoting_itself());
    }

    /// Ends a leader's work if this node has stopped leading since the last `Ready`.
    fn notice_lost_leadership(&mut self) {
        if self.has_led && !self.core.is_leader() {
            // Suspend the links before the log is truncated, or they could send the new leader's
            // entries that replace ours.
            self.peers.links().suspend();
            self.bodies.abandon();
            self.flags.retry_if_after(self.core.commit());
        }
        self.has_led = self.core.is_leader();
    }

    /// Starts a requested leadership transfer once the running requests have ended.
    fn transfer_when_drained(&mut self) {
        let from = candidates(&self.memberships, &self.changes);
        self.transfer.start_when_drained(&mut self.core, &mut self.hold, from);
    }
}

fn candidates<'a>(memberships: &'a Memberships, changes: &ChangeQueue) -> Candidates<'a> {
    Candidates { members: memberships.latest(), catch_up_index: changes.catch_up_index() }
}

/// Builds the Raft core from the state that was recovered from the data directory.
fn build_core(directory: &mut DataDirectory) -> Core {
    let mut core = Core::new(Start {
        id: directory.identity.node_id(),
        hard_state: directory.log.hard_state().clone(),
        log_start: directory.log.start(),
        terms: std::mem::take(&mut directory.terms),
        commit: directory.committed.index,
        configurations: directory.configurations(),
        election_ticks: TICKS_PER_ELECTION,
        heartbeat_ticks: TICKS_PER_HEARTBEAT,
        seed: os::random_u64(),
    });
    core.restore_history(directory.history.clone(), directory.changed.index);
    core
}
