//! Serves a mirror, which is a plain SQLite file that a client keeps up to date.
//!
//! The client first downloads a backup, then repeatedly requests the pages that later entries have
//! changed. Those come from the log, so they cost the writer thread nothing. The node keeps no
//! state for a mirror: the client sends its position, which consists of the cluster, a log index
//! and the chain checksum that identifies its pages. `engine::write::mirror` describes the format.

use std::io::{Cursor, Read};

use super::{Handle, backups};
use crate::common::memory;
use crate::common::os::fs::File;
use crate::engine::write::mirror::{MirrorPosition, encode};
use crate::node::requests::{Backup, BackupError, Format};
use crate::replication::command::{Changes, Command, Work};
use crate::replication::raft::{EntryKind, Index};
use crate::replication::storage::Entry;

/// Limit on the bytes of log entries that are read for one response.
const BYTES_PER_RESPONSE: usize = 1 << 20;

/// A response to a mirror. Each step holds the pages that one entry has changed.
pub(crate) struct MirrorSteps {
    /// Whether the steps change data, or further applied entries follow them.
    pub(crate) has_changes: bool,
    /// The size of the response in bytes.
    pub(crate) length: u64,
    /// The bytes of the response that are held in memory. The rest is streamed from a file.
    pub(crate) memory_bytes: u64,
    pub(crate) source: Box<dyn Read + Send>,
}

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

    /// Encodes the `entries` that follow `reached`, up to the first one with a detached body, and
    /// advances `reached` past them. `applied` is the source's last entry. Returns `None` if an entry
    /// cannot be applied as pages.
    pub(crate) fn from_entries(
        entries: &[Entry],
        reached: &mut MirrorPosition,
        applied: Index,
        mut open_body: impl FnMut(&Entry, &str) -> Option<File>,
    ) -> Option<Self> {
        let (mut steps, mut body, mut has_changes) = (Vec::new(), None, false);
        for entry in entries {
            reached.index = entry.id.index;
            if entry.kind != EntryKind::Command {
                continue;
            }
            let pages = match Command::decode(&entry.body).ok()?.work {
                Work::Read | Work::State(_) => continue,
                Work::Pages(pages) if pages.from == reached.chain => pages,
                _ => return None,
            };
            (reached.chain, has_changes) = (pages.to, has_changes || pages.has_changes);
            let events = pages.event_bytes.unwrap_or(0);
            match pages.changes {
                Changes::Here(range) => {
                    let bytes = range.len().checked_sub(events.try_into().ok()?)?;
                    steps.extend(encode(&[reached.index, reached.chain, bytes as u64]));
                    steps.extend_from_slice(&entry.body[range][..bytes]);
                }
                Changes::InBody(sha256) => {
                    let file = open_body(entry, &sha256)?;
                    let bytes = file.metadata().ok()?.len().checked_sub(events)?;
                    steps.extend(encode(&[reached.index, reached.chain, bytes]));
                    body = Some(file.take(bytes));
                    break;
                }
            }
        }
        let head = Cursor::new([encode(&[reached.index, applied]), steps].concat());
        let memory_bytes = head.get_ref().len() as u64;
        let length = memory_bytes + body.as_ref().map_or(0, std::io::Take::limit);
        let source: Box<dyn Read + Send> = match body {
            Some(body) => Box::new(head.chain(body)),
            None => Box::new(head),
        };
        has_changes |= reached.index < applied;
        Some(Self { has_changes, length, memory_bytes, source })
    }
}

fn position(node: &Handle, index: Index, chain: Option<u64>) -> MirrorPosition {
    let cluster = MirrorPosition::checksum_of(&node.cluster_name());
    MirrorPosition { cluster, index, chain: chain.unwrap_or_default() }
}
