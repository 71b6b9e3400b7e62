//! The writer thread, the only thread that writes to the Raft log and to SQLite.
//!
//! All orders that queue up while it is busy form one batch: one log write, one sync and one SQLite
//! transaction. A slow disk thus gets larger batches without tuning. The writer must never
//! acknowledge or apply an entry that is not durable in its own log.
//!
//! Each turn must run these steps in order:
//!
//! 1. gather: take the queued orders (`saving`);
//! 2. save: append to the log, sync once, notify the consensus thread (`saving`);
//! 3. apply: write committed entries to the database and respond to callers (`applying`);
//! 4. run: on a leader, run client requests and propose their changes (`running`,
//!    `transactions`, `deposed`);
//! 5. maintain: carry out other orders (`maintenance`), and do a slice of a checkpoint
//!    (`checkpoints`).

mod account;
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
mod holding;
mod locks;
mod maintenance;
mod named_settings;
mod outbox_opener;
mod overdue;
mod pending;
mod pinning;
mod ration;
mod replacing;
mod retention;
mod room;
mod running;
mod saving;
mod shrinking;
mod sync_latency;
mod transactions;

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
use self::ration::FreedSpace;
use self::saving::LogSaver;
use self::transactions::OpenTransaction;
use super::consensus::ConsensusDriver;
use super::directory::DataDirectory;
use super::messages::{ApplyHold, NodeChannels, PinAt, WriteHoldOrder, WriterOrder};
use super::proposals::AnswerQueue;
use super::sessions::table::Sessions;
use super::settings::{BoxSettings, Settings};
use super::shared::SharedState;
use crate::db::meanwhile::do_meanwhile;
use crate::db::state_machine::StateMachine;
use crate::db::{heap, stopped};
use crate::os;
use crate::raft::{Index, Term};
use crate::storage::lock::DirectoryLock;
use crate::storage::outbox::Outbox;

pub(super) struct Writer {
    /// Also used during statements. Hold this lock across a SQLite call only to freeze the log.
    saver: Arc<Mutex<LogSaver>>,
    machine: StateMachine,
    shared: Arc<SharedState>,
    answers: AnswerQueue,
    maintenance: Maintenance,
    checkpoints: Checkpoints,
    space: DiskSpace,
    freed: FreedSpace,
    idle: IdleTimer,
    /// I/O errors since the last success.
    io_errors: u32,
    /// When to retry an entry that failed to apply.
    retry_at: Option<Instant>,
    /// When the last transaction of committed entries began.
    applied_at: Instant,
    pins_at: Vec<PinAt>,
    /// Set while a repair waits for the leader's database.
    apply_pause: Option<ApplyHold>,
    /// Entries that the operator has listed to be skipped.
    skipped: BTreeSet<Index>,
    /// Cloned into each in-flight entry made here, so the reference count counts them.
    under_way: Arc<()>,
    /// The last request that was taken from the queue changes the cluster state.
    has_proposed_state: bool,
    /// The term in which that request has seen the cluster state.
    required_term: Option<Term>,
    /// How many requests to run one by one because their batch hit a fault.
    one_by_one: usize,
    /// The seed of the last stamp that the writer issued.
    seed: u64,
    consensus: ConsensusDriver,
    /// An entry whose changes are being sent to the peers ahead of it.
    detaching: Option<DetachedUpload>,
    write_hold: Option<WriteHoldOrder>,
    /// Set while a transaction is open in the draft.
    transaction: Option<OpenTransaction>,
    sessions: Arc<Sessions>,
    /// Set with change data capture.
    outbox: Option<Arc<Outbox>>,
    /// Whether the outbox has been told that the latest changes came without events.
    lacks_events: bool,
    announces_loads: bool,
    outbox_opener: OutboxOpener,
    box_settings: BoxSettings,
}

impl Writer {
    /// Takes over the log and the database. The caller must keep the lock until the node has
    /// stopped.
    pub(super) fn new(
        directory: DataDirectory,
        settings: &Settings,
        channels: &NodeChannels,
        orders: Receiver<WriterOrder>,
        consensus: ConsensusDriver,
    ) -> (Self, DirectoryLock) {
        let DataDirectory { lock, reserve, log, machine, skipped, outbox, .. } = directory;
        let (body_refs, named_bodies) = (directory.body_refs, directory.named_bodies);
        let applied = machine.applied();
        let bodies = EntryBodies::new(body_refs, named_bodies, channels.tasks.clone());
        let outputs = (consensus.sender(&channels.events), Arc::clone(&channels.shared));
        let saver = LogSaver::new(log, directory.committed.index, bodies, orders, outputs);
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
            retry_at: None,
            applied_at: os::now(),
            pins_at: Vec::new(),
            apply_pause: None,
            skipped,
            under_way: Arc::new(()),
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
            announces_loads: directory.announces_loads,
            outbox_opener: OutboxOpener::new(settings),
            box_settings: directory.box_settings,
        };
        writer.machine.set_checkpoint_bytes_min(settings.checkpoint_wal_bytes);
        writer.follow_settings(false);
        (writer, lock)
    }

    /// Runs until told to stop.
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
        self.machine.save_sums();
        // Without the note, the next start only needs its log.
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

    /// Waits up to `wait_max` for orders and processes one batch. Returns true if it was the last.
    pub(super) fn turn(&mut self, wait_max: Duration) -> bool {
        let wait_max = if self.can_apply() { wait_max.min(self.apply_delay()) } else { wait_max };
        let wait_max = wait_max.min(self.checkpoints.pause.unwrap_or(wait_max));
        self.saver().await_orders(wait_max);
        self.save();
        if self.apply_delay().is_zero() {
            self.apply_committed();
        }
        self.saver().take_orders();
        self.run_requests();
        loop {
            let database_order = self.saver().database_orders.pop_front();
            let Some(database_order) = database_order else { break };
            self.handle_order(database_order);
        }
        self.saver().log.note_applied(self.machine.applied(), self.machine.standing().changed);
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

    /// Makes all queued appends and installs durable.
    fn save(&mut self) {
        loop {
            let install = self.saver().save(true);
            let Some(install) = install else { break };
            self.install(install);
        }
        let shortage = std::mem::take(&mut self.saver().shortage);
        self.note_shortage(shortage);
    }
}

/// The simulation's view of the writer.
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

        pub(in crate::node) fn has_orders(&self) -> bool {
            !self.saver().orders.is_empty()
        }
    }
}
