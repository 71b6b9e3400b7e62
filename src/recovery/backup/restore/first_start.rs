//! Detects the very first start of a node whose `-auto-restore` and `-auto-backup` refer to the
//! same targets.
//!
//! At that start there is nothing to restore yet, so the node should start empty. It does so only
//! if every target responds and shows that it has no backup. A missing bucket or directory never
//! counts as empty, and neither does a directory on a disk that is listed in `/etc/fstab` but not
//! mounted.

use std::path::Path;

use crate::common::os::{self, fs};
use crate::common::util::stop::Stop;
use crate::common::util::target_url::NAME_DEFAULT;
use crate::recovery::backends::{BackendError, BackendPurpose, CATALOGUE, LOG, versions};
use crate::recovery::backup::TargetSpec;
use crate::recovery::backup::shared::destination::TargetDestination;
use crate::recovery::restore::TargetLocation;

/// The error for a target directory that may be on a disk which is not mounted.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} is missing or not mounted, so it is not known whether there are backups. Mount its disk. \
     For the very first start, create the directory on it"
)]
pub(crate) struct MissingDirectory(String);

/// Whether `targets` is not empty, none of them holds a backup, and the `-auto-backup`
/// configuration at `backup` lists them all.
pub(super) fn is_first_start(
    targets: &[TargetLocation],
    backup: &Path,
    stop: &Stop,
) -> Result<bool, MissingDirectory> {
    if targets.is_empty() {
        return Ok(false);
    }
    let destination = |target: &TargetLocation| TargetDestination::resolved(&target.address);
    let written = TargetSpec::read(backup).unwrap_or_default();
    let mut result = Ok(true);
    for target in targets {
        match destination(target) {
            wanted if written.iter().all(|spec| destination(&spec.location) != wanted) => {
                return Ok(false);
            }
            TargetDestination::Directory { dir, .. } if is_absent(&dir) => {
                result = Err(MissingDirectory(dir.display().to_string()));
            }
            _ if is_empty(target, stop) == Ok(true) => {}
            // The restore itself reports a target that does not respond.
            _ => return Ok(false),
        }
    }
    result
}

fn is_empty(target: &TargetLocation, stop: &Stop) -> Result<bool, BackendError> {
    let Ok(backend) = target.address.open(BackendPurpose::Archive, stop) else { return Ok(false) };
    let name = backend.name();
    // A URL without a backup name must not overlook backups that are stored under another name in
    // its directory.
    let is_backup = |file: &str| {
        file.contains(name)
            || name == NAME_DEFAULT && (file.ends_with(CATALOGUE) || file.ends_with(".gz"))
    };
    Ok(backend.list("")?.is_some_and(|files| !files.iter().any(|file| is_backup(&file.name)))
        && backend.list(&format!("{name}{LOG}/"))?.is_some_and(|files| files.is_empty())
        && backend
            .list_first(&versions::directory(&*backend), "", 1)?
            .is_some_and(|files| files.is_empty()))
}

fn is_absent(dir: &Path) -> bool {
    !fs::is_dir(dir) || os::is_unmounted(dir)
}
