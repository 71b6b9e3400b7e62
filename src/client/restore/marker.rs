//! The marker file that shows that the restore of a directory has not finished.
//!
//! After an interrupted or partly failed restore, the directory has some databases and no state of
//! `protect`, just like one that is protected for the first time. The marker tells the two apart, so
//! that no application starts without the other files. It is written before the first database and
//! removed after the last. A user who wants to go on without the rest renames it.
//!
//! A lost directory is created together with its first database, which has the recorded owner. Until
//! then, the marker is in the nearest directory that exists.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::destination::RestoreDestination;
use crate::client::failure::Failure;
use crate::common::disk::durable;
use crate::common::os::{self, fs};
use crate::common::util::advice::{Advice, advice};
use crate::engine::files::wal::with_suffix;

const NAME: &str = ".quorlite-restoring";
const ACCEPTED_ENDING: &str = "-accepted";

/// What an unfinished restore was meant to do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum RestoreGoal {
    /// To add the newest state of each missing file, which `protect` can finish.
    AddMissing,
    /// To restore an earlier state or to replace files, which only the user can repeat.
    Other,
}

/// The right to restore one directory, whether or not its marker file exists.
pub(in crate::client) struct RestoreMarker {
    /// The directory without symbolic links.
    pub(in crate::client) dir: PathBuf,
    pub(in crate::client) destination: RestoreDestination,
    /// Where the marker is, or would be written.
    path: PathBuf,
    _lock: Option<fs::File>,
}

impl RestoreGoal {
    fn text(self) -> &'static [u8] {
        match self {
            Self::AddMissing => b"add missing files\n",
            Self::Other => b"other\n",
        }
    }
}

impl RestoreMarker {
    /// Waits for any other restore of `dir`, because two containers may start together.
    pub(in crate::client) fn lock(dir: &Path) -> Result<Self, Failure> {
        let destination = RestoreDestination::without_link(&dir.join(NAME))?;
        let dir = os::parent_dir(&destination.path).to_owned();
        // Some network file systems have no such locks.
        let lock = fs::File::open(&destination.existing_dir).ok();
        lock.iter().for_each(|dir| flock(dir, FlockOperation::LockExclusive).unwrap_or_default());
        let exists = |path: &PathBuf| fs::is_present(path) || fs::is_present(&accepted(path));
        let found = dir.ancestors().map(|holder| path_in(holder, &dir)).find(exists);
        let path = found.unwrap_or_else(|| path_in(&destination.existing_dir, &dir));
        Ok(Self { dir, destination, path, _lock: lock })
    }

    /// Returns `None` if no restore is unfinished.
    pub(in crate::client) fn unfinished(&self) -> Option<RestoreGoal> {
        let text = fs::is_file(&self.path).then(|| fs::read(&self.path).unwrap_or_default())?;
        let adds_missing = text == RestoreGoal::AddMissing.text();
        Some(if adds_missing { RestoreGoal::AddMissing } else { RestoreGoal::Other })
    }

    /// The command with which the user accepts the directory as it is.
    pub(in crate::client) fn accept_advice(&self) -> Advice {
        advice!("mv {} {}", self.path.display(), accepted(&self.path).display())
    }

    pub(in crate::client) fn is_accepted(&self) -> bool {
        !fs::is_present(&self.path) && fs::is_present(&accepted(&self.path))
    }

    pub(super) fn write(&self, goal: RestoreGoal) -> Result<(), Failure> {
        self.destination.check_disk().map_err(|error| Failure::local_file(error.to_string()))?;
        // Root may be writing to the directory of an application, so it must not follow a link.
        let temporary = durable::temporary_path(&self.path);
        let replace = || {
            durable::unlink(&temporary)?;
            let mut file = fs::File::create_new(&temporary)?;
            file.write_all(goal.text())?;
            durable::sync(&file, &temporary)?;
            durable::rename(&temporary, &self.path)
        };
        replace().map_err(|error| self.failure(&error))
    }

    /// Moves the marker into the directory once that exists, because a container may see nothing else.
    pub(super) fn move_inside(&mut self) {
        let inside = path_in(&self.dir, &self.dir);
        if self.path != inside && durable::rename(&self.path, &inside).is_ok() {
            self.path = inside;
        }
    }

    /// Also removes an acceptance, which holds only for one start.
    pub(in crate::client) fn remove(&self) -> Result<(), Failure> {
        let all = self.dir.ancestors().map(|holder| path_in(holder, &self.dir));
        let mut present =
            all.flat_map(|path| [accepted(&path), path]).filter(|path| fs::is_present(path));
        present.try_for_each(|path| durable::remove(&path)).map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &io::Error) -> Failure {
        Failure::unwritable(&self.dir, error)
    }
}

/// The marker of `dir` in its ancestor `holder`. The name does not depend on where that is mounted.
fn path_in(holder: &Path, dir: &Path) -> PathBuf {
    match dir.strip_prefix(holder).unwrap_or(dir).as_os_str().as_encoded_bytes() {
        [] => holder.join(NAME),
        below => holder.join(format!("{NAME}-{:08x}", crc32c::crc32c(below))),
    }
}

fn accepted(marker: &Path) -> PathBuf {
    with_suffix(marker, ACCEPTED_ENDING)
}
