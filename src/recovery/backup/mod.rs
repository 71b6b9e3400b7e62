//! Automatic backups on a schedule, and automatic restore at the first start.
//!
//! A *target* is a configured destination of backups: a directory, a bucket or a command. Its
//! *catalogue* is a JSON file that lists the backups stored there. Targets come from the node's
//! `-auto-backup` file or from the cluster state (the replicated map of users, targets and
//! settings). The validated settings of a target are its *plan*.
//!
//! Every node runs one `backup` thread per target, but only the leader takes backups. The thread
//! copies and verifies the database, uploads the result, and removes old backups. The decisions of
//! `recovery::core` and the retention policy are pure code.
//!
//! The module `backends` does the I/O, `archive` stores the
//! Raft log between the backups for point-in-time recovery, and the top-level `restore` module
//! reads both.
//!
//! | file | purpose |
//! |---|---|
//! | `spec`, `config` | parsing a target; validating it into a plan |
//! | `safeguards`, `file_guard` | which changes of a target are safe; the same for `-auto-backup` |
//! | `shared` | targets in the cluster state, and how they combine with `-auto-backup` |
//! | `startup`, `needs` | the targets before the node runs; the memory that they need |
//! | `fingerprint`, `reload` | detecting and applying changes of the configuration |
//! | `thread`, `jobs` | starting and stopping a target; the jobs that `recovery::core` orders |
//! | `chain` | when a plan without an interval or schedule takes a full backup |
//! | `lifecycle` | whether the lifecycle rules of a bucket agree with `keep` |
//! | `lookup`, `on_demand` | whether the newest backup is still there; `quorlite backups now` |
//! | `transfer` | the progress of the running upload or download |
//! | `pinning`, `pin_check` | named backups that retention never removes; noticing their loss |
//! | `sync` | waiting until the targets have all writes; reading a backup back |
//! | `answers` | the JSON messages for the client and for other members |
//! | `host` | the node operations that a backup needs |
//! | `protect` | the same backups for a SQLite file that another program writes |
//! | `run` | the steps of one backup |
//! | `stage`, `upload` | copying, verifying and compressing the database; storing the result |
//! | `reconcile` | keeping the catalogue consistent with the files at the target |
//! | `daily_check` | detecting lost or changed files that restores depend on |
//! | `backup_check` | the same for a target without an archive |
//! | `stored_backups` | deciding whether a stored backup is intact |
//! | `cold_storage` | replacing a newest backup that was moved to cold storage |
//! | `acceptance` | starting at a new, emptied or swapped target |
//! | `restorable` | whether a default restore would return this cluster's data |
//! | `rollback` | stops a leader whose archive has writes that it lacks |
//! | `policy`, `retention` | which backups are kept; removing the others |
//! | `recorded_retention` | the retention that a target records, and the one in force |
//! | `replaced` | retention for the clusters that this one has replaced |
//! | `prune` | removing backups from another machine |
//! | `target` | a storage backend with its catalogue |
//! | `local_catalogue` | the catalogue that the nodes keep for a target of type `exec` |
//! | `restore` | loading a backup into a new cluster |
//! | `carry` | storing the cluster's settings at an encrypted target |
//! | `page_repair` | replacing corrupt pages from the backups and the archive |
//! | `target_status`, `status` | the status of one target, and of all targets |
//! | `target_findings`, `local_checks` | problems of a target; problems of this host's access to it |
//! | `heartbeat` | notifying a monitoring service of each successful backup |
//! | `error` | the errors of a backup |

mod acceptance;
mod answers;
mod backup_check;
mod carry;
mod chain;
mod cold_storage;
mod config;
mod daily_check;
mod error;
mod file_guard;
mod fingerprint;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod heartbeat;
mod host;
mod jobs;
mod lifecycle;
mod local_catalogue;
mod local_checks;
mod lookup;
mod needs;
mod on_demand;
mod page_repair;
mod pin_check;
mod pinning;
mod policy;
pub(crate) mod protect;
mod prune;
mod reconcile;
mod recorded_retention;
mod reload;
mod replaced;
mod restorable;
mod restore;
mod retention;
mod rollback;
mod run;
mod safeguards;
mod shared;
mod spec;
mod stage;
mod startup;
mod status;
mod stored_backups;
mod sync;
pub mod target;
mod target_findings;
mod target_status;
mod thread;
mod transfer;
mod upload;

#[cfg(test)]
#[path = "../../../tests/backup_simulation/mod.rs"]
mod simulation;

use std::io;
use std::sync::Arc;

use serde::Deserialize as _;
use serde_json::{Value, json};

pub(crate) use answers::{
    BackupsReport, OnDemandAnswer, SyncAnswer, SyncProgress, SyncRequest, TargetOutcome,
};
pub(crate) use carry::authority::InheritedAuthorities;
pub use local_catalogue::LocalCatalogue;
pub(crate) use needs::BackupNeeds;
pub(crate) use page_repair::{offer_file, offer_targets};
pub(crate) use pinning::{PinRefusal, remove_pin};
pub(crate) use prune::{PruneOptions, prune};
pub(crate) use recorded_retention::describe_retention;
pub(crate) use reload::ReloadingBackups;
pub(crate) use restore::is_first_start;
pub use restore::{Installing, Restore};
pub(crate) use shared::file::FileTargets;
pub(crate) use shared::inherited::InheritedTargets;
pub(crate) use shared::record::{TargetChange, TargetError};
pub(crate) use shared::summary::{TargetSource, TargetSummary, shortfalls};
pub(crate) use shared::trial::{TargetTrial, TrialStep};
pub(crate) use spec::TargetSpec;
pub(crate) use startup::StartingBackups;
pub use status::BackupHandle;
pub(crate) use target_findings::target_finding;
pub use target_status::Gauges;
pub use thread::Thread;

pub use crate::common::util::stop::Stop;
pub use crate::recovery::archive::Peers;
pub(crate) use crate::recovery::backends::BackupDisk;

use crate::common::auth::Users;
use crate::common::findings::Probe;
use crate::common::os::Gate;
use crate::node::Handle;
use crate::recovery::archive::{self, ArchiveProgress};
use answers::BackupsQuestion;
use carry::writer::SettingsThread;
use config::BackupPlan;
use run::BackupRunner;
use target_status::TargetStatus;
use thread::TargetThreads;

/// Automatic backups that are configured but not started.
struct Configured {
    targets: Vec<(BackupPlan, target::BackupTarget)>,
    /// The shared status of all targets.
    backups: BackupHandle,
    users: Arc<Users>,
}

impl Configured {
    fn new(targets: Vec<(BackupPlan, target::BackupTarget)>) -> Self {
        let statuses =
            targets.iter().map(|(plan, target)| TargetStatus::new(target.describe(), plan));
        Self {
            backups: BackupHandle::new(statuses.collect()),
            targets,
            users: Arc::new(Users::without_file()),
        }
    }

    fn archive_count(&self) -> usize {
        self.backups.archives().len()
    }

    /// Starts the threads of the targets. Fails only if a thread cannot be spawned.
    ///
    /// Any call to a target may hang, so only these threads access it. The `backup` thread probes
    /// the target first, which creates a missing directory, and the other threads wait for that
    /// probe.
    fn start(self, node: &Handle, peers: &Arc<dyn Peers>) -> io::Result<Thread> {
        let (progress, mut threads) =
            (ArchiveProgress::new(self.archive_count()), Thread(Vec::new()));
        for ((plan, mut target), status) in
            self.targets.into_iter().zip(self.backups.targets().iter())
        {
            target.attach(Arc::clone(peers));
            let (data_dir, peers) = (&target.context.folder, Arc::clone(peers));
            let (probing, probed) = Gate::closed();
            let log: Arc<dyn archive::LogSource> = Arc::new(node.clone());
            let archiving =
                archive::start(&status.archive, data_dir, &log, peers, &progress, probed.clone())?;
            let runner = BackupRunner::new(plan, target, Box::new(node.clone()), status.clone());
            let settings = SettingsThread::start(status, node, Arc::clone(&self.users), probed)?;
            threads.0.push(TargetThreads::start(runner, archiving, settings, probing)?);
        }
        Ok(threads)
    }
}

/// Handles a peer's `backups` call: exchanges catalogues and reports the age of the last verified
/// backup.
pub fn answer(
    backups: Option<&BackupHandle>,
    local_catalogue: &LocalCatalogue,
    question: &Value,
) -> Value {
    let mut answer = json!(report(backups, question));
    if let (Value::Object(fields), Value::Object(extra)) =
        (&mut answer, local_catalogue.answer(question))
    {
        fields.extend(extra);
    }
    answer
}

/// Reports the state of the target whose `label` the request specifies, or else of all targets.
pub(crate) fn report(backups: Option<&BackupHandle>, question: &Value) -> BackupsReport {
    let question = BackupsQuestion::deserialize(question).unwrap_or_default();
    let (mut report, label) = (BackupsReport::default(), question.label.as_deref());
    if let Some(backups) = backups
        && question.reloads
    {
        // The on-demand backup that follows this request fails with the error.
        backups.reload().ok();
        (report.recipients, report.targets) =
            (Some(backups.recipients()), Some(backups.summaries()));
    }
    let unusable = backups.and_then(|backups| backups.not_run(label));
    let unusable =
        unusable.filter(|finding| finding.kind.fails(Probe::BackupAge)).map(|finding| finding.text);
    let backups = backups.filter(|backups| backups.has_targets());
    report.is_configured = backups.is_some();
    let backups = match label {
        Some(label) => backups.and_then(|backups| backups.only(label)),
        None => backups.cloned(),
    };
    if let Some(backups) = &backups {
        if question.looks {
            backups.check_newest();
        }
        report.archive = backups.report_to_follower(&question.archive);
    }
    report.has_target = backups.is_some();
    report.alarm = backups.as_ref().and_then(BackupHandle::alarm).or(unusable);
    report.stalest = backups.as_ref().and_then(BackupHandle::stalest);
    let age = backups.and_then(|backups| backups.verified_age());
    report.verified_age_ms = age.and_then(|age| age.as_millis().try_into().ok());
    report
}
