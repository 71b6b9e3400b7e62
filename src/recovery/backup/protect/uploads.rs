//! Runs the tasks of a file's targets, and knows which entries those targets still need.
//!
//! The file `progress.json` in the state directory has the last entry at each target. It serves the
//! targets that this run does not have or cannot reach. It is not synced, because a loss only costs
//! such a target a full backup.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use serde_json::json;

use super::confirmation::Confirmation;
use super::error::ProtectError;
use super::root::{FileTarget, Root};
use super::source::ProtectedFile;
use super::start::{Admissions, FileStart};
use crate::common::os::{self, fs};
use crate::recovery::archive::{ArchiveProgress, NoPeers};
use crate::recovery::backup::jobs::job::TargetLink;
use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::backup::tasks::{RunningTargets, TargetTasks};
use crate::recovery::core::state::archive::{Acceptance, ArchiveEvent};
use crate::recovery::core::uploads::UploadRequest;
use crate::recovery::driver::{Mailbox, Nudge, Task, TaskHandle};
use crate::recovery::source::Source as _;

const PROGRESS: &str = "progress.json";

/// The longest pause before a target that has refused the file is asked again.
const REFUSED_PAUSE_MAX: Duration = Duration::from_mins(10);

pub(super) struct Uploads {
    root: Arc<Root>,
    source: Arc<ProtectedFile>,
    /// Gives the file's keeper a turn.
    nudge: Nudge,
    /// The targets whose tasks are running, by their position in the root.
    pub(super) joined: BTreeMap<usize, Arc<Confirmation>>,
    tasks: RunningTargets,
    pub(super) absent: BTreeMap<usize, AbsentTarget>,
}

/// A target that has not joined yet.
pub(super) struct AbsentTarget {
    pub(super) error: ProtectError,
    attempts: Receiver<Result<FileTarget, ProtectError>>,
    _task: Option<TaskHandle>,
}

/// Repeats [`FileStart::join`] on a worker of that target, because each attempt may hang.
struct JoinTask {
    root: Arc<Root>,
    source: Arc<ProtectedFile>,
    number: usize,
    attempts: Sender<Result<FileTarget, ProtectError>>,
    nudge: Nudge,
    refusals: u32,
}

impl Task for JoinTask {
    fn turn(&mut self, _: &dyn Fn() -> bool) -> Duration {
        let joined = FileStart { root: &self.root, source: &self.source }.join(self.number);
        self.refusals += u32::from(joined.as_ref().is_err_and(|error| !error.may_pass()));
        let pause = os::backoff(self.root.retry_pause(), REFUSED_PAUSE_MAX, self.refusals);
        let pause = if joined.is_ok() { Duration::MAX } else { pause };
        self.attempts.send(joined).ok();
        self.nudge.send();
        pause
    }
}

impl Drop for Uploads {
    fn drop(&mut self) {
        self.save_progress(&self.progress());
        self.source.stop.set();
    }
}

impl Uploads {
    pub(super) fn start(
        root: Arc<Root>,
        source: Arc<ProtectedFile>,
        nudge: Nudge,
        targets: Admissions,
    ) -> Self {
        let (joined, absent, tasks) =
            (BTreeMap::new(), BTreeMap::new(), RunningTargets(Vec::with_capacity(targets.len())));
        let mut uploads = Self { root, source, nudge, joined, tasks, absent };
        targets.into_iter().enumerate().for_each(|(number, target)| uploads.admit(number, target));
        uploads
    }

    fn admit(&mut self, number: usize, target: Result<FileTarget, ProtectError>) {
        let Err(error) = target.and_then(|target| self.start_tasks(target)) else { return };
        let (root, source) = (Arc::clone(&self.root), Arc::clone(&self.source));
        let (sender, attempts) = unbounded();
        let mailbox = Mailbox::<(), ()>::new(&root.destinations[number].backups);
        let task = JoinTask {
            root,
            source,
            number,
            attempts: sender,
            nudge: self.nudge.clone(),
            refusals: 0,
        };
        let _task =
            (!self.root.process.is_once).then(|| mailbox.start_task(Duration::ZERO, || task));
        self.absent.insert(number, AbsentTarget { error, attempts, _task });
    }

    fn start_tasks(
        &mut self,
        FileTarget { number, plan, target }: FileTarget,
    ) -> Result<(), ProtectError> {
        let destination = &self.root.destinations[number];
        let status = TargetStatus::new(target.describe(), &plan, &destination.logs);
        let status = status.for_file(&destination.backups, self.nudge.clone());
        // Nobody could accept an emptied target by hand, and the start has checked its disk. Only a
        // command may look empty while it is unavailable.
        let acceptance = (plan.address.kind != "exec").then_some(Acceptance::Stated);
        status.archive.report(ArchiveEvent::Accepted(acceptance));
        let link = TargetLink { target, host: self.source.clone(), status: status.clone() };
        let progress = ArchiveProgress::new(self.root.destinations.len());
        self.tasks.0.push(TargetTasks::start(link, Arc::new(NoPeers), &progress)?.0);
        if !self.root.process.is_once {
            // The archiver sends its first sign only after a period, which a process may not outlive.
            drop(status.archive.request(UploadRequest::HurrySignOfLife));
        }
        self.absent.remove(&number);
        self.joined.insert(number, Arc::new(Confirmation::new(Arc::clone(&self.source), status)));
        Ok(())
    }

    /// Starts the targets that have become available.
    pub(super) fn collect_attempts(&mut self) {
        for number in Vec::from_iter(self.absent.keys().copied()) {
            let Some(absent) = self.absent.get_mut(&number) else { continue };
            match absent.attempts.try_iter().last() {
                Some(Err(error)) => absent.error = error,
                Some(target) => self.admit(number, target),
                None => {}
            }
        }
    }

    /// Tries the absent targets on this thread.
    pub(super) fn join_now(&mut self) {
        for number in Vec::from_iter(self.absent.keys().copied()) {
            let target = FileStart { root: &self.root, source: &self.source }.join(number);
            self.admit(number, target);
        }
    }

    /// Tells the tasks that the source has changed.
    pub(super) fn nudge_tasks(&self) {
        self.joined.values().for_each(|target| target.status.state.nudge_listeners());
    }

    /// Whether one of the targets has all entries.
    pub(super) fn is_archived(&self) -> bool {
        let applied = self.source.applied();
        self.joined
            .values()
            .any(|target| target.status.archive(|log| log.progress.archived >= applied))
    }

    /// Whether a full backup is running or is about to begin.
    pub(super) fn is_backing_up(&self) -> bool {
        self.joined.values().any(|target| {
            let is_due = target
                .status
                .archive(|log| log.is_opening() || log.needs_backup() && !log.backups.has_failed);
            is_due || target.status.is_running()
        })
    }

    /// Drops the entries that no target needs from the state directory.
    pub(super) fn compact(&self) -> std::io::Result<()> {
        if !self.is_archived() {
            return Ok(());
        }
        let mut progress = self.progress();
        let dropped = self.source.compact(progress.values().copied().min().unwrap_or(0))?;
        if progress.extract_if(.., |_, archived| *archived < dropped).count() > 0 {
            self.save_progress(&progress);
        }
        Ok(())
    }

    /// The last entry at each target, by its id.
    fn progress(&self) -> BTreeMap<String, u64> {
        let saved =
            fs::read(self.root.state_of(self.source.options.below.as_deref()).join(PROGRESS));
        let (name, mut progress): (String, BTreeMap<_, _>) =
            saved.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        progress.retain(|_, _| name == self.source.name());
        for (number, target) in &self.joined {
            let known = progress.entry(self.root.destinations[*number].id.clone()).or_default();
            *known = target.archived().unwrap_or(*known);
        }
        progress
    }

    fn save_progress(&self, progress: &BTreeMap<String, u64>) {
        let path = self.root.state_of(self.source.options.below.as_deref()).join(PROGRESS);
        if !self.root.state.is_gone() {
            fs::write(path, json!([self.source.name(), progress]).to_string()).ok();
        }
    }

    /// Waits until the targets can restore all entries, for as long as they make progress.
    pub(super) fn drain(&mut self) {
        self.tasks.drain(&mut || false);
    }
}
