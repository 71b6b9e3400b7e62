//! Applies `keep` to an append-only target, from a machine that may remove files.
//!
//! It only removes. The leader updates the lists when it misses the files, so the two never write
//! the same file. The log goes before its backups, so an interrupted run can be repeated.

use std::collections::BTreeSet;
use std::time::Duration;

use super::config;
use super::policy::{RemovalKind, RetentionPolicy};
use crate::backends::{
    self, BackendConfig, BackendError, BackendPurpose, CATALOGUE, StorageBackend, versions,
};
use crate::encrypt::EncryptionKeys;
use crate::fields::Fields;
use crate::restore::catalogue::{BackupRecord, Catalogue};
use crate::restore::{ArchiveError, ArchiveStore, TargetLocation};
use crate::util::stop::Stop;
use crate::{archive, os};

/// How to prune.
#[derive(Clone, Copy)]
pub(crate) struct PruneOptions {
    /// Lists count only once the target has had them for this long.
    pub(crate) delay: Option<Duration>,
    pub(crate) is_dry_run: bool,
}

/// What was removed, or would be.
#[derive(Default)]
pub(crate) struct PruneReport {
    pub(crate) backups: BTreeSet<String>,
    /// Files of the log, and old versions of the lists.
    pub(crate) other_files: usize,
}

/// Prunes a target with these other `fields`. Returns `None` if it is not append-only, because
/// then the leader removes the files.
pub(crate) fn prune(
    location: &TargetLocation,
    mut fields: Fields,
    options: PruneOptions,
) -> Result<Option<PruneReport>, ArchiveError> {
    if fields.flag("append_only").map_err(unusable)? != Some(true) {
        return Ok(None);
    }
    let has_log = fields.take("log").is_some();
    let keep = config::keep(&mut fields, has_log).map_err(unusable)?;
    if options.delay.is_some() && location.address.kind == "exec" {
        return Err(unusable("commands do not tell the times that --delay needs"));
    }
    let as_of =
        options.delay.map(|delay| os::unix_milliseconds().saturating_sub(os::milliseconds(delay)));
    let (address, stop) = (BackendConfig { as_of, ..location.address.clone() }, Stop::default());
    let backend = address.open(BackendPurpose::Archive, &stop).map_err(unusable)?;
    if !backend.can_remove() {
        return Err(unusable("give sub a \"remove\" command"));
    }
    let outdated = versions::outdated(&*backend, as_of)?;
    let removable =
        match backends::optional(backend.read(&format!("{}{CATALOGUE}", backend.name())))? {
            Some(bytes) => removable(&*backend, &bytes, keep)?,
            None if as_of.is_some() && versions::has_versions(&*backend) => {
                return Ok(Some(PruneReport::default()));
            }
            None => return Err(refused(&*backend, "it has no catalogue")),
        };
    let mut store =
        ArchiveStore::new(&address, EncryptionKeys::default(), &stop).map_err(unusable)?;
    store.removes &= !options.is_dry_run;
    let RemovableBackups { expired, redundant } = removable;
    let mut backups = expired;
    if has_log {
        archive::prune(&store, &mut backups, &redundant)?;
    } else {
        backups.extend(redundant);
        archive::prune(&store, &mut backups, &BTreeSet::new())?;
    }
    outdated.iter().try_for_each(|name| store.remove(name))?;
    let other_files = store.removals();
    backups.iter().try_for_each(|name| store.remove(name))?;
    Ok(Some(PruneReport { backups, other_files }))
}

/// The names of backups, by their kind of [`RemovalKind`].
#[derive(Default)]
struct RemovableBackups {
    expired: BTreeSet<String>,
    redundant: BTreeSet<String>,
}

/// Names the backups that `keep` does not retain. Each timeline counts separately.
fn removable(
    backend: &dyn StorageBackend,
    catalogue: &[u8],
    keep: Option<RetentionPolicy>,
) -> Result<RemovableBackups, ArchiveError> {
    let all = Catalogue::parse(catalogue)
        .map_err(|why| refused(backend, &format!("its catalogue is not understood ({why})")))?;
    let mut names = RemovableBackups::default();
    let Some(keep) = keep else { return Ok(names) };
    let mut rest = all.clone();
    while let Some(last) = rest.records.last().map(BackupRecord::data_version) {
        let own = rest.of_timeline(&last);
        if own.records.is_empty() {
            break;
        }
        rest = Catalogue { records: own.others.clone(), ..Catalogue::default() };
        let mut present = own.clone();
        for backup in own.taken() {
            if is_stored(backend, backup)? {
                continue;
            }
            if Some(backup) == all.newest() {
                let why = format!("its newest copy, {}, is missing or changed", backup.name);
                return Err(refused(backend, &why));
            }
            present.forget(&backup.name);
        }
        for (backup, removal) in keep.removable(&present) {
            match removal {
                RemovalKind::Expired => names.expired.insert(backup.name.clone()),
                RemovalKind::Redundant => names.redundant.insert(backup.name.clone()),
            };
        }
    }
    Ok(names)
}

fn is_stored(backend: &dyn StorageBackend, backup: &BackupRecord) -> Result<bool, BackendError> {
    // Others may have written the catalogue, so it must not name just any file.
    if backup.name.contains('/') || !backup.name.ends_with(&format!("_{}", backend.name())) {
        return Ok(false);
    }
    let found = backends::optional(backend.stat(&backup.name))?;
    Ok(found.is_some_and(|found| found.bytes.is_none_or(|bytes| bytes == backup.stored_bytes)))
}

fn refused(backend: &dyn StorageBackend, why: &str) -> ArchiveError {
    let backend = backend.describe();
    ArchiveError::Damaged(format!("nothing is removed at {backend}, because {why}. Check the node"))
}

fn unusable(why: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Usage(format!("cannot prune the target: {why}"))
}
