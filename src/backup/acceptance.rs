//! Lets the user declare that a target is new, emptied or swapped, so that backups start there.
//!
//! An empty directory may also be the mount point of a missing disk, so the leader otherwise waits
//! for its archive to return (see `archive::timeline_lookup`). `backups accept` ends that wait, and
//! `backups add` does so for a directory. Both last only as long as their request. Neither counts
//! while `/etc/fstab` or the node's records show that a disk is missing.

use std::path::Path;

use super::answers::SyncRequest;
use super::on_demand::OnDemandError;
use super::shared::destination::TargetDestination;
use super::target_status::TargetStatus;
use crate::archive::Acceptance;
use crate::backends::{BackendPurpose, check_mounted};
use crate::util::stop::Stop;

/// The acceptance ends when this is dropped.
pub(super) struct AcceptedTarget<'t>(&'t TargetStatus);

impl AcceptedTarget<'_> {
    /// Configuration tools repeat `add` routinely, which must not hide that backups were deleted.
    pub(super) fn warning(&self) -> Option<String> {
        let warning = "the cluster's earlier archive is not at this target, so a new one has begun. \
                       Unless you have swapped or emptied it on purpose, the earlier backups are lost";
        self.0.archive(|log| log.has_started_over).then(|| warning.to_owned())
    }
}

impl Drop for AcceptedTarget<'_> {
    fn drop(&mut self) {
        self.0.archive(|log| (log.acceptance, log.has_started_over) = (None, false));
    }
}

impl TargetStatus {
    /// Begins the acceptance that a request asks for, if any. `data` is the data directory.
    pub(super) fn accept(
        &self,
        request: &SyncRequest,
        data: &Path,
    ) -> Result<Option<AcceptedTarget<'_>>, OnDemandError> {
        let failed = |why: &dyn ToString| OnDemandError::Failed(why.to_string());
        let mounted = match TargetDestination::of(&self.plan.address) {
            TargetDestination::Folder { folder, .. } => Some(check_mounted(&folder)),
            _ => None,
        };
        let acceptance = if request.accept {
            mounted.transpose().map_err(|why| failed(&why))?;
            // This creates a missing directory, unless it belongs on a missing disk.
            let purpose = BackendPurpose::Backup(data.to_owned());
            let backend = self.plan.writing_address().open(purpose, &Stop::default());
            backend.map_err(|why| failed(&why))?.probe().map_err(|why| failed(&why))?;
            Acceptance::Stated
        } else if !request.read_back.is_empty() && mounted == Some(Ok(())) {
            Acceptance::Implied
        } else {
            return Ok(None);
        };
        self.archive(|log| log.acceptance = Some(acceptance));
        Ok(Some(AcceptedTarget(self)))
    }
}
