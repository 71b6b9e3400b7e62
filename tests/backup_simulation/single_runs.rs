//! Runs single backups without a core, for the tests that interrupt one.

use std::sync::Arc;

use crate::recovery::backup::error::BackupError;
use crate::recovery::backup::jobs::job::TargetLink;
use crate::recovery::backup::jobs::reconcile::CatalogueKeeper;
use crate::recovery::backup::jobs::run::BackupTaker;
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::backup::target::BackupTarget;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::core::backup_jobs::BackupOutcome;
use crate::recovery::driver::Driver;
use crate::recovery::source::Source;

pub(super) fn link(plan: &BackupPlan, target: BackupTarget, host: Arc<dyn Source>) -> TargetLink {
    let status = TargetStatus::new(target.describe(), plan, &Driver::start().unwrap());
    TargetLink { target, host, status }
}

/// Takes a scheduled backup, as a new leader would.
pub(super) fn run(link: &TargetLink) -> Result<BackupOutcome, BackupError> {
    BackupTaker::default().run(link.job(), &mut CatalogueKeeper::new(None), true, None)
}
