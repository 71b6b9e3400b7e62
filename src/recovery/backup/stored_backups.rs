//! Decides whether a file at a target is still the backup that the catalogue (the target's list of
//! backups) describes.
//!
//! The size and the file's *version* (its modification time, ETag or generation) are compared
//! first, because that needs no download. A new version is not a sign of damage: copying a bucket
//! to another provider changes every ETag. Such a file is read once and judged by its SHA-256, and
//! the catalogue then gets the new version, so that no later leader reads the file again.

use super::error::BackupError;
use super::run::{BackupRunner, ComparedFile};
use super::target::Found;
use crate::recovery::backends::{BackendError, hashing};
use crate::recovery::restore::catalogue::{BackupRecord, Catalogue};

impl ComparedFile {
    fn is_intact(&self, backup: &BackupRecord) -> bool {
        backup.stored_sha256.as_ref() == Some(&self.sha256)
    }
}

impl BackupRunner {
    /// Whether the target still holds exactly the file that was uploaded. Also true if the target
    /// cannot determine that.
    pub(super) fn is_stored(&mut self, backup: &BackupRecord) -> Result<bool, BackupError> {
        if self.status.archive(|log| log.has_lost(&backup.name)) || self.is_damaged(backup) {
            return Ok(false);
        }
        self.matches_record(backup)
            .inspect(|is_stored| self.status.record_lookup(backup, *is_stored))
    }

    /// Whether the stored file matches the record by size and version, or else by its checksum.
    pub(super) fn matches_record(&mut self, backup: &BackupRecord) -> Result<bool, BackupError> {
        let file = match self.target.backend.stat(&backup.name) {
            Err(BackendError::Missing(_)) => return Ok(false),
            // Write-only credentials have never been able to see this backup.
            Err(BackendError::Denied(_))
                if backup.version.is_none() || self.target.has_never_read() =>
            {
                return Ok(true);
            }
            file => file?,
        };
        self.status.record_cold(backup, file.is_cold);
        if file.bytes.is_some_and(|bytes| bytes != backup.stored_bytes) {
            return Ok(false);
        }
        let (Some(version), Some(recorded)) = (file.version, &backup.version) else {
            return Ok(true);
        };
        if version == *recorded {
            return Ok(true);
        }
        if file.is_cold || backup.stored_sha256.is_none() {
            // Nothing can be compared. The next upload would overwrite a file with the configured
            // name, so that one must not be taken for ours.
            return Ok(backup.name != self.target.name());
        }
        if self.compared.get(&backup.name).is_none_or(|known| known.version != version) {
            let sha256 = hashing::digest(&mut self.target.backend.get(&backup.name)?, &self.stop)
                .map_err(BackendError::from)?;
            self.compared.insert(backup.name.clone(), ComparedFile { version, sha256 });
        }
        Ok(self.compared[&backup.name].is_intact(backup))
    }

    /// Stores in the catalogue which backups were found changed, and the new versions of those
    /// found intact, so that the next leader knows both. A missing file is not flagged, because its
    /// disk may be mounted again.
    pub(super) fn record_findings(&mut self, catalogue: &mut Catalogue) -> Result<(), BackupError> {
        let mut broken = Vec::new();
        if self.compared.is_empty() && !self.status.has_missed_any() {
            return Ok(());
        }
        for backup in catalogue.all_taken().filter(|backup| !backup.is_broken) {
            let backup = &*backup;
            if self.status.has_missed(backup)
                && !self.is_stored(backup)?
                && matches!(self.target.find(&backup.name)?, Found::Bytes(_))
            {
                broken.push(backup.clone());
            }
        }
        let mut compared = std::mem::take(&mut self.compared);
        let (status, mut saved) = (self.status.clone(), Ok(()));
        let new_version = |backup: &BackupRecord| {
            let file = compared.get(&backup.name).filter(|file| file.is_intact(backup))?;
            let is_new = backup.version.as_ref() != Some(&file.version);
            (is_new && !status.has_missed(backup)).then(|| file.version.clone())
        };
        let has_new_version = catalogue.all_taken().any(|backup| new_version(&backup).is_some())
            || catalogue.taken_by_others().any(|backup| new_version(backup).is_some());
        if has_new_version || !broken.is_empty() {
            let mut recorded = Vec::new();
            saved = self.update(catalogue, |latest| {
                latest.edit_all(|backup, _| {
                    backup.is_broken |= broken.contains(backup);
                    if let Some(version) = new_version(backup)
                        && backup.is_taken
                    {
                        // Up to release 0.7.0, a new ETag alone made a backup count as broken.
                        (backup.version, backup.is_broken) = (Some(version), false);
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
        self.compared = compared;
        saved
    }
}
