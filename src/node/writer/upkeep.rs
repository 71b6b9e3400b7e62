//! The writer's fourth step: what must not run while a batch does.
//!
//! Checkpoints when the log or the WAL has grown, snapshots pinned between two batches, and the
//! limits that keep a slow reader from growing the WAL without end. When a limit is reached the
//! oldest backup or read ends, never a write.

use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::Writer;
use crate::command::{BLOCK_BYTES, BLOCKS_MAX};
use crate::db::fault::{Fault, FaultKind};
use crate::db::snapshot::Unpinned;
use crate::node::bodies::discard;
use crate::node::messages::{Order, Pinned, Task};
use crate::os;
use crate::raft::{EntryId, Index};
use crate::stats::{self, Stat};

/// Time between two looks at the size of WAL and log: short enough that a fast writer does not
/// outrun the limits by much, long enough to cost nothing.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Longest sleep of an idle writer.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// WAL bytes that make a checkpoint due at once. Twice this and a checkpoint takes noticeably
/// long; half of it and a busy writer makes them all the time.
const WAL_BYTES_AT_ONCE: u64 = 64 << 20;

/// Bytes of log written since the last checkpoint that make one due at once: they are what a
/// restart has to apply again.
const LOG_BYTES_AT_ONCE: u64 = 128 << 20;

/// Time spent on applying entries since the last checkpoint that makes one due at once: a restart
/// spends it again.
const APPLYING_AT_ONCE: Duration = Duration::from_secs(10);

/// WAL bytes at which reads that stand in the way of a checkpoint are ended.
const WAL_BYTES_BEFORE_READS_END: u64 = 512 << 20;

/// WAL bytes at which a checkpoint waits a little for readers that overlap, each of which alone
/// would let the WAL start over.
const WAL_BYTES_BEFORE_PATIENCE: u64 = 4 * WAL_BYTES_AT_ONCE;

/// How long it waits: writes stand still meanwhile.
const PATIENCE: Duration = Duration::from_millis(20);

/// Time without an entry after which memory is given back: past the pauses of a busy client.
const QUIET: Duration = Duration::from_secs(2);

/// Age a read must have to be ended for the WAL's sake.
const READ_AGE_MIN: Duration = Duration::from_secs(1);

/// Entries kept behind a checkpoint in a cluster: a member that was away for a moment, or a new
/// leader's followers, get them instead of the whole database.
const TAIL_ENTRIES: u64 = 10_000;

/// Bytes of log up to which members that do not answer are waited for; beyond, they will be sent
/// the database.
const TAIL_BYTES: u64 = 64 << 20;

/// Bytes of log up to which members that answer, but are behind, are waited for.
const TAIL_BYTES_FOR_LIVE: u64 = 512 << 20;

/// Time between two attempts to exchange a database that is not the others'.
const REPAIR_EVERY: Duration = Duration::from_mins(1);

/// Time between two comparisons with others before pages can be replicated.
const COMPARE_EVERY: Duration = Duration::from_secs(10);

/// Time between two attempts at a checkpoint that a reader made partial.
const PARTIAL_RETRY: Duration = Duration::from_secs(1);

/// When a checkpoint is due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    /// Entries since the last one.
    pub(super) entries_max: u64,
    /// WAL bytes; 0 means that they do not count.
    pub(super) wal_bytes_max: u64,
    /// Time between looking at these two.
    pub(super) interval: Duration,
}

/// What upkeep remembers.
pub(super) struct Upkeep {
    policy: Policy,
    checkpoint: EntryId,
    /// Log bytes when the last checkpoint was made.
    log_bytes: u64,
    /// Time spent on applying entries since then.
    applying: Duration,
    looked_at: Instant,
    policy_looked_at: Instant,
    tried_at: Option<Instant>,
    /// When the leader's database was last asked for.
    repaired_at: Option<Instant>,
    /// When the others' databases were last asked about.
    compared_at: Option<Instant>,
    /// The entry applied last when this was looked at, and since when it has been.
    seen_index: Index,
    quiet_since: Option<Instant>,
    /// Has the database looked at.
    tasks: Sender<Task>,
}

impl Upkeep {
    pub(super) fn new(policy: Policy, checkpoint: EntryId, tasks: Sender<Task>) -> Self {
        let now = os::now();
        Self {
            policy,
            checkpoint,
            log_bytes: 0,
            applying: Duration::ZERO,
            looked_at: now,
            policy_looked_at: now,
            tried_at: None,
            repaired_at: None,
            compared_at: None,
            seen_index: checkpoint.index,
            quiet_since: None,
            tasks,
        }
    }

    pub(super) fn note_applying(&mut self, time: Duration) {
        self.applying += time;
    }

    /// Has the database compared with the others'.
    pub(super) fn ask_for_comparison(&mut self) {
        if self.compared_at.is_none_or(|at| os::since(at) >= COMPARE_EVERY) {
            self.compared_at = Some(os::now());
            self.tasks.try_send(Task::Compare).ok();
        }
    }

    /// Has the database exchanged for the leader's.
    pub(super) fn ask_for_repair(&mut self) {
        if self.repaired_at.is_none_or(|at| os::since(at) >= REPAIR_EVERY) {
            self.repaired_at = Some(os::now());
            // When too much else is to be done, it is asked again.
            self.tasks.try_send(Task::Repair(None)).ok();
        }
    }

    pub(super) fn idle_max(&self) -> Duration {
        IDLE_MAX.min(self.policy.interval.max(LOOK_EVERY))
    }
}

impl Writer {
    /// Does what somebody waits for.
    pub(super) fn attend(&mut self, order: Order) {
        match order {
            Order::Pin { connection, reply } => self.pin(connection, &reply),
            Order::PinSlice { connection, reply } => {
                let slice = self.machine.pin_slice(connection);
                drop(reply.try_send(slice.map_err(|error| error.to_string())));
            }
            Order::PinAt(pin) => {
                self.pins_at.push(pin);
                self.pin_due();
            }
            Order::Hold(hold) => self.hold = Some(hold.begun(self.machine.applied())),
            Order::Repair(copy) => {
                self.take_copy(copy);
                self.apply_committed();
            }
            Order::GoOn => {
                self.go_on();
                self.apply_committed();
            }
            Order::Checkpoint { trailing, reply } => {
                let is_due = self.machine.applied() > self.upkeep.checkpoint;
                let result = if is_due {
                    let trailing = trailing.max(self.tail_for_copies());
                    self.checkpoint(trailing, Duration::ZERO).map(|_| true)
                } else {
                    Ok(false)
                };
                drop(reply.try_send(result.map_err(|fault| fault.to_string())));
            }
            Order::OpenReserve { reply } => {
                self.open_reserve();
                // Whoever asked may have given up.
                reply.try_send(()).ok();
            }
            Order::GiveUp => self.saver().give_up_waiting(),
            Order::Discard(file) => {
                self.board.copying().end_incoming();
                discard(&file);
            }
            Order::Pulse { reply } => drop(reply.try_send(())),
            Order::Append(_) | Order::Run(_) | Order::Stop => {
                unreachable!("these are for the log alone")
            }
        }
    }

    pub(super) fn pin(&mut self, connection: Unpinned, reply: &Sender<Result<Pinned, String>>) {
        let standing = self.machine.standing().clone();
        let pinned = self.machine.pin(connection);
        let pinned = pinned.map(|snapshot| Pinned { snapshot, standing });
        drop(reply.try_send(pinned.map_err(|error| error.to_string())));
    }

    /// Looks at sizes now and then, and does what they call for.
    pub(super) fn keep_up(&mut self) {
        if os::since(self.upkeep.looked_at) < LOOK_EVERY {
            return;
        }
        self.upkeep.looked_at = os::now();
        self.pin_due();
        self.return_memory_when_quiet();
        self.saver().bodies.end_visits();
        if self.machine.take_alarm() {
            // What is wrong, and where, is for a scrub to find; one that is under way will do.
            self.upkeep.tasks.try_send(Task::Scrub(None)).ok();
        }
        self.look_at_room();
        let wal = self.machine.wal().unwrap_or_default();
        self.machine.end_costly_backups(wal.bytes);
        // Behind a member's copy the WAL could not start over without these reads either.
        if wal.bytes > WAL_BYTES_BEFORE_READS_END && !self.machine.pins().has_member_copy() {
            self.machine.readers().expel(READ_AGE_MIN);
        }
        if self.is_checkpoint_due(wal.to_copy) {
            self.upkeep.tried_at = Some(os::now());
            let patience =
                if wal.bytes > WAL_BYTES_BEFORE_PATIENCE { PATIENCE } else { Duration::ZERO };
            if let Err(fault) = self.checkpoint(self.tail(), patience) {
                log::error!("checkpoint failed: {fault}; trying again");
                if fault.kind == FaultKind::DiskFull {
                    self.met_full_disk();
                }
            }
        }
    }

    /// Shows how large the disk lets the database become, in blocks and rounded down.
    pub(super) fn post_database_bytes_max(&mut self) {
        let bytes_max = self.machine.bytes_max(self.room.free_bytes_min());
        let blocks = bytes_max.map_or(0, |bytes| bytes / BLOCK_BYTES);
        self.board.post_database_blocks_max(blocks.min(BLOCKS_MAX));
    }

    /// Bursts leave freed memory with the allocator; a small machine has better use for it.
    fn return_memory_when_quiet(&mut self) {
        let applied = self.machine.applied().index;
        if applied != self.upkeep.seen_index {
            self.upkeep.seen_index = applied;
            self.upkeep.quiet_since = Some(os::now());
        } else if self.upkeep.quiet_since.is_some_and(|since| os::since(since) > QUIET) {
            self.upkeep.quiet_since = None;
            os::return_memory();
        }
    }

    fn is_checkpoint_due(&mut self, to_copy: u64) -> bool {
        let log_bytes = self.saver().log.bytes_on_disk();
        let upkeep = &mut self.upkeep;
        let entries = self.machine.applied().index - upkeep.checkpoint.index;
        if entries == 0 || upkeep.tried_at.is_some_and(|at| os::since(at) < PARTIAL_RETRY) {
            return false;
        }
        let log_bytes = log_bytes.saturating_sub(upkeep.log_bytes);
        if to_copy > WAL_BYTES_AT_ONCE
            || log_bytes > LOG_BYTES_AT_ONCE
            || upkeep.applying > APPLYING_AT_ONCE
        {
            return true;
        }
        if os::since(upkeep.policy_looked_at) < upkeep.policy.interval {
            return false;
        }
        upkeep.policy_looked_at = os::now();
        let policy = upkeep.policy;
        entries >= policy.entries_max
            || (policy.wal_bytes_max > 0 && to_copy >= policy.wal_bytes_max)
    }

    /// Folds the WAL into the database file and drops the log behind it. False: a reader needs some
    /// of the WAL.
    pub(super) fn checkpoint(&mut self, trailing: u64, patience: Duration) -> Result<bool, Fault> {
        match self.machine.checkpoint(patience) {
            Ok(checkpoint) => {
                stats::add(Stat::NumSnapshots, 1);
                stats::add(Stat::DbCheckpoints, 1);
                stats::add(Stat::DbCheckpointPartial, u64::from(!checkpoint.complete));
                self.compact(checkpoint.compacted_to, trailing);
                self.troubles = 0;
                Ok(checkpoint.complete)
            }
            Err(fault) => {
                stats::add(Stat::NumSnapshotsFailed, 1);
                stats::add(Stat::DbCheckpointErrors, 1);
                self.end_if_hopeless(&fault);
                Err(fault)
            }
        }
    }

    /// Entries to keep behind a checkpoint, so that other members need not be sent the database.
    fn tail(&self) -> u64 {
        let needs = self.board.needs();
        if !needs.has_others {
            return 0;
        }
        let applied = self.machine.applied().index;
        let missing = |held: Option<Index>| held.map_or(0, |held| applied.saturating_sub(held));
        let bytes = self.saver().log.bytes_on_disk();
        let live = if bytes < TAIL_BYTES_FOR_LIVE { missing(needs.held_by_live) } else { 0 };
        let all = if bytes < TAIL_BYTES { missing(needs.held_by_all).max(TAIL_ENTRIES) } else { 0 };
        live.max(all).max(self.tail_for_copies())
    }

    /// Entries to keep for members that are sent the database, so that they can go on from there.
    /// When the disk is nearly full their copies are ended, and this with them.
    fn tail_for_copies(&self) -> u64 {
        let has_room = self.board.room().free_bytes >= self.machine.pins().free_bytes_min();
        let from = self.board.copying().kept_from().filter(|_| has_room);
        from.map_or(0, |from| self.machine.applied().index.saturating_sub(from))
    }

    /// The same when there is no room on the disk: what members need that keep up, and nothing once
    /// the disk is full.
    pub(super) fn tail_when_short(&self) -> u64 {
        let needs = self.board.needs();
        let held = needs.held_by_live.filter(|_| needs.has_others && !self.room.is_full());
        held.map_or(0, |held| self.machine.applied().index.saturating_sub(held))
    }

    /// Drops what a checkpoint covers from the log, but for its last `trailing` entries.
    fn compact(&mut self, checkpoint: EntryId, trailing: u64) {
        self.upkeep.checkpoint = checkpoint;
        self.upkeep.applying = Duration::ZERO;
        let log_bytes = self.saver().compact(checkpoint, trailing);
        self.upkeep.log_bytes = log_bytes;
        self.post();
    }

    /// After a load the mark stands at its entry: nothing before it is needed again.
    pub(super) fn after_load(&mut self, id: EntryId) {
        self.compact(id, 0);
    }

    /// The database is a copy of the leader's as of `last`, and the log begins there.
    pub(super) fn after_install(&mut self, last: EntryId) {
        self.board.copying().end_incoming();
        self.board.post_damage(None);
        self.upkeep.checkpoint = last;
        let log_bytes = self.saver().log.bytes_on_disk();
        self.upkeep.log_bytes = log_bytes;
        self.post();
        self.board.catch_up(last.index);
    }

    /// The database is a copy of the leader's as of `last`, and the log is as it was.
    pub(super) fn after_exchange(&mut self, last: EntryId) {
        self.board.copying().end_incoming();
        self.board.post_damage(None);
        self.upkeep.checkpoint = last;
        self.post();
        self.board.catch_up(last.index);
    }

    /// Makes the next start quick. What others need of the log stays: they would be sent the whole
    /// database else, as often as this node is restarted.
    pub(super) fn last_checkpoint(&mut self) {
        if self.machine.applied() > self.upkeep.checkpoint
            && let Err(fault) = self.checkpoint(self.tail(), Duration::ZERO)
        {
            log::warn!("no last checkpoint: {fault}; the next start applies the log again");
        }
    }

    /// Shows what is on the disk.
    pub(super) fn post(&self) {
        let applied = self.machine.applied();
        let standing = self.machine.standing().clone();
        let (log_start, log_bytes) = {
            let saver = self.saver();
            (saver.log.start(), saver.log.bytes_on_disk())
        };
        self.board.post_disk(|disk| {
            disk.applied = applied;
            disk.changed = standing.changed;
            disk.changed_seed = standing.changed_seed;
            disk.applied_unix_milliseconds = disk.applied_unix_milliseconds.max(standing.clock);
            disk.checkpoint = self.upkeep.checkpoint;
            disk.log_start = log_start;
            disk.log_bytes = log_bytes;
            disk.foreign_keys = standing.settings.foreign_keys;
        });
    }
}
