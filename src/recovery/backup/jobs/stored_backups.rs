//! Decides whether a file at a target is still the backup that the catalogue (the target's list of
//! backups) describes.
//!
//! `reading::backup_files` makes the comparison. This module adds what the leader's checks have
//! found, reports the results, and records them in the catalogue. A later leader then need not download
//! a file again whose ETag or time has changed.

use super::job::Job;
use super::reconcile::CatalogueKeeper;
use crate::common::os;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::target::Found;
use crate::recovery::core::state::stored::{StoredEvent, key};
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue};
use crate::recovery::restore::reading::backup_files::{
    FileState, VersionComparer, has_same_digest,
};

/// An append-only target gets a new backup of an unchanged database after 23 hours. Otherwise a
/// rule at the target that removes old files could remove the last backup.
const RENEW_MS: i64 = 23 * 3_600_000;

/// Remembers what earlier comparisons have shown, so that they need not be repeated.
#[derive(Default)]
pub(in crate::recovery::backup) struct BackupInspector {
    comparer: VersionComparer,
    /// The backups that the daily check found damaged, at a target without an archive.
    damaged: Vec<BackupRecord>,
}

impl BackupInspector {
    pub(in crate::recovery::backup) fn set_damaged(&mut self, damaged: Vec<BackupRecord>) {
        self.damaged = damaged;
    }

    pub(in crate::recovery::backup) fn has_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Whether the last check found this backup lost or damaged.
    fn is_damaged(&self, job: Job<'_>, backup: &BackupRecord) -> bool {
        job.status.archive(|log| log.has_lost(&backup.name))
            || self.damaged.iter().any(|damaged| {
                damaged.sequence == backup.sequence
                    && damaged.file.stored_sha256 == backup.file.stored_sha256
            })
    }

    /// Whether a backup suits the plan, is still stored, and is verified if the plan requires it.
    pub(in crate::recovery::backup) fn is_usable(
        &mut self,
        job: Job<'_>,
        backup: &BackupRecord,
    ) -> Result<bool, BackupError> {
        let age_ms = os::unix_milliseconds().saturating_sub(backup.taken_at);
        if job.plan.is_append_only && age_ms > RENEW_MS {
            return Ok(false);
        }
        if backup.encrypted_to != job.plan.keys.short_names() {
            return Ok(false);
        }
        // Another cluster has renamed this backup, and the configured name now holds that cluster's
        // data.
        if !job.plan.timestamp && backup.name != job.target.name() {
            return Ok(false);
        }
        // An older release drops this list when it saves the catalogue.
        if backup.standing.replaces != job.host.replaced() {
            return Ok(false);
        }
        if job.plan.verify && !backup.is_verified {
            return Ok(false);
        }
        Ok(self.is_stored(job, backup)?
            && !job.status.read(|state| state.stored.must_replace_cold()))
    }

    /// Whether the target still holds exactly the file that was uploaded. Also true if the target
    /// cannot determine that.
    pub(in crate::recovery::backup) fn is_stored(
        &mut self,
        job: Job<'_>,
        backup: &BackupRecord,
    ) -> Result<bool, BackupError> {
        if self.is_damaged(job, backup) {
            return Ok(false);
        }
        let is_stored = self.compare(job, backup)? == FileState::Intact;
        job.status.report_lookup(backup, is_stored);
        Ok(is_stored)
    }

    /// Like [`Self::is_stored`], but tells an absent file from a changed one. An absence is not
    /// reported, because the whole target may be unavailable.
    pub(in crate::recovery::backup) fn inspect(
        &mut self,
        job: Job<'_>,
        backup: &BackupRecord,
    ) -> Result<FileState, BackupError> {
        if self.is_damaged(job, backup) {
            let is_absent = job.target.find(&backup.name)? == Found::Absent;
            return Ok(if is_absent { FileState::Absent } else { FileState::Changed });
        }
        let state = self.compare(job, backup)?;
        if state != FileState::Absent {
            job.status.report_lookup(backup, state == FileState::Intact);
        }
        Ok(state)
    }

    /// Inspects a file for a check, whatever earlier checks have found. With `is_read`, a file in a
    /// directory is read in full.
    pub(in crate::recovery::backup) fn examine(
        &mut self,
        job: Job<'_>,
        backup: &BackupRecord,
        is_read: bool,
    ) -> Result<FileState, BackupError> {
        let state = self.compare(job, backup)?;
        let is_changed = state == FileState::Intact
            && is_read
            && !has_same_digest(&*job.target.backend, backup)?;
        Ok(if is_changed { FileState::Changed } else { state })
    }

    fn compare(&mut self, job: Job<'_>, backup: &BackupRecord) -> Result<FileState, BackupError> {
        let (backend, is_write_only) = (&*job.target.backend, job.target.has_never_read());
        let (state, is_cold) = self.comparer.compare(backend, backup, is_write_only, job.stop)?;
        let backup = key(backup);
        if let Some(is_cold) = is_cold
            && job.status.read(|state| state.stored.is_newest(&backup))
        {
            job.status.report(StoredEvent::StorageClassRead { backup, is_cold });
        }
        Ok(state)
    }
}

/// Stores in the catalogue which backups were found changed, and the new versions of those
/// found intact, so that the next leader knows both. A missing file is not flagged, because its
/// disk may be mounted again.
pub(in crate::recovery::backup) fn record_findings(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    catalogue: &mut Catalogue,
) -> Result<(), BackupError> {
    let mut broken = Vec::new();
    if !keeper.files.comparer.has_downloaded()
        && !job.status.read(|state| state.stored.has_missed_any())
    {
        return Ok(());
    }
    for backup in catalogue.all_taken().filter(|backup| !backup.is_broken) {
        let backup = &*backup;
        if job.status.has_missed(backup)
            && !keeper.files.is_stored(job, backup)?
            && matches!(job.target.find(&backup.name)?, Found::Bytes(_))
        {
            broken.push(backup.clone());
        }
    }
    let mut comparer = std::mem::take(&mut keeper.files.comparer);
    let (status, mut saved) = (job.status, Ok(()));
    let new_version = |backup: &BackupRecord| {
        let version = comparer.intact_version(backup)?;
        let is_new = backup.file.version.as_ref() != Some(version);
        (is_new && !status.has_missed(backup)).then(|| version.clone())
    };
    let has_new_version = catalogue.all_taken().any(|backup| new_version(&backup).is_some())
        || catalogue.taken_by_others().any(|backup| new_version(backup).is_some());
    if has_new_version || !broken.is_empty() {
        let mut recorded = Vec::new();
        saved = keeper.update(job, catalogue, |latest| {
            latest.edit_all(|backup, _| {
                backup.is_broken |= broken.contains(backup);
                if let Some(version) = new_version(backup)
                    && backup.is_taken
                {
                    // Up to release 0.7.0, a new ETag alone made a backup count as broken.
                    (backup.file.version, backup.is_broken) = (Some(version), false);
                    recorded.push(backup.name.clone());
                }
                true
            });
        });
        if saved.is_ok() {
            for name in &recorded {
                comparer.forget(name);
            }
        }
    }
    keeper.files.comparer = comparer;
    saved
}
