//! The recent memberships, so that truncating the log restores the previous one (Raft thesis,
//! section 4.1).
//!
//! The Raft core does the same with node ids only, whereas this list also has the addresses. Every
//! membership change passes through this list on every node, so changes are logged here.

use crate::node::cluster::describe;
use crate::node::cluster::membership::Membership;
use crate::node::proposals::NewEntry;
use crate::replication::raft::{EntryId, EntryKind, Index};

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

    /// Follows the entries that a leader has sent, which may replace the end of the log. Returns
    /// whether the index of the latest membership has changed.
    pub(super) fn record_received(&mut self, entries: &[NewEntry]) -> bool {
        let Some(first) = entries.first() else { return false };
        let before = self.index();
        if before >= first.entry.id.index && !first.is_local {
            self.drop_after(first.entry.id.index - 1);
        }
        for NewEntry { entry, is_local, .. } in entries {
            if entry.kind == EntryKind::Membership
                && !is_local
                && let Some(members) = Membership::decode(&entry.body)
            {
                self.push(entry.id, members, &describe::decode_reason(&entry.body));
            }
        }
        self.index() != before
    }

    /// Drops the memberships after `index`, but always keeps the first. Returns whether the index
    /// of the latest membership has changed.
    pub(super) fn drop_after(&mut self, index: Index) -> bool {
        let before = self.index();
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
        self.index() != before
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
