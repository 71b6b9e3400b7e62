//! Gives access to the local past of this node.

use std::io::Read;
use std::sync::Arc;

use super::Handle;
use crate::db::past::{LocalPast, PastError, PastPoint, UndoLog};
use crate::raft::Index;

impl Handle {
    pub(crate) fn undo_log(&self) -> Arc<UndoLog> {
        self.inner.shared.writer.undo_log.get()
    }

    /// Pins the last applied entry, as a backup does.
    pub(crate) fn past(&self) -> Result<LocalPast, PastError> {
        let log = self.undo_log();
        if !log.limits().is_on() {
            return Err(PastError::Off);
        }
        LocalPast::new(self.pin().map_err(PastError::Unavailable)?.snapshot, &log)
    }

    /// The oldest state, without a pin. `None` while nothing is recorded.
    pub(crate) fn past_reach(&self) -> Option<PastPoint> {
        self.undo_log().oldest()
    }

    /// See [`UndoLog::lend`].
    pub(crate) fn lend_past(
        &self,
        up_to: Index,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Vec<u8>, PastError> {
        let log = self.undo_log();
        if !log.has_written(up_to) {
            // A pin empties the writer's buffer.
            self.past()?.point(up_to)?;
        }
        log.lend(up_to, offset, bytes_max)
    }

    /// See [`UndoLog::adopt`].
    pub(crate) fn adopt_past(&self, from: &mut dyn Read) -> Result<PastPoint, PastError> {
        self.undo_log().adopt(from)
    }
}
