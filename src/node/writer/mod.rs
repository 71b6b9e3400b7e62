//! The writer thread, which is the only thread that writes to the Raft log and to SQLite.
//!
//! On every node, the writer saves the entries that the consensus thread sends it, and applies
//! those that are committed. On the leader it also runs clients' SQL in the *draft*, a
//! copy-on-write overlay of the database that readers cannot see, and proposes the changed pages as
//! log entries.
//!
//! Entries that queue up while the writer is busy share one log write and one sync, and queued
//! requests usually share one entry. A slow disk therefore gets larger batches without tuning. The
//! writer must never acknowledge or apply an entry that is not durable in its own log.
//!
//! `Writer::turn` runs the steps in order, and lends the `Store` to the part that does each:
//!
//! | step | module | what it does |
//! |---|---|---|
//! | 1 | `inbox`, `queue` | receives the messages, and holds writes until they run |
//! | 2 | `saving` | appends to the log, syncs once, and notifies the consensus thread |
//! | 3 | `applying` | writes committed entries to the database, and responds to their callers |
//! | 4 | `leader`, `drafting` | runs the queued writes, and proposes their changes |
//! | 5 | `upkeep`, `space` | runs checkpoints in slices, and keeps disk space free |
//!
//! A client's write passes steps 1 and 4 in one turn. Its entry then comes back from Raft, and
//! passes steps 1 to 3 in later turns.

mod applying;
mod drafting;
mod inbox;
mod leader;
mod queue;
mod saving;
mod snapshots;
mod space;
mod store;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Receiver;

use self::applying::{EntryApplier, EntryEffects};
use self::inbox::Inbox;
use self::leader::Leader;
use self::queue::RequestQueue;
use self::saving::{EntryBodies, LogSaver};
use self::space::{DiskSpace, UndoBudget};
use self::store::{ChangeEvents, CheckpointThresholds, Store};
use self::upkeep::Upkeep;
use super::bodies::discard;
use super::consensus::ConsensusDriver;
use super::directory::DataDirectory;
use super::messages::{NodeChannels, WriterMessage};
use super::settings::Settings;
use super::shared::SharedState;
use crate::common::disk::lock::DirectoryLock;
use crate::common::os;
use crate::engine::files::stopped;
use crate::engine::run::heap;

/// The main loop of the writer thread.
pub(super) struct Writer {
    store: Store,
    applier: EntryApplier,
    leader: Leader,
    upkeep: Upkeep,
    shared: Arc<SharedState>,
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
        let DataDirectory { lock, reserve, log, mut machine, drafter, skipped, outbox, .. } =
            directory;
        let shared = || Arc::clone(&channels.shared);
        let (applied, commit) = (machine.applied(), directory.committed.index);
        channels.shared.writer.set_replay_end(commit);
        machine.stored_mut().set_checkpoint_bytes_min(settings.checkpoint_wal_bytes);
        let bodies = EntryBodies::new(
            directory.body_refs,
            directory.referenced_bodies,
            channels.tasks.clone(),
        );
        let mut store = Store::new(
            Inbox::new(messages, RequestQueue::new(shared())),
            LogSaver::new(log, commit, bodies, consensus.sender(&channels.events), shared()),
            (machine, drafter),
            ChangeEvents::new(outbox, settings, shared()),
            CheckpointThresholds::new(settings, applied),
            shared(),
        );
        let (dir, free_bytes_min) = (&settings.directory, settings.disk.free_bytes_min);
        let effects = EntryEffects::new(skipped, directory.host_settings, free_bytes_min, channels);
        effects.settings().apply(&mut store, false);
        let space = DiskSpace::new(dir, reserve, settings.disk, shared());
        let writer = Self {
            store,
            applier: EntryApplier::new(effects, UndoBudget::new(dir, shared()), shared()),
            leader: Leader::new(consensus, channels),
            upkeep: Upkeep::new(space, settings.checkpoint_interval, applied.index, channels),
            shared: shared(),
        };
        (writer, lock)
    }

    /// Runs until `WriterMessage::Stop`, and then makes a final checkpoint.
    pub(super) fn run(mut self) {
        self.shared.writer.thread.set(os::thread_id());
        self.begin();
        heap::recycling_blocks(|| while !self.turn(self.idle_max()) {});
        let Self { store, applier, upkeep, .. } = &mut self;
        applier.apply_committed(store, upkeep);
        upkeep.last_checkpoint(store);
        store.machine().stored().save_sums();
        // Ignore a failure, because without this marker file the next start merely depends on its
        // log.
        stopped::write(store.machine().folder(), store.saver().log().last()).ok();
    }

    /// Publishes the initial state before the first turn.
    pub(super) fn begin(&mut self) {
        self.store.publish_state();
        self.upkeep.space().check(&mut self.store);
    }

    /// Waits up to `wait_max` for messages and processes one batch. Returns true if the thread
    /// should stop.
    pub(super) fn turn(&mut self, wait_max: Duration) -> bool {
        let Self { store, applier, leader, upkeep, .. } = self;
        let delay = if applier.can_apply(store) { applier.delay(store) } else { wait_max };
        store.inbox_mut().wait(wait_max.min(delay).min(upkeep.until_slice()));

        while let Some(snapshot) = store.save() {
            applier.install(store, upkeep.space(), snapshot);
        }
        upkeep.space().after_saving(store);

        if applier.delay(store).is_zero() {
            applier.apply_committed(store, upkeep);
        }

        store.inbox_mut().receive();
        leader.run(store, upkeep, applier.is_stalled());

        while let Some(message) = self.store.inbox_mut().take_database_message(|_| true) {
            self.handle_message(message);
        }
        self.keep_up();
        self.store.inbox().is_drained()
    }

    /// Does one slice of a checkpoint, and the periodic checks if they are due.
    fn keep_up(&mut self) {
        let Self { store, applier, upkeep, .. } = self;
        let state = store.machine().applied_state();
        let (applied, changed) = (state.applied, state.changed);
        store.saver_mut().record_applied(applied, changed);
        let can_apply = applier.can_apply(store);
        upkeep.write_back(store, None, can_apply);
        if upkeep.is_check_due() {
            applier.serve_snapshots(store, None);
            upkeep.check(store);
        }
    }

    /// Returns how long the writer may sleep before housekeeping or a retry is due.
    fn idle_max(&self) -> Duration {
        let polling = self.leader.poll_within(&self.store);
        polling.unwrap_or_else(|| self.upkeep.idle_max().min(self.applier.until_retry()))
    }

    /// Handles a message that needs the database, and so must wait until no batch is running.
    fn handle_message(&mut self, message: WriterMessage) {
        let Self { store, applier, leader, upkeep, shared } = self;
        match message {
            WriterMessage::Snapshot { .. } | WriterMessage::SnapshotSlice { .. } => {
                store
                    .change(|machine, _| snapshots::serve(&mut machine.snapshot_source(), message));
            }
            WriterMessage::SnapshotAt(request) => applier.serve_snapshots(store, Some(request)),
            WriterMessage::ApplyHold { hold, begun } => {
                // If the caller is gone, the hold ends soon.
                begun.send(store.machine().applied()).ok();
                applier.pause(hold);
            }
            WriterMessage::Repair(snapshot) => {
                applier.receive_snapshot(snapshot);
                applier.apply_committed(store, upkeep);
            }
            WriterMessage::Resume => {
                applier.resume();
                applier.apply_committed(store, upkeep);
            }
            WriterMessage::Checkpoint { trailing, reply } => {
                let can_apply = applier.can_apply(store);
                upkeep.write_back(store, Some((trailing, reply)), can_apply);
            }
            WriterMessage::OpenReserve { reply } => {
                upkeep.space().open_reserve(store);
                // The caller may have timed out.
                reply.send(()).ok();
            }
            WriterMessage::FreeDiskSpace { needed, undo_use, reply } => {
                upkeep.space().free_up(store, needed, undo_use);
                upkeep.space().check(store);
                reply.send(()).ok();
            }
            WriterMessage::Erase { archived, reply } => {
                drop(reply.send(upkeep.erase(store, archived)));
            }
            WriterMessage::GiveUp => store.saver_mut().give_up_waiting(),
            WriterMessage::Discard(file) => {
                shared.snapshot_transfers.end_incoming();
                discard(&file);
            }
            WriterMessage::HoldWrites(hold) => leader.hold_writes(hold),
            WriterMessage::Ping { reply } => drop(reply.try_send(())),
            WriterMessage::AppendBatch(_) | WriterMessage::Run(_) | WriterMessage::Stop => {
                unreachable!("the inbox keeps these apart")
            }
        }
    }
}

/// Accessors for the simulation.
#[cfg(test)]
mod simulated {
    use super::Writer;
    use crate::replication::raft::Index;

    impl Writer {
        pub(in crate::node) fn applied(&self) -> Index {
            self.store.machine().applied().index
        }

        pub(in crate::node) fn save_meanwhile(&mut self) {
            self.store.save_meanwhile();
        }

        pub(in crate::node) fn has_messages(&self) -> bool {
            self.store.inbox().has_unreceived()
        }
    }
}
