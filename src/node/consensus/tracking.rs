//! Two records that the consensus state keeps about the entries in the log.
//!
//! `Memberships` keeps the recent memberships, so that truncating the log restores the previous one
//! (Raft thesis, section 4.1). The Raft core does the same with node ids only, whereas this list
//! also has the addresses. Every membership change passes through this list on every node, so
//! changes are logged here.
//!
//! `ReadOnlyTail` keeps linearizable reads from waiting for a long statement. The writer thread
//! applies nothing during such a statement, but strong reads and membership changes are still
//! committed. Those entries leave the database unchanged, so a read does not have to wait until
//! they are applied.

use std::ops::Range;

use crate::node::cluster::describe;
use crate::node::cluster::membership::Membership;
use crate::replication::raft::{EntryId, Index};

/// Memberships by ascending log index. Never empty, but the first may have no members.
#[derive(Clone, Debug)]
pub(super) struct Memberships(Vec<(Index, Membership)>);

impl Memberships {
    /// Creates the list from the memberships found at startup, in log order.
    pub(super) fn new(mut known: Vec<(Index, Membership)>) -> Self {
        if known.is_empty() {
            known.push((0, Membership::default()));
        }
        Self(known)
    }

    pub(super) fn latest(&self) -> &Membership {
        &self.last().1
    }

    /// Returns the log index of the latest membership.
    pub(super) fn index(&self) -> Index {
        self.last().0
    }

    fn last(&self) -> &(Index, Membership) {
        self.0.last().expect("there is always one")
    }

    /// Adds the membership in entry `id`, replacing any at that index or later. A membership that
    /// predates a manual recovery leaves the members unchanged.
    pub(super) fn push(&mut self, id: EntryId, membership: Membership, reason: &str) {
        self.drop_after(id.index - 1);
        let membership = membership.after(self.latest(), id.term);
        log_change(self.latest(), &membership, id.index, reason);
        self.0.push((id.index, membership));
    }

    /// Drops the memberships after `index`, but always keeps the first.
    pub(super) fn drop_after(&mut self, index: Index) {
        while self.0.len() > 1
            && let Some((dropped_index, dropped)) =
                self.0.pop_if(|(dropped_index, _)| *dropped_index > index)
        {
            log_change(
                &dropped,
                self.latest(),
                dropped_index,
                "the entry was never committed and is undone",
            );
        }
    }

    /// Restarts the list with the membership from a leader's snapshot.
    pub(super) fn reset(&mut self, index: Index, membership: Membership) {
        log_change(self.latest(), &membership, index, "the leader's copy of the database says so");
        self.0 = vec![(index, membership)];
    }

    /// Drops the memberships that a committed one has superseded.
    pub(super) fn forget_before(&mut self, commit: Index) {
        let superseded = self.0.iter().skip(1).take_while(|(index, _)| *index <= commit).count();
        self.0.drain(..superseded);
    }
}

fn log_change(before: &Membership, after: &Membership, index: Index, reason: &str) {
    for difference in describe::differences(before, after) {
        log::info!("membership: {difference}: {reason} (entry {index})");
    }
}

/// The indexes of the log's last run of consecutive entries that cannot change the database.
#[derive(Default)]
pub(super) struct ReadOnlyTail(Range<Index>);

impl ReadOnlyTail {
    /// Records an entry. Must be called for every entry that is appended to the log, including one
    /// that replaces another.
    pub(super) fn record(&mut self, index: Index, is_read_only: bool) {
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
    pub(super) fn before(&self, index: Index) -> Index {
        if self.0.contains(&index) { self.0.start - 1 } else { index }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chance::Random;

    fn membership_for(cluster: &str) -> Membership {
        Membership { cluster: cluster.to_owned(), ..Membership::default() }
    }

    #[test]
    fn truncation_restores_the_previous_membership() {
        let mut all = Memberships::new(Vec::new());
        assert_eq!((all.index(), all.latest()), (0, &Membership::default()));
        let at = |index| EntryId { term: 1, index };
        all.push(at(1), membership_for("a"), "");
        all.push(at(5), membership_for("b"), "");
        all.push(at(9), membership_for("c"), "");
        all.forget_before(6);
        all.drop_after(8);
        assert_eq!((all.index(), all.latest()), (5, &membership_for("b")));
        all.push(at(5), membership_for("d"), "");
        assert_eq!((all.index(), all.latest()), (5, &membership_for("d")));
        all.reset(70, membership_for("e"));
        all.drop_after(3);
        assert_eq!(all.index(), 70);
    }

    #[test]
    fn after_a_manual_recovery_entries_of_older_terms_are_ignored() {
        let forced = Membership { since: 100, ..membership_for("forced") };
        let mut all = Memberships::new(vec![(7, forced.clone())]);
        all.push(EntryId { term: 99, index: 8 }, membership_for("old"), "");
        assert_eq!((all.index(), all.latest()), (8, &forced), "from before it");
        all.push(EntryId { term: 101, index: 9 }, membership_for("new"), "");
        assert_eq!(
            all.latest(),
            &Membership { since: 100, ..membership_for("new") },
            "from after it"
        );
        let second = Membership { since: 200, ..membership_for("second") };
        all.push(EntryId { term: 101, index: 10 }, second.clone(), "");
        assert_eq!(all.latest(), &second, "it knows of a later one");
    }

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
