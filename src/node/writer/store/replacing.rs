//! Replaces the whole database with another file: a loaded one, or the leader's snapshot.

use std::path::Path;

use super::Store;
use crate::engine::export::snapshot;
use crate::engine::files::mark::AppliedState;
use crate::engine::run::fault::Fault;
use crate::engine::state_machine::StateMachine;
use crate::engine::write::drafting::Drafter;
use crate::replication::raft::{EntryId, Index};

/// The result of a load. The inner error means that the file is unusable.
type Replaced<E> = Result<Result<(), E>, Fault>;

impl Store {
    /// Lets `replace` turn the detached body of entry `index` into the database. After a success,
    /// the caller must call `after_load`.
    pub(in crate::node::writer) fn load<E>(
        &mut self,
        index: Index,
        sha256: &str,
        replace: impl FnOnce(&mut StateMachine, &mut Drafter, &Path) -> Replaced<E>,
    ) -> Replaced<E> {
        self.events.save()?;
        let file = self.saver.bodies_mut().consume(sha256, index)?;
        let replaced = self.change(|machine, drafter| replace(machine, drafter, file.path()));
        self.saver.bodies_mut().end_use(sha256, &file, matches!(replaced, Ok(Ok(()))));
        replaced
    }

    /// Compacts the log up to the load in entry `id`. The checkpoint record is at that entry, so
    /// earlier entries are not needed here.
    ///
    /// Entries that an archive still needs are saved first, and the loaded database is pinned
    /// for each archive's next backup.
    pub(in crate::node::writer) fn after_load(&mut self, id: EntryId) {
        let (unarchived, disk) = (&self.shared.unarchived, self.shared.writer.disk_space());
        // Leave half of the free space for the writes that follow.
        let space = disk.free_bytes.saturating_sub(disk.free_bytes_min) / 2;
        let bodies = &self.saver.bodies().refs().bodies;
        unarchived.save(&self.saver.log().reader(), id.index, bodies, space);
        if unarchived.archived().is_some() {
            for archive in unarchived.archives() {
                let connection = snapshot::connect(&self.machine.readers().path());
                let mut source = self.machine.snapshot_source();
                match connection.and_then(|connection| source.take_snapshot(connection)) {
                    Ok(snapshot) => unarchived.set_loaded(archive, snapshot),
                    Err(fault) => {
                        log::warn!("cannot pin the loaded database for a backup: {fault}");
                    }
                }
            }
        }
        self.compact(id, 0);
        self.saver.finish_removing();
        // Any known damage was in the old file.
        self.shared.set_damage(None);
    }

    /// Makes the leader's snapshot the database, and keeps the log, which must contain the
    /// snapshot's last entry.
    pub(in crate::node::writer) fn install_keeping_log(
        &mut self,
        file: &Path,
        state: AppliedState,
    ) -> Result<(), Fault> {
        self.events.save()?;
        self.change(|machine, drafter| machine.install(file, state, drafter))
    }

    /// Makes the leader's snapshot the database, before the log restarts after it. Nothing is saved
    /// meanwhile, because later appends must not reach the log before it is reset.
    pub(in crate::node::writer) fn install_before_log(
        &mut self,
        file: &Path,
        state: AppliedState,
    ) -> Result<(), Fault> {
        self.events.save()?;
        self.machine.install(file, state, &mut self.drafter)
    }

    /// Records and publishes that the installed snapshot is the last checkpoint.
    pub(in crate::node::writer) fn after_install(&mut self, has_new_log: bool) {
        self.thresholds.record_snapshot(self.machine.applied());
        if has_new_log { self.record_log_size() } else { self.publish_state() }
    }
}
