//! Tries new targets on one node, before the cluster takes them.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use crossbeam_channel::bounded;
use serde::{Deserialize, Serialize};

use super::destination::TargetDestination;
use super::folder;
use super::record::{ClusterTarget, TargetError};
use super::summary::{TargetSource, TargetSummary};
use crate::backends::{BackendError, FileRole, MayReplace, PutRequest, StorageBackend};
use crate::backup::status::{Board, ReloadError};
use crate::backup::target::Context;
use crate::os;
use crate::util::stop::Stop;

/// It covers a bucket's retries after a refused connection, and ends before a forwarded request.
pub(crate) const TRIAL_MAX: Duration = Duration::from_secs(20);

/// What a node has found. Each phrase follows the name of that node.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TargetTrial {
    pub(crate) failures: Vec<String>,
    pub(crate) notices: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum TrialError {
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    Node(#[from] ReloadError),
    #[error("{0}")]
    NotRun(String),
    #[error("it does not answer within {} seconds", TRIAL_MAX.as_secs())]
    Late,
}

impl TargetTrial {
    /// Each target gets a thread, because it may hang in any call.
    pub(crate) fn run(board: &Board, targets: &[ClusterTarget]) -> Self {
        let (deadline, stop) = (os::now() + TRIAL_MAX, Stop::default());
        let begin = |position| {
            let (reply, answer) = bounded(1);
            let (board, all, stop) = (board.clone(), targets.to_vec(), stop.clone());
            let work = move || drop(reply.send(try_one(&board, &all, position, stop)));
            os::spawn("backup-trial", work).map(|_| answer)
        };
        let begun: Vec<_> = (0..targets.len()).map(begin).collect();
        let mut trial = Self::default();
        for (target, answer) in targets.iter().zip(begun) {
            let answer = answer.map_err(|why| TrialError::NotRun(why.to_string()));
            match answer.and_then(|it| it.recv_deadline(deadline).or(Err(TrialError::Late))?) {
                Ok(notices) => trial.notices.extend(notices),
                Err(why) => trial.failures.push(format!("cannot use {}: {why}", target.place())),
            }
        }
        stop.set();
        trial
    }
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
    let target =
        plan.open(&Context { folder: data.to_owned(), stop }).map_err(TargetError::from)?;
    folder::check_no_foreign_file(&plan, &target)?;
    target.backend.probe()?;
    target.backend.check()?;
    if let TargetDestination::Folder { folder, .. } = TargetDestination::of(&plan.address) {
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
        if device(&folder) == device(data) {
            let shown = folder.display();
            notices.push(format!("has {shown} on the file system of its data: is a disk missing?"));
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
