//! Keeps a node that has lost entries or a vote from voting as if it had never known them.
//!
//! A node that knows of such a loss starts *in doubt*. It follows a leader as usual, but its own
//! log does not say what a candidate must hold. The doubt ends in one of two ways:
//!
//! * It has saved all that a leader has committed, and an entry of that leader's term.
//! * Every other voter has asked for a pre-vote, and none has a newer log. If one has, this node
//!   votes only for a log that is as new. So one remaining copy of an entry is enough.
//!
//! The doubt is stored in place of the vote, so it outlasts a restart. A vote given in doubt is not
//! stored: after a restart, the candidate's next pre-vote shows that its term is used up.
//!
//! A node whose disk was put back from an image knows of no loss. So no node supports a log that
//! lacks what a leader has called committed. Without a loss, such a log could not win anyway.

use std::collections::BTreeMap;

use super::core::Core;
use super::flaw::{RaftBug, planted};
use super::types::{EntryId, HardState, Index, NodeId, Term};

/// What a node has learned about the logs of its peers since it started.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerLogs {
    /// The highest commit index that a leader has named.
    commit: Index,
    /// The last committed entry whose term a leader has named too.
    committed: EntryId,
    /// In doubt: the term and the last entry of each node that has asked for a pre-vote.
    logs: BTreeMap<NodeId, (Term, EntryId)>,
    /// In doubt: the last term in which this node has voted.
    voted: Term,
    /// In doubt: the term and the commit index of the first append that matched in that term.
    target: (Term, Index),
}

impl Core {
    /// Whether this node may have lost entries or a vote, and has not made up for that yet.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.hard_state.is_in_doubt()
    }

    /// Notes a leader's commit index, and an entry of its log.
    pub(super) fn note_commit(&mut self, commit: Index, entry: EntryId) {
        self.peer_logs.commit = self.peer_logs.commit.max(commit);
        if entry.index <= commit {
            self.peer_logs.committed = self.peer_logs.committed.max(entry);
        }
    }

    /// The highest commit index that a leader has named, and the last such entry of a known term.
    pub(super) fn announced_commit(&self) -> (Index, EntryId) {
        (self.peer_logs.commit, self.peer_logs.committed)
    }

    /// Called when a leader turns out to have another history, so its commit index means nothing.
    pub(super) fn forget_announced_commit(&mut self) {
        (self.peer_logs.commit, self.peer_logs.committed) = (0, EntryId::default());
    }

    /// Notes the commit index of an append that matches. The leader then counts on no lost entry,
    /// because an append begins after all that the leader takes this node to hold.
    pub(super) fn note_matching_append(&mut self, commit: Index) {
        if self.peer_logs.target.0 < self.term() {
            self.peer_logs.target = (self.term(), commit);
        }
    }

    /// Notes the log of a node that asks for a pre-vote for `term`.
    pub(super) fn note_peer_log(&mut self, from: &NodeId, term: Term, last: EntryId) {
        // With an older term, the sender may have led since it asked.
        if self.is_in_doubt() && term > self.term() && self.configuration().is_voter(from) {
            self.peer_logs.logs.insert(from.clone(), (term - 1, last));
        }
    }

    pub(super) fn note_vote_in_doubt(&mut self) {
        self.peer_logs.voted = self.term();
    }

    /// Whether nothing that this node may have lost speaks against a leader of `term` whose log
    /// ends at `last`.
    pub(super) fn may_support(&self, term: Term, last: EntryId) -> bool {
        let has_committed = last.index >= self.peer_logs.commit && last >= self.peer_logs.committed;
        let is_newest =
            || self.newest_of_voters().is_some_and(|(used, newest)| term > used && last >= newest);
        (has_committed || planted(RaftBug::VotesForOlderLogs))
            && (!self.is_in_doubt() || is_newest() || planted(RaftBug::VotesInDoubt))
    }

    pub(super) fn may_campaign(&self) -> bool {
        !self.is_in_doubt() && self.may_support(self.term() + 1, self.log.last())
    }

    /// The last term in which this node can have voted, and the newest log of the other voters.
    /// `None` until all have reported. A lost entry may have added voters, so one must have
    /// reported.
    fn newest_of_voters(&self) -> Option<(Term, EntryId)> {
        let mut found = None;
        for voter in self.configuration().voters().iter().filter(|id| **id != self.id) {
            let (term, last) = *self.peer_logs.logs.get(voter)?;
            let (used, newest) = found.unwrap_or((self.peer_logs.voted, last));
            found = Some((used.max(term), newest.max(last)));
        }
        found
    }

    /// Ends the doubt if the saved log is known to lack nothing. The vote of this term stays used.
    pub(super) fn resolve_doubt(&mut self) {
        if !self.is_in_doubt() {
            return;
        }
        let (term, held) = (self.term(), self.agreed.min(self.saved));
        let (target_term, target) = self.peer_logs.target;
        // No leader has term 0. A node is there if it has lost its log before any checkpoint.
        let has_caught_up = term > 0
            && target_term == term
            && ((held >= target && self.log.term_at(held) == Some(term))
                || planted(RaftBug::DoubtEndsEarly));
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

    /// One of three voters. Its entries have these terms, and are committed.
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
    fn the_commit_index_of_a_rejected_leader_keeps_no_log_from_a_vote() {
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
    fn a_rejected_leader_of_the_same_term_does_not_stop_a_campaign() {
        let mut core = voter(&[1, 1, 5]);
        core.reject_leader(&"c".to_owned(), 5, &Provenance::default());
        assert!(core.may_campaign());
    }

    #[test]
    fn a_leader_does_not_count_on_a_voter_in_doubt() {
        let mut core = voter(&[]);
        core.role = Role::Leader { first: 1 };
        core.refresh_peers();
        assert!(core.can_others_commit(|_| false) && !core.can_others_commit(|id| id == "c"));
    }
}
