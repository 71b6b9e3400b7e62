//! The state of a Raft node, and the entry points through which the driver advances it.
//!
//! The driver (the caller, which performs all I/O) feeds `Core` with `tick` and `step`. The core
//! accumulates the resulting work in a `Ready`, which the driver collects with `take_ready`. This
//! file applies the term rules that are common to all messages, and dispatches each message to its
//! handler.
//!
//! The handlers are in `election`, `replication`, `reads` and `membership`. They share this one
//! struct because role, term and log change together. None of them performs I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::configuration::{Configuration, Configurations};
use super::durable::{HeldMessage, PendingInstall, UNWRITTEN, UnsavedReady};
use super::fork_state::ForkDetector;
use super::history::{LeadershipId, NO_ID};
use super::injected_bugs::{RaftBug, planted};
use super::log_loss::PeerLogs;
use super::log_terms::LogTerms;
use super::message::{Content, Message, Payload};
use super::progress::PeerProgress;
use super::provenance::Provenance;
use super::random::SplitMix;
use super::reads::PendingReads;
use super::ready::Ready;
use super::types::{EntryId, HardState, Index, NodeId, Term};

/// The stored state and the settings that a node starts with.
#[derive(Clone, Debug)]
pub struct Start {
    /// This node's name.
    pub id: NodeId,
    /// The last term and vote that were synced.
    pub hard_state: HardState,
    /// The last compacted entry.
    pub log_start: EntryId,
    /// The term of each entry in the log, first to last.
    pub terms: Vec<Term>,
    /// The last entry known to be committed. The database file reflects the log up to here.
    pub commit: Index,
    /// The configuration in force at the log's start (with that index or a lower one), then each
    /// configuration in the log with its index. Never empty.
    pub configurations: Vec<(Index, Configuration)>,
    /// The election timeout, randomized up to twice this value. A sole voter does not wait.
    pub election_ticks: u32,
    /// Ticks between two heartbeats.
    pub heartbeat_ticks: u32,
    /// The random seed. It must differ between nodes and between starts.
    pub seed: u64,
}

/// This node's role in the current term (Raft paper, figure 4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, if one is known.
    Follower {
        /// The leader of this term.
        leader: Option<NodeId>,
    },
    /// Asks the other voters whether it would be elected, without starting a new term (thesis,
    /// 9.6).
    PreCandidate {
        /// The nodes that have granted a pre-vote.
        granted: BTreeSet<NodeId>,
    },
    /// Asks for votes.
    Candidate {
        /// The nodes that have durably granted their vote.
        granted: BTreeSet<NodeId>,
        /// Whether a leadership transfer started this election.
        is_transfer: bool,
    },
    /// Leads the current term.
    Leader {
        /// The index of the no-op with which this leader began its term.
        first: Index,
    },
}

/// Why a proposal was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another node leads, or none does.
    NotLeader,
    /// A leadership transfer is in progress. Retry on the next leader.
    Transferring,
    /// Another membership change is uncommitted, or no entry of this term is committed yet.
    Pending,
    /// More than one voter would change at once, or none would be left.
    Unsafe,
    /// The transfer target is unknown, a learner, or this node.
    NoSuchVoter,
}

/// A leadership transfer in progress.
#[derive(Clone, Debug)]
pub(super) struct LeaderTransfer {
    pub(super) to: NodeId,
    /// Ticks since the transfer began.
    pub(super) ticks: u32,
    /// Whether `TimeoutNow` has been sent. It is reset periodically, so that the message is
    /// repeated.
    pub(super) is_sent: bool,
}

/// The Raft state machine of one node. Invariants:
///
/// * `commit <= saved <= last`, so no entry is applied that the local log could lose.
/// * A leader's term equals the hard state's term and is durable.
/// * Only a leader has `peers`: all other members of the latest configuration.
#[derive(Clone, Debug)]
pub struct Core {
    pub(super) id: NodeId,
    pub(super) hard_state: HardState,
    pub(super) role: Role,
    pub(super) log: LogTerms,
    pub(super) configurations: Configurations,
    /// Last index on this node's disk.
    pub(super) saved: Index,
    pub(super) commit: Index,
    /// The highest commit index learned from a leader.
    pub(super) leader_commit: Index,
    /// The log matches the current leader's log up to this index; 0 if unknown.
    pub(super) agreed: Index,
    pub(super) election_ticks: u32,
    pub(super) heartbeat_ticks: u32,
    /// The heartbeat interval of an idle leader. It overrides `heartbeat_ticks` if it is larger.
    pub(super) quiescent_ticks: u32,
    pub(super) random: SplitMix,
    /// Ticks since this node last heard from a leader, or since its campaign began.
    pub(super) elapsed_ticks: u32,
    /// The node campaigns when `elapsed_ticks` reaches this value.
    pub(super) timeout_ticks: u32,
    /// Ticks since the last heartbeat was sent.
    pub(super) heartbeat_elapsed: u32,
    pub(super) peers: BTreeMap<NodeId, PeerProgress>,
    pub(super) transfer: Option<LeaderTransfer>,
    pub(super) reads: PendingReads,
    /// The messages that wait until the state that they promise is durable.
    pub(super) held_messages: VecDeque<HeldMessage>,
    /// Each `Ready` that the driver has taken but not yet reported as saved.
    pub(super) saving: VecDeque<UnsavedReady>,
    /// The lowest index after which the log was truncated since the last `Ready` with entries;
    /// `Index::MAX` if there was no truncation.
    pub(super) cut: Index,
    /// The state to restore for each snapshot install that is not saved yet, in case saving fails.
    pub(super) pending_installs: VecDeque<PendingInstall>,
    /// The number of the next `Ready` that has to be saved.
    pub(super) number: u64,
    /// The number of the `Ready` that holds the latest hard state, or `UNWRITTEN`.
    pub(super) hard_state_number: u64,
    /// The number of the last saved `Ready`.
    pub(super) saved_number: u64,
    /// How often the driver has called `append_failed`.
    pub(super) failures: u64,
    /// Whether this node would be unable to write as leader.
    pub(super) is_unfit: bool,
    /// Whether this node should lead only if no other node can.
    pub(super) is_low_priority: bool,
    /// Whether this node has refused a pre-vote because its own log is newer, since it last heard
    /// from a leader.
    pub(super) has_newer_log: bool,
    /// Ticks that a sync takes on this node's disk.
    pub(super) disk_ticks: u32,
    /// The number of elections that this node has started since it last heard from a leader.
    pub(super) failed_campaigns: u32,
    /// Whether this node was removed from the cluster, and so neither votes nor leads.
    pub(super) is_removed: bool,
    pub(super) peer_logs: PeerLogs,
    pub(super) forks: ForkDetector,
    /// The highest `commit_once_durable` handed to the driver.
    pub(super) released: Index,
    /// The work that has accumulated for the next `take_ready`.
    pub(super) ready: Ready,
}

impl Core {
    /// Creates a follower that knows no leader (Raft paper, section 5.2).
    pub fn new(start: Start) -> Self {
        let log = LogTerms::new(start.log_start, start.terms);
        let saved = log.last().index;
        assert!(start.commit <= saved, "the database stands for entries that the log lacks");
        let mut configurations = start.configurations.into_iter();
        let (index, first) = configurations.next().unwrap_or_default();
        let mut known = Configurations::new(index, first);
        for (index, configuration) in configurations {
            known.push(index, configuration);
        }
        let mut core = Self {
            id: start.id,
            hard_state: start.hard_state,
            role: Role::Follower { leader: None },
            log,
            configurations: known,
            saved,
            commit: start.commit,
            leader_commit: start.commit,
            agreed: 0,
            election_ticks: start.election_ticks,
            heartbeat_ticks: start.heartbeat_ticks,
            quiescent_ticks: 0,
            random: SplitMix::new(start.seed),
            elapsed_ticks: 0,
            timeout_ticks: 0,
            heartbeat_elapsed: 0,
            peers: BTreeMap::new(),
            transfer: None,
            reads: PendingReads::default(),
            held_messages: VecDeque::new(),
            saving: VecDeque::new(),
            cut: Index::MAX,
            pending_installs: VecDeque::new(),
            number: 1,
            hard_state_number: 0,
            saved_number: 0,
            failures: 0,
            is_unfit: false,
            is_low_priority: false,
            has_newer_log: false,
            disk_ticks: 0,
            failed_campaigns: 0,
            is_removed: false,
            peer_logs: PeerLogs::default(),
            forks: ForkDetector::default(),
            released: start.commit,
            ready: Ready::default(),
        };
        core.randomize_timeout();
        core
    }

    /// Advances logical time by one tick.
    pub fn tick(&mut self) {
        if self.hard_state_number == UNWRITTEN {
            self.save_hard_state();
        }
        if self.is_leader() { self.tick_leader() } else { self.tick_election() }
    }

    /// Handles a message from another node.
    pub fn step(&mut self, from: &NodeId, message: Message) {
        self.step_admitted(from, message, &Provenance::default());
    }

    /// Handles a message that has passed the fork checks of [`Self::admit`].
    pub(crate) fn step_admitted(
        &mut self,
        from: &NodeId,
        message: Message,
        provenance: &Provenance,
    ) {
        debug_assert!(*from != self.id, "nobody writes to itself");
        if !self.accepts(from, &message) {
            return;
        }
        if message.payload.is_from_leader() {
            self.record_leadership(provenance);
        }
        match message.payload {
            Payload::PreVote { last } => self.handle_pre_vote(from, message.term, last),
            Payload::PreVoteReply { granted } => {
                self.handle_pre_vote_reply(from, message.term, granted);
            }
            Payload::Vote { last, .. } => self.handle_vote(from, last),
            Payload::VoteReply { granted } => self.handle_vote_reply(from, granted),
            Payload::Heartbeat { commit, round } => self.handle_heartbeat(from, commit, round),
            Payload::HeartbeatReply { round, matched, last } => {
                self.handle_heartbeat_reply(from, round, matched, last);
            }
            Payload::Append { prev, entries, commit, round } => {
                self.handle_append(from, prev, entries, (commit, round), provenance);
            }
            Payload::Appended { matched, round } => self.handle_appended(from, matched, round),
            Payload::Refused { prev, hint, round } => self.handle_refused(from, prev, hint, round),
            Payload::Snapshot { last, configuration } => {
                self.handle_snapshot(from, provenance.snapshot_history(last), configuration);
            }
            Payload::TimeoutNow => self.campaign_now(),
        }
    }

    /// Applies the term rules for all servers (Raft paper, figure 2). Returns false if the message
    /// needs no further handling.
    fn accepts(&mut self, from: &NodeId, message: &Message) -> bool {
        let own_term = self.hard_state.term;
        match &message.payload {
            // A pre-vote carries a proposed term, not the sender's current term.
            Payload::PreVote { .. } | Payload::PreVoteReply { granted: true } => return true,
            Payload::Vote { is_transfer, .. }
                if message.term > own_term
                // A node that hears from its leader ignores vote requests (thesis, 4.2.3).
                && !is_transfer && self.has_live_leader() =>
            {
                return false;
            }
            _ => {}
        }
        if message.term > own_term {
            let leader = message.payload.is_from_leader().then(|| from.clone());
            self.become_follower(message.term, leader);
            return true;
        }
        if message.term < own_term && planted(RaftBug::OlderTermsCount) {
            return !message.payload.is_from_leader();
        }
        if message.term < own_term {
            // Reply, so that a stale leader or candidate learns the current term.
            self.answer_stale(from, &message.payload);
            return false;
        }
        if message.payload.is_from_leader() {
            assert!(!self.is_leader(), "two leaders in term {own_term}: {from} and this node");
            self.record_leader(from);
        }
        true
    }

    /// Replies to a message from an older term. The reply carries the current term, but zero for
    /// the round and the log position, because the sender may be leader again by now and may have
    /// restarted its round numbers.
    pub(super) fn answer_stale(&mut self, from: &NodeId, payload: &Payload) {
        let round = 0;
        let answer = match payload {
            Payload::Vote { .. } => Payload::VoteReply { granted: false },
            Payload::Heartbeat { .. } => Payload::HeartbeatReply { round, matched: 0, last: 0 },
            Payload::Append { prev, .. } => {
                Payload::Refused { prev: prev.index, hint: EntryId::default(), round }
            }
            Payload::Snapshot { .. } => {
                Payload::Refused { prev: 0, hint: EntryId::default(), round }
            }
            _ => return,
        };
        self.send(from, answer);
    }

    /// Forgets the entries up to and including `start`, which a checkpoint covers.
    pub fn compacted_to(&mut self, start: EntryId) {
        for install in &mut self.pending_installs {
            if start.index > install.log.start().index {
                install.log.compact_to(start);
                install.configurations.compact_to(start.index);
            }
        }
        if start.index <= self.log.start().index {
            return;
        }
        assert!(
            self.log.holds(start),
            "entry {start:?} was compacted, and the log ends at {:?}, committed up to {}",
            self.log.last(),
            self.commit
        );
        // The entry may have been applied under `commit_once_durable` before the current leader
        // reported it as committed.
        self.commit = self.commit.max(start.index);
        self.saved = self.saved.max(start.index);
        self.log.compact_to(start);
        self.configurations.compact_to(start.index);
    }

    /// Takes the driver's work that has accumulated since the last call, if there is any.
    pub fn take_ready(&mut self) -> Option<Ready> {
        self.restore_trust_if_safe();
        self.start_round_if_due();
        self.replicate();
        self.check_invariants();
        self.ready.commit = self.commit;
        self.ready.commit_once_durable = self.commit_once_durable();
        self.ready.failures = self.failures;
        let is_empty = self.ready.commit_once_durable <= self.released
            && !self.ready.has_to_be_saved()
            && self.ready.messages.is_empty()
            && self.ready.appends.is_empty()
            && self.ready.snapshots.is_empty()
            && self.ready.reads.is_empty()
            && self.ready.reads_refused.is_empty();
        self.released = self.released.max(self.ready.commit_once_durable);
        if is_empty {
            return None;
        }
        let mut ready = std::mem::take(&mut self.ready);
        if ready.has_to_be_saved() {
            ready.number = self.number;
            // The log on disk is truncated only when there are entries to append.
            let cut = if ready.entries.is_empty() {
                Index::MAX
            } else {
                std::mem::replace(&mut self.cut, Index::MAX)
            };
            let last = self.log.last().index;
            self.saving.push_back(UnsavedReady { number: self.number, last, cut });
            self.number += 1;
        }
        Some(ready)
    }

    /// This node's role.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// The leader of the current term, if known.
    pub fn leader(&self) -> Option<&NodeId> {
        match &self.role {
            Role::Follower { leader } => leader.as_ref(),
            Role::PreCandidate { .. } | Role::Candidate { .. } => None,
            Role::Leader { .. } => Some(&self.id),
        }
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The log's last entry.
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// The last compacted entry.
    pub fn log_start(&self) -> EntryId {
        self.log.start()
    }

    /// The term of the entry at `index`, or `None` if the index is outside the log.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// The last entry known to be committed.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// The last entry known to be on this node's disk.
    pub fn durable(&self) -> Index {
        self.saved
    }

    /// The latest configuration, committed or not.
    pub fn configuration(&self) -> &Configuration {
        self.configurations.latest()
    }

    /// The log index of the latest configuration.
    pub fn configuration_index(&self) -> Index {
        self.configurations.index()
    }

    /// On a leader: the last entry known to be on `peer`'s disk.
    pub fn matched(&self, peer: &str) -> Option<Index> {
        self.peers.get(peer).map(|progress| progress.matched)
    }

    /// On a leader: the ticks since the last reply from `peer`.
    pub fn silent_ticks(&self, peer: &str) -> Option<u32> {
        self.peers.get(peer).map(|progress| progress.silent_ticks)
    }

    /// On a leader: whether `peer` has shown, within the last election timeout, that it has lost
    /// entries that it had acknowledged.
    pub fn is_forgetful(&self, peer: &str) -> bool {
        self.peers.get(peer).is_some_and(|progress| progress.lost_log_ticks > 0)
    }

    /// The ticks since this node last heard from the leader; 0 on a leader.
    pub fn ticks_without_leader(&self) -> u32 {
        if self.is_leader() { 0 } else { self.elapsed_ticks }
    }

    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    /// Whether this node leads and has committed an entry of its own term. Until then, a leader
    /// does not know the commit index and must not serve reads.
    pub fn is_established(&self) -> bool {
        matches!(&self.role, Role::Leader { first, .. } if self.commit >= *first)
    }

    /// Appends an entry that this node creates.
    pub(super) fn push(&mut self, term: Term, content: Content) -> EntryId {
        self.push_from(term, self.forks.leadership.unwrap_or(NO_ID), content)
    }

    /// Appends an entry that was created by the leader with the id `leadership`.
    pub(super) fn push_from(
        &mut self,
        term: Term,
        leadership: LeadershipId,
        content: Content,
    ) -> EntryId {
        let id = self.log.push(term, leadership);
        self.ready.entries.push((id, content.kind()));
        if let Content::Configuration(configuration) = content {
            self.configurations.push(id.index, configuration);
            self.refresh_peers();
        }
        id
    }
}
