//! Linearizable reads without a log entry: the ReadIndex protocol (Ongaro's Raft thesis, 6.4).
//!
//! A leader may have been deposed without knowing it, so it must confirm its leadership before it
//! serves a read. The leader records its commit index when the read arrives, and releases the read
//! once a majority has answered a heartbeat round that began later. The caller then waits until
//! that index is applied.
//!
//! All reads that arrive during one round share the next round. Round numbers are never reused, so
//! a late reply cannot confirm a newer read.

use std::collections::VecDeque;

use super::core::{Core, Role};
use super::injected_bugs::{RaftBug, planted};
use super::message::Payload;
use super::types::{Index, NodeId};

/// The leader's pending reads. The round numbers continue across terms until a restart.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingReads {
    /// The last round that was sent.
    round: u64,
    /// The last round that a majority has answered.
    confirmed: u64,
    /// The names of the reads that wait for an entry of this term to be committed.
    early: Vec<u64>,
    /// The reads that wait for a round: name, read index and required round, by ascending round.
    waiting: VecDeque<(u64, Index, u64)>,
}

impl PendingReads {
    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// Removes and returns all pending reads, which must be retried on the new leader.
    pub(super) fn refuse_all(&mut self) -> Vec<u64> {
        let waiting = self.waiting.drain(..).map(|(name, ..)| name);
        self.early.drain(..).chain(waiting).collect()
    }
}

impl Core {
    /// Requests a read index under a unique `name`. The result arrives in a [`super::Ready`].
    pub fn read(&mut self, name: u64) {
        if !self.is_leader() {
            self.ready.reads_refused.push(name);
        } else if planted(RaftBug::ReadWithoutRound) && self.is_established() {
            self.ready.reads.push((name, self.commit));
        } else if self.is_established() || planted(RaftBug::ReadBeforeNoop) {
            self.register_read(name);
            self.confirm_reads();
        } else {
            self.reads.early.push(name);
        }
    }

    fn register_read(&mut self, name: u64) {
        debug_assert!(self.is_leader(), "only a leader gives a read its index");
        let later = u64::from(!planted(RaftBug::ReadWithOldRound));
        self.reads.waiting.push_back((name, self.commit, self.reads.round + later));
    }

    /// Assigns a read index to the reads that arrived before the leader knew the commit index
    /// (thesis, 6.4, step 1).
    pub(super) fn register_early_reads(&mut self) {
        if self.is_established() {
            for name in std::mem::take(&mut self.reads.early) {
                self.register_read(name);
            }
        }
    }

    /// Starts a round if reads are waiting and no round is in progress. Such rounds are very
    /// frequent, so heartbeats go only to as many voters as a majority needs, preferring those that
    /// replied most recently.
    pub(super) fn start_round_if_due(&mut self) {
        if self.reads.waiting.is_empty() || self.reads.confirmed < self.reads.round {
            return;
        }
        let configuration = self.configurations.latest();
        let own_vote = usize::from(configuration.is_voter(&self.id));
        let enough = configuration.voters().len() / 2 + 1 - own_vote;
        let voters = self.peers.iter().filter(|(id, _)| configuration.is_voter(id));
        let mut voters: Vec<_> = voters.map(|(id, peer)| (peer.silent_ticks, id)).collect();
        voters.sort_unstable();
        let chosen = voters.into_iter().take(enough).map(|(_, id)| id.clone()).collect();
        self.send_heartbeats(chosen);
    }

    /// Called on each tick. If reads are still waiting for a round, starts a new round with all
    /// peers.
    pub(super) fn widen_round(&mut self) {
        if !self.reads.waiting.is_empty() && self.reads.confirmed < self.reads.round {
            self.start_round();
        }
    }

    /// Sends a heartbeat to all peers.
    pub(super) fn start_round(&mut self) {
        self.heartbeat_elapsed = 0;
        self.send_heartbeats(self.peers.keys().cloned().collect());
    }

    fn send_heartbeats(&mut self, peers: Vec<NodeId>) {
        self.reads.round += 1;
        let round = self.reads.round;
        for to in peers {
            self.send(&to, Payload::Heartbeat { commit: self.commit, round });
        }
        self.confirm_reads();
    }

    /// Releases the reads whose round a majority has answered.
    pub(super) fn confirm_reads(&mut self) {
        if !matches!(self.role, Role::Leader { .. }) {
            return;
        }
        let last = self.reads.round;
        let answered = self.configuration().reached_by_majority(|id| {
            if *id == self.id { last } else { self.peers.get(id).map_or(0, |peer| peer.round) }
        });
        self.reads.confirmed = self.reads.confirmed.max(answered);
        let confirmed = self.reads.confirmed;
        while let Some((name, index, _)) =
            self.reads.waiting.pop_front_if(|(_, _, round)| *round <= confirmed)
        {
            self.ready.reads.push((name, index));
        }
    }
}
