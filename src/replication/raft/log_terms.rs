//! The Raft core's view of the log: its bounds and the term at each index, without entry bodies.
//!
//! The terms are stored in a `Leaderships`, together with the leadership ids that distinguish two
//! leaders of the same term. A `Leaderships` also remembers compacted entries, so `LogTerms` adds
//! the position at which the uncompacted log starts.

use super::history::{LeadershipId, Leaderships, NO_ID, Point};
use super::types::{EntryId, Index, Term};

/// A history, and the last entry of it that has been compacted. The history always includes
/// `start`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogTerms {
    /// The last compacted entry; index 0 if there is none.
    start: EntryId,
    history: Leaderships,
}

impl LogTerms {
    /// A log that begins after `start` and holds one entry for each of `terms`.
    pub(super) fn new(start: EntryId, terms: impl IntoIterator<Item = Term>) -> Self {
        let mut log = Self::after(Leaderships::starting_at(start));
        for term in terms {
            log.push(term, NO_ID);
        }
        log
    }

    /// An empty log that begins after the last entry of `history`.
    pub(super) fn after(history: Leaderships) -> Self {
        Self { start: history.last(), history }
    }

    pub(super) fn history(&self) -> &Leaderships {
        &self.history
    }

    pub(super) fn set_history(&mut self, history: Leaderships) {
        self.history = history;
    }

    /// Appends an entry and returns its ID. `leadership` is used only for the first entry of a
    /// term.
    pub(super) fn push(&mut self, term: Term, leadership: LeadershipId) -> EntryId {
        self.history.push(term, leadership)
    }

    /// Drops the entries after `index`, which must not be before the start.
    pub(super) fn truncate_after(&mut self, index: Index) {
        assert!(index >= self.start.index, "what was compacted cannot be truncated");
        self.history.truncate_after(index);
    }

    /// Drops everything up to and including `start` (a checkpoint covers it).
    pub(super) fn compact_to(&mut self, start: EntryId) {
        debug_assert!(start.index >= self.start.index, "compaction only moves forward");
        if !self.holds(start) {
            self.history = Leaderships::starting_at(start);
        }
        self.start = start;
        self.history.trim(start.index);
    }

    /// The last entry, or the start when there is none.
    pub(super) fn last(&self) -> EntryId {
        self.history.last()
    }

    /// The term at `index`; `None` outside of the log (the start's own term is known).
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        let point = self.history.point_at(index)?;
        (index >= self.start.index).then_some(point.entry.term)
    }

    /// The last compacted entry.
    pub(super) fn start(&self) -> EntryId {
        self.start
    }

    /// The last entry at or before `index` whose term is at most `term`, or else the start. No
    /// later entry can match a log that ends at that index and term.
    pub(super) fn last_common(&self, index: Index, term: Term) -> EntryId {
        let last = self.history.last_up_to(index, term);
        last.filter(|entry| entry.index > self.start.index).unwrap_or(self.start)
    }

    /// Whether the log has an entry with this index and term, or starts at it.
    pub(super) fn holds(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// Like [`Self::holds`], but the leadership id must also match.
    pub(super) fn holds_point(&self, point: Point) -> bool {
        self.holds(point.entry) && !self.history.lacks(point)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(log: &LogTerms) -> Vec<Option<Term>> {
        (0..=log.last().index + 1).map(|index| log.term_at(index)).collect()
    }

    #[test]
    fn term_at_returns_the_terms_that_were_pushed() {
        let log = LogTerms::new(EntryId::default(), [1, 1, 2, 4, 4]);
        assert_eq!(terms(&log), [Some(0), Some(1), Some(1), Some(2), Some(4), Some(4), None]);
        assert_eq!(log.last(), EntryId { term: 4, index: 5 });
        assert!(!log.holds(EntryId { term: 1, index: 3 }), "another term stands there");
    }

    #[test]
    fn the_last_common_entry_skips_whole_terms() {
        let log = LogTerms::new(EntryId { term: 1, index: 2 }, [1, 3, 3, 6]);
        let common = |index, term| {
            let EntryId { term, index } = log.last_common(index, term);
            (index, term)
        };
        assert_eq!(common(9, 9), (6, 6), "the other log goes on");
        assert_eq!(common(9, 5), (5, 3), "the other log ends in an older term");
        assert_eq!(common(4, 5), (4, 3), "and before it");
        assert_eq!(common(6, 2), (3, 1));
        assert_eq!(common(2, 9), (2, 1), "only the start is left");
    }

    #[test]
    fn truncation_and_compaction_keep_the_middle() {
        let mut log = LogTerms::new(EntryId::default(), [1, 1, 2, 4, 4]);
        log.truncate_after(4);
        log.compact_to(EntryId { term: 1, index: 2 });
        assert_eq!(terms(&log), [None, None, Some(1), Some(2), Some(4), None]);
        assert_eq!(log.push(4, NO_ID), EntryId { term: 4, index: 5 });
        log.compact_to(EntryId { term: 4, index: 9 });
        assert_eq!(log.last(), EntryId { term: 4, index: 9 });
        assert_eq!(log.push(5, NO_ID), EntryId { term: 5, index: 10 });
        assert_eq!(log.term_at(10), Some(5));
    }
}
