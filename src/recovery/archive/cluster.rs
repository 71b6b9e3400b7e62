//! Connects the archiver (the thread that uploads the Raft log to a backup target) to its node.
//!
//! Only the leader may write to a target, so the archive and backup threads check their leadership
//! here before they write. In the other direction, `ArchiveProgress` keeps the node from compacting
//! log entries that an archive still needs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;

use super::source::LogSource;
use crate::common::os;
use crate::engine::files::lineage::Lineage;
use crate::node::{Fork, Handle, ReadError};
use crate::recovery::backends::BoxedReader;
use crate::replication::storage::Entry;

/// Timeout for a majority to confirm this node's leadership.
const CONFIRM_MAX: Duration = Duration::from_secs(10);

/// Access to the other nodes of the cluster. It is needed for targets whose catalogue (the list of
/// backups) is stored on the nodes.
pub trait Peers: Send + Sync {
    /// The Raft addresses of the other nodes.
    fn others(&self) -> Vec<String>;

    /// Sends a request to one node and returns its response.
    fn ask(&self, address: &str, question: &Value) -> Result<Value, String>;
}

/// The peers of a source that has none.
pub(crate) struct NoPeers;

impl Peers for NoPeers {
    fn others(&self) -> Vec<String> {
        Vec::new()
    }

    fn ask(&self, _: &str, _: &Value) -> Result<Value, String> {
        Err("there is no other node".to_owned())
    }
}

/// The reason why this node must not write to the target now.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum NotLeading {
    #[error("timed out waiting for a majority to confirm this node as leader")]
    Unconfirmed,
    #[error("this node is no longer the leader")]
    Deposed,
    /// The node lost its leadership and regained it in a later term.
    #[error("leadership changed meanwhile: another node may have taken a newer backup")]
    Interrupted,
}

/// Whether this node is the leader and is ready to write to the target.
pub(crate) fn is_ready_leader(node: &Handle) -> bool {
    // A backup taken before a restore finishes could replace the backup that the restore needs.
    node.is_leader() && node.is_caught_up() && !node.is_restoring()
}

/// Confirms leadership with a majority and returns the term.
pub(crate) fn confirm_lead(node: &Handle) -> Result<u64, NotLeading> {
    node.confirm_lead(CONFIRM_MAX).map_err(|error| match error {
        ReadError::TimedOut => NotLeading::Unconfirmed,
        _ => NotLeading::Deposed,
    })
}

impl LogSource for Handle {
    fn is_leader(&self) -> bool {
        Self::is_leader(self)
    }

    fn is_ready_leader(&self) -> bool {
        is_ready_leader(self)
    }

    fn leader_address(&self) -> Option<String> {
        self.cluster().leader().map(|leader| leader.raft_address.clone())
    }

    fn term(&self) -> u64 {
        Self::term(self)
    }

    fn confirm_lead(&self) -> Result<u64, NotLeading> {
        confirm_lead(self)
    }

    fn cluster_name(&self) -> String {
        Self::cluster_name(self)
    }

    fn takeover(&self) -> Option<(Fork, Vec<String>)> {
        Some((self.monitor().fork()?, self.monitor().replaced_timelines()))
    }

    fn wait_applied(&self, wait_max: Duration) -> Result<(), String> {
        Self::wait_applied(self, wait_max)
    }

    fn applied(&self) -> u64 {
        self.progress().1
    }

    fn applied_time(&self) -> i64 {
        Self::applied_time(self)
    }

    fn lineage(&self) -> (u64, Lineage) {
        Self::lineage(self)
    }

    fn is_current(&self) -> bool {
        self.damage().is_none()
    }

    fn is_empty(&self) -> bool {
        Self::is_empty(self) == Ok(true)
    }

    fn applied_entries(&self, from: u64, bytes_max: usize) -> Result<Vec<Entry>, String> {
        Self::applied_entries(self, from, bytes_max)
    }

    fn body(&self, sha256: &str) -> Option<BoxedReader> {
        Some(Box::new(self.body_file(sha256)?))
    }

    fn is_urgent_after(&self, archived: u64) -> bool {
        self.has_load_after(archived)
    }

    fn keep_log_after(&self, archived: u64) {
        Self::keep_log_after(self, archived);
    }
}

/// The index of the last archived entry, for each of the node's archives. Clones share the state.
#[derive(Clone)]
pub(crate) struct ArchiveProgress(Arc<Mutex<Vec<u64>>>);

impl ArchiveProgress {
    pub(crate) fn new(archives: usize) -> Self {
        Self(Arc::new(Mutex::new(vec![0; archives])))
    }

    /// Records that archive `number` has reached entry `archived`, and lets the node drop the
    /// entries that all archives have stored.
    pub(super) fn record(&self, number: usize, archived: u64, node: &dyn LogSource) {
        let mut all = os::lock(&self.0);
        all[number] = archived;
        node.keep_log_after(all.iter().copied().fold(archived, u64::min));
    }
}
