//! The request and response of the `info` call, with which a node reports its state to other nodes.
//!
//! Nodes use the call to find a cluster, and to check that they are in the right one (see
//! `identity`). A *takeover* is a manual failover to one surviving node, and begins a new
//! *timeline* (a named series of database states).

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::node::cluster::membership::{Member, Membership, Takeover};
use crate::replication::raft::{EntryId, Index, Leaderships, LogSummary, NodeId, Point, Term};

/// The term and the index of a log's last entry. The greater one belongs to the newer log.
pub(in crate::node) type LastEntry = (Term, Index);

/// The request of `info`, which describes the caller. A plain probe leaves all fields empty.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(in crate::node) struct InfoQuestion {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) cluster: Option<String>,
    /// The caller's Raft address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) raft: Option<String>,
    /// The caller's timeline, if a takeover began it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) history: Option<String>,
    /// Whether another node has taken over without the caller.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) superseded: bool,
    /// The caller's id, if it is calling a member of its cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) from: Option<String>,
    /// The id of the member that the caller expects at this address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) to: Option<String>,
    /// Whether the called node must answer only after a majority has confirmed its leadership.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) confirm_lead: bool,
    /// The caller's own state, from which the called node can detect a fork.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) caller: Option<Box<NodeInfo>>,
}

impl InfoQuestion {
    pub(in crate::node) fn from_json(value: &Value) -> Self {
        Self::deserialize(value).unwrap_or_default()
    }
}

/// A node's response to `info`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct NodeInfo {
    pub(in crate::node) member: Member,
    /// The cluster that the node belongs to, or has promised to join.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) cluster: Option<String>,
    /// The leader's Raft address, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) leader: Option<String>,
    /// The number of members that the node knows, which is 0 before it has joined.
    pub(in crate::node) members: u64,
    /// See `Membership::removed`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::node) removed: Vec<NodeId>,
    pub(in crate::node) version: String,
    /// See `Membership::since`.
    pub(in crate::node) since: Option<Term>,
    /// The node's clock, in Unix milliseconds.
    pub(in crate::node) time: Option<i64>,
    /// The last entry of the node's log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) last: Option<LastEntry>,
    /// Whether the node's cluster was never written to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) unused: bool,
    /// Whether the node holds nothing but a backup that it has restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) restored: bool,
    /// Whether the node has the writes of a `LocalData::NewFounder`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) new_founder: bool,
    /// The takeover that began the node's timeline, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) takeover: Option<Takeover>,
    /// Whether another node has taken over without this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) superseded: bool,
    /// Whether the node may have lost log entries or its vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) in_doubt: bool,
    /// Only release 0.7.0 reads this. It takes a node without it for 0.4.0 or older.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) upgraded: bool,
    /// Only release 0.8.0 reads this. It admits strangers while a member omits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) has_key: Option<bool>,
    /// A summary of the node's log, for detecting forks. Releases up to 0.6.0 omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) log: Option<LogInfo>,
    /// The node's latest membership, in which `changed` is always set. Releases up to 0.7.0 omit
    /// it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) membership: Option<Membership>,
}

/// The wire format of a [`LogSummary`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct LogInfo {
    /// The text form of the log's `Leaderships`: which leadership wrote each part of the log.
    leaderships: String,
    last: LastEntry,
    /// The text form of the last entry that is known to be committed.
    committed: String,
    /// The highest commit index that a leader has announced to the node.
    announced_index: Index,
    /// The last entry announced as committed whose term is also known.
    announced_entry: LastEntry,
}

impl LogInfo {
    pub(in crate::node) fn new(log: &LogSummary) -> Self {
        let pair = |entry: EntryId| (entry.term, entry.index);
        Self {
            leaderships: log.history.to_string(),
            last: pair(log.history.last()),
            committed: log.committed.to_string(),
            announced_index: log.announced_index,
            announced_entry: pair(log.announced_entry),
        }
    }

    fn summary(&self) -> Option<LogSummary> {
        Some(LogSummary {
            history: Leaderships::parse(&self.leaderships, entry_id(self.last))?,
            committed: Point::parse(&self.committed)?,
            announced_index: self.announced_index,
            announced_entry: entry_id(self.announced_entry),
        })
    }
}

fn entry_id((term, index): LastEntry) -> EntryId {
    EntryId { term, index }
}

impl NodeInfo {
    /// Returns the summary of the node's log. Without `log`, it has only the last entry.
    pub(in crate::node) fn log_summary(&self) -> LogSummary {
        self.log.as_ref().and_then(LogInfo::summary).unwrap_or_else(|| {
            LogSummary::new(Leaderships::starting_at(entry_id(self.last.unwrap_or_default())), 0)
        })
    }

    /// Whether the node runs release 0.7.0 or later. Consensus ignores the messages of any other.
    pub(in crate::node) fn is_supported(&self) -> bool {
        self.log.is_some()
    }

    pub(in crate::node) fn leads(&self) -> bool {
        self.leader.as_ref() == Some(&self.member.raft_address)
    }

    /// Whether the node's own log has its removal.
    pub(in crate::node) fn is_removed(&self) -> bool {
        self.removed.contains(&self.member.node_id())
    }

    pub(in crate::node) fn is_unused_single_node(&self) -> bool {
        self.unused && self.members == 1
    }

    pub(in crate::node) fn from_json(value: &Value) -> Option<Self> {
        Self::deserialize(value).ok()
    }
}
