//! Returns disk space to the file system after the database has become smaller, for example through
//! a VACUUM.
//!
//! Only a complete checkpoint truncates the main file, and the WAL and the Raft log are shrunk
//! after it. None of this waits for a pause in writes, because an application such as a data logger
//! may never pause.
//!
//! The checkpoint starts 2 seconds after the database has shrunk. To limit flash wear, this happens
//! at most 8 times in a row, and then once every 2 minutes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Writer;
use super::disk_space::{DiskSpace, SMALL_BYTES};
use crate::common::os;
use crate::engine::sizes::DatabaseSizes;
use crate::replication::command::Pages;
use crate::replication::storage::Entry;

/// Freeing less than this is not worth a checkpoint. With `auto_vacuum`, most deletes free a few
/// pages.
const FREED_BYTES_MIN: u64 = 64 << 10;

/// The long-term interval between checkpoints that are caused by freed space.
const CHECKPOINT_EVERY: Duration = Duration::from_mins(2);

/// A client whose write frees at least this much is notified that the undo log still occupies the
/// space.
const NOTICE_BYTES_MIN: u64 = 1 << 20;

impl Writer {
    /// Records the change in size after `entries` were applied to a database of `before` bytes.
    pub(super) fn record_size<'e>(
        &mut self,
        before: u64,
        entries: impl Iterator<Item = (&'e Entry, &'e Pages)>,
    ) {
        let (after, freed) = (self.machine.sizes().database_bytes(), &mut self.freed);
        if after < before {
            freed.index = self.machine.applied().index;
            if freed.bytes < FREED_BYTES_MIN {
                freed.tried_at = Some(os::now());
            }
        }
        freed.bytes = (freed.bytes + before).saturating_sub(after);
        let needs_notice = |bytes: u64| bytes + NOTICE_BYTES_MIN <= before;
        if !needs_notice(after) || self.machine.undo_log().bytes() < NOTICE_BYTES_MIN {
            return;
        }
        for (entry, pages) in entries {
            let changes = self.changes_of(entry, pages).ok();
            if changes.and_then(DatabaseSizes::bytes_after).is_some_and(needs_notice) {
                return self.shared.writer.last_shrunk.store(entry.id.index, Ordering::Release);
            }
        }
    }

    /// Takes the next step in shrinking the files: first a checkpoint, then the WAL and the log.
    pub(super) fn shrink_if_freed(&mut self) {
        if self.freed.bytes < FREED_BYTES_MIN || self.machine.stored().is_writing_back() {
            return;
        }
        self.collect_written_back();
        let is_whole = self.machine.stored().is_whole();
        if is_whole && self.checkpoints.last.index >= self.freed.index {
            return self.shrink_wal_and_log();
        }
        let is_blocked = !is_whole && self.machine.stored().has_old_readers();
        if !is_blocked
            && !self.is_checkpointed()
            && DiskSpace::may_retry(self.freed.tried_at)
            && self.freed.checkpoints.take(os::now(), CHECKPOINT_EVERY)
        {
            self.freed.tried_at = Some(os::now());
            // Keep the whole log for now. `shrink_wal_and_log` decides later which entries the
            // members still need.
            self.begin_checkpoint(u64::MAX);
        }
    }

    fn shrink_wal_and_log(&mut self) {
        let (applied, trailing) = (self.machine.applied().index, self.tail_when_idle());
        self.saver().compact(applied.saturating_sub(trailing).min(self.checkpoints.last.index));
        if let Err(fault) = self.machine.stored_mut().shrink_wal().and_then(|()| self.shrink_log())
        {
            log::warn!("cannot shrink the WAL and the log: {fault}");
        }
        if self.machine.sizes().wal_file_bytes() <= SMALL_BYTES {
            self.freed.bytes = 0;
        } else {
            // A read or a later flush still uses the WAL. Try again after the next entry. If there
            // is none, `shrink_if_idle` frees the WAL.
            self.freed.index = applied + 1;
        }
    }
}
