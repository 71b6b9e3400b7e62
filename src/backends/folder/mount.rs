//! Detects that the disk of a backup directory is not mounted.
//!
//! Backups written under a bare mount point would appear to succeed, but would be on the wrong
//! disk. The directory backend therefore runs this check at startup and before it writes. The check
//! uses `/etc/fstab`, and the file system on which earlier runs found the directory.
//!
//! A missing directory is created only at startup, and not if it used to be on a separate disk,
//! because that disk is then presumably unmounted.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::disk::FolderDisk;
use crate::backends::BackendError;
use crate::backends::facts::{TargetFact, TargetFacts};
use crate::os;
use crate::os::fs::{self, DirBuilder};
use crate::storage::{copies, durable};

/// Permissions of the directory, if the node creates it.
const FOLDER_MODE: u32 = 0o755;

pub(super) struct MountCheck {
    folder: PathBuf,
    /// The data directory. Backups should be on a different disk.
    data: PathBuf,
    /// Records across restarts which file system the directory was on.
    facts: TargetFacts,
}

impl MountCheck {
    pub(super) fn new(folder: &Path, data: &Path) -> Self {
        let facts = TargetFacts::new(data, folder.display().to_string());
        Self { folder: folder.to_owned(), data: data.to_owned(), facts }
    }

    /// Creates the directory, unless it exists or its disk is not mounted.
    pub(super) fn create_folder(&self) -> io::Result<()> {
        if !self.folder.exists() && !self.is_unmounted()? && !os::is_unmounted(&self.folder) {
            let made = DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(&self.folder);
            made.map_err(|error| durable::at(&self.folder, &error))?;
            let shown = self.folder.display();
            log::info!("the folder for backups was not there and is made: {shown}");
        }
        Ok(())
    }

    /// Fails if the directory is missing or its disk is not mounted. Otherwise records which disk
    /// the directory is on.
    pub(super) fn check(&mut self) -> Result<(), BackendError> {
        let shown = self.folder.display();
        // A directory that is already in use stays usable, whatever is added to fstab later.
        if !self.folder.exists() || self.facts.get(TargetFact::Mount).is_none() {
            check_mounted(&self.folder)?;
        }
        if !self.folder.exists() {
            return Err(BackendError::Temporary(format!(
                "the folder {shown} is not there: mount its disk, or make it"
            )));
        }
        if self.is_unmounted()? {
            return Err(BackendError::Temporary(format!(
                "{shown} was on another disk before: mount it; if backups are to go to this disk \
                 from now on, remove {} and start again",
                self.facts.file.display()
            )));
        }
        self.facts.note(TargetFact::Mount, &mount_of(&self.folder)?.to_string_lossy());
        if self.is_on_own_disk()? {
            self.facts.note(TargetFact::OwnDisk, "yes");
            FolderDisk::name(&self.folder);
        }
        Ok(())
    }

    pub(super) fn warn_if_unsafe(&self) {
        let shown = self.folder.display();
        if !copies::can_sync(&self.folder) {
            log::warn!("backups in {shown}: {}", copies::NOT_SYNCED);
        }
        if self.facts.get(TargetFact::OwnDisk).is_none() {
            log::warn!(
                "backups in {shown} are on the file system of the data directory: one disk failure \
                 can destroy both. If you expected a separate disk there, it is not mounted"
            );
        }
    }

    /// Whether the backup directory is on a different file system from the data directory.
    fn is_on_own_disk(&self) -> io::Result<bool> {
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev());
        let own = device(&self.folder).map_err(|error| durable::at(&self.folder, &error))?;
        Ok(device(&self.data).is_ok_and(|data| data != own))
    }

    /// Whether the disk that used to hold the directory is not mounted.
    fn is_unmounted(&self) -> io::Result<bool> {
        let mut there = self.folder.ancestors().filter(|folder| folder.exists());
        let mount = mount_of(there.next().unwrap_or(Path::new("/")))?;
        let was_mounted =
            |known: &str| Path::new(known) != mount && Path::new(known).starts_with(&mount);
        let is_below = self.facts.get(TargetFact::Mount).is_some_and(was_mounted);
        let was_apart = self.facts.get(TargetFact::OwnDisk).is_some();
        Ok(is_below || was_apart && self.folder.exists() && !self.is_on_own_disk()?)
    }
}

/// Fails if `/etc/fstab` puts the directory on a disk that is not mounted.
pub(crate) fn check_mounted(folder: &Path) -> Result<(), BackendError> {
    if !os::is_unmounted(folder) {
        return Ok(());
    }
    Err(BackendError::Temporary(format!(
        "{} belongs on a disk of /etc/fstab that is not mounted: mount that disk, or choose \
         another directory",
        folder.display()
    )))
}

/// The mount point of the file system that holds this directory.
fn mount_of(folder: &Path) -> io::Result<PathBuf> {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev());
    let whole = fs::canonicalize(folder).map_err(|error| durable::at(folder, &error))?;
    let own = device(&whole)?;
    let on_it =
        whole.ancestors().take_while(|folder| device(folder).is_ok_and(|found| found == own));
    Ok(on_it.last().unwrap_or(&whole).to_owned())
}
