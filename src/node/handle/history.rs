//! Reads the history of writes that `quorlite history` prints, which continues in the undo log
//! where the Raft log has been compacted.
//!
//! The history also finds the restore that an undo reverses, and the writes that the undo would
//! discard. The applied state records the latest restores. If release 0.7.0 has applied them, that
//! record is missing, and the same facts are read from the entries.

use std::sync::Arc;

use super::database::LocalDatabase;
use super::loads::UndoBasis;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::mark::Restores;
use crate::engine::history::later_writes::LaterWrites;
use crate::engine::history::{self, HistoryPage, LoggedStatement};
use crate::engine::undo_log::UndoError;
use crate::node::messages::NodeChannels;
use crate::node::shared::SharedState;
use crate::replication::raft::{EntryKind, Index};
use crate::replication::storage::{ReadError, Reader};

/// A page of the history ends after this many entries or statements, which bounds its memory.
const HISTORY_PAGE: usize = 100;

/// Limit on the pages of history that one count or search reads, which bounds its time. Beyond a
/// few thousand writes, the exact number affects no decision.
const COUNTED_PAGES_MAX: usize = 100;

/// The latest restores and the last change, as of one applied entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RestoreLog {
    /// The restores that are known from the record or from the history.
    pub(crate) known: Restores,
    recorded: Restores,
    /// The last entry that changed data.
    pub(crate) changed: Index,
    pub(crate) applied: Index,
}

impl RestoreLog {
    /// The condition for an undo that must not discard a write.
    pub(crate) fn if_unchanged(self) -> UndoBasis {
        UndoBasis { restores: self.recorded, changed: Some(self.changed) }
    }

    /// The condition for an undo that may discard later writes, but not a later restore.
    pub(crate) fn if_no_other_restore(self) -> UndoBasis {
        UndoBasis { restores: self.recorded, changed: None }
    }
}

/// Lists earlier writes and restores, from the Raft log and the undo log.
pub(crate) struct History {
    shared: Arc<SharedState>,
    /// Reads the Raft log.
    log: Reader,
    database: Arc<LocalDatabase>,
}

impl History {
    pub(super) fn new(
        channels: &NodeChannels,
        log: &Reader,
        database: &Arc<LocalDatabase>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            log: log.clone(),
            database: Arc::clone(database),
        }
    }

    /// Lists changes from entry `last` backwards. Also returns the index at which to continue, and
    /// whether the Raft log or the undo log may still have that entry.
    pub(crate) fn page(&self, last: Index) -> Result<HistoryPage, String> {
        let mut next = last.min(self.shared.writer.applied());
        let mut changes = Vec::new();
        let (undo_log, mut older) = (self.shared.writer.undo_log.get(), None);
        let forgotten = undo_log.limits().forgotten;
        for _ in 0..HISTORY_PAGE {
            if next <= forgotten {
                return Ok((changes, next, false));
            }
            match self.log.read(next) {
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

    /// Reads a bounded number of pages of the history, from entry `last` backwards.
    fn pages(&self, last: Index) -> impl Iterator<Item = HistoryPage> {
        let mut next = Some(last);
        let read = move || {
            let page = self.page(next.take()?).ok()?;
            next = page.2.then_some(page.1);
            Some(page)
        };
        std::iter::from_fn(read).take(COUNTED_PAGES_MAX)
    }

    /// Returns the sources in the current lineage (what the database was loaded from), if the state
    /// after `entry` is known to have had the same sources.
    pub(crate) fn sources_at(&self, entry: Index) -> Option<Lineage> {
        let (mut last, lineage) = self.database.lineage();
        let sources = Lineage { ancestors: lineage.sources().collect(), ..Lineage::default() };
        if sources.is_empty() {
            return None;
        }
        for _ in 0..COUNTED_PAGES_MAX {
            let (changes, next, has_more) = self.page(last).ok()?;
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

    /// Returns the latest restores as of the last applied entry.
    pub(crate) fn restore_log(&self) -> RestoreLog {
        let disk = self.shared.writer.disk();
        let (recorded, changed) = (disk.restores, disk.changed.index);
        let mut known = recorded;
        if known.file == 0 {
            for (changes, ..) in self.pages(changed) {
                let newest = |is_wanted: fn(&LoggedStatement) -> bool| {
                    changes.iter().find(|change| is_wanted(change)).map_or(0, |change| change.entry)
                };
                known.sql = known.sql.max(newest(|change| change.is_sql_restore));
                known.file = newest(LoggedStatement::is_load);
                if known.file > 0 {
                    break;
                }
            }
        }
        RestoreLog { known, recorded, changed, applied: disk.applied.index }
    }

    /// Counts the writes after the entry `restore`, up to the entry `changed`.
    pub(crate) fn writes_between(&self, restore: Index, changed: Index) -> LaterWrites {
        if changed == restore {
            return LaterWrites::NONE;
        }
        let mut writes = LaterWrites::default();
        for (changes, next, _) in self.pages(changed) {
            writes.add(&changes, restore);
            if next <= restore {
                // Something has changed the data, even if the history does not list it.
                writes.is_exact = writes.count > 0;
                break;
            }
        }
        writes
    }
}
