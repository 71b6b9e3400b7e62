//! Pinned backups, or *pins*: named backups that stay at a target until a user removes them. This
//! file defines their names, and lists, fetches and verifies them.
//!
//! A pin consists of two files, which neither the catalogue of backups nor an archive's index
//! lists. The catalogue has only its name, so that `backup::checks::pin_check` notices a loss:
//!
//! ```text
//! pin-before-upgrade.quorlite.db.gz        the backup, in the same format as scheduled ones
//! quorlite.db.gz.pin-before-upgrade.json   its record, with the checksum
//! ```
//!
//! Retention only deletes files that are in those lists. A pin therefore survives every retention
//! policy, the loss of the catalogue, and a leader or a `prune` of an older release. For the same
//! reason, a restore never chooses a pin unless the user names it.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::building::checksum::RecordedChecksum;
use super::building::download::download_checked;
use super::building::fetch::FetchedBackup;
use super::building::protected_file::RestoredFile;
use super::building::purpose::RestorePurpose;
use super::choosing::ancestry;
use super::choosing::descent::StoredState;
use super::format::catalogue::{BackupRecord, rfc3339};
use super::format::pin_name::PinName;
use super::format::source_settings::SourceSettings;
use super::reading::listing::BackupListing;
use super::reading::location::TargetLocation;
use super::reading::store::ArchiveError;
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::common::util::stop::Stop;
use crate::recovery::backends::{BackendError, BackendKind, PIN_PREFIX, StorageBackend, optional};

/// The content of a pin's JSON file.
#[derive(Serialize, Deserialize)]
pub(crate) struct PinRecord {
    /// Identifies the command that created the pin. It is the same at all targets that the command
    /// wrote to.
    pub(crate) id: String,
    pub(crate) backup: BackupRecord,
}

/// What a target has of a pin.
pub(crate) enum PinFiles {
    /// Holds the size of the backup, if the target reports it.
    Intact(Option<u64>),
    /// The backup has another size than its record says, or only the record is left.
    Damaged,
    Absent,
}

/// A pin in the response of `GET /backups`.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListedPin {
    pub(crate) name: String,
    pub(crate) file: String,
    pub(crate) taken_at: Option<String>,
    pub(crate) stored_bytes: Option<u64>,
    pub(crate) rows: Option<u64>,
    /// `missing`, `broken`, `verified` or `not verified`.
    pub(crate) health: String,
}

impl PinName {
    pub(crate) fn backup_file(&self, backend: &dyn StorageBackend) -> String {
        format!("{PIN_PREFIX}{self}.{}", backend.name())
    }

    pub(crate) fn record_file(&self, backend: &dyn StorageBackend) -> String {
        format!("{}.{PIN_PREFIX}{self}.json", backend.name())
    }

    /// Returns `None` if the record is damaged, or missing because of a crash.
    fn read_record(&self, backend: &dyn StorageBackend) -> Result<Option<PinRecord>, BackendError> {
        let bytes = optional(backend.read(&self.record_file(backend)))?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    /// Whether the target has the backup or its record.
    pub(crate) fn exists_at(&self, backend: &dyn StorageBackend) -> Result<bool, BackendError> {
        backend.check()?;
        Ok(optional(backend.stat(&self.backup_file(backend)))?.is_some()
            || optional(backend.stat(&self.record_file(backend)))?.is_some())
    }

    /// Compares the backup with its record, without reading it. A backup without a record can still
    /// be restored.
    pub(crate) fn files_at(&self, backend: &dyn StorageBackend) -> Result<PinFiles, BackendError> {
        let file = optional(backend.stat(&self.backup_file(backend)))?;
        let recorded = self.read_record(backend)?.map(|record| record.backup.file.stored_bytes);
        Ok(match (file.map(|file| file.bytes), recorded) {
            (None, None) => PinFiles::Absent,
            (None, Some(_)) => PinFiles::Damaged,
            (Some(Some(bytes)), Some(recorded)) if bytes != recorded => PinFiles::Damaged,
            (Some(bytes), _) => PinFiles::Intact(bytes),
        })
    }

    /// Like [`Self::exists_at`], but a directory that may be an unmounted disk is an error.
    pub(crate) fn find_at(&self, backend: &dyn StorageBackend) -> Result<bool, BackendError> {
        let exists = self.exists_at(backend)?;
        if !exists
            && backend.kind() == BackendKind::Folder
            && backend.list("")?.is_none_or(|files| files.is_empty())
        {
            return Err(BackendError::Temporary(format!(
                "the directory of {} is missing or empty, so the pin {self} may exist but not be \
                 visible. If it is on a separate disk, mount that disk",
                backend.locate(backend.name())
            )));
        }
        Ok(exists)
    }

    /// Deletes both files of the pin.
    pub(crate) fn remove_from(&self, backend: &dyn StorageBackend) -> Result<(), BackendError> {
        backend.remove_all(&[self.backup_file(backend), self.record_file(backend)])
    }
}

/// Returns the pins whose backups a listing shows, or none if the target cannot be listed.
pub(crate) fn pins_at(backend: &dyn StorageBackend) -> BTreeSet<PinName> {
    let name_in = |file: &str| {
        let name = file.strip_circumfix(PIN_PREFIX, backend.name())?.strip_suffix('.')?;
        PinName::parse(name).ok()
    };
    let files = backend.list(PIN_PREFIX).ok().flatten().unwrap_or_default();
    files.iter().filter_map(|file| name_in(&file.name)).collect()
}

/// Lists the pins at a target, sorted by name. A failure is only logged, because the target's other
/// backups can still be used.
pub(super) fn list(backend: &dyn StorageBackend) -> Vec<ListedPin> {
    try_list(backend).unwrap_or_else(|error| {
        log::warn!("cannot look for pinned backups: {error}");
        Vec::new()
    })
}

fn try_list(backend: &dyn StorageBackend) -> Result<Vec<ListedPin>, BackendError> {
    let files = match backend.list("") {
        Err(BackendError::Denied(_)) => Vec::new(),
        files => files?.unwrap_or_default(),
    };
    // A record without its backup is listed too, so that the user sees the loss.
    let name_in = |file: &str| {
        let in_backup = || file.strip_suffix(backend.name())?.strip_suffix('.');
        let in_record = || file.strip_prefix(backend.name())?.strip_circumfix('.', ".json");
        Some(in_backup().or_else(in_record)?.strip_prefix(PIN_PREFIX)?.to_owned())
    };
    let names: BTreeSet<String> = files.iter().filter_map(|file| name_in(&file.name)).collect();
    let describe = |pin: PinName| {
        let (file, record) = (pin.backup_file(backend), pin.read_record(backend)?);
        let (listed, backup) =
            (files.iter().find(|listed| listed.name == file), record.map(|record| record.backup));
        let stored_bytes = listed.and_then(|listed| listed.bytes);
        let health = match &backup {
            _ if listed.is_none() => "missing",
            Some(backup) if stored_bytes.is_some_and(|bytes| bytes != backup.file.stored_bytes) => {
                "broken"
            }
            Some(backup) if backup.is_verified => "verified",
            _ => "not verified",
        };
        let taken_at = backup.as_ref().map(|backup| backup.taken_at);
        Ok(ListedPin {
            name: pin.0,
            file,
            taken_at: taken_at.or(listed.and_then(|listed| listed.stored_at)).map(rfc3339),
            stored_bytes: stored_bytes.or(backup.as_ref().map(|backup| backup.file.stored_bytes)),
            rows: backup.as_ref().and_then(BackupRecord::rows),
            health: health.to_owned(),
        })
    };
    names.iter().filter_map(|name| PinName::parse(name).ok()).map(describe).collect()
}

/// Fetches a pinned backup into `path` from the first target that has it intact.
pub(crate) fn fetch_pin(
    locations: &[TargetLocation],
    pin: &PinName,
    path: &Path,
    purpose: RestorePurpose,
    stop: &Stop,
) -> Result<FetchedBackup, ArchiveError> {
    let (mut candidates, mut failures) = (Vec::new(), Vec::new());
    for location in locations {
        let look_up = || -> Result<_, ArchiveError> {
            let listing = BackupListing::for_location(location, stop)?;
            if !pin.find_at(&*listing.backend)? {
                return Ok(None);
            }
            let record = pin.read_record(&*listing.backend)?;
            Ok(Some((listing, record)))
        };
        match look_up() {
            Ok(candidate) => candidates.extend(candidate),
            Err(error) => failures.push(error),
        }
    }
    // The ids differ if a target was unavailable while the name was unpinned and used again.
    let mut ids = candidates.iter().filter_map(|(_, record)| Some(&record.as_ref()?.id));
    if ids.next().is_some_and(|first| ids.any(|id| id != first)) {
        return Err(ArchiveError::Usage(format!(
            "the targets have different backups with the pin {pin}: choose one with --from"
        )));
    }
    let mut fetched = None;
    for (listing, record) in candidates {
        match fetch_from(&listing, pin, record, path, purpose, stop) {
            Ok(backup) => {
                fetched = Some(backup);
                break;
            }
            Err(error) => failures.push(error),
        }
    }
    let result = fetched.ok_or_else(|| {
        failures.pop().unwrap_or(ArchiveError::Usage(format!("no target has a pin named {pin}")))
    });
    for error in failures {
        log::warn!("{error}");
    }
    result
}

/// Downloads and checks each pin of a target in the directory `temp_dir`. Returns the number of
/// pins.
pub(crate) fn verify_pins(
    location: &TargetLocation,
    temp_dir: &Path,
) -> Result<usize, ArchiveError> {
    let (stop, path) = (Stop::default(), temp_dir.join("pinned.db"));
    let listing = BackupListing::for_location(location, &stop)?;
    let pins = list(&*listing.backend);
    for pin in pins.iter().map(|listed| PinName(listed.name.clone())) {
        fetch_from(
            &listing,
            &pin,
            pin.read_record(&*listing.backend)?,
            &path,
            RestorePurpose::File,
            &stop,
        )?;
        fs::remove_file(&path).map_err(|error| ArchiveError::Local(error.to_string()))?;
    }
    Ok(pins.len())
}

fn fetch_from(
    listing: &BackupListing,
    pin: &PinName,
    record: Option<PinRecord>,
    path: &Path,
    purpose: RestorePurpose,
    stop: &Stop,
) -> Result<FetchedBackup, ArchiveError> {
    let backend = &*listing.backend;
    let (file, record_location) =
        (pin.backup_file(backend), backend.locate(&pin.record_file(backend)));
    let location = backend.locate(&file);
    let backup = record.map(|record| record.backup);
    let sha256 = backup.as_ref().and_then(|backup| backup.file.stored_sha256.clone());
    if sha256.is_none() {
        log::warn!("{record_location} is missing or damaged, so {file} has no recorded checksum");
    }
    let checksum = sha256.map(|sha256| RecordedChecksum::new(sha256, record_location));
    let identities =
        listing.location.identities().map_err(|error| ArchiveError::Usage(error.to_string()))?;
    let stream = optional(backend.get(&file))?;
    let stream = stream.ok_or_else(|| ArchiveError::Damaged(format!("{location} is missing")))?;
    let staged = durable::temporary_path(path);
    let bytes = download_checked(stream, &staged, checksum, &identities, (purpose, None), stop)
        .map_err(|unusable| unusable.at(&location))?;
    let taken_at = backup.as_ref().map(|backup| backup.taken_at);
    durable::rename(&staged, path).map_err(|error| ArchiveError::Local(error.to_string()))?;
    let start = backup.as_ref().and_then(|backup| Some(&backup.log.as_ref()?.start));
    let protected = start.filter(|start| start.is_protected_file());
    let protected = protected.map(|start| RestoredFile::in_backup(start, &identities));
    let settings = SourceSettings::default().with_source(protected.as_ref());
    let ancestry =
        backup.map(|backup| ancestry::for_state(&[], "", &StoredState::new(0, backup), false));
    let ancestry = ancestry.unwrap_or_default();
    Ok(FetchedBackup { bytes, location, ancestry, taken_at, settings, protected })
}
