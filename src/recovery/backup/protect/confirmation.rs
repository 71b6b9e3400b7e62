//! Asks the target whether a plain restore would give the protected file, before `protect` calls
//! its heartbeat URL or exits with status 0.
//!
//! Having uploaded everything is not enough, because another machine may have begun to write to the
//! same target, as in an overlapping deployment. The full check reads the end of every timeline, so
//! it is repeated only when the catalogue or the log of another timeline has changed.

use std::sync::Arc;

use super::error::ProtectError;
use super::source::ProtectedFile;
use crate::common::findings::{FindingKind, Probe};
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::state::archive::{ArchiveEvent, ArchiveState};
use crate::recovery::restore::{ArchiveStore, ForeignActivity};

#[derive(Clone)]
pub(super) struct Confirmation {
    source: Arc<ProtectedFile>,
    status: TargetStatus,
    store: ArchiveStore,
    /// What others had stored before the last full check that has passed.
    harmless: Option<ForeignActivity>,
}

impl Confirmation {
    pub(super) fn new(
        source: Arc<ProtectedFile>,
        status: TargetStatus,
        store: ArchiveStore,
    ) -> Self {
        Self { source, status, store, harmless: None }
    }

    /// Reads the target. Fails if a restore would not give the file, or the target fails `probe`.
    pub(super) fn confirm(&mut self, probe: Probe) -> Result<(), ProtectError> {
        let timeline = self.status.archive(ArchiveState::timeline).unwrap_or_default();
        let activity = ForeignActivity::read(&self.store, &timeline)?;
        if activity.is_none() || activity != self.harmless {
            let diverged = self.status.find_diverged(&*self.source, &self.source.stop)?;
            self.status.report_diverged(&*self.source, diverged.as_ref());
            self.harmless = activity.filter(|_| diverged.is_none());
        }
        self.known_problem(probe).map_or(Ok(()), |problem| Err(ProtectError::target(problem)))
    }

    /// The problem that the tasks of the target have found, without a request to it.
    pub(super) fn known_problem(&self, probe: Probe) -> Option<String> {
        if self.status.archive(|log| log.has_started_over) {
            self.status.archive.report(ArchiveEvent::StartOverShown);
            log::warn!("the earlier backups are not at the target, so a new archive has begun");
        }
        // The finding's own fix is meant for a cluster.
        let diverged = self.status.finding(FindingKind::NotRestorable).map(|finding| {
            format!("{}. Stop the other writer, and start again to choose", finding.text)
        });
        let failed = || self.status.read(|state| state.attempts.last_error());
        diverged.or_else(|| self.status.failure(probe)).or_else(failed)
    }
}
