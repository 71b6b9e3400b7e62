//! The basic Raft types. They are separate so that storage need not depend on the state machine.

/// A position in the log. The first entry has index 1; 0 means "before the first".
pub type Index = u64;

/// An epoch of leadership. 0 means "before the first election".
pub type Term = u64;

/// The ID of a voter or learner.
///
/// It identifies one data directory. A machine that loses its disk has forgotten its votes and
/// entries, so it must rejoin under a new ID (thesis, 3.8).
pub type NodeId = String;

/// The state that must be durable before the node replies (Raft paper, figure 2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: Term,
    /// The candidate that this node voted for in `term`.
    pub vote: Option<NodeId>,
}

/// The vote that is stored by a node that may have lost entries or its vote. No node has this name,
/// so an older release that reads it grants no vote in that term either.
const UNKNOWN_VOTE: &str = "?";

impl HardState {
    /// Returns the state of a node that may have lost entries or its vote, and therefore distrusts
    /// its log; see `log_loss`.
    pub(crate) fn after_loss(term: Term) -> Self {
        Self { term, vote: Some(UNKNOWN_VOTE.to_owned()) }
    }

    pub(crate) fn distrusts_log(&self) -> bool {
        self.vote.as_deref() == Some(UNKNOWN_VOTE)
    }
}

/// Identifies an entry by term and index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// The term of the leader that proposed it.
    pub term: Term,
    /// The entry's position in the log.
    pub index: Index,
}

/// The type of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A leader's first entry, through which it learns the commit index (thesis, 6.4). Its body
    /// holds the leadership id, a random number that distinguishes two leaders of the same term.
    Noop,
    /// A command for the state machine.
    Command,
    /// A new set of members; in force as soon as it is appended (thesis, 4.1).
    Membership,
}
