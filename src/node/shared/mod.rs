//! `SharedState`, through which a node's threads publish their state to each other and to request
//! threads.
//!
//! Reading it needs only an atomic or a briefly held lock, so a status query or a read never waits
//! for a reply from a busy thread.
//!
//! The submodules `consensus` and `writer` hold what the consensus thread and the writer thread
//! publish, and `request_gate` holds requests back during a leadership transfer. This file has the
//! values that several threads publish, and the queries that combine both parts, such as whether
//! the node has caught up since startup. It also issues the time that SQL sees.

mod consensus;
mod request_gate;
mod writer;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};

use self::consensus::SharedConsensus;
use self::request_gate::RequestGate;
use self::writer::SharedWriter;
use super::clocks::{self, SEED_STEP, SkewReading, SqlTime};
use super::cluster::ranking::PRIORITY_DEFAULT;
use super::identity::files::Successor;
use super::requests::ReadError;
use super::snapshot_transfers::SnapshotTransfers;
use super::status::ReadFaults;
use super::unarchived::Unarchived;
use crate::common::os::{self, SpaceSource, lock};
use crate::engine::query::readers::ReadError as QueryError;
use crate::engine::run::fault::FaultKind;
use crate::engine::running::{self, WorkId, WorkList};
use crate::replication::command::Stamp;
use crate::replication::raft::{EntryId, Index, NodeId};

pub(super) use consensus::{RaftView, ReplicationState};
pub(crate) use request_gate::Admission;
pub(super) use request_gate::{AdmissionSlot, RequestPermit};
pub(super) use writer::{ChangeNotifier, DiskHang, LeaseHolder, NotApplied};

/// Limit on queued rank queries, far above the number of voters. A further query is dropped and
/// repeated later.
const RANK_QUERIES_MAX: usize = 64;

/// The leader's request for a voter's report on its priority and fitness to lead.
#[derive(Debug)]
pub(super) struct RankQuery {
    pub(super) id: NodeId,
    pub(super) address: String,
    /// The ids of the members that the voter must be able to reach.
    pub(super) reached: Vec<String>,
}

/// The queue from the consensus thread to the `ranking` thread.
#[derive(Debug)]
pub(super) struct RankQueue(pub(super) Sender<RankQuery>, pub(super) Receiver<RankQuery>);

impl Default for RankQueue {
    fn default() -> Self {
        let (sender, receiver) = bounded(RANK_QUERIES_MAX);
        Self(sender, receiver)
    }
}

/// The number of repaired pages at which a disk counts as failing. One bad spot damages only a few.
const FAILING_DISK_PAGES: u64 = 100;

/// How long a read waits for the log replay at startup. A replay should not take longer, because a
/// checkpoint is due after this much work.
const REPLAY_WAIT_MAX: Duration = Duration::from_secs(10);

/// A value that one thread publishes and others read.
#[derive(Debug, Default)]
pub(super) struct SharedValue<T>(Mutex<T>);

impl<T: Clone> SharedValue<T> {
    pub(super) fn get(&self) -> T {
        lock(&self.0).clone()
    }

    pub(super) fn set(&self, value: T) {
        *lock(&self.0) = value;
    }

    pub(super) fn edit(&self) -> MutexGuard<'_, T> {
        lock(&self.0)
    }
}

#[derive(Debug, Default)]
pub(super) struct SharedState {
    pub(super) consensus: SharedConsensus,
    pub(super) writer: SharedWriter,
    pub(super) request_gate: RequestGate,
    pub(super) rank_queue: RankQueue,
    /// The source of free space for files in the data directory.
    pub(super) space: SpaceSource,
    /// The list of running work, which users can inspect and kill.
    pub(super) running: WorkList,
    /// The work that was blocking other writes when an operator requested that this leader step
    /// down.
    pub(super) blocker_at_stepdown: SharedValue<Option<WorkId>>,
    /// The value of `-raft-priority`.
    priority: OnceLock<u32>,
    /// The disk has damaged so many pages that this node leads only if no other node can.
    is_disk_failing: AtomicBool,
    /// The commit index when this node last became the leader.
    inherited: AtomicU64,
    /// The first commit index learned after startup, plus 1; 0 until then.
    catch_up_to: AtomicU64,
    /// All entries below `catch_up_to` are applied.
    is_caught_up: AtomicBool,
    /// The last log index at startup.
    last_index_at_start: AtomicU64,
    pub(super) snapshot_transfers: SnapshotTransfers,
    /// The part of the log that the archive (the log copy at a backup target) still needs.
    pub(super) unarchived: Unarchived,
    is_stopping: AtomicBool,
    /// A backup must be restored before writes are accepted.
    is_restoring: AtomicBool,
    /// Bytes of entries that are proposed and not yet applied or refused.
    bytes_in_flight: AtomicU64,
    /// Each caller holds a clone while it waits for a write that may commit.
    pub(super) writes: Arc<()>,
    /// Since this node became leader, a comparison found that its data matches a majority.
    matches_majority: AtomicBool,
    /// Describes any known damage to the database.
    damage: Mutex<Option<String>>,
    pub(super) rebuild: SharedValue<RebuildState>,
    /// Result of the last clock comparison; `None` before the first.
    pub(super) clock: SharedValue<Option<SkewReading>>,
    sql_time: Mutex<SqlTime>,
    pub(super) read_faults: SharedValue<ReadFaults>,
    /// The node that has performed a takeover (a manual failover) without this node.
    pub(super) successor: OnceLock<Successor>,
    /// The Raft id of a leader that is missing entries which this node has committed.
    pub(super) ignored_leader: SharedValue<Option<NodeId>>,
    /// Why a fork keeps this node from voting, leading and serving; see `identity::dispute`.
    pub(super) fork_stop: SharedValue<Option<String>>,
    /// The Raft ids of the nodes that are known to be on the other side of a fork.
    pub(super) forked_nodes: SharedValue<Vec<NodeId>>,
    /// The reports of archives that have writes which this leader has lost. Each counts for as long
    /// as its backup target keeps it alive.
    pub(super) rollbacks: SharedValue<Vec<Weak<String>>>,
    /// This node has learned of its removal, although its own log may not contain that entry.
    pub(super) is_removed: SharedValue<bool>,
}

/// The state of a rebuild, which replaces a database whose lost pages may hold no rows
/// (`scrub::rebuild`).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RebuildState {
    /// The backups may still supply the lost pages.
    pub(super) awaits_backups: bool,
    /// No other voter has an intact database, so a change of leader would only delay the rebuild.
    pub(super) keeps_lead: bool,
    /// A rebuild is running. Writes are refused in the meantime.
    pub(super) is_running: bool,
    /// An attempt to rebuild has failed, so requests do not wait for a rebuild.
    pub(super) has_failed: bool,
}

impl SharedState {
    pub(super) fn new(space: SpaceSource) -> Self {
        Self { space, ..Self::default() }
    }

    /// Records and logs a takeover by another node.
    pub(super) fn supersede(&self, successor: Successor) {
        // Keep this call out of the `log` macro, which skips its arguments if the level is
        // disabled.
        let successor = self.successor.get_or_init(|| successor);
        log::error!("{successor}");
    }

    pub(super) fn set_priority(&self, priority: u32) {
        self.priority.get_or_init(|| priority);
    }

    pub(super) fn priority(&self) -> u32 {
        let priority = self.priority.get().copied().unwrap_or(PRIORITY_DEFAULT);
        if self.is_disk_failing.load(Ordering::Relaxed) { 0 } else { priority }
    }

    /// Records how many damaged pages have been repaired since startup. Too many lower this node's
    /// priority to 0.
    pub(super) fn record_healed(&self, pages: u64) {
        if pages >= FAILING_DISK_PAGES && !self.is_disk_failing.swap(true, Ordering::Relaxed) {
            log::error!(
                "the disk has damaged {pages} pages: replace it. Until its next start, this node \
                 has priority 0, and leads only if no other can"
            );
        }
    }

    pub(super) fn set_inherited(&self, commit: Index) {
        self.inherited.store(commit, Ordering::Release);
    }

    /// Counts the entries that were committed when this node last became the leader, and that it
    /// has not applied. They may hold writes that former leaders have acknowledged.
    pub(super) fn unapplied_inherited(&self) -> u64 {
        self.inherited.load(Ordering::Acquire).saturating_sub(self.writer.applied())
    }

    /// Waits until a new leader has applied the entries that `unapplied_inherited` counts. A full
    /// disk ends the wait early, because it usually lasts until an operator frees space.
    pub(super) fn wait_inherited(&self, wait_max: Duration) -> Result<(), NotApplied> {
        if self.unapplied_inherited() == 0 {
            return Ok(());
        }
        let should_give_up = || self.is_stopping() || running::is_killed() || self.is_disk_full();
        self.writer.wait_applied(self.inherited.load(Ordering::Acquire), wait_max, should_give_up)
    }

    /// Whether the writer cannot apply the next entry because the disk is full.
    fn is_disk_full(&self) -> bool {
        self.writer.fault.get().is_some_and(|fault| fault.kind == FaultKind::DiskFull)
    }

    pub(super) fn bytes_in_flight(&self) -> u64 {
        self.bytes_in_flight.load(Ordering::Relaxed)
    }

    pub(super) fn add_in_flight(&self, bytes: u64) {
        self.bytes_in_flight.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn remove_in_flight(&self, bytes: u64) {
        self.bytes_in_flight.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(super) fn set_matches_majority(&self, matches: bool) {
        self.matches_majority.store(matches, Ordering::Relaxed);
    }

    pub(super) fn matches_majority(&self) -> bool {
        self.matches_majority.load(Ordering::Relaxed)
    }

    pub(super) fn set_damage(&self, damage: Option<String>) {
        // The failed reads were of a file that has since been replaced or verified.
        if damage.is_none() {
            self.read_faults.edit().last = None;
        }
        *lock(&self.damage) = damage;
    }

    pub(super) fn damage(&self) -> Option<String> {
        lock(&self.damage).clone()
    }

    /// Returns Unix time in milliseconds, using the peers' time if the local clock is wrong.
    pub(super) fn now(&self) -> i64 {
        let local = clocks::local_time();
        let corrected = self.clock.get().map_or(local, |reading| reading.correct(local));
        // The current members decide, because peers may have joined since the last comparison.
        let is_alone = || self.consensus.with_raft(|view| view.membership.members.len() <= 1);
        if corrected != local && is_alone() { self.trust_clock(local) } else { corrected }
    }

    /// The time that SQL sees, in Unix milliseconds.
    pub(super) fn sql_time(&self) -> i64 {
        // Two threads may read the clock in one order and take the lock in the other. That only
        // looks like a small step of the clock.
        let clock = self.now();
        lock(&self.sql_time).next(clock, os::now())
    }

    /// Issues the time and the seed for the next entry or request, and advances `seed`.
    pub(super) fn next_stamp(&self, seed: &mut u64) -> Stamp {
        *seed = seed.wrapping_add(SEED_STEP);
        let database_blocks_max = self.writer.database_blocks_max();
        Stamp { unix_milliseconds: self.sql_time(), seed: *seed, database_blocks_max }
    }

    /// Makes the time that SQL sees continue from `time`, the timestamp of the log's last entry.
    pub(super) fn follow_time(&self, time: i64) {
        let is_set_back = lock(&self.sql_time).follow(time, os::now());
        // The leader's clock and this one were both corrected since the last comparison.
        if is_set_back && clocks::agree(time, clocks::local_time()) {
            self.trust_clock(clocks::local_time());
        }
    }

    /// Resets the time that SQL sees to the clock, after an operator has confirmed that the clocks
    /// are right. A step back since the last comparison with the peers is taken to be that
    /// correction. Returns by how many milliseconds the time was set back.
    pub(super) fn reset_time(&self) -> u64 {
        let (local, now) = (clocks::local_time(), self.now());
        let is_corrected = clocks::is_set_back(now, local) && !self.is_clock_wrong();
        let now = if is_corrected { self.trust_clock(local) } else { now };
        lock(&self.sql_time).set(now, os::now()).saturating_sub(now).max(0).unsigned_abs()
    }

    pub(super) fn is_clock_wrong(&self) -> bool {
        self.clock.get().is_some_and(|reading| reading.ahead != 0)
    }

    /// Replaces the last clock comparison by one that accepts the local time. Returns that time.
    fn trust_clock(&self, local: i64) -> i64 {
        self.clock.set(Some(SkewReading::new(local, &[], local)));
        local
    }

    /// Converts a read error, and records I/O errors and corruption for the operator.
    pub(super) fn read_failed(&self, error: QueryError) -> ReadError {
        if let QueryError::Fault(fault) = &error
            && matches!(fault.kind, FaultKind::InputOutput | FaultKind::Damaged)
        {
            log::error!("a read failed: {fault}");
            let mut faults = self.read_faults.edit();
            faults.count += 1;
            faults.last = Some((os::now(), fault.to_string()));
        }
        error.into()
    }

    /// Sets the commit index that this node must catch up to, unless one is already set.
    pub(super) fn set_catch_up_to(&self, commit: Index) {
        let to = commit.saturating_add(1);
        if self.catch_up_to.compare_exchange(0, to, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            self.catch_up(self.writer.applied());
        }
    }

    /// Clears the catch-up target after the leader's database has arrived. The next append sets a
    /// new target that includes the writes made during the transfer.
    pub(super) fn reset_catch_up(&self) {
        if !self.is_caught_up() {
            self.catch_up_to.store(0, Ordering::Release);
        }
    }

    /// Marks the node as caught up if `applied` has reached the target.
    pub(super) fn catch_up(&self, applied: Index) {
        let to = self.catch_up_to.load(Ordering::Acquire);
        if to > 0 && applied + 1 >= to {
            self.is_caught_up.store(true, Ordering::Release);
        }
    }

    pub(super) fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.writer.wake_all();
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up.load(Ordering::Acquire)
    }

    /// Records the last applied entry and the last log entry at startup.
    pub(super) fn set_start(&self, applied: EntryId, last: EntryId) {
        self.writer.update_disk(|disk| disk.applied = applied);
        self.last_index_at_start.store(last.index, Ordering::Release);
    }

    /// Waits until the database is as up to date as it was before the restart, unless the writer
    /// has a fault.
    pub(super) fn await_replay(&self, wait_max: Duration) {
        let end = self.writer.replay_end();
        if end > 0 {
            let wait_max = os::patience(wait_max.min(REPLAY_WAIT_MAX));
            let should_give_up = || self.is_stopping() || self.writer.fault.get().is_some();
            if self.writer.wait_applied(end, wait_max, should_give_up).is_ok() {
                self.writer.set_replay_end(0);
            }
        }
    }

    /// Counts the unapplied entries that have been in the log since startup.
    pub(super) fn unapplied_since_start(&self) -> u64 {
        let last = self.consensus.with_raft(|view| view.last.index);
        let held = last.min(self.last_index_at_start.load(Ordering::Acquire));
        held.saturating_sub(self.writer.applied())
    }

    /// Whether every entry committed before startup is applied. The leader's commit index is not
    /// enough, because a new leader does not yet know which earlier entries are committed.
    pub(super) fn has_applied_all(&self) -> bool {
        self.is_caught_up() && self.unapplied_since_start() == 0
    }

    /// Counts unapplied entries that may hold acknowledged writes. Without a leader, the node
    /// cannot tell which entries at the end of its log are committed.
    pub(super) fn unapplied(&self) -> u64 {
        if self.consensus.has_leader() && self.has_applied_all() {
            return 0;
        }
        let last = self.consensus.with_raft(|view| view.last.index);
        last.saturating_sub(self.writer.applied())
    }

    pub(super) fn set_restoring(&self, is_restoring: bool) {
        self.is_restoring.store(is_restoring, Ordering::Release);
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::Acquire)
    }

    pub(super) fn wait_applied(&self, index: Index, wait_max: Duration) -> Result<(), NotApplied> {
        self.writer.wait_applied(index, wait_max, || self.is_stopping() || running::is_killed())
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }
}

/// Returns milliseconds since the first call, plus 1 so that the result is never 0.
fn elapsed() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    let since = os::since(*START.get_or_init(os::now));
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: Index) -> EntryId {
        EntryId { term: 1, index }
    }

    fn publish(shared: &SharedState, leader: Option<&str>, last: Index, applied: Index) {
        shared.consensus.update_raft(false, |view| {
            view.leader = leader.map(str::to_owned);
            view.last = at(last);
        });
        shared.writer.update_disk(|disk| disk.applied = at(applied));
        shared.catch_up(applied);
    }

    fn counts(shared: &SharedState) -> (u64, u64) {
        (shared.unapplied_since_start(), shared.unapplied())
    }

    #[test]
    fn a_node_is_behind_until_it_has_applied_the_log_it_started_with() {
        let shared = SharedState::default();
        shared.set_start(at(5), at(30));
        publish(&shared, None, 30, 5);
        assert_eq!(counts(&shared), (25, 25), "nobody says what is committed");
        shared.set_catch_up_to(5);
        publish(&shared, Some("1"), 31, 5);
        assert_eq!(counts(&shared), (25, 26), "a new leader does not know it yet");
        publish(&shared, Some("1"), 31, 31);
        assert_eq!(counts(&shared), (0, 0));
        publish(&shared, Some("1"), 40, 35);
        assert_eq!(counts(&shared), (0, 0), "as any follower amid writes");
        publish(&shared, None, 40, 35);
        assert_eq!(counts(&shared), (0, 5), "the leader may have acknowledged them, and is gone");
    }

    #[test]
    fn a_node_that_has_applied_all_it_has_is_not_behind() {
        let shared = SharedState::default();
        assert_eq!(counts(&shared), (0, 0), "a new node");
        shared.set_start(at(30), at(30));
        publish(&shared, None, 30, 30);
        assert_eq!(counts(&shared), (0, 0), "no leader, and nothing left to apply");

        let shared = SharedState::default();
        shared.set_start(at(5), at(30));
        shared.set_catch_up_to(8);
        publish(&shared, Some("1"), 8, 8);
        assert_eq!(counts(&shared), (0, 0), "what it held came to nothing in the leader's log");
    }
}
