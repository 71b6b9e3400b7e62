//! Starts flushes of the page cache and checkpoints when they are due, and runs them.
//!
//! Both operations usually run in small slices between the writer thread's batches. On a disk with
//! little free space the cache is disabled, and a checkpoint runs to completion in one call.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::wear_limits::FlushLimiter;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::stored::WriteBackGoal;
use crate::node::shared::SharedState;
use crate::node::writer::space::DiskSpace;
use crate::node::writer::store::Store;
use crate::replication::raft::Index;

/// WAL size at which a checkpoint waits for short, overlapping reads that prevent a WAL reset.
const WAL_BYTES_BEFORE_WAITING: u64 = 256 << 20;

/// How long a checkpoint waits for readers. Writes are blocked meanwhile.
const READERS_TIMEOUT: Duration = Duration::from_millis(20);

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

/// A request for a checkpoint: the number of entries to keep in the log, and a channel that
/// receives whether a checkpoint was made.
pub(in crate::node::writer) type CheckpointRequest = (u64, oneshot::Sender<Result<bool, Fault>>);

/// When and why the running checkpoint was started.
struct RunningCheckpoint {
    at: Instant,
    /// Whether the WAL's size has triggered the checkpoint. Used only for statistics.
    is_for_wal: bool,
    /// The number of entries to keep in the log. `None` means the usual number.
    trailing: Option<u64>,
    requests: Vec<CheckpointRequest>,
}

/// Schedules flushes and checkpoints, and runs them in slices.
pub(super) struct WriteBackSchedule {
    /// When the last checkpoint ended, if it was partial, failed or blocked writes.
    tried_at: Option<Instant>,
    /// The checkpoint that is running in slices.
    running: Option<RunningCheckpoint>,
    /// The requests that are waiting for the next checkpoint.
    requests: Vec<CheckpointRequest>,
    /// When the cache was last seen empty, or a flush began.
    flushed_at: Instant,
    flushes: FlushLimiter,
    /// When a flush last failed.
    flush_failed_at: Option<Instant>,
    /// When the last slice ran.
    sliced_at: Instant,
    /// Whether requests were held back since the last `run_slice`.
    has_delayed: bool,
    /// The time until the next slice. `None` if no slices remain.
    pause: Option<Duration>,
    /// The applied index that was last seen, and since when.
    idle: (Index, Instant),
    shared: Arc<SharedState>,
}

impl WriteBackSchedule {
    pub(super) fn new(shared: Arc<SharedState>) -> Self {
        let now = os::now();
        Self {
            tried_at: None,
            running: None,
            requests: Vec::new(),
            flushed_at: now,
            flushes: FlushLimiter::default(),
            flush_failed_at: None,
            sliced_at: now,
            has_delayed: false,
            pause: None,
            idle: (0, now),
            shared,
        }
    }

    /// The time until the next slice, if any remain.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.pause
    }

    pub(super) fn request(&mut self, request: CheckpointRequest) {
        self.requests.push(request);
    }

    /// Runs the next slice of a flush or a checkpoint, and handles its completion. `can_apply`
    /// means that committed entries are waiting.
    pub(super) fn run_slice(&mut self, store: &mut Store, space: &mut DiskSpace, can_apply: bool) {
        let stored = store.machine().stored();
        if (!self.requests.is_empty() || stored.is_cache_full()) && !stored.is_writing_back() {
            self.begin_if_due(store, space);
        }
        let is_busy = store.inbox().has_work() || can_apply;
        if !is_busy || os::since(self.sliced_at) >= SLICE_EVERY {
            self.pause = store.change(|machine, _| machine.stored_mut().write_back_some());
            self.sliced_at = os::now();
        }
        self.collect(store, space);
        if !self.requests.is_empty() {
            self.pause.get_or_insert_default();
        }
        let delay = write_delay(store);
        if std::mem::take(&mut self.has_delayed) {
            // Shorten the sleep, because no message will wake the writer for the requests that were
            // held back.
            self.pause = Some(self.pause.unwrap_or(delay).min(delay));
        } else if !delay.is_zero() && !self.shared.consensus.is_leading() {
            // A follower can slow its leader down only by responding later.
            std::thread::sleep(os::patience(delay));
        }
    }

    /// Whether new requests must wait so that a slow device can keep up.
    pub(super) fn delays_writes(&mut self, store: &mut Store) -> bool {
        self.has_delayed = !write_delay(store).is_zero();
        self.has_delayed
    }

    /// Handles the result of a flush or a checkpoint that ran in slices, if it has ended.
    pub(super) fn collect(&mut self, store: &mut Store, space: &mut DiskSpace) {
        let ended = store.change(|machine, _| machine.stored_mut().take_written_back());
        match (ended, self.running.take()) {
            (None, running) => self.running = running,
            (Some(ended), Some(running)) => {
                let ended = store.after_checkpoint(ended, running.at, running.tail(store));
                self.end_checkpoint(store, space, running, ended);
            }
            (Some(Err(fault)), None) => self.handle_failed_flush(store, space, &fault),
            (Some(Ok(_)), None) => {}
        }
    }

    /// Runs the remaining slices now.
    pub(super) fn finish(&mut self, store: &mut Store, space: &mut DiskSpace) {
        // `collect` handles the result.
        store.change(|machine, _| machine.stored_mut().finish_write_back()).ok();
        self.collect(store, space);
    }

    /// Begins a checkpoint or a flush if one is due.
    pub(super) fn begin_if_due(&mut self, store: &mut Store, space: &mut DiskSpace) {
        self.collect(store, space);
        if store.machine().stored().is_writing_back() {
            return;
        }
        store.drop_unreadable();
        let mut requests = std::mem::take(&mut self.requests);
        if store.machine().applied() <= store.thresholds().last() {
            requests.drain(..).for_each(|(_, reply)| drop(reply.send(Ok(false))));
        }
        let to_copy = store.machine().sizes().wal().unwrap_or_default().to_copy;
        if requests.is_empty() {
            let has_paused = self.idle_for(store) >= FLUSH_AFTER_PAUSE;
            if is_recent(self.tried_at) || !store.is_checkpoint_due(to_copy, has_paused) {
                return self.flush_if_due(store, space, has_paused);
            }
        }
        let is_for_wal = requests.is_empty() && store.thresholds().is_wal_at_limit(to_copy);
        stats::add(Stat::WalSnapshots, is_for_wal.into());
        let trailing = requests.iter().map(|(trailing, _)| *trailing).max();
        let running = RunningCheckpoint { at: os::now(), is_for_wal, trailing, requests };
        self.start_checkpoint(store, space, running);
    }

    /// Begins a checkpoint that keeps `trailing` entries in the log. No flush or checkpoint may be
    /// running.
    pub(super) fn begin_checkpoint(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        trailing: u64,
    ) {
        self.collect(store, space);
        let (at, trailing, requests) = (os::now(), Some(trailing), Vec::new());
        let running = RunningCheckpoint { at, is_for_wal: false, trailing, requests };
        self.start_checkpoint(store, space, running);
    }

    fn start_checkpoint(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        running: RunningCheckpoint,
    ) {
        if store.cache_bytes_max() == 0 {
            let wal = store.machine().sizes().wal().unwrap_or_default();
            let timeout =
                if wal.bytes > WAL_BYTES_BEFORE_WAITING { READERS_TIMEOUT } else { Duration::ZERO };
            let ended = store.checkpoint(running.tail(store), timeout);
            self.end_checkpoint(store, space, running, ended);
            self.tried_at = Some(os::now());
            return;
        }
        stats::add(Stat::DbCheckpointAttempts, 1);
        match store
            .events()
            .save()
            .and_then(|()| self.begin_slices(store, WriteBackGoal::Checkpoint))
        {
            Ok(()) => self.running = Some(running),
            Err(fault) => {
                let ended = store.after_checkpoint(Err(fault), running.at, 0);
                self.end_checkpoint(store, space, running, ended);
            }
        }
    }

    /// Replies to the requests for a checkpoint, and logs any failure. `ended` is `Ok(true)` if the
    /// whole WAL was copied.
    fn end_checkpoint(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        running: RunningCheckpoint,
        ended: Result<bool, Fault>,
    ) {
        self.tried_at = (ended != Ok(true)).then(os::now);
        for (_, reply) in running.requests {
            store.saver_mut().finish_removing();
            drop(reply.send(ended.clone().map(|_| true)));
        }
        if let Err(fault) = ended {
            stats::add(Stat::WalSnapshotsFailed, running.is_for_wal.into());
            let checkpointed = store.machine().stored().checkpointed().index;
            let has_settings = store.thresholds().has_settings_after(checkpointed);
            let operation =
                if has_settings { "the checkpoint for the new settings" } else { "checkpoint" };
            report_failure(store, space, operation, &fault);
        }
    }

    /// Returns the time since an entry was last applied, as far as earlier calls have observed.
    fn idle_for(&mut self, store: &Store) -> Duration {
        let applied = store.machine().applied().index;
        if applied != self.idle.0 {
            self.idle = (applied, os::now());
        }
        os::since(self.idle.1)
    }

    /// Whether no entry was applied for `pause`. If so, the next pause begins now.
    pub(super) fn take_pause(&mut self, store: &Store, pause: Duration) -> bool {
        let has_passed = self.idle_for(store) >= pause;
        if has_passed {
            self.idle.1 = os::now();
        }
        has_passed
    }

    fn flush_if_due(&mut self, store: &mut Store, space: &mut DiskSpace, has_paused: bool) {
        let (bytes, now) = (store.machine().sizes().cached_bytes(), os::now());
        if bytes == 0 {
            self.flushed_at = now;
            return;
        }
        let is_time = has_paused || os::since(self.flushed_at) >= FLUSH_EVERY;
        let applied = (store.machine().applied().index, store.applied_at());
        let is_due = store.machine().stored().is_cache_full()
            || (is_time && self.flushes.take(bytes, applied, now));
        if is_due
            && !is_recent(self.flush_failed_at)
            && let Err(fault) = self.begin_slices(store, WriteBackGoal::Flush)
        {
            self.handle_failed_flush(store, space, &fault);
        }
    }

    fn begin_slices(&mut self, store: &mut Store, goal: WriteBackGoal) -> Result<(), Fault> {
        self.flushed_at = os::now();
        store.change(|machine, _| machine.begin_write_back(goal))?;
        self.flushes.note_flushed(store.machine().applied().index);
        self.pause = Some(Duration::ZERO);
        Ok(())
    }

    fn handle_failed_flush(&mut self, store: &mut Store, space: &mut DiskSpace, fault: &Fault) {
        store.exit_if_fatal(fault);
        self.flush_failed_at = Some(os::now());
        report_failure(store, space, "writing the WAL", fault);
    }
}

impl RunningCheckpoint {
    /// Returns how many applied entries stay in the log after this checkpoint.
    fn tail(&self, store: &Store) -> u64 {
        let retention = store.retention();
        self.trailing.map_or_else(|| retention.tail(), |trailing| retention.tail_at_least(trailing))
    }
}

fn write_delay(store: &mut Store) -> Duration {
    store.change(|machine, _| machine.stored_mut().write_delay())
}

/// Whether an attempt at `tried_at` is too recent to try again.
fn is_recent(tried_at: Option<Instant>) -> bool {
    tried_at.is_some_and(|at| os::since(at) < PARTIAL_RETRY)
}

fn report_failure(store: &mut Store, space: &mut DiskSpace, operation: &str, fault: &Fault) {
    log::error!("{operation} failed: {fault}; trying again");
    if fault.kind == FaultKind::DiskFull {
        space.handle_full_disk(store);
    }
}
