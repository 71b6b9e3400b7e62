//! What every job at a target is given. Nothing in it changes during a job: a job keeps its own
//! state, and reports what it finds as events.

use std::sync::Arc;
use std::time::Duration;

use crate::common::util::stop::Stop;
use crate::recovery::backends::BackendError;
use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::backup::target::BackupTarget;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::policy::RetentionPolicy;
use crate::recovery::core::timetable::civil;
use crate::recovery::restore::format::catalogue::Catalogue;
use crate::recovery::source::{BackupSource, ClusterMember, NotLeading, Source};

/// A target, and the source that is backed up to it.
pub(in crate::recovery) struct TargetLink {
    pub(in crate::recovery) target: BackupTarget,
    pub(in crate::recovery) host: Arc<dyn Source>,
    pub(in crate::recovery) status: TargetStatus,
}

#[derive(Clone, Copy)]
pub(in crate::recovery::backup) struct Job<'j> {
    pub(in crate::recovery::backup) plan: &'j BackupPlan,
    pub(in crate::recovery::backup) target: &'j BackupTarget,
    pub(in crate::recovery::backup) host: &'j Arc<dyn Source>,
    pub(in crate::recovery::backup) stop: &'j Stop,
    pub(in crate::recovery::backup) status: &'j TargetStatus,
    /// Whether the job must pass `check_not_replaced`.
    pub(in crate::recovery::backup) defers_to_takeover: bool,
}

impl TargetLink {
    pub(in crate::recovery::backup) fn job(&self) -> Job<'_> {
        let Self { target, host, status } = self;
        let (plan, stop) = (&*status.plan, &target.context.stop);
        Job { plan, target, host, stop, status, defers_to_takeover: true }
    }
}

impl Job<'_> {
    /// The retention in force, or else the stated one.
    pub(in crate::recovery::backup) fn keep(self) -> Option<RetentionPolicy> {
        self.plan.keep_under(self.status.retention())
    }

    /// The time span within which that retention guarantees that every point in time can be restored.
    pub(in crate::recovery::backup) fn span(self) -> Option<Duration> {
        self.keep()?.within
    }

    /// See [`Source::snapshot`].
    pub(in crate::recovery::backup) fn snapshot(
        self,
        archive: Option<usize>,
    ) -> Result<BackupSource, BackupError> {
        Arc::clone(self.host).snapshot(archive).map_err(BackupError::Node)
    }

    pub(in crate::recovery::backup) fn report_catalogue(self, catalogue: &Catalogue) {
        self.status.report_catalogue(catalogue, &self.host.replaced());
    }

    /// Fails if this node would store an unencrypted backup where the last one was encrypted.
    pub(in crate::recovery::backup) fn check_keys(
        self,
        catalogue: &Catalogue,
    ) -> Result<(), BackupError> {
        let newest = catalogue.newest().or(catalogue.others.last());
        let was_encrypted = newest.is_some_and(|backup| !backup.encrypted_to.is_empty());
        Ok(self.plan.keys.may_follow(was_encrypted)?)
    }

    /// Runs `backup` while it is shown in the node's list of running work, where a user can kill it.
    pub(super) fn as_listed_work<T>(
        self,
        backup: impl FnOnce(Job<'_>) -> Result<T, BackupError>,
    ) -> Result<T, BackupError> {
        let Some(work) = self.host.member().and_then(ClusterMember::begin_work) else {
            return backup(self);
        };
        let stop = self.stop.child();
        let kill = stop.clone();
        work.facts().detail = self.target.describe();
        work.facts().waker = Some(Box::new(move |_| kill.set()));
        let outcome = backup(Job { stop: &stop, ..self });
        outcome.map_err(|error| work.refusal().map_or(error, BackupError::Node))
    }
}

/// Fails unless this node still leads in `term`. Another leader may have taken a newer backup.
pub(super) fn check_leads(host: &dyn Source, term: u64) -> Result<(), NotLeading> {
    if host.confirm_lead()? == term { Ok(()) } else { Err(NotLeading::Interrupted) }
}

/// [`check_leads`] with the error type that a backend expects for the precondition of a write.
pub(in crate::recovery::backup) fn may_replace(
    host: &dyn Source,
    term: u64,
) -> Result<(), BackendError> {
    check_leads(host, term).map_err(|error| BackendError::Changed(error.to_string()))
}

/// Formats rqlite's timestamp prefix: `YYYYMMDDHHMMSS`, in UTC.
pub(super) fn stamp(unix_milliseconds: i64) -> String {
    civil(unix_milliseconds).unwrap_or_default().strftime("%Y%m%d%H%M%S").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_prefix_has_the_format_of_rqlite() {
        assert_eq!(stamp(0), "19700101000000");
        assert_eq!(stamp(1_795_266_245_999), "20261121130405");
    }
}
