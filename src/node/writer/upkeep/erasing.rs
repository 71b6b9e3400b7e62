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

use super::write_back::WriteBackSchedule;
use crate::common::settings::UndoLogCutoff;
use crate::engine::export::previous::Previous;
use crate::engine::run::fault::Fault;
use crate::node::obstacles::Obstacle;
use crate::node::unarchived::Unarchived;
use crate::node::writer::space::DiskSpace;
use crate::node::writer::store::Store;
use crate::replication::raft::Index;

/// How long an attempt waits for reads of the WAL. Writes are blocked meanwhile.
const READERS_TIMEOUT: Duration = Duration::from_millis(50);

impl From<Fault> for Obstacle {
    fn from(fault: Fault) -> Self {
        Self::Disk(fault.to_string())
    }
}

/// The progress of erasing up to one cutoff.
#[derive(Default)]
pub(super) struct Eraser {
    cutoff: Index,
    /// The last entry of the log segments that must be removed.
    sealed: Index,
    /// The entry at which the WAL was truncated.
    checkpointed: Option<Index>,
}

impl Eraser {
    /// Makes one attempt. The leader's archives have the entries up to `archived`, and this node's
    /// own still need `unarchived`.
    pub(super) fn erase(
        &mut self,
        store: &mut Store,
        space: &mut DiskSpace,
        write_back: &mut WriteBackSchedule,
        unarchived: &Unarchived,
        archived: Index,
    ) -> Result<(), Obstacle> {
        let cutoff = UndoLogCutoff::entry_in(&store.machine().applied_state().cluster_state());
        if self.cutoff != cutoff {
            *self = Self { cutoff, sealed: store.saver_mut().seal()?, checkpointed: None };
        }
        let erase_wal = || erase_wal(store, space, write_back, self.sealed);
        let checkpointed = self.checkpointed.map_or_else(erase_wal, Ok)?;
        self.checkpointed = Some(checkpointed);
        if store.machine().applied_state().restores.file > cutoff {
            return Err(Obstacle::Restored);
        }
        Previous::remove(store.machine().folder()).map_err(|error| Fault::unwritable(&error))?;
        if unarchived.archived().is_some_and(|own| own.max(archived) < self.sealed) {
            return Err(Obstacle::Unarchived);
        }
        unarchived.remove_up_to(self.sealed);
        store.saver_mut().compact(self.sealed);
        store.shrink_log()?;
        if store.saver().bodies().refs().has_peer_refs() {
            return Err(Obstacle::Upload);
        }
        // The checkpoint has written all events up to its entry into segments.
        if store.events().outbox().is_some_and(|outbox| outbox.has_segment_up_to(checkpointed)) {
            return Err(Obstacle::Undelivered);
        }
        Ok(())
    }
}

/// Returns the entry of the checkpoint, which is at least `sealed`.
fn erase_wal(
    store: &mut Store,
    space: &mut DiskSpace,
    write_back: &mut WriteBackSchedule,
    sealed: Index,
) -> Result<Index, Obstacle> {
    let applied = store.machine().applied().index;
    if applied < sealed {
        return Err(Obstacle::Behind);
    }
    write_back.finish(store, space);
    // `u64::MAX` keeps all entries in the log.
    let is_erased = store.checkpoint(u64::MAX, READERS_TIMEOUT)?
        && store.change(|machine, _| machine.stored_mut().erase_wal())?;
    if is_erased { Ok(applied) } else { Err(Obstacle::Reading) }
}
