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
//! when a write needs the space (see `freeing`). Free pages in the database also count, up to
//! half of the limit, because new data reuses them and only the log and the WAL grow. Writes resume
//! automatically when there is enough space.

mod freeing;
mod policy;
mod undo_budget;
mod usage;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use self::undo_budget::{UndoBudget, UndoStart};
use super::store::Store;
use crate::common::os;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::node::settings::DiskLimits;
use crate::node::shared::SharedState;
use crate::node::status::{DISK_BYTES_PER_BYTE, DiskStatus};
use crate::node::undo_trimming::UndoTrimming;
use crate::replication::command::{BLOCK_BYTES, BLOCKS_MAX};
use crate::replication::raft::Index;
use crate::replication::storage::reserve::Reserve;

/// Space that an admitted change must leave free for checkpoint records, votes and the zero-filled
/// region at the end of the log.
const MARGIN_BYTES: u64 = 512 << 10;

/// Interval between attempts to free space or to recreate the reserve.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// How long freeing space waits for readers. Writes are being refused anyway.
const READERS_TIMEOUT: Duration = Duration::from_millis(200);

/// Keeps enough of the disk free for the log and the database to go on.
pub(super) struct DiskSpace {
    dir: PathBuf,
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
    failed_space_check: bool,
    /// When a write last timed out while waiting for temporary data to be freed.
    waited_at: Option<Instant>,
    shared: Arc<SharedState>,
}

impl DiskSpace {
    pub(super) fn new(
        dir: &Path,
        reserve: Reserve,
        limits: DiskLimits,
        shared: Arc<SharedState>,
    ) -> Self {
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
            shared,
        }
    }

    pub(super) fn free_bytes_min(&self) -> u64 {
        self.status.free_bytes_min
    }

    /// Returns the half of `-disk-free-min` that the log and the WAL need. The undo log may use the
    /// other half.
    fn floor(&self) -> u64 {
        self.status.free_bytes_min / 2
    }

    /// Whether writes are being refused, or temporary data has taken much of the space that they
    /// need.
    pub(super) fn is_tight(&self) -> bool {
        self.status.is_short || self.status.free_bytes < self.floor() / 2
    }

    /// Whether the changes since the last measurement leave the disk far from the limit.
    fn has_ample_space(&self) -> bool {
        self.admitted_bytes + MARGIN_BYTES < self.status.free_bytes.saturating_sub(self.floor()) / 4
    }

    /// Counts a change of `bytes`. Returns whether it can be admitted without measuring the disk
    /// again.
    fn admits_unmeasured(&mut self, bytes: u64) -> bool {
        self.admitted_bytes += bytes;
        bytes < MARGIN_BYTES && self.has_ample_space()
    }

    /// Returns the bytes that releasing the reserve would free.
    pub(super) fn held_bytes(&self) -> u64 {
        if self.reserve.is_held() { self.reserve.bytes() } else { 0 }
    }

    /// Whether the disk is full or nearly so.
    fn is_full(&self) -> bool {
        self.status.free_bytes < self.status.free_bytes_min / 4 || self.has_logged
    }

    /// Whether enough was appended to make the last measurement stale.
    fn is_stale(&self, unseen_bytes: u64) -> bool {
        unseen_bytes.saturating_mul(DISK_BYTES_PER_BYTE) > self.status.free_bytes_min / 8
    }

    /// Measures free space. If that fails, space counts as unlimited.
    fn measure(&mut self, store: &mut Store) {
        store.saver_mut().note_measured();
        let (sizes, undo_bytes) = (store.machine().sizes(), store.machine().undo_log().bytes());
        let pending_bytes = sizes.pending_bytes().unwrap_or(0);
        let free_bytes = os::free_bytes(&self.dir).unwrap_or(u64::MAX);
        self.status.free_bytes = free_bytes.saturating_sub(pending_bytes);
        self.admitted_bytes = 0;
        let is_near = self.status.free_bytes < self.status.free_bytes_min.saturating_mul(2);
        self.status.spare_bytes = if is_near { sizes.spare_bytes().unwrap_or(0) } else { 0 };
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

    /// Measures free space, then frees more or recreates the reserve as needed.
    pub(super) fn check(&mut self, store: &mut Store) {
        let was_short = self.status.is_short;
        store.change(|machine, _| machine.undo_recorder_mut().expire());
        self.measure(store);
        let DiskStatus { free_bytes, free_bytes_min, is_short, .. } = self.status;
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
            self.reclaim(store);
        } else if free_bytes < free_bytes_min && usage::reclaimable_bytes(store) > free_bytes / 2 {
            if Self::may_retry(self.tried_at) {
                self.reclaim_keeping_archive(store);
            }
        } else {
            self.keep_reserve();
        }
        self.publish(store);
        store.saver_mut().request_resend_if_space();
    }

    /// Releases the reserve and frees space after a disk-full error. Returns whether the error is
    /// new and should be logged.
    pub(super) fn handle_full_disk(&mut self, store: &mut Store) -> bool {
        let is_new = !std::mem::replace(&mut self.has_logged, true);
        if self.release_reserve() {
            (self.reclaimed_at, self.tried_at) = (None, None);
        }
        self.reclaim(store);
        self.check(store);
        is_new
    }

    /// Handles any shortage of disk space that the last writes to the log encountered.
    pub(super) fn after_saving(&mut self, store: &mut Store) {
        let shortage = store.saver_mut().take_shortage();
        if shortage.has_refused {
            self.free_space_to_follow(store);
        }
        if let Some(error) = shortage.full_error {
            let (free_bytes, is_new) = (store.free_bytes(), self.handle_full_disk(store));
            if is_new {
                log::error!("{error}; nothing is lost, writes resume when there is free space");
            }
            match shortage.unsaved_bytes.map(|bytes| bytes + MARGIN_BYTES) {
                Some(needed) if free_bytes >= needed && !is_new => self.trim_oldest_undo(store),
                Some(needed) => self.free_up(store, needed, UndoTrimming::MayShorten),
                None => {}
            }
        } else if !shortage.has_refused {
            let unseen_bytes = store.saver().unmeasured_bytes();
            self.has_logged &= self.status.is_short || unseen_bytes == 0;
            if self.is_stale(unseen_bytes) {
                self.check(store);
            }
        }
    }

    /// Measures and frees space after this follower has refused the leader's entries, because that
    /// refusal was based on an estimate.
    fn free_space_to_follow(&mut self, store: &mut Store) {
        self.check(store);
        if store.saver().is_refusing() && !store.is_checkpointed() {
            self.reclaim_keeping_archive(store);
            self.check(store);
        }
        if store.saver().is_refusing() && !std::mem::replace(&mut self.has_logged, true) {
            log::error!("entries from the leader are refused until there is free disk space");
        }
    }

    /// Releases the reserve if the next write might not fit otherwise.
    pub(super) fn open_reserve(&mut self, store: &mut Store) {
        self.check(store);
        if self.status.free_bytes < self.status.free_bytes_min / 2 {
            self.release_reserve();
            self.check(store);
        }
    }

    /// Frees space as a precaution, before any write has failed. This keeps the reserve, and the
    /// entries that the archive (the log copy for point-in-time recovery) still needs.
    fn reclaim_keeping_archive(&mut self, store: &mut Store) {
        self.tried_at = Some(os::now());
        let trailing = store.retention().tail_keeping_archive(self.is_full());
        if let Err(fault) = store.shrink_files(trailing, Duration::ZERO) {
            log::warn!("no space could be freed: {fault}");
        }
        self.measure(store);
    }

    /// Like `reclaim`, but runs even if it was tried recently.
    fn reclaim_now(&mut self, store: &mut Store) {
        (self.reclaimed_at, self.tried_at) = (None, None);
        self.reclaim(store);
    }

    /// Frees space by making a checkpoint and shrinking the WAL and the log.
    fn reclaim(&mut self, store: &mut Store) {
        let applied = store.machine().applied().index;
        if self.reclaimed_at == Some(applied) || !Self::may_retry(self.tried_at) {
            return;
        }
        self.tried_at = Some(os::now());
        let trailing = store.retention().tail_when_short(self.is_full());
        let result = match store.shrink_files(trailing, READERS_TIMEOUT) {
            Err(Fault { kind: FaultKind::DiskFull, .. }) => {
                self.release_reserve();
                store.shrink_files(0, READERS_TIMEOUT)
            }
            result => result,
        };
        match result {
            Ok(true) => self.reclaimed_at = Some(applied),
            // A reader still needs the WAL.
            Ok(false) => {}
            Err(fault) => log::warn!("no space could be freed: {fault}; trying again"),
        }
        self.measure(store);
    }

    /// Publishes the disk status, and the sizes of the cache and the database that it allows.
    fn publish(&self, store: &mut Store) {
        self.shared.writer.set_disk_space(self.status);
        let cache_bytes = store.cache_bytes_max();
        store.change(|machine, _| machine.stored_mut().allow_cache(cache_bytes));
        let undo_bytes = store.machine().undo_log().bytes();
        let bytes_max = store.machine().sizes().bytes_max(self.free_bytes_min(), undo_bytes);
        let blocks = bytes_max.map_or(0, |bytes| bytes / BLOCK_BYTES);
        self.shared.writer.set_database_blocks_max(blocks.min(BLOCKS_MAX));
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
