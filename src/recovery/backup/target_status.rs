//! The handle of one target, and its status for `/status`, `/metrics` and `/readyz`.
//!
//! The status is computed from the state that the driver has last published (see `core::state`), so
//! any thread may read it while the target hangs.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::requests::stored_settings::TargetSettings;
use super::settings::config::BackupPlan;
use super::transfer::TransferMeter;
use crate::common::findings::{Finding, FindingKind, Probe};
use crate::common::{duration, os};
use crate::recovery::archive::{ArchiveSettings, TargetArchive};
use crate::recovery::core::backup_jobs::{BackupAnswer, BackupRequest};
use crate::recovery::core::safeguards::RetentionInForce;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::core::state::stored::{BackupBrief, StoredBackups, StoredEvent, key};
use crate::recovery::core::state::{TargetEvent, TargetState};
use crate::recovery::driver::{Driver, Mailbox, Nudge, PendingReply, StateHandle};
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue, rfc3339};
use crate::recovery::restore::{ListedTarget, TargetLocation};

/// The upload time that rqlite shows before the first upload.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// The features that are unavailable if the node has no secret key for an encrypted archive.
const NO_IDENTITY: &str = "verification after each backup, and time travel in the console and \
    under /db/archive. Run quorlite verify on a machine that has the key";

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

/// Reads the state of one target, reports its events, and sends it requests. Clones are cheap.
#[derive(Clone)]
pub(in crate::recovery) struct TargetStatus {
    pub(in crate::recovery) plan: Arc<BackupPlan>,
    pub(super) destination: Arc<str>,
    pub(in crate::recovery) archive: TargetArchive,
    pub(super) requests: Mailbox<BackupRequest, BackupAnswer>,
    pub(in crate::recovery) settings: TargetSettings,
    pub(super) transfer: Arc<TransferMeter>,
    pub(in crate::recovery) state: StateHandle,
}

/// Hides the plan, which may hold secrets.
impl std::fmt::Debug for TargetStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.destination)
    }
}

fn texts_of(findings: &[Finding], kinds: &[FindingKind]) -> Option<String> {
    let texts = findings
        .iter()
        .filter(|finding| kinds.contains(&finding.kind))
        .map(|finding| finding.text.clone());
    texts.reduce(|all, next| format!("{all}; {next}"))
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
    pub(in crate::recovery) fn new(
        destination: String,
        plan: &BackupPlan,
        driver: &Driver,
    ) -> Self {
        let state = TargetState {
            stored: StoredBackups::new(plan.address.stores_cold()),
            archive: plan.log.as_ref().map(ArchiveSettings::initial_state),
            ..TargetState::default()
        };
        let state = StateHandle::new(driver, state);
        Self {
            plan: Arc::new(plan.clone()),
            archive: TargetArchive::new(plan.log.clone(), &plan.label, &destination, &state),
            destination: destination.into(),
            requests: Mailbox::new(driver),
            settings: TargetSettings::default(),
            transfer: Arc::default(),
            state,
        }
    }

    /// For a protected file, whose tasks wait for events instead of polling. Its full backups run on
    /// another driver, so that those of many files cannot take all workers from the logs.
    pub(super) fn for_file(mut self, backups: &Driver, keeper: Nudge) -> Self {
        self.requests = Mailbox::new(backups);
        let listeners = [Some(self.requests.nudge().clone()), self.archive.nudge(), Some(keeper)];
        self.state.notify(listeners.into_iter().flatten().collect());
        self
    }

    pub(super) fn label(&self) -> String {
        self.plan.label.clone()
    }

    pub(in crate::recovery) fn read<T>(&self, read: impl FnOnce(&TargetState) -> T) -> T {
        read(&self.state.get())
    }

    /// Returns once the state has changed.
    pub(in crate::recovery) fn report(&self, event: impl Into<TargetEvent>) {
        self.state.report(event);
    }

    /// Reads the state of the archive (the Raft log stored at the target). Returns the default value
    /// if there is no archive.
    pub(in crate::recovery) fn archive<T: Default>(
        &self,
        read: impl FnOnce(&ArchiveState) -> T,
    ) -> T {
        self.archive.read(read)
    }

    /// The target's location for a reader, with its catalogue if only the nodes have that.
    pub(super) fn location(&self) -> TargetLocation {
        self.plan.location().knowing(self.read(|state| state.stored.summary.catalogue.clone()))
    }

    /// Requests a check that the newest backup is still at the target, unless the core is busy.
    pub(super) fn check_newest(&self) -> Option<PendingReply<BackupAnswer>> {
        let is_busy = self.is_running() || self.requests.is_backed_up();
        (!is_busy).then(|| self.requests.send(BackupRequest::Probe))
    }

    /// Whether the last backup has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.read(|state| state.attempts.failures() > 0)
    }

    pub(super) fn long_outage(&self) -> Option<String> {
        self.read(|state| state.attempts.long_outage(self.state.now().monotonic))
    }

    pub(in crate::recovery) fn retention(&self) -> Option<RetentionInForce> {
        self.read(|state| state.checks.retention)
    }

    pub(super) fn is_running(&self) -> bool {
        self.read(|state| state.attempts.running_since.is_some())
    }

    /// The name of the newest backup, if the target no longer has it.
    pub(super) fn lost(&self) -> Option<String> {
        self.read(|state| state.lost().map(str::to_owned))
    }

    pub(in crate::recovery) fn newest(&self) -> Option<BackupRecord> {
        self.read(|state| state.stored.newest.as_deref().cloned())
    }

    pub(super) fn has_missed(&self, backup: &BackupRecord) -> bool {
        self.read(|state| state.stored.has_missed(backup))
    }

    fn is_known_broken(&self, backup: &BackupBrief) -> bool {
        backup.is_broken || self.read(|state| state.stored.has_missed_key(&backup.key))
    }

    pub(super) fn report_lookup(&self, backup: &BackupRecord, is_stored: bool) {
        if self.has_missed(backup) == is_stored {
            self.report(StoredEvent::LookedUp { backup: key(backup), is_stored });
        }
    }

    /// Reports the backups that a listing shows as damaged, so that the status does not contradict
    /// that listing until the next day.
    pub(super) fn report_listing(&self, listing: &ListedTarget) {
        let summary = self.read(|state| Arc::clone(&state.stored.summary));
        let backups = listing.timelines.iter().flat_map(|timeline| &timeline.backups);
        for damaged in backups.filter(|backup| backup.is_damaged()) {
            let known =
                summary.listed.iter().find(|BackupBrief { key: (name, taken_at), .. }| {
                    *name == damaged.name && damaged.taken_at == Some(rfc3339(*taken_at))
                });
            if let Some(known) = known.filter(|known| !self.is_known_broken(known)) {
                self.report(StoredEvent::LookedUp { backup: known.key.clone(), is_stored: false });
                drop(self.requests.send(BackupRequest::Check));
            }
        }
    }

    /// Reports a freshly read catalogue. `replaced` are the clusters that this one has taken over.
    pub(super) fn report_catalogue(&self, catalogue: &Catalogue, replaced: &[String]) {
        self.report(StoredEvent::catalogue_read(catalogue));
        let is_kept_by_nodes = self.plan.address.kind == "exec";
        self.report(
            self.read(|state| state.stored.summarise(catalogue, replaced, is_kept_by_nodes)),
        );
    }

    /// Reports that the database has not changed since the newest backup.
    pub(super) fn report_unchanged(&self, catalogue: &Catalogue) {
        if catalogue.newest().is_some_and(|newest| newest.is_verified) {
            self.report(StoredEvent::Confirmed);
        }
    }

    /// The time since the database last matched the newest verified backup, or its checked archive.
    pub(super) fn verified_age(&self) -> Option<Duration> {
        let age = self.read(|state| state.stored.verified_age.at(self.state.now()));
        [age, self.log_age()].into_iter().flatten().min()
    }

    /// Returns `None` unless backups are timed by the log (see `jobs::chain`).
    fn log_age(&self) -> Option<Duration> {
        if !self.plan.follows_log() {
            return None;
        }
        let taken_at = self.read(|state| {
            Some(state.stored.newest.as_ref().filter(|backup| backup.is_verified)?.taken_at)
        })?;
        self.archive(|log| log.verified_age(taken_at, os::unix_milliseconds(), self.archive.now()))
    }

    /// The current values for `/metrics`.
    pub(super) fn gauges(&self) -> Gauges {
        self.read(|TargetState { stored, attempts, .. }| Gauges {
            last_upload_bytes: stored.last_upload.1,
            age: stored.newest_age.at(self.state.now()),
            verified_age: self.verified_age(),
            failures: attempts.failures(),
            kept: stored.summary.kept,
        })
    }

    /// The status together with the list of backups, for `/overview`.
    pub(super) fn overview(&self) -> Value {
        let mut overview = self.status();
        let summary = self.read(|state| Arc::clone(&state.stored.summary));
        let describe = |backup: &BackupBrief| {
            let (name, taken_at) = &backup.key;
            let has_failed_verification = self.archive(|log| log.has_failed_verification(name));
            let is_broken = self.is_known_broken(backup) || has_failed_verification;
            json!({
                "name": name,
                "taken_at": rfc3339(*taken_at),
                "index": backup.index,
                "stored_bytes": backup.stored_bytes,
                "verified": backup.is_verified && !is_broken,
                "encrypted": backup.is_encrypted,
                "broken": is_broken,
                "before_takeover": backup.is_before_takeover,
            })
        };
        overview["copies"] = summary.listed.iter().map(describe).collect();
        overview["findings"] = json!(self.findings());
        overview["verifies"] = json!(self.plan.verify);
        overview["before_takeover"] = json!(summary.earlier);
        overview
    }

    /// The `auto_backups` section of `/status`: rqlite's keys first, then ours.
    pub(super) fn status(&self) -> Value {
        let (log, alarm) = (self.archive.to_json(), self.failure(Probe::BackupAge));
        let warning =
            texts_of(&self.findings(), &[WARNINGS, &[FindingKind::FormerCluster]].concat());
        let verified_age = self.verified_age();
        let lacks_identity = self.archive.lacks_identity();
        let (plan, recipients) = (&self.plan, self.plan.keys.short_names());
        self.read(|TargetState { stored, attempts, checks, .. }| {
            let newest = stored.newest.as_ref();
            let mut status = json!({
                "upload_destination": *self.destination,
                "upload_interval": plan.describe_frequency(),
                "last_upload_time": newest.map_or(NEVER.to_owned(), |backup| rfc3339(backup.taken_at)),
                "last_upload_duration": duration::print(stored.last_upload.0),
                "last_index": newest.map_or(0, |newest| newest.index).to_string(),
                "sequence": stored.summary.sequence,
                "kept": stored.summary.kept,
                "retention": checks.retention.map(RetentionInForce::describe),
                "failures": attempts.failures(),
                "last_error": attempts.last_error(),
                "running_since": attempts.running_since.map(rfc3339),
                "next_due": attempts.next_due.map(rfc3339),
                "verified_age": verified_age.map(duration::print),
                "others": stored.summary.others,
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
                status["last_bytes"] = json!(newest.file.bytes);
                status["last_stored_bytes"] = json!(newest.file.stored_bytes);
                status["last_sha256"] = json!(newest.file.sha256);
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
            crate::recovery::backup::settings::config::parse(text, &|_| None, "/data".as_ref())
                .unwrap();
        let status = TargetStatus::new(String::new(), &targets[0].0, &Driver::start().unwrap());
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
        status.report_catalogue(&catalogue, &[]);
        assert!(status.verified_age().unwrap() >= hour);
        let unverified = Box::new(BackupRecord { is_verified: false, ..entry.clone() });
        status.report(StoredEvent::Added(unverified, Duration::ZERO));
        assert!(status.verified_age().unwrap() >= hour, "one that was not verified does not count");
        status.report_unchanged(&catalogue);
        assert!(status.verified_age().unwrap() < hour);
        catalogue.finish(BackupRecord { taken_at: now + 9_000_000, tag: "x".to_owned(), ..entry });
        status.report_catalogue(&catalogue, &[]);
        assert_eq!(status.verified_age(), None, "a clock was wrong, and nobody knows by how much");
    }
}
