//! Lets the user declare that a backup target is new, emptied or swapped, so that backups start
//! there.
//!
//! An empty directory may also be the mount point of a missing disk. A leader that does not find
//! its archive (the Raft log stored at the target) therefore waits for it to reappear; see
//! `archive::timeline_lookup`. `backups accept` ends that wait, and so does `backups add` for a
//! directory target. The acceptance lasts only as long as the request, and has no effect while
//! `/etc/fstab` or the node's records show that a disk is missing.

use std::path::Path;

use super::answers::SyncRequest;
use super::on_demand::OnDemandError;
use crate::common::util::stop::Stop;
use crate::recovery::archive::TargetArchive;
use crate::recovery::backends::{BackendPurpose, check_mounted};
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::backup::shared::destination::TargetDestination;
use crate::recovery::core::state::archive::{Acceptance, ArchiveEvent};

/// A guard that ends the acceptance when it is dropped.
pub(super) struct AcceptedTarget<'t>(&'t TargetArchive);

impl<'t> AcceptedTarget<'t> {
    /// Begins the acceptance that `request` states or implies. Returns `None` if it does neither.
    pub(super) fn begin(
        plan: &BackupPlan,
        archive: &'t TargetArchive,
        request: &SyncRequest,
        data_dir: &Path,
    ) -> Result<Option<Self>, OnDemandError> {
        let failed = |error: &dyn ToString| OnDemandError::Failed(error.to_string());
        let mounted = match TargetDestination::from_address(&plan.address) {
            TargetDestination::Directory { dir: folder, .. } => Some(check_mounted(&folder)),
            _ => None,
        };
        let acceptance = if request.accept {
            mounted.transpose().map_err(|error| failed(&error))?;
            // This creates a missing directory, unless it belongs on a missing disk.
            let purpose = BackendPurpose::Backup(data_dir.to_owned());
            let backend = plan.writing_address().open(purpose, &Stop::default());
            backend.map_err(|error| failed(&error))?.probe().map_err(|error| failed(&error))?;
            Acceptance::Stated
        } else if !request.read_back.is_empty() && mounted == Some(Ok(())) {
            Acceptance::Implied
        } else {
            return Ok(None);
        };
        archive.report(ArchiveEvent::Accepted(Some(acceptance)));
        Ok(Some(Self(archive)))
    }

    /// Returns a warning if a new archive was started. Configuration tools repeat `backups add`
    /// routinely, and that must not hide that backups were deleted.
    pub(super) fn warning(&self) -> Option<String> {
        let warning = "the earlier archive is not at this target, so a new one has begun. \
                       Unless you have swapped or emptied it on purpose, the earlier backups are lost";
        self.0.read(|log| log.has_started_over).then(|| warning.to_owned())
    }
}

impl Drop for AcceptedTarget<'_> {
    fn drop(&mut self) {
        self.0.report(ArchiveEvent::Accepted(None));
    }
}
