//! Replaces a newest backup that a lifecycle rule has moved to cold storage, such as Glacier.
//!
//! Such a backup is intact, so it is no loss and retention treats it like any other. But a restore
//! from it fails until the user has retrieved it, so a new backup is due. Older backups may stay
//! cold. If the user has chosen a cold `storage_class`, a new backup would not help, and the
//! finding is only a note. `archive::log_check` does the same for the log after the newest backup.

use super::target_status::{TargetState, TargetStatus, key};
use crate::findings::FindingKind;
use crate::restore::catalogue::BackupRecord;

impl TargetState {
    fn cold_newest(&self) -> Option<&BackupRecord> {
        self.newest.as_ref().filter(|newest| self.cold == Some(key(newest)))
    }
}

impl TargetStatus {
    /// Records what a lookup has found. Only the newest backup matters.
    pub(super) fn record_cold(&self, backup: &BackupRecord, is_cold: bool) {
        if self.newest().is_none_or(|newest| key(&newest) != key(backup)) {
            return;
        }
        self.with(|state| state.cold = is_cold.then(|| key(backup)));
        let unusable = self.must_replace_cold().then(|| backup.name.clone());
        self.archive(|log| log.cold_backup = unusable);
    }

    pub(super) fn must_replace_cold(&self) -> bool {
        !self.plan.address.stores_cold() && self.with(|state| state.cold_newest().is_some())
    }

    /// The kind and the text of the finding about a cold newest backup.
    pub(super) fn describe_cold(&self, state: &TargetState) -> (FindingKind, Option<String>) {
        let kind = if self.plan.address.stores_cold() {
            FindingKind::ColdStorage
        } else {
            FindingKind::BackupInDoubt
        };
        let text = "the newest backup is in cold storage, such as Glacier, so a restore fails \
                    until you have retrieved it, which can take hours";
        (kind, state.cold_newest().map(|_| text.to_owned()))
    }
}
