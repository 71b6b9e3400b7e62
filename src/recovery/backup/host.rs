//! The node operations that an automatic backup needs: leadership checks and snapshots of the
//! database. They form a trait so that simulations can replace the node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::error::BackupError;
use super::stage::BackupSource;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::DataVersion;
use crate::engine::running::{ListedWork, WorkClient, WorkKind};
use crate::node::Handle;
use crate::recovery::archive::{self, NotLeading};
use crate::recovery::restore::LiveState;

/// How long to wait for a new leader to apply the entries of its predecessor.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(10);

pub(super) trait BackupHost: Send {
    /// Whether this node is the leader and is ready to take backups.
    fn is_due(&self) -> bool;

    /// Confirms leadership with a majority and returns the term.
    fn confirm_lead(&self) -> Result<u64, NotLeading>;

    /// Returns a closure with which another thread can check whether this node still considers
    /// itself the leader in `term`.
    fn watch_lead(&self, _term: u64) -> Box<dyn Fn() -> bool + Send + Sync> {
        Box::new(|| true)
    }

    /// Registers a backup in the node's list of running work.
    fn begin_work(&self) -> Option<ListedWork> {
        None
    }

    /// The names that the cluster had before its takeovers (manual failovers), and the names of the
    /// losing sides.
    fn replaced(&self) -> Vec<String> {
        Vec::new()
    }

    /// The time of the last takeover in milliseconds since 1970, or 0.
    fn taken_over_at(&self) -> u64 {
        0
    }

    /// Stops the node from serving, for as long as `reason` lives, because its archive has a write
    /// of `term` that it has lost. Returns whether the node stops.
    fn stop_for_lost_write(&self, _term: u64, _reason: &Arc<String>) -> bool {
        false
    }

    fn is_sole_voter(&self) -> bool {
        false
    }

    fn data_dir(&self) -> Option<&Path> {
        None
    }

    /// The tag that a backup taken now would have: equal tags mean equal content.
    fn content_tag(&self) -> String;

    /// Waits briefly until the entries committed by earlier leaders are applied.
    fn catch_up(&self) {}

    /// The lineage of the database, which records the states that it descends from.
    fn lineage(&self) -> Lineage;

    /// Identifies the current state of the data.
    fn position(&self) -> DataVersion {
        DataVersion::from_tag(&self.content_tag(), &self.lineage()).unwrap_or_default()
    }

    /// Whether the database has no tables or other schema objects.
    fn is_empty(&self) -> Result<bool, BackupError>;

    /// The uncompressed size that a backup taken now would have, if it is known.
    fn database_bytes(&self) -> Option<u64> {
        None
    }

    /// Whether the database is known to be damaged.
    fn is_damaged(&self) -> bool;

    /// Pins a snapshot of the database without blocking writes. After a load (a replacement of the
    /// whole database), the archive with the number `archive` gets the state right after that load
    /// instead.
    fn pin(&self, archive: Option<usize>) -> Result<BackupSource, BackupError>;
}

impl BackupHost for Handle {
    fn begin_work(&self) -> Option<ListedWork> {
        let client = WorkClient { is_node: true, ..WorkClient::default() };
        Some(self.running().begin(WorkKind::Backup, client))
    }

    fn is_due(&self) -> bool {
        archive::is_ready_leader(self)
    }

    fn confirm_lead(&self) -> Result<u64, NotLeading> {
        archive::confirm_lead(self)
    }

    fn watch_lead(&self, term: u64) -> Box<dyn Fn() -> bool + Send + Sync> {
        let node = self.clone();
        Box::new(move || node.is_leader() && node.term() == term)
    }

    fn replaced(&self) -> Vec<String> {
        self.monitor().replaced_timelines()
    }

    fn taken_over_at(&self) -> u64 {
        self.monitor().fork().map_or(0, |fork| fork.unix_ms.unsigned_abs())
    }

    fn stop_for_lost_write(&self, term: u64, reason: &Arc<String>) -> bool {
        // With `peers.json`, the operator has given up the writes that no survivor had.
        let stops = term >= self.recovery_term();
        if stops {
            self.report_rollback(reason);
        }
        stops
    }

    fn is_sole_voter(&self) -> bool {
        Self::is_sole_voter(self)
    }

    fn data_dir(&self) -> Option<&Path> {
        Some(self.folder())
    }

    fn content_tag(&self) -> String {
        Self::content_tag(self)
    }

    fn catch_up(&self) {
        // Ignore a timeout: a damaged database applies no entries, and needs a backup all the more.
        self.wait_applied(APPLY_WAIT_MAX).ok();
    }

    fn lineage(&self) -> Lineage {
        Self::lineage(self).1
    }

    fn is_empty(&self) -> Result<bool, BackupError> {
        Self::is_empty(self).map_err(BackupError::Node)
    }

    fn database_bytes(&self) -> Option<u64> {
        Self::database_bytes(self)
    }

    fn is_damaged(&self) -> bool {
        self.damage().is_some()
    }

    fn pin(&self, archive: Option<usize>) -> Result<BackupSource, BackupError> {
        if self.await_inherited(APPLY_WAIT_MAX).is_err() {
            let reason = "this leader has not applied all acknowledged writes: see quorlite doctor";
            return Err(BackupError::Node(self.damage().unwrap_or_else(|| reason.to_owned())));
        }
        let loaded = archive.and_then(|archive| self.take_loaded_for(archive));
        loaded
            .map_or_else(|| Self::take_snapshot(self), Ok)
            .map(BackupSource::Snapshot)
            .map_err(BackupError::Node)
    }
}

/// What a cluster knows about itself, apart from any target.
pub(super) fn live_state(host: &dyn BackupHost) -> LiveState {
    LiveState { version: host.position(), timeline: None, replaces: host.replaced() }
}
