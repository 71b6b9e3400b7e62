//! Detects forked logs, and keeps members with different histories from forming a majority.
//!
//! After a disk is restored from an image, a majority may have forgotten committed entries. The
//! logs then *fork*: two members have committed different entries at the same index. No protocol
//! can prevent that, but it must never go unnoticed.
//!
//! Each leader has a random *leadership id*, which distinguishes its entries from those of another
//! leader of the same term (see `history`). Every message carries a *tag* ([`ProvenanceTag`]) with
//! that id and the sender's last committed entry. [`Core::admit`] applies these rules before the
//! core handles the message:
//!
//! 1. A vote or an acknowledgement counts only if this node's log contains the sender's last
//!    committed entry. This costs a healthy cluster nothing, because a legitimate leader has all
//!    committed entries.
//! 2. A node ignores a leader that is missing one of the node's committed entries, and records a
//!    [`Fork`]. It can still win an election among the members that share its history, unless
//!    the driver (the core's caller) stops it because the other side has a newer membership.
//! 3. A node that sees two leadership ids in one term moves to the next term, which deposes both
//!    leaders.

use super::core::{Core, Role};
use super::fork_state::Fork;
use super::history::{LeadershipId, Leaderships, Point};
use super::injected_bugs::{RaftBug, planted};
use super::message::{Message, Payload};
use super::provenance::{Provenance, ProvenanceTag};
use super::types::{EntryId, Index, NodeId, Term};
use super::validation::is_in_order;

impl Core {
    /// Supplies a new core with the leadership ids of its log, which are otherwise unknown.
    /// `applied_before_start` is the last index that the node applied before its restart.
    pub(crate) fn restore_history(&mut self, history: Leaderships, applied_before_start: Index) {
        assert_eq!(history.last(), self.log.last(), "the history belongs to this log");
        let last = history.point_at(history.last().index);
        self.forks.leadership =
            last.filter(|last| last.entry.term == self.term()).and_then(|last| last.leadership);
        self.forks.applied_before_start = applied_before_start;
        self.log.set_history(history);
    }

    /// Sets the leadership id for the next election that this node wins. It must be a fresh random
    /// number.
    pub(crate) fn set_next_leadership(&mut self, id: LeadershipId) {
        self.forks.next_leadership = id;
    }

    pub(crate) fn history(&self) -> &Leaderships {
        self.log.history()
    }

    /// The last entry that this node may have applied.
    pub(crate) fn committed_point(&self) -> Point {
        // After a sync the driver applies entries up to `released`, possibly before it has reported
        // that sync to the core.
        let known = self.commit.max(self.released).max(self.forks.applied_before_start);
        let index = known.clamp(self.log.start().index, self.log.last().index);
        self.history().point_at(index).expect("the history covers the log")
    }

    pub(crate) fn fork(&self) -> Option<&Fork> {
        self.forks.fork.as_ref()
    }

    /// Builds the tag for a message of `term`. For an append, `prev` is the entry that precedes the
    /// appended entries.
    pub(crate) fn tag_for(&self, to: &NodeId, term: Term, prev: Option<EntryId>) -> ProvenanceTag {
        let reported = self.forks.reported.get(to).copied();
        ProvenanceTag {
            committed: self.committed_point(),
            leadership: if term == self.term() { self.forks.leadership } else { None },
            prev: prev.and_then(|prev| self.history().point_at(prev.index)?.leadership),
            lacks: reported.filter(|point| self.is_leader() && self.history().lacks(*point)),
        }
    }

    /// Applies the rules of this module. Returns false if the message must be dropped.
    pub(crate) fn admit(
        &mut self,
        from: &NodeId,
        message: &Message,
        provenance: &Provenance,
    ) -> bool {
        let tag = provenance.tag;
        if self.configuration().contains(from) {
            self.record_peer_commit(from, tag);
        }
        match message.payload {
            // The core answers with its term, which deposes a stale leader or candidate.
            _ if message.term < self.term() => true,
            Payload::PreVote { .. } | Payload::Vote { .. } | Payload::TimeoutNow => true,
            Payload::Heartbeat { .. } | Payload::Append { .. } | Payload::Snapshot { .. } => {
                self.admit_leader(from, message, provenance)
            }
            Payload::PreVoteReply { granted: true } => self.shares_history(tag),
            // Any other reply from a later term only makes this node step down.
            _ if message.term > self.term() => true,
            Payload::PreVoteReply { .. } | Payload::VoteReply { .. } => self.shares_history(tag),
            // The leadership id must match too, because a delayed reply may answer a message that
            // this node sent in the same term before its disk was restored.
            Payload::HeartbeatReply { .. } | Payload::Appended { .. } | Payload::Refused { .. } => {
                self.shares_history(tag)
                    && (tag.leadership == self.forks.leadership || planted(RaftBug::MatchesByTerm))
            }
        }
    }

    fn record_peer_commit(&mut self, from: &NodeId, tag: ProvenanceTag) {
        let committed = tag.committed;
        if let Some(known) = self.forks.reported.get_mut(from) {
            *known = committed;
            return;
        }
        let members = self.configurations.latest();
        self.forks.reported.retain(|id, _| members.contains(id));
        self.forks.reported.insert(from.clone(), committed);
    }

    /// Whether this node's log may contain the sender's last committed entry.
    fn shares_history(&self, tag: ProvenanceTag) -> bool {
        !self.history().lacks(tag.committed) || planted(RaftBug::CountsForkedMembers)
    }

    fn has_other_leadership(&self, tag: ProvenanceTag) -> bool {
        let ids = self.forks.leadership.zip(tag.leadership);
        ids.is_some_and(|(known, sent)| known != sent) && !planted(RaftBug::MatchesByTerm)
    }

    /// Applies rules 2 and 3 of the module comment to a leader's message. Returns false if the
    /// message must be dropped.
    fn admit_leader(&mut self, from: &NodeId, message: &Message, provenance: &Provenance) -> bool {
        let is_known_fork = self.fork().is_some_and(|fork| {
            (&fork.leader, fork.term, fork.leadership)
                == (from, message.term, provenance.leadership())
        });
        if is_known_fork || self.shows_fork(message, provenance) {
            self.reject_leader(from, message.term, provenance);
            // The tag on the reply makes the leader stop sending entries.
            self.answer_stale(from, &message.payload);
            return false;
        }
        if message.term == self.term() && self.has_other_leadership(provenance.tag) {
            // This makes the message stale, so the core replies to it with the new term.
            self.become_follower(message.term + 1, None);
        }
        true
    }

    /// Whether a leader's message shows that its log is missing an entry that this node has
    /// committed.
    fn shows_fork(&self, message: &Message, provenance: &Provenance) -> bool {
        let (local, committed) = (self.history(), self.committed_point());
        let is_committed = |point: Point| point.entry.index <= committed.entry.index;
        let conflicts = |point: Point| is_committed(point) && local.lacks(point);
        let is_held = |point: Point| is_committed(point) && local.contains(point) == Some(true);
        conflicts(provenance.tag.committed)
            || provenance.tag.lacks.is_some_and(is_held)
            || match &message.payload {
                Payload::Append { prev, entries, .. }
                    if prev.index <= committed.entry.index
                        && is_in_order(*prev, entries, message.term) =>
                {
                    conflicts(provenance.prev_point(*prev))
                        || provenance.points(*prev, entries).into_iter().any(conflicts)
                }
                Payload::Snapshot { last, .. } => {
                    let remote = provenance.snapshot_history(*last);
                    remote.point_at(last.index).is_some_and(conflicts)
                        || (last.index > committed.entry.index && remote.lacks(committed))
                }
                _ => false,
            }
    }

    /// Records that the leader of `term` is missing a committed entry, and stops following that
    /// leader.
    pub(crate) fn reject_leader(&mut self, leader: &NodeId, term: Term, provenance: &Provenance) {
        let fork = Fork { leader: leader.clone(), term, leadership: provenance.leadership() };
        if self.fork() != Some(&fork) {
            self.forget_announced_commit();
            self.forks.fork = Some(fork);
        }
        if self.leader() == Some(leader) {
            self.role = Role::Follower { leader: None };
        }
    }

    /// Records the leadership id of the current term, from an accepted message of its leader.
    pub(super) fn record_leadership(&mut self, provenance: &Provenance) {
        self.forks.leadership.get_or_insert(provenance.leadership());
    }

    /// Clears the recorded fork. Called once the current leader is known to have all of this node's
    /// committed entries.
    pub(super) fn end_fork(&mut self) {
        self.forks.fork = None;
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Configuration, Content, HardState, Head, Start};
    use super::*;

    /// Creates voter `a` of three, in term 3. Entries 2 to 4 have the leadership id `aa`, and the
    /// commit index is 3.
    fn member() -> Core {
        let mut core = Core::new(Start {
            id: "a".to_owned(),
            hard_state: HardState { term: 3, vote: None },
            log_start: EntryId::default(),
            terms: vec![1, 3, 3, 3],
            commit: 3,
            configurations: vec![(0, Configuration::new(["a", "b", "c"].map(str::to_owned), []))],
            election_ticks: 4,
            heartbeat_ticks: 1,
            seed: 0,
        });
        core.restore_history(Leaderships::parse("0::0,1:0:1,3:aa:2", core.last()).unwrap(), 0);
        core
    }

    /// Delivers a message of node `b`, and returns whether it was admitted.
    fn deliver(core: &mut Core, term: Term, payload: Payload, tag: &str) -> bool {
        let (from, message) = ("b".to_owned(), Message { term, payload });
        let provenance =
            Provenance { tag: ProvenanceTag::parse(tag).unwrap(), ..Provenance::default() };
        let is_admitted = core.admit(&from, &message, &provenance);
        if is_admitted {
            core.step_admitted(&from, message, &provenance);
        }
        is_admitted
    }

    fn append(term: Term, index: Index) -> Payload {
        let entries = vec![Head { term, content: Content::Command }];
        Payload::Append { prev: EntryId { term, index }, entries, commit: 0, round: 0 }
    }

    const HEARTBEAT: Payload = Payload::Heartbeat { commit: 0, round: 0 };

    #[test]
    fn a_leader_that_is_missing_a_committed_entry_is_ignored() {
        for (payload, tag, is_fork) in [
            (append(3, 3), "c=1:0:1 l=cc p=aa", false),
            (append(3, 3), "c=1:0:1 l=cc p=bb", true),
            (append(3, 4), "c=1:0:1 l=cc p=bb", false),
            (append(3, 3), "c=1:0:1", false),
            (append(2, 3), "c=1:0:1", true),
            (HEARTBEAT, "c=3:bb:2 l=cc", true),
            (HEARTBEAT, "c=4:cc:9 l=cc", false),
            (HEARTBEAT, "c=4:cc:9 l=cc x=3:aa:3", true),
            (HEARTBEAT, "c=4:cc:9 l=cc x=3:aa:4", false),
            (HEARTBEAT, "c=4:cc:9 l=cc x=3:bb:3", false),
        ] {
            let mut core = member();
            assert_eq!(deliver(&mut core, 4, payload, tag), !is_fork, "{tag}");
            assert_eq!((core.fork().is_some(), core.term() == 3), (is_fork, is_fork), "{tag}");
        }
    }

    #[test]
    fn a_second_leadership_id_in_a_term_starts_a_new_term() {
        let mut core = member();
        deliver(&mut core, 3, HEARTBEAT, "c=1:0:1 l=bb");
        assert_eq!((core.term(), core.leader(), core.fork()), (4, None, None));
    }

    #[test]
    fn unknown_words_in_a_tag_are_ignored() {
        let text = "c=3::7 l=aa p=0 x=2:bb:5";
        assert_eq!(ProvenanceTag::parse(&format!("new {text} y=1")).unwrap().to_string(), text);
    }
}
