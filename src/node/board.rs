//! What the two threads that own the node's state let others see of it.
//!
//! Each number has one writer: the consensus thread posts its role and its log's end, the writer
//! thread posts what is applied and what is on the disk. Everybody else only reads, and may wait
//! until an index is applied. Nothing is decided here.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use super::clocks::Reading;
use super::cluster::membership::Membership;
use super::copying::Copying;
use super::requests::ReadError;
use super::status::{DiskStatus, ReadFaults};
use crate::db::fault::{Fault, FaultKind};
use crate::db::readers::ReadError as QueryError;
use crate::os::{self, lock};
use crate::raft::{EntryId, Index, NodeId, Term};

/// Longest sleep between two looks at whether the node is stopping.
const PATIENCE: Duration = Duration::from_millis(200);

/// The consensus thread's part.
#[derive(Clone, Debug, Default)]
pub(super) struct RaftView {
    pub(super) role: &'static str,
    pub(super) term: Term,
    pub(super) leader: Option<NodeId>,
    pub(super) commit: Index,
    pub(super) last: EntryId,
    pub(super) membership: Membership,
    pub(super) membership_index: Index,
}

/// The writer thread's part, as of its last batch.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskView {
    pub(super) applied: EntryId,
    pub(super) applied_unix_milliseconds: i64,
    /// The last entry that may have changed the database.
    pub(super) changed: EntryId,
    /// Its seed.
    pub(super) changed_seed: u64,
    pub(super) checkpoint: EntryId,
    pub(super) log_start: EntryId,
    pub(super) log_bytes: u64,
    pub(super) foreign_keys: bool,
}

/// The shared picture.
#[derive(Debug, Default)]
pub(super) struct Board {
    raft: Mutex<RaftView>,
    disk: Mutex<DiskView>,
    /// Signalled when `disk.applied` moves and somebody waits.
    moved: Condvar,
    /// Waiters on `moved`, so that the writer need not signal when there are none.
    waiting: AtomicU64,
    /// Leads, and has committed an entry of its own term.
    is_leading: AtomicBool,
    /// What was committed when this node first heard of it, plus 1; 0 until then.
    catch_up_to: AtomicU64,
    /// All of that has been applied.
    is_caught_up: AtomicBool,
    /// Index of the last entry that the log held at the start.
    held_at_start: AtomicU64,
    /// Since when the writer has waited for a sync, or for the next step of a long one, by
    /// `elapsed`; 0 means that it does not.
    syncing_since: AtomicU64,
    /// Milliseconds that a sync takes here, lately.
    sync_time: AtomicU64,
    /// The system's number of the writer thread; 0 means not known.
    writer_thread: AtomicU64,
    /// When the leader was last heard, by `elapsed`; 0 means never.
    leader_heard_at: AtomicU64,
    /// What the log must keep for the other members.
    needs: Mutex<Needs>,
    /// Members that are sent the whole database.
    copying: Copying,
    is_stopping: AtomicBool,
    /// A copy is to become the database before anything is written.
    is_restoring: AtomicBool,
    /// Number of the last ready on the writer's disk. Here rather than in a message, because a
    /// message would wake the consensus thread for what it mostly need not know at once.
    saved: AtomicU64,
    /// Bytes of entries that are proposed and not yet applied or refused.
    bytes_in_flight: AtomicU64,
    /// How large the database may become, for the stamp of entries; 0 means not known.
    database_blocks_max: AtomicU64,
    /// A majority of the nodes was found to hold the same as this one, since it leads.
    is_like_majority: AtomicBool,
    /// Why the writer cannot go on for now.
    fault: Mutex<Option<Fault>>,
    /// What is wrong with the database, as far as that was looked for.
    damage: Mutex<Option<String>>,
    /// What the last comparison of clocks has shown; `None` before the first.
    clock: Mutex<Option<Reading>>,
    /// How much room the disk has.
    room: Mutex<DiskStatus>,
    /// Reads that found the database unreadable.
    read_faults: Mutex<ReadFaults>,
}

/// What the log must keep for the other members, by what each is known to hold. Those that are sent
/// the whole database are not counted here: see `copying`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    /// Whether there are others.
    pub(super) has_others: bool,
    /// What all who answer hold.
    pub(super) held_by_live: Option<Index>,
    /// What everybody holds.
    pub(super) held_by_all: Option<Index>,
}

/// Milliseconds since the process began to count, and never 0.
fn elapsed() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    let since = os::since(*START.get_or_init(os::now));
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

/// Why an index was not reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NotApplied {
    TimedOut,
    Stopping,
}

impl Board {
    pub(super) fn post_raft(&self, is_leading: bool, change: impl FnOnce(&mut RaftView)) {
        change(&mut lock(&self.raft));
        self.is_leading.store(is_leading, Ordering::Release);
    }

    pub(super) fn post_disk(&self, change: impl FnOnce(&mut DiskView)) {
        change(&mut lock(&self.disk));
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.moved.notify_all();
        }
    }

    pub(super) fn post_saved(&self, number: u64) {
        self.saved.store(number, Ordering::Release);
    }

    pub(super) fn saved(&self) -> u64 {
        self.saved.load(Ordering::Acquire)
    }

    pub(super) fn bytes_in_flight(&self) -> u64 {
        self.bytes_in_flight.load(Ordering::Relaxed)
    }

    pub(super) fn add_in_flight(&self, bytes: u64) {
        self.bytes_in_flight.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn settle(&self, bytes: u64) {
        self.bytes_in_flight.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(super) fn post_like_majority(&self, is_like: bool) {
        self.is_like_majority.store(is_like, Ordering::Relaxed);
    }

    pub(super) fn is_like_majority(&self) -> bool {
        self.is_like_majority.load(Ordering::Relaxed)
    }

    pub(super) fn post_database_blocks_max(&self, blocks: u64) {
        self.database_blocks_max.store(blocks, Ordering::Relaxed);
    }

    pub(super) fn database_blocks_max(&self) -> u64 {
        self.database_blocks_max.load(Ordering::Relaxed)
    }

    pub(super) fn post_fault(&self, fault: Option<Fault>) {
        *lock(&self.fault) = fault;
    }

    pub(super) fn post_damage(&self, damage: Option<String>) {
        *lock(&self.damage) = damage;
    }

    /// What is wrong with the database; `None` as far as anybody knows.
    pub(super) fn damage(&self) -> Option<String> {
        lock(&self.damage).clone()
    }

    pub(super) fn post_clock(&self, clock: Reading) {
        *lock(&self.clock) = Some(clock);
    }

    pub(super) fn clock(&self) -> Option<Reading> {
        *lock(&self.clock)
    }

    pub(super) fn post_room(&self, room: DiskStatus) {
        *lock(&self.room) = room;
    }

    /// The disk's failures are remembered: whoever looks after the node must see them.
    pub(super) fn read_failed(&self, error: QueryError) -> ReadError {
        if let QueryError::Fault(fault) = &error
            && matches!(fault.kind, FaultKind::InputOutput | FaultKind::Damaged)
        {
            log::error!("a read failed: {fault}");
            let mut faults = lock(&self.read_faults);
            faults.count += 1;
            faults.last = Some((os::now(), fault.to_string()));
        }
        error.into()
    }

    pub(super) fn read_faults(&self) -> ReadFaults {
        lock(&self.read_faults).clone()
    }

    pub(super) fn room(&self) -> DiskStatus {
        *lock(&self.room)
    }

    /// Says what is committed; the first to say so after a start sets what is to be caught up with.
    pub(super) fn post_catch_up_to(&self, commit: Index) {
        let first = self.catch_up_to.compare_exchange(
            0,
            commit.saturating_add(1),
            Ordering::AcqRel,
            Ordering::Acquire,
        );
        if first.is_ok() {
            let applied = self.disk().applied.index;
            self.catch_up(applied);
        }
    }

    /// The database has come from the leader, and what was written meanwhile has not: the next append
    /// says how much that is.
    pub(super) fn expect_more(&self) {
        if !self.is_caught_up() {
            self.catch_up_to.store(0, Ordering::Release);
        }
    }

    /// Says what is applied.
    pub(super) fn catch_up(&self, applied: Index) {
        let to = self.catch_up_to.load(Ordering::Acquire);
        if to > 0 && applied + 1 >= to {
            self.is_caught_up.store(true, Ordering::Release);
        }
    }

    pub(super) fn post_syncing(&self, is_syncing: bool) {
        self.syncing_since.store(if is_syncing { elapsed() } else { 0 }, Ordering::Release);
    }

    pub(super) fn post_sync_time(&self, time: Duration) {
        let milliseconds = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self.sync_time.store(milliseconds, Ordering::Relaxed);
    }

    /// How long a sync takes here, lately.
    pub(super) fn sync_time(&self) -> Duration {
        Duration::from_millis(self.sync_time.load(Ordering::Relaxed))
    }

    /// How long the writer has waited for the disk without any progress.
    pub(super) fn syncing_for(&self) -> Duration {
        match self.syncing_since.load(Ordering::Acquire) {
            0 => Duration::ZERO,
            since => Duration::from_millis(elapsed().saturating_sub(since)),
        }
    }

    pub(super) fn post_writer_thread(&self, id: u64) {
        self.writer_thread.store(id, Ordering::Release);
    }

    pub(super) fn writer_thread(&self) -> u64 {
        self.writer_thread.load(Ordering::Acquire)
    }

    pub(super) fn post_leader_heard(&self) {
        self.leader_heard_at.store(elapsed(), Ordering::Release);
    }

    /// Time since the leader was heard; `None` if it never was.
    pub(super) fn leader_silent_for(&self) -> Option<Duration> {
        match self.leader_heard_at.load(Ordering::Acquire) {
            0 => None,
            // Some time has always passed.
            at => Some(Duration::from_millis(elapsed().saturating_sub(at).max(1))),
        }
    }

    pub(super) fn post_needs(&self, needs: Needs) {
        *lock(&self.needs) = needs;
    }

    pub(super) fn needs(&self) -> Needs {
        *lock(&self.needs)
    }

    pub(super) fn copying(&self) -> &Copying {
        &self.copying
    }

    pub(super) fn post_stopping(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.moved.notify_all();
    }

    pub(super) fn raft(&self) -> RaftView {
        self.with_raft(RaftView::clone)
    }

    /// Looks without taking a copy; nobody can look meanwhile.
    pub(super) fn with_raft<T>(&self, look: impl FnOnce(&RaftView) -> T) -> T {
        look(&lock(&self.raft))
    }

    pub(super) fn has_leader(&self) -> bool {
        lock(&self.raft).leader.is_some()
    }

    pub(super) fn disk(&self) -> DiskView {
        lock(&self.disk).clone()
    }

    pub(super) fn fault(&self) -> Option<Fault> {
        lock(&self.fault).clone()
    }

    pub(super) fn is_leading(&self) -> bool {
        self.is_leading.load(Ordering::Acquire)
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up.load(Ordering::Acquire)
    }

    /// Says what the database and the log hold at the start.
    pub(super) fn post_start(&self, applied: EntryId, last: EntryId) {
        self.post_disk(|disk| disk.applied = applied);
        self.held_at_start.store(last.index, Ordering::Release);
    }

    /// Entries that the log held at the start, still holds, and that are not applied yet.
    pub(super) fn unapplied_since_start(&self) -> u64 {
        let last = self.with_raft(|view| view.last.index);
        let held = last.min(self.held_at_start.load(Ordering::Acquire));
        held.saturating_sub(lock(&self.disk).applied.index)
    }

    /// Whether all that was committed before the start is applied. What a leader has said to be
    /// committed is not enough: a new one does not know it yet of what was there before it.
    pub(super) fn has_applied_all(&self) -> bool {
        self.is_caught_up() && self.unapplied_since_start() == 0
    }

    /// Entries of the log that are not applied here and may hold acknowledged writes: without a leader
    /// nobody knows which entries at the log's end are committed.
    pub(super) fn unapplied(&self) -> u64 {
        if self.has_leader() && self.has_applied_all() {
            return 0;
        }
        let last = self.with_raft(|view| view.last.index);
        last.saturating_sub(lock(&self.disk).applied.index)
    }

    pub(super) fn post_restoring(&self, is_restoring: bool) {
        self.is_restoring.store(is_restoring, Ordering::Release);
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::Acquire)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Waits until `index` is applied.
    pub(super) fn wait_applied(&self, index: Index, wait_max: Duration) -> Result<(), NotApplied> {
        let deadline = os::now() + wait_max;
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let mut disk = lock(&self.disk);
        let result = loop {
            let left = deadline.saturating_duration_since(os::now());
            match disk.applied.index {
                applied if applied >= index => break Ok(()),
                _ if self.is_stopping() => break Err(NotApplied::Stopping),
                _ if left.is_zero() => break Err(NotApplied::TimedOut),
                _ => {
                    let waited = self.moved.wait_timeout(disk, left.min(PATIENCE));
                    disk = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
            }
        };
        drop(disk);
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: Index) -> EntryId {
        EntryId { term: 1, index }
    }

    fn post(board: &Board, leader: Option<&str>, last: Index, applied: Index) {
        board.post_raft(false, |view| {
            view.leader = leader.map(str::to_owned);
            view.last = at(last);
        });
        board.post_disk(|disk| disk.applied = at(applied));
        board.catch_up(applied);
    }

    fn counts(board: &Board) -> (u64, u64) {
        (board.unapplied_since_start(), board.unapplied())
    }

    #[test]
    fn a_node_is_behind_until_it_has_applied_the_log_it_started_with() {
        let board = Board::default();
        board.post_start(at(5), at(30));
        post(&board, None, 30, 5);
        assert_eq!(counts(&board), (25, 25), "nobody says what is committed");
        board.post_catch_up_to(5);
        post(&board, Some("1"), 31, 5);
        assert_eq!(counts(&board), (25, 26), "a new leader does not know it yet");
        post(&board, Some("1"), 31, 31);
        assert_eq!(counts(&board), (0, 0));
        post(&board, Some("1"), 40, 35);
        assert_eq!(counts(&board), (0, 0), "as any follower amid writes");
        post(&board, None, 40, 35);
        assert_eq!(counts(&board), (0, 5), "the leader may have acknowledged them, and is gone");
    }

    #[test]
    fn a_node_that_has_applied_all_it_has_is_not_behind() {
        let board = Board::default();
        assert_eq!(counts(&board), (0, 0), "a new node");
        board.post_start(at(30), at(30));
        post(&board, None, 30, 30);
        assert_eq!(counts(&board), (0, 0), "no leader, and nothing left to apply");

        let board = Board::default();
        board.post_start(at(5), at(30));
        board.post_catch_up_to(8);
        post(&board, Some("1"), 8, 8);
        assert_eq!(counts(&board), (0, 0), "what it held came to nothing in the leader's log");
    }
}
