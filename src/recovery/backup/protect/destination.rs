//! One target of a root. Each file of a directory has its own place below it.

use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::error::ProtectError;
use super::options::RootOptions;
use crate::common::fields::{ConfigError, forbid};
use crate::common::os;
use crate::common::util::target_url::{NAME_DEFAULT, TargetUrl};
use crate::recovery::backup::settings::config::{self, BackupPlan};
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::driver::Driver;
use crate::recovery::restore::{ArchiveError, TARGETS_MAX};

/// The longest pause between two attempts to start.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(10);

/// How many files may upload their logs to one target at a time, and how many their full backups,
/// which need much more memory.
const LOG_WORKERS: usize = 6;
const BACKUP_WORKERS: usize = 3;

pub(super) struct Destination {
    /// The URL or the file that has specified it.
    pub(super) given: String,
    pub(super) id: String,
    pub(super) plan: BackupPlan,
    /// The interval of its `log`.
    pub(super) every: Duration,
    /// A target that hangs holds up only its own workers.
    pub(super) logs: Driver,
    pub(super) backups: Driver,
    outage: Mutex<Option<Outage>>,
}

struct Outage {
    reason: String,
    /// `None` while an attempt is running.
    retry_at: Option<Instant>,
}

/// Reads the targets of a root, each with the text that has specified it.
pub(super) fn read_specs(root: &RootOptions) -> Result<Vec<(String, TargetSpec)>, ProtectError> {
    let mut all = Vec::new();
    for given in &root.targets {
        let specs = TargetSpec::read(Path::new(given))?;
        if root.is_directory && !TargetUrl::parse(given).is_ok_and(|url| !url.names_backups()) {
            return Err(ProtectError::Usage(format!(
                "{} is a directory, so each target must be the URL of a directory, without a name \
                 for the backups",
                root.path.display()
            )));
        }
        all.extend(specs.into_iter().map(|spec| (given.clone(), spec)));
    }
    for (number, (_, spec)) in (1..).zip(&mut all) {
        if !spec.has_label {
            spec.location.label = u32::to_string(&number);
        }
        // A bare mount point must not be mistaken for the disk that belongs there.
        if spec.is_directory() {
            spec.location.address.same_disk.get_or_insert(false);
        }
        spec.location.address.link.share_connections();
    }
    if all.len() > TARGETS_MAX {
        return Err(ProtectError::Usage(format!("a path can have at most {TARGETS_MAX} targets")));
    }
    Ok(all)
}

/// Validates a target for the state directory `dir`, without contacting it.
pub(super) fn plan(spec: TargetSpec, dir: &Path) -> Result<BackupPlan, ProtectError> {
    let validate = || {
        let (plan, _) = config::plan(spec, dir)?;
        forbid(!plan.verify, "protect always verifies its backups: leave out \"verify\"")?;
        let rule = "protect needs the archived log: leave out log=off, or set \"log\": \"10s\"";
        forbid(plan.log.is_none(), rule)?;
        Ok(BackupPlan { is_for_file: true, ..plan })
    };
    validate().map_err(|error| unusable(&error))
}

pub(super) fn unusable(error: &ConfigError) -> ProtectError {
    ProtectError::Usage(format!("cannot use the target: {error}"))
}

impl Destination {
    pub(super) fn new(given: String, id: String, plan: BackupPlan) -> std::io::Result<Self> {
        Ok(Self {
            given,
            id,
            every: plan.log.as_ref().map_or(RETRY_MAX, |log| log.every),
            plan: BackupPlan { heartbeat: None, ..plan },
            logs: Driver::with_workers(LOG_WORKERS)?,
            backups: Driver::with_workers(BACKUP_WORKERS)?,
            outage: Mutex::default(),
        })
    }

    /// The plan for the root itself, or for its file with the path `below`.
    pub(super) fn plan_for(&self, below: Option<&str>) -> BackupPlan {
        let mut plan = self.plan.clone();
        if let Some(dir) = below.map(|name| format!("{name}/")) {
            plan.address = plan.address.below(&dir, NAME_DEFAULT);
            plan.log.iter_mut().for_each(|log| log.address = log.address.below(&dir, NAME_DEFAULT));
        }
        plan
    }

    /// Runs `work`, which calls the target. During an outage, only one file at a time does that, and
    /// the others get its error, because each call may hold a thread for minutes.
    pub(super) fn attempt<T>(
        &self,
        work: impl FnOnce() -> Result<T, ProtectError>,
    ) -> Result<T, ProtectError> {
        if let Some(outage) = &mut *os::lock(&self.outage)
            && outage.retry_at.take_if(|at| *at <= os::now()).is_none()
        {
            return Err(ProtectError::target(&outage.reason));
        }
        let result = work();
        *os::lock(&self.outage) = match &result {
            Err(ProtectError::Target(ArchiveError::Target(reason))) => {
                let retry_at = Some(os::now() + self.every.min(RETRY_MAX) / 2);
                Some(Outage { reason: reason.clone(), retry_at })
            }
            _ => None,
        };
        result
    }

    /// Makes the next attempts call the target, because a user is waiting for them.
    pub(super) fn forget_outage(&self) {
        *os::lock(&self.outage) = None;
    }
}
