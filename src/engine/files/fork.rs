//! The record of a takeover (a manual failover), which nodes and backup targets both keep.

use serde::{Deserialize, Serialize};

use crate::replication::raft::Term;

/// The point at which a takeover branched off its node's previous timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fork {
    /// The name of the previous timeline.
    pub(crate) history: String,
    /// The term and index of the node's last entry in the previous timeline.
    pub(crate) last: (Term, u64),
    /// The time of the takeover, in milliseconds since 1970.
    pub(crate) unix_ms: i64,
    /// The incarnation of the node. Older releases leave it out.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) incarnation: String,
}
