//! Puts a restored database in the place of an application's file: for `restore -o FILE --replace`,
//! for `protect --restore-if-missing`, and for a protected file that returns to its recorded path.
//!
//! SQLite applies a WAL or a rollback journal to whichever file has the database's name. The new file
//! must therefore not appear next to the old journals, and the old file must not lose them while it
//! needs them. With these steps, FILE opens as the whole old or the whole new database after a crash
//! at any point:
//!
//! 1. Restore the new file into a temporary directory next to FILE.
//! 2. Lock FILE, and keep it and its sidecar under another name. If a journal has content, the
//!    files are copied as they are. Otherwise a hard link is enough.
//! 3. Let SQLite merge the journals into FILE, and remove them.
//! 4. Rename the new file over FILE.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::destination::RestoreDestination;
use super::in_use::{check_closed, in_use};
use super::{access, output_sidecar};
use crate::client::backup::aside::copy_with_journals;
use crate::client::backup::{PreserveReason, PreservedFile};
use crate::client::failure::Failure;
use crate::client::point_in_time::{OutputFile, temp_dir_in};
use crate::client::signals::interrupt::TempPath;
use crate::client::terminal::warn;
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::engine::files::header::{JOURNAL_BYTES_AT, WAL_BYTES};
use crate::engine::files::settle::settle;
use crate::engine::files::wal::with_suffix;
use crate::recovery::restore::RestoredFile;
use crate::replication::storage::copies;

/// The suffixes of the files that can hold a part of a database.
const JOURNALS: [&str; 2] = ["-wal", "-journal"];

/// The resolution of modification times on FAT, which has the coarsest.
const TIME_STEP: Duration = Duration::from_secs(2);

/// What happens to a database that is in the place already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnExisting {
    Replace,
    /// Only the journals of a lost database are moved aside.
    Refuse,
}

/// A replacement whose new file is yet to be written.
pub(super) struct FileReplacement {
    /// The file to replace, without symbolic links.
    pub(super) path: PathBuf,
    /// Where the caller must write the new file.
    pub(super) new_path: PathBuf,
    destination: RestoreDestination,
    on_existing: OnExisting,
    temp_dir: TempPath,
}

impl FileReplacement {
    /// Fails early, before anything is downloaded, if `file` cannot be replaced.
    pub(super) fn prepare(
        file: &Path,
        on_existing: OnExisting,
        own_dirs: usize,
    ) -> Result<Self, Failure> {
        if on_existing == OnExisting::Replace {
            OutputFile::check_name(file)?;
        }
        let destination = RestoreDestination::resolve(file)?.with_own_dirs(own_dirs);
        destination.check_disk().map_err(|error| Failure::local_file(error.to_string()))?;
        let path = destination.path.clone();
        if fs::is_present(&path) && !fs::is_file(&path) {
            return Err(Failure::usage(format!("{} is not a regular file", file.display())));
        }
        let (dir, temp_dir) = temp_dir_in(&destination.existing_dir)?;
        let new_path = dir.join("restored.db");
        let replacement = Self { path, new_path, destination, on_existing, temp_dir };
        if let Some(old) = replacement.lock()? {
            let trial =
                File::create_new(dir.join("trial")).and_then(|new| access::copy(&old, &new));
            trial.map_err(|error| replacement.failure(&error))?;
        }
        Ok(replacement)
    }

    /// Puts the new file in place. Returns the name under which the previous one is kept.
    pub(super) fn finish(
        &self,
        protected: Option<&RestoredFile>,
    ) -> Result<Option<PathBuf>, Failure> {
        let (failed, place) =
            (|error| self.failure(&error), protected.and_then(|file| file.place.as_ref()));
        self.destination.check_links(place)?;
        let old = self.lock()?;
        self.destination.create_dirs(place, self.temp_dir.path())?.into_iter().for_each(warn);
        self.set_properties(old.as_ref(), protected).map_err(failed)?;
        let Some(old) = old else {
            let kept = self.move_journals().map_err(failed)?;
            return copies::rename_new(&self.new_path, &self.path).map(|()| kept).map_err(failed);
        };
        let kept = self.keep(&old).map_err(failed)?;
        self.swap(&old).inspect_err(|_| {
            // A second name of a live file is no copy, and would make `protect` refuse that file.
            if !old.is_gone_from(&self.path) && !old.is_gone_from(&kept) {
                copies::remove(&kept).and_then(|()| output_sidecar::remove(&kept)).ok();
            }
        })?;
        Ok(Some(kept))
    }

    /// Renames the new file over the old one, once that has no journals.
    fn swap(&self, old: &File) -> Result<(), Failure> {
        let failed = |error| self.failure(&error);
        // A program that has started meanwhile is waiting for the lock.
        check_closed(&self.path, Some(old))?;
        if self.journals().next().is_some() {
            settle(&self.path).map_err(|error| failed(io::Error::other(error)))?;
            durable::sync(old, &self.path).map_err(failed)?;
        }
        self.remove_side_files().map_err(failed)?;
        check_closed(&self.path, Some(old))?;
        copies::rename(&self.new_path, &self.path).map_err(failed)
    }

    /// Opens the file, and locks it against every SQLite connection. Returns `None` if it is missing.
    fn lock(&self) -> Result<Option<File>, Failure> {
        let opened = File::options().read(true).write(true).open(&self.path);
        let opened = durable::optional(&self.path, opened).map_err(|error| self.failure(&error))?;
        if opened.is_some() && self.on_existing == OnExisting::Refuse {
            let text =
                format!("{} has appeared meanwhile, so it was not restored", self.path.display());
            return Err(Failure::refused(text));
        }
        check_closed(&self.path, opened.as_ref())?;
        let Some(file) = opened else { return Ok(None) };
        os::lock_whole(&file).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::PermissionDenied => {
                in_use("a program", &self.path)
            }
            _ => self.failure(&error),
        })?;
        Ok(Some(file))
    }

    /// Gives the new file its owner and its permissions. Unless its header was recorded, it also gets
    /// the WAL mode of the old one, which an application may have chosen only once.
    fn set_properties(
        &self,
        old: Option<&File>,
        protected: Option<&RestoredFile>,
    ) -> io::Result<()> {
        let new = File::options().write(true).open(&self.new_path)?;
        let (mut mode, offset) = ([0; WAL_BYTES.len()], JOURNAL_BYTES_AT as u64);
        let is_read = old.is_some_and(|old| old.read_exact_at(&mut mode, offset).is_ok());
        if is_read && mode == WAL_BYTES && !protected.is_some_and(RestoredFile::has_header) {
            new.write_all_at(&WAL_BYTES, offset)?;
        }
        // The sidecar tells a write from damage by this time, so even an instant write must change it.
        // FAT and shares may refuse, if they show another user as the owner of all files.
        new.set_modified(new.metadata()?.modified()? - TIME_STEP).ok();
        old.map_or(Ok(()), |old| access::copy(old, &new))?;
        if let Some(place) = protected.and_then(|file| file.place.as_ref()) {
            access::restore_file(&new, old, &self.path, place)?.into_iter().for_each(warn);
        } else if old.is_none() {
            access::make_private(&new, os::parent_dir(&self.path))?;
        }
        durable::sync(&new, &self.new_path)
    }

    /// The journals that have content.
    fn journals(&self) -> impl Iterator<Item = (&'static str, fs::Metadata)> {
        let find = |ending| Some((ending, fs::metadata(with_suffix(&self.path, ending)).ok()?));
        JOURNALS.into_iter().filter_map(find).filter(|(_, metadata)| metadata.len() > 0)
    }

    fn keep(&self, old: &File) -> io::Result<PathBuf> {
        let metadata = old.metadata()?;
        let kept = PreservedFile::plan(&self.path, PreserveReason::Replaced, &metadata).path;
        // The name exists only if an interrupted run has linked the same file.
        let link = || fs::is_present(&kept) || fs::hard_link(&self.path, &kept).is_ok();
        if self.journals().next().is_some() || !link() {
            // Remove such a link first, because the copied journals must not appear next to it.
            copies::remove(&kept)?;
            copy_with_journals(&self.path, &kept, "-wal")?;
        }
        output_sidecar::pass_on(&self.path, &metadata, &kept)?;
        copies::sync_folder_of(&kept).map(|()| kept)
    }

    /// Keeps the journals of a database that has been removed. Returns the new path of one of them.
    fn move_journals(&self) -> io::Result<Option<PathBuf>> {
        let mut moved = None;
        for (ending, metadata) in self.journals() {
            let kept = PreservedFile::plan(&self.path, PreserveReason::Replaced, &metadata).path;
            let to = moved.insert(with_suffix(&kept, ending));
            copies::rename_new(&with_suffix(&self.path, ending), to)?;
        }
        self.remove_side_files().map(|()| moved)
    }

    fn remove_side_files(&self) -> io::Result<()> {
        let mut endings = JOURNALS.into_iter().chain(["-shm"]);
        endings.try_for_each(|ending| copies::remove(&with_suffix(&self.path, ending)))
    }

    fn failure(&self, error: &io::Error) -> Failure {
        Failure::local(format!("cannot replace {}", self.path.display()), error)
    }
}
