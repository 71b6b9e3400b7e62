//! Detects that the disk of a backup directory is not mounted.
//!
//! Backups written under a bare mount point would appear to succeed, but would be on the wrong
//! disk. The directory backend therefore runs this check at startup and before it writes. The check
//! uses `/etc/fstab`, and the file system on which earlier runs found the directory.
//!
//! A bare mount point usually lies on the file system of the data directory, so [`check_disk`]
//! decides whether backups may go there. That depends on the target's `same_disk`:
//!
//! | `same_disk` | on the data's file system |
//! |---|---|
//! | true | backups are written |
//! | false, the default of `backups add` | nothing is written |
//! | not stated: an `-auto-backup` file, or a target of release 0.7.0 | backups are written and `doctor` fails, unless a leader had another disk there |
//!
//! In all three cases, a node that has once seen the directory on another disk writes nothing.
//!
//! A missing directory is created only at startup, and not if it used to be on a separate disk,
//! because that disk is then presumably unmounted.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::disk::BackupDisk;
use crate::common::disk::durable;
use crate::common::os::fs::{self, DirBuilder};
use crate::common::os::{self, MountTable};
use crate::recovery::backends::BackendError;
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::replication::storage::copies;

/// Permissions of the directory, if the node creates it.
const DIR_MODE: u32 = 0o755;

/// Why a directory on the file system of the data directory receives no backups.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    #[error(
        "{} is on the same file system as the data, so one disk failure would destroy both. Mount \
         that disk, or choose a directory on another one. To back up to this disk anyway, add the \
         target with same_disk=true in its URL, or \"same_disk\": true in its file",
        .0.display()
    )]
    SameDisk(PathBuf),
    #[error(
        "{} was on another disk before: mount it; if backups are to go to this disk from now on, \
         remove {} and start again",
        dir.display(),
        facts.display()
    )]
    Unmounted { dir: PathBuf, facts: PathBuf },
}

impl From<DiskError> for BackendError {
    fn from(error: DiskError) -> Self {
        Self::Temporary(error.to_string())
    }
}

pub(super) struct MountCheck {
    dir: PathBuf,
    /// The data directory. Backups should be on a different disk.
    data: PathBuf,
    pub(super) same_disk: Option<bool>,
    /// Records across restarts which file system the directory was on.
    facts: TargetFacts,
}

impl MountCheck {
    pub(super) fn new(dir: &Path, data: &Path) -> Self {
        let facts = TargetFacts::new(data, dir.display().to_string());
        Self { dir: dir.to_owned(), data: data.to_owned(), same_disk: None, facts }
    }

    /// Creates the directory, unless it exists or its disk is not mounted.
    pub(super) fn create_dir(&self) -> io::Result<()> {
        if !self.dir.exists()
            && !self.is_unmounted()?
            && !os::is_unmounted(&self.dir)
            && check_disk(&self.dir, &self.data, self.same_disk).is_ok()
        {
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
            let (dir, facts) = (self.dir.clone(), self.facts.file.clone());
            return Err(DiskError::Unmounted { dir, facts }.into());
        }
        check_disk(&self.dir, &self.data, self.same_disk)?;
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
        Ok(self.facts.get(TargetFact::Mount).is_some_and(was_mounted))
    }
}

/// Whether `dir` is on the file system of the data directory, or would be created on it.
pub(crate) fn is_on_data_disk(dir: &Path, data: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev());
    let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    let nearest = dir.ancestors().map(device).find(|found| !found.as_ref().is_err_and(is_missing));
    matches!((nearest, device(data)), (Some(Ok(dir)), Ok(data)) if dir == data)
}

/// Fails if `dir` is on the file system of the data directory, and must not be written there.
pub(crate) fn check_disk(
    dir: &Path,
    data: &Path,
    same_disk: Option<bool>,
) -> Result<(), DiskError> {
    if !is_on_data_disk(dir, data) {
        return Ok(());
    }
    // Another thread may have recorded a fact since the backend was opened.
    let facts = TargetFacts::new(data, dir.display().to_string());
    if facts.get(TargetFact::OwnDisk).is_some() {
        return Err(DiskError::Unmounted { dir: dir.to_owned(), facts: facts.file });
    }
    // If the directory has a disk id, this host is the one that shares its disk with the others.
    let lacks_leaders_disk = || {
        leader_facts(dir, data).get(TargetFact::OwnDisk).is_some() && BackupDisk::id(dir).is_none()
    };
    let is_allowed = same_disk.unwrap_or_else(|| !lacks_leaders_disk());
    if is_allowed { Ok(()) } else { Err(DiskError::SameDisk(dir.to_owned())) }
}

/// Records that a leader has a separate disk at `dir`.
pub(crate) fn record_leaders_disk(dir: &Path, data: &Path) {
    leader_facts(dir, data).record(TargetFact::OwnDisk, "yes");
}

fn leader_facts(dir: &Path, data: &Path) -> TargetFacts {
    TargetFacts::new(data, format!("{} on a leader", dir.components().as_path().display()))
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

/// The mount point of the disk that holds this directory. A bind mount counts as a disk.
fn mount_of(dir: &Path) -> io::Result<PathBuf> {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev());
    let canonical = fs::canonicalize(dir).map_err(|error| durable::at(dir, &error))?;
    let dir_device = device(&canonical)?;
    let on_device =
        canonical.ancestors().take_while(|dir| device(dir).is_ok_and(|other| other == dir_device));
    let top = on_device.last().unwrap_or(&canonical);
    // This runs before each write, so the mount table is read only if there is a mount in between.
    let mount_id = |path: &Path| {
        let found = fs::on_path(path, || statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID));
        found.map(|status| status.stx_mnt_id).ok()
    };
    let mounts = (mount_id(top) != mount_id(&canonical)).then(MountTable::read);
    let bound = mounts.as_ref().and_then(|mounts| mounts.disk_mount_point(&canonical));
    Ok(bound.map_or(top, |bound| bound.max(top)).to_owned())
}
