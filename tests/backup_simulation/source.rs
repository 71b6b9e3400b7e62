//! Presents a simulated node, which has no Raft log, as the source of a target without an archive.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::files::fork::Fork;
use crate::engine::files::lineage::Lineage;
use crate::engine::running::ListedWork;
use crate::recovery::backup::error::BackupError;
use crate::recovery::source::{
    BackupSource, ClusterMember, DetachedBody, NotLeading, Source, SourceKind,
};
use crate::replication::storage::Entry;

/// What differs between the simulated nodes.
pub(super) trait NodeModel: Send + Sync {
    fn is_leader(&self) -> bool;
    fn confirm_lead(&self) -> Result<u64, NotLeading>;
    fn content_tag(&self) -> String;
    fn lineage(&self) -> Lineage;
    fn pin(&self) -> Result<BackupSource, BackupError>;

    fn replaced(&self) -> Vec<String> {
        Vec::new()
    }
}

pub(super) struct WithoutLog<M>(pub(super) M);

impl<M: NodeModel> Source for WithoutLog<M> {
    fn name(&self) -> String {
        (self as &dyn Source).position().cluster
    }

    fn may_write(&self) -> bool {
        self.0.is_leader()
    }

    fn term(&self) -> u64 {
        self.0.confirm_lead().unwrap_or(0)
    }

    fn confirm_lead(&self) -> Result<u64, NotLeading> {
        self.0.confirm_lead()
    }

    fn applied(&self) -> u64 {
        (self as &dyn Source).position().changed.index
    }

    fn applied_time(&self) -> i64 {
        0
    }

    fn lineage(&self) -> (u64, Lineage) {
        (0, self.0.lineage())
    }

    fn content_tag(&self) -> String {
        self.0.content_tag()
    }

    fn database_bytes(&self) -> Option<u64> {
        None
    }

    fn is_current(&self) -> bool {
        true
    }

    fn snapshot(self: Arc<Self>, _: Option<usize>) -> Result<BackupSource, String> {
        self.0.pin().map_err(|error| error.to_string())
    }

    fn applied_entries(&self, _: u64, _: usize) -> Result<Vec<Entry>, String> {
        Ok(Vec::new())
    }

    fn body(&self, _: &str) -> Option<DetachedBody> {
        None
    }

    fn is_urgent_after(&self, _: u64) -> bool {
        false
    }

    fn keep_log_after(&self, _: u64) {}

    fn kind(&self) -> SourceKind<'_> {
        SourceKind::Node(self)
    }
}

impl<M: NodeModel> ClusterMember for WithoutLog<M> {
    fn is_leader(&self) -> bool {
        self.0.is_leader()
    }

    fn leader_address(&self) -> Option<String> {
        None
    }

    fn is_sole_voter(&self) -> bool {
        false
    }

    fn wait_applied(&self, _: Duration) -> Result<(), String> {
        Ok(())
    }

    fn takeover(&self) -> Option<Fork> {
        None
    }

    fn replaced(&self) -> Vec<String> {
        self.0.replaced()
    }

    fn is_empty(&self) -> Result<bool, String> {
        Ok(false)
    }

    fn last_restore(&self) -> u64 {
        0
    }

    fn has_loaded(&self, _: usize) -> bool {
        false
    }

    fn release_loaded(&self, _: usize, _: u64) {}

    fn stop_for_lost_write(&self, _: u64, _: &Arc<String>) -> bool {
        false
    }

    fn data_dir(&self) -> Option<&Path> {
        None
    }

    fn begin_work(&self) -> Option<ListedWork> {
        None
    }
}
