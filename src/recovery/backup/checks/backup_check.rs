//! The daily check of the stored backups at a target that has no archive (no stored Raft log).
//!
//! The leader compares the newest backups with their records in the catalogue (the target's list of
//! backups), to detect damage before a restore needs them. `daily_check` stores its time and result
//! in the archive's index. There is no index here, so the time is kept in the data directory, and
//! damaged backups are flagged in the catalogue.

use super::Problem;
use super::daily_check::{BACKUPS_READ_MAX, is_old};
use crate::common::os;
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::jobs::job::Job;
use crate::recovery::backup::jobs::reconcile::CatalogueKeeper;
use crate::recovery::backup::jobs::stored_backups::record_findings;
use crate::recovery::backup::target::{BackupTarget, Found};
use crate::recovery::core::state::{LookupFailure, TargetEvent};
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::reading::backup_files::{FileState, has_same_digest};

/// Stores the time of the last check in the data directory.
pub(in crate::recovery::backup) struct BackupCheck {
    record: TargetFacts,
}

/// The finding for the damaged backups at these locations.
pub(in crate::recovery::backup) fn problem(files: &[String]) -> Option<Problem> {
    let fix =
        "check that disk, and remove those files or put them back; then: quorlite backups now";
    let text = || format!("these backups are damaged: {}", files.join(", "));
    (!files.is_empty()).then(|| (text(), fix.to_owned()))
}

impl BackupCheck {
    pub(in crate::recovery::backup) fn new(target: &BackupTarget) -> Self {
        let record =
            TargetFacts::for_backend(&target.context.folder, "check of ", &*target.backend);
        Self { record }
    }

    pub(super) fn is_backup_check_due(&self, keeper: &CatalogueKeeper) -> bool {
        let Some(catalogue) = keeper.cached() else { return false };
        let Some(oldest) = catalogue.taken().next() else { return false };
        let last = self.record.get(TargetFact::Checked).and_then(|time| time.parse().ok());
        is_old(last.unwrap_or(oldest.taken_at))
    }

    /// Checks the newest backups and those already seen to be damaged. If the newest backup is
    /// damaged, a new one becomes due.
    pub(super) fn check_backups(
        &mut self,
        job: Job<'_>,
        keeper: &mut CatalogueKeeper,
    ) -> Result<(), BackupError> {
        let (mut catalogue, mut damaged) = (keeper.load(job)?, Vec::new());
        for (newer_count, backup) in catalogue.taken().rev().enumerate() {
            if newer_count >= BACKUPS_READ_MAX
                && !backup.is_broken
                && !job.status.has_missed(backup)
            {
                continue;
            }
            let state = keeper.files.examine(job, backup, true)?;
            let is_intact = state == FileState::Intact;
            job.status.report_lookup(backup, is_intact);
            if newer_count == 0 && !is_intact {
                let failure = LookupFailure::Lost(backup.name.clone());
                log::error!("{failure}");
                job.status.report(TargetEvent::NewestLookedUp(Some(failure)));
            }
            // A missing file does not count as damage, because users may remove backups themselves.
            if !is_intact && state != FileState::Absent {
                damaged.push(backup.clone());
            }
        }
        // A backup without a timestamp is about to be overwritten, so no point in time is lost with
        // it.
        let kept = damaged.iter().filter(|backup| backup.name != job.target.name());
        let damaged_files = kept.map(|backup| job.target.backend.locate(&backup.name)).collect();
        job.status.report(TargetEvent::BackupsChecked { damaged_files });
        keeper.files.set_damaged(damaged);
        if job.check_keys(&catalogue).is_ok()
            && let Err(error) = record_findings(job, keeper, &mut catalogue)
        {
            log::warn!("the catalogue may not say which backups are intact: {error}");
        }
        self.record.record(TargetFact::Checked, &os::unix_milliseconds().to_string());
        Ok(())
    }
}

/// Whether an earlier check found a damaged backup that is still at the target.
pub(in crate::recovery::backup) fn has_broken_backup(job: Job<'_>, catalogue: &Catalogue) -> bool {
    let mut broken = catalogue.taken().filter(|backup| backup.is_broken);
    job.plan.log.is_none()
        && broken.any(|backup| matches!(job.target.find(&backup.name), Ok(Found::Bytes(_))))
}

/// Whether the newest backup should equal the current database but has the wrong digest. Only a
/// directory target is read for this.
pub(in crate::recovery::backup) fn is_current_backup_damaged(job: Job<'_>) -> bool {
    let current = job.status.newest().filter(|newest| newest.tag == job.host.content_tag());
    current
        .is_some_and(|newest| matches!(has_same_digest(&*job.target.backend, &newest), Ok(false)))
}
