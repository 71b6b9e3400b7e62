//! The writer thread, which is the only thread that writes to the Raft log and to SQLite.
//!
//! On every node, the writer saves the entries that the consensus thread sends it, and applies
//! those that are committed. On the leader it also runs clients' SQL in the *draft*, a
//! copy-on-write overlay of the database that readers cannot see, and proposes the changed pages as
//! log entries.
//!
//! All messages (`WriterMessage`) that queue up while the writer is busy form one batch, with one
//! log write, one sync and one SQLite transaction. A slow disk therefore gets larger batches
//! without tuning. The writer must never acknowledge or apply an entry that is not durable in its
//! own log.
//!
//! Each turn (one iteration of the main loop) must run these steps in order:
//!
//! 1. Receive the queued messages (`saving`).
//! 2. Append to the log, sync once, and notify the consensus thread (`saving`).
//! 3. Write committed entries to the database, and respond to their callers (`applying`).
//! 4. On a leader, run client requests and propose their changes (`running`, `transactions`,
//!    `deposed`).
//! 5. Handle the other messages (`maintenance`), and do one slice of a checkpoint (`checkpoints`).
//!
//! The remaining modules support these steps. `disk_space`, `free_space`, `space_policy` and
//! `shrinking` manage disk space, `retention` and `compaction` trim the log, and `replacing`
//! installs a whole new database. `erasing` removes deleted data from the files.

mod applying;
mod change_events;
mod checkpoints;
mod cluster_state;
mod compaction;
mod deposed;
mod detaching;
mod differences;
mod disk_space;
mod entry;
mod entry_bodies;
mod erasing;
mod first_pages;
mod free_space;
mod locks;
mod maintenance;
mod named_settings;
mod outbox_opener;
mod overdue;
mod pending;
mod replacing;
mod retention;
mod running;
mod saving;
mod shrinking;
mod snapshots;
mod space_policy;
mod sync_latency;
mod transactions;
mod wear_limits;
mod write_hold;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;

use self::checkpoints::{CheckpointThresholds, Checkpoints};
use self::detaching::DetachedUpload;
use self::disk_space::{DiskSpace, IdleTimer};
use self::entry_bodies::EntryBodies;
use self::maintenance::Maintenance;
use self::outbox_opener::OutboxOpener;
use self::saving::LogSaver;
use self::transactions::OpenTransaction;
use self::wear_limits::FreedSpace;
use super::consensus::ConsensusDriver;
use super::directory::DataDirectory;
use super::messages::{ApplyHold, NodeChannels, SnapshotAt, WriteHoldRequest, WriterMessage};
use super::obstacles::Erasure;
use super::proposals::AnswerQueue;
use super::sessions::table::Sessions;
use super::settings::{HostSettings, Settings};
use super::shared::SharedState;
use crate::common::disk::lock::DirectoryLock;
use crate::common::os;
use crate::engine::files::stopped;
use crate::engine::run::heap;
use crate::engine::run::meanwhile::do_meanwhile;
use crate::engine::state_machine::StateMachine;
use crate::engine::write::drafting::Drafter;
use crate::replication::raft::{Index, Term};
use crate::replication::storage::outbox::Outbox;

/// The state of the writer thread.
pub(super) struct Writer {
    /// The log and the queues. SQLite's callback also uses them while a statement runs, so hold
    /// this lock across an SQLite call only to keep the log from changing.
    saver: Arc<Mutex<LogSaver>>,
    /// The database, to which committed entries are applied.
    machine: StateMachine,
    /// The draft, in which the leader runs SQL.
    drafter: Drafter,
    shared: Arc<SharedState>,
    answers: AnswerQueue,
    maintenance: Maintenance,
    checkpoints: Checkpoints,
    space: DiskSpace,
    freed: FreedSpace,
    idle: IdleTimer,
    /// Consecutive I/O errors since the last success.
    io_errors: u32,
    /// When to retry an entry that failed to apply.
    retry_at: Option<Instant>,
    /// When the last transaction of committed entries began.
    applied_at: Instant,
    /// Requests for a snapshot at an index that has not been applied yet.
    snapshots_at: Vec<SnapshotAt>,
    /// Set while a repair waits for the leader's database.
    apply_pause: Option<ApplyHold>,
    /// Entries that the operator has listed to be skipped.
    skipped: BTreeSet<Index>,
    /// Each in-flight entry that this writer has proposed holds a clone, so the reference count
    /// counts those entries.
    in_flight: Arc<()>,
    /// The last request taken from the queue changes the cluster state (users, settings and locks).
    has_proposed_state: bool,
    /// The term in which that request saw the cluster state. Its entry must be proposed in the same
    /// term.
    required_term: Option<Term>,
    /// How many of the next requests must run one by one, because their batch hit a fault.
    one_by_one: usize,
    /// The random seed that the writer last issued for a request or an entry.
    seed: u64,
    consensus: ConsensusDriver,
    /// An entry whose changes are too large for the log, and are being sent to the peers before it
    /// is proposed.
    detaching: Option<DetachedUpload>,
    /// Set while a revert keeps other writes waiting.
    write_hold: Option<WriteHoldRequest>,
    /// Set while a transaction is open in the draft.
    transaction: Option<OpenTransaction>,
    sessions: Arc<Sessions>,
    /// The queue of undelivered change events. Set only with change data capture.
    outbox: Option<Arc<Outbox>>,
    /// Whether the outbox already has a notice that the latest changes came without events.
    lacks_events: bool,
    erasure: Erasure,
    outbox_opener: OutboxOpener,
    host_settings: HostSettings,
}

impl Writer {
    /// Takes ownership of the log and the database. The caller must keep the returned directory
    /// lock until the node has stopped.
    pub(super) fn new(
        directory: DataDirectory,
        settings: &Settings,
        channels: &NodeChannels,
        messages: Receiver<WriterMessage>,
        consensus: ConsensusDriver,
    ) -> (Self, DirectoryLock) {
        let DataDirectory { lock, reserve, log, machine, drafter, skipped, outbox, .. } = directory;
        let (body_refs, named_bodies) = (directory.body_refs, directory.referenced_bodies);
        let applied = machine.applied();
        let bodies = EntryBodies::new(body_refs, named_bodies, channels.tasks.clone());
        let outputs = (consensus.sender(&channels.events), Arc::clone(&channels.shared));
        let saver = LogSaver::new(log, directory.committed.index, bodies, messages, outputs);
        let policy = CheckpointThresholds {
            entries_max: settings.checkpoint_entries,
            wal_bytes_max: settings.checkpoint_wal_bytes,
            interval: settings.checkpoint_interval,
        };
        channels.shared.writer.set_replay_end(directory.committed.index);
        channels.shared.writer.outbox.set(outbox.clone());
        let mut writer = Self {
            saver: Arc::new(Mutex::new(saver)),
            shared: Arc::clone(&channels.shared),
            answers: AnswerQueue::start(),
            maintenance: Maintenance::new(
                settings.checkpoint_interval,
                applied,
                channels.tasks.clone(),
            ),
            checkpoints: Checkpoints::new(policy, applied),
            space: DiskSpace::new(&settings.directory, reserve, settings.disk),
            idle: IdleTimer::new(settings.checkpoint_interval),
            freed: FreedSpace::default(),
            io_errors: 0,
            machine,
            drafter,
            retry_at: None,
            applied_at: os::now(),
            snapshots_at: Vec::new(),
            apply_pause: None,
            skipped,
            in_flight: Arc::new(()),
            seed: os::random_u64(),
            consensus,
            detaching: None,
            transaction: None,
            write_hold: None,
            sessions: Arc::clone(&channels.sessions),
            has_proposed_state: false,
            required_term: None,
            one_by_one: 0,
            outbox,
            lacks_events: false,
            erasure: Erasure::default(),
            outbox_opener: OutboxOpener::new(settings),
            host_settings: directory.host_settings,
        };
        writer.machine.stored_mut().set_checkpoint_bytes_min(settings.checkpoint_wal_bytes);
        writer.apply_settings(false);
        (writer, lock)
    }

    /// The main loop of the writer thread. Returns after `WriterMessage::Stop` and a final
    /// checkpoint.
    pub(super) fn run(mut self) {
        self.shared.writer.thread.set(os::thread_id());
        let saver = Arc::clone(&self.saver);
        do_meanwhile(move || {
            if let Ok(mut saver) = saver.try_lock() {
                saver.save_meanwhile();
            }
        });
        self.begin();
        heap::recycling_blocks(|| while !self.turn(self.idle_max()) {});
        self.apply_committed();
        self.last_checkpoint();
        self.machine.stored().save_sums();
        // Ignore a failure, because without this marker file the next start merely depends on its
        // log.
        stopped::write(self.machine.folder(), self.saver().log.last()).ok();
    }

    /// Publishes the initial state before the first turn.
    pub(super) fn begin(&mut self) {
        self.publish_state();
        self.check_space();
    }

    fn saver(&self) -> MutexGuard<'_, LogSaver> {
        os::lock(&self.saver)
    }

    /// Waits up to `wait_max` for messages and processes one batch. Returns true if the thread
    /// should stop.
    pub(super) fn turn(&mut self, wait_max: Duration) -> bool {
        let wait_max = if self.can_apply() { wait_max.min(self.apply_delay()) } else { wait_max };
        let wait_max = wait_max.min(self.checkpoints.pause.unwrap_or(wait_max));
        self.saver().await_messages(wait_max);
        self.save();
        if self.apply_delay().is_zero() {
            self.apply_committed();
        }
        self.saver().take_messages();
        self.run_requests();
        loop {
            let message = self.saver().database_messages.pop_front();
            let Some(message) = message else { break };
            self.handle_message(message);
        }
        self.saver()
            .log
            .record_applied(self.machine.applied(), self.machine.applied_state().changed);
        self.write_back();
        self.run_maintenance();
        self.saver().is_over()
    }

    /// Returns how long the writer may sleep before housekeeping or a retry is due.
    fn idle_max(&self) -> Duration {
        if self.detaching.is_some() {
            return detaching::POLL_EVERY;
        }
        if self.is_transaction_awaited() || self.write_hold.is_some() {
            return transactions::POLL_EVERY;
        }
        let maintenance = self.maintenance.idle_max();
        let until = |at: Instant| at.saturating_duration_since(os::now());
        self.retry_at.map_or(maintenance, |at| maintenance.min(until(at)))
    }

    /// Makes all queued appends and snapshot installations durable.
    fn save(&mut self) {
        loop {
            let install = self.saver().save(true);
            let Some(install) = install else { break };
            self.install(install);
        }
        let shortage = std::mem::take(&mut self.saver().shortage);
        self.handle_shortage(shortage);
    }
}

/// Accessors for the simulation.
#[cfg(test)]
mod simulated {
    use super::{Index, Writer};

    impl Writer {
        pub(in crate::node) fn applied(&self) -> Index {
            self.machine.applied().index
        }

        pub(in crate::node) fn save_meanwhile(&self) {
            self.saver().save_meanwhile();
        }

        pub(in crate::node) fn has_messages(&self) -> bool {
            !self.saver().messages.is_empty()
        }
    }
}
