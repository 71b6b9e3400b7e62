//! Implements `quorlite prune`, which removes old backups or a whole timeline (one cluster's
//! history) from a backup target.
//!
//! It runs in the client, on a machine whose credentials permit deletion. The nodes themselves
//! remove nothing from an append-only target.
//!
//! Pruning never writes a running cluster's catalogue (its list of backups) or archive index (its
//! list of log files). The leader updates both when it finds the files missing. Log files are
//! removed before their backups, so that an interrupted run can be repeated.

use std::collections::BTreeSet;
use std::time::Duration;

use super::recorded_retention;
use super::replaced;
use crate::common::encrypt::EncryptionKeys;
use crate::common::fields::Fields;
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::recovery::archive;
use crate::recovery::backends::{self, BackendConfig, BackendPurpose, StorageBackend, versions};
use crate::recovery::core::policy::RetentionPolicy;
use crate::recovery::core::removal::{self, PrunableBackups};
use crate::recovery::core::safeguards::Safeguards;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue};
use crate::recovery::restore::reading::backup_files::{BackupFiles, by_size, has_backup_name};
use crate::recovery::restore::reading::catalogue_file;
use crate::recovery::restore::{ArchiveError, ArchiveStore, TargetLocation, TargetTimelines};

#[derive(Clone, Copy, Default)]
pub(crate) struct PruneOptions<'o> {
    /// Remove this timeline, and nothing else.
    pub(crate) timeline: Option<&'o str>,
    /// Uses only versions of the catalogue and index that have been at the target for this long.
    pub(crate) delay: Option<Duration>,
    pub(crate) is_dry_run: bool,
    /// Whether `keep` gives way to the retention that the catalogue records.
    pub(crate) has_default_keep: bool,
}

/// What was removed, or would be.
#[derive(Default)]
pub(crate) struct PruneReport {
    pub(crate) backups: BTreeSet<String>,
    /// The number of archive log files and of old versions of the catalogue and index.
    pub(crate) other_files: usize,
}

/// Prunes a target. `fields` holds the rest of its configuration. Unless the target is append-only,
/// the running cluster's backups are left for its leader to remove.
pub(crate) fn prune(
    location: &TargetLocation,
    mut fields: Fields,
    options: PruneOptions<'_>,
) -> Result<PruneReport, ArchiveError> {
    // The machine that prunes need not have the secret key.
    let location = &location.without_identity_files();
    let stated = Safeguards::parse(&fields, options.has_default_keep).map_err(unusable)?;
    let (keep, is_append_only) = (stated.keep, stated.append_only == Some(true));
    let has_log = fields.take("log").is_some();
    // Only an append-only target keeps the old versions of the catalogue that a delay needs.
    let has_work = keep.is_some() && options.delay.is_none() || options.timeline.is_some();
    if !is_append_only && !has_work {
        return Ok(PruneReport::default());
    }
    if options.delay.is_some() && location.address.kind == "exec" {
        return Err(unusable("commands do not report the file times that --delay needs"));
    }
    let as_of =
        options.delay.map(|delay| os::unix_milliseconds().saturating_sub(os::milliseconds(delay)));
    let (address, stop) = (BackendConfig { as_of, ..location.address.clone() }, Stop::default());
    let backend = address.open(BackendPurpose::Archive, &stop).map_err(unusable)?;
    if !backend.can_remove() {
        return Err(unusable("give sub a \"remove\" command"));
    }
    let open =
        |address| ArchiveStore::new(address, EncryptionKeys::default(), &stop).map_err(unusable);
    let writing = BackendConfig { is_append_only, ..location.address.clone() };
    // `store` sees the target as it was before the delay. `lists` writes the changed indexes and
    // the list of timelines.
    let (mut store, lists) = (open(&address)?, open(&writing)?);
    store.removes &= !options.is_dry_run;
    let (mut backups, mut ended) = (BTreeSet::new(), Vec::new());
    let outdated = versions::outdated(&*backend, as_of)?;
    let catalogue = read_catalogue(&*backend)?;
    if let Some(name) = options.timeline {
        ended = TargetTimelines::read(location, &stop)?.backups_of(name)?;
        ended.retain(|backup| has_backup_name(&*backend, backup));
    } else {
        let Some(catalogue) = &catalogue else {
            let is_later = as_of.is_some() && versions::has_versions(&*backend);
            let is_at_nodes = !is_append_only && address.kind == "exec";
            let nothing = (is_later || is_at_nodes).then(PruneReport::default);
            return nothing.ok_or_else(|| refused(&*backend, "it has no catalogue"));
        };
        let keep = recorded_retention::for_pruning(&stated, catalogue);
        let PrunableBackups { expired, mut redundant } = removable(&*backend, catalogue, keep)?;
        if let Some(keep) = keep {
            ended = expired_in_replaced(location, &*backend, catalogue, keep)?;
        }
        if is_append_only {
            backups = expired;
            if !has_log {
                backups.append(&mut redundant);
            }
            archive::prune(&store, &mut backups, &redundant)?;
            store.edit().remove_all(&outdated)?;
        }
    }
    let (lists, catalogue) = (store.removes.then_some(&lists), catalogue.unwrap_or_default());
    backups.extend(replaced::remove_logs(&store, lists, &catalogue, &ended)?);
    let other_files = store.removals();
    backups.iter().try_for_each(|name| store.edit().remove(name))?;
    Ok(PruneReport { backups, other_files })
}

fn read_catalogue(backend: &dyn StorageBackend) -> Result<Option<Catalogue>, ArchiveError> {
    let bytes = backends::optional(catalogue_file::fetch(backend))?;
    let parsed = bytes.map(|bytes| catalogue_file::parse_for_change(&bytes, false)).transpose();
    parsed.map_err(|error| refused(backend, &format!("its catalogue is not understood ({error})")))
}

/// Returns the expired backups of clusters that a restore has replaced. The current files at the
/// target determine which clusters are replaced, because they have the latest evidence that a
/// cluster still runs. Only the records in `catalogue` count, which may be the version from before
/// a delay.
fn expired_in_replaced(
    location: &TargetLocation,
    backend: &dyn StorageBackend,
    catalogue: &Catalogue,
    keep: RetentionPolicy,
) -> Result<Vec<BackupRecord>, ArchiveError> {
    let newest = catalogue.newest().map(BackupRecord::cluster);
    if catalogue.taken().all(|backup| Some(backup.cluster()) == newest) {
        return Ok(Vec::new());
    }
    let mut succession = TargetTimelines::read(location, &Stop::default())?.succession(None);
    for backups in succession.replaced.iter_mut().chain([&mut succession.own]) {
        let is_among = |old: &&BackupRecord| {
            backups.iter().any(|current| current.name == old.name && current.lineage == old.lineage)
        };
        *backups = catalogue.taken().filter(is_among).cloned().collect();
    }
    if succession.own.is_empty() {
        return Ok(Vec::new());
    }
    Ok(replaced::expired(backend, keep, &succession)?)
}

fn removable(
    backend: &dyn StorageBackend,
    catalogue: &Catalogue,
    keep: Option<RetentionPolicy>,
) -> Result<PrunableBackups, ArchiveError> {
    let Some(keep) = keep else { return Ok(PrunableBackups::default()) };
    let files = BackupFiles::read(catalogue.taken(), |backup| by_size(backend, backup))?;
    removal::prunable(keep, catalogue, &files).map_err(|newest| {
        refused(backend, &format!("its newest backup, {}, is missing or changed", newest.name))
    })
}

fn refused(backend: &dyn StorageBackend, reason: &str) -> ArchiveError {
    let backend = backend.describe();
    ArchiveError::Damaged(format!(
        "nothing is removed at {backend}, because {reason}. Check the node"
    ))
}

fn unusable(reason: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Usage(format!("cannot prune the target: {reason}"))
}
