//! Finds the restore that an undo reverses, and keeps the undo from discarding anything that its
//! user has not been told about.
//!
//! The applied state records the latest restores. If release 0.7.0 has applied them, that record is
//! missing, and the same facts are read from the entries in the history.

use std::sync::Arc;
use std::time::Duration;

use super::Handle;
use super::entries::COUNTED_PAGES_MAX;
use crate::common::os;
use crate::engine::files::mark::Restores;
use crate::engine::history::later_writes::LaterWrites;
use crate::engine::history::{HistoryPage, LoggedStatement};
use crate::node::loads::StagedBody;
use crate::node::proposals::UndoBasis;
use crate::node::requests::{Allowance, Answer, LoadError, ProposeError};
use crate::replication::raft::Index;

/// How long an undo waits for the entries at the end of the log to be applied, before it looks
/// again.
const RETRY_AFTER: Duration = Duration::from_millis(5);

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

impl Handle {
    /// Returns the last entry that is recorded to have replaced the whole database, or 0.
    pub(crate) fn last_load(&self) -> Index {
        self.inner.shared.writer.disk().restores.file
    }

    /// Returns the last entry that is recorded to have restored a file or SQL text, or 0.
    pub(crate) fn last_restore(&self) -> Index {
        self.inner.shared.writer.disk().restores.latest()
    }

    /// Whether no entry has ever changed the database. A load then keeps no previous database.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.inner.shared.writer.disk().changed.index == 0
    }

    /// Returns the latest restores as of the last applied entry.
    pub(crate) fn restore_log(&self) -> RestoreLog {
        let disk = self.inner.shared.writer.disk();
        let (recorded, changed) = (disk.restores, disk.changed.index);
        let mut known = recorded;
        if known.file == 0 {
            for (changes, ..) in self.history_pages(changed) {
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
        for (changes, next, _) in self.history_pages(changed) {
            writes.add(&changes, restore);
            if next <= restore {
                // Something has changed the data, even if the history does not list it.
                writes.is_exact = writes.count > 0;
                break;
            }
        }
        writes
    }

    /// Reads a bounded number of pages of the history, from entry `last` backwards.
    fn history_pages(&self, last: Index) -> impl Iterator<Item = HistoryPage> {
        let mut next = Some(last);
        let read = move || {
            let page = self.history_page(next.take()?).ok()?;
            next = page.2.then_some(page.1);
            Some(page)
        };
        std::iter::from_fn(read).take(COUNTED_PAGES_MAX)
    }

    /// Calls `propose` for the load of `staged`, provided that `basis` still holds. If no write may
    /// be lost, the entry must directly follow the applied entry at which that was checked. Entries
    /// that change no data, such as the renewal of a lock, then only cause another attempt.
    pub(super) fn propose_undo(
        &self,
        basis: UndoBasis,
        staged: StagedBody,
        wait_max: Duration,
        propose: &dyn Fn(&Arc<StagedBody>) -> Result<Answer, ProposeError>,
    ) -> Result<Answer, LoadError> {
        let (shared, began, mut staged) = (&self.inner.shared, os::now(), Arc::new(staged));
        shared.admit_bytes(0, Allowance::Usual).map_err(LoadError::Propose)?;
        loop {
            let disk = shared.writer.disk();
            let is_written = basis.changed.is_some_and(|changed| changed != disk.changed.index);
            if is_written || disk.restores != basis.restores {
                return Err(LoadError::Overtaken);
            }
            // A refused proposal has released its reference.
            if let Some(staged) = Arc::get_mut(&mut staged) {
                staged.follows = basis.changed.and(Some(disk.applied));
            }
            match propose(&staged) {
                Err(ProposeError::LogHasGrown) if os::since(began) < wait_max => {
                    std::thread::sleep(RETRY_AFTER);
                }
                answer => return answer.map_err(LoadError::Propose),
            }
        }
    }
}
