//! Reads what a target has of its pins (named backups that retention never deletes). The module
//! `restore::pins` describes their files.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::recovery::backends::{
    BackendError, BackendKind, ListedFile, PIN_PREFIX, StorageBackend, optional,
};
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::recovery::restore::format::pin_name::PinName;

/// The content of a pin's JSON file.
#[derive(Serialize, Deserialize)]
pub(crate) struct PinRecord {
    /// Identifies the command that created the pin. It is the same at all targets that the command
    /// wrote to.
    pub(crate) id: String,
    pub(crate) backup: BackupRecord,
}

/// How the backup of a pin relates to its record.
pub(crate) enum PinFiles {
    /// Holds the size of the backup, if the target reports it.
    Intact(Option<u64>),
    /// The backup has another size than its record says, or only the record is left.
    Damaged,
    Absent,
}

/// The two files of a pin, as they were when they were read.
pub(crate) struct StoredPin {
    pub(crate) name: PinName,
    /// The name of the backup's file, and that file if it exists.
    pub(crate) path: String,
    pub(crate) file: Option<ListedFile>,
    /// `None` if the record is damaged, or missing because of a crash.
    pub(crate) record: Option<PinRecord>,
}

impl StoredPin {
    /// Looks up the `known` pins, and those whose backups a listing shows. The listing adds the pins
    /// of an earlier release, and those of a lost catalogue.
    pub(crate) fn look_up(
        backend: &dyn StorageBackend,
        mut known: BTreeSet<PinName>,
    ) -> Result<Vec<Self>, BackendError> {
        let files = backend.list(PIN_PREFIX).ok().flatten().unwrap_or_default();
        known.extend(files.iter().filter_map(|file| PinName::of_backup(&file.name, backend)));
        if !known.is_empty() {
            backend.check()?;
        }
        known.into_iter().map(|name| Self::read(backend, name, &[])).collect()
    }

    /// Reads the pins that a listing of the backups' directory shows, and the `known` ones of the
    /// catalogue, sorted by name. Pins with missing files are included, so that the user sees the
    /// loss, unless a note says that they were deleted on purpose.
    pub(in crate::recovery::restore) fn in_listing(
        backend: &dyn StorageBackend,
        files: &[ListedFile],
        mut known: BTreeSet<PinName>,
    ) -> Result<Vec<Self>, BackendError> {
        let name_in = |file: &ListedFile| {
            PinName::of_backup(&file.name, backend).or(PinName::of_record(&file.name, backend))
        };
        known.extend(files.iter().filter_map(name_in));
        let mut pins = Vec::new();
        for name in known {
            let pin = Self::read(backend, name, files)?;
            if !(matches!(pin.files(), PinFiles::Absent) && pin.name.has_note(backend)?) {
                pins.push(pin);
            }
        }
        Ok(pins)
    }

    /// Reads one pin. Its backup is looked up at the target unless it is among the `listed` files.
    fn read(
        backend: &dyn StorageBackend,
        name: PinName,
        listed: &[ListedFile],
    ) -> Result<Self, BackendError> {
        let path = name.backup_file(backend);
        let file = match listed.iter().find(|file| file.name == path) {
            Some(file) => Some(file.clone()),
            None => optional(backend.stat(&path))?
                .map(|file| ListedFile { bytes: file.bytes, ..ListedFile::default() }),
        };
        Ok(Self { record: name.read_record(backend)?, name, path, file })
    }

    /// A backup without a record is intact, because it can still be restored.
    pub(crate) fn files(&self) -> PinFiles {
        let recorded = self.record.as_ref().map(|record| record.backup.file.stored_bytes);
        match (self.file.as_ref().map(|file| file.bytes), recorded) {
            (None, None) => PinFiles::Absent,
            (None, Some(_)) => PinFiles::Damaged,
            (Some(Some(bytes)), Some(recorded)) if bytes != recorded => PinFiles::Damaged,
            (Some(bytes), _) => PinFiles::Intact(bytes),
        }
    }
}

impl PinName {
    pub(crate) fn backup_file(&self, backend: &dyn StorageBackend) -> String {
        format!("{PIN_PREFIX}{self}.{}", backend.name())
    }

    pub(crate) fn record_file(&self, backend: &dyn StorageBackend) -> String {
        format!("{}.{PIN_PREFIX}{self}.json", backend.name())
    }

    /// The file that `unpin --from` leaves, because only the leader writes the catalogue.
    pub(crate) fn note_file(&self, backend: &dyn StorageBackend) -> String {
        format!("{}.unpinned-{self}.json", backend.name())
    }

    pub(crate) fn has_note(&self, backend: &dyn StorageBackend) -> Result<bool, BackendError> {
        Ok(optional(backend.stat(&self.note_file(backend)))?.is_some())
    }

    pub(super) fn of_backup(file: &str, backend: &dyn StorageBackend) -> Option<Self> {
        Self::parse(file.strip_circumfix(PIN_PREFIX, backend.name())?.strip_suffix('.')?).ok()
    }

    fn of_record(file: &str, backend: &dyn StorageBackend) -> Option<Self> {
        let middle = file.strip_prefix(backend.name())?.strip_circumfix('.', ".json")?;
        Self::parse(middle.strip_prefix(PIN_PREFIX)?).ok()
    }

    /// Returns `None` if the record is damaged, or missing because of a crash.
    pub(in crate::recovery::restore) fn read_record(
        &self,
        backend: &dyn StorageBackend,
    ) -> Result<Option<PinRecord>, BackendError> {
        let bytes = optional(backend.read(&self.record_file(backend)))?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    /// Whether the target has the backup or its record.
    pub(crate) fn exists_at(&self, backend: &dyn StorageBackend) -> Result<bool, BackendError> {
        backend.check()?;
        Ok(optional(backend.stat(&self.backup_file(backend)))?.is_some()
            || optional(backend.stat(&self.record_file(backend)))?.is_some())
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
