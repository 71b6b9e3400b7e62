//! Gives a mirror the changes of the entries that it lacks. `db::mirror` has the format.
//!
//! They come from the log, so a mirror costs the writer nothing, and the node remembers none.

use std::io::{Cursor, Read};

use super::Handle;
use crate::command::{Changes, Command, Work};
use crate::db::mirror::{Position, encode};
use crate::memory;
use crate::node::requests::{Backup, BackupError, Format};
use crate::raft::{EntryKind, Index};

/// Bytes of entries in one response.
const BYTES_AT_ONCE: usize = 1 << 20;

/// A response with steps.
pub(crate) struct Steps {
    pub(crate) has_changes: bool,
    pub(crate) length: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) source: Box<dyn Read + Send>,
}

impl Handle {
    fn position(&self, index: Index, chain: Option<u64>) -> Position {
        let cluster = crc32c::crc32c(self.cluster_name().as_bytes()).into();
        Position { cluster, index, chain: chain.unwrap_or_default() }
    }

    /// Starts a plain backup, and says where it stands.
    pub(crate) fn backup_for_mirror(&self) -> Result<(Backup, Position), BackupError> {
        self.refuse_damaged()?;
        let (backup, chain) =
            self.inner.backups.start(&self.inner.orders, &Format::Binary, false)?;
        let position = self.position(backup.id.index, chain);
        Ok((backup, position))
    }

    /// Returns `None` if the log does not lead from `from` to the database.
    pub(crate) fn steps_after(&self, from: Position) -> Option<Steps> {
        let disk = self.inner.board.writer.disk();
        let now = self.position(disk.applied.index, disk.chain);
        // What the log has lost of an idle time has changed nothing.
        let mut at =
            if (from.cluster, from.chain) == (now.cluster, now.chain) && disk.chain.is_some() {
                now
            } else {
                from
            };
        let (mut steps, mut body, mut has_changes) = (Vec::new(), None, false);
        let entries = match at.index < now.index {
            true => self.inner.log.entries(at.index + 1, memory::scaled(BYTES_AT_ONCE)).ok()?,
            false => Vec::new(),
        };
        for entry in entries.iter().take_while(|entry| entry.id.index <= now.index) {
            at.index = entry.id.index;
            let is_command = entry.kind == EntryKind::Command;
            let pages = match is_command.then(|| Command::decode(&entry.body)).transpose().ok()? {
                None | Some(Command { work: Work::Read, .. }) => continue,
                Some(Command { work: Work::Pages(pages), .. }) if pages.from == at.chain => pages,
                Some(_) => return None,
            };
            (at.chain, has_changes) = (pages.to, has_changes || pages.has_changes);
            let events = pages.event_bytes.unwrap_or(0);
            match pages.changes {
                Changes::Here(range) => {
                    let bytes = range.len().checked_sub(events.try_into().ok()?)?;
                    steps.extend(encode(&[at.index, at.chain, bytes as u64]));
                    steps.extend_from_slice(&entry.body[range][..bytes]);
                }
                Changes::InBody(sha256) => {
                    let file = self.open_body(&sha256)?;
                    let bytes = file.metadata().ok()?.len().checked_sub(events)?;
                    steps.extend(encode(&[at.index, at.chain, bytes]));
                    body = Some(file.take(bytes));
                    break;
                }
            }
        }
        if at.cluster != now.cluster || (at.index >= now.index && at != now) {
            return None;
        }
        let head = Cursor::new([encode(&[at.index, now.index]), steps].concat());
        let memory_bytes = head.get_ref().len() as u64;
        let length = memory_bytes + body.as_ref().map_or(0, std::io::Take::limit);
        let source: Box<dyn Read + Send> = match body {
            Some(body) => Box::new(head.chain(body)),
            None => Box::new(head),
        };
        Some(Steps {
            has_changes: has_changes || at.index < now.index,
            length,
            memory_bytes,
            source,
        })
    }
}
