//! Turns log entries into the steps that bring a mirror up to date, in the format of `mirror`.

use std::io::{Cursor, Read};

use super::mirror::{MirrorPosition, encode};
use crate::common::os::fs::File;
use crate::replication::command::{Changes, Command, Work};
use crate::replication::raft::{EntryKind, Index};
use crate::replication::storage::Entry;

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
