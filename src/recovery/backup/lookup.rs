//! Checks that the newest backup is still at the target, which is called a *lookup*.
//!
//! Lookups serve health probes such as `/readyz`. They are jobs of the target's core, so that a
//! hanging target cannot block a probe.

use super::run::BackupRunner;

/// The reason why the newest backup cannot be relied on.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum LookupFailure {
    /// The target responds, but the backup is missing or a different file has its name.
    #[error("the newest backup, {0}, was removed or changed")]
    Lost(String),
    /// The target fails with this message.
    #[error("the newest backup cannot be seen: {0}")]
    Unreachable(String),
}

impl BackupRunner {
    /// Looks for the newest backup, and records the result in the status. Returns whether it is there.
    pub(super) fn find_newest(&mut self, downloads_catalogue: bool) -> bool {
        let Some(newest) = self.status.newest() else { return true };
        let mut checked = self.target.backend.check();
        if downloads_catalogue {
            checked = checked.and_then(|()| self.target.catalogue().map(drop));
        }
        let failure = match checked.map_err(Into::into).and_then(|()| self.is_stored(&newest)) {
            Ok(true) => None,
            Ok(false) => Some(LookupFailure::Lost(newest.name)),
            Err(error) => Some(LookupFailure::Unreachable(error.to_string())),
        };
        if let Some(failure @ LookupFailure::Lost(_)) = &failure {
            if self.status.lost().is_none() {
                log::warn!("{failure}");
            }
            // All files may be gone, or the target may only appear empty, so have the archive check
            // its index.
            self.status.archive(|log| log.needs_index_check = true);
        }
        let is_found = failure.is_none();
        self.status.with(|state| state.lookup_failure = failure);
        is_found
    }
}
