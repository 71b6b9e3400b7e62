//! What is known about the archive (the log between the backups) at a target. It decides whether a
//! backup is due for the log's sake, and whether retention may delete one.
//!
//! Terms used here:
//!
//! * The *catalogue* lists all backups at the target. The *index* lists the backups and log files
//!   of one *timeline*, which is one cluster's sequence of entries.
//! * A *break* is a load (which replaced the database) or a gap. The log cannot be replayed across
//!   it.
//! * *Verification* checks that a backup plus the log reproduces the next backup.
//! * The *daily check* looks for files that the target has lost.

use std::sync::Arc;
use std::time::Duration;

use super::AttemptEvent;
use super::stored::{CatalogueSummary, StoredBackups};
use crate::recovery::restore::format::index::{ArchiveIndex, BaseBackup, ReplayCheck};
use crate::recovery::restore::format::loss::{ArchiveCheck, ArchiveLoss, EarlierLoss};
use crate::recovery::restore::reading::store::ArchiveDamage;

/// How long the log counts as intact after a daily check. Checks are 23 hours apart, so the next
/// one has two hours to finish.
const CHECK_VALID: Duration = Duration::from_hours(25);

/// After this many entries, a scheduled backup is taken even if they changed nothing.
const ENTRIES_WITHOUT_BACKUP_MAX: u64 = 10_000;

#[derive(Clone, Default)]
pub(crate) struct ArchiveState {
    pub(super) rules: ArchiveRules,
    /// The index as it is stored at the target. `None` unless this node writes the archive.
    pub(crate) index: Option<Arc<ArchiveIndex>>,
    pub(crate) progress: UploadProgress,
    /// Since when entries have been waiting for their upload, or the target has not responded.
    behind_since: Option<Duration>,
    pub(crate) backups: BackupsForLog,
    /// The entry of the newest backup that retention has begun to delete together with its log.
    pub(crate) retired: u64,
    /// Later backups in the index that retention has begun to delete. Their log is kept.
    redundant: Vec<String>,
    /// A backup has disappeared, and nothing has checked yet that the index still exists.
    pub(crate) needs_index_check: bool,
    /// A sync has found a log file missing, and no check has run since.
    pub(crate) has_missed_file: bool,
    /// The timeline and the last entry of the newest log file that was found in cold storage.
    cold_log: Option<(String, u64)>,
    /// Set while the user declares that the target is new, emptied or swapped.
    pub(crate) acceptance: Option<Acceptance>,
    /// Whether `acceptance` has made the archive begin a new timeline.
    pub(crate) has_started_over: bool,
    pub(crate) phase: SourcePhase,
    /// Why the leader's last round of archiving failed, if it did.
    pub(crate) error: Option<String>,
    /// The reason why the last verification could not run.
    pub(crate) verification_error: Option<String>,
    /// The result of this leader's last daily check, with the name of its timeline.
    pub(crate) new_check: Option<Arc<(String, ArchiveCheck)>>,
    /// The timeline that this leader could not continue. It is cleared once a check has looked for
    /// it.
    pub(crate) former_timeline: Option<String>,
    /// The id of the disk that holds the open archive.
    pub(crate) disk: Option<String>,
}

/// What does not change while a target runs.
#[derive(Clone, Copy, Default)]
pub(crate) struct ArchiveRules {
    /// Whether this node verifies each new backup. That needs the key of an encrypted log.
    pub(crate) verifies: bool,
    /// A longer lag than this raises the alarm.
    pub(crate) lag_max: Duration,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct UploadProgress {
    /// The last entry in the archive.
    pub(crate) archived: u64,
    /// The source's applied entry at the last check.
    pub(crate) applied: u64,
    /// The number after that of the last small log file. The stored index may be behind this.
    pub(crate) small_files_end: u32,
}

/// The part of the state of the full backups on which the archive depends.
#[derive(Clone, Default)]
pub(crate) struct BackupsForLog {
    pub(crate) summary: Arc<CatalogueSummary>,
    pub(crate) is_running: bool,
    /// Whether the last one has failed, or the running one waits for the end of an outage. A
    /// shutdown waits for neither.
    pub(crate) has_failed: bool,
    /// The name of a backup that was the newest when it was found in cold storage.
    cold: Option<String>,
}

/// The user's declaration that the target is available, although the cluster's index is missing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Acceptance {
    /// Implied by `backups add` of a directory. It does not abandon a timeline that the directory
    /// still lists.
    Implied,
    /// Stated with `backups accept`.
    Stated,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SourcePhase {
    #[default]
    Running,
    /// The source has received the signal to stop.
    Stopping,
    /// It is a stopping leader, and waits for the archive to catch up.
    Draining,
}

/// Something that has happened to the archive. An `Option<String>` is an error message.
pub(crate) enum ArchiveEvent {
    /// `former` is the timeline that was on that disk before.
    Opened {
        former: Option<String>,
        disk: Option<String>,
    },
    /// The index is `None` unless this node writes the archive.
    Progressed(Option<Arc<ArchiveIndex>>, UploadProgress),
    /// All entries that were applied at this time have been uploaded.
    CaughtUp(Duration),
    /// A follower has learned that the leader has archived this entry.
    LeaderReached(u64),
    RoundEnded(Option<String>),
    /// This node is a follower, so the results of its time as the leader are outdated.
    Following,
    /// A stopping leader wants the log and any missing backup to be retried without a pause.
    RetryRequested,
    VerificationEnded(Option<String>),
    IndexDoubted,
    IndexConfirmed,
    LogFileMissed,
    /// The result of a daily check of the timeline with this name.
    Checked(String, ArchiveCheck),
    ColdLogChecked(Option<(String, u64)>),
    /// Retention wants to delete this backup with its log. See [`ArchiveState::must_keep`].
    Expiring(String),
    /// Retention wants to delete this backup and keep its log. See [`ArchiveState::can_rebuild`].
    Thinning(String),
    /// `None` ends the acceptance.
    Accepted(Option<Acceptance>),
    StartedOver,
    /// The user has been told of the new timeline.
    StartOverShown,
    Entered(SourcePhase),
}

impl ArchiveState {
    pub(crate) fn new(rules: ArchiveRules) -> Self {
        Self { rules, ..Self::default() }
    }

    pub(super) fn apply(&mut self, event: ArchiveEvent, now: Duration) {
        match event {
            ArchiveEvent::Opened { former, disk } => {
                if former.is_some() || self.disk != disk {
                    (self.former_timeline, self.disk) = (former, disk);
                }
            }
            ArchiveEvent::Progressed(index, progress) => {
                if index.is_none() {
                    self.retired = 0;
                }
                let is_behind = progress.archived < progress.applied;
                self.behind_since = is_behind.then_some(self.behind_since.unwrap_or(now));
                (self.index, self.progress) = (index, progress);
            }
            ArchiveEvent::CaughtUp(time) => self.behind_since = self.behind_since.map(|_| time),
            ArchiveEvent::LeaderReached(archived) => {
                if std::mem::replace(&mut self.progress.archived, archived) != archived {
                    self.behind_since = None;
                }
            }
            ArchiveEvent::RoundEnded(error) => self.error = error,
            ArchiveEvent::Following => (self.error, self.new_check) = (None, None),
            ArchiveEvent::RetryRequested => (self.error, self.backups.has_failed) = (None, false),
            ArchiveEvent::VerificationEnded(error) => self.verification_error = error,
            ArchiveEvent::IndexDoubted => self.needs_index_check = true,
            ArchiveEvent::IndexConfirmed => self.needs_index_check = false,
            ArchiveEvent::LogFileMissed => self.has_missed_file = true,
            ArchiveEvent::Checked(timeline, check) => {
                self.new_check = Some(Arc::new((timeline, check)));
                (self.former_timeline, self.has_missed_file) = (None, false);
            }
            ArchiveEvent::ColdLogChecked(cold) => self.cold_log = cold,
            ArchiveEvent::Expiring(name) => self.retire(&name),
            ArchiveEvent::Thinning(name) => {
                if let Some(index) = self.index.as_ref().filter(|_| self.can_rebuild(&name)) {
                    let is_listed = |old: &String| index.bases.iter().any(|base| base.name == *old);
                    self.redundant.retain(|old| *old != name && is_listed(old));
                    self.redundant.push(name);
                }
            }
            ArchiveEvent::Accepted(acceptance) => {
                self.acceptance = acceptance;
                self.has_started_over &= acceptance.is_some();
            }
            ArchiveEvent::StartedOver => self.has_started_over = true,
            ArchiveEvent::StartOverShown => self.has_started_over = false,
            ArchiveEvent::Entered(phase) => self.phase = phase,
        }
    }

    pub(super) fn follow_backups(&mut self, stored: &StoredBackups) {
        self.backups.summary = Arc::clone(&stored.summary);
        self.backups.cold = stored.unusable_cold();
    }

    pub(super) fn follow_attempt(&mut self, event: &AttemptEvent) {
        let backups = &mut self.backups;
        match event {
            AttemptEvent::Began(_) => backups.is_running = true,
            AttemptEvent::Ended => backups.is_running = false,
            AttemptEvent::Succeeded | AttemptEvent::Resumed => backups.has_failed = false,
            AttemptEvent::Failed(_) | AttemptEvent::Stalled { .. } => backups.has_failed = true,
            AttemptEvent::Announced(_) => {}
        }
    }

    /// Whether `Progressed` with the present index and this progress would change nothing.
    pub(crate) fn has_progress(&self, progress: UploadProgress) -> bool {
        self.progress == progress
            && self.behind_since.is_some() == (progress.archived < progress.applied)
    }

    fn retire(&mut self, name: &str) {
        let Some(index) = self.index.as_ref().filter(|_| !self.must_keep(name)) else { return };
        let mut own = self.bases().filter(|(timeline, _)| **timeline == index.timeline);
        let entry = own.find(|(_, base)| base.name == name).map_or(0, |(_, base)| base.entry());
        self.retired = self.retired.max(entry);
    }

    /// Whether this is the newest backup in the index, which restores and the next verification
    /// need.
    pub(crate) fn must_keep(&self, name: &str) -> bool {
        let newest = self.index.as_ref().and_then(|index| index.bases.last());
        newest.is_some_and(|newest| newest.name == name)
    }

    /// Whether the log can reproduce this backup from an earlier one.
    pub(crate) fn can_rebuild(&self, name: &str) -> bool {
        self.index.as_ref().is_some_and(|index| index.is_redundant(name, self.progress.archived))
    }

    /// The backups in the catalogue with their timelines, oldest first.
    fn bases(&self) -> std::slice::Iter<'_, (Arc<String>, BaseBackup)> {
        self.backups.summary.bases.as_deref().unwrap_or_default().iter()
    }

    pub(crate) fn lag(&self, now: Duration) -> Duration {
        self.behind_since.map_or_default(|behind_at| now.saturating_sub(behind_at))
    }

    /// The time since the log and a verified backup from `taken_at` could last restore the current
    /// database. If the daily check is overdue, this is the time since the last check.
    pub(crate) fn verified_age(
        &self,
        taken_at: i64,
        unix_ms: i64,
        now: Duration,
    ) -> Option<Duration> {
        let age = |at| u64::try_from(unix_ms.saturating_sub(at)).ok();
        let times = [self.check().map_or(0, |check| check.unix_ms), taken_at];
        let age = Duration::from_millis(times.into_iter().filter_map(age).min()?);
        self.timeline()?;
        let lag = self.lag(now);
        Some(if age <= CHECK_VALID && self.can_restore(0) { lag } else { age.max(lag) })
    }

    /// The catalogue's backups of a timeline, if the catalogue is known.
    pub(crate) fn backups_of(&self, timeline: &str) -> Option<Vec<BaseBackup>> {
        let backups =
            self.backups.summary.bases.as_ref()?.iter().filter(|(name, _)| **name == timeline);
        Some(backups.map(|(_, base)| base.clone()).collect())
    }

    /// Whether the index lists this backup, and retention has not begun to delete it.
    pub(crate) fn lists(&self, base: &BaseBackup) -> bool {
        let is_same = |backup: &BaseBackup| backup.name == base.name && backup.start == base.start;
        self.index.iter().flat_map(|index| &index.bases).any(is_same)
            && base.entry() > self.retired
            && !self.redundant.contains(&base.name)
    }

    /// The uncompressed size of the whole log so far, plus a fixed cost in bytes for each file.
    pub(crate) fn log_cost(&self) -> Option<u64> {
        self.index.as_ref()?.log_cost
    }

    pub(crate) fn timeline(&self) -> Option<String> {
        self.index.as_ref().map(|index| index.timeline.clone())
    }

    /// Whether the archive is still being opened, so that its timeline will be known shortly. A
    /// backup that is taken without a timeline cannot be continued by the log.
    pub(crate) fn is_opening(&self) -> bool {
        self.index.is_none() && self.error.is_none()
    }

    /// Whether the index at the target may be unreachable.
    pub(crate) fn is_closed(&self) -> bool {
        self.index.is_none() || self.needs_index_check
    }

    /// Whether the stored index and log lead to the state after `entry`, or to a later one.
    pub(crate) fn can_restore(&self, entry: u64) -> bool {
        let Some(index) = &self.index else { return false };
        let has_backup = index.bases.last().is_some_and(|base| self.is_sufficient(index, base));
        has_backup && self.progress.archived >= entry
    }

    /// Whether there is no usable backup after the last break, so that the newest entries cannot be
    /// restored.
    pub(crate) fn needs_backup(&self) -> bool {
        let Some(index) = &self.index else { return false };
        // A sync checks only the newest backup, so the log must start from that one.
        if self.backups.summary.is_newest_without_log {
            return true;
        }
        // A restore starts from the newest backup, so backups older than one in cold storage do not
        // count.
        let newest_first = self.bases().rev();
        !newest_first
            .take_while(|(_, base)| !self.is_cold(index, base))
            .any(|(timeline, base)| **timeline == index.timeline && self.is_sufficient(index, base))
    }

    /// Whether this backup is intact, and no break, loss or cold file requires a later one.
    fn is_sufficient(&self, index: &ArchiveIndex, base: &BaseBackup) -> bool {
        let is_after =
            |loss: &ArchiveLoss| base.entry() >= loss.found_entry && base.name != loss.file;
        base.entry() >= earliest_usable_entry(index)
            && self.losses().iter().all(is_after)
            && !self.is_cold(index, base)
    }

    /// Whether a restore from this backup would need a file in cold storage.
    pub(super) fn is_cold(&self, index: &ArchiveIndex, base: &BaseBackup) -> bool {
        let log = self.cold_log.as_ref();
        self.backups.cold.as_ref() == Some(&base.name)
            || log
                .is_some_and(|(timeline, last)| *timeline == index.timeline && base.entry() < *last)
    }

    /// The result of the last daily check, even if it is not saved in the index yet.
    pub(crate) fn check(&self) -> Option<&ArchiveCheck> {
        let index = self.index.as_ref()?;
        let new = self.new_check.as_deref().filter(|(timeline, _)| *timeline == index.timeline);
        new.map(|(_, check)| check).or(index.check.as_ref())
    }

    pub(crate) fn unsaved_check(&self, saved: &ArchiveIndex) -> Option<ArchiveCheck> {
        let (timeline, check) = self.new_check.as_deref()?;
        (*timeline == saved.timeline && saved.check.as_ref() != Some(check)).then(|| check.clone())
    }

    /// The losses that the last daily check found in earlier timelines.
    pub(crate) fn earlier_losses(&self) -> &[EarlierLoss] {
        self.check().map_or(&[], |check| &check.earlier)
    }

    pub(crate) fn losses(&self) -> &[ArchiveLoss] {
        self.check().map_or(&[], |check| &check.losses)
    }

    pub(crate) fn has_lost(&self, backup: &str) -> bool {
        self.check().is_some_and(|check| check.has_lost(backup))
    }

    /// Whether a scheduled backup must be taken even if the pages equal those of the newest backup.
    /// Only a new backup lets old log expire, and only a new verification clears the alarm of a
    /// failed one.
    pub(crate) fn wants_backup(&self) -> bool {
        let backed_up = self.bases().next_back().map_or(0, |(_, base)| base.entry());
        self.needs_backup()
            || self.progress.archived > backed_up + ENTRIES_WITHOUT_BACKUP_MAX
            || self.has_newest_failed_verification()
    }

    pub(crate) fn has_newest_failed_verification(&self) -> bool {
        let newest = self.bases().next_back().map(|(_, base)| base.name.as_str());
        matches!(self.last_verification(), Some((name, ReplayCheck::Failed(_))) if Some(name) == newest)
    }

    /// The newest verification that was attempted, with the name of its backup.
    pub(crate) fn last_verification(&self) -> Option<(&str, &ReplayCheck)> {
        let mut bases = self.index.as_ref()?.bases.iter().rev();
        let tried = bases.find(|base| base.proof != ReplayCheck::Untried)?;
        Some((&tried.name, &tried.proof))
    }

    /// Whether a verification is running or is about to start, and nothing keeps it from ending.
    pub(crate) fn awaits_verification(&self) -> bool {
        let pair = self.index.as_ref().and_then(|index| index.unverified(self.progress.archived));
        self.rules.verifies
            && self.error.is_none()
            && self.verification_error.is_none()
            && pair.is_some_and(|[older, _]| self.lists(older))
    }

    /// Whether a verification has failed because this backup is damaged.
    pub(crate) fn has_failed_verification(&self, name: &str) -> bool {
        self.index.iter().any(|index| ArchiveDamage::has_failed_verification(index, name))
    }

    /// The ranges of entries that cannot be restored: from a break up to the next backup.
    pub(crate) fn gaps(&self) -> Vec<[u64; 2]> {
        self.index.as_ref().map_or_default(|index| index.gaps(self.progress.archived))
    }
}

/// The earliest entry that a backup must have for the log to lead from it to the newest entry.
fn earliest_usable_entry(index: &ArchiveIndex) -> u64 {
    index.breaks.last().map_or(0, |log_break| log_break.last).max(index.expired)
}
