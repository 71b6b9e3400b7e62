//! The combined status of all backup targets of a node.
//!
//! `BackupHandle` is the handle through which the API reads this status for `/status`, `/metrics`
//! and `/readyz`, and requests backups and reloads. Each target's own status is in `target_status`.
//! A combined figure is that of the worst target.
//!
//! An *archive* is the Raft log stored at a target between backups, and a *timeline* is one
//! cluster's history in it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::metrics::{BackupMetrics, oldest};
use super::requests::answers::OnDemandAnswer;
use super::requests::on_demand::take_at;
use super::settings::spec::TargetSpec;
use super::shared::summary::TargetSummary;
use super::target_status::TargetStatus;
use crate::common::encrypt::Identities;
use crate::common::findings::{Finding, FindingKind, Probe};
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::archive::{ArchiveReport, ArchiveReportRequest, DrainState, TargetArchive};
use crate::recovery::core::backup_jobs::BackupRequest;
use crate::recovery::core::state::archive::{ArchiveState, SourcePhase};
use crate::recovery::restore::{
    Archive, ArchiveError, BackupInventory, ClusterTargets, LiveState, inventory,
};
use crate::recovery::source::Source;

/// How long a probe waits for its lookups, given that probes often time out after a second. A result
/// that arrives later serves the next probe.
const PROBE_WAIT_MAX: Duration = Duration::from_millis(500);

/// The status of automatic backups. Clones are cheap and share their state.
#[derive(Clone, Debug)]
pub struct BackupHandle(Arc<Mutex<SharedBackupState>>);

#[derive(Debug)]
struct SharedBackupState {
    targets: Arc<[TargetStatus]>,
    /// Also includes the cluster's targets that this node cannot run.
    summaries: Vec<TargetSummary>,
    reloader: Option<Weak<dyn Reload>>,
    /// The reason why the running targets differ from the `-auto-backup` file.
    reload_error: Option<String>,
    version: u64,
}

/// Lets [`BackupHandle`] call the owner of the tasks, which itself holds the `BackupHandle`.
pub(in crate::recovery) trait Reload: Send + Sync {
    /// Applies any changes of the file and of the cluster's targets.
    fn reload(&self) -> Result<(), ReloadError>;
    /// Fails on a follower whose file encrypts to other keys than the leader's.
    fn compare_with_leader(&self) -> Result<(), ReloadError>;
    fn file(&self) -> Option<PathBuf>;
    fn data_directory(&self) -> &Path;
    /// The targets that this node would have if the `new` ones were added to the cluster.
    fn summaries_with(&self, new: &[TargetSpec]) -> Vec<TargetSummary>;
}

/// The reason why a backup would not match the `-auto-backup` file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReloadError {
    #[error("{0}. Scheduled backups go on with the earlier settings until you correct the file")]
    Invalid(String),
    #[error(
        "the changed -auto-backup file needs more memory than this node can spare: raise \
         -memory-max. Until then, scheduled backups go on with the earlier settings"
    )]
    NeedsMemory,
    #[error("the backups have stopped, because a thread cannot start: {0}; restart the node")]
    NoThread(io::Error),
    #[error("the node is stopping; try again")]
    Stopping,
    #[error(
        "the leader, node {0}, takes the backups, and its -auto-backup file does not encrypt to \
         the keys of this node's file: make the same change on every node"
    )]
    OtherKeys(String),
    #[error("the leader does not say to which keys it encrypts ({0}); try again")]
    NoAnswer(String),
}

impl ReloadError {
    pub(in crate::recovery) fn invalid(error: impl std::fmt::Display) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// How well this node can read an archive, ordered from best to worst.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
enum Readability {
    #[default]
    Healthy,
    Alarmed,
    NoKey,
    NoKeyAndAlarmed,
}

impl Readability {
    fn for_archive(archive: &TargetArchive) -> Self {
        match archive.alarm() {
            None if archive.lacks_identity() => Self::NoKey,
            None => Self::Healthy,
            Some(_) if archive.lacks_identity() => Self::NoKeyAndAlarmed,
            Some(_) => Self::Alarmed,
        }
    }
}

impl BackupHandle {
    pub(in crate::recovery) fn new(targets: Arc<[TargetStatus]>) -> Self {
        let summaries =
            targets.iter().map(|target| TargetSummary::from_plan(&target.plan)).collect();
        let state = SharedBackupState {
            targets,
            summaries,
            version: 0,
            reloader: None,
            reload_error: None,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Whether there is any target. The last one can be removed at any time, so no method relies on
    /// this.
    pub(crate) fn has_targets(&self) -> bool {
        !self.targets().is_empty()
    }

    pub(crate) fn summaries(&self) -> Vec<TargetSummary> {
        os::lock(&self.0).summaries.clone()
    }

    /// Like [`Self::summaries`], but also includes a leader's retention in force, the disk of each
    /// directory target, and an error if the directory failed a follower's test.
    pub(crate) fn tested_summaries(&self) -> Vec<TargetSummary> {
        let (mut list, targets) = (self.summaries(), self.targets());
        for summary in list.iter_mut().filter(|summary| summary.error.is_none()) {
            let target = targets.iter().find(|target| target.plan.label == summary.label);
            if let Some(retention) = target.and_then(TargetStatus::retention) {
                summary.set_keep(retention.known().and_then(|known| known.keep));
            } else if let Some(plan) = target.map(|target| &target.plan)
                && let Some(earlier) = plan.remembered.filter(|_| plan.stated.is_default)
            {
                // A default does not replace this retention, even before the catalogue is read.
                summary.set_keep(plan.stated.following(&earlier));
            }
            summary.disk =
                target.and_then(|target| target.read(|state| state.access.disk.disk.clone()));
            summary.error =
                target.and_then(|target| target.read(|state| state.access.dir_error.clone()));
        }
        list
    }

    /// Increases whenever a change of the file or of the cluster's targets takes effect.
    pub(crate) fn version(&self) -> u64 {
        os::lock(&self.0).version
    }

    pub(in crate::recovery) fn set_summaries(&self, summaries: Vec<TargetSummary>) {
        os::lock(&self.0).summaries = summaries;
        os::lock(&self.0).version += 1;
        if let Some(finding) = self.not_run(None) {
            log::error!("{}", finding.text);
        }
    }

    /// Reports a target of the cluster that this node cannot run. With `label`, only that target is
    /// considered.
    pub(crate) fn not_run(&self, label: Option<&str>) -> Option<Finding> {
        let mut summaries = self.summaries();
        summaries.retain(|summary| label.is_none_or(|label| summary.label == label));
        let (label, message) =
            summaries.into_iter().find_map(|summary| Some((summary.label, summary.error?)))?;
        let fix = "fix the cause on that node; its log has the details: journalctl -u quorlite";
        let text = format!("target {label} is not run: {message}");
        Some(Finding::new(FindingKind::TargetNotRun, &text, fix))
    }

    /// The problems with this host's access to the targets, which apply whichever node leads.
    pub(crate) fn local_findings(&self) -> Vec<Finding> {
        self.targets()
            .iter()
            .flat_map(TargetStatus::local_findings)
            .chain(self.not_run(None))
            .collect()
    }

    /// The current targets. A reload replaces them.
    pub(in crate::recovery) fn targets(&self) -> Arc<[TargetStatus]> {
        Arc::clone(&os::lock(&self.0).targets)
    }

    pub(in crate::recovery) fn replace(&self, new: &Self) {
        os::lock(&self.0).targets = new.targets();
    }

    /// Registers the reloader that later calls of `reload` use.
    pub(in crate::recovery) fn reload_with(&self, reloader: Weak<dyn Reload>) {
        os::lock(&self.0).reloader = Some(reloader);
    }

    pub(super) fn reloader(&self) -> Option<Arc<dyn Reload>> {
        os::lock(&self.0).reloader.as_ref()?.upgrade()
    }

    /// The path of the `-auto-backup` file.
    pub(crate) fn file(&self) -> Option<PathBuf> {
        self.reloader()?.file()
    }

    /// Applies any changes of the file and of the cluster's targets.
    pub(crate) fn reload(&self) -> Result<(), ReloadError> {
        self.reloader().map_or(Ok(()), |reloader| reloader.reload())
    }

    /// Returns a message if a safeguard, such as `append_only`, stays in effect although the file
    /// has dropped it.
    pub(crate) fn held(&self) -> Option<String> {
        self.targets().iter().find_map(|target| target.plan.held.clone())
    }

    /// Records the outcome of a reload in the status, and logs each new error once.
    pub(in crate::recovery) fn record_reload(&self, done: &Result<(), ReloadError>) {
        let reload_error = done.as_ref().err().map(ReloadError::to_string);
        let before = std::mem::replace(&mut os::lock(&self.0).reload_error, reload_error.clone());
        if let Some(message) = reload_error.filter(|message| before.as_ref() != Some(message)) {
            log::error!("{message}");
        }
    }

    /// Reloads the configuration, and fails unless an on-demand backup would match this node's
    /// file.
    pub(crate) fn prepare_on_demand(&self) -> Result<(), ReloadError> {
        self.reloader().map_or(Ok(()), |reloader| {
            reloader.reload().and_then(|()| reloader.compare_with_leader())
        })
    }

    /// Like [`take_at`], for the current targets. Starts again if a reload replaces them.
    pub(crate) fn take_now(&self, keep_waiting: &dyn Fn() -> bool) -> OnDemandAnswer {
        loop {
            let targets = self.targets();
            let is_current = || Arc::ptr_eq(&targets, &self.targets());
            let mut outcomes =
                take_at(&targets, &BackupRequest::BackUp, &|| keep_waiting() && is_current());
            if is_current() {
                outcomes.extend(
                    self.summaries().iter().filter_map(super::requests::on_demand::not_run),
                );
                return OnDemandAnswer { targets: outcomes };
            }
        }
    }

    /// For each target, a prefix of each public key that it encrypts to.
    pub(in crate::recovery) fn recipients(&self) -> Vec<Vec<String>> {
        self.targets().iter().map(|target| target.plan.keys.short_names()).collect()
    }

    /// The status of the target with this label alone.
    pub(crate) fn only(&self, label: &str) -> Option<Self> {
        let find =
            |label: &str| self.targets().iter().find(|target| target.label() == label).cloned();
        let stands_in = |summary: &TargetSummary| summary.cluster_label.as_deref() == Some(label);
        let matching =
            find(label).or_else(|| find(&self.summaries().into_iter().find(stands_in)?.label));
        matching.map(|target| Self::new([target].into()))
    }

    pub(in crate::recovery) fn archives(&self) -> Vec<TargetStatus> {
        self.targets().iter().filter(|target| target.plan.log.is_some()).cloned().collect()
    }

    /// Whether the configuration asks for an archive.
    pub fn has_archive(&self) -> bool {
        !self.archives().is_empty()
    }

    /// The timelines that this node writes and that already have a backup. Those that the node can
    /// read best come first.
    pub(crate) fn timelines(&self) -> Vec<String> {
        let mut list = self.archives();
        list.sort_by_cached_key(|target| Readability::for_archive(&target.archive));
        list.iter().filter_map(|target| target.archive.timeline().ok()).collect()
    }

    /// The name of the timeline that this node writes, once it has a backup. If there are several,
    /// this is the one that the node can read best.
    pub(crate) fn own_timeline(&self) -> Result<String, ArchiveError> {
        let first = self.timelines().into_iter().next();
        first.map_or_else(|| first_archive(&self.archives()).timeline(), Ok)
    }

    /// Whether this leader is still opening an archive, and so does not know its timeline yet.
    pub(crate) fn is_opening(&self) -> bool {
        self.archives().iter().any(|target| target.archive(ArchiveState::is_opening))
    }

    /// Reads a timeline from the configured target. `stop` ends all work on the result.
    pub(crate) fn archive_of(&self, timeline: &str, stop: &Stop) -> Result<Archive, ArchiveError> {
        let has_timeline =
            |target: &TargetStatus| target.archive.timeline().is_ok_and(|name| name == timeline);
        let target = self.archives().into_iter().find(has_timeline);
        target
            .map_or_else(|| first_archive(&self.archives()), |target| target.archive)
            .open(timeline, stop)
    }

    /// Returns the reason if an archive does not protect the newest writes, or a newest backup
    /// cannot be relied on.
    pub fn alarm(&self) -> Option<String> {
        let (alarm, label) = self
            .targets()
            .iter()
            .find_map(|target| Some((target.failure(Probe::BackupAge)?, target.label())))?;
        Some(if self.targets().len() > 1 { format!("target {label}: {alarm}") } else { alarm })
    }

    /// Brings [`Self::alarm`] up to date for the targets that respond quickly.
    pub(crate) fn check_newest(&self) {
        let pending: Vec<_> =
            self.targets().iter().filter_map(TargetStatus::check_newest).collect();
        let began = Instant::now();
        for reply in pending {
            reply.wait(&|| began.elapsed() < PROBE_WAIT_MAX);
        }
    }

    /// The time since the database last matched the newest verified backup, at the target where
    /// that is longest.
    pub fn verified_age(&self) -> Option<Duration> {
        oldest(self.targets().iter().map(TargetStatus::verified_age))
    }

    /// The gauges of the current targets.
    pub fn metrics(&self) -> BackupMetrics {
        BackupMetrics(self.targets())
    }

    /// The `auto_backups` section of `/status`. It describes the first target that has a problem,
    /// or else the first target. If there are several, all are also listed in `targets`.
    pub fn status(&self) -> Value {
        let is_troubled = |target: &&TargetStatus| {
            target.gauges().failures > 0 || target.failure(Probe::BackupAge).is_some()
        };
        let targets = self.targets();
        let shown = targets.iter().find(is_troubled).or(targets.first());
        let mut status = shown.map_or_default(TargetStatus::status);
        if status["alarm"].is_null() {
            status["alarm"] = json!(self.not_run(None).map(|finding| finding.text));
        }
        if self.targets().len() > 1 {
            status["targets"] = self
                .targets()
                .iter()
                .map(|target| (target.label(), target.status()))
                .collect::<Value>();
        }
        let reload_error = os::lock(&self.0).reload_error.clone();
        if let Some(message) = reload_error.or_else(|| self.held()) {
            status["file_error"] = json!(message);
        }
        status
    }

    /// The targets for reading, with `identities` instead of the node's keys if there are any.
    pub(crate) fn readable_targets(
        &self,
        node: &dyn Source,
        identities: Option<&Identities>,
        stop: &Stop,
    ) -> ClusterTargets {
        let readable = |target: &TargetStatus| {
            let mut location = target.location();
            if let Some(identities) = identities {
                location.given_identities = identities.clone();
            }
            location.folding()
        };
        let mut own_clusters = node.replaced();
        own_clusters.push(node.name());
        let locations = self.targets().iter().map(readable).collect();
        ClusterTargets { locations, own_clusters, stop: stop.clone() }
    }

    /// Reads the targets, and lists what they can restore. The status learns of any damage.
    pub(crate) fn inventory(
        &self,
        node: &dyn Source,
        version: impl FnOnce() -> Option<DataVersion>,
    ) -> BackupInventory {
        let targets = self.targets();
        let listed = inventory(
            targets.iter().map(|target| target.location().folding()),
            || version().map(|version| LiveState { version, ..node.live_state() }),
            &Stop::default(),
        );
        for found in &listed.targets {
            let target = targets.iter().find(|target| target.plan.label == found.label);
            target.inspect(|target| target.report_listing(found));
        }
        // What was read would otherwise stay resident next to the response.
        os::return_memory();
        listed
    }

    /// The status of each target with its backups, for `/overview`.
    pub(crate) fn overview(&self) -> Value {
        self.targets().iter().map(TargetStatus::overview).collect()
    }

    /// Reports to a follower on the archive with the requested key. For an unknown key, reports on
    /// the archive that is furthest behind, since all archives have those entries.
    pub(super) fn report_to_follower(&self, question: &ArchiveReportRequest) -> ArchiveReport {
        let target = question.target.as_deref();
        let is_requested = |status: &&TargetStatus| Some(status.archive.key()) == target;
        let archives = self.archives();
        let slowest =
            || archives.iter().min_by_key(|target| target.archive(|log| log.progress.archived));
        let requested = archives.iter().find(is_requested).or_else(slowest);
        let mut report = requested.map_or_default(|target| target.archive.answer(question));
        report.drain = Some(DrainState {
            // `can_restore(0)` checks only that the archive has a usable backup.
            needs_backup: archives.iter().any(|target| target.archive(|log| !log.can_restore(0))),
            is_draining: archives
                .iter()
                .any(|target| target.archive(|log| log.phase == SourcePhase::Draining)),
        });
        report
    }
}

/// If there is no archive, this returns a placeholder whose methods report that as an error.
fn first_archive(archives: &[TargetStatus]) -> TargetArchive {
    archives.first().map_or_default(|target| target.archive.clone())
}
