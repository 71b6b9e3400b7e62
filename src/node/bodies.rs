//! Who still needs which detached body.
//!
//! A body is named by its content, so two uploads of one file are one body: it goes when the last
//! of those who need it lets go. Uploads hold a claim until their entry is in the log or never will
//! be, entries until a checkpoint covers them, for a restart would apply them again.
//!
//! A file that has become the database is written to from then on. So it is a body no longer, and
//! whoever needs that body again is handed it again.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use crate::db::mark::Stamp;
use crate::os;
use crate::storage::bodies::{Bodies, Body, Staging};
use crate::storage::durable;

/// How long a body waits for the entry that names it, since its leader last asked for it. A leader
/// asks more often than that while others are handed the body; then the entry follows at once, but
/// may have to wait behind others on a slow link.
const VISIT_MAX: Duration = Duration::from_mins(10);

/// The folder of bodies, and who needs which.
pub(super) struct Claims {
    bodies: Bodies,
    known: Mutex<Known>,
    /// Signalled when the last claim on a body is given up.
    free: Condvar,
}

#[derive(Default)]
struct Known {
    /// Claims on each body.
    counts: BTreeMap<String, usize>,
    /// Bodies that another node has handed over, and when it last asked for each: a claim each.
    visitors: VecDeque<(Instant, String)>,
    /// Bodies that were hashed since the start, as they came or when they were used first, and what
    /// the file was like then.
    checked: BTreeMap<String, Stamp>,
}

impl Known {
    fn claim(&mut self, sha256: &str) {
        *self.counts.entry(sha256.to_owned()).or_default() += 1;
    }

    /// Whether anybody but another node needs it.
    fn is_claimed_here(&self, sha256: &str) -> bool {
        let visits = usize::from(self.visitors.iter().any(|(_, known)| known == sha256));
        self.counts.get(sha256).is_some_and(|count| *count > visits)
    }

    /// Takes back the claim of another node; false: it had none.
    fn end_visit(&mut self, sha256: &str) -> bool {
        let place = self.visitors.iter().position(|(_, known)| known == sha256);
        place.and_then(|place| self.visitors.remove(place)).is_some()
    }
}

impl Claims {
    /// Claims the bodies that entries in the log name, and removes all others: a crash left them.
    ///
    /// # Errors
    /// The system's, with the path in it.
    pub(super) fn open(folder: &Path, named: impl IntoIterator<Item = String>) -> io::Result<Self> {
        let bodies = Bodies::open(folder)?;
        let mut known = Known::default();
        for sha256 in named {
            known.claim(&sha256);
        }
        bodies.sweep(|sha256| known.counts.contains_key(sha256))?;
        Ok(Self { bodies, known: Mutex::new(known), free: Condvar::new() })
    }

    /// The folder, for those who bring bodies from elsewhere.
    pub(super) fn folder(&self) -> Bodies {
        self.bodies.clone()
    }

    /// Begins a body.
    ///
    /// # Errors
    /// The system's, with the path in it.
    pub(super) fn stage(&self) -> io::Result<Staging> {
        self.bodies.stage()
    }

    /// Names a body that is whole, and claims it.
    ///
    /// # Errors
    /// The system's, with the path in it.
    pub(super) fn finish(&self, staging: Staging) -> io::Result<Body> {
        // The slow part before the lock: the writer takes it too.
        staging.sync()?;
        name(&mut self.lock(), staging)
    }

    /// The same for a body that is to become the database, and is used up by that: who claims it
    /// must be the only one. Waits for the others; `None` when that takes too long.
    ///
    /// # Errors
    /// The system's, with the path in it.
    pub(super) fn finish_alone(
        &self,
        staging: Staging,
        wait_max: Duration,
    ) -> io::Result<Option<Body>> {
        staging.sync()?;
        let sha256 = staging.sha256();
        let others = |known: &mut Known| known.is_claimed_here(&sha256);
        let waited = self.free.wait_timeout_while(self.lock(), wait_max, others);
        let (mut known, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        if waited.timed_out() {
            return Ok(None);
        }
        name(&mut known, staging).map(Some)
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        os::lock(&self.known)
    }

    /// One more who needs a body; false: it is not held.
    pub(super) fn claim(&self, sha256: &str) -> bool {
        let mut known = self.lock();
        let is_held = self.path_of(sha256).is_some();
        // What came ahead of its entry is kept for that alone, and goes with it.
        if is_held && !known.end_visit(sha256) {
            known.claim(sha256);
        }
        is_held
    }

    /// One less; the last one removes the body.
    pub(super) fn release(&self, sha256: &str) {
        self.release_by(&mut self.lock(), sha256);
    }

    /// Under the lock, so that nobody can claim it in between.
    fn release_by(&self, known: &mut Known, sha256: &str) {
        let left = known.counts.get_mut(sha256).map_or(0, |count| {
            *count -= 1;
            *count
        });
        if left == 0 {
            known.counts.remove(sha256);
            known.checked.remove(sha256);
            if let Err(error) = self.bodies.remove(sha256) {
                log::warn!("a body that nobody needs stays until the next start: {error}");
            }
        }
        self.free.notify_all();
    }

    /// Keeps a body that another node has handed over, and that was hashed as it came.
    ///
    /// # Errors
    /// The system's, with the path in it.
    pub(super) fn receive(&self, sha256: &str, path: &Path) -> io::Result<()> {
        let stamp = Stamp::of(path)?;
        self.lock().checked.insert(sha256.to_owned(), stamp);
        self.visit(sha256);
        Ok(())
    }

    /// Whether a body is held that another node asks for. If it is, it stays until its entry claims
    /// it, or has taken longer than any entry takes to come.
    pub(super) fn visit(&self, sha256: &str) -> bool {
        let mut known = self.lock();
        if self.path_of(sha256).is_none() {
            return false;
        }
        if !known.end_visit(sha256) {
            known.claim(sha256);
        }
        known.visitors.push_back((os::now(), sha256.to_owned()));
        true
    }

    /// Lets go of bodies that have been kept for long enough.
    pub(super) fn end_visits(&self) {
        let mut known = self.lock();
        while let Some((_, sha256)) =
            known.visitors.pop_front_if(|(at, _)| os::since(*at) > VISIT_MAX)
        {
            self.release_by(&mut known, &sha256);
        }
    }

    /// Where a claimed body is that is about to be used; `None` when it is not held, or is not any
    /// more what it was: then it is removed, so that another node can hand it over again.
    ///
    /// # Errors
    /// The system's, with the path in it.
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
        log::error!("{} is damaged: its SHA-256 is another than its name", path.display());
        self.bodies.remove(sha256)?;
        Ok(None)
    }

    /// Copies a claimed body to a file that is the caller's to remove; what a crash leaves of it
    /// goes at the next start.
    ///
    /// # Errors
    /// The system's, with the path in it.
    pub(super) fn copy(body: &Path) -> io::Result<PathBuf> {
        let copy = durable::temporary_path(body);
        fs::copy(body, &copy).map_err(|error| durable::at(&copy, &error))?;
        Ok(copy)
    }

    /// A body has become the database: it is one no longer.
    ///
    /// # Errors
    /// The system's, with the path in it: what bears the name is not what it says.
    pub(super) fn used_up(&self, sha256: &str) -> io::Result<()> {
        let mut known = self.lock();
        known.checked.remove(sha256);
        self.bodies.remove(sha256)?;
        if known.end_visit(sha256) {
            self.release_by(&mut known, sha256);
        }
        Ok(())
    }

    /// Where a body is; `None` when it is not held.
    pub(super) fn path_of(&self, sha256: &str) -> Option<PathBuf> {
        self.bodies.path_of(sha256)
    }
}

/// Under the lock, so that the last other claim on this content cannot go in between.
fn name(known: &mut Known, staging: Staging) -> io::Result<Body> {
    let body = staging.finish()?;
    known.checked.insert(body.sha256.clone(), Stamp::of(&body.path)?);
    known.claim(&body.sha256);
    Ok(body)
}

/// Removes a file that nobody needs.
pub(super) fn discard(file: &Path) {
    if let Err(error) = durable::remove(file) {
        log::warn!("a file that nobody needs stays until the next start: {error}");
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn staged(claims: &Claims) -> Staging {
        let mut staging = claims.stage().unwrap();
        staging.write_all(b"abc").unwrap();
        staging
    }

    /// As a follower has it: handed over, named by an entry, made the database, and written to.
    #[test]
    fn what_has_become_the_database_is_a_body_no_longer() {
        let folder = tempfile::tempdir().unwrap();
        let claims = Claims::open(folder.path(), []).unwrap();
        let Body { sha256, path, .. } = staged(&claims).finish().unwrap();
        claims.receive(&sha256, &path).unwrap();
        assert!(claims.claim(&sha256), "its entry is in the log");
        let used = claims.path_to_use(&sha256).unwrap().unwrap();
        let database = folder.path().join("database");
        fs::hard_link(used, &database).unwrap();
        claims.used_up(&sha256).unwrap();
        fs::write(&database, "changed").unwrap();
        assert!(!claims.visit(&sha256), "it has to be handed over again");
        // And is, before the checkpoint that covers the first entry.
        let again = staged(&claims).finish().unwrap();
        claims.receive(&sha256, &again.path).unwrap();
        claims.release(&sha256);
        assert_eq!(fs::read(claims.path_to_use(&sha256).unwrap().unwrap()).unwrap(), b"abc");
        assert!(claims.finish_alone(staged(&claims), Duration::ZERO).unwrap().is_some());
        assert!(claims.finish_alone(staged(&claims), Duration::ZERO).unwrap().is_none());
    }

    #[test]
    fn a_body_that_came_ahead_of_its_entry_goes_with_it() {
        let folder = tempfile::tempdir().unwrap();
        let claims = Claims::open(folder.path(), []).unwrap();
        let Body { sha256, path, .. } = staged(&claims).finish().unwrap();
        claims.receive(&sha256, &path).unwrap();
        assert!(claims.claim(&sha256));
        claims.release(&sha256);
        assert!(!path.exists());
    }

    #[test]
    fn a_body_that_has_changed_is_found_out_when_it_is_used() {
        let folder = tempfile::tempdir().unwrap();
        let claims = Claims::open(folder.path(), []).unwrap();
        let body = claims.finish(staged(&claims)).unwrap();
        assert!(claims.path_to_use(&body.sha256).unwrap().is_some());
        fs::write(&body.path, "abcd").unwrap();
        assert!(claims.path_to_use(&body.sha256).unwrap().is_none());
        assert!(!claims.claim(&body.sha256));
    }
}
