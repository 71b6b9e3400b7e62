//! Everything that is known about one target, and the events that change it.
//!
//! Jobs and request handlers never edit this state. They report a [`TargetEvent`] to the driver,
//! which calls [`TargetState::apply`] and publishes the result as an immutable value. The status, the
//! metrics and the findings are functions of that value.
//!
//! | file | purpose |
//! |---|---|
//! | `stored` | the full backups: what the catalogue lists, and what lookups have found |
//! | `archive` | the log between them: its progress, and which backups it needs |
//! | `archive_alarms` | why the archive does not protect some writes |

pub(crate) mod archive;
pub(crate) mod archive_alarms;
pub(crate) mod stored;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use self::archive::{ArchiveEvent, ArchiveState};
use self::stored::{StoredBackups, StoredEvent};
use crate::recovery::backends::{BackupDisk, BucketLifecycle};
use crate::recovery::core::safeguards::RetentionInForce;
use crate::recovery::restore::{PinName, TimelineDivergence};

/// A client that waits for a backup is told of an outage after this time. Most outages are shorter.
const REPORT_OUTAGE_AFTER: Duration = Duration::from_mins(1);

/// A clone is cheap, because the large parts are shared. All `Duration`s that are points in time
/// are monotonic.
#[derive(Clone, Default)]
pub(crate) struct TargetState {
    pub(crate) stored: StoredBackups,
    pub(crate) attempts: BackupAttempts,
    pub(crate) checks: LeaderChecks,
    pub(crate) access: HostAccess,
    pub(crate) divergence: Option<Arc<Divergence>>,
    /// Keeps the node from serving while the archive has writes that the node has lost.
    pub(crate) rollback: Option<Arc<String>>,
    pub(crate) heartbeat_error: Option<String>,
    pub(crate) settings_error: Option<String>,
    pub(crate) archive: Option<ArchiveState>,
}

/// How this process's attempts to take a backup have gone.
#[derive(Clone, Default)]
pub(crate) struct BackupAttempts {
    failures: u32,
    last_error: Option<String>,
    /// Why the running upload is waiting, and since when it has had no connection.
    outage: Option<(String, Option<Duration>)>,
    /// Milliseconds since 1970.
    pub(crate) running_since: Option<i64>,
    /// Milliseconds since 1970; `None` while this node takes no backups.
    pub(crate) next_due: Option<i64>,
}

/// What the checks of a leader have found. Another leader may change the target, so this is
/// forgotten whenever leadership changes.
#[derive(Clone, Default)]
pub(crate) struct LeaderChecks {
    /// `None` until the catalogue has been read.
    pub(crate) retention: Option<RetentionInForce>,
    /// The result of the last lookup of the newest backup.
    pub(crate) lookup_failure: Option<LookupFailure>,
    /// Why the last daily check failed.
    pub(crate) check_failure: Option<String>,
    /// The locations of the damaged backups, at a target without an archive.
    pub(crate) damaged_files: Vec<String>,
    pub(crate) rules: BucketLifecycle,
    pub(crate) lost_pins: Vec<PinName>,
    /// A pin that a lifecycle rule will delete, and after how many days.
    pub(crate) expiring_pin: Option<(PinName, u64)>,
}

/// This host's access to the target, which matters whichever node leads.
#[derive(Clone, Default)]
pub(crate) struct HostAccess {
    /// Why this follower could not write to the directory if it became the leader.
    pub(crate) dir_error: Option<String>,
    /// Why it could not read the bucket.
    pub(crate) bucket_error: Option<String>,
    /// The directory with symbolic links resolved, as of the target's start.
    pub(crate) real_dir: Option<PathBuf>,
    pub(crate) disk: DiskCheck,
    pub(crate) durability: Durability,
}

#[derive(Clone, Default, PartialEq)]
pub(crate) struct DiskCheck {
    pub(crate) disk: Option<BackupDisk>,
    /// Whether the directory is on the disk of the data, without `same_disk`.
    pub(crate) is_misplaced: bool,
    /// Whether it is on that disk, although it had its own under earlier leaders.
    pub(crate) has_lost_own_disk: bool,
}

/// Whether the files in a directory survive a power cut.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Durability {
    #[default]
    Durable,
    InMemory,
    NotSynced,
}

/// Why a default restore would not give this cluster's data.
pub(crate) enum Divergence {
    Found(TimelineDivergence),
    /// An earlier process found writes in the timeline with this name that the cluster lacks.
    Marked(String),
}

/// The reason why the newest backup cannot be relied on.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum LookupFailure {
    /// The target responds, but the backup is missing or a different file has its name.
    #[error("the newest backup, {0}, was removed or changed")]
    Lost(String),
    /// The target fails with this message.
    #[error("the newest backup cannot be seen: {0}")]
    Unreachable(String),
}

/// Something that has happened at the target. An `Option<String>` is an error message.
#[derive(derive_more::From)]
pub(crate) enum TargetEvent {
    #[from]
    Stored(StoredEvent),
    #[from]
    Attempt(AttemptEvent),
    #[from]
    Archive(ArchiveEvent),
    LeadershipBegan,
    LeadershipEnded,
    RetentionSettled(RetentionInForce),
    NewestLookedUp(Option<LookupFailure>),
    DailyCheckEnded(Option<String>),
    BackupsChecked {
        damaged_files: Vec<String>,
    },
    RulesRead(BucketLifecycle),
    PinsChecked {
        lost: Vec<PinName>,
    },
    PinExpiryRead(Option<(PinName, u64)>),
    /// `rollback` is the reason that the node has accepted for a stop.
    RestoreChecked {
        divergence: Option<Divergence>,
        rollback: Option<Arc<String>>,
    },
    DirectoryTested(Option<String>),
    BucketTested(Option<String>),
    DirectoryResolved(Option<PathBuf>),
    DiskChecked(DiskCheck),
    DurabilityChecked(Durability),
    HeartbeatCalled(Option<String>),
    SettingsStored(Option<String>),
}

pub(crate) enum AttemptEvent {
    /// A backup has begun at this wall-clock time.
    Began(i64),
    /// The backup has ended, whatever its result.
    Ended,
    Succeeded,
    Failed(String),
    /// The upload waits for the target. It may have lost its connection too.
    Stalled {
        reason: String,
        is_broken: bool,
    },
    Resumed,
    /// The next backup is due at this wall-clock time.
    Announced(i64),
}

impl TargetState {
    pub(crate) fn apply(&mut self, event: TargetEvent, now: Duration) {
        let (checks, access) = (&mut self.checks, &mut self.access);
        match event {
            TargetEvent::Stored(event) => {
                self.stored.apply(event, now);
                self.archive.iter_mut().for_each(|archive| archive.follow_backups(&self.stored));
            }
            TargetEvent::Attempt(event) => {
                if matches!(event, AttemptEvent::Succeeded) {
                    checks.lookup_failure = None;
                }
                self.archive.iter_mut().for_each(|archive| archive.follow_attempt(&event));
                self.attempts.apply(event, now);
            }
            TargetEvent::Archive(event) => self.apply_to_archive(event, now),
            // A leader's own backups show whether it can reach the target.
            TargetEvent::LeadershipBegan => {
                (*checks, access.dir_error, access.bucket_error) = Default::default();
            }
            TargetEvent::LeadershipEnded => (*checks, self.attempts.next_due) = Default::default(),
            TargetEvent::RetentionSettled(retention) => checks.retention = Some(retention),
            TargetEvent::NewestLookedUp(failure) => {
                checks.lookup_failure = failure;
                // All files may be gone, or the target may only appear empty.
                if self.lost().is_some() {
                    self.apply_to_archive(ArchiveEvent::IndexDoubted, now);
                }
            }
            TargetEvent::DailyCheckEnded(failure) => {
                checks.check_failure = failure;
                if checks.check_failure.is_some() {
                    self.apply_to_archive(ArchiveEvent::IndexDoubted, now);
                }
            }
            TargetEvent::BackupsChecked { damaged_files } => checks.damaged_files = damaged_files,
            TargetEvent::RulesRead(rules) => checks.rules = rules,
            TargetEvent::PinsChecked { lost } => checks.lost_pins = lost,
            TargetEvent::PinExpiryRead(expiry) => checks.expiring_pin = expiry,
            TargetEvent::RestoreChecked { divergence, rollback } => {
                (self.divergence, self.rollback) = (divergence.map(Arc::new), rollback);
            }
            TargetEvent::DirectoryTested(error) => access.dir_error = error,
            TargetEvent::BucketTested(error) => access.bucket_error = error,
            TargetEvent::DirectoryResolved(dir) => access.real_dir = dir,
            TargetEvent::DiskChecked(disk) => access.disk = disk,
            TargetEvent::DurabilityChecked(durability) => access.durability = durability,
            TargetEvent::HeartbeatCalled(error) => self.heartbeat_error = error,
            TargetEvent::SettingsStored(error) => self.settings_error = error,
        }
    }

    fn apply_to_archive(&mut self, event: ArchiveEvent, now: Duration) {
        if let Some(archive) = &mut self.archive {
            archive.apply(event, now);
        }
    }

    /// The name of the newest backup, if the target no longer has it.
    pub(crate) fn lost(&self) -> Option<&str> {
        let LookupFailure::Lost(name) = self.checks.lookup_failure.as_ref()? else { return None };
        Some(name)
    }
}

impl BackupAttempts {
    fn apply(&mut self, event: AttemptEvent, now: Duration) {
        match event {
            AttemptEvent::Began(time) => self.running_since = Some(time),
            AttemptEvent::Ended => (self.running_since, self.outage) = (None, None),
            AttemptEvent::Succeeded => (self.failures, self.last_error) = (0, None),
            AttemptEvent::Failed(error) => {
                (self.failures, self.last_error) = (self.failures.saturating_add(1), Some(error));
            }
            AttemptEvent::Stalled { reason, is_broken } => {
                let broken_at = self.outage.as_ref().and_then(|(_, at)| *at);
                self.outage = Some((reason, broken_at.or(is_broken.then_some(now))));
            }
            AttemptEvent::Resumed => self.outage = None,
            AttemptEvent::Announced(time) => self.next_due = Some(time),
        }
    }

    /// The failures since the last successful run. An outage counts as one while it lasts.
    pub(crate) fn failures(&self) -> u32 {
        self.failures.saturating_add(self.outage.is_some().into())
    }

    pub(crate) fn last_error(&self) -> Option<String> {
        let Some((reason, _)) = &self.outage else { return self.last_error.clone() };
        Some(format!("{reason}; the upload goes on when the link is back"))
    }

    /// Returns the error if the running upload has been waiting for a connection for a long time.
    pub(crate) fn long_outage(&self, now: Duration) -> Option<String> {
        let broken_at = self.outage.as_ref()?.1?;
        (now >= broken_at + REPORT_OUTAGE_AFTER).then(|| self.last_error())?
    }
}

#[cfg(test)]
mod tests;
