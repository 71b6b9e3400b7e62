//! Reference counts for detached bodies: files with large uploads or changes, which log entries
//! refer to by SHA-256 instead of containing them.
//!
//! Two uploads of the same file share one body, which is deleted with its last reference.
//! References have three kinds of holder:
//!
//! * An upload, until its entry is appended or rejected.
//! * An entry, until a checkpoint covers it, because a restart would apply the entry again.
//! * The peer that sent the body ahead of its entry, until the entry arrives or a timeout expires.
//!
//! A body that a load turns into the database gets modified, so it must be transferred again if
//! another entry needs it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::common::disk::durable;
use crate::common::os;
use crate::engine::files::mark::Stamp;
use crate::replication::storage::bodies::{Bodies, Body, Staging};

/// How long a received body is kept for its entry after the leader last queried it. The leader
/// repeats the query while it sends the body to other members. The entry follows immediately
/// afterwards, but may queue behind other entries on a slow link.
const PEER_REF_LIFETIME: Duration = Duration::from_mins(10);

/// The directory of bodies and their reference counts.
pub(super) struct BodyRefs {
    pub(super) bodies: Bodies,
    refs: Mutex<RefCounts>,
    /// Signalled when a reference is released.
    free: Condvar,
}

#[derive(Default)]
struct RefCounts {
    /// The number of references to each body, keyed by its SHA-256.
    counts: BTreeMap<String, usize>,
    /// Bodies received from a peer, with the time of the peer's last query. Each holds a reference.
    peer_refs: VecDeque<(Instant, String)>,
    /// Bodies hashed since startup, on arrival or first use, with the file metadata at that time.
    checked: BTreeMap<String, Stamp>,
}

impl RefCounts {
    fn acquire(&mut self, sha256: &str) {
        *self.counts.entry(sha256.to_owned()).or_default() += 1;
    }

    /// Whether the body has a reference other than a peer's.
    fn has_local_ref(&self, sha256: &str) -> bool {
        let peer_count = usize::from(self.peer_refs.iter().any(|(_, name)| name == sha256));
        self.counts.get(sha256).is_some_and(|count| *count > peer_count)
    }

    /// Removes a body from `peer_refs` but keeps its count. Returns false if it was not there.
    fn take_peer_ref(&mut self, sha256: &str) -> bool {
        let position = self.peer_refs.iter().position(|(_, name)| name == sha256);
        position.and_then(|position| self.peer_refs.remove(position)).is_some()
    }
}

impl BodyRefs {
    /// Takes a reference for each SHA-256 in `referenced`, which comes from the log's entries.
    /// Deletes all other bodies, because they are leftovers of a crash.
    pub(super) fn open(
        dir: &Path,
        referenced: impl IntoIterator<Item = String>,
    ) -> io::Result<Self> {
        let bodies = Bodies::open(dir)?;
        let mut refs = RefCounts::default();
        for sha256 in referenced {
            refs.acquire(&sha256);
        }
        bodies.sweep(|sha256| refs.counts.contains_key(sha256))?;
        Ok(Self { bodies, refs: Mutex::new(refs), free: Condvar::new() })
    }

    /// Starts writing a new body.
    pub(super) fn stage(&self) -> io::Result<Staging> {
        self.bodies.stage()
    }

    /// Names a complete body after its hash and takes a reference.
    pub(super) fn finish(&self, staging: Staging) -> io::Result<Body> {
        // Sync before locking, because the writer needs the lock too.
        staging.sync()?;
        name_and_acquire(&mut self.lock(), staging)
    }

    /// Like `finish`, for a body that will become the database. Loading consumes the file, so this
    /// waits until other local references are released. Returns `None` on timeout.
    pub(super) fn finish_exclusive(
        &self,
        staging: Staging,
        wait_max: Duration,
    ) -> io::Result<Option<Body>> {
        staging.sync()?;
        let sha256 = staging.sha256();
        let is_in_use = |refs: &mut RefCounts| refs.has_local_ref(&sha256);
        let waited = self.free.wait_timeout_while(self.lock(), wait_max, is_in_use);
        let (mut refs, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        if waited.timed_out() {
            return Ok(None);
        }
        name_and_acquire(&mut refs, staging).map(Some)
    }

    fn lock(&self) -> MutexGuard<'_, RefCounts> {
        os::lock(&self.refs)
    }

    /// Adds a reference. Returns false if the body is missing.
    pub(super) fn acquire(&self, sha256: &str) -> bool {
        let mut refs = self.lock();
        let is_held = self.path_of(sha256).is_some();
        // The entry takes over the peer's reference, so that the body is deleted with the entry.
        if is_held && !refs.take_peer_ref(sha256) {
            refs.acquire(sha256);
        }
        is_held
    }

    /// Releases a reference, and deletes the body if that was the last one.
    pub(super) fn release(&self, sha256: &str) {
        self.release_locked(&mut self.lock(), sha256);
    }

    /// Releases under the lock, so that no new reference can race with the deletion.
    fn release_locked(&self, refs: &mut RefCounts, sha256: &str) {
        let remaining = refs.counts.get_mut(sha256).map_or(0, |count| {
            *count -= 1;
            *count
        });
        if remaining == 0 {
            refs.counts.remove(sha256);
            refs.checked.remove(sha256);
            if let Err(error) = self.bodies.remove(sha256) {
                log::warn!("cannot delete an unused body; the next start retries: {error}");
            }
        }
        self.free.notify_all();
    }

    /// Registers a body that was received from a peer and hashed on arrival.
    pub(super) fn receive(&self, sha256: &str, path: &Path) -> io::Result<()> {
        let stamp = Stamp::of(path)?;
        self.lock().checked.insert(sha256.to_owned(), stamp);
        self.hold_for_peer(sha256);
        Ok(())
    }

    /// Returns whether a body that a peer has queried exists. If so, keeps the body until an entry
    /// refers to it or `PEER_REF_LIFETIME` passes.
    pub(super) fn hold_for_peer(&self, sha256: &str) -> bool {
        let mut refs = self.lock();
        if self.path_of(sha256).is_none() {
            return false;
        }
        if !refs.take_peer_ref(sha256) {
            refs.acquire(sha256);
        }
        refs.peer_refs.push_back((os::now(), sha256.to_owned()));
        true
    }

    /// Whether a received body is waiting for its entry.
    pub(super) fn has_peer_refs(&self) -> bool {
        !self.lock().peer_refs.is_empty()
    }

    /// Releases peers' references that have expired.
    pub(super) fn expire_peer_refs(&self) {
        let mut refs = self.lock();
        while let Some((_, sha256)) =
            refs.peer_refs.pop_front_if(|(at, _)| os::since(*at) > PEER_REF_LIFETIME)
        {
            self.release_locked(&mut refs, &sha256);
        }
    }

    /// Verifies a referenced body and returns its path, or `None` if it is missing or corrupt.
    /// Deletes a corrupt body so that a peer can send it again.
    pub(super) fn path_to_use(&self, sha256: &str) -> io::Result<Option<PathBuf>> {
        let Some(path) = self.path_of(sha256) else { return Ok(None) };
        let stamp = Stamp::of(&path)?;
        if self.lock().checked.get(sha256) == Some(&stamp) {
            return Ok(Some(path));
        }
        if self.bodies.is_whole(sha256)? {
            self.lock().checked.insert(sha256.to_owned(), stamp);
            return Ok(Some(path));
        }
        log::error!("{} is damaged: its SHA-256 does not match its name", path.display());
        self.bodies.remove(sha256)?;
        Ok(None)
    }

    /// Unlinks a body that has become the database. After an error, a file remains whose content
    /// will no longer match its name.
    pub(super) fn consume(&self, sha256: &str) -> io::Result<()> {
        let mut refs = self.lock();
        refs.checked.remove(sha256);
        self.bodies.remove(sha256)?;
        if refs.take_peer_ref(sha256) {
            self.release_locked(&mut refs, sha256);
        }
        Ok(())
    }

    pub(super) fn path_of(&self, sha256: &str) -> Option<PathBuf> {
        self.bodies.path_of(sha256)
    }
}

/// Names a body after its hash and takes a reference. Both happen under the lock, so that a
/// concurrent release cannot delete the file.
fn name_and_acquire(refs: &mut RefCounts, staging: Staging) -> io::Result<Body> {
    let body = staging.finish()?;
    refs.checked.insert(body.sha256.clone(), Stamp::of(&body.path)?);
    refs.acquire(&body.sha256);
    Ok(body)
}

/// Deletes an unneeded file. A failure is only logged.
pub(super) fn discard(file: &Path) {
    if let Err(error) = durable::remove(file) {
        log::warn!("a file that nobody needs stays until the next start: {error}");
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use std::fs;

    fn staged(body_refs: &BodyRefs) -> Staging {
        let mut staging = body_refs.stage().unwrap();
        staging.write_all(b"abc").unwrap();
        staging
    }

    /// A follower receives a body, appends its entry, makes it the database and writes to it.
    #[test]
    fn a_consumed_body_must_be_transferred_again() {
        let dir = tempfile::tempdir().unwrap();
        let body_refs = BodyRefs::open(dir.path(), []).unwrap();
        let Body { sha256, path, .. } = staged(&body_refs).finish().unwrap();
        body_refs.receive(&sha256, &path).unwrap();
        assert!(body_refs.acquire(&sha256), "its entry is in the log");
        let used = body_refs.path_to_use(&sha256).unwrap().unwrap();
        let database = dir.path().join("database");
        fs::hard_link(used, &database).unwrap();
        body_refs.consume(&sha256).unwrap();
        fs::write(&database, "changed").unwrap();
        assert!(!body_refs.hold_for_peer(&sha256), "it has to be handed over again");
        // The body arrives again before a checkpoint covers the first entry.
        let again = staged(&body_refs).finish().unwrap();
        body_refs.receive(&sha256, &again.path).unwrap();
        body_refs.release(&sha256);
        assert_eq!(fs::read(body_refs.path_to_use(&sha256).unwrap().unwrap()).unwrap(), b"abc");
        assert!(body_refs.finish_exclusive(staged(&body_refs), Duration::ZERO).unwrap().is_some());
        assert!(body_refs.finish_exclusive(staged(&body_refs), Duration::ZERO).unwrap().is_none());
    }

    #[test]
    fn a_received_body_is_deleted_with_its_entry() {
        let dir = tempfile::tempdir().unwrap();
        let body_refs = BodyRefs::open(dir.path(), []).unwrap();
        let Body { sha256, path, .. } = staged(&body_refs).finish().unwrap();
        body_refs.receive(&sha256, &path).unwrap();
        assert!(body_refs.acquire(&sha256));
        body_refs.release(&sha256);
        assert!(!path.exists());
    }

    #[test]
    fn a_corrupt_body_is_detected_on_use() {
        let dir = tempfile::tempdir().unwrap();
        let body_refs = BodyRefs::open(dir.path(), []).unwrap();
        let body = body_refs.finish(staged(&body_refs)).unwrap();
        assert!(body_refs.path_to_use(&body.sha256).unwrap().is_some());
        fs::write(&body.path, "abcd").unwrap();
        assert!(body_refs.path_to_use(&body.sha256).unwrap().is_none());
        assert!(!body_refs.acquire(&body.sha256));
    }
}
