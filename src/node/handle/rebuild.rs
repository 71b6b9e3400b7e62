//! Connects requests and backups to a rebuild of the database.
//!
//! A rebuild (`scrub::rebuild`) replaces a database that has unrecoverable pages with a newly built
//! file. The methods here let requests wait briefly for a rebuild instead of failing, let the
//! backup code postpone it, and load the resulting file.

use std::io::Read;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Handle;
use super::writes::replicate_body;
use crate::engine::files::lineage::Lineage;
use crate::node::loads::Replaces;
use crate::node::proposals::WriteOptions;
use crate::node::requests::{Accept, Allowance, LoadError};
use crate::node::undo_trimming::UndoTrimming;
use crate::replication::raft::EntryId;

/// The longest time for which a request waits for a rebuild. A small database is rebuilt in this
/// time, and clients rarely wait much longer.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(5);

const POLL_EVERY: Duration = Duration::from_millis(20);

/// The timeout for loading the rebuilt file. A writer that is stalled by a lost page installs even
/// a large file in this time.
const LOAD_WAIT_MAX: Duration = Duration::from_mins(10);

impl Handle {
    /// Sets whether the backups may still supply intact copies of the damaged pages. A rebuild
    /// waits while they may.
    pub(crate) fn expect_pages_from_backups(&self, is_expected: bool) {
        self.inner.shared.rebuild.edit().awaits_backups = is_expected;
    }

    /// Whether this node has lost specific, known pages that a restart would not recover.
    pub(in crate::node) fn may_rebuild(&self) -> bool {
        let readers = &self.inner.readers;
        !readers.unhealed().is_empty()
            && !readers.has_unlocated_damage()
            && !readers.has_bad_frame()
    }

    /// On a single node, waits briefly for a rebuild that is running or due. Returns true only if
    /// there was one and it has completed.
    pub(super) fn await_rebuild(&self, wait_max: Duration) -> bool {
        let shared = &self.inner.shared;
        let is_pending = || self.may_rebuild() || shared.rebuild.get().is_running;
        if !is_pending() || shared.consensus.replication.get().has_others {
            return false;
        }
        let until = Instant::now() + wait_max.min(REQUEST_WAIT_MAX);
        while is_pending() {
            if shared.rebuild.get().has_failed || shared.is_stopping() || Instant::now() > until {
                return false;
            }
            std::thread::sleep(POLL_EVERY);
        }
        true
    }

    /// Loads a database file, unless the log has an entry after `last`.
    pub(in crate::node) fn load_after(
        &self,
        last: EntryId,
        mut file: impl Read,
    ) -> Result<(), LoadError> {
        let staged = self.inner.loads.stage(&mut file, Accept::File, UndoTrimming::MayShorten)?;
        let mut staged = staged.ok_or_else(|| LoadError::BadFile("it is empty".to_owned()))?;
        staged.follows = Some(last);
        replicate_body(self, &staged).map_err(LoadError::Propose)?;
        let (work, origin) = (staged.work(Replaces::Anything), Lineage::default().to_string());
        let params = (Allowance::Reserve, Some(&Arc::new(staged)), &WriteOptions::default());
        let answer = self.propose(work, origin.as_bytes(), LOAD_WAIT_MAX, params);
        if answer.map_err(LoadError::Propose)?.outcomes.is_empty() {
            return Ok(());
        }
        Err(LoadError::BadFile("SQLite cannot open it".to_owned()))
    }
}
