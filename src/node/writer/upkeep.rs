//! The writer's housekeeping between batches.
//!
//! It makes checkpoints when the log or the WAL has grown, pins snapshots, and keeps slow readers
//! from growing the WAL without bound. A limit cancels the oldest backup or read, never a write.

use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::Writer;
use super::idle::SMALL_BYTES;
use crate::command::{BLOCK_BYTES, BLOCKS_MAX};
use crate::db::fault::{Fault, FaultKind};
use crate::db::snapshot::{self, Unpinned};
use crate::node::bodies::discard;
use crate::node::messages::{Order, Pinned, Task};
use crate::os;
use crate::raft::{EntryId, Index};
use crate::stats::{self, Stat};

/// Interval between size checks: cheap, yet a fast writer cannot overshoot the limits by much.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Longest sleep of an idle writer.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// WAL size that triggers an immediate checkpoint. Twice this makes checkpoints noticeably slow,
/// and half of it makes them too frequent under load.
const WAL_BYTES_AT_ONCE: u64 = 64 << 20;

/// Log growth that triggers an immediate checkpoint, to bound the replay after a restart.
const LOG_BYTES_AT_ONCE: u64 = 128 << 20;

/// Total apply time that triggers an immediate checkpoint, because a restart spends it again.
const APPLYING_AT_ONCE: Duration = Duration::from_secs(10);

/// WAL size at which reads that block a checkpoint are cancelled.
const WAL_BYTES_BEFORE_READS_END: u64 = 512 << 20;

/// Size above which a checkpoint truncates the WAL file. Steady writes reuse a smaller one.
const WAL_FILE_BYTES_MAX: u64 = 2 * WAL_BYTES_AT_ONCE;

/// WAL size at which a checkpoint waits for short, overlapping reads that prevent a WAL reset.
const WAL_BYTES_BEFORE_PATIENCE: u64 = 4 * WAL_BYTES_AT_ONCE;

/// How long a checkpoint waits for readers. Writes are blocked meanwhile.
const PATIENCE: Duration = Duration::from_millis(20);

/// Free memory goes back to the OS this often during writes. That takes a few milliseconds.
const RETURN_MEMORY_EVERY: Duration = Duration::from_secs(2);

/// The same without writes. Reads free memory too, and so do threads that end.
const RETURN_MEMORY_IDLE_EVERY: Duration = Duration::from_secs(10);

/// Minimum age of a read that is cancelled to limit the WAL.
const READ_AGE_MIN: Duration = Duration::from_secs(1);

/// Interval between attempts to repair a diverged database.
const REPAIR_EVERY: Duration = Duration::from_mins(1);

/// Interval between comparisons while waiting to start page replication.
const COMPARE_EVERY: Duration = Duration::from_secs(10);

/// Time between two attempts at a checkpoint that a reader made partial.
const PARTIAL_RETRY: Duration = Duration::from_secs(1);

/// When a checkpoint is due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    /// Entries since the last checkpoint.
    pub(super) entries_max: u64,
    /// WAL size; 0 disables this threshold.
    pub(super) wal_bytes_max: u64,
    /// How often the thresholds are checked.
    pub(super) interval: Duration,
}

pub(super) struct Upkeep {
    policy: Policy,
    checkpoint: EntryId,
    /// Log bytes when the last checkpoint was made.
    log_bytes: u64,
    /// Time spent applying entries since the last checkpoint.
    applying: Duration,
    checked_at: Instant,
    policy_checked_at: Instant,
    tried_at: Option<Instant>,
    /// When a repair was last requested.
    repaired_at: Option<Instant>,
    /// When a comparison was last requested.
    compared_at: Option<Instant>,
    /// The applied index when memory was last returned.
    seen_index: Index,
    returned_at: Instant,
    /// The scrub thread's task queue.
    tasks: Sender<Task>,
}

impl Upkeep {
    pub(super) fn new(policy: Policy, checkpoint: EntryId, tasks: Sender<Task>) -> Self {
        let now = os::now();
        Self {
            policy,
            checkpoint,
            log_bytes: 0,
            applying: Duration::ZERO,
            checked_at: now,
            policy_checked_at: now,
            tried_at: None,
            repaired_at: None,
            compared_at: None,
            seen_index: checkpoint.index,
            returned_at: now,
            tasks,
        }
    }

    pub(super) fn note_applying(&mut self, time: Duration) {
        self.applying += time;
    }

    pub(super) fn ask_for_comparison(&mut self) {
        if self.compared_at.is_none_or(|at| os::since(at) >= COMPARE_EVERY) {
            self.compared_at = Some(os::now());
            self.tasks.try_send(Task::Compare).ok();
        }
    }

    pub(super) fn ask_for_repair(&mut self) {
        if self.repaired_at.is_none_or(|at| os::since(at) >= REPAIR_EVERY) {
            self.repaired_at = Some(os::now());
            // If the queue is full, a later call asks again.
            self.tasks.try_send(Task::Repair(None)).ok();
        }
    }

    pub(super) fn idle_max(&self) -> Duration {
        IDLE_MAX.min(self.policy.interval.max(CHECK_EVERY))
    }
}

impl Writer {
    /// Carries out an order that must run between batches.
    pub(super) fn attend(&mut self, order: Order) {
        match order {
            Order::Pin { connection, reply } => self.pin(connection, &reply),
            Order::PinSlice { connection, reply } => {
                drop(reply.try_send(self.machine.pin_slice(connection)));
            }
            Order::PinAt(pin) => {
                self.pins_at.push(pin);
                self.pin_due();
            }
            Order::Hold(hold) => self.hold = Some(hold.begun(self.machine.applied())),
            Order::Repair(copy) => {
                self.take_copy(copy);
                self.apply_committed();
            }
            Order::GoOn => {
                self.go_on();
                self.apply_committed();
            }
            Order::Checkpoint { trailing, reply } => {
                let is_due = self.machine.applied() > self.upkeep.checkpoint;
                let result = if is_due {
                    let trailing =
                        trailing.max(self.tail_for_copies()).max(self.tail_for_archive());
                    self.checkpoint(trailing, Duration::ZERO).map(|_| true)
                } else {
                    Ok(false)
                };
                drop(reply.try_send(result));
            }
            Order::OpenReserve { reply } => {
                self.open_reserve();
                // The caller may have timed out.
                reply.try_send(()).ok();
            }
            Order::GiveUp => self.saver().give_up_waiting(),
            Order::Discard(file) => {
                self.board.copying().end_incoming();
                discard(&file);
            }
            Order::Pulse { reply } => drop(reply.try_send(())),
            Order::Append(_) | Order::Run(_) | Order::Stop => {
                unreachable!("these are for the log alone")
            }
        }
    }

    pub(super) fn pin(&mut self, connection: Unpinned, reply: &Sender<Result<Pinned, Fault>>) {
        let standing = self.machine.standing().clone();
        let pinned = self.machine.pin(connection);
        drop(reply.try_send(pinned.map(|snapshot| Pinned { snapshot, standing })));
    }

    /// Runs the periodic checks of disk space, WAL size and checkpoint thresholds.
    pub(super) fn keep_up(&mut self) {
        if os::since(self.upkeep.checked_at) < CHECK_EVERY {
            return;
        }
        self.upkeep.checked_at = os::now();
        self.pin_due();
        self.return_memory();
        self.board.unarchived().expire(self.board.consensus.is_leading());
        self.saver().bodies.end_visits();
        if self.machine.take_alarm() {
            // Let a scrub locate the damage. One that is already running is enough.
            self.upkeep.tasks.try_send(Task::Scrub(None)).ok();
        }
        self.check_room();
        if self.board.writer.room().is_short {
            // Writes matter more than an archive without a gap.
            self.board.unarchived().give_up(Index::MAX);
        }
        let wal = self.machine.wal().unwrap_or_default();
        if self.is_checkpoint_due(wal.to_copy) {
            self.upkeep.tried_at = Some(os::now());
            let patience =
                if wal.bytes > WAL_BYTES_BEFORE_PATIENCE { PATIENCE } else { Duration::ZERO };
            let is_for_wal = (1..=wal.to_copy).contains(&self.upkeep.policy.wal_bytes_max);
            stats::add(Stat::WalSnapshots, is_for_wal.into());
            let trailing = self.tail();
            if let Err(fault) = self.checkpoint(trailing, patience) {
                stats::add(Stat::WalSnapshotsFailed, is_for_wal.into());
                log::error!("checkpoint failed: {fault}; trying again");
                if fault.kind == FaultKind::DiskFull {
                    self.met_full_disk();
                }
            }
        }
        self.end_costly_readers();
        let consensus = &self.board.consensus;
        let term = consensus.is_leading().then(|| consensus.with_raft(|view| view.term));
        self.sessions.sweep(term, self.board.writer.room().is_short);
        self.shrink_if_idle();
        let log_bytes = self.saver().bytes();
        self.board.writer.update_disk(|disk| disk.log_bytes = log_bytes);
    }

    /// Cancels backups and reads that keep a large WAL from being copied.
    fn end_costly_readers(&mut self) {
        let wal = self.machine.wal().unwrap_or_default();
        // A fully copied WAL has its size from past writes, and ending a reader gains nothing.
        let bytes = if wal.to_copy == 0 { 0 } else { wal.bytes };
        self.machine.end_costly_backups(bytes);
        // Cancelling reads is pointless while a copy for a member also pins the WAL.
        if bytes > WAL_BYTES_BEFORE_READS_END && !self.machine.pins().has_member_copy() {
            self.machine.readers().expel(READ_AGE_MIN);
        }
    }

    /// Publishes the database size that the disk allows, rounded down to blocks.
    pub(super) fn publish_database_bytes_max(&mut self) {
        let bytes_max = self.machine.bytes_max(self.room.free_bytes_min());
        let blocks = bytes_max.map_or(0, |bytes| bytes / BLOCK_BYTES);
        self.board.writer.set_database_blocks_max(blocks.min(BLOCKS_MAX));
    }

    /// Returns memory that a burst left in the allocator to the OS, which matters on small
    /// machines.
    fn return_memory(&mut self) {
        let applied = self.machine.applied().index;
        let has_written = applied != self.upkeep.seen_index;
        let pause = if has_written { RETURN_MEMORY_EVERY } else { RETURN_MEMORY_IDLE_EVERY };
        if os::since(self.upkeep.returned_at) > pause {
            (self.upkeep.seen_index, self.upkeep.returned_at) = (applied, os::now());
            os::return_memory();
        }
    }

    fn is_checkpoint_due(&mut self, to_copy: u64) -> bool {
        let log_bytes = self.saver().bytes();
        let upkeep = &mut self.upkeep;
        let entries = self.machine.applied().index - upkeep.checkpoint.index;
        if upkeep.tried_at.is_some_and(|at| os::since(at) < PARTIAL_RETRY) {
            return false;
        }
        if entries == 0 {
            // A reader has made the last checkpoint partial.
            return to_copy > WAL_BYTES_AT_ONCE && self.machine.pins().status().pinned == 0;
        }
        let log_bytes = log_bytes.saturating_sub(upkeep.log_bytes);
        // On a small disk, the WAL and the log would otherwise take the room for new writes.
        let share = (self.board.writer.room().free_bytes / 4).max(SMALL_BYTES);
        if to_copy > WAL_BYTES_AT_ONCE.min(share)
            || log_bytes > LOG_BYTES_AT_ONCE.min(share)
            || upkeep.applying > APPLYING_AT_ONCE
        {
            return true;
        }
        if os::since(upkeep.policy_checked_at) < upkeep.policy.interval {
            return false;
        }
        upkeep.policy_checked_at = os::now();
        let policy = upkeep.policy;
        entries >= policy.entries_max
            || (policy.wal_bytes_max > 0 && to_copy >= policy.wal_bytes_max)
    }

    /// Checkpoints the WAL and compacts the log. Returns false if a reader still needs the WAL.
    pub(super) fn checkpoint(&mut self, trailing: u64, patience: Duration) -> Result<bool, Fault> {
        let began = os::now();
        stats::add(Stat::DbCheckpointAttempts, 1);
        let last = self.machine.applied().index.saturating_sub(trailing);
        // Large bodies go first, so that the main file can grow into their space.
        let mut on_marked = || {
            let mut saver = os::lock(&self.saver);
            if saver.bodies.bytes_in(..=last) > 0 {
                saver.compact(last);
            }
        };
        let saved = self.save_outbox();
        match saved.and_then(|()| self.machine.checkpoint_with(patience, &mut on_marked)) {
            Ok(checkpoint) => {
                stats::add(Stat::NumSnapshots, 1);
                stats::add(Stat::DbCheckpoints, 1);
                stats::add(Stat::DbCheckpointPartial, u64::from(!checkpoint.complete));
                stats::add(Stat::DbCheckpointMoves, checkpoint.copied.into());
                stats::set_duration(Stat::DbCheckpointDuration, os::since(began));
                self.compact(checkpoint.compacted_to, trailing);
                stats::set_duration(Stat::SnapshotDuration, os::since(began));
                self.troubles = 0;
                if self.machine.wal_file_bytes() > WAL_FILE_BYTES_MAX {
                    self.machine.shrink_wal()?;
                }
                Ok(checkpoint.complete)
            }
            Err(fault) => {
                stats::add(Stat::NumSnapshotsFailed, 1);
                stats::add(Stat::DbCheckpointErrors, 1);
                self.end_if_hopeless(&fault);
                Err(fault)
            }
        }
    }

    /// Whether a checkpoint covers all that is applied, and the WAL is fully copied.
    pub(super) fn is_checkpointed(&self) -> bool {
        self.machine.applied() == self.upkeep.checkpoint && self.machine.is_whole()
    }

    /// Records a checkpoint and compacts the log, keeping `trailing` entries before it.
    fn compact(&mut self, checkpoint: EntryId, trailing: u64) {
        self.upkeep.checkpoint = checkpoint;
        self.upkeep.applying = Duration::ZERO;
        self.saver().compact(checkpoint.index.saturating_sub(trailing));
        self.note_log_size();
    }

    /// Makes the log's present size the one that its growth is measured from.
    pub(super) fn note_log_size(&mut self) {
        let log_bytes = self.saver().bytes();
        self.upkeep.log_bytes = log_bytes;
        self.publish_state();
    }

    /// Compacts the log up to a load. The mark is at that entry, so earlier ones are not needed.
    pub(super) fn after_load(&mut self, id: EntryId) {
        let (unarchived, log) = (self.board.unarchived(), self.saver().log.reader());
        // Half of the room stays for the writes that follow.
        let room =
            self.board.writer.room().free_bytes.saturating_sub(self.room.free_bytes_min()) / 2;
        unarchived.save(&log, id.index, &self.saver().bodies.claims().folder(), room);
        if unarchived.archived().is_some() && self.board.consensus.is_leading() {
            let connection = snapshot::connect(&self.machine.readers().path());
            match connection.and_then(|connection| self.machine.pin(connection)) {
                Ok(snapshot) => unarchived.set_loaded(snapshot),
                Err(fault) => log::warn!("cannot pin the loaded database for a backup: {fault}"),
            }
        }
        self.compact(id, 0);
    }

    /// Updates the state after the leader's database as of `last` replaced both database and log.
    pub(super) fn after_install(&mut self, last: EntryId) {
        self.note_skipped_events();
        self.board.copying().end_incoming();
        self.board.set_damage(None);
        self.upkeep.checkpoint = last;
        self.note_log_size();
        self.board.catch_up(last.index);
    }

    /// Updates the state after a repair replaced the database as of `last` and kept the log.
    pub(super) fn after_exchange(&mut self, last: EntryId) {
        self.note_skipped_events();
        self.board.copying().end_incoming();
        self.board.set_damage(None);
        self.upkeep.checkpoint = last;
        self.publish_state();
        self.board.catch_up(last.index);
    }

    /// Makes a checkpoint at shutdown to speed up the next start. Keeps the entries that peers
    /// need, or every restart would force a database transfer.
    pub(super) fn last_checkpoint(&mut self) {
        let trailing = self.tail();
        if self.machine.applied() > self.upkeep.checkpoint
            && let Err(fault) = self.checkpoint(trailing, Duration::ZERO)
        {
            log::warn!("no last checkpoint: {fault}; the next start applies the log again");
        }
    }

    /// Publishes the state of the database and the log on the board.
    pub(super) fn publish_state(&self) {
        let applied = self.machine.applied();
        let standing = self.machine.standing().clone();
        let (log_start, log_bytes) = {
            let saver = self.saver();
            (saver.log.start(), saver.bytes())
        };
        self.board.writer.update_disk(|disk| {
            disk.applied = applied;
            disk.changed = standing.changed;
            disk.changed_seed = standing.changed_seed;
            disk.applied_unix_milliseconds = disk.applied_unix_milliseconds.max(standing.clock);
            disk.checkpoint = self.upkeep.checkpoint;
            disk.log_start = log_start;
            disk.log_bytes = log_bytes;
            disk.foreign_keys = standing.settings.foreign_keys;
        });
    }
}
