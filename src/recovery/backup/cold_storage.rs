//! Replaces a newest backup that a bucket's lifecycle rule has moved to cold storage, such as
//! Glacier.
//!
//! Such a backup is intact, so it does not count as lost, and retention treats it like any other.
//! However, a restore from it fails until the user has retrieved it, so a new backup becomes due.
//! Older backups may stay cold. If the user has configured a cold `storage_class`, a new backup
//! would not help, and the problem is reported only as a note. `archive::log_check` does the same
//! for the archive log files after the newest backup.

use super::target_status::{TargetState, TargetStatus, key};
use crate::common::findings::FindingKind;
use crate::recovery::restore::catalogue::BackupRecord;

impl TargetState {
    fn cold_newest(&self) -> Option<&BackupRecord> {
        self.newest.as_ref().filter(|newest| self.cold == Some(key(newest)))
    }
}

impl TargetStatus {
    /// Records whether a lookup found `backup` in cold storage. Ignores all but the newest backup.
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

    /// Returns the kind of finding to report for a cold newest backup, and its text if the newest
    /// backup is cold.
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
