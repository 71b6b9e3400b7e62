//! Deliberate bugs that tests inject into the protocol, to check that the simulation detects them.
//!
//! A test selects a bug with `plant`. The Raft code calls `planted(RaftBug::X)` wherever it
//! enforces a rule, and breaks the rule if the call returns true. Outside unit tests that function
//! is a constant false, so the bugs are compiled out.

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(test), expect(dead_code, reason = "nobody plants them"))]
pub(super) enum RaftBug {
    /// A vote is sent before it is durable.
    VoteNotSynced,
    /// Entries are acknowledged before they are durable.
    AcknowledgesBeforeSync,
    /// A node votes for a candidate whose log is older than its own.
    VotesForOlderLogs,
    /// A node votes for several candidates in one term.
    TwoVotesATerm,
    /// A pre-vote request moves its receiver to the proposed term.
    PreVoteBumpsTerm,
    /// A leader without a majority keeps leading.
    NoCheckQuorum,
    /// A node that hears from a leader votes for another node.
    NoStickiness,
    /// Entries of earlier terms are committed by counting replicas.
    CommitsOldTerms,
    /// A leader starts its term without a no-op.
    NoNoop,
    /// A leader counts itself before its own sync.
    CountsItselfUnsynced,
    /// A follower commits entries that are not on its disk.
    CommitsUnsynced,
    /// An append truncates the log even without a conflict.
    TruncatesAlways,
    /// The sync of a truncated entry counts for the entry that replaced it.
    StaleCallback,
    /// A heartbeat commits entries that may differ on the follower.
    HeartbeatBeyondMatched,
    /// Messages of an older term are accepted.
    OlderTermsCount,
    /// All sent entries count as matched, regardless of the reply.
    SentIsMatched,
    /// A late reply lowers a peer's match index.
    MatchedGoesBack,
    /// A leader keeps its peers' progress from an earlier term.
    OldProgressCounts,
    /// A read index is returned without a heartbeat round.
    ReadWithoutRound,
    /// A read is confirmed by a round that began before it.
    ReadWithOldRound,
    /// A read index is returned before an entry of the leader's term is committed.
    ReadBeforeNoop,
    /// Learners count towards a majority.
    LearnerCounts,
    /// Membership changes before an entry of the leader's term is committed.
    ConfigurationTooEarly,
    /// Members are changed before the last change is committed.
    TwoConfigurations,
    /// Two voters are changed at once.
    TwoVotersAtOnce,
    /// A configuration stays in force when its entry leaves the log.
    ConfigurationNotRolledBack,
    /// A snapshot is installed without its configuration.
    StateWithoutConfiguration,
    /// Commands are accepted during a leadership transfer.
    TransferKeepsProposing,
    /// A sole voter with a full disk reuses an entry ID that a learner may already hold.
    ReusesEntryId,
    /// A restarted follower is not probed, so it does not learn how far its log matches.
    RestartNotProbed,
    /// A leader keeps counting entries that a follower has lost.
    IgnoresLostEntries,
    /// A node that has lost entries judges candidates by its remaining log.
    VotesAfterLoss,
    /// A node that has lost entries trusts its log again as soon as it has a leader.
    TrustsLogTooEarly,
    /// Leadership ids are ignored, so a term that was used twice goes unnoticed.
    MatchesByTerm,
    /// Votes and acknowledgements count even if their sender has committed other entries.
    CountsForkedMembers,
    /// The driver: an entry is applied twice after a restart.
    AppliesTwice,
    /// The driver: a node that has lost its disk rejoins under its old ID.
    OldIdentity,
    /// The driver: a vote is forgotten by a restart.
    ForgetsVote,
    /// The driver: an entry is appended without the detached body that it refers to.
    BodyNotHeld,
    /// The driver: the log is dropped before the checkpoint that covers it is durable.
    CompactsTooEarly,
    /// The driver: a read is served before its index is applied.
    ReadsTooEarly,
    /// The driver: a write is acknowledged when it is proposed.
    AcknowledgesProposed,
}

/// Always false outside of unit tests.
#[cfg(not(test))]
pub(super) const fn planted(_: RaftBug) -> bool {
    false
}

#[cfg(test)]
pub(super) use planting::{plant, planted};

#[cfg(test)]
mod planting {
    use std::cell::Cell;

    use super::RaftBug;

    std::thread_local! {
        static PLANTED: Cell<Option<RaftBug>> = const { Cell::new(None) };
    }

    /// Whether `bug` is injected in this thread.
    pub(in crate::replication::raft) fn planted(bug: RaftBug) -> bool {
        PLANTED.get() == Some(bug)
    }

    /// Sets or clears the injected bug for this thread.
    pub(in crate::replication::raft) fn plant(bug: Option<RaftBug>) {
        PLANTED.set(bug);
    }
}
