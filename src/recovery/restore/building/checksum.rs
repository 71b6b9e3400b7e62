//! Finds the recorded checksum of a backup that is restored through a different route than it was
//! written.
//!
//! The client records a checksum in a *sidecar* (a JSON file that accompanies the backup), while a
//! leader records it in the target's *catalogue* (the list of its backups). However, a target may
//! hold a backup that the client made, and the client may be given a single file out of a target's
//! directory. This file does the lookup for those two cases.

use std::io;
use std::path::{Path, PathBuf};

use crate::common::os::fs::{self, File};
use crate::common::util::stop::Stop;
use crate::recovery::backends::{BackendError, BackendKind, CATALOGUE, StorageBackend, hashing};
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::format::sidecar::{self, Sidecar, SidecarLocation};
use crate::recovery::restore::format::source_settings::SourceSettings;

/// The SHA-256 that a backup had when it was stored.
pub(crate) struct RecordedChecksum {
    pub(super) sha256: String,
    /// The name, for messages, of the file that recorded the checksum.
    pub(crate) origin: String,
    /// For a sidecar: how to use a backup that was edited on purpose.
    pub(super) remedy: Option<String>,
    /// The settings that the same sidecar records.
    pub(super) settings: Option<SourceSettings>,
}

impl RecordedChecksum {
    pub(in crate::recovery::restore) fn new(sha256: String, origin: String) -> Self {
        Self { sha256, origin, remedy: None, settings: None }
    }

    pub(super) fn from_catalogue(sha256: String) -> Self {
        Self::new(sha256, "the catalogue".to_owned())
    }

    /// Reads the sidecar of a file at a target, if it has one.
    pub(super) fn in_sidecar(
        backend: &dyn StorageBackend,
        backup: &str,
    ) -> io::Result<Option<Self>> {
        let found = match backend.kind() {
            // A command may return the backup itself for every name, and may work only once.
            BackendKind::Command => None,
            BackendKind::Folder => {
                let path = PathBuf::from(backend.locate(backup));
                sidecar::check_readable(&path).map(|()| Sidecar::find(&path))?
            }
            BackendKind::Bucket => sidecar_in_bucket(backend, backup),
        };
        Ok(found.and_then(Self::from_sidecar))
    }

    fn from_sidecar((sidecar, location): (Sidecar, SidecarLocation)) -> Option<Self> {
        let (origin, remedy) = (location.name(), Some(location.remedy()));
        Some(Self {
            sha256: sidecar.facts.sha256?,
            origin,
            remedy,
            settings: Some(sidecar.facts.settings),
        })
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
            let sha256 =
                records.into_iter().find(|record| record.name == name)?.file.stored_sha256?;
            Some(Self::new(sha256, path.display().to_string()))
        })
    }

    pub(crate) fn matches(&self, backup: &Path) -> io::Result<bool> {
        Ok(hashing::digest(&mut File::open(backup)?, &Stop::default())? == self.sha256)
    }
}

fn sidecar_in_bucket(
    backend: &dyn StorageBackend,
    backup: &str,
) -> Option<(Sidecar, SidecarLocation)> {
    let name = format!("{backup}.json");
    let location = backend.locate(&name);
    match backend.get(&name).and_then(|file| Ok(sidecar::read_text(file)?)) {
        Ok(text) => return Some((Sidecar::parse(&text)?, SidecarLocation::File(location.into()))),
        // The credentials may only allow reading the backup.
        Err(BackendError::Missing(_) | BackendError::Denied(_)) => {}
        Err(error) => log::warn!("{backup} is not compared with {location}: {error}"),
    }
    None
}
