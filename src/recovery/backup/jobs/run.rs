//! Runs one automatic backup, from checking for changes to removing old backups.
//!
//! The core orders this job on the leader. Each backup is recorded in the catalogue (the target's
//! list of backups) before and after its upload, so that a crash at any step can be cleaned up:
//!
//! | step | a crash before it completes leaves |
//! |---|---|
//! | stage the backup (copy and verify it) | a local file, which the next start or run removes |
//! | record it as begun | the same |
//! | upload it | a partial upload, which the next leader removes |
//! | record it as taken | a complete backup, which the next run records |
//! | remove old backups | old backups, which the next run removes |
//!
//! The catalogue is re-read before each change, because disks may be rotated, and another cluster
//! or leader may have added a backup.

use std::time::Instant;

use super::chain::ChainMeter;
use super::job::{Job, check_leads};
use super::reconcile::CatalogueKeeper;
use super::stage::{self, StagedBackup};
use super::stored_backups::record_findings;
use super::upload::UploadOrder;
use super::upload::check_target_space;
use super::upload::send;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::files::verdict::CopyVerdict;
use crate::recovery::backup::checks::restorable::check_not_replaced;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::removal::retention::BackupRemover;
use crate::recovery::backup::removal::retention::forget_lost;
use crate::recovery::backup::removal::retention::forget_others;
use crate::recovery::backup::settings::config::BackupCompression;
use crate::recovery::backup::shared::directory::check_no_foreign_file;
use crate::recovery::backup::target::Found;
use crate::recovery::core::backup_jobs::BackupOutcome;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::core::state::stored::StoredEvent;
use crate::recovery::restore::TimelineDivergence;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue};
use crate::recovery::source::{BackupSource, WatchedFile};

/// Takes the backups of one target.
#[derive(Default)]
pub(in crate::recovery::backup) struct BackupTaker {
    /// The content tag of this leader's last upload. Equal tags mean equal content.
    sent_tag: Option<String>,
    /// A backup that could not be sent yet.
    staged: Option<Box<StagedBackup>>,
    /// Whether the timetable has caused the present run.
    is_scheduled: bool,
    /// The diverged timelines that the present run's backup supersedes.
    claimed: Option<TimelineDivergence>,
    pub(super) remover: BackupRemover,
    pub(super) chain: ChainMeter,
}

/// Whether a target has backups of another cluster and none of this one.
enum ForeignBackups {
    Absent,
    Present,
    /// The target cannot determine whether it holds a backup.
    Unknown,
}

impl BackupTaker {
    /// Takes a backup, unless nothing has changed. After `quorlite backups claim`, `claimed` has the
    /// timelines that it supersedes.
    pub(in crate::recovery::backup) fn run(
        &mut self,
        job: Job<'_>,
        keeper: &mut CatalogueKeeper,
        is_scheduled: bool,
        claimed: Option<TimelineDivergence>,
    ) -> Result<BackupOutcome, BackupError> {
        (self.is_scheduled, self.claimed) = (is_scheduled, claimed);
        job.as_listed_work(|job| self.run_unlisted(job, keeper))
    }

    /// Forgets the last upload, because another leader may change the target.
    pub(super) fn forget(&mut self) {
        (self.sent_tag, self.staged) = (None, None);
    }

    fn run_unlisted(
        &mut self,
        job: Job<'_>,
        keeper: &mut CatalogueKeeper,
    ) -> Result<BackupOutcome, BackupError> {
        let mut catalogue = keeper.load(job)?;
        check_not_replaced(job, &catalogue)?;
        let outcome = self.run_with(job, keeper, &mut catalogue)?;
        if let Err(error) = forget_others(job, keeper, &mut catalogue) {
            log::warn!("the catalogue may name backups of others that are gone: {error}");
        }
        if let Err(error) = record_findings(job, keeper, &mut catalogue) {
            log::warn!("the catalogue may not say which backups are intact: {error}");
        }
        job.report_catalogue(&catalogue);
        Ok(outcome)
    }

    /// Performs the steps of one backup with the loaded `catalogue`, including retention.
    fn run_with(
        &mut self,
        job: Job<'_>,
        keeper: &mut CatalogueKeeper,
        catalogue: &mut Catalogue,
    ) -> Result<BackupOutcome, BackupError> {
        job.check_keys(catalogue)?;
        check_no_foreign_file(job.plan, job.target)?;
        // A backup of an empty database must not hide the last backup of a lost one.
        match foreign_backups(job, catalogue)? {
            ForeignBackups::Present if job.host.is_empty().map_err(BackupError::Node)? => {
                return Err(BackupError::EmptyDatabase { target: job.target.describe() });
            }
            ForeignBackups::Unknown if job.host.is_empty().map_err(BackupError::Node)? => {
                return Ok(BackupOutcome::Empty);
            }
            ForeignBackups::Present | ForeignBackups::Unknown | ForeignBackups::Absent => {}
        }
        stats::add(Stat::ProviderChecks, 1);
        release_backed_up_loads(job, catalogue);
        let tag = job.host.content_tag();
        // The log of a file holds the pages that were read, so no new backup must replace them.
        let is_needed = job.host.member().is_some() && !job.host.is_current()
            || self.claimed.is_some()
            || job.status.archive(ArchiveState::wants_backup)
            || self.is_scheduled && self.chain.is_chain_due(job, keeper, os::unix_milliseconds());
        let current = catalogue.newest().filter(|newest| !is_needed && newest.tag == tag);
        if let Some(newest) = current.cloned()
            && keeper.files.is_usable(job, &newest)?
        {
            let is_counted = self.count_newest_as_scheduled(job, keeper, catalogue)?;
            if is_counted || self.remover.must_retry() || job.plan.is_append_only {
                self.remover.apply_retention(job, keeper, catalogue);
            }
            return Ok(self.skip(job, catalogue, &tag));
        }
        let content = job.snapshot(job.plan.log.as_ref().map(|log| log.number))?;
        let began = Instant::now();
        // Remove expired backups first, so that they do not make the disk space check fail.
        self.remover.apply_retention(job, keeper, catalogue);
        let mut staged = self.staged(job, content, catalogue)?;
        if !is_needed && is_duplicate(job, keeper, &staged.backup, catalogue)? {
            if self.count_newest_as_scheduled(job, keeper, catalogue)? {
                self.remover.apply_retention(job, keeper, catalogue);
            }
            self.sent_tag = Some(staged.backup.tag.clone());
            return Ok(self.skip(job, catalogue, &staged.backup.tag));
        }
        let order = UploadOrder {
            is_scheduled: self.is_scheduled,
            claimed: self.claimed.as_ref(),
            has_sent: self.sent_tag.is_some(),
        };
        let sent = send(job, keeper, &mut staged, catalogue, order);
        if sent.is_err()
            && staged.can_resend()
            && job.host.file().is_none_or(WatchedFile::may_keep_copy)
        {
            self.staged = Some(Box::new(staged));
        }
        let entry = sent?;
        self.sent_tag = Some(entry.tag.clone());
        stats::add(Stat::UploadsOk, 1);
        stats::add(Stat::UploadBytes, entry.file.stored_bytes);
        let place = job.target.describe();
        let (name, stored_bytes, spent) = (&entry.name, entry.file.stored_bytes, began.elapsed());
        let time = crate::common::duration::print(spent);
        log::info!("completed auto upload of {name} ({stored_bytes} bytes) to {place} in {time}");
        if let Some(lost) = job.status.lost() {
            forget_lost(job, keeper, catalogue, &lost);
        }
        job.status.report(StoredEvent::Added(Box::new(entry), spent));
        crate::recovery::restore::remove_new_target_marker(&job.plan.address);
        self.remover.apply_retention(job, keeper, catalogue);
        Ok(BackupOutcome::Taken)
    }

    /// In a scheduled run, lets an unscheduled backup of the same data count as the scheduled one.
    /// Returns whether it did.
    fn count_newest_as_scheduled(
        &mut self,
        job: Job<'_>,
        keeper: &mut CatalogueKeeper,
        catalogue: &mut Catalogue,
    ) -> Result<bool, BackupError> {
        let serves =
            self.is_scheduled && catalogue.newest().is_some_and(|newest| newest.turn.is_extra);
        if serves {
            keeper.update(job, catalogue, |latest| {
                latest.count_newest_as_scheduled(os::unix_milliseconds());
            })?;
        }
        Ok(serves)
    }

    /// Records that the upload was skipped because the newest backup is current.
    fn skip(&mut self, job: Job<'_>, catalogue: &Catalogue, tag: &str) -> BackupOutcome {
        let is_own = self.sent_tag.as_deref() == Some(tag);
        stats::add(if is_own { Stat::UploadsSkipped } else { Stat::UploadsSkippedId }, 1);
        self.staged = None;
        job.status.report_unchanged(catalogue);
        BackupOutcome::Unchanged
    }

    /// Stages the content. To limit disk wear, reuses the file of a failed attempt if it is still
    /// current.
    fn staged(
        &mut self,
        job: Job<'_>,
        content: BackupSource,
        catalogue: &Catalogue,
    ) -> Result<StagedBackup, BackupError> {
        let data_dir = &job.target.context.folder;
        // If the disk has filled up since, free the space for the node.
        let has_space =
            os::free_bytes(data_dir).is_ok_and(|free| free >= job.plan.min_free.bytes());
        let reusable =
            self.staged.take().filter(|staged| has_space && staged.backup.tag == content.tag());
        if let Some(staged) = reusable {
            return Ok(*staged);
        }
        let is_exact = job.plan.compression == BackupCompression::None && !job.plan.vacuum;
        let bytes = content.bytes();
        check_target_space(job, catalogue, is_exact.then_some(bytes), bytes)?;
        stage::stage(content, job, data_dir)
            .inspect(|_| stats::add(Stat::ProviderCopies, 1))
            .inspect_err(|_| stats::add(Stat::ProviderCopiesFailed, 1))
    }
}

/// An earlier leader may have backed up a load whose state this node still holds. That state must
/// not become the newest backup.
fn release_backed_up_loads(job: Job<'_>, catalogue: &Catalogue) {
    if let (Some(member), Some(log), Some(newest)) =
        (job.host.member(), &job.plan.log, catalogue.newest())
    {
        member.release_loaded(log.number, newest.index);
    }
}

fn foreign_backups(job: Job<'_>, catalogue: &Catalogue) -> Result<ForeignBackups, BackupError> {
    if catalogue.newest().is_some() {
        return Ok(ForeignBackups::Absent);
    }
    for other in catalogue.others.iter().rev() {
        if job.target.find(&other.name)? != Found::Absent {
            // A database that was restored from that backup continues it, even if it is empty.
            let is_own =
                job.host.position().verdict_on(&other.data_version()) == CopyVerdict::Ancestor;
            return Ok(if is_own { ForeignBackups::Absent } else { ForeignBackups::Present });
        }
    }
    if job.plan.timestamp {
        return Ok(ForeignBackups::Absent);
    }
    // Backups written by rqlite have no catalogue.
    let name = job.target.name();
    Ok(match job.target.find(name)? {
        Found::Bytes(_) => ForeignBackups::Present,
        Found::Absent => ForeignBackups::Absent,
        Found::Unknown if job.target.fetch(name).is_some() => ForeignBackups::Present,
        Found::Unknown => ForeignBackups::Unknown,
    })
}

/// Whether the staged backup equals the newest stored one, as after an `UPDATE` of no rows. If
/// so, updates the stored tag, so that a duplicate does not push an older backup out of
/// retention.
fn is_duplicate(
    job: Job<'_>,
    keeper: &mut CatalogueKeeper,
    new: &BackupRecord,
    catalogue: &mut Catalogue,
) -> Result<bool, BackupError> {
    let same = catalogue.newest().filter(|newest| {
        new.file.sha256.is_some()
            && newest.file.sha256 == new.file.sha256
            && newest.packed == new.packed
    });
    let Some(same) = same.cloned() else { return Ok(false) };
    if !keeper.files.is_usable(job, &same)? {
        return Ok(false);
    }
    check_leads(&**job.host, keeper.term())?;
    keeper.update(job, catalogue, |latest| latest.confirm(&new.tag, &new.lineage))?;
    Ok(true)
}
