//! The call `info`: what a node tells other nodes about itself.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::node::cluster::membership::{Member, Takeover};
use crate::raft::{EntryId, History, Index, LogSummary, NodeId, Point, Term};

/// The term and the index of a log's last entry. The greater one belongs to the newer log.
pub(in crate::node) type LastEntry = (Term, Index);

/// What the caller of `info` knows; see `identity`. A mere probe says nothing.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(in crate::node) struct InfoQuestion {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) cluster: Option<String>,
    /// Its Raft address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) raft: Option<String>,
    /// Its timeline, if a takeover began that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) history: Option<String>,
    /// Another node has taken over without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) superseded: bool,
    /// Its id, if it calls a member of its cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) from: Option<String>,
    /// The id of that member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) to: Option<String>,
    /// The called node is to answer only after a majority has confirmed that it leads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) confirm_lead: bool,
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
    /// The cluster it belongs to, or has promised to belong to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) cluster: Option<String>,
    /// The leader's Raft address, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) leader: Option<String>,
    /// The number of members it knows; 0 before it has joined.
    pub(in crate::node) members: u64,
    /// See `Membership::removed`. Older versions omit it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::node) removed: Vec<NodeId>,
    pub(in crate::node) version: String,
    /// See `Membership::since`. Older versions omit it.
    pub(in crate::node) since: Option<Term>,
    /// Its clock, in Unix milliseconds. Older versions omit it.
    pub(in crate::node) time: Option<i64>,
    /// The end of its log. Older versions omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) last: Option<LastEntry>,
    /// Its cluster was never written to. Older versions omit it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) unused: bool,
    /// It holds nothing but a backup that it has restored. Older versions omit it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) restored: bool,
    /// The takeover that began its timeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) takeover: Option<Takeover>,
    /// Another node has taken over without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) superseded: bool,
    /// It may have lost entries or a vote. Older versions omit it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) in_doubt: bool,
    /// It understands the cluster state. Older versions omit it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::node) upgraded: bool,
    /// Releases up to 0.6.0 omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::node) log: Option<LogInfo>,
}

/// A [`LogSummary`] as it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct LogInfo {
    leaderships: String,
    last: LastEntry,
    committed: String,
    announced_index: Index,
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
            history: History::parse(&self.leaderships, entry_id(self.last))?,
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
    /// Of an older release, only the end of the log is known.
    pub(in crate::node) fn log_summary(&self) -> LogSummary {
        self.log.as_ref().and_then(LogInfo::summary).unwrap_or_else(|| {
            LogSummary::new(History::starting_at(entry_id(self.last.unwrap_or_default())), 0)
        })
    }

    pub(in crate::node) fn leads(&self) -> bool {
        self.leader.as_ref() == Some(&self.member.raft_address)
    }

    pub(in crate::node) fn is_unused_single_node(&self) -> bool {
        self.unused && self.members == 1
    }

    pub(in crate::node) fn from_json(value: &Value) -> Option<Self> {
        Self::deserialize(value).ok()
    }
}
