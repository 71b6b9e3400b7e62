//! Erases deleted data from this node's database files and Raft log, for `quorlite history
//! --forget`.
//!
//! The leader has already cleared the unused space of the pages, and has then set a cutoff in the
//! cluster state, which has deleted the undo log. It now asks each member repeatedly, and each
//! attempt continues with these steps:
//!
//! 1. Start a new log segment, so that the older segments can be removed whole.
//! 2. Make a checkpoint that covers those segments, and truncate the WAL.
//! 3. Delete the database from before the last restore.
//! 4. Once the archives have their entries, remove the older segments and their detached bodies.
//! 5. Wait until the change events of those entries are delivered, which deletes them.
//!
//! Each step is safe to interrupt. Progress is kept only in memory, so a restarted node begins
//! again.

use std::time::Duration;

use super::Writer;
use crate::common::os;
use crate::common::settings::UndoLogCutoff;
use crate::engine::export::previous::Previous;
use crate::engine::run::fault::Fault;
use crate::node::obstacles::{Erasure, Obstacle};
use crate::replication::raft::Index;
use crate::replication::storage::LogError;

/// How long an attempt waits for reads of the WAL. Writes are blocked meanwhile.
const READERS_TIMEOUT: Duration = Duration::from_millis(50);

impl From<Fault> for Obstacle {
    fn from(fault: Fault) -> Self {
        Self::Disk(fault.to_string())
    }
}

impl Writer {
    /// Makes one attempt. The leader's archives have the entries up to `archived`.
    pub(super) fn erase(&mut self, archived: Index) -> Result<(), Obstacle> {
        let cutoff = UndoLogCutoff::entry_in(&self.machine.applied_state().cluster_state());
        if self.erasure.cutoff != cutoff {
            let sealed = self.seal_log()?;
            self.erasure = Erasure { cutoff, sealed, checkpointed: None };
        }
        let sealed = self.erasure.sealed;
        let checkpointed = self.erasure.checkpointed.map_or_else(|| self.erase_wal(sealed), Ok)?;
        self.erasure.checkpointed = Some(checkpointed);
        if self.machine.applied_state().restores.file > cutoff {
            return Err(Obstacle::Restored);
        }
        Previous::remove(self.machine.folder()).map_err(|error| Fault::unwritable(&error))?;
        if self.shared.unarchived.archived().is_some_and(|own| own.max(archived) < sealed) {
            return Err(Obstacle::Unarchived);
        }
        self.shared.unarchived.remove_up_to(sealed);
        self.saver().compact(sealed);
        self.shrink_log()?;
        if self.saver().bodies.body_refs.has_peer_refs() {
            return Err(Obstacle::Upload);
        }
        // The checkpoint has written all events up to its entry into segments.
        if self.outbox.as_ref().is_some_and(|outbox| outbox.has_segment_up_to(checkpointed)) {
            return Err(Obstacle::Undelivered);
        }
        Ok(())
    }

    /// Returns the last entry before the new segment.
    fn seal_log(&self) -> Result<Index, Fault> {
        let mut saver = self.saver();
        match saver.log.seal() {
            Ok(true) => Ok(saver.log.last().index),
            Ok(false) | Err(LogError::Full { .. }) => {
                Err(Fault::disk_full("no free space for a new segment of the Raft log"))
            }
            Err(error) => os::die_of_disk(&error.to_string()),
        }
    }

    /// Returns the entry of the checkpoint, which is at least `sealed`.
    fn erase_wal(&mut self, sealed: Index) -> Result<Index, Obstacle> {
        let applied = self.machine.applied().index;
        if applied < sealed {
            return Err(Obstacle::Behind);
        }
        // `collect_written_back` handles the result.
        self.machine.stored_mut().finish_write_back().ok();
        self.collect_written_back();
        // `u64::MAX` keeps all entries in the log.
        let is_erased =
            self.checkpoint(u64::MAX, READERS_TIMEOUT)? && self.machine.stored_mut().erase_wal()?;
        if is_erased { Ok(applied) } else { Err(Obstacle::Reading) }
    }
}
