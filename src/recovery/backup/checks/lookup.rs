//! Checks that the newest backup is still at the target, which is called a *lookup*.
//!
//! Lookups serve health probes such as `/readyz`. They are jobs of the target's core, so that a
//! hanging target cannot block a probe.

use crate::recovery::backup::jobs::job::Job;
use crate::recovery::backup::jobs::stored_backups::BackupInspector;
use crate::recovery::core::state::{LookupFailure, TargetEvent};

/// Looks for the newest backup, and reports the result. Returns whether it is there.
pub(in crate::recovery::backup) fn find_newest(
    job: Job<'_>,
    files: &mut BackupInspector,
    downloads_catalogue: bool,
) -> bool {
    let Some(newest) = job.status.newest() else { return true };
    let mut checked = job.target.backend.check();
    if downloads_catalogue {
        checked = checked.and_then(|()| job.target.catalogue().map(drop));
    }
    let failure = match checked.map_err(Into::into).and_then(|()| files.is_stored(job, &newest)) {
        Ok(true) => None,
        Ok(false) => Some(LookupFailure::Lost(newest.name)),
        Err(error) => Some(LookupFailure::Unreachable(error.to_string())),
    };
    if let Some(failure @ LookupFailure::Lost(_)) = &failure
        && job.status.lost().is_none()
    {
        log::warn!("{failure}");
    }
    let is_found = failure.is_none();
    job.status.report(TargetEvent::NewestLookedUp(failure));
    is_found
}
