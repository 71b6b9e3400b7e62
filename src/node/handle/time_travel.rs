//! Gives access to this node's undo log, and lets other threads request disk space from the writer
//! thread.
//!
//! The undo log stores the previous contents of changed pages, from which historical states are
//! reconstructed for time travel. It competes with other files for disk space, so the
//! `SpaceManager` implementation, through which other work requests free space, is here too.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use super::{Handle, HandleInner};
use crate::common::os::{self, SpaceManager, UndoTrimming};
use crate::engine::undo_log::{UndoError, UndoLog, UndoPoint, UndoReader};
use crate::node::messages::WriterMessage;
use crate::replication::raft::Index;

/// How long other work waits for the writer thread to free disk space. The wait is limited because
/// the writer may be running a long statement.
const FREE_SPACE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Temporary files must leave `-disk-free-min` divided by this number free for small writes.
const CLAIMED_SHARE: u64 = 8;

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
            let advice = os::space_advice(self.folder(), os::MOVE_DATA);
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

impl HandleInner {
    fn is_on_writer(&self) -> bool {
        os::thread_id() == self.shared.writer.thread.get()
    }
}

impl SpaceManager for HandleInner {
    fn reclaim_space(&self, needed: u64, undo_policy: UndoTrimming) {
        let (reply, done) = oneshot::channel();
        if self
            .writer
            .send(WriterMessage::FreeDiskSpace { needed, undo_use: undo_policy, reply })
            .is_ok()
        {
            done.recv_timeout(FREE_SPACE_WAIT_MAX).ok();
        }
    }

    fn undo_log_bytes(&self) -> u64 {
        self.shared.writer.undo_log.get().bytes()
    }

    fn undo_log_advice(&self) -> Option<String> {
        self.shared.writer.undo_log.get().shortening_advice()
    }

    fn claimed_bytes(&self) -> u64 {
        if self.is_on_writer() {
            return 0;
        }
        let writer = &self.shared.writer;
        writer
            .claimed_bytes
            .get()
            .saturating_add(writer.disk_space().free_bytes_min / CLAIMED_SHARE)
    }
}
