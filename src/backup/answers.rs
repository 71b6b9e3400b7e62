//! What the routes under `/backups` exchange with the client, besides the inventory.

use serde::{Deserialize, Serialize};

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
#[derive(Serialize, Deserialize)]
pub(crate) struct SyncRequest {
    /// The labels of the targets whose newest backups are downloaded.
    pub(crate) read_back: Vec<String>,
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
