//! The status of the backups to one target, for `/status`, `/metrics` and `/readyz`.
//!
//! The target's `backup` thread writes it, and any thread may read it. Ages of backups that this
//! process took or confirmed use the monotonic clock. Ages read from the catalogue (the target's
//! list of backups) use the wall clock.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use serde_json::{Value, json};

use super::config::BackupPlan;
use super::lookup::LookupFailure;
use super::safeguards::RetentionInForce;
use super::transfer::TransferMeter;
use crate::common::findings::{Finding, FindingKind, Probe};
use crate::common::{duration, os};
use crate::engine::files::lineage::Lineage;
use crate::recovery::archive::{ArchiveStatus, SharedArchiveStatus};
use crate::recovery::backends::BackupDisk;
use crate::recovery::core::backup_jobs::{BackupAnswer, BackupRequest};
use crate::recovery::core::backups::BackupCore;
use crate::recovery::driver::{Mailbox, PendingReply};
use crate::recovery::restore::catalogue::{BackupRecord, Catalogue, UNFOLDED, rfc3339};
use crate::recovery::restore::{ListedTarget, PinName, TargetLocation};

/// The upload time that rqlite shows before the first upload.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// The features that are unavailable if the node has no secret key for an encrypted archive.
const NO_IDENTITY: &str = "verification after each backup, and time travel in the console and \
    under /db/archive. Run quorlite verify on a machine that has the key";

/// How many of the newest backups the overview lists. An open console fetches them every few
/// seconds.
const LISTED_MAX: usize = UNFOLDED;

/// The kinds of findings (reported problems) that appear as `warning` in the status.
const WARNINGS: &[FindingKind] = &[
    FindingKind::Shrunk,
    FindingKind::NotRestorable,
    FindingKind::NotEncrypted,
    FindingKind::HeartbeatFailed,
    FindingKind::SettingsNotStored,
    FindingKind::DamagedBackup,
    FindingKind::LifecycleRule,
    FindingKind::LostPin,
    FindingKind::PinExpires,
    FindingKind::TargetWarning,
];

/// A handle to one target's status. Clones are cheap and share their state.
#[derive(Clone)]
pub(in crate::recovery) struct TargetStatus {
    pub(in crate::recovery) plan: Arc<BackupPlan>,
    pub(super) destination: Arc<str>,
    pub(in crate::recovery) archive: SharedArchiveStatus,
    pub(super) requests: Mailbox<BackupCore>,
    pub(super) transfer: Arc<TransferMeter>,
    state: Arc<Mutex<TargetState>>,
}

/// Hides the plan, which may hold secrets.
impl std::fmt::Debug for TargetStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.destination)
    }
}

/// The mutable part of a target's status.
#[derive(Default)]
pub(in crate::recovery) struct TargetState {
    /// The findings that a thread has set explicitly. Others are derived from the fields below.
    pub(super) findings: Vec<Finding>,
    /// Keeps the node from serving while the archive has writes that the node has lost.
    pub(super) rollback: Option<Arc<String>>,
    pub(super) heartbeat_error: Option<String>,
    /// Sends requests to the `backup-settings` thread, if the target stores the cluster's settings.
    pub(in crate::recovery) request_settings: Option<Sender<(bool, Sender<()>)>>,
    pub(in crate::recovery) settings_error: Option<String>,
    /// Number of backups that are not encrypted.
    pub(super) unencrypted: usize,
    /// `None` until this node has read the catalogue as the leader.
    pub(super) retention: Option<RetentionInForce>,
    pub(super) newest: Option<BackupRecord>,
    newest_age: Age,
    /// How long the last backup took.
    spent: Duration,
    /// Counts only uploads by this process.
    last_upload_bytes: u64,
    /// Set only for a command target, whose catalogue is kept by the nodes.
    catalogue: Option<Catalogue>,
    /// The highest sequence number that the catalogue has assigned.
    sequence: u64,
    /// Number of this cluster's backups in the catalogue.
    kept: usize,
    /// The backups for the overview, newest first. Row counts and lineage are omitted to save
    /// memory.
    listed: Vec<BackupRecord>,
    /// The names and times of the backups that their last lookup found missing or changed.
    missed: BTreeSet<(String, i64)>,
    /// The name and time of the newest backup, as of the lookup that found it in cold storage.
    pub(super) cold: Option<(String, i64)>,
    /// The cluster names that this cluster's takeovers (manual failovers) have replaced.
    pub(super) replaced: Vec<String>,
    /// Number of this cluster's backups from before a takeover.
    earlier: usize,
    /// Number of other clusters' backups at the same target.
    pub(super) others: usize,
    /// How many of the `others` are on a timeline from which this cluster has diverged.
    pub(super) diverged: usize,
    /// The reason why this follower could not write to the directory if it became the leader.
    pub(super) dir_error: Option<String>,
    /// The directory with symbolic links resolved, as of the start of the `backup` thread.
    pub(super) real_dir: Option<PathBuf>,
    pub(super) disk: Option<BackupDisk>,
    /// Time since the database last matched the newest verified backup.
    verified_age: Age,
    /// Failures since the last successful run.
    pub(super) failures: u32,
    pub(super) last_error: Option<String>,
    /// Since when the running upload has been waiting for a connection.
    pub(super) outage: Option<Instant>,
    /// Milliseconds since 1970; `None` while this node takes no backups.
    pub(super) next_due: Option<i64>,
    /// Milliseconds since 1970.
    running_since: Option<i64>,
    /// A warning if the database has shrunk by more than half since the previous backup.
    pub(super) shrunk: Option<String>,
    /// The result of the last lookup of the newest backup.
    pub(super) lookup_failure: Option<LookupFailure>,
    /// The pins that the catalogue lists.
    pub(super) pins: BTreeSet<PinName>,
    /// The pins that were deleted on purpose, until the catalogue has forgotten them. A job that is
    /// already running must see them too, or it would report them as lost.
    pub(super) unpinned: BTreeSet<PinName>,
    /// Why the last daily check failed.
    pub(super) check_failure: Option<String>,
}

fn texts_of(findings: &[Finding], kinds: &[FindingKind]) -> Option<String> {
    let texts = findings
        .iter()
        .filter(|finding| kinds.contains(&finding.kind))
        .map(|finding| finding.text.clone());
    texts.reduce(|all, next| format!("{all}; {next}"))
}

/// Identifies a backup. The name alone is not enough, because a newer backup may reuse it.
pub(super) fn key(backup: &BackupRecord) -> (String, i64) {
    (backup.name.clone(), backup.taken_at)
}

/// How old a backup is.
#[derive(Clone, Copy, Debug, Default)]
enum Age {
    /// There is no backup.
    #[default]
    Unknown,
    /// The age that the backup had at this instant of the monotonic clock.
    Since(Instant, Duration),
    /// The wall-clock time of the backup, in milliseconds since 1970.
    At(i64),
}

impl Age {
    fn from_now(age: Duration) -> Self {
        Self::Since(os::now(), age)
    }

    fn from_record(entry: Option<&BackupRecord>) -> Self {
        entry.map_or(Self::Unknown, |entry| Self::At(entry.taken_at))
    }

    /// The current age. Returns `None` also for a backup dated in the future, because a clock was
    /// wrong.
    fn now(self) -> Option<Duration> {
        match self {
            Self::Unknown => None,
            Self::Since(then, age) => Some(age + os::since(then)),
            Self::At(taken_at) => {
                let now = os::unix_milliseconds();
                u64::try_from(now.saturating_sub(taken_at)).ok().map(Duration::from_millis)
            }
        }
    }
}

/// Backup gauges for `/metrics`.
#[derive(Clone, Copy, Debug)]
pub struct Gauges {
    /// Bytes of the last backup that this process took.
    pub last_upload_bytes: u64,
    /// Age of the newest backup; `None` if this node knows of none.
    pub age: Option<Duration>,
    /// Time since the database last matched the newest verified backup.
    pub verified_age: Option<Duration>,
    /// Failures since the last successful run.
    pub failures: u32,
    /// Number of stored backups.
    pub kept: usize,
}

impl TargetStatus {
    pub(in crate::recovery) fn new(destination: String, plan: &BackupPlan) -> Self {
        let (archive, plan) = (SharedArchiveStatus::new(plan.log.clone()), Arc::new(plan.clone()));
        archive.with(|log| log.label.clone_from(&plan.label));
        let destination = destination.into();
        Self {
            plan,
            destination,
            archive,
            requests: Mailbox::default(),
            transfer: Arc::default(),
            state: Arc::default(),
        }
    }

    pub(super) fn label(&self) -> String {
        self.plan.label.clone()
    }

    pub(in crate::recovery) fn with<T>(&self, access: impl FnOnce(&mut TargetState) -> T) -> T {
        access(&mut os::lock(&self.state))
    }

    /// Reads or changes the status of the archive (the Raft log stored at the target). Returns the
    /// default value if there is no archive.
    pub(in crate::recovery) fn archive<T: Default>(
        &self,
        access: impl FnOnce(&mut ArchiveStatus) -> T,
    ) -> T {
        self.archive.with(access)
    }

    /// The target's location for a reader, and its catalogue if only the nodes have that.
    pub(super) fn location(&self) -> (TargetLocation, Option<Catalogue>) {
        (self.plan.location(), self.with(|state| state.catalogue.clone()))
    }

    /// Requests a check that the newest backup is still at the target, unless the core is busy.
    pub(super) fn check_newest(&self) -> Option<PendingReply<BackupAnswer>> {
        let is_busy = self.is_running() || self.requests.is_backed_up();
        (!is_busy).then(|| self.requests.send(BackupRequest::Probe))
    }

    /// Whether the last backup has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.with(|state| state.failures > 0)
    }

    pub(in crate::recovery) fn retention(&self) -> Option<RetentionInForce> {
        self.with(|state| state.retention)
    }

    pub(super) fn is_running(&self) -> bool {
        self.with(|state| state.running_since.is_some())
    }

    /// The name of the newest backup, if the target no longer has it.
    pub(super) fn lost(&self) -> Option<String> {
        let LookupFailure::Lost(name) = self.with(|state| state.lookup_failure.clone())? else {
            return None;
        };
        Some(name)
    }

    pub(in crate::recovery) fn newest(&self) -> Option<BackupRecord> {
        self.with(|state| state.newest.clone())
    }

    pub(super) fn record_lookup(&self, backup: &BackupRecord, is_stored: bool) {
        self.with(|state| {
            if is_stored {
                state.missed.remove(&key(backup))
            } else {
                state.missed.insert(key(backup))
            }
        });
    }

    /// Notes the backups that a listing shows as damaged, so that the status does not contradict
    /// that listing until the next day.
    pub(super) fn record_listing(&self, listing: &ListedTarget) {
        let backups = listing.timelines.iter().flat_map(|timeline| &timeline.backups);
        for damaged in backups.filter(|backup| backup.is_damaged()) {
            let is_new = self.with(|state| {
                let known = state.listed.iter().find(|backup| {
                    backup.name == damaged.name
                        && damaged.taken_at == Some(rfc3339(backup.taken_at))
                });
                known.is_some_and(|backup| !backup.is_broken && state.missed.insert(key(backup)))
            });
            if is_new {
                drop(self.requests.send(BackupRequest::Check));
            }
        }
    }

    pub(super) fn has_missed(&self, backup: &BackupRecord) -> bool {
        self.with(|state| state.missed.contains(&key(backup)))
    }

    pub(super) fn has_missed_any(&self) -> bool {
        self.with(|state| !state.missed.is_empty())
    }

    /// Updates the status from a freshly read catalogue.
    pub(super) fn record_catalogue(&self, catalogue: &Catalogue) {
        self.with(|state| {
            let identity = |entry: &BackupRecord| (entry.sequence, entry.taken_at);
            if state.newest.as_ref().map(identity) != catalogue.newest().map(identity) {
                state.newest_age = Age::from_record(catalogue.newest());
                state.verified_age = Age::from_record(catalogue.newest_verified());
            }
            state.newest = catalogue.newest().cloned();
        });
        self.record_kept(catalogue);
    }

    /// Updates the counts and lists that derive from the catalogue, and passes its backups to the
    /// archive.
    pub(super) fn record_kept(&self, catalogue: &Catalogue) {
        let all = catalogue.outlines();
        let bases = all.iter().filter_map(|backup| backup.base.clone());
        self.archive(|log| {
            log.backups = Some(bases.collect());
            log.is_newest_without_log =
                catalogue.newest().is_some_and(|newest| newest.log.is_none());
            log.newest_bytes = catalogue.newest().map_or(0, |newest| newest.bytes);
        });
        self.with(|state| {
            state.catalogue = (self.plan.address.kind == "exec").then(|| catalogue.clone());
            state.sequence = catalogue.sequence;
            state.pins.clone_from(&catalogue.pins);
            state.kept = all.len();
            let replaced = &state.replaced;
            let (earlier, others): (Vec<_>, Vec<_>) =
                catalogue.taken_by_others().partition(|backup| backup.is_before(replaced));
            (state.earlier, state.others) = (earlier.len(), others.len());
            let version = catalogue.newest().map_or_default(BackupRecord::data_version);
            let left = others
                .iter()
                .filter(|backup| backup.is_left && backup.cluster() == version.cluster);
            state.diverged = left.count();
            let listed = earlier.into_iter().chain(catalogue.taken()).rev().take(LISTED_MAX);
            let brief = |backup: BackupRecord| BackupRecord {
                tables: [].into(),
                lineage: Lineage::default(),
                claims: Lineage::default(),
                log: None,
                ..backup
            };
            state.listed = listed.cloned().map(brief).collect();
            state.missed.retain(|(name, time)| {
                all.iter().any(|backup| backup.taken_at == *time && backup.name == *name)
            });
            state.unencrypted = all.iter().filter(|backup| backup.keys.is_none()).count()
                + catalogue.others.iter().filter(|backup| backup.encrypted_to.is_empty()).count();
            for (backup, cluster, is_left) in catalogue.folded_others() {
                let is_earlier = state.replaced.iter().any(|replaced| replaced == cluster);
                state.earlier += usize::from(is_earlier);
                state.others += usize::from(!is_earlier);
                state.diverged += usize::from(!is_earlier && is_left && cluster == version.cluster);
                state.unencrypted += usize::from(backup.keys.is_none());
            }
        });
    }

    /// Records a new backup.
    pub(super) fn record_backup(&self, entry: &BackupRecord, spent: Duration) {
        self.with(|state| {
            if entry.is_verified {
                // The age counts from when the snapshot was pinned.
                state.verified_age = Age::from_now(spent);
            }
            state.newest_age = Age::from_now(spent);
            state.newest = Some(entry.clone());
            state.spent = spent;
            state.last_upload_bytes = entry.stored_bytes;
        });
    }

    /// Records that the database has not changed since the newest backup.
    pub(super) fn record_unchanged(&self, catalogue: &Catalogue) {
        if catalogue.newest().is_some_and(|newest| newest.is_verified) {
            self.with(|state| state.verified_age = Age::from_now(Duration::ZERO));
        }
    }

    pub(super) fn record_success(&self) {
        self.archive(|log| log.has_backup_failed = false);
        self.with(|state| {
            state.failures = 0;
            state.last_error = None;
            state.lookup_failure = None;
        });
    }

    pub(super) fn record_failure(&self, error: &impl ToString) {
        self.archive(|log| log.has_backup_failed = true);
        self.with(|state| {
            state.failures = state.failures.saturating_add(1);
            state.last_error = Some(error.to_string());
        });
    }

    /// Sets the start time of the running backup, if any.
    pub(super) fn set_running(&self, since: Option<i64>) {
        self.with(|state| state.running_since = since);
        self.archive(|log| log.is_backing_up = since.is_some());
    }

    /// The time since the database last matched the newest verified backup, or its checked archive.
    pub(super) fn verified_age(&self) -> Option<Duration> {
        [self.with(|state| state.verified_age.now()), self.log_age()].into_iter().flatten().min()
    }

    /// The current values for `/metrics`.
    pub(super) fn gauges(&self) -> Gauges {
        let verified_age = self.verified_age();
        self.with(|state| Gauges {
            last_upload_bytes: state.last_upload_bytes,
            age: state.newest_age.now(),
            verified_age,
            failures: state.failures,
            kept: state.kept,
        })
    }

    /// The status together with the list of backups, for `/overview`.
    pub(super) fn overview(&self) -> Value {
        let mut overview = self.status();
        let (backups, replaced) = self.with(|state| (state.listed.clone(), state.replaced.clone()));
        let describe = |backup: &BackupRecord| {
            let has_failed_verification =
                self.archive(|log| log.has_failed_verification(&backup.name));
            let is_broken = backup.is_broken || self.has_missed(backup) || has_failed_verification;
            json!({
                "name": backup.name,
                "taken_at": rfc3339(backup.taken_at),
                "index": backup.index,
                "stored_bytes": backup.stored_bytes,
                "verified": backup.is_verified && !is_broken,
                "encrypted": !backup.encrypted_to.is_empty(),
                "broken": is_broken,
                "before_takeover": backup.is_before(&replaced),
            })
        };
        overview["copies"] = backups.iter().map(describe).collect();
        overview["findings"] = json!(self.findings());
        overview["verifies"] = json!(self.plan.verify);
        overview["before_takeover"] = json!(self.with(|state| state.earlier));
        overview
    }

    /// The `auto_backups` section of `/status`: rqlite's keys first, then ours.
    pub(super) fn status(&self) -> Value {
        let (log, alarm) =
            (self.archive(|log| Some(log.to_json())), self.failure(Probe::BackupAge));
        let warning =
            texts_of(&self.findings(), &[WARNINGS, &[FindingKind::FormerCluster]].concat());
        let verified_age = self.verified_age();
        let lacks_identity = self.archive(|log| log.lacks_identity());
        let (plan, recipients) = (&self.plan, self.plan.keys.short_names());
        self.with(|state| {
            let newest = state.newest.as_ref();
            let mut status = json!({
                "upload_destination": *self.destination,
                "upload_interval": plan.describe_frequency(),
                "last_upload_time": newest.map_or(NEVER.to_owned(), |backup| rfc3339(backup.taken_at)),
                "last_upload_duration": duration::print(state.spent),
                "last_index": newest.map_or(0, |newest| newest.index).to_string(),
                "sequence": state.sequence,
                "kept": state.kept,
                "retention": state.retention.map(RetentionInForce::describe),
                "failures": state.failures,
                "last_error": state.last_error,
                "running_since": state.running_since.map(rfc3339),
                "next_due": state.next_due.map(rfc3339),
                "verified_age": verified_age.map(duration::print),
                "others": state.others,
                "warning": warning,
                "label": plan.label,
                "alarm": alarm,
                "append_only": plan.is_append_only,
            });
            if !recipients.is_empty() {
                status["encrypt"] = json!({
                    "recipients": recipients,
                    "has_identity": !plan.keys.identities.is_empty(),
                    "off_without_identity": lacks_identity.then_some(NO_IDENTITY),
                });
            }
            if let Some(newest) = newest {
                status["last_name"] = json!(newest.name);
                status["last_verified"] = json!(newest.is_verified);
                status["last_bytes"] = json!(newest.bytes);
                status["last_stored_bytes"] = json!(newest.stored_bytes);
                status["last_sha256"] = json!(newest.sha256);
            }
            if let Some(log) = log {
                status["log"] = log;
            }
            status
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verified_age_follows_the_catalogue_and_later_runs() {
        let text = r#"{"type": "file", "interval": "1h", "sub": {"dir": "/x", "name": "b"}}"#;
        let targets =
            crate::recovery::backup::config::parse(text, &|_| None, "/data".as_ref()).unwrap();
        let status = TargetStatus::new(String::new(), &targets[0].0);
        assert_eq!(status.verified_age(), None);
        assert_eq!(status.status()["last_upload_time"], NEVER);
        let now = i64::try_from(os::wall_clock().as_millis()).unwrap();
        let mut catalogue = Catalogue::default();
        let hour = Duration::from_secs(3600);
        let entry = BackupRecord {
            is_taken: true,
            is_verified: true,
            taken_at: now - 3_600_000,
            ..BackupRecord::default()
        };
        catalogue.finish(entry.clone());
        status.record_catalogue(&catalogue);
        assert!(status.verified_age().unwrap() >= hour);
        status.record_backup(&BackupRecord { is_verified: false, ..entry.clone() }, Duration::ZERO);
        assert!(status.verified_age().unwrap() >= hour, "one that was not verified does not count");
        status.record_unchanged(&catalogue);
        assert!(status.verified_age().unwrap() < hour);
        catalogue.finish(BackupRecord { taken_at: now + 9_000_000, tag: "x".to_owned(), ..entry });
        status.record_catalogue(&catalogue);
        assert_eq!(status.verified_age(), None, "a clock was wrong, and nobody knows by how much");
    }
}
