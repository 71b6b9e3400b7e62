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
use std::time::Duration;

use crate::recovery::archive;
use crate::recovery::backends::{self, BackendError, BackendKind, StorageBackend};
use crate::recovery::core::policy::{RemovalKind, RetentionPolicy};
use crate::recovery::restore::format::catalogue::{BackupRecord, BackupTurn, Catalogue};
use crate::recovery::restore::format::index::is_name;
use crate::recovery::restore::{ArchiveError, ArchiveStore, StoredSettings, Succession};

/// The longest time that a running cluster may need to show that it is alive. An idle cluster does
/// so once an hour, and a host may be off for the night.
const SIGN_OF_LIFE_MAX: Duration = Duration::from_hours(24);

/// The backups of replaced clusters that `keep` no longer retains.
pub(super) fn expired(keep: RetentionPolicy, succession: &Succession) -> Vec<BackupRecord> {
    // Count extra (unscheduled) backups too, because a host that is replaced at each boot may never
    // reach its schedule.
    let counted = |backup: &BackupRecord| BackupRecord {
        turn: BackupTurn { is_extra: false, ..backup.turn },
        ..backup.clone()
    };
    let mut records: Vec<_> = succession.replaced.iter().flatten().map(counted).collect();
    records.extend_from_slice(&succession.own);
    records.sort_by_key(|backup| backup.sequence);
    let catalogue = Catalogue { records, ..Catalogue::default() };
    let removable = keep.removable(&catalogue);
    let is_expired = |old: &&BackupRecord| {
        removable
            .iter()
            .any(|(backup, kind)| backup.name == old.name && *kind == RemovalKind::Expired)
    };
    // With only a count or a short span, keep the most recently replaced cluster. Otherwise a
    // restore drill could remove the backups of its source before the source has shown that it is
    // alive.
    let protected = usize::from(keep.within.is_none_or(|span| span < SIGN_OF_LIFE_MAX));
    succession.replaced.iter().skip(protected).flatten().filter(is_expired).cloned().collect()
}

/// Leaves out the backups that are missing or changed, so that they are neither counted nor
/// removed.
pub(super) fn only_stored(
    backend: &dyn StorageBackend,
    mut succession: Succession,
) -> Result<Succession, BackendError> {
    // A listing saves a lookup for each backup, where the target allows one.
    let listed = backend.list("").ok().flatten().unwrap_or_default();
    for backups in succession.replaced.iter_mut().chain([&mut succession.own]) {
        for backup in std::mem::take(backups) {
            let is_listed = listed.iter().any(|file| {
                file.name == backup.name && file.bytes == Some(backup.file.stored_bytes)
            });
            if is_listed && has_backup_name(backend, &backup) || is_stored(backend, &backup)? {
                backups.push(backup);
            }
        }
    }
    Ok(succession)
}

/// Whether the backup has a valid name and exists, with the recorded size if the target reports
/// sizes.
pub(super) fn is_stored(
    backend: &dyn StorageBackend,
    backup: &BackupRecord,
) -> Result<bool, BackendError> {
    if !has_backup_name(backend, backup) {
        return Ok(false);
    }
    let file = backends::optional(backend.stat(&backup.name))?;
    Ok(file.is_some_and(|file| file.bytes.is_none_or(|bytes| bytes == backup.file.stored_bytes)))
}

/// Whether the record has the name of a timestamped backup of this target. Others may have written
/// the catalogue, so it must not be able to make us remove arbitrary files.
pub(super) fn has_backup_name(backend: &dyn StorageBackend, backup: &BackupRecord) -> bool {
    !backup.name.contains('/') && backup.name.ends_with(&format!("_{}", backend.name()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_covers_all_clusters_and_keeps_the_last_replaced() {
        let backup = |sequence: u64| {
            let name = sequence.to_string();
            BackupRecord { name, sequence, is_taken: true, ..BackupRecord::default() }
        };
        let replaced = [3, 2, 1].map(|sequence| vec![backup(sequence)]).to_vec();
        let succession = Succession { own: vec![backup(4)], replaced };
        let with = |count| expired(RetentionPolicy { count, ..Default::default() }, &succession);
        assert_eq!(with(4), []);
        assert_eq!(with(3), [backup(1)]);
        assert_eq!(with(1), [backup(2), backup(1)]);
    }
}
