//! The JSON bodies of the membership and scrub routes that the client or `doctor` also read.
//!
//! Many fields are optional, because rqlite sends fewer of them.

use serde::{Deserialize, Serialize};

use crate::common::findings::Finding;

/// The response to `/nodes?ver=2`.
#[derive(Serialize, Deserialize)]
pub(crate) struct MemberList {
    pub(crate) nodes: Vec<ListedMember>,
    /// Set if another node has performed a takeover (a manual failover) without this node. The text
    /// explains what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) superseded: Option<String>,
    /// The ids of the nodes that are no members now, but keep their access until they are removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) absent: Vec<String>,
    /// The differences between the members' users, backup targets and settings.
    #[serde(skip_deserializing, skip_serializing_if = "Vec::is_empty")]
    pub(crate) settings_differ: Vec<Finding>,
}

/// The response to `/remove` if the removed node keeps secrets of the cluster. Otherwise it is empty.
#[derive(Serialize, Deserialize)]
pub(crate) struct RemovalResponse {
    pub(crate) warning: String,
}

/// A member in `/nodes`, and the response to `/leader`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ListedMember {
    pub(crate) id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) api_addr: Option<String>,
    /// The member's Raft address.
    pub(crate) addr: String,
    /// The version of rqlite's API that the member implements. Empty if the member is unreachable.
    pub(crate) version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) quorlite_version: Option<String>,
    pub(crate) voter: bool,
    pub(crate) leader: bool,
    pub(crate) reachable: bool,
    /// The reason why the member is unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// The duration of the probe, in seconds and as text.
    pub(crate) time: f64,
    pub(crate) time_s: String,
    /// The number of entries that the member has yet to apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) behind: Option<u64>,
    /// The member's `-raft-priority`, or `None` if it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) priority: Option<u64>,
    /// The number of damaged pages that the member has repaired since it started, or `None` for 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pages_healed: Option<u64>,
    /// The member's warning, while it holds writes that the rest of the cluster has lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lost_writes: Option<String>,
}

/// The response to `/takeover` and `/rejoin`, the two steps of a manual failover.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct RecoveryResponse {
    pub(crate) id: String,
    /// The reason why the node would refuse the operation. If set, there is no `warning`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) refusal: Option<String>,
    /// A description of what the operation does, and of what may be lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
    /// The part of the warning about the users, backup targets and settings that a rejoin discards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lost_settings: Option<String>,
    /// The file to which the node's data is saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) file: Option<String>,
    /// The progress of the most recently started operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) progress: Option<RecoveryStage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RecoveryStage {
    Running,
    Done,
    Failed,
    /// A stage that only a later release knows.
    #[serde(other)]
    Unknown,
}

/// The response to `/scrub` and `/repair`, and a part of `/status`. A scrub is a check of the
/// node's whole database for corruption.
#[derive(Serialize, Deserialize)]
pub(crate) struct ScrubState {
    pub(crate) running: bool,
    pub(crate) repairing: bool,
    /// The number of scrubs finished since the node started.
    pub(crate) finished: u64,
    /// A description of any known damage to the database.
    pub(crate) damage: Option<String>,
    /// The number of damaged pages repaired since the node started.
    pub(crate) pages_healed: Option<u64>,
    /// The numbers of the damaged pages that no other node has supplied.
    pub(crate) pages_unhealed: Option<Vec<u32>>,
    /// The index of the last applied entry.
    pub(crate) applied: Option<u64>,
    pub(crate) interval: Option<String>,
    /// The limit on bytes read per second, if any.
    pub(crate) rate: Option<u64>,
    pub(crate) next_in: Option<String>,
    pub(crate) last: Option<LastScrub>,
    /// The progress of a running scrub, out of `pages`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pages_read: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pages: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_failure: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_repair_failure: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LastScrub {
    pub(crate) ended: String,
    pub(crate) took: String,
    pub(crate) pages: u64,
    pub(crate) bytes: u64,
    pub(crate) findings: Vec<ScrubFinding>,
    pub(crate) skipped: Vec<SkippedTable>,
    pub(crate) comparison: ScrubComparison,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ScrubFinding {
    pub(crate) page: Option<u32>,
    pub(crate) table: Option<String>,
    pub(crate) what: String,
}

/// A table that was checked only by its page checksums.
#[derive(Serialize, Deserialize)]
pub(crate) struct SkippedTable {
    pub(crate) table: String,
    pub(crate) why: String,
}

/// How the database compares with those of the other nodes; see [`crate::node::Comparison`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ScrubComparison {
    /// `alone`, `same`, `differ`, `split` or `unknown`. The client prints other values as they are.
    pub(crate) result: String,
    /// For `same`: the other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) with: Option<Vec<String>>,
    /// For `differ`: the nodes that differ from the majority. For `split`: all compared nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) nodes: Option<Vec<String>>,
    /// The log index at which the databases were compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) index: Option<u64>,
    /// For `unknown`: the reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
}

/// The request body of `/repair/page`: a replacement for a damaged page.
#[derive(Serialize, Deserialize)]
pub(crate) struct PageOffer {
    pub(crate) page: u32,
    /// The page content, encoded in base64.
    pub(crate) bytes: String,
}

/// The response to `/repair/page`.
#[derive(Serialize, Deserialize)]
pub(crate) struct PageOutcome {
    pub(crate) healed: bool,
}
