//! Frees the disk space that a write needs. A leader does this before it admits a change, and every
//! node does it before it applies one.
//!
//! This module measures the disk, lets `space_policy` decide, and acts on the result. Temporary
//! data is freed first: the WAL and the Raft log shrink, and reads and backups that hold space are
//! cancelled. Only then are the oldest records of the undo log (the old pages kept for time travel
//! and reverts) deleted.
//!
//! The undo log is trimmed only for a write or a scheduled backup that then fits, or for the repair
//! of a damaged database. A query, a diff, a transfer, a revert, a restore and a scheduled VACUUM
//! fail instead.
//!
//! A write whose new pages alone exceed the free space is refused, because its total size is
//! unknown. With `--use-reserve`, such a write may use the space of an undo log that is larger than
//! the free space. A follower cannot refuse a committed write, so a follower with a smaller disk
//! keeps a shorter undo log.

use std::io::{BufRead, Seek};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Writer;
use super::deposed::DraftError;
use super::disk_space::{DiskSpace, MARGIN_BYTES, SMALL_BYTES};
use super::space_policy::{SpaceCheck, SpaceUsage};
use crate::common::disk::durable;
use crate::common::os::{self, fs};
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::meanwhile;
use crate::engine::undo_log::{DiskCost, StepSizes};
use crate::engine::write::drafting::Drafted;
use crate::node::proposals::WriterRequest;
use crate::node::requests::Allowance;
use crate::node::undo_trimming::UndoTrimming;

/// The free space that must remain when a change is applied. It is less than the margin at
/// admission, so that an admitted change still fits.
const APPLY_MARGIN_BYTES: u64 = MARGIN_BYTES / 2;

/// The undo log does not grow into the space for this many copies of the database. That is enough
/// for most reverts.
const HEADROOM_COPIES: u64 = 4;

/// The undo log also leaves this much space, which is the margin that backups require by default.
const HEADROOM_MARGIN_BYTES: u64 = 64 << 20;

/// Undo records of a large change are not deleted for a backup until they are this old. The change
/// may be a mistake, which the backup would only preserve, so the user gets this long to revert it.
const LARGE_CHANGE_GRACE: Duration = Duration::from_hours(24);

/// The gain in free space that justifies running a request again. A smaller gain may come from
/// other programs.
const GAIN_BYTES_MIN: u64 = 1 << 20;

/// How long a write waits for temporary data to be freed. This exceeds the one-second interval at
/// which a cached state from the archive is checked.
const TEMP_WAIT_MAX: Duration = Duration::from_millis(1500);
const TEMP_POLL_EVERY: Duration = Duration::from_millis(50);

/// Name prefixes of the temporary directories in the data directory.
const TEMP_PREFIXES: [&str; 5] = ["scratch", "proof", "healing", "rebuilding", ".quorlite-"];

const FEWER_ROWS: &str = "change fewer rows at a time";
const LATER: &str = "try again when the running backups, reverts and queries have ended";
const KEEPS_UNDO_LOG: &str = "enlarge that disk, and try again. The undo log is unchanged";

impl Writer {
    /// Measures disk usage, except for temporary data, which is slower to measure.
    fn quick_usage(&mut self) -> SpaceUsage {
        SpaceUsage {
            free: self.free_bytes(),
            pending: self.machine.sizes().pending_bytes().unwrap_or(0),
            temp: 0,
            undo: self.machine.undo_log().bytes(),
        }
    }

    /// Measures disk usage for a write. `own_temp` is the size of the write's own temporary files,
    /// which count as free because they are deleted before it needs the space.
    fn measure_usage(&mut self, own_temp: u64) -> SpaceUsage {
        let quick = self.quick_usage();
        let unnamed = os::unnamed_bytes(&self.space.dir);
        let others = unnamed.saturating_sub(own_temp + self.machine.stored().spilled_bytes());
        let temp =
            others + temporary_bytes(&self.space.dir) + self.machine.sizes().wal_file_bytes();
        SpaceUsage { free: quick.free.saturating_add(own_temp), temp, ..quick }
    }

    /// Measures long-term disk usage, in which the log, its detached bodies and the page cache's
    /// file also count as temporary.
    fn long_term_usage(&mut self) -> SpaceUsage {
        let (usage, saver) = (self.measure_usage(0), self.saver());
        let log =
            saver.log.bytes_on_disk() + os::folder_bytes(saver.bodies.body_refs.bodies.folder());
        SpaceUsage { temp: usage.temp + log + self.machine.stored().spilled_bytes(), ..usage }
    }

    pub(super) fn free_bytes(&self) -> u64 {
        os::free_bytes(self.machine.folder()).unwrap_or(u64::MAX)
    }

    /// Frees temporary data if a write of `cost` does not fit, and returns the disk usage
    /// afterwards.
    fn free_temp_space(
        &mut self,
        cost: DiskCost,
        own_temp: u64,
        undo_policy: UndoTrimming,
    ) -> SpaceUsage {
        let quick = self.quick_usage();
        let quick = SpaceUsage { free: quick.free.saturating_add(own_temp), ..quick };
        if quick.check(cost) == SpaceCheck::Fits {
            return quick;
        }
        self.reclaim_keeping_archive();
        if self.measure_usage(own_temp).check(cost) != SpaceCheck::Fits {
            self.reclaim_now();
        }
        let mut usage = self.measure_usage(own_temp);
        let has_temp = usage.check(cost) == SpaceCheck::FreeTempFirst;
        if has_temp && undo_policy == UndoTrimming::MayShorten && !self.is_checkpointed() {
            // The WAL can be freed only after a checkpoint, which needs some space itself.
            let temp = usage.temp.saturating_sub(self.machine.sizes().wal_file_bytes());
            let now = SpaceUsage { temp, ..self.quick_usage() };
            self.machine.undo_log().free_space(now.undo_to_trim(APPLY_MARGIN_BYTES));
            self.reclaim_now();
            usage = self.measure_usage(own_temp);
        }
        // Do not wait for a revert, because that would cancel its own snapshot. Also do not wait
        // again soon after a wait has timed out.
        if undo_policy == UndoTrimming::Keep || !DiskSpace::may_retry(self.space.waited_at) {
            return usage;
        }
        let began = os::now();
        while usage.check(cost) == SpaceCheck::FreeTempFirst {
            if os::since(began) >= os::patience(TEMP_WAIT_MAX) {
                self.space.waited_at = Some(os::now());
                break;
            }
            self.shared.writer.claimed_bytes.set(cost.total());
            self.machine
                .snapshots()
                .end_costly(self.machine.sizes().wal_file_bytes(), self.free_bytes());
            std::thread::sleep(TEMP_POLL_EVERY);
            meanwhile::run();
            self.reclaim_now();
            usage = self.measure_usage(own_temp);
        }
        self.shared.writer.claimed_bytes.set(0);
        usage
    }

    /// Refuses changes for which there is not enough space to log, apply and checkpoint them,
    /// because once committed they would block all later writes. `body_bytes` of the `logged_bytes`
    /// go into a detached body (a file outside the log).
    pub(super) fn check_space_for(
        &mut self,
        drafted: &Drafted,
        (logged_bytes, body_bytes): (u64, u64),
        undo_policy: UndoTrimming,
    ) -> Result<(), Fault> {
        let needed = peak_bytes(drafted, logged_bytes, body_bytes);
        if undo_policy == UndoTrimming::MayShorten && self.space.admits_unmeasured(needed) {
            return Ok(());
        }
        let write = needed + self.shared.bytes_in_flight() + MARGIN_BYTES;
        let floor = self.space.floor() + drafted.grown_bytes + MARGIN_BYTES;
        // Skip the exact calculation if there is ample space. No undo record is much larger than
        // the database.
        let plenty = write + floor + 2 * self.machine.sizes().database_bytes();
        let quick = self.quick_usage();
        if quick.shortfall(plenty) == 0 {
            return Ok(());
        }
        let mut record =
            StepSizes::new(drafted.changes(), self.machine.sizes()).unwrap_or_default().record_max;
        if quick.shortfall(write.max(floor) + record) == 0 {
            return Ok(());
        }
        record = self
            .machine
            .undo_recorder()
            .record_bytes(drafted.changes(), self.machine.sizes())
            .unwrap_or(record);
        let (cost, own_temp) =
            (DiskCost { write, record }, self.drafter.disk_bytes() + drafted.disk_bytes());
        let usage = self.free_temp_space(cost, own_temp, undo_policy);
        let (shortfall, advice) = match (usage.check(cost), undo_policy) {
            (SpaceCheck::Fits, UndoTrimming::MayShorten) => return Ok(()),
            (SpaceCheck::Fits, UndoTrimming::Keep) => {
                let before = self.long_term_usage();
                let after = SpaceUsage { undo: before.undo + record, ..before };
                match after.undo_to_trim(floor + record) {
                    0 => return Ok(()),
                    due => (due, KEEPS_UNDO_LOG),
                }
            }
            (_, UndoTrimming::Keep | UndoTrimming::ForBackup) => {
                (usage.shortfall(cost.total()), KEEPS_UNDO_LOG)
            }
            (SpaceCheck::TrimUndo(_) | SpaceCheck::DiscardUndo, UndoTrimming::MayShorten) => {
                // Trim only for the write itself. Space for its undo record is freed once the entry
                // is committed.
                self.machine.undo_log().free_space(usage.shortfall(write));
                match self.measure_usage(own_temp).shortfall(write) {
                    0 => return Ok(()),
                    shortfall => (shortfall, FEWER_ROWS),
                }
            }
            (SpaceCheck::FreeTempFirst, UndoTrimming::MayShorten) => {
                (usage.shortfall(cost.total()), LATER)
            }
            (SpaceCheck::TooLarge, UndoTrimming::MayShorten) => {
                (usage.shortfall(write), FEWER_ROWS)
            }
        };
        self.space.failed_space_check = true;
        let advice = self.shared.space.advice(&self.space.dir, advice);
        Err(Fault::disk_full(&format!("{shortfall} more bytes must be free for this. {advice}")))
    }

    /// Frees space for a request that did not fit. Returns whether another attempt is worthwhile.
    /// The request's allowance to release the disk reserve is used up by the first call.
    pub(super) fn gain_space(&mut self, request: &mut WriterRequest) -> bool {
        let before = self.free_bytes();
        self.reclaim_now();
        let may_measure = !std::mem::take(&mut self.space.failed_space_check)
            && request.undo_use == UndoTrimming::MayShorten
            && !request.continues()
            && self.machine.undo_log().bytes() > 0;
        let has_gained = self.free_bytes() >= before.saturating_add(GAIN_BYTES_MIN) || {
            let allowance = std::mem::replace(&mut request.allowance, Allowance::Usual);
            let has_opened = allowance == Allowance::Reserve && self.space.release_reserve();
            (may_measure && self.free_space_for_draft(request, allowance)) || has_opened
        };
        self.check_space();
        has_gained
    }

    /// Frees space for a request whose draft (the overlay in which it ran) filled the disk, so that
    /// its size is unknown.
    ///
    /// The request runs again in a mode that only counts the bytes of its journal and its changes.
    /// Returns whether enough space was then freed.
    fn free_space_for_draft(&mut self, request: &WriterRequest, allowance: Allowance) -> bool {
        let before = self.quick_usage();
        let (counted, shortfall) =
            self.drafter.spill_counter().counting(|| self.draft(std::slice::from_ref(request)));
        self.drafter.discard();
        let drafted = counted.map(|(mut parts, _)| parts.pop().filter(|part| part.has_changes));
        let write = match drafted {
            Ok(Some(drafted)) => {
                let bytes = drafted.bytes().unwrap_or(0);
                let in_draft =
                    if shortfall > 0 { before.free.saturating_add(shortfall) } else { 0 };
                peak_bytes(&drafted, bytes, bytes).max(in_draft).saturating_add(MARGIN_BYTES)
            }
            // The request failed even so, and needs more than twice the free space. It may use the
            // reserve, and deleting rows is the last way out of a full disk, so trim the undo log
            // generously.
            Err(DraftError::Fault(Fault { kind: FaultKind::DiskFull, .. }))
                if allowance == Allowance::Reserve =>
            {
                before.free.saturating_add(before.undo.max(before.free))
            }
            Ok(None) | Err(_) => return false,
        };
        self.free_up_space(write, UndoTrimming::MayShorten);
        before.shortfall(write) > 0 && self.quick_usage().shortfall(write) == 0
    }

    /// Tries to free `needed` bytes for work that creates no undo record.
    pub(super) fn free_up_space(&mut self, needed: u64, undo_policy: UndoTrimming) {
        let cost = DiskCost { write: needed, record: 0 };
        if undo_policy == UndoTrimming::MayShorten {
            if let SpaceCheck::TrimUndo(bytes) =
                self.free_temp_space(cost, 0, undo_policy).check(cost)
            {
                self.machine.undo_log().free_space(bytes);
            }
            return;
        }
        // A whole checkpoint blocks writes, so make one only if it frees enough.
        let usage = self.quick_usage();
        if self.reclaimable_bytes() >= usage.shortfall(needed).min(usage.free / 8) {
            self.reclaim_keeping_archive();
        }
        if undo_policy == UndoTrimming::ForBackup && self.free_bytes() < needed {
            // The WAL cannot be freed, because the backup's own snapshot pins it.
            let usage = self.measure_usage(0);
            let temp = usage.temp.saturating_sub(self.machine.sizes().wal_file_bytes());
            let undo = self.machine.undo_log().bytes_before_large(LARGE_CHANGE_GRACE);
            if let SpaceCheck::TrimUndo(bytes) = (SpaceUsage { temp, undo, ..usage }).check(cost) {
                self.machine.undo_log().free_space(bytes);
            }
        }
    }

    /// Runs `apply`, then enforces the undo log's space limits. If the undo log could not keep a
    /// change, publishes that before the change's caller gets its response.
    pub(super) fn with_undo_checks<T>(&mut self, apply: impl FnOnce(&mut Self) -> T) -> T {
        let applied_state = self.machine.applied_state();
        let (before, had_pages) = (applied_state.changed, applied_state.chain.is_some());
        let first = applied_state.applied.index + 1;
        self.space.failed_space_check = false;
        let result = apply(self);
        self.shared.writer.claimed_bytes.set(0);
        if self.machine.applied_state().changed == before {
            return result;
        }
        // Skip the limits during the startup replay, because those entries were already given their
        // space.
        if self.shared.has_applied_all() {
            self.keep_headroom();
            if !self.space.has_ample_space() {
                self.keep_floor();
            }
        }
        let oldest = self.machine.undo_log().oldest();
        if let Some(oldest) = oldest.filter(|oldest| had_pages && oldest.entry >= first) {
            let last = self.shared.writer.last_unrecorded.swap(oldest.entry, Ordering::AcqRel);
            // Log a persistent error only once.
            if last < before.index.max(1) {
                log::warn!("the undo log could not keep a write, and now begins after {oldest}");
            }
        }
        result
    }

    /// Ensures that there is space to apply the next entries, whose changes are `all`. Returns how
    /// many of them can be applied together.
    pub(super) fn ensure_space(
        &mut self,
        mut all: Vec<impl BufRead + Seek>,
    ) -> Result<usize, Fault> {
        if !self.machine.undo_log().limits().is_on() {
            return Ok(all.len());
        }
        let mut sizes = Vec::with_capacity(all.len());
        for changes in &mut all {
            // Ignore errors here, because applying the changes reports any damage.
            sizes.push(StepSizes::new(&mut *changes, self.machine.sizes()).unwrap_or_default());
            changes.rewind().map_err(|error| Fault::unreadable(&error))?;
        }
        if self.has_space_for(&sizes) {
            return Ok(all.len());
        }
        let record = self
            .machine
            .undo_recorder()
            .record_bytes(&mut all[0], self.machine.sizes())
            .unwrap_or(sizes[0].record_max);
        all[0].rewind().map_err(|error| Fault::unreadable(&error))?;
        self.free_space_to_apply(sizes[0], record).map(|()| 1)
    }

    fn has_space_for(&mut self, all: &[StepSizes]) -> bool {
        let bytes = all.iter().map(|sizes| sizes.wal + sizes.growth + sizes.record_max).sum();
        if self.space.admits_unmeasured(bytes) {
            return true;
        }
        self.shared.writer.claimed_bytes.set(bytes);
        self.quick_usage().shortfall(bytes + APPLY_MARGIN_BYTES) == 0
    }

    /// Frees space for the next entry and its undo record of `record` bytes. The entry is
    /// committed, so it cannot be refused.
    fn free_space_to_apply(&mut self, sizes: StepSizes, record: u64) -> Result<(), Fault> {
        let next = self.machine.applied().index + 1;
        // A checkpoint deletes the body before the main file grows.
        let growth = sizes.growth.saturating_sub(self.saver().bodies.bytes_in(next..=next));
        let cost = DiskCost { write: sizes.wal + growth + APPLY_MARGIN_BYTES, record };
        if self.drafter.disk_bytes() > 0 {
            self.drafter.evict();
        }
        let usage = self.free_temp_space(cost, 0, UndoTrimming::MayShorten);
        let mut verdict = SpaceUsage { temp: 0, ..usage }.check(cost);
        // A small entry is attempted even if it seems not to fit. An attempt at a large one would
        // write its undo record to the full disk, and lose the whole undo log.
        let is_large = cost.total() > MARGIN_BYTES;
        if verdict == SpaceCheck::TooLarge && is_large && self.space.release_reserve() {
            verdict = self.quick_usage().check(cost);
        }
        match verdict {
            SpaceCheck::TrimUndo(bytes) => self.machine.undo_log().free_space(bytes),
            SpaceCheck::DiscardUndo => self.machine.undo_recorder_mut().stop(),
            SpaceCheck::TooLarge if is_large => {
                self.space.failed_space_check = true;
                let shortfall = self.quick_usage().shortfall(cost.write);
                return Err(Fault::disk_full(&format!("{shortfall} more bytes must be free")));
            }
            SpaceCheck::Fits | SpaceCheck::FreeTempFirst | SpaceCheck::TooLarge => {}
        }
        self.shared.writer.claimed_bytes.set(cost.total());
        Ok(())
    }

    /// Deletes the oldest part of the undo log after a write has failed again although the measured
    /// space was sufficient, as happens under a quota. Only retrying shows how much is needed.
    pub(super) fn trim_oldest_undo(&mut self) {
        match self.measure_usage(0) {
            SpaceUsage { undo: 0, .. } => self.machine.undo_recorder_mut().stop(),
            SpaceUsage { temp: ..SMALL_BYTES, .. } => self.machine.undo_log().free_space(1),
            SpaceUsage { .. } => {}
        }
    }

    /// After a write, keeps the undo log from growing into the space that backups and reverts need:
    /// new records then replace the oldest ordinary ones (all but the newest large changes). The
    /// undo log does not shrink if something else takes that space.
    fn keep_headroom(&mut self) {
        let undo_log = self.machine.undo_log();
        let ordinary = undo_log.ordinary_bytes();
        // Start one segment below the current size. Otherwise each short run of the node would add
        // to the undo log.
        let at_start = || ordinary.saturating_sub(undo_log.limits().segment_bytes());
        let mut quota = self.space.undo_quota.unwrap_or_else(at_start).min(ordinary);
        if undo_log.replaceable_bytes(quota) > 0 {
            let margin = os::margin(&self.space.dir, HEADROOM_MARGIN_BYTES);
            let for_work = HEADROOM_COPIES * self.machine.sizes().database_bytes() + margin;
            let headroom = self.space.free_bytes_min().saturating_add(for_work);
            quota = quota.max(self.long_term_usage().undo_quota(ordinary, headroom));
            let undo_log = self.machine.undo_log();
            undo_log.free_space(undo_log.replaceable_bytes(quota));
        }
        self.space.undo_quota = Some(quota);
    }

    /// After a write, trims the undo log if it has taken space that the log and the WAL need.
    fn keep_floor(&mut self) {
        let (floor, quick) = (self.space.floor(), self.quick_usage());
        if quick.undo > 0 && quick.shortfall(floor) > self.reclaimable_bytes() {
            let due = self.long_term_usage().undo_to_trim(floor);
            self.machine.undo_log().free_space(due);
        }
    }
}

/// Returns the peak space that a change occupies in the log, the WAL and the main file together.
fn peak_bytes(drafted: &Drafted, logged_bytes: u64, body_bytes: u64) -> u64 {
    // A checkpoint deletes the body before the main file grows.
    drafted.room_needed + logged_bytes - body_bytes.min(drafted.grown_bytes)
}

/// Returns the size of the temporary files and directories in the data directory and in its `db`
/// subdirectory.
fn temporary_bytes(dir: &Path) -> u64 {
    let bytes = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_temporary = TEMP_PREFIXES.iter().any(|start| name.starts_with(start))
            || path.extension().is_some_and(|ending| ending == durable::TEMPORARY);
        match is_temporary.then(|| fs::metadata(path)) {
            Some(Ok(metadata)) if metadata.is_dir() => os::folder_bytes(path),
            Some(Ok(metadata)) => metadata.len(),
            None if name == "db" => temporary_bytes(path),
            Some(Err(_)) | None => 0,
        }
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| bytes(&entry.path())).sum()
}
