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

use super::disk::BackupDisk;
use crate::common::os;
use crate::common::os::fs::{self, DirBuilder};
use crate::recovery::backends::BackendError;
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::replication::storage::{copies, durable};

/// Permissions of the directory, if the node creates it.
const DIR_MODE: u32 = 0o755;

pub(super) struct MountCheck {
    dir: PathBuf,
    /// The data directory. Backups should be on a different disk.
    data: PathBuf,
    /// Records across restarts which file system the directory was on.
    facts: TargetFacts,
}

impl MountCheck {
    pub(super) fn new(dir: &Path, data: &Path) -> Self {
        let facts = TargetFacts::new(data, dir.display().to_string());
        Self { dir: dir.to_owned(), data: data.to_owned(), facts }
    }

    /// Creates the directory, unless it exists or its disk is not mounted.
    pub(super) fn create_dir(&self) -> io::Result<()> {
        if !self.dir.exists() && !self.is_unmounted()? && !os::is_unmounted(&self.dir) {
            let created = DirBuilder::new().recursive(true).mode(DIR_MODE).create(&self.dir);
            created.map_err(|error| durable::at(&self.dir, &error))?;
            let shown = self.dir.display();
            log::info!("the backup directory did not exist and was created: {shown}");
        }
        Ok(())
    }

    /// Fails if the directory is missing or its disk is not mounted. Otherwise records which disk
    /// the directory is on.
    pub(super) fn check(&mut self) -> Result<(), BackendError> {
        let shown = self.dir.display();
        // A directory that is already in use stays usable, whatever is added to fstab later.
        if !self.dir.exists() || self.facts.get(TargetFact::Mount).is_none() {
            check_mounted(&self.dir)?;
        }
        if !self.dir.exists() {
            return Err(BackendError::Temporary(format!(
                "the directory {shown} does not exist: mount its disk, or create it"
            )));
        }
        if self.is_unmounted()? {
            return Err(BackendError::Temporary(format!(
                "{shown} was on another disk before: mount it; if backups are to go to this disk \
                 from now on, remove {} and start again",
                self.facts.file.display()
            )));
        }
        self.facts.record(TargetFact::Mount, &mount_of(&self.dir)?.to_string_lossy());
        if self.is_on_own_disk()? {
            self.facts.record(TargetFact::OwnDisk, "yes");
            BackupDisk::assign_id(&self.dir);
        }
        Ok(())
    }

    pub(super) fn warn_if_unsafe(&self) {
        let shown = self.dir.display();
        if !copies::can_sync(&self.dir) {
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
        let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev());
        let dir_device = device(&self.dir).map_err(|error| durable::at(&self.dir, &error))?;
        Ok(device(&self.data).is_ok_and(|data| data != dir_device))
    }

    /// Whether the disk that used to hold the directory is not mounted.
    fn is_unmounted(&self) -> io::Result<bool> {
        let mut existing = self.dir.ancestors().filter(|dir| dir.exists());
        let mount = mount_of(existing.next().unwrap_or(Path::new("/")))?;
        let was_mounted =
            |known: &str| Path::new(known) != mount && Path::new(known).starts_with(&mount);
        // The recorded mount point lies below the current one, so nothing is mounted there any
        // more.
        let is_below = self.facts.get(TargetFact::Mount).is_some_and(was_mounted);
        let had_own_disk = self.facts.get(TargetFact::OwnDisk).is_some();
        Ok(is_below || had_own_disk && self.dir.exists() && !self.is_on_own_disk()?)
    }
}

/// Fails if `/etc/fstab` puts the directory on a disk that is not mounted.
pub(crate) fn check_mounted(dir: &Path) -> Result<(), BackendError> {
    if !os::is_unmounted(dir) {
        return Ok(());
    }
    Err(BackendError::Temporary(format!(
        "{} belongs on a disk of /etc/fstab that is not mounted: mount that disk, or choose \
         another directory",
        dir.display()
    )))
}

/// The mount point of the file system that holds this directory.
fn mount_of(dir: &Path) -> io::Result<PathBuf> {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev());
    let canonical = fs::canonicalize(dir).map_err(|error| durable::at(dir, &error))?;
    let dir_device = device(&canonical)?;
    let on_device =
        canonical.ancestors().take_while(|dir| device(dir).is_ok_and(|other| other == dir_device));
    Ok(on_device.last().unwrap_or(&canonical).to_owned())
}
