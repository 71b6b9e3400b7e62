//! The jobs for a target's full backups, and its settings and status.
//!
//! A *target* is a configured destination of backups: a directory, a bucket or a command. Its
//! *catalogue* is a JSON file that lists the backups stored there. Targets come from the node's
//! `-auto-backup` file or from the cluster state (the replicated map of users, targets and
//! settings). The validated settings of a target are its *plan*.
//!
//! Every node runs the tasks of each target, but only the leader takes backups. A backup copies and
//! verifies the database, uploads the result, and removes old backups. `recovery::core` decides
//! when, and which backups are kept. The module `backends` does the I/O, `archive` stores the Raft
//! log between the backups for point-in-time recovery, and `restore` reads both.
//!
//! | file | purpose |
//! |---|---|
//! | `settings/` | the configuration of a target, and the rules for changing it |
//! | `jobs/` | performing the jobs of the core, and the steps of one backup |
//! | `checks/` | the jobs that look for problems at a target |
//! | `removal/` | deleting old backups |
//! | `requests/` | the commands that wait for a target |
//! | `shared/` | targets in the cluster state, and how they combine with `-auto-backup` |
//! | `tasks` | starting and stopping a target |
//! | `transfer` | the progress of the running upload or download |
//! | `protect/` | the same backups for a SQLite file that another program writes |
//! | `target` | a storage backend with its catalogue |
//! | `local_catalogue` | the catalogue that the nodes keep for a target of type `exec` |
//! | `target_status`, `status` | the handle and the status of one target, and of all targets |
//! | `target_findings` | the problems of a target, computed from its state |
//! | `metrics` | the gauges of all targets |
//! | `heartbeat` | notifying a monitoring service of each successful backup |
//! | `error` | the errors of a backup |

pub(crate) mod checks;
mod error;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod heartbeat;
pub(crate) mod jobs;
mod local_catalogue;
mod metrics;
pub(crate) mod protect;
pub(crate) mod removal;
pub(crate) mod requests;
pub(crate) mod settings;
pub(super) mod shared;
pub(super) mod status;
pub mod target;
mod target_findings;
pub(super) mod target_status;
pub(super) mod tasks;
mod transfer;

#[cfg(test)]
#[path = "../../../tests/backup_simulation/mod.rs"]
mod simulation;

use serde::Deserialize as _;
use serde_json::{Value, json};

pub use local_catalogue::LocalCatalogue;
pub(crate) use removal::prune::{PruneOptions, prune};
pub(crate) use removal::recorded_retention::describe_retention;
pub(crate) use requests::answers::{
    BackupsReport, OnDemandAnswer, SyncAnswer, SyncProgress, SyncRequest, TargetOutcome,
};
pub(crate) use requests::pinning::{PinRefusal, remove_pin};
pub(crate) use settings::first_start::is_first_start;
pub(crate) use settings::needs::BackupNeeds;
pub(crate) use settings::spec::TargetSpec;
pub(crate) use shared::file::FileTargets;
pub(crate) use shared::inherited::InheritedTargets;
pub(crate) use shared::record::{TargetChange, TargetError};
pub(crate) use shared::summary::{TargetSource, TargetSummary, shortfalls};
pub(crate) use shared::trial::{TargetTrial, TrialStep};
pub use status::BackupHandle;
pub(crate) use target_findings::target_finding;
pub use target_status::Gauges;

pub use crate::common::util::stop::Stop;
pub use crate::recovery::archive::Peers;
pub(crate) use crate::recovery::backends::BackupDisk;

use crate::common::findings::Probe;
use requests::answers::BackupsQuestion;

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
    report.stalest = backups.as_ref().and_then(|backups| backups.metrics().stalest());
    let age = backups.and_then(|backups| backups.verified_age());
    report.verified_age_ms = age.and_then(|age| age.as_millis().try_into().ok());
    report
}
