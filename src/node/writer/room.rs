//! Finds the room for a write: measures the disk, asks `account`, and acts on its verdict.
//!
//! Scratch goes first: the WAL and the log shrink, and reads and copies end. A leader does this
//! before it admits a change, and every node before it applies one.
//!
//! The local past shrinks only for a write or a scheduled backup that then fits, or for the repair
//! of a damaged database. A query, a diff, a transfer, a revert, a restore and a scheduled VACUUM
//! fail instead. A write whose new pages alone exceed the free space is refused, because its size
//! is unknown. With `--use-reserve`, it takes the room of a past that is larger than the free
//! space. A follower cannot refuse a committed write, so one with a smaller disk has a shorter
//! past.

use std::io::{BufRead, Seek};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Writer;
use super::account::{DiskAccount, RoomVerdict};
use super::deposed::DraftError;
use super::disk_space::{DiskSpace, MARGIN_BYTES, SMALL_BYTES};
use crate::db::drafting::{Drafted, counting_spills};
use crate::db::fault::{Fault, FaultKind};
use crate::db::meanwhile;
use crate::db::past::{DiskCost, StepSizes};
use crate::node::proposals::WriterRequest;
use crate::node::requests::Allowance;
use crate::os::{self, PastUse, fs};
use crate::storage::durable;

/// The margin when a change is applied. It is less, so that what was admitted still fits.
const APPLY_MARGIN_BYTES: u64 = MARGIN_BYTES / 2;

/// The past does not grow into the room for so many databases. Most reverts fit into that.
const HEADROOM_COPIES: u64 = 4;

/// Nor into the margin that backups leave by default.
const HEADROOM_MARGIN_BYTES: u64 = 64 << 20;

/// A backup would save only the result of a large mistake, so its owner has this long to revert it.
const SPARED_FROM_BACKUPS: Duration = Duration::from_hours(24);

/// A gain that makes it worth running a request again. Less may come from other programs.
const GAIN_BYTES_MIN: u64 = 1 << 20;

/// How long a write waits for scratch to go. A kept state of the archive is checked each second.
const SCRATCH_WAIT_MAX: Duration = Duration::from_millis(1500);
const SCRATCH_POLL_EVERY: Duration = Duration::from_millis(50);

/// The names of the temporary folders in the data directory begin like this.
const SCRATCH_NAMES: [&str; 5] = ["scratch", "proof", "healing", "rebuilding", ".quorlite-"];

const FEWER_ROWS: &str = "change fewer rows at a time";
const LATER: &str = "try again when the running backups, reverts and queries have ended";
const KEEPS_PAST: &str = "enlarge that disk, and try again. The local past is unchanged";

impl Writer {
    /// The account without its scratch, which takes longer to measure.
    fn quick_account(&mut self) -> DiskAccount {
        DiskAccount {
            free: self.free_bytes(),
            owed: self.machine.pending_bytes().unwrap_or(0),
            scratch: 0,
            past: self.machine.undo_log().bytes(),
        }
    }

    /// The account for a write whose `own` temporary files go before it needs its room.
    fn account(&mut self, own: u64) -> DiskAccount {
        let quick = self.quick_account();
        let unnamed = os::unnamed_bytes(&self.space.folder);
        let others = unnamed.saturating_sub(own + self.machine.spilled_bytes());
        let scratch = others + temporary_bytes(&self.space.folder) + self.machine.wal_file_bytes();
        DiskAccount { free: quick.free.saturating_add(own), scratch, ..quick }
    }

    /// The account in the long run. The log, its bodies and the cache are then scratch too.
    fn lasting_account(&mut self) -> DiskAccount {
        let (account, saver) = (self.account(0), self.saver());
        let log =
            saver.log.bytes_on_disk() + os::folder_bytes(saver.bodies.body_refs.bodies.folder());
        DiskAccount { scratch: account.scratch + log + self.machine.spilled_bytes(), ..account }
    }

    pub(super) fn free_bytes(&self) -> u64 {
        os::free_bytes(self.machine.folder()).unwrap_or(u64::MAX)
    }

    /// Frees the scratch that is in the way of `cost`, and returns the account after that.
    fn clear_scratch(&mut self, cost: DiskCost, own: u64, past_use: PastUse) -> DiskAccount {
        let quick = self.quick_account();
        let quick = DiskAccount { free: quick.free.saturating_add(own), ..quick };
        if quick.judge(cost) == RoomVerdict::Fits {
            return quick;
        }
        self.reclaim_beside_archive();
        if self.account(own).judge(cost) != RoomVerdict::Fits {
            self.reclaim_now();
        }
        let mut account = self.account(own);
        let is_crowded = account.judge(cost) == RoomVerdict::Crowded;
        if is_crowded && past_use == PastUse::MayShorten && !self.is_checkpointed() {
            // The WAL goes only after a checkpoint, which needs room itself.
            let scratch = account.scratch.saturating_sub(self.machine.wal_file_bytes());
            let now = DiskAccount { scratch, ..self.quick_account() };
            self.machine.undo_log().give_up(now.due_for(APPLY_MARGIN_BYTES));
            self.reclaim_now();
            account = self.account(own);
        }
        // A revert would end its own snapshot. What has outlasted one wait is not awaited at once.
        if past_use == PastUse::Keep || !DiskSpace::is_time(self.space.waited_at) {
            return account;
        }
        let began = os::now();
        while account.judge(cost) == RoomVerdict::Crowded {
            if os::since(began) >= os::patience(SCRATCH_WAIT_MAX) {
                self.space.waited_at = Some(os::now());
                break;
            }
            self.shared.writer.claimed_bytes.set(cost.total());
            self.machine.end_costly_backups(self.machine.wal_file_bytes());
            std::thread::sleep(SCRATCH_POLL_EVERY);
            meanwhile::run();
            self.reclaim_now();
            account = self.account(own);
        }
        self.shared.writer.claimed_bytes.set(0);
        account
    }

    /// Refuses changes that cannot be logged, applied and checkpointed. Once committed, they would
    /// block all later writes. `body_bytes` of the `logged_bytes` go into a detached body.
    pub(super) fn check_space_for(
        &mut self,
        drafted: &Drafted,
        (logged_bytes, body_bytes): (u64, u64),
        past_use: PastUse,
    ) -> Result<(), Fault> {
        let needed = peak_bytes(drafted, logged_bytes, body_bytes);
        if past_use == PastUse::MayShorten && self.space.admits_unmeasured(needed) {
            return Ok(());
        }
        let write = needed + self.shared.bytes_in_flight() + MARGIN_BYTES;
        let floor = self.space.floor() + drafted.grown_bytes + MARGIN_BYTES;
        // No record is much larger than the database.
        let plenty = write + floor + 2 * self.machine.database_bytes();
        let quick = self.quick_account();
        if quick.lacking(plenty) == 0 {
            return Ok(());
        }
        let mut record = self.machine.step_sizes(drafted.changes()).unwrap_or_default().record_max;
        if quick.lacking(write.max(floor) + record) == 0 {
            return Ok(());
        }
        record = self.machine.record_bytes(drafted.changes()).unwrap_or(record);
        let (cost, own) =
            (DiskCost { write, record }, self.machine.draft_bytes() + drafted.disk_bytes());
        let account = self.clear_scratch(cost, own, past_use);
        let (lacking, way_out) = match (account.judge(cost), past_use) {
            (RoomVerdict::Fits, PastUse::MayShorten) => return Ok(()),
            (RoomVerdict::Fits, PastUse::Keep) => {
                let before = self.lasting_account();
                let after = DiskAccount { past: before.past + record, ..before };
                match after.due_for(floor + record) {
                    0 => return Ok(()),
                    due => (due, KEEPS_PAST),
                }
            }
            (_, PastUse::Keep | PastUse::ForBackup) => (account.lacking(cost.total()), KEEPS_PAST),
            (RoomVerdict::Shorten(_) | RoomVerdict::Unrecorded, PastUse::MayShorten) => {
                // The record gets its room once the entry is committed.
                self.machine.undo_log().give_up(account.lacking(write));
                match self.account(own).lacking(write) {
                    0 => return Ok(()),
                    lacking => (lacking, FEWER_ROWS),
                }
            }
            (RoomVerdict::Crowded, PastUse::MayShorten) => (account.lacking(cost.total()), LATER),
            (RoomVerdict::TooLarge, PastUse::MayShorten) => (account.lacking(write), FEWER_ROWS),
        };
        self.space.has_judged = true;
        let way_out = os::room_advice(&self.space.folder, way_out);
        Err(Fault::disk_full(&format!("{lacking} more bytes must be free for this. {way_out}")))
    }

    /// Frees space for a request that did not fit. Returns whether another attempt is worthwhile.
    /// Its allowance opens the reserve only once.
    pub(super) fn gain_space(&mut self, request: &mut WriterRequest) -> bool {
        let before = self.free_bytes();
        self.reclaim_now();
        let may_count = !std::mem::take(&mut self.space.has_judged)
            && request.past_use == PastUse::MayShorten
            && !request.continues()
            && self.machine.undo_log().bytes() > 0;
        let has_gained = self.free_bytes() >= before.saturating_add(GAIN_BYTES_MIN) || {
            let allowance = std::mem::replace(&mut request.allowance, Allowance::Usual);
            let has_opened = allowance == Allowance::Reserve && self.space.give_up_reserve();
            (may_count && self.make_room_for_draft(request, allowance)) || has_opened
        };
        self.check_space();
        has_gained
    }

    /// A draft that has filled the disk has not shown its size. So it runs again, and only counts
    /// its journal and its changes. Returns whether room was made for that size.
    fn make_room_for_draft(&mut self, request: &WriterRequest, allowance: Allowance) -> bool {
        let before = self.quick_account();
        let (counted, lacking) = counting_spills(|| self.draft(std::slice::from_ref(request)));
        self.machine.drop_draft();
        let drafted = counted.map(|(mut parts, _)| parts.pop().filter(|it| it.has_changes));
        let write = match drafted {
            Ok(Some(drafted)) => {
                let bytes = drafted.bytes().unwrap_or(0);
                let in_draft = if lacking > 0 { before.free.saturating_add(lacking) } else { 0 };
                peak_bytes(&drafted, bytes, bytes).max(in_draft).saturating_add(MARGIN_BYTES)
            }
            // Deleting is the last way out of a full disk. It needs over twice what is free.
            Err(DraftError::Fault(Fault { kind: FaultKind::DiskFull, .. }))
                if allowance == Allowance::Reserve =>
            {
                before.free.saturating_add(before.past.max(before.free))
            }
            Ok(None) | Err(_) => return false,
        };
        self.make_room(write, PastUse::MayShorten);
        before.lacking(write) > 0 && self.quick_account().lacking(write) == 0
    }

    /// Tries to make `needed` bytes free for work that leaves no record.
    pub(super) fn make_room(&mut self, needed: u64, past_use: PastUse) {
        let cost = DiskCost { write: needed, record: 0 };
        if past_use == PastUse::MayShorten {
            if let RoomVerdict::Shorten(bytes) = self.clear_scratch(cost, 0, past_use).judge(cost) {
                self.machine.undo_log().give_up(bytes);
            }
            return;
        }
        // A whole checkpoint holds up writes, so it must gain something.
        let account = self.quick_account();
        if self.reclaimable_bytes() >= account.lacking(needed).min(account.free / 8) {
            self.reclaim_beside_archive();
        }
        if past_use == PastUse::ForBackup && self.free_bytes() < needed {
            // The backup's own snapshot keeps the WAL.
            let account = self.account(0);
            let scratch = account.scratch.saturating_sub(self.machine.wal_file_bytes());
            let past = self.machine.undo_log().bytes_before_large(SPARED_FROM_BACKUPS);
            if let RoomVerdict::Shorten(bytes) =
                (DiskAccount { scratch, past, ..account }).judge(cost)
            {
                self.machine.undo_log().give_up(bytes);
            }
        }
    }

    /// Runs `apply`, and notes a change that the past has not kept, before its caller is answered.
    pub(super) fn watching_past<T>(&mut self, apply: impl FnOnce(&mut Self) -> T) -> T {
        let standing = self.machine.standing();
        let (before, had_pages) = (standing.changed, standing.chain.is_some());
        let first = standing.applied.index + 1;
        self.space.has_judged = false;
        let done = apply(self);
        self.shared.writer.claimed_bytes.set(0);
        if self.machine.standing().changed == before {
            return done;
        }
        // What a start applies again has had its room.
        if self.shared.has_applied_all() {
            self.keep_headroom();
            if !self.space.is_roomy() {
                self.keep_floor();
            }
        }
        let oldest = self.machine.undo_log().oldest();
        if let Some(oldest) = oldest.filter(|oldest| had_pages && oldest.entry >= first) {
            let last = self.shared.writer.last_unkept.swap(oldest.entry, Ordering::AcqRel);
            // A lasting error is logged once.
            if last < before.index.max(1) {
                log::warn!("the local past could not keep a write, and now begins after {oldest}");
            }
        }
        done
    }

    /// Takes the changes of the next entries. Returns how many of them can be applied together.
    pub(super) fn find_room(&mut self, mut all: Vec<impl BufRead + Seek>) -> Result<usize, Fault> {
        if !self.machine.undo_log().limits().is_on() {
            return Ok(all.len());
        }
        let mut sizes = Vec::with_capacity(all.len());
        for changes in &mut all {
            // Applying them reports any damage.
            sizes.push(self.machine.step_sizes(&mut *changes).unwrap_or_default());
            changes.rewind().map_err(|error| Fault::unreadable(&error))?;
        }
        if self.has_room_for(&sizes) {
            return Ok(all.len());
        }
        let record = self.machine.record_bytes(&mut all[0]).unwrap_or(sizes[0].record_max);
        all[0].rewind().map_err(|error| Fault::unreadable(&error))?;
        self.make_room_to_apply(sizes[0], record).map(|()| 1)
    }

    fn has_room_for(&mut self, all: &[StepSizes]) -> bool {
        let bytes = all.iter().map(|it| it.wal + it.growth + it.record_max).sum();
        if self.space.admits_unmeasured(bytes) {
            return true;
        }
        self.shared.writer.claimed_bytes.set(bytes);
        self.quick_account().lacking(bytes + APPLY_MARGIN_BYTES) == 0
    }

    /// Makes room for the next entry and its `record`. It is committed, so it cannot be refused.
    fn make_room_to_apply(&mut self, sizes: StepSizes, record: u64) -> Result<(), Fault> {
        let next = self.machine.applied().index + 1;
        // A checkpoint deletes the body before the main file grows.
        let growth = sizes.growth.saturating_sub(self.saver().bodies.bytes_in(next..=next));
        let cost = DiskCost { write: sizes.wal + growth + APPLY_MARGIN_BYTES, record };
        if self.machine.draft_bytes() > 0 {
            self.machine.evict_draft();
        }
        let account = self.clear_scratch(cost, 0, PastUse::MayShorten);
        let mut verdict = DiskAccount { scratch: 0, ..account }.judge(cost);
        // An attempt at a larger entry would write its record to the full disk, and lose the past.
        let is_large = cost.total() > MARGIN_BYTES;
        if verdict == RoomVerdict::TooLarge && is_large && self.space.give_up_reserve() {
            verdict = self.quick_account().judge(cost);
        }
        match verdict {
            RoomVerdict::Shorten(bytes) => self.machine.undo_log().give_up(bytes),
            RoomVerdict::Unrecorded => self.machine.give_up_past(),
            RoomVerdict::TooLarge if is_large => {
                self.space.has_judged = true;
                let lacking = self.quick_account().lacking(cost.write);
                return Err(Fault::disk_full(&format!("{lacking} more bytes must be free")));
            }
            RoomVerdict::Fits | RoomVerdict::Crowded | RoomVerdict::TooLarge => {}
        }
        self.shared.writer.claimed_bytes.set(cost.total());
        Ok(())
    }

    /// Follows a write that has failed again although the account has room for it, as under a
    /// quota. Only trying shows what it takes.
    pub(super) fn give_up_oldest(&mut self) {
        match self.account(0) {
            DiskAccount { past: 0, .. } => self.machine.give_up_past(),
            DiskAccount { scratch: ..SMALL_BYTES, .. } => self.machine.undo_log().give_up(1),
            DiskAccount { .. } => {}
        }
    }

    /// Follows a write. Where the past would grow into the room that backups and reverts need, new
    /// entries replace its oldest ordinary ones. It does not shrink if others take that room.
    fn keep_headroom(&mut self) {
        let past = self.machine.undo_log();
        let ordinary = past.ordinary_bytes();
        // If a start granted all, each short run would add to the past.
        let at_start = || ordinary.saturating_sub(past.limits().segment_bytes());
        let mut granted = self.space.past_granted.unwrap_or_else(at_start).min(ordinary);
        if past.replaceable_bytes(granted) > 0 {
            let margin = os::margin(&self.space.folder, HEADROOM_MARGIN_BYTES);
            let for_work = HEADROOM_COPIES * self.machine.database_bytes() + margin;
            let headroom = self.space.free_bytes_min().saturating_add(for_work);
            granted = granted.max(self.lasting_account().granted(ordinary, headroom));
            let past = self.machine.undo_log();
            past.give_up(past.replaceable_bytes(granted));
        }
        self.space.past_granted = Some(granted);
    }

    /// Follows a write. The past gives back what it takes of the space for the log and the WAL.
    fn keep_floor(&mut self) {
        let (floor, quick) = (self.space.floor(), self.quick_account());
        if quick.past > 0 && quick.lacking(floor) > self.reclaimable_bytes() {
            let due = self.lasting_account().due_for(floor);
            self.machine.undo_log().give_up(due);
        }
    }
}

/// What a change takes in the log, the WAL and the main file at once.
fn peak_bytes(drafted: &Drafted, logged_bytes: u64, body_bytes: u64) -> u64 {
    // A checkpoint deletes the body before the main file grows.
    drafted.room_needed + logged_bytes - body_bytes.min(drafted.grown_bytes)
}

/// The size of the temporary files and folders in the data directory, and beside the database.
fn temporary_bytes(folder: &Path) -> u64 {
    let bytes = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_temporary = SCRATCH_NAMES.iter().any(|start| name.starts_with(start))
            || path.extension().is_some_and(|ending| ending == durable::TEMPORARY);
        match is_temporary.then(|| fs::metadata(path)) {
            Some(Ok(found)) if found.is_dir() => os::folder_bytes(path),
            Some(Ok(found)) => found.len(),
            None if name == "db" => temporary_bytes(path),
            Some(Err(_)) | None => 0,
        }
    };
    fs::read_dir(folder).into_iter().flatten().flatten().map(|it| bytes(&it.path())).sum()
}
