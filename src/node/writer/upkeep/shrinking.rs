//! Returns disk space to the file system after a pause in writes, and after the database has become
//! smaller, for example through a VACUUM.
//!
//! Only a complete checkpoint truncates the main file, and the WAL and the Raft log are shrunk
//! after it. For a smaller database, none of this waits for a pause in writes, because an
//! application such as a data logger may never pause. The checkpoint starts 2 seconds after the
//! database has shrunk. To limit flash wear, this happens at most 8 times in a row, and then once
//! every 2 minutes.

use std::time::{Duration, Instant};

use super::wear_limits::TokenBucket;
use super::write_back::WriteBackSchedule;
use crate::common::os;
use crate::node::writer::space::DiskSpace;
use crate::node::writer::store::{SMALL_BYTES, Store};
use crate::replication::raft::Index;

/// Minimum time without entries after which the files are shrunk. A shorter pause is considered
/// part of a burst.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// Freeing less than this is not worth a checkpoint. With `auto_vacuum`, most deletes free a few
/// pages.
const FREED_BYTES_MIN: u64 = 64 << 10;

/// The long-term interval between checkpoints that are caused by freed space.
const CHECKPOINT_EVERY: Duration = Duration::from_mins(2);

/// Shrinks the files when the node is idle or its database has become smaller.
pub(super) struct Shrinker {
    /// How far the database is below its largest size since the files last shrank.
    freed_bytes: u64,
    /// The entry that a checkpoint must cover before those bytes can be returned.
    freed_at: Index,
    /// When that checkpoint was last attempted. The wait after this time also lets other members
    /// receive the entry.
    tried_at: Option<Instant>,
    checkpoints: TokenBucket,
    /// The time without entries that counts as a long pause.
    pause: Duration,
    /// The applied index at the start of a checkpoint that such a pause has caused.
    idle_checkpoint_at: Option<Index>,
}

impl Shrinker {
    /// `interval` is how often checkpoints are considered.
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            freed_bytes: 0,
            freed_at: 0,
            tried_at: None,
            checkpoints: TokenBucket::default(),
            pause: interval.max(PAUSE_MIN),
            idle_checkpoint_at: None,
        }
    }

    /// Records that the entries up to `applied` have changed the database's size.
    pub(super) fn record_size(&mut self, applied: Index, before: u64, after: u64) {
        if after < before {
            self.freed_at = applied;
            if self.freed_bytes < FREED_BYTES_MIN {
                self.tried_at = Some(os::now());
            }
        }
        self.freed_bytes = (self.freed_bytes + before).saturating_sub(after);
    }

    /// Takes the next step for a database that has become smaller: first a checkpoint, then
    /// shrinking the WAL and the log.
    pub(super) fn shrink_if_freed(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        write_back: &mut WriteBackSchedule,
    ) {
        if self.freed_bytes < FREED_BYTES_MIN || store.machine().stored().is_writing_back() {
            return;
        }
        write_back.collect(store, space);
        let is_whole = store.machine().stored().is_whole();
        if is_whole && store.thresholds().last().index >= self.freed_at {
            return self.shrink_wal_and_log(store);
        }
        let is_blocked = !is_whole && store.machine().stored().has_old_readers();
        if !is_blocked
            && !store.is_checkpointed()
            && DiskSpace::may_retry(self.tried_at)
            && self.checkpoints.take(os::now(), CHECKPOINT_EVERY)
        {
            self.tried_at = Some(os::now());
            // Keep the whole log for now. `shrink_wal_and_log` decides later which entries the
            // members still need.
            write_back.begin_checkpoint(store, space, u64::MAX);
        }
    }

    fn shrink_wal_and_log(&mut self, store: &mut Store) {
        let (applied, trailing) =
            (store.machine().applied().index, store.retention().tail_when_idle());
        let last = applied.saturating_sub(trailing).min(store.thresholds().last().index);
        store.saver_mut().compact(last);
        if let Err(fault) = store.shrink_wal().and_then(|()| store.shrink_log()) {
            log::warn!("cannot shrink the WAL and the log: {fault}");
        }
        if store.machine().sizes().wal_file_bytes() <= SMALL_BYTES {
            self.freed_bytes = 0;
        } else {
            // A read or a later flush still uses the WAL. Try again after the next entry. If there
            // is none, `shrink_if_idle` frees the WAL.
            self.freed_at = applied + 1;
        }
    }

    /// Shrinks the WAL and the log after each pause in writes. This is repeated because readers and
    /// lagging members release their space only over time. A busy node reuses both files instead.
    pub(super) fn shrink_if_idle(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        write_back: &mut WriteBackSchedule,
    ) {
        let machine = store.machine();
        if machine.stored().is_writing_back() {
            return;
        }
        let applied = machine.applied().index;
        let has_tried = self.idle_checkpoint_at.take() == Some(applied);
        if !has_tried && !write_back.take_pause(store, self.pause) {
            return;
        }
        machine.stored().release_unused_pages();
        let is_large = store.saver().bytes().max(machine.sizes().wal_file_bytes()) > SMALL_BYTES;
        // A backup keeps the WAL in use, and each attempt would read all of it.
        if !is_large || machine.snapshots().status().pinned > 0 {
            return;
        }
        let trailing = store.retention().tail_when_idle();
        if store.is_checkpointed() || store.cache_bytes_max() == 0 {
            if let Err(fault) = store.shrink_files(trailing, Duration::ZERO) {
                log::warn!("cannot shrink the WAL and the log: {fault}; trying again");
            }
        } else if !has_tried {
            // A write may arrive at any time, so this checkpoint also runs in slices.
            self.idle_checkpoint_at = Some(applied);
            write_back.begin_checkpoint(store, space, trailing);
        }
    }
}
