//! Reads the settings that clusters have stored at targets; see `format::settings_file`.

use super::location::TargetLocation;
use super::store::{ArchiveError, ArchiveStore};
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::recovery::backends::{self, BackendError, BackendKind, BackendPurpose, LOG};
use crate::recovery::restore::format::index::is_name;
use crate::recovery::restore::format::settings_file::{BYTES_MAX, StoredSettings, file_name};

impl StoredSettings {
    /// The checksum of a cluster's file, if it exists. This needs no decryption key.
    pub(crate) fn checksum(store: &ArchiveStore, cluster: &str) -> Option<u32> {
        let file = store.open(&store.path(&file_name(cluster))).ok()??;
        Some(crc32c::crc32c(&streams::read_prefix(file, BYTES_MAX).ok()?))
    }

    /// Reads the newest settings of a cluster. An error at one target is returned only if no other
    /// target has settings.
    pub(crate) fn read(
        locations: &[TargetLocation],
        cluster: &str,
        stop: &Stop,
    ) -> Result<Option<Self>, ArchiveError> {
        if !is_name(cluster) {
            return Ok(None);
        }
        let (mut candidates, mut failures) = (Vec::new(), Vec::new());
        for location in locations {
            match Self::read_at(location, cluster, stop) {
                Ok(settings) => candidates.extend(settings),
                Err(error) => failures.push(error),
            }
        }
        if candidates.is_empty() {
            return failures.pop().map_or(Ok(None), Err);
        }
        for error in failures {
            log::warn!("one target is left out, and may have newer settings: {error}");
        }
        candidates.sort_by_key(|settings| (settings.entry, settings.unix_ms));
        Ok(candidates.into_iter().reduce(Self::followed_by))
    }

    fn read_at(
        location: &TargetLocation,
        cluster: &str,
        stop: &Stop,
    ) -> Result<Option<Self>, ArchiveError> {
        // Commands that cannot serve an archive have stored no settings.
        let Ok(backend) = location.address.open(BackendPurpose::Archive, stop) else {
            return Ok(None);
        };
        if backend.kind() == BackendKind::Command && !has_archive(location, stop) {
            return Ok(None);
        }
        let name = format!("{}{LOG}/{}", backend.name(), file_name(cluster));
        let file = match backends::optional(backend.get(&name)) {
            // Without the permission to list, a bucket also denies access to a missing file.
            Err(BackendError::Denied(_)) if !location.has_keys() => None,
            Err(BackendError::Denied(reason)) => return Err(ArchiveError::Locked(reason)),
            file => file?,
        };
        let (Some(file), path) = (file, backend.locate(&name)) else { return Ok(None) };
        let bytes = streams::read_prefix(file, BYTES_MAX).map_err(BackendError::from)?;
        Self::decode(&bytes, cluster, location, &path)
    }
}

fn has_archive(location: &TargetLocation, stop: &Stop) -> bool {
    let has_timelines = |store: ArchiveStore| store.timelines().is_ok_and(|all| !all.is_empty());
    !location.has_no_log && location.store(stop).is_ok_and(has_timelines)
}
