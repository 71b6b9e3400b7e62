//! Compares the records of backups with the files that a target has.
//!
//! The result is a [`BackupFiles`], from which `core::removal` and `core::losses` decide what is
//! removed and what is lost.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use crate::common::util::stop::Stop;
use crate::recovery::backends::{BackendError, ListedFile, StorageBackend, hashing, optional};
use crate::recovery::restore::format::catalogue::{BackupOutline, BackupRecord};

/// The result of looking up a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// The target cannot determine whether the file exists.
    Unknown,
    /// The file does not exist.
    Absent,
    /// The file exists and has this size.
    Bytes(u64),
}

/// How a file relates to the record of its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileState {
    /// No difference was found.
    Intact,
    /// The file has this size, which its record does not state.
    Resized(u64),
    /// The file is not the recorded one.
    Changed,
    Absent,
}

/// The states of some backups' files. Only the faults are kept, because there may be many backups.
#[derive(Default)]
pub(crate) struct BackupFiles(BTreeMap<(u64, String), FileState>);

impl BackupFiles {
    /// Inspects the file of each backup once.
    pub(crate) fn read<E>(
        backups: impl IntoIterator<Item = impl Borrow<BackupRecord>>,
        mut inspect: impl FnMut(&BackupRecord) -> Result<FileState, E>,
    ) -> Result<Self, E> {
        let mut faults = BTreeMap::new();
        for backup in backups {
            let backup = backup.borrow();
            let state = inspect(backup)?;
            if state != FileState::Intact {
                faults.insert((backup.sequence, backup.name.clone()), state);
            }
        }
        Ok(Self(faults))
    }

    /// Like [`Self::read`], for a decision that cannot be taken back. An unavailable target, such
    /// as an unmounted disk, can appear empty. A file therefore counts as absent only if it is
    /// missed twice, and the target `is_visible` after each time. Returns `None` if it is not.
    pub(crate) fn confirmed<I, E>(
        backups: impl Fn() -> I,
        mut inspect: impl FnMut(&BackupRecord) -> Result<FileState, E>,
        mut is_visible: impl FnMut() -> Result<bool, E>,
    ) -> Result<Option<Self>, E>
    where
        I: Iterator<Item: Borrow<BackupRecord>>,
    {
        let first = Self::read(backups(), &mut inspect)?;
        if !is_visible()? {
            return Ok(None);
        }
        if first.0.is_empty() {
            return Ok(Some(first));
        }
        let suspects = backups().filter(|backup| !first.is_intact(backup.borrow()));
        let second = Self::read(suspects, |backup| {
            let state = inspect(backup)?;
            Ok(if state == FileState::Absent { first.state(backup) } else { state })
        })?;
        Ok(is_visible()?.then_some(second))
    }

    /// A backup that was not inspected counts as intact.
    pub(crate) fn state(&self, backup: &BackupRecord) -> FileState {
        self.0.get(&(backup.sequence, backup.name.clone())).copied().unwrap_or(FileState::Intact)
    }

    pub(crate) fn is_intact(&self, backup: &BackupRecord) -> bool {
        self.state(backup) == FileState::Intact
    }

    pub(crate) fn is_absent(&self, backup: &BackupRecord) -> bool {
        self.state(backup) == FileState::Absent
    }

    /// Like [`Self::is_intact`], for a backup that may be folded.
    pub(crate) fn has_intact(&self, backup: &BackupOutline) -> bool {
        !self.0.contains_key(&(backup.sequence, backup.name.clone()))
    }

    /// The names of the absent files, oldest first.
    pub(crate) fn absent(&self) -> impl Iterator<Item = &str> {
        let absent = self.0.iter().filter(|(_, state)| **state == FileState::Absent);
        absent.map(|((_, name), _)| name.as_str())
    }
}

/// The directory of the backups. One listing saves a lookup for each file that it shows.
pub(crate) struct BackupDirectory<'b> {
    backend: &'b dyn StorageBackend,
    sizes: BTreeMap<String, Option<u64>>,
}

impl<'b> BackupDirectory<'b> {
    /// Returns `None` if the target cannot list its files.
    pub(crate) fn list(backend: &'b dyn StorageBackend) -> Result<Option<Self>, BackendError> {
        Ok(backend.list("")?.map(|files| Self::new(backend, files)))
    }

    /// Like [`Self::list`], but does without a listing that fails.
    pub(crate) fn list_if_possible(backend: &'b dyn StorageBackend) -> Self {
        Self::list(backend).ok().flatten().unwrap_or_else(|| Self::new(backend, Vec::new()))
    }

    fn new(backend: &'b dyn StorageBackend, files: Vec<ListedFile>) -> Self {
        Self { backend, sizes: files.into_iter().map(|file| (file.name, file.bytes)).collect() }
    }

    pub(crate) fn shows(&self, backup: &BackupRecord) -> bool {
        self.sizes.contains_key(&backup.name)
    }

    /// Returns `Absent` if that is certain, and otherwise `Intact`, even for a changed file.
    pub(crate) fn by_name(&self, backup: &BackupRecord) -> Result<FileState, BackendError> {
        let is_absent = !self.shows(backup) && find(self.backend, &backup.name)? == Found::Absent;
        Ok(if is_absent { FileState::Absent } else { FileState::Intact })
    }

    /// See [`by_size`].
    pub(crate) fn by_size(&self, backup: &BackupRecord) -> Result<FileState, BackendError> {
        let is_listed = self.sizes.get(&backup.name) == Some(&Some(backup.file.stored_bytes));
        if is_listed && has_backup_name(self.backend, backup) {
            return Ok(FileState::Intact);
        }
        by_size(self.backend, backup)
    }
}

pub(crate) fn find(backend: &dyn StorageBackend, name: &str) -> Result<Found, BackendError> {
    match backend.stat(name) {
        Ok(file) => Ok(file.bytes.map_or(Found::Unknown, Found::Bytes)),
        Err(BackendError::Denied(_)) => Ok(Found::Unknown),
        Err(BackendError::Missing(_)) => Ok(Found::Absent),
        Err(error) => Err(error),
    }
}

/// Whether the file exists, and the service refuses to read it from cold storage.
pub(crate) fn is_cold(backend: &dyn StorageBackend, name: &str) -> Result<bool, BackendError> {
    Ok(optional(backend.stat(name))?.is_some_and(|file| file.is_cold))
}

/// Identifies the stored version of a file. Returns `None` if the backend does not report one.
pub(crate) fn version(
    backend: &dyn StorageBackend,
    name: &str,
) -> Result<Option<String>, BackendError> {
    match backend.version(name) {
        Err(BackendError::Denied(_)) => Ok(None),
        version => version,
    }
}

/// Completes the record of an upload that may have ended before a crash. Returns `None` if the
/// target has no such file in a version that `is_new`. An older file is not opened, so that an
/// unreadable one cannot prevent its own replacement.
pub(crate) fn as_stored(
    backend: &dyn StorageBackend,
    begun: &BackupRecord,
    is_new: impl FnOnce(&String) -> bool,
) -> Result<Option<BackupRecord>, BackendError> {
    let Found::Bytes(bytes) = find(backend, &begun.name)? else { return Ok(None) };
    let Some(version) = version(backend, &begun.name)?.filter(is_new) else { return Ok(None) };
    Ok(Some(begun.clone().taken(bytes, backend.digest(&begun.name)?, Some(version))))
}

/// A file is intact if it has a valid name and exists, with the recorded size if the target reports
/// sizes.
pub(crate) fn by_size(
    backend: &dyn StorageBackend,
    backup: &BackupRecord,
) -> Result<FileState, BackendError> {
    if !has_backup_name(backend, backup) {
        return Ok(FileState::Changed);
    }
    Ok(match optional(backend.stat(&backup.name))?.map(|file| file.bytes) {
        None => FileState::Absent,
        Some(Some(bytes)) if bytes != backup.file.stored_bytes => FileState::Resized(bytes),
        Some(_) => FileState::Intact,
    })
}

/// Whether the record has the name of a timestamped backup of this target. Others may have written
/// the catalogue, so it must not be able to make us remove arbitrary files.
pub(crate) fn has_backup_name(backend: &dyn StorageBackend, backup: &BackupRecord) -> bool {
    !backup.name.contains('/') && backup.name.ends_with(&format!("_{}", backend.name()))
}

/// Whether the stored file has the recorded SHA-256. Also true if only a download could determine
/// that.
pub(crate) fn has_same_digest(
    backend: &dyn StorageBackend,
    backup: &BackupRecord,
) -> Result<bool, BackendError> {
    let (digest, recorded) = (backend.digest(&backup.name)?, &backup.file.stored_sha256);
    Ok(digest.is_none() || recorded.is_none() || digest == *recorded)
}

/// Compares files with their records by size and *version* (a modification time, ETag or
/// generation), which needs no download.
///
/// A new version is not a sign of damage: copying a bucket to another provider changes every ETag.
/// Such a file is read once and judged by its SHA-256.
#[derive(Default)]
pub(crate) struct VersionComparer {
    /// The version and the SHA-256 of each file that was read, by name.
    downloaded: BTreeMap<String, (String, String)>,
}

impl VersionComparer {
    /// Returns the state of the file, and whether it is in cold storage if that is known.
    pub(crate) fn compare(
        &mut self,
        backend: &dyn StorageBackend,
        backup: &BackupRecord,
        is_write_only: bool,
        stop: &Stop,
    ) -> Result<(FileState, Option<bool>), BackendError> {
        let file = match backend.stat(&backup.name) {
            Err(BackendError::Missing(_)) => return Ok((FileState::Absent, None)),
            // Write-only credentials have never been able to see this backup.
            Err(BackendError::Denied(_)) if backup.file.version.is_none() || is_write_only => {
                return Ok((FileState::Intact, None));
            }
            file => file?,
        };
        let is_cold = Some(file.is_cold);
        if let Some(bytes) = file.bytes.filter(|bytes| *bytes != backup.file.stored_bytes) {
            return Ok((FileState::Resized(bytes), is_cold));
        }
        let recorded = backup.file.version.as_ref();
        let is_intact = match file.version.filter(|new| recorded.is_some_and(|old| old != new)) {
            None => true,
            // Nothing can be compared. The next upload would overwrite a file with the configured
            // name, so that one must not be taken for ours.
            Some(_) if file.is_cold || backup.file.stored_sha256.is_none() => {
                backup.name != backend.name()
            }
            Some(version) => {
                if self.downloaded.get(&backup.name).is_none_or(|known| known.0 != version) {
                    let sha256 = hashing::digest(&mut backend.get(&backup.name)?, stop)?;
                    self.downloaded.insert(backup.name.clone(), (version, sha256));
                }
                self.intact_version(backup).is_some()
            }
        };
        Ok((if is_intact { FileState::Intact } else { FileState::Changed }, is_cold))
    }

    /// The version with which the file was read and found intact.
    pub(crate) fn intact_version(&self, backup: &BackupRecord) -> Option<&String> {
        let (version, sha256) = self.downloaded.get(&backup.name)?;
        (backup.file.stored_sha256.as_ref() == Some(sha256)).then_some(version)
    }

    pub(crate) fn has_downloaded(&self) -> bool {
        !self.downloaded.is_empty()
    }

    /// Call this once the catalogue has the file's new version.
    pub(crate) fn forget(&mut self, name: &str) {
        self.downloaded.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::convert::Infallible;

    use serde_json::json;

    use super::*;
    use crate::common::fields::Fields;
    use crate::recovery::backends::{BackendConfig, BackendPurpose};

    /// Reads three backups from a disk that is mounted at each `true`, and returns the absent ones.
    fn confirm(mounted: &[bool]) -> Option<Vec<String>> {
        let record = |name: &str| BackupRecord { name: name.into(), ..BackupRecord::default() };
        let (backups, moments) =
            (["gone", "changed", "kept"].map(record), RefCell::new(mounted.iter()));
        let is_mounted = || Ok::<_, Infallible>(*moments.borrow_mut().next().unwrap());
        let inspect = |backup: &BackupRecord| {
            Ok(match (is_mounted()?, &*backup.name) {
                (true, "kept") => FileState::Intact,
                (true, "changed") => FileState::Changed,
                _ => FileState::Absent,
            })
        };
        let Ok(files) = BackupFiles::confirmed(|| backups.iter(), inspect, is_mounted);
        files.map(|files| files.absent().map(str::to_owned).collect())
    }

    #[test]
    fn an_unreadable_older_file_does_not_hold_up_an_unfinished_upload() {
        // A directory has a size and a version, and even root cannot read it.
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("db")).unwrap();
        let sub = Fields::new("in sub", json!({"dir": dir.path(), "name": "db"})).unwrap();
        let backend = BackendConfig::new("file", sub)
            .open(BackendPurpose::Archive, &Stop::default())
            .unwrap();
        let begun = BackupRecord { name: "db".into(), ..BackupRecord::default() };
        assert!(as_stored(&*backend, &begun, |_| true).is_err());
        assert_eq!(as_stored(&*backend, &begun, |_| false), Ok(None));
    }

    #[test]
    fn one_outage_at_any_moment_makes_no_file_count_as_absent() {
        for from in 0..8 {
            for to in from..=8 {
                let mounted = Vec::from_iter((0..8).map(|at| !(from..to).contains(&at)));
                let absent = confirm(&mounted);
                assert!(absent.iter().all(|names| *names == ["gone"]), "{mounted:?}: {absent:?}");
                assert!(from < to || absent.is_some());
            }
        }
    }
}
