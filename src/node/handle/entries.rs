//! Gives read access to the applied part of the Raft log.
//!
//! The callers are the archive (the copy of the log that is stored with the backups, for
//! point-in-time recovery), the history of writes that `quorlite history` prints, and change data
//! capture (CDC). The history continues in the undo log where the Raft log has been compacted.
//!
//! A load replaces the database and removes the earlier entries from the log. `node::unarchived`
//! keeps those that an archive still needs, and the methods here read them from there.

use std::sync::Arc;

use super::{Handle, backups};
use crate::common::os::fs::File;
use crate::engine::export::snapshot::Content;
use crate::engine::files::lineage::Lineage;
use crate::engine::history::{self, HistoryPage};
use crate::engine::undo_log::UndoError;
use crate::replication::command::Command;
use crate::replication::raft::{EntryKind, Index};
use crate::replication::storage::outbox::Outbox;
use crate::replication::storage::{Entry, ReadError};

/// A page of the history ends after this many entries or statements, which bounds its memory.
const HISTORY_PAGE: usize = 100;

/// Limit on the pages of history that one count or search reads, which bounds its time. Beyond a
/// few thousand writes, the exact number affects no decision.
pub(super) const COUNTED_PAGES_MAX: usize = 100;

impl Handle {
    /// Returns consecutive applied entries with a total size of about `bytes_max`. They begin at
    /// `from`, or later if the node no longer has that entry. The list is empty if there are none.
    ///
    /// A change of users, settings or locks is replaced by an empty read, because it may hold
    /// secrets.
    pub fn applied_entries(&self, mut from: Index, bytes_max: usize) -> Result<Vec<Entry>, String> {
        let applied = self.inner.shared.writer.applied();
        let mut entries = loop {
            match self.inner.log.entries(from, bytes_max) {
                Ok(entries) => break entries,
                Err(ReadError::Absent { .. }) => break Vec::new(),
                Err(ReadError::Compacted { start }) => {
                    match self.inner.shared.unarchived.saved_from(from, bytes_max) {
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
        let file =
            self.inner.loads.body_refs.path_of(sha256).and_then(|path| File::open(path).ok());
        file.or_else(|| self.inner.shared.unarchived.saved_body(sha256))
    }

    /// Asks the node to keep the entries after `archived`, as far as its disk allows.
    pub fn keep_log_after(&self, archived: Index) {
        self.inner.shared.unarchived.set_archived(archived);
    }

    /// At startup, recovers the unarchived entries that a load had removed from the log in an
    /// earlier run, or drops them. `archives` is the number of archives that need the log.
    pub(crate) fn recover_unarchived(&self, archives: usize) {
        self.inner.shared.unarchived.recover(&self.inner.loads.body_refs.bodies, archives);
    }

    /// Sets the number of archives that need the log from now on.
    pub(crate) fn change_archives(&self, archives: usize) {
        self.inner.shared.unarchived.change_archives(archives);
    }

    /// Whether an archive that ends at `archived` is missing entries that a load has removed from
    /// the log.
    pub(crate) fn has_load_after(&self, archived: Index) -> bool {
        self.inner.shared.unarchived.last_saved().is_some_and(|last| last > archived)
    }

    /// The undelivered change events, if the node captures changes.
    pub fn outbox(&self) -> Option<Arc<Outbox>> {
        self.inner.shared.writer.outbox.get()
    }

    /// Returns a closure that tests whether the node captures changes. The closure does not keep
    /// the node alive.
    pub(crate) fn capture_probe(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let shared = Arc::downgrade(&self.inner.shared);
        move || shared.upgrade().is_some_and(|shared| shared.writer.outbox.get().is_some())
    }

    /// The current Raft term.
    pub fn term(&self) -> u64 {
        self.inner.shared.consensus.with_raft(|view| view.term)
    }

    /// Returns the last applied index, and the lineage of the database (the terms and loads that
    /// produced it) after that entry.
    pub(crate) fn lineage(&self) -> (Index, Lineage) {
        let disk = self.inner.shared.writer.disk();
        (disk.applied.index, Lineage::split(&disk.membership).0.up_to(disk.changed))
    }

    /// Returns the snapshot of the database just after a recent load, if the node has pinned one
    /// for this archive. Each archive can take it once.
    pub(crate) fn take_loaded_for(&self, archive: usize) -> Option<Content> {
        Some(backups::content(self, self.inner.shared.unarchived.take_loaded(archive)?))
    }

    /// Returns the sources in the current lineage (what the database was loaded from), if the state
    /// after `entry` is known to have had the same sources.
    pub(crate) fn sources_at(&self, entry: Index) -> Option<Lineage> {
        let (mut last, lineage) = self.lineage();
        let sources = Lineage { ancestors: lineage.sources().collect(), ..Lineage::default() };
        if sources.is_empty() {
            return None;
        }
        for _ in 0..COUNTED_PAGES_MAX {
            let (changes, next, has_more) = self.history_page(last).ok()?;
            if let Some(load) = changes.iter().find(|change| change.is_load()) {
                return (load.entry <= entry).then_some(sources);
            }
            if next <= entry || !has_more {
                return (next <= entry).then_some(sources);
            }
            last = next;
        }
        None
    }

    /// Lists changes from entry `last` backwards. Also returns the index at which to continue, and
    /// whether the Raft log or the undo log may still have that entry.
    pub(crate) fn history_page(&self, last: Index) -> Result<HistoryPage, String> {
        let mut next = last.min(self.inner.shared.writer.applied());
        let mut changes = Vec::new();
        let (undo_log, mut older) = (self.undo_log(), None);
        let forgotten = undo_log.limits().forgotten;
        for _ in 0..HISTORY_PAGE {
            if next <= forgotten {
                return Ok((changes, next, false));
            }
            match self.inner.log.read(next) {
                Ok(entry) if entry.kind != EntryKind::Command => {}
                Ok(entry) => changes.extend(history::newest_first(next, &entry.body)),
                Err(ReadError::Compacted { .. }) if undo_log.is_unwritten_at(next) => {
                    return Ok((changes, 0, false));
                }
                Err(ReadError::Compacted { .. }) => {
                    match older.get_or_insert_with(|| undo_log.changes(next)).next() {
                        Some(Ok(listed)) => changes.extend(listed),
                        Some(Err(error @ UndoError::Unavailable(_))) => {
                            return Err(error.to_string());
                        }
                        Some(Err(_)) | None => return Ok((changes, next, false)),
                    }
                }
                Err(error) => return Err(error.to_string()),
            }
            next -= 1;
            if changes.len() >= HISTORY_PAGE {
                break;
            }
        }
        Ok((changes, next, true))
    }
}
