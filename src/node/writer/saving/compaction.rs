//! Removes old entries from the Raft log, together with their detached bodies (large payloads that
//! are stored as separate files). `store::retention` decides how many entries to keep.

use super::{LogSaver, or_die};
use crate::common::os;
use crate::engine::run::fault::Fault;
use crate::node::messages::ConsensusEvent;
use crate::replication::raft::{EntryId, Index};
use crate::replication::storage::LogError;

impl LogSaver {
    /// Restarts the log after `last`, once the leader's snapshot has been installed. The call can be
    /// repeated after `LogError::Full`.
    pub(in crate::node::writer) fn restart_after(&mut self, last: EntryId) -> Result<(), LogError> {
        // Save the snapshot's term in the same write, so that no later write is left to fail.
        let (append, _) = self.installed.as_mut().expect("`save` has returned a snapshot");
        if let Some(hard_state) = &append.hard_state {
            self.log.set_hard_state(hard_state);
        }
        self.log.reset(last)?;
        append.hard_state = None;
        while let Some(new) = self.pending.pop_up_to(Index::MAX) {
            let reason = "this node fell too far behind the leader to learn the outcome";
            new.give_up(&self.shared, reason);
        }
        self.commit = last.index;
        self.bodies.forget_from(0);
        Ok(())
    }

    /// Drops the entries up to `last` and their bodies. A checkpoint must already cover them.
    pub(in crate::node::writer) fn compact(&mut self, last: Index) {
        self.compact_in_background(last);
        self.finish_removing();
    }

    pub(in crate::node::writer) fn finish_removing(&mut self) {
        or_die(self.log.finish_removing());
    }

    /// Like `compact`, but does not wait until the segment files are removed.
    pub(in crate::node::writer) fn compact_in_background(&mut self, last: Index) {
        let start = self.log.start();
        let index = last.max(start.index);
        let term = self.log.term_at(index).unwrap_or(start.term);
        or_die(self.log.compact_in_background(EntryId { term, index }));
        let start = self.log.start();
        self.events.send(ConsensusEvent::Compacted { start });
        self.bodies.forget_up_to(start.index);
    }

    /// Returns the disk space of compacted entries to the file system.
    pub(in crate::node::writer) fn give_back(&mut self) -> Result<(), Fault> {
        match self.log.give_back() {
            Ok(()) => Ok(()),
            Err(error @ LogError::Full { .. }) => Err(Fault::disk_full(&error.to_string())),
            Err(error) => os::die_of_disk(&error.to_string()),
        }
    }

    /// Starts a new segment, so that the older ones can be removed whole. Returns their last entry.
    pub(in crate::node::writer) fn seal(&mut self) -> Result<Index, Fault> {
        match self.log.seal() {
            Ok(true) => Ok(self.log.last().index),
            Ok(false) | Err(LogError::Full { .. }) => {
                Err(Fault::disk_full("no free space for a new segment of the Raft log"))
            }
            Err(error) => os::die_of_disk(&error.to_string()),
        }
    }

    /// Returns the bytes that the log occupies on disk, including its bodies.
    pub(in crate::node::writer) fn bytes(&self) -> u64 {
        self.log.bytes_on_disk() + self.bodies.bytes_in(..)
    }
}
