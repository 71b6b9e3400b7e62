//! Takes a backup at each target on demand, for `quorlite backups now`.

use std::thread::sleep;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use serde_json::{Value, json};

use super::run::BackupOutcome;
use super::shared::summary::TargetSummary;
use super::target_status::TargetStatus;
use crate::backends::BackendError;
use crate::findings::{FindingKind, Probe};

/// How often the waiting thread looks whether it should go on.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(50);

pub(super) type OnDemandResult = Result<BackupOutcome, OnDemandError>;

/// Why a target does not protect all writes after an on-demand backup.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum OnDemandError {
    #[error("the node leads no longer, so the backup may not be stored. Try again")]
    Ended,
    #[error(
        "the database is empty, and the target cannot show whether it holds the last copy of a \
         lost one. The first write will replace that: restore it first, or add \"timestamp\""
    )]
    Empty,
    #[error("{name} was sent, but it cannot be read back: {why}")]
    Unread { name: String, why: BackendError },
    #[error("{0}")]
    Failed(String),
}

impl super::Board {
    /// Takes a backup at each target and sends the log, while `waits` says yes. Each target has
    /// `label`, `place`, `result`, `copy` and `error`.
    pub(super) fn take_at(all: &[TargetStatus], waits: &dyn Fn() -> bool) -> Vec<Value> {
        let request = |target: &TargetStatus| {
            // The archive must first learn of a load, which needs a backup.
            send_log(target, waits).ok();
            request_backup(target)
        };
        let reports: Vec<_> = all.iter().map(request).collect();
        let targets = all.iter().zip(reports).map(|(target, report)| {
            let copied = wait(&report, target, waits);
            let newest = target.newest().map(|copy| copy.name);
            let (result, copy) = match copied {
                Ok(BackupOutcome::Taken) => ("taken", newest),
                Ok(BackupOutcome::Unchanged) => ("unchanged", newest),
                Ok(BackupOutcome::Empty) | Err(_) => ("failed", None),
            };
            let error = copied.and_then(|outcome| check(outcome, target, waits)).err();
            let error = error.map(|why| why.to_string());
            target.report(result, copy.as_deref(), error.as_deref())
        });
        targets.collect()
    }
}

impl TargetStatus {
    pub(super) fn report(&self, result: &str, copy: Option<&str>, error: Option<&str>) -> Value {
        let (label, place) = (self.label(), &*self.destination);
        let mut report = json!({ "label": label, "place": place, "result": result, "copy": copy, "error": error });
        if error.is_none()
            && let Some(why) = self.describe_findings(|kind| kind == FindingKind::NotRestorable)
        {
            report["warning"] = json!(why);
        }
        report
    }
}

/// The report of a target of the cluster that this node cannot run.
pub(super) fn not_run(target: &TargetSummary) -> Option<Value> {
    let (label, place, error) = (&target.label, &target.place, target.error.as_ref()?);
    Some(
        json!({ "label": label, "place": place, "result": "failed", "copy": null, "error": error }),
    )
}

pub(super) fn request_backup(target: &TargetStatus) -> Receiver<OnDemandResult> {
    let (reply, report) = bounded(1);
    target.requests.request_backup.send(reply).ok();
    report
}

pub(super) fn wait(
    report: &Receiver<OnDemandResult>,
    target: &TargetStatus,
    waits: &dyn Fn() -> bool,
) -> OnDemandResult {
    loop {
        match report.recv_timeout(POLL_EVERY) {
            Ok(report) => return report,
            Err(RecvTimeoutError::Timeout) if waits() => {}
            Err(_) => return Err(OnDemandError::Ended),
        }
        if let Some(why) = target.long_outage() {
            return Err(OnDemandError::Failed(why));
        }
    }
}

/// Sends the log, and fails unless the target now protects all writes.
fn check(
    outcome: BackupOutcome,
    target: &TargetStatus,
    waits: &dyn Fn() -> bool,
) -> OnDemandResult {
    if outcome == BackupOutcome::Empty {
        return Err(OnDemandError::Empty);
    }
    send_log(target, waits)?;
    // The keys of a released target may allow only its backups, so a failure is just a warning.
    target.await_settings(waits);
    target
        .storage_failure(Probe::Heartbeat)
        .map_or(Ok(outcome), |why| Err(OnDemandError::Failed(why)))
}

pub(super) fn send_log(
    target: &TargetStatus,
    waits: &dyn Fn() -> bool,
) -> Result<(), OnDemandError> {
    target.archive(|log| log.is_awaited = true);
    while target.archive(|log| log.is_awaited) {
        if !waits() {
            return Err(OnDemandError::Ended);
        }
        sleep(POLL_EVERY);
    }
    Ok(())
}
