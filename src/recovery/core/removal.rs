//! Decides which backups are deleted or dropped from the catalogue (the target's list of backups).
//!
//! `policy` says which records a retention keeps. These functions add what the target really has: a
//! backup whose file is missing or changed must not count as kept. `backup::removal` carries out
//! their results.

use std::collections::BTreeSet;
use std::time::Duration;

use super::policy::{RemovalKind, Removals, RetentionPolicy};
use crate::recovery::restore::Succession;
use crate::recovery::restore::format::catalogue::{BackupRecord, BackupTurn, Catalogue};
use crate::recovery::restore::reading::backup_files::BackupFiles;

/// The longest time that a running cluster may need to show that it is alive. An idle cluster does
/// so once an hour, and a host may be off for the night.
const SIGN_OF_LIFE_MAX: Duration = Duration::from_hours(24);

/// What a leader does with its own cluster's backups.
pub(crate) struct RemovalPlan {
    /// The names of the backups that somebody else has removed.
    pub(crate) missing: Vec<String>,
    /// The catalogue without those, in which `is_broken` marks exactly the changed backups.
    pub(crate) present: Catalogue,
    pub(crate) removals: Removals,
}

/// The names of the backups that `prune` may delete, by [`RemovalKind`].
#[derive(Default)]
pub(crate) struct PrunableBackups {
    pub(crate) expired: BTreeSet<String>,
    pub(crate) redundant: BTreeSet<String>,
}

/// Plans the removal of the own backups. Returns `None` if the target has fewer than two of them.
pub(crate) fn plan(
    keep: RetentionPolicy,
    catalogue: &Catalogue,
    files: &BackupFiles,
) -> Option<RemovalPlan> {
    let missing: Vec<String> = files.absent().map(str::to_owned).collect();
    let mut present = catalogue.clone();
    present.forget_all(&missing);
    // A single backup may have been written to the mount point of a missing disk.
    present.taken().nth(1)?;
    if present.all_taken().any(|backup| backup.is_broken == files.is_intact(&backup)) {
        present.edit_all(|backup, is_other| {
            if backup.is_taken && !is_other {
                backup.is_broken = !files.is_intact(backup);
            }
            true
        });
    }
    Some(RemovalPlan { missing, removals: keep.removals(&present), present })
}

/// Returns the backups that are gone from an append-only target, each with whether it was *retired*:
/// it was among the oldest, or had expired. Otherwise it was lost, and the log around it must stay
/// so that its state can be rebuilt.
pub(crate) fn pruned(
    keep: Option<RetentionPolicy>,
    catalogue: &Catalogue,
    files: &BackupFiles,
) -> Vec<(String, bool)> {
    let removals = keep.map_or_default(|keep| keep.removals(catalogue));
    let (mut gone, mut is_oldest) = (Vec::new(), true);
    for backup in catalogue.all_taken() {
        is_oldest &= files.is_absent(&backup);
        if files.is_absent(&backup) {
            let is_retired = is_oldest || removals.kind(&backup) == Some(RemovalKind::Expired);
            gone.push((backup.name.clone(), is_retired));
        }
    }
    gone
}

/// Returns the records of other clusters that may be dropped because their files are gone.
/// `replaced` has the clusters that this one has taken over from.
pub(crate) fn forgettable(
    catalogue: &Catalogue,
    files: &BackupFiles,
    replaced: &[String],
) -> Vec<BackupRecord> {
    let (mut gone, present): (Vec<_>, Vec<_>) =
        catalogue.taken_by_others().partition(|backup| files.is_absent(backup));
    // Another cluster that still has a backup may be running, and then maintains its own records.
    gone.retain(|backup| {
        backup.is_before(replaced)
            || present.iter().all(|other| other.cluster() != backup.cluster())
            || backup.is_left
    });
    gone.into_iter().cloned().collect()
}

/// The backups of replaced clusters that `keep` no longer retains.
pub(crate) fn of_replaced(
    keep: RetentionPolicy,
    succession: &Succession,
    files: &BackupFiles,
) -> Vec<BackupRecord> {
    // Count extra (unscheduled) backups too, because a host that is replaced at each boot may never
    // reach its schedule.
    let counted = |backup: &BackupRecord| BackupRecord {
        turn: BackupTurn { is_extra: false, ..backup.turn },
        ..backup.clone()
    };
    let mut records: Vec<_> = succession.replaced.iter().flatten().map(counted).collect();
    records.extend_from_slice(&succession.own);
    records.retain(|backup| files.is_intact(backup));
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
    succession
        .replaced
        .iter()
        .skip(protected)
        .flatten()
        .filter(|old| files.is_intact(old))
        .filter(is_expired)
        .cloned()
        .collect()
}

/// Returns the backups that `keep` does not retain, counting each timeline separately. Fails with
/// the newest backup if its file is not intact.
pub(crate) fn prunable<'c>(
    keep: RetentionPolicy,
    catalogue: &'c Catalogue,
    files: &BackupFiles,
) -> Result<PrunableBackups, &'c BackupRecord> {
    if let Some(newest) = catalogue.newest().filter(|newest| !files.is_intact(newest)) {
        return Err(newest);
    }
    let (mut names, mut rest) = (PrunableBackups::default(), catalogue.clone());
    while let Some(last) = rest.records.last().map(BackupRecord::data_version) {
        let mut timeline = rest.for_timeline(&last);
        if timeline.records.is_empty() {
            break;
        }
        rest = Catalogue { records: timeline.others.clone(), ..Catalogue::default() };
        let faulty = timeline.taken().filter(|backup| !files.is_intact(backup));
        timeline.forget_all(&Vec::from_iter(faulty.map(|backup| backup.name.clone())));
        for (backup, removal) in keep.removable(&timeline) {
            match removal {
                RemovalKind::Expired => names.expired.insert(backup.name.clone()),
                RemovalKind::Redundant => names.redundant.insert(backup.name.clone()),
            };
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::recovery::restore::reading::backup_files::FileState::{
        self, Absent, Changed, Intact,
    };

    fn backup(sequence: u64) -> BackupRecord {
        let name = sequence.to_string();
        BackupRecord { name, sequence, is_taken: true, ..BackupRecord::default() }
    }

    fn keep(count: u64) -> RetentionPolicy {
        RetentionPolicy { count, ..Default::default() }
    }

    /// The backups 1, 2 and so on, whose files are in these states.
    fn target(states: &[FileState]) -> (Catalogue, BackupFiles) {
        let records: Vec<_> = (1..=states.len() as u64).map(backup).collect();
        let mut states = states.iter().copied();
        let Ok(files) =
            BackupFiles::read(&records, |_| Ok::<_, Infallible>(states.next().unwrap()));
        (Catalogue { records, ..Catalogue::default() }, files)
    }

    #[test]
    fn no_state_of_the_files_makes_a_removal_leave_fewer_intact_backups_than_kept() {
        for code in 0..3_usize.pow(5) {
            let older = (0..5).map(|at| [Intact, Changed, Absent][code / 3_usize.pow(at) % 3]);
            let states = Vec::from_iter(older.chain([Intact]));
            let (catalogue, files) = target(&states);
            let intact = || catalogue.taken().filter(|backup| files.is_intact(backup));
            let expected = intact().count().min(3);
            let removals = plan(keep(3), &catalogue, &files).map_or_default(|plan| plan.removals);
            let left = intact().filter(|backup| removals.kind(backup).is_none());
            assert_eq!(left.count(), expected, "{states:?}");
            let pruned = prunable(keep(3), &catalogue, &files).unwrap();
            let is_pruned = |name| pruned.expired.contains(name) || pruned.redundant.contains(name);
            assert_eq!(intact().filter(|backup| !is_pruned(&backup.name)).count(), expected);
        }
    }

    #[test]
    fn a_lone_backup_or_a_faulty_newest_one_stops_all_changes() {
        let (catalogue, files) = target(&[Absent, Absent, Intact]);
        assert!(plan(keep(1), &catalogue, &files).is_none());
        let (catalogue, files) = target(&[Intact, Intact, Changed]);
        assert_eq!(prunable(keep(1), &catalogue, &files).err(), Some(&backup(3)));
    }

    #[test]
    fn a_backup_that_is_gone_after_an_older_one_was_lost_and_not_retired() {
        let (catalogue, files) = target(&[Absent, Intact, Absent, Intact]);
        assert_eq!(pruned(None, &catalogue, &files), [("1".into(), true), ("3".into(), false)]);
    }

    #[test]
    fn count_covers_all_clusters_and_keeps_the_last_replaced() {
        let replaced = [3, 2, 1].map(|sequence| vec![backup(sequence)]).to_vec();
        let succession = Succession { own: vec![backup(4)], replaced };
        let with = |count, states| of_replaced(keep(count), &succession, &target(states).1);
        assert_eq!(with(4, &[]), []);
        assert_eq!(with(3, &[]), [backup(1)]);
        assert_eq!(with(1, &[]), [backup(2), backup(1)]);
        assert_eq!(with(3, &[Intact, Absent]), []);
        assert_eq!(with(1, &[Changed]), [backup(2)]);
    }
}
