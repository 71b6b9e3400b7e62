//! Runs one automatic backup, from checking for changes to removing old backups.
//!
//! The target's `backup` thread calls `BackupRunner::run` on the leader. Each backup is recorded in
//! the catalogue (the target's list of backups) before and after its upload, so that a crash at any
//! step can be cleaned up:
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

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::config::{BackupCompression, BackupPlan};
use super::error::BackupError;
use super::shared::directory::check_no_foreign_file;
use super::stage::{self, StagedBackup};
use super::target::{BackupTarget, Found};
use super::target_status::TargetStatus;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::common::util::stop::Stop;
use crate::engine::files::verdict::CopyVerdict;
use crate::recovery::backends::BackendError;
use crate::recovery::backends::facts::TargetFacts;
use crate::recovery::core::backup_jobs::BackupOutcome;
use crate::recovery::core::timetable::civil;
use crate::recovery::restore::TimelineDivergence;
use crate::recovery::restore::catalogue::{BackupRecord, Catalogue};
use crate::recovery::source::{BackupSource, ClusterMember, NotLeading, Source};

/// Takes backups, and caches the state of the target while this node leads.
pub(in crate::recovery) struct BackupRunner {
    pub(super) plan: BackupPlan,
    pub(super) target: BackupTarget,
    pub(super) host: Arc<dyn Source>,
    pub(super) stop: Stop,
    pub(super) status: TargetStatus,
    /// The catalogue as last read or saved, for targets that cannot return it.
    pub(super) cached_catalogue: Option<Catalogue>,
    /// The files that were read because their version had changed, by name. An entry is dropped
    /// once the catalogue has the new version.
    pub(super) compared: BTreeMap<String, ComparedFile>,
    /// The term in which leadership was confirmed at the start of this run.
    pub(super) term: u64,
    /// The content tag of this process's last upload. Equal tags mean equal content.
    pub(super) sent_tag: Option<String>,
    /// Whether an expired backup could not be removed, for example because a verification was
    /// reading it.
    pub(super) has_failed_removal: bool,
    /// A backup that could not be sent yet.
    pub(super) staged: Option<StagedBackup>,
    /// When `chain` last measured the size of the database, and the result.
    pub(super) measured: Cell<Option<(Instant, Option<u64>)>>,
    /// Whether the timetable caused this run. Otherwise its backup is *extra*, and does not count
    /// towards the retention limits.
    pub(super) is_scheduled: bool,
    /// The diverged timelines that this run's backup supersedes, after `quorlite backups claim`.
    pub(super) claimed: Option<TimelineDivergence>,
    /// The backups that the daily check found damaged, at a target without an archive.
    pub(super) damaged: Vec<BackupRecord>,
    /// Stores the time of that daily check in the data directory.
    pub(super) check_record: TargetFacts,
    /// Whether the present job must pass `check_not_replaced`.
    pub(super) defers_to_takeover: bool,
}

/// The result of reading a backup whose version differs from its record; see `stored_backups`.
pub(super) struct ComparedFile {
    pub(super) version: String,
    pub(super) sha256: String,
}

/// Whether a target has backups of another cluster and none of this one.
enum ForeignBackups {
    Absent,
    Present,
    /// The target cannot determine whether it holds a backup.
    Unknown,
}

impl BackupRunner {
    pub(in crate::recovery) fn new(
        plan: BackupPlan,
        target: BackupTarget,
        host: Arc<dyn Source>,
        status: TargetStatus,
    ) -> Self {
        let stop = target.context.stop.clone();
        let (cached_catalogue, compared, sent_tag, staged) = (None, BTreeMap::new(), None, None);
        Self {
            check_record: TargetFacts::for_backend(
                &target.context.folder,
                "check of ",
                &*target.backend,
            ),
            plan,
            target,
            host,
            stop,
            status,
            cached_catalogue,
            compared,
            term: 0,
            measured: Cell::default(),
            sent_tag,
            has_failed_removal: false,
            staged,
            is_scheduled: true,
            claimed: None,
            defers_to_takeover: true,
            damaged: Vec::new(),
        }
    }

    /// See [`Source::snapshot`].
    pub(super) fn snapshot(&self, archive: Option<usize>) -> Result<BackupSource, BackupError> {
        Arc::clone(&self.host).snapshot(archive).map_err(BackupError::Node)
    }

    /// Takes a backup, unless nothing has changed.
    pub(super) fn run(&mut self) -> Result<BackupOutcome, BackupError> {
        self.as_listed_work(Self::run_unlisted)
    }

    /// Runs `backup` while it is shown in the node's list of running work, where a user can kill
    /// it.
    pub(super) fn as_listed_work(
        &mut self,
        backup: impl FnOnce(&mut Self) -> Result<BackupOutcome, BackupError>,
    ) -> Result<BackupOutcome, BackupError> {
        let Some(work) = self.host.member().and_then(ClusterMember::begin_work) else {
            return backup(self);
        };
        let kill = self.stop.child();
        let stop = std::mem::replace(&mut self.stop, kill.clone());
        work.facts().detail = self.target.describe();
        work.facts().waker = Some(Box::new(move |_| kill.set()));
        let outcome = backup(self);
        self.stop = stop;
        outcome.map_err(|error| work.refusal().map_or(error, BackupError::Node))
    }

    fn run_unlisted(&mut self) -> Result<BackupOutcome, BackupError> {
        let mut catalogue = self.load()?;
        self.check_not_replaced(&catalogue)?;
        let outcome = self.run_with(&mut catalogue)?;
        if let Err(error) = self.forget_others(&mut catalogue) {
            log::warn!("the catalogue may name backups of others that are gone: {error}");
        }
        if let Err(error) = self.record_findings(&mut catalogue) {
            log::warn!("the catalogue may not say which backups are intact: {error}");
        }
        self.status.record_catalogue(&catalogue);
        Ok(outcome)
    }

    /// Performs the steps of one backup with the loaded `catalogue`, including retention.
    fn run_with(&mut self, catalogue: &mut Catalogue) -> Result<BackupOutcome, BackupError> {
        self.check_keys(catalogue)?;
        check_no_foreign_file(&self.plan, &self.target)?;
        // A backup of an empty database must not hide the last backup of a lost one.
        match self.foreign_backups(catalogue)? {
            ForeignBackups::Present if self.host.is_empty().map_err(BackupError::Node)? => {
                return Err(BackupError::EmptyDatabase { target: self.target.describe() });
            }
            ForeignBackups::Unknown if self.host.is_empty().map_err(BackupError::Node)? => {
                return Ok(BackupOutcome::Empty);
            }
            ForeignBackups::Present | ForeignBackups::Unknown | ForeignBackups::Absent => {}
        }
        stats::add(Stat::ProviderChecks, 1);
        let tag = self.host.content_tag();
        // The log of a file holds the pages that were read, so no new backup must replace them.
        let is_needed = self.host.member().is_some() && !self.host.is_current()
            || self.claimed.is_some()
            || self.status.archive(|log| log.wants_backup())
            || self.is_scheduled && self.is_chain_due(os::unix_milliseconds());
        let current = catalogue.newest().filter(|newest| !is_needed && newest.tag == tag);
        if let Some(newest) = current.cloned()
            && self.is_usable(&newest)?
        {
            let is_counted = self.count_newest_as_scheduled(catalogue)?;
            if is_counted || self.has_failed_removal || self.plan.is_append_only {
                self.apply_retention(catalogue);
            }
            return Ok(self.skip(catalogue, &tag));
        }
        let content = self.snapshot(self.plan.log.as_ref().map(|log| log.number))?;
        let began = Instant::now();
        // Remove expired backups first, so that they do not make the disk space check fail.
        self.apply_retention(catalogue);
        let mut staged = self.staged(content, catalogue)?;
        if !is_needed && self.is_duplicate(&staged.backup, catalogue)? {
            if self.count_newest_as_scheduled(catalogue)? {
                self.apply_retention(catalogue);
            }
            self.sent_tag = Some(staged.backup.tag.clone());
            return Ok(self.skip(catalogue, &staged.backup.tag));
        }
        let sent = self.send(&mut staged, catalogue);
        if sent.is_err() && staged.can_resend() {
            self.staged = Some(staged);
        }
        let entry = sent?;
        self.sent_tag = Some(entry.tag.clone());
        stats::add(Stat::UploadsOk, 1);
        stats::add(Stat::UploadBytes, entry.stored_bytes);
        let place = self.target.describe();
        let (BackupRecord { name, stored_bytes, .. }, spent) = (&entry, began.elapsed());
        let time = crate::common::duration::print(spent);
        log::info!("completed auto upload of {name} ({stored_bytes} bytes) to {place} in {time}");
        if let Some(lost) = self.status.lost() {
            self.forget_lost(catalogue, &lost);
        }
        self.status.record_backup(&entry, spent);
        crate::recovery::restore::remove_new_target_marker(&self.plan.address);
        self.apply_retention(catalogue);
        Ok(BackupOutcome::Taken)
    }

    /// In a scheduled run, lets an unscheduled backup of the same data count as the scheduled one.
    /// Returns whether it did.
    fn count_newest_as_scheduled(
        &mut self,
        catalogue: &mut Catalogue,
    ) -> Result<bool, BackupError> {
        let serves = self.is_scheduled && catalogue.newest().is_some_and(|newest| newest.is_extra);
        if serves {
            self.update(catalogue, |latest| {
                latest.count_newest_as_scheduled(os::unix_milliseconds());
            })?;
        }
        Ok(serves)
    }

    /// Records that the upload was skipped because the newest backup is current.
    fn skip(&mut self, catalogue: &Catalogue, tag: &str) -> BackupOutcome {
        let is_own = self.sent_tag.as_deref() == Some(tag);
        stats::add(if is_own { Stat::UploadsSkipped } else { Stat::UploadsSkippedId }, 1);
        self.staged = None;
        self.status.record_unchanged(catalogue);
        BackupOutcome::Unchanged
    }

    fn foreign_backups(&mut self, catalogue: &Catalogue) -> Result<ForeignBackups, BackupError> {
        if catalogue.newest().is_some() {
            return Ok(ForeignBackups::Absent);
        }
        for other in catalogue.others.iter().rev() {
            if self.target.find(&other.name)? != Found::Absent {
                // A database that was restored from that backup continues it, even if it is empty.
                let is_own =
                    self.host.position().verdict_on(&other.data_version()) == CopyVerdict::Ancestor;
                return Ok(if is_own { ForeignBackups::Absent } else { ForeignBackups::Present });
            }
        }
        if self.plan.timestamp {
            return Ok(ForeignBackups::Absent);
        }
        // Backups written by rqlite have no catalogue.
        let name = self.target.name();
        Ok(match self.target.find(name)? {
            Found::Bytes(_) => ForeignBackups::Present,
            Found::Absent => ForeignBackups::Absent,
            Found::Unknown if self.target.fetch(name).is_some() => ForeignBackups::Present,
            Found::Unknown => ForeignBackups::Unknown,
        })
    }

    /// Stages the content. To limit disk wear, reuses the file of a failed attempt if it is still
    /// current.
    fn staged(
        &mut self,
        content: BackupSource,
        catalogue: &Catalogue,
    ) -> Result<StagedBackup, BackupError> {
        let data_dir = &self.target.context.folder;
        // If the disk has filled up since, free the space for the node.
        let has_space =
            os::free_bytes(data_dir).is_ok_and(|free| free >= self.plan.min_free.bytes());
        let reusable =
            self.staged.take().filter(|staged| has_space && staged.backup.tag == content.tag());
        if let Some(staged) = reusable {
            return Ok(staged);
        }
        let is_exact = self.plan.compression == BackupCompression::None && !self.plan.vacuum;
        let bytes = content.bytes();
        self.check_target_space(catalogue, is_exact.then_some(bytes), bytes)?;
        stage::stage(content, &self.plan, data_dir, &self.stop)
            .inspect(|_| stats::add(Stat::ProviderCopies, 1))
            .inspect_err(|_| stats::add(Stat::ProviderCopiesFailed, 1))
    }

    /// Whether the staged backup equals the newest stored one, as after an `UPDATE` of no rows. If
    /// so, updates the stored tag, so that a duplicate does not push an older backup out of
    /// retention.
    fn is_duplicate(
        &mut self,
        new: &BackupRecord,
        catalogue: &mut Catalogue,
    ) -> Result<bool, BackupError> {
        let same = catalogue.newest().filter(|newest| {
            new.sha256.is_some() && newest.sha256 == new.sha256 && newest.packed == new.packed
        });
        let Some(same) = same.cloned() else { return Ok(false) };
        if !self.is_usable(&same)? {
            return Ok(false);
        }
        check_leads(&*self.host, self.term)?;
        self.update(catalogue, |latest| latest.confirm(&new.tag, &new.lineage))?;
        Ok(true)
    }
}

/// Fails unless this node still leads in `term`. Another leader may have taken a newer backup.
pub(super) fn check_leads(host: &dyn Source, term: u64) -> Result<(), NotLeading> {
    if host.confirm_lead()? == term { Ok(()) } else { Err(NotLeading::Interrupted) }
}

/// [`check_leads`] with the error type that a backend expects for the precondition of a write.
pub(super) fn may_replace(host: &dyn Source, term: u64) -> Result<(), BackendError> {
    check_leads(host, term).map_err(|error| BackendError::Changed(error.to_string()))
}

/// Formats rqlite's timestamp prefix: `YYYYMMDDHHMMSS`, in UTC.
pub(super) fn stamp(unix_milliseconds: i64) -> String {
    civil(unix_milliseconds).unwrap_or_default().strftime("%Y%m%d%H%M%S").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_prefix_has_the_format_of_rqlite() {
        assert_eq!(stamp(0), "19700101000000");
        assert_eq!(stamp(1_795_266_245_999), "20261121130405");
    }
}
