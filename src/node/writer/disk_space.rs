//! Monitors free disk space, refuses writes when it is low, and reclaims space from the WAL and the
//! Raft log.
//!
//! A change takes space three times: in the log, in the WAL, and in the main file at the next
//! checkpoint. Only that checkpoint frees the first two. A leader therefore admits a change only if
//! all three fit, and no node commits a transaction that leaves no space for the checkpoint.
//!
//! Beyond that, there are three lines of defence:
//!
//! 1. Below `-disk-free-min`, a leader refuses new writes so that it can still apply and checkpoint
//!    its log, and offers the leadership to other nodes. A follower refuses entries below half of
//!    that limit.
//! 2. A node that is low on space makes a checkpoint immediately, and shrinks the WAL and the log.
//! 3. If the disk fills up anyway, the node releases its *reserve*, a preallocated file, so that
//!    step 2 can run.
//!
//! The undo log (the old pages kept for time travel) counts as free space, because it is trimmed
//! when a write needs the space (see `free_space`). Free pages in the database also count, up to
//! half of the limit, because new data reuses them and only the log and the WAL grow. Writes resume
//! automatically when there is enough space.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::Writer;
use super::saving::DiskShortage;
use crate::common::os;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::node::settings::DiskLimits;
use crate::node::status::{DISK_BYTES_PER_BYTE, DiskStatus};
use crate::node::undo_trimming::UndoTrimming;
use crate::replication::raft::Index;
use crate::replication::storage::LogError;
use crate::replication::storage::reserve::Reserve;

/// Space that an admitted change must leave free for checkpoint records, votes and the zero-filled
/// region at the end of the log.
pub(super) const MARGIN_BYTES: u64 = 512 << 10;

/// Interval between attempts to free space or to recreate the reserve.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// How long freeing space waits for readers. Writes are being refused anyway.
const READERS_TIMEOUT: Duration = Duration::from_millis(200);

/// Minimum time without entries after which the files are shrunk. A shorter pause is considered
/// part of a burst.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// The size up to which the WAL and the log are each left unshrunk, to reduce wear on flash memory.
/// It is the default of `-raft-snap-wal-size`.
pub(super) const SMALL_BYTES: u64 = 4 << 20;

/// The writer's view of the disk.
pub(super) struct DiskSpace {
    pub(super) dir: PathBuf,
    reserve: Reserve,
    status: DiskStatus,
    /// Bytes of the changes that were admitted or applied since the last measurement.
    admitted_bytes: u64,
    /// When the reserve was last released or could not be created.
    released_at: Option<Instant>,
    /// When freeing space was last attempted.
    tried_at: Option<Instant>,
    /// The applied index when freeing space last completed.
    reclaimed_at: Option<Index>,
    /// Whether the full disk has been logged.
    has_logged: bool,
    /// Whether the last disk-full fault came from the writer's own space check rather than from the
    /// disk.
    pub(super) failed_space_check: bool,
    /// When a write last timed out while waiting for temporary data to be freed.
    pub(super) waited_at: Option<Instant>,
    /// The size that the undo log's ordinary records (all but the newest large changes) reached
    /// while the disk had enough space. They may keep this size.
    pub(super) undo_quota: Option<u64>,
}

impl DiskSpace {
    pub(super) fn new(dir: &Path, reserve: Reserve, limits: DiskLimits) -> Self {
        let status = DiskStatus {
            free_bytes_min: limits.free_bytes_min,
            reserve_bytes: reserve.bytes(),
            ..DiskStatus::default()
        };
        Self {
            dir: dir.to_owned(),
            reserve,
            status,
            admitted_bytes: 0,
            released_at: None,
            tried_at: None,
            reclaimed_at: None,
            has_logged: false,
            failed_space_check: false,
            waited_at: None,
            undo_quota: None,
        }
    }

    pub(super) fn free_bytes_min(&self) -> u64 {
        self.status.free_bytes_min
    }

    /// Returns the half of `-disk-free-min` that the log and the WAL need. The undo log may use the
    /// other half.
    pub(super) fn floor(&self) -> u64 {
        self.status.free_bytes_min / 2
    }

    /// Whether writes are being refused, or temporary data has taken much of the space that they
    /// need.
    pub(super) fn is_tight(&self) -> bool {
        self.status.is_short || self.status.free_bytes < self.floor() / 2
    }

    /// Whether the changes since the last measurement leave the disk far from the limit.
    pub(super) fn has_ample_space(&self) -> bool {
        self.admitted_bytes + MARGIN_BYTES < self.status.free_bytes.saturating_sub(self.floor()) / 4
    }

    /// Counts a change of `bytes`. Returns whether it can be admitted without measuring the disk
    /// again.
    pub(super) fn admits_unmeasured(&mut self, bytes: u64) -> bool {
        self.admitted_bytes += bytes;
        bytes < MARGIN_BYTES && self.has_ample_space()
    }

    /// Returns the bytes that releasing the reserve would free.
    pub(super) fn held_bytes(&self) -> u64 {
        if self.reserve.is_held() { self.reserve.bytes() } else { 0 }
    }

    /// Whether the disk is full or nearly so.
    pub(super) fn is_full(&self) -> bool {
        self.status.free_bytes < self.status.free_bytes_min / 4 || self.has_logged
    }

    /// Whether enough was appended to make the last measurement stale.
    fn is_stale(&self, unseen_bytes: u64) -> bool {
        unseen_bytes.saturating_mul(DISK_BYTES_PER_BYTE) > self.status.free_bytes_min / 8
    }

    /// Measures free space. If that fails, space counts as unlimited.
    fn measure(
        &mut self,
        (pending_bytes, undo_bytes): (u64, u64),
        spare_bytes: impl FnOnce() -> u64,
    ) {
        let free_bytes = os::free_bytes(&self.dir).unwrap_or(u64::MAX);
        self.status.free_bytes = free_bytes.saturating_sub(pending_bytes);
        self.admitted_bytes = 0;
        let is_near = self.status.free_bytes < self.status.free_bytes_min.saturating_mul(2);
        self.status.spare_bytes = if is_near { spare_bytes() } else { 0 };
        let free_bytes = free_bytes.saturating_add(undo_bytes).saturating_sub(pending_bytes);
        self.status.is_short = DiskStatus { free_bytes, ..self.status }.is_low();
        self.status.is_reserve_held = self.reserve.is_held();
    }

    /// Whether enough time has passed since the attempt at `at` to try again.
    pub(super) fn may_retry(at: Option<Instant>) -> bool {
        at.is_none_or(|at| os::since(at) >= RETRY_AFTER)
    }

    /// Creates the reserve, if that leaves enough space to avoid releasing it again immediately.
    fn keep_reserve(&mut self) {
        let DiskStatus { free_bytes, free_bytes_min, reserve_bytes, .. } = self.status;
        let enough = reserve_bytes.saturating_mul(2).saturating_add(free_bytes_min / 2 * 3);
        if self.reserve.is_held() || free_bytes < enough || !Self::may_retry(self.released_at) {
            return;
        }
        if let Err(error) = self.reserve.make() {
            log::warn!("cannot create the disk reserve: {error}");
            self.released_at = Some(os::now());
        }
        self.status.is_reserve_held = self.reserve.is_held();
    }

    /// Releases the reserve. Returns whether this freed it.
    pub(super) fn release_reserve(&mut self) -> bool {
        if !self.reserve.is_held() {
            return false;
        }
        match self.reserve.give_up() {
            Ok(()) => {
                log::warn!("the disk is full: the disk reserve is released to free some space");
            }
            Err(error) => log::error!("the disk reserve cannot be released: {error}"),
        }
        self.released_at = Some(os::now());
        self.status.is_reserve_held = self.reserve.is_held();
        !self.reserve.is_held()
    }
}

impl Writer {
    /// Measures free space, then frees more or recreates the reserve as needed.
    pub(super) fn check_space(&mut self) {
        let was_short = self.space.status.is_short;
        self.machine.undo_recorder_mut().expire();
        self.measure_space();
        let DiskStatus { free_bytes, free_bytes_min, is_short, .. } = self.space.status;
        if is_short && !was_short {
            log::error!(
                "only {free_bytes} bytes are free on the disk, less than {free_bytes_min} \
                 (-disk-free-min): writes are refused until there is enough free space"
            );
        }
        if was_short && !is_short {
            log::info!("{free_bytes} bytes are free on the disk: writes resume");
        }
        if is_short || self.shared.snapshot_transfers.refusal().is_some() {
            self.reclaim();
        } else if free_bytes < free_bytes_min && self.reclaimable_bytes() > free_bytes / 2 {
            if DiskSpace::may_retry(self.space.tried_at) {
                self.reclaim_keeping_archive();
            }
        } else {
            self.space.keep_reserve();
        }
        self.publish_space();
        self.saver().request_resend_if_space();
    }

    /// Releases the reserve and frees space after a disk-full error. Returns whether the error is
    /// new and should be logged.
    pub(super) fn handle_full_disk(&mut self) -> bool {
        let is_new = !std::mem::replace(&mut self.space.has_logged, true);
        if self.space.release_reserve() {
            self.space.reclaimed_at = None;
            self.space.tried_at = None;
        }
        self.reclaim();
        self.check_space();
        is_new
    }

    /// Handles any shortage of disk space that the last write to the log encountered.
    pub(super) fn handle_shortage(&mut self, shortage: DiskShortage) {
        if shortage.has_refused {
            self.free_space_to_follow();
        }
        if let Some(error) = shortage.full_error {
            let (free_bytes, is_new) = (self.free_bytes(), self.handle_full_disk());
            if is_new {
                log::error!("{error}; nothing is lost, writes resume when there is free space");
            }
            match shortage.unsaved_bytes.map(|bytes| bytes + MARGIN_BYTES) {
                Some(needed) if free_bytes >= needed && !is_new => self.trim_oldest_undo(),
                Some(needed) => self.free_up_space(needed, UndoTrimming::MayShorten),
                None => {}
            }
        } else if !shortage.has_refused {
            let unseen_bytes = self.saver().unmeasured_bytes;
            self.space.has_logged &= self.space.status.is_short || unseen_bytes == 0;
            if self.space.is_stale(unseen_bytes) {
                self.check_space();
            }
        }
    }

    /// Measures and frees space after this follower has refused the leader's entries, because that
    /// refusal was based on an estimate.
    fn free_space_to_follow(&mut self) {
        self.check_space();
        if self.saver().refused_bytes.is_some() && !self.is_checkpointed() {
            self.reclaim_keeping_archive();
            self.check_space();
        }
        let is_refusing = self.saver().refused_bytes.is_some();
        if is_refusing && !std::mem::replace(&mut self.space.has_logged, true) {
            log::error!("entries from the leader are refused until there is free disk space");
        }
    }

    /// Releases the reserve if the next write might not fit otherwise.
    pub(super) fn open_reserve(&mut self) {
        self.check_space();
        if self.space.status.free_bytes < self.space.status.free_bytes_min / 2 {
            self.space.release_reserve();
            self.check_space();
        }
    }

    /// Returns the size of the WAL plus the log, including the log's detached bodies.
    pub(super) fn reclaimable_bytes(&self) -> u64 {
        self.saver().bytes() + self.machine.sizes().wal_file_bytes()
    }

    /// Frees space as a precaution, before any write has failed. This keeps the reserve, and the
    /// entries that the archive (the log copy for point-in-time recovery) still needs.
    pub(super) fn reclaim_keeping_archive(&mut self) {
        self.space.tried_at = Some(os::now());
        if let Err(fault) = self.try_reclaim(self.tail_keeping_archive(), Duration::ZERO) {
            log::warn!("no space could be freed: {fault}");
        }
        self.measure_space();
    }

    /// Like `reclaim`, but runs even if it was tried recently.
    pub(super) fn reclaim_now(&mut self) {
        (self.space.reclaimed_at, self.space.tried_at) = (None, None);
        self.reclaim();
    }

    /// Frees space by making a checkpoint and shrinking the WAL and the log.
    pub(super) fn reclaim(&mut self) {
        let applied = self.machine.applied().index;
        let is_done = self.space.reclaimed_at == Some(applied);
        if is_done || !DiskSpace::may_retry(self.space.tried_at) {
            return;
        }
        self.space.tried_at = Some(os::now());
        let result = self.try_reclaim(self.tail_when_short(), READERS_TIMEOUT);
        let result = match result {
            Err(fault) if fault.kind == FaultKind::DiskFull => {
                self.space.release_reserve();
                self.try_reclaim(0, READERS_TIMEOUT)
            }
            result => result,
        };
        match result {
            Ok(true) => self.space.reclaimed_at = Some(applied),
            // A reader still needs the WAL.
            Ok(false) => {}
            Err(fault) => log::warn!("no space could be freed: {fault}; trying again"),
        }
        self.measure_space();
    }

    /// Shrinks the WAL and the log after each pause in writes. This is repeated because readers and
    /// lagging members release their space only over time. A busy node reuses both files instead.
    pub(super) fn shrink_if_idle(&mut self) {
        if self.machine.stored().is_writing_back() {
            return;
        }
        let applied = self.machine.applied().index;
        let has_tried = self.idle.checkpoint_at.take() == Some(applied);
        if !has_tried && !self.idle.take_pause(applied) {
            return;
        }
        self.machine.stored().release_unused_pages();
        let log_bytes = self.saver().bytes();
        let is_large = log_bytes.max(self.machine.sizes().wal_file_bytes()) > SMALL_BYTES;
        // A backup keeps the WAL in use, and each attempt would read all of it.
        if !is_large || self.machine.snapshots().status().pinned > 0 {
            return;
        }
        let trailing = self.tail_when_idle();
        if self.is_checkpointed() || self.cache_bytes_max() == 0 {
            if let Err(fault) = self.try_reclaim(trailing, Duration::ZERO) {
                log::warn!("cannot shrink the WAL and the log: {fault}; trying again");
            }
        } else if !has_tried {
            // A write may arrive at any time, so this checkpoint also runs in slices.
            self.idle.checkpoint_at = Some(applied);
            self.begin_checkpoint(trailing);
        }
    }

    fn measure_space(&mut self) {
        self.saver().unmeasured_bytes = 0;
        let machine = &self.machine;
        let pending_bytes = machine.sizes().pending_bytes().unwrap_or(0);
        let undo_bytes = machine.undo_log().bytes();
        self.space
            .measure((pending_bytes, undo_bytes), || machine.sizes().spare_bytes().unwrap_or(0));
    }

    /// Makes one attempt to free space. Returns false if a reader still needs the WAL.
    pub(super) fn try_reclaim(&mut self, trailing: u64, timeout: Duration) -> Result<bool, Fault> {
        // These steps need no space, so they help even if a checkpoint does not fit yet.
        self.machine.trim_wal()?;
        let last = self.machine.applied().index.saturating_sub(trailing);
        self.saver().compact(last.min(self.machine.stored().checkpointed().index));
        let is_complete = self.is_checkpointed() || self.checkpoint(trailing, timeout)?;
        if is_complete && self.machine.sizes().wal_file_bytes() > 0 {
            self.machine.stored_mut().shrink_wal()?;
        }
        self.shrink_log().map(|()| is_complete)
    }

    /// Returns the disk space of compacted log entries to the file system.
    pub(super) fn shrink_log(&mut self) -> Result<(), Fault> {
        let result = self.saver().log.give_back();
        self.record_log_size();
        match result {
            Ok(()) => Ok(()),
            Err(error @ LogError::Full { .. }) => Err(Fault::disk_full(&error.to_string())),
            Err(error) => os::die_of_disk(&error.to_string()),
        }
    }

    /// Publishes the disk status and the resulting database size limit.
    pub(super) fn publish_space(&mut self) {
        self.shared.writer.set_disk_space(self.space.status);
        let bytes_max = self.cache_bytes_max();
        self.machine.stored_mut().allow_cache(bytes_max);
        self.publish_database_bytes_max();
    }
}

/// Detects when a node has become idle. The node then flushes its cache, and shrinks its WAL and
/// its log.
pub(super) struct IdleTimer {
    /// The time without entries that counts as a long pause.
    pause: Duration,
    /// The applied index at `since`.
    applied: Index,
    since: Instant,
    /// The applied index at the start of a checkpoint after which the files are to be shrunk.
    checkpoint_at: Option<Index>,
}

impl IdleTimer {
    /// `interval` is how often checkpoints are considered.
    pub(super) fn new(interval: Duration) -> Self {
        Self { pause: interval.max(PAUSE_MIN), applied: 0, since: os::now(), checkpoint_at: None }
    }

    /// Returns the time since `applied` last changed, as far as earlier calls have observed.
    pub(super) fn idle_for(&mut self, applied: Index) -> Duration {
        if applied != self.applied {
            (self.applied, self.since) = (applied, os::now());
        }
        os::since(self.since)
    }

    /// Whether another long pause has passed. If so, restarts the timer.
    fn take_pause(&mut self, applied: Index) -> bool {
        let has_passed = self.idle_for(applied) >= self.pause;
        if has_passed {
            self.since = os::now();
        }
        has_passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: u64 = 16 << 20;

    fn status(free_bytes: u64, is_short: bool) -> DiskStatus {
        DiskStatus { free_bytes, free_bytes_min: MIN, is_short, ..DiskStatus::default() }
    }

    fn with_spare(status: DiskStatus, spare_bytes: u64) -> DiskStatus {
        DiskStatus { spare_bytes, ..status }
    }

    #[test]
    fn the_low_space_state_has_hysteresis() {
        assert!(!status(MIN, false).is_low());
        assert!(status(MIN - 1, false).is_low());
        assert!(status(MIN + MIN / 4 - 1, true).is_low());
        assert!(!status(MIN + MIN / 4, true).is_low());
        assert!(!DiskStatus::default().is_low(), "nothing is asked for");
    }

    #[test]
    fn free_pages_count_as_space_up_to_half_the_limit() {
        assert!(!with_spare(status(MIN / 2, false), MIN).is_low());
        assert!(with_spare(status(MIN / 2 - 1, false), u64::MAX).is_low());
        assert!(
            with_spare(status(MIN * 3 / 4, true), MIN / 4).is_low(),
            "half of it, and a little more"
        );
        assert!(!with_spare(status(MIN * 3 / 4, true), MIN / 2).is_low());
    }

    #[test]
    fn enough_free_pages_end_the_low_space_state() {
        assert!(!with_spare(status(MIN / 2, true), MIN).is_low());
    }

    #[test]
    fn a_refusal_asks_for_more_than_is_free() {
        let message = status(MIN + 1, true).refusal(0).unwrap();
        assert!(message.contains(&format!("writes need {}", MIN + MIN / 4)), "{message}");
    }

    #[test]
    fn a_write_that_fits_in_free_pages_is_admitted() {
        assert!(status(MIN / 2, false).refusal(100).is_some());
        assert_eq!(with_spare(status(MIN / 2 + 1000, false), MIN).refusal(100), None);
    }

    #[test]
    fn pending_bytes_count_against_the_free_space() {
        assert_eq!(status(MIN, false).refusal(0), None);
        assert!(status(MIN, false).refusal(1).is_some());
        assert!(status(4 * MIN, false).refusal(MIN + 1).is_some());
        assert_eq!(status(4 * MIN, false).refusal(MIN), None);
        assert!(
            status(u64::MAX, true)
                .refusal(0)
                .is_some_and(|message| message.contains("-disk-free-min"))
        );
    }
}
