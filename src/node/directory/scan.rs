//! Reads the whole log at startup, for its terms, memberships and detached bodies.

use std::path::Path;

use super::{SCAN_BYTES, StartError, start_error};
use crate::command::Command;
use crate::memory;
use crate::node::cluster::membership::Membership;
use crate::raft::{EntryId, EntryKind, Index, Term};
use crate::storage::bodies::Bodies;
use crate::storage::{Entry, Log};

/// The result of scanning the whole log.
#[derive(Default)]
pub(super) struct LogContent {
    pub(super) terms: Vec<Term>,
    pub(super) memberships: Vec<(Index, Membership)>,
    pub(super) bodies: Vec<(Index, String)>,
    /// Entries whose body replaces the database.
    loads: Vec<Index>,
    /// The last stamp.
    pub(super) clock: i64,
}

/// Scans the log. Applied entries whose body is gone from `folder` cannot be replicated, so the log
/// is compacted past them.
pub(super) fn scan_and_compact(
    log: &mut Log,
    folder: &Path,
    applied: Index,
) -> Result<LogContent, StartError> {
    let content = scan_log(log)?;
    let bodies = Bodies::open(folder).map_err(start_error)?;
    if let Some(index) = content.last_without_body(&bodies, applied)
        && let Some(term) = log.term_at(index)
    {
        log.compact(EntryId { term, index }).map_err(start_error)?;
        return scan_log(log);
    }
    Ok(content)
}

fn scan_log(log: &Log) -> Result<LogContent, StartError> {
    let mut content = LogContent::default();
    let mut next = log.start().index + 1;
    while next <= log.last().index {
        for entry in log.entries(next, memory::scaled(SCAN_BYTES)).map_err(start_error)? {
            next = entry.id.index + 1;
            content.terms.push(entry.id.term);
            content.take(&entry)?;
        }
    }
    Ok(content)
}

impl LogContent {
    /// Finds the last entry up to `applied` that cannot be replicated because its body is gone. The
    /// body of a load counts as gone, because it has become the database.
    fn last_without_body(&self, bodies: &Bodies, applied: Index) -> Option<Index> {
        let is_gone = |(index, sha256): &&(Index, String)| {
            *index <= applied && (self.loads.contains(index) || bodies.path_of(sha256).is_none())
        };
        self.bodies.iter().rfind(is_gone).map(|(index, _)| *index)
    }

    fn take(&mut self, entry: &Entry) -> Result<(), StartError> {
        match entry.kind {
            EntryKind::Noop => {}
            EntryKind::Membership => {
                let membership = Membership::decode(&entry.body).ok_or_else(|| {
                    StartError(format!(
                        "entry {} names no members: it was written by another version",
                        entry.id.index
                    ))
                })?;
                self.memberships.push((entry.id.index, membership));
            }
            EntryKind::Command => {
                let outline = Command::outline(&entry.body).map_err(start_error)?;
                self.clock = outline.stamp.unix_milliseconds;
                if outline.kind == "load" {
                    self.loads.push(entry.id.index);
                }
                let body = Command::body_named_by(&entry.body).map_err(start_error)?;
                self.bodies.extend(body.map(|sha256| (entry.id.index, sha256)));
            }
        }
        Ok(())
    }
}
