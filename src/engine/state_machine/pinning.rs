//! Pins snapshots of the last applied entry, for backups, historical states and corruption scans.

use crate::engine::cache::{UnflushedPins, WriteBackCache};
use crate::engine::check::scrub::Slice;
use crate::engine::export::snapshot::{OpenSnapshots, Snapshot, SnapshotConnection};
use crate::engine::files::mark::AppliedState;
use crate::engine::files::page_sums::PageSums;
use crate::engine::run::fault::Fault;
use crate::engine::undo_log::recorder::UndoRecorder;

/// Pins snapshots and can do nothing else, so it may be used while a statement runs in the draft.
pub struct SnapshotSource<'m> {
    cache: &'m WriteBackCache,
    pins: &'m mut UnflushedPins,
    sums: &'m PageSums,
    undo: &'m mut UndoRecorder,
    state: &'m AppliedState,
    open: &'m OpenSnapshots,
}

impl<'m> SnapshotSource<'m> {
    pub(super) fn new(
        cache: &'m WriteBackCache,
        pins: &'m mut UnflushedPins,
        sums: &'m PageSums,
        undo: &'m mut UndoRecorder,
        state: &'m AppliedState,
        open: &'m OpenSnapshots,
    ) -> Self {
        Self { cache, pins, sums, undo, state, open }
    }

    /// Opens a snapshot at the last applied entry, without waiting for a flush or a checkpoint.
    pub fn take_snapshot(&mut self, connection: SnapshotConnection) -> Result<Snapshot, Fault> {
        // Historical states are built from a snapshot and the undo log, so write out the pending
        // undo records.
        self.undo.end_block();
        Ok(self.pin_version(connection))
    }

    /// Like `take_snapshot`, but for one slice of a corruption scan.
    pub fn take_slice(&mut self, connection: SnapshotConnection) -> Result<Slice, Fault> {
        Ok(Slice::new(self.pin_version(connection), self.sums.clone()))
    }

    fn pin_version(&mut self, connection: SnapshotConnection) -> Snapshot {
        let version = self.pins.pin(self.cache.version());
        connection.pin_version(version, self.state.clone(), self.open)
    }
}
