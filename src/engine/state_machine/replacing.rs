//! Replaces the database with another file: an upload that a log entry refers to, or a snapshot
//! from another node. The leader's draft is built on the old file, so it is discarded.

use std::path::Path;
use std::time::Duration;

use super::StateMachine;
use crate::engine::check::load::LoadError;
use crate::engine::files::mark::AppliedState;
use crate::engine::files::replace::{self, ReplaceError};
use crate::engine::run::fault::Fault;
use crate::engine::write::changes::ChainChecksum;
use crate::engine::write::drafting::Drafter;
use crate::replication::command::Stamp;
use crate::replication::command::sender::WriteSender;
use crate::replication::raft::EntryId;

/// How long the checkpoint before a replacement waits for readers. If it cannot finish, the old
/// database is kept for `quorlite undo` together with its WAL. A longer wait would stall writes.
const UNDO_TIMEOUT: Duration = Duration::from_millis(50);

impl StateMachine {
    /// Replaces the database with `file`. The inner error means that every node rejects the file.
    ///
    /// # Errors
    /// A local fault. The old database is still in place, unless the fault needs a restart.
    ///
    /// # Panics
    /// As for [`Self::skip`].
    pub fn replace(
        &mut self,
        id: EntryId,
        stamp: Stamp,
        file: &Path,
        drafter: &mut Drafter,
    ) -> Result<Result<(), String>, Fault> {
        let after = self.state.clone().after_change(id, stamp);
        self.replace_next(after, stamp, file, &WriteSender::default(), drafter)
    }

    /// Like `replace`, but accepts the applied state `after` the entry, which must be the next one.
    pub(crate) fn replace_next(
        &mut self,
        after: AppliedState,
        stamp: Stamp,
        file: &Path,
        sender: &WriteSender,
        drafter: &mut Drafter,
    ) -> Result<Result<(), String>, Fault> {
        let id = after.applied;
        self.assert_follows(id, 1);
        let replaced = self.replace_as(after, file, sender, drafter)?;
        if replaced.is_err() {
            self.advance(id, Some(stamp), false);
        }
        Ok(replaced.map_err(|error| error.to_string()))
    }

    /// Like `replace`, for an entry that may lie any number of entries ahead. A rejected file
    /// leaves the position in the log unchanged.
    pub(crate) fn replace_as(
        &mut self,
        mut after: AppliedState,
        file: &Path,
        sender: &WriteSender,
        drafter: &mut Drafter,
    ) -> Result<Result<(), LoadError>, Fault> {
        // All nodes now have identical files, so a new checksum chain can start.
        after.chain = Some(ChainChecksum::begun_by(after.applied).0);
        after.record_if_loaded();
        let old = self.checkpoint(UNDO_TIMEOUT)?;
        if after.applied.index == self.state.applied.index + 1 {
            self.undo.record_load(&self.stored.base().cache, file, &after, sender);
        }
        let replaced = self.stored.replace(Some(&old), file, after.clone());
        if replaced.is_err() && self.undo.is_on() {
            self.align_undo_log();
        }
        match replaced {
            Ok(path) => self.switch_to(&path, after, drafter).map(Ok),
            Err(ReplaceError::Unusable(error)) => Ok(Err(error)),
            Err(error) => Err(error.fault()),
        }
    }

    /// Installs a snapshot of another node's database and deletes the outdated local one.
    ///
    /// # Errors
    /// Unless the fault needs a restart, the old database is in place and the caller may retry.
    pub fn install(
        &mut self,
        file: &Path,
        state: AppliedState,
        drafter: &mut Drafter,
    ) -> Result<(), Fault> {
        self.stored.cut_write_back()?;
        // Save the undo log, which stays valid if the snapshot is a repair at the same entry.
        self.undo.flush();
        let replaced = self.stored.replace(None, file, state.clone());
        let path = replaced.map_err(|error| {
            let fault = error.fault();
            Fault {
                needs_restart: fault.needs_restart || !replace::abandon(self.stored.marked()),
                ..fault
            }
        })?;
        self.switch_to(&path, state, drafter)
    }

    /// Switches to the file that the checkpoint record now refers to.
    pub(super) fn switch_to(
        &mut self,
        path: &Path,
        state: AppliedState,
        drafter: &mut Drafter,
    ) -> Result<(), Fault> {
        self.state = state;
        drafter.discard();
        self.stored.reopen(&self.state, |base| {
            self.readers.switch_to(path, Some(base.cache.clone()));
        })?;
        self.sizes.switch_to(self.stored.base().cache.clone(), self.stored.marked().database());
        self.align_undo_log();
        self.readers.set_foreign_keys(self.state.settings.foreign_keys);
        Ok(())
    }
}
