//! What the archives of a node need beyond their source: the other nodes, and each other's progress.

use std::sync::{Arc, Mutex};

use serde_json::Value;

use crate::common::os;
use crate::recovery::source::Source;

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

/// The index of the last archived entry, for each of the node's archives. Clones share the state.
#[derive(Clone)]
pub(crate) struct ArchiveProgress(Arc<Mutex<Vec<u64>>>);

impl ArchiveProgress {
    pub(crate) fn new(archives: usize) -> Self {
        Self(Arc::new(Mutex::new(vec![0; archives])))
    }

    /// Records that archive `number` has reached entry `archived`, and lets the node drop the
    /// entries that all archives have stored.
    pub(super) fn record(&self, number: usize, archived: u64, node: &dyn Source) {
        let mut all = os::lock(&self.0);
        all[number] = archived;
        node.keep_log_after(all.iter().copied().fold(archived, u64::min));
    }
}
