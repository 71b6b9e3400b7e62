//! Lets other threads request disk space from the writer thread.
//!
//! The writer can free space by shrinking the WAL and the Raft log and, for some kinds of work, by
//! trimming the undo log. Code that needs space reaches it through the node's `SpaceSource`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use super::messages::WriterMessage;
use super::shared::SharedState;
use crate::common::os::{self, SpaceManager, SpaceNeed};
use crate::replication::storage::space_claim::SpaceClaim;

/// How long other work waits for the writer thread to free disk space. The wait is limited because
/// the writer may be running a long statement.
const FREE_SPACE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Temporary files must leave `-disk-free-min` divided by this number free for small writes.
const CLAIMED_SHARE: u64 = 8;

/// Manages the free space on the disk of the data directory, for as long as it exists.
pub(super) struct NodeSpaceManager {
    writer: Sender<WriterMessage>,
    shared: Arc<SharedState>,
    _claim: SpaceClaim,
}

impl NodeSpaceManager {
    /// Attaches a manager to the node's `SpaceSource`. `dir` is the data directory.
    pub(super) fn attach(
        dir: &Path,
        writer: Sender<WriterMessage>,
        shared: &Arc<SharedState>,
    ) -> Arc<Self> {
        let claimant = Arc::clone(shared);
        let claim = SpaceClaim::new(dir, move || claimed_bytes(&claimant));
        let manager = Arc::new(Self { writer, shared: Arc::clone(shared), _claim: claim });
        shared.space.attach(dir, Arc::<Self>::downgrade(&manager));
        manager
    }
}

impl SpaceManager for NodeSpaceManager {
    fn reclaim(&self, needed: u64, need: SpaceNeed) {
        let (reply, done) = oneshot::channel();
        let request = WriterMessage::FreeDiskSpace { needed, undo_use: need.into(), reply };
        if self.writer.send(request).is_ok() {
            done.recv_timeout(FREE_SPACE_WAIT_MAX).ok();
        }
    }

    fn expendable_bytes(&self) -> u64 {
        self.shared.writer.undo_log.get().bytes()
    }

    fn advice(&self) -> Option<String> {
        self.shared.writer.undo_log.get().shortening_advice()
    }
}

/// The free bytes that the calling thread must leave for writes.
fn claimed_bytes(shared: &SharedState) -> u64 {
    let writer = &shared.writer;
    if os::thread_id() == writer.thread.get() {
        return 0;
    }
    writer.claimed_bytes.get().saturating_add(writer.disk_space().free_bytes_min / CLAIMED_SHARE)
}
