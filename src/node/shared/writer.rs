//! The state that the writer thread publishes for other threads: how much of the log it has saved
//! and applied, and the condition of its disk. Threads can also wait here for an entry to be
//! applied, or for the database to change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::SharedValue;
use crate::common::os::{self, lock};
use crate::common::settings::{SettingValues, SharedClusterState};
use crate::engine::files::cluster_state::state_in;
use crate::engine::files::mark::{AppliedState, Restores};
use crate::engine::run::fault::Fault;
use crate::engine::undo_log::UndoLog;
use crate::node::sessions::request::SessionClient;
use crate::node::status::DiskStatus;
use crate::replication::raft::{EntryId, Index};
use crate::replication::storage::outbox::Outbox;

/// How often a waiting thread checks whether the node is stopping.
const STOP_CHECK_EVERY: Duration = Duration::from_millis(200);

/// How long the disk may stall before it counts as hanging. A healthy SD card stalls for up to 3 s,
/// and this value still lets another node become leader within 5 s.
const STALL_MAX: Duration = Duration::from_millis(3500);

/// A call has waited this long for a disk that is making no progress.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the disk has not answered for {} s", .0.as_secs())]
pub(crate) struct DiskHang(pub(in crate::node) Duration);

/// State published by the writer thread, as of its last batch.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct DiskView {
    pub(in crate::node) applied: EntryId,
    pub(in crate::node) applied_unix_milliseconds: i64,
    /// The last entry that may have changed the database.
    pub(in crate::node) changed: EntryId,
    /// The random seed of the `changed` entry.
    pub(in crate::node) changed_seed: u64,
    /// The chain checksum, which identifies the database's pages.
    pub(in crate::node) chain: Option<u64>,
    /// The text of [`AppliedState::membership`], which also contains the lineage (the terms and
    /// loads that produced the data) and the cluster state.
    pub(in crate::node) membership: Arc<str>,
    /// The last entry that a checkpoint covers.
    pub(in crate::node) checkpoint: EntryId,
    /// The entry after which the log begins.
    pub(in crate::node) log_start: EntryId,
    pub(in crate::node) log_bytes: u64,
    pub(in crate::node) foreign_keys: bool,
    pub(in crate::node) restores: Restores,
}

impl DiskView {
    /// Copies the identity of the data and its settings from the `AppliedState`.
    pub(in crate::node) fn update_from(&mut self, applied_state: &AppliedState) {
        (self.changed, self.changed_seed) = (applied_state.changed, applied_state.changed_seed);
        (self.chain, self.restores) = (applied_state.chain, applied_state.restores);
        self.foreign_keys = applied_state.settings.foreign_keys;
        if *self.membership != applied_state.membership {
            self.membership = applied_state.membership.as_str().into();
        }
    }
}

/// The reason why a wait for an entry to be applied has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum NotApplied {
    TimedOut,
    Stopping,
}

/// The transaction that holds the write lease, the exclusive right to write.
#[derive(Clone, Debug)]
pub(crate) struct LeaseHolder {
    pub(crate) sender: SessionClient,
    /// When the transaction got the lease, as time since the Unix epoch.
    pub(crate) since: Duration,
    /// The number of waiting writes. `waiters` has the users of the first few.
    pub(crate) waiting: usize,
    pub(crate) waiters: Vec<Option<String>>,
}

#[derive(Debug, Default)]
pub(in crate::node) struct SharedWriter {
    pub(in crate::node) changes: ChangeNotifier,
    pub(in crate::node) lease_holder: SharedValue<Option<LeaseHolder>>,
    pub(in crate::node) cluster_state: SharedClusterState,
    pub(in crate::node) setting_values: SharedValue<Arc<SettingValues>>,
    pub(in crate::node) outbox: SharedValue<Option<Arc<Outbox>>>,
    pub(in crate::node) undo_log: SharedValue<Arc<UndoLog>>,
    /// The last change that the undo log (the record of old pages, for time travel) could not keep.
    pub(in crate::node) last_unrecorded: AtomicU64,
    /// The last entry that shrank the database substantially, which moved the freed pages into the
    /// undo log.
    pub(in crate::node) last_shrunk: AtomicU64,
    /// The last entry that was applied before the restart. 0 once no read has to wait for it.
    replay_end: AtomicU64,
    /// The free disk space that the current write needs, and that temporary files must leave to it.
    pub(in crate::node) claimed_bytes: SharedValue<u64>,
    disk: Mutex<DiskView>,
    /// Signalled when `disk.applied` advances and a thread is waiting.
    advanced: Condvar,
    /// The number of threads that wait on `advanced`, so that the writer need not signal when there
    /// are none.
    waiting: AtomicU64,
    /// The longest of the log's recent syncs.
    pub(in crate::node) longest_sync: SharedValue<Duration>,
    /// The shorter of the log's last two syncs.
    pub(in crate::node) usual_sync: SharedValue<Duration>,
    /// The OS id of the writer thread; 0 if unknown.
    pub(in crate::node) thread: SharedValue<u64>,
    /// The number of the last `Ready` that the writer has synced. It is published here because a
    /// message would wake the consensus thread, which rarely needs the number immediately.
    saved: AtomicU64,
    /// The database size limit to stamp on entries; 0 if unknown.
    database_blocks_max: AtomicU64,
    /// The fault that currently stalls the writer.
    pub(in crate::node) fault: SharedValue<Option<Fault>>,
    disk_space: Mutex<DiskStatus>,
}

impl SharedWriter {
    /// Returns the disk status as it would be if the undo log were deleted.
    pub(in crate::node) fn disk_space_without_undo(&self) -> DiskStatus {
        let space = self.disk_space();
        let free_bytes = space.free_bytes.saturating_add(self.undo_log.get().bytes());
        DiskStatus { free_bytes, ..space }
    }

    pub(in crate::node) fn update_disk(&self, change: impl FnOnce(&mut DiskView)) {
        let mut disk = lock(&self.disk);
        let (before, membership) = (disk.changed, Arc::clone(&disk.membership));
        change(&mut disk);
        let may_have_new_state = !Arc::ptr_eq(&membership, &disk.membership);
        if may_have_new_state {
            self.cluster_state.set(state_in(&disk.membership));
        }
        self.cluster_state.record_applied(disk.applied.term, disk.applied.index);
        // A new cluster state counts as a change too, because a watched query may read the locks in
        // it.
        let has_changed = disk.changed != before || may_have_new_state;
        drop(disk);
        if has_changed {
            self.changes.add();
        }
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.advanced.notify_all();
        }
    }

    pub(in crate::node) fn disk(&self) -> DiskView {
        lock(&self.disk).clone()
    }

    pub(in crate::node) fn set_saved(&self, number: u64) {
        self.saved.store(number, Ordering::Release);
    }

    pub(in crate::node) fn saved(&self) -> u64 {
        self.saved.load(Ordering::Acquire)
    }

    pub(in crate::node) fn set_database_blocks_max(&self, blocks: u64) {
        self.database_blocks_max.store(blocks, Ordering::Relaxed);
    }

    pub(in crate::node) fn database_blocks_max(&self) -> u64 {
        self.database_blocks_max.load(Ordering::Relaxed)
    }

    pub(in crate::node) fn set_disk_space(&self, disk_space: DiskStatus) {
        *lock(&self.disk_space) = disk_space;
    }

    pub(in crate::node) fn disk_space(&self) -> DiskStatus {
        *lock(&self.disk_space)
    }

    /// Returns how long the disk has been hanging, if it is. On a disk that is always slow, a call
    /// may take twice the usual sync time before it counts as hanging.
    pub(in crate::node) fn disk_hang(&self) -> Option<DiskHang> {
        let time = os::fs::stalled_for();
        (time > STALL_MAX && time > 2 * self.usual_sync.get()).then_some(DiskHang(time))
    }

    pub(super) fn wait_applied(
        &self,
        index: Index,
        wait_max: Duration,
        is_stopping: impl Fn() -> bool,
    ) -> Result<(), NotApplied> {
        let deadline = os::now() + wait_max;
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let mut disk = lock(&self.disk);
        let result = loop {
            let left = deadline.saturating_duration_since(os::now());
            match disk.applied.index {
                applied if applied >= index => break Ok(()),
                _ if is_stopping() => break Err(NotApplied::Stopping),
                _ if left.is_zero() => break Err(NotApplied::TimedOut),
                _ => {
                    let waited = self.advanced.wait_timeout(disk, left.min(STOP_CHECK_EVERY));
                    disk = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
            }
        };
        drop(disk);
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        result
    }

    pub(in crate::node) fn applied(&self) -> Index {
        lock(&self.disk).applied.index
    }

    pub(in crate::node) fn replay_end(&self) -> Index {
        self.replay_end.load(Ordering::Acquire)
    }

    pub(in crate::node) fn set_replay_end(&self, index: Index) {
        self.replay_end.store(index, Ordering::Release);
    }

    /// Makes all waiting threads check whether the node is stopping.
    pub(in crate::node) fn wake_all(&self) {
        self.advanced.notify_all();
    }
}

/// Counts the changes of the database, and wakes the threads that wait for the next change. The
/// writer wakes at most one thread, and that thread wakes the others.
#[derive(Debug, Default)]
pub(crate) struct ChangeNotifier {
    count: AtomicU64,
    /// Whether a thread has begun to wait since the last change.
    is_awaited: AtomicBool,
    is_ended: AtomicBool,
    /// The count at which all threads were last woken.
    notified: Mutex<u64>,
    changed: Condvar,
}

impl ChangeNotifier {
    pub(super) fn add(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
        if self.is_awaited.swap(false, Ordering::SeqCst) {
            // The thread that set the flag holds the lock until it sleeps.
            drop(lock(&self.notified));
            self.changed.notify_one();
        }
    }

    pub(in crate::node) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    /// Waits up to `wait_max` for the count to differ from `seen`. May return earlier.
    pub(in crate::node) fn wait(&self, seen: u64, wait_max: Duration) {
        let mut notified = lock(&self.notified);
        self.is_awaited.store(true, Ordering::SeqCst);
        if self.count() == seen && !self.is_ended() {
            let waited = self.changed.wait_timeout(notified, wait_max);
            notified = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let count = self.count();
        let is_first_to_wake = std::mem::replace(&mut *notified, count) != count;
        drop(notified);
        if is_first_to_wake {
            self.changed.notify_all();
        }
    }

    /// Ends all current and future waits, so that they do not delay the shutdown.
    pub(crate) fn end(&self) {
        self.is_ended.store(true, Ordering::SeqCst);
        drop(lock(&self.notified));
        self.changed.notify_all();
    }

    pub(crate) fn is_ended(&self) -> bool {
        self.is_ended.load(Ordering::SeqCst)
    }
}
