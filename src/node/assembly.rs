//! Connects the parts of a node without starting them.
//!
//! Nothing here starts a thread or opens a socket, so tests can step whole nodes on a simulated
//! network.

use std::path::Path;
use std::sync::Arc;

use crossbeam_channel::{Receiver, bounded, unbounded};

use super::belonging::desk::Desk;
use super::belonging::files;
use super::board::Board;
use super::bodies::Claims;
use super::clocks;
use super::cluster::identity::IdentityFile;
use super::consensus::Turns;
use super::directory::{Directory, StartError, sentence};
use super::handle::backups::Backups;
use super::handle::report::Identity;
use super::handle::{Handle, Inner};
use super::joining::calls::Caller;
use super::loads::Loads;
use super::messages::{Task, Wires};
use super::peer_requests::{Copies, Gate};
use super::scrub::{self, ScrubHandle};
use super::settings::{ClusterSettings, Settings};
use super::writer::Writer;
use crate::db::readers::Readers;
use crate::db::work::Interrupter;
use crate::storage::Reader;
use crate::storage::lock::DirectoryLock;
use crate::transport::{Outbound, Own};

/// Capacity of the consensus thread's event queue. Senders block when it is full.
const EVENTS_MAX: usize = 8192;

pub(super) struct Parts {
    pub(super) consensus: Turns,
    pub(super) writer: Writer,
    pub(super) handle: Handle,
    pub(super) scrub_tasks: Receiver<Task>,
    pub(super) interrupter: Interrupter,
    pub(super) lock: DirectoryLock,
}

/// The parts of a node that the transport needs.
pub(super) struct Ends {
    pub(super) own: Arc<Own>,
    pub(super) log: Reader,
    /// Receives messages from other nodes.
    pub(super) gate: Arc<Gate>,
    /// Provides the database copies sent to other nodes.
    pub(super) copies: Arc<Copies>,
    /// Provides the detached bodies sent to other nodes.
    pub(super) claims: Arc<Claims>,
}

/// Builds the parts of a node and calls `connect` to attach the transport.
pub(super) fn assemble<T>(
    mut directory: Directory,
    settings: &Settings,
    caller: Arc<dyn Caller + Send>,
    connect: impl FnOnce(Ends) -> (Box<dyn Outbound>, T),
) -> Result<(Parts, T), StartError> {
    let (identity, claims) = (directory.identity.clone(), Arc::clone(&directory.claims));
    let own = own_of(&identity, &settings.cluster, directory.keeps_voters);
    let (events, event_queue) = bounded(EVENTS_MAX);
    // `Board::admit` limits the writes in this queue, and each other caller waits for its reply.
    let (orders, order_queue) = unbounded();
    let (tasks, scrub_tasks) = bounded(scrub::TASKS_MAX);
    let wires = Wires { events, orders, tasks, board: Arc::default(), sessions: Arc::default() };
    let board = || Arc::clone(&wires.board);
    wires.board.set_restoring(settings.restores);
    if let Some(successor) = files::successor(&settings.directory).map_err(sentence)? {
        wires.board.supersede(successor);
    }

    let machine = &mut directory.machine;
    let (readers, interrupter) = (machine.readers(), machine.interrupter());
    // Threads keep the last clock that they used, and that must not keep the board.
    let clock = Arc::downgrade(&wires.board);
    readers.set_clock(move || clock.upgrade().map_or_else(clocks::own, |board| board.sql_time()));
    let backups = Backups::new(board(), Arc::clone(&readers), machine.pins(), settings);
    let writer_pragmas = machine.pragmas().map_err(sentence)?;
    wires.board.set_start(machine.applied(), directory.log.last());
    let loads = Loads::new(Arc::clone(&claims), settings.directory.clone());

    let copies =
        Copies { orders: wires.orders.clone(), readers: Arc::clone(&readers), board: board() };
    let consensus = Turns::default();
    let events = consensus.sender(&wires.events);
    let gate = Gate { events, board: board(), claims: Arc::clone(&claims) };
    let (log, outbox) = (directory.log.reader(), directory.outbox.clone());
    let (links, inbound) = connect(Ends {
        own: Arc::clone(&own),
        log: log.clone(),
        gate: Arc::new(gate),
        copies: Arc::new(copies),
        claims,
    });
    let network = (Arc::clone(&own), links);
    consensus.fill(&mut directory, settings, &wires, event_queue, network);
    let (writer, lock) = Writer::new(directory, settings, &wires, order_queue, consensus.clone());

    let desk = Desk::new(settings.clone(), identity.clone(), caller);
    let Wires { events, orders, tasks, board, sessions } = wires;
    let identity = Identity { id: identity.id, directory: settings.directory.clone() };
    let scrub = ScrubHandle { tasks, state: Arc::default() };
    publish_known_damage(&board, &readers, &settings.directory);
    let inner = Inner {
        consensus: consensus.sender(&events),
        events,
        orders,
        board,
        readers,
        sessions,
        backups,
        loads,
        log,
        outbox,
        scrub,
        identity,
        desk,
        writer_pragmas,
        own,
        tick: settings.tick(),
    };
    let handle = Handle { inner: Arc::new(inner) };
    let parts = Parts { consensus, writer, handle, scrub_tasks, interrupter, lock };
    Ok((parts, inbound))
}

/// Builds the identity that this node presents to its peers.
fn own_of(identity: &IdentityFile, settings: &ClusterSettings, keeps_voters: bool) -> Arc<Own> {
    let own = Own::new(identity.node_id(), settings.secret.clone());
    let own = own.encrypted(settings.tls.clone());
    if let Some(cluster) = identity.cluster() {
        own.set_cluster(cluster);
    }
    own.set_recovery(identity.forced().map_or(0, |forced| forced.since));
    if keeps_voters {
        own.waive_recovery();
    }
    Arc::new(own)
}

/// Publishes any damage that an earlier run recorded for this database file.
fn publish_known_damage(board: &Board, readers: &Readers, directory: &Path) {
    let database = readers.path();
    let name = database.file_name().unwrap_or_default().to_string_lossy();
    let damage = scrub::known_damage(directory, &name).or_else(|| {
        let what = "its pages do not give the checksum in db/mark, and db/sums does not tell which \
                    one has changed";
        readers.is_unproven().then(|| what.to_owned())
    });
    if let Some(damage) = &damage {
        log::error!("the database is known to be damaged since before the start: {damage}");
    }
    board.set_damage(damage);
}
