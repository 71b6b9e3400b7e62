//! Writes the pages of the write-back cache to the database files, in short slices that the writer
//! thread runs between log entries.
//!
//! A *flush* writes the cached pages to SQLite's WAL. A *checkpoint* begins with a flush and
//! continues with the steps that `engine::files::checkpoint` lists. Each is a `WriteBackPhase`:
//!
//! 1. `Flushing` (alternating with `Sending` on a slow device) writes the pages to the WAL.
//! 2. `Marking` syncs the WAL and writes the checkpoint record (`Mark`).
//! 3. `Copying` and `CopyingInBackground` copy the WAL's frames to the main file.
//! 4. `Syncing` syncs the main file, and updates the checkpoint record if the copy is complete.
//!
//! Meanwhile new entries go only to the cache, so nothing here delays a write for long. The writer
//! thread makes every call to SQLite. A background thread waits for the syncs, and copies the
//! frames that SQLite has found to be free of readers.
//!
//! Any other code that needs the files or the checkpoint record must first call
//! `finish_write_back`.
//!
//! The cache is flushed after a pause of one second, or every 30 seconds. To spare flash memory,
//! small flushes happen at most 8 times in a row, and then once an hour or after a pause of a
//! minute. On a slow device, checkpoints, backups and scrubs give way to the log's syncs, and
//! writes are slowed gradually so that they do not stall when the cache is full.

mod flushing;
mod pace;

use std::io::{self, BufRead};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use self::pace::{PAUSE_MAX, Pace, SliceBudget};
use super::StoredDatabase;
use crate::common::disk::{durable, pacing};
use crate::common::os::{self, BackgroundQueue, BackgroundTask};
use crate::engine::cache::WriteCosts;
use crate::engine::files::checkpoint::{self, Checkpoint, CheckpointError, Draining, Marked};
use crate::engine::files::mark::AppliedState;
use crate::engine::run::fault::Fault;
use crate::engine::run::meanwhile;
use crate::engine::run::sliced_checkpoint::SlicedCheckpoint;
use crate::engine::undo_log::recorder::UndoRecorder;
use crate::engine::write::base::{PageWriteError, StepChanges, WrittenSteps};
use crate::engine::write::caching::{CachedStep, Flush};
use crate::engine::write::draft::ChainStep;
use crate::engine::write::prepared::PreparedPages;
use crate::replication::raft::EntryId;

/// The minimum number of pages in a slice of the copy.
const COPIED_PAGES_MIN: usize = 128;
/// The maximum number of slices, because SQLite sorts all frames for each slice.
const COPY_SLICES_MAX: usize = 64;

/// The pages of the first slice. They are few, because they may be scattered and reach the device
/// all at once.
const COPIED_PAGES_FIRST: usize = 8;

/// How long a checkpoint lets older reads and snapshots finish before it copies what it can.
const READS_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often a waiting checkpoint checks whether it can continue.
const POLL_EVERY: Duration = Duration::from_millis(2);

/// Whether to write the cached pages only to the WAL, or on to the main file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteBackGoal {
    Flush,
    Checkpoint,
}

#[derive(Default)]
pub(super) struct WriteBack {
    /// The cache size at which a checkpoint is due. The cache may grow to twice this size. 0
    /// disables the cache.
    bytes_max: u64,
    /// The minimum cache size at which a slow device can make a checkpoint due early.
    bytes_min: u64,
    /// The running phase, and the applied state that it is writing.
    run: Option<(WriteBackPhase, AppliedState)>,
    /// Pages that entries have changed since the last slice.
    changed: usize,
    /// The result of the last checkpoint, or the error of a flush, until the writer collects it.
    ended: Option<Result<Checkpoint, Fault>>,
    /// Set after a failed checkpoint, whose checkpoint record may have to be written before the
    /// next transaction.
    pending_mark: Option<AppliedState>,
    pace: Pace,
    /// Makes the running checkpoint stop copying, and end as a partial checkpoint.
    stops_copying: Arc<AtomicBool>,
    background: BackgroundQueue,
}

enum WriteBackPhase {
    Flushing(Option<Flush>, WriteBackGoal),
    /// On a slow device, each slice of a flush reaches the device before the next is written. The
    /// `Flush` is `None` after the last slice.
    Sending(BackgroundTask<io::Result<Duration>>, Option<Flush>, WriteBackGoal),
    Marking(BackgroundTask<(Marked, Result<Draining, CheckpointError>)>),
    Copying(Copying),
    CopyingInBackground(BackgroundTask<io::Result<(Copying, WriteCosts)>>),
    Syncing(BackgroundTask<(Marked, Result<Checkpoint, CheckpointError>)>),
}

struct Copying {
    /// The number of frames that the checkpoint record covers, and that may therefore be copied.
    draining: Draining,
    slices: SlicedCheckpoint,
    /// When this phase began. It waits up to `READS_WAIT_MAX` from then for older reads.
    since: Instant,
    /// Whether SQLite has made its first attempt.
    has_begun: bool,
    /// Whether the background thread has already copied its share.
    ran_in_background: bool,
}

/// The limits of the cache while one run of entries is applied.
#[derive(Clone, Copy)]
pub(in crate::engine) struct CacheSpace {
    pages_max: usize,
    /// The number of frames that the WAL is expected to have before the newly cached pages.
    frames: usize,
}

impl WriteBack {
    pub(super) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    pub(super) fn forget_pending_mark(&mut self) {
        self.pending_mark = None;
    }
}

impl StoredDatabase {
    /// Enables the cache, and sets the size at which a checkpoint is due. 0 disables the cache.
    pub(crate) fn allow_cache(&mut self, bytes_max: u64) {
        self.write_back.bytes_max = bytes_max;
    }

    /// Half of the number of pages that the cache may hold.
    pub(super) fn cached_pages_due(&self) -> usize {
        let allowed = usize::try_from(self.write_back.bytes_max / self.frame_bytes());
        allowed.unwrap_or(usize::MAX).min(self.base.slots.pages_max() / 2)
    }

    /// Sets the minimum cache size at which a slow device can make a checkpoint due early.
    pub(crate) fn set_checkpoint_bytes_min(&mut self, bytes_min: u64) {
        self.write_back.bytes_min = bytes_min;
    }

    /// The number of cached pages at which a checkpoint is due.
    fn checkpoint_pages(&self) -> usize {
        let least = usize::try_from(self.write_back.bytes_min / self.frame_bytes());
        let wanted = self.write_back.pace.pages_due().max(least.unwrap_or(usize::MAX));
        wanted.min(self.cached_pages_due())
    }

    pub(crate) fn is_cache_full(&self) -> bool {
        self.base.cache.version().cached() > self.checkpoint_pages()
    }

    /// Returns the limits for `cache_step`, or `None` if the cache is disabled.
    pub(in crate::engine) fn cache_space(&self) -> Option<CacheSpace> {
        let pages_max = 2 * self.cached_pages_due();
        if pages_max == 0 {
            return None;
        }
        let version = self.base.cache.version();
        let frames = match self.write_back.run {
            // The WAL usually restarts after a checkpoint.
            Some(_) => 0,
            None => version.stored.frames_in_use() + version.older.size(),
        };
        Some(CacheSpace { pages_max, frames })
    }

    /// Applies a step (the page changes of one entry) to the cache. Returns `None` if it must go to
    /// the WAL instead. `change` is the index of the entry, if that changes data.
    pub(in crate::engine) fn cache_step(
        &mut self,
        step: (impl BufRead, ChainStep, PreparedPages),
        change: Option<u64>,
        space: CacheSpace,
        undo: &mut UndoRecorder,
    ) -> Option<CachedStep> {
        let held = self.base.apply_to_cache(step, change, space.pages_max, space.frames, undo)?;
        self.write_back.changed += held.changed;
        Some(held)
    }

    /// Flushes the cache, which holds the state `applied`, and then writes steps to the WAL in one
    /// transaction. `check_size` may refuse the database's new size.
    pub(in crate::engine) fn write_to_wal(
        &mut self,
        steps: &mut [StepChanges<'_>],
        applied: &AppliedState,
        check_size: &dyn Fn(u64) -> Result<(), Fault>,
        undo: &mut UndoRecorder,
    ) -> Result<WrittenSteps, PageWriteError> {
        self.await_write_back();
        self.flush(applied).map_err(PageWriteError::Fault)?;
        self.base.write(steps, check_size, undo)
    }

    /// Whether a read or a snapshot may prevent a checkpoint from copying frames.
    pub(crate) fn has_old_readers(&self) -> bool {
        self.base.old_reads.exist()
    }

    /// Whether a flush or a checkpoint is under way.
    pub(crate) fn is_writing_back(&self) -> bool {
        self.write_back.run.is_some()
    }

    /// Begins to write all applied entries. No flush or checkpoint may be running.
    pub(in crate::engine) fn begin_write_back(
        &mut self,
        goal: WriteBackGoal,
        applied: &AppliedState,
        undo: &mut UndoRecorder,
    ) -> Result<(), Fault> {
        self.retry_checkpoint()?;
        if goal == WriteBackGoal::Checkpoint {
            undo.end_block();
        }
        let phase = WriteBackPhase::Flushing(self.base.begin_flush()?, goal);
        self.write_back.pace.begin(&self.base.cache.version(), goal == WriteBackGoal::Checkpoint);
        (self.write_back.run, self.write_back.changed) = (Some((phase, applied.clone())), 0);
        Ok(())
    }

    /// Does the next slice of work. Returns the time until the next slice, or `None` if no work is
    /// left.
    pub(crate) fn write_back_some(&mut self) -> Option<Duration> {
        let changed = std::mem::take(&mut self.write_back.changed);
        if changed > 0 && pacing::is_slow() {
            let (slots, undo_log) = (Arc::clone(&self.base.slots), Arc::clone(&self.undo_log));
            self.write_back.pace.send_behind(changed, move || {
                slots.write_out();
                undo_log.write_out();
            });
        }
        if !self.is_writing_back() {
            return None;
        }
        let budget = SliceBudget::new(
            changed,
            self.base.cache.version().cached(),
            2 * self.cached_pages_due(),
        );
        let has_worked = self.take_step(Some(budget));
        self.is_writing_back().then_some(if has_worked { Duration::ZERO } else { POLL_EVERY })
    }

    /// How long new writes should wait before they check again, so that a slow device keeps up.
    pub(crate) fn write_delay(&mut self) -> Duration {
        if self.is_writing_back() && pacing::is_slow() {
            let due = self.checkpoint_pages()..self.cached_pages_due();
            self.write_back.pace.charge(&self.base.cache.version(), due);
        }
        self.write_back.pace.delay().min(PAUSE_MAX)
    }

    /// Removes and returns the result of the last sliced checkpoint, or the error of a flush.
    pub(crate) fn take_written_back(&mut self) -> Option<Result<Checkpoint, Fault>> {
        self.write_back.ended.take()
    }

    /// Finishes the running flush or checkpoint. Fails only with a fault that needs a restart.
    pub(crate) fn finish_write_back(&mut self) -> Result<(), Fault> {
        while self.take_step(None) {}
        match &self.write_back.ended {
            Some(Err(fault)) if fault.needs_restart => Err(fault.clone()),
            _ => Ok(()),
        }
    }

    /// Like `finish_write_back`, but leaves the uncopied frames to the next checkpoint, because on
    /// a slow device the copy takes most of the time.
    pub(crate) fn cut_write_back(&mut self) -> Result<(), Fault> {
        self.write_back.stops_copying.store(true, Ordering::Relaxed);
        let finished = self.finish_write_back();
        self.write_back.stops_copying.store(false, Ordering::Relaxed);
        finished
    }

    /// Continues the running checkpoint until the checkpoint record covers `entry`, or the
    /// checkpoint ends.
    pub(crate) fn await_mark(&mut self, entry: EntryId) {
        while self.checkpointed() < entry && self.take_step(None) {}
    }

    /// Finishes the running flush or checkpoint, while the writer continues to save Raft entries
    /// and votes.
    fn await_write_back(&mut self) {
        while let Some((phase, _)) = &self.write_back.run {
            let budget = SliceBudget { pages: usize::MAX, pause: POLL_EVERY };
            // Without a budget, the copy does not wait for readers.
            let is_copying = matches!(phase, WriteBackPhase::Copying(_));
            self.take_step((!is_copying).then_some(budget));
            meanwhile::run();
        }
    }

    /// Writes the whole cache to the WAL now. A transaction may begin afterwards.
    pub(in crate::engine) fn flush(&mut self, applied: &AppliedState) -> Result<(), Fault> {
        self.finish_write_back()?;
        self.retry_checkpoint()?;
        let Some(mut flush) = self.base.begin_flush()? else { return Ok(()) };
        self.base.flush_some(&mut flush, usize::MAX)?;
        self.note_commit(applied);
        Ok(())
    }

    /// Records the applied state that the files have reached with the WAL's last commit.
    pub(in crate::engine) fn note_commit(&self, applied: &AppliedState) {
        self.marked.record_commit(applied, self.base.cache.version().stored.in_wal());
    }

    /// Runs a whole checkpoint now. The cache must be flushed. Calls `on_marked` once the
    /// checkpoint record is written, and then waits up to `timeout` for readers.
    pub(in crate::engine) fn checkpoint(
        &mut self,
        applied: &AppliedState,
        timeout: Duration,
        on_marked: &mut dyn FnMut(),
    ) -> Result<Checkpoint, Fault> {
        let old_reads = self.base.old_reads.clone();
        let mut on_marked = || {
            on_marked();
            let began = Instant::now();
            while old_reads.exist() && began.elapsed() < os::patience(timeout) {
                std::thread::sleep(POLL_EVERY);
            }
            (!old_reads.exist()).then_some(timeout)
        };
        let marked = &mut self.marked;
        let done =
            self.base.with_connection(|base| marked.checkpoint_with(base, applied, &mut on_marked));
        // After any failure, the WAL may be fully copied although the checkpoint record does not
        // say so.
        self.write_back.pending_mark = done.is_err().then(|| applied.clone());
        done.map_err(|error| error.fault())
    }

    /// Writes the checkpoint record that a failed checkpoint has left pending, if the WAL is fully
    /// copied.
    fn retry_checkpoint(&mut self) -> Result<(), Fault> {
        let Some(applied) = &self.write_back.pending_mark else { return Ok(()) };
        let marked = self.base.with_connection(|base| self.marked.mark_if_copied(base, applied));
        marked.map(|()| self.write_back.pending_mark = None).map_err(|error| error.fault())
    }

    /// Does one slice or, if `budget` is `None`, finishes the phase however long that takes.
    /// Returns false if there was nothing to do or the phase is still waiting.
    fn take_step(&mut self, budget: Option<SliceBudget>) -> bool {
        let pause = budget.unwrap_or_default().pause;
        let is_waiting = match &self.write_back.run {
            None => return false,
            Some((WriteBackPhase::Flushing(..), _)) => false,
            Some((WriteBackPhase::Sending(task, ..), _)) => !task.ends_within(pause),
            Some((WriteBackPhase::Marking(task), _)) => !task.ends_within(pause),
            Some((WriteBackPhase::Syncing(task), _)) => !task.ends_within(pause),
            Some((WriteBackPhase::CopyingInBackground(task), _)) => !task.ends_within(pause),
            Some((WriteBackPhase::Copying(Copying { since, .. }), _)) => {
                self.has_old_readers()
                    && os::since(*since) < READS_WAIT_MAX
                    && !self.is_cache_full()
            }
        };
        if is_waiting && budget.is_some() {
            return false;
        }
        let Some((phase, applied)) = self.write_back.run.take() else { return false };
        match self.phase_after(phase, &applied, budget.map_or(usize::MAX, |budget| budget.pages)) {
            Ok(next) => self.write_back.run = next.map(|next| (next, applied)),
            Err(fault) => self.write_back.ended = Some(Err(fault)),
        }
        true
    }

    /// Does the work of `phase`, with a budget of `pages`. Returns the next phase, or `None` at the
    /// end.
    fn phase_after(
        &mut self,
        phase: WriteBackPhase,
        applied: &AppliedState,
        pages: usize,
    ) -> Result<Option<WriteBackPhase>, Fault> {
        Ok(match phase {
            WriteBackPhase::Flushing(flush @ Some(_), goal) if flushing::is_paced(pages) => {
                Some(self.send_in_background(flush, None, goal))
            }
            WriteBackPhase::Flushing(flush, goal) => {
                self.flush_slice(flush, goal, applied, pages)?
            }
            WriteBackPhase::Sending(task, flush, goal) => {
                let time = task.wait().map_err(failed_sync)?;
                self.write_back.pace.note_flushed(time, flush.is_none());
                self.flush_slice(flush, goal, applied, pages)?
            }
            WriteBackPhase::Marking(task) => {
                let draining;
                (self.marked, draining) = task.wait();
                let draining = draining.map_err(|error| error.fault())?;
                let (slices, since) = (SlicedCheckpoint::default(), os::now());
                Some(WriteBackPhase::Copying(Copying {
                    draining,
                    slices,
                    since,
                    has_begun: false,
                    ran_in_background: false,
                }))
            }
            WriteBackPhase::Copying(copying) => Some(self.copy_some(copying, applied, pages)?),
            WriteBackPhase::CopyingInBackground(task) => {
                let copying;
                (copying, self.write_back.pace.costs) = task.wait().map_err(failed_sync)?;
                Some(WriteBackPhase::Copying(copying))
            }
            WriteBackPhase::Syncing(task) => {
                let done;
                (self.marked, done) = task.wait();
                self.write_back.pending_mark = done.is_err().then(|| applied.clone());
                self.write_back.ended = Some(done.map_err(|error| error.fault()));
                None
            }
        })
    }

    /// Lets SQLite copy one slice of frames. SQLite sorts all frames for each slice, so the
    /// background thread copies as much as it safely can.
    fn copy_some(
        &mut self,
        mut copying: Copying,
        applied: &AppliedState,
        pages: usize,
    ) -> Result<WriteBackPhase, Fault> {
        let least = COPIED_PAGES_MIN.max(copying.draining.frames as usize / COPY_SLICES_MAX);
        let has_begun = std::mem::replace(&mut copying.has_begun, true);
        let pages = if has_begun { pages.max(least) } else { COPIED_PAGES_FIRST };
        let stops = Arc::clone(&self.write_back.stops_copying);
        let (copied, is_cut) = if self.base.old_reads.exist() || stops.load(Ordering::Relaxed) {
            (Ok(self.position()?.copied), false)
        } else {
            copying.slices.attempt(pages, || {
                self.base.with_connection(|base| checkpoint::copy_unsynced(base))
            })
        };
        if !is_cut || copied.is_err() {
            return Ok(self.sync_in_background(applied, copying.draining, copied));
        }
        let stored = self.base.cache.version().stored;
        if copying.ran_in_background || !stored.may_copy_all() {
            return Ok(WriteBackPhase::Copying(copying));
        }
        let pace = &self.write_back.pace;
        let (mut costs, time_left) = (pace.costs, Arc::clone(&pace.copy_left));
        let copy = move || {
            stored.copy_rest(&mut copying.slices, &mut costs, &mut |costs, left| {
                let time = costs.time_for(if pacing::is_slow() { left } else { &[] });
                *os::lock(&time_left) = time;
                !stops.load(Ordering::Relaxed)
            })?;
            Ok((Copying { ran_in_background: true, ..copying }, costs))
        };
        let task = self.write_back.background.start("checkpoint", copy);
        Ok(WriteBackPhase::CopyingInBackground(task))
    }

    /// Syncs the WAL and writes the checkpoint record in the background. The `flushed` pages are
    /// freed there too, because that is slow.
    fn mark_in_background(
        &mut self,
        applied: &AppliedState,
        flushed: Option<Flush>,
    ) -> Result<WriteBackPhase, Fault> {
        let (mut marked, applied) = (self.marked.duplicate(), applied.clone());
        let (at, stored) = (self.position()?, self.base.cache.version().stored);
        let undo_log = Arc::clone(&self.undo_log);
        Ok(WriteBackPhase::Marking(self.write_back.background.start("checkpoint", move || {
            drop(flushed);
            undo_log.write_out();
            let draining = durable::sync_in_chunks(stored.wal())
                .map_err(CheckpointError::Sync)
                .and_then(|()| marked.begin(&applied, (at.frames, at.copied)));
            (marked, draining)
        })))
    }

    /// Syncs the main file in the background, and updates the checkpoint record if all frames were
    /// copied.
    fn sync_in_background(
        &mut self,
        applied: &AppliedState,
        draining: Draining,
        copied: rusqlite::Result<u32>,
    ) -> WriteBackPhase {
        let (mut marked, applied) = (self.marked.duplicate(), applied.clone());
        let stored = self.base.cache.version().stored;
        WriteBackPhase::Syncing(self.write_back.background.start("checkpoint", move || {
            let done = durable::sync_in_chunks(stored.main())
                .map_err(CheckpointError::Sync)
                .and_then(|()| marked.end(&applied, &draining, copied));
            (marked, done)
        }))
    }
}

fn failed_sync(error: io::Error) -> Fault {
    CheckpointError::Sync(error).fault()
}

#[cfg(test)]
mod tests;
