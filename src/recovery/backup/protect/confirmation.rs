//! Establishes whether a plain restore from one target would give the protected file, before
//! `protect` calls its heartbeat URL, answers a sync or exits with status 0.
//!
//! Having uploaded everything is not enough, because another machine may have begun to write to the
//! same target, as in an overlapping deployment. The full check reads the end of every timeline, so
//! it is repeated only when the catalogue or the log of another timeline has changed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::error::ProtectError;
use super::source::ProtectedFile;
use super::start::open_store;
use crate::common::findings::{Finding, FindingKind, Probe};
use crate::common::os;
use crate::recovery::backup::requests::on_demand::OnDemandError;
use crate::recovery::backup::requests::sync::sync_and_check;
use crate::recovery::backup::target_findings::target_finding;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::core::uploads::UploadRequest;
use crate::recovery::restore::ForeignActivity;
use crate::recovery::source::Source as _;

/// How long a stopping process waits for the last check of a target, unless a backup is running.
pub(super) const LAST_CHECK_MAX: Duration = Duration::from_mins(1);

/// Earlier timelines are the ordinary result of a restore, and a wrong disk makes the uploads fail.
const ONLY_FOR_SERVERS: [FindingKind; 3] =
    [FindingKind::FormerCluster, FindingKind::SameDisk, FindingKind::OtherDisk];

/// A file and one of its targets, whose tasks are running. Any thread may use this.
pub(super) struct Confirmation {
    source: Arc<ProtectedFile>,
    pub(super) status: TargetStatus,
    /// What others had stored before the last full check that has passed.
    harmless: Mutex<Option<ForeignActivity>>,
}

impl Confirmation {
    pub(super) fn new(source: Arc<ProtectedFile>, status: TargetStatus) -> Self {
        Self { source, status, harmless: Mutex::default() }
    }

    /// The last entry that the target has, once its archive is open.
    pub(super) fn archived(&self) -> Option<u64> {
        self.status.archive(|log| log.index.as_ref().map(|_| log.progress.archived))
    }

    /// Waits until the target can restore the recorded state, and checks its newest files.
    pub(super) fn sync(&self, keep_waiting: &dyn Fn() -> bool) -> Result<(), ProtectError> {
        let status = &self.status;
        let keep_waiting =
            &|| keep_waiting() && status.long_outage().is_none() && !self.source.stop.is_set();
        sync_and_check(status, self.source.applied(), false, keep_waiting).map_err(|error| {
            let reason = match error {
                OnDemandError::Ended => {
                    status.long_outage().unwrap_or("it does not respond".to_owned())
                }
                error => error.to_string(),
            };
            ProtectError::target(format!(
                "cannot confirm that {} has the file: {reason}",
                status.destination
            ))
        })
    }

    /// Reads the target. Fails if a restore would not give the file, or the target fails `probe`.
    pub(super) fn confirm(&self, probe: Probe) -> Result<(), ProtectError> {
        let timeline = self.status.archive(ArchiveState::timeline).unwrap_or_default();
        let activity =
            ForeignActivity::read(&open_store(&self.status.plan, &self.source)?, &timeline)?;
        if activity.is_none() || activity != *os::lock(&self.harmless) {
            let diverged = self.status.find_diverged(&*self.source, &self.source.stop)?;
            self.status.report_diverged(&*self.source, diverged.as_ref());
            *os::lock(&self.harmless) = activity.filter(|_| diverged.is_none());
        }
        self.known_problem(probe).map_or(Ok(()), |problem| Err(ProtectError::target(problem)))
    }

    /// Waits until the archiver has stored the last sighting and a sign of life.
    pub(super) fn send_sign_of_life(&self) -> Result<(), ProtectError> {
        let (reply, began) = (self.status.archive.request(UploadRequest::FlushAndSign), os::now());
        let answer = reply.and_then(|reply| reply.wait(&|| os::since(began) <= LAST_CHECK_MAX));
        let answer = answer.unwrap_or_else(|| Err("the target does not respond".to_owned()));
        answer.map_err(ProtectError::target)
    }

    /// The problem that the tasks of the target have found, without a request to it.
    pub(super) fn known_problem(&self, probe: Probe) -> Option<String> {
        self.status.failure(probe).or_else(|| self.status.read(|state| state.attempts.last_error()))
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut all = self.status.findings();
        let failed = self.status.read(|state| state.attempts.last_error());
        all.extend(failed.map(|error| target_finding(FindingKind::BackupFailed, &error)));
        if !self.status.archive(|log| log.can_restore(0)) {
            all.push(target_finding(FindingKind::NoBackupYet, "the full backup is not stored yet"));
        }
        let prefix = format!("target {}: ", self.status.label());
        let labelled = all.into_iter().map(|finding| finding.with_prefix(&prefix));
        let all = labelled.chain(self.status.local_findings());
        all.filter(|finding| !ONLY_FOR_SERVERS.contains(&finding.kind)).collect()
    }
}
