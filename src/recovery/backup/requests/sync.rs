//! Waits until the backup targets have all writes, for `quorlite backups sync` and `backups add`.
//! Also implements `backups claim`.
//!
//! A target with an archive (the Raft log stored between backups) gets the rest of the log. Any
//! other target gets a full backup if anything has changed. A sync fails if a default restore would
//! choose a diverged timeline (another history of the data), or would ask the user to choose.
//!
//! A sync also checks the log since the last full backup, and takes a new backup if a file is lost
//! or in cold storage. At a target without a listing, this is left to the daily check.
//!
//! This code runs on the thread of the request, and gives up when the caller's `keep_waiting`
//! callback returns false.

use std::io::{self, Read as _};
use std::sync::Arc;
use std::thread::sleep;

use super::acceptance::AcceptedTarget;
use super::answers::{BackupTransfer, OnDemandAnswer, SyncProgress, SyncRequest, TargetOutcome};
use super::on_demand::{self, OnDemandError, send_log, wait};
use crate::common::findings::{FindingKind, Probe};
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::recovery::archive::LogCheck;
use crate::recovery::backends::{BackendError, BackendPurpose, hashing};
use crate::recovery::backup::status::BackupHandle;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::backup_jobs::{BackupOutcome, BackupRequest};
use crate::recovery::core::state::archive::ArchiveEvent;
use crate::recovery::core::uploads::UploadRequest;
use crate::recovery::driver::POLL_EVERY;
use crate::recovery::restore::format::catalogue::BackupRecord;
use crate::recovery::source::Source;

/// The number of attempts to read a backup back. A newer backup can replace the one that is being
/// read, but rarely twice in a row.
const READS_MAX: u32 = 3;

/// At a directory target, a sync reads the newest backup if it is no larger than this, which takes
/// seconds on a USB stick. A sync may run every minute, so larger backups are left to the daily
/// check.
const READ_BYTES_MAX: u64 = 64 << 20;

impl BackupHandle {
    /// Takes a backup that declares this cluster the successor of any diverged timelines, so that a
    /// default restore chooses it.
    pub(crate) fn claim(&self, keep_waiting: &dyn Fn() -> bool) -> OnDemandAnswer {
        let targets = self.targets();
        let mut reports = on_demand::take_at(&targets, &BackupRequest::Claim, &|| {
            keep_waiting() && Arc::ptr_eq(&targets, &self.targets())
        });
        for (target, report) in targets.iter().zip(&mut reports) {
            // Points in time that were lost earlier do not make the claim fail.
            if report.backup.is_some() && keep_waiting() {
                report.error = target.storage_failure(Probe::Sync);
            }
            if let Some(finding) = target.finding(FindingKind::NotRestorable)
                && report.error.is_none()
            {
                report.error = Some(format!(
                    "{}; stop the cluster that still writes there, and try again",
                    finding.text
                ));
            }
        }
        OnDemandAnswer { targets: reports }
    }

    /// Waits until each target can restore the applied entries, and reports on each.
    ///
    /// With `read_back`, only the cluster's targets with those labels are synced, and their newest
    /// backups are downloaded. With `accept`, the labels may refer to any targets. Returns `None`
    /// if `keep_waiting` returned false, or a reload replaced the targets.
    pub(crate) fn sync(
        &self,
        node: &dyn Source,
        request: &SyncRequest,
        keep_waiting: &dyn Fn() -> bool,
    ) -> Option<Vec<TargetOutcome>> {
        let (goal, read_back) = (node.applied(), &request.read_back);
        let data_dir = node.member()?.data_dir()?;
        let (targets, mut selected) = (self.targets(), self.summaries());
        let keep_waiting = &|| keep_waiting() && Arc::ptr_eq(&targets, &self.targets());
        if request.accept {
            selected.retain(|target| read_back.contains(&target.label));
        } else if !read_back.is_empty() {
            selected.retain(|summary| {
                summary.cluster_label.as_ref().is_some_and(|label| read_back.contains(label))
            });
        }
        // Start all targets first, so that one that hangs does not keep writes from the others.
        let mut begun = Vec::new();
        let mut outcomes: Vec<_> = selected.iter().filter_map(on_demand::not_run).collect();
        for target in targets
            .iter()
            .filter(|target| selected.iter().any(|summary| summary.label == target.plan.label))
        {
            let accepted =
                match AcceptedTarget::begin(&target.plan, &target.archive, request, data_dir) {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        outcomes.push(target.outcome("failed", None, Some(error.to_string())));
                        continue;
                    }
                };
            // Without new entries, only a check of the archive's index detects an unavailable
            // target.
            target.archive.report(ArchiveEvent::IndexDoubted);
            drop(target.archive.request(UploadRequest::Flush));
            let backup =
                target.plan.log.is_none().then(|| target.requests.send(BackupRequest::BackUp));
            begun.push((target, backup, accepted));
        }
        for (target, backup, accepted) in begun {
            let synced = match backup {
                Some(report) => wait(&report, target, keep_waiting).and_then(not_skipped),
                None => sync_and_check(target, goal, !read_back.is_empty(), keep_waiting),
            };
            let done = synced.and_then(|()| {
                if let Some(reason) = target.settings.await_stored(true, keep_waiting) {
                    return Err(OnDemandError::Failed(reason));
                }
                check_restorable(target, node, keep_waiting)?;
                if read_back.is_empty() {
                    return Ok(("synced", target.newest().map(|backup| backup.name)));
                }
                Ok(("read back", Some(read_newest(target, keep_waiting)?)))
            });
            let failure = if read_back.is_empty() {
                target.failure(Probe::Sync)
            } else {
                target.storage_failure(Probe::Sync)
            };
            outcomes.push(match (done, failure) {
                (Err(OnDemandError::Ended), _) => return None,
                (Ok((result, backup)), None) => {
                    let report = target.outcome(result, backup, None);
                    let warning = accepted.as_ref().and_then(AcceptedTarget::warning);
                    TargetOutcome { warning: warning.or(report.warning), ..report }
                }
                (Err(error), _) => target.outcome("failed", None, Some(error.to_string())),
                (Ok(_), Some(reason)) => target.outcome("failed", None, Some(reason)),
            });
        }
        (keep_waiting() && outcomes.len() == selected.len()).then_some(outcomes)
    }

    /// Makes the archives upload their entries without waiting for the interval.
    pub(crate) fn hurry_archives(&self) {
        for target in self.targets().iter() {
            drop(target.archive.request(UploadRequest::Flush));
        }
    }

    /// The backups that are being sent or read back, each with its bytes so far.
    pub(crate) fn transfers(&self) -> SyncProgress {
        let describe = |target: &TargetStatus| {
            let (step, bytes) = target.transfer.progress()?;
            Some(BackupTransfer { label: target.label(), step: step.to_owned(), bytes })
        };
        SyncProgress { transfers: self.targets().iter().filter_map(describe).collect() }
    }
}

/// Checks again what a default restore would choose, and updates the finding about it (see
/// `restorable`).
fn check_restorable(
    target: &TargetStatus,
    node: &dyn Source,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<(), OnDemandError> {
    let find = || {
        let result = target.find_diverged(node, &Stop::default());
        result.map_err(|error| OnDemandError::Failed(format!("a restore would fail: {error}")))
    };
    let mut diverged = find()?;
    if diverged.is_some() {
        // If the other timeline is a restore drill that has written nothing, it is enough to record
        // that this cluster still runs.
        target.requests.send(BackupRequest::ContestClaims).wait(keep_waiting);
        diverged = find()?;
    }
    keep_waiting()
        .then(|| target.report_diverged(node, diverged.as_ref()))
        .ok_or(OnDemandError::Ended)
}

/// Reads the newest backup of a directory target if it is small, and returns whether that fails or
/// finds other bytes than were sent.
fn has_damaged_backup(target: &TargetStatus, keep_waiting: &dyn Fn() -> bool) -> bool {
    let small = target.newest().filter(|backup| backup.file.stored_bytes <= READ_BYTES_MAX);
    target.plan.address.kind == "file"
        && small.is_some_and(|backup| {
            check_stored_bytes(target, &backup, keep_waiting).is_err() && keep_waiting()
        })
}

fn not_skipped(outcome: BackupOutcome) -> Result<(), OnDemandError> {
    if outcome == BackupOutcome::Empty { Err(OnDemandError::Empty) } else { Ok(()) }
}

fn back_up(target: &TargetStatus, keep_waiting: &dyn Fn() -> bool) -> Result<(), OnDemandError> {
    wait(&target.requests.send(BackupRequest::BackUp), target, keep_waiting)
        .and_then(not_skipped)?;
    send_log(target, keep_waiting)
}

/// Syncs the archive and checks its newest files. A lost log file makes all later writes
/// unrestorable, so in that case this takes a new backup.
pub(in crate::recovery::backup) fn sync_and_check(
    target: &TargetStatus,
    goal: u64,
    is_read_back: bool,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<(), OnDemandError> {
    let has_loss = || {
        sync_archive(target, goal, keep_waiting)?;
        let check = LogCheck::new(&target.archive, &Stop::default());
        let result = check.ok_or(OnDemandError::Ended)?.has_lost_latest();
        result.map_err(|error| OnDemandError::Failed(error.to_string()))
    };
    if has_loss()? || !is_read_back && has_damaged_backup(target, keep_waiting) {
        target.archive.report(ArchiveEvent::LogFileMissed);
        back_up(target, keep_waiting)?;
        if has_loss()? {
            let reason = "files of the log are missing or changed again: check the target";
            return Err(OnDemandError::Failed(reason.to_owned()));
        }
    }
    Ok(())
}

/// Waits until the archive can restore the entry `goal`. Requests a backup if the newest one is
/// lost, or a needed one has failed.
fn sync_archive(
    target: &TargetStatus,
    goal: u64,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<(), OnDemandError> {
    let pause = || keep_waiting().then(|| sleep(POLL_EVERY)).ok_or(OnDemandError::Ended);
    // The log is useless without the backup before it, so check that backup first.
    let is_idle = || !target.archive(|log| log.backups.is_running);
    if is_idle() {
        target.requests.send(BackupRequest::LookUp).wait(&|| keep_waiting() && is_idle());
    }
    keep_waiting().ok_or(OnDemandError::Ended)?;
    send_log(target, keep_waiting)?;
    loop {
        while target.archive(|log| log.backups.is_running && log.needs_backup()) {
            target.long_outage().map_or_else(pause, |reason| Err(OnDemandError::Failed(reason)))?;
        }
        // A second attempt recovers from a replaced index.
        if target
            .archive(|log| log.error.is_some() || log.progress.archived < goal || log.is_closed())
        {
            send_log(target, keep_waiting)?;
        }
        if let Some(reason) = target.archive(|log| log.error.clone()) {
            return Err(OnDemandError::Failed(reason));
        }
        // The core takes a needed backup by itself, but pauses after a failure.
        let has_failed = target.archive(|log| log.backups.has_failed && log.needs_backup());
        if has_failed || target.lost().is_some() {
            back_up(target, keep_waiting)?;
        }
        if target.archive(|log| log.can_restore(goal) && !log.needs_backup())
            && target.newest().is_some()
        {
            return Ok(());
        }
        pause()?;
    }
}

/// Downloads and checks the newest backup, and returns its name.
fn read_newest(
    target: &TargetStatus,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<String, OnDemandError> {
    if target.newest().is_some_and(|backup| backup.encrypted_to != target.plan.keys.short_names()) {
        back_up(target, keep_waiting)?;
    }
    let mut reads = 0;
    loop {
        let backup = target.newest().ok_or(OnDemandError::Ended)?;
        let Err(error) = check_stored_bytes(target, &backup, keep_waiting) else {
            return Ok(backup.name);
        };
        while target.is_running() && keep_waiting() {
            sleep(POLL_EVERY);
        }
        reads += 1;
        if reads == READS_MAX
            || target.newest().is_some_and(|newest| newest.sequence == backup.sequence)
        {
            return Err(OnDemandError::Unread { name: backup.name, reason: error });
        }
    }
}

/// Downloads a backup and compares it with the recorded size and checksum, which needs no secret
/// key.
fn check_stored_bytes(
    target: &TargetStatus,
    backup: &BackupRecord,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<(), BackendError> {
    let (plan, stop) = (&target.plan, Stop::default());
    let backend = plan.address.open(BackendPurpose::Archive, &stop).map_err(io::Error::other)?;
    let mut file = target.transfer.counting("reading back", backend.get(&backup.name)?);
    let mut bytes = 0;
    let mut source = streams::from_fn(|buffer| {
        if !keep_waiting() {
            return Err(io::Error::other(OnDemandError::Ended));
        }
        file.read(buffer).inspect(|count| bytes += *count as u64)
    });
    let digest = hashing::digest(&mut source, &stop)?;
    drop(source);
    // A leader that died right after its upload has recorded no checksum.
    if bytes == backup.file.stored_bytes
        && backup.file.stored_sha256.iter().all(|sent| *sent == digest)
    {
        return Ok(());
    }
    let reason = "the target returns data that differs from what was sent";
    Err(BackendError::Permanent(reason.to_owned()))
}
