//! Automatic backups on a schedule.
//!
//! A *target* is a configured destination of backups: a directory, a bucket or a command. Its
//! *catalogue* is a JSON file that lists the backups stored there. Targets come from the node's
//! `-auto-backup` file or from the cluster state (the replicated map of users, targets and
//! settings). The validated settings of a target are its *plan*.
//!
//! Every node runs one `backup` thread per target, but only the leader takes backups. A backup copies
//! and verifies the database, uploads the result, and removes old backups. `recovery::core` decides
//! when, and `policy` which backups are kept. The module `backends` does the I/O, `archive` stores
//! the Raft log between the backups for point-in-time recovery, and `restore` reads both.
//!
//! | file | purpose |
//! |---|---|
//! | `spec`, `config` | parsing a target; validating it into a plan |
//! | `safeguards`, `file_guard` | which changes of a target are safe; the same for `-auto-backup` |
//! | `shared` | targets in the cluster state, and how they combine with `-auto-backup` |
//! | `needs` | the memory that the targets need |
//! | `thread`, `jobs` | starting and stopping a target; the jobs that `recovery::core` orders |
//! | `chain` | when a plan without an interval or schedule takes a full backup |
//! | `lifecycle` | whether the lifecycle rules of a bucket agree with `keep` |
//! | `lookup`, `on_demand` | whether the newest backup is still there; `quorlite backups now` |
//! | `transfer` | the progress of the running upload or download |
//! | `pinning`, `pin_check` | named backups that retention never removes; noticing their loss |
//! | `sync` | waiting until the targets have all writes; reading a backup back |
//! | `answers` | the JSON messages for the client and for other members |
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
//! | `first_start` | whether the targets are known to be new |
//! | `stored_settings` | waiting until a target has the cluster's settings |
//! | `target_status`, `status` | the status of one target, and of all targets |
//! | `target_findings`, `local_checks` | problems of a target; problems of this host's access to it |
//! | `heartbeat` | notifying a monitoring service of each successful backup |
//! | `error` | the errors of a backup |

mod acceptance;
pub(super) mod answers;
mod backup_check;
mod chain;
mod cold_storage;
pub(super) mod config;
mod daily_check;
mod error;
pub(super) mod file_guard;
pub(super) mod first_start;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod heartbeat;
mod jobs;
mod lifecycle;
mod local_catalogue;
mod local_checks;
mod lookup;
pub(super) mod needs;
mod on_demand;
mod pin_check;
mod pinning;
mod policy;
pub(crate) mod protect;
mod prune;
mod reconcile;
pub(super) mod recorded_retention;
mod replaced;
mod restorable;
mod retention;
pub(super) mod rollback;
pub(super) mod run;
pub(super) mod safeguards;
pub(super) mod shared;
pub(super) mod spec;
mod stage;
pub(super) mod status;
mod stored_backups;
mod stored_settings;
mod sync;
pub mod target;
mod target_findings;
pub(super) mod target_status;
pub(super) mod thread;
mod transfer;
mod upload;

#[cfg(test)]
#[path = "../../../tests/backup_simulation/mod.rs"]
mod simulation;

use serde::Deserialize as _;
use serde_json::{Value, json};

pub(crate) use answers::{
    BackupsReport, OnDemandAnswer, SyncAnswer, SyncProgress, SyncRequest, TargetOutcome,
};
pub(crate) use first_start::is_first_start;
pub use local_catalogue::LocalCatalogue;
pub(crate) use needs::BackupNeeds;
pub(crate) use pinning::{PinRefusal, remove_pin};
pub(crate) use prune::{PruneOptions, prune};
pub(crate) use recorded_retention::describe_retention;
pub(crate) use shared::file::FileTargets;
pub(crate) use shared::inherited::InheritedTargets;
pub(crate) use shared::record::{TargetChange, TargetError};
pub(crate) use shared::summary::{TargetSource, TargetSummary, shortfalls};
pub(crate) use shared::trial::{TargetTrial, TrialStep};
pub(crate) use spec::TargetSpec;
pub use status::BackupHandle;
pub(crate) use target_findings::target_finding;
pub use target_status::Gauges;

pub use crate::common::util::stop::Stop;
pub use crate::recovery::archive::Peers;
pub(crate) use crate::recovery::backends::BackupDisk;

use crate::common::findings::Probe;
use answers::BackupsQuestion;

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
