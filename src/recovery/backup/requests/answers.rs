//! The JSON messages about backups: the bodies of the `/backups` routes, which the client uses, and
//! of the `backups` call between cluster members.
//!
//! A *target* is a configured destination of backups, and its *label* is its name on a node.

use serde::{Deserialize, Serialize};

use crate::recovery::archive::{ArchiveReport, ArchiveReportRequest};
use crate::recovery::backup::shared::summary::TargetSummary;

/// The outcome of a command at one target.
#[derive(Serialize, Deserialize)]
pub(crate) struct TargetOutcome {
    pub(crate) label: String,
    /// The target's location, without secrets.
    pub(crate) place: String,
    /// A short result to show to the user, such as `taken` or `failed`.
    pub(crate) result: String,
    /// The name of the target's newest backup.
    #[serde(rename = "copy")]
    pub(crate) backup: Option<String>,
    /// The reason why the target cannot restore all writes.
    pub(crate) error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

/// The response to `backups now`, `backups claim`, `backups pin` and `backups unpin`.
#[derive(Serialize, Deserialize)]
pub(crate) struct OnDemandAnswer {
    pub(crate) targets: Vec<TargetOutcome>,
}

/// The request body of `/backups/sync`.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SyncRequest {
    /// The labels of the targets whose newest backups are downloaded.
    pub(crate) read_back: Vec<String>,
    /// Declares that the targets in `read_back` are new, emptied or swapped, so that the leader
    /// does not wait for their earlier contents to reappear.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) accept: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SyncAnswer {
    pub(crate) targets: Vec<TargetOutcome>,
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
    /// The ids of the nodes that may have lost queued writes.
    #[serde(default)]
    pub(crate) lost_queues: Vec<String>,
}

/// The response to `GET /backups/sync`.
#[derive(Serialize, Deserialize)]
pub(crate) struct SyncProgress {
    pub(crate) transfers: Vec<BackupTransfer>,
}

/// A backup that is being sent or read back.
#[derive(Serialize, Deserialize)]
pub(crate) struct BackupTransfer {
    pub(crate) label: String,
    pub(crate) step: String,
    /// The bytes transferred so far.
    pub(crate) bytes: u64,
}

/// The request of the `backups` call between members.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct BackupsQuestion {
    /// Makes the node first reload its `-auto-backup` file and the cluster's targets, and describe
    /// the result.
    #[serde(rename = "reload")]
    pub(crate) reloads: bool,
    /// Makes the node first check that the newest backups are still at their targets.
    #[serde(rename = "look")]
    pub(crate) looks: bool,
    /// Restricts the report to the target with this label.
    pub(crate) label: Option<String>,
    #[serde(flatten)]
    pub(crate) archive: ArchiveReportRequest,
}

/// The response of the `backups` call between members.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupsReport {
    /// Whether the node has any target.
    #[serde(rename = "configured")]
    pub(crate) is_configured: bool,
    /// Whether the node has the requested target.
    pub(crate) has_target: bool,
    pub(crate) alarm: Option<String>,
    /// The age of the last verified backup.
    pub(crate) verified_age_ms: Option<u64>,
    /// The label of the target that `verified_age_ms` refers to, if there are several targets.
    pub(crate) stalest: Option<String>,
    /// Set after a reload: for each target, a prefix of each public key that it encrypts to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) recipients: Option<Vec<Vec<String>>>,
    /// Set after a reload: the targets in effect on the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) targets: Option<Vec<TargetSummary>>,
    #[serde(flatten)]
    pub(crate) archive: ArchiveReport,
}
