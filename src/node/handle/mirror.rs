//! Serves a mirror, which is a plain SQLite file that a client keeps up to date.
//!
//! The client first downloads a backup, then repeatedly requests the pages that later entries have
//! changed. Those come from the log, so they cost the writer thread nothing. The node keeps no
//! state for a mirror: the client sends its position, which consists of the cluster, a log index
//! and the chain checksum that identifies its pages. `engine::write::mirror` describes the format.

use super::{Handle, backups};
use crate::common::memory;
use crate::engine::write::mirror::MirrorPosition;
use crate::engine::write::mirror_steps::MirrorSteps;
use crate::node::requests::{Backup, BackupError, Format};
use crate::replication::raft::Index;
use crate::replication::storage::Entry;

/// Limit on the bytes of log entries that are read for one response.
const BYTES_PER_RESPONSE: usize = 1 << 20;

impl MirrorSteps {
    /// Starts an uncompressed binary backup, and returns it with its position.
    pub(crate) fn first_backup(node: &Handle) -> Result<(Backup, MirrorPosition), BackupError> {
        let (backup, chain) = backups::start(node, None, &Format::Binary, false)?;
        let position = position(node, backup.id.index, chain);
        Ok((backup, position))
    }

    /// Returns the steps that follow `from`, or `None` if the log cannot bring a mirror from that
    /// position to the current database.
    pub(crate) fn after(node: &Handle, from: MirrorPosition) -> Option<Self> {
        let disk = node.inner.shared.writer.disk();
        let now = position(node, disk.applied.index, disk.chain);
        // Equal chain checksums mean equal data, even if the entries in between have been
        // compacted.
        let is_same = (from.cluster, from.chain) == (now.cluster, now.chain);
        let mut reached = if is_same && disk.chain.is_some() { now } else { from };
        let entries = if reached.index < now.index {
            node.inner.log.entries(reached.index + 1, memory::scaled(BYTES_PER_RESPONSE)).ok()?
        } else {
            Vec::new()
        };
        let count = entries.partition_point(|entry| entry.id.index <= now.index);
        let open_body = |_: &Entry, sha256: &str| node.body_file(sha256);
        let steps = Self::from_entries(&entries[..count], &mut reached, now.index, open_body)?;
        let leads_there =
            reached.cluster == now.cluster && (reached.index < now.index || reached == now);
        leads_there.then_some(steps)
    }
}

fn position(node: &Handle, index: Index, chain: Option<u64>) -> MirrorPosition {
    let cluster = MirrorPosition::checksum_of(&node.cluster_name());
    MirrorPosition { cluster, index, chain: chain.unwrap_or_default() }
}
