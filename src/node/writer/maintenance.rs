//! The writer thread's housekeeping between batches.
//!
//! This module handles the messages that need the database, such as requests for a snapshot or a
//! checkpoint. It also runs the periodic checks: it watches the disk, starts checkpoints, expires
//! sessions, and keeps slow readers from growing the WAL without bound. When the WAL exceeds a
//! limit, the oldest backup or read is cancelled, never a write.

use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::Writer;
use crate::common::os;
use crate::engine::export::snapshot;
use crate::node::bodies::discard;
use crate::node::clocks::is_due;
use crate::node::messages::{ScrubTask, WriterMessage};
use crate::replication::command::{BLOCK_BYTES, BLOCKS_MAX};
use crate::replication::raft::{EntryId, Index};

/// Interval between the periodic checks. They are cheap at this rate, yet fast writes cannot
/// overshoot the limits by much.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Longest sleep of an idle writer.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Reads that block a checkpoint are cancelled once the WAL reaches this multiple of the size that
/// triggers a checkpoint.
const CANCEL_READS_FACTOR: u64 = 8;

/// How often free memory is returned to the OS during writes. Doing so takes a few milliseconds.
const RETURN_MEMORY_EVERY: Duration = Duration::from_secs(2);

/// How often free memory is returned without writes. Reads and exiting threads also free memory.
const RETURN_MEMORY_IDLE_EVERY: Duration = Duration::from_secs(10);

/// Minimum age of a read that is cancelled to limit the WAL.
const READ_AGE_MIN: Duration = Duration::from_secs(1);

/// Interval between attempts to repair a diverged database.
const REPAIR_EVERY: Duration = Duration::from_mins(1);

/// Interval between comparisons of the nodes' data, until page replication can start; see
/// `first_pages`.
const COMPARE_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Maintenance {
    /// How often the thresholds of checkpoints are checked.
    interval: Duration,
    checked_at: Instant,
    /// When a repair was last requested.
    repaired_at: Option<Instant>,
    /// When a comparison was last requested.
    compared_at: Option<Instant>,
    /// The applied index when memory was last returned.
    seen_index: Index,
    /// When memory was last returned to the OS.
    returned_at: Instant,
    /// The scrub thread's task queue.
    tasks: Sender<ScrubTask>,
}

impl Maintenance {
    pub(super) fn new(interval: Duration, applied: EntryId, tasks: Sender<ScrubTask>) -> Self {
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

    pub(super) fn request_comparison(&mut self) {
        if is_due(&mut self.compared_at, COMPARE_EVERY) {
            self.tasks.try_send(ScrubTask::Compare).ok();
        }
    }

    /// Queues `task`, which may replace the database, at most once per `REPAIR_EVERY`.
    pub(super) fn request_repair(&mut self, task: ScrubTask) {
        if is_due(&mut self.repaired_at, REPAIR_EVERY) {
            // If the queue is full, a later call tries again.
            self.tasks.try_send(task).ok();
        }
    }

    pub(super) fn idle_max(&self) -> Duration {
        IDLE_MAX.min(self.interval.max(CHECK_EVERY))
    }
}

impl Writer {
    /// Handles a message that needs the database, and so must wait until no batch is running.
    pub(super) fn handle_message(&mut self, message: WriterMessage) {
        match message {
            WriterMessage::Snapshot { .. } | WriterMessage::SnapshotSlice { .. } => {
                self.take_snapshot(message);
            }
            WriterMessage::SnapshotAt(request) => {
                self.snapshots_at.push(request);
                self.take_due_snapshots();
            }
            WriterMessage::ApplyHold { hold, begun } => {
                // If the caller is gone, the hold ends soon.
                begun.send(self.machine.applied()).ok();
                self.apply_pause = Some(hold);
            }
            WriterMessage::Repair(snapshot) => {
                self.receive_snapshot(snapshot);
                self.apply_committed();
            }
            WriterMessage::Resume => {
                self.resume();
                self.apply_committed();
            }
            WriterMessage::Checkpoint { trailing, reply } => {
                self.checkpoints.requests.push((trailing, reply));
                self.write_back();
            }
            WriterMessage::OpenReserve { reply } => {
                self.open_reserve();
                // The caller may have timed out.
                reply.send(()).ok();
            }
            WriterMessage::FreeDiskSpace { needed, undo_use: past_use, reply } => {
                self.free_up_space(needed, past_use);
                self.check_space();
                reply.send(()).ok();
            }
            WriterMessage::Erase { archived, reply } => drop(reply.send(self.erase(archived))),
            WriterMessage::GiveUp => self.saver().give_up_waiting(),
            WriterMessage::Discard(file) => {
                self.shared.snapshot_transfers.end_incoming();
                discard(&file);
            }
            WriterMessage::HoldWrites(hold) => self.write_hold = Some(hold),
            WriterMessage::Ping { reply } => drop(reply.try_send(())),
            WriterMessage::AppendBatch(_) | WriterMessage::Run(_) | WriterMessage::Stop => {
                unreachable!("these are for the log alone")
            }
        }
    }

    /// Runs the periodic checks of disk space, WAL size and checkpoint thresholds.
    pub(super) fn run_maintenance(&mut self) {
        if os::since(self.maintenance.checked_at) < CHECK_EVERY {
            return;
        }
        self.maintenance.checked_at = os::now();
        // Detect a replaced data directory. Writes to open files would otherwise continue in a
        // directory that the next start does not see.
        os::fs::confirm_directory(self.machine.folder());
        self.take_due_snapshots();
        self.return_memory();
        self.shared.unarchived.expire(self.shared.consensus.is_leading());
        self.saver().bodies.body_refs.expire_peer_refs();
        // The alarm means that a read has found a damaged page since the last check.
        if self.machine.stored().take_alarm() {
            self.shared.record_healed(self.machine.readers().healer().healed());
            self.maintenance.tasks.try_send(ScrubTask::CorruptRead).ok();
        }
        self.check_space();
        if self.shared.writer.disk_space().is_short {
            // Drop the entries that were saved for the archive, because writes matter more than an
            // archive without gaps.
            self.shared.unarchived.remove_up_to(Index::MAX);
        }
        // Shrink first, because a flush would put the WAL back into use.
        self.shrink_if_freed();
        self.write_back_if_due();
        self.end_costly_readers();
        let consensus = &self.shared.consensus;
        let term = consensus.is_leading().then(|| consensus.with_raft(|view| view.term));
        self.sessions.sweep(term, self.space.is_tight());
        self.shrink_if_idle();
        let log_bytes = self.saver().bytes();
        self.shared.writer.update_disk(|disk| disk.log_bytes = log_bytes);
    }

    /// Cancels backups and reads that keep a large WAL from being copied.
    fn end_costly_readers(&mut self) {
        let wal = self.machine.sizes().wal().unwrap_or_default();
        // A fully copied WAL is large only because of earlier writes, so cancelling a reader would
        // gain nothing.
        let bytes = if wal.to_copy == 0 { 0 } else { wal.bytes };
        // Frames written before a snapshot was pinned are only a temporary peak, because the next
        // checkpoint copies them. Only a snapshot older than the last change holds the WAL back.
        let is_outdated =
            self.machine.snapshots().has_older_than(self.machine.applied_state().changed);
        let is_held_back = !self.machine.stored().is_whole()
            && !self.machine.stored().is_writing_back()
            && wal.to_copy > snapshot::WAL_BYTES_WORTH_FREEING;
        if is_outdated && (is_held_back || self.space.is_tight()) {
            self.machine.snapshots().end_costly(bytes, self.free_bytes());
        } else {
            self.machine.snapshots().end_costly(if is_outdated { bytes } else { 0 }, u64::MAX);
        }
        let bytes = bytes + self.machine.stored().spilled_bytes();
        // Cancelling reads is pointless while a snapshot for a member also pins the WAL.
        if bytes > CANCEL_READS_FACTOR * self.wal_bytes_due()
            && !self.machine.snapshots().has_member_copy()
        {
            self.machine.readers().expel(READ_AGE_MIN);
        }
    }

    /// Publishes the database size that the disk allows, rounded down to blocks.
    pub(super) fn publish_database_bytes_max(&mut self) {
        let bytes_max = self
            .machine
            .sizes()
            .bytes_max(self.space.free_bytes_min(), self.machine.undo_log().bytes());
        let blocks = bytes_max.map_or(0, |bytes| bytes / BLOCK_BYTES);
        self.shared.writer.set_database_blocks_max(blocks.min(BLOCKS_MAX));
    }

    /// Returns memory that a burst left in the allocator to the OS, which matters on small
    /// machines.
    fn return_memory(&mut self) {
        let applied = self.machine.applied().index;
        let has_written = applied != self.maintenance.seen_index;
        let pause = if has_written { RETURN_MEMORY_EVERY } else { RETURN_MEMORY_IDLE_EVERY };
        if os::since(self.maintenance.returned_at) > pause {
            (self.maintenance.seen_index, self.maintenance.returned_at) = (applied, os::now());
            os::return_memory();
        }
    }

    /// Compacts the log up to the load (replacement of the database) in entry `id`. The checkpoint
    /// record is at that entry, so earlier entries are not needed here.
    ///
    /// Entries that an archive still needs are saved first, and a leader pins the loaded database
    /// for each archive's next backup.
    pub(super) fn after_load(&mut self, id: EntryId) {
        let (unarchived, log) = (&self.shared.unarchived, self.saver().log.reader());
        // Leave half of the free space for the writes that follow.
        let space =
            self.shared.writer.disk_space().free_bytes.saturating_sub(self.space.free_bytes_min())
                / 2;
        unarchived.save(&log, id.index, &self.saver().bodies.body_refs.bodies, space);
        if unarchived.archived().is_some() && self.shared.consensus.is_leading() {
            for archive in unarchived.archives() {
                let connection = snapshot::connect(&self.machine.readers().path());
                match connection
                    .and_then(|connection| self.machine.snapshot_source().take_snapshot(connection))
                {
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
        let applied_state = self.machine.applied_state().clone();
        let (log_start, log_bytes) = {
            let saver = self.saver();
            (saver.log.start(), saver.bytes())
        };
        self.shared.writer.update_disk(|disk| {
            disk.applied = applied;
            disk.update_from(&applied_state);
            disk.applied_unix_milliseconds =
                disk.applied_unix_milliseconds.max(applied_state.clock);
            disk.checkpoint = self.checkpoints.last;
            disk.log_start = log_start;
            disk.log_bytes = log_bytes;
        });
    }
}
