//! Removes the backups that the retention policy (`keep`) no longer retains. `core::removal` selects
//! them from what `reading::backup_files` has found, and this module removes them for the leader.
//!
//! No backup is removed, or dropped from the catalogue (the target's list of backups), unless the
//! target has the newest backup and answers every lookup. The reason is that an unavailable target,
//! such as an unmounted disk, can appear empty, and its backups may be the only ones.
//!
//! At an append-only target something else removes the backups, and the leader only drops their
//! records.

use std::cell::RefCell;
use std::convert::Infallible;

use super::recorded_retention::removal_policy;
use super::replaced;
use crate::common::fields::ConfigError;
use crate::common::os;
use crate::recovery::backends::BackendPurpose;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::jobs::job::Job;
use crate::recovery::backup::jobs::reconcile::CatalogueKeeper;
use crate::recovery::backup::jobs::stored_backups::BackupInspector;
use crate::recovery::backup::target::Found;
use crate::recovery::core::policy::{RemovalKind, RetentionPolicy, count_period};
use crate::recovery::core::removal::{self, RemovalPlan};
use crate::recovery::core::safeguards::RetentionInForce;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue};
use crate::recovery::restore::reading::backup_files::{BackupDirectory, BackupFiles, FileState};
use crate::recovery::restore::{self, ArchiveError, ArchiveStore, Succession, TargetTimelines};

#[derive(Default)]
pub(in crate::recovery::backup) struct BackupRemover {
    /// Whether an expired backup could not be removed, for example because a verification was
    /// reading it.
    has_failed_removal: bool,
}

impl BackupRemover {
    pub(in crate::recovery::backup) fn must_retry(&self) -> bool {
        self.has_failed_removal
    }

    /// Updates the ages of the backups, and removes those that have left the time span of `keep`.
    pub(in crate::recovery::backup) fn expire_by_time(
        &mut self,
        job: Job<'_>,
        keeper: &mut CatalogueKeeper,
    ) -> Result<(), BackupError> {
        let mut catalogue = keeper.load(job)?;
        let Some(span) = job.span() else { return Ok(()) };
        if catalogue.newest().is_none() {
            return Ok(());
        }
        job.check_keys(&catalogue)?;
        let period = os::milliseconds(count_period(span));
        keeper.update(job, &mut catalogue, |latest| {
            latest.count_ages(os::unix_milliseconds(), period);
        })?;
        if let Some(keep) = removal_policy(job)
            && let Err(error) = remove_replaced(job, keep, &catalogue)
        {
            log::warn!("cannot remove the old backups of replaced timelines yet: {error}");
        }
        self.apply_retention(job, keeper, &mut catalogue);
        job.report_catalogue(&catalogue);
        forget_others(job, keeper, &mut catalogue)?;
        job.report_catalogue(&catalogue);
        Ok(())
    }

    /// Removes expired backups. Failed removals are retried next time.
    pub(in crate::recovery::backup) fn apply_retention(
        &mut self,
        job: Job<'_>,
        keeper: &mut CatalogueKeeper,
        catalogue: &mut Catalogue,
    ) {
        self.has_failed_removal = false;
        // The archive (the stored Raft log) must be open to determine which backups it still needs.
        if job.status.archive(ArchiveState::is_closed) {
            return;
        }
        let mut removed = Vec::new();
        let cleared = if job.plan.is_append_only {
            find_pruned(job, catalogue, &mut removed)
        } else if let Some(keep) = removal_policy(job)
            && keep.removals(catalogue).count() > 0
        {
            self.remove_old(job, &mut keeper.files, keep, catalogue, &mut removed)
        } else {
            return;
        };
        if let Err(error) = cleared {
            log::warn!("cannot remove old backups yet: {error}");
            self.has_failed_removal = true;
        }
        let forget = |latest: &mut Catalogue| latest.forget_all(&removed);
        if !removed.is_empty()
            && let Err(error) = keeper.update(job, catalogue, forget)
        {
            log::warn!("the catalogue still names backups that are removed: {error}");
        }
    }

    /// Removes the expired backups, and adds the names to drop from the catalogue to `removed`.
    fn remove_old(
        &mut self,
        job: Job<'_>,
        files: &mut BackupInspector,
        keep: RetentionPolicy,
        catalogue: &Catalogue,
        removed: &mut Vec<String>,
    ) -> Result<(), BackupError> {
        let Some(newest) = catalogue.newest() else { return Ok(()) };
        let files = RefCell::new(files);
        let found = BackupFiles::confirmed(
            || catalogue.all_taken(),
            |backup| files.borrow_mut().inspect(job, backup),
            || self.has_newest(job, &mut files.borrow_mut(), newest),
        )?;
        let Some(RemovalPlan { missing, present, removals }) =
            found.and_then(|found| removal::plan(keep, catalogue, &found))
        else {
            return Ok(());
        };
        let (files, is_complete) = (files.into_inner(), missing.is_empty());
        *removed = missing;
        let removable =
            present.all_taken().filter_map(|backup| Some((removals.kind(&backup)?, backup)));
        for (removal, entry) in removable.take(removals.count()) {
            let entry = &*entry;
            let name = &entry.name;
            // The target may have changed since it was read, and a deletion cannot be undone.
            let is_stored = files.is_stored(job, entry)?;
            if anchors_diverged_timeline(job, entry, &present) {
                continue;
            }
            let archive = &job.status.archive;
            let is_needed = match removal {
                RemovalKind::Expired => archive.refuses_removal(name),
                // The archive's index still relies on the missing backups.
                RemovalKind::Redundant => {
                    job.plan.log.is_some() && (!is_complete || archive.refuses_redundant(name))
                }
            };
            if is_needed {
                continue;
            }
            if !is_stored {
                if !self.has_newest(job, files, newest)? {
                    return Ok(());
                }
                log::warn!("an old backup was modified, so it is not removed: {name}");
            } else if let Err(error) = job.target.backend.remove(name) {
                log::warn!("cannot remove an old backup yet: {error}");
                self.has_failed_removal = true;
                continue;
            }
            removed.push(name.clone());
        }
        Ok(())
    }

    /// Whether the target has the newest backup. If not, the next run retries the removal.
    fn has_newest(
        &mut self,
        job: Job<'_>,
        files: &mut BackupInspector,
        newest: &BackupRecord,
    ) -> Result<bool, BackupError> {
        let is_stored = files.is_stored(job, newest)?;
        self.has_failed_removal |= !is_stored;
        Ok(is_stored)
    }
}

/// Removes the expired backups of clusters that this one has replaced (see `replaced`).
fn remove_replaced(
    job: Job<'_>,
    keep: RetentionPolicy,
    catalogue: &Catalogue,
) -> Result<(), ArchiveError> {
    // Reading the timelines costs requests, so first check whether anything would expire even
    // if all other clusters had been replaced long ago. The empty list stands for the most
    // recently replaced cluster, which `removal::of_replaced` may protect.
    let replaced = vec![Vec::new(), catalogue.taken_by_others().cloned().collect()];
    let at_most = Succession { own: catalogue.taken().cloned().collect(), replaced };
    let old = removal::of_replaced(keep, &at_most, &BackupFiles::default());
    if old.is_empty() {
        return Ok(());
    }
    let (address, stop) = (&job.plan.address, job.stop);
    let unusable = |error: ConfigError| ArchiveError::Usage(error.to_string());
    let backend = address.open(BackendPurpose::Archive, stop).map_err(unusable)?;
    let store = ArchiveStore::new(address, job.plan.keys.clone(), stop).map_err(unusable)?;
    // The folded backups take no part. Fewer backups only make `keep` retain more, and the
    // others are unfolded as these go.
    let mut location = job.plan.location().folding();
    location.skipped = restore::closed_logs(&location, catalogue, stop);
    for log in old.iter().chain(catalogue.taken()).filter_map(|backup| backup.log.as_ref()) {
        location.skipped.remove(&log.timeline);
    }
    let timelines =
        TargetTimelines::read(&location.clone().knowing(Some(catalogue.clone())), stop)?;
    let succession = timelines.succession(catalogue.newest().map(|backup| backup.name.as_str()));
    drop(timelines);
    let mut expired = replaced::expired(&*backend, keep, &succession)?;
    expired.retain(|backup| backup.log.iter().all(|log| !location.skipped.contains(&log.timeline)));
    for name in replaced::remove_logs(&store, Some(&store), catalogue, &expired)? {
        store.edit().remove(&name)?;
        log::info!("removed an old backup of a replaced timeline: {name}");
    }
    Ok(())
}

/// Whether the backup is the last base of a diverged timeline (another history of the data),
/// whose archive may hold writes that this cluster does not have.
fn anchors_diverged_timeline(job: Job<'_>, backup: &BackupRecord, catalogue: &Catalogue) -> bool {
    let timeline = |backup: &BackupRecord| backup.log.as_ref().map(|log| log.timeline.clone());
    let Some(name) = timeline(backup) else { return false };
    let current = job.status.archive(ArchiveState::timeline);
    let mut backups = catalogue.taken().chain(catalogue.taken_by_others());
    current.is_some_and(|current| current != name)
        && !backups.any(|other| {
            other.sequence > backup.sequence && timeline(other).as_ref() == Some(&name)
        })
        && restore::may_be_ahead_of(
            &job.plan.location().folding(),
            &name,
            &job.host.position(),
            job.stop,
        )
}

/// Adds to `removed` the backups that `quorlite prune` or a rule at the target has removed.
fn find_pruned(
    job: Job<'_>,
    catalogue: &Catalogue,
    removed: &mut Vec<String>,
) -> Result<(), BackupError> {
    let Some(newest) = catalogue.newest() else { return Ok(()) };
    // Use one listing for all backups, since there are many if the target is never pruned.
    let Some(directory) = BackupDirectory::list(&*job.target.backend)? else { return Ok(()) };
    if !directory.shows(newest) {
        return Ok(());
    }
    // The lookups before a failure still count, or a long list might never get shorter.
    let mut outcome = Ok(());
    let Ok(files) = BackupFiles::read(catalogue.all_taken(), |backup| {
        let state = outcome.clone().and_then(|()| directory.by_name(backup));
        Ok::<_, Infallible>(
            state.map_err(|error| outcome = Err(error)).unwrap_or(FileState::Intact),
        )
    });
    let keep =
        job.status.retention().and_then(RetentionInForce::known).and_then(|known| known.keep);
    for (name, is_retired) in removal::pruned(keep, catalogue, &files) {
        if !(is_retired && job.status.archive.refuses_removal(&name)) {
            removed.push(name);
        }
    }
    Ok(outcome?)
}

/// Drops the records of other clusters' backups whose files are gone. Removes no file.
pub(in crate::recovery::backup) fn forget_others(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    catalogue: &mut Catalogue,
) -> Result<(), BackupError> {
    if catalogue.taken_by_others().next().is_none() || !is_target_visible(job, catalogue)? {
        return Ok(());
    }
    let directory = BackupDirectory::list_if_possible(&*job.target.backend);
    let files = BackupFiles::confirmed(
        || catalogue.taken_by_others(),
        |backup| Ok(directory.by_name(backup)?),
        || is_target_visible(job, catalogue),
    )?;
    let gone =
        files.map_or_default(|files| removal::forgettable(catalogue, &files, &job.host.replaced()));
    if gone.is_empty() {
        return Ok(());
    }
    keeper.update(job, catalogue, |latest| latest.others.retain(|backup| !gone.contains(backup)))
}

/// Whether the target has this cluster's newest backup. If the nodes keep the catalogue, the
/// newest two are required, because one may have been written to the mount point of a missing
/// disk.
fn is_target_visible(job: Job<'_>, catalogue: &Catalogue) -> Result<bool, BackupError> {
    let needed = if job.target.is_shared() { 1 } else { 2 };
    let mut shown = 0;
    for backup in catalogue.taken().rev().take(needed) {
        shown += usize::from(matches!(job.target.find(&backup.name)?, Found::Bytes(_)));
    }
    Ok(shown == needed)
}

/// Drops the record of a lost backup that a new one has replaced. Otherwise the next
/// verification of the archive would try to read it.
pub(in crate::recovery::backup) fn forget_lost(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    catalogue: &mut Catalogue,
    name: &str,
) {
    if job.target.find(name) == Ok(Found::Absent)
        && let Err(error) = keeper.update(job, catalogue, |latest| latest.forget(name))
    {
        log::warn!("the catalogue still names a backup that is lost: {error}");
    }
}
