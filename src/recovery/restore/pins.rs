//! Pinned backups, or *pins*: named backups that stay at a target until a user removes them. This
//! file describes, fetches and verifies them, and `reading::stored_pins` finds them.
//!
//! A pin consists of two files, which neither the catalogue of backups nor an archive's index
//! lists. The catalogue has only its name, so that the loss of both files is noticed:
//!
//! ```text
//! pin-before-upgrade.quorlite.db.gz        the backup, in the same format as scheduled ones
//! quorlite.db.gz.pin-before-upgrade.json   its record, with the checksum
//! ```
//!
//! Retention only deletes files that are in those lists. A pin therefore survives every retention
//! policy, the loss of the catalogue, and a leader or a `prune` of an older release. For the same
//! reason, a restore never chooses a pin unless the user names it.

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
use super::reading::location::TargetLocation;
use super::reading::open_target::OpenTarget;
use super::reading::store::ArchiveError;
use super::reading::stored_pins::{PinFiles, PinRecord, StoredPin};
use crate::common::disk::durable;
use crate::common::os::{SpaceSource, fs};
use crate::common::util::advice::advice;
use crate::common::util::stop::Stop;
use crate::recovery::backends::{BackendPurpose, FileRole, PutRequest, optional};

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

impl From<&StoredPin> for ListedPin {
    fn from(pin: &StoredPin) -> Self {
        let (file, backup) = (pin.file.as_ref(), pin.record.as_ref().map(|record| &record.backup));
        let health = match pin.files() {
            _ if file.is_none() => "missing",
            PinFiles::Damaged => "broken",
            _ if backup.is_some_and(|backup| backup.is_verified) => "verified",
            _ => "not verified",
        };
        let (taken_at, bytes) =
            (backup.map(|backup| backup.taken_at), file.and_then(|file| file.bytes));
        Self {
            name: pin.name.to_string(),
            file: pin.path.clone(),
            taken_at: taken_at.or(file.and_then(|file| file.stored_at)).map(rfc3339),
            stored_bytes: bytes.or(backup.map(|backup| backup.file.stored_bytes)),
            rows: backup.and_then(BackupRecord::rows),
            health: health.to_owned(),
        }
    }
}

/// Fetches a pinned backup into `path` from the first target that has it intact.
pub(crate) fn fetch_pin(
    locations: &[TargetLocation],
    pin: &PinName,
    path: &Path,
    purpose: RestorePurpose,
    space: &SpaceSource,
    stop: &Stop,
) -> Result<FetchedBackup, ArchiveError> {
    let (mut candidates, mut failures) = (Vec::new(), Vec::new());
    for location in locations {
        let look_up = || -> Result<_, ArchiveError> {
            let source = OpenTarget::for_location(location, stop)?;
            if !pin.find_at(&*source.backend)? {
                return Ok(None);
            }
            let record = pin.read_record(&*source.backend)?;
            Ok(Some((source, record)))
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
    for (source, record) in candidates {
        match fetch_from(&source, (pin, record), path, purpose, space, stop) {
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
    let source = OpenTarget::for_location(location, &stop)?;
    let pins = source.pins()?;
    let (count, space) = (pins.len(), SpaceSource::default());
    for pin in pins {
        if matches!(pin.files(), PinFiles::Absent) {
            return Err(ArchiveError::Damaged(format!(
                "the pinned backup {} is missing. Put its files back, or give it up with `{}`. \
                 Add --from if its server or protect no longer runs",
                source.backend.locate(&pin.path),
                advice!("quorlite backups unpin {}", pin.name.to_string())
            )));
        }
        fetch_from(&source, (&pin.name, pin.record), &path, RestorePurpose::File, &space, &stop)?;
        fs::remove_file(&path).map_err(|error| ArchiveError::Local(error.to_string()))?;
    }
    Ok(count)
}

/// Stores a note that the files of `pin` are gone on purpose, if the target would otherwise show it
/// as missing. Returns whether that was needed.
pub(crate) fn note_unpinned(
    location: &TargetLocation,
    pin: &PinName,
) -> Result<bool, ArchiveError> {
    let stop = Stop::default();
    if !OpenTarget::for_location(location, &stop)?.pins()?.iter().any(|other| other.name == *pin) {
        return Ok(false);
    }
    let backend = location.address.open(BackendPurpose::Archive, &stop);
    let backend = backend.map_err(|error| ArchiveError::Usage(error.to_string()))?;
    backend.put(PutRequest {
        name: &pin.note_file(&*backend),
        content: FileRole::Catalogue,
        source: &mut "{}\n".as_bytes(),
        may_replace: &mut || Ok(()),
    })?;
    Ok(true)
}

fn fetch_from(
    source: &OpenTarget,
    (pin, record): (&PinName, Option<PinRecord>),
    path: &Path,
    purpose: RestorePurpose,
    space: &SpaceSource,
    stop: &Stop,
) -> Result<FetchedBackup, ArchiveError> {
    let backend = &*source.backend;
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
        source.location.identities().map_err(|error| ArchiveError::Usage(error.to_string()))?;
    let stream = optional(backend.get(&file))?;
    let stream = stream.ok_or_else(|| ArchiveError::Damaged(format!("{location} is missing")))?;
    let staged = durable::temporary_path(path);
    let bytes =
        download_checked((stream, checksum), &staged, &identities, (purpose, None), space, stop)
            .map_err(|unusable| unusable.at(&location))?;
    let taken_at = backup.as_ref().map(|backup| backup.taken_at);
    durable::rename(&staged, path).map_err(|error| ArchiveError::Local(error.to_string()))?;
    let start = backup.as_ref().and_then(|backup| Some(&backup.log.as_ref()?.start));
    let protected = start.filter(|start| start.is_protected_file());
    let protected = protected.map(|start| RestoredFile::in_backup(start, &identities));
    let settings: SourceSettings =
        backup.as_ref().map_or_default(|backup| backup.standing.settings);
    let settings = settings.with_source(protected.as_ref());
    let ancestry =
        backup.map(|backup| ancestry::for_state(&[], "", &StoredState::new(0, backup), false));
    let ancestry = ancestry.unwrap_or_default();
    Ok(FetchedBackup { bytes, location, ancestry, taken_at, settings, protected })
}
