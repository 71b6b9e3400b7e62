//! Gives read access to the applied part of the Raft log.
//!
//! The callers are the archive (the copy of the log that is stored with the backups, for
//! point-in-time recovery) and change data capture (CDC).
//!
//! A load replaces the database and removes the earlier entries from the log. `node::unarchived`
//! keeps those that an archive still needs, and the methods here read them from there.

use std::sync::Arc;

use super::backups::Backups;
use crate::common::os::fs::File;
use crate::engine::export::snapshot::Content;
use crate::node::bodies::BodyRefs;
use crate::node::messages::NodeChannels;
use crate::node::shared::SharedState;
use crate::replication::command::Command;
use crate::replication::raft::Index;
use crate::replication::storage::outbox::Outbox;
use crate::replication::storage::{Entry, ReadError, Reader};

/// Supplies applied entries to the archives and to change data capture, and keeps those that they
/// still need.
pub struct AppliedEntries {
    shared: Arc<SharedState>,
    /// Reads the Raft log.
    log: Reader,
    body_refs: Arc<BodyRefs>,
    backups: Arc<Backups>,
}

impl AppliedEntries {
    pub(super) fn new(
        channels: &NodeChannels,
        log: &Reader,
        body_refs: &Arc<BodyRefs>,
        backups: &Arc<Backups>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            log: log.clone(),
            body_refs: Arc::clone(body_refs),
            backups: Arc::clone(backups),
        }
    }

    /// Returns consecutive applied entries with a total size of about `bytes_max`. They begin at
    /// `from`, or later if the node no longer has that entry. The list is empty if there are none.
    ///
    /// A change of users, settings or locks is replaced by an empty read, because it may hold
    /// secrets.
    pub fn read(&self, mut from: Index, bytes_max: usize) -> Result<Vec<Entry>, String> {
        let applied = self.shared.writer.applied();
        let mut entries = loop {
            match self.log.entries(from, bytes_max) {
                Ok(entries) => break entries,
                Err(ReadError::Absent { .. }) => break Vec::new(),
                Err(ReadError::Compacted { start }) => {
                    match self.shared.unarchived.saved_from(from, bytes_max) {
                        Some(entries) if entries[0].id.index <= start.index => break entries,
                        _ => from = start.index + 1,
                    }
                }
                Err(error) => return Err(error.to_string()),
            }
        };
        entries.retain(|entry| entry.id.index <= applied);
        for entry in &mut entries {
            if let Some(read) = entry.command().and_then(Command::redacted) {
                entry.body = read.into();
            }
        }
        Ok(entries)
    }

    pub(crate) fn body_file(&self, sha256: &str) -> Option<File> {
        let file = self.body_refs.path_of(sha256).and_then(|path| File::open(path).ok());
        file.or_else(|| self.shared.unarchived.saved_body(sha256))
    }

    /// Asks the node to keep the entries after `archived`, as far as its disk allows.
    pub fn keep_log_after(&self, archived: Index) {
        self.shared.unarchived.set_archived(archived);
    }

    /// At startup, recovers the unarchived entries that a load had removed from the log in an
    /// earlier run, or drops them. `archives` is the number of archives that need the log.
    pub(crate) fn recover_unarchived(&self, archives: usize) {
        self.shared.unarchived.recover(&self.body_refs.bodies, archives);
    }

    /// Sets the number of archives that need the log from now on.
    pub(crate) fn change_archives(&self, archives: usize) {
        self.shared.unarchived.change_archives(archives);
    }

    /// Whether an archive that ends at `archived` is missing entries that a load has removed from
    /// the log.
    pub(crate) fn has_load_after(&self, archived: Index) -> bool {
        self.shared.unarchived.last_saved().is_some_and(|last| last > archived)
    }

    /// The last entry that all of this node's archives have, or 0.
    pub(crate) fn archived_entry(&self) -> Index {
        self.shared.unarchived.archived().unwrap_or(0)
    }

    /// The undelivered change events, if the node captures changes.
    pub fn outbox(&self) -> Option<Arc<Outbox>> {
        self.shared.writer.outbox.get()
    }

    /// Returns a closure that tests whether the node captures changes. The closure does not keep
    /// the node alive.
    pub(crate) fn capture_probe(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let shared = Arc::downgrade(&self.shared);
        move || shared.upgrade().is_some_and(|shared| shared.writer.outbox.get().is_some())
    }

    /// Returns the snapshot of the database just after a recent load, if the node has pinned one
    /// for this archive. Each archive can take it once.
    pub(crate) fn take_loaded_for(&self, archive: usize) -> Option<Content> {
        Some(self.backups.content(self.shared.unarchived.take_loaded(archive)?))
    }

    /// Whether the node has pinned a loaded database for this archive.
    pub(crate) fn has_loaded_for(&self, archive: usize) -> bool {
        self.shared.unarchived.has_loaded(archive)
    }

    /// Releases the pinned databases up to entry `backed_up`, of which this archive has a backup.
    pub(crate) fn release_loaded_for(&self, archive: usize, backed_up: Index) {
        self.shared.unarchived.release_loaded(archive, backed_up);
    }

    /// The Raft log, including the entries that are not applied yet.
    pub(in crate::node) fn log(&self) -> &Reader {
        &self.log
    }
}
