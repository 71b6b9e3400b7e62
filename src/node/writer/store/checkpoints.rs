//! Makes checkpoints, and compacts the Raft log after them.
//!
//! Applied pages first go to a cache, because the log has already made them durable. A *flush*
//! writes the cache to SQLite's WAL. A *checkpoint* flushes, copies the WAL into the main file, and
//! updates the checkpoint record (`Mark`), after which a restart no longer needs the earlier
//! entries. The outbox is saved before that record advances, because a restart cannot add the
//! events of those entries again.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use super::Store;
use super::thresholds::{Backlog, SMALL_BYTES};
use crate::common::stats::{self, Stat};
use crate::common::{memory, os};
use crate::engine::files::checkpoint::Checkpoint;
use crate::engine::run::fault::Fault;
use crate::engine::run::meanwhile;
use crate::replication::raft::EntryId;

/// Lower bound on the WAL size that triggers an immediate checkpoint. A smaller size would make
/// checkpoints too frequent under load.
const WAL_BYTES_DUE_MIN: u64 = 64 << 20;

/// Upper bound on that WAL size, because an entry that does not fit in the cache waits until this
/// much is flushed.
const WAL_BYTES_DUE_MAX: u64 = 256 << 20;

/// A checkpoint truncates a WAL file that is larger than this multiple of `wal_bytes_due`. A
/// smaller file is kept for reuse by steady writes, unless it is larger than the free space.
const WAL_TRUNCATE_FACTOR: u64 = 2;

/// The cache's size is at most the free disk space divided by this number. The cache may hold twice
/// its nominal size, and each page takes space in the cache's file, the WAL and the main file.
const FREE_PER_CACHED: u64 = 16;

/// The cache is disabled unless the disk has this many times `-disk-free-min` free.
const FREE_MINS_FOR_CACHE: u64 = 4;

impl Store {
    /// Returns the WAL size that triggers a checkpoint. It grows with the database as far as memory
    /// allows, because random writes to a large database hit the same page again only in a large
    /// cache.
    pub(in crate::node::writer) fn wal_bytes_due(&self) -> u64 {
        let in_memory = memory::shares().cache_bytes() as u64 / 2;
        let bytes = self.machine.sizes().database_bytes().min(in_memory);
        bytes.clamp(WAL_BYTES_DUE_MIN, WAL_BYTES_DUE_MAX)
    }

    /// Returns the cache size that the free disk space allows. 0 disables the cache.
    pub(in crate::node::writer) fn cache_bytes_max(&self) -> u64 {
        let space = self.shared.writer.disk_space();
        let has_space =
            space.free_bytes >= space.free_bytes_min.saturating_mul(FREE_MINS_FOR_CACHE);
        if has_space { self.wal_bytes_due().min(space.free_bytes / FREE_PER_CACHED) } else { 0 }
    }

    /// Whether a checkpoint covers every applied entry, and the WAL is fully copied.
    pub(in crate::node::writer) fn is_checkpointed(&self) -> bool {
        self.machine.applied() == self.thresholds.last() && self.machine.stored().is_whole()
    }

    /// Whether a checkpoint should begin now. `to_copy` is the bytes of the WAL that are not yet in
    /// the main file.
    pub(in crate::node::writer) fn is_checkpoint_due(
        &mut self,
        to_copy: u64,
        is_idle: bool,
    ) -> bool {
        let stored = self.machine.stored();
        let backlog = Backlog {
            applied: self.machine.applied().index,
            changed: self.machine.applied_state().changed.index,
            to_copy,
            // Use the lower threshold when idle, because a pause flushes the cache, and pages in
            // the WAL are slow to read.
            to_copy_max: if is_idle { WAL_BYTES_DUE_MIN } else { self.wal_bytes_due() },
            log_bytes: self.saver.bytes(),
            free_bytes: self.shared.writer.disk_space().free_bytes,
            is_cache_full: stored.is_cache_full(),
            is_blocked: !stored.is_whole() && stored.has_old_readers(),
            is_unreadable: self.saver.log().reader().unreadable().is_some(),
        };
        self.thresholds.is_due(&backlog)
    }

    /// Makes a whole checkpoint now and compacts the log, keeping `trailing` entries. Waits up to
    /// `timeout` for readers, and returns false if one still needs the WAL.
    pub(in crate::node::writer) fn checkpoint(
        &mut self,
        trailing: u64,
        timeout: Duration,
    ) -> Result<bool, Fault> {
        let began = os::now();
        stats::add(Stat::DbCheckpointAttempts, 1);
        let last = self.machine.applied().index.saturating_sub(trailing);
        let Self { inbox, saver, machine, events, .. } = self;
        let saver = RefCell::new(saver);
        // Delete the entries' detached bodies (large payloads outside the log) first, so that the
        // main file can grow into their space.
        let mut on_marked = || {
            let mut saver = saver.borrow_mut();
            if saver.bodies().bytes_in(..=last) > 0 {
                saver.compact(last);
            }
        };
        let done = events.save().and_then(|()| {
            let mut save = || saver.borrow_mut().save_meanwhile(inbox);
            meanwhile::during(&mut save, || machine.checkpoint_with(timeout, &mut on_marked))
        });
        let ended = self.after_checkpoint(done, began, trailing);
        self.saver.finish_removing();
        ended
    }

    /// Updates the statistics after a checkpoint, compacts the log, and truncates an oversized WAL.
    /// Returns whether the whole WAL was copied.
    pub(in crate::node::writer) fn after_checkpoint(
        &mut self,
        done: Result<Checkpoint, Fault>,
        began: Instant,
        trailing: u64,
    ) -> Result<bool, Fault> {
        let checkpoint = done.inspect_err(|fault| {
            stats::add(Stat::NumSnapshotsFailed, 1);
            stats::add(Stat::DbCheckpointErrors, 1);
            self.exit_if_fatal(fault);
        })?;
        stats::add(Stat::NumSnapshots, 1);
        stats::add(Stat::DbCheckpoints, 1);
        stats::add(Stat::DbCheckpointPartial, u64::from(!checkpoint.complete));
        stats::add(Stat::DbCheckpointMoves, checkpoint.copied.into());
        stats::set_duration(Stat::DbCheckpointDuration, os::since(began));
        // A load or another checkpoint may have overtaken a checkpoint that ran in slices.
        if checkpoint.compacted_to.index >= self.thresholds.last().index {
            self.compact(checkpoint.compacted_to, trailing);
        }
        stats::set_duration(Stat::SnapshotDuration, os::since(began));
        self.note_success();
        let free_bytes = self.shared.writer.disk_space().free_bytes.max(2 * SMALL_BYTES);
        let wal_bytes_max = (WAL_TRUNCATE_FACTOR * self.wal_bytes_due()).min(free_bytes);
        if self.machine.sizes().wal_file_bytes() > wal_bytes_max {
            self.shrink_wal()?;
        }
        Ok(checkpoint.complete)
    }

    /// Records a checkpoint and compacts the log, keeping the last `trailing` applied entries.
    pub(super) fn compact(&mut self, checkpoint: EntryId, trailing: u64) {
        self.thresholds.record_checkpoint(checkpoint);
        let last = self.machine.applied().index.saturating_sub(trailing);
        self.saver.compact_in_background(last.min(checkpoint.index));
        self.record_log_size();
    }

    /// Compacts the log past entries that cannot be read. A member that needs them then receives a
    /// snapshot, and the archive (the log copy for point-in-time recovery) starts again with a new
    /// backup.
    pub(in crate::node::writer) fn drop_unreadable(&mut self) {
        let Some(entries) = self.saver.log().reader().unreadable() else { return };
        let (first, covered) = (*entries.start(), self.thresholds.last().index);
        if first > self.saver.commit() {
            os::die_of_disk(&format!("entry {first} cannot be read, and is not committed yet"));
        } else if first <= covered {
            let last = covered.min(*entries.end());
            log::warn!("entry {first} cannot be read: the log now begins after entry {last}");
            self.saver.compact_in_background(last);
            self.record_log_size();
        }
    }

    /// Frees disk space with a checkpoint, keeping `trailing` entries, and then shrinks the WAL and
    /// the log. Returns false if a reader still needs the WAL after `timeout`.
    pub(in crate::node::writer) fn shrink_files(
        &mut self,
        trailing: u64,
        timeout: Duration,
    ) -> Result<bool, Fault> {
        // These steps need no space, so they help even if a checkpoint does not fit yet.
        self.change(|machine, _| machine.trim_wal())?;
        let last = self.machine.applied().index.saturating_sub(trailing);
        self.saver.compact(last.min(self.machine.stored().checkpointed().index));
        let is_complete = self.is_checkpointed() || self.checkpoint(trailing, timeout)?;
        if is_complete && self.machine.sizes().wal_file_bytes() > 0 {
            self.shrink_wal()?;
        }
        self.shrink_log().map(|()| is_complete)
    }

    pub(in crate::node::writer) fn shrink_wal(&mut self) -> Result<(), Fault> {
        self.change(|machine, _| machine.stored_mut().shrink_wal())
    }

    /// Returns the disk space of compacted log entries to the file system.
    pub(in crate::node::writer) fn shrink_log(&mut self) -> Result<(), Fault> {
        let result = self.saver.give_back();
        self.record_log_size();
        result
    }

    /// Records the log's current size as the baseline for measuring its growth.
    pub(super) fn record_log_size(&mut self) {
        self.thresholds.record_log_bytes(self.saver.bytes());
        self.publish_state();
    }
}
