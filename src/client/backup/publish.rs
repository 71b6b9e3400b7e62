//! Renames a finished backup and its sidecar (the metadata file `FILE.json`) into place.
//!
//! Two files cannot be replaced atomically, so the steps are ordered such that a crash never leaves
//! a sidecar next to a file that it does not describe. The target is the final path of the backup.
//!
//! | step                              | a crash before this step leaves            |
//! |-----------------------------------|--------------------------------------------|
//! | sync the backup and new sidecar   | the old backup, leftovers for the next run |
//! | link an old file that must stay   | the same                                   |
//! | hide the old sidecar              | the old backup, maybe under both names     |
//! | sync the directory                | the same, without a sidecar                |
//! | rename the backup to the target   | the same                                   |
//! | rename the new sidecar into place | the new backup, without a sidecar          |
//! | remove the old sidecar            | the new backup, and a leftover             |
//!
//! The next run recovers a missing sidecar from its hidden temporary name. If there is no old
//! backup, the sidecar is renamed first, because a backup without a sidecar would never be pruned.

use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use super::destination::{DirLock, FileDestination, PartFile};
use super::preserve::{ExistingFile, PreservedFile};
use super::temp_names::MODE;
use crate::client::failure::Failure;
use crate::client::input::sidecar::{self, Sidecar};
use crate::client::signals::interrupt::TempPath;
use crate::client::terminal::{Terminal, warn};
use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::replication::storage::copies;

/// Suffixes of the hidden names of the new and the old sidecar.
const NEW_SIDECAR: &str = ".json.part";
pub(super) const OLD_SIDECAR: &str = ".json.old";

/// The paths involved in publishing.
struct PublishPaths<'a> {
    /// The temporary file with the finished backup.
    part: &'a Path,
    target: &'a Path,
    /// The temporary path of the new sidecar.
    new_sidecar: &'a Path,
    /// The final path of the new sidecar.
    sidecar: &'a Path,
    /// The current path of the old sidecar. It differs from `sidecar` if an earlier release has
    /// written it as a hidden file.
    present_sidecar: &'a Path,
    /// The temporary name of the old sidecar while the backup is being replaced.
    old_sidecar: &'a Path,
}

impl PartFile {
    /// Durably renames the backup and its sidecar into place. If a step fails after the backup was
    /// replaced, the error says so. Returns the new path of the old file if it was preserved.
    pub(super) fn publish(
        mut self,
        destination: &FileDestination,
        _dir_lock: &DirLock,
        old: &ExistingFile,
        sidecar: &Sidecar,
        warning: &dyn Fn(&PreservedFile) -> String,
    ) -> Result<Option<PathBuf>, Failure> {
        let target = old.path();
        let failed = |what: &str, error| Failure::local(format!("cannot {what}"), &error);
        if let Some(mut remote) = self.remote.take() {
            let sent =
                File::open(self.path()).and_then(|mut file| io::copy(&mut file, &mut remote.file));
            sent.map_err(|error| Failure::unwritable(remote.path(), &error))?;
            self = *remote;
        }
        let existing = fs::symlink_metadata(target).ok();
        if existing.as_ref().is_some_and(|metadata| !metadata.is_file()) {
            return Err(Failure::local_file(format!("{} is not a regular file", target.display())));
        }
        let sidecar_temp = self.finish_with_sidecar(destination, existing.as_ref(), sidecar)?;
        let part = self.path().to_owned();
        let steps = PublishPaths {
            part: &part,
            target,
            new_sidecar: sidecar_temp.path(),
            sidecar: &sidecar::path_for(target),
            present_sidecar: &sidecar::path_of(target),
            old_sidecar: &destination.temp_names(OLD_SIDECAR).into_unused_path(),
        };
        let outcome = self.temp_path.publish(target, || {
            if existing.is_none() { steps.publish_first() } else { steps.replace(old) }
        });
        let (preserved, sidecar_result) =
            outcome.map_err(|error| failed(&format!("replace {}", target.display()), error))?;
        if let Some(preserved) = &preserved {
            warn(warning(preserved));
        }
        sidecar_result.map_err(|error| {
            let what = format!("{} is replaced, but not described", target.display());
            Failure::local(what, &error)
        })?;
        sidecar_temp.forget();
        Ok(preserved.map(|preserved| preserved.path))
    }

    /// Sets the backup's permissions, writes its sidecar, and syncs both. Returns the sidecar's
    /// temporary file.
    fn finish_with_sidecar(
        &self,
        destination: &FileDestination,
        old: Option<&fs::Metadata>,
        sidecar: &Sidecar,
    ) -> Result<TempPath, Failure> {
        let unfinished = |error| Failure::local("cannot finish the backup", &error);
        let metadata = self.set_permissions(old, destination.dir()).map_err(|error| {
            let what = format!("cannot set the permissions of {}", self.path().display());
            Failure::local(what, &error)
        })?;
        let names = destination.temp_names(NEW_SIDECAR);
        names.clear();
        let (sidecar_temp, mut file) =
            names.make_file().map_err(|error| Failure::unwritable(&names.plain, &error))?;
        // The sidecar gets the backup's permissions, plus owner access for the next run.
        durable::sync(&self.file, self.path())
            .and_then(|()| set_access(&file, metadata.mode() | MODE, metadata.gid()))
            .and_then(|()| file.write_all(sidecar.text().as_bytes()))
            .and_then(|()| durable::sync(&file, sidecar_temp.path()))
            .map_err(unfinished)?;
        Ok(sidecar_temp)
    }

    /// Sets the permissions of the new backup, and returns its metadata. The old file's mode and
    /// group are copied only if it has the same owner, so that another user cannot choose who may
    /// read the backup.
    fn set_permissions(&self, old: Option<&fs::Metadata>, dir: &Path) -> io::Result<fs::Metadata> {
        // Some file systems assign all files to one user, so compare with our own file.
        let owner = self.file.metadata()?.uid();
        match old.filter(|old| old.uid() == owner) {
            Some(old) => set_access(&self.file, old.mode(), old.gid())?,
            None => copies::share(&self.file, dir),
        }
        self.file.metadata()
    }
}

/// Sets the mode and group of a private file. If the group cannot be set, no group gets access.
fn set_access(file: &File, mode: u32, group: u32) -> io::Result<()> {
    let has_group = file.metadata()?.gid() == group || fchown(file, None, Some(group)).is_ok();
    // `0o707` clears the group's permissions.
    let mode = mode & if has_group { 0o777 } else { 0o707 };
    if mode == MODE { Ok(()) } else { copies::set_mode(file, mode) }
}

/// The preserved old file, if any, and the result of placing the sidecar.
type PublishOutcome = (Option<PreservedFile>, io::Result<()>);

impl PublishPaths<'_> {
    /// Publishes a backup when no file exists at the target.
    fn publish_first(&self) -> io::Result<PublishOutcome> {
        fs::rename(self.new_sidecar, self.sidecar)?;
        fs::rename(self.part, self.target).inspect_err(|_| drop(fs::remove_file(self.sidecar)))?;
        Ok((None, copies::sync_folder_of(self.target)))
    }

    /// Replaces the old backup. On error the old backup is unchanged.
    fn replace(&self, old: &ExistingFile) -> io::Result<PublishOutcome> {
        let preserved = old.preserve()?;
        let replaced = fs::rename(self.present_sidecar, self.old_sidecar)
            .or_else(
                |error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) },
            )
            .and_then(|()| copies::sync_folder_of(self.target))
            .and_then(|()| fs::rename(self.part, self.target));
        if let Err(error) = replaced {
            // Best effort: the next run recovers a hidden sidecar.
            fs::rename(self.old_sidecar, self.present_sidecar).ok();
            if let Some(preserved) = preserved {
                preserved.undo();
            }
            return Err(error);
        }
        // The new backup stays in place even if a later step fails.
        let synced = copies::sync_folder_of(self.target);
        let sidecar_result = synced.and_then(|()| copies::rename(self.new_sidecar, self.sidecar));
        fs::remove_file(self.old_sidecar).ok();
        Ok((preserved, sidecar_result))
    }
}

impl FileDestination {
    /// Cleans up after an interrupted `publish`: moves a sidecar from its temporary name into place
    /// if its backup has none, and otherwise removes it. The caller must exclude other runs.
    pub(super) fn recover_sidecars(&self, terminal: Terminal) {
        for suffix in [NEW_SIDECAR, OLD_SIDECAR] {
            let names = self.temp_names(suffix);
            let Some(hidden) = names.leftover() else { continue };
            let _dir_lock = DirLock::lock(self.dir());
            if let Some(sidecar) = Sidecar::read_at(hidden)
                && let Some(name) =
                    sidecar.facts.name.as_deref().filter(|name| self.pattern.matches(name.as_ref()))
            {
                let backup = self.path_for(name);
                let sidecar_path = sidecar::path_for(&backup);
                let is_missing = fs::symlink_metadata(&sidecar_path).is_err();
                if is_missing && sidecar::is_intact(&sidecar, &backup, terminal) {
                    // If this fails the backup is never pruned, which only costs disk space.
                    fs::rename(hidden, sidecar_path).ok();
                }
            }
            // The file may have been renamed above.
            fs::remove_file(hidden).ok();
        }
    }
}
