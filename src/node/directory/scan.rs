//! Reads the whole Raft log at startup, to collect its terms, memberships and detached bodies.
//!
//! A detached body is a large payload that is stored outside the log, and that its entry refers to
//! by SHA-256. The scan also decides where the log must begin, because an entry whose body is gone
//! cannot be sent to a follower.

use std::collections::BTreeMap;
use std::path::Path;

use super::{SCAN_BYTES, StartError, start_error};
use crate::common::memory;
use crate::engine::files::mark::AppliedState;
use crate::node::cluster::membership::Membership;
use crate::replication::command::Command;
use crate::replication::raft::{
    EntryId, EntryKind, Index, LeadershipId, Leaderships, NO_ID, Term, leadership_in,
};
use crate::replication::storage::bodies::Bodies;
use crate::replication::storage::{Entry, Log};

/// The result of scanning the whole log.
#[derive(Default)]
pub(super) struct LogContent {
    /// The entry after which the log is to begin.
    pub(super) start: EntryId,
    /// The term of each entry after `start`.
    pub(super) terms: Vec<Term>,
    /// The leadership id (a random id for one leader's time in office) in each no-op entry.
    noops: BTreeMap<Index, LeadershipId>,
    pub(super) memberships: Vec<(Index, Membership)>,
    /// The SHA-256 of each detached body, with the index of its entry.
    pub(super) bodies: Vec<(Index, String)>,
    /// Entries whose body replaces the database.
    loads: Vec<Index>,
    /// The timestamp of the last command, in Unix milliseconds.
    pub(super) clock: i64,
}

/// Scans the part of the log that will be kept. Applied entries whose body is gone from
/// `bodies_dir` cannot be replicated, so that part begins after them. Nothing is kept of a log that
/// does not contain `applied`.
pub(super) fn scan(
    log: &Log,
    bodies_dir: &Path,
    applied: EntryId,
) -> Result<LogContent, StartError> {
    if !holds(log, applied) {
        return Ok(LogContent { start: applied, ..LogContent::default() });
    }
    let content = scan_after(log, log.start())?;
    let bodies = Bodies::open(bodies_dir).map_err(start_error)?;
    if let Some(index) = content.last_without_body(&bodies, applied.index)
        && let Some(term) = log.term_at(index)
    {
        return scan_after(log, EntryId { term, index });
    }
    Ok(content)
}

/// Whether `log` has an entry with this index and term, or begins right after it.
pub(super) fn holds(log: &Log, entry: EntryId) -> bool {
    log.term_at(entry.index) == Some(entry.term)
}

fn scan_after(log: &Log, start: EntryId) -> Result<LogContent, StartError> {
    let mut content = LogContent { start, ..LogContent::default() };
    let mut next = start.index + 1;
    while next <= log.last().index {
        for entry in log.entries(next, memory::scaled(SCAN_BYTES)).map_err(start_error)? {
            next = entry.id.index + 1;
            content.terms.push(entry.id.term);
            content.add_entry(&entry)?;
        }
    }
    Ok(content)
}

impl LogContent {
    pub(super) fn last(&self) -> EntryId {
        let term = self.terms.last().map_or(self.start.term, |term| *term);
        EntryId { term, index: self.start.index + self.terms.len() as u64 }
    }

    /// Returns the leaderships in this log, preceded by the earlier ones that the database has
    /// recorded.
    pub(super) fn history(&self, database: &AppliedState) -> Leaderships {
        let leadership_at = |index| self.noops.get(&index).copied().unwrap_or(NO_ID);
        let entries = self.terms.iter().copied().zip((self.start.index + 1..).map(leadership_at));
        database.history().continued_by(self.start, entries)
    }

    /// Finds the last entry up to `applied` that cannot be replicated because its body is gone. The
    /// body of a load counts as gone, because it has become the database.
    fn last_without_body(&self, bodies: &Bodies, applied: Index) -> Option<Index> {
        let is_gone = |(index, sha256): &&(Index, String)| {
            *index <= applied && (self.loads.contains(index) || bodies.path_of(sha256).is_none())
        };
        self.bodies.iter().rfind(is_gone).map(|(index, _)| *index)
    }

    fn add_entry(&mut self, entry: &Entry) -> Result<(), StartError> {
        match entry.kind {
            EntryKind::Noop => {
                self.noops.insert(entry.id.index, leadership_in(&entry.body));
            }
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
