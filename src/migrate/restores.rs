//! Finds the restores that releases up to 0.3.0 did not record at a backup target.

use crate::recovery::restore::choosing::descent::TimelineStates;

/// Guesses whether the timeline `new` was restored from `old`. A cluster of those releases counts
/// as restored from an earlier one, unless its oldest backup shows that it began without that data.
pub(crate) fn may_be_restored_from(new: &TimelineStates<'_>, old: &TimelineStates<'_>) -> bool {
    let Some(first) = new.backups().next_back() else { return false };
    if new.0.iter().chain(&old.0).any(|state| state.data_version.lineage.is_kept_from_start) {
        // A later release, which records restores, created one of the two clusters.
        return false;
    }
    let (cluster, old_cluster) = (&first.data_version.cluster, &old.head().data_version.cluster);
    if cluster == old_cluster || old_cluster.is_empty() {
        return false;
    }
    let is_replaced = old.0.iter().any(|state| state.backup.standing.replaces.contains(cluster));
    if is_replaced || !first.is_stored_after(old.head()) {
        return false;
    }
    let old_bytes = old.backups().next().map_or(0, |last| last.backup.file.bytes);
    let is_much_smaller = first.backup.file.bytes > 0 && first.backup.file.bytes < old_bytes / 2;
    first.backup.rows() != Some(0) && !is_much_smaller
}
