//! Restricts the votes of a node that may have lost log entries or its vote.
//!
//! Raft is safe only if a voter remembers what it has acknowledged. A node whose log was damaged
//! could otherwise help to elect a leader that is missing committed entries. A node that knows of
//! such a loss therefore starts in a state in which it *distrusts its log*. It follows a leader as
//! usual, but does not judge candidates by its own log. The distrust ends in one of two ways:
//!
//! * The node has saved everything that a leader has committed, and an entry of that leader's term.
//! * Every other voter has requested a pre-vote, and none has a newer log. If one does, this node
//!   votes only for a log that is at least as new, so that a single surviving copy of an entry is
//!   enough to preserve it.
//!
//! The distrust is stored in place of the vote in the `HardState`, so that it survives a restart. A
//! vote granted in this state is not stored. That is safe because, after a restart, the candidate's
//! next pre-vote shows that its term has been used.
//!
//! A node whose disk was restored from an image does not know that it has lost anything. For this
//! reason no node, in any state, supports a candidate whose log ends before an entry that a leader
//! has announced as committed. Unless data was lost, such a candidate could not win anyway.

use std::collections::BTreeMap;

use super::core::Core;
use super::injected_bugs::{RaftBug, planted};
use super::types::{EntryId, HardState, Index, NodeId, Term};

/// What a node has learned about the logs of its peers since it started.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerLogs {
    /// The highest commit index that a leader has announced.
    commit: Index,
    /// The leader that has announced `commit`.
    announcer: Option<NodeId>,
    /// The last entry that a leader has announced as committed and whose term is also known.
    committed: EntryId,
    /// While this node distrusts its log: the term and the last entry of each voter that has
    /// requested a pre-vote.
    logs: BTreeMap<NodeId, (Term, EntryId)>,
    /// While this node distrusts its log: the last term in which it has voted.
    voted: Term,
    /// How far this node must catch up to trust its log again: a leader's term, and the commit
    /// index in the first append of that term that matched.
    target: (Term, Index),
}

impl Core {
    /// Whether this node may have lost entries or its vote, and has not yet recovered from the
    /// loss.
    pub(crate) fn distrusts_log(&self) -> bool {
        self.hard_state.distrusts_log()
    }

    /// Records the commit index that a leader has announced. `entry` is any entry of that leader's
    /// log.
    pub(super) fn record_commit(&mut self, commit: Index, entry: EntryId) {
        if commit > self.peer_logs.commit {
            self.peer_logs.commit = commit;
            if self.peer_logs.announcer.as_ref() != self.leader() {
                self.peer_logs.announcer = self.leader().cloned();
            }
        }
        if entry.index <= commit {
            self.peer_logs.committed = self.peer_logs.committed.max(entry);
        }
    }

    /// Returns the highest commit index that a leader has announced, and the last announced entry
    /// whose term is known.
    pub(super) fn announced_commit(&self) -> (Index, EntryId) {
        (self.peer_logs.commit, self.peer_logs.committed)
    }

    /// Called when a leader turns out to have a forked log, which makes its commit index
    /// meaningless to this node.
    pub(super) fn forget_announced_commit(&mut self) {
        (self.peer_logs.commit, self.peer_logs.committed) = (0, EntryId::default());
        self.peer_logs.announcer = None;
    }

    /// Forgets the announced commit index if it came from one of these nodes, whose logs the driver
    /// has found to be forked. A leader's first append may not show the fork, and that leader may
    /// stop before it sends another message.
    pub(crate) fn forget_commit_of(&mut self, forked: &[NodeId]) {
        if self.peer_logs.announcer.as_ref().is_some_and(|id| forked.contains(id)) {
            self.forget_announced_commit();
        }
    }

    /// Records the commit index of a matching append as the catch-up target for this term. At this
    /// point the leader no longer relies on any lost entry, because an append begins after
    /// everything that the leader believes this node to hold.
    pub(super) fn record_matching_append(&mut self, commit: Index) {
        if self.peer_logs.target.0 < self.term() {
            self.peer_logs.target = (self.term(), commit);
        }
    }

    /// Records the last entry of a node that requests a pre-vote for `term`.
    pub(super) fn record_peer_log(&mut self, from: &NodeId, term: Term, last: EntryId) {
        // A request for an older term may be outdated: its sender may have been leader since.
        if self.distrusts_log() && term > self.term() && self.configuration().is_voter(from) {
            self.peer_logs.logs.insert(from.clone(), (term - 1, last));
        }
    }

    pub(super) fn record_unsaved_vote(&mut self) {
        self.peer_logs.voted = self.term();
    }

    /// Whether this node may vote for a candidate in `term` whose log ends at `last`, considering
    /// the entries and the vote that this node may have lost.
    pub(super) fn may_support(&self, term: Term, last: EntryId) -> bool {
        let has_committed = last.index >= self.peer_logs.commit && last >= self.peer_logs.committed;
        let is_newest =
            || self.newest_of_voters().is_some_and(|(used, newest)| term > used && last >= newest);
        (has_committed || planted(RaftBug::VotesForOlderLogs))
            && (!self.distrusts_log() || is_newest() || planted(RaftBug::VotesAfterLoss))
    }

    pub(super) fn may_campaign(&self) -> bool {
        !self.distrusts_log() && self.may_support(self.term() + 1, self.log.last())
    }

    /// Returns the last term in which this node can have voted, and the last entry of the newest
    /// log among the other voters.
    ///
    /// Returns `None` until all other voters have reported their logs. It also returns `None` if no
    /// other voter is known, because a lost entry may have added voters.
    fn newest_of_voters(&self) -> Option<(Term, EntryId)> {
        let mut summary = None;
        for voter in self.configuration().voters().iter().filter(|id| **id != self.id) {
            let (term, last) = *self.peer_logs.logs.get(voter)?;
            let (used, newest) = summary.unwrap_or((self.peer_logs.voted, last));
            summary = Some((used.max(term), newest.max(last)));
        }
        summary
    }

    /// Trusts the log again if its saved part is known to be complete. The node then records a vote
    /// for itself, because it may already have voted in this term.
    pub(super) fn restore_trust_if_safe(&mut self) {
        if !self.distrusts_log() {
            return;
        }
        let (term, held) = (self.term(), self.agreed.min(self.saved));
        let (target_term, target) = self.peer_logs.target;
        // Term 0 has no leader to catch up with. A node is in term 0 if it lost its log before its
        // first checkpoint.
        let has_caught_up = term > 0
            && target_term == term
            && ((held >= target && self.log.term_at(held) == Some(term))
                || planted(RaftBug::TrustsLogTooEarly));
        let saved = EntryId { term: self.log.term_at(self.saved).unwrap_or(0), index: self.saved };
        if let Some((used, newest)) = self.newest_of_voters()
            && saved >= newest
        {
            if used > term {
                self.become_follower(used, None);
            }
        } else if !has_caught_up {
            return;
        }
        self.hard_state = HardState { term: self.term(), vote: Some(self.id.clone()) };
        self.save_hard_state();
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Configuration, Message, Payload, Provenance, Role, Start};
    use super::*;

    /// Creates one of three voters, whose entries have these terms and are all committed.
    fn voter(terms: &[Term]) -> Core {
        Core::new(Start {
            id: "a".to_owned(),
            hard_state: HardState { term: terms.last().copied().unwrap_or(0), vote: None },
            log_start: EntryId::default(),
            terms: terms.to_vec(),
            commit: terms.len() as Index,
            configurations: vec![(0, Configuration::new(["a", "b", "c"].map(str::to_owned), []))],
            election_ticks: 10,
            heartbeat_ticks: 1,
            seed: 1,
        })
    }

    #[test]
    fn the_commit_index_of_a_rejected_leader_does_not_restrict_votes() {
        let mut core = voter(&[1, 1, 5]);
        let payload = Payload::Heartbeat { commit: 8, round: 0 };
        core.step(&"c".to_owned(), Message { term: 9, payload });
        // A log like this node's, the leader's log, and that of a later leader.
        let logs = [(5, 3), (9, 9), (10, 9)].map(|(term, index)| EntryId { term, index });
        let verdicts = |core: &Core| logs.map(|last| core.may_support(11, last));
        assert_eq!((verdicts(&core), core.may_campaign()), ([false, true, true], false));
        core.reject_leader(&"c".to_owned(), 9, &Provenance::default());
        assert_eq!((verdicts(&core), core.may_campaign()), ([true, true, true], true));
    }

    #[test]
    fn the_commit_index_of_a_forked_leader_that_has_fallen_silent_does_not_stop_a_campaign() {
        let mut core = voter(&[1, 1, 5]);
        let prev = EntryId { term: 8, index: 8 };
        let payload = Payload::Append { prev, entries: Vec::new(), commit: 8, round: 0 };
        core.step(&"c".to_owned(), Message { term: 9, payload });
        core.forget_commit_of(&["b".to_owned()]);
        assert!(!core.may_campaign());
        core.forget_commit_of(&["c".to_owned()]);
        assert!(core.may_campaign());
    }

    #[test]
    fn a_rejected_leader_of_the_same_term_does_not_stop_a_campaign() {
        let mut core = voter(&[1, 1, 5]);
        core.reject_leader(&"c".to_owned(), 5, &Provenance::default());
        assert!(core.may_campaign());
    }

    #[test]
    fn a_leader_does_not_count_on_a_voter_that_distrusts_its_log() {
        let mut core = voter(&[]);
        core.role = Role::Leader { first: 1 };
        core.refresh_peers();
        assert!(core.can_others_commit(|_| false) && !core.can_others_commit(|id| id == "c"));
    }
}
