//! Decides when a checkpoint is due.
//!
//! The thresholds trade the length of the replay after a restart, and disk usage, against wear on
//! flash memory. This module does no I/O.

use std::time::{Duration, Instant};

use crate::common::os;
use crate::node::settings::Settings;
use crate::replication::raft::{EntryId, Index};

/// The size up to which the WAL and the log are each left unshrunk, to reduce wear on flash memory.
/// It is the default of `-raft-snap-wal-size`.
pub(in crate::node::writer) const SMALL_BYTES: u64 = 4 << 20;

/// Log growth that triggers an immediate checkpoint, to bound the replay after a restart.
const LOG_GROWTH_MAX: u64 = 128 << 20;

/// Total apply time that triggers an immediate checkpoint, because a restart would spend that time
/// again.
const APPLY_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a change may go without a checkpoint. Until then, only the log is certain to contain
/// it. A checkpoint of one row writes about 300 kB, so a shorter time would wear flash memory.
const UNCOVERED_MAX: Duration = Duration::from_hours(1);

/// The present state of the database, the log and the disk.
pub(super) struct Backlog {
    pub(super) applied: Index,
    /// The last entry that changed data.
    pub(super) changed: Index,
    /// The bytes of the WAL that are not yet in the main file.
    pub(super) to_copy: u64,
    /// The value of `to_copy` above which a checkpoint is due.
    pub(super) to_copy_max: u64,
    pub(super) log_bytes: u64,
    pub(super) free_bytes: u64,
    pub(super) is_cache_full: bool,
    /// Old readers remain, so a checkpoint would read the whole WAL and copy none of it.
    pub(super) is_blocked: bool,
    /// The log has entries that cannot be read.
    pub(super) is_unreadable: bool,
}

/// The last checkpoint, and the work that has accumulated since then.
pub(in crate::node::writer) struct CheckpointThresholds {
    /// The configured limit on entries since the last checkpoint.
    entries_max: u64,
    /// The configured limit on the WAL's size; 0 disables it.
    wal_bytes_max: u64,
    /// How often those two limits are checked.
    interval: Duration,
    checked_at: Instant,
    /// The last entry that a checkpoint covers.
    last: EntryId,
    /// The last entry that changed a setting. A checkpoint is due until one covers this entry.
    settings_changed_at: Index,
    /// The last entry that changed the voters. A checkpoint is due until one covers this entry,
    /// because a node that loses its log knows only the voters in its checkpoint record.
    voters_changed_at: Index,
    /// Log bytes when the last checkpoint was made.
    log_bytes: u64,
    /// Time spent applying entries since the last checkpoint.
    applying: Duration,
    /// When the oldest change that no checkpoint covers was first seen.
    uncovered_at: Option<Instant>,
}

impl CheckpointThresholds {
    pub(in crate::node::writer) fn new(settings: &Settings, last: EntryId) -> Self {
        Self {
            entries_max: settings.checkpoint_entries,
            wal_bytes_max: settings.checkpoint_wal_bytes,
            interval: settings.checkpoint_interval,
            checked_at: os::now(),
            last,
            settings_changed_at: 0,
            voters_changed_at: 0,
            log_bytes: 0,
            applying: Duration::ZERO,
            uncovered_at: None,
        }
    }

    pub(in crate::node::writer) fn last(&self) -> EntryId {
        self.last
    }

    pub(in crate::node::writer) fn add_apply_time(&mut self, time: Duration) {
        self.applying += time;
    }

    pub(in crate::node::writer) fn note_new_settings(&mut self, index: Index) {
        self.settings_changed_at = index;
    }

    pub(in crate::node::writer) fn note_new_voters(&mut self, index: Index) {
        self.voters_changed_at = index;
    }

    pub(in crate::node::writer) fn has_settings_after(&self, index: Index) -> bool {
        self.settings_changed_at > index
    }

    /// Whether a WAL with `to_copy` bytes to copy has reached its configured limit.
    pub(in crate::node::writer) fn is_wal_at_limit(&self, to_copy: u64) -> bool {
        (1..=to_copy).contains(&self.wal_bytes_max)
    }

    pub(super) fn record_checkpoint(&mut self, last: EntryId) {
        self.last = last;
        // Restart the interval now, or long checkpoints would follow each other without a break.
        self.checked_at = os::now();
        self.applying = Duration::ZERO;
        self.uncovered_at = None;
    }

    /// Records that the leader's snapshot, which ends at `last`, has become the database.
    pub(super) fn record_snapshot(&mut self, last: EntryId) {
        self.last = last;
    }

    /// Records the baseline for measuring the log's growth.
    pub(super) fn record_log_bytes(&mut self, log_bytes: u64) {
        self.log_bytes = log_bytes;
    }

    /// Whether a checkpoint should begin now. Restarts the interval of the configured limits if it
    /// checks them.
    pub(super) fn is_due(&mut self, now: &Backlog) -> bool {
        let is_overdue = self.has_old_uncovered_change(now.changed) || now.is_unreadable;
        let entries = now.applied - self.last.index;
        if entries == 0 {
            // Nothing new was applied, but a reader may have made the last checkpoint partial.
            return now.to_copy > now.to_copy_max && !now.is_blocked;
        }
        // On a small disk, the WAL and the log would otherwise take the space for new writes.
        let share = (now.free_bytes / 4).max(SMALL_BYTES);
        let is_large = now.to_copy > now.to_copy_max.min(share) || now.is_cache_full;
        if (is_large && !now.is_blocked)
            || now.log_bytes.saturating_sub(self.log_bytes) > LOG_GROWTH_MAX.min(share)
            || self.applying > APPLY_TIME_MAX
            || self.settings_changed_at.max(self.voters_changed_at) > self.last.index
            || is_overdue
        {
            return true;
        }
        if os::since(self.checked_at) < self.interval {
            return false;
        }
        self.checked_at = os::now();
        entries >= self.entries_max || self.is_wal_at_limit(now.to_copy)
    }

    fn has_old_uncovered_change(&mut self, changed: Index) -> bool {
        if changed <= self.last.index {
            self.uncovered_at = None;
            return false;
        }
        os::since(*self.uncovered_at.get_or_insert_with(os::now)) >= UNCOVERED_MAX
    }
}
