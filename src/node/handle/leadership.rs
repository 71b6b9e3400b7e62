//! Establishes that a leader's database is current.
//!
//! A node that was paused or cut off may wrongly believe that it leads, so it confirms its
//! leadership with a majority (Raft's read index). A new leader must also apply the *inherited*
//! entries, which former leaders may have acknowledged.

use std::sync::Arc;
use std::time::Duration;

use oneshot::RecvTimeoutError;

use super::health::Health;
use super::raft::RaftStatus;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::node::consensus::EventSender;
use crate::node::messages::{ConsensusEvent, NodeChannels};
use crate::node::requests::{Level, ReadError};
use crate::node::shared::{NotApplied, SharedState};
use crate::replication::raft::{Index, Term};

const LEADER_IS_FULL: &str = "the leader's disk is too full to apply writes that were already \
    acknowledged: free some space there, or start a node that has enough. To accept older data, \
    query with level=none, or back up with noleader (in the client: --from any)";

/// Confirms that this node leads, and waits until it has applied the writes that a read must see.
pub struct Leadership {
    shared: Arc<SharedState>,
    /// Handles an event on the caller's thread if possible, which avoids waiting for the consensus
    /// thread to wake.
    consensus: EventSender,
    /// Polls for a read index while those arrive quickly.
    spin: os::SharedSpinWait,
    raft: Arc<RaftStatus>,
    health: Arc<Health>,
}

impl Leadership {
    pub(super) fn new(
        channels: &NodeChannels,
        consensus: EventSender,
        raft: &Arc<RaftStatus>,
        health: &Arc<Health>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            consensus,
            spin: os::SharedSpinWait::default(),
            raft: Arc::clone(raft),
            health: Arc::clone(health),
        }
    }

    /// Waits until the database has every write that any node acknowledged before this call.
    ///
    /// A leader applies its own writes before it acknowledges them, so it suffices to confirm the
    /// leadership and to apply the writes of former leaders. A read therefore does not wait for an
    /// entry that a long write or a full disk keeps from being applied.
    pub(crate) fn await_acknowledged(&self, wait_max: Duration) -> Result<(), ReadError> {
        let shared = &self.shared;
        if shared.consensus.is_leading_alone() && self.health.stop_reason().is_none() {
            // The only voter is a majority, and concurrent reads would queue for the consensus
            // lock.
            stats::add(Stat::LeaderChecks, 1);
            return self.await_inherited(wait_max);
        }
        let index = self.read_index(wait_max)?;
        // The inherited entries are known only once the leadership has been published.
        let knows_inherited = shared.consensus.is_leading();
        self.await_inherited(wait_max)?;
        if knows_inherited {
            return Ok(());
        }
        shared.wait_applied(index, wait_max).map_err(not_applied)
    }

    /// Waits until this leader may serve a read. At any `level` other than weak, it also confirms
    /// the leadership and applies all committed entries, including unacknowledged ones.
    pub(crate) fn await_leader(&self, level: Level, wait_max: Duration) -> Result<(), ReadError> {
        let shared = &self.shared;
        self.health.refuse_without_data(level, || true)?;
        if level != Level::Weak {
            let index = self.read_index(wait_max)?;
            self.await_inherited(wait_max)?;
            return shared.wait_applied(index, wait_max).map_err(not_applied);
        }
        if !(shared.consensus.is_leading() && shared.is_caught_up()) {
            return Err(ReadError::NotLeader);
        }
        self.await_inherited(wait_max)
    }

    /// Waits until the database has all writes that former leaders have acknowledged.
    pub(crate) fn await_inherited(&self, wait_max: Duration) -> Result<(), ReadError> {
        let shared = &self.shared;
        shared.wait_inherited(wait_max).map_err(|error| match error {
            NotApplied::Stopping if !shared.is_stopping() => {
                ReadError::Unavailable(LEADER_IS_FULL.to_owned())
            }
            NotApplied::Stopping | NotApplied::TimedOut => not_applied(error),
        })
    }

    /// Confirms leadership with a majority and returns the term. A node that was paused may
    /// otherwise wrongly believe that it still leads.
    pub fn confirm_lead(&self, wait_max: Duration) -> Result<Term, ReadError> {
        let before = self.raft.term();
        self.read_index(wait_max)?;
        if self.raft.term() == before { Ok(before) } else { Err(ReadError::NotLeader) }
    }

    /// Returns the entry that a read must wait for, once a majority has confirmed this leader.
    fn read_index(&self, wait_max: Duration) -> Result<Index, ReadError> {
        let began = os::now();
        // A channel of crossbeam would spin before it blocks, which wastes the cores of a busy
        // node.
        let (reply, index) = oneshot::channel();
        if !self.consensus.deliver(ConsensusEvent::Read { reply }) {
            return Err(ReadError::Stopped);
        }
        let index =
            self.spin.wait(|| index.try_recv().ok().map(Ok), || index.recv_timeout(wait_max));
        if index.is_ok() {
            stats::add(Stat::LeaderChecks, 1);
            stats::set_duration(Stat::LeaderCheckDuration, os::since(began));
        } else {
            stats::add(Stat::LeaderChecksFailed, 1);
        }
        index.map_err(|error| match error {
            RecvTimeoutError::Timeout => ReadError::TimedOut,
            RecvTimeoutError::Disconnected => ReadError::NotLeader,
        })
    }
}

fn not_applied(error: NotApplied) -> ReadError {
    match error {
        NotApplied::TimedOut => ReadError::TimedOut,
        NotApplied::Stopping => ReadError::Stopped,
    }
}
