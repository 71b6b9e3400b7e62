//! Keeps alive the detached bodies that log entries refer to.
//!
//! A detached body is a large payload, such as an uploaded database, that is stored as a separate
//! file and identified by its SHA-256. Bodies are reference-counted. Each entry in the log holds a
//! reference until it is compacted or truncated, because a restart may need to apply the entry
//! again.
//!
//! A load turns its body into the database file, which consumes the body. If a later entry refers
//! to the same body, the load uses a copy.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Cursor, Seek};
use std::ops::{RangeBounds, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::engine::run::fault::Fault;
use crate::node::bodies::BodyRefs;
use crate::node::clocks::is_due;
use crate::node::messages::ScrubTask;
use crate::replication::command::{Changes, Pages};
use crate::replication::raft::Index;
use crate::replication::storage::Entry;

/// Interval between requests for a missing body.
const FETCH_EVERY: Duration = Duration::from_secs(5);

/// Buffer size for reading changes from a body.
const BUFFER_BYTES: usize = 256 << 10;

/// Reads the changes of an entry, from memory or from its body.
pub(in crate::node::writer) trait ChangesReader: BufRead + Seek {}

impl<T: BufRead + Seek> ChangesReader for T {}

/// The bodies of the entries in the log.
pub(in crate::node::writer) struct EntryBodies {
    body_refs: Arc<BodyRefs>,
    /// The index, body hash and body size of each entry that has a body. Each element holds one
    /// reference.
    referenced: VecDeque<(Index, String, u64)>,
    /// The queue of the scrub thread, which fetches missing bodies.
    tasks: Sender<ScrubTask>,
    /// When a missing body was last requested from the peers.
    requested_at: Option<Instant>,
    /// The body that is becoming the database. No entry that is appended in the meantime may refer
    /// to it.
    consumed: Option<String>,
}

/// A file that is to become the database.
pub(in crate::node::writer) enum ConsumedFile {
    /// The body itself, because no later entry needs it.
    Body(PathBuf),
    /// A copy of the body.
    Copy(PathBuf),
}

impl ConsumedFile {
    pub(in crate::node::writer) fn path(&self) -> &Path {
        match self {
            Self::Body(path) | Self::Copy(path) => path,
        }
    }
}

impl EntryBodies {
    /// Takes ownership of the references in `bodies_by_index`, which must already have been
    /// acquired.
    pub(in crate::node::writer) fn new(
        body_refs: Arc<BodyRefs>,
        bodies_by_index: Vec<(Index, String)>,
        tasks: Sender<ScrubTask>,
    ) -> Self {
        let mut bodies = Self {
            body_refs,
            referenced: VecDeque::new(),
            tasks,
            requested_at: None,
            consumed: None,
        };
        bodies.register(bodies_by_index);
        bodies
    }

    pub(in crate::node::writer) fn refs(&self) -> &Arc<BodyRefs> {
        &self.body_refs
    }

    /// Claims a body for an entry about to be appended. Returns false if the body is missing.
    pub(super) fn claim(&self, sha256: &str) -> bool {
        self.consumed.as_deref() != Some(sha256) && self.body_refs.acquire(sha256)
    }

    /// Records the already claimed bodies of newly appended entries.
    pub(super) fn register(&mut self, claimed: Vec<(Index, String)>) {
        for (index, sha256) in claimed {
            let metadata =
                self.body_refs.path_of(&sha256).and_then(|path| fs::metadata(&path).ok());
            self.referenced.push_back((
                index,
                sha256,
                metadata.map_or(0, |metadata| metadata.len()),
            ));
        }
    }

    /// Returns the total size of the bodies of the entries in `range`.
    pub(in crate::node::writer) fn bytes_in(&self, range: impl RangeBounds<Index>) -> u64 {
        self.referenced
            .iter()
            .filter(|(index, ..)| range.contains(index))
            .map(|(.., bytes)| bytes)
            .sum()
    }

    /// Lists the entries in `range` that have a body.
    pub(in crate::node::writer) fn entries_in(&self, range: RangeInclusive<Index>) -> Vec<Index> {
        self.referenced
            .iter()
            .map(|(index, ..)| *index)
            .filter(|index| range.contains(index))
            .collect()
    }

    /// Releases the bodies of compacted entries up to `last`.
    pub(super) fn forget_up_to(&mut self, last: Index) {
        while let Some((_, sha256, _)) = self.referenced.pop_front_if(|(index, ..)| *index <= last)
        {
            self.body_refs.release(&sha256);
        }
    }

    /// Releases the bodies of truncated entries from `first` on.
    pub(super) fn forget_from(&mut self, first: Index) {
        while let Some((_, sha256, _)) = self.referenced.pop_back_if(|(index, ..)| *index >= first)
        {
            self.body_refs.release(&sha256);
        }
    }

    /// Returns a body's path. A node that holds an entry must hold its body, so a missing or
    /// corrupt one is requested from the peers.
    pub(in crate::node::writer) fn path(&mut self, sha256: &str) -> Result<PathBuf, Fault> {
        let path = self.body_refs.path_to_use(sha256);
        if let Some(path) = path.map_err(|error| Fault::unreadable(&error))? {
            return Ok(path);
        }
        if is_due(&mut self.requested_at, FETCH_EVERY) {
            // If the queue is full, a later attempt asks again.
            self.tasks.try_send(ScrubTask::FetchBody(sha256.to_owned())).ok();
        }
        Err(Fault::missing_file(sha256))
    }

    /// Opens the changed pages of `entry`, wherever they are stored.
    pub(in crate::node::writer) fn changes_of<'e>(
        &mut self,
        entry: &'e Entry,
        pages: &Pages,
    ) -> Result<Box<dyn ChangesReader + 'e>, Fault> {
        Ok(match &pages.changes {
            Changes::Here(range) => Box::new(Cursor::new(&entry.body[range.clone()])),
            Changes::InBody(sha256) => {
                let path = self.path(sha256)?;
                let file = fs::File::open(path).map_err(|error| Fault::unreadable(&error))?;
                Box::new(BufReader::with_capacity(BUFFER_BYTES, file))
            }
        })
    }

    /// Returns the file that entry `index` loads. Copies the body if a later entry needs it too.
    pub(in crate::node::writer) fn consume(
        &mut self,
        sha256: &str,
        index: Index,
    ) -> Result<ConsumedFile, Fault> {
        let path = self.path(sha256)?;
        if !self.referenced.iter().any(|(later, name, _)| *later > index && name == sha256) {
            self.consumed = Some(sha256.to_owned());
            return Ok(ConsumedFile::Body(path));
        }
        // If the process crashes, the next start removes the leftover copy.
        let copy = durable::temporary_path(&path);
        fs::copy(path, &copy).map_err(|error| Fault::unwritable(&durable::at(&copy, &error)))?;
        Ok(ConsumedFile::Copy(copy))
    }

    /// Cleans up after `consume`. `is_installed` is whether the file has become the database.
    pub(in crate::node::writer) fn end_use(
        &mut self,
        sha256: &str,
        used: &ConsumedFile,
        is_installed: bool,
    ) {
        self.consumed = None;
        let removed = match used {
            ConsumedFile::Copy(copy) => durable::remove(copy),
            ConsumedFile::Body(_) if is_installed && !planted(InjectedBug::UsedFileStaysBody) => {
                self.body_refs.consume(sha256)
            }
            ConsumedFile::Body(_) => Ok(()),
        };
        if let Err(error) = removed {
            os::die_of_disk(&format!("cannot remove a loaded file from bodies/: {error}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn no_entry_can_claim_a_body_while_it_becomes_the_database() {
        let dir = tempfile::tempdir().unwrap();
        let body_refs = Arc::new(BodyRefs::open(dir.path(), []).unwrap());
        let mut staging = body_refs.stage().unwrap();
        staging.write_all(b"pages").unwrap();
        let sha256 = body_refs.finish(staging).unwrap().sha256;
        let (tasks, _) = crossbeam_channel::bounded(1);
        let mut bodies = EntryBodies::new(body_refs, vec![(1, sha256.clone())], tasks);
        for is_installed in [false, true] {
            let used = bodies.consume(&sha256, 1).unwrap();
            assert!(!bodies.claim(&sha256), "it is about to be deleted");
            bodies.end_use(&sha256, &used, is_installed);
            assert_eq!(bodies.claim(&sha256), !is_installed);
        }
    }
}
