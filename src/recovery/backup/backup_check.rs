//! The daily check of the stored backups at a target that has no archive (no stored Raft log).
//!
//! The leader's `backup` thread compares the newest backups with their records in the catalogue
//! (the target's list of backups), to detect damage before a restore needs them. `daily_check`
//! stores its time and result in the archive's index. There is no index here, so the time is kept
//! in the data directory, and damaged backups are flagged in the catalogue.

use super::daily_check::{BACKUPS_READ_MAX, is_old};
use super::error::BackupError;
use super::lookup::LookupFailure;
use super::run::BackupRunner;
use super::target::Found;
use crate::common::findings::FindingKind;
use crate::common::os;
use crate::recovery::backends::facts::TargetFact;
use crate::recovery::restore::catalogue::{BackupRecord, Catalogue};

impl BackupRunner {
    pub(super) fn is_backup_check_due(&self) -> bool {
        let Some(catalogue) = &self.cached_catalogue else { return false };
        let Some(oldest) = catalogue.taken().next() else { return false };
        let last = self.check_record.get(TargetFact::Checked).and_then(|time| time.parse().ok());
        is_old(last.unwrap_or(oldest.taken_at))
    }

    /// Checks the newest backups and those already seen to be damaged. If the newest backup is
    /// damaged, a new one becomes due.
    pub(super) fn check_backups(&mut self) -> Result<(), BackupError> {
        let (mut catalogue, mut damaged) = (self.load()?, Vec::new());
        for (newer_count, backup) in catalogue.taken().rev().enumerate() {
            if newer_count >= BACKUPS_READ_MAX
                && !backup.is_broken
                && !self.status.has_missed(backup)
            {
                continue;
            }
            let is_intact = self.matches_record(backup)? && self.has_same_digest(backup)?;
            self.status.record_lookup(backup, is_intact);
            if newer_count == 0 && !is_intact {
                let failure = LookupFailure::Lost(backup.name.clone());
                log::error!("{failure}");
                self.status.with(|state| state.lookup_failure = Some(failure));
            }
            // A missing file does not count as damage, because users may remove backups themselves.
            if !is_intact && self.target.find(&backup.name)? != Found::Absent {
                damaged.push(backup.clone());
            }
        }
        // A backup without a timestamp is about to be overwritten, so no point in time is lost with
        // it.
        let kept = damaged.iter().filter(|backup| backup.name != self.target.name());
        let files: Vec<_> = kept.map(|backup| self.target.backend.locate(&backup.name)).collect();
        let text = format!("these backups are damaged: {}", files.join(", "));
        let fix =
            "check that disk, and remove those files or put them back; then: quorlite backups now";
        self.status.set_finding(
            FindingKind::DamagedBackup,
            (!files.is_empty()).then(|| (text, fix.to_owned())),
        );
        self.damaged = damaged;
        if self.check_keys(&catalogue).is_ok()
            && let Err(error) = self.record_findings(&mut catalogue)
        {
            log::warn!("the catalogue may not say which backups are intact: {error}");
        }
        self.check_record.record(TargetFact::Checked, &os::unix_milliseconds().to_string());
        Ok(())
    }

    /// Whether an earlier check found a damaged backup that is still at the target.
    pub(super) fn has_broken_backup(&self, catalogue: &Catalogue) -> bool {
        let mut broken = catalogue.taken().filter(|backup| backup.is_broken);
        self.plan.log.is_none()
            && broken.any(|backup| matches!(self.target.find(&backup.name), Ok(Found::Bytes(_))))
    }

    /// Whether this node's last check found this backup damaged.
    pub(super) fn is_damaged(&self, backup: &BackupRecord) -> bool {
        self.damaged.iter().any(|damaged| {
            damaged.sequence == backup.sequence && damaged.stored_sha256 == backup.stored_sha256
        })
    }

    /// Whether the newest backup should equal the current database but has the wrong digest. Only a
    /// directory target is read for this.
    pub(super) fn is_current_backup_damaged(&self) -> bool {
        let current = self.status.newest().filter(|newest| newest.tag == self.host.content_tag());
        current.is_some_and(|newest| matches!(self.has_same_digest(&newest), Ok(false)))
    }
}
