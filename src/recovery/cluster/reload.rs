//! Applies changes of the `-auto-backup` file and of the cluster's backup targets while the node
//! runs.
//!
//! The `backup-file` thread polls the file, and also notices changes of the cluster state (the
//! replicated map that holds the cluster's targets). New settings replace the tasks of all
//! targets, as a restart would, but the node keeps serving. The new tasks continue from what is
//! stored at the targets. If the changed file has an error, its previous contents stay in effect.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde_json::json;

use super::fingerprint::ConfigFingerprint;
use super::page_repair::{BackupRepairThread, start_page_repair};
use super::source::APPLY_WAIT_MAX;
use super::startup::{BackupFile, StartingBackups};
use super::tasks::{BackupTasks, Configured};
use crate::common::auth::Users;
use crate::common::memory::SetAside;
use crate::common::os::{self, Sleeper, Worker};
use crate::node::Handle;
use crate::recovery::backup::Peers;
use crate::recovery::backup::checks::rollback;
use crate::recovery::backup::requests::answers::BackupsReport;
use crate::recovery::backup::settings::config;
use crate::recovery::backup::settings::file_guard::FileGuard;
use crate::recovery::backup::settings::needs::BackupNeeds;
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::backup::shared::combination::CombinedTargets;
use crate::recovery::backup::shared::inherited::InheritedTargets;
use crate::recovery::backup::shared::summary::{TargetSource, TargetSummary, shortfalls};
use crate::recovery::backup::status::{BackupHandle, Reload, ReloadError};

/// How long a start waits for the log entries that add the targets of its markers.
const REPLAY_WAIT_MAX: Duration = Duration::from_mins(10);

/// How often the file is read. A change takes effect once two reads agree, so that an editor has
/// time to finish writing.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// How long a shutdown waits for a read. The file may be on a network share that hangs.
const STOP_WAIT_MAX: Duration = Duration::from_secs(1);

/// The node's automatic backups, which are reloaded when their settings change. Every node has
/// this, even a node without a target.
pub(crate) struct ReloadingBackups {
    worker: Arc<Worker>,
    reloader: Arc<Reloader>,
}

struct Reloader {
    node: Handle,
    peers: Arc<dyn Peers>,
    users: Arc<Users>,
    backups: BackupHandle,
    /// The fingerprint of the configuration at startup, or `None` without `-auto-backup`.
    first: Option<ConfigFingerprint>,
    /// The memory that the budget set aside for backups at startup.
    budgeted: BackupNeeds,
    state: Mutex<ReloaderState>,
}

/// The settings in effect, and the tasks that run them.
struct ReloaderState {
    file: BackupFile,
    guard: FileGuard,
    /// All targets in the cluster state, as last applied.
    cluster: Vec<TargetSpec>,
    /// The targets in `cluster` that affect the tasks of this node.
    added: Vec<TargetSpec>,
    tasks: TaskState,
    /// Started together with the first target.
    page_repair: Option<BackupRepairThread>,
    /// The memory that the targets need beyond `budgeted`.
    memory: Option<SetAside>,
}

enum TaskState {
    /// The node has not begun to join its cluster.
    Waiting(Configured),
    Running(BackupTasks),
    /// The new tasks could not start.
    Broken,
    Stopping,
}

impl ReloadingBackups {
    /// Publishes the targets in the status, and tells the newly started node whether an archive
    /// needs its Raft log. The targets' tasks are not started yet.
    pub(crate) fn new(
        starting: &StartingBackups,
        node: Handle,
        peers: Arc<dyn Peers>,
        users: Arc<Users>,
    ) -> io::Result<Self> {
        await_marked_targets(&node);
        let guard = FileGuard::open(node.folder());
        let reloader = Arc::new(Reloader {
            node,
            peers,
            users,
            backups: starting.handle.clone(),
            first: starting.file.fingerprint.clone(),
            budgeted: starting.budgeted.get().copied().unwrap_or_default(),
            state: Mutex::new(ReloaderState {
                file: BackupFile::default(),
                guard,
                cluster: Vec::new(),
                added: Vec::new(),
                tasks: TaskState::Waiting(Configured::new(Vec::new())?),
                page_repair: None,
                memory: None,
            }),
        });
        let file = Some(starting.file.clone());
        reloader.apply(&mut os::lock(&reloader.state), file).map_err(io::Error::other)?;
        reloader.node.entries().recover_unarchived(reloader.backups.archives().len());
        let (weak, watcher): (Weak<Reloader>, _) =
            (Arc::downgrade(&reloader), Arc::clone(&reloader));
        reloader.backups.reload_with(weak);
        let worker =
            Worker::spawn("backup-file", STOP_WAIT_MAX, move |sleeper| watcher.watch(sleeper))?;
        Ok(Self { worker: Arc::new(worker), reloader })
    }

    /// Starts the tasks of the targets. Must be called only once.
    pub(crate) fn start(&self) -> io::Result<()> {
        let mut state = os::lock(&self.reloader.state);
        let before = std::mem::replace(&mut state.tasks, TaskState::Broken);
        let TaskState::Waiting(configured) = before else { unreachable!("they have started") };
        self.reloader.run(&mut state, configured)
    }

    /// Triggers an immediate read of the file, without waiting for the result.
    pub(crate) fn read_again(&self) {
        self.worker.wake();
    }

    /// Returns a function that the caller runs periodically to wake the thread when the cluster state
    /// changes. Returns `None` if there is a file, because the thread then polls by itself.
    pub(crate) fn poll_task(&self) -> Option<Box<dyn Fn() + Send>> {
        if self.reloader.first.is_some() {
            return None;
        }
        let (worker, state) =
            (Arc::clone(&self.worker), self.reloader.node.cluster_state().shared());
        let seen = Cell::new(0);
        Some(Box::new(move || {
            let version = state.get().version();
            if seen.replace(version) != version {
                worker.wake();
            }
        }))
    }

    /// Stops reloading, and returns the targets' tasks if they are running.
    pub(crate) fn end(self) -> Option<BackupTasks> {
        match std::mem::replace(&mut os::lock(&self.reloader.state).tasks, TaskState::Stopping) {
            TaskState::Running(tasks) => Some(tasks),
            TaskState::Waiting(_) | TaskState::Broken | TaskState::Stopping => None,
        }
    }
}

impl Reloader {
    fn watch(&self, sleeper: &Sleeper) {
        let mut seen = self.first.clone();
        let pause = if seen.is_some() { POLL_EVERY } else { Duration::MAX };
        loop {
            let is_woken = match sleeper.0.recv_timeout(pause) {
                Ok(()) => true,
                Err(error) if error.is_timeout() => false,
                Err(_) => return,
            };
            let before = std::mem::replace(&mut seen, self.current_fingerprint());
            if is_woken || before == seen {
                // `/status` shows the error.
                self.apply_changes(seen.as_ref()).ok();
            }
        }
    }

    fn current_fingerprint(&self) -> Option<ConfigFingerprint> {
        self.first.as_ref().map(ConfigFingerprint::reread)
    }

    /// Applies the cluster's targets, and the file too if its fingerprint `current` has changed.
    /// Records the outcome in the status.
    fn apply_changes(&self, current: Option<&ConfigFingerprint>) -> Result<(), ReloadError> {
        let mut state = os::lock(&self.state);
        if matches!(state.tasks, TaskState::Stopping) {
            return Err(ReloadError::Stopping);
        }
        let changed = current.filter(|current| state.file.fingerprint.as_ref() != Some(current));
        let done = match changed.map(|now| self.read(&now.path)).transpose() {
            Ok(file) => self.apply(&mut state, file),
            Err(error) => self.apply(&mut state, None).and(Err(error)),
        };
        if let (Some(file), Ok(())) = (changed, &done) {
            log::info!("the backups now follow the changed {}", file.path.display());
        }
        self.backups.record_reload(&done);
        done
    }

    fn read(&self, path: &Path) -> Result<BackupFile, ReloadError> {
        let file = BackupFile::read(path, self.node.folder()).map_err(ReloadError::invalid)?;
        if !BackupNeeds::for_plans(&file.plans).fits(self.budgeted) {
            return Err(ReloadError::NeedsMemory);
        }
        Ok(file)
    }

    /// Returns the cluster's targets. On the founding host (where `init` ran), this omits targets
    /// that were copied from its `file` and have since been removed from it.
    fn cluster_targets(&self, file: &BackupFile) -> Vec<TargetSpec> {
        let state = self.node.cluster_state().get();
        let mut targets = TargetSpec::all_in(&state);
        if self.node.cluster_state().setting_values().is_founder {
            let inherited = InheritedTargets::from_state(&state);
            let is_in_file =
                |id: &str| file.plans.iter().any(|plan| TargetSummary::from_plan(plan).id == id);
            targets.retain(|target| !inherited.has(target) || is_in_file(&target.id()));
        }
        targets
    }

    fn combine(&self, file: &BackupFile, cluster: &[TargetSpec]) -> CombinedTargets {
        CombinedTargets::new(&file.plans, cluster, self.node.folder(), Some(self.budgeted))
    }

    /// Puts the cluster's current targets into effect, together with the `new` file if there is
    /// one.
    fn apply(
        &self,
        state: &mut ReloaderState,
        mut new: Option<BackupFile>,
    ) -> Result<(), ReloadError> {
        if let Some(file) = &mut new {
            state.guard.admit(&mut file.plans);
        }
        let cluster = self.cluster_targets(new.as_ref().unwrap_or(&state.file));
        let must_restart = new.is_some() || matches!(state.tasks, TaskState::Broken);
        if !must_restart && cluster == state.cluster {
            return Ok(());
        }
        let file = new.unwrap_or_else(|| state.file.clone());
        let CombinedTargets { plans, added, summaries } = self.combine(&file, &cluster);
        if must_restart || added != state.added {
            state.guard.remember(&plans);
            let needs = BackupNeeds::for_plans(&plans);
            let targets = config::open_all(plans, self.node.folder());
            let new = Configured::new(targets.map_err(ReloadError::invalid)?);
            self.replace(state, new.map_err(ReloadError::NoThread)?)?;
            state.memory = None;
            state.memory = Some(needs.set_aside(self.budgeted));
        }
        if cluster != state.cluster {
            let labels: Vec<_> = cluster.iter().map(TargetSpec::label).collect();
            log::info!("the backup targets of the cluster are now {labels:?}");
        }
        for shortfall in shortfalls(&summaries, &self.backups.summaries()) {
            log::warn!("this node now {shortfall}");
        }
        self.backups.set_summaries(summaries);
        (state.file, state.cluster, state.added) = (file, cluster, added);
        Ok(())
    }

    /// Ends the tasks of all targets, and starts those of `new` unless the node is still waiting
    /// to join.
    fn replace(&self, state: &mut ReloaderState, new: Configured) -> Result<(), ReloadError> {
        let is_waiting = matches!(state.tasks, TaskState::Waiting(_));
        if let TaskState::Running(tasks) = std::mem::replace(&mut state.tasks, TaskState::Broken)
            && new.backups.recipients() != self.backups.recipients()
        {
            // Pending log entries must not be sent unencrypted, or encrypted to a key that has been
            // removed.
            tasks.cancel();
        }
        new.backups
            .targets()
            .iter()
            .for_each(|target| rollback::resume(target, &self.node, self.node.folder()));
        self.node.entries().change_archives(new.archive_count());
        self.backups.replace(&new.backups);
        if is_waiting {
            state.tasks = TaskState::Waiting(new);
            return Ok(());
        }
        self.run(state, new).map_err(ReloadError::NoThread)
    }

    fn run(&self, state: &mut ReloaderState, new: Configured) -> io::Result<()> {
        if state.page_repair.is_none() && self.backups.has_targets() {
            state.page_repair = Some(start_page_repair(self.node.clone(), self.backups.clone())?);
        }
        let new = Configured { users: Arc::clone(&self.users), ..new };
        let tasks = new.start(&self.node, &self.peers)?;
        state.tasks = TaskState::Running(tasks);
        Ok(())
    }
}

impl Reload for Reloader {
    fn reload(&self) -> Result<(), ReloadError> {
        self.apply_changes(self.current_fingerprint().as_ref())
    }

    fn compare_with_leader(&self) -> Result<(), ReloadError> {
        let (cluster, mut local) = (self.node.raft().cluster(), self.backups.summaries());
        let Some(leader) = cluster.leader().filter(|leader| leader.id != cluster.id) else {
            return Ok(());
        };
        let has_only_file = local.iter().all(|target| target.source == TargetSource::File);
        local.retain(|target| !target.recipients.is_empty());
        if local.is_empty() {
            return Ok(());
        }
        let answer = self.peers.ask(&leader.raft_address, &json!({ "reload": true }));
        let answer =
            answer.and_then(|json| serde_json::from_value(json).map_err(|error| error.to_string()));
        let answer: BackupsReport = answer.map_err(ReloadError::NoAnswer)?;
        let differs = if has_only_file {
            // An older release does not report its keys.
            answer.recipients.is_some_and(|recipients| recipients != self.backups.recipients())
        } else {
            let on_leader = answer.targets.unwrap_or_default();
            let is_shared = |target: &TargetSummary| target.source == TargetSource::Cluster;
            let has_other_keys =
                |target: &TargetSummary| match on_leader.iter().find(|other| other.id == target.id)
                {
                    // For a target of the cluster, this node may simply be lagging behind.
                    other if is_shared(target) && other.is_none_or(is_shared) => false,
                    Some(other) => other.recipients != target.recipients,
                    None => on_leader.iter().all(|other| other.recipients != target.recipients),
                };
            local.iter().any(has_other_keys)
        };
        if differs { Err(ReloadError::OtherKeys(leader.id.clone())) } else { Ok(()) }
    }

    fn file(&self) -> Option<PathBuf> {
        self.first.as_ref().map(|file| file.path.clone())
    }

    fn data_directory(&self) -> &Path {
        self.node.folder()
    }

    fn summaries_with(&self, new: &[TargetSpec]) -> Vec<TargetSummary> {
        let file = os::lock(&self.state).file.clone();
        let mut cluster = self.cluster_targets(&file);
        cluster.retain(|old| new.iter().all(|target| target.id() != old.id()));
        cluster.extend_from_slice(new);
        self.combine(&file, &cluster).summaries
    }
}

/// If there is a rollback marker, waits until the starting `node` knows the cluster's targets.
fn await_marked_targets(node: &Handle) {
    if rollback::has_marker(node.folder()) {
        node.raft().await_replay(REPLAY_WAIT_MAX);
        // A damaged database applies no entries, which must not keep the node from starting.
        node.raft().wait_applied(APPLY_WAIT_MAX).ok();
    }
}
