//! Gives access to this node's undo log, which stores the previous contents of changed pages, and
//! from which historical states are reconstructed for time travel.

use std::io::Read;
use std::sync::Arc;

use super::Handle;
use crate::common::os;
use crate::engine::undo_log::{UndoError, UndoLog, UndoPoint, UndoReader};
use crate::replication::raft::Index;

impl Handle {
    pub(crate) fn undo_log(&self) -> Arc<UndoLog> {
        self.inner.shared.writer.undo_log.get()
    }

    /// Opens the historical states up to the last applied entry. This pins a snapshot, as a backup
    /// does.
    pub(crate) fn time_travel(&self) -> Result<UndoReader, UndoError> {
        let log = self.undo_log();
        if !log.limits().is_on() {
            return Err(UndoError::Off);
        }
        let snapshot = self.take_snapshot().map_err(UndoError::Unavailable)?.snapshot;
        if !log.has_written(snapshot.at().index) {
            let advice = self.space().advice(self.folder(), os::MOVE_DATA);
            let reason =
                format!("the disk has no free space for the newest part of the undo log. {advice}");
            return Err(UndoError::Unavailable(reason));
        }
        UndoReader::new(snapshot, &log)
    }

    /// Returns the oldest state that the undo log can reach, without pinning a snapshot. `None`
    /// while nothing is recorded.
    pub(crate) fn oldest_undo_point(&self) -> Option<UndoPoint> {
        self.undo_log().oldest()
    }

    /// Reads part of the undo log for another node to copy. See [`UndoLog::lend`].
    pub(crate) fn export_undo_log(
        &self,
        up_to: Index,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Vec<u8>, UndoError> {
        let log = self.undo_log();
        if !log.has_written(up_to) {
            // Pinning a snapshot makes the writer flush its buffered undo records.
            self.time_travel()?.point(up_to)?;
        }
        log.lend(up_to, offset, bytes_max)
    }

    /// Adds older records that were copied from another node. See [`UndoLog::adopt`].
    pub(crate) fn import_undo_log(&self, from: &mut dyn Read) -> Result<UndoPoint, UndoError> {
        self.undo_log().adopt(from)
    }
}
