//! The Raft messages that nodes exchange (Raft paper, figure 2, plus the additions of Ongaro's
//! thesis).
//!
//! These types carry no entry bodies. The driver (the code that performs I/O for the Raft core)
//! attaches the bodies to a [`Payload::Append`] when sending, and the receiving driver keeps them
//! until its core accepts or rejects the entries.
//!
//! Messages may be lost, duplicated, delayed and reordered. Safety never depends on the arrival of
//! a reply.

use super::configuration::Configuration;
use super::types::{EntryId, EntryKind, Index, Term};

/// A Raft message. Sender and receiver are passed separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender's term. A pre-vote and its grant carry the proposed term instead.
    pub term: Term,
    /// The request or reply.
    pub payload: Payload,
}

/// The type and contents of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// Asks whether the receiver would grant a vote (thesis, 9.6). Changes no state.
    PreVote {
        /// The end of the sender's log.
        last: EntryId,
    },
    /// The answer to a pre-vote.
    PreVoteReply {
        /// Whether the sender would grant its vote.
        granted: bool,
    },
    /// Requests a vote (Raft paper, section 5.2).
    Vote {
        /// The end of the sender's log.
        last: EntryId,
        /// Set for a leadership transfer. The receiver then votes even if it has a live leader.
        is_transfer: bool,
    },
    /// The answer to a vote request.
    VoteReply {
        /// Whether the vote is granted. A granted vote is durable.
        granted: bool,
    },
    /// Asserts the sender's leadership.
    Heartbeat {
        /// The leader's commit index. Releases up to 0.2.0 cap it at the receiver's match index.
        commit: Index,
        /// The number of this heartbeat round, unique within a term.
        round: u64,
    },
    /// Acknowledges a heartbeat.
    HeartbeatReply {
        /// The round that is answered.
        round: u64,
        /// The last durable entry known to match the leader's log; 0 if unknown.
        matched: Index,
        /// The end of the sender's log, durable or not.
        last: Index,
    },
    /// Asks the receiver to append `entries` after `prev` (Raft paper, section 5.3).
    Append {
        /// The entry before the first of `entries`.
        prev: EntryId,
        /// The entries, in order and without gaps.
        entries: Vec<Head>,
        /// The leader's commit index.
        commit: Index,
        /// The current heartbeat round.
        round: u64,
    },
    /// Acknowledges that an append or a snapshot is durable.
    Appended {
        /// The log is durable and matches the leader's log up to this index.
        matched: Index,
        /// The round of the append.
        round: u64,
    },
    /// Rejects an append because the log does not hold its `prev`.
    Refused {
        /// The index of the rejected append's `prev`.
        prev: Index,
        /// The last entry that may be common to both logs.
        hint: EntryId,
        /// The round of the append.
        round: u64,
    },
    /// Offers a snapshot, because the entries that the receiver needs are compacted.
    Snapshot {
        /// The last entry that the snapshot covers.
        last: EntryId,
        /// The configuration as of `last`.
        configuration: Configuration,
    },
    /// Transfers leadership by asking the receiver to campaign immediately (thesis, 3.10).
    TimeoutNow,
}

/// An entry without its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The term of the leader that proposed it.
    pub term: Term,
    /// The entry's kind, with the configuration if it has one.
    pub content: Content,
}

/// The part of an entry's content that the protocol needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// See [`EntryKind::Noop`].
    Noop,
    /// See [`EntryKind::Command`].
    Command,
    /// See [`EntryKind::Membership`].
    Configuration(Configuration),
}

impl Content {
    /// The kind under which the log stores the entry.
    pub fn kind(&self) -> EntryKind {
        match self {
            Self::Noop => EntryKind::Noop,
            Self::Command => EntryKind::Command,
            Self::Configuration(_) => EntryKind::Membership,
        }
    }
}

impl Payload {
    /// Whether this message identifies its sender as the current leader.
    pub(crate) fn is_from_leader(&self) -> bool {
        matches!(self, Self::Heartbeat { .. } | Self::Append { .. } | Self::Snapshot { .. })
    }
}
