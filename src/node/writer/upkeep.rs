//! The writer's housekeeping between batches.
//!
//! It carries out orders, watches the disk, and keeps slow readers from growing the WAL without
//! bound. A limit cancels the oldest backup or read, never a write.

use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::Writer;
use crate::command::{BLOCK_BYTES, BLOCKS_MAX};
use crate::db::snapshot;
use crate::node::bodies::discard;
use crate::node::clocks::is_due;
use crate::node::messages::{Order, Task};
use crate::os;
use crate::raft::{EntryId, Index};

/// Interval between size checks: cheap, yet a fast writer cannot overshoot the limits by much.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Longest sleep of an idle writer.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Reads that block a checkpoint are cancelled once the WAL has this many times its due size.
const DUES_BEFORE_READS_END: u64 = 8;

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

pub(super) struct Upkeep {
    /// How often the thresholds of checkpoints are checked.
    interval: Duration,
    checked_at: Instant,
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
    pub(super) fn new(interval: Duration, applied: EntryId, tasks: Sender<Task>) -> Self {
        let now = os::now();
        Self {
            interval,
            checked_at: now,
            repaired_at: None,
            compared_at: None,
            seen_index: applied.index,
            returned_at: now,
            tasks,
        }
    }

    pub(super) fn ask_for_comparison(&mut self) {
        if is_due(&mut self.compared_at, COMPARE_EVERY) {
            self.tasks.try_send(Task::Compare).ok();
        }
    }

    pub(super) fn note_skipped(&self) {
        // One waiting task covers all entries.
        if self.tasks.is_empty() {
            self.tasks.try_send(Task::Skipped).ok();
        }
    }

    /// Asks for `task`, which may replace the database.
    pub(super) fn ask_for_repair(&mut self, task: Task) {
        if is_due(&mut self.repaired_at, REPAIR_EVERY) {
            // If the queue is full, a later call asks again.
            self.tasks.try_send(task).ok();
        }
    }

    pub(super) fn idle_max(&self) -> Duration {
        IDLE_MAX.min(self.interval.max(CHECK_EVERY))
    }
}

impl Writer {
    /// Carries out an order that must run between batches.
    pub(super) fn attend(&mut self, order: Order) {
        match order {
            Order::Pin { .. } | Order::PinSlice { .. } => self.pin_soon(order),
            Order::PinAt(pin) => {
                self.pins_at.push(pin);
                self.pin_due();
            }
            Order::Hold(hold) => {
                // If the caller is gone, the hold ends soon.
                hold.begun.try_send(self.machine.applied()).ok();
                self.hold = Some(hold);
            }
            Order::Repair(copy) => {
                self.take_copy(copy);
                self.apply_committed();
            }
            Order::GoOn => {
                self.go_on();
                self.apply_committed();
            }
            Order::Checkpoint { trailing, reply } => {
                self.checkpoints.asked.push((trailing, reply));
                self.write_back();
            }
            Order::OpenReserve { reply } => {
                self.open_reserve();
                // The caller may have timed out.
                reply.try_send(()).ok();
            }
            Order::GiveUp => self.saver().give_up_waiting(),
            Order::Discard(file) => {
                self.board.copying.end_incoming();
                discard(&file);
            }
            Order::Pulse { reply } => drop(reply.try_send(())),
            Order::Append(_) | Order::Run(_) | Order::Stop => {
                unreachable!("these are for the log alone")
            }
        }
    }

    /// Runs the periodic checks of disk space, WAL size and checkpoint thresholds.
    pub(super) fn keep_up(&mut self) {
        if os::since(self.upkeep.checked_at) < CHECK_EVERY {
            return;
        }
        self.upkeep.checked_at = os::now();
        self.pin_due();
        self.return_memory();
        self.board.unarchived.expire(self.board.consensus.is_leading());
        self.saver().bodies.claims.end_visits();
        if self.machine.take_alarm() {
            self.board.note_healed(self.machine.readers().healer().healed());
            self.upkeep.tasks.try_send(Task::Alarm).ok();
        }
        self.check_room();
        if self.board.writer.room().is_short {
            // Writes matter more than an archive without a gap.
            self.board.unarchived.give_up(Index::MAX);
        }
        self.write_back_if_due();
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
        let bytes = bytes + self.machine.spilled_bytes();
        // Cancelling reads is pointless while a snapshot for a member also pins the WAL.
        if bytes > DUES_BEFORE_READS_END * self.wal_bytes_due()
            && !self.machine.pins().has_member_copy()
        {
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

    /// Compacts the log up to a load. The mark is at that entry, so earlier ones are not needed.
    pub(super) fn after_load(&mut self, id: EntryId) {
        let (unarchived, log) = (&self.board.unarchived, self.saver().log.reader());
        // Half of the free space stays for the writes that follow.
        let room =
            self.board.writer.room().free_bytes.saturating_sub(self.room.free_bytes_min()) / 2;
        unarchived.save(&log, id.index, &self.saver().bodies.claims.bodies, room);
        if unarchived.archived().is_some() && self.board.consensus.is_leading() {
            for archive in unarchived.archives() {
                let connection = snapshot::connect(&self.machine.readers().path());
                match connection.and_then(|connection| self.machine.pin(connection)) {
                    Ok(snapshot) => unarchived.set_loaded(archive, snapshot),
                    Err(fault) => {
                        log::warn!("cannot pin the loaded database for a backup: {fault}");
                    }
                }
            }
        }
        self.compact(id, 0);
        self.saver().finish_removing();
    }

    /// Publishes the state of the database and the log for other threads.
    pub(super) fn publish_state(&self) {
        let applied = self.machine.applied();
        let standing = self.machine.standing().clone();
        let (log_start, log_bytes) = {
            let saver = self.saver();
            (saver.log.start(), saver.bytes())
        };
        self.board.writer.update_disk(|disk| {
            disk.applied = applied;
            disk.follow(&standing);
            disk.applied_unix_milliseconds = disk.applied_unix_milliseconds.max(standing.clock);
            disk.checkpoint = self.checkpoints.last;
            disk.log_start = log_start;
            disk.log_bytes = log_bytes;
        });
    }
}
