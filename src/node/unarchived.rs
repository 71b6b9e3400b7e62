//! Tracks the part of the Raft log that has not yet reached the archive (the copy of the log at a
//! backup target, for point-in-time recovery).
//!
//! The writer keeps that part when it compacts the log. A load (an uploaded file that replaces the
//! database) is the exception: the file becomes the database, so the log must be truncated there.
//! The unarchived entries up to the load are then copied to a separate *saved log* in
//! `raft/unarchived/INDEX`, named after the load's index, until they are archived. Entries that
//! cannot be saved become a gap in the archive.
//!
//! The archive cannot be replayed across a load, so each node also pins the loaded database (holds
//! a snapshot of it) until the archive has a backup of it. A follower needs its pin if it becomes
//! the leader first: a backup of a later state would leave the writes in between as a gap.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::common::disk::durable;
use crate::common::memory;
use crate::common::os::fs::{self, File};
use crate::common::os::{self, lock};
use crate::engine::entries::body_of;
use crate::engine::export::snapshot::Snapshot;
use crate::replication::raft::{EntryId, Index};
use crate::replication::storage::bodies::Bodies;
use crate::replication::storage::{Entry, Log, Options, Reader};

/// Log size up to which entries are kept for the archive: a day of 30 small writes a second.
pub(super) const BYTES_MAX: u64 = 512 << 20;

/// Entries are copied in steps of this size, which bounds the memory.
const STEP_BYTES: usize = 4 << 20;

/// Limit on the saved logs. Each takes a file descriptor.
const SAVED_MAX: usize = 64;

/// A saved log is written once and read once, so it needs no preallocation, cache or second
/// segment.
const OPTIONS: Options = Options { segment_bytes: u64::MAX, ahead_bytes: 0, recent_bytes_max: 0 };

/// Limit on the pinned databases. Each still occupies disk space after the next load has replaced
/// it.
const LOADED_MAX: usize = 3;

/// How long a pinned database waits for its backup. The WAL grows meanwhile.
const LOADED_AGE_MAX: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct Unarchived(Mutex<ArchiveBacklog>);

#[derive(Debug, Default)]
struct ArchiveBacklog {
    /// The last entry in the archive; `None` if there is no archive.
    archived: Option<Index>,
    /// The saved logs, oldest first.
    saved: Vec<SavedLog>,
    /// The pinned databases that wait for their backup, by the number of the archive.
    loaded: BTreeMap<usize, VecDeque<(Instant, Snapshot)>>,
    /// The number of archives beyond the first.
    more_archives: usize,
}

/// Entries that a load has removed from the main log. Their detached bodies (the files that they
/// refer to by SHA-256) are in the same directory.
#[derive(Debug)]
struct SavedLog {
    dir: PathBuf,
    log: Reader,
    bytes: u64,
}

impl SavedLog {
    fn new(dir: &Path, log: &Log) -> Self {
        Self { dir: dir.to_owned(), log: log.reader(), bytes: log.bytes_on_disk() }
    }
}

impl Unarchived {
    pub(super) fn archived(&self) -> Option<Index> {
        lock(&self.0).archived
    }

    /// Opens the saved logs that an earlier process has left. Removes them instead if there is no
    /// archive.
    pub(super) fn recover(&self, bodies: &Bodies, archives: usize) {
        lock(&self.0).more_archives = archives.saturating_sub(1);
        let Ok(entries) = fs::read_dir(saved_logs_dir(bodies)) else { return };
        for dir in entries.flatten().map(|entry| entry.path()) {
            if archives == 0 {
                remove(&dir);
            } else if let Ok((log, _)) = Log::open(&dir, OPTIONS) {
                lock(&self.0).saved.push(SavedLog::new(&dir, &log));
            } else {
                log::warn!("{} is unreadable: the archive gets a gap", dir.display());
                remove(&dir);
            }
        }
        lock(&self.0).saved.sort_by_cached_key(|saved| saved.log.last().index);
    }

    /// Switches to a new set of archives. The whole log is kept until they have determined which
    /// part they need.
    pub(super) fn change_archives(&self, archives: usize) {
        let mut state = lock(&self.0);
        state.more_archives = archives.saturating_sub(1);
        state.archived = (archives > 0).then_some(0);
        state.loaded.clear();
        drop(state);
        if archives == 0 {
            self.remove_up_to(Index::MAX);
        }
    }

    pub(super) fn set_archived(&self, index: Index) {
        lock(&self.0).archived = Some(index);
        self.remove_up_to(index);
    }

    /// Removes the saved logs that end at or before `last`.
    pub(super) fn remove_up_to(&self, last: Index) {
        let is_obsolete = |saved: &mut SavedLog| saved.log.last().index <= last;
        let obsolete: Vec<SavedLog> = lock(&self.0).saved.extract_if(.., is_obsolete).collect();
        for saved in obsolete {
            remove(&saved.dir);
        }
    }

    /// Saves the unarchived entries up to the load at index `last`, as far as they fit into `space`
    /// bytes. The rest becomes a gap in the archive.
    pub(super) fn save(&self, log: &Reader, last: Index, bodies: &Bodies, space: u64) {
        let state = lock(&self.0);
        let Some(archived) = state.archived else { return };
        if state.saved.len() >= SAVED_MAX {
            return;
        }
        let held: u64 = state.saved.iter().map(|saved| saved.bytes).sum();
        drop(state);
        let index = archived.max(log.start().index);
        if index >= last {
            return;
        }
        let Some(term) = log.term_at(index) else { return };
        let (dir, space) = (
            saved_logs_dir(bodies).join(last.to_string()),
            space.min(BYTES_MAX.saturating_sub(held)),
        );
        match copy(log, (EntryId { term, index }, last), bodies, &dir, space) {
            Ok(copied) => lock(&self.0).saved.push(SavedLog::new(&dir, &copied)),
            Err(error) => {
                log::warn!("cannot keep the log before the load for the archive: {error}");
                remove(&dir);
            }
        }
    }

    /// The last entry of the saved logs.
    pub(super) fn last_saved(&self) -> Option<Index> {
        lock(&self.0).saved.last().map(|saved| saved.log.last().index)
    }

    /// Opens the detached body of a saved entry.
    pub(super) fn saved_body(&self, sha256: &str) -> Option<File> {
        lock(&self.0).saved.iter().find_map(|saved| File::open(saved.dir.join(sha256)).ok())
    }

    /// Returns the first saved entries at or after `from`. Unreadable entries are skipped, and
    /// become a gap in the archive.
    pub(super) fn saved_from(&self, from: Index, bytes_max: usize) -> Option<Vec<Entry>> {
        let logs: Vec<Reader> = lock(&self.0).saved.iter().map(|saved| saved.log.clone()).collect();
        let read = |log: &Reader| log.entries(from.max(log.start().index + 1), bytes_max).ok();
        logs.iter().filter_map(read).find(|entries| !entries.is_empty())
    }

    /// The numbers of the archives.
    pub(super) fn archives(&self) -> RangeInclusive<usize> {
        0..=lock(&self.0).more_archives
    }

    /// Keeps the snapshot of a newly loaded database for the next backup of `archive`. If
    /// `LOADED_MAX` snapshots are already waiting, it replaces the newest one.
    pub(super) fn set_loaded(&self, archive: usize, snapshot: Snapshot) {
        let mut state = lock(&self.0);
        let loaded = state.loaded.entry(archive).or_default();
        loaded.truncate(LOADED_MAX - 1);
        loaded.push_back((os::now(), snapshot));
    }

    pub(super) fn take_loaded(&self, archive: usize) -> Option<Snapshot> {
        lock(&self.0).loaded.get_mut(&archive)?.pop_front().map(|(_, snapshot)| snapshot)
    }

    pub(super) fn has_loaded(&self, archive: usize) -> bool {
        lock(&self.0).loaded.get(&archive).is_some_and(|loaded| !loaded.is_empty())
    }

    /// Releases the databases that `archive` no longer needs, because it has a backup of the state
    /// after entry `backed_up`.
    pub(super) fn release_loaded(&self, archive: usize, backed_up: Index) {
        if let Some(loaded) = lock(&self.0).loaded.get_mut(&archive) {
            loaded.retain(|(_, snapshot)| snapshot.at().index > backed_up);
        }
    }

    /// Releases the pinned databases that are too old, or that a limit on the WAL has aborted.
    pub(super) fn expire(&self) {
        for loaded in lock(&self.0).loaded.values_mut() {
            loaded.retain(|(at, snapshot)| {
                os::since(*at) < LOADED_AGE_MAX && snapshot.check().is_ok()
            });
        }
    }
}

/// Returns the directory of the saved logs. It is inside the log's directory, so that it is set
/// aside together with the log.
fn saved_logs_dir(bodies: &Bodies) -> PathBuf {
    bodies.folder().with_file_name("raft").join("unarchived")
}

/// Writes the entries after `start` and up to `last` as a new log of at most about `space` bytes.
fn copy(
    log: &Reader,
    (start, last): (EntryId, Index),
    bodies: &Bodies,
    dir: &Path,
    space: u64,
) -> io::Result<Log> {
    let (mut copied, _) = Log::open(dir, OPTIONS).map_err(io::Error::other)?;
    copied.reset(start).map_err(io::Error::other)?;
    while copied.last().index < last && copied.bytes_on_disk() < space {
        let entries = log
            .entries(copied.last().index + 1, memory::scaled(STEP_BYTES))
            .map_err(io::Error::other)?;
        if entries.is_empty() {
            break;
        }
        for entry in entries.iter().take_while(|entry| entry.id.index <= last) {
            if let Some(sha256) = body_of(entry)
                && let Some(path) = bodies.path_of(&sha256)
                && let link = dir.join(sha256)
                && !fs::is_present(&link)
            {
                // Not every file system supports hard links.
                fs::hard_link(&path, &link).or_else(|_| fs::copy(&path, &link).map(drop))?;
                durable::sync_file(&link)?;
            }
            copied.append(entry);
        }
        copied.sync().map_err(io::Error::other)?;
    }
    durable::sync_folder(dir).map(|()| copied)
}

fn remove(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir) {
        log::warn!("cannot remove {}; the next start retries: {error}", dir.display());
    }
}
