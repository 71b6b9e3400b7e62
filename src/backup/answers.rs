//! What a node tells the client under `/backups`, and other members in the call `backups`.

use serde::{Deserialize, Serialize};

use super::shared::summary::TargetSummary;
use crate::archive::{ArchiveQuestion, ArchiveReport};

/// What a command has done at one target.
#[derive(Serialize, Deserialize)]
pub(crate) struct TargetOutcome {
    pub(crate) label: String,
    pub(crate) place: String,
    /// A word for a reader, such as `taken` or `failed`.
    pub(crate) result: String,
    /// The name of its newest backup.
    #[serde(rename = "copy")]
    pub(crate) backup: Option<String>,
    /// Why it does not protect all writes.
    pub(crate) error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

/// The answer of a backup on demand, and of a claim.
#[derive(Serialize, Deserialize)]
pub(crate) struct OnDemandAnswer {
    pub(crate) targets: Vec<TargetOutcome>,
}

/// The body of `/backups/sync`.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SyncRequest {
    /// The labels of the targets whose newest backups are downloaded.
    pub(crate) read_back: Vec<String>,
    /// Those targets are new, emptied or swapped, and are not waited for.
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

/// The answer of `GET /backups/sync`.
#[derive(Serialize, Deserialize)]
pub(crate) struct SyncProgress {
    pub(crate) transfers: Vec<BackupTransfer>,
}

/// A backup that is being sent or read back.
#[derive(Serialize, Deserialize)]
pub(crate) struct BackupTransfer {
    pub(crate) label: String,
    pub(crate) step: String,
    /// So far.
    pub(crate) bytes: u64,
}

/// The question of the call `backups`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct BackupsQuestion {
    /// The node follows its file and the cluster's targets first, and describes the result.
    #[serde(rename = "reload")]
    pub(crate) reloads: bool,
    /// The node looks up the newest backups first.
    #[serde(rename = "look")]
    pub(crate) looks: bool,
    /// Only this target counts.
    pub(crate) label: Option<String>,
    #[serde(flatten)]
    pub(crate) archive: ArchiveQuestion,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupsReport {
    /// Whether the node has any target.
    #[serde(rename = "configured")]
    pub(crate) is_configured: bool,
    /// Whether it has the one that was asked for.
    pub(crate) has_target: bool,
    pub(crate) alarm: Option<String>,
    pub(crate) verified_age_ms: Option<u64>,
    /// The target of that age, if there are several.
    pub(crate) stalest: Option<String>,
    /// After a reload: for each target, the beginnings of the keys that it encrypts to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) recipients: Option<Vec<Vec<String>>>,
    /// After a reload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) targets: Option<Vec<TargetSummary>>,
    #[serde(flatten)]
    pub(crate) archive: ArchiveReport,
}
