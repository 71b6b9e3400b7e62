//! The leader's replication state for each peer.
//!
//! The leader first probes for the point up to which a peer's log matches its own, and then
//! replicates from there, or sends a snapshot if the required entries are compacted. `replication`
//! updates this state from the peer's replies, which may be delayed or duplicated.
//!
//! At most one append is in flight to a peer, and the next append carries all entries proposed in
//! the meantime. A slow peer or link therefore causes larger appends instead of a queue.

use super::injected_bugs::{RaftBug, planted};
use super::types::Index;

/// The replication state of one peer. Invariant: `matched < next`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerProgress {
    /// The peer's log is durable and matches this log up to this index.
    pub(super) matched: Index,
    /// The last entry of the append in flight that the peer reports to have received; 0 if none. It
    /// may not be durable yet.
    pub(super) received: Index,
    /// The first entry to send next.
    pub(super) next: Index,
    pub(super) mode: ReplicationMode,
    /// The append in flight.
    pub(super) in_flight: Option<InflightAppend>,
    /// Ticks since the peer's last reply.
    pub(super) silent_ticks: u32,
    /// The latest heartbeat round that the peer has answered.
    pub(super) round: u64,
    /// The leader's heartbeat round when `matched` last increased. A reply to a later round was
    /// sent after that acknowledgement, so it cannot be a delayed older reply.
    pub(super) matched_round: u64,
    /// For how many more ticks `Core::is_forgetful` reports that the peer has lost acknowledged
    /// entries.
    pub(super) lost_log_ticks: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplicationMode {
    /// Single-entry appends search for the point where the logs diverge.
    Probe,
    /// The logs match, so appends carry all available entries.
    Replicate,
    /// The peer is receiving a snapshot, because the entries that it needs are compacted.
    Snapshot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InflightAppend {
    /// The entry that precedes the appended entries.
    pub(super) prev: Index,
    pub(super) last: Index,
    /// Ticks since the append was sent.
    pub(super) ticks: u32,
}

impl InflightAppend {
    /// Whether a reply belongs to this append. A reply that only confirms `prev` may belong to the
    /// previous append, and accepting it would cause an endless chain of duplicate appends and
    /// replies.
    fn is_answered_by(&self, matched: Index) -> bool {
        matched > self.prev || (matched == self.prev && self.last == self.prev)
    }
}

impl PeerProgress {
    /// The initial state of a peer when the leader's log ends at `last`.
    pub(super) fn new(last: Index) -> Self {
        Self {
            matched: 0,
            received: 0,
            next: last + 1,
            mode: ReplicationMode::Probe,
            in_flight: None,
            silent_ticks: 0,
            round: 0,
            matched_round: 0,
            lost_log_ticks: 0,
        }
    }

    pub(super) fn record_reply(&mut self, round: u64) {
        self.silent_ticks = 0;
        self.round = self.round.max(round);
    }

    /// Handles a successful append reply. A delayed reply never lowers `matched`.
    pub(super) fn appended(&mut self, mut matched: Index) {
        if let Some(sent) = self.in_flight
            && planted(RaftBug::SentIsMatched)
        {
            matched = matched.max(sent.last);
        }
        let least = if planted(RaftBug::MatchedGoesBack) { 0 } else { self.matched };
        self.matched = least.max(matched);
        if self.mode != ReplicationMode::Snapshot {
            self.next = self.next.max(self.matched + 1);
            if self.in_flight.is_some_and(|sent| sent.is_answered_by(matched)) {
                self.mode = ReplicationMode::Replicate;
                self.in_flight = None;
                // The driver may have sent, or the peer saved, fewer entries than allowed.
                self.next = self.matched + 1;
            }
        }
    }

    /// Handles a heartbeat reply from a peer whose log ends at `last`. An append counts as lost if
    /// none of it has arrived after `timeout` ticks. A peer that reports a lower `matched` than
    /// before has restarted, and needs a probe to learn how far its log matches.
    pub(super) fn reported(&mut self, matched: Index, last: Index, timeout: u32) {
        let has_arrived = self.in_flight.is_some_and(|sent| sent.prev < last && last <= sent.last);
        self.received = if has_arrived { last } else { 0 };
        let has_regressed = matched < self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched + 1);
        let Some(sent) = self.in_flight else {
            if has_regressed
                && self.mode == ReplicationMode::Replicate
                && !planted(RaftBug::RestartNotProbed)
            {
                self.mode = ReplicationMode::Probe;
            }
            return;
        };
        if self.matched >= sent.last && sent.last > sent.prev {
            self.appended(self.matched);
        } else if sent.ticks >= timeout && last <= sent.prev {
            self.in_flight = None;
        }
    }

    /// Resets the state of a peer that has lost acknowledged entries. Its log may still match up to
    /// `common`.
    pub(super) fn start_over(&mut self, common: Index, lost_log_ticks: u32) {
        let mode = if self.mode == ReplicationMode::Snapshot {
            ReplicationMode::Snapshot
        } else {
            ReplicationMode::Probe
        };
        *self = Self { mode, round: self.round, lost_log_ticks, ..Self::new(common) };
    }

    /// Handles an append rejected at `prev`; `common` is the last index that may match.
    pub(super) fn refused(&mut self, prev: Index, common: Index) {
        let is_current = self.in_flight.is_some_and(|sent| sent.prev == prev);
        // Ignore replies to older appends.
        if is_current && prev > self.matched && self.mode != ReplicationMode::Snapshot {
            self.mode = ReplicationMode::Probe;
            self.in_flight = None;
            self.next = common.min(prev - 1).max(self.matched) + 1;
        }
    }
}
