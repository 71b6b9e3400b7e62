//! Tests new backup targets on one node, before `quorlite backups add` stores them in the cluster.
//! All members run each `TrialStep`.
//!
//! Each member first stores a small file at the target, and removes it if it is allowed to.
//!
//! The same path can be a shared directory, or a different disk on each host. To find out which,
//! each node creates an empty *probe file* in the directory, and then looks for the probe files of
//! the others. A directory that only some of the voters share is refused, and so is the service's
//! private `/tmp`. A directory on the same file system as the data needs `same_disk`, because it
//! may be the mount point of a missing disk.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::access::{self, DirAccessError};
use super::destination::{TargetDestination, real_path, short_hash};
use super::directory;
use super::record::TargetError;
use super::summary::{TargetSource, TargetSummary};
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::common::util::stop::Stop;
use crate::recovery::backends::BackupDisk;
use crate::recovery::backends::{
    BackendError, DiskError, FileRole, MayReplace, PutRequest, StorageBackend, check_disk,
    check_mounted,
};
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::backup::status::{BackupHandle, ReloadError};
use crate::recovery::backup::target::Context;
use crate::recovery::restore::reading::presence;
use crate::replication::storage::copies;

/// The timeout of the first step. It allows for a bucket's retries after a refused connection, and
/// is shorter than the timeout of a forwarded request.
const TRIAL_MAX: Duration = Duration::from_secs(20);

/// The timeout of the later steps, which only access a directory that has just responded.
const LATER_STEP_MAX: Duration = Duration::from_secs(8);

/// A step of the trial. All members finish one step before the next begins.
#[derive(Clone)]
pub(crate) enum TrialStep {
    /// Tests each target, and creates a probe file in each directory.
    Write,
    /// Looks for the probe files of these nodes.
    FindProbes(Vec<String>),
    /// Removes the probe files. The targets with these ids were accepted, and are on separate
    /// disks.
    End(Vec<String>),
}

impl TrialStep {
    pub(crate) fn read(question: &Value) -> Option<Self> {
        let list = Vec::deserialize(&question["step"][1]).ok();
        match question["step"][0].as_str()? {
            "write" => Some(Self::Write),
            "look" => list.map(Self::FindProbes),
            "end" => list.map(Self::End),
            _ => None,
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        match self {
            Self::Write => json!(["write"]),
            Self::FindProbes(nodes) => json!(["look", nodes]),
            Self::End(separate) => json!(["end", separate]),
        }
    }

    pub(crate) fn time_max(&self) -> Duration {
        if matches!(self, Self::Write) { TRIAL_MAX } else { LATER_STEP_MAX }
    }
}

/// One node's result of a step. Each phrase is meant to follow the name of that node.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TargetTrial {
    pub(crate) failures: Vec<String>,
    /// Whether a failure needs `same_disk`, for which `--force` is no substitute.
    #[serde(default)]
    pub(crate) needs_same_disk: bool,
    pub(crate) notices: Vec<String>,
    /// For each target, the nodes whose probe files are present, joined into a phrase.
    pub(crate) seen: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum TrialError {
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    Node(#[from] ReloadError),
    #[error(transparent)]
    Access(#[from] DirAccessError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{0}")]
    NotRun(String),
    #[error("it does not answer within {} seconds", TRIAL_MAX.as_secs())]
    TimedOut,
}

impl TargetTrial {
    /// Runs one step. `names` holds the name of the trial and that of this node. Each target gets
    /// its own thread, because any call to it may hang.
    pub(crate) fn run(
        backups: &BackupHandle,
        targets: &[TargetSpec],
        step: &TrialStep,
        names: [&str; 2],
    ) -> Self {
        let (deadline, stop) = (os::now() + step.time_max(), Stop::default());
        let begin = |position| {
            let (reply, answer) = oneshot::channel();
            let (backups, targets, stop) = (backups.clone(), targets.to_vec(), stop.clone());
            let (step, names) = (step.clone(), names.map(str::to_owned));
            let work = move || {
                drop(reply.send(take_step(&backups, &targets, position, &step, &names, stop)));
            };
            os::spawn("backup-trial", work).map(|_| answer)
        };
        let begun: Vec<_> = (0..targets.len()).map(begin).collect();
        let mut trial = Self::default();
        for (target, answer) in targets.iter().zip(begun) {
            let answer = answer.map_err(|error| TrialError::NotRun(error.to_string()));
            match answer.and_then(|receiver| {
                receiver.recv_deadline(deadline).or(Err(TrialError::TimedOut))?
            }) {
                Ok((notices, seen)) => {
                    trial.notices.extend(notices);
                    trial.seen.push(seen);
                }
                Err(error) => {
                    trial.needs_same_disk |=
                        matches!(error, TrialError::Disk(DiskError::SameDisk(_)));
                    trial.failures.push(format!("cannot use {}: {error}", target.place()));
                    trial.seen.push(String::new());
                }
            }
        }
        stop.set();
        trial
    }
}

/// Runs a step for one target. Returns the notices, and the nodes whose probe files were found.
fn take_step(
    backups: &BackupHandle,
    targets: &[TargetSpec],
    position: usize,
    step: &TrialStep,
    [trial, node]: &[String; 2],
    stop: Stop,
) -> Result<(Vec<String>, String), TrialError> {
    let (new, reloader) = (&targets[position], backups.reloader().ok_or(ReloadError::Stopping)?);
    let (mut notices, mut seen) = (Vec::new(), Vec::new());
    if matches!(step, TrialStep::Write) {
        notices = try_one(backups, targets, position, stop)?;
    }
    let plan = new.plan(reloader.data_directory())?;
    let TargetDestination::Directory { dir, .. } = TargetDestination::from_address(&plan.address)
    else {
        return Ok((notices, String::new()));
    };
    let probe_file = |node: &str| {
        dir.join(format!(".trial-{}", short_hash(&format!("{trial} {position} {node}"))))
    };
    match step {
        TrialStep::Write => drop(File::create_new(probe_file(node)).map_err(BackendError::from)?),
        // Look up each name, because NFS may serve a listing from its cache but has never seen
        // these names.
        TrialStep::FindProbes(nodes) => {
            seen.extend(nodes.iter().filter(|node| fs::is_present(&probe_file(node))).cloned());
        }
        TrialStep::End(separate) => {
            fs::remove_file(probe_file(node)).map_err(BackendError::from)?;
            if separate.contains(&new.id()) {
                BackupDisk::assign_id(&dir);
            }
        }
    }
    Ok((notices, seen.join(" and ")))
}

/// Tests one target, and returns the notices for the user.
fn try_one(
    backups: &BackupHandle,
    targets: &[TargetSpec],
    position: usize,
    stop: Stop,
) -> Result<Vec<String>, TrialError> {
    let (new, reloader) = (&targets[position], backups.reloader().ok_or(ReloadError::Stopping)?);
    let (data_dir, place) = (reloader.data_directory(), new.place());
    let plan = new.plan(data_dir)?;
    let mut notices = Vec::new();
    for effect in
        reloader.summaries_with(targets).into_iter().filter(|summary| summary.id == new.id())
    {
        if let Some(reason) = effect.error {
            return Err(TrialError::NotRun(reason));
        }
        if effect.source == TargetSource::Both {
            let is_alike = effect.digest == TargetSummary::from_plan(&plan).digest;
            let what = if is_alike { "its own settings" } else { "OTHER settings" };
            notices.push(format!(
                "keeps {what} for {place}, until you remove that target from its -auto-backup \
                 file, or drop that flag if it is the only one"
            ));
        }
    }
    let destination = TargetDestination::from_address(&plan.address);
    if let TargetDestination::Directory { dir, name } = &destination {
        directory::check_not_below(&real_path(dir), data_dir).map_err(TargetError::from)?;
        // Check the mount first, or the advice about access would create the directory below an
        // empty mount point.
        check_mounted(dir)?;
        check_disk(dir, data_dir, plan.address.same_disk)?;
        access::check(dir, name)?;
    }
    let target =
        plan.open(&Context { folder: data_dir.to_owned(), stop }).map_err(TargetError::from)?;
    directory::check_no_foreign_file(&plan, &target)?;
    target.backend.probe()?;
    target.backend.check()?;
    if let TargetDestination::Directory { dir, .. } = destination {
        if copies::is_in_memory(&dir) {
            notices.push(format!("has {} {}", dir.display(), copies::IN_MEMORY));
        }
        return Ok(notices);
    }
    if plan.log.is_some() || plan.is_append_only {
        presence::check_listing(&*target.backend)?;
    }
    notices.extend(try_write(&*target.backend, plan.is_append_only)?);
    Ok(notices)
}

/// Writes a test file, because only a write distinguishes wrong credentials from write-only ones.
/// Returns notices if a bucket ignores conditional writes, or if the file cannot be removed.
fn try_write(
    backend: &dyn StorageBackend,
    is_append_only: bool,
) -> Result<Vec<String>, BackendError> {
    let name = &format!("{}.trial-{}", backend.name(), os::random_name());
    let create = || {
        let (source, may_replace): (_, MayReplace<'_>) = (&mut b"{}".as_slice(), &mut || Ok(()));
        backend.put(PutRequest { name, content: FileRole::Appended, source, may_replace })
    };
    create()?;
    let mut notices = Vec::new();
    if backend.endpoint().is_some() && create().is_ok() {
        notices.push(format!(
            "has found that {} ignores conditional writes, and checks each name before an upload \
             instead. Let no other cluster or program write to that path",
            backend.describe()
        ));
    }
    if is_append_only || backend.remove(name).is_err() {
        notices.push(format!("may not remove files, and has left {}", backend.locate(name)));
    }
    Ok(notices)
}
