//! Finds the recorded checksum of a backup that is restored through a different route than it was
//! written.
//!
//! The client records a checksum in a *sidecar* (a JSON file that accompanies the backup), while a
//! leader records it in the target's *catalogue* (the list of its backups). However, a target may
//! hold a backup that the client made, and the client may be given a single file out of a target's
//! directory. This file does the lookup for those two cases.

use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::catalogue::Catalogue;
use super::edits::ModificationTime;
use super::{hidden_sidecar, sidecar_attribute};
use crate::common::os::fs::{self, File};
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::recovery::backends::{BackendError, BackendKind, CATALOGUE, StorageBackend, hashing};

/// Limit on the bytes that are read from a sidecar. It is far more than any sidecar has, but a
/// large file of the user may have the same name.
pub(super) const SIDECAR_BYTES_MAX: u64 = 64 << 10;

/// The SHA-256 that a backup had when it was stored.
pub(crate) struct RecordedChecksum {
    pub(super) sha256: String,
    /// The name, for messages, of the file that recorded the checksum.
    pub(crate) origin: String,
}

/// The fields by which a sidecar is distinguished from other JSON.
#[derive(Deserialize)]
struct SidecarFields {
    sha256: String,
    #[serde(rename = "sequence")]
    _sequence: u64,
    /// The backup's modification time as the sidecar recorded it, which reveals a later edit.
    modified: Option<ModificationTime>,
}

impl SidecarFields {
    fn read(backend: &dyn StorageBackend, backup: &str, name: &str) -> Option<Self> {
        match backend.get(name).and_then(|file| Ok(streams::read_prefix(file, SIDECAR_BYTES_MAX)?))
        {
            Ok(text) => return serde_json::from_slice(&text).ok(),
            // The credentials may only allow reading the backup.
            Err(BackendError::Missing(_) | BackendError::Denied(_)) => {}
            Err(error) => {
                log::warn!("{backup} is not compared with {}: {error}", backend.locate(name));
            }
        }
        None
    }
}

impl RecordedChecksum {
    pub(super) fn from_catalogue(sha256: String) -> Self {
        Self { sha256, origin: "the catalogue".to_owned() }
    }

    /// Reads the sidecar of a file at a target, if it has one.
    pub(super) fn in_sidecar(backend: &dyn StorageBackend, backup: &str) -> Option<Self> {
        let visible = format!("{backup}.json");
        match backend.kind() {
            // A command may return the backup itself for every name, and may work only once.
            BackendKind::Command => None,
            BackendKind::Folder => Self::in_directory(backend, backup, &visible),
            BackendKind::Bucket => SidecarFields::read(backend, backup, &visible)
                .map(|fields| Self { sha256: fields.sha256, origin: backend.locate(&visible) }),
        }
    }

    /// Looks for the sidecar as the file `visible`, as an extended attribute, and as a hidden file.
    /// Also returns `None` for a backup that was edited after it was taken, such as a prepared seed
    /// database.
    fn in_directory(backend: &dyn StorageBackend, backup: &str, visible: &str) -> Option<Self> {
        let path = PathBuf::from(backend.locate(backup));
        let in_file = |name: &str| {
            Some((SidecarFields::read(backend, backup, name)?, Some(backend.locate(name))))
        };
        let in_attribute =
            || Some((serde_json::from_slice(&sidecar_attribute::read(&path)?).ok()?, None));
        let (SidecarFields { sha256, modified, .. }, file) = in_file(visible)
            .or_else(in_attribute)
            .or_else(|| in_file(hidden_sidecar::find(&path)?.file_name()?.to_str()?))?;
        let was_written =
            modified.is_some_and(|time| time.shows_edit(&path, file.as_deref().map(Path::new)));
        let recorded = Self { sha256, origin: file.unwrap_or_else(|| "its sidecar".to_owned()) };
        if was_written && recorded.matches(&path).is_ok_and(|is_same| !is_same) {
            let origin = recorded.origin;
            log::warn!("{backup} was edited after it was taken, so it differs from {origin}");
            return None;
        }
        Some(recorded)
    }

    /// Looks up a local file in the catalogue in the same directory, if there is one.
    pub(crate) fn in_sibling_catalogue(backup: &Path) -> Option<Self> {
        let name = backup.file_name()?.to_str()?;
        // A timestamp and a number may precede the configured name.
        let endings = name.match_indices('_').map(|(at, _)| &name[at + 1..]);
        std::iter::once(name).chain(endings).find_map(|configured| {
            let path = backup.with_file_name(format!("{configured}{CATALOGUE}"));
            let text = fs::is_file(&path).then(|| fs::read(&path))?.ok()?;
            let records = Catalogue::parse(&text).ok()?.files();
            let sha256 = records.into_iter().find(|record| record.name == name)?.stored_sha256?;
            Some(Self { sha256, origin: path.display().to_string() })
        })
    }

    pub(crate) fn matches(&self, backup: &Path) -> io::Result<bool> {
        Ok(hashing::digest(&mut File::open(backup)?, &Stop::default())? == self.sha256)
    }
}
