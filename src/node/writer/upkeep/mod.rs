//! The writer thread's housekeeping between batches.
//!
//! `Upkeep` watches the disk, starts checkpoints, expires sessions, and keeps slow readers from
//! growing the WAL without bound. When the WAL exceeds a limit, the oldest backup or read is
//! cancelled, never a write.

mod erasing;
mod shrinking;
mod wear_limits;
mod write_back;

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use self::erasing::Eraser;
use self::shrinking::Shrinker;
use self::write_back::{CheckpointRequest, WriteBackSchedule};
use super::space::DiskSpace;
use super::store::Store;
use crate::common::os;
use crate::engine::export::snapshot;
use crate::node::messages::{NodeChannels, ScrubTask};
use crate::node::obstacles::Obstacle;
use crate::node::sessions::table::Sessions;
use crate::node::shared::SharedState;
use crate::replication::raft::Index;

/// Interval between the periodic checks. They are cheap at this rate, yet fast writes cannot
/// overshoot the limits by much.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Longest sleep of an idle writer.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Reads that block a checkpoint are cancelled once the WAL reaches this multiple of the size that
/// triggers a checkpoint.
const CANCEL_READS_FACTOR: u64 = 8;

/// How often free memory is returned to the OS during writes. Doing so takes a few milliseconds.
const RETURN_MEMORY_EVERY: Duration = Duration::from_secs(2);

/// How often free memory is returned without writes. Reads and exiting threads also free memory.
const RETURN_MEMORY_IDLE_EVERY: Duration = Duration::from_secs(10);

/// Minimum age of a read that is cancelled to limit the WAL.
const READ_AGE_MIN: Duration = Duration::from_secs(1);

/// Keeps the node's files, memory and sessions within their limits.
pub(super) struct Upkeep {
    space: DiskSpace,
    write_back: WriteBackSchedule,
    shrinker: Shrinker,
    eraser: Eraser,
    /// The longest time between two checks.
    idle_max: Duration,
    checked_at: Instant,
    /// The applied index when memory was last returned to the OS, and the time of that.
    returned: (Index, Instant),
    sessions: Arc<Sessions>,
    /// The scrub thread's task queue.
    tasks: Sender<ScrubTask>,
    shared: Arc<SharedState>,
}

impl Upkeep {
    /// `interval` is how often the configured thresholds of checkpoints are checked.
    pub(super) fn new(
        space: DiskSpace,
        interval: Duration,
        applied: Index,
        channels: &NodeChannels,
    ) -> Self {
        Self {
            space,
            write_back: WriteBackSchedule::new(Arc::clone(&channels.shared)),
            shrinker: Shrinker::new(interval),
            eraser: Eraser::default(),
            idle_max: IDLE_MAX.min(interval.max(CHECK_EVERY)),
            checked_at: os::now(),
            returned: (applied, os::now()),
            sessions: Arc::clone(&channels.sessions),
            tasks: channels.tasks.clone(),
            shared: Arc::clone(&channels.shared),
        }
    }

    pub(super) fn space(&mut self) -> &mut DiskSpace {
        &mut self.space
    }

    /// How long the writer may sleep between the periodic checks.
    pub(super) fn idle_max(&self) -> Duration {
        self.idle_max
    }

    /// How long the writer may sleep before the next slice of a flush or a checkpoint.
    pub(super) fn until_slice(&self) -> Duration {
        self.write_back.pause().unwrap_or(Duration::MAX)
    }

    /// Whether new requests must wait so that a slow device can keep up.
    pub(super) fn delays_writes(&mut self, store: &mut Store) -> bool {
        self.write_back.delays_writes(store)
    }

    /// Continues a flush or a checkpoint, or begins the one that `request` asks for. `can_apply`
    /// means that committed entries are waiting.
    pub(super) fn write_back(
        &mut self,
        store: &mut Store,
        request: Option<CheckpointRequest>,
        can_apply: bool,
    ) {
        if let Some(request) = request {
            self.write_back.request(request);
        }
        self.write_back.run_slice(store, &mut self.space, can_apply);
    }

    /// Records that page entries have changed the size of a database that had `before` bytes.
    pub(super) fn record_size(&mut self, store: &Store, before: u64) {
        let machine = store.machine();
        self.shrinker.record_size(
            machine.applied().index,
            before,
            machine.sizes().database_bytes(),
        );
    }

    /// Writes the settings of the last applied entry to the checkpoint record (`Mark`), and waits
    /// for that.
    pub(super) fn checkpoint_settings(&mut self, store: &mut Store) {
        let applied = store.machine().applied();
        store.thresholds_mut().note_new_settings(applied.index);
        // `begin_checkpoint` collects the result of the interrupted flush or checkpoint.
        store.change(|machine, _| machine.stored_mut().cut_write_back()).ok();
        // `u64::MAX` keeps all entries in the log.
        self.write_back.begin_checkpoint(store, &mut self.space, u64::MAX);
        store.change(|machine, _| machine.stored_mut().await_mark(applied));
        self.write_back.collect(store, &mut self.space);
    }

    /// Makes a checkpoint at shutdown to speed up the next start. Keeps the entries that peers
    /// need, or every restart would force a database transfer.
    pub(super) fn last_checkpoint(&mut self, store: &mut Store) {
        self.write_back.finish(store, &mut self.space);
        let trailing = store.retention().tail();
        if store.machine().applied() > store.thresholds().last()
            && let Err(fault) = store.checkpoint(trailing, Duration::ZERO)
        {
            log::warn!("no last checkpoint: {fault}; the next start applies the log again");
        }
    }

    /// Makes one attempt to erase deleted data from the files. The leader's archives have the
    /// entries up to `archived`.
    pub(super) fn erase(&mut self, store: &mut Store, archived: Index) -> Result<(), Obstacle> {
        let Self { eraser, space, write_back, shared, .. } = self;
        eraser.erase(store, space, write_back, &shared.unarchived, archived)
    }

    pub(super) fn is_check_due(&self) -> bool {
        os::since(self.checked_at) >= CHECK_EVERY
    }

    /// Runs the periodic checks of disk space, WAL size and checkpoint thresholds.
    pub(super) fn check(&mut self, store: &mut Store) {
        self.checked_at = os::now();
        // Detect a replaced data directory. Writes to open files would otherwise continue in a
        // directory that the next start does not see.
        os::fs::confirm_directory(store.machine().folder());
        self.return_memory(store.machine().applied().index);
        self.shared.unarchived.expire();
        store.saver().bodies().refs().expire_peer_refs();
        // The alarm means that a read has found a damaged page since the last check.
        if store.machine().stored().take_alarm() {
            self.shared.record_healed(store.machine().readers().healer().healed());
            self.tasks.try_send(ScrubTask::CorruptRead).ok();
        }
        self.space.check(store);
        if self.shared.writer.disk_space().is_short {
            // Drop the entries that were saved for the archive, because writes matter more than an
            // archive without gaps.
            self.shared.unarchived.remove_up_to(Index::MAX);
        }
        // Shrink first, because a flush would put the WAL back into use.
        self.shrinker.shrink_if_freed(store, &mut self.space, &mut self.write_back);
        self.write_back.begin_if_due(store, &mut self.space);
        end_costly_readers(store, self.space.is_tight());
        let consensus = &self.shared.consensus;
        let term = consensus.is_leading().then(|| consensus.with_raft(|view| view.term));
        self.sessions.sweep(term, self.space.is_tight());
        self.shrinker.shrink_if_idle(store, &mut self.space, &mut self.write_back);
        let log_bytes = store.saver().bytes();
        self.shared.writer.update_disk(|disk| disk.log_bytes = log_bytes);
    }

    /// Returns memory that a burst left in the allocator to the OS, which matters on small
    /// machines.
    fn return_memory(&mut self, applied: Index) {
        let (seen, at) = self.returned;
        let pause = if applied == seen { RETURN_MEMORY_IDLE_EVERY } else { RETURN_MEMORY_EVERY };
        if os::since(at) > pause {
            self.returned = (applied, os::now());
            os::return_memory();
        }
    }
}

/// Cancels backups and reads that keep a large WAL from being copied.
fn end_costly_readers(store: &Store, is_disk_tight: bool) {
    let machine = store.machine();
    let (stored, snapshots) = (machine.stored(), machine.snapshots());
    let wal = machine.sizes().wal().unwrap_or_default();
    // A fully copied WAL is large only because of earlier writes, so cancelling a reader would gain
    // nothing.
    let bytes = if wal.to_copy == 0 { 0 } else { wal.bytes };
    // Frames written before a snapshot was pinned are only a temporary peak, because the next
    // checkpoint copies them. Only a snapshot older than the last change holds the WAL back.
    let is_outdated = snapshots.has_older_than(machine.applied_state().changed);
    let is_held_back = !stored.is_whole()
        && !stored.is_writing_back()
        && wal.to_copy > snapshot::WAL_BYTES_WORTH_FREEING;
    if is_outdated && (is_held_back || is_disk_tight) {
        snapshots.end_costly(bytes, store.free_bytes());
    } else {
        snapshots.end_costly(if is_outdated { bytes } else { 0 }, u64::MAX);
    }
    // Cancelling reads is pointless while a snapshot for a member also pins the WAL.
    if bytes + stored.spilled_bytes() > CANCEL_READS_FACTOR * store.wal_bytes_due()
        && !snapshots.has_member_copy()
    {
        machine.readers().expel(READ_AGE_MIN);
    }
}
