//! Decides how many applied entries stay in the Raft log after a checkpoint.
//!
//! These entries are the *tail*. This node no longer needs them, but a lagging member would need a
//! whole snapshot without them, and the archive (the log copy for point-in-time recovery) would
//! have a gap. The tail is limited by size, and is shorter on an idle node or when disk space is
//! low. Sizes include each entry's detached body (a large payload that is stored outside the log).

use crate::common::os;
use crate::engine::state_machine::StateMachine;
use crate::node::shared::SharedState;
use crate::node::unarchived;
use crate::node::writer::saving::LogSaver;
use crate::replication::raft::Index;

/// The number of recent entries that a cluster member keeps, so that a briefly absent member or a
/// new leader's followers do not need a snapshot.
const TAIL_ENTRIES: u64 = 10_000;

/// Size up to which entries are kept for unresponsive members. Beyond it they need a snapshot.
const TAIL_BYTES: u64 = 64 << 20;

/// Size up to which entries are kept for responsive members that lag, unless a snapshot is larger.
const TAIL_BYTES_FOR_LIVE: u64 = 512 << 20;

/// The size of the recent entries that an idle node keeps even if no member is known to need them.
/// It is enough for `TAIL_ENTRIES` small writes.
const TAIL_BYTES_IDLE: u64 = 4 << 20;

/// Computes the length of the tail for the present log and database. It changes nothing.
pub(in crate::node::writer) struct Retention<'s> {
    saver: &'s LogSaver,
    shared: &'s SharedState,
    applied: Index,
    database_bytes: u64,
    /// The free space below which running snapshots are cancelled.
    snapshots_free_min: u64,
}

impl<'s> Retention<'s> {
    pub(super) fn new(
        saver: &'s LogSaver,
        machine: &StateMachine,
        shared: &'s SharedState,
    ) -> Self {
        Self {
            saver,
            shared,
            applied: machine.applied().index,
            database_bytes: machine.sizes().database_bytes(),
            snapshots_free_min: machine.snapshots().free_bytes_min(),
        }
    }

    /// Returns the tail after a checkpoint for which `trailing` entries were requested.
    pub(in crate::node::writer) fn tail_at_least(&self, trailing: u64) -> u64 {
        trailing.max(self.tail_for_snapshots()).max(self.tail_for_archive())
    }

    /// Returns how many checkpointed entries to keep, so that peers do not need a snapshot.
    pub(in crate::node::writer) fn tail(&self) -> u64 {
        // A small disk needs its space for the writes.
        let recent = TAIL_BYTES.min(self.shared.writer.disk_space().free_bytes / 4);
        let live = TAIL_BYTES_FOR_LIVE.max(self.bytes_worth_sending());
        self.tail_within(recent, TAIL_BYTES, live)
    }

    /// Like `tail`, with the lower limits for an idle node. As a result, a member that has no space
    /// for an entry receives a snapshot instead once the database is small.
    pub(in crate::node::writer) fn tail_when_idle(&self) -> u64 {
        let worth = self.bytes_worth_sending();
        self.tail_within(TAIL_BYTES_IDLE, TAIL_BYTES.min(worth), worth)
    }

    /// Returns the size beyond which sending entries costs clearly more than sending a snapshot.
    fn bytes_worth_sending(&self) -> u64 {
        (2 * self.database_bytes).max(TAIL_BYTES_IDLE)
    }

    /// Computes the tail from three size limits: for recent entries, for the entries that any
    /// member is missing, and for those that a responsive member is missing.
    fn tail_within(&self, recent: u64, for_all: u64, for_live: u64) -> u64 {
        // Keep everything during startup, because the node applies its log before it knows what the
        // members and archives are missing.
        if !self.shared.is_caught_up() && !self.shared.consensus.has_leader() {
            return u64::MAX;
        }
        let needs = self.shared.consensus.replication.get();
        if !needs.has_others {
            return self.tail_for_archive();
        }
        let missing = self
            .missing_after(needs.held_by_all, for_all)
            .max(self.missing_after(needs.held_by_live, for_live));
        let others = self.tail_for_snapshots().max(self.tail_for_archive());
        self.entries_within(recent).max(missing).max(others)
    }

    /// Returns how many applied entries come after `held`, or 0 if they exceed `bytes_max`.
    fn missing_after(&self, held: Option<Index>, bytes_max: u64) -> u64 {
        let held = held.filter(|held| self.bytes_after(*held) <= bytes_max);
        held.map_or(0, |held| self.applied.saturating_sub(held))
    }

    /// Returns how many of the last `TAIL_ENTRIES` applied entries fit into `bytes_max`.
    fn entries_within(&self, bytes_max: u64) -> u64 {
        let applied = self.applied;
        let (mut fit, mut too_many) = (0, TAIL_ENTRIES.min(applied) + 1);
        while too_many - fit > 1 {
            let middle = fit.midpoint(too_many);
            if self.bytes_after(applied - middle) <= bytes_max {
                fit = middle;
            } else {
                too_many = middle;
            }
        }
        fit
    }

    fn bytes_after(&self, index: Index) -> u64 {
        self.saver.log().bytes_after(index) + self.saver.bodies().bytes_in(index + 1..)
    }

    /// Returns how many entries to keep for members that are receiving a snapshot. Returns 0 if the
    /// disk is nearly full, because their snapshots are then cancelled.
    fn tail_for_snapshots(&self) -> u64 {
        let has_space = self.shared.writer.disk_space().free_bytes >= self.snapshots_free_min;
        if !has_space {
            return 0;
        }
        let from = self.shared.snapshot_transfers.kept_from();
        from.map_or(0, |from| self.applied.saturating_sub(from))
    }

    /// Returns how many entries to keep for the archive, and for the history of recent writes.
    fn tail_for_archive(&self) -> u64 {
        let Some(archived) = self.shared.unarchived.archived() else { return 0 };
        let bodies = os::folder_bytes(self.saver.bodies().refs().bodies.folder());
        let (log, space) = (
            self.saver.log().bytes_on_disk(),
            self.shared.writer.disk_space_without_undo().free_bytes,
        );
        // Also keep the last archived entry, with which the next leader verifies that its log
        // continues the archive.
        let unarchived = self.applied.saturating_sub(archived) + 1;
        match log + bodies {
            ..TAIL_BYTES => unarchived.max(TAIL_ENTRIES),
            bytes if log < unarchived::BYTES_MAX && bytes < space => unarchived,
            _ => 0,
        }
    }

    /// Like `tail_when_short`, but also keeps what the archive and snapshot receivers need. Used
    /// while no write has failed for lack of space.
    pub(in crate::node::writer) fn tail_keeping_archive(&self, is_full: bool) -> u64 {
        let archived = self.shared.unarchived.archived();
        let unarchived = archived.map_or(0, |index| self.applied.saturating_sub(index) + 1);
        self.tail_when_short(is_full).max(unarchived).max(self.tail_for_snapshots())
    }

    /// Like `tail`, for when disk space is low. The newest entries are kept, because a member that
    /// misses them would need a snapshot, for which it has no space either. Nothing is kept if the
    /// disk is full.
    pub(in crate::node::writer) fn tail_when_short(&self, is_full: bool) -> u64 {
        let needs = self.shared.consensus.replication.get();
        if !needs.has_others || is_full {
            return 0;
        }
        let recent = TAIL_BYTES_IDLE.min(self.shared.writer.disk_space().free_bytes / 4);
        self.entries_within(recent).max(self.missing_after(needs.held_by_live, u64::MAX))
    }
}
