//! Tracks the part of the log that the archive does not have yet.
//!
//! The writer keeps that part when it compacts the log. A load is the exception: its file becomes
//! the database, so the log must be cut there. The entries up to the load then wait in memory, and
//! the leader pins the loaded database for the next backup.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Seek as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::command::Command;
use crate::db::snapshot::Snapshot;
use crate::os::{self, lock};
use crate::raft::Index;
use crate::storage::bodies::Bodies;
use crate::storage::{Entry, Reader};

/// Limit on the entries in memory. It covers minutes of small writes.
const SAVED_BYTES_MAX: usize = 16 << 20;

/// Limit on their bodies. Each takes a file descriptor and disk space.
const BODIES_MAX: usize = 16;

/// Limit on the pinned databases. Each occupies disk space after the next load has replaced it.
const LOADED_MAX: usize = 3;

/// How long a pinned database waits for its backup to begin. The WAL grows meanwhile.
const LOADED_AGE_MAX: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct Unarchived(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The last entry in the archive; `None` if there is no archive.
    archived: Option<Index>,
    /// Entries that a load has cut off the log, in order.
    saved: VecDeque<Entry>,
    /// Their detached bodies, which are deleted but still open.
    bodies: Vec<(Index, String, File)>,
    loaded: VecDeque<(Instant, Snapshot)>,
}

impl Unarchived {
    pub(super) fn archived(&self) -> Option<Index> {
        lock(&self.0).archived
    }

    pub(super) fn post_archived(&self, index: Index) {
        let mut state = lock(&self.0);
        state.archived = Some(index);
        state.saved.retain(|entry| entry.id.index > index);
        state.bodies.retain(|(entry, ..)| *entry > index);
    }

    /// Copies the unarchived entries up to `last` into memory, as far as they fit.
    pub(super) fn save(&self, log: &Reader, last: Index, bodies: &Bodies) {
        let mut state = lock(&self.0);
        let Some(archived) = state.archived else { return };
        let held: usize = state.saved.iter().map(|entry| entry.body.len()).sum();
        let Some(room) = SAVED_BYTES_MAX.checked_sub(held) else { return };
        // Entries that cannot be read become a gap in the archive.
        let entries = log.entries(archived.max(log.start().index) + 1, room).unwrap_or_default();
        for entry in entries.into_iter().take_while(|entry| entry.id.index <= last) {
            if state.bodies.len() < BODIES_MAX
                && entry.id.index < last
                && let Ok(Some(sha256)) = Command::body_named_by(&entry.body)
                && let Some(Ok(file)) = bodies.path_of(&sha256).map(File::open)
            {
                state.bodies.push((entry.id.index, sha256, file));
            }
            state.saved.push_back(entry);
        }
    }

    /// Opens the detached body of a saved entry. Only one thread may read it at a time.
    pub(super) fn saved_body(&self, sha256: &str) -> Option<File> {
        let bodies = &lock(&self.0).bodies;
        let mut file = bodies.iter().find(|(_, name, _)| name == sha256)?.2.try_clone().ok()?;
        file.rewind().ok().map(|()| file)
    }

    /// Returns the first saved entry from `index` on.
    pub(super) fn saved_from(&self, index: Index) -> Option<Entry> {
        let saved = &lock(&self.0).saved;
        saved.get(saved.partition_point(|entry| entry.id.index < index)).cloned()
    }

    pub(super) fn post_loaded(&self, snapshot: Snapshot) {
        let loaded = &mut lock(&self.0).loaded;
        loaded.truncate(LOADED_MAX - 1);
        loaded.push_back((os::now(), snapshot));
    }

    pub(super) fn take_loaded(&self) -> Option<Snapshot> {
        lock(&self.0).loaded.pop_front().map(|(_, snapshot)| snapshot)
    }

    /// Releases the pinned databases that no backup will take.
    pub(super) fn expire(&self, is_leading: bool) {
        lock(&self.0).loaded.retain(|(at, _)| is_leading && os::since(*at) < LOADED_AGE_MAX);
    }
}
