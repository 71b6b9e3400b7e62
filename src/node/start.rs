//! Starts and stops a node's threads.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::assembly::{Ends, Parts, assemble};
use super::belonging::desk::Outcome;
use super::belonging::{order, starting};
use super::consensus::Turns;
use super::directory::{Directory, StartError, sentence};
use super::handle::Handle;
use super::joining::neighbours::Neighbours;
use super::messages::{Event, Task};
use super::settings::{Capture, Settings};
use super::writer::Writer;
use super::{maintenance, page_source, scrub};
use crate::db::work::Interrupter;
use crate::os;
use crate::storage::lock::DirectoryLock;
use crate::transport::{Inbound, Links, Outbound};

/// Stack size of the writer thread. SQLite compiles nested triggers recursively, up to 1000 deep at
/// about 2 KiB each, and a logged write must never crash the process. Unused stack takes no memory.
const WRITER_STACK_BYTES: usize = 16 << 20;

/// Stack size of the consensus thread, which has no deep calls.
const CONSENSUS_STACK_BYTES: usize = 2 << 20;

/// How long startup waits for a sole voter to lead and apply its log. After that, applying
/// continues in the background and `/readyz` reports it.
const READY_WAIT_MAX: Duration = Duration::from_millis(500);

/// Polling interval for leadership at startup, short compared with a sync.
const LEAD_POLL_EVERY: Duration = Duration::from_millis(1);

/// How long a statement may keep running once shutdown begins.
const STATEMENT_PATIENCE: Duration = Duration::from_secs(3);

/// How long the writer may take to exit after an interrupt. SQLite checks only between
/// instructions, which are slow on values of hundreds of megabytes. A full disk or the last
/// checkpoint adds time.
const INTERRUPT_PATIENCE: Duration = Duration::from_secs(60);

/// A running node.
pub struct Node {
    handle: Handle,
    inbound: Arc<Inbound>,
    neighbours: Arc<Neighbours>,
    /// Dropping this stops the `joining` and `clocks` threads.
    joining: Option<Sender<()>>,
    threads: Vec<JoinHandle<()>>,
    maintenance: Option<os::Worker>,
    scrub: Option<JoinHandle<()>>,
    /// Whether to transfer leadership before stopping.
    steps_down: bool,
    /// Whether to leave the cluster before stopping.
    leaves: bool,
    /// Interrupts the writer's current statement.
    interrupter: Interrupter,
    /// Closed by the writer thread when it ends.
    writer_ended: Receiver<()>,
    /// Held until the node has stopped.
    _lock: DirectoryLock,
}

impl Node {
    /// Opens the data directory and starts the threads. A sole voter also waits briefly until it
    /// leads and has applied its log.
    pub fn start(settings: &Settings) -> Result<Self, StartError> {
        Self::start_capturing(settings, None)
    }

    /// Does in advance what a start does to a cluster of one that is to begin anew.
    pub(crate) fn make_way(settings: &Settings) -> Result<(), StartError> {
        starting::make_way(settings)
    }

    /// Carries out a takeover or a rejoin that an earlier run has accepted.
    pub(crate) fn carry_out(settings: &Settings) -> Result<Option<Outcome>, StartError> {
        order::carry_out(settings, &settings.cluster)
    }

    /// Like [`Self::start`]. With `capture`, the changed rows go to [`Handle::outbox`].
    pub fn start_capturing(
        settings: &Settings,
        capture: Option<&Capture>,
    ) -> Result<Self, StartError> {
        let mut directory = starting::open(settings, &settings.cluster)?;
        if let Some(capture) = capture {
            directory.capture(settings, capture)?;
        }
        let is_alone = directory.membership().is_some_and(|(_, members)| {
            members.configuration().is_only_voter(&directory.identity.node_id())
        });
        let mut node = run(directory, settings)?;
        if is_alone && node.handle.superseded().is_none() {
            await_lead(&node.handle);
        }
        node.maintenance = maintenance::start(&node.handle, settings).map_err(sentence)?;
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
        self.joining = Some(joining.map_err(sentence)?);
        Ok(())
    }

    /// Returns a handle to the node.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Prepares for shutdown as configured: leaves the cluster, or transfers leadership so that
    /// clients need not wait for an election.
    pub fn hand_over(&self) {
        let has_others = self.handle.cluster().members.len() > 1;
        if self.leaves && has_others {
            match self.neighbours.leave() {
                Ok(()) => log::info!("this node has left its cluster"),
                Err(why) => log::error!("this node has not left its cluster: {why}"),
            }
            return;
        }
        if !self.steps_down || !has_others || !self.handle.inner.board.consensus.is_leading() {
            return;
        }
        match self.handle.step_down(None) {
            Ok(()) => log::info!("leadership was handed over before stopping"),
            Err(error) => log::warn!("leadership was not handed over before stopping: {error}"),
        }
    }

    /// Stops the threads in order. New proposals stop, earlier ones are saved and applied, and a
    /// final checkpoint speeds up the next start.
    pub fn stop(mut self) {
        drop(self.joining.take());
        self.handle.inner.board.set_stopping();
        if let Some(maintenance) = &mut self.maintenance {
            maintenance.begin_stop();
        }
        // If the queue is full, the scrub thread sees the stopping flag instead.
        self.handle.inner.scrub.tasks.try_send(Task::Stop).ok();
        self.handle.inner.readers.stop();
        drop(self.handle.inner.events.send(Event::Stop));
        self.interrupt_late_statement();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                log::error!("a thread of the node had panicked");
            }
        }
        // Join maintenance last: it may wait for a VACUUM until the other threads have exited.
        drop(self.maintenance.take());
        if self.scrub.take().is_some_and(|scrub| scrub.join().is_err()) {
            log::error!("the scrub thread panicked");
        }
    }

    /// Interrupts a statement that delays shutdown. If it is in the log, the next start reruns it.
    fn interrupt_late_statement(&self) {
        let is_late = |wait| self.writer_ended.recv_timeout(wait) == Err(RecvTimeoutError::Timeout);
        if !is_late(STATEMENT_PATIENCE) {
            return;
        }
        self.interrupter.interrupt();
        if is_late(INTERRUPT_PATIENCE) {
            os::die("a statement cannot be interrupted: exiting now; the next start recovers");
        }
    }
}

/// Starts the threads.
fn run(directory: Directory, settings: &Settings) -> Result<Node, StartError> {
    let (parts, inbound) =
        assemble(directory, settings, Arc::new(settings.cluster.clone()), connect)?;
    let Parts { consensus, writer, handle, scrub_tasks, interrupter, lock } = parts;
    let board = Arc::downgrade(&handle.inner.board);
    let members =
        move || Some(board.upgrade()?.consensus.with_raft(|view| view.membership.clone()));
    let peers = page_source::peers(&settings.cluster, &settings.raft_address, members);
    handle.inner.readers.healer().set_source(Some(peers));
    let (threads, writer_ended) = spawn(consensus, writer)?;
    let neighbours = Arc::new(Neighbours::new(handle.clone()));
    let folder = settings.directory.clone();
    let (door, others) = (handle.clone(), Arc::clone(&neighbours));
    let scrub =
        scrub::start(door, others, folder, scrub_tasks, settings.scrub).map_err(sentence)?;
    Ok(Node {
        handle,
        inbound: Arc::new(inbound),
        neighbours,
        joining: None,
        threads,
        maintenance: None,
        scrub: Some(scrub),
        steps_down: settings.cluster.steps_down_on_stop,
        leaves: settings.cluster.leaves_on_stop,
        interrupter,
        writer_ended,
        _lock: lock,
    })
}

/// Creates the outbound and inbound sides of the transport.
fn connect(ends: Ends) -> (Box<dyn Outbound>, Inbound) {
    let Ends { own, log, gate, copies, claims } = ends;
    let folder = claims.folder();
    let told = Arc::clone(&gate);
    let links = Links::new(Arc::clone(&own), log.clone(), copies, claims, told);
    (Box::new(links), Inbound::new(own, log, gate, folder))
}

/// Starts the consensus and writer threads. The returned channel closes when the writer exits.
fn spawn(
    consensus: Turns,
    writer: Writer,
) -> Result<(Vec<JoinHandle<()>>, Receiver<()>), StartError> {
    let (ends, writer_ended) = bounded(0);
    let consensus = move || consensus.run();
    let writer = move || {
        writer.run();
        drop(ends);
    };
    let threads = vec![
        os::spawn_owner("consensus", CONSENSUS_STACK_BYTES, consensus).map_err(sentence)?,
        os::spawn_owner("writer", WRITER_STACK_BYTES, writer).map_err(sentence)?,
    ];
    Ok((threads, writer_ended))
}

/// Waits until this node leads and has applied its log, including its first entries as leader.
fn await_lead(handle: &Handle) {
    let board = &handle.inner.board;
    let deadline = Instant::now() + READY_WAIT_MAX;
    while !board.consensus.is_leading() && Instant::now() < deadline {
        std::thread::sleep(LEAD_POLL_EVERY);
    }
    let left = deadline.saturating_duration_since(Instant::now());
    let is_ready = board.consensus.is_leading()
        && board.wait_applied(board.consensus.raft().last.index, left).is_ok();
    if !is_ready {
        log::info!("applying the log; the node is ready when that is done");
    }
}
