//! Tries new targets on one node, before the cluster takes them.
//!
//! One path can be a different disk on each box. So each node leaves an empty file, its *mark*, in
//! a folder, and then looks for those of the others.
//!
//! Each member first stores a small file at the target, and removes it if it may. A folder that
//! only some of the voters share is refused, and so is the service's private `/tmp`. A folder on
//! the file system of the data gets a warning, because a disk may not be mounted there.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::access::{self, FolderAccessError};
use super::destination::{TargetDestination, real_path, short_hash};
use super::folder;
use super::record::{ClusterTarget, TargetError};
use super::summary::{TargetSource, TargetSummary};
use crate::backends::FolderDisk;
use crate::backends::{
    BackendError, FileRole, LOG, MayReplace, PutRequest, StorageBackend, check_mounted,
    create_log_folder,
};
use crate::backup::status::{Board, ReloadError};
use crate::backup::target::Context;
use crate::os;
use crate::os::fs::{self, File};
use crate::storage::copies;
use crate::util::stop::Stop;

/// It covers a bucket's retries after a refused connection, and ends before a forwarded request.
const TRIAL_MAX: Duration = Duration::from_secs(20);

/// The later steps only touch a folder that has just answered.
const MARKS_MAX: Duration = Duration::from_secs(8);

/// All members end a step before the next begins.
#[derive(Clone)]
pub(crate) enum TrialStep {
    /// Tries each target, and leaves a mark in each folder.
    Write,
    /// Looks for the marks of these nodes.
    Look(Vec<String>),
    /// Removes the marks. The targets with these ids are accepted, and are separate disks.
    End(Vec<String>),
}

impl TrialStep {
    pub(crate) fn read(question: &Value) -> Option<Self> {
        let list = Vec::deserialize(&question["step"][1]).ok();
        match question["step"][0].as_str()? {
            "write" => Some(Self::Write),
            "look" => list.map(Self::Look),
            "end" => list.map(Self::End),
            _ => None,
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        match self {
            Self::Write => json!(["write"]),
            Self::Look(nodes) => json!(["look", nodes]),
            Self::End(separate) => json!(["end", separate]),
        }
    }

    pub(crate) fn time_max(&self) -> Duration {
        if matches!(self, Self::Write) { TRIAL_MAX } else { MARKS_MAX }
    }
}

/// What a node has found. Each phrase follows the name of that node.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TargetTrial {
    pub(crate) failures: Vec<String>,
    pub(crate) notices: Vec<String>,
    /// For each target, the nodes whose marks are there, as a phrase.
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
    Access(#[from] FolderAccessError),
    #[error("{0}")]
    NotRun(String),
    #[error("it does not answer within {} seconds", TRIAL_MAX.as_secs())]
    Late,
}

impl TargetTrial {
    /// `names` are those of the trial and of this node. Each target gets a thread, because it may
    /// hang in any call.
    pub(crate) fn run(
        board: &Board,
        targets: &[ClusterTarget],
        step: &TrialStep,
        names: [&str; 2],
    ) -> Self {
        let (deadline, stop) = (os::now() + step.time_max(), Stop::default());
        let begin = |position| {
            let (reply, answer) = oneshot::channel();
            let (board, all, stop) = (board.clone(), targets.to_vec(), stop.clone());
            let (step, names) = (step.clone(), names.map(str::to_owned));
            let work =
                move || drop(reply.send(take_step(&board, &all, position, &step, &names, stop)));
            os::spawn("backup-trial", work).map(|_| answer)
        };
        let begun: Vec<_> = (0..targets.len()).map(begin).collect();
        let mut trial = Self::default();
        for (target, answer) in targets.iter().zip(begun) {
            let answer = answer.map_err(|why| TrialError::NotRun(why.to_string()));
            match answer.and_then(|it| it.recv_deadline(deadline).or(Err(TrialError::Late))?) {
                Ok((notices, seen)) => {
                    trial.notices.extend(notices);
                    trial.seen.push(seen);
                }
                Err(why) => {
                    trial.failures.push(format!("cannot use {}: {why}", target.place()));
                    trial.seen.push(String::new());
                }
            }
        }
        stop.set();
        trial
    }
}

/// Returns the notices, and the nodes whose marks it has seen.
fn take_step(
    board: &Board,
    all: &[ClusterTarget],
    position: usize,
    step: &TrialStep,
    [trial, node]: &[String; 2],
    stop: Stop,
) -> Result<(Vec<String>, String), TrialError> {
    let (new, reloader) = (&all[position], board.reloader().ok_or(ReloadError::Stopping)?);
    let (mut notices, mut seen) = (Vec::new(), Vec::new());
    if matches!(step, TrialStep::Write) {
        notices = try_one(board, all, position, stop)?;
    }
    let plan = new.plan(reloader.data_directory())?;
    let TargetDestination::Folder { folder, name } = TargetDestination::of(&plan.address) else {
        return Ok((notices, String::new()));
    };
    let mark = |node: &str| {
        folder.join(format!(".trial-{}", short_hash(&format!("{trial} {position} {node}"))))
    };
    match step {
        TrialStep::Write => drop(File::create_new(mark(node)).map_err(BackendError::from)?),
        // NFS may answer a listing from its cache, but it has never been asked for these names.
        TrialStep::Look(nodes) => {
            seen.extend(nodes.iter().filter(|it| fs::is_present(&mark(it))).cloned());
        }
        TrialStep::End(separate) => {
            fs::remove_file(mark(node)).map_err(BackendError::from)?;
            if separate.contains(&new.id()) {
                FolderDisk::name(&folder);
            }
            // Without this folder, a leader of 0.5.0 would wait for the archive of the one before.
            let archive = folder.join(format!("{name}{LOG}"));
            if plan.log.is_some() && separate.contains(&new.id()) && !fs::is_present(&archive) {
                create_log_folder(&archive, &folder).map_err(BackendError::from)?;
            }
        }
    }
    Ok((notices, seen.join(" and ")))
}

/// Returns the notices.
fn try_one(
    board: &Board,
    all: &[ClusterTarget],
    position: usize,
    stop: Stop,
) -> Result<Vec<String>, TrialError> {
    let (new, reloader) = (&all[position], board.reloader().ok_or(ReloadError::Stopping)?);
    let (data, place) = (reloader.data_directory(), new.place());
    let plan = new.plan(data)?;
    let mut notices = Vec::new();
    for effect in reloader.summaries_with(all).into_iter().filter(|it| it.id == new.id()) {
        if let Some(why) = effect.error {
            return Err(TrialError::NotRun(why));
        }
        if effect.source == TargetSource::Both {
            let is_alike = effect.digest == TargetSummary::of(&plan).digest;
            let what = if is_alike { "its own settings" } else { "OTHER settings" };
            notices.push(format!(
                "keeps {what} for {place}, until you take that target out of its file of \
                 -auto-backup, or drop that flag if it is the only one"
            ));
        }
    }
    let destination = TargetDestination::of(&plan.address);
    if let TargetDestination::Folder { folder, name } = &destination {
        folder::check_not_below(&real_path(folder), data).map_err(TargetError::from)?;
        // The advice about access would create the directory below the bare mount point.
        check_mounted(folder)?;
        access::check(folder, name)?;
    }
    let target =
        plan.open(&Context { folder: data.to_owned(), stop }).map_err(TargetError::from)?;
    folder::check_no_foreign_file(&plan, &target)?;
    target.backend.probe()?;
    target.backend.check()?;
    if let TargetDestination::Folder { folder, .. } = destination {
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
        if device(&folder) == device(data) {
            let shown = folder.display();
            notices.push(format!("has {shown} on the file system of its data: is a disk missing?"));
        }
        if copies::is_in_memory(&folder) {
            notices.push(format!("has {} {}", folder.display(), copies::IN_MEMORY));
        }
        return Ok(notices);
    }
    if plan.log.is_some() || plan.is_append_only {
        target.backend.list(&target.catalogue_name())?;
    }
    notices.extend(try_write(&*target.backend, plan.is_append_only)?);
    Ok(notices)
}

/// Only a write tells wrong keys from keys that may not read. Returns a notice if its file stays.
fn try_write(
    backend: &dyn StorageBackend,
    is_append_only: bool,
) -> Result<Option<String>, BackendError> {
    let name = &format!("{}.trial-{}", backend.name(), os::random_name());
    let (source, may_replace): (_, MayReplace<'_>) = (&mut b"{}".as_slice(), &mut || Ok(()));
    backend.put(PutRequest { name, content: FileRole::Appended, source, may_replace })?;
    let stays = is_append_only || backend.remove(name).is_err();
    Ok(stays.then(|| format!("may not remove files, and has left {}", backend.locate(name))))
}
