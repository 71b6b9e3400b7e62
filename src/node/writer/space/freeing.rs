//! Frees the disk space that a write needs. A leader does this before it admits a change, and every
//! node does it before it applies one.
//!
//! This module measures the disk, lets `policy` decide, and acts on the result. Temporary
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
use std::time::Duration;

use super::policy::{SpaceCheck, SpaceUsage};
use super::usage::reclaimable_bytes;
use super::{DiskSpace, MARGIN_BYTES};
use crate::common::os;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::outcome::StatementResult;
use crate::engine::undo_log::{DiskCost, StepSizes};
use crate::engine::write::drafting::Drafted;
use crate::node::requests::Allowance;
use crate::node::undo_trimming::UndoTrimming;
use crate::node::write_request::WriteRequest;
use crate::node::writer::drafting::{self, DraftError};
use crate::node::writer::store::{SMALL_BYTES, Store};

/// A draft above this size is evicted so that the WAL can use its disk space, and the next requests
/// wait until its entries are applied. Entries of ordinary size stay below this even with the
/// maximum number in flight.
const DRAFT_BYTES_KEPT_MAX: u64 = 32 << 20;

/// The free space that must remain when a change is applied. It is less than the margin at
/// admission, so that an admitted change still fits.
const APPLY_MARGIN_BYTES: u64 = MARGIN_BYTES / 2;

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

const FEWER_ROWS: &str = "change fewer rows at a time";
const LATER: &str = "try again when the running backups, reverts and queries have ended";
const KEEPS_UNDO_LOG: &str = "enlarge that disk, and try again. The undo log is unchanged";

impl DiskSpace {
    /// Frees temporary data if a write of `cost` does not fit, and returns the disk usage
    /// afterwards.
    fn free_temp_space(
        &mut self,
        store: &mut Store,
        cost: DiskCost,
        own_temp: u64,
        undo_policy: UndoTrimming,
    ) -> SpaceUsage {
        let quick = SpaceUsage::quick(store);
        let quick = SpaceUsage { free: quick.free.saturating_add(own_temp), ..quick };
        if quick.check(cost) == SpaceCheck::Fits {
            return quick;
        }
        self.reclaim_keeping_archive(store);
        if SpaceUsage::for_write(store, &self.dir, own_temp).check(cost) != SpaceCheck::Fits {
            self.reclaim_now(store);
        }
        let mut usage = SpaceUsage::for_write(store, &self.dir, own_temp);
        let has_temp = usage.check(cost) == SpaceCheck::FreeTempFirst;
        if has_temp && undo_policy == UndoTrimming::MayShorten && !store.is_checkpointed() {
            // The WAL can be freed only after a checkpoint, which needs some space itself.
            let temp = usage.temp.saturating_sub(store.machine().sizes().wal_file_bytes());
            let now = SpaceUsage { temp, ..SpaceUsage::quick(store) };
            store.machine().undo_log().free_space(now.undo_to_trim(APPLY_MARGIN_BYTES));
            self.reclaim_now(store);
            usage = SpaceUsage::for_write(store, &self.dir, own_temp);
        }
        // Do not wait for a revert, because that would cancel its own snapshot. Also do not wait
        // again soon after a wait has timed out.
        if undo_policy == UndoTrimming::Keep || !Self::may_retry(self.waited_at) {
            return usage;
        }
        let began = os::now();
        while usage.check(cost) == SpaceCheck::FreeTempFirst {
            if os::since(began) >= os::patience(TEMP_WAIT_MAX) {
                self.waited_at = Some(os::now());
                break;
            }
            self.shared.writer.claimed_bytes.set(cost.total());
            let wal_bytes = store.machine().sizes().wal_file_bytes();
            store.machine().snapshots().end_costly(wal_bytes, store.free_bytes());
            std::thread::sleep(TEMP_POLL_EVERY);
            store.save_meanwhile();
            self.reclaim_now(store);
            usage = SpaceUsage::for_write(store, &self.dir, own_temp);
        }
        self.shared.writer.claimed_bytes.set(0);
        usage
    }

    /// Forgets why the last work failed, before requests run or entries are applied.
    pub(in crate::node::writer) fn begin_work(&mut self) {
        self.failed_space_check = false;
    }

    /// Refuses a draft of `requests` if there is not enough space to log, apply and checkpoint its
    /// `parts`, because once committed they would block all later writes.
    pub(in crate::node::writer) fn admit(
        &mut self,
        store: &mut Store,
        parts: &[Drafted],
        requests: &[WriteRequest],
    ) -> Result<(), Fault> {
        let [before @ .., drafted] = parts else { return Ok(()) };
        let bytes_of = |part: &Drafted| part.bytes().map_err(|error| Fault::unreadable(&error));
        let bytes = bytes_of(drafted)?;
        let kept_max = DRAFT_BYTES_KEPT_MAX.min(self.shared.writer.disk_space().free_bytes / 8);
        if store.drafter().disk_bytes() > kept_max {
            store.change(|_, drafter| drafter.evict());
        }
        let body_bytes = if drafting::needs_body(bytes) { bytes } else { 0 };
        let logged_bytes = bytes + before.first().map_or(Ok(0), bytes_of)?;
        // A rolled-back statement leaves its rows in free pages, which are not worth trimming the
        // undo log for.
        let last = drafted.applied.last().and_then(|applied| applied.outcomes.last());
        let has_failed =
            last.is_some_and(|outcome| matches!(outcome.result, StatementResult::Failed(_)));
        let keeps_undo = (has_failed && bytes > MARGIN_BYTES)
            || requests.iter().any(|request| request.undo_use == UndoTrimming::Keep);
        let undo_policy = if keeps_undo { UndoTrimming::Keep } else { UndoTrimming::MayShorten };
        self.check_space_for(store, drafted, (logged_bytes, body_bytes), undo_policy)
    }

    /// Handles a full disk that has failed `request`. Returns `Ok` if the request should run again,
    /// and otherwise the advice to append to its error, which may be empty.
    pub(in crate::node::writer) fn retry_after_full_disk(
        &mut self,
        store: &mut Store,
        request: &mut WriteRequest,
    ) -> Result<(), String> {
        // The error of our own check already has the advice.
        let has_advice = self.failed_space_check;
        if self.gain_space(store, request) && !request.continues() {
            return Ok(());
        }
        Err(if has_advice { String::new() } else { self.shared.space.manager_advice(&self.dir) })
    }

    /// Frees space after a committed entry has failed on a full disk. Returns whether the undo log
    /// has shrunk for a retry, so that more can be freed.
    pub(in crate::node::writer) fn after_failed_entry(
        &mut self,
        store: &mut Store,
        is_retry: bool,
    ) -> bool {
        store.change(|machine, drafter| {
            // The draft may occupy as much disk space as the entry needs.
            drafter.discard();
            // The failed attempt has filled the disk with useless WAL frames.
            machine.trim_wal().ok();
        });
        self.handle_full_disk(store);
        let undo_bytes = store.machine().undo_log().bytes();
        if is_retry && !self.failed_space_check {
            self.trim_oldest_undo(store);
        }
        store.machine().undo_log().bytes() < undo_bytes
    }

    /// Checks the space for one drafted entry. `body_bytes` of the `logged_bytes` go into a
    /// detached body (a file outside the log).
    fn check_space_for(
        &mut self,
        store: &mut Store,
        drafted: &Drafted,
        (logged_bytes, body_bytes): (u64, u64),
        undo_policy: UndoTrimming,
    ) -> Result<(), Fault> {
        let needed = peak_bytes(drafted, logged_bytes, body_bytes);
        if undo_policy == UndoTrimming::MayShorten && self.admits_unmeasured(needed) {
            return Ok(());
        }
        let write = needed + self.shared.bytes_in_flight() + MARGIN_BYTES;
        let floor = self.floor() + drafted.grown_bytes + MARGIN_BYTES;
        // Skip the exact calculation if there is ample space. No undo record is much larger than
        // the database.
        let plenty = write + floor + 2 * store.machine().sizes().database_bytes();
        let quick = SpaceUsage::quick(store);
        if quick.shortfall(plenty) == 0 {
            return Ok(());
        }
        let mut record = StepSizes::new(drafted.changes(), store.machine().sizes())
            .unwrap_or_default()
            .record_max;
        if quick.shortfall(write.max(floor) + record) == 0 {
            return Ok(());
        }
        record = record_bytes(store, drafted.changes()).unwrap_or(record);
        let (cost, own_temp) =
            (DiskCost { write, record }, store.drafter().disk_bytes() + drafted.disk_bytes());
        let usage = self.free_temp_space(store, cost, own_temp, undo_policy);
        let (shortfall, advice) = match (usage.check(cost), undo_policy) {
            (SpaceCheck::Fits, UndoTrimming::MayShorten) => return Ok(()),
            (SpaceCheck::Fits, UndoTrimming::Keep) => {
                let before = SpaceUsage::long_term(store, &self.dir);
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
                store.machine().undo_log().free_space(usage.shortfall(write));
                match SpaceUsage::for_write(store, &self.dir, own_temp).shortfall(write) {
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
        self.failed_space_check = true;
        let advice = self.shared.space.advice(&self.dir, advice);
        Err(Fault::disk_full(&format!("{shortfall} more bytes must be free for this. {advice}")))
    }

    /// Frees space for a request that did not fit. Returns whether another attempt is worthwhile.
    /// The request's allowance to release the disk reserve is used up by the first call.
    fn gain_space(&mut self, store: &mut Store, request: &mut WriteRequest) -> bool {
        let before = store.free_bytes();
        self.reclaim_now(store);
        let may_measure = !std::mem::take(&mut self.failed_space_check)
            && request.undo_use == UndoTrimming::MayShorten
            && !request.continues()
            && store.machine().undo_log().bytes() > 0;
        let has_gained = store.free_bytes() >= before.saturating_add(GAIN_BYTES_MIN) || {
            let allowance = std::mem::replace(&mut request.allowance, Allowance::Usual);
            let has_opened = allowance == Allowance::Reserve && self.release_reserve();
            (may_measure && self.free_space_for_draft(store, request, allowance)) || has_opened
        };
        self.check(store);
        has_gained
    }

    /// Frees space for a request whose draft (the overlay in which it ran) filled the disk, so that
    /// its size is unknown.
    ///
    /// The request runs again in a mode that only counts the bytes of its journal and its changes.
    /// Returns whether enough space was then freed.
    fn free_space_for_draft(
        &mut self,
        store: &mut Store,
        request: &WriteRequest,
        allowance: Allowance,
    ) -> bool {
        let before = SpaceUsage::quick(store);
        let (counted, shortfall) = store
            .drafter()
            .spill_counter()
            .counting(|| drafting::run(store, &self.shared, std::slice::from_ref(request)));
        store.discard_draft();
        let drafted = counted.map(|mut draft| draft.parts.pop().filter(|part| part.has_changes));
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
        self.free_up(store, write, UndoTrimming::MayShorten);
        before.shortfall(write) > 0 && SpaceUsage::quick(store).shortfall(write) == 0
    }

    /// Tries to free `needed` bytes for work that creates no undo record.
    pub(in crate::node::writer) fn free_up(
        &mut self,
        store: &mut Store,
        needed: u64,
        undo_policy: UndoTrimming,
    ) {
        let cost = DiskCost { write: needed, record: 0 };
        if undo_policy == UndoTrimming::MayShorten {
            if let SpaceCheck::TrimUndo(bytes) =
                self.free_temp_space(store, cost, 0, undo_policy).check(cost)
            {
                store.machine().undo_log().free_space(bytes);
            }
            return;
        }
        // A whole checkpoint blocks writes, so make one only if it frees enough.
        let usage = SpaceUsage::quick(store);
        if reclaimable_bytes(store) >= usage.shortfall(needed).min(usage.free / 8) {
            self.reclaim_keeping_archive(store);
        }
        if undo_policy == UndoTrimming::ForBackup && store.free_bytes() < needed {
            // The WAL cannot be freed, because the backup's own snapshot pins it.
            let usage = SpaceUsage::for_write(store, &self.dir, 0);
            let temp = usage.temp.saturating_sub(store.machine().sizes().wal_file_bytes());
            let undo = store.machine().undo_log().bytes_before_large(LARGE_CHANGE_GRACE);
            if let SpaceCheck::TrimUndo(bytes) = (SpaceUsage { temp, undo, ..usage }).check(cost) {
                store.machine().undo_log().free_space(bytes);
            }
        }
    }

    /// Ensures that there is space to apply the next entries, whose changes are `all`. Returns how
    /// many of them can be applied together.
    pub(in crate::node::writer) fn prepare_to_apply(
        &mut self,
        store: &mut Store,
        mut all: Vec<impl BufRead + Seek>,
    ) -> Result<usize, Fault> {
        if !store.machine().undo_log().limits().is_on() {
            return Ok(all.len());
        }
        let mut sizes = Vec::with_capacity(all.len());
        for changes in &mut all {
            // Ignore errors here, because applying the changes reports any damage.
            sizes.push(StepSizes::new(&mut *changes, store.machine().sizes()).unwrap_or_default());
            changes.rewind().map_err(|error| Fault::unreadable(&error))?;
        }
        if self.has_space_for(store, &sizes) {
            return Ok(all.len());
        }
        let record = record_bytes(store, &mut all[0]).unwrap_or(sizes[0].record_max);
        all[0].rewind().map_err(|error| Fault::unreadable(&error))?;
        self.free_space_to_apply(store, sizes[0], record).map(|()| 1)
    }

    fn has_space_for(&mut self, store: &Store, all: &[StepSizes]) -> bool {
        let bytes = all.iter().map(|sizes| sizes.wal + sizes.growth + sizes.record_max).sum();
        if self.admits_unmeasured(bytes) {
            return true;
        }
        self.shared.writer.claimed_bytes.set(bytes);
        SpaceUsage::quick(store).shortfall(bytes + APPLY_MARGIN_BYTES) == 0
    }

    /// Frees space for the next entry and its undo record of `record` bytes. The entry is
    /// committed, so it cannot be refused.
    fn free_space_to_apply(
        &mut self,
        store: &mut Store,
        sizes: StepSizes,
        record: u64,
    ) -> Result<(), Fault> {
        let next = store.machine().applied().index + 1;
        // A checkpoint deletes the body before the main file grows.
        let growth = sizes.growth.saturating_sub(store.saver().bodies().bytes_in(next..=next));
        let cost = DiskCost { write: sizes.wal + growth + APPLY_MARGIN_BYTES, record };
        if store.drafter().disk_bytes() > 0 {
            store.change(|_, drafter| drafter.evict());
        }
        let usage = self.free_temp_space(store, cost, 0, UndoTrimming::MayShorten);
        let mut verdict = SpaceUsage { temp: 0, ..usage }.check(cost);
        // A small entry is attempted even if it seems not to fit. An attempt at a large one would
        // write its undo record to the full disk, and lose the whole undo log.
        let is_large = cost.total() > MARGIN_BYTES;
        if verdict == SpaceCheck::TooLarge && is_large && self.release_reserve() {
            verdict = SpaceUsage::quick(store).check(cost);
        }
        match verdict {
            SpaceCheck::TrimUndo(bytes) => store.machine().undo_log().free_space(bytes),
            SpaceCheck::DiscardUndo => {
                store.change(|machine, _| machine.undo_recorder_mut().stop());
            }
            SpaceCheck::TooLarge if is_large => {
                self.failed_space_check = true;
                let shortfall = SpaceUsage::quick(store).shortfall(cost.write);
                return Err(Fault::disk_full(&format!("{shortfall} more bytes must be free")));
            }
            SpaceCheck::Fits | SpaceCheck::FreeTempFirst | SpaceCheck::TooLarge => {}
        }
        self.shared.writer.claimed_bytes.set(cost.total());
        Ok(())
    }

    /// Deletes the oldest part of the undo log after a write has failed again although the measured
    /// space was sufficient, as happens under a quota. Only retrying shows how much is needed.
    pub(super) fn trim_oldest_undo(&self, store: &mut Store) {
        match SpaceUsage::for_write(store, &self.dir, 0) {
            SpaceUsage { undo: 0, .. } => {
                store.change(|machine, _| machine.undo_recorder_mut().stop());
            }
            SpaceUsage { temp: ..SMALL_BYTES, .. } => store.machine().undo_log().free_space(1),
            SpaceUsage { .. } => {}
        }
    }
}

/// Returns the peak space that a change occupies in the log, the WAL and the main file together.
fn peak_bytes(drafted: &Drafted, logged_bytes: u64, body_bytes: u64) -> u64 {
    // A checkpoint deletes the body before the main file grows.
    drafted.room_needed + logged_bytes - body_bytes.min(drafted.grown_bytes)
}

/// Returns the exact size of the undo record for `changes`, which takes a pass over their pages.
fn record_bytes(store: &mut Store, changes: impl BufRead) -> std::io::Result<u64> {
    store.change(|machine, _| machine.undo_recorder().record_bytes(changes, machine.sizes()))
}
