//! Decides whether a file at a target is still the backup that the catalogue (the target's list of
//! backups) describes.
//!
//! The size and the file's *version* (its modification time, ETag or generation) are compared
//! first, because that needs no download. A new version is not a sign of damage: copying a bucket
//! to another provider changes every ETag. Such a file is read once and judged by its SHA-256, and
//! the catalogue then gets the new version, so that no later leader reads the file again.

use std::collections::BTreeMap;

use super::job::Job;
use super::reconcile::CatalogueKeeper;
use crate::common::os;
use crate::recovery::backends::{BackendError, hashing};
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::target::Found;
use crate::recovery::core::state::stored::{StoredEvent, key};
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue};

/// An append-only target gets a new backup of an unchanged database after 23 hours. Otherwise a
/// rule at the target that removes old files could remove the last backup.
const RENEW_MS: i64 = 23 * 3_600_000;

/// Remembers what earlier comparisons have shown, so that they need not be repeated.
#[derive(Default)]
pub(in crate::recovery::backup) struct BackupInspector {
    /// The files that were read because their version had changed, by name. An entry is dropped
    /// once the catalogue has the new version.
    compared: BTreeMap<String, ComparedFile>,
    /// The backups that the daily check found damaged, at a target without an archive.
    damaged: Vec<BackupRecord>,
}

/// The result of reading a backup whose version differs from its record.
struct ComparedFile {
    version: String,
    sha256: String,
}

impl ComparedFile {
    fn is_intact(&self, backup: &BackupRecord) -> bool {
        backup.file.stored_sha256.as_ref() == Some(&self.sha256)
    }
}

impl BackupInspector {
    pub(in crate::recovery::backup) fn set_damaged(&mut self, damaged: Vec<BackupRecord>) {
        self.damaged = damaged;
    }

    pub(in crate::recovery::backup) fn has_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Whether this node's last check found this backup damaged.
    fn is_damaged(&self, backup: &BackupRecord) -> bool {
        self.damaged.iter().any(|damaged| {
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
        if job.status.archive(|log| log.has_lost(&backup.name)) || self.is_damaged(backup) {
            return Ok(false);
        }
        self.matches_record(job, backup)
            .inspect(|is_stored| job.status.report_lookup(backup, *is_stored))
    }

    /// Whether the stored file matches the record by size and version, or else by its checksum.
    pub(in crate::recovery::backup) fn matches_record(
        &mut self,
        job: Job<'_>,
        backup: &BackupRecord,
    ) -> Result<bool, BackupError> {
        let file = match job.target.backend.stat(&backup.name) {
            Err(BackendError::Missing(_)) => return Ok(false),
            // Write-only credentials have never been able to see this backup.
            Err(BackendError::Denied(_))
                if backup.file.version.is_none() || job.target.has_never_read() =>
            {
                return Ok(true);
            }
            file => file?,
        };
        let (backup_key, is_cold) = (key(backup), file.is_cold);
        if job.status.read(|state| state.stored.is_newest(&backup_key)) {
            job.status.report(StoredEvent::StorageClassRead { backup: backup_key, is_cold });
        }
        if file.bytes.is_some_and(|bytes| bytes != backup.file.stored_bytes) {
            return Ok(false);
        }
        let (Some(version), Some(recorded)) = (file.version, &backup.file.version) else {
            return Ok(true);
        };
        if version == *recorded {
            return Ok(true);
        }
        if file.is_cold || backup.file.stored_sha256.is_none() {
            // Nothing can be compared. The next upload would overwrite a file with the configured
            // name, so that one must not be taken for ours.
            return Ok(backup.name != job.target.name());
        }
        if self.compared.get(&backup.name).is_none_or(|known| known.version != version) {
            let sha256 = hashing::digest(&mut job.target.backend.get(&backup.name)?, job.stop)
                .map_err(BackendError::from)?;
            self.compared.insert(backup.name.clone(), ComparedFile { version, sha256 });
        }
        Ok(self.compared[&backup.name].is_intact(backup))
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
    if keeper.files.compared.is_empty() && !job.status.read(|state| state.stored.has_missed_any()) {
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
    let mut compared = std::mem::take(&mut keeper.files.compared);
    let (status, mut saved) = (job.status, Ok(()));
    let new_version = |backup: &BackupRecord| {
        let file = compared.get(&backup.name).filter(|file| file.is_intact(backup))?;
        let is_new = backup.file.version.as_ref() != Some(&file.version);
        (is_new && !status.has_missed(backup)).then(|| file.version.clone())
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
                compared.remove(name);
            }
        }
    }
    keeper.files.compared = compared;
    saved
}
