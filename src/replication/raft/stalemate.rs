//! Predicts whether a set of voters can elect a leader.
//!
//! In a healthy cluster any majority can. After a disk was restored from an image, however, the
//! members of a majority may permanently refuse to vote for each other. `/readyz`, `doctor` and
//! `takeover` use this prediction to distinguish such a stalemate from an election that is merely
//! slow.
//!
//! The prediction must mirror the voting rules in `election`, `log_loss` and `forks`, and the
//! simulation checks that it does.

use super::core::Core;
use super::history::{Leaderships, Point};
use super::types::{EntryId, Index};

/// The facts about a node's log that decide its votes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSummary {
    pub(crate) history: Leaderships,
    /// The last entry that the node has committed.
    pub(crate) committed: Point,
    /// The highest commit index that a leader has announced to the node.
    pub(crate) announced_index: Index,
    /// The last entry announced as committed whose term is also known.
    pub(crate) announced_entry: EntryId,
}

impl LogSummary {
    /// The summary of a node that has heard from no leader since it started.
    pub(crate) fn new(history: Leaderships, committed: Index) -> Self {
        let committed = history.point_at(committed).unwrap_or_default();
        Self { history, committed, ..Self::default() }
    }

    /// Whether each log is missing a committed entry of the other, so that neither is merely
    /// behind.
    pub(crate) fn has_forked_from(&self, other: &Self) -> bool {
        self.history.lacks(other.committed) && other.history.lacks(self.committed)
    }

    /// Whether this node would vote for `candidate`, and the candidate would count the vote.
    fn supports(&self, candidate: &Self) -> bool {
        let last = candidate.history.last();
        last >= self.history.last().max(self.announced_entry)
            && last.index >= self.announced_index
            && !candidate.history.lacks(self.committed)
    }
}

/// A voter that takes part in elections.
#[derive(Clone, Debug)]
pub(crate) struct Elector {
    pub(crate) log: LogSummary,
    /// Whether the voter may have lost entries. Such a voter supports only the newest log.
    pub(crate) distrusts_log: bool,
}

impl Elector {
    /// Whether this voter can win an election. `electors` are the voters that take part, including
    /// this one, and `voters` is the total number of voters in the cluster.
    pub(crate) fn can_win(&self, electors: &[Self], voters: usize) -> bool {
        let last = self.log.history.last();
        let is_newest = electors.iter().all(|other| other.log.history.last() <= last);
        let votes =
            |voter: &Self| voter.log.supports(&self.log) && (is_newest || !voter.distrusts_log);
        votes(self) && electors.iter().filter(|voter| votes(voter)).count() * 2 > voters
    }
}

impl Core {
    pub(crate) fn log_summary(&self) -> LogSummary {
        let (announced_index, announced_entry) = self.announced_commit();
        LogSummary {
            history: self.history().clone(),
            committed: self.committed_point(),
            announced_index,
            announced_entry,
        }
    }
}
