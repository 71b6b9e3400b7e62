//! The settings of an archive (the Raft log at a backup target), and the state that the archiver
//! thread shares with other threads.
//!
//! The backup thread uses this state to decide whether a backup is due and whether retention may
//! delete one. `/status` and `/metrics` derive their alarms and gauges from it.
//!
//! Terms used here:
//!
//! * The *catalogue* lists all backups at the target. The *index* lists the backups and log files
//!   of one *timeline*, which is one cluster's sequence of entries.
//! * A *break* is a load (which replaced the database) or a gap. The log cannot be replayed across
//!   it.
//! * *Verification* checks that a backup plus the log reproduces the next backup.
//! * The *daily check* looks for files that the target has lost.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::receipts::LogReceipts;
use super::report::{ArchiveLocation, ArchiveReport, ArchiveReportRequest};
use super::timeline_lookup::Acceptance;
use crate::common::encrypt::EncryptionKeys;
use crate::common::{duration, os};
use crate::recovery::backends::BackendConfig;
use crate::recovery::core::uploads::{UploadAnswer, UploadCore, UploadRequest};
use crate::recovery::driver::{Mailbox, PendingReply};
use crate::recovery::restore::catalogue::rfc3339;
use crate::recovery::restore::index::{ArchiveIndex, BaseBackup, ReplayCheck};
use crate::recovery::restore::loss::{ArchiveCheck, ArchiveLoss, EarlierLoss};
use crate::recovery::restore::store::ArchiveDamage;

/// After this many entries, a scheduled backup is taken even if they changed nothing.
const ENTRIES_WITHOUT_BACKUP_MAX: u64 = 10_000;

const LOST: &str = "the archive has lost a file";

const ALARM_ENDS: &str = "This alarm ends after a day, or with: quorlite backups now";

const NO_IDENTITY: &str = "this node has no identity_file: run quorlite verify where the key is";

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent messages between threads")]
pub(crate) struct ArchiveStatus {
    /// Where the archive is.
    pub(super) settings: Option<ArchiveSettings>,
    /// The index as it is stored at the target. `None` unless this node writes the archive.
    pub(super) index: Option<ArchiveIndex>,
    /// The backups in the catalogue with their timelines. `None` until the catalogue is read.
    pub(crate) backups: Option<Vec<(Arc<String>, BaseBackup)>>,
    /// The entry of the newest backup that retention has begun to delete together with its log.
    pub(super) retired: u64,
    /// Later backups in the index that retention has begun to delete. Their log is kept.
    redundant: Vec<String>,
    /// Whether the newest backup was taken while the archive was off, so that no log continues it.
    pub(crate) is_newest_without_log: bool,
    /// The size of the database in the newest backup.
    pub(crate) newest_bytes: u64,
    /// A backup is running.
    pub(crate) is_backing_up: bool,
    pub(crate) has_backup_failed: bool,
    /// A backup has disappeared, and the archiver has not yet checked that its index still exists.
    pub(crate) needs_index_check: bool,
    /// A sync has found a log file missing, and no check has run since.
    pub(crate) has_missed_file: bool,
    /// The name of a backup that was the newest when it was found in cold storage.
    pub(crate) cold_backup: Option<String>,
    /// The timeline and the last entry of the newest log file that was found in cold storage.
    pub(super) cold_log: Option<(String, u64)>,
    /// Set while the user declares that the target is new, emptied or swapped.
    pub(crate) acceptance: Option<Acceptance>,
    /// Whether `acceptance` has made the archive begin a new timeline.
    pub(crate) has_started_over: bool,
    /// The target's label, used in suggested commands.
    pub(crate) label: String,
    /// The node has received the signal to stop.
    pub(super) is_stopping: bool,
    /// The leader is stopping and waits for the archive to catch up.
    pub(crate) is_draining: bool,
    /// A hash that identifies the target in messages between nodes.
    pub(crate) key: String,
    /// A longer lag than this raises the alarm.
    pub(super) lag_max: Duration,
    /// The last entry in the archive.
    pub(crate) archived: u64,
    /// The node's applied entry at the last check.
    pub(super) applied: u64,
    /// Since when entries have been waiting for their upload, or the target has not responded.
    pub(super) behind_since: Option<Instant>,
    /// Why the leader's last round of archiving failed, if it did.
    pub(crate) error: Option<String>,
    /// The reason why the last verification could not run.
    pub(super) verification_error: Option<String>,
    /// The number after that of the last small log file. The stored index may be behind this.
    pub(super) small_files_end: u32,
    pub(super) receipts: LogReceipts,
    /// The result of this leader's last daily check, with the name of its timeline.
    pub(super) new_check: Option<(String, ArchiveCheck)>,
    /// The timeline that this leader could not continue. It is cleared once a check has looked for
    /// it.
    pub(crate) former_timeline: Option<String>,
    /// The id of the disk that holds the open archive.
    disk: Option<String>,
}

/// The status of the archive, if there is one, and the way to its core. Clones share both.
#[derive(Clone, Default)]
pub(crate) struct SharedArchiveStatus(
    Option<Arc<Mutex<ArchiveStatus>>>,
    pub(super) Mailbox<UploadCore>,
);

impl SharedArchiveStatus {
    pub(crate) fn new(settings: Option<ArchiveSettings>) -> Self {
        let has_archive = settings.is_some();
        Self(
            has_archive.then(|| {
                Arc::new(Mutex::new(ArchiveStatus { settings, ..ArchiveStatus::default() }))
            }),
            Mailbox::default(),
        )
    }

    /// Sends a request to the archive's core. Returns `None` if there is no archive.
    pub(crate) fn request(&self, request: UploadRequest) -> Option<PendingReply<UploadAnswer>> {
        self.0.is_some().then(|| self.1.send(request))
    }

    /// Reads or changes the status. Returns the default if there is no archive.
    pub(crate) fn with<T: Default>(&self, access: impl FnOnce(&mut ArchiveStatus) -> T) -> T {
        self.0.as_ref().map_or_default(|status| access(&mut os::lock(status)))
    }
}

impl ArchiveStatus {
    /// The catalogue's backups of a timeline, if the catalogue is known.
    pub(super) fn backups_of(&self, timeline: &str) -> Option<Vec<BaseBackup>> {
        let backups = self.backups.as_ref()?.iter().filter(|(name, _)| **name == timeline);
        Some(backups.map(|(_, base)| base.clone()).collect())
    }

    /// Whether the index lists this backup, and retention has not begun to delete it.
    pub(super) fn lists(&self, base: &BaseBackup) -> bool {
        let is_same = |backup: &BaseBackup| backup.name == base.name && backup.start == base.start;
        self.index.iter().flat_map(|index| &index.bases).any(is_same)
            && base.entry() > self.retired
            && !self.redundant.contains(&base.name)
    }

    /// Records the disk of a newly opened archive, and the timeline that was on that disk before.
    pub(super) fn record_opening(&mut self, former: Option<String>, disk: Option<String>) {
        if former.is_some() || self.disk != disk {
            (self.former_timeline, self.disk) = (former, disk);
        }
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
        has_backup && self.archived >= entry
    }

    /// Builds the leader's response to a follower's request.
    pub(crate) fn report(&self, request: &ArchiveReportRequest) -> ArchiveReport {
        let location = ArchiveLocation {
            target: self.key.clone(),
            timeline: self.timeline(),
            disk: self.disk.clone(),
            receipts: request.receipts.map(|end| self.receipts.share(end)),
        };
        ArchiveReport { archived: Some(self.archived), place: Some(location), drain: None }
    }

    /// Whether the node has no secret key for the encrypted log that it writes.
    pub(crate) fn lacks_identity(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.keys.is_missing_identity())
    }

    /// Whether there is no usable backup after the last break, so that the newest entries cannot be
    /// restored.
    pub(crate) fn needs_backup(&self) -> bool {
        let Some(index) = &self.index else { return false };
        // A sync checks only the newest backup, so the log must start from that one.
        if self.is_newest_without_log {
            return true;
        }
        // A restore starts from the newest backup, so backups older than one in cold storage do not
        // count.
        let newest_first = self.backups.iter().flatten().rev();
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
    fn is_cold(&self, index: &ArchiveIndex, base: &BaseBackup) -> bool {
        let log = self.cold_log.as_ref();
        self.cold_backup.as_ref() == Some(&base.name)
            || log
                .is_some_and(|(timeline, last)| *timeline == index.timeline && base.entry() < *last)
    }

    /// The result of the last daily check, even if it is not saved in the index yet.
    pub(crate) fn check(&self) -> Option<&ArchiveCheck> {
        let index = self.index.as_ref()?;
        let new = self.new_check.as_ref().filter(|(timeline, _)| *timeline == index.timeline);
        new.map(|(_, check)| check).or(index.check.as_ref())
    }

    pub(super) fn unsaved_check(&self, saved: &ArchiveIndex) -> Option<ArchiveCheck> {
        let (timeline, check) = self.new_check.as_ref()?;
        (*timeline == saved.timeline && saved.check.as_ref() != Some(check)).then(|| check.clone())
    }

    pub(crate) fn record_check(&mut self, timeline: &str, check: ArchiveCheck) {
        (self.new_check, self.former_timeline) = (Some((timeline.to_owned(), check)), None);
        for loss in self.losses().iter().filter(|loss| loss.is_recent) {
            log::error!("{LOST}: {}", self.describe(loss).unwrap_or_default());
        }
        if let Some(alarm) = self.earlier_alarm() {
            log::error!("{alarm}");
        }
        self.has_missed_file = false;
    }

    /// The losses that the last daily check found in earlier timelines.
    pub(crate) fn earlier_losses(&self) -> &[EarlierLoss] {
        self.check().map_or(&[], |check| &check.earlier)
    }

    fn earlier_alarm(&self) -> Option<String> {
        let recent = self.earlier_losses().iter().find(|earlier| earlier.loss.is_recent)?;
        Some(format!("{LOST}: {}. {ALARM_ENDS}", recent.text))
    }

    pub(crate) fn losses(&self) -> &[ArchiveLoss] {
        self.check().map_or(&[], |check| &check.losses)
    }

    pub(crate) fn has_lost(&self, backup: &str) -> bool {
        self.check().is_some_and(|check| check.has_lost(backup))
    }

    fn describe(&self, loss: &ArchiveLoss) -> Option<String> {
        Some(self.check()?.describe(loss, self.index.as_ref()?))
    }

    /// The alarm for recently lost files. It outlasts the new backup, which may take only seconds,
    /// because monitoring must not miss that some points in time can no longer be restored.
    fn loss_alarm(&self) -> Option<String> {
        let (check, index) = (self.check()?, self.index.as_ref()?);
        let recent = || check.losses.iter().filter(|loss| loss.is_recent);
        let harmful = recent().find(|loss| !check.is_covered(loss, index));
        let (loss, next) = if self.needs_backup() {
            (harmful.or(recent().next())?, "A new full backup is due")
        } else {
            (harmful?, ALARM_ENDS)
        };
        let others = match recent().count() - 1 {
            0 => String::new(),
            more => format!(" (and {more} more: quorlite backups shows what is left)"),
        };
        Some(format!("{LOST}: {}{others}. {next}", check.describe(loss, index)))
    }

    /// Returns true if retention must keep this backup, because restores and the next verification
    /// need the newest backup in the index. Otherwise records that the backup is being deleted.
    pub(crate) fn refuses_removal(&mut self, name: &str) -> bool {
        let Some(index) = &self.index else { return false };
        if index.bases.last().is_some_and(|newest| newest.name == name) {
            return true;
        }
        let mut backups =
            self.backups.iter().flatten().filter(|(timeline, _)| **timeline == index.timeline);
        let entry = backups.find(|(_, base)| base.name == name).map_or(0, |(_, base)| base.entry());
        self.retired = self.retired.max(entry);
        false
    }

    /// Like `refuses_removal`, for a backup whose points in time must remain restorable. Returns
    /// true unless the log can reproduce it from an earlier backup.
    pub(crate) fn refuses_redundant(&mut self, name: &str) -> bool {
        let Some(index) = &self.index else { return true };
        if !index.is_redundant(name, self.archived) {
            return true;
        }
        self.redundant
            .retain(|old| old != name && index.bases.iter().any(|base| base.name == *old));
        self.redundant.push(name.to_owned());
        false
    }

    /// Whether a scheduled backup must be taken even if the pages equal those of the newest backup.
    /// Only a new backup lets old log expire, and only a new verification clears the alarm of a
    /// failed one.
    pub(crate) fn wants_backup(&self) -> bool {
        let backed_up = self.backups.iter().flatten().last().map_or(0, |(_, base)| base.entry());
        self.needs_backup()
            || self.archived > backed_up + ENTRIES_WITHOUT_BACKUP_MAX
            || self.has_newest_failed_verification()
    }

    pub(crate) fn has_newest_failed_verification(&self) -> bool {
        let newest = self.backups.iter().flatten().last().map(|(_, base)| base.name.as_str());
        matches!(self.last_verification(), Some((name, ReplayCheck::Failed(_))) if Some(name) == newest)
    }

    /// The newest verification that was attempted, with the name of its backup.
    fn last_verification(&self) -> Option<(&str, &ReplayCheck)> {
        let mut bases = self.index.as_ref()?.bases.iter().rev();
        let tried = bases.find(|base| base.proof != ReplayCheck::Untried)?;
        Some((&tried.name, &tried.proof))
    }

    /// Whether a verification is running or is about to start, and nothing keeps it from ending.
    pub(crate) fn awaits_verification(&self) -> bool {
        let pair = self.index.as_ref().and_then(|index| index.unverified(self.archived));
        self.settings.as_ref().is_some_and(|settings| settings.verifies)
            && !self.lacks_identity()
            && self.error.is_none()
            && self.verification_error.is_none()
            && pair.is_some_and(|[older, _]| self.lists(older))
    }

    /// Whether a verification has failed because this backup is damaged.
    pub(crate) fn has_failed_verification(&self, name: &str) -> bool {
        self.index.iter().any(|index| ArchiveDamage::has_failed_verification(index, name))
    }

    /// The ranges of entries that cannot be restored: from a break up to the next backup.
    fn gaps(&self) -> Vec<[u64; 2]> {
        let Some(index) = &self.index else { return Vec::new() };
        let gaps = index.breaks.iter().filter_map(|log_break| {
            match index.bases.iter().map(BaseBackup::entry).find(|entry| *entry >= log_break.last) {
                Some(backed_up) => {
                    (backed_up > log_break.first).then(|| [log_break.first, backed_up - 1])
                }
                None => (!log_break.is_load).then_some([log_break.first, self.archived]),
            }
        });
        gaps.collect()
    }

    pub(crate) fn lag(&self) -> Duration {
        self.behind_since.map_or_default(os::since)
    }

    /// Describes which points in time were lost, and why the archive does not protect the newest
    /// writes.
    pub(crate) fn alarm(&self) -> Option<String> {
        let all = [self.lost_moments(), self.write_alarm()];
        all.into_iter().flatten().reduce(|lost, other| format!("{lost}. Also, {other}"))
    }

    /// The alarm text for points in time that were recently lost, in this or an earlier timeline.
    pub(crate) fn lost_moments(&self) -> Option<String> {
        let all = [self.loss_alarm(), self.earlier_alarm()];
        all.into_iter().flatten().reduce(|lost, other| format!("{lost}. Also, {other}"))
    }

    /// Like [`Self::alarm`], without the lost points in time.
    pub(crate) fn write_alarm(&self) -> Option<String> {
        if let Some((_, ReplayCheck::Failed(reason))) = self.last_verification() {
            return Some(format!("the archive has failed verification: {reason}"));
        }
        let hangs = (self.lag() > self.lag_max).then_some("the target is slow or hangs");
        if let Some(reason) = self.error.as_deref().or(hangs) {
            return Some(format!("the log has waited for {} s: {reason}", self.lag().as_secs()));
        }
        let index = self.index.as_ref()?;
        let has_gap = index.breaks.last().is_some_and(|last| !last.is_load)
            || index.bases.last().is_some_and(|base| self.is_cold(index, base));
        let text = "the newest writes cannot be restored until the next backup is stored";
        ((has_gap || self.has_backup_failed) && self.needs_backup()).then(|| text.to_owned())
    }

    pub(crate) fn to_json(&self) -> Value {
        let verified =
            self.last_verification().filter(|(_, result)| **result == ReplayCheck::Passed);
        let newest = self.index.as_ref().and_then(|index| index.bases.last());
        let current = self.losses().iter().map(|loss| (loss, self.describe(loss)));
        let earlier =
            self.earlier_losses().iter().map(|earlier| (&earlier.loss, Some(earlier.text.clone())));
        let lost = current.chain(earlier).map(|(loss, text)| {
            json!({ "file": loss.file, "first_entry": loss.first, "last_entry": loss.last, "text": text })
        });
        json!({
            "timeline": self.timeline(),
            "last_entry": self.archived,
            "last_copy_entry": newest.map(BaseBackup::entry),
            "lag_entries": self.applied.saturating_sub(self.archived),
            "lag": duration::print(self.lag()),
            "gaps": self.gaps(),
            "checked": self.check().map(|check| rfc3339(check.unix_ms)),
            "lost": lost.collect::<Value>(),
            "proven": verified.map(|(name, _)| name),
            "not_proven_because": self.lacks_identity().then_some(NO_IDENTITY).or(self.verification_error.as_deref()),
            "alarm": self.alarm(),
        })
    }

    /// Names, help texts and values for `/metrics`.
    pub(crate) fn gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
        let (entries, gaps) = (self.applied.saturating_sub(self.archived), self.gaps().len());
        let has_failed = matches!(self.last_verification(), Some((_, ReplayCheck::Failed(_))));
        let seconds = self.lag().as_secs();
        let losses = (self.losses().len() + self.earlier_losses().len()) as u64;
        vec![
            ("archive_lag_entries", "Applied entries that are not archived yet.", entries),
            ("archive_lag_seconds", "How long the oldest of them has waited.", seconds),
            ("archive_gaps", "Ranges of entries that cannot be restored.", gaps as u64),
            (
                "archive_losses",
                "Files or series of files that the daily check found missing.",
                losses,
            ),
            (
                "archive_proof_failed",
                "1 if the archive failed its last verification.",
                has_failed.into(),
            ),
        ]
    }
}

/// The earliest entry that a backup must have for the log to lead from it to the newest entry.
fn earliest_usable_entry(index: &ArchiveIndex) -> u64 {
    index.breaks.last().map_or(0, |log_break| log_break.last).max(index.expired)
}

#[derive(Clone)]
pub(crate) struct ArchiveSettings {
    /// The interval at which entries are uploaded.
    pub(crate) every: Duration,
    /// The interval between signs of life, unless they are turned off.
    pub(crate) alive_every: Option<Duration>,
    /// Whether each new backup is verified against the previous backup plus the log.
    pub(crate) verifies: bool,
    /// Whether the log is removed together with its backups.
    pub(crate) expires: bool,
    /// Bytes of disk space to leave free.
    pub(crate) min_free: os::FreeMargin,
    /// The settings of the target's backend.
    pub(crate) address: BackendConfig,
    pub(crate) keys: EncryptionKeys,
    /// The position of this archive among the node's archives.
    pub(crate) number: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hanging_target_or_a_failed_required_backup_raises_the_alarm() {
        let mut status =
            ArchiveStatus { index: Some(ArchiveIndex::default()), ..ArchiveStatus::default() };
        assert_eq!(status.alarm(), None);
        status.has_backup_failed = true;
        assert!(status.alarm().unwrap().contains("until the next backup"));
        status.behind_since = os::now().checked_sub(Duration::from_secs(1));
        assert!(status.alarm().unwrap().contains("hangs"));
    }

    #[test]
    fn a_failed_verification_blames_only_the_backup_that_it_names() {
        let mut index =
            ArchiveIndex::parse("t", include_bytes!("../restore/index.golden.json")).unwrap();
        let damage = ArchiveDamage::BadBackup {
            name: "1_db".to_owned(),
            reason: "it is cut short".to_owned(),
        };
        index.bases[0].proof = ReplayCheck::Failed(damage.to_string());
        let status = ArchiveStatus { index: Some(index), ..ArchiveStatus::default() };
        assert_eq!(
            ["1_db", "2_db", "1_d"].map(|name| status.has_failed_verification(name)),
            [true, false, false]
        );
    }
}
