//! Caches saved log entries until they are applied, so that the writer thread need not read them
//! back from the log. On a leader, the cached entries also hold the callers that wait for them.
//!
//! The cache can have gaps after startup, or after a follower has evicted entries. It therefore
//! returns only consecutive entries, beginning with the next one to apply.

use std::collections::VecDeque;

use crate::common::memory;
use crate::node::proposals::NewEntry;
use crate::replication::raft::Index;
use crate::replication::storage::Entry;

/// Bytes of entries that a follower keeps in memory until they are committed.
const BYTES_MAX: usize = 16 << 20;

/// The cached entries, in ascending order of index.
#[derive(Default)]
pub(super) struct UnappliedEntries {
    entries: VecDeque<NewEntry>,
    /// The total size of the entries' bodies.
    bytes: usize,
}

impl UnappliedEntries {
    /// Adds newly saved entries. Clears an overfull cache unless it holds this node's own
    /// proposals.
    pub(super) fn push(&mut self, entries: Vec<NewEntry>) {
        self.bytes += bytes_of(&entries);
        self.entries.extend(entries);
        if self.bytes > memory::scaled(BYTES_MAX) && self.entries.iter().all(|new| !new.is_local) {
            self.entries.clear();
            self.bytes = 0;
        }
    }

    /// Whether the entry at `index` has to be read from the log before it can be applied.
    pub(super) fn lacks(&self, index: Index) -> bool {
        self.entries.front().is_none_or(|new| new.entry.id.index != index)
    }

    /// Prepends entries read from the log, skipping those already cached.
    pub(super) fn put_back(&mut self, entries: Vec<Entry>) {
        let first = self.entries.front().map_or(Index::MAX, |new| new.entry.id.index);
        for entry in entries.into_iter().rev().filter(|entry| entry.id.index < first) {
            self.bytes += entry.body.len();
            self.entries.push_front(NewEntry { entry, is_local: false, waiting: None });
        }
    }

    /// Takes up to `entries_max` consecutive entries in `first..=last`.
    pub(super) fn take_run(
        &mut self,
        first: Index,
        last: Index,
        entries_max: usize,
    ) -> VecDeque<NewEntry> {
        let follows = |(index, new): &(Index, &NewEntry)| new.entry.id.index == *index;
        let run = (first..=last).zip(&self.entries).take(entries_max).take_while(follows);
        let count = run.count();
        let run: VecDeque<NewEntry> = self.entries.drain(..count).collect();
        self.bytes -= bytes_of(&run);
        run
    }

    /// Puts back the unapplied rest of a `take_run`.
    pub(super) fn put_front(&mut self, run: VecDeque<NewEntry>) {
        self.bytes += bytes_of(&run);
        for new in run.into_iter().rev() {
            self.entries.push_front(new);
        }
    }

    /// Takes the first entry if its index is at most `last`.
    pub(super) fn pop_up_to(&mut self, last: Index) -> Option<NewEntry> {
        let new = self.entries.pop_front_if(|new| new.entry.id.index <= last)?;
        self.bytes -= new.entry.body.len();
        Some(new)
    }

    /// Takes the entries from `first` on, after the log was truncated.
    pub(super) fn split_off(&mut self, first: Index) -> VecDeque<NewEntry> {
        let kept = self.entries.partition_point(|new| new.entry.id.index < first);
        let gone = self.entries.split_off(kept);
        self.bytes -= bytes_of(&gone);
        gone
    }

    /// Returns the entries after `index`.
    pub(super) fn entries_after(&mut self, index: Index) -> impl Iterator<Item = &mut NewEntry> {
        self.entries.iter_mut().filter(move |new| new.entry.id.index > index)
    }
}

fn bytes_of<'a>(entries: impl IntoIterator<Item = &'a NewEntry>) -> usize {
    entries.into_iter().map(|new| new.entry.body.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::raft::{EntryId, EntryKind};

    fn entry(index: Index, bytes: usize) -> Entry {
        let id = EntryId { term: 1, index };
        Entry { id, kind: EntryKind::Command, body: vec![0; bytes].into() }
    }

    fn new(index: Index, bytes: usize) -> NewEntry {
        NewEntry { entry: entry(index, bytes), is_local: false, waiting: None }
    }

    /// Returns the indexes that `take_run` would yield.
    fn run(pending: &mut UnappliedEntries, first: Index) -> Vec<Index> {
        let run = pending.take_run(first, 100, 50);
        let indexes = run.iter().map(|new| new.entry.id.index).collect();
        pending.put_front(run);
        indexes
    }

    /// After startup, the log is read in parts while new entries arrive. The gap between them must
    /// not be skipped.
    #[test]
    fn entries_are_returned_without_gaps() {
        let mut pending = UnappliedEntries::default();
        assert!(pending.lacks(1));
        pending.push(vec![new(8, 1), new(9, 1)]);
        assert!(pending.lacks(1) && run(&mut pending, 1).is_empty());
        pending.put_back(vec![entry(1, 1), entry(2, 1)]);
        assert!(!pending.lacks(1));
        assert_eq!(run(&mut pending, 1), [1, 2], "not 8, which does not follow");
        assert!(
            pending.pop_up_to(Index::MAX).is_some()
                && pending.pop_up_to(Index::MAX).is_some()
                && pending.lacks(3)
        );
        pending.put_back((3..=9).map(|index| entry(index, 1)).collect());
        assert_eq!(run(&mut pending, 3), [3, 4, 5, 6, 7, 8, 9], "each once");
        let limited = pending.take_run(3, 5, 2);
        assert_eq!((limited.len(), pending.bytes), (2, 5));
        pending.put_front(limited);
        assert_eq!((pending.split_off(6).len(), pending.bytes), (4, 3));
        assert!(pending.pop_up_to(2).is_none() && pending.pop_up_to(3).is_some());
    }

    #[test]
    fn the_size_limit_evicts_received_entries_but_not_own_proposals() {
        let mut pending = UnappliedEntries::default();
        pending.push(vec![new(1, BYTES_MAX), new(2, 1)]);
        assert!(pending.lacks(1) && pending.bytes == 0);
        pending.push(vec![new(3, 1)]);
        assert!(pending.lacks(1) && run(&mut pending, 1).is_empty());
        let proposal = NewEntry { is_local: true, ..new(4, BYTES_MAX) };
        pending.push(vec![proposal]);
        assert_eq!(run(&mut pending, 3), [3, 4]);
    }
}
