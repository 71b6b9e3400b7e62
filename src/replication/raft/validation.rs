//! Detects Raft messages that no correct member can send.
//!
//! The core trusts its peers: it treats a message that contradicts a committed entry or the known
//! leader as a protocol bug, and panics. An impostor or a manually restored data directory can also
//! cause such a message, so the caller checks every message with `Core::is_impossible` before
//! passing it to the core.

use super::core::Core;
use super::message::{Head, Message, Payload};
use super::types::{EntryId, Index, NodeId, Term};

/// How many terms a peer may be ahead: about 136 years at one election a second. Without a limit,
/// one message could use up all terms and prevent further elections.
const TERMS_AHEAD_MAX: Term = 1 << 32;

/// The highest term that a new node accepts. `TERMS_AHEAD_MAX` does not apply to a new node,
/// because it may join a cluster of any age.
const TERM_MAX: Term = 1 << 62;

/// The highest index accepted: 146,000 years at a million entries a second.
const INDEX_MAX: Index = 1 << 62;

impl Core {
    /// Whether no correct member can have sent `message`. For example, it contradicts a committed
    /// entry, comes from a second leader of a term, or acknowledges an unsent entry or round.
    ///
    /// Drop such a message, because [`Core::step`] may panic on it.
    pub fn is_impossible(&self, from: &NodeId, message: &Message) -> bool {
        let own_term = self.hard_state.term;
        if message.term < own_term {
            return false;
        }
        let ahead_max = if own_term == 0 { TERM_MAX } else { TERMS_AHEAD_MAX };
        if message.term - own_term > ahead_max {
            return true;
        }
        let is_answer = message.term == own_term && self.peers.contains_key(from);
        let is_second_leader = message.payload.is_from_leader()
            && message.term == own_term
            && self.leader().is_some_and(|leader| leader != from);
        let is_inconsistent = match &message.payload {
            Payload::Append { prev, entries, .. } => {
                !is_in_order(*prev, entries, message.term) || self.contradicts(*prev, entries)
            }
            Payload::Snapshot { last, .. } => last.term > message.term || last.index > INDEX_MAX,
            Payload::Appended { matched, round }
            | Payload::HeartbeatReply { matched, round, .. } => {
                is_answer && (*matched > self.log.last().index || *round > self.reads.round())
            }
            Payload::Refused { round, .. } => is_answer && *round > self.reads.round(),
            _ => false,
        };
        is_second_leader || is_inconsistent
    }

    /// Whether `prev` or one of `entries` conflicts with a committed entry.
    fn contradicts(&self, prev: EntryId, entries: &[Head]) -> bool {
        let committed = self.commit.max(self.log.start().index);
        let terms = std::iter::once(prev.term).chain(entries.iter().map(|head| head.term));
        (prev.index..=committed)
            .zip(terms)
            .any(|(index, term)| self.log.term_at(index).is_some_and(|known| known != term))
    }
}

/// Whether the leader of `term` can have sent these entries: `prev` has a plausible index, and the
/// terms never decrease and do not exceed `term`.
pub(super) fn is_in_order(prev: EntryId, entries: &[Head], term: Term) -> bool {
    let terms = entries.iter().map(|head| head.term);
    prev.index <= INDEX_MAX && std::iter::once(prev.term).chain(terms).chain([term]).is_sorted()
}

#[cfg(test)]
mod tests {
    use super::super::{Configuration, Content, HardState, Start};
    use super::*;

    /// One of three voters in term 3. Its log starts with entry 3, which is committed.
    fn member() -> Start {
        Start {
            id: "a".to_owned(),
            hard_state: HardState { term: 3, vote: None },
            log_start: EntryId { term: 1, index: 2 },
            terms: vec![1, 2, 2],
            commit: 3,
            configurations: vec![(1, Configuration::new(["a", "b", "c"].map(str::to_owned), []))],
            election_ticks: 4,
            heartbeat_ticks: 1,
            seed: 0,
        }
    }

    fn id(index: Index, term: Term) -> EntryId {
        EntryId { term, index }
    }

    fn append(prev: EntryId, terms: &[Term]) -> Payload {
        let entry = |term: &Term| Head { term: *term, content: Content::Command };
        Payload::Append { prev, entries: terms.iter().map(entry).collect(), commit: 0, round: 0 }
    }

    fn snapshot(last: EntryId) -> Payload {
        Payload::Snapshot { last, configuration: Configuration::default() }
    }

    /// Checks `is_impossible` for each `(sender, term, payload, expected)`, and passes the possible
    /// messages to the core.
    fn check(core: &mut Core, cases: Vec<(&str, Term, Payload, bool)>) {
        for (from, term, payload, is_impossible) in cases {
            let message = Message { term, payload };
            let from = from.to_owned();
            assert_eq!(core.is_impossible(&from, &message), is_impossible, "{from}: {message:?}");
            if !is_impossible {
                core.step(&from, message);
            }
        }
    }

    #[test]
    fn a_follower_rejects_a_second_leader_and_conflicts_with_committed_entries() {
        let heartbeat = || Payload::Heartbeat { commit: 0, round: 0 };
        let cases = vec![
            ("b", 3, heartbeat(), false),
            ("c", 3, heartbeat(), true),
            ("c", 3, append(id(5, 2), &[]), true),
            ("c", 3, snapshot(id(9, 3)), true),
            ("c", 2, heartbeat(), false),
            ("b", 3, append(id(2, 2), &[]), true),
            ("b", 3, append(id(2, 1), &[2]), true),
            ("b", 3, append(id(1, 1), &[2]), true),
            ("b", 3, append(id(3, 1), &[3, 2]), true),
            ("b", 3, append(id(3, 1), &[4]), true),
            ("b", 3, append(id(Index::MAX, 3), &[3]), true),
            ("b", 3, snapshot(id(9, 4)), true),
            ("b", 3, snapshot(id(Index::MAX, 3)), true),
            ("b", 3, append(id(3, 1), &[3, 3]), false),
            ("c", 4 + TERMS_AHEAD_MAX, heartbeat(), true),
            ("c", 4, heartbeat(), false),
            ("b", 4, heartbeat(), true),
        ];
        check(&mut Core::new(member()), cases);
    }

    #[test]
    fn a_new_node_joins_a_cluster_of_any_age() {
        let new = Start {
            hard_state: HardState::default(),
            log_start: EntryId::default(),
            terms: Vec::new(),
            commit: 0,
            configurations: vec![(0, Configuration::default())],
            ..member()
        };
        let heartbeat = || Payload::Heartbeat { commit: 0, round: 0 };
        let cases = vec![
            ("b", Term::MAX, heartbeat(), true),
            ("b", 5 * TERMS_AHEAD_MAX, heartbeat(), false),
            ("b", 7 * TERMS_AHEAD_MAX, heartbeat(), true),
        ];
        check(&mut Core::new(new), cases);
    }

    #[test]
    fn a_leader_rejects_a_second_leader_and_replies_to_unsent_messages() {
        let mut core = Core::new(member());
        let last = id(5, 2);
        while core.term() == 3 {
            core.tick();
            core.step(
                &"b".to_owned(),
                Message { term: 4, payload: Payload::PreVoteReply { granted: true } },
            );
            while let Some(ready) = core.take_ready() {
                core.saved(ready.number);
            }
        }
        let appended = |matched, round| Payload::Appended { matched, round };
        let beat = |matched, round| Payload::HeartbeatReply { round, matched, last: matched };
        let cases = vec![
            ("b", 4, Payload::VoteReply { granted: true }, false),
            ("c", 4, append(last, &[]), true),
            ("b", 4, appended(7, 0), true),
            ("b", 4, appended(6, 1000), true),
            ("b", 4, beat(7, 0), true),
            ("b", 4, beat(0, 1000), true),
            ("b", 4, Payload::Refused { prev: 5, hint: id(3, 1), round: 1000 }, true),
            ("b", 4, appended(6, 0), false),
        ];
        check(&mut core, cases);
        assert!(core.is_leader());
    }
}
