//! Records which log entries were the latest restores, so that `undo` knows what it reverses.
//!
//! Each node updates the record as it applies an entry. The record is part of the applied state
//! (`AppliedState`), so it survives a restart, travels with a snapshot, and outlives the log.
//! Release 0.7.0 drops the record whenever it writes that state, so a record is never out of date,
//! but it may be missing.

use serde::{Deserialize, Serialize};

use super::mark::AppliedState;
use crate::engine::history::is_sql_restore;
use crate::engine::write::changes::ChainChecksum;
use crate::replication::raft::Index;

/// The entries of the latest restore of each kind. 0 means that none is recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restores {
    /// A file replaced the database, for example a backup or the state at a point in time.
    pub(crate) file: Index,
    /// SQL text changed the database, for example a dump or a restore of tables.
    pub(crate) sql: Index,
}

impl Restores {
    pub(crate) fn latest(self) -> Index {
        self.file.max(self.sql)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.latest() == 0
    }
}

impl AppliedState {
    /// Whether the last change was a load, which begins a new checksum chain.
    pub(in crate::engine) fn is_freshly_loaded(&self) -> bool {
        self.changed.index > 0 && self.chain == Some(ChainChecksum::begun_by(self.changed).0)
    }

    /// Records the last change if it was a load.
    pub(in crate::engine) fn record_if_loaded(&mut self) {
        if self.is_freshly_loaded() {
            self.restores.file = self.changed.index;
        }
    }

    /// Records the page entry that was just applied, whose encoding is `body`, if it is a restore.
    pub(in crate::engine) fn record_if_sql_restore(&mut self, body: &[u8]) {
        if self.changed == self.applied && is_sql_restore(body) {
            self.restores.sql = self.applied.index;
        }
    }
}
