//! The term at each log index, without the entry bodies.
//!
//! Terms never decrease along the log, so they are stored as runs: one pair of numbers per term.

use super::types::{EntryId, Index, Term};

/// The log's bounds and the term of each entry. Invariants:
///
/// * `start.index <= last`
/// * The runs ascend in index and term. The first begins at `start.index + 1`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogTerms {
    /// The last compacted entry; index 0 if there is none.
    start: EntryId,
    /// First index of each run, and the run's term.
    runs: Vec<(Index, Term)>,
    last: Index,
}

impl LogTerms {
    /// A log that begins after `start` and holds one entry for each of `terms`.
    pub(super) fn new(start: EntryId, terms: impl IntoIterator<Item = Term>) -> Self {
        let mut log = Self { start, runs: Vec::new(), last: start.index };
        for term in terms {
            log.push(term);
        }
        log
    }

    /// Appends an entry and returns its ID.
    pub(super) fn push(&mut self, term: Term) -> EntryId {
        debug_assert!(term >= self.last().term, "terms never go down along the log");
        self.last += 1;
        if self.last().term != term || self.runs.is_empty() {
            self.runs.push((self.last, term));
        }
        EntryId { term, index: self.last }
    }

    /// Drops the entries after `index`, which must not be before the start.
    pub(super) fn truncate_after(&mut self, index: Index) {
        assert!(index >= self.start.index, "what was compacted cannot be truncated");
        self.runs.retain(|(first, _)| *first <= index);
        self.last = self.last.min(index);
    }

    /// Drops everything up to and including `start` (a checkpoint covers it).
    pub(super) fn compact_to(&mut self, start: EntryId) {
        debug_assert!(start.index >= self.start.index, "compaction only moves forward");
        if start.index >= self.last {
            *self = Self::new(start, []);
            return;
        }
        let kept = self.runs.iter().rposition(|(first, _)| *first <= start.index + 1);
        self.runs.drain(..kept.unwrap_or(0));
        if let Some(run) = self.runs.first_mut() {
            run.0 = start.index + 1;
        }
        self.start = start;
    }

    /// The last entry, or the start when there is none.
    pub(super) fn last(&self) -> EntryId {
        match self.runs.last() {
            Some((_, term)) => EntryId { term: *term, index: self.last },
            None => self.start,
        }
    }

    /// The term at `index`; `None` outside of the log (the start's own term is known).
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        if index < self.start.index || index > self.last {
            return None;
        }
        self.runs.iter().rev().find(|(first, _)| *first <= index).map(|(_, term)| *term)
    }

    /// The last compacted entry.
    pub(super) fn start(&self) -> EntryId {
        self.start
    }

    /// The last entry at or before `index` whose term is at most `term`, or else the start. No
    /// later entry can match a log that ends at that index and term.
    pub(super) fn last_common(&self, index: Index, term: Term) -> EntryId {
        let index = index.min(self.last);
        let run = self
            .runs
            .iter()
            .enumerate()
            .rev()
            .find(|(_, (first, own))| *first <= index && *own <= term);
        let Some((place, (_, term))) = run else { return self.start };
        let end = self.runs.get(place + 1).map_or(self.last, |(next, _)| next - 1);
        EntryId { term: *term, index: end.min(index) }
    }

    /// Whether the log has an entry with this index and term, or starts at it.
    pub(super) fn holds(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(log: &LogTerms) -> Vec<Option<Term>> {
        (0..=log.last + 1).map(|index| log.term_at(index)).collect()
    }

    #[test]
    fn runs_give_the_terms_that_were_pushed() {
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
        assert_eq!(log.push(4), EntryId { term: 4, index: 5 });
        log.compact_to(EntryId { term: 4, index: 9 });
        assert_eq!(log.last(), EntryId { term: 4, index: 9 });
        assert_eq!(log.push(5), EntryId { term: 5, index: 10 });
        assert_eq!(log.term_at(10), Some(5));
    }
}
