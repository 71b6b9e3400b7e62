//! Establishes what each target holds, before a restore chooses among the targets.
//!
//! The configuration is no evidence: a target may hold an archive although its file has no `log`,
//! and a directory may be the mount point of a missing disk. A target therefore counts as *read*
//! only if it shows a backup, or is known to be new. A restore from several targets refuses to run
//! while one is unread, because that one may have the latest writes.
//!
//! An empty directory is known to be new only while it contains the file `.quorlite-new`. The user
//! creates that file before the very first start, and the first backup removes it.

use std::fmt;
use std::path::PathBuf;

use serde_json::Value;

use super::backup_files::{Found, find};
use super::catalogue_file;
use super::contents::{Logs, StoredTarget, TargetContents, open_timelines};
use super::location::TargetLocation;
use super::open_target::OpenTarget;
use super::reader::Archive;
use super::store::{ArchiveError, DIRECTORY_HINT, TIMELINES};
use crate::common::os::fs;
use crate::common::util::advice::advice;
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::common::util::target_url::NAME_DEFAULT;
use crate::recovery::backends::{
    BackendConfig, BackendError, BackendKind, BackendPurpose, CATALOGUE, LOG, METADATA,
    StorageBackend, optional, versions,
};
use crate::recovery::restore::choosing::choices::TimelineOptions;
use crate::recovery::restore::error::FetchError;
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::restore::format::label::read_label;

/// The file that declares a directory to be a new target.
const NEW: &str = ".quorlite-new";

/// Enough for our own `METADATA.json`, which holds a path and two numbers.
const METADATA_BYTES_MAX: u64 = 8 << 10;

/// A target that may have writes which a restore has not seen.
#[derive(Clone, Debug, derive_more::Display)]
#[display("target {label} was not read: {reason}")]
pub(crate) struct UnreadTarget {
    pub(crate) label: String,
    pub(crate) reason: String,
}

impl UnreadTarget {
    pub(crate) fn new(location: &TargetLocation, reason: &dyn fmt::Display) -> Self {
        Self { label: location.label.clone(), reason: reason.to_string() }
    }
}

impl TimelineOptions {
    /// Fails if `unread` or [`Self::unread`] has a target.
    pub(in crate::recovery::restore) fn require_read(
        &self,
        unread: &[UnreadTarget],
    ) -> Result<(), FetchError> {
        let all = [&self.unread, unread].concat();
        if all.is_empty() {
            return Ok(());
        }
        let skips = all.iter().map(|target| advice!("--skip-target={}", target.label));
        let command = format!("{} {}", self.command, advice!("").and(skips));
        let targets = all.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        Err(FetchError::Unread { targets, command })
    }
}

/// The path of the file that declares a directory target to be new. `None` for other targets.
pub(crate) fn new_target_marker(address: &BackendConfig) -> Option<PathBuf> {
    Some(address.directory()?.join(NEW))
}

/// Records that a target is no longer new. Call this once it holds a backup.
pub(crate) fn remove_new_target_marker(address: &BackendConfig) {
    if let Some(marker) = new_target_marker(address).filter(|marker| fs::is_present(marker))
        && let Err(error) = fs::remove_file(&marker)
    {
        log::warn!("the target is no longer new, so remove {}: {error}", marker.display());
    }
}

/// Opens the archives of a target, whatever its configuration says. Returns none if it holds only
/// full backups, and fails if it is unread.
pub(in crate::recovery::restore) fn read_target(
    location: &TargetLocation,
    stop: &Stop,
) -> Result<Vec<Archive>, ArchiveError> {
    let source = OpenTarget::for_location(location, stop)?;
    if source.has_archive(stop)? {
        return open_timelines(location, None, stop);
    }
    if !location.has_no_log {
        check_access(&source)?;
    }
    TargetContents::read(vec![source], Logs::Catalogued, stop).check_read(0).map(|()| Vec::new())
}

/// Fails unless a bucket allows each of the requests by which backups are found. Readers ignore
/// denied requests, because the credentials may allow only some operations, so a caller that has
/// found nothing must run this check before it reports the target as empty.
pub(in crate::recovery::restore) fn check_access(source: &OpenTarget) -> Result<(), BackendError> {
    let backend = &*source.backend;
    if backend.kind() == BackendKind::Bucket {
        optional(catalogue_file::fetch(backend))?;
        backend.list_first("", "", 1)?;
        optional(backend.stat(backend.name()))?;
    }
    Ok(())
}

/// Fails unless the credentials allow the listing that a log or an append-only target needs.
pub(crate) fn check_listing(backend: &dyn StorageBackend) -> Result<(), BackendError> {
    backend.list(&catalogue_file::name(backend)).map(drop)
}

/// Whether listings show that the target has no backup and no archive.
pub(crate) fn is_empty(target: &TargetLocation, stop: &Stop) -> Result<bool, BackendError> {
    let Ok(backend) = target.address.open(BackendPurpose::Archive, stop) else { return Ok(false) };
    let name = backend.name();
    // A URL without a backup name must not overlook backups that are stored under another name in
    // its directory.
    let is_backup = |file: &str| {
        file.contains(name)
            || name == NAME_DEFAULT && (file.ends_with(CATALOGUE) || file.ends_with(".gz"))
    };
    Ok(backend.list("")?.is_some_and(|files| !files.iter().any(|file| is_backup(&file.name)))
        && backend.list(&format!("{name}{LOG}/"))?.is_some_and(|files| files.is_empty())
        && backend
            .list_first(&versions::directory(&*backend), "", 1)?
            .is_some_and(|files| files.is_empty()))
}

/// Returns a file in a directory that a backup would replace, although it is not ours.
/// `uses_plain_name` means that backups have no timestamp in their names.
pub(crate) fn foreign_file(
    backend: &dyn StorageBackend,
    uses_plain_name: bool,
) -> Result<Option<&str>, BackendError> {
    if let Some(file) = optional(backend.get(METADATA))? {
        let text = streams::read_prefix(file, METADATA_BYTES_MAX)?;
        let metadata: Value = serde_json::from_slice(&text).unwrap_or_default();
        let is_ours = metadata["id"].is_string() && metadata["timestamp"].is_number();
        // A power cut can leave our own file empty, or full of zeros.
        if !is_ours && text.iter().any(|byte| *byte != 0) {
            return Ok(Some(METADATA));
        }
    }
    let name = backend.name();
    if !uses_plain_name || find(backend, name)? == Found::Absent {
        return Ok(None);
    }
    let catalogue = optional(catalogue_file::fetch(backend))?;
    let catalogue = catalogue.and_then(|bytes| Catalogue::read(&bytes, false).ok());
    let is_backup = catalogue.is_some_and(|catalogue| catalogue.is_known(name))
        || backend.get(name).ok().and_then(read_label).is_some();
    Ok((!is_backup).then_some(name))
}

impl TargetContents {
    /// Fails if the target at this position is unread.
    pub(in crate::recovery::restore) fn check_read(
        &self,
        target: usize,
    ) -> Result<(), ArchiveError> {
        let stored @ StoredTarget { source, .. } = &self.targets()[target];
        if let Some(error) = &stored.failure {
            return Err(ArchiveError::Target(error.to_string()));
        }
        let name = source.backend.name();
        // The backup with the plain configured name is only assumed, and has no time.
        let has_backup =
            self.states().iter().any(|state| state.target == target && state.backup.taken_at > 0)
                || match source.backend.kind() {
                    BackendKind::Command => matches!(stored.open_backup(name), Ok(Some(_))),
                    BackendKind::Folder | BackendKind::Bucket => source.shows(name),
                };
        let marker = new_target_marker(&source.location.address);
        if has_backup || marker.is_some_and(|marker| fs::is_present(&marker)) {
            return Ok(());
        }
        check_access(source)?;
        let place = source.place();
        Err(ArchiveError::Damaged(format!(
            "there is no backup at {place}. If it is a disk, mount it. {DIRECTORY_HINT}"
        )))
    }
}

impl OpenTarget {
    /// Whether the target holds an archive, or its newest backup is the base of one.
    pub(crate) fn has_archive(&self, stop: &Stop) -> Result<bool, ArchiveError> {
        // The search for a backup reports a missing directory.
        if self.location.address.directory().is_some_and(|dir| !fs::is_dir(&dir)) {
            return Ok(false);
        }
        // A command without `fetch` can print only one backup.
        let Ok(store) = self.location.without_identity_files().store(stop) else {
            return Ok(false);
        };
        let is_command = self.backend.kind() == BackendKind::Command;
        let read = |suffix: &str| {
            let file = format!("{}{suffix}", self.backend.name());
            match self.location.downloads.read(&*self.backend, &file) {
                // The credentials or the command may serve only the backup.
                Err(BackendError::Missing(_) | BackendError::Denied(_)) => Ok(Vec::new()),
                Err(_) if is_command => Ok(Vec::new()),
                result => result,
            }
        };
        let has_signs = if is_command {
            !read(&format!("{LOG}/{TIMELINES}"))?.is_empty()
                && store.timelines().is_ok_and(|all| !all.is_empty())
        } else {
            let catalogue = Catalogue::parse_summed(&read(CATALOGUE)?).unwrap_or_default();
            if catalogue.newest().is_some_and(|backup| backup.log.is_some()) {
                return Ok(true);
            }
            !read(&format!("{LOG}/{TIMELINES}"))?.is_empty()
                || !store.listed_timelines()?.is_empty()
                || store.run_ends()?.is_some_and(|runs| !runs.is_empty())
        };
        // After the log was turned off, its timelines stay listed although their backups expire.
        Ok(has_signs && !Archive::existing(&self.location.store(stop)?, None, stop)?.is_empty())
    }
}
