//! Limits how much of the disk the undo log (the old pages kept for time travel) may grow into.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::DiskSpace;
use super::policy::SpaceUsage;
use super::usage::reclaimable_bytes;
use crate::common::os;
use crate::engine::files::mark::AppliedState;
use crate::node::shared::SharedState;
use crate::node::writer::store::Store;
use crate::replication::raft::{EntryId, Index};

/// The undo log does not grow into the space for this many copies of the database. That is enough
/// for most reverts.
const HEADROOM_COPIES: u64 = 4;

/// The undo log also leaves this much space, which is the margin that backups require by default.
const HEADROOM_MARGIN_BYTES: u64 = 64 << 20;

/// Trims the undo log after each change, so that it leaves space for writes, backups and reverts.
pub(in crate::node::writer) struct UndoBudget {
    /// The size that the undo log's ordinary records (all but the newest large changes) reached
    /// while the disk had enough space. They may keep this size.
    quota: Option<u64>,
    dir: PathBuf,
    shared: Arc<SharedState>,
}

/// The position of the database before some entries are applied.
#[derive(Clone, Copy)]
pub(in crate::node::writer) struct UndoStart {
    /// The last entry that had changed data.
    changed: EntryId,
    /// The first of the entries, if the undo log should be able to record it.
    first: Option<Index>,
}

impl From<&AppliedState> for UndoStart {
    fn from(state: &AppliedState) -> Self {
        Self { changed: state.changed, first: state.has_chain().then_some(state.applied.index + 1) }
    }
}

impl UndoBudget {
    pub(in crate::node::writer) fn new(dir: &Path, shared: Arc<SharedState>) -> Self {
        Self { quota: None, dir: dir.to_owned(), shared }
    }

    /// Enforces the limits after the entries since `start`. If the undo log could not keep a
    /// change, publishes that, which must happen before the change's caller gets its response.
    pub(in crate::node::writer) fn enforce(
        &mut self,
        store: &Store,
        space: &DiskSpace,
        start: UndoStart,
    ) {
        self.shared.writer.claimed_bytes.set(0);
        if store.machine().applied_state().changed == start.changed {
            return;
        }
        // Skip the limits during the startup replay, because those entries were already given their
        // space.
        if self.shared.has_applied_all() {
            self.keep_headroom(store, space);
            if !space.has_ample_space() {
                self.keep_floor(store, space.floor());
            }
        }
        if let (Some(oldest), Some(first)) = (store.machine().undo_log().oldest(), start.first)
            && oldest.entry >= first
        {
            let last = self.shared.writer.last_unrecorded.swap(oldest.entry, Ordering::AcqRel);
            // Log a persistent error only once.
            if last < start.changed.index.max(1) {
                log::warn!("the undo log could not keep a write, and now begins after {oldest}");
            }
        }
    }

    /// Keeps the undo log from growing into the space that backups and reverts need: new records
    /// then replace the oldest ordinary ones. The undo log does not shrink if something else takes
    /// that space.
    fn keep_headroom(&mut self, store: &Store, space: &DiskSpace) {
        let undo_log = store.machine().undo_log();
        let ordinary = undo_log.ordinary_bytes();
        // Start one segment below the current size. Otherwise each short run of the node would add
        // to the undo log.
        let at_start = || ordinary.saturating_sub(undo_log.limits().segment_bytes());
        let mut quota = self.quota.unwrap_or_else(at_start).min(ordinary);
        if undo_log.replaceable_bytes(quota) > 0 {
            let margin = os::margin(&self.dir, HEADROOM_MARGIN_BYTES);
            let for_work = HEADROOM_COPIES * store.machine().sizes().database_bytes() + margin;
            let headroom = space.free_bytes_min().saturating_add(for_work);
            let usage = SpaceUsage::long_term(store, &self.dir);
            quota = quota.max(usage.undo_quota(ordinary, headroom));
            undo_log.free_space(undo_log.replaceable_bytes(quota));
        }
        self.quota = Some(quota);
    }

    /// Trims the undo log if it has taken space that the log and the WAL need.
    fn keep_floor(&self, store: &Store, floor: u64) {
        let quick = SpaceUsage::quick(store);
        if quick.undo > 0 && quick.shortfall(floor) > reclaimable_bytes(store) {
            let due = SpaceUsage::long_term(store, &self.dir).undo_to_trim(floor);
            store.machine().undo_log().free_space(due);
        }
    }
}
