//! Keeps the linearizable reads that wait for the Raft core to confirm this node's leadership.
//!
//! Each read gets a *read index*, the entry that must be applied before the read may run. The
//! writer thread applies nothing during a long statement, but strong reads and membership changes
//! are still committed. Those entries leave the database unchanged, so the read index is moved
//! back before them, and the read does not wait for the statement.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::node::proposals::NewEntry;
use crate::replication::command::Work;
use crate::replication::raft::{EntryKind, Index};

/// Gives each waiting read the earliest index at which it may run.
#[derive(Default)]
pub(super) struct WaitingReads {
    /// The reply channels, by request number.
    replies: BTreeMap<u64, oneshot::Sender<Index>>,
    last_number: u64,
    read_only_tail: ReadOnlyTail,
}

impl WaitingReads {
    /// Adds a read, and returns the number by which the core is to report it.
    pub(super) fn add(&mut self, reply: oneshot::Sender<Index>) -> u64 {
        self.last_number += 1;
        self.replies.insert(self.last_number, reply);
        self.last_number
    }

    /// Must be called for every entry that is appended to the log.
    pub(super) fn record_entry(&mut self, NewEntry { entry, waiting, .. }: &NewEntry) {
        let is_read =
            waiting.as_ref().is_some_and(|reply| matches!(reply.command.work, Work::Read));
        self.read_only_tail.record(entry.id.index, is_read || entry.kind == EntryKind::Membership);
    }

    /// Responds to the reads on which the core has decided.
    pub(super) fn answer(&mut self, confirmed: &[(u64, Index)], refused: &[u64]) {
        for (number, index) in confirmed {
            if let Some(reply) = self.replies.remove(number) {
                // The caller may have timed out.
                reply.send(self.read_only_tail.before(*index)).ok();
            }
        }
        for number in refused {
            // The caller sees its channel close.
            self.replies.remove(number);
        }
    }
}

/// The indexes of the log's last run of consecutive entries that cannot change the database.
#[derive(Default)]
struct ReadOnlyTail(Range<Index>);

impl ReadOnlyTail {
    /// Records an entry. Must be called for every entry that is appended to the log, including one
    /// that replaces another.
    fn record(&mut self, index: Index, is_read_only: bool) {
        if !is_read_only {
            self.0.end = self.0.end.min(index);
        } else if self.0.end == index && !self.0.is_empty() {
            self.0.end += 1;
        } else {
            self.0 = index..index + 1;
        }
    }

    /// Returns the earliest known entry after which the database is the same as after the entry at
    /// `index`.
    fn before(&self, index: Index) -> Index {
        if self.0.contains(&index) { self.0.start - 1 } else { index }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chance::Random;

    #[test]
    fn a_read_skips_the_read_only_entries_before_its_index() {
        let mut read_only_tail = ReadOnlyTail::default();
        for (index, is_read_only) in [(1, false), (2, true), (3, true), (4, false)] {
            read_only_tail.record(index, is_read_only);
        }
        assert_eq!([1, 2, 3, 4].map(|index| read_only_tail.before(index)), [1, 1, 1, 4]);
    }

    #[test]
    fn no_write_is_skipped_however_the_log_is_truncated() {
        let (mut read_only_tail, mut random, mut log) =
            (ReadOnlyTail::default(), Random::new(1), Vec::new());
        for _ in 0..2000 {
            if random.below(4) == 0 {
                log.truncate(log.len().saturating_sub(usize::try_from(random.below(8)).unwrap()));
            }
            let (index, is_read_only) = (log.len() as u64 + 1, random.below(3) > 0);
            log.push((index, is_read_only));
            read_only_tail.record(index, is_read_only);
            let mut last_write = 0;
            for &(index, is_read_only) in &log {
                last_write = if is_read_only { last_write } else { index };
                assert!((last_write..=index).contains(&read_only_tail.before(index)));
            }
        }
    }
}
