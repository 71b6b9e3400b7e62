//! Presents a node to the backups as their source.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::common::os::SpaceSource;
use crate::engine::files::fork::Fork;
use crate::engine::files::lineage::Lineage;
use crate::engine::running::{ListedWork, WorkClient, WorkKind};
use crate::node::{Handle, ReadError};
use crate::recovery::source::{
    BackupSource, ClusterMember, DetachedBody, NotLeading, Source, SourceKind,
};
use crate::replication::storage::Entry;

/// Timeout for a majority to confirm this node's leadership.
const CONFIRM_MAX: Duration = Duration::from_secs(10);

/// How long to wait for a new leader to apply the entries of its predecessor.
pub(super) const APPLY_WAIT_MAX: Duration = Duration::from_secs(10);

impl Source for Handle {
    fn name(&self) -> String {
        self.raft().cluster_name()
    }

    fn may_write(&self) -> bool {
        // A backup taken before a restore finishes could replace the backup that the restore needs.
        self.raft().is_leader() && self.raft().is_caught_up() && !self.health().is_restoring()
    }

    fn term(&self) -> u64 {
        self.raft().term()
    }

    fn confirm_lead(&self) -> Result<u64, NotLeading> {
        self.leadership().confirm_lead(CONFIRM_MAX).map_err(|error| match error {
            ReadError::TimedOut => NotLeading::Unconfirmed,
            _ => NotLeading::Deposed,
        })
    }

    fn applied(&self) -> u64 {
        self.raft().progress().1
    }

    fn applied_time(&self) -> i64 {
        self.database().applied_time()
    }

    fn lineage(&self) -> (u64, Lineage) {
        self.database().lineage()
    }

    fn content_tag(&self) -> String {
        self.backups().content_tag()
    }

    fn database_bytes(&self) -> Option<u64> {
        self.database().bytes()
    }

    fn is_current(&self) -> bool {
        self.health().damage().is_none()
    }

    fn snapshot(self: Arc<Self>, archive: Option<usize>) -> Result<BackupSource, String> {
        if self.leadership().await_inherited(APPLY_WAIT_MAX).is_err() {
            let reason = "this leader has not applied all acknowledged writes: see quorlite doctor";
            return Err(self.health().damage().unwrap_or_else(|| reason.to_owned()));
        }
        let loaded = archive.and_then(|archive| self.entries().take_loaded_for(archive));
        loaded.map_or_else(|| self.backups().take_snapshot(), Ok).map(BackupSource::Snapshot)
    }

    fn applied_entries(&self, from: u64, bytes_max: usize) -> Result<Vec<Entry>, String> {
        self.entries().read(from, bytes_max)
    }

    fn body(&self, sha256: &str) -> Option<DetachedBody> {
        Some(DetachedBody::Plain(Box::new(self.entries().body_file(sha256)?)))
    }

    fn is_urgent_after(&self, archived: u64) -> bool {
        self.entries().has_load_after(archived)
    }

    fn keep_log_after(&self, archived: u64) {
        self.entries().keep_log_after(archived);
    }

    fn kind(&self) -> SourceKind<'_> {
        SourceKind::Node(self)
    }
}

impl ClusterMember for Handle {
    fn is_leader(&self) -> bool {
        self.raft().is_leader()
    }

    fn leader_address(&self) -> Option<String> {
        self.raft().cluster().leader().map(|leader| leader.raft_address.clone())
    }

    fn is_sole_voter(&self) -> bool {
        self.raft().is_sole_voter()
    }

    fn wait_applied(&self, wait_max: Duration) -> Result<(), String> {
        self.raft().wait_applied(wait_max)
    }

    fn takeover(&self) -> Option<Fork> {
        self.monitor().fork()
    }

    fn replaced(&self) -> Vec<String> {
        self.monitor().replaced_timelines()
    }

    fn is_empty(&self) -> Result<bool, String> {
        self.database().is_empty()
    }

    fn last_restore(&self) -> u64 {
        self.database().last_restore()
    }

    fn has_loaded(&self, archive: usize) -> bool {
        self.entries().has_loaded_for(archive)
    }

    fn release_loaded(&self, archive: usize, backed_up: u64) {
        self.entries().release_loaded_for(archive, backed_up);
    }

    fn stop_for_lost_write(&self, term: u64, reason: &Arc<String>) -> bool {
        // With `peers.json`, the operator has given up the writes that no survivor had.
        let stops = term >= self.raft().recovery_term();
        if stops {
            self.health().report_rollback(reason);
        }
        stops
    }

    fn data_dir(&self) -> Option<&Path> {
        Some(self.folder())
    }

    fn space_source(&self) -> SpaceSource {
        self.disk().space().clone()
    }

    fn begin_work(&self) -> Option<ListedWork> {
        let client = WorkClient { is_node: true, ..WorkClient::default() };
        Some(self.work().running().begin(WorkKind::Backup, client))
    }
}
