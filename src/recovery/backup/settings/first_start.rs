//! Detects the very first start of a node with `-auto-restore`, or of
//! `protect --restore-if-missing`, whose target counts as that of `-auto-backup` too.
//!
//! At that start there is nothing to restore yet, so the node should start empty. It does so only
//! if every target is known to be new. A bucket is new if `-auto-backup` names it too, and it
//! responds and lists no backup. An empty directory may be the mount point of a missing disk, so it
//! is new only if it also has the marker file that `reading::presence` describes.

use std::path::Path;

use crate::common::os::{self, fs};
use crate::common::util::advice::{Advice, advice};
use crate::common::util::stop::Stop;
use crate::recovery::backup::TargetSpec;
use crate::recovery::backup::shared::destination::TargetDestination;
use crate::recovery::restore::reading::presence;
use crate::recovery::restore::{TargetLocation, new_target_marker};

/// The error for a target directory that may be on a disk which is not mounted.
#[derive(Debug, thiserror::Error)]
#[error(
    "{dir} has no backup, and is not known to be new: its disk may be missing or not mounted. \
     Mount it. For the very first start, create the directory on that disk, and run: {command}"
)]
pub(crate) struct MissingDirectory {
    dir: String,
    command: Advice,
    /// Whether `-auto-backup` names all the targets.
    pub(in crate::recovery) is_written: bool,
}

/// Whether `targets` is not empty, and all of them are known to be new. `backup` is the
/// configuration of `-auto-backup`.
pub(crate) fn is_first_start(
    targets: &[TargetLocation],
    backup: Option<&Path>,
    stop: &Stop,
) -> Result<bool, MissingDirectory> {
    if targets.is_empty() {
        return Ok(false);
    }
    let destination = |target: &TargetLocation| TargetDestination::resolved(&target.address);
    let written = backup.and_then(|file| TargetSpec::read(file).ok()).unwrap_or_default();
    let writes = |target: &TargetLocation| {
        written.iter().any(|spec| destination(&spec.location) == destination(target))
    };
    let mut result = Ok(true);
    for target in targets {
        let (dir, marker) = (target.address.directory(), new_target_marker(&target.address));
        let is_absent = dir.as_deref().is_some_and(is_absent);
        // Only a marker can show that the name of such a target is not simply wrong.
        if !writes(target) && (dir.is_none() || is_absent) {
            return Ok(false);
        }
        // The restore itself reports a target that does not respond.
        if !is_absent && presence::is_empty(target, stop) != Ok(true) {
            return Ok(false);
        }
        if let Some((dir, marker)) = dir.zip(marker)
            && (is_absent || !fs::is_present(&marker))
        {
            let command = advice!("touch {}", marker.display());
            let (dir, is_written) = (dir.display().to_string(), targets.iter().all(writes));
            result = Err(MissingDirectory { dir, command, is_written });
        }
    }
    result
}

fn is_absent(dir: &Path) -> bool {
    !fs::is_dir(dir) || os::is_unmounted(dir)
}
