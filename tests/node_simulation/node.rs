//! One simulated node: its files, and the real consensus and writer parts while it runs.
//!
//! A kill is simulated by copying the data directory, either between two turns or in the middle of
//! a write. The next start uses the copy, so whatever the old parts write afterwards or while they
//! are dropped has no effect.

use std::cell::Cell;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tempfile::TempDir;

use super::background::Background;
use super::backups::{BackupState, open, read_all};
use super::calls::{CallNetwork, SimulatedCaller};
use super::corruption::SparePages;
use super::network::{
    Endpoint, FullSnapshot, InFlight, OutboxItem, Packet, SimulatedLinks, SimulatedOutbox,
};
use crate::common::os::lock;
use crate::engine::export::snapshot::Limits;
use crate::engine::run::fault::Fault;
use crate::engine::run::meanwhile::observer;
use crate::node::bodies::BodyRefs;
use crate::node::identity::startup;
use crate::node::peer_requests::PeerInbox;
use crate::node::settings::{ClusterSettings, Settings};
use crate::node::start::{NodeParts, TransportParts, assemble};
use crate::node::{DiskLimits, ScrubSettings, StartError};
use crate::replication::raft::{NodeId, ProvenanceTag, Term};
use crate::replication::storage::Reader;
use crate::replication::storage::watermark::StoredWatermark;
use crate::replication::transport::{APPEND_BYTES_MAX, BodySource, gather};

/// Milliseconds without a leader after which a node campaigns.
pub(super) const ELECTION: u64 = 1_000;

/// A placeholder for `-join` in runs where the simulation itself adds the nodes to the cluster.
const ANY_NODE: &str = "any-node:2";

/// A snapshot requested from the writer.
pub(super) type PendingSnapshot =
    oneshot::Receiver<Result<crate::engine::export::snapshot::Snapshot, Fault>>;

/// A peer that is waiting for this node's response.
pub(super) struct WaitingPeer {
    pub(super) peer: Endpoint,
    pub(super) answer: crate::replication::transport::ReplyReceiver,
    pub(super) until: u64,
    pub(super) is_append: bool,
}

/// The parts of a running node.
pub(super) struct RunningNode {
    pub(super) parts: NodeParts,
    pub(super) inbox: Arc<PeerInbox>,
    pub(super) log: Reader,
    pub(super) body_refs: Arc<BodyRefs>,
    pub(super) outbox: Arc<Mutex<SimulatedOutbox>>,
    pub(super) background: Background,
    pub(super) waiting_peers: Vec<WaitingPeer>,
    /// Snapshots requested from the writer, with their recipients.
    snapshots: Vec<(NodeId, (Term, Option<ProvenanceTag>), PendingSnapshot)>,
    pub(super) backup: Option<BackupState>,
    pub(super) next_tick: u64,
    /// The writer is running a statement or waiting for the disk until this time.
    pub(super) busy_until: u64,
    pub(super) waits_for_disk_since: Option<u64>,
    pub(super) is_amid_statement: bool,
    /// Number of writes left before the files are copied to simulate a crash.
    copy_after: Rc<Cell<u64>>,
}

pub(super) struct Node {
    pub(super) index: usize,
    pub(super) address: String,
    pub(super) dir: PathBuf,
    pub(super) home: TempDir,
    /// The number of times that the node has started.
    pub(super) boot_count: u64,
    pub(super) running: Option<RunningNode>,
    /// Seconds by which the node's clock is ahead.
    pub(super) clock_offset: u64,
    pub(super) free_bytes: u64,
    pub(super) paused_until: u64,
    /// Until this time the node receives no messages, although it runs and sends.
    pub(super) deaf_until: u64,
    /// Maximum duration of a sync in milliseconds.
    pub(super) sync_time: u64,
    pub(super) id: String,
    pub(super) flags: ClusterSettings,
    pub(super) priority: Option<u32>,
    /// Whether the node has `-auto-restore`.
    pub(super) has_backup: bool,
    pub(super) is_restoring: bool,
    call_network: Arc<CallNetwork>,
}

impl Node {
    pub(super) fn new(index: usize, clock_offset: u64, call_network: &Arc<CallNetwork>) -> Self {
        let join = if index == 0 { Vec::new() } else { vec![ANY_NODE.to_owned()] };
        let memory = Path::new("/dev/shm");
        let home = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
        let home = home.expect("a temporary directory can be made");
        Self {
            index,
            address: format!("node-{index}:2"),
            dir: home.path().join("0"),
            home,
            boot_count: 0,
            running: None,
            clock_offset,
            free_bytes: u64::MAX,
            paused_until: 0,
            deaf_until: 0,
            sync_time: 0,
            id: index.to_string(),
            flags: ClusterSettings { is_voter: true, join, ..ClusterSettings::default() },
            priority: None,
            has_backup: false,
            is_restoring: false,
            call_network: Arc::clone(call_network),
        }
    }

    fn settings(&self) -> Settings {
        let never = Duration::MAX;
        Settings {
            directory: self.dir.clone(),
            id: Some(self.id.clone()),
            raft_address: self.address.clone(),
            http_address: self.address.clone(),
            foreign_keys: false,
            readers_max: 0,
            checkpoint_entries: 20,
            checkpoint_wal_bytes: 0,
            checkpoint_interval: Duration::from_secs(1),
            election_timeout: Duration::from_millis(ELECTION),
            vacuum_interval: Duration::ZERO,
            optimize_interval: Duration::ZERO,
            backups_max: 16,
            scrub: ScrubSettings::default(),
            restores: self.is_restoring,
            backup_limits: Limits { wal_bytes_max: u64::MAX, age_max: never, free_bytes_min: 0 },
            disk: DiskLimits { free_bytes_min: 1 << 20, reserve_bytes: 0 },
            cluster: self.flags.clone(),
        }
    }

    /// Starts the node from its files.
    pub(super) fn start(&mut self, now: u64, spares: &Arc<SparePages>) -> Result<(), StartError> {
        let settings = self.settings();
        let caller = Arc::new(SimulatedCaller(Arc::clone(&self.call_network), self.index));
        startup::run_recovery_order(&settings, &*caller)?;
        let directory = startup::open(&settings, &*caller, None)?;
        let outbox = Arc::new(Mutex::new(SimulatedOutbox::default()));
        let links = SimulatedLinks(Arc::clone(&outbox));
        let connect =
            |ends: TransportParts| -> (Box<dyn crate::replication::transport::Outbound>, _) {
                (Box::new(links), (ends.inbox, ends.log, ends.body_refs))
            };
        let (parts, (inbox, log, body_refs)) =
            assemble(directory, &settings, caller, connect).expect("its parts fit");
        let damage = parts.handle.channels().shared.damage();
        assert!(damage.is_none(), "node {} starts, and {damage:?}", self.index);
        spares.connect(self.index, parts.handle.readers());
        self.boot_count += 1;
        let mut running = RunningNode {
            parts,
            inbox,
            log,
            body_refs,
            outbox,
            background: Background::default(),
            waiting_peers: Vec::new(),
            snapshots: Vec::new(),
            backup: None,
            next_tick: now,
            busy_until: 0,
            waits_for_disk_since: None,
            is_amid_statement: false,
            copy_after: Rc::new(Cell::new(u64::MAX)),
        };
        running.parts.consensus.begin();
        running.parts.writer.begin();
        let handle = &running.parts.handle;
        handle.monitor().set_process_hooks(running.background.process_hooks());
        self.priority.inspect(|priority| handle.admin().set_priority(*priority));
        lock(&self.call_network.nodes).insert(self.address.clone(), (self.index, handle.clone()));
        self.running = Some(running);
        Ok(())
    }

    /// Returns the node's identity as a sender, if it is running.
    pub(super) fn endpoint(&self) -> Option<Endpoint> {
        let id = self.running.as_ref()?.parts.handle.network().local_node().id().clone();
        Some(Endpoint { id, index: self.index, boot_count: self.boot_count })
    }

    fn next_dir(&self) -> PathBuf {
        self.home.path().join((self.boot_count + 1).to_string())
    }

    /// Simulates SIGKILL. The next start sees the files as they are now.
    pub(super) fn kill(&mut self) {
        let Some(running) = self.running.take() else { return };
        lock(&self.call_network.nodes).remove(&self.address);
        let next = self.next_dir();
        if !next.exists() {
            copy_dir(&self.dir, &next);
            let stored = StoredWatermark::read(&next.join("raft")).expect("it can be read");
            let (committed, applied) =
                (stored.watermark().committed, running.parts.writer.applied());
            assert!(committed.index >= applied, "node {} forgets entry {applied}", self.index);
        }
        drop(running);
        fs::remove_dir_all(&self.dir).expect("its files can be removed");
        self.dir = next;
    }

    /// Gives a stopped node an empty disk and the flag `-join`.
    pub(super) fn wipe(&mut self) {
        self.empty_disk();
        self.flags.join = vec![ANY_NODE.to_owned()];
    }

    pub(super) fn empty_disk(&mut self) {
        fs::remove_dir_all(&self.dir).expect("its files can be removed");
        self.is_restoring = self.has_backup;
    }

    /// Runs one turn of the writer. With `kill_after`, copies the files after that many writes.
    /// Returns true if that happened, in which case the caller must kill the node.
    pub(super) fn writer_turn(&mut self, kill_after: Option<u64>) -> bool {
        let (from, to) = (self.dir.clone(), self.next_dir());
        let running = self.running.as_mut().expect("it runs");
        let left = Rc::clone(&running.copy_after);
        left.set(kill_after.unwrap_or(u64::MAX));
        let countdown = Rc::clone(&left);
        let mut copy_when_due = move || {
            let now = countdown.get();
            countdown.set(now.saturating_sub(1));
            if now == 1 {
                copy_dir(&from, &to);
            }
        };
        observer::during(&mut copy_when_due, || running.parts.writer.turn(Duration::ZERO));
        kill_after.is_some() && left.get() == 0
    }

    /// Turns outbox items into packets, as the link threads would. An item stays queued if
    /// `should_send` returns false.
    pub(super) fn flush_outbox(
        &mut self,
        now: u64,
        mut should_send: impl FnMut() -> bool,
    ) -> Vec<InFlight> {
        let Some(from) = self.endpoint() else { return Vec::new() };
        let Some(running) = &mut self.running else { return Vec::new() };
        let mut flights = Vec::new();
        let taken: Vec<(NodeId, OutboxItem, Option<String>)> = {
            let mut outbox = lock(&running.outbox);
            let waiting = std::mem::take(&mut outbox.waiting);
            let (taken, left) = waiting.into_iter().partition::<Vec<_>, _>(|_| should_send());
            outbox.waiting = left;
            let address = |id: &NodeId| outbox.address_of(id);
            taken.into_iter().map(|(to, item)| (to.clone(), item, address(&to))).collect()
        };
        for (to, item, address) in taken {
            let packet = match item {
                OutboxItem::Message(message, index, tag) => Packet::Message(message, index, tag),
                OutboxItem::Append(append, recent, membership_index, tag) => {
                    let entries = gather(&running.log, &append, recent, APPEND_BYTES_MAX);
                    let Some(entries) = entries else {
                        running.append_ended(&to);
                        continue;
                    };
                    Packet::Append { append, entries, membership_index, tag }
                }
                OutboxItem::Body(sha256) => match read_body(&*running.body_refs, &sha256) {
                    Some(bytes) => Packet::Body { sha256, bytes, before: None },
                    None => continue,
                },
                OutboxItem::FullSnapshot(term, tag) => {
                    running.snapshots.push((to, (term, tag), running.take_snapshot()));
                    continue;
                }
                OutboxItem::Probe => Packet::Probe,
            };
            flights.push(InFlight {
                due: now,
                from: from.clone(),
                to,
                address,
                back: None,
                packet,
            });
        }
        flights.extend(running.finished_snapshots(now, &from));
        flights
    }
}

pub(super) fn read_body(source: &dyn BodySource, sha256: &str) -> Option<Arc<[u8]>> {
    let (_, mut file) = source.open(sha256).ok()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).expect("a body can be read");
    Some(bytes.into())
}

impl RunningNode {
    pub(super) fn append_ended(&self, to: &NodeId) {
        lock(&self.outbox).appends_out.remove(to);
        crate::replication::transport::Events::append_ended(&*self.inbox, to);
    }

    fn finished_snapshots(&mut self, now: u64, from: &Endpoint) -> Vec<InFlight> {
        let mut flights = Vec::new();
        let snapshots = std::mem::take(&mut self.snapshots);
        for (to, (term, tag), receiver) in snapshots {
            let Ok(pinned) = receiver.try_recv() else {
                self.snapshots.push((to, (term, tag), receiver));
                continue;
            };
            let snapshot = pinned.expect("a snapshot can be pinned");
            let applied_state = snapshot.applied_state().clone();
            let packet = Packet::FullSnapshot(FullSnapshot {
                term,
                tag,
                last: applied_state.applied,
                membership: applied_state.membership.clone(),
                settings: applied_state.encode(),
                bytes: read_all(open(snapshot)).into(),
            });
            let address = lock(&self.outbox).address_of(&to);
            flights.push(InFlight {
                due: now,
                from: from.clone(),
                to,
                address,
                back: None,
                packet,
            });
        }
        flights
    }
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder can be made");
    for entry in fs::read_dir(from).expect("the folder is there") {
        let path = entry.expect("it can be read").path();
        let target = to.join(path.file_name().expect("it has a name"));
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            fs::copy(&path, &target).expect("a file can be copied");
            // Recovery uses the modification time to detect outside changes to the database.
            let time = fs::metadata(&path).and_then(|metadata| metadata.modified());
            let copy = fs::File::options().write(true).open(&target).expect("it is there");
            copy.set_modified(time.expect("it has a time")).expect("it can be set");
        }
    }
}
