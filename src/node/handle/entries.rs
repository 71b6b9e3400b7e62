//! Gives the applied part of the log to the archive, the history, CDC and mirrors.
//!
//! A mirror reads only the log, so it costs the writer nothing, and the node remembers none.
//! `db::mirror` has the format.

use std::fs::File;
use std::io::{Cursor, Read};
use std::sync::Arc;

use serde_json::Value;

use super::{Handle, backups};
use crate::command::{Changes, Command, Work, history};
use crate::db::lineage::Lineage;
use crate::db::mirror::{Position, encode};
use crate::memory;
use crate::node::requests::{Backup, BackupError, Content, Format};
use crate::raft::{EntryKind, Index};
use crate::storage::outbox::Outbox;
use crate::storage::{Entry, ReadError};

/// A page of the history ends after this many entries or statements, which bounds its memory.
const HISTORY_PAGE: usize = 100;

/// Bytes of entries in one response.
const BYTES_AT_ONCE: usize = 1 << 20;

impl Handle {
    /// Returns consecutive applied entries of about `bytes_max` bytes. They begin at `from`, or
    /// later if the node no longer has that entry. Empty if it has none.
    pub fn applied_entries(&self, mut from: Index, bytes_max: usize) -> Result<Vec<Entry>, String> {
        let applied = self.inner.board.writer.applied();
        let mut entries = loop {
            match self.inner.log.entries(from, bytes_max) {
                Ok(entries) => break entries,
                Err(ReadError::Absent { .. }) => break Vec::new(),
                Err(ReadError::Compacted { start }) => {
                    match self.inner.board.unarchived.saved_from(from, bytes_max) {
                        Some(entries) if entries[0].id.index <= start.index => break entries,
                        _ => from = start.index + 1,
                    }
                }
                Err(error) => return Err(error.to_string()),
            }
        };
        entries.retain(|entry| entry.id.index <= applied);
        Ok(entries)
    }

    /// Opens the detached body of an entry, if the node still has it.
    pub fn open_body(&self, sha256: &str) -> Option<File> {
        let file = self.inner.loads.claims.path_of(sha256).and_then(|path| File::open(path).ok());
        file.or_else(|| self.inner.board.unarchived.saved_body(sha256))
    }

    /// Asks the node to keep the entries after `archived`, as far as its disk allows.
    pub fn keep_log_after(&self, archived: Index) {
        self.inner.board.unarchived.set_archived(archived);
    }

    /// Takes over the entries that a load had cut off the log before the start, or drops them.
    pub(crate) fn recover_unarchived(&self, archives: usize) {
        self.inner.board.unarchived.recover(&self.inner.loads.claims.bodies, archives);
    }

    /// Says how many archives need the log from now on.
    pub(crate) fn change_archives(&self, archives: usize) {
        self.inner.board.unarchived.change_archives(archives);
    }

    /// Whether an archive that ends at `archived` lacks entries that a load has cut off the log.
    pub(crate) fn has_load_after(&self, archived: Index) -> bool {
        self.inner.board.unarchived.last_saved().is_some_and(|last| last > archived)
    }

    /// The undelivered change events, if the node captures changes.
    pub fn outbox(&self) -> Option<Arc<Outbox>> {
        self.inner.outbox.clone()
    }

    /// The current Raft term.
    pub fn term(&self) -> u64 {
        self.inner.board.consensus.with_raft(|view| view.term)
    }

    /// The last applied entry, and the lineage of the database after it.
    pub(crate) fn lineage(&self) -> (Index, Lineage) {
        let disk = self.inner.board.writer.disk();
        (disk.applied.index, Lineage::split(&disk.membership).0.up_to(disk.changed))
    }

    /// Takes the database as a recent load left it, if the node has pinned one for this archive.
    pub(crate) fn take_loaded_for(&self, archive: usize) -> Option<Content> {
        Some(backups::content(self, self.inner.board.unarchived.take_loaded(archive)?))
    }

    /// Lists changes from entry `last` backwards. Also returns the entry to continue at, and
    /// whether the log still has it.
    pub fn history(&self, last: Index) -> Result<(Vec<Value>, Index, bool), String> {
        let mut next = last.min(self.inner.board.writer.applied());
        let mut changes = Vec::new();
        for _ in 0..HISTORY_PAGE {
            match self.inner.log.read(next) {
                Ok(entry) if entry.kind != EntryKind::Command => {}
                Ok(entry) => changes.extend(history::changes(next, &entry.body)),
                Err(ReadError::Compacted { .. }) => return Ok((changes, next, false)),
                Err(error) => return Err(error.to_string()),
            }
            next -= 1;
            if changes.len() >= HISTORY_PAGE {
                break;
            }
        }
        Ok((changes, next, true))
    }
}

/// A response with steps.
pub(crate) struct Steps {
    pub(crate) has_changes: bool,
    pub(crate) length: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) source: Box<dyn Read + Send>,
}

impl Steps {
    /// Starts a plain backup, and says where it stands.
    pub(crate) fn first_backup(node: &Handle) -> Result<(Backup, Position), BackupError> {
        let (backup, chain) = backups::start(node, &Format::Binary, false)?;
        let position = position(node, backup.id.index, chain);
        Ok((backup, position))
    }

    /// Returns `None` if the log does not lead from `from` to the database.
    pub(crate) fn after(node: &Handle, from: Position) -> Option<Self> {
        let disk = node.inner.board.writer.disk();
        let now = position(node, disk.applied.index, disk.chain);
        // What the log has lost of an idle time has changed nothing.
        let is_same = (from.cluster, from.chain) == (now.cluster, now.chain);
        let mut at = if is_same && disk.chain.is_some() { now } else { from };
        let (mut steps, mut body, mut has_changes) = (Vec::new(), None, false);
        let entries = match at.index < now.index {
            true => node.inner.log.entries(at.index + 1, memory::scaled(BYTES_AT_ONCE)).ok()?,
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
                    let file = node.open_body(&sha256)?;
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
        has_changes |= at.index < now.index;
        Some(Self { has_changes, length, memory_bytes, source })
    }
}

fn position(node: &Handle, index: Index, chain: Option<u64>) -> Position {
    let cluster = crc32c::crc32c(node.cluster_name().as_bytes()).into();
    Position { cluster, index, chain: chain.unwrap_or_default() }
}
