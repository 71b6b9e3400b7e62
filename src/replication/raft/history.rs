//! Records which leader created each entry of a log, even if a term was used twice.
//!
//! Raft assumes that a term and an index identify one entry. A node that is restored from a disk
//! image has forgotten its votes, so it can help to elect a second leader for a term. Each leader
//! therefore writes a random *leadership id* into the no-op that begins its term, and an entry is
//! identified by a [`Point`]: its term, its index and that id.
//!
//! A [`Leaderships`] stores the first point of each *run*, the consecutive entries of one term. For
//! example, `2:a:2,3:b:10` means that entries 2 to 9 are from term 2 with id `a`, and the later
//! ones from term 3 with id `b`. The history outlives log compaction, so it can distinguish a
//! member that is merely behind from one whose log has forked.

use std::fmt;
use std::sync::Arc;

use super::injected_bugs::{RaftBug, planted};
use super::types::{EntryId, Index, Term};

/// A random number that distinguishes two leaders of the same term.
pub(crate) type LeadershipId = u64;

/// The id of a leader that wrote an empty no-op, as releases up to 0.6.0 do.
pub(crate) const NO_ID: LeadershipId = 0;

/// How many compacted runs are remembered. Each occupies about 25 bytes in every checkpoint record.
/// A member that has missed more elections than this cannot be checked by its leadership id.
const COMPACTED_RUNS_MAX: usize = 256;

/// Returns the body of a no-op.
pub(crate) fn noop_body(id: LeadershipId) -> Vec<u8> {
    if id == NO_ID { Vec::new() } else { id.to_le_bytes().to_vec() }
}

/// Reads the id from the body of a no-op. Later releases may append further fields.
pub(crate) fn leadership_in(noop_body: &[u8]) -> LeadershipId {
    noop_body.first_chunk().map_or(NO_ID, |bytes| LeadershipId::from_le_bytes(*bytes))
}

/// Identifies an entry even if its term was used twice. The text form is `TERM:ID:INDEX`, with the
/// id in hexadecimal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) entry: EntryId,
    /// `None` if an older release has compacted the no-op. The point then matches by term alone.
    pub(crate) leadership: Option<LeadershipId>,
}

impl Point {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (term, rest) = text.split_once(':')?;
        let (id, index) = rest.split_once(':')?;
        let leadership = match id {
            "" => None,
            digits => Some(LeadershipId::from_str_radix(digits, 16).ok()?),
        };
        let entry = EntryId { term: term.parse().ok()?, index: index.parse().ok()? };
        Some(Self { entry, leadership })
    }

    fn has_same_leader(self, other: Self) -> bool {
        let ids = self.leadership.zip(other.leadership);
        self.entry.term == other.entry.term
            && (ids.is_none_or(|(id, other)| id == other) || planted(RaftBug::MatchesByTerm))
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EntryId { term, index } = self.entry;
        match self.leadership {
            Some(id) => write!(f, "{term}:{id:x}:{index}"),
            None => write!(f, "{term}::{index}"),
        }
    }
}

/// The terms and leadership ids of a log, up to its last entry. The text form lists the first point
/// of each run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leaderships {
    /// The first known point of each run, in ascending order of term and index. The list is never
    /// empty and has no gaps. It is in an `Arc` because the history is cloned and published after
    /// every commit.
    runs: Arc<Vec<Point>>,
    last: Index,
}

impl Default for Leaderships {
    fn default() -> Self {
        Self::starting_at(EntryId::default())
    }
}

impl Leaderships {
    /// Creates a history that knows only its last entry, without a leadership id.
    pub(crate) fn starting_at(last: EntryId) -> Self {
        Self { runs: Arc::new(vec![Point { entry: last, leadership: None }]), last: last.index }
    }

    /// Parses the text of a history that ends at `last`. Returns `None` if the text is malformed or
    /// does not reach the term of `last`. The latter happens when an older release has applied
    /// entries without updating the text.
    pub(crate) fn parse(text: &str, last: EntryId) -> Option<Self> {
        let runs: Vec<Point> = text.split(',').map(Point::parse).collect::<Option<_>>()?;
        let ascends =
            runs.is_sorted_by(|a, b| a.entry.term < b.entry.term && a.entry.index < b.entry.index);
        let newest = runs.last()?.entry;
        let is_current = newest.term == last.term && newest.index <= last.index;
        (ascends && is_current).then(|| Self { runs: Arc::new(runs), last: last.index })
    }

    /// Returns the history of a log that begins after `start` and holds `entries`. `self` is the
    /// history stored with the last checkpoint, which covers the compacted entries. It is discarded
    /// if it does not contain `start`.
    pub(crate) fn continued_by(
        mut self,
        start: EntryId,
        entries: impl IntoIterator<Item = (Term, LeadershipId)>,
    ) -> Self {
        if self.point_at(start.index).is_some_and(|point| point.entry == start) {
            self.truncate_after(start.index);
        } else {
            self = Self::starting_at(start);
        }
        for (term, id) in entries {
            self.push(term, id);
        }
        self
    }

    /// Appends an entry. `id` is used only if the entry is the first of its term.
    pub(crate) fn push(&mut self, term: Term, id: LeadershipId) -> EntryId {
        let before = self.last();
        debug_assert!(term >= before.term, "terms never go down along the log");
        self.last += 1;
        let entry = EntryId { term, index: self.last };
        if term != before.term {
            Arc::make_mut(&mut self.runs).push(Point { entry, leadership: Some(id) });
        }
        entry
    }

    /// Drops the entries after `index`, which must not be older than the first run.
    pub(crate) fn truncate_after(&mut self, index: Index) {
        let kept = self.runs_up_to(index);
        assert!(kept > 0, "a history keeps its first entry");
        if kept < self.runs.len() {
            Arc::make_mut(&mut self.runs).truncate(kept);
        }
        self.last = self.last.min(index);
    }

    /// Forgets the oldest runs if more than `COMPACTED_RUNS_MAX` begin at or before the log's
    /// `start`.
    pub(crate) fn trim(&mut self, start: Index) {
        let excess = self.runs_up_to(start).saturating_sub(COMPACTED_RUNS_MAX);
        if excess > 0 {
            Arc::make_mut(&mut self.runs).drain(..excess);
        }
    }

    pub(crate) fn last(&self) -> EntryId {
        let newest = self.runs.last().expect("there is always a run");
        EntryId { term: newest.entry.term, index: self.last }
    }

    /// Returns `None` if `index` is before the first run or after the last entry.
    pub(crate) fn point_at(&self, index: Index) -> Option<Point> {
        let run = self.runs[..self.runs_up_to(index)].last()?;
        let entry = EntryId { term: run.entry.term, index };
        (index <= self.last).then_some(Point { entry, ..*run })
    }

    /// Whether the log contains `point`, or has compacted it. Returns `None` if the point is older
    /// than this history.
    pub(crate) fn contains(&self, point: Point) -> Option<bool> {
        if let Some(local) = self.point_at(point.entry.index) {
            return Some(local.has_same_leader(point));
        }
        let oldest = self.runs[0];
        let may_be_older = point.entry.term < oldest.entry.term || oldest.has_same_leader(point);
        if point.entry.index <= self.last && may_be_older { None } else { Some(false) }
    }

    /// Whether the log is known not to contain `point`.
    pub(crate) fn lacks(&self, point: Point) -> bool {
        self.contains(point) == Some(false)
    }

    /// The last entry at or before `index` whose term is at most `term`.
    pub(super) fn last_up_to(&self, index: Index, term: Term) -> Option<EntryId> {
        let later = self.runs.iter().find(|run| run.entry.term > term);
        let end = later.map_or(Some(self.last), |run| run.entry.index.checked_sub(1))?;
        Some(self.point_at(index.min(end))?.entry)
    }

    /// The last index that both logs are known to share; 0 if none is known.
    pub(crate) fn last_shared_with(&self, other: &Self) -> Index {
        let end = self.last.min(other.last);
        // Two logs can diverge only where one of them ends or begins a new run.
        let run_ends = self.runs.iter().chain(&*other.runs).map(|run| run.entry.index.max(1) - 1);
        let is_shared = |index: &Index| {
            self.point_at(*index).is_some_and(|point| other.contains(point) == Some(true))
        };
        run_ends.chain([end]).filter(is_shared).max().unwrap_or(0)
    }

    /// Whether all entries after `index` are no-ops with which leaders began their terms.
    pub(crate) fn has_only_noops_after(&self, index: Index) -> bool {
        let later_runs = self.runs.len() - self.runs_up_to(index);
        self.point_at(index).is_some() && later_runs as u64 == self.last - index
    }

    /// Returns the last point of each run, oldest first.
    pub(crate) fn run_ends(&self) -> Vec<Point> {
        let ends = self.runs[1..].iter().map(|next| next.entry.index - 1).chain([self.last]);
        ends.filter_map(|index| self.point_at(index)).collect()
    }

    /// Counts the runs that begin at or before `index`.
    fn runs_up_to(&self, index: Index) -> usize {
        self.runs.partition_point(|run| run.entry.index <= index)
    }
}

impl fmt::Display for Leaderships {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let runs: Vec<String> = self.runs.iter().map(Point::to_string).collect();
        f.write_str(&runs.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noops_are_distinguished_from_other_entries() {
        let history =
            Leaderships::parse("1:a:1,2:b:4,3:c:5", EntryId { term: 3, index: 5 }).unwrap();
        let actual = [0, 2, 3, 4, 5].map(|index| history.has_only_noops_after(index));
        assert_eq!(actual, [false, false, true, true, true]);
    }

    fn history(text: &str, term: Term, index: Index) -> Leaderships {
        Leaderships::parse(text, EntryId { term, index }).unwrap()
    }

    #[test]
    fn a_run_ends_before_the_next_one() {
        let ends = history("1::1,2:a:2,4:b:10", 4, 12).run_ends();
        let ends: Vec<String> = ends.iter().map(Point::to_string).collect();
        assert_eq!(ends, ["1::1", "2:a:9", "4:b:12"]);
    }

    #[test]
    fn a_point_matches_by_term_and_id() {
        let history = history("3::10,4:0:12,6:aa:20", 6, 25);
        for (point, expected) in [
            ("6:aa:25", Some(true)),
            ("6::22", Some(true)),
            ("6:bb:22", Some(false)),
            ("6:aa:26", Some(false)),
            ("4:0:19", Some(true)),
            ("4:bb:19", Some(false)),
            ("5:bb:19", Some(false)),
            ("3:bb:11", Some(true)),
            ("3:bb:9", None),
            ("2:bb:9", None),
            ("4:0:9", Some(false)),
        ] {
            assert_eq!(history.contains(Point::parse(point).unwrap()), expected, "{point}");
        }
    }

    #[test]
    fn a_text_is_used_only_if_it_reaches_the_last_term() {
        let text = "3::10,6:aa:20";
        assert_eq!(history(text, 6, 20).to_string(), text);
        for (text, term, index) in [(text, 7, 30), (text, 6, 19), ("6:a:5,3:b:9", 3, 9), ("", 0, 0)]
        {
            assert_eq!(Leaderships::parse(text, EntryId { term, index }), None, "{text}");
        }
    }

    #[test]
    fn the_last_shared_index_is_where_two_logs_diverge() {
        let local = history("2:a:2,3:b:10", 3, 30);
        for (other, shared) in [
            (history("2:a:2,3:c:10", 3, 40), 9),
            (history("2:a:2,3:c:7", 3, 40), 6),
            (history("2:a:2,3:b:10,4:c:21", 4, 40), 20),
            (history("2:a:2,3:b:10", 3, 15), 15),
            (history("8:d:50", 8, 60), 0),
        ] {
            assert_eq!(local.last_shared_with(&other), shared, "{other}");
            assert_eq!(other.last_shared_with(&local), shared, "{other}");
        }
    }

    #[test]
    fn only_compacted_runs_are_forgotten() {
        let mut history = Leaderships::default();
        for term in 1..=1000 {
            history.push(term, term);
        }
        history.trim(500);
        assert_eq!(history.runs.len(), 500 + COMPACTED_RUNS_MAX);
        assert_eq!(history.point_at(500).unwrap().leadership, Some(500));
    }

    #[test]
    fn extra_bytes_in_a_noop_are_ignored() {
        assert_eq!(leadership_in(&[noop_body(7), vec![1, 2]].concat()), 7);
        assert_eq!((noop_body(NO_ID).len(), leadership_in(&[])), (0, NO_ID));
    }
}
