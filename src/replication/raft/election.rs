//! Elections: pre-votes, votes and the leader's quorum check (Raft paper, section 5.2; Ongaro's
//! thesis, 3.10, 4.2.3, 6.4.1 and 9.6).
//!
//! When its election timeout expires, a node first requests pre-votes, and starts a new term only
//! if a majority would elect it. Three rules keep a partitioned or removed node from disrupting the
//! cluster:
//!
//! * A pre-vote changes no node's term or vote.
//! * A node that hears from a leader does not vote for another node.
//! * A leader steps down if it hears from no majority for an election timeout.
//!
//! The timeout is longer on nodes that would make poor leaders, after failed elections, and on slow
//! disks. Further voting restrictions, for nodes that may have lost entries, are in `log_loss`.

use std::collections::BTreeSet;

use super::core::{Core, Role};
use super::injected_bugs::{RaftBug, planted};
use super::message::{Content, Message, Payload};
use super::progress::PeerProgress;
use super::types::{EntryId, HardState, NodeId, Term};

/// Heartbeat intervals between the campaigns of successive voters when the leader's process is
/// known to be dead. An election needs two round trips and a sync.
const HEARTBEATS_PER_RANK: u32 = 2;

/// The maximum number of times that failed elections double the timeout. The back-off is needed
/// because other voters may have slower disks.
const DOUBLINGS_MAX: u32 = 3;

/// The number of syncs to allow for saving a vote, which may have to wait for a sync in progress.
const SYNCS_PER_VOTE: u32 = 2;

/// Multiplies the election timeout of a node that cannot write. This gives the other nodes time for
/// two elections. If none of them has won by then, none is a better choice than this node.
const UNFIT_TIMEOUT_FACTOR: u32 = 4;

/// Multiplies the election timeout of a node that should lead only if no other can. Such a node
/// still campaigns before one that cannot write.
const LOW_PRIORITY_TIMEOUT_FACTOR: u32 = 3;

impl Core {
    /// Reports that the leader's process has died, which cuts the election timeout short. The
    /// voters campaign in order of name to avoid a split vote.
    pub fn leader_is_gone(&mut self, leader: &NodeId) {
        if self.leader() != Some(leader) || self.is_leader() {
            return;
        }
        self.role = Role::Follower { leader: None };
        let others = self.configuration().voters().iter().filter(|id| *id != leader);
        let rank = others.take_while(|id| **id != self.id).count();
        let rank = u32::try_from(rank).unwrap_or(u32::MAX);
        let wait = rank.saturating_mul(HEARTBEATS_PER_RANK * self.heartbeat_ticks);
        // Skip the period in which this node refuses votes.
        self.elapsed_ticks = self.election_ticks;
        self.timeout_ticks = self.election_ticks.saturating_add(wait);
    }

    /// Sets whether this node would be unable to write as leader. An unfit node campaigns later
    /// than all others and ignores leadership transfers.
    pub fn set_unfit(&mut self, is_unfit: bool) {
        self.is_unfit = is_unfit;
    }

    pub(crate) fn is_unfit(&self) -> bool {
        self.is_unfit
    }

    /// Sets whether this node campaigns later than the others. The delay does not apply once the
    /// node has seen a candidate with an older log. The node still accepts a leadership transfer.
    pub(crate) fn set_low_priority(&mut self, is_low_priority: bool) {
        self.is_low_priority = is_low_priority;
    }

    /// Sets how long a sync takes on this node's disk. Elections allow time for saving votes.
    pub fn set_disk_ticks(&mut self, ticks: u32) {
        self.disk_ticks = ticks;
    }

    /// Sets whether this node was removed by an entry that is not in its own log. A removed node
    /// neither votes nor leads, so that former members cannot form a second majority.
    pub fn set_removed(&mut self, is_removed: bool) {
        self.is_removed = is_removed;
        if is_removed && !matches!(self.role, Role::Follower { .. }) {
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// Gives up leadership and asks the most up-to-date voter that responds to take over.
    pub fn step_down(&mut self) {
        if !self.is_leader() {
            return;
        }
        if let Some(best) = self.best_successor().cloned() {
            self.send(&best, Payload::TimeoutNow);
        }
        self.become_follower(self.hard_state.term, None);
    }

    /// Whether this node is the leader, and the other voters could form a majority without it. Only
    /// voters that respond and have saved what they received count. A voter that distrusts its log
    /// (may have lost entries) does not count, because it would not elect a successor.
    pub(crate) fn can_others_commit(&self, distrusts: impl Fn(&NodeId) -> bool) -> bool {
        let is_able = |peer: &PeerProgress| {
            peer.silent_ticks < self.election_ticks && peer.matched >= peer.received
        };
        let counts = |id: &NodeId| self.peers.get(id).is_some_and(is_able) && !distrusts(id);
        self.is_leader() && self.configuration().is_majority(counts)
    }

    /// Returns the most up-to-date voter among those that have replied recently, or among all
    /// voters if none has.
    fn best_successor(&self) -> Option<&NodeId> {
        let voters = self.peers.iter().filter(|(id, _)| self.configuration().is_voter(id));
        let active = voters.clone().filter(|(_, peer)| peer.silent_ticks < self.election_ticks / 2);
        let (best, _) = active
            .max_by_key(|(_, peer)| peer.matched)
            .or_else(|| voters.max_by_key(|(_, peer)| peer.matched))?;
        Some(best)
    }

    /// Whether this node refuses votes because it knows a live leader.
    pub(super) fn has_live_leader(&self) -> bool {
        if planted(RaftBug::NoStickiness) {
            return false;
        }
        self.is_leader() || (self.leader().is_some() && self.elapsed_ticks < self.election_ticks)
    }

    /// Follows `from` as the leader of this term, and restarts the election timer.
    pub(super) fn record_leader(&mut self, from: &NodeId) {
        if let Role::Follower { leader: Some(leader) } = &self.role {
            assert!(leader == from, "two leaders in one term: {leader} and {from}");
        } else {
            if std::mem::take(&mut self.failed_campaigns) > 1 {
                self.randomize_timeout();
            }
            self.follow(Some(from.clone()));
        }
        self.elapsed_ticks = 0;
        self.has_newer_log = false;
    }

    pub(super) fn randomize_timeout(&mut self) {
        let ticks = self.election_ticks + self.random.below(self.election_ticks.max(1));
        let doublings = self.failed_campaigns.saturating_sub(1).min(DOUBLINGS_MAX);
        self.timeout_ticks = ticks.saturating_mul(1 << doublings);
    }

    /// Whether this node has voted in an election that has no known winner yet.
    fn is_electing(&self) -> bool {
        match &self.role {
            Role::Candidate { .. } => true,
            Role::Follower { leader: None } => {
                self.hard_state.vote.as_ref().is_some_and(|vote| *vote != self.id)
            }
            Role::Follower { .. } | Role::PreCandidate { .. } | Role::Leader { .. } => false,
        }
    }

    pub(super) fn tick_election(&mut self) {
        let is_electing = self.is_electing();
        // A vote counts only once it is durable, so the timeout starts then.
        if is_electing && self.hard_state_number > self.saved_number {
            return;
        }
        self.elapsed_ticks = self.elapsed_ticks.saturating_add(1);
        if self.is_removed || !self.configurations.may_lead(&self.id, self.commit) {
            return;
        }
        let is_alone = self.configuration().is_only_voter(&self.id);
        let waits_for_disk = matches!(self.role, Role::Candidate { .. });
        let syncs = if is_electing { SYNCS_PER_VOTE.saturating_mul(self.disk_ticks) } else { 0 };
        let factor = if self.is_unfit {
            UNFIT_TIMEOUT_FACTOR
        } else if self.is_low_priority && !self.has_newer_log {
            LOW_PRIORITY_TIMEOUT_FACTOR
        } else {
            1
        };
        let timeout = self.timeout_ticks.saturating_mul(factor).saturating_add(syncs);
        if (is_alone && !waits_for_disk) || self.elapsed_ticks >= timeout {
            self.pre_campaign();
        }
    }

    fn pre_campaign(&mut self) {
        self.elapsed_ticks = 0;
        self.randomize_timeout();
        self.leave_leadership();
        self.agreed = 0;
        self.role = Role::PreCandidate { granted: BTreeSet::from([self.id.clone()]) };
        let term = self.hard_state.term + 1;
        let last = self.log.last();
        for to in self.other_voters() {
            // A pre-vote promises nothing, so it need not wait for the disk.
            self.ready.messages.push((to, Message { term, payload: Payload::PreVote { last } }));
        }
        self.count_pre_votes();
    }

    pub(super) fn handle_pre_vote(&mut self, from: &NodeId, term: Term, last: EntryId) {
        if planted(RaftBug::PreVoteBumpsTerm) && term > self.hard_state.term {
            self.become_follower(term, None);
        }
        let own_term = self.hard_state.term;
        let is_free = !self.is_removed && !self.has_live_leader();
        self.record_peer_log(from, term, last);
        let is_fit = self.is_up_to_date(last) && self.may_support(term, last);
        let granted = term > own_term && is_free && is_fit;
        self.has_newer_log |= is_free && !self.is_up_to_date(last);
        let payload = Payload::PreVoteReply { granted };
        // A refusal carries this node's term, because a sender with an older term must learn it in
        // order to ever win.
        let message = Message { term: if granted { term } else { own_term }, payload };
        self.send_message(from, message, 0);
    }

    pub(super) fn handle_pre_vote_reply(&mut self, from: &NodeId, term: Term, is_granted: bool) {
        let proposed = self.hard_state.term + 1;
        if let Role::PreCandidate { granted } = &mut self.role
            && is_granted
            && term == proposed
        {
            granted.insert(from.clone());
            self.count_pre_votes();
        }
    }

    fn count_pre_votes(&mut self) {
        if let Role::PreCandidate { granted } = &self.role
            && self.configuration().is_majority(|id| granted.contains(id))
            && self.may_campaign()
        {
            // `false`: this election is not a leadership transfer.
            self.campaign(false);
        }
    }

    /// Handles `TimeoutNow` by starting an election without a pre-vote.
    pub(super) fn campaign_now(&mut self) {
        let may_lead = self.configurations.may_lead(&self.id, self.commit);
        if matches!(self.role, Role::Follower { .. })
            && may_lead
            && !self.is_unfit
            && !self.is_removed
            && self.may_campaign()
        {
            self.campaign(true);
        }
    }

    /// Starts an election. Vote requests go out only after this node's own vote is saved.
    fn campaign(&mut self, is_transfer: bool) {
        debug_assert!(!self.distrusts_log(), "a node that may have lost entries does not campaign");
        let term = self.hard_state.term + 1;
        self.enter_term(HardState { term, vote: Some(self.id.clone()) });
        self.role = Role::Candidate { granted: BTreeSet::new(), is_transfer };
        self.failed_campaigns = self.failed_campaigns.saturating_add(1);
        self.elapsed_ticks = 0;
        self.randomize_timeout();
        let last = self.log.last();
        for to in self.other_voters() {
            self.send(&to, Payload::Vote { last, is_transfer });
        }
    }

    pub(super) fn count_own_vote(&mut self) {
        let is_saved = self.hard_state_number <= self.saved_number;
        if is_saved && matches!(self.role, Role::Candidate { .. }) {
            let own_id = self.id.clone();
            self.handle_vote_reply(&own_id, true);
        }
    }

    pub(super) fn handle_vote(&mut self, from: &NodeId, last: EntryId) {
        let is_free = self.hard_state.vote.as_ref().is_none_or(|vote| vote == from);
        let is_free = is_free || self.distrusts_log() || planted(RaftBug::TwoVotesATerm);
        let may_lead = matches!(self.role, Role::Follower { leader: None }) && !self.is_removed;
        let is_fit = self.is_up_to_date(last) && self.may_support(self.term(), last);
        let granted = is_free && may_lead && is_fit;
        if granted {
            if self.distrusts_log() {
                self.record_unsaved_vote();
            } else if self.hard_state.vote.is_none() {
                self.hard_state.vote = Some(from.clone());
                self.save_hard_state();
            }
            self.elapsed_ticks = 0;
        }
        self.send(from, Payload::VoteReply { granted });
    }

    pub(super) fn handle_vote_reply(&mut self, from: &NodeId, is_granted: bool) {
        let Role::Candidate { granted, .. } = &mut self.role else { return };
        if is_granted {
            granted.insert(from.clone());
        }
        // If this node was restored from a disk image, votes for this term can arrive before it has
        // saved its own vote, so its own vote is required explicitly.
        if let Role::Candidate { granted, .. } = &self.role
            && granted.contains(&self.id)
            && self.configuration().is_majority(|id| granted.contains(id))
        {
            self.become_leader();
        }
    }

    /// Whether a log ending at `last` is at least as up to date as ours (Raft paper, 5.4.1).
    fn is_up_to_date(&self, last: EntryId) -> bool {
        // `EntryId` compares by term first, then by index.
        last >= self.log.last() || planted(RaftBug::VotesForOlderLogs)
    }

    fn become_leader(&mut self) {
        debug_assert!(matches!(self.role, Role::Candidate { .. }), "only a candidate is elected");
        let last = self.log.last().index;
        let first = if planted(RaftBug::NoNoop) { 0 } else { last + 1 };
        self.role = Role::Leader { first };
        self.forks.leadership = Some(std::mem::take(&mut self.forks.next_leadership));
        self.failed_campaigns = 0;
        self.agreed = 0;
        self.heartbeat_elapsed = self.heartbeat_ticks;
        if !planted(RaftBug::OldProgressCounts) {
            self.peers.clear();
        }
        self.refresh_peers();
        if !planted(RaftBug::NoNoop) {
            self.push(self.hard_state.term, Content::Noop);
        }
        self.start_round();
    }

    pub(super) fn tick_leader(&mut self) {
        for progress in self.peers.values_mut() {
            progress.silent_ticks = progress.silent_ticks.saturating_add(1);
            progress.lost_log_ticks = progress.lost_log_ticks.saturating_sub(1);
            if let Some(sent) = &mut progress.in_flight {
                sent.ticks = sent.ticks.saturating_add(1);
            }
        }
        if !self.has_active_quorum() && !planted(RaftBug::NoCheckQuorum) {
            self.become_follower(self.hard_state.term, None);
            return;
        }
        self.resend_overdue();
        self.repeat_lost_noop();
        self.tick_transfer();
        self.widen_round();
        self.heartbeat_elapsed += 1;
        if self.ticks_to_heartbeat() == 0 {
            self.start_round();
        }
    }

    /// Appends the leader's no-op again if it did not fit on the disk. A sole voter keeps leading
    /// after such a failure, but its term must still begin with a no-op, because the no-op records
    /// the leadership id (see `history`).
    pub(super) fn repeat_lost_noop(&mut self) {
        if let Role::Leader { first } = self.role
            && self.log.last().index < first
        {
            self.push(self.hard_state.term, Content::Noop);
        }
    }

    /// Sets a longer heartbeat interval. 0 restores the normal interval.
    pub(crate) fn set_quiescent_ticks(&mut self, ticks: u32) {
        self.quiescent_ticks = ticks;
    }

    /// On a leader: the ticks until the next heartbeat.
    pub(crate) fn ticks_to_heartbeat(&self) -> u32 {
        self.heartbeat_ticks.max(self.quiescent_ticks).saturating_sub(self.heartbeat_elapsed)
    }

    /// Whether a majority has replied within the last election timeout (thesis, 6.2).
    fn has_active_quorum(&self) -> bool {
        let is_heard = |id: &NodeId| {
            let peer = self.peers.get(id);
            *id == self.id || peer.is_some_and(|peer| peer.silent_ticks < self.election_ticks)
        };
        self.configuration().is_majority(is_heard)
    }

    /// Becomes a follower in `term`, which must not be older than the current term.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        debug_assert!(term >= self.hard_state.term, "a node never returns to an older term");
        if term > self.hard_state.term {
            // The marker for a distrusted log is stored as the vote, and must survive the term
            // change.
            let vote = if self.distrusts_log() { self.hard_state.vote.clone() } else { None };
            self.enter_term(HardState { term, vote });
        }
        if leader.is_some() {
            self.failed_campaigns = 0;
        }
        self.elapsed_ticks = 0;
        self.randomize_timeout();
        self.follow(leader);
    }

    fn follow(&mut self, leader: Option<NodeId>) {
        self.leave_leadership();
        self.role = Role::Follower { leader };
    }

    /// Moves to a later term, discards the state of the old one, and has the new hard state saved.
    pub(super) fn enter_term(&mut self, hard_state: HardState) {
        debug_assert!(hard_state.term > self.hard_state.term, "terms only rise");
        self.leave_leadership();
        self.hard_state = hard_state;
        // Held messages of an older term are obsolete.
        self.held_messages.clear();
        self.agreed = 0;
        self.forks.leadership = None;
        self.save_hard_state();
    }

    /// Discards the state and the pending work of a leader, and refuses its waiting reads.
    fn leave_leadership(&mut self) {
        if !planted(RaftBug::OldProgressCounts) {
            self.peers.clear();
        }
        self.transfer = None;
        self.ready.appends.clear();
        self.ready.snapshots.clear();
        let refused = self.reads.refuse_all();
        self.ready.reads_refused.extend(refused);
    }

    fn other_voters(&self) -> Vec<NodeId> {
        let voters = self.configuration().voters().iter();
        voters.filter(|id| **id != self.id).cloned().collect()
    }

    /// Brings `peers` in line with the configuration in force.
    pub(super) fn refresh_peers(&mut self) {
        if !self.is_leader() {
            return;
        }
        let last = self.log.last().index;
        let configuration = self.configurations.latest();
        self.peers.retain(|id, _| configuration.contains(id));
        for id in configuration.members().filter(|id| **id != self.id) {
            self.peers.entry(id.clone()).or_insert_with(|| PeerProgress::new(last));
        }
    }
}
