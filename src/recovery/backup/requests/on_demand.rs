//! Takes a backup at each target on demand, for `quorlite backups now`.
//!
//! This code runs on the thread of the request. It sends a message to each target's core and waits
//! for the replies. The caller's `keep_waiting` callback is polled meanwhile, and ends the wait by
//! returning false.

use std::cell::Cell;

use super::answers::TargetOutcome;
use crate::common::findings::{FindingKind, Probe};
use crate::recovery::backends::BackendError;
use crate::recovery::backup::shared::summary::TargetSummary;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::backup_jobs::{BackupAnswer, BackupOutcome, BackupRequest};
use crate::recovery::core::uploads::UploadRequest;
use crate::recovery::driver::PendingReply;

pub(super) type OnDemandResult = Result<BackupOutcome, OnDemandError>;

/// The reason why a target cannot restore all writes after an on-demand backup.
#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::recovery::backup) enum OnDemandError {
    #[error("the node is no longer the leader, so the backup may not be stored. Try again")]
    Ended,
    #[error(
        "the database is empty, and the target cannot show whether it holds the last backup of a \
         lost database. The first write will replace that backup: restore it first, or add \
         \"timestamp\""
    )]
    Empty,
    #[error("{name} was sent, but it cannot be read back: {reason}")]
    Unread { name: String, reason: BackendError },
    #[error("{0}")]
    Failed(String),
}

/// Takes a backup at each target, and brings its archive (the stored Raft log) up to date.
pub(in crate::recovery::backup) fn take_at(
    statuses: &[TargetStatus],
    kind: &BackupRequest,
    keep_waiting: &dyn Fn() -> bool,
) -> Vec<TargetOutcome> {
    let request = |target: &TargetStatus| {
        // The archive must first see any load (replacement of the database), because a load
        // requires a new backup.
        send_log(target, keep_waiting).map(|()| target.requests.send(kind.clone()))
    };
    let reports: Vec<_> = statuses.iter().map(request).collect();
    let targets = statuses.iter().zip(reports).map(|(target, report)| {
        let outcome = report.and_then(|report| wait(&report, target, keep_waiting));
        let newest = target.newest().map(|backup| backup.name);
        let (result, backup) = match outcome {
            Ok(BackupOutcome::Taken) => ("taken", newest),
            Ok(BackupOutcome::Unchanged) => ("unchanged", newest),
            Ok(BackupOutcome::Empty) | Err(_) => ("failed", None),
        };
        let error = outcome.and_then(|outcome| check(outcome, target, keep_waiting)).err();
        let error = error.map(|error| error.to_string());
        target.outcome(result, backup, error)
    });
    targets.collect()
}

impl TargetStatus {
    /// Builds this target's outcome for the client. Without an error, it includes a warning if a
    /// default restore would not return this cluster's data.
    pub(in crate::recovery::backup) fn outcome(
        &self,
        result: &str,
        backup: Option<String>,
        error: Option<String>,
    ) -> TargetOutcome {
        let (label, place) = (self.label(), self.destination.to_string());
        let warning = match error {
            Some(_) => None,
            None => self.describe_findings(|kind| {
                matches!(kind, FindingKind::NotRestorable | FindingKind::ArchiveGap)
            }),
        };
        TargetOutcome { label, place, result: result.to_owned(), backup, error, warning }
    }
}

/// Returns the outcome for a target of the cluster that this node cannot run, or `None` if the node
/// runs it.
pub(in crate::recovery::backup) fn not_run(target: &TargetSummary) -> Option<TargetOutcome> {
    Some(TargetOutcome {
        label: target.label.clone(),
        place: target.place.clone(),
        result: "failed".to_owned(),
        backup: None,
        error: Some(target.error.clone()?),
        warning: None,
    })
}

/// Waits for the result of a backup. Fails early if the upload has long been waiting for a
/// connection.
pub(super) fn wait(
    report: &PendingReply<BackupAnswer>,
    target: &TargetStatus,
    keep_waiting: &dyn Fn() -> bool,
) -> OnDemandResult {
    let outage = Cell::new(None);
    let is_connected = || target.long_outage().map(|message| outage.set(Some(message))).is_none();
    match report.wait(&|| keep_waiting() && is_connected()) {
        Some(answer) => answer.map_err(OnDemandError::Failed),
        None => Err(outage.take().map_or(OnDemandError::Ended, OnDemandError::Failed)),
    }
}

/// Sends the log, and fails unless the target can now restore all writes.
fn check(
    outcome: BackupOutcome,
    target: &TargetStatus,
    keep_waiting: &dyn Fn() -> bool,
) -> OnDemandResult {
    if outcome == BackupOutcome::Empty {
        return Err(OnDemandError::Empty);
    }
    send_log(target, keep_waiting)?;
    // A target set up for an earlier release may have credentials that permit only its backups, so
    // failing to store the settings is just a warning.
    target.settings.await_stored(false, keep_waiting);
    target
        .storage_failure(Probe::Heartbeat)
        .map_or(Ok(outcome), |message| Err(OnDemandError::Failed(message)))
}

/// Asks the target's archive to send its pending log entries, and waits for the attempt to finish.
pub(in crate::recovery::backup) fn send_log(
    target: &TargetStatus,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<(), OnDemandError> {
    // The status shows an error of the attempt.
    let ended =
        |reply: PendingReply<_>| reply.wait(keep_waiting).map(drop).ok_or(OnDemandError::Ended);
    target.archive.request(UploadRequest::Flush).map_or(Ok(()), ended)
}
