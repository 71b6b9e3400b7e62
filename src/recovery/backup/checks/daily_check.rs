//! The daily check that a backup target still has every file needed to restore the points in time
//! that `keep` guarantees.
//!
//! These files are the full backups and the archive (the Raft log stored between them, here "the
//! log"). The time and result of the check are stored in the archive's index, so they survive a
//! restart and a change of leader. The check is a job of the core for full backups, so retention
//! cannot remove a backup meanwhile.
//!
//! | target | what is checked |
//! |---|---|
//! | a bucket | names, sizes and the service's checksums |
//! | a directory | all bytes of the log and of some backups; size and time of the others |
//! | a command with `list` | that each file exists |
//! | a target without a listing | that the newest backup exists; its log is downloaded |
//!
//! A loss raises the alarm, stops the heartbeat, and makes a full backup due. The alarm ends at the
//! next check, or already with that backup if the remaining files can restore every point in time.
//!
//! While the time span of `keep` reaches back before the cluster's first backup, the earlier
//! timelines (the histories of the clusters that used the target before) are checked too. This
//! needs a listing, and downloads their log once. A loss in an earlier timeline causes no backup.

use super::backup_check::BackupCheck;
use super::pin_check::check_pins;
use crate::common::os;
use crate::recovery::archive::LogCheck;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::jobs::job::Job;
use crate::recovery::backup::jobs::reconcile::CatalogueKeeper;
use crate::recovery::backup::jobs::stored_backups::BackupInspector;
use crate::recovery::core::backup_jobs::CheckFacts;
use crate::recovery::core::losses::{Examined, in_earlier_timeline, loss_of};
use crate::recovery::core::state::archive::ArchiveEvent;
use crate::recovery::core::state::{TargetEvent, archive_alarms};
use crate::recovery::restore::ArchiveError;
use crate::recovery::restore::format::catalogue::{BackupOutline, Catalogue};
use crate::recovery::restore::format::index::{ArchiveIndex, BaseBackup};
use crate::recovery::restore::format::loss::{ArchiveCheck, ArchiveLoss, EarlierLoss};
use crate::recovery::restore::reading::backup_files::{BackupFiles, FileState};

/// An hour less than a day, so that a slow or repeated check still ends within the day.
const CHECK_EVERY_MS: i64 = 23 * 3_600_000;

/// In a directory, this many of the newest backups are read in full, plus the one where the log
/// begins. Reading all of them would keep the disk busy if backups are hourly, so the others are
/// checked by size and time.
pub(super) const BACKUPS_READ_MAX: usize = 4;

/// Stands in for the last entry of a log whose last file is lost or cold. It is the largest integer
/// that all JSON readers represent exactly.
const UNKNOWN_END: u64 = (1 << 53) - 1;

#[derive(Debug, thiserror::Error)]
enum DailyCheckError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

pub(in crate::recovery::backup) fn check_facts(
    job: Job<'_>,
    keeper: &CatalogueKeeper,
    backups: &BackupCheck,
) -> CheckFacts {
    let (status, has_span) = (job.status, job.span().is_some());
    let is_worth_repeating = has_span && job.plan.log.is_some()
        || keeper.files.has_damaged()
        || status.read(|state| state.checks.check_failure.is_some())
        || status.archive(|log| log.has_missed_file || !log.losses().is_empty());
    if job.plan.log.is_none() {
        let (is_possible, is_due) = (!status.is_failing(), backups.is_backup_check_due(keeper));
        return CheckFacts { is_possible, is_due, is_worth_repeating };
    }
    let oldest = keeper.cached().and_then(|catalogue| catalogue.taken().next());
    let lost = status.lost();
    status.archive(|log| {
        let last = log.check().map(|check| check.unix_ms).or(oldest.map(|backup| backup.taken_at));
        let is_new = lost.is_some_and(|name| !log.has_lost(&name)) && !log.backups.has_failed;
        let suspects_loss = is_new || log.former_timeline.is_some();
        let is_due = last.is_some_and(is_old) || suspects_loss && has_span;
        CheckFacts {
            is_possible: !log.is_closed() && log.error.is_none(),
            is_due,
            is_worth_repeating,
        }
    })
}

/// Checks the target and passes the result to the archive, which makes a backup due if a file
/// is lost. Returns false if the check has failed.
pub(in crate::recovery::backup) fn check_target(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    backups: &mut BackupCheck,
) -> bool {
    let checked = match LogCheck::new(&job.status.archive, job.stop) {
        Some(mut check) => find_losses(job, keeper, &mut check).map(|result| {
            job.status.archive.report(ArchiveEvent::Checked(check.index.timeline, result));
            for message in job.status.archive(archive_alarms::new_losses) {
                log::error!("{message}");
            }
        }),
        None if job.plan.log.is_none() => backups.check_backups(job, keeper).map_err(Into::into),
        None => return true,
    };
    let failure = match checked {
        Ok(()) => {
            check_pins(job, keeper, None);
            None
        }
        Err(_) if job.stop.is_set() => None,
        Err(error) => {
            log::warn!("cannot check the files at {}: {error}", job.target.describe());
            Some(format!("the daily check has failed: {error}"))
        }
    };
    let has_run = failure.is_none();
    job.status.report(TargetEvent::DailyCheckEnded(failure));
    has_run
}

/// Examines the backups and the log files, and merges the result with the losses that are
/// already known.
fn find_losses(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    check: &mut LogCheck,
) -> Result<ArchiveCheck, DailyCheckError> {
    let (unix_ms, catalogue) = (os::unix_milliseconds(), keeper.load(job)?);
    let expired = check.read_expired()?;
    let (outlines, timeline) = (catalogue.outlines(), check.index.timeline.clone());
    let backups = outlines.iter().filter_map(|backup| {
        let (_, base) = backup.base.as_ref().filter(|base| *base.0 == timeline)?;
        Some((backup, base))
    });
    let backups: Vec<_> = backups.collect();
    let records = catalogue
        .all_taken()
        .filter(|backup| backup.log.as_ref().is_some_and(|log| log.timeline == timeline));
    let oldest =
        backups.iter().position(|(_, base)| base.entry() >= expired).unwrap_or(backups.len());
    let can_list = check.can_list()?;
    let (first, checks_all) = first_guaranteed(job, &backups, can_list);
    let start = first.max(oldest);
    let skipped = if checks_all { 0 } else { first };
    let mut positions = skipped..;
    let files = BackupFiles::read(records.skip(skipped), |backup| {
        let is_read = positions
            .next()
            .is_some_and(|at| at == start || at + BACKUPS_READ_MAX >= backups.len());
        let state = keeper.files.examine(job, backup, is_read)?;
        job.status.report_lookup(backup, state == FileState::Intact);
        Ok::<_, BackupError>(state)
    })?;
    let base = backups.get(start).map(|(_, base)| *base);
    let lost_log = base.map(|base| check.losses_after(base)).transpose()?.unwrap_or_default();
    let expired = check.read_expired()?;
    let (former, known) =
        job.status.archive(|log| (log.former_timeline.clone(), log.losses().to_vec()));
    let mut lost_timeline = None;
    if let Some((former, _)) = former.zip(job.span())
        && check.store.index_of_ended(&former)?.is_none()
    {
        lost_timeline = check.lost_timeline(&former)?;
    }
    let examined = Examined {
        backups: &backups[skipped..],
        files: &files,
        log_from: base.map(BaseBackup::entry),
        lost_log,
        lost_timeline,
        expired,
        archived: check.archived,
    };
    let losses = examined.losses(known);
    let mut earlier = Vec::new();
    if can_list
        && job.span().is_some()
        && !backups.iter().any(|(backup, _)| is_before_span(job, age_of(backup)))
    {
        earlier = check_earlier(job, &mut keeper.files, check, &catalogue)?;
        earlier.retain(|earlier| losses.iter().all(|loss| loss.file != earlier.loss.file));
    } else {
        check.forget_earlier();
    }
    Ok(ArchiveCheck { unix_ms, losses, earlier })
}

/// Whether something of this age is older than the time span of `keep`. Also true if `keep` has
/// no span.
fn is_before_span(job: Job<'_>, age_ms: i64) -> bool {
    job.span().is_none_or(|span| age_ms >= os::milliseconds(span))
}

/// Checks the earlier timelines, which hold the points in time before this timeline's first
/// backup.
fn check_earlier(
    job: Job<'_>,
    files: &mut BackupInspector,
    check: &LogCheck,
    catalogue: &Catalogue,
) -> Result<Vec<EarlierLoss>, DailyCheckError> {
    let (store, mut earlier_losses) = (&check.store, Vec::new());
    let mut known: Vec<_> = job.status.archive(|log| {
        log.earlier_losses()
            .iter()
            .map(|earlier| &earlier.loss)
            .chain(log.losses())
            .cloned()
            .collect()
    });
    let names = store.timelines()?;
    let earlier: Vec<_> = names.iter().take_while(|name| **name != check.index.timeline).collect();
    // Check the later timelines first, because their leaders may already have reported a loss.
    for timeline in earlier.into_iter().rev() {
        let (index, losses) = if let Some(index) = store.index_of_ended(timeline)? {
            let mut losses = check_timeline(job, files, check, catalogue, &index)?;
            // The timeline's cluster may still be running and removing expired files.
            let current = store.stored_index(timeline)?.unwrap_or_default();
            let is_base = |name: &str| current.bases.iter().any(|base| base.name == name);
            losses.retain(|loss| {
                if loss.is_backup { is_base(&loss.file) } else { loss.last > current.expired }
            });
            (index, losses)
        } else {
            // At an append-only target, a removed timeline stays in the list.
            let mut is_missed = !store.has_versions();
            for backup in catalogue.taken_by_others() {
                is_missed |= backup.log.as_ref().is_some_and(|log| log.timeline == *timeline)
                    && !is_before_span(job, age_of(&backup.outline()))
                    && store.has(&backup.name)?;
            }
            let loss = if is_missed { check.lost_timeline(timeline)? } else { None };
            (ArchiveIndex::default(), Vec::from_iter(loss))
        };
        known.extend(
            index.check.iter().flat_map(|check| &check.earlier).map(|earlier| earlier.loss.clone()),
        );
        earlier_losses.extend(in_earlier_timeline(timeline, &index, losses, &known));
    }
    Ok(earlier_losses)
}

/// Returns the losses of an earlier timeline within the time span of `keep`.
fn check_timeline(
    job: Job<'_>,
    files: &mut BackupInspector,
    check: &LogCheck,
    catalogue: &Catalogue,
    index: &ArchiveIndex,
) -> Result<Vec<ArchiveLoss>, DailyCheckError> {
    let record = |base: &BaseBackup| {
        catalogue.taken().chain(catalogue.taken_by_others()).find(|backup| backup.name == base.name)
    };
    let since = |time| os::unix_milliseconds().saturating_sub(time);
    let is_old = |base: &BaseBackup| {
        is_before_span(
            job,
            record(base).map_or(since(base.time), |backup| age_of(&backup.outline())),
        )
    };
    let bases = &index.bases[index.bases.iter().rposition(is_old).unwrap_or(0)..];
    let last =
        match index.file_count().checked_sub(1).map(|at| (at, check.store.summary(index, at))) {
            None => Some((0, None)),
            Some((at, Err(_))) if check.store.is_cold(index, at) => None,
            Some((_, read)) => read?.ok().map(|file| (file.last, file.time)),
        };
    // At an append-only target something else removes old files, so a missing last file may
    // simply have expired.
    let has_ended = last.and_then(|end| end.1).is_none_or(|at| is_before_span(job, since(at)));
    let mut losses = Vec::new();
    if job.plan.is_append_only && has_ended && bases.iter().all(is_old) {
        return Ok(losses);
    }
    for (at, base) in bases.iter().enumerate() {
        let is_read = at == 0 || at + BACKUPS_READ_MAX >= bases.len();
        let is_intact = match record(base) {
            Some(backup) => files.examine(job, backup, is_read)? == FileState::Intact,
            None => check.store.has(&base.name)?,
        };
        losses.extend((!is_intact).then(|| loss_of(base)));
    }
    if let Some(base) = bases.iter().find(|base| base.entry() >= index.expired) {
        losses.extend(check.earlier_losses(index, base, last.map_or(UNKNOWN_END, |end| end.0))?);
    }
    Ok(losses)
}

/// Returns the position of the backup from which the log is checked, and whether older backups
/// are checked too. If something other than this node removes old files, their absence is not a
/// loss.
fn first_guaranteed(
    job: Job<'_>,
    backups: &[(&BackupOutline, &BaseBackup)],
    can_list: bool,
) -> (usize, bool) {
    let newest = backups.len().saturating_sub(1);
    if !can_list {
        return (newest, false);
    }
    if job.keep().is_some() && !job.plan.is_append_only {
        return (0, true);
    }
    (
        backups.iter().rposition(|(backup, _)| is_before_span(job, age_of(backup))).unwrap_or(0),
        false,
    )
}

/// Whether a check made at `last` (Unix milliseconds) must be repeated. A time in the future comes
/// from a wrong clock, and counts as old.
pub(super) fn is_old(last: i64) -> bool {
    !(0..CHECK_EVERY_MS).contains(&os::unix_milliseconds().saturating_sub(last))
}

/// The age in milliseconds. The age counted by the leaders is preferred, because the clock may have
/// jumped.
fn age_of(backup: &BackupOutline) -> i64 {
    backup.age_ms.unwrap_or_else(|| os::unix_milliseconds().saturating_sub(backup.taken_at))
}
