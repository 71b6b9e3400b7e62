//! Gives access to this node's undo log.
//!
//! The undo log stores the previous contents of changed pages, from which historical states are
//! reconstructed for time travel.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::backups::Backups;
use crate::common::os;
use crate::engine::undo_log::{UndoError, UndoLog, UndoPoint, UndoReader};
use crate::node::messages::NodeChannels;
use crate::node::shared::SharedState;
use crate::replication::raft::Index;

/// Opens earlier states of the database from the undo log, and copies that log between nodes.
pub(crate) struct TimeTravel {
    shared: Arc<SharedState>,
    /// The data directory.
    dir: PathBuf,
    backups: Arc<Backups>,
}

impl TimeTravel {
    pub(super) fn new(channels: &NodeChannels, dir: &Path, backups: &Arc<Backups>) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            dir: dir.to_owned(),
            backups: Arc::clone(backups),
        }
    }

    pub(crate) fn undo_log(&self) -> Arc<UndoLog> {
        self.shared.writer.undo_log.get()
    }

    /// Opens the historical states up to the last applied entry. This pins a snapshot, as a backup
    /// does.
    pub(crate) fn open(&self) -> Result<UndoReader, UndoError> {
        let log = self.undo_log();
        if !log.limits().is_on() {
            return Err(UndoError::Off);
        }
        let snapshot = self.backups.take_snapshot().map_err(UndoError::Unavailable)?.snapshot;
        if !log.has_written(snapshot.at().index) {
            let advice = self.shared.space.advice(&self.dir, os::MOVE_DATA);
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
            self.open()?.point(up_to)?;
        }
        log.lend(up_to, offset, bytes_max)
    }

    /// Adds older records that were copied from another node. See [`UndoLog::adopt`].
    pub(crate) fn import_undo_log(&self, from: &mut dyn Read) -> Result<UndoPoint, UndoError> {
        self.undo_log().adopt(from)
    }
}
