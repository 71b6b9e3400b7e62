//! Applies the retention policy (`keep`) to the backups and archived logs of the clusters that this
//! one has replaced. Both the leader and `quorlite prune` use it.
//!
//! A cluster is *replaced* if a restore has transferred all its writes to another cluster, and it
//! has not run since. The restore may be from the target, or from a backup file with its sidecar
//! (the JSON file that describes it).
//!
//! The backups of replaced clusters count as the oldest backups of their successor. A diverged
//! timeline, which has writes that the successor does not have, is never among them.

use std::collections::BTreeSet;

use crate::recovery::archive;
use crate::recovery::backends::{BackendError, BackendKind, StorageBackend};
use crate::recovery::core::policy::RetentionPolicy;
use crate::recovery::core::removal;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue};
use crate::recovery::restore::format::index::is_name;
use crate::recovery::restore::reading::backup_files::{BackupDirectory, BackupFiles};
use crate::recovery::restore::{ArchiveError, ArchiveStore, StoredSettings, Succession};

/// Returns the backups of replaced clusters that `keep` no longer retains, and whose files are the
/// recorded ones.
pub(super) fn expired(
    backend: &dyn StorageBackend,
    keep: RetentionPolicy,
    succession: &Succession,
) -> Result<Vec<BackupRecord>, BackendError> {
    let directory = BackupDirectory::list_if_possible(backend);
    let backups = succession.replaced.iter().flatten().chain(&succession.own);
    let files = BackupFiles::read(backups, |backup| directory.by_size(backup))?;
    Ok(removal::of_replaced(keep, succession, &files))
}

/// Removes the log files and settings that only `backups` need, and returns the names of those
/// backups. The caller must remove the backups afterwards, so that an interrupted run can be
/// repeated. `lists` is the store to which changed indexes are written, or `None` in a dry run.
pub(super) fn remove_logs(
    store: &ArchiveStore,
    lists: Option<&ArchiveStore>,
    catalogue: &Catalogue,
    backups: &[BackupRecord],
) -> Result<BTreeSet<String>, ArchiveError> {
    let names = backups.iter().map(|backup| backup.name.clone()).collect();
    let logs = backups.iter().filter_map(|backup| Some(&backup.log.as_ref()?.timeline));
    for timeline in logs.filter(|timeline| is_name(timeline)).collect::<BTreeSet<_>>() {
        archive::prune_ended(store, lists, timeline, &names)?;
    }
    // A command without an archive has stored no settings, and may ignore the name of a file.
    let is_command = store.backend().kind() == BackendKind::Command;
    let with_settings = backups.iter().filter(|backup| !is_command || backup.log.is_some());
    for cluster in with_settings.map(BackupRecord::cluster).collect::<BTreeSet<_>>() {
        let mut records = catalogue.records.iter().chain(&catalogue.others);
        if is_name(cluster)
            && records.all(|backup| backup.cluster() != cluster || names.contains(&backup.name))
        {
            StoredSettings::remove(store, cluster)?;
        }
    }
    Ok(names)
}
