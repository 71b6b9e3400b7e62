//! Connects the parts of a node, and starts and stops its threads.
//!
//! The server calls `Node::start_with` once. It opens the data directory, builds the consensus
//! driver, the writer and the `Handle` for callers, attaches the transport, and spawns the threads.
//! `Node::stop` shuts them down in an order that lets accepted writes finish.
//!
//! The building step, [`assemble`], runs none of these threads and opens no socket, so that tests
//! can step whole nodes on a simulated network.

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};

use super::bodies::BodyRefs;
use super::cluster::identity_file::IdentityFile;
use super::consensus::ConsensusDriver;
use super::directory::archive_recovery::{ArchiveSource, state_at_end};
use super::directory::{DataDirectory, StartError, start_error};
use super::handle::{Handle, Resources};
use super::identity::monitor::{IdentityMonitor, RecoveryOutcome};
use super::identity::{files, startup};
use super::joining::calls::PeerCaller;
use super::joining::neighbours::Neighbours;
use super::loads::UploadStore;
use super::messages::{ConsensusEvent, NodeChannels, ScrubTask};
use super::peer_requests::{PeerInbox, SnapshotProvider};
use super::requests::MemberError;
use super::settings::{Capture, ClusterSettings, HostSettings, Settings};
use super::shared::SharedState;
use super::space_manager::NodeSpaceManager;
use super::writer::Writer;
use super::{clocks, maintenance, page_source, scrub};
use crate::common::disk::lock::DirectoryLock;
use crate::common::os::SpaceSource;
use crate::common::{memory, os};
use crate::engine::files::stopped;
use crate::engine::query::readers::Readers;
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::undo_log;
use crate::replication::storage::Reader;
use crate::replication::transport::{Inbound, Links, LocalNode, Outbound};

/// Stack size of the writer thread. SQLite compiles nested triggers recursively, up to 1000 deep at
/// about 2 KiB each, and a logged write must never crash the process. Unused stack takes no memory.
const WRITER_STACK_BYTES: usize = 16 << 20;

/// Stack size of the consensus thread, which has no deep calls.
const CONSENSUS_STACK_BYTES: usize = 2 << 20;

/// How long startup waits for a sole voter to lead and apply its log. After that, applying
/// continues in the background and `/readyz` reports it.
const READY_WAIT_MAX: Duration = Duration::from_millis(500);

/// Polling interval for leadership at startup. It is short compared with a disk sync.
const LEAD_POLL_EVERY: Duration = Duration::from_millis(1);

/// How long a former leader keeps running for requests that are already in transit to it: one long
/// round trip. Their senders can safely retry after a refusal, but not after a closed connection.
const TRANSFER_LINGER: Duration = Duration::from_millis(300);

/// How long a statement may keep running once shutdown begins.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the writer may take to exit after an interrupt. SQLite checks for interrupts only
/// between instructions, which are slow on values of hundreds of megabytes. A full disk or the
/// final checkpoint adds more time.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Capacity of the consensus thread's event queue. Senders block when it is full. The queue
/// allocates all its slots at once, which takes 2 MiB, so it is shorter under a small memory
/// budget.
const EVENTS_MAX: usize = 8192;

/// The minimum capacity. A connection waits for the result of each event that it sends, and a small
/// budget allows about 500 connections, so the queue should not fill.
const EVENTS_MIN: usize = 2048;

/// A running node.
pub struct Node {
    handle: Handle,
    inbound: Arc<Inbound>,
    neighbours: Arc<Neighbours>,
    /// Dropping this stops the `joining` and `clocks` threads.
    joining: Option<Sender<()>>,
    /// The consensus thread and the writer thread.
    threads: Vec<JoinHandle<()>>,
    maintenance: Option<os::Worker>,
    scrub: JoinHandle<()>,
    /// Interrupts the writer's current statement.
    interrupter: Interrupter,
    /// Closed by the writer thread when it ends.
    writer_ended: Receiver<()>,
    _space_manager: Arc<NodeSpaceManager>,
    /// Held until the node has stopped.
    _lock: DirectoryLock,
}

impl Node {
    /// Opens the data directory and starts the threads. A sole voter also waits briefly until it
    /// leads and has applied its log.
    pub fn start(settings: &Settings) -> Result<Self, StartError> {
        Self::start_with(settings, None, None, HostSettings::default())
    }

    /// Empties the data directory now if the start would reset this single-node cluster anyway, so
    /// that a restore finds the directory unused.
    pub(crate) fn reset_if_unused(settings: &Settings) -> Result<(), StartError> {
        startup::reset_if_unused(settings)
    }

    /// Carries out a takeover (a manual failover to this node) or a rejoin that an earlier run of
    /// the process has accepted. Returns `None` if there is none.
    pub(crate) fn run_pending_recovery(
        settings: &Settings,
    ) -> Result<Option<RecoveryOutcome>, StartError> {
        startup::run_recovery_order(settings, &settings.cluster)
    }

    /// Like [`Self::start`]. With `capture`, the changed rows go to the outbox. A sole voter first
    /// compares its log with `archives`.
    pub(crate) fn start_with(
        settings: &Settings,
        capture: Option<&Capture>,
        archives: Option<&dyn ArchiveSource>,
        host_settings: HostSettings,
    ) -> Result<Self, StartError> {
        let mut directory = startup::open(settings, &settings.cluster, archives)?;
        directory.host_settings = host_settings;
        if let Some(capture) = capture {
            directory.capture(settings, capture)?;
        }
        let is_alone = directory.membership().is_some_and(|(_, members)| {
            members.configuration().is_only_voter(&directory.identity.node_id())
        });
        let mut node = run(directory, settings)?;
        if is_alone && node.handle.health().stop_reason().is_none() {
            await_lead(&node.handle);
        }
        node.maintenance = Some(maintenance::start(&node.handle, settings).map_err(start_error)?);
        Ok(node)
    }

    /// Returns the handler for peers' requests under `/raft/`.
    pub fn inbound(&self) -> Arc<Inbound> {
        Arc::clone(&self.inbound)
    }

    /// Returns the handler for peers' calls under `/node/`.
    pub fn neighbours(&self) -> Arc<Neighbours> {
        Arc::clone(&self.neighbours)
    }

    /// Starts joining the cluster in the background. Peers must already be able to reach this node.
    pub fn join(&mut self, settings: &Settings) -> Result<(), StartError> {
        let joining = self.neighbours.start_joining(settings.cluster.clone());
        self.joining = Some(joining.map_err(start_error)?);
        Ok(())
    }

    /// Returns a handle to the node.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Prepares for shutdown as configured: leaves the cluster, or transfers leadership so that
    /// clients need not wait for an election.
    pub fn hand_over(&self) {
        let has_led = self.handle.raft().is_leader();
        self.leave_or_step_down();
        // The new role is published after the reply, and before the request gate opens.
        self.handle.admin().await_leader_transfer(self.handle.request());
        if has_led && !self.handle.raft().is_leader() {
            std::thread::sleep(TRANSFER_LINGER);
        }
    }

    fn leave_or_step_down(&self) {
        let has_others = self.handle.raft().cluster().members.len() > 1;
        let flags = &self.handle.monitor().settings.cluster;
        if flags.leaves_on_stop && has_others {
            match self.neighbours.leave() {
                Ok(()) => log::info!("this node has left its cluster"),
                Err(error) => log::error!("this node has not left its cluster: {error}"),
            }
            return;
        }
        if !flags.steps_down_on_stop || !has_others || !self.handle.raft().is_leader() {
            return;
        }
        // A busy successor may need more than one election timeout.
        let result = self.handle.admin().step_down(None).or_else(|error| {
            if error == MemberError::TransferTimedOut {
                self.handle.admin().step_down(None)
            } else {
                Err(error)
            }
        });
        match result {
            Ok(()) => log::info!("leadership was transferred before stopping"),
            Err(error) => log::warn!("leadership was not transferred before stopping: {error}"),
        }
    }

    /// Stops the threads in order. New proposals are refused, earlier proposals are saved and
    /// applied, and a final checkpoint speeds up the next start.
    pub fn stop(mut self) {
        drop(self.joining.take());
        self.handle.channels().shared.set_stopping();
        if let Some(maintenance) = &mut self.maintenance {
            maintenance.begin_stop();
        }
        // If the queue is full, the scrub thread sees the stopping flag instead.
        self.handle.channels().tasks.try_send(ScrubTask::Stop).ok();
        self.handle.readers().stop();
        drop(self.handle.channels().events.send(ConsensusEvent::Stop));
        self.interrupt_late_statement();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                log::error!("a thread of the node had panicked");
            }
        }
        // Join the maintenance thread last, because it may wait for a VACUUM until the other
        // threads have exited.
        drop(self.maintenance.take());
        if self.scrub.join().is_err() {
            log::error!("the scrub thread panicked");
        }
    }

    /// Interrupts a statement that delays shutdown. If the statement is already in the log, the
    /// next start runs it again.
    fn interrupt_late_statement(&self) {
        let is_late = |wait| self.writer_ended.recv_timeout(wait) == Err(RecvTimeoutError::Timeout);
        if !is_late(STATEMENT_TIMEOUT) {
            return;
        }
        self.interrupter.interrupt();
        if is_late(INTERRUPT_TIMEOUT) {
            os::die("a statement cannot be interrupted: exiting now; the next start recovers");
        }
    }
}

/// Starts the threads.
fn run(directory: DataDirectory, settings: &Settings) -> Result<Node, StartError> {
    let (parts, inbound) =
        assemble(directory, settings, Arc::new(settings.cluster.clone()), connect)?;
    let NodeParts { consensus, writer, handle, scrub_tasks, interrupter, lock } = parts;
    let shared = Arc::downgrade(&handle.channels().shared);
    let members =
        move || Some(shared.upgrade()?.consensus.with_raft(|view| view.membership.clone()));
    let peers = page_source::peers(&settings.cluster, &settings.raft_address, members);
    handle.readers().healer().set_source(Some(peers));
    let space_manager = NodeSpaceManager::attach(
        &settings.directory,
        handle.channels().writer_queue.clone(),
        &handle.channels().shared,
    );
    let (writer_alive, writer_ended) = bounded(0);
    let consensus = move || consensus.run();
    let writer = move || {
        writer.run();
        drop(writer_alive);
    };
    let threads = vec![
        os::spawn_owner("consensus", CONSENSUS_STACK_BYTES, consensus).map_err(start_error)?,
        os::spawn_owner("writer", WRITER_STACK_BYTES, writer).map_err(start_error)?,
    ];
    let neighbours = Arc::new(Neighbours::new(handle.clone()));
    neighbours.keys().store();
    let scrub = scrub::start(handle.clone(), scrub_tasks).map_err(start_error)?;
    Ok(Node {
        handle,
        inbound: Arc::new(inbound),
        neighbours,
        joining: None,
        threads,
        maintenance: None,
        scrub,
        interrupter,
        writer_ended,
        _space_manager: space_manager,
        _lock: lock,
    })
}

/// Creates the outbound and inbound sides of the transport.
fn connect(parts: TransportParts) -> (Box<dyn Outbound>, Inbound) {
    let TransportParts { own: local, log, inbox, snapshots, body_refs, space } = parts;
    let bodies = body_refs.bodies.clone();
    let events = Arc::clone(&inbox);
    let links = Links::new(Arc::clone(&local), log.clone(), snapshots, body_refs, events);
    (Box::new(links), Inbound::new(local, log, inbox, bodies, space))
}

/// Waits until this node leads and has applied its log, including its first entries as leader.
fn await_lead(handle: &Handle) {
    let shared = &handle.channels().shared;
    let deadline = Instant::now() + READY_WAIT_MAX;
    while !shared.consensus.is_leading() && Instant::now() < deadline {
        std::thread::sleep(LEAD_POLL_EVERY);
    }
    let remaining = deadline.saturating_duration_since(Instant::now());
    let is_ready = shared.consensus.is_leading()
        && shared.wait_applied(shared.consensus.raft().last.index, remaining).is_ok();
    if !is_ready {
        log::info!("applying the log; the node is ready when that is done");
    }
}

/// The result of `assemble`: everything that the node's threads need.
pub(super) struct NodeParts {
    pub(super) consensus: ConsensusDriver,
    pub(super) writer: Writer,
    pub(super) handle: Handle,
    pub(super) scrub_tasks: Receiver<ScrubTask>,
    pub(super) interrupter: Interrupter,
    pub(super) lock: DirectoryLock,
}

/// The parts of a node that the transport needs.
pub(super) struct TransportParts {
    pub(super) own: Arc<LocalNode>,
    pub(super) log: Reader,
    /// Receives messages from other nodes.
    pub(super) inbox: Arc<PeerInbox>,
    /// Provides the snapshots sent to other nodes.
    pub(super) snapshots: Arc<SnapshotProvider>,
    /// Provides the detached bodies sent to other nodes.
    pub(super) body_refs: Arc<BodyRefs>,
    /// Provides the disk space for incoming files.
    pub(super) space: SpaceSource,
}

/// Builds the parts of a node and calls `connect` to attach the transport.
pub(super) fn assemble<T>(
    mut directory: DataDirectory,
    settings: &Settings,
    caller: Arc<dyn PeerCaller + Send>,
    connect: impl FnOnce(TransportParts) -> (Box<dyn Outbound>, T),
) -> Result<(NodeParts, T), StartError> {
    stopped::clear(directory.machine.folder()).map_err(start_error)?;
    directory.log.keep_watermark(directory.committed, directory.changed).map_err(start_error)?;
    let (identity, body_refs) = (directory.identity.clone(), Arc::clone(&directory.body_refs));
    let local = peer_identity(&identity, &settings.cluster, directory.keeps_voters);
    let (events, event_queue) = bounded(memory::scaled(EVENTS_MAX).max(EVENTS_MIN));
    // This queue can be unbounded because `SharedState::admit` limits the writes in it, and every
    // other sender waits for its reply.
    let (writer_queue, writer_inbox) = unbounded();
    let (tasks, scrub_tasks) = bounded(scrub::TASKS_MAX);
    let (shared, sessions) = (Arc::new(SharedState::new(directory.space.clone())), Arc::default());
    let channels = NodeChannels { events, writer_queue, tasks, shared, sessions };
    let shared = || Arc::clone(&channels.shared);
    publish_restrictions(&channels.shared, settings)?;

    let machine = &mut directory.machine;
    let (readers, interrupter) = (machine.readers(), machine.interrupter());
    share_with_reads(&readers, &channels.shared);
    let undo_log = machine.open_undo_log(settings.directory.join(undo_log::DIR_NAME));
    channels.shared.writer.undo_log.set(undo_log);
    let open_snapshots = machine.snapshots();
    let writer_pragmas = machine.pragmas().map_err(start_error)?;
    channels.shared.writer.cluster_state.set(machine.applied_state().cluster_state());
    let logged = state_at_end(machine.applied_state(), &directory.log);
    let last = directory.log.last();
    channels.shared.writer.cluster_state.set_logged(logged, last.term, last.index);
    channels.shared.set_start(machine.applied(), directory.log.last());
    let loads = UploadStore {
        body_refs: Arc::clone(&body_refs),
        dir: settings.directory.clone(),
        space: directory.space.clone(),
    };

    let snapshots = SnapshotProvider {
        writer_queue: channels.writer_queue.clone(),
        readers: Arc::clone(&readers),
        shared: shared(),
    };
    let consensus = ConsensusDriver::default();
    let events = consensus.sender(&channels.events);
    let inbox = PeerInbox { events, shared: shared(), body_refs: Arc::clone(&body_refs) };
    let log = directory.log.reader();
    let (links, inbound) = connect(TransportParts {
        own: Arc::clone(&local),
        log: log.clone(),
        inbox: Arc::new(inbox),
        snapshots: Arc::new(snapshots),
        body_refs,
        space: directory.space.clone(),
    });
    let network = (Arc::clone(&local), links);
    consensus.init(&mut directory, settings, &channels, event_queue, network);
    let (writer, lock) =
        Writer::new(directory, settings, &channels, writer_inbox, consensus.clone());

    let monitored = (shared(), Arc::clone(&readers), Arc::clone(&local));
    let monitor = IdentityMonitor::new(settings.clone(), identity, caller, monitored);
    publish_known_damage(&channels.shared, &readers, &settings.directory);
    let handle = Handle::new(Resources {
        consensus: consensus.sender(&channels.events),
        channels,
        readers,
        monitor: Arc::new(monitor),
        transport: local,
        log,
        uploads: loads,
        snapshots: open_snapshots,
        writer_pragmas,
    });
    let parts = NodeParts { consensus, writer, handle, scrub_tasks, interrupter, lock };
    Ok((parts, inbound))
}

/// Publishes the conditions that keep this node from serving: a pending restore, or a takeover by
/// another node.
fn publish_restrictions(shared: &SharedState, settings: &Settings) -> Result<(), StartError> {
    shared.set_restoring(settings.restores);
    if let Some(successor) = files::read_successor(&settings.directory).map_err(start_error)? {
        shared.supersede(successor);
    }
    Ok(())
}

/// Makes reads see the same time and locks as writes.
fn share_with_reads(readers: &Readers, shared: &Arc<SharedState>) {
    readers.set_cluster_state(shared.writer.cluster_state.clone());
    // Use a weak reference, because threads keep the last clock that they used, which must not keep
    // the shared state alive.
    let clock = Arc::downgrade(shared);
    readers.set_clock(move || {
        clock.upgrade().map_or_else(clocks::local_time, |shared| shared.sql_time())
    });
}

/// Builds the identity that this node presents to its peers.
fn peer_identity(
    identity: &IdentityFile,
    settings: &ClusterSettings,
    keeps_voters: bool,
) -> Arc<LocalNode> {
    let local = LocalNode::new(identity.node_id(), settings.secret.clone());
    let local = local.encrypted(settings.tls.clone()).with_keys(settings.keys.clone());
    if let Some(cluster) = identity.cluster() {
        local.set_cluster(cluster);
    }
    local.set_recovery(identity.forced().map_or(0, |forced| forced.since));
    if keeps_voters {
        local.waive_recovery();
    }
    Arc::new(local)
}

/// Publishes any damage that an earlier run recorded for this database file.
fn publish_known_damage(shared: &SharedState, readers: &Readers, directory: &Path) {
    let database = readers.path();
    let name = database.file_name().unwrap_or_default().to_string_lossy();
    let damage = scrub::known_damage(directory, &name).or_else(|| {
        let what = "its pages do not give the checksum in db/mark, and db/sums does not tell which \
                    one has changed";
        readers.has_unlocated_damage().then(|| what.to_owned())
    });
    if let Some(damage) = &damage {
        log::error!("the database is known to be damaged since before the start: {damage}");
    }
    shared.set_damage(damage);
}
