//! Serves a mirror, which is a plain SQLite file that a client keeps up to date.
//!
//! The client first downloads a backup, then repeatedly requests the pages that later entries have
//! changed. Those come from the log, so they cost the writer thread nothing. The node keeps no
//! state for a mirror: the client sends its position, which consists of the cluster, a log index
//! and the chain checksum that identifies its pages. `engine::write::mirror` describes the format.

use std::sync::Arc;

use super::backups::Backups;
use super::entries::AppliedEntries;
use super::raft::RaftStatus;
use crate::common::memory;
use crate::engine::write::mirror::MirrorPosition;
use crate::engine::write::mirror_steps::MirrorSteps;
use crate::node::messages::NodeChannels;
use crate::node::requests::{Backup, BackupError, Format};
use crate::node::shared::SharedState;
use crate::replication::raft::Index;
use crate::replication::storage::{Entry, Reader};

/// Limit on the bytes of log entries that are read for one response.
const BYTES_PER_RESPONSE: usize = 1 << 20;

/// Supplies a mirror with its first backup, and then with the pages that have changed.
pub(crate) struct Mirrors {
    shared: Arc<SharedState>,
    /// Reads the Raft log.
    log: Reader,
    raft: Arc<RaftStatus>,
    backups: Arc<Backups>,
    entries: Arc<AppliedEntries>,
}

impl Mirrors {
    pub(super) fn new(
        channels: &NodeChannels,
        log: &Reader,
        raft: &Arc<RaftStatus>,
        backups: &Arc<Backups>,
        entries: &Arc<AppliedEntries>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            log: log.clone(),
            raft: Arc::clone(raft),
            backups: Arc::clone(backups),
            entries: Arc::clone(entries),
        }
    }

    /// Starts an uncompressed binary backup, and returns it with its position.
    pub(crate) fn first_backup(&self) -> Result<(Backup, MirrorPosition), BackupError> {
        let (backup, chain) = self.backups.start(None, &Format::Binary, false)?;
        let position = self.position(backup.id.index, chain);
        Ok((backup, position))
    }

    /// Returns the steps that follow `from`, or `None` if the log cannot bring a mirror from that
    /// position to the current database.
    pub(crate) fn steps_after(&self, from: MirrorPosition) -> Option<MirrorSteps> {
        let disk = self.shared.writer.disk();
        let now = self.position(disk.applied.index, disk.chain);
        // Equal chain checksums mean equal data, even if the entries in between have been
        // compacted.
        let is_same = (from.cluster, from.chain) == (now.cluster, now.chain);
        let mut reached = if is_same && disk.chain.is_some() { now } else { from };
        let entries = if reached.index < now.index {
            self.log.entries(reached.index + 1, memory::scaled(BYTES_PER_RESPONSE)).ok()?
        } else {
            Vec::new()
        };
        let count = entries.partition_point(|entry| entry.id.index <= now.index);
        let open_body = |_: &Entry, sha256: &str| self.entries.body_file(sha256);
        let steps =
            MirrorSteps::from_entries(&entries[..count], &mut reached, now.index, open_body)?;
        let leads_there =
            reached.cluster == now.cluster && (reached.index < now.index || reached == now);
        leads_there.then_some(steps)
    }

    fn position(&self, index: Index, chain: Option<u64>) -> MirrorPosition {
        let cluster = MirrorPosition::checksum_of(&self.raft.cluster_name());
        MirrorPosition { cluster, index, chain: chain.unwrap_or_default() }
    }
}
