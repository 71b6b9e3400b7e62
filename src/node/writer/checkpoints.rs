//! Decides when to flush the page cache and when to make a checkpoint, and compacts the Raft log
//! after a checkpoint.
//!
//! Applied pages first go to a cache, because the log has already made them durable. A *flush*
//! writes the cache to SQLite's WAL. A *checkpoint* flushes, copies the WAL into the main file, and
//! updates the checkpoint record (`Mark`), after which a restart no longer needs the earlier
//! entries. The thresholds here trade the length of the replay after a restart, and disk usage,
//! against wear on flash memory.
//!
//! Both operations usually run in small slices between the writer thread's batches. On a disk with
//! little free space the cache is disabled, and a checkpoint runs to completion in one call.

use std::time::{Duration, Instant};

use super::Writer;
use super::disk_space::SMALL_BYTES;
use super::wear_limits::FlushLimiter;
use crate::common::stats::{self, Stat};
use crate::common::{memory, os};
use crate::engine::files::checkpoint::Checkpoint;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::stored::WriteBackGoal;
use crate::replication::raft::{EntryId, Index};

/// Lower bound on the WAL size that triggers an immediate checkpoint. A smaller size would make
/// checkpoints too frequent under load.
const WAL_BYTES_DUE_MIN: u64 = 64 << 20;

/// Upper bound on that WAL size, because an entry that does not fit in the cache waits until this
/// much is flushed.
const WAL_BYTES_DUE_MAX: u64 = 256 << 20;

/// Log growth that triggers an immediate checkpoint, to bound the replay after a restart.
const LOG_GROWTH_MAX: u64 = 128 << 20;

/// Total apply time that triggers an immediate checkpoint, because a restart would spend that time
/// again.
const APPLY_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a change may go without a checkpoint. Until then, only the log is certain to contain
/// it. A checkpoint of one row writes about 300 kB, so a shorter time would wear flash memory.
const UNCOVERED_MAX: Duration = Duration::from_hours(1);

/// A checkpoint truncates a WAL file that is larger than this multiple of `wal_bytes_due`. A
/// smaller file is kept for reuse by steady writes, unless it is larger than the free space.
const WAL_TRUNCATE_FACTOR: u64 = 2;

/// WAL size at which a checkpoint waits for short, overlapping reads that prevent a WAL reset.
const WAL_BYTES_BEFORE_WAITING: u64 = 4 * WAL_BYTES_DUE_MIN;

/// How long a checkpoint waits for readers. Writes are blocked meanwhile.
const READERS_TIMEOUT: Duration = Duration::from_millis(20);

/// The cache's size is at most the free disk space divided by this number. The cache may hold twice
/// its nominal size, and each page takes space in the cache's file, the WAL and the main file.
const FREE_PER_CACHED: u64 = 16;

/// The cache is disabled unless the disk has this many times `-disk-free-min` free.
const FREE_MINS_FOR_CACHE: u64 = 4;

/// The cache is flushed after a pause in writes of this length, if `wear_limits` allows it. An idle
/// node then releases the memory, and other programs find all data in the files.
const FLUSH_AFTER_PAUSE: Duration = Duration::from_secs(1);

/// The flush interval while writes continue. It matches how long Linux keeps a dirty page in its
/// own cache.
const FLUSH_EVERY: Duration = Duration::from_secs(30);

/// A busy writer runs one slice at this interval. A writer with nothing else to do runs them back
/// to back.
const SLICE_EVERY: Duration = Duration::from_millis(2);

/// Time between two attempts at a checkpoint that a reader made partial.
const PARTIAL_RETRY: Duration = Duration::from_secs(1);

/// The configured thresholds at which a checkpoint is due.
#[derive(Clone, Copy, Debug)]
pub(super) struct CheckpointThresholds {
    /// Entries since the last checkpoint.
    pub(super) entries_max: u64,
    /// WAL size; 0 disables this threshold.
    pub(super) wal_bytes_max: u64,
    /// How often the thresholds are checked.
    pub(super) interval: Duration,
}

/// A request for a checkpoint: the number of entries to keep in the log, and a channel that
/// receives whether a checkpoint was made.
type CheckpointRequest = (u64, oneshot::Sender<Result<bool, Fault>>);

/// When and why the running checkpoint was started.
struct RunningCheckpoint {
    at: Instant,
    /// Whether the WAL's size has triggered the checkpoint. Used only for statistics.
    is_for_wal: bool,
    /// The number of entries to keep in the log. `None` means the usual number.
    trailing: Option<u64>,
    requests: Vec<CheckpointRequest>,
}

/// The scheduling state of flushes and checkpoints.
pub(super) struct Checkpoints {
    policy: CheckpointThresholds,
    /// The last entry that a checkpoint covers.
    pub(super) last: EntryId,
    /// The last entry that changed a setting. A checkpoint is due until one covers this entry.
    pub(super) settings_changed_at: Index,
    /// The last entry that changed the voters. A checkpoint is due until one covers this entry,
    /// because a node that loses its log knows only the voters in its checkpoint record.
    pub(super) voters_changed_at: Index,
    /// Log bytes when the last checkpoint was made.
    log_bytes: u64,
    /// Time spent applying entries since the last checkpoint.
    applying: Duration,
    policy_checked_at: Instant,
    /// When the oldest change that no checkpoint covers was first seen.
    uncovered_at: Option<Instant>,
    /// When the last checkpoint ended, if it was partial, failed or blocked writes.
    tried_at: Option<Instant>,
    /// The checkpoint that is running in slices.
    running: Option<RunningCheckpoint>,
    /// The requests that are waiting for the next checkpoint.
    pub(super) requests: Vec<CheckpointRequest>,
    /// When the cache was last seen empty, or a flush began.
    flushed_at: Instant,
    flushes: FlushLimiter,
    /// When a flush last failed.
    flush_failed_at: Option<Instant>,
    /// When the last slice ran.
    sliced_at: Instant,
    /// Whether requests were held back since the last `write_back`.
    has_delayed: bool,
    /// The time until the next slice. `None` if no slices remain.
    pub(super) pause: Option<Duration>,
}

impl Checkpoints {
    pub(super) fn new(policy: CheckpointThresholds, last: EntryId) -> Self {
        let now = os::now();
        Self {
            policy,
            last,
            settings_changed_at: 0,
            voters_changed_at: 0,
            log_bytes: 0,
            applying: Duration::ZERO,
            policy_checked_at: now,
            uncovered_at: None,
            tried_at: None,
            running: None,
            requests: Vec::new(),
            flushed_at: now,
            flushes: FlushLimiter::default(),
            flush_failed_at: None,
            sliced_at: now,
            has_delayed: false,
            pause: None,
        }
    }

    pub(super) fn add_apply_time(&mut self, time: Duration) {
        self.applying += time;
    }
}

/// Whether an attempt at `tried_at` is too recent to try again.
fn is_recent(tried_at: Option<Instant>) -> bool {
    tried_at.is_some_and(|at| os::since(at) < PARTIAL_RETRY)
}

impl Writer {
    /// Returns the WAL size that triggers a checkpoint. It grows with the database as far as memory
    /// allows, because random writes to a large database hit the same page again only in a large
    /// cache.
    pub(super) fn wal_bytes_due(&self) -> u64 {
        let in_memory = memory::shares().cache_bytes() as u64 / 2;
        self.machine
            .sizes()
            .database_bytes()
            .min(in_memory)
            .clamp(WAL_BYTES_DUE_MIN, WAL_BYTES_DUE_MAX)
    }

    /// Returns the cache size that the free disk space allows. 0 disables the cache.
    pub(super) fn cache_bytes_max(&self) -> u64 {
        let space = self.shared.writer.disk_space();
        let has_space =
            space.free_bytes >= space.free_bytes_min.saturating_mul(FREE_MINS_FOR_CACHE);
        if has_space { self.wal_bytes_due().min(space.free_bytes / FREE_PER_CACHED) } else { 0 }
    }

    /// Runs the next slice of a flush or a checkpoint, and handles its completion.
    pub(super) fn write_back(&mut self) {
        let is_wanted =
            !self.checkpoints.requests.is_empty() || self.machine.stored().is_cache_full();
        if is_wanted && !self.machine.stored().is_writing_back() {
            self.write_back_if_due();
        }
        let is_busy = self.saver().has_work() || self.can_apply();
        if !is_busy || os::since(self.checkpoints.sliced_at) >= SLICE_EVERY {
            self.checkpoints.pause = self.machine.stored_mut().write_back_some();
            self.checkpoints.sliced_at = os::now();
        }
        self.collect_written_back();
        if !self.checkpoints.requests.is_empty() {
            self.checkpoints.pause.get_or_insert_default();
        }
        let delay = self.machine.stored_mut().write_delay();
        if std::mem::take(&mut self.checkpoints.has_delayed) {
            // Shorten the sleep, because no message will wake the writer for the requests that were
            // held back.
            self.checkpoints.pause = Some(self.checkpoints.pause.unwrap_or(delay).min(delay));
        } else if !delay.is_zero() && !self.shared.consensus.is_leading() {
            // A follower can slow its leader down only by responding later.
            std::thread::sleep(os::patience(delay));
        }
    }

    /// Whether new requests must wait so that a slow device can keep up.
    pub(super) fn delays_writes(&mut self) -> bool {
        self.checkpoints.has_delayed = !self.machine.stored_mut().write_delay().is_zero();
        self.checkpoints.has_delayed
    }

    /// Handles the result of a flush or a checkpoint that ran in slices, if it has ended.
    pub(super) fn collect_written_back(&mut self) {
        let Some(ended) = self.machine.stored_mut().take_written_back() else { return };
        match self.checkpoints.running.take() {
            Some(running) => {
                let trailing = self.tail_for(&running);
                let ended = self.after_checkpoint(ended, running.at, trailing);
                self.end_checkpoint(running, ended);
            }
            None => {
                if let Err(fault) = ended {
                    self.handle_failed_flush(&fault);
                }
            }
        }
    }

    /// Begins a checkpoint or a flush if one is due.
    pub(super) fn write_back_if_due(&mut self) {
        self.collect_written_back();
        if self.machine.stored().is_writing_back() {
            return;
        }
        self.drop_unreadable();
        let mut requests = std::mem::take(&mut self.checkpoints.requests);
        if self.machine.applied() <= self.checkpoints.last {
            requests.drain(..).for_each(|(_, reply)| drop(reply.send(Ok(false))));
        }
        let wal = self.machine.sizes().wal().unwrap_or_default();
        if requests.is_empty() && !self.is_checkpoint_due(wal.to_copy) {
            return self.flush_if_due();
        }
        let wal_bytes_max = self.checkpoints.policy.wal_bytes_max;
        let is_for_wal = requests.is_empty() && (1..=wal.to_copy).contains(&wal_bytes_max);
        stats::add(Stat::WalSnapshots, is_for_wal.into());
        let trailing = requests.iter().map(|(trailing, _)| *trailing).max();
        self.start_checkpoint(RunningCheckpoint { at: os::now(), is_for_wal, trailing, requests });
    }

    /// Begins a checkpoint that keeps `trailing` entries in the log. No flush or checkpoint may be
    /// running.
    pub(super) fn begin_checkpoint(&mut self, trailing: u64) {
        self.collect_written_back();
        let (at, trailing, requests) = (os::now(), Some(trailing), Vec::new());
        self.start_checkpoint(RunningCheckpoint { at, is_for_wal: false, trailing, requests });
    }

    fn start_checkpoint(&mut self, running: RunningCheckpoint) {
        if self.cache_bytes_max() == 0 {
            let wal = self.machine.sizes().wal().unwrap_or_default();
            let timeout =
                if wal.bytes > WAL_BYTES_BEFORE_WAITING { READERS_TIMEOUT } else { Duration::ZERO };
            let trailing = self.tail_for(&running);
            let ended = self.checkpoint(trailing, timeout);
            self.end_checkpoint(running, ended);
            self.checkpoints.tried_at = Some(os::now());
            return;
        }
        stats::add(Stat::DbCheckpointAttempts, 1);
        match self.save_outbox().and_then(|()| self.begin_slices(WriteBackGoal::Checkpoint)) {
            Ok(()) => self.checkpoints.running = Some(running),
            Err(fault) => {
                let ended = self.after_checkpoint(Err(fault), running.at, 0);
                self.end_checkpoint(running, ended);
            }
        }
    }

    /// Compacts the log past entries that cannot be read. A member that needs them then receives a
    /// snapshot, and the archive (the log copy for point-in-time recovery) starts again with a new
    /// backup.
    fn drop_unreadable(&mut self) {
        let Some(entries) = self.saver().log.reader().unreadable() else { return };
        let (first, covered) = (*entries.start(), self.checkpoints.last.index);
        if first > self.saver().commit {
            os::die_of_disk(&format!("entry {first} cannot be read, and is not committed yet"));
        } else if first <= covered {
            let last = covered.min(*entries.end());
            log::warn!("entry {first} cannot be read: the log now begins after entry {last}");
            self.saver().compact_in_background(last);
            self.record_log_size();
        }
    }

    /// Returns how many applied entries stay in the log after this checkpoint.
    fn tail_for(&mut self, running: &RunningCheckpoint) -> u64 {
        match running.trailing {
            Some(trailing) => trailing.max(self.tail_for_snapshots()).max(self.tail_for_archive()),
            None => self.tail(),
        }
    }

    /// Replies to the requests for a checkpoint, and logs any failure. `ended` is `Ok(true)` if the
    /// whole WAL was copied.
    fn end_checkpoint(&mut self, running: RunningCheckpoint, ended: Result<bool, Fault>) {
        self.checkpoints.tried_at = (ended != Ok(true)).then(os::now);
        for (_, reply) in running.requests {
            self.saver().finish_removing();
            drop(reply.send(ended.clone().map(|_| true)));
        }
        if let Err(fault) = ended {
            stats::add(Stat::WalSnapshotsFailed, running.is_for_wal.into());
            let has_settings =
                self.checkpoints.settings_changed_at > self.machine.stored().checkpointed().index;
            let operation =
                if has_settings { "the checkpoint for the new settings" } else { "checkpoint" };
            self.report_failure(operation, &fault);
        }
    }

    fn has_paused(&mut self) -> bool {
        self.idle.idle_for(self.machine.applied().index) >= FLUSH_AFTER_PAUSE
    }

    fn flush_if_due(&mut self) {
        let (bytes, now) = (self.machine.sizes().cached_bytes(), os::now());
        if bytes == 0 {
            self.checkpoints.flushed_at = now;
            return;
        }
        let is_time = self.has_paused() || os::since(self.checkpoints.flushed_at) >= FLUSH_EVERY;
        let applied = (self.machine.applied().index, self.applied_at);
        if self.machine.stored().is_cache_full()
            || (is_time && self.checkpoints.flushes.take(bytes, applied, now))
        {
            self.begin_flush();
        }
    }

    /// Begins to flush the cache, unless a flush has just failed.
    fn begin_flush(&mut self) {
        if !is_recent(self.checkpoints.flush_failed_at)
            && let Err(fault) = self.begin_slices(WriteBackGoal::Flush)
        {
            self.handle_failed_flush(&fault);
        }
    }

    fn begin_slices(&mut self, goal: WriteBackGoal) -> Result<(), Fault> {
        self.checkpoints.flushed_at = os::now();
        self.machine.begin_write_back(goal)?;
        self.checkpoints.flushes.flushed = self.machine.applied().index;
        self.checkpoints.pause = Some(Duration::ZERO);
        Ok(())
    }

    fn handle_failed_flush(&mut self, fault: &Fault) {
        self.exit_if_fatal(fault);
        self.checkpoints.flush_failed_at = Some(os::now());
        self.report_failure("writing the WAL", fault);
    }

    pub(super) fn report_failure(&mut self, operation: &str, fault: &Fault) {
        log::error!("{operation} failed: {fault}; trying again");
        if fault.kind == FaultKind::DiskFull {
            self.handle_full_disk();
        }
    }

    /// Whether a checkpoint should begin now. `to_copy` is the bytes of the WAL that are not yet in
    /// the main file. Restarts the interval of the configured thresholds if it checks them.
    fn is_checkpoint_due(&mut self, to_copy: u64) -> bool {
        let is_unreadable = self.saver().log.reader().unreadable().is_some();
        let is_overdue = self.has_old_uncovered_change() || is_unreadable;
        // Use the lower threshold when idle, because a pause flushes the cache, and pages in the
        // WAL are slow to read.
        let due = if self.has_paused() { WAL_BYTES_DUE_MIN } else { self.wal_bytes_due() };
        let log_bytes = self.saver().bytes();
        let state = &mut self.checkpoints;
        let entries = self.machine.applied().index - state.last.index;
        if is_recent(state.tried_at) {
            return false;
        }
        // While old readers remain, another attempt would read the whole WAL and copy none of it.
        let is_blocked =
            !self.machine.stored().is_whole() && self.machine.stored().has_old_readers();
        if entries == 0 {
            // Nothing new was applied, but a reader may have made the last checkpoint partial.
            return to_copy > due && !is_blocked;
        }
        let log_bytes = log_bytes.saturating_sub(state.log_bytes);
        // On a small disk, the WAL and the log would otherwise take the space for new writes.
        let share = (self.shared.writer.disk_space().free_bytes / 4).max(SMALL_BYTES);
        let is_large = to_copy > due.min(share) || self.machine.stored().is_cache_full();
        if (is_large && !is_blocked)
            || log_bytes > LOG_GROWTH_MAX.min(share)
            || state.applying > APPLY_TIME_MAX
            || state.settings_changed_at.max(state.voters_changed_at) > state.last.index
            || is_overdue
        {
            return true;
        }
        if os::since(state.policy_checked_at) < state.policy.interval {
            return false;
        }
        state.policy_checked_at = os::now();
        let policy = state.policy;
        entries >= policy.entries_max
            || (policy.wal_bytes_max > 0 && to_copy >= policy.wal_bytes_max)
    }

    fn has_old_uncovered_change(&mut self) -> bool {
        let state = &mut self.checkpoints;
        if self.machine.applied_state().changed.index <= state.last.index {
            state.uncovered_at = None;
            return false;
        }
        os::since(*state.uncovered_at.get_or_insert_with(os::now)) >= UNCOVERED_MAX
    }

    /// Makes a whole checkpoint now and compacts the log, keeping `trailing` entries. Waits up to
    /// `timeout` for readers, and returns false if one still needs the WAL.
    pub(super) fn checkpoint(&mut self, trailing: u64, timeout: Duration) -> Result<bool, Fault> {
        let began = os::now();
        stats::add(Stat::DbCheckpointAttempts, 1);
        let last = self.machine.applied().index.saturating_sub(trailing);
        // Delete the entries' detached bodies (large payloads outside the log) first, so that the
        // main file can grow into their space.
        let mut on_marked = || {
            let mut saver = os::lock(&self.saver);
            if saver.bodies.bytes_in(..=last) > 0 {
                saver.compact(last);
            }
        };
        let saved = self.save_outbox();
        let done = saved.and_then(|()| self.machine.checkpoint_with(timeout, &mut on_marked));
        let ended = self.after_checkpoint(done, began, trailing);
        self.saver().finish_removing();
        ended
    }

    /// Updates the statistics after a checkpoint, compacts the log, and truncates an oversized WAL.
    /// Returns whether the whole WAL was copied.
    fn after_checkpoint(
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
        if checkpoint.compacted_to.index >= self.checkpoints.last.index {
            self.compact(checkpoint.compacted_to, trailing);
        }
        stats::set_duration(Stat::SnapshotDuration, os::since(began));
        self.io_errors = 0;
        let free_bytes = self.shared.writer.disk_space().free_bytes.max(2 * SMALL_BYTES);
        if self.machine.sizes().wal_file_bytes()
            > (WAL_TRUNCATE_FACTOR * self.wal_bytes_due()).min(free_bytes)
        {
            self.machine.stored_mut().shrink_wal()?;
        }
        Ok(checkpoint.complete)
    }

    /// Whether a checkpoint covers every applied entry, and the WAL is fully copied.
    pub(super) fn is_checkpointed(&self) -> bool {
        self.machine.applied() == self.checkpoints.last && self.machine.stored().is_whole()
    }

    /// Records a checkpoint and compacts the log, keeping the last `trailing` applied entries.
    pub(super) fn compact(&mut self, checkpoint: EntryId, trailing: u64) {
        self.checkpoints.last = checkpoint;
        // Restart the interval now, or long checkpoints would follow each other without a break.
        self.checkpoints.policy_checked_at = os::now();
        self.checkpoints.applying = Duration::ZERO;
        self.checkpoints.uncovered_at = None;
        let last = self.machine.applied().index.saturating_sub(trailing);
        self.saver().compact_in_background(last.min(checkpoint.index));
        self.record_log_size();
    }

    /// Records the log's current size as the baseline for measuring its growth.
    pub(super) fn record_log_size(&mut self) {
        let log_bytes = self.saver().bytes();
        self.checkpoints.log_bytes = log_bytes;
        self.publish_state();
    }

    /// Makes a checkpoint at shutdown to speed up the next start. Keeps the entries that peers
    /// need, or every restart would force a database transfer.
    pub(super) fn last_checkpoint(&mut self) {
        // `collect_written_back` handles the result.
        self.machine.stored_mut().finish_write_back().ok();
        self.collect_written_back();
        let trailing = self.tail();
        if self.machine.applied() > self.checkpoints.last
            && let Err(fault) = self.checkpoint(trailing, Duration::ZERO)
        {
            log::warn!("no last checkpoint: {fault}; the next start applies the log again");
        }
    }
}
